//! Adapts the engine's replica and watch hub, wired as in the server, to the [`Store`] trait.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use prost::Message as _;
use ringbolt_engine::auth::Principal;
use ringbolt_engine::mvcc::{self, KeyRange};
use ringbolt_engine::replica::{self, Observation, Replica, ReplicaConfig};
use ringbolt_engine::state::read::{Budget, RangeCursor};
use ringbolt_engine::state::{Command, Pin, Reply, State, StateConfig, read, validate};
use ringbolt_engine::store::accept_loss;
use ringbolt_engine::wal::WalConfig;
use ringbolt_engine::watch::{DirtyQueue, Hub, Pull, Spec, StreamedEvents, WatcherKey};
use ringbolt_engine::{Error, LeaseId, Reason, Revision};
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::etcdserverpb::{
    HashKvResponse, LeaseTimeToLiveRequest, RangeRequest, RangeResponse, WatchResponse,
};
use ringbolt_proto::mvccpb::event::EventType;
use ringbolt_proto::mvccpb::{Event, KeyValue};

use super::audit;
use super::auth::Shown;
use super::oracle::Status;
use super::recovery::Stored;
use super::request::{Failure, Outcome, Request, Response, header};
use super::store::{Message, Mode, Setup, Store, WatchSpec};

/// Bytes of events that a watcher takes from the hub at a time. The value is small so that batches
/// are often split.
const PULL_BYTES: usize = 2_000;
/// Work per step of a read. The values are small so that most reads take several steps.
const READ_STEP: Budget = Budget { keys: 3, bytes: 2_000 };
/// Interval of periodic progress notifications.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Segments are small, so that a short incarnation fills several.
const SEGMENT_BYTES: u64 = 160 * 1024;

/// The real store: a replica and its watch hub.
pub struct ReplicaStore {
    io: Io,
    replica: Rc<Replica>,
    hub: Rc<RefCell<Hub>>,
    limits: validate::Limits,
}

/// One watcher of the hub, on its own stream.
pub struct ReplicaWatch {
    io: Io,
    replica: Rc<Replica>,
    hub: Rc<RefCell<Hub>>,
    end: Rc<DirtyQueue>,
    key: WatcherKey,
    requests_progress: bool,
    /// The revision of the last requested progress notification.
    progress: Cell<i64>,
}

enum Polled {
    Message(Message),
    /// An oversized revision to stream from the store, and the pin that protects it from
    /// compaction.
    Streamed(Revision, (StreamedEvents, Pin)),
}

impl Drop for ReplicaWatch {
    fn drop(&mut self) {
        self.hub.borrow_mut().cancel(self.key);
    }
}

/// The settings of a replica without peers.
pub(crate) fn config(setup: &Setup) -> ReplicaConfig {
    let mode = match setup.mode {
        Mode::Safe => replica::Mode::Safe,
        Mode::NoFsync => replica::Mode::NoFsync,
        Mode::Memory => replica::Mode::Memory,
    };
    let mut config = ReplicaConfig::new("sim", setup.directory.clone(), mode);
    config.flush_interval = setup.flush_interval;
    config.slow_slices = setup.slow_slices;
    config.election_ticks = 10;
    config.heartbeat_interval = setup.election_timeout / 10;
    config.max_request_bytes = 60 * 1024;
    config.checkpoint_log_bytes_min = setup.checkpoint_bytes;
    let mut wal = WalConfig::new(mode);
    wal.segment_bytes_first = SEGMENT_BYTES;
    wal.segment_bytes_max = 2 * SEGMENT_BYTES;
    wal.batch_bytes_max = 64 * 1024;
    wal.entry_bytes_max = 128 * 1024;
    wal.flush_interval = setup.flush_interval;
    config.wal = Some(wal);
    config
}

/// The configuration for opening the WAL without a replica; `None` in memory mode.
fn wal_config(setup: &Setup) -> Option<WalConfig> {
    let config = config(setup);
    let mut wal = config.wal.filter(|_| setup.mode != Mode::Memory)?;
    wal.entry_bytes_max = wal.entry_bytes_max.max(2 * config.max_request_bytes);
    Some(wal)
}

