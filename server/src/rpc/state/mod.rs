//! The state that the tasks and calls of one HTTP/2 connection share.
//!
//! - CS1 No borrow of `http` or `calls` is held while a waker, a service or an HTTP handler runs.
//! - CS2 Every received payload byte is credited back to its stream's window exactly once: when it
//!   is consumed, or when its call closes. The connection's window is credited at the same time, or
//!   earlier if the byte is *parked*, so that a stream with a busy handler does not block the
//!   others.
//!
//! Backpressure acts at six points:
//!
//! | condition | effect | function |
//! |---|---|---|
//! | a stream's send queue is full | its handler waits | `has_capacity` |
//! | a wide fan-out has filled the next write | its streams wait | `FanOut::wait` |
//! | the client does not read its socket | the reader stops | `has_output_backpressure` |
//! | a handler has unread messages | its stream gets no credit | `Inbox::release` |
//! | a large request has no reservation | its stream gets no credit | `continue_upload` |
//! | the server is behind with many calls | the reader pauses | `must_pause_reads` |

mod fan_out;
mod memory;
mod unsent;
mod uploads;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use hashbrown::HashMap;
use ringbolt_engine::Reason;
use ringbolt_io::local::Notify;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::method::{Method, Mode};

pub(crate) use self::fan_out::FanOut;
pub use self::memory::overload_status;
pub(super) use self::memory::{is_read, is_work, record_overload, rejects_watch};
pub(super) use self::unsent::Handler;
use self::unsent::Unsent;
use self::uploads::{Upload, Uploads};
use super::subject::Subject;
use super::timing::{Marks, UNTIL_RESPONSE};
use super::{CallEvent, ClientInfo, HttpDrain, ListenerContext, sampled};
use crate::budget::{Charge, Holder};
use crate::codec::grpc::{Assembler, Code, Encoding, Kind, Message, Request, Status, respond};
use crate::codec::http2::hash::{self, FixedHash};
use crate::codec::http2::{ErrorCode, Head, Http2, StreamId};
use crate::limits::{
    DECOMPRESS_YIELD_BYTES, HEADER_CACHE_ENTRIES, HEADS_PER_CONNECTION_BYTES_MAX, HTTP_CALLS_MAX,
    HTTP_RESPONSES_BYTES_MAX, LARGE_HEAD_BYTES, OUTPUT_BACKPRESSURE_BYTES,
    OUTPUT_BACKPRESSURE_LOW_MEMORY_BYTES, PARK_RETRY_INTERVAL, PARKED_BYTES_PER_CONNECTION_MAX,
    QUEUED_MESSAGE_BYTES, SMALL_HOLDER_BYTES, STREAM_QUEUE_BYTES_MAX,
    STREAM_QUEUE_LOW_MEMORY_BYTES,
};
use crate::trace::{Sample, Tracer};

