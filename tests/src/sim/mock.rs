//! Mock stores built on the model: a correct one, and many with one defect each, to prove that the
//! checkers can fail.
//!
//! Data that survives a crash is kept in a thread-local map, outside any simulated process. In
//! `Mode::NoFsync` a mock copies its state there periodically and detects power loss by the boot
//! id.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_engine::auth::Principal;
use ringbolt_io::local::Notify;
use ringbolt_io::sim::BOOT_ID_PATH;
use ringbolt_io::{AlignedBuffer, Io, MonoTime, OpenFlags};
use ringbolt_proto::etcdserverpb::{
    HashKvResponse, LeaseRevokeRequest, LeaseTimeToLiveResponse, RangeRequest,
};
use ringbolt_proto::mvccpb::{Event, KeyValue};

use super::evaluate::evaluate;
use super::hashes::hash_kv;
use super::model::Model;
use super::oracle::{Status, lease_of};
use super::recovery::Stored;
use super::request::{Failure, Outcome, Request, Response, header};
use super::store::{Message, Mode, Setup, Store, WatchSpec};

/// The defect of a mock store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names describe the defects")]
pub enum Defect {
    Nothing,
    LosesAcknowledged,
    ReadsStale,
    ReadsWrongCount,
    TearsTransactions,
    AppliesTwice,
    ForgetsPreviousValue,
    WatchSkips,
    WatchRepeats,
    WatchSplits,
    WatchWrongPrevious,
    WatchSilentAfterCompaction,
    WatchRunsAhead,
    LeaseTooShort,
    LeaseForEver,
    LeaseLost,
    LeaseResurrected,
    NoFence,
    CompactionForgotten,
    RefusesWithoutReason,
    HashIsWrong,
    LeaseKeysWrong,
    WatchSilent,
    WatchSilentAfterJump,
    WatchLosesInStorm,
}

/// Every defect, indexed by the const parameter of [`MockStore`].
pub const DEFECTS: [Defect; 25] = [
    Defect::Nothing,
    Defect::LosesAcknowledged,
    Defect::ReadsStale,
    Defect::ReadsWrongCount,
    Defect::TearsTransactions,
    Defect::AppliesTwice,
    Defect::ForgetsPreviousValue,
    Defect::WatchSkips,
    Defect::WatchRepeats,
    Defect::WatchSplits,
    Defect::WatchWrongPrevious,
    Defect::WatchSilentAfterCompaction,
    Defect::WatchRunsAhead,
    Defect::LeaseTooShort,
    Defect::LeaseForEver,
    Defect::LeaseLost,
    Defect::LeaseResurrected,
    Defect::NoFence,
    Defect::CompactionForgotten,
    Defect::RefusesWithoutReason,
    Defect::HashIsWrong,
    Defect::LeaseKeysWrong,
    Defect::WatchSilent,
    Defect::WatchSilentAfterJump,
    Defect::WatchLosesInStorm,
];

/// A larger step of the clock between two ticks counts as a jump.
const JUMP_MIN: Duration = Duration::from_millis(500);
/// A keyspace has this many watchers only during a reconnect storm, which is how the mock detects
/// one.
const STORM_WATCHERS_MIN: usize = 20;

#[derive(Clone)]
struct Contents {
    model: Model,
    compacted: i64,
    leases: BTreeMap<i64, i64>,
    boot: Vec<u8>,
    ceiling: i64,
    clean: bool,
}

/// The contents of the page cache and, for `Mode::NoFsync`, the contents last flushed.
#[derive(Clone)]
struct Persisted {
    cached: Rc<RefCell<Contents>>,
    stable: Option<Contents>,
}