impl ReplicaStore {
    /// Puts a watch hub in front of a replica that accepts requests.
    pub(crate) fn serving(io: &Io, replica: Rc<Replica>) -> Rc<ReplicaStore> {
        let limits = validate::Limits {
            max_txn_ops: replica.config().max_txn_ops,
            max_request_bytes: replica.config().max_request_bytes,
        };
        // Draw the size of a publishing step, from one event to hundreds, so that even small
        // revisions are sometimes published in several steps.
        let hub = replica.new_hub(1 << (io.random_u64() % 16));
        Rc::new(ReplicaStore { io: io.clone(), replica, hub, limits })
    }

    async fn propose(&self, principal: Principal, command: Command) -> Result<Reply, Failure> {
        if principal == Principal::Server {
            let is_physical = matches!(&command, Command::Compact(request) if request.physical);
            let result = self.replica.propose(command).await.map_err(failure);
            // Defragment after a physical compaction, as an operator does. A full disk may stop
            // that (RB3). It counts as a failed request, which is allowed only while a fault lasts.
            if is_physical && result.is_ok() {
                self.replica.defragment().await.map_err(|_| Failure::Unknown)?;
            }
            return result;
        }
        let receipt = self.replica.submit_as(principal, command, None).map_err(failure)?;
        receipt.await.unwrap_or(Err(Error::Stop)).map_err(failure)
    }

    async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Failure> {
        validate::range(request, &self.limits).map_err(Failure::Refused)?;
        self.replica.read_barrier().await.map_err(failure)?;
        // Read in steps, as the server does, so that writes, compactions and checkpoints
        // interleave.
        let opened = RangeCursor::unary(&self.replica.state(), request, MonoTime(u64::MAX));
        let (mut cursor, mut kvs) = (opened.map_err(Failure::Refused)?, Vec::new());
        loop {
            let step = cursor.step(&self.replica.state(), READ_STEP).map_err(Failure::Refused)?;
            if let Some(response) = cursor.gather(step, &mut kvs) {
                return Ok(response);
            }
            self.io.yield_background().await;
        }
    }

    async fn change(&self, principal: Principal, request: Request) -> Outcome {
        let command = match request {
            Request::Put(put) => {
                validate::put(&put, &self.limits).map_err(Failure::Refused)?;
                Command::Put(put)
            }
            Request::Delete(delete) => {
                validate::delete_range(&delete, &self.limits).map_err(Failure::Refused)?;
                Command::DeleteRange(delete)
            }
            Request::Txn(txn) => {
                validate::txn(&txn, &self.limits).map_err(Failure::Refused)?;
                if validate::is_read_only(&txn) {
                    self.replica.read_barrier().await.map_err(failure)?;
                    let state = self.replica.state();
                    return read::txn(&state, &txn).map(Response::Txn).map_err(Failure::Refused);
                }
                Command::Txn(txn)
            }
            Request::Compact(compact) => Command::Compact(compact),
            Request::Grant(grant) => Command::LeaseGrant(grant),
            Request::Revoke(revoke) => Command::LeaseRevoke(revoke),
            Request::Auth(change) => Command::Auth(change),
            Request::Range(_) | Request::Renew(_) | Request::TimeToLive(_) | Request::HashKv(_) => {
                unreachable!("not a change")
            }
        };
        let reply = self.propose(principal, command).await?;
        Ok(match reply.complete(&self.replica.state().mvcc) {
            Reply::Put(response) => Response::Put(response),
            Reply::DeleteRange(response) => Response::Delete(response),
            Reply::Txn(response) => Response::Txn(response),
            Reply::Compact(response) => Response::Compact(response),
            Reply::LeaseGrant(response) => Response::Grant(response),
            Reply::LeaseRevoke(response) => Response::Revoke(response),
            Reply::Auth(index) => Response::Auth(index.0),
            Reply::Alarm(_) | Reply::Members(_) | Reply::Done | Reply::Lacking(_) => {
                unreachable!("the workload sends no such command")
            }
        })
    }
}

/// Classifies an error by whether the request may still take effect.
fn failure(error: Error) -> Failure {
    match error {
        Error::Stop => Failure::Stopped,
        Error::Refuse(Reason::DeadlineExceeded) => Failure::Unknown,
        Error::Refuse(reason) | Error::Retry(reason @ Reason::TooManyRequests) => {
            Failure::Refused(reason)
        }
        Error::Retry(_) => Failure::Unknown,
    }
}

impl Store for ReplicaStore {
    type Watch = ReplicaWatch;

    const HAS_AUTH: bool = true;