/// The HTTP/2 codec, the open calls and the memory accounting of one connection.
pub(crate) struct ConnectionState {
    pub io: Io,
    pub client: Rc<ClientInfo>,
    pub context: ListenerContext,
    pub http: RefCell<Http2>,
    /// Wakes the writer task when there may be output.
    pub output: Notify,
    /// Wakes the reader task after each pass of the writer that leaves no output backpressure.
    pub drained: Notify,
    /// Wakes the timer task when it may have a deadline earlier than `wakes_at`.
    pub timer: Notify,
    /// When the timer task will wake up if it is not notified.
    pub wakes_at: Cell<MonoTime>,
    /// The connection has ended and accepts no more calls.
    pub closed: Cell<bool>,
    pub drain: Rc<HttpDrain>,
    pub fan_out: FanOut,
    calls: RefCell<HashMap<StreamId, Rc<CallState>, FixedHash>>,
    deadlines: RefCell<BTreeSet<(MonoTime, StreamId)>>,
    /// Given to the task that waits for the memory of a large request (see `uploads`).
    this: Weak<ConnectionState>,
    /// Memory of incomplete requests.
    assembling_bytes: Cell<usize>,
    /// Unread payload that was already credited back to the connection's window (CS2).
    parked_bytes: Cell<usize>,
    /// Some unread payload could not be parked. The timer task retries.
    park_blocked: Cell<bool>,
    uploads: RefCell<Uploads>,
    /// The part of `assembling_bytes` and `request_bytes` that the calls' reservations cover.
    reserved_bytes: Cell<usize>,
    /// The number and the memory of the working calls; see `memory`.
    working: Cell<(usize, usize)>,
    /// Response bytes that wait in the relay, which is charged for them.
    relayed_bytes: Cell<usize>,
    /// The number of reads whose response has not begun.
    unanswered_reads: Cell<usize>,
    /// The wait for the unanswered reads has timed out, as it does without a quorum.
    pub are_reads_stalled: Cell<bool>,
    /// Memory of complete requests that are queued, or that open calls have consumed and still
    /// hold.
    request_bytes: Cell<usize>,
    /// Memory of the header lists of open calls.
    head_bytes: Cell<usize>,
    /// Number of open calls that are neither gRPC nor the gateway's.
    http_calls_open: Cell<usize>,
    /// The bytes currently charged to `Owner::Connections`, `Owner::Calls` and `Owner::Output`.
    charged: Cell<(usize, usize, usize)>,
    /// Size of the socket write in progress.
    pub writing_bytes: Cell<usize>,
    /// Bytes decompressed since the last yield; see `must_yield`.
    decompressed_bytes: Cell<usize>,
    requests: RefCell<RequestCache>,
    unsent: RefCell<Unsent>,
    tracer: Option<Arc<Tracer>>,
}

/// The state of one call, shared by its connection, its `Requests` and its `Responder`.
pub(crate) struct CallState {
    pub id: StreamId,
    pub request: Rc<Request>,
    /// Set when the call closes, to the code that metrics record.
    pub close_code: Cell<Option<Code>>,
    /// If set, the call's closing is reported to `Service::call_closed` with this tag.
    pub tag: Cell<Option<u32>>,
    pub headers_sent: Cell<bool>,
    /// When the first payload of the response was queued, or the call closed without any.
    pub response_started: Cell<Option<MonoTime>>,
    pub deadline: Cell<Option<MonoTime>>,
    pub opened: MonoTime,
    /// When the first request message was complete.
    pub received: Cell<MonoTime>,
    pub marks: Cell<Marks>,
    pub handler: Cell<Handler>,
    pub subject: RefCell<Subject>,
    pub inbox: RefCell<Inbox>,
    pub waiters: RefCell<Waiters>,
    /// The limit of the stream's send queue while there is no memory pressure.
    pub queue_bytes_max: Cell<usize>,
    /// Whether the payload counts in the connection's `fan_out`.
    pub is_in_fan_out: Cell<bool>,
    deadline_tracked: Cell<bool>,
    head_bytes: usize,
    /// This call's part of the connection's `request_bytes`.
    request_bytes: Cell<usize>,
    /// This call's part of the connection's `working`; 0 if it is not working.
    working_bytes: Cell<usize>,
    /// This call's part of the connection's `relayed_bytes`.
    relayed_bytes: Cell<usize>,
    is_unanswered_read: Cell<bool>,
}

impl CallState {
    fn is_http(&self) -> bool {
        matches!(self.request.kind, Kind::Http) && !self.request.is_gateway()
    }

    fn is_bidi(&self) -> bool {
        self.request.method().is_some_and(|method| method.mode == Mode::Bidi)
    }
}

/// The tasks that wait on a call: for a request message, for send capacity, or for its closing.
#[derive(Default)]
pub(crate) struct Waiters {
    pub next: Option<Waker>,
    pub capacity: Option<Waker>,
    pub closed: Option<Waker>,
}

