//! The process of one member, and the state that all members share with the run.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::MemberId;
use ringbolt_engine::replica::{Bootstrap, Observation, OpenError, Replica, ReplicaConfig};
use ringbolt_io::Io;
use ringbolt_io::sim::{Rng, WorldClock};

use super::clients;
use super::coverage::Coverage;
use super::history::ObservedChanges;
use super::mixed::{self, Mixed};
use super::network::{self, Noise, peer_url};
use super::options::{Fault, Settings};
use crate::sim::auth::coverage::Situation;
use crate::sim::oracle::Verdict;
use crate::sim::replica::{self, ReplicaStore};
use crate::sim::store::{Mode, Setup};
use crate::sim::watches::WatchChecker;

/// How often a member that serves is asked whether it has recovered.
const RECOVERY_POLL: Duration = Duration::from_millis(50);
/// etcd's default limit on the size of a request. Runs with the fault `LargeEntry` use it.
const LARGE_REQUEST_BYTES_MAX: usize = 1536 * 1024;

/// The checkers and switches of a run. They outlive the simulated processes.
pub(super) struct Shared {
    pub(super) settings: Settings,
    /// The time of the checkers. The machines' own clocks may drift.
    pub(super) clock: WorldClock,
    pub(super) history: RefCell<ObservedChanges>,
    pub(super) noise: Rc<Noise>,
    /// The state of a run with etcd members. It is empty in other runs.
    pub(super) mixed: Mixed,
    pub(super) rng: RefCell<Rng>,
    pub(super) coverage: RefCell<Coverage>,
    pub(super) watches: RefCell<Vec<WatchChecker>>,
    /// Indexes of the `watches` that are connected to no member.
    pub(super) idle_watches: RefCell<VecDeque<usize>>,
    /// The leader of each term. It is cleared when a quorum may have lost data, because terms can
    /// then repeat.
    pub(super) leaders: RefCell<BTreeMap<u64, MemberId>>,
    pub(super) requests: Cell<u64>,
    /// Clients send no more requests.
    pub(super) is_quiet: Cell<bool>,
    /// Clients send no requests while this is set.
    pub(super) are_clients_paused: Cell<bool>,
    /// Makes the supervisor run at once: a process has changed its stage, or a check has failed.
    pub(super) needs_attention: Cell<bool>,
    pub(super) failure: RefCell<Option<String>>,
}

impl Shared {
    /// Keeps the first violation.
    pub(super) fn record(&self, member: &Member, verdict: Verdict) {
        if let Err(violation) = verdict {
            self.failure.borrow_mut().get_or_insert(format!("{violation}\n  on {}", member.name()));
            self.needs_attention.set(true);
        }
    }

    pub(super) fn count(&self, name: &'static str) {
        self.coverage.borrow_mut().count(name);
    }

    fn count_with_roles(&self, situation: Situation) {
        self.history.borrow_mut().oracle.auth.count_with_roles(situation);
    }
}

/// Why a process ended by itself.
#[derive(Clone, Debug)]
pub(crate) enum Exit {
    Stopped,
    Removed,
    Failed(String),
}

/// A process whose replica has started.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) io: Io,
    pub(super) replica: Rc<Replica>,
    /// `None` until the process serves clients.
    pub(super) store: Option<Rc<ReplicaStore>>,
}

/// One member, across all its restarts. It runs alone on the machine with the same index.
pub(super) struct Member {
    pub(super) index: usize,
    pub(super) bootstrap: Bootstrap,
    /// The mode in the flags of the latest process.
    pub(super) mode: Cell<Mode>,
    /// The weakest fsync mode among the writes that may not be synced yet, possibly by an earlier
    /// process. It decides what a crash can lose.
    pub(super) wal_mode: Cell<Mode>,
    /// Whether the feature gate `FollowerCommit` is on in the latest process.
    pub(super) has_shortcuts: Cell<bool>,
    /// The same for `LostMachineDetection`.
    pub(super) has_detector: Cell<bool>,
    pub(super) process: RefCell<Option<Process>>,
    pub(super) exit: RefCell<Option<Exit>>,
    /// The process serves clients.
    pub(super) is_ready: Cell<bool>,
    /// The member may have lost acknowledged entries, and has not caught up since.
    pub(super) has_amnesia: Cell<bool>,
    /// The member's last write may be torn, and it has not caught up since. It has lost nothing by
    /// that, but may be unable to tell.
    pub(super) may_doubt: Cell<bool>,
    /// The disk's count of interrupted writes at the last crash.
    pub(super) interrupted_writes: Cell<u64>,
    /// The revision up to which the process was checked.
    seen: Cell<i64>,
    /// Acknowledged writes of this member's clients.
    pub(super) written: Cell<u64>,
}

