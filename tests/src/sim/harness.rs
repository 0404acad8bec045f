//! The test harness of one keyspace: its store, clients, watchers and oracle.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_io::local::Notify;
use ringbolt_io::sim::Rng;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::mvccpb::Event;

use super::audit;
use super::auth::coverage::Situation;
use super::faults::{Coverage, Fault};
use super::oracle::{Oracle, Status, Verdict};
use super::recovery::{Ending, Recovery, Stored};
use super::request::{Failure, Request};
use super::store::{Message, Setup, Store, WatchSpec};
use super::watches::WatchChecker;
use super::workload::{Generator, Mix};

/// Maximum duration of a flush on a slow simulated disk. Power loss may drop writes up to the flush
/// interval plus this age.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// The client load on one keyspace.
#[derive(Clone, Debug)]
pub struct Load {
    /// Number of concurrent clients.
    pub clients: usize,
    /// Number of concurrent watchers.
    pub watchers: usize,
    /// Maximum think time between two requests of a client, in microseconds.
    pub think_us: u64,
    /// Requests per client between a start of the process and its end; `None` is unlimited.
    pub requests: Option<u64>,
    /// The parameters of the generated requests.
    pub mix: Mix,
    /// Clients often cancel a request before its response arrives.
    pub cancels: bool,
    /// Watchers often stop reading for a long time.
    pub slow_readers: bool,
    /// Number of watchers that never read.
    pub mute_watchers: usize,
    /// Minimum WAL bytes between two checkpoints.
    pub checkpoint_bytes: u64,
}

/// A checkpoint threshold at which even a short-lived process fills several WAL segments before a
/// checkpoint is due.
pub const CHECKPOINT_BYTES: u64 = 480 * 1024;
/// A checkpoint threshold that triggers a checkpoint within a few requests.
pub const CHECKPOINT_BYTES_EARLY: u64 = 48 * 1024;

/// Watchers that connect at once in a reconnect storm.
const STORM_WATCHERS: usize = 40;
/// Maximum occasional read pause of a watcher that is not slow.
const READ_PAUSE_MS: u64 = 30;
/// Requests between two checks of the accounted bytes and the watcher count.
const LOAD_CHECKED_EVERY: u64 = 500;
/// Maximum number of rolling hashes kept for the audit.
const HASHES_MAX: usize = 50_000;

/// Drives and checks one keyspace. It outlives the simulated processes.
pub struct Harness<S: Store> {
    pub(super) name: String,
    pub(super) setup: Setup,
    pub(super) load: Load,
    pub(super) oracle: RefCell<Oracle>,
    rng: RefCell<Rng>,
    store: RefCell<Weak<S>>,
    watches: RefCell<Vec<WatchChecker>>,
    failure: RefCell<Option<String>>,
    pub(super) before: Cell<(Ending, MonoTime)>,
    pub(super) stage: Cell<Stage>,
    /// The store has reached `Stage::Serving` since the process last started.
    served: Cell<bool>,
    stopping: Cell<bool>,
    stop: Notify,
    clients_alive: Cell<usize>,
    /// Why the store refused to open or stopped, which some faults allow.
    pub(super) refused: RefCell<Option<String>>,
    pub(super) requests: Cell<u64>,
    /// Successful writes. A store that serves only reads is not making progress.
    pub(super) written: Cell<u64>,
    /// Uncancelled requests that failed with `NoSpace` or an unknown outcome.
    pub(super) rejected: Cell<u64>,
    /// Consecutive reads without a response.
    pub(super) failed_reads: Cell<u64>,
    storm: Notify,
    storms: Cell<u64>,
    /// Watchers currently connected as part of a storm.
    storm_watchers: Cell<usize>,
    /// While this is set, watchers make no random pauses, so each must catch up soon.
    reads_promptly: Cell<bool>,
    /// Client faults that had an effect.
    pub(super) coverage: RefCell<Coverage>,
    /// The watchers that never read, and for which no matching event has been published yet since
    /// the process started.
    mute_idle: RefCell<Vec<WatchSpec>>,
    /// The observed rolling hashes, by Raft index.
    hashes: RefCell<BTreeMap<u64, u64>>,
}

/// The stage of a keyspace between a start of the process and its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The store is being opened.
    Opening,
    /// Clients are served.
    Serving,
    /// Every client has finished its requests.
    Idle,
    /// The store has shut down cleanly.
    Closed,
    /// The store refused to open, or stopped.
    Refused,
}