/// The receiving side of a call.
#[derive(Default)]
pub(crate) struct Inbox {
    /// Complete messages that the handler has not consumed yet.
    pub messages: VecDeque<Result<Message, Status>>,
    /// The body of a request that is not gRPC.
    pub body: Vec<u8>,
    /// The client has half-closed the stream.
    pub ended: bool,
    /// The call was passed to its service.
    pub dispatched: bool,
    assembler: Assembler,
    upload: Upload,
    /// For a large request that stalled and so lost its memory reservation: when its last data
    /// arrived.
    stalled_since: Option<MonoTime>,
    /// The memory reserved for a large request, from the grant of its credit until its response
    /// begins.
    reservation: Option<Charge>,
    /// Received bytes not yet credited back to the stream's window.
    withheld_bytes: usize,
    /// The part of `withheld_bytes` already credited back to the connection's window.
    parked_bytes: usize,
}

/// Flow-control credit to return to the client.
#[derive(Clone, Copy, Debug, Default)]
struct Released {
    bytes: usize,
    /// The part of `bytes` that was parked, and so is owed to the stream's window only.
    parked: usize,
}

/// Parsed requests, keyed by the address of their `Head`. The HPACK block cache returns the same
/// `Head` for a repeated header block.
#[derive(Default)]
struct RequestCache {
    entries: Vec<Rc<Request>>,
    next: usize,
}

impl ConnectionState {
    pub(crate) fn new(io: Io, client: ClientInfo, context: ListenerContext) -> Rc<ConnectionState> {
        let limits = match client.is_tls && context.web.is_some() {
            true => context.http2.without_keepalive(),
            false => context.http2.clone(),
        };
        let http = Http2::new(limits, io.now());
        Rc::new_cyclic(|this| ConnectionState {
            this: this.clone(),
            io,
            client: Rc::new(client),
            tracer: context.service.tracer(),
            context,
            http: RefCell::new(http),
            output: Notify::default(),
            drained: Notify::default(),
            timer: Notify::default(),
            wakes_at: Cell::default(),
            closed: Cell::new(false),
            drain: Rc::default(),
            fan_out: FanOut::default(),
            calls: RefCell::default(),
            deadlines: RefCell::default(),
            assembling_bytes: Cell::new(0),
            parked_bytes: Cell::new(0),
            park_blocked: Cell::new(false),
            uploads: RefCell::default(),
            reserved_bytes: Cell::new(0),
            working: Cell::default(),
            relayed_bytes: Cell::new(0),
            unanswered_reads: Cell::new(0),
            are_reads_stalled: Cell::new(false),
            request_bytes: Cell::new(0),
            head_bytes: Cell::new(0),
            http_calls_open: Cell::new(0),
            charged: Cell::new((0, 0, 0)),
            writing_bytes: Cell::default(),
            decompressed_bytes: Cell::default(),
            requests: RefCell::default(),
            unsent: RefCell::default(),
        })
    }

    pub(crate) fn calls_open(&self) -> usize {
        self.calls.borrow().len()
    }

    pub(crate) fn has_pending_responses(&self) -> bool {
        let is_pending = |call: &Rc<CallState>| !call.is_bidi() && !call.request.is_gateway();
        self.drain.has_pending_responses() || self.calls.borrow().values().any(is_pending)
    }

    pub(crate) fn call(&self, id: StreamId) -> Option<Rc<CallState>> {
        self.calls.borrow().get(&id).cloned()
    }

    /// Parses the request headers, or returns the cached result.
    pub(crate) fn parse_request(&self, head: &Rc<Head>) -> Rc<Request> {
        let mut cache = self.requests.borrow_mut();
        if let Some(known) = cache.entries.iter().find(|known| Rc::ptr_eq(&known.head, head)) {
            return known.clone();
        }
        let request = Rc::new(Request::parse(head.clone()));
        // The event and `request` hold two references. Without a third one, the block is not in the
        // HPACK block cache and this `Head` will never be seen again.
        if Rc::strong_count(head) > 2 {
            if cache.entries.len() < HEADER_CACHE_ENTRIES {
                cache.entries.push(request.clone());
            } else {
                let next = cache.next;
                cache.entries[next] = request.clone();
            }
            cache.next = (cache.next + 1) % HEADER_CACHE_ENTRIES;
        }
        request
    }

