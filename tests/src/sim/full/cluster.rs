//! The members of a run with their limits and probes, and blocking calls to them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_engine::auth::Principal;
use ringbolt_engine::replica::{
    Bootstrap, MemoryLimit, ProposalResult, Replica, ReplicaConfig, Resource,
};
use ringbolt_engine::state::Command;
use ringbolt_engine::{Error, LeaseId, Reason};
use ringbolt_io::Io;
use ringbolt_io::sim::{CrashKind, MachineId, Rng, SimConfig, World};

use super::shapes::{put, scaled};
use crate::sim::cluster::log;
use crate::sim::cluster::membership::initial_member;
use crate::sim::cluster::network::{self, peer_url};
use crate::sim::oracle::Verdict;
use crate::sim::replica;
use crate::sim::store::{Mode, Setup};

/// How long the operator waits for anything.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
pub(super) const PROBE_PREFIX: &str = "/probe/";
pub(super) const PROBE_LEASE: i64 = 1;
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a probe (a background client) may go unserved. It may need a second attempt, after a
/// request timeout and an election.
const PROBE_TIME_MAX: Duration = Duration::from_secs(15);
/// The memory limit of a run in which the quota or the disk runs out instead.
const AMPLE_MEMORY_BYTES: u64 = 1 << 30;
const MEMBERS_MAX: usize = 3;

thread_local! {
    /// The simulated resident memory of each machine. The engine reads it through a plain function.
    static RESIDENT_BYTES: [Cell<u64>; MEMBERS_MAX] = Default::default();
}

fn resident_bytes<const MACHINE: usize>() -> u64 {
    RESIDENT_BYTES.with(|all| all[MACHINE].get())
}

/// Everything that is fixed during a run.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) members: usize,
    /// The resource that runs out, and its size on each member.
    pub(super) resource: Resource,
    pub(super) limit_bytes: usize,
    pub(super) setup: Setup,
    /// The resident memory of a process in addition to its store.
    overhead_bytes: u64,
    catch_up_entries: u64,
}

impl Settings {
    pub(super) fn draw(rng: &mut Rng, resource: Option<Resource>) -> Settings {
        let resource = resource.unwrap_or(Resource::ALL[rng.index(Resource::ALL.len())]);
        let limit_bytes = match resource {
            Resource::Quota => scaled(rng, 256 << 10, 2 << 20),
            Resource::Memory => scaled(rng, 1 << 20, 12 << 20),
            Resource::Disk => scaled(rng, 2 << 20, 6 << 20),
        };
        Settings {
            members: [1, MEMBERS_MAX][rng.index(2)],
            resource,
            limit_bytes,
            setup: Setup {
                directory: "/data/default".into(),
                mode: [Mode::Safe, Mode::Safe, Mode::NoFsync][rng.index(3)],
                flush_interval: Duration::from_millis(100),
                election_timeout: Duration::from_secs(1),
                checkpoint_bytes: [160, 480, 4096][rng.index(3)] * 1024,
                slow_slices: None,
            },
            overhead_bytes: rng.below(limit_bytes as u64 * 2 / 5),
            catch_up_entries: [0, 30, 5_000][rng.index(3)],
        }
    }

    fn limit_of(&self, resource: Resource) -> Option<u64> {
        (self.resource == resource).then_some(self.limit_bytes as u64)
    }

    fn memory_bytes(&self) -> u64 {
        self.limit_of(Resource::Memory).unwrap_or(AMPLE_MEMORY_BYTES)
    }

    fn config(&self, node: usize) -> ReplicaConfig {
        let resident = [resident_bytes::<0>, resident_bytes::<1>, resident_bytes::<2>][node];
        let mut config = replica::config(&self.setup);
        config.name = format!("m{node}");
        config.peer_urls = vec![peer_url(node)];
        config.cluster.bootstrap = Bootstrap::New((0..self.members).map(initial_member).collect());
        config.quota_bytes = self.limit_of(Resource::Quota).map_or(0, u64::cast_signed);
        config.memory_limit = Some(Arc::new(MemoryLimit::new(self.memory_bytes(), 0, resident)));
        config.raft_log_bytes_max = 16 * 1024;
        if let Some(wal) = &mut config.wal {
            wal.catch_up_entries = self.catch_up_entries;
        }
        config
    }
}

