//! The Watch service, with one task for each watch stream.
//!
//! That task sends all responses of the stream in order: created, events, progress and canceled. A
//! progress notification therefore never overtakes an event, and backpressure from a slow client
//! blocks only its own task.

mod cache;
mod clients;
mod recheck;
mod watchers;

use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::auth::Principal;
use ringbolt_engine::mvcc::KeyRange;
use ringbolt_engine::state::State;
use ringbolt_engine::watch::{Batch, DirtyQueue, EventsSize, Hub, Pull, Spec, WatcherKey};
use ringbolt_engine::{Reason, Revision};
use ringbolt_io::MonoTime;
use ringbolt_io::exec::Sleep;
use ringbolt_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_create_request::FilterType, watch_request::RequestUnion,
};
use ringbolt_proto::method::Mode;

use self::clients::Holding;
pub(super) use self::clients::WatchClients;
use self::recheck::Recheck;
use self::watchers::{Options, Watchers};
use super::access::{self, Credentials};
use super::large::events::PinnedEvents;
use super::{Keyspace, role};
use crate::api::auth::simple;
use crate::codec::grpc::{Code, Status, unmarshal};
use crate::limits::{
    ABANDONED_STREAM_TIME_MAX, COPIED_PAYLOAD_BYTES_MAX, STREAM_QUEUE_BYTES_MAX,
    WATCH_DELIVERIES_PER_STEP, WATCH_NARROW_RESPONSE_BYTES, WATCH_PROGRESS_RETRY_INTERVAL,
    WATCH_QUEUE_BYTES, WATCH_REQUESTS_PER_STEP,
};
use crate::rpc::error::status_of;
use crate::rpc::{Bundle, Call, ClientInfo, Metadata, Requests, Responder, SendError, chunked};

const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const CANCELED: &str = "etcdserver: watch canceled";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const NO_MEMORY: &str = "ringbolt: memory budget of the server is used up";

/// The watch id of responses that belong to no watcher.
const NO_WATCH_ID: i64 = -1;

/// `Watch/Watch`. This is not an `async fn`, because its future would then also reserve space for
/// the arguments, in every stream.
pub(super) fn watch(keyspace: Rc<Keyspace>, call: Call) -> impl Future<Output = ()> {
    let registration = role::monitor_stream(&keyspace, &call);
    let holding = Holding::new(&keyspace, &call);
    let Call { requests, responder, metadata, client, .. } = call;
    let interval = keyspace.settings.progress_interval;
    let jitter = keyspace.io.random_u64() % (jitter_max_ns(interval) + 1);
    let dirty = Rc::new(DirtyQueue::deferring(keyspace.io.clone(), holding.client_number()));
    let tick_interval = interval + Duration::from_nanos(jitter);
    let tick_at = keyspace.io.now() + tick_interval;
    let mut stream = WatchStream {
        dirty: dirty.clone(),
        watchers: Watchers::new(&keyspace, dirty, holding),
        recheck: Recheck::default(),
        requests_count: 0,
        deliveries_count: 0,
        progress_requested: None,
        prefixes: PrefixCache::default(),
        bundle: Bundle::default(),
        tick_interval,
        tick_at,
        tick_timer: keyspace.io.sleep_until(tick_at),
        keyspace,
        responder,
        metadata,
        client,
    };
    async move {
        match stream.serve(requests).await {
            Ok(status) | Err(SendError::Status(status)) => stream.responder.finish(status),
            Err(SendError::Gone) => {}
        }
        stream.watchers.clear(&stream.keyspace.io).await;
        drop(registration);
    }
}

/// An empty key stands for the smallest one.
fn first_key(create: &WatchCreateRequest) -> &[u8] {
    if create.key.is_empty() { &[0] } else { &create.key }
}

fn jitter_max_ns(interval: Duration) -> u64 {
    u64::try_from(interval.as_nanos() / 10).unwrap_or(u64::MAX - 1)
}