    pub(crate) fn open(
        &self,
        id: StreamId,
        request: Rc<Request>,
        deadline: Option<MonoTime>,
        now: MonoTime,
    ) -> Rc<CallState> {
        if let Some(method) = request.method() {
            self.count_started(&request, method);
        }
        // The reader and this function hold two references. A third one means that the request is
        // cached, and then the call adds no memory for its headers.
        let head_bytes = if Rc::strong_count(&request) > 2 { 0 } else { request.head.size() };
        let sample = self.sample(&request);
        let call = Rc::new(CallState {
            id,
            request,
            close_code: Cell::new(None),
            tag: Cell::new(None),
            headers_sent: Cell::new(false),
            response_started: Cell::new(None),
            deadline: Cell::new(deadline),
            opened: now,
            received: Cell::new(UNTIL_RESPONSE),
            marks: Cell::default(),
            handler: Cell::default(),
            subject: RefCell::new(Subject::new(sample)),
            inbox: RefCell::default(),
            waiters: RefCell::default(),
            queue_bytes_max: Cell::new(STREAM_QUEUE_BYTES_MAX),
            is_in_fan_out: Cell::new(false),
            deadline_tracked: Cell::new(false),
            head_bytes,
            request_bytes: Cell::new(0),
            working_bytes: Cell::new(0),
            relayed_bytes: Cell::new(0),
            is_unanswered_read: Cell::new(false),
        });
        self.head_bytes.set(self.head_bytes.get() + head_bytes);
        self.http_calls_open.set(self.http_calls_open.get() + usize::from(call.is_http()));
        self.calls.borrow_mut().insert(id, call.clone());
        call
    }

    /// Decides whether to trace a call. Each call is decided anew, even if its headers are cached.
    #[inline]
    fn sample(&self, request: &Request) -> Option<Box<Sample>> {
        let tracer = self.tracer.as_ref().filter(|_| request.method().is_some())?;
        tracer.sample(&self.io, |name| request.head.get(name).map(|value| &value[..]))
    }

    fn count_started(&self, request: &Request, method: &'static Method) {
        let client_version = request.head.get("client-api-version").map(|value| &value[..]);
        self.context.service.observe(&CallEvent::Started { method, client_version });
    }

    /// Counts and traces a call that was rejected before it was opened.
    pub(crate) fn count_rejected(
        &self,
        request: &Request,
        method: &'static Method,
        status: &Status,
    ) {
        let (code, now) = (status.code, self.io.now());
        self.count_started(request, method);
        self.context.service.observe(&CallEvent::Ended { method, code, took: Duration::ZERO });
        let mut subject = Subject::new(self.sample(request));
        subject.set_status(status);
        sampled::finish_without_stages(&subject, &self.client, method, code, now..now);
    }

    /// Registers the deadline of a call that is still open with the timer task.
    pub(crate) fn track_deadline(&self, call: &CallState) {
        let Some(deadline) = call.deadline.get() else { return };
        if call.deadline_tracked.get() || !self.calls.borrow().contains_key(&call.id) {
            return;
        }
        call.deadline_tracked.set(true);
        self.deadlines.borrow_mut().insert((deadline, call.id));
        if deadline < self.wakes_at.get() {
            self.timer.notify();
        }
    }

    /// When [`ConnectionState::expire`] has to run next.
    pub(crate) fn next_deadline(&self) -> Option<MonoTime> {
        let first = self.deadlines.borrow().first().map(|(first, _)| *first);
        let again = self.park_blocked.get().then(|| self.io.now() + PARK_RETRY_INTERVAL);
        [first, self.uploads.borrow().deadline(), again].into_iter().flatten().min()
    }