/// What the tasks of one member share with the run.
#[derive(Default)]
struct Member {
    process: RefCell<Option<(Io, Rc<Replica>)>>,
    is_ready: Cell<bool>,
    /// The number that this member's background client (its probe) wrote in its last acknowledged
    /// write.
    probed: Cell<u64>,
}

#[derive(Default)]
pub(super) struct Shared {
    members: [Member; MEMBERS_MAX],
    /// Whether the lease that the background clients renew has been granted.
    pub(super) has_lease: Cell<bool>,
    /// While this is set, the background clients only read and renew, so that nothing adds data.
    pub(super) are_writes_paused: Cell<bool>,
    pub(super) requests: Cell<u64>,
    failure: RefCell<Option<String>>,
}

impl Shared {
    fn fail(&self, failure: String) {
        self.failure.borrow_mut().get_or_insert(failure);
    }
}

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) settings: Settings,
    pub(super) shared: Rc<Shared>,
}

impl Cluster {
    pub(super) fn new(rng: &mut Rng, settings: Settings) -> Cluster {
        let sector_bytes = if rng.coin() { 512 } else { 4096 };
        let config = SimConfig { sector_bytes, trace_contents: false, ..SimConfig::default() };
        let mut world = World::new(rng.next_u64(), config);
        for _ in 0..settings.members {
            let machine = world.add_machine();
            world.make_dir(machine, "/data".as_ref());
            world.disk_faults(machine, |it| it.capacity_bytes = settings.limit_of(Resource::Disk));
        }
        Cluster { world, settings, shared: Rc::default() }
    }

    /// Starts the members that are down, and waits until all serve.
    pub(super) fn start_all(&mut self) -> Verdict {
        for node in 0..self.settings.members {
            if !self.world.is_running(MachineId(node)) {
                tracing::info!("m{node} starts");
                let (shared, config) = (self.shared.clone(), self.settings.config(node));
                self.world.start(MachineId(node), |io| {
                    let main = serve(shared.clone(), io.clone(), node, config);
                    io.spawn("member", async move {
                        shared.fail(format!("exit: m{node} failed: {}", main.await));
                    });
                });
            }
        }
        let (shared, count) = (self.shared.clone(), self.settings.members);
        let all_serve = || shared.members[..count].iter().all(|member| member.is_ready.get());
        let has_started = self.run_until(PATIENCE, all_serve)?;
        has_started.then_some(()).ok_or_else(|| "start: a member does not serve".to_owned())
    }

    /// Ends a process with a crash, or else gracefully.
    pub(super) fn stop(&mut self, node: usize, crash: Option<CrashKind>) -> Verdict {
        tracing::info!("m{node} ends: {crash:?}");
        self.shared.members[node].is_ready.set(false);
        if crash.is_none() {
            self.call(node, "exit: a stop", async |_, replica| {
                replica.hand_over().await;
                replica.close().await;
            })?;
        }
        self.world.crash(MachineId(node), crash.unwrap_or(CrashKind::Process));
        self.shared.members[node].process.take();
        Ok(())
    }

    /// The members that serve.
    pub(super) fn serving(&self) -> Vec<usize> {
        (0..MEMBERS_MAX).filter(|node| self.shared.members[*node].is_ready.get()).collect()
    }

    pub(super) fn replica(&self, node: usize) -> Rc<Replica> {
        self.process(node).1
    }

    fn process(&self, node: usize) -> (Io, Rc<Replica>) {
        self.shared.members[node].process.borrow().clone().expect("the member runs")
    }