/// Encodes the prefix of a response: the fields before its events. The header is the same for all
/// watchers of a revision, so it is encoded only once.
#[derive(Default)]
pub(super) struct PrefixCache {
    header: Option<ResponseHeader>,
    /// The encoded header, followed by the other prefix fields of the last response.
    bytes: Vec<u8>,
    header_bytes: usize,
}

impl PrefixCache {
    /// The encoded `header` field.
    fn header(&mut self, header: ResponseHeader) -> &[u8] {
        if self.header != Some(header) {
            let header_only = WatchResponse { header: Some(header), ..WatchResponse::default() };
            self.bytes.clear();
            header_only.encode_raw(&mut self.bytes);
            self.header_bytes = self.bytes.len();
            self.header = Some(header);
        }
        &self.bytes[..self.header_bytes]
    }

    /// Encodes `header` followed by `fields`, which must have no header and no events.
    fn prefix(&mut self, header: ResponseHeader, fields: &WatchResponse) -> &[u8] {
        let size = self.header(header).len();
        self.bytes.truncate(size);
        fields.encode_raw(&mut self.bytes);
        &self.bytes
    }
}

struct WatchStream {
    keyspace: Rc<Keyspace>,
    responder: Responder,
    metadata: Metadata,
    client: Rc<ClientInfo>,
    dirty: Rc<DirtyQueue>,
    watchers: Watchers,
    recheck: Recheck,
    /// The number of requests handled so far.
    requests_count: u64,
    /// The number of deliveries since the task last waited.
    deliveries_count: u64,
    /// The store's revision at the last progress request, until that is answered.
    progress_requested: Option<Revision>,
    prefixes: PrefixCache,
    bundle: Bundle,
    tick_interval: Duration,
    tick_at: MonoTime,
    /// Stays registered between waits, because setting a timer costs more than a delivery.
    tick_timer: Sleep,
}

/// What the hub returned for a watcher, if that cannot be added to the bundle of small responses
/// and is handled on its own.
enum Standalone {
    Nothing,
    Events(Revision, Rc<Batch>),
    Streamed(Revision, PinnedEvents, Option<EventsSize>),
    Compacted(Revision),
}

/// The reason why the stream's task woke up.
enum Wake {
    Request(Option<Result<Bytes, Status>>),
    Dirty,
    Tick,
    /// A progress notification that the client waits for may have become possible.
    Progress,
    Gone,
}

impl WatchStream {
    /// Serves the stream until it closes. A half-closed stream stays open while it has a watcher.
    async fn serve(&mut self, mut requests: Requests) -> Result<Status, SendError> {
        let mut half_closed = false;
        loop {
            let wake = match self.next_without_waiting(&mut requests) {
                Some(wake) => wake,
                None => self.wait(&mut requests, half_closed).await,
            };
            match wake {
                Wake::Gone => return Err(SendError::Gone),
                Wake::Request(None) => half_closed = true,
                Wake::Request(Some(message)) => {
                    self.handle(message.map_err(SendError::Status)?).await?;
                    if requests.must_yield() {
                        self.keyspace.io.yield_background().await;
                    }
                    // One read from the socket may bring thousands of requests, so yield now and
                    // then.
                    self.requests_count += 1;
                    if self.requests_count.is_multiple_of(WATCH_REQUESTS_PER_STEP) {
                        self.keyspace.io.defer().await;
                    }
                }
                Wake::Dirty => self.deliver().await?,
                Wake::Tick => self.tick().await?,
                Wake::Progress => {}
            }
            if let Some(revision) = self.progress_requested
                && !self.dirty.has_dirty()
                && self.keyspace.hub.borrow().has_published(revision)
            {
                self.progress_requested = None;
                self.respond_to_progress_request().await?;
            }
            if let Some((id, revision)) = self.watchers.take_cache_progress() {
                self.send_progress(id, revision).await?;
            }
            if half_closed && self.watchers.is_empty() {
                // No watcher can be created any more. Some clients cancel a watch by half-closing
                // and never close the stream, so it gets a timeout.
                let gone = self.responder.closed();
                return Err(
                    match self.keyspace.io.timeout(ABANDONED_STREAM_TIME_MAX, gone).await {
                        Some(()) => SendError::Gone,
                        None => SendError::Status(Status::new(Code::Canceled, CANCELED)),
                    },
                );
            }
        }
    }