    /// Does the timed work: checks the pace of uploads, retries parking, and fails the calls
    /// whose deadline has passed.
    pub(crate) fn expire(&self, now: MonoTime) {
        self.expire_uploads(now);
        if self.park_blocked.get() {
            // The connection's window may be exhausted, so no new frame would trigger a retry.
            let calls = self.calls.borrow();
            let fits = calls.values().all(|call| self.park(&mut call.inbox.borrow_mut()));
            self.park_blocked.set(!fits);
        }
        loop {
            let due = self.deadlines.borrow().first().copied().filter(|(when, _)| *when <= now);
            let Some((_, id)) = due else { return };
            let call = self.call(id).expect("a tracked deadline belongs to an open call");
            self.fail(&call, Code::DeadlineExceeded, &Status::deadline_exceeded());
        }
    }

    /// Ends a call with an error. Sends `status` as trailers, or resets the stream if response data
    /// is still queued.
    pub(crate) fn fail(&self, call: &CallState, code: Code, status: &Status) {
        call.subject.borrow_mut().set_status(status);
        if self.remove(call, code) {
            record_overload(&self.client, call.request.method(), status);
            let mut http = self.http.borrow_mut();
            if http.all_sent(call.id) {
                let block = end_block(call, status);
                // An error means that the stream has closed and needs no status.
                let _ = http.send_block(call.id, block, true);
            } else {
                http.reset(call.id, ErrorCode::CANCEL);
            }
            drop(http);
            self.output.notify();
        }
    }

    /// Like `detach`, for a call whose handler has not completed a response.
    pub(crate) fn remove(&self, call: &CallState, code: Code) -> bool {
        let was_open = self.detach(call, code);
        if was_open {
            self.report_unanswered(call);
        }
        was_open
    }

    /// Closes a call: drops its unread requests, returns their credit and wakes its waiters, which
    /// then see `code`. Returns false if the call was already closed.
    pub(crate) fn detach(&self, call: &CallState, code: Code) -> bool {
        {
            let mut calls = self.calls.borrow_mut();
            if calls.remove(&call.id).is_none() {
                return false;
            }
            hash::trim(&mut calls);
        }
        call.close_code.set(Some(code));
        self.http_calls_open.set(self.http_calls_open.get() - usize::from(call.is_http()));
        if call.deadline_tracked.replace(false)
            && let Some(deadline) = call.deadline.get()
        {
            self.deadlines.borrow_mut().remove(&(deadline, call.id));
        }
        self.head_bytes.set(self.head_bytes.get() - call.head_bytes);
        self.request_bytes.set(self.request_bytes.get() - call.request_bytes.take());
        let (released, is_upload) = {
            let mut inbox = call.inbox.borrow_mut();
            let assembling = inbox.assembler.held_bytes() + inbox.body.capacity();
            self.assembling_bytes.set(self.assembling_bytes.get().saturating_sub(assembling));
            inbox.assembler = Assembler::default();
            inbox.body = Vec::new();
            inbox.messages.clear();
            (inbox.release(), inbox.upload != Upload::Idle)
        };
        self.return_credit(call.id, released);
        if is_upload {
            self.end_upload(call);
        }
        self.end_work(call);
        self.set_relayed_bytes(call, 0);
        call.wake_all();
        if let Some(tag) = call.tag.take() {
            self.context.service.call_closed(tag, code);
        }
        if let Some(method) = call.request.method() {
            // Exclude the time that the client took to read a chunked response.
            let started = call.response_started.get().filter(|_| method.mode == Mode::Unary);
            let ended = started.unwrap_or_else(|| self.io.now());
            call.response_started.update(|started| started.or(Some(ended)));
            let took = ended.since(call.opened);
            self.context.service.observe(&CallEvent::Ended { method, code, took });
            if method.mode != Mode::Unary {
                let (subject, time) = (call.subject.borrow(), call.opened..ended);
                sampled::finish_without_stages(&subject, &self.client, method, code, time);
            }
        }
        true
    }

