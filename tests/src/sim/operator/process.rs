//! The process of one member: both keyspaces, wired as in the server, and a client for each.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::peer::Network;
use ringbolt_engine::replica::{Bootstrap, OpenError, Replica, ReplicaConfig};
use ringbolt_engine::state::State;
use ringbolt_engine::store::FORCED_FILE;
use ringbolt_engine::{MemberId, Revision};
use ringbolt_io::Io;
use ringbolt_io::sim::Rng;

use super::copies::Ledger;
use super::lineage::{HistoryId, Lineage, Position, Shown, Step};
use super::options::{DEFAULT, KEYSPACES, MACHINES, Settings, name_of, twin};
use super::volume::{Volume, key_of, put, write_of};
use crate::sim::cluster::coverage::Coverage;
use crate::sim::cluster::member::Exit;
use crate::sim::cluster::membership::find;
use crate::sim::cluster::network::{self, Noise, peer_url};
use crate::sim::cluster::options::up_to;
use crate::sim::oracle::Verdict;
use crate::sim::replica::{self, keys};
use crate::sim::store::Setup;

/// How long a removed process waits for the removal from its other keyspaces, as in the server.
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(10);

/// What the checkers know about one keyspace.
#[derive(Default)]
pub(super) struct Book {
    pub(super) lineage: Lineage,
    pub(super) ledger: Ledger,
}

/// The checkers and switches of a run. They outlive the simulated processes.
pub(super) struct Shared {
    pub(super) settings: Settings,
    pub(super) books: [RefCell<Book>; 2],
    /// For each founding or restore of the second keyspace, the founding or restore of `default`
    /// that it belongs to.
    pub(super) pairs: RefCell<BTreeMap<HistoryId, HistoryId>>,
    /// The members that the operator has tried to remove.
    pub(super) removals: RefCell<BTreeSet<MemberId>>,
    /// The running process of each machine.
    pub(super) processes: RefCell<[Option<Rc<Process>>; MACHINES]>,
    pub(super) noise: Rc<Noise>,
    pub(super) coverage: RefCell<Coverage>,
    pub(super) requests: Cell<u64>,
    /// Clients send no requests.
    pub(super) is_quiet: Cell<bool>,
    /// Makes the supervisor run at once: a process has ended, or a check has failed.
    pub(super) needs_attention: Cell<bool>,
    pub(super) failure: RefCell<Option<String>>,
}

impl Shared {
    pub(super) fn count(&self, name: &'static str) {
        self.coverage.borrow_mut().count(name);
    }

    pub(super) fn process(&self, machine: usize) -> Option<Rc<Process>> {
        self.processes.borrow()[machine].clone()
    }
}

/// The command line of a member, besides its name and its directory.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Flags {
    pub(super) bootstrap: Bootstrap,
    pub(super) token: &'static str,
    pub(super) force_new_cluster: bool,
    /// `--initial-advertise-peer-urls` is that of the machine from which the volume has come.
    pub(super) advertises_twin: bool,
    /// How many of `KEYSPACES` the flags configure.
    pub(super) keyspaces: usize,
}

impl Flags {
    pub(super) fn new(bootstrap: Bootstrap) -> Flags {
        Flags {
            bootstrap,
            token: "usual",
            force_new_cluster: false,
            advertises_twin: false,
            keyspaces: KEYSPACES.len(),
        }
    }
}

#[derive(Default)]
pub(super) struct Keyspace {
    replica: RefCell<Option<Rc<Replica>>>,
    is_ready: Cell<bool>,
    is_removed: Cell<bool>,
    /// When the last request that succeeded was sent, on the logical clock of `Lineage::tick`.
    pub(super) served_at: Cell<u64>,
    /// When the last write that succeeded was sent, on the logical clock of `Lineage::tick`.
    pub(super) written_at: Cell<u64>,
}

/// One process of a member, from its start to its end.
pub(super) struct Process {
    shared: Rc<Shared>,
    pub(super) io: Io,
    pub(super) volume: Rc<Volume>,
    pub(super) flags: Flags,
    pub(super) keyspaces: [Keyspace; 2],
    /// When it started, on the logical clock (`Lineage::tick`) of each keyspace.
    started_at: [u64; 2],
    is_stopping: Cell<bool>,
    pub(super) exit: RefCell<Option<Exit>>,
}