    /// Picks the next action without waiting, if events are pending. A stream may deliver to
    /// thousands of watchers in a row, and setting up a wait costs more than one delivery. Periodic
    /// progress comes first, because a busy stream may never run out of events.
    fn next_without_waiting(&mut self, requests: &mut Requests) -> Option<Wake> {
        if !self.dirty.has_dirty() || self.responder.is_closed() {
            return None;
        }
        if self.keyspace.io.now() >= self.tick_at {
            return Some(Wake::Tick);
        }
        Some(requests.try_next().map_or(Wake::Dirty, |message| Wake::Request(Some(message))))
    }

    /// Waits for the next action. Requests have priority over events, so that a cancel request is
    /// not starved by the events of the watcher that it cancels.
    async fn wait(&mut self, requests: &mut Requests, half_closed: bool) -> Wake {
        self.deliveries_count = 0;
        // A progress notification can still be outstanding here only because publishing to watchers
        // lags behind the store, so retry after a short sleep.
        let is_outstanding = self.progress_requested.is_some() || self.watchers.is_cache_waiting();
        let mut retry =
            is_outstanding.then(|| self.keyspace.io.sleep(WATCH_PROGRESS_RETRY_INTERVAL));
        let dirty = &self.dirty;
        std::future::poll_fn(|context| {
            let is_registered = self.responder.is_awaited_by(context.waker());
            // The task's first poll uses a different waker than the later ones. So the timer and
            // the requests are polled again, to register the waker, whenever the responder does not
            // have the current one.
            let is_due = !(is_registered && self.tick_timer.is_armed())
                && Pin::new(&mut self.tick_timer).poll(context).is_ready();
            if !is_registered {
                if !half_closed && let Poll::Ready(message) = requests.poll_next(context) {
                    return Poll::Ready(Wake::Request(message));
                }
                if self.responder.poll_closed(context).is_ready() {
                    return Poll::Ready(Wake::Gone);
                }
            }
            if dirty.has_dirty() {
                return Poll::Ready(Wake::Dirty);
            }
            if dirty.notify.poll_notified(context).is_ready() {
                // The notification may be stale. If no watcher has anything to send (is *dirty*),
                // register for the next notification.
                if dirty.has_dirty() {
                    return Poll::Ready(Wake::Dirty);
                }
                if self.watchers.is_cache_waiting() {
                    return Poll::Ready(Wake::Progress);
                }
                let _ = dirty.notify.poll_notified(context);
            }
            if retry.as_mut().is_some_and(|retry| Pin::new(retry).poll(context).is_ready()) {
                return Poll::Ready(Wake::Progress);
            }
            if is_due { Poll::Ready(Wake::Tick) } else { Poll::Pending }
        })
        .await
    }