    /// Marks the connection as closed, cancels all calls and releases its memory charges.
    pub(crate) fn close(&self) {
        if self.closed.replace(true) {
            return;
        }
        let mut calls: Vec<Rc<CallState>> = self.calls.borrow().values().cloned().collect();
        calls.sort_unstable_by_key(|call| call.id);
        for call in calls {
            self.remove(&call, Code::Canceled);
        }
        self.output.notify();
        self.drained.notify();
        self.update_charges();
    }

    /// Adds the payload of a DATA frame to a gRPC call.
    pub(crate) fn feed(&self, call: &CallState, bytes: Bytes) {
        if !call.is_bidi() && call.inbox.borrow().dispatched {
            // The call's single request was already dispatched, so discard further payload.
            return self.return_credit(call.id, Released { bytes: bytes.len(), parked: 0 });
        }
        let size_max = self.context.message_bytes_max;
        let (released, is_awaited, upload, is_partial) = {
            let mut inbox = call.inbox.borrow_mut();
            let inbox = &mut *inbox;
            inbox.withheld_bytes += bytes.len();
            if inbox.upload == Upload::Active {
                self.uploads.borrow_mut().received_bytes += bytes.len();
            }
            let before = inbox.assembler.held_bytes();
            let mut whole_bytes = 0;
            inbox.assembler.feed(bytes, size_max, |message| {
                whole_bytes += charged_bytes(&message);
                // A message that may wait long is copied. Otherwise it would keep the whole read
                // buffer alive while being charged only for its own size.
                let waits = inbox.dispatched || !inbox.messages.is_empty();
                inbox.messages.push_back(if waits {
                    message.map(Message::detach)
                } else {
                    message
                });
            });
            call.request_bytes.set(call.request_bytes.get() + whole_bytes);
            self.request_bytes.set(self.request_bytes.get() + whole_bytes);
            self.count_assembling(before, inbox.assembler.held_bytes());
            let released = inbox.release();
            self.park_or_retry(inbox);
            let is_awaited = call.upload_bytes(inbox).is_some();
            (released, is_awaited, inbox.upload, inbox.assembler.held_bytes() > 0)
        };
        if is_awaited {
            self.http.borrow_mut().withhold_stream_credit(call.id, released.bytes);
            self.continue_upload(call);
        } else {
            self.return_credit(call.id, released);
            if upload != Upload::Idle {
                self.end_upload(call);
            }
        }
        if is_partial
            && upload != Upload::Active
            && call.working_bytes.get() == 0
            && self.holds_too_much()
            && let Some(method) = call.request.method()
        {
            let status = overload_status(Reason::TooManyRequests, method);
            self.fail(call, status.code, &status);
        }
    }

    /// Adds payload to the body of a non-gRPC request. Returns false if a size limit is exceeded.
    pub(crate) fn feed_body(&self, call: &CallState, bytes: &Bytes) -> bool {
        let mut inbox = call.inbox.borrow_mut();
        let before = inbox.body.capacity();
        inbox.body.extend_from_slice(bytes);
        self.count_assembling(before, inbox.body.capacity());
        if call.request.is_gateway() {
            // Always credit the connection's window at once. Otherwise bodies that wait for memory
            // could use it up, and block the body that has got memory.
            inbox.withheld_bytes += bytes.len();
            self.park_now(&mut inbox);
        } else {
            self.return_credit(call.id, Released { bytes: bytes.len(), parked: 0 });
        }
        (call.request.is_gateway() || inbox.body.len() <= self.context.message_bytes_max)
            && !self.holds_too_much()
    }

    /// Whether the budget is exhausted, and this connection holds much memory that waiting for its
    /// calls would not free.
    fn holds_too_much(&self) -> bool {
        self.context.share.fill().refuses_large_holders() && self.held_bytes() > SMALL_HOLDER_BYTES
    }

    /// Takes what has arrived of the body of a non-gRPC request, and returns its credit.
    pub(crate) fn take_body(&self, call: &CallState) -> Bytes {
        let body = std::mem::take(&mut call.inbox.borrow_mut().body);
        self.count_assembling(body.capacity(), 0);
        let released = call.inbox.borrow_mut().release();
        self.return_credit(call.id, released);
        Bytes::from(body)
    }