thread_local! {
    static PERSISTED: RefCell<BTreeMap<PathBuf, Persisted>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// Discards all persisted data. Call it before each new run.
pub fn clear_persisted() {
    PERSISTED.with_borrow_mut(BTreeMap::clear);
}

/// A mock store with the defect at index `DEFECT` of [`DEFECTS`].
pub struct MockStore<const DEFECT: usize> {
    io: Io,
    setup: Setup,
    contents: Rc<RefCell<Contents>>,
    deadlines: RefCell<BTreeMap<i64, MonoTime>>,
    hooks: RefCell<Vec<Rc<dyn Fn()>>>,
    notifiers: RefCell<Vec<Rc<Notify>>>,
    count: Cell<u64>,
    /// The clock has jumped in this incarnation.
    jumped: Cell<bool>,
}

/// A watcher of a [`MockStore`].
pub struct MockWatch<const DEFECT: usize> {
    store: Rc<MockStore<DEFECT>>,
    spec: WatchSpec,
    next: Cell<i64>,
    notify: Rc<Notify>,
    queued: RefCell<Option<Message>>,
    progress: Cell<i64>,
}

const WHOLE: &[u8] = &[0];

impl Contents {
    fn to_stored(&self, now: MonoTime) -> Stored {
        let revision = self.model.revision();
        let log = self.model.log(self.compacted);
        Stored {
            auth: None,
            status: Status { revision, compacted: self.compacted, now },
            events: log.map(|(at, events)| (at, events.to_vec())).collect(),
            state: self.model.state(revision),
            hash: None,
        }
    }
}

impl<const DEFECT: usize> MockStore<DEFECT> {
    fn is(&self, defect: Defect) -> bool {
        DEFECTS[DEFECT] == defect
    }

    /// True on every seventh call, so that a defect shows only occasionally.
    fn now_and_then(&self) -> bool {
        self.count.set(self.count.get() + 1);
        self.count.get().is_multiple_of(7)
    }

    /// Makes the cached contents durable.
    fn flush(&self) {
        let stable = Some(self.contents.borrow().clone());
        let kept = Persisted { cached: self.contents.clone(), stable };
        PERSISTED.with_borrow_mut(|persisted| persisted.insert(self.setup.directory.clone(), kept));
    }

    /// Runs the publish hooks and wakes all watchers.
    fn publish(&self) {
        let hooks = self.hooks.borrow().clone();
        hooks.iter().for_each(|hook| hook());
        self.notifiers.borrow().iter().for_each(|notify| notify.notify());
    }

    fn apply(&self, request: &Request) -> Outcome {
        let mut contents = self.contents.borrow_mut();
        let at = contents.model.revision();
        self.allowed(&contents, request).map_err(Failure::Refused)?;
        let effect = evaluate(&contents.model, at, request).map_err(Failure::Refused)?;
        let mut events = effect.events;
        let mut response = effect.response;
        if self.is(Defect::TearsTransactions) && events.len() > 1 {
            events.pop();
        }
        if !events.is_empty() {
            contents.model.push(at + 1, events.clone()).expect("an effect fits its state");
        }
        match request {
            Request::Grant(grant) => {
                contents.leases.insert(grant.id, grant.ttl);
                self.renew(grant.id, grant.ttl);
            }
            Request::Revoke(revoke) => {
                contents.leases.remove(&revoke.id);
                self.deadlines.borrow_mut().remove(&revoke.id);
            }
            Request::Compact(compact) => contents.compacted = compact.revision,
            Request::TimeToLive(id) => response = self.time_to_live(&contents, *id),
            Request::HashKv(requested) => {
                let revision = if *requested == 0 { at } else { *requested };
                let compact_revision = contents.compacted;
                let hash = hash_kv(&contents.model, revision, compact_revision, false);
                response = Response::HashKv(HashKvResponse {
                    header: header(at),
                    hash: hash ^ u32::from(self.is(Defect::HashIsWrong)),
                    compact_revision,
                    hash_revision: revision,
                });
            }
            Request::Renew(id) => {
                let risen = self.is(Defect::LeaseResurrected);
                let ttl = contents.leases.get(id).copied().or(risen.then_some(5)).unwrap_or(0);
                if ttl > 0 {
                    self.renew(*id, ttl);
                }
                response = Response::Renew(ttl);
            }
            _ => {}
        }
        if self.is(Defect::AppliesTwice)
            && matches!(request, Request::Put(_))
            && self.now_and_then()
        {
            let again = evaluate(&contents.model, at + 1, request).expect("as before");
            contents.model.push(at + 2, again.events).expect("an effect fits its state");
        }
        drop(contents);
        self.corrupt_response(&mut response);
        self.publish();
        Ok(response)
    }

    fn time_to_live(&self, contents: &Contents, id: i64) -> Response {
        let mut response = LeaseTimeToLiveResponse {
            header: header(contents.model.revision()),
            id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        };
        let left = self.deadlines.borrow().get(&id).map(|at| at.since(self.io.now()).as_secs());
        if let (Some(left), Some(ttl)) = (left, contents.leases.get(&id)) {
            response.ttl = i64::try_from(left).expect("short");
            response.granted_ttl = *ttl;
            let mut live = contents.model.state(contents.model.revision());
            live.retain(|kv| kv.lease == id);
            response.keys = live.into_iter().map(|kv| kv.key).collect();
            if self.is(Defect::LeaseKeysWrong) {
                response.keys.pop();
            }
        }
        Response::TimeToLive(response)
    }

    fn corrupt_response(&self, response: &mut Response) {
        match response {
            Response::Put(put) if self.is(Defect::ForgetsPreviousValue) => put.prev_kv = None,
            Response::Range(range) if self.is(Defect::ReadsWrongCount) && range.more => {
                range.count = 0;
            }
            _ => {}
        }
    }

    fn allowed(&self, contents: &Contents, request: &Request) -> Result<(), Reason> {
        let at = contents.model.revision();
        let reads = |range: &RangeRequest| match range.revision {
            revision if revision > at => Err(Reason::FutureRevision),
            revision if revision > 0 && revision < contents.compacted => Err(Reason::Compacted),
            _ => Ok(()),
        };
        if self.is(Defect::RefusesWithoutReason) && self.now_and_then() {
            return Err(Reason::LeaseNotFound);
        }
        match request {
            Request::Range(range) => reads(range),
            Request::HashKv(revision) if *revision > at => Err(Reason::FutureRevision),
            Request::HashKv(revision) if *revision > 0 && *revision < contents.compacted => {
                Err(Reason::Compacted)
            }
            Request::Put(_) | Request::Txn(_)
                if lease_of(request).is_some_and(|id| !contents.leases.contains_key(&id)) =>
            {
                Err(Reason::LeaseNotFound)
            }
            Request::Compact(compact) if compact.revision > at => Err(Reason::FutureRevision),
            Request::Compact(compact) if compact.revision <= contents.compacted => {
                Err(Reason::Compacted)
            }
            Request::Grant(grant) if contents.leases.contains_key(&grant.id) => {
                Err(Reason::LeaseExists)
            }
            Request::Revoke(revoke) if !contents.leases.contains_key(&revoke.id) => {
                Err(Reason::LeaseNotFound)
            }
            _ => Ok(()),
        }
    }

    fn renew(&self, id: i64, ttl_s: i64) {
        let mut ttl = Duration::from_secs(u64::try_from(ttl_s).expect("a positive time"));
        if self.is(Defect::LeaseTooShort) {
            ttl /= 2;
        }
        self.deadlines.borrow_mut().insert(id, self.io.now() + ttl);
    }

    async fn tick(self: Rc<Self>) {
        let mut flushed = self.io.now();
        let mut before = flushed;
        loop {
            self.io.sleep(Duration::from_millis(50)).await;
            if self.contents.borrow().clean {
                return;
            }
            let now = self.io.now();
            self.jumped.set(self.jumped.get() || now.since(before) > JUMP_MIN);
            before = now;
            let due: Vec<i64> = {
                let deadlines = self.deadlines.borrow();
                deadlines.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect()
            };
            for id in due {
                if !self.is(Defect::LeaseForEver) {
                    let _ = self.apply(&Request::Revoke(LeaseRevokeRequest { id }));
                }
            }
            if self.setup.mode == Mode::NoFsync && now.since(flushed) >= self.setup.flush_interval {
                flushed = now;
                self.flush();
            }
        }
    }

    /// Recovers the contents with which this incarnation starts.
    fn recover(
        setup: &Setup,
        boot: &[u8],
        fresh: Contents,
        stored: impl FnOnce(&Contents),
    ) -> Rc<RefCell<Contents>> {
        let kept = PERSISTED.with_borrow(|persisted| persisted.get(&setup.directory).cloned());
        let Some(Persisted { cached, stable }) = kept else {
            stored(&fresh);
            return Rc::new(RefCell::new(fresh));
        };
        let (same_boot, clean, ceiling) = {
            let cached = cached.borrow();
            (cached.boot == boot, cached.clean, cached.ceiling)
        };
        let whole = setup.mode == Mode::Safe || same_boot || clean;
        let found = match (setup.mode, stable) {
            (Mode::Memory, _) => Rc::new(RefCell::new(fresh)),
            (Mode::NoFsync, Some(stable)) if !whole => Rc::new(RefCell::new(stable)),
            _ => cached,
        };
        let defect = DEFECTS[DEFECT];
        let mut contents = found.borrow_mut();
        match defect {
            Defect::LosesAcknowledged if contents.model.revision() > 1 => {
                let revision = contents.model.revision() - 1;
                contents.model.truncate(revision);
            }
            Defect::CompactionForgotten => contents.compacted = -1,
            Defect::LeaseLost => contents.leases.clear(),
            _ => {}
        }
        stored(&contents);
        if (setup.mode == Mode::Memory || !whole) && defect != Defect::NoFence {
            contents.model.jump(ceiling);
            contents.compacted = ceiling;
            contents.ceiling = ceiling + (1 << 20);
        }
        contents.boot = boot.to_vec();
        contents.clean = false;
        drop(contents);
        found
    }
}

async fn boot_id(io: &Io) -> Vec<u8> {
    let file = io.disk().open(Path::new(BOOT_ID_PATH), OpenFlags::READ).await.expect("it is there");
    let (count, buffer) = file.read_at(AlignedBuffer::zeroed(64), 0).await;
    buffer[..count.expect("it reads")].to_vec()
}

impl<const DEFECT: usize> Store for MockStore<DEFECT> {
    type Watch = MockWatch<DEFECT>;

    const HAS_AUTH: bool = false;

    async fn open(io: &Io, setup: &Setup, stored: impl FnOnce(Stored)) -> Result<Rc<Self>, String> {
        let boot = boot_id(io).await;
        let fresh = Contents {
            model: Model::new(),
            compacted: -1,
            leases: BTreeMap::new(),
            boot: boot.clone(),
            ceiling: 1 << 20,
            clean: false,
        };
        let store = Rc::new(MockStore {
            io: io.clone(),
            setup: setup.clone(),
            contents: Self::recover(setup, &boot, fresh, |contents| {
                stored(contents.to_stored(io.now()))
            }),
            deadlines: RefCell::default(),
            hooks: RefCell::default(),
            notifiers: RefCell::default(),
            count: Cell::new(0),
            jumped: Cell::new(false),
        });
        let leases = store.contents.borrow().leases.clone();
        for (id, ttl) in leases {
            let election = i64::try_from(setup.election_timeout.as_secs()).expect("short") + 1;
            store.renew(id, ttl + election);
        }
        store.flush();
        io.spawn("mock", store.clone().tick());
        Ok(store)
    }

    async fn execute(&self, _: Principal, request: Request) -> Outcome {
        let wait = self.io.random_u64() % 3000;
        let stale = self.contents.borrow().model.revision();
        self.io.sleep(Duration::from_micros(wait)).await;
        let outcome = match &request {
            Request::Range(range) if self.is(Defect::ReadsStale) => {
                let old = self.contents.borrow().model.range_response(range, (stale - 1).max(1));
                Ok(Response::Range(old))
            }
            _ => self.apply(&request),
        };
        self.io.sleep(Duration::from_micros(wait / 2)).await;
        outcome
    }

    fn revision(&self) -> i64 {
        self.contents.borrow().model.revision()
    }

    fn compacted(&self) -> i64 {
        self.contents.borrow().compacted
    }

    fn events(&self, from: i64) -> Vec<(i64, Vec<Event>)> {
        let contents = self.contents.borrow();
        contents.model.log(from).map(|(revision, events)| (revision, events.to_vec())).collect()
    }

    fn state(&self) -> Vec<KeyValue> {
        let contents = self.contents.borrow();
        contents.model.range(WHOLE, WHOLE, contents.model.revision())
    }

    fn leases(&self) -> Vec<(i64, i64)> {
        self.contents.borrow().leases.iter().map(|(id, ttl)| (*id, *ttl)).collect()
    }

    fn on_publish(&self, hook: Box<dyn Fn()>) {
        self.hooks.borrow_mut().push(Rc::from(hook));
    }

    fn watch(self: &Rc<Self>, spec: &WatchSpec, start: Option<i64>) -> (i64, Self::Watch) {
        let notify = Rc::new(Notify::default());
        self.notifiers.borrow_mut().retain(has_watcher);
        self.notifiers.borrow_mut().push(notify.clone());
        let revision = self.revision();
        let next = Cell::new(start.unwrap_or(revision + 1));
        let queued = RefCell::new(None);
        let watch = MockWatch {
            store: self.clone(),
            spec: spec.clone(),
            next,
            notify,
            queued,
            progress: Cell::new(0),
        };
        (revision, watch)
    }

    async fn next(watch: &Self::Watch) -> Message {
        loop {
            if let Some(message) = watch.poll() {
                return message;
            }
            watch.notify.notified().await;
        }
    }

    fn hash(&self) -> Option<(u64, u64)> {
        None
    }

    fn bytes(&self) -> u64 {
        0
    }

    fn watchers(&self) -> usize {
        self.notifiers.borrow().iter().filter(|notify| has_watcher(notify)).count()
    }

    async fn audit(_: &Io, _: &Setup, _: &BTreeMap<u64, u64>) -> Result<(), String> {
        Ok(())
    }

    async fn accept_loss(_: &Io, _: &Setup) -> Result<(), String> {
        Ok(())
    }

    async fn failed(&self) -> String {
        std::future::pending().await
    }

    fn check(&self) {
        assert!(self.compacted() <= self.revision());
    }

    async fn close(&self) {
        self.contents.borrow_mut().clean = true;
        self.flush();
    }
}

impl<const DEFECT: usize> MockWatch<DEFECT> {
    fn poll(&self) -> Option<Message> {
        if let Some(queued) = self.queued.borrow_mut().take() {
            return Some(queued);
        }
        if self.store.is(Defect::WatchSilentAfterJump) && self.store.jumped.get() {
            return None;
        }
        let loses =
            self.store.is(Defect::WatchLosesInStorm) && self.store.watchers() >= STORM_WATCHERS_MIN;
        let contents = self.store.contents.borrow();
        let next = self.next.get();
        if next < contents.compacted && next <= contents.model.revision() {
            if !self.store.is(Defect::WatchSilentAfterCompaction) {
                self.next.set(i64::MAX);
                return Some(Message::Compacted(contents.compacted));
            }
            self.next.set(contents.compacted);
        }
        for (revision, events) in contents.model.log(self.next.get()) {
            let wanted: Vec<Event> =
                events.iter().filter(|event| self.spec.wants(event)).cloned().collect();
            self.next.set(revision + 1);
            if !wanted.is_empty() && !loses {
                return Some(self.build_message(&contents.model, revision, wanted));
            }
        }
        let revision = contents.model.revision();
        if self.next.get() <= revision + 1 && self.progress.get() < revision {
            self.progress.set(revision);
            if !self.store.is(Defect::WatchSilent) {
                return Some(Message::Progress(revision));
            }
        }
        None
    }

    fn build_message(&self, model: &Model, revision: i64, mut events: Vec<Event>) -> Message {
        let store = &self.store;
        for event in &mut events {
            let kv = event.kv.clone().unwrap_or_default();
            let defect = i64::from(store.is(Defect::WatchWrongPrevious));
            if self.spec.prev_kv && kv.create_revision != revision {
                event.prev_kv = model.get(&kv.key, revision - 1 + defect).cloned();
            }
        }
        let header = revision;
        if store.is(Defect::WatchSkips) && events.len() > 1 {
            events.remove(0);
        }
        if store.is(Defect::WatchRepeats) && store.now_and_then() {
            *self.queued.borrow_mut() = Some(Message::Events { header, events: events.clone() });
        }
        if store.is(Defect::WatchSplits) && events.len() > 1 {
            let rest = events.split_off(1);
            *self.queued.borrow_mut() = Some(Message::Events { header, events: rest });
        }
        if store.is(Defect::WatchRunsAhead) && store.now_and_then() {
            *self.queued.borrow_mut() = Some(Message::Progress(model.revision() + 1));
        }
        Message::Events { header, events }
    }
}

/// Whether the watcher that owns `notify` still exists.
fn has_watcher(notify: &Rc<Notify>) -> bool {
    Rc::strong_count(notify) > 1
}