impl Process {
    /// Starts all keyspaces at once. The failure of any of them ends the process.
    pub(super) fn start(shared: &Rc<Shared>, io: &Io, volume: Rc<Volume>, flags: Flags) {
        let started_at = shared.books.each_ref().map(|book| book.borrow_mut().lineage.tick());
        volume.forcing.borrow_mut().begin_start(flags.force_new_cluster);
        if volume.forcing.borrow().is_spent {
            shared.count("starts-with-spent-flag");
        }
        if shared.settings.has_wal_directory.contains(&true) {
            shared.count("starts-with-wal-directory");
        }
        let networks =
            network::start(io, volume.machine, &shared.noise, &KEYSPACES[..flags.keyspaces]);
        let named = KEYSPACES.map(str::to_owned).into_iter().zip(networks.iter().cloned());
        networks[DEFAULT].wire_keyspaces(&named.skip(1).collect::<Vec<_>>());
        let (machine, (keyspaces, is_stopping, exit)) = (volume.machine, Default::default());
        let (shared, io) = (shared.clone(), io.clone());
        let process = Rc::new(Process {
            shared,
            io,
            volume,
            flags,
            keyspaces,
            started_at,
            is_stopping,
            exit,
        });
        process.shared.processes.borrow_mut()[machine] = Some(process.clone());
        for keyspace in 0..networks.len() {
            let (this, networks) = (process.clone(), networks.clone());
            process.io.spawn("keyspace", async move {
                match this.serve(keyspace, &networks).await {
                    Ok(()) | Err(OpenError::Removed) => this.leave(keyspace).await,
                    Err(error) => this.end(Exit::Failed(error.to_string())),
                }
            });
        }
    }

    /// The replica of a keyspace, once it has started.
    pub(super) fn replica(&self, keyspace: usize) -> Option<Rc<Replica>> {
        self.keyspaces[keyspace].replica.borrow().clone()
    }

    /// The replica of a keyspace, if it serves clients.
    pub(super) fn serving(&self, keyspace: usize) -> Option<Rc<Replica>> {
        self.replica(keyspace).filter(|_| self.keyspaces[keyspace].is_ready.get())
    }

    fn config(&self, keyspace: usize) -> ReplicaConfig {
        let (settings, flags) = (&self.shared.settings, &self.flags);
        let mut config = replica::config(&Setup {
            directory: self.volume.directory(keyspace),
            mode: settings.modes[keyspace],
            flush_interval: settings.flush_interval,
            election_timeout: settings.election_timeout,
            checkpoint_bytes: settings.checkpoint_bytes,
            slow_slices: None,
        });
        let machine = self.volume.machine;
        config.name = name_of(machine);
        config.peer_urls =
            vec![peer_url(if flags.advertises_twin { twin(machine) } else { machine })];
        config.wal_directory = self.volume.wal_directory(keyspace, settings);
        config.raft_log_bytes_max = settings.raft_log_bytes_max;
        (config.cluster.bootstrap, config.cluster_token) = match keyspace {
            DEFAULT => (flags.bootstrap.clone(), flags.token.to_owned()),
            _ => (Bootstrap::Follow, format!("{}/{}", flags.token, KEYSPACES[keyspace])),
        };
        config.cluster.keyspace = KEYSPACES[keyspace].to_owned();
        config.cluster.force_new_cluster = flags.force_new_cluster;
        // Only a process that advertises its twin's URL names its own address. The others listen on
        // a wildcard address.
        if flags.advertises_twin {
            config.cluster.listen_peer_urls = vec![peer_url(machine)];
        }
        config.cluster.is_reachable = true;
        if let Some(wal) = &mut config.wal {
            wal.catch_up_entries = settings.catch_up_entries;
        }
        config
    }

    /// Runs a keyspace until the member is removed from it.
    async fn serve(
        self: &Rc<Self>,
        keyspace: usize,
        networks: &[Rc<Network>],
    ) -> Result<(), OpenError> {
        let (io, network) = (self.io.clone(), networks[keyspace].clone());
        let started = Replica::start(io, self.config(keyspace), network).await;
        if keyspace == DEFAULT {
            self.record(keyspace, self.check_forcing(&started));
        }
        let replica = started?;
        *self.keyspaces[keyspace].replica.borrow_mut() = Some(replica.clone());
        self.record(keyspace, self.check_loaded(keyspace, &replica.state()));
        let this = Rc::downgrade(self);
        replica.on_publish(move |_, _| this.upgrade().iter().for_each(|it| it.observe(keyspace)));
        replica.ready().await?;
        self.observe(keyspace);
        {
            let mut trail = self.volume.trails[keyspace].borrow_mut();
            trail.has_served = true;
            let is_due = std::mem::take(&mut self.volume.forcing.borrow_mut().is_due[keyspace]);
            trail.is_forced |= is_due && shown(&replica.state()).is_alone;
        }
        self.volume.damaged[keyspace].set(false);
        self.keyspaces[keyspace].is_ready.set(true);
        let (this, failing) = (self.clone(), replica.clone());
        self.io.spawn("failure", async move { this.end(Exit::Failed(failing.failed().await)) });
        self.io.spawn("client", self.clone().send_requests(keyspace));
        replica.removed().await;
        Ok(())
    }