impl Member {
    pub(super) fn new(index: usize, bootstrap: Bootstrap, settings: &Settings) -> Rc<Member> {
        let mode = if settings.is_mixed { Mode::Safe } else { settings.setup.mode };
        Rc::new(Member {
            index,
            bootstrap,
            mode: Cell::new(mode),
            wal_mode: Cell::new(mode),
            has_shortcuts: Cell::new(true),
            has_detector: Cell::new(settings.has_detector),
            process: RefCell::default(),
            exit: RefCell::default(),
            is_ready: Cell::new(false),
            has_amnesia: Cell::new(false),
            may_doubt: Cell::new(false),
            interrupted_writes: Cell::new(0),
            seen: Cell::new(0),
            written: Cell::new(0),
        })
    }

    pub(super) fn name(&self) -> String {
        format!("m{}", self.index)
    }

    /// The process, if it serves clients.
    pub(super) fn serving(&self) -> Option<Process> {
        self.process.borrow().clone().filter(|_| self.is_ready.get())
    }

    /// Whether the member is in the middle of applying an entry.
    pub(super) fn is_applying(&self) -> bool {
        self.serving().is_some_and(|it| it.replica.state().is_applying())
    }

    /// Whether the process has started, and does not trust its log.
    pub(super) fn is_recovering(&self) -> bool {
        self.process.borrow().as_ref().is_some_and(|it| it.replica.status().is_recovering)
    }

    fn config(&self, settings: &Settings) -> ReplicaConfig {
        let mut config =
            replica::config(&Setup { mode: self.mode.get(), ..settings.setup.clone() });
        config.name = self.name();
        config.peer_urls = vec![peer_url(self.index)];
        config.raft_log_bytes_max = settings.raft_log_bytes_max;
        config.cluster.bootstrap = self.bootstrap.clone();
        // Members need not agree on whether they store values as patches, so vary it.
        config.shares_values = self.index % 4 != 2;
        // Odd members free their keys to make room for a snapshot. Not in memory mode, where a
        // member may stop after it has done so.
        config.always_unloads = self.index % 2 == 1 && self.mode.get() != Mode::Memory;
        config.cluster.pre_vote = settings.pre_vote;
        config.cluster.has_shortcuts = self.has_shortcuts.get();
        config.cluster.detects_lost_machines = self.has_detector.get();
        config.cluster.auto_promote_learners = settings.auto_promote_learners;
        if settings.faults.0.contains(&Fault::LargeEntry) {
            config.max_request_bytes = LARGE_REQUEST_BYTES_MAX;
        }
        if let Some(wal) = &mut config.wal {
            wal.entry_bytes_max = wal.entry_bytes_max.max(2 * config.max_request_bytes);
            wal.catch_up_entries = settings.catch_up_entries;
        }
        config
    }

    /// The main task of a process.
    pub(super) async fn run(self: Rc<Self>, shared: Rc<Shared>, io: Io) {
        self.seen.set(0);
        match self.clone().serve(&shared, &io).await {
            Ok(()) => {}
            Err(OpenError::Removed) => self.end(&shared, Exit::Removed),
            Err(error) => self.end(&shared, Exit::Failed(error.to_string())),
        }
    }