    /// Sets a member's memory limit to `percent` of what it uses, or back to its usual size.
    pub(super) fn resize_memory(&self, node: usize, percent: Option<u64>) {
        let resident = RESIDENT_BYTES.with(|all| all[node].get());
        let usual = self.settings.memory_bytes();
        let bytes = percent.map_or(usual, |percent| usual.min(resident * percent / 100));
        tracing::info!("m{node} uses {resident} bytes, and gets a memory limit of {bytes}");
        self.replica(node).config().memory_limit.as_ref().expect("it has one").resize(bytes, 0);
    }

    pub(super) fn run_for(&mut self, span: Duration) -> Verdict {
        self.run_until(span, || false).map(drop)
    }

    /// Runs the world for at most `span`. Returns whether it is `done`.
    fn run_until(&mut self, span: Duration, done: impl Fn() -> bool) -> Result<bool, String> {
        let (shared, overhead) = (&self.shared, self.settings.overhead_bytes);
        let logs = tracing::enabled!(tracing::Level::INFO);
        let is_done = self.world.run_until(span, |world| {
            if logs {
                log::flush(world);
            }
            RESIDENT_BYTES.with(|all| {
                for (resident, member) in all.iter().zip(&shared.members) {
                    let process = member.process.borrow();
                    let stored = process.as_ref().map_or(0, |it| it.1.state().stored_bytes());
                    resident.set(overhead + stored + stored / 8);
                }
            });
            done() || shared.failure.borrow().is_some()
        });
        shared.failure.take().map_or(Ok(is_done), Err)
    }

    /// Runs `work` in a member's process, and waits for its result.
    pub(super) fn call<T: 'static>(
        &mut self,
        node: usize,
        what: &str,
        work: impl AsyncFnOnce(&Io, &Replica) -> T + 'static,
    ) -> Result<T, String> {
        let ((io, replica), slot) = (self.process(node), Rc::new(RefCell::new(None)));
        let filled = slot.clone();
        io.clone().spawn("call", async move {
            filled.replace(Some(work(&io, &replica).await));
        });
        self.run_until(PATIENCE, || slot.borrow().is_some())?;
        slot.take().ok_or_else(|| format!("{what} does not end on m{node}"))
    }

    /// Sends the commands together, and waits for their results.
    pub(super) fn send(
        &mut self,
        node: usize,
        commands: Vec<Command>,
    ) -> Result<Vec<ProposalResult>, String> {
        self.shared.requests.update(|count| count + commands.len() as u64);
        self.call(node, "hang: a write", async |io, replica| submit(io, replica, commands).await)
    }

    /// Waits until a member has applied all acknowledged writes and removed compacted history.
    pub(super) fn catch_up(&mut self, node: usize) -> Verdict {
        self.call(node, "hang: catching up", async |io, replica| {
            while replica.read_barrier().await.is_err() {
                io.sleep(PROBE_INTERVAL).await;
            }
            replica.history_removed().await;
        })
    }

    /// The highest used fraction of any resource (quota, memory or disk) on any member that serves.
    pub(super) fn fullness(&mut self) -> Result<f64, String> {
        let mut most = 0.0;
        for node in self.serving() {
            self.call(node, "hang: measuring the disk", async |_, it| it.measure_disks().await)?;
            most = self.replica(node).fullness().map(|(_, ratio)| ratio).fold(most, f64::max);
        }
        Ok(most)
    }

    /// One line for each member, for a failure message.
    pub(super) fn describe(&self) -> String {
        let line = |(node, member): (usize, &Member)| {
            let (_, replica) = member.process.borrow().clone()?;
            let (it, alarms) = (replica.status(), replica.state().alarms.iter().len());
            Some(format!(
                "\n  m{node}: leads {} applied {} keys {} dbSize {} stored {} disk {} alarms \
                 {alarms} {:.2?}",
                it.is_leader,
                it.applied,
                it.keys_count,
                it.db_size_bytes,
                it.stored_bytes,
                self.world.used_bytes(MachineId(node)),
                Vec::from_iter(replica.fullness()),
            ))
        };
        self.shared.members.iter().enumerate().filter_map(line).collect()
    }
}