    /// Stops the process after the member was removed from `keyspace`. It waits first, because the
    /// other keyspaces may still need this member's vote to commit their removal.
    async fn leave(self: &Rc<Self>, keyspace: usize) {
        self.keyspaces[keyspace].is_removed.set(true);
        self.volume.is_removed.set(true);
        if !self.keyspaces[..self.flags.keyspaces].iter().all(|it| it.is_removed.get()) {
            self.io.sleep(REMOVAL_TIME_MAX).await;
        }
        self.stop(Exit::Removed);
    }

    /// The check `keyspaces` of `/readyz`, once `default` serves.
    pub(super) fn keyspaces_ready(&self) -> Option<Result<(), String>> {
        self.serving(DEFAULT)?.keyspaces_health().readiness
    }

    /// Begins a graceful stop, as SIGTERM does.
    pub(super) fn stop(self: &Rc<Self>, exit: Exit) {
        let this = self.clone();
        let replicas: Vec<_> = (0..KEYSPACES.len()).filter_map(|it| self.serving(it)).collect();
        self.keyspaces.iter().for_each(|keyspace| keyspace.is_ready.set(false));
        if self.is_stopping.replace(true) {
            return;
        }
        self.io.spawn("stop", async move {
            for replica in replicas {
                replica.hand_over().await;
                replica.close().await;
            }
            this.end(exit);
        });
    }

    fn end(&self, exit: Exit) {
        self.exit.borrow_mut().get_or_insert(exit);
        self.shared.needs_attention.set(true);
    }

    async fn send_requests(self: Rc<Self>, keyspace: usize) {
        let (mut rng, settings) = (Rng::new(self.io.random_u64()), &self.shared.settings);
        while let Some(replica) = self.serving(keyspace) {
            if !self.shared.is_quiet.get() {
                self.shared.requests.update(|count| count + 1);
                let timeout = settings.elections(4);
                let verdict = match rng.below(3) == 0 || replica.is_learner() {
                    true => self.io.timeout(timeout, self.read(keyspace, &replica)).await,
                    false => self.io.timeout(timeout, self.write(keyspace, &replica)).await,
                };
                self.record(keyspace, verdict.unwrap_or(Ok(())));
            }
            let most = settings.elections(3) / [1, 1, 1000][rng.index(3)];
            self.io.sleep(up_to(&mut rng, most)).await;
        }
    }

    async fn write(&self, keyspace: usize, replica: &Replica) -> Verdict {
        let (book, trail) = (&self.shared.books[keyspace], &self.volume.trails[keyspace]);
        let began = book.borrow_mut().lineage.tick();
        let write = book.borrow_mut().lineage.send(trail.borrow().current);
        if replica.propose(put(write)).await.is_err() {
            return Ok(());
        }
        self.observe(keyspace);
        self.keyspaces[keyspace].served_at.set(began);
        self.keyspaces[keyspace].written_at.set(began);
        book.borrow_mut().ledger.writes.insert(write);
        book.borrow_mut().lineage.acknowledge(&trail.borrow(), write)?;
        self.check_pair()
    }

    async fn read(&self, keyspace: usize, replica: &Replica) -> Verdict {
        let (book, trail) = (&self.shared.books[keyspace], &self.volume.trails[keyspace]);
        let read = book.borrow_mut().lineage.begin_read(&trail.borrow());
        if replica.read_barrier().await.is_err() {
            return Ok(());
        }
        self.observe(keyspace);
        self.keyspaces[keyspace].served_at.set(read.began);
        self.shared.count("reads");
        let (leader, members) = (replica.status().leader, replica.members());
        let leads = |machine: &usize| {
            leader.is_some() && find(&members, *machine).map(|it| it.id) == leader
        };
        let leader = (0..MACHINES).find(leads).and_then(|machine| self.shared.process(machine));
        let leader = leader.filter(|process| process.started_at[keyspace] < read.began);
        let leader = leader.map(|process| process.volume.trails[keyspace].borrow().clone());
        let shown = shown(&replica.state());
        book.borrow().lineage.end_read(&mut trail.borrow_mut(), &read, shown, leader.as_ref())
    }