impl<S: Store> Harness<S> {
    /// Creates a harness. The store is not opened until a process starts.
    #[must_use]
    pub fn new(name: &str, setup: Setup, load: Load, mut rng: Rng) -> Rc<Harness<S>> {
        let flush_bound = setup.flush_interval + FLUSH_TIME_MAX;
        let oracle = Oracle::new(setup.mode, flush_bound, setup.election_timeout);
        let mut generator = Generator::new(rng.fork(), String::new(), load.mix);
        let watches = (0..load.watchers).map(|_| WatchChecker::new(generator.watch_spec(), None));
        let watches = watches.collect();
        Rc::new(Harness {
            name: name.to_owned(),
            setup,
            load,
            oracle: RefCell::new(oracle),
            rng: RefCell::new(rng),
            store: RefCell::new(Weak::new()),
            watches: RefCell::new(watches),
            failure: RefCell::new(None),
            before: Cell::new((Ending::Fresh, MonoTime(0))),
            stage: Cell::new(Stage::Opening),
            served: Cell::new(false),
            stopping: Cell::new(false),
            stop: Notify::default(),
            clients_alive: Cell::new(0),
            refused: RefCell::new(None),
            requests: Cell::new(0),
            written: Cell::new(0),
            rejected: Cell::new(0),
            failed_reads: Cell::new(0),
            storm: Notify::default(),
            storms: Cell::new(0),
            storm_watchers: Cell::new(0),
            reads_promptly: Cell::new(false),
            coverage: RefCell::default(),
            mute_idle: RefCell::default(),
            hashes: RefCell::default(),
        })
    }

    /// The first failure that any checker recorded.
    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// The failure, if any, while the run waits for one of `stages`. `Stage::Refused` counts as a
    /// failure unless it is awaited, because a store never leaves that stage.
    pub(super) fn failure_awaiting(&self, stages: &[Stage]) -> Option<String> {
        let refuses = self.stage.get() == Stage::Refused && !stages.contains(&Stage::Refused);
        let why = if refuses { self.refused.borrow().clone() } else { None };
        self.failure().or(why.map(|why| format!("refusal: keyspace {} reports {why}", self.name)))
    }

    /// Records a verdict of `checker`, keeping only the first failure. Messages that start with
    /// "lease" are attributed to the lease checker.
    pub(super) fn record(&self, checker: &str, verdict: Verdict) {
        if let Err(violation) = verdict {
            let (name, mode) = (&self.name, self.setup.mode);
            let checker = if violation.starts_with("lease") { "leases" } else { checker };
            let text = format!("{checker}: keyspace {name} ({mode:?}): {violation}");
            self.failure.borrow_mut().get_or_insert(text);
        }
    }

    fn count(&self, fault: Fault) {
        self.coverage.borrow_mut().count(fault);
    }

    /// Records that the process ended at `now` on its own clock.
    pub(super) fn ended(&self, ending: Ending, now: MonoTime) {
        let (before, ended) = self.before.get();
        let served = self.served.replace(false);
        let ending = match before {
            // This process never served, so what the previous one may have lost is still unchecked.
            // Keep the previous ending for the next recovery check.
            Ending::PowerLost | Ending::Damaged if !served => (before, ended),
            Ending::Closed | Ending::Killed if !served => (ending, ended),
            _ => (ending, now),
        };
        if served {
            self.oracle.borrow_mut().crashed(now);
        }
        *self.store.borrow_mut() = Weak::new();
        self.before.set(ending);
        self.stage.set(Stage::Opening);
        self.stopping.set(false);
        self.clients_alive.set(0);
        self.storm_watchers.set(0);
        *self.refused.borrow_mut() = None;
    }

    /// Records that the clock advances by `span` while the process does not run.
    pub(super) fn skipped(&self, span: Duration) {
        self.oracle.borrow_mut().skipped(span);
    }

    /// Records that the disk is full, slow or failing in this incarnation.
    pub(super) fn set_disk_faulty(&self) {
        self.oracle.borrow_mut().set_disk_faulty();
    }

    /// Records that the disk is unwritable for `span`.
    pub(super) fn unwritable(&self, span: Duration) {
        self.oracle.borrow_mut().unwritable(span);
    }

    /// Triggers a storm: every watcher reconnects, and many new ones connect.
    pub(super) fn storm(&self) {
        self.storm.notify();
    }