    async fn open(io: &Io, setup: &Setup, stored: impl FnOnce(Stored)) -> Result<Rc<Self>, String> {
        let now = io.now();
        let show = |state: &State| stored(to_stored(state, now));
        let opened = Replica::open_inspecting(io.clone(), config(setup), show).await;
        Ok(ReplicaStore::serving(io, opened.map_err(|error| error.to_string())?))
    }

    async fn execute(&self, principal: Principal, request: Request) -> Outcome {
        match request {
            Request::Range(range) => self.range(&range).await.map(Response::Range),
            Request::Renew(id) => {
                let renewed = self.replica.lease_renew(LeaseId(id)).await;
                renewed.map(Response::Renew).map_err(failure)
            }
            Request::TimeToLive(id) => {
                let request = LeaseTimeToLiveRequest { id, keys: true };
                let (mut response, keys) =
                    self.replica.lease_time_to_live(&request).await.map_err(failure)?;
                response.keys = keys.into_items().collect();
                Ok(Response::TimeToLive(response))
            }
            Request::HashKv(revision) => {
                let state = self.replica.state();
                let hash = state.mvcc.hash_kv(revision).map_err(Failure::Refused)?;
                Ok(Response::HashKv(HashKvResponse {
                    header: header(state.mvcc.revision().0),
                    hash: hash.hash,
                    compact_revision: hash.compact_revision,
                    hash_revision: hash.hash_revision,
                }))
            }
            change => self.change(principal, change).await,
        }
    }

    fn revision(&self) -> i64 {
        self.replica.state().mvcc.revision().0
    }

    fn compacted(&self) -> i64 {
        self.replica.state().mvcc.compacted().0
    }

    fn events(&self, from: i64) -> Vec<(i64, Vec<Event>)> {
        events(&self.replica.state(), from)
    }

    fn state(&self) -> Vec<KeyValue> {
        keys(&self.replica.state())
    }

    fn leases(&self) -> Vec<(i64, i64)> {
        self.replica.state().leases.iter().map(|(id, lease)| (id.0, lease.ttl_s())).collect()
    }

    fn auth(&self) -> Option<Shown> {
        Some(Shown::of(&self.replica.state()))
    }

    fn on_checkpoint(&self, hook: Box<dyn Fn()>) {
        self.replica.on_observe(move |observation| {
            if matches!(observation, Observation::Checkpoint { .. }) {
                hook();
            }
        });
    }

    fn on_publish(&self, hook: Box<dyn Fn()>) {
        self.replica.on_publish(move |_, _| hook());
    }

    fn watch(self: &Rc<Self>, spec: &WatchSpec, start: Option<i64>) -> (i64, Self::Watch) {
        let end = Rc::new(DirtyQueue::default());
        let range = KeyRange::from_wire(&spec.key, &spec.range_end);
        let requests_progress = spec.requests_progress;
        let spec =
            Spec { range, no_put: spec.no_put, no_delete: spec.no_delete, prev_kv: spec.prev_kv };
        let header = self.hub.borrow().applied().0;
        let key = self.hub.borrow_mut().create(&end, 0, spec, start.map(Revision));
        let (replica, hub) = (self.replica.clone(), self.hub.clone());
        let io = self.io.clone();
        (
            header,
            ReplicaWatch { io, replica, hub, end, key, requests_progress, progress: Cell::new(0) },
        )
    }

    async fn next(watch: &Self::Watch) -> Message {
        loop {
            while !watch.replica.state().is_loaded() {
                watch.io.sleep(PROGRESS_EVERY).await;
            }
            match watch.poll() {
                Some(Polled::Message(message)) => return message,
                Some(Polled::Streamed(header, events)) => match watch.read(header, events).await {
                    Message::Events { events, .. } if events.is_empty() => continue,
                    message => return message,
                },
                None => {}
            }
            let notified = watch.io.timeout(PROGRESS_EVERY, watch.end.notify.notified()).await;
            if notified.is_some() {
                continue;
            }
            assert!(!watch.end.has_dirty(), "events are pending without a notification");
            let progress = watch.hub.borrow_mut().periodic_progress(watch.key);
            if let Some(revision) = progress {
                return Message::Progress(revision.0);
            }
        }
    }

    fn hash(&self) -> Option<(u64, u64)> {
        let state = self.replica.state();
        Some((state.applied().0, state.rolling_hash().value()))
    }

    fn bytes(&self) -> u64 {
        self.replica.state().size_bytes()
    }