    /// Checks that the second keyspace never serves beside two different clusters of `default`.
    fn check_pair(&self) -> Verdict {
        let origin = |keyspace: usize| {
            let trail = self.volume.trails[keyspace].borrow();
            self.shared.books[keyspace].borrow().lineage.origin_of(&trail)
        };
        let Some((default, second)) = origin(DEFAULT).zip(origin(1)) else { return Ok(()) };
        match *self.shared.pairs.borrow_mut().entry(second).or_insert(default) {
            other if other == default => Ok(()),
            other => Err(format!(
                "exchange: {default:?} and {other:?} of default share {second:?} of {}",
                KEYSPACES[1]
            )),
        }
    }

    /// Checks that a start of `default` has not obeyed `--force-new-cluster` a second time. A
    /// refusal of the flag counts as a use, and is recognized by the file name in its error.
    fn check_forcing(&self, started: &Result<Rc<Replica>, OpenError>) -> Verdict {
        let mut forcing = self.volume.forcing.borrow_mut();
        let is_decided =
            started.as_ref().err().is_none_or(|it| it.to_string().contains(FORCED_FILE));
        forcing.is_spent |= self.flags.force_new_cluster && is_decided;
        let Ok(replica) = started else { return Ok(()) };
        forcing.check(
            replica.identity().member_id,
            &replica.members(),
            &self.shared.removals.borrow(),
        )?;
        forcing.note(&replica.members());
        Ok(())
    }

    fn check_loaded(&self, keyspace: usize, state: &State) -> Verdict {
        let (book, trail) = (&self.shared.books[keyspace], &self.volume.trails[keyspace]);
        book.borrow_mut().lineage.load(&mut trail.borrow_mut(), &all_steps(state), shown(state))
    }

    /// Checks the current state of a keyspace.
    fn observe(&self, keyspace: usize) {
        let Some(replica) = self.replica(keyspace) else { return };
        if keyspace == DEFAULT {
            self.volume.forcing.borrow_mut().note(&replica.members());
        }
        let (state, mut trail) = (replica.state(), self.volume.trails[keyspace].borrow_mut());
        let lineage = &mut self.shared.books[keyspace].borrow_mut().lineage;
        let (base, steps) = match later_steps(&state, lineage, trail.current) {
            Some(steps) => (trail.current, steps),
            None => (Position::default(), all_steps(&state)),
        };
        self.record(keyspace, lineage.advance(&mut trail, base, &steps, shown(&state)));
    }

    /// Keeps the first violation.
    fn record(&self, keyspace: usize, verdict: Verdict) {
        if let Err(violation) = verdict {
            let place = format!("in {} on m{}", KEYSPACES[keyspace], self.volume.machine);
            self.shared.failure.borrow_mut().get_or_insert(format!("{violation}\n  {place}"));
            self.shared.needs_attention.set(true);
        }
    }
}

/// Reads the newest fence (revision jump) and whether the member is alone. No client compacts, so
/// the compacted revision is that of the fence.
pub(super) fn shown(state: &State) -> Shown {
    Shown { fence: state.mvcc.compacted().0, is_alone: state.members.len() == 1 }
}

fn all_steps(state: &State) -> Vec<Step> {
    let mut steps: Vec<_> =
        keys(state).iter().map(|kv| (write_of(&kv.key), kv.mod_revision)).collect();
    steps.sort_unstable_by_key(|(_, revision)| *revision);
    steps
}

/// The writes after `at`; `None` if `state` does not simply continue it.
fn later_steps(state: &State, lineage: &Lineage, at: Position) -> Option<Vec<Step>> {
    let ((write, revision), mvcc) = (lineage.steps(at).next()?, &state.mvcc);
    let last = mvcc.get(&key_of(write), mvcc.revision())?;
    if last.mod_revision != revision || mvcc.compacted().0 > revision {
        return None;
    }
    let events = mvcc.events(Revision(revision + 1));
    let steps: Vec<_> = events.map(|event| (write_of(event.key), event.main.0)).collect();
    (lineage.depth(at) + steps.len() as u64 == mvcc.keys_count()).then_some(steps)
}
