//! The files to damage: a member's life on a simulated disk, from one seed.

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

use super::rng::Rng;

/// Where the member keeps its data.
pub const DIRECTORY: &str = "/data";
/// Virtual time one start may take.
const START_MAX: Duration = Duration::from_secs(120);

/// Files whose bytes are remembered as a disk takes them.
const CACHED_FILES_MAX: usize = 64;

/// The files of a directory, by name. Damage copies only the files that it is done to.
pub type Files = BTreeMap<String, Arc<Vec<u8>>>;

/// How the life ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// In order.
    Closed,
    /// Killed or without power after a while without writes.
    Idle(CrashKind),
    /// Killed or without power right after its last write was acknowledged.
    Busy(CrashKind),
}

/// What a client could see of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    /// The store's revision.
    pub revision: Revision,
    /// Its compacted revision.
    pub compacted: Revision,
    /// The hash of everything stored.
    pub hash: HashKv,
    /// The hash of the live keys alone, which a jump of the revision does not change.
    pub live_hash: u64,
    /// Every lease: its time and its keys.
    pub leases: Vec<(i64, i64, usize)>,
}

/// A stopped member.
pub struct Fixture {
    /// The seed of its life.
    pub seed: u64,
    /// How it kept its data.
    pub mode: Mode,
    /// How it ended.
    pub end: End,
    /// Its files.
    pub files: Files,
    /// What it held.
    pub observed: Observed,
    /// What it held before its last write, before the one before that, and so on for some.
    pub before: Vec<Observed>,
}

/// One member of so many does not flush.
const NO_FSYNC_ONE_IN: u64 = 4;
/// Batches at the end of a log, at most, that nothing vouches for when its writer dies.
pub const UNCONFIRMED_BATCHES_MAX: u64 = 4;

/// How every member here is kept: small segments, early checkpoints.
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

/// A machine with these files.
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

/// The same bytes as a disk takes them. Those that others hold too, as the files of a base do, are
/// remembered: thousands of disks begin with them.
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

/// Runs a process to the end of `main`.
pub fn run<T: 'static, F: Future<Output = T> + 'static>(
    (world, machine): (&mut World, MachineId),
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
    assert!(world.run_until(START_MAX, |_| slot.borrow().is_some()), "a start that never ends");
    let value = slot.borrow_mut().take();
    value.expect("it ended")
}

/// The files that are there now.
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

/// What a client sees of `replica`.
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

/// Opens what is there, looks, and lets the process die.
///
/// # Errors
/// As `Replica::open`.
pub fn open_and_observe(
    (world, machine): (&mut World, MachineId),
    mode: Mode,
) -> Result<Observed, OpenError> {
    let observed = run((world, machine), |io| async move {
        let replica = Replica::open(io, config(mode)).await?;
        replica.state().check();
        Ok(observe(&replica))
    });
    world.crash(machine, CrashKind::Process);
    observed
}

impl Fixture {
    /// Lives the life of `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Fixture {
        let mut rng = Rng::new(seed);
        let (mut world, machine) = machine_with(seed, &Files::new());
        // Without flushes a loss of power takes a tail of any length, which nobody can judge here.
        let mode = if seed % NO_FSYNC_ONE_IN == 2 { Mode::NoFsync } else { Mode::Safe };
        let crash = |rng: &mut Rng| match rng.below(2) {
            1 if mode == Mode::Safe => CrashKind::Power,
            _ => CrashKind::Process,
        };
        let runs = 1 + rng.below(3);
        for _ in 1..runs {
            let seed = rng.next_u64();
            run((&mut world, machine), move |io| async move {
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
        let (observed, before) = run((&mut world, machine), move |io| async move {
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
        // What a process that died still does, it has done by now.
        world.run_for(Duration::from_secs(1));
        let files = files_of(&world, machine);
        let fixture = Fixture { seed, mode, end, files, observed, before };
        let (mut world, machine) = machine_with(seed, &fixture.files);
        let reopened =
            open_and_observe((&mut world, machine), mode).expect("an undamaged member starts");
        assert_eq!(reopened, fixture.observed, "base {seed}: a start changes nothing");
        fixture
    }
}

/// Some hundred requests, one after the other. Gives the replica, and what it held before each of
/// the last ones, the latest first.
async fn run_workload(io: Io, seed: u64, mode: Mode) -> (Rc<Replica>, Vec<Observed>) {
    let replica = Replica::open(io.clone(), config(mode)).await.expect("a sound directory");
    let mut rng = Rng::new(seed);
    let count = 20 + rng.below(160);
    let mut before = Vec::new();
    for number in 0..count {
        if count - number < UNCONFIRMED_BATCHES_MAX {
            before.push(observe(&replica));
        }
        let request = request(&replica, &mut rng);
        // A refusal, of a lease that is not there, is an answer too.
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