    /// Tells the clients to finish, and closes the store afterwards.
    pub(super) fn stop(&self) {
        self.stopping.set(true);
        self.stop.notify();
    }

    /// Tells the clients to finish, leaving the store open.
    pub(super) fn stop_clients(&self) {
        self.stopping.set(true);
    }

    /// The store, while a process has it open.
    pub(super) fn store(&self) -> Option<Rc<S>> {
        self.store.borrow().upgrade()
    }

    fn status(store: &S, io: &Io) -> Status {
        Status { revision: store.revision(), compacted: store.compacted(), now: io.now() }
    }

    /// The keyspace's task in one process: opens the store, serves clients, and closes it.
    pub(super) async fn run(self: Rc<Self>, io: Io) {
        let open_called_at = io.now();
        let (before, ended) = self.before.get();
        let harness = self.clone();
        let show = move |stored: Stored| {
            let mut hashes = harness.hashes.borrow_mut();
            if !Oracle::is_lossless(harness.setup.mode, before) {
                hashes.clear();
            }
            if let Some(found) = stored.hash {
                harness.record("audit", audit::check_opened(found, &hashes));
                hashes.insert(found.0, found.1);
            }
            harness.record(
                "recovery",
                harness.oracle.borrow_mut().check_stored(&stored, before, ended),
            );
        };
        let store = match S::open(&io, &self.setup, show).await {
            Ok(store) => store,
            Err(why) => {
                *self.refused.borrow_mut() = Some(why);
                self.stage.set(Stage::Refused);
                return;
            }
        };
        let status = Self::status(&store, &io);
        let recovery =
            Recovery { open_called_at, status, state: store.state(), leases: store.leases() };
        self.record("recovery", self.oracle.borrow_mut().check_recovered(&recovery, before));
        if self.failure().is_some() {
            // The oracle no longer matches the store, and could panic before the run reports this.
            return;
        }
        self.subscribe(&store, &io);
        *self.store.borrow_mut() = Rc::downgrade(&store);
        self.served.set(true);
        self.stage.set(Stage::Serving);
        self.spawn_all(&io, &store);
        self.stop.notified().await;
        while self.clients_alive.get() > 0 {
            io.sleep(Duration::from_millis(1)).await;
        }
        store.check();
        store.close().await;
        self.hashes.borrow_mut().extend(store.hash());
        self.stage.set(Stage::Closed);
    }

    /// Checks the store's users and roles. This is also needed after each response, because a
    /// change of them does not run the publish hook.
    fn observe_auth(&self, store: &S) {
        if let Some(shown) = store.auth() {
            self.record("auth", self.oracle.borrow_mut().auth.observe(&shown));
        }
    }

    /// Installs the hooks that check every publication of the store and count its checkpoints.
    fn subscribe(self: &Rc<Self>, store: &Rc<S>, io: &Io) {
        let harness = self.clone();
        store.on_checkpoint(Box::new(move || {
            harness.oracle.borrow_mut().auth.count_with_roles(Situation::Checkpoint);
        }));
        let (harness, weak, clock) = (self.clone(), Rc::downgrade(store), io.clone());
        store.on_publish(Box::new(move || {
            let Some(store) = weak.upgrade() else { return };
            harness.observe_auth(&store);
            let status = Self::status(&store, &clock);
            let mut oracle = harness.oracle.borrow_mut();
            let known = oracle.model().revision();
            harness.record("oracle", oracle.published(&status, store.events(known + 1)));
            let mut idle = harness.mute_idle.borrow_mut();
            let shown = oracle.model().log(known + 1).flat_map(|(_, events)| events);
            shown.for_each(|event| {
                take_woken(&mut idle, event).for_each(|_| harness.count(Fault::MuteWatchers));
            });
            let mut hashes = harness.hashes.borrow_mut();
            hashes.extend(store.hash());
            if hashes.len() > HASHES_MAX {
                hashes.pop_first();
            }
        }));
    }