    fn watchers(&self) -> usize {
        self.hub.borrow().watchers_count()
    }

    async fn audit(io: &Io, setup: &Setup, seen: &BTreeMap<u64, u64>) -> Result<(), String> {
        let Some(wal) = wal_config(setup) else { return Ok(()) };
        let config = config(setup);
        let state = StateConfig {
            max_learners: 1,
            max_txn_ops: config.max_txn_ops,
            max_request_bytes: config.max_request_bytes,
            quota_bytes: config.quota_bytes,
            min_lease_ttl_s: config.lease_ttl_min_s(),
            ..StateConfig::default()
        };
        audit::replay(io, setup, wal, state, seen).await
    }

    async fn accept_loss(io: &Io, setup: &Setup) -> Result<(), String> {
        let config = wal_config(setup).ok_or("a store in memory has no WAL")?;
        let accepted = accept_loss(io, &setup.directory, config).await;
        let (wal, _) = accepted.map_err(|error| error.to_string())?;
        wal.close().await.map_err(|failure| failure.to_string())
    }

    async fn failed(&self) -> String {
        self.replica.failed().await
    }

    fn check(&self) {
        self.replica.state().check();
        self.hub.borrow().check();
    }

    async fn close(&self) {
        self.replica.close().await;
    }
}

fn to_stored(state: &State, now: MonoTime) -> Stored {
    let (revision, compacted) = (state.mvcc.revision().0, state.mvcc.compacted().0);
    Stored {
        status: Status { revision, compacted, now },
        events: events(state, compacted.max(0)),
        state: keys(state),
        auth: Some(Shown::of(state)),
        hash: Some((state.applied().0, state.rolling_hash().value())),
    }
}

/// Every live key.
pub(crate) fn keys(state: &State) -> Vec<KeyValue> {
    let revision = state.mvcc.revision();
    state.mvcc.range(&KeyRange::everything(), revision, 0, mvcc::Values::Full)
}

/// The events from revision `from` on, grouped by revision.
pub(crate) fn events(state: &State, from: i64) -> Vec<(i64, Vec<Event>)> {
    let mut all: Vec<(i64, Vec<Event>)> = Vec::new();
    for event in state.mvcc.events(Revision(from)) {
        let kind = match event.kind {
            mvcc::Kind::Put => EventType::Put,
            mvcc::Kind::Delete => EventType::Delete,
        };
        let shown = Event { r#type: kind.into(), kv: Some(event.kv()), prev_kv: None };
        match all.last_mut() {
            Some((revision, events)) if *revision == event.main.0 => events.push(shown),
            _ => all.push((event.main.0, vec![shown])),
        }
    }
    all
}

impl ReplicaWatch {
    /// Returns pending events. If there are none and the client requests progress, returns a
    /// progress notification for any revision that it has not seen yet.
    fn poll(&self) -> Option<Polled> {
        while let Some(key) = self.end.next_dirty() {
            let state = self.replica.state();
            match self.hub.borrow_mut().pull(key, &state.mvcc, PULL_BYTES) {
                Pull::Nothing => {}
                Pull::Events { header, batch, .. } => {
                    let bytes = batch.parts(0..batch.count()).collect::<Vec<_>>().concat();
                    let decoded = WatchResponse::decode(&bytes[..]).expect("it was encoded by us");
                    let events = decoded.events;
                    return Some(Polled::Message(Message::Events { header: header.0, events }));
                }
                Pull::Streamed { header, events, .. } => {
                    let pin = state.pin(events.pin_revision(), MonoTime(u64::MAX));
                    return Some(Polled::Streamed(header, (events, pin)));
                }
                Pull::Compacted(revision) => {
                    return Some(Polled::Message(Message::Compacted(revision.0)));
                }
            }
        }
        if !self.requests_progress {
            return None;
        }
        let revision = self.hub.borrow().requested_progress([self.key].into_iter())?.0;
        let is_news = self.progress.replace(revision) < revision;
        is_news.then_some(Polled::Message(Message::Progress(revision)))
    }

    /// Streams an oversized revision event by event, yielding in between as the server does.
    async fn read(&self, header: Revision, (mut events, _pin): (StreamedEvents, Pin)) -> Message {
        let mut all = Vec::new();
        loop {
            let next = events.next(&self.replica.state().mvcc);
            let Some(event) = next else { break };
            all.push(event);
            self.io.yield_background().await;
        }
        Message::Events { header: header.0, events: all }
    }
}