    /// Takes the next request message, decompressed.
    pub(crate) fn take_message(&self, call: &CallState) -> Option<Result<Bytes, Status>> {
        let (message, released) = {
            let mut inbox = call.inbox.borrow_mut();
            let message = inbox.messages.pop_front()?;
            (message, inbox.release())
        };
        self.return_credit(call.id, released);
        let queued_bytes = charged_bytes(&message);
        let encoding = call.request.encoding();
        let was_compressed = message.as_ref().is_ok_and(|message| message.compressed);
        let decompressed = message
            .and_then(|message| message.decompress(encoding, self.context.message_bytes_max));
        // A bidirectional stream is no longer charged for a consumed message. Any other call stays
        // charged for its request, at the decompressed size, until it closes.
        let kept = match &decompressed {
            Ok(message) if !call.is_bidi() => QUEUED_MESSAGE_BYTES + message.len(),
            _ => 0,
        };
        for charged in [&call.request_bytes, &self.request_bytes] {
            charged.set(charged.get() + kept - queued_bytes);
        }
        if let (Some(method), Ok(message)) = (call.request.method(), &decompressed) {
            let bytes = message.len();
            call.subject.borrow_mut().set_request(method.name, message);
            self.context.service.observe(&CallEvent::Received { method, bytes });
        }
        if was_compressed {
            // A message can expand a thousandfold, so charge it before the next call is admitted. A
            // failed decompression may have cost as much CPU as the largest message.
            let bytes = decompressed.as_ref().map_or(self.context.message_bytes_max, Bytes::len);
            self.decompressed_bytes.set(self.decompressed_bytes.get() + bytes.max(queued_bytes));
            self.update_charges();
        }
        Some(decompressed)
    }

    /// Whether the connection has decompressed enough that the caller must yield to other tasks.
    /// Returning true resets the count.
    pub(crate) fn must_yield(&self) -> bool {
        let must = self.decompressed_bytes.get() >= DECOMPRESS_YIELD_BYTES;
        if must {
            self.decompressed_bytes.set(0);
        }
        must
    }

    /// Whether further non-gRPC requests outside the gateway must be refused. Each gets a complete
    /// response in memory, however little of it the client reads.
    pub(crate) fn is_at_http_limit(&self) -> bool {
        self.http_calls_open.get() >= HTTP_CALLS_MAX
            || self.http.borrow().buffered_bytes() >= HTTP_RESPONSES_BYTES_MAX
    }

    /// Backpressure: whether so much output is waiting for the socket that the reader must stop
    /// reading requests.
    pub(crate) fn has_output_backpressure(&self) -> bool {
        let low_memory = self.context.share.fill().must_shrink_buffers();
        let limit = if low_memory {
            OUTPUT_BACKPRESSURE_LOW_MEMORY_BYTES
        } else {
            OUTPUT_BACKPRESSURE_BYTES
        };
        self.http.borrow().waiting_bytes() >= limit
    }

    /// Whether `head` is large and the header lists of the open calls exceed their memory limit.
    pub(crate) fn is_at_header_limit(&self, head: &Head) -> bool {
        self.head_bytes.get() > HEADS_PER_CONNECTION_BYTES_MAX && head.size() > LARGE_HEAD_BYTES
    }

    /// Backpressure: whether the call's send queue is below its limit.
    pub(crate) fn has_capacity(&self, call: &CallState) -> bool {
        let low_memory = self.context.share.fill().must_shrink_buffers();
        let limit =
            if low_memory { STREAM_QUEUE_LOW_MEMORY_BYTES } else { call.queue_bytes_max.get() };
        self.http.borrow_mut().has_capacity(call.id, limit)
    }