    fn spawn_all(self: &Rc<Self>, io: &Io, store: &Rc<S>) {
        for number in 0..self.load.clients {
            let rng = self.rng.borrow_mut().fork();
            let name = format!("{number}.{}", self.requests.get());
            let generator = Generator::new(rng, name, self.load.mix);
            self.clients_alive.set(self.clients_alive.get() + 1);
            io.spawn("client", self.clone().client(io.clone(), store.clone(), generator));
        }
        let (harness, clock, failing) = (self.clone(), io.clone(), store.clone());
        io.spawn("end of the store", async move {
            let cause = failing.failed().await;
            harness.stopped(&clock, &cause);
        });
        io.spawn("storms", self.clone().storms(io.clone(), store.clone()));
        self.mute_idle.borrow_mut().clear();
        for _ in 0..self.load.mute_watchers {
            let mut spec =
                Generator::new(self.rng.borrow_mut().fork(), String::new(), self.load.mix);
            let spec = spec.watch_spec();
            let (_, watch) = store.watch(&spec, None);
            self.mute_idle.borrow_mut().push(spec);
            io.spawn("mute watcher", async move {
                let _held = watch;
                std::future::pending::<()>().await;
            });
        }
        for number in 0..self.load.watchers {
            let rng = self.rng.borrow_mut().fork();
            let generator = Generator::new(rng, String::new(), self.load.mix);
            io.spawn("watcher", self.clone().watcher(io.clone(), store.clone(), number, generator));
        }
    }

    /// Runs reconnect storms. Many watchers connect at once, read at most one message and leave.
    async fn storms(self: Rc<Self>, io: Io, store: Rc<S>) {
        loop {
            self.storm.notified().await;
            self.storms.set(self.storms.get() + 1);
            self.count(Fault::ReconnectStorm);
            let mut watchers: Vec<_> =
                (0..STORM_WATCHERS).map(|_| self.storm_watch(&store)).collect();
            self.storm_watchers.set(watchers.len());
            for (checker, watch, span) in &mut watchers {
                let Some(message) = io.timeout(*span, S::next(watch)).await else { continue };
                let oracle = self.oracle.borrow();
                let compacted = oracle.requested_compaction(store.compacted());
                let verdict = checker.received(&message, oracle.model(), compacted);
                drop(oracle);
                self.oracle.borrow_mut().observe_revision(message.revision());
                let verdict =
                    verdict.map_err(|violation| format!("watcher in a storm: {violation}"));
                self.record("watches", verdict);
            }
            drop(watchers);
            self.storm_watchers.set(0);
        }
    }

    /// Creates a storm watcher. Also returns how long it waits for a message.
    fn storm_watch(&self, store: &Rc<S>) -> (WatchChecker, S::Watch, Duration) {
        let rng = self.rng.borrow_mut().fork();
        let mut generator = Generator::new(rng, String::new(), self.load.mix);
        let oracle = self.oracle.borrow();
        let start = generator.watch_start(&oracle);
        let mut checker = WatchChecker::new(generator.watch_spec(), start);
        let (header, watch) = store.watch(&checker.spec, start);
        self.record("watches", checker.created(header, oracle.floor(), oracle.model()));
        (checker, watch, Duration::from_micros(generator.rng().below(300)))
    }

    async fn client(self: Rc<Self>, io: Io, store: Rc<S>, mut generator: Generator) {
        let mut left = self.load.requests.unwrap_or(u64::MAX);
        while left > 0 && !self.stopping.get() && self.stage.get() == Stage::Serving {
            left -= 1;
            let think = generator.rng().below(self.load.think_us + 1);
            if !think.is_multiple_of(3) {
                io.sleep(Duration::from_micros(think)).await;
            }
            if !self.request(&io, &store, &mut generator).await {
                self.stopped(&io, "it stopped");
            }
        }
        self.clients_alive.set(self.clients_alive.get() - 1);
        if self.clients_alive.get() == 0 && self.stage.get() == Stage::Serving {
            self.stage.set(Stage::Idle);
        }
    }

    /// Records that the store stopped itself and serves no more requests.
    fn stopped(&self, io: &Io, cause: &str) {
        *self.refused.borrow_mut() = Some(cause.to_owned());
        self.stage.set(Stage::Refused);
        self.oracle.borrow_mut().stopped(io.now());
    }