    async fn handle(&mut self, message: Bytes) -> Result<(), SendError> {
        let size = message.len();
        let WatchRequest { request_union } =
            unmarshal(message, Mode::Bidi).map_err(SendError::Status)?;
        match request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create, size).await,
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => {
                self.progress_requested = Some(self.keyspace.hub.borrow().applied());
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Handles a create request. `create` keeps its encoded message of `size` bytes alive, for
    /// which the connection is no longer charged. So it is charged here, and dropped before the
    /// stream waits for its client.
    async fn create(&mut self, create: WatchCreateRequest, size: usize) -> Result<(), SendError> {
        let charge = self.keyspace.charge(size + size_of_val(&create.filters[..]));
        let authorized = self.authorize(&create).await;
        let header = self.keyspace.header_at(self.keyspace.hub.borrow().applied().0);
        if let Some(user) = authorized.as_ref().ok().and_then(Principal::name) {
            self.watchers.holding.set_user(user);
        }
        // Older watchers may still be due for a check, which then covers the new one too.
        if let Some(caller) = authorized.as_ref().ok().filter(|_| self.watchers.is_empty()) {
            self.recheck = Recheck::allowed(&self.keyspace, caller);
        }
        let range = match (authorized, create.start_revision) {
            // The client's last login happened to reach a member that is cut off. It would give up
            // a cancelled watcher, but it opens a new stream with a new login.
            (Err(denial), _) if denial.code == Code::Unauthenticated && self.has_local_token() => {
                return Err(SendError::Status(Status { code: Code::Unavailable, ..denial }));
            }
            // etcd rejects a negative revision first.
            (Err(denial), 0..) => Err(denial.to_string()),
            _ => self.check(&create).map_err(str::to_owned),
        };
        let [no_put, no_delete] = [FilterType::Noput, FilterType::Nodelete]
            .map(|kind| create.filters.contains(&i32::from(kind)));
        let WatchCreateRequest { watch_id, start_revision, prev_kv, .. } = create;
        let options =
            Options { progress_notify: create.progress_notify, fragment: create.fragment };
        drop((create, charge));
        let spec = match range {
            Ok(range) => Spec { range, no_put, no_delete, prev_kv },
            Err(reason) => return self.reject_create(header, &reason).await,
        };
        let id = if watch_id == 0 { self.watchers.next_free_id() } else { watch_id };
        let start = (start_revision > 0).then_some(Revision(start_revision));
        let created = WatchResponse {
            header: Some(header),
            watch_id: id,
            created: true,
            ..WatchResponse::default()
        };
        let compacted = self.keyspace.replica.state().mvcc.compacted();
        if start.is_some_and(|start| start < compacted) {
            // A start at a compacted revision is an error, even if the buffer that the watchers of
            // this range share still holds those events.
            drop(spec);
            self.send(&created).await?;
            return self.send_compacted(id, compacted).await;
        }
        self.watchers.create(id, spec, start, options);
        self.send(&created).await
    }

    /// Checks the permission to read the range.
    async fn authorize(&self, create: &WatchCreateRequest) -> Result<Principal, Status> {
        let rule = |state: &State, caller: &Principal| {
            state.authorize_read(caller, first_key(create), &create.range_end)
        };
        let credentials = Credentials {
            metadata: &self.metadata,
            client: &self.client,
            responder: &self.responder,
        };
        access::check_current(&self.keyspace, credentials, rule).await
    }

    fn has_local_token(&self) -> bool {
        self.metadata.token().is_some_and(simple::is_local)
    }

    /// Whether events may be sent without [`WatchStream::check_again`].
    #[inline]
    fn may_deliver(&self) -> bool {
        let state = self.keyspace.replica.state();
        self.recheck.is_current(&state.auth) && state.is_loaded()
    }

    async fn check_again(&mut self) -> Result<(), Status> {
        let credentials = Credentials {
            metadata: &self.metadata,
            client: &self.client,
            responder: &self.responder,
        };
        self.recheck.run(&self.keyspace, credentials, &self.watchers).await?;
        // A follower may have freed its keys to make room for a snapshot. The client then resumes
        // on a new stream, which waits until the keys are back.
        let is_loaded = self.keyspace.replica.state().is_loaded();
        is_loaded.then_some(()).ok_or_else(|| status_of(Reason::Timeout))
    }

    /// Validates a create request in etcd's order. Returns its key range or the cancel reason.
    fn check(&self, create: &WatchCreateRequest) -> Result<KeyRange, &'static str> {
        // Copy the keys: slices would keep the request's receive buffer alive with the watcher.
        let end = Bytes::copy_from_slice(&create.range_end);
        let range = KeyRange::from_wire(&Bytes::copy_from_slice(first_key(create)), &end);
        if create.start_revision < 0 {
            return Err(COMPACTED);
        }
        if range.is_empty_interval() {
            return Err(EMPTY_RANGE);
        }
        if create.watch_id != 0 && self.watchers.is_taken(create.watch_id) {
            return Err(DUPLICATE_ID);
        }
        if !self.watchers.admits_another() {
            return Err(NO_MEMORY);
        }
        Ok(range)
    }

