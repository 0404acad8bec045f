//! Fixtures: the files that a member leaves on a simulated disk after a seeded workload.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_engine::Revision;
use ringbolt_engine::mvcc::{HashKv, KeyRange, Values};
use ringbolt_engine::replica::{Mode, OpenError, Replica, ReplicaConfig};
use ringbolt_engine::state::Command;
use ringbolt_engine::wal::WalConfig;
use ringbolt_io::Io;
use ringbolt_io::sim::{CrashKind, FileBytes, MachineId, SimConfig, World};
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};

use crate::rig::rng::Rng;

/// The member's data directory.
pub const DIRECTORY: &str = "/data";
/// Limit on the virtual time of one simulated process.
const START_MAX: Duration = Duration::from_secs(120);

/// Capacity of the cache in `cached_file_bytes`.
const CACHED_FILES_MAX: usize = 64;

/// The files of a directory, by name. Contents are copy-on-write, so undamaged files are shared.
pub type Files = BTreeMap<String, Arc<Vec<u8>>>;

/// How the member's last run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Clean shutdown.
    Closed,
    /// A crash after some time without writes.
    Idle(CrashKind),
    /// A crash right after the last write was acknowledged.
    Busy(CrashKind),
}

/// The state of a member as far as clients can observe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    /// The store's revision.
    pub revision: Revision,
    /// The compacted revision.
    pub compacted: Revision,
    /// The hash of all stored history.
    pub hash: HashKv,
    /// A hash of the live keys only, which the revision jump after a loss does not change.
    pub live_hash: u64,
    /// Every lease as (id, TTL in seconds, number of keys).
    pub leases: Vec<(i64, i64, usize)>,
}

/// A stopped member: its files and the state that they must recover to.
pub struct Fixture {
    /// The seed of the workload.
    pub seed: u64,
    /// The durability mode.
    pub mode: Mode,
    /// How the last run ended.
    pub end: End,
    /// The contents of the data directory.
    pub files: Files,
    /// The state when the member stopped.
    pub observed: Observed,
    /// The states before each of the last few writes, newest first.
    pub before: Vec<Observed>,
}

/// One in this many fixtures runs in `Mode::NoFsync`.
const NO_FSYNC_ONE_IN: u64 = 4;
/// Maximum number of batches at the end of a WAL that are not yet recorded as durable (by a
/// persisted watermark) after a crash.
pub const UNCONFIRMED_BATCHES_MAX: u64 = 4;

/// The configuration of all fixtures: small segments and early checkpoints.
#[must_use]
pub fn config(mode: Mode) -> ReplicaConfig {
    let mut config = ReplicaConfig::new("one", PathBuf::from(DIRECTORY), mode);
    config.max_request_bytes = 16 * 1024;
    config.checkpoint_log_bytes_min = 96 * 1024;
    let mut wal = WalConfig::new(mode);
    wal.segment_bytes_first = 64 * 1024;
    wal.segment_bytes_max = 128 * 1024;
    wal.entry_bytes_max = 24 * 1024;
    wal.batch_bytes_max = 24 * 1024;
    wal.catch_up_entries = 30;
    wal.catch_up_bytes_max = 128 * 1024;
    config.wal = Some(wal);
    config
}

/// Creates a simulated machine whose data directory holds `files`.
#[must_use]
pub fn machine_with(seed: u64, files: &Files) -> (World, MachineId) {
    let config = SimConfig { trace_contents: false, ..SimConfig::default() };
    let mut world = World::new(seed, config);
    let machine = world.add_machine();
    world.make_dir(machine, Path::new(DIRECTORY));
    for (name, bytes) in files {
        world.install_file(machine, &Path::new(DIRECTORY).join(name), &cached_file_bytes(bytes));
    }
    (world, machine)
}

/// Converts file contents to the simulated disk's representation. Shared contents, such as a
/// fixture's files, are cached, because thousands of disks start from them.
fn cached_file_bytes(bytes: &Arc<Vec<u8>>) -> FileBytes {
    type Known = Vec<(Arc<Vec<u8>>, FileBytes)>;
    thread_local!(static KNOWN: RefCell<Known> = const { RefCell::new(Vec::new()) });
    if Arc::strong_count(bytes) == 1 {
        return FileBytes::from(&bytes[..]);
    }
    KNOWN.with_borrow_mut(|known| {
        if let Some((_, cached)) = known.iter().find(|(other, _)| Arc::ptr_eq(other, bytes)) {
            return cached.clone();
        }
        if known.len() == CACHED_FILES_MAX {
            known.clear();
        }
        let cached = FileBytes::from(&bytes[..]);
        known.push((bytes.clone(), cached.clone()));
        cached
    })
}

/// Starts a process on the machine and runs it until `main` returns.
pub fn run<T: 'static, F: Future<Output = T> + 'static>(
    world: &mut World,
    machine: MachineId,
    main: impl FnOnce(Io) -> F,
) -> T {
    let slot = Rc::new(RefCell::new(None));
    let filled = slot.clone();
    world.start(machine, move |io| {
        let work = main(io.clone());
        io.spawn("main", async move {
            let value = work.await;
            *filled.borrow_mut() = Some(value);
        });
    });
    assert!(world.run_until(START_MAX, |_| slot.borrow().is_some()), "the process does not finish");
    let value = slot.borrow_mut().take();
    value.expect("it ended")
}

/// Reads all files of the machine's data directory.
#[must_use]
pub fn files_of(world: &World, machine: MachineId) -> Files {
    let directory = Path::new(DIRECTORY);
    let names = world.list(machine, directory).into_iter();
    names
        .filter_map(|name| {
            let bytes = world.read_file(machine, &directory.join(&name))?;
            Some((name, Arc::new(bytes)))
        })
        .collect()
}