    /// Sends one request and checks its outcome. Returns false if the store has stopped.
    async fn request(&self, io: &Io, store: &Rc<S>, generator: &mut Generator) -> bool {
        let (principal, request, id) = {
            let mut oracle = self.oracle.borrow_mut();
            let (principal, request) = generator.call(&oracle);
            let id = oracle.call(&principal, &request, io.now());
            (principal, request, id)
        };
        self.requests.set(self.requests.get() + 1);
        let (writes, reads) = (request.always_writes(), matches!(request, Request::Range(_)));
        // Occasionally cancel the request before its response arrives.
        let cancels = self.load.cancels && generator.rng().below(12) == 0;
        let outcome = if cancels {
            let timeout = Duration::from_micros(generator.rng().below(2000));
            io.timeout(timeout, store.execute(principal, request)).await.unwrap_or_else(|| {
                self.count(Fault::CancelledCalls);
                Err(Failure::Unknown)
            })
        } else {
            store.execute(principal, request).await
        };
        self.observe_auth(store);
        let status = Self::status(store, io);
        self.written.set(self.written.get() + u64::from(writes && outcome.is_ok()));
        let is_rejected =
            matches!(outcome, Err(Failure::Unknown | Failure::Refused(Reason::NoSpace)));
        self.rejected.set(self.rejected.get() + u64::from(is_rejected && !cancels));
        if reads && !cancels {
            let has_response = !matches!(outcome, Err(Failure::Unknown | Failure::Stopped));
            self.failed_reads.set(if has_response { 0 } else { self.failed_reads.get() + 1 });
        }
        self.record("oracle", self.oracle.borrow_mut().returned(id, &outcome, &status));
        if self.requests.get().is_multiple_of(LOAD_CHECKED_EVERY) {
            self.check_under_load(store, status.now);
        }
        outcome != Err(Failure::Stopped)
    }

    async fn watcher(
        self: Rc<Self>,
        io: Io,
        store: Rc<S>,
        number: usize,
        mut generator: Generator,
    ) {
        loop {
            let (spec, start, floor) = self.watch_position(number, &mut generator);
            let (header, watch) = store.watch(&spec, start);
            self.check_watch(number, header, |checker, oracle| {
                checker.created(header, floor, oracle.model())
            });
            // The client occasionally pauses, and reconnects after a random number of messages.
            let messages = generator.rng().between((1, 60));
            let storms = self.storms.get();
            for _ in 0..messages {
                if self.storms.get() != storms {
                    break;
                }
                let pauses = generator.rng().below(10) == 0;
                if pauses && !self.stopping.get() && !self.reads_promptly.get() {
                    let longest = if self.load.slow_readers { 3_000 } else { READ_PAUSE_MS };
                    let pause = generator.rng().below(longest);
                    io.sleep(Duration::from_millis(pause)).await;
                    if pause >= READ_PAUSE_MS {
                        self.count(Fault::SlowReaders);
                    }
                }
                let message = S::next(&watch).await;
                let reported = store.compacted();
                let over = matches!(message, Message::Compacted(_));
                self.check_watch(number, message.revision(), |checker, oracle| {
                    checker.received(
                        &message,
                        oracle.model(),
                        oracle.requested_compaction(reported),
                    )
                });
                if over {
                    break;
                }
            }
        }
    }

    /// The spec and start revision of watcher `number`, and the highest observed revision.
    fn watch_position(
        &self,
        number: usize,
        generator: &mut Generator,
    ) -> (WatchSpec, Option<i64>, i64) {
        let oracle = self.oracle.borrow();
        let mut watches = self.watches.borrow_mut();
        let checker = &mut watches[number];
        if checker.next.is_none() {
            checker.next = generator.watch_start(&oracle);
        }
        (checker.spec.clone(), checker.next, oracle.floor())
    }

    /// Runs a check on watcher `number`, and records that the watcher observed `revision`.
    fn check_watch(
        &self,
        number: usize,
        revision: i64,
        act: impl FnOnce(&mut WatchChecker, &Oracle) -> Verdict,
    ) {
        let mut oracle = self.oracle.borrow_mut();
        let mut watches = self.watches.borrow_mut();
        let checker = &mut watches[number];
        let verdict = act(checker, &oracle);
        oracle.observe_revision(revision);
        let spec = checker.spec.clone();
        let verdict =
            verdict.map_err(|violation| format!("watcher {number} {spec:?}: {violation}"));
        self.record("watches", verdict);
    }

    /// Disables or enables the watchers' random read pauses.
    pub(super) fn set_reads_promptly(&self, promptly: bool) {
        self.reads_promptly.set(promptly);
    }

    pub(super) fn published_revision(&self) -> i64 {
        self.oracle.borrow().model().revision()
    }

    /// Whether every watcher has caught up to `revision`, and to the next revision if it exists.
    pub(super) fn watchers_reached(&self, revision: i64) -> bool {
        let due = self.published_revision().min(revision + 1);
        self.watches.borrow().iter().all(|checker| checker.next.is_some_and(|next| next > due))
    }