    /// Parks the unread payload of a call: credits it back to the connection's window, so that
    /// other streams can still send (CS2). Returns false if the parking limit or memory pressure
    /// prevents that.
    fn park(&self, inbox: &mut Inbox) -> bool {
        let (bytes, parked) = (inbox.withheld_bytes - inbox.parked_bytes, self.parked_bytes.get());
        let fits = self.context.share.fill().allows_parking()
            && parked + bytes <= PARKED_BYTES_PER_CONNECTION_MAX;
        if bytes > 0 && fits {
            self.park_now(inbox);
        }
        bytes == 0 || fits
    }

    fn park_now(&self, inbox: &mut Inbox) {
        let bytes = inbox.withheld_bytes - inbox.parked_bytes;
        inbox.parked_bytes = inbox.withheld_bytes;
        self.parked_bytes.update(|parked| parked + bytes);
        self.http.borrow_mut().return_connection_credit(bytes);
    }

    fn park_or_retry(&self, inbox: &mut Inbox) {
        if !self.park(inbox) && !self.park_blocked.replace(true) {
            self.timer.notify();
        }
    }

    fn return_credit(&self, id: StreamId, released: Released) {
        let Released { bytes, parked } = released;
        if bytes > 0 {
            self.parked_bytes.set(self.parked_bytes.get() - parked);
            let mut http = self.http.borrow_mut();
            http.return_connection_credit(bytes - parked);
            http.return_stream_credit(id, bytes);
            if http.has_output() {
                self.output.notify();
            }
        }
    }

    fn count_assembling(&self, before: usize, after: usize) {
        let total = self.assembling_bytes.get() + after;
        self.assembling_bytes.set(total.saturating_sub(before));
    }
}

impl Inbox {
    /// The status for a call whose stream ended before its single request was complete.
    pub(crate) fn truncation_status(&self) -> Status {
        self.assembler.truncation_status()
    }

    /// Takes the credit to return to the client. While a complete message is waiting for the
    /// handler, there is none: this is the backpressure on request streams.
    fn release(&mut self) -> Released {
        if self.messages.is_empty() || !self.dispatched {
            let bytes = std::mem::take(&mut self.withheld_bytes);
            Released { bytes, parked: std::mem::take(&mut self.parked_bytes) }
        } else {
            Released::default()
        }
    }
}

impl CallState {
    pub(crate) fn wake_receiver(&self) {
        let waiter = self.waiters.borrow_mut().next.take();
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }

    pub(crate) fn wake_sender(&self) {
        let waiter = self.waiters.borrow_mut().capacity.take();
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }

    fn wake_all(&self) {
        let waiters = std::mem::take(&mut *self.waiters.borrow_mut());
        for waiter in [waiters.next, waiters.capacity, waiters.closed].into_iter().flatten() {
            waiter.wake();
        }
    }
}

impl Request {
    fn encoding(&self) -> Encoding {
        match self.kind {
            crate::codec::grpc::Kind::Call { encoding, .. } => encoding,
            _ => Encoding::Identity,
        }
    }

    /// The gRPC method, or `None` if this is not a valid gRPC call.
    pub(crate) fn method(&self) -> Option<&'static Method> {
        match &self.kind {
            crate::codec::grpc::Kind::Call { method, .. } => Some(method),
            _ => None,
        }
    }

    /// The content type of the response, if it is not plain `application/grpc`.
    pub(crate) fn content_type(&self) -> Option<&Bytes> {
        match &self.kind {
            crate::codec::grpc::Kind::Call { content_type, .. } => content_type.as_ref(),
            _ => None,
        }
    }
}

/// The memory charge of a queued request message.
fn charged_bytes(message: &Result<Message, Status>) -> usize {
    QUEUED_MESSAGE_BYTES + message.as_ref().map_or(0, Message::size)
}

/// The header block that ends a call: trailers, or a Trailers-Only response if no headers were
/// sent.
pub(crate) fn end_block(call: &CallState, status: &Status) -> Bytes {
    if call.headers_sent.get() {
        respond::trailers(status)
    } else {
        respond::trailers_only(200, call.request.content_type(), status)
    }
}