    async fn serve(self: Rc<Self>, shared: &Rc<Shared>, io: &Io) -> Result<(), OpenError> {
        let network = match shared.settings.is_mixed {
            true => mixed::start(shared, &self, io).await,
            false => network::start(io, self.index, &shared.noise, &["default"]).remove(0),
        };
        let replica = Replica::start(io.clone(), self.config(&shared.settings), network).await?;
        self.wal_mode.set(if replica.is_mixed() { Mode::Safe } else { self.mode.get() });
        let process = Process { io: io.clone(), replica: replica.clone(), store: None };
        *self.process.borrow_mut() = Some(process.clone());
        let is_recovering = replica.status().is_recovering;
        if is_recovering && !self.may_doubt.get() {
            self.has_amnesia.set(true);
            shared.needs_attention.set(true);
        }
        if replica.state().auth.role_names().next().is_some() {
            shared.count_with_roles(Situation::Restart);
        }
        self.subscribe(shared, &process);
        self.observe(shared);
        replica.ready().await?;
        let store = ReplicaStore::serving(io, replica.clone());
        *self.process.borrow_mut() = Some(Process { store: Some(store.clone()), ..process });
        self.is_ready.set(true);
        clients::spawn(shared, &self, io, &store);
        while replica.status().is_recovering {
            io.sleep(RECOVERY_POLL).await;
        }
        if is_recovering && self.has_amnesia.get() {
            let has_lost_log = shared.settings.setup.mode != Mode::Safe;
            shared.count(if has_lost_log { "recoveries" } else { "repairs" });
        }
        self.observe(shared);
        self.has_amnesia.set(false);
        self.may_doubt.set(false);
        shared.needs_attention.set(true);
        Ok(())
    }

    /// Observes the replica's publications and its end.
    fn subscribe(self: &Rc<Self>, shared: &Rc<Shared>, Process { io, replica, .. }: &Process) {
        let (member, all) = (self.clone(), shared.clone());
        replica.on_publish(move |_, _| member.observe(&all));
        let (all, own) = (shared.clone(), Rc::downgrade(replica));
        replica.on_observe(move |observation| match observation {
            Observation::SnapshotReceived { .. } => {
                all.count("snapshots");
                all.count_with_roles(Situation::Snapshot);
            }
            Observation::Checkpoint { .. } => {
                all.count("checkpoints");
                let status = own.upgrade().map(|replica| replica.status());
                if status.is_some_and(|it| it.bases_count > 0 && it.patched_entries > 0) {
                    all.count("checkpoints-with-patches");
                }
                all.count_with_roles(Situation::Checkpoint);
            }
            _ => {}
        });
        let (member, all, failing) = (self.clone(), shared.clone(), replica.clone());
        io.spawn("failure", async move {
            let cause = failing.failed().await;
            member.end(&all, Exit::Failed(cause));
        });
        let (member, all, leaving) = (self.clone(), shared.clone(), replica.clone());
        io.spawn("removal", async move {
            leaving.removed().await;
            member.is_ready.set(false);
            leaving.close().await;
            member.end(&all, Exit::Removed);
        });
    }

    /// Checks the replica's current state against the history.
    pub(super) fn observe(&self, shared: &Shared) {
        let Some(Process { replica, .. }) = &*self.process.borrow() else { return };
        let state = replica.state();
        if !state.is_loaded() {
            return;
        }
        let seen = self.seen.replace(state.mvcc.revision().0);
        let fence = shared.history.borrow().fence;
        shared.record(self, shared.history.borrow_mut().observe(&state, seen, shared.clock.now()));
        if shared.history.borrow().fence != fence {
            shared.count("fences");
        }
    }

    /// Checks that no other member has led in the term in which this one leads.
    pub(super) fn observe_leadership(&self, shared: &Shared) {
        let Some(Process { replica, .. }) = self.serving() else { return };
        let status = replica.status();
        if !status.is_leader {
            return;
        }
        match shared.leaders.borrow_mut().insert(status.term, status.member_id) {
            None if shared.mixed.is_poser(self.index) => shared.count("etcd-leaders"),
            None => shared.count("elections"),
            Some(other) if other == status.member_id => {}
            Some(_) => shared.record(self, Err(format!("agreement: two leaders in {status:?}"))),
        }
    }

    /// Begins a graceful stop, as SIGTERM does. Returns false if the process does not serve.
    pub(super) fn stop(self: &Rc<Self>, shared: &Rc<Shared>) -> bool {
        let Some(Process { io, replica, .. }) = self.serving() else { return false };
        self.is_ready.set(false);
        let (member, shared) = (self.clone(), shared.clone());
        io.spawn("stop", async move {
            replica.hand_over().await;
            replica.close().await;
            member.end(&shared, Exit::Stopped);
        });
        true
    }

    fn end(&self, shared: &Shared, exit: Exit) {
        self.is_ready.set(false);
        self.exit.borrow_mut().get_or_insert(exit);
        shared.needs_attention.set(true);
    }
}