    /// Checks under load that the accounted bytes are bounded and that no watcher has leaked.
    fn check_under_load(&self, store: &S, now: MonoTime) {
        let oracle = self.oracle.borrow();
        if store.revision() == oracle.model().revision() {
            self.record("accounted bytes", oracle.check_bytes(store.bytes(), now));
        }
        let most = self.load.watchers + self.load.mute_watchers + self.storm_watchers.get();
        self.record("watches", check_watcher_count(store.watchers(), most));
    }

    /// The final checks, after the clients have been idle for longer than any lease TTL.
    pub(super) fn check_quiesced(&self) {
        let Some(store) = self.store() else { return };
        self.observe_auth(&store);
        let mut oracle = self.oracle.borrow_mut();
        self.record("oracle", oracle.settle());
        self.record("leases", oracle.check_leases_expired(&store.leases()));
        for (number, checker) in self.watches.borrow().iter().enumerate() {
            let verdict = checker.finished(oracle.model());
            let verdict =
                verdict.map_err(|violation| format!("watcher {number} at the end: {violation}"));
            self.record("watches", verdict);
        }
        self.record("accounted bytes", oracle.check_bytes_idle(store.bytes()));
        let state = store.state();
        if state != oracle.model().state(oracle.model().revision()) {
            self.record("oracle", Err("the final state differs from the model".to_owned()));
        }
        store.check();
    }

    /// The keyspace's task in the last process: replays the WAL instead of serving.
    pub(super) async fn audit(self: Rc<Self>, io: Io) {
        let hashes = self.hashes.borrow().clone();
        let verdict = S::audit(&io, &self.setup, &hashes).await;
        self.record("audit", verdict.map_err(|violation| format!("replayed: {violation}")));
        self.stage.set(Stage::Closed);
    }

    /// The keyspace's task in a process that runs the operator's `recover --accept-loss`.
    pub(super) async fn accept_loss(self: Rc<Self>, io: Io) {
        match S::accept_loss(&io, &self.setup).await {
            Ok(()) => {
                self.before.set((Ending::Damaged, io.now()));
                self.stage.set(Stage::Closed);
            }
            Err(why) => {
                *self.refused.borrow_mut() = Some(why);
                self.stage.set(Stage::Refused);
            }
        }
    }

    /// Number of events delivered to watchers.
    pub(super) fn events_count(&self) -> u64 {
        self.watches.borrow().iter().map(|checker| checker.events_count).sum()
    }
}

/// Removes and returns the watchers that match `event`.
fn take_woken<'a>(
    idle: &'a mut Vec<WatchSpec>,
    event: &'a Event,
) -> impl Iterator<Item = WatchSpec> + 'a {
    idle.extract_if(.., |spec| spec.wants(event))
}

/// Fails if the store has more watchers than clients hold.
fn check_watcher_count(kept: usize, most: usize) -> Verdict {
    if kept > most {
        return Err(format!("{kept} watchers are kept for {most} at most"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ringbolt_proto::mvccpb::{Event, KeyValue};

    use super::super::store::WatchSpec;
    use super::{check_watcher_count, take_woken};

    /// A watcher that never reads counts as an injected fault only once it leaves a matching event
    /// unread.
    #[test]
    fn a_mute_watcher_counts_when_there_is_something_to_read() {
        let spec = |key: &'static [u8]| WatchSpec {
            key: Bytes::from_static(key),
            range_end: Bytes::new(),
            prev_kv: false,
            no_put: false,
            no_delete: false,
            requests_progress: true,
        };
        let mut idle = vec![spec(b"a"), spec(b"b"), spec(b"a")];
        let put = |key: &'static [u8]| {
            let kv = KeyValue { key: Bytes::from_static(key), ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        assert_eq!(take_woken(&mut idle, &put(b"c")).count(), 0);
        assert_eq!(take_woken(&mut idle, &put(b"a")).count(), 2);
        assert_eq!(take_woken(&mut idle, &put(b"a")).count(), 0);
        assert_eq!(idle, [spec(b"b")]);
    }

    /// A hub that keeps watchers of disconnected clients fails the check.
    #[test]
    fn detects_leaked_watchers() {
        check_watcher_count(4, 4).expect("each has its client");
        let violation = check_watcher_count(5, 4).expect_err("one has none");
        assert!(violation.contains("5 watchers are kept"), "{violation}");
    }
}