    async fn reject_create(
        &mut self,
        header: ResponseHeader,
        reason: &str,
    ) -> Result<(), SendError> {
        let rejected = WatchResponse {
            header: Some(header),
            watch_id: NO_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        self.send(&rejected).await
    }

    async fn cancel(&mut self, id: i64) -> Result<(), SendError> {
        if !self.watchers.cancel(id) {
            return Ok(());
        }
        let canceled = WatchResponse {
            header: Some(self.keyspace.header()),
            watch_id: id,
            canceled: true,
            ..WatchResponse::default()
        };
        self.send(&canceled).await
    }

    /// Waits until the stream may send. Returns whether it is part of a wide fan-out, in which one
    /// write has woken so many watchers that their streams run after other requests.
    async fn wait_for_capacity(&mut self) -> Result<bool, SendError> {
        // A stream's queue is refilled only once per turn of the executor. With few watchers, it
        // must therefore be long enough to keep pace with all writers.
        let is_wide = self.dirty.is_wide();
        self.responder.set_queue_limit(if is_wide {
            STREAM_QUEUE_BYTES_MAX
        } else {
            WATCH_QUEUE_BYTES
        });
        if !self.responder.has_capacity() {
            self.responder.ready().await?;
            self.deliveries_count = 0;
        }
        // Yield only after several deliveries, so that they share one socket write.
        if self.dirty.is_wide() && self.deliveries_count.is_multiple_of(WATCH_DELIVERIES_PER_STEP) {
            self.keyspace.io.defer().await;
        }
        if self.responder.set_fan_out(is_wide) {
            // Boxed, so that this wait does not enlarge the task of every stream.
            let group = self.watchers.holding.client_number();
            Box::pin(self.responder.fan_out_ready(&self.keyspace.io, group)).await?;
        }
        self.deliveries_count += 1;
        Ok(is_wide)
    }

    /// Fetches and sends the events of the watchers that have had unsent events (been *dirty*) for
    /// the longest time.
    async fn deliver(&mut self) -> Result<(), SendError> {
        // Wait for capacity first: events pulled earlier would be held without being charged.
        let is_wide = self.wait_for_capacity().await?;
        if !self.may_deliver() {
            // Boxed, so that this rare wait does not enlarge the task of every stream.
            Box::pin(self.check_again()).await.map_err(SendError::Status)?;
        }
        let standalone = self.fill_bundle();
        // Take the flag before the next await, because all streams share it.
        let has_read_history = self.keyspace.hub.borrow_mut().take_read_history();
        if !self.bundle.is_empty() {
            self.responder.send_bundle_now(std::mem::take(&mut self.bundle))?;
        }
        match standalone {
            None | Some((_, Standalone::Nothing)) => {}
            Some((key, Standalone::Events(header, batch))) => {
                self.send_events(key, header, &batch).await?;
            }
            Some((key, Standalone::Streamed(header, events, total))) => {
                // The chunks of a streamed response are copies, which each stalled stream would
                // hold for itself, so the stream's queue is kept short.
                if !is_wide {
                    self.responder.set_queue_limit(WATCH_NARROW_RESPONSE_BYTES);
                }
                Box::pin(self.send_streamed(key, header, events, total)).await?;
            }
            Some((key, Standalone::Compacted(revision))) => {
                let (id, _) = self.watchers.of_key(key);
                self.send_compacted(id, revision).await?;
            }
        }
        if has_read_history {
            // Let other requests run after a read of history. This defers instead of yielding to
            // the background, where the stream would get one batch of events per turn of the
            // executor, and never catch up under load.
            self.keyspace.io.defer().await;
        }
        Ok(())
    }

    /// Adds small responses to the bundle, in the order in which their watchers became dirty. Stops
    /// at the first result that cannot be bundled and returns it, to be sent after the bundle.
    fn fill_bundle(&mut self) -> Option<(WatcherKey, Standalone)> {
        let bytes_max = self.response_bytes_max();
        let state = self.keyspace.replica.state();
        let mut hub = self.keyspace.hub.borrow_mut();
        let (mut has_read_history, is_viewed) = (false, self.keyspace.activity.is_on());
        while self.bundle.has_capacity() && self.bundle.size() < bytes_max && !has_read_history {
            let key = self.dirty.next_dirty()?;
            let (id, header, batch, position) = match hub.pull(key, &state.mvcc, bytes_max) {
                Pull::Events { id, header, batch, position } => (id, header, batch, position),
                Pull::Streamed { header, events, size: total } => {
                    let events = PinnedEvents::new(&self.keyspace, events);
                    return Some((key, Standalone::Streamed(header, events, total)));
                }
                Pull::Nothing => return Some((key, Standalone::Nothing)),
                Pull::Compacted(revision) => return Some((key, Standalone::Compacted(revision))),
            };
            let count = |hub: &Hub, bytes| {
                self.watchers.holding.count_events(&hub.spec(key).range.start, bytes)
            };
            let small = batch.contiguous().filter(|all| all.len() <= COPIED_PAYLOAD_BYTES_MAX);
            let Some(events) = small else {
                if is_viewed {
                    count(&hub, batch.size());
                }
                return Some((key, Standalone::Events(header, batch)));
            };
            let before = self.bundle.size();
            let mut headers = self.keyspace.watch_header.borrow_mut();
            self.bundle.add(headers.header(self.keyspace.header_at(header.0)), id, events);
            while let Some(position) = position
                && self.bundle.has_capacity()
                && self.bundle.size() < bytes_max
                && let Some((_, id)) = hub.pull_same_position(&self.dirty, position, &batch)
            {
                self.bundle.repeat(id);
            }
            if is_viewed {
                count(&hub, self.bundle.size() - before);
            }
            has_read_history = hub.has_read_history();
        }
        None
    }

    /// The size up to which events go in one response, without being streamed in copied chunks.
    fn response_bytes_max(&self) -> usize {
        let has_room = !self.keyspace.is_under_pressure()
            && self.keyspace.share.fill().has_capacity(WATCH_NARROW_RESPONSE_BYTES);
        if has_room && !self.dirty.is_wide() {
            WATCH_NARROW_RESPONSE_BYTES
        } else {
            self.keyspace.watch_response_bytes()
        }
    }

    /// Streams an oversized revision from the store, in fragments if the watcher requested them.
    async fn send_streamed(
        &mut self,
        key: WatcherKey,
        header: Revision,
        mut events: PinnedEvents,
        total: Option<EventsSize>,
    ) -> Result<(), SendError> {
        let header = self.keyspace.header_at(header.0);
        let (watch_id, options) = self.watchers.of_key(key);
        let bytes_max = if options.fragment { self.fragment_bytes_max() } else { usize::MAX };
        let mut fields = WatchResponse { watch_id, ..WatchResponse::default() };
        loop {
            let (size, has_more) = match total {
                Some(total) if total.bytes < bytes_max => (total, false),
                _ => events.measure(&self.keyspace, bytes_max).await.map_err(SendError::Status)?,
            };
            if size.events == 0 {
                return Ok(());
            }
            self.keyspace.hub.borrow_mut().count_sent(size.events);
            if self.keyspace.activity.is_on() {
                self.watchers
                    .holding
                    .count_events(&self.keyspace.hub.borrow().spec(key).range.start, size.bytes);
            }
            fields.fragment = has_more;
            let prefix = self.prefixes.prefix(header, &fields);
            let mut source = events.response(&self.keyspace, prefix, size);
            chunked::send(&self.keyspace.io, &self.responder, &self.client.name, &mut source)
                .await?;
            if !has_more {
                return Ok(());
            }
        }
    }

    /// The size limit of a fragment. Only a single larger event exceeds it.
    fn fragment_bytes_max(&self) -> usize {
        self.keyspace.settings.limits.max_request_bytes + 512 * 1024
    }

    async fn send_events(
        &mut self,
        key: WatcherKey,
        header: Revision,
        batch: &Batch,
    ) -> Result<(), SendError> {
        let header = self.keyspace.header_at(header.0);
        let (watch_id, options) = self.watchers.of_key(key);
        let mut fields = WatchResponse { watch_id, ..WatchResponse::default() };
        let count = batch.count();
        let limit = self.fragment_bytes_max();
        if !self.keyspace.share.fill().has_capacity(batch.size()) {
            // The batch is already compacted, so it cannot be streamed from the store. On
            // `Unavailable`, clients reopen the stream instead of canceling its watchers.
            let status = status_of(Reason::MemoryBudget);
            self.watchers.holding.record_refusal();
            return Err(SendError::Status(Status { code: Code::Unavailable, ..status }));
        }
        let mut from = 0;
        while from < count {
            let to = if options.fragment { fragment_end(batch, from, limit) } else { count };
            fields.fragment = to < count;
            let prefix = self.prefixes.prefix(header, &fields);
            self.responder.ready().await?;
            self.responder.send_events(prefix, batch, from..to)?;
            from = to;
        }
        Ok(())
    }

    /// Tells the client that a watcher is canceled because its next revision has been compacted.
    async fn send_compacted(&mut self, watch_id: i64, revision: Revision) -> Result<(), SendError> {
        self.watchers.end_by_compaction(watch_id);
        let compacted = WatchResponse {
            header: Some(self.keyspace.header_at(0)),
            watch_id,
            canceled: true,
            compact_revision: revision.0,
            ..WatchResponse::default()
        };
        self.send(&compacted).await
    }

    /// Sends the periodic progress notification to each idle watcher with `progress_notify`.
    async fn tick(&mut self) -> Result<(), SendError> {
        let mut after = None;
        loop {
            let (due, next) = self.watchers.periodic_progress(after);
            for (id, revision) in due {
                self.send_progress(id, revision).await?;
            }
            after = next;
            if after.is_none() {
                break;
            }
            self.keyspace.io.defer().await;
        }
        // Count the interval from now. Otherwise notifications to a slow client could starve
        // events.
        self.tick_at = self.keyspace.io.now() + self.tick_interval;
        self.tick_timer = self.keyspace.io.sleep_until(self.tick_at);
        Ok(())
    }

    /// Sends a revision that all watchers of the stream have reached, or nothing if one is behind.
    async fn respond_to_progress_request(&mut self) -> Result<(), SendError> {
        match self.watchers.requested_progress() {
            Some(revision) => self.send_progress(NO_WATCH_ID, revision).await,
            None => Ok(()),
        }
    }

    async fn send_progress(&mut self, watch_id: i64, revision: Revision) -> Result<(), SendError> {
        let header = Some(self.keyspace.header_at(revision.0));
        self.send(&WatchResponse { header, watch_id, ..WatchResponse::default() }).await
    }

    async fn send(&mut self, message: &WatchResponse) -> Result<(), SendError> {
        Ok(self.responder.send(Bytes::from(message.encode_to_vec())).await?)
    }
}

/// The end of the fragment that begins at event `from`: at least one event, as many as fit.
fn fragment_end(batch: &Batch, from: usize, limit: usize) -> usize {
    let mut to = from + 1;
    while to < batch.count() && batch.size_of(from..to + 1) < limit {
        to += 1;
    }
    to
}