/// The main task of a process. Returns why it has failed.
async fn serve(shared: Rc<Shared>, io: Io, node: usize, config: ReplicaConfig) -> String {
    let network = network::start(&io, node, &Rc::default(), &["default"]).remove(0);
    let replica = match Replica::start(io.clone(), config, network).await {
        Ok(replica) => replica,
        Err(error) => return error.to_string(),
    };
    shared.members[node].process.replace(Some((io.clone(), replica.clone())));
    if let Err(error) = replica.ready().await {
        return error.to_string();
    }
    shared.members[node].is_ready.set(true);
    io.spawn("read probe", probe_reads(shared.clone(), io.clone(), node, replica.clone()));
    io.spawn("write probe", probe_writes(shared, io.clone(), node, replica.clone()));
    replica.failed().await
}

/// Reads the last acknowledged write of this member's probe, and renews the probes' lease.
async fn probe_reads(shared: Rc<Shared>, io: Io, node: usize, replica: Rc<Replica>) {
    let (member, key) = (&shared.members[node], format!("{PROBE_PREFIX}{node}"));
    let mut served_at = io.now();
    while member.is_ready.get() {
        let (written, has_lease) = (member.probed.get(), shared.has_lease.get());
        let read = replica.read_barrier().await.map(|()| {
            let mvcc = &replica.state().mvcc;
            let value = mvcc.get(key.as_bytes(), mvcc.revision()).map(|kv| kv.value);
            value.and_then(|it| it[..].try_into().ok()).map_or(0, u64::from_be_bytes)
        });
        match (read, replica.lease_renew(LeaseId(PROBE_LEASE)).await) {
            (Ok(read), _) if read < written => {
                shared.fail(format!("loss: the probe of m{node} wrote {written}, and read {read}"));
            }
            (_, Ok(..=0)) if has_lease => shared.fail("probe: a renewed lease ended".to_owned()),
            (Ok(_), Ok(_)) => served_at = io.now(),
            results if io.now().since(served_at) > PROBE_TIME_MAX && member.is_ready.get() => {
                shared.fail(format!("probe: a read and a renewal on m{node} get {results:?}"));
            }
            _ => {}
        }
        io.sleep(PROBE_INTERVAL).await;
    }
}

/// A background client that writes rising numbers. The writes may fail, and may raise the NOSPACE
/// alarm as any client's would.
async fn probe_writes(shared: Rc<Shared>, io: Io, node: usize, replica: Rc<Replica>) {
    let member = &shared.members[node];
    for number in member.probed.get() + 1..u64::MAX {
        io.sleep(PROBE_INTERVAL).await;
        if member.is_ready.get() && !shared.are_writes_paused.get() {
            let write = put(format!("{PROBE_PREFIX}{node}"), number.to_be_bytes().to_vec());
            if submit(&io, &replica, vec![write]).await[0].is_ok() {
                member.probed.set(number);
            }
        }
    }
}

/// Submits commands as the server does: a member that finds the store full first catches up, and
/// waits for compacted history to be freed.
async fn submit(io: &Io, replica: &Replica, commands: Vec<Command>) -> Vec<ProposalResult> {
    let is_full = commands.iter().any(|it| replica.state().admit(it) == Err(Reason::NoSpace));
    let time_max = replica.config().election_timeout();
    if is_full && io.timeout(time_max, replica.read_barrier()).await == Some(Ok(())) {
        io.timeout(time_max, replica.history_removed()).await;
    }
    let submit = |command| replica.submit_as(Principal::Anonymous, command, None);
    let mut results = Vec::new();
    for receipt in Vec::from_iter(commands.into_iter().map(submit)) {
        results.push(async { receipt?.await.unwrap_or(Err(Error::Stop)) }.await);
    }
    results
}