/// Captures the observable state of `replica`.
#[must_use]
pub fn observe(replica: &Replica) -> Observed {
    let state = replica.state();
    let leases = state.leases.iter().map(|(id, lease)| (id.0, lease.ttl_s(), lease.keys().len()));
    let revision = state.mvcc.revision();
    let mut live = DefaultHasher::new();
    for kv in state.mvcc.range(&KeyRange::everything(), revision, 0, Values::Full) {
        (kv.key, kv.value, kv.mod_revision, kv.version, kv.lease).hash(&mut live);
    }
    Observed {
        revision,
        compacted: state.mvcc.compacted(),
        hash: state.mvcc.hash_now(),
        live_hash: live.finish(),
        leases: leases.collect(),
    }
}

/// Opens the replica, captures its state and kills the process.
///
/// # Errors
/// As `Replica::open`.
pub fn open_and_observe(
    world: &mut World,
    machine: MachineId,
    mode: Mode,
) -> Result<Observed, OpenError> {
    let observed = run(world, machine, |io| async move {
        let replica = Replica::open(io, config(mode)).await?;
        replica.state().check();
        Ok(observe(&replica))
    });
    world.crash(machine, CrashKind::Process);
    observed
}

impl Fixture {
    /// Builds a fixture from one to three runs of the workload for `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Fixture {
        let mut rng = Rng::new(seed);
        let (mut world, machine) = machine_with(seed, &Files::new());
        // Without fsync, power loss can drop a tail of any length, which this checker cannot
        // verify.
        let mode = if seed % NO_FSYNC_ONE_IN == 2 { Mode::NoFsync } else { Mode::Safe };
        let crash = |rng: &mut Rng| match rng.below(2) {
            1 if mode == Mode::Safe => CrashKind::Power,
            _ => CrashKind::Process,
        };
        let runs = 1 + rng.below(3);
        for _ in 1..runs {
            let seed = rng.next_u64();
            run(&mut world, machine, move |io| async move {
                let (replica, _) = run_workload(io, seed, mode).await;
                if seed.is_multiple_of(2) {
                    replica.close().await;
                }
            });
            world.crash(machine, crash(&mut rng));
        }
        let kind = crash(&mut rng);
        let end = match rng.below(4) {
            0 => End::Closed,
            3 if mode == Mode::Safe => End::Busy(kind),
            _ => End::Idle(kind),
        };
        let last = rng.next_u64();
        let (observed, before) = run(&mut world, machine, move |io| async move {
            let (replica, before) = run_workload(io.clone(), last, mode).await;
            let observed = observe(&replica);
            match end {
                End::Closed => replica.close().await,
                End::Idle(_) => io.sleep(Duration::from_secs(5)).await,
                End::Busy(_) => {}
            }
            (observed, before)
        });
        match end {
            End::Closed => world.crash(machine, CrashKind::Process),
            End::Idle(kind) | End::Busy(kind) => world.crash(machine, kind),
        }
        // Let the killed process's in-flight I/O complete.
        world.run_for(Duration::from_secs(1));
        let files = files_of(&world, machine);
        let fixture = Fixture { seed, mode, end, files, observed, before };
        let (mut world, machine) = machine_with(seed, &fixture.files);
        let reopened =
            open_and_observe(&mut world, machine, mode).expect("an undamaged member starts");
        assert_eq!(reopened, fixture.observed, "fixture {seed}: a restart changes nothing");
        fixture
    }
}

/// Makes up to 180 sequential requests. Returns the replica and its state before each of the last
/// few requests, newest first.
async fn run_workload(io: Io, seed: u64, mode: Mode) -> (Rc<Replica>, Vec<Observed>) {
    let replica = Replica::open(io.clone(), config(mode)).await.expect("an undamaged directory");
    let mut rng = Rng::new(seed);
    let count = 20 + rng.below(160);
    let mut before = Vec::new();
    for number in 0..count {
        if count - number < UNCONFIRMED_BATCHES_MAX {
            before.push(observe(&replica));
        }
        let request = request(&replica, &mut rng);
        // A rejection, such as for a missing lease, is a valid result.
        let _ = replica.propose(request).await;
        if rng.below(60) == 0 {
            io.sleep(Duration::from_millis(1 + rng.below(3000))).await;
        }
    }
    before.push(observe(&replica));
    replica.propose(put(&mut rng, 0)).await.expect("a put");
    before.reverse();
    (replica, before)
}

fn request(replica: &Replica, rng: &mut Rng) -> Command {
    let id = 1 + i64::try_from(rng.below(5)).expect("small");
    match rng.below(20) {
        0 => Command::LeaseGrant(LeaseGrantRequest { id, ttl: 100_000 }),
        1 => Command::LeaseRevoke(LeaseRevokeRequest { id }),
        2 | 3 => {
            let key = format!("k{}", rng.below(25)).into();
            Command::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
        }
        4 => {
            let back = i64::try_from(rng.below(30)).expect("small");
            let revision = (replica.status().revision.0 - back).max(1);
            Command::Compact(CompactionRequest { revision, physical: false })
        }
        5 | 6 => put(rng, id),
        _ => put(rng, 0),
    }
}

fn put(rng: &mut Rng, lease: i64) -> Command {
    let key = format!("k{}", rng.below(25)).into();
    let size = usize::try_from(rng.below(4000)).expect("small");
    let value = vec![b'a' + u8::try_from(rng.below(26)).expect("small"); size].into();
    Command::Put(PutRequest { key, value, lease, ..PutRequest::default() })
}
