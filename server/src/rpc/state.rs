//! What the tasks and calls of one connection share.
//!
//! - L1 No borrow of `http` or `slots` is held while a waker, a service or a web handler runs.
//! - L2 Every received payload byte is given back to the window of its stream exactly once: when it
//!   is handed over, or when its call goes. The connection's window gets it back then too, or
//!   before that: a stream whose reader is busy does not hold up the others.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use hashbrown::HashMap;
use ringbolt_engine::Reason;
use ringbolt_io::local::Notify;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::method::{Method, Mode, Name};

use super::reassembly::ReassemblyQueue;
use super::{CallEvent, ClientInfo, ListenerContext};
use crate::budget::{BudgetShare, Owner, Pressure};
use crate::error;
use crate::grpc::{Assembler, Code, Encoding, Kind, Message, Request, Status, respond};
use crate::http2::hash::{self, FixedHash};
use crate::http2::{ErrorCode, Head, Http2, StreamId};
use crate::limits::{
    ASSEMBLY_BYTES_PER_CONNECTION_MAX, CALL_BYTES, CONNECTION_BYTES, CONNECTION_THROTTLE_BYTES,
    DECOMPRESS_YIELD_BYTES, HEADER_CACHE_ENTRIES, HEADS_PER_CONNECTION_BYTES_MAX, HTTP_CALLS_MAX,
    HTTP_RESPONSES_BYTES_MAX, OUTPUT_BACKPRESSURE_BYTES, OUTPUT_BACKPRESSURE_LOW_MEMORY_BYTES,
    PARK_RETRY_INTERVAL, PARKED_BYTES_PER_CONNECTION_MAX, QUEUED_MESSAGE_BYTES,
    STREAM_QUEUE_BYTES_MAX, STREAM_QUEUE_LOW_MEMORY_BYTES,
};

/// One connection, shared by its tasks and its calls.
pub(crate) struct ConnectionState {
    pub io: Io,
    pub client: Rc<ClientInfo>,
    pub context: ListenerContext,
    pub http: RefCell<Http2>,
    /// Rung when there may be something to write.
    pub output: Notify,
    /// Rung when written output made room for reading on.
    pub drained: Notify,
    /// Rung when a deadline came that is earlier than `wakes_at`.
    pub timer: Notify,
    /// When the timekeeper looks next by itself.
    pub wakes_at: Cell<MonoTime>,
    /// Nothing is written any more.
    pub closed: Cell<bool>,
    calls: RefCell<HashMap<StreamId, Rc<CallState>, FixedHash>>,
    deadlines: RefCell<BTreeSet<(MonoTime, StreamId)>>,
    assembling_bytes: Cell<usize>,
    /// Payload that waits for its reader, but no longer in the connection's window.
    parked_bytes: Cell<usize>,
    /// Some payload that waits for its reader found no room beside the window.
    park_blocked: Cell<bool>,
    reassembly: RefCell<ReassemblyQueue>,
    /// Whole messages that wait or were taken by calls that are open.
    request_bytes: Cell<usize>,
    /// Header lists of calls that are open.
    head_bytes: Cell<usize>,
    /// Requests that are not gRPC and have no answer yet.
    http_calls_open: Cell<usize>,
    /// What the share was charged: connection, calls, output.
    charged: Cell<(usize, usize, usize)>,
    /// Bytes of the write that the socket has not taken yet.
    pub writing_bytes: Cell<usize>,
    /// What compressed requests gave since others had their turn.
    decompressed_bytes: Cell<usize>,
    requests: RefCell<RequestCache>,
}

/// One call, shared by its connection, its `Requests` and its `Responder`.
pub(crate) struct CallState {
    pub id: StreamId,
    pub request: Rc<Request>,
    /// Why the call went before it was answered.
    pub close_code: Cell<Option<Code>>,
    /// The service asked to be told when it goes.
    pub tag: Cell<Option<u32>>,
    /// Response headers were sent.
    pub headers_sent: Cell<bool>,
    /// When an answer that leaves in pieces began to.
    pub response_started: Cell<Option<MonoTime>>,
    pub deadline: Cell<Option<MonoTime>>,
    pub opened: MonoTime,
    pub inbox: RefCell<Inbox>,
    pub waiters: RefCell<Waiters>,
    /// Bytes of its answer that may wait in the stream's queue.
    pub queue_bytes_max: Cell<usize>,
    deadline_listed: Cell<bool>,
    head_bytes: usize,
    /// What the call was charged for its requests.
    request_bytes: Cell<usize>,
}

impl CallState {
    fn is_http(&self) -> bool {
        matches!(self.request.kind, Kind::Http)
    }

    fn is_bidi(&self) -> bool {
        self.request.method().is_some_and(|method| method.mode == Mode::Bidi)
    }
}

/// How a call is turned away when the memory of `share` is short.
pub fn admission_error(share: &BudgetShare, method: &Method) -> Option<Status> {
    let pressure = share.rejects(method)?;
    let reason = if pressure < Pressure::RejectConnections {
        Reason::TooManyRequests
    } else {
        Reason::MemoryBudget
    };
    Some(overload_status(reason, method))
}

/// What the caller of a method hears that is turned away for want of room.
pub fn overload_status(reason: Reason, method: &Method) -> Status {
    let mut status = error::status_of(reason);
    if method.name == Name::Watch {
        // The one code for which clients open the stream again instead of ending its watchers.
        status.code = Code::Unavailable;
    }
    status
}

/// Tasks to wake.
#[derive(Default)]
pub(crate) struct Waiters {
    pub next: Option<Waker>,
    pub capacity: Option<Waker>,
    pub closed: Option<Waker>,
}

/// What came of a call's payload.
#[derive(Default)]
pub(crate) struct Inbox {
    /// Whole messages not yet taken.
    pub messages: VecDeque<Result<Message, Status>>,
    /// Body of a request that is not gRPC.
    pub body: Vec<u8>,
    /// The client has sent everything.
    pub ended: bool,
    /// The service has the call.
    pub dispatched: bool,
    assembler: Assembler,
    /// Bytes that its stream may not send again yet.
    withheld_bytes: usize,
    /// Those of them that the connection may.
    parked_bytes: usize,
}

/// Bytes that a client may send again.
#[derive(Clone, Copy, Debug, Default)]
struct Released {
    bytes: usize,
    /// Those of them that the connection was given back before.
    parked: usize,
}

/// Heads understood before, by the identity of the head the HTTP/2 layer shares.
#[derive(Default)]
struct RequestCache {
    entries: Vec<Rc<Request>>,
    next: usize,
}

impl ConnectionState {
    pub(crate) fn new(io: Io, client: ClientInfo, parts: ListenerContext) -> Rc<ConnectionState> {
        let http = Http2::new(parts.http2.clone(), io.now());
        Rc::new(ConnectionState {
            io,
            client: Rc::new(client),
            context: parts,
            http: RefCell::new(http),
            output: Notify::default(),
            drained: Notify::default(),
            timer: Notify::default(),
            wakes_at: Cell::default(),
            closed: Cell::new(false),
            calls: RefCell::new(HashMap::with_hasher(FixedHash)),
            deadlines: RefCell::default(),
            assembling_bytes: Cell::new(0),
            parked_bytes: Cell::new(0),
            park_blocked: Cell::new(false),
            reassembly: RefCell::default(),
            request_bytes: Cell::new(0),
            head_bytes: Cell::new(0),
            http_calls_open: Cell::new(0),
            charged: Cell::new((0, 0, 0)),
            writing_bytes: Cell::default(),
            decompressed_bytes: Cell::default(),
            requests: RefCell::default(),
        })
    }

    pub(crate) fn calls_open(&self) -> usize {
        self.calls.borrow().len()
    }

    pub(crate) fn has_pending_responses(&self) -> bool {
        self.calls.borrow().values().any(|call| !call.is_bidi())
    }

    pub(crate) fn call(&self, id: StreamId) -> Option<Rc<CallState>> {
        self.calls.borrow().get(&id).cloned()
    }

    /// Reads a head, or finds what was read before.
    pub(crate) fn parse_request(&self, head: &Rc<Head>) -> Rc<Request> {
        let mut cache = self.requests.borrow_mut();
        if let Some(known) = cache.entries.iter().find(|known| Rc::ptr_eq(&known.head, head)) {
            return known.clone();
        }
        let request = Rc::new(Request::parse(head.clone()));
        // Held by the event and by us only: the block was not remembered, so it will not come back.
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
        // Held by its reader and by us only; one that is remembered too costs nothing more.
        let head_bytes = if Rc::strong_count(&request) > 2 { 0 } else { request.head.size() };
        let call = Rc::new(CallState {
            id,
            request,
            close_code: Cell::new(None),
            tag: Cell::new(None),
            headers_sent: Cell::new(false),
            response_started: Cell::new(None),
            deadline: Cell::new(deadline),
            opened: now,
            inbox: RefCell::default(),
            waiters: RefCell::default(),
            queue_bytes_max: Cell::new(STREAM_QUEUE_BYTES_MAX),
            deadline_listed: Cell::new(false),
            head_bytes,
            request_bytes: Cell::new(0),
        });
        self.head_bytes.set(self.head_bytes.get() + head_bytes);
        self.http_calls_open.set(self.http_calls_open.get() + usize::from(call.is_http()));
        self.calls.borrow_mut().insert(id, call.clone());
        call
    }

    fn count_started(&self, request: &Request, method: &'static Method) {
        let client_version = request.head.get("client-api-version").map(|value| &value[..]);
        self.context.service.observe(&CallEvent::Started { method, client_version });
    }

    /// Counts a call that was refused before it was opened.
    pub(crate) fn count_rejected(&self, request: &Request, method: &'static Method, code: Code) {
        self.count_started(request, method);
        self.context.service.observe(&CallEvent::Ended { method, code, took: Duration::ZERO });
    }

    /// The deadline of a call that is not answered at once is watched.
    pub(crate) fn track_deadline(&self, call: &CallState) {
        let Some(deadline) = call.deadline.get() else { return };
        if call.deadline_listed.get() || !self.calls.borrow().contains_key(&call.id) {
            return;
        }
        call.deadline_listed.set(true);
        self.deadlines.borrow_mut().insert((deadline, call.id));
        if deadline < self.wakes_at.get() {
            self.timer.notify();
        }
    }

    /// When there is something to do for [`ConnectionState::expire`].
    pub(crate) fn next_deadline(&self) -> Option<MonoTime> {
        let first = self.deadlines.borrow().first().map(|(first, _)| *first);
        let again = self.park_blocked.get().then(|| self.io.now() + PARK_RETRY_INTERVAL);
        [first, self.reassembly.borrow().deadline(), again].into_iter().flatten().min()
    }

    /// Ends the calls whose deadline has passed, and the turns of those that do not use them.
    pub(crate) fn expire(&self, now: MonoTime) {
        let next = self.reassembly.borrow_mut().expire(now);
        self.resume_streams(next);
        if self.park_blocked.get() {
            // No more may come by which that would be found out.
            let calls = self.calls.borrow();
            let fits = calls.values().all(|call| self.park(&mut call.inbox.borrow_mut()));
            self.park_blocked.set(!fits);
        }
        loop {
            let due = self.deadlines.borrow().first().copied().filter(|(when, _)| *when <= now);
            let Some((_, id)) = due else { return };
            let call = self.call(id).expect("a listed deadline belongs to an open call");
            self.fail(&call, Code::DeadlineExceeded, &Status::deadline_exceeded());
        }
    }

    /// Ends a call from our side with an error, whatever it was doing.
    pub(crate) fn fail(&self, call: &CallState, gone: Code, status: &Status) {
        if self.remove(call, gone) {
            let mut http = self.http.borrow_mut();
            if http.all_sent(call.id) {
                let block = end_block(call, status);
                // A stream that closed meanwhile needs no status.
                let _ = http.send_block(call.id, block, true);
            } else {
                http.reset(call.id, ErrorCode::CANCEL);
            }
            drop(http);
            self.output.notify();
        }
    }

    /// Takes a call off the connection; false when it was off already. What its client sent is
    /// forgotten, whoever waits in it is woken and finds `gone`.
    pub(crate) fn remove(&self, call: &CallState, gone: Code) -> bool {
        {
            let mut calls = self.calls.borrow_mut();
            if calls.remove(&call.id).is_none() {
                return false;
            }
            hash::trim(&mut calls);
        }
        call.close_code.set(Some(gone));
        self.http_calls_open.set(self.http_calls_open.get() - usize::from(call.is_http()));
        if call.deadline_listed.replace(false)
            && let Some(deadline) = call.deadline.get()
        {
            self.deadlines.borrow_mut().remove(&(deadline, call.id));
        }
        self.head_bytes.set(self.head_bytes.get() - call.head_bytes);
        self.request_bytes.set(self.request_bytes.get() - call.request_bytes.take());
        let released = {
            let mut inbox = call.inbox.borrow_mut();
            let assembling = inbox.assembler.held_bytes() + inbox.body.capacity();
            self.assembling_bytes.set(self.assembling_bytes.get().saturating_sub(assembling));
            inbox.assembler = Assembler::default();
            inbox.body = Vec::new();
            inbox.messages.clear();
            inbox.release()
        };
        self.return_credit(call.id, released);
        self.finish_reassembly(call.id);
        call.wake_all();
        if let Some(tag) = call.tag.take() {
            self.context.service.call_closed(tag, gone);
        }
        if let Some(method) = call.request.method() {
            // How long a client takes to read a long answer says nothing of the server.
            let answered = call.response_started.get().filter(|_| method.mode == Mode::Unary);
            let took = answered.unwrap_or_else(|| self.io.now()).since(call.opened);
            self.context.service.observe(&CallEvent::Ended { method, code: gone, took });
        }
        true
    }

    /// The connection is over: every call goes, nothing more is written.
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

    /// Payload of a gRPC call came.
    pub(crate) fn feed(&self, call: &CallState, bytes: Bytes) {
        if !call.is_bidi() && call.inbox.borrow().dispatched {
            // Its request was whole. Nobody will ask for more.
            return self.return_credit(call.id, Released { bytes: bytes.len(), parked: 0 });
        }
        let size_max = self.context.message_bytes_max;
        let (released, is_done) = {
            let mut inbox = call.inbox.borrow_mut();
            let inbox = &mut *inbox;
            inbox.withheld_bytes += bytes.len();
            let before = inbox.assembler.held_bytes();
            let mut whole_bytes = 0;
            inbox.assembler.feed(bytes, size_max, |message| {
                whole_bytes += charged_bytes(&message);
                // Its reader may be busy: it waits for long then, and is charged for itself only.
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
            if !self.park(inbox) && !self.park_blocked.replace(true) {
                self.timer.notify();
            }
            // A stream that is served may wait for its client to read, and others would for it.
            (released, inbox.assembler.held_bytes() == 0 || inbox.dispatched)
        };
        if !is_done && self.must_wait(call.id) {
            self.http.borrow_mut().withhold_stream_credit(call.id, released.bytes);
        } else {
            self.return_credit(call.id, released);
        }
        if is_done {
            self.finish_reassembly(call.id);
        }
        if self.assembling_bytes.get() > ASSEMBLY_BYTES_PER_CONNECTION_MAX {
            let text = "grpc: incomplete messages of this connection exceed its memory budget";
            let status = Status::new(Code::ResourceExhausted, text);
            self.fail(call, Code::ResourceExhausted, &status);
        }
    }

    /// Body of a request that is not gRPC came; false when it is too long.
    pub(crate) fn feed_body(&self, call: &CallState, bytes: &Bytes) -> bool {
        let size = {
            let mut inbox = call.inbox.borrow_mut();
            let before = inbox.body.capacity();
            inbox.body.extend_from_slice(bytes);
            self.count_assembling(before, inbox.body.capacity());
            inbox.body.len()
        };
        self.return_credit(call.id, Released { bytes: bytes.len(), parked: 0 });
        size <= self.context.message_bytes_max
            && self.assembling_bytes.get() <= ASSEMBLY_BYTES_PER_CONNECTION_MAX
    }

    /// Takes the whole body of a request that is not gRPC. It is held until the call has gone.
    pub(crate) fn take_body(&self, call: &CallState) -> Bytes {
        let body = std::mem::take(&mut call.inbox.borrow_mut().body);
        self.count_assembling(body.capacity(), 0);
        call.request_bytes.set(call.request_bytes.get() + body.capacity());
        self.request_bytes.set(self.request_bytes.get() + body.capacity());
        Bytes::from(body)
    }

    /// Takes the next message, its compression undone.
    pub(crate) fn take_message(&self, call: &CallState) -> Option<Result<Bytes, Status>> {
        let (message, released) = {
            let mut inbox = call.inbox.borrow_mut();
            let message = inbox.messages.pop_front()?;
            (message, inbox.release())
        };
        self.return_credit(call.id, released);
        let packed = charged_bytes(&message);
        let encoding = call.request.encoding();
        let was_compressed = message.as_ref().is_ok_and(|message| message.compressed);
        let opened = message
            .and_then(|message| message.decompress(encoding, self.context.message_bytes_max));
        // A stream is done with a message once it was taken; another call keeps its request, as
        // large as it is unpacked.
        let kept = match &opened {
            Ok(message) if !call.is_bidi() => QUEUED_MESSAGE_BYTES + message.len(),
            _ => 0,
        };
        for charged in [&call.request_bytes, &self.request_bytes] {
            charged.set(charged.get() + kept - packed);
        }
        if let (Some(method), Ok(message)) = (call.request.method(), &opened) {
            let bytes = message.len();
            self.context.service.observe(&CallEvent::Received { method, bytes });
        }
        if was_compressed {
            // A thousand times what came, maybe: the next call must meet a budget that knows of it.
            // Or nothing, for as much work.
            let bytes = opened.as_ref().map_or(self.context.message_bytes_max, Bytes::len);
            self.decompressed_bytes.set(self.decompressed_bytes.get() + bytes.max(packed));
            self.update_charges();
        }
        Some(opened)
    }

    /// Whether so much was unpacked that others must have their turn. Whoever asks lets them.
    pub(crate) fn must_yield(&self) -> bool {
        let must = self.decompressed_bytes.get() >= DECOMPRESS_YIELD_BYTES;
        if must {
            self.decompressed_bytes.set(0);
        }
        must
    }

    /// Brings what the share is charged up to date.
    pub(crate) fn update_charges(&self) {
        let share = &self.context.share;
        let (connection, calls, output) = self.charged.get();
        if self.closed.get() {
            self.charged.set((0, 0, 0));
            share.recharge(Owner::Connections, connection, 0);
            share.recharge(Owner::Calls, calls, 0);
            return share.recharge(Owner::Output, output, 0);
        }
        let http = self.http.borrow();
        // One that is answered costs as much, until its client has taken the answer.
        let open = self.calls_open().max(http.streams_open());
        let now = (
            CONNECTION_BYTES + self.assembling_bytes.get() + http.unfinished_bytes(),
            open * CALL_BYTES + self.head_bytes.get() + self.request_bytes.get(),
            http.buffered_bytes() + self.writing_bytes.get(),
        );
        drop(http);
        self.charged.set(now);
        share.recharge(Owner::Connections, connection, now.0);
        share.recharge(Owner::Calls, calls, now.1);
        share.recharge(Owner::Output, output, now.2);
    }

    /// Whether memory is short, and the requests of this connection hold much of it. Its answers do
    /// not count: what comes next may be the windows that let them go.
    pub(crate) fn must_throttle_reads(&self) -> bool {
        let (connection, calls, _) = self.charged.get();
        connection + calls > CONNECTION_THROTTLE_BYTES
            && self.context.share.pressure() >= Pressure::ThrottleReads
    }

    /// Whether there is no memory left, and this connection holds much of it.
    fn is_over_budget(&self) -> bool {
        let (connection, calls, output) = self.charged.get();
        connection + calls + output > CONNECTION_THROTTLE_BYTES
            && self.context.share.pressure() >= Pressure::Exhausted
    }

    /// Whether this connection holds much although there is no memory left.
    pub(crate) fn rejects_all_calls(&self) -> bool {
        // What it let go of with its last bytes is not accounted yet.
        self.is_over_budget() && {
            self.update_charges();
            self.is_over_budget()
        }
    }

    /// Whether it has enough requests that are not gRPC: each has a whole answer made, however
    /// little of it the client reads.
    pub(crate) fn is_at_http_limit(&self) -> bool {
        self.http_calls_open.get() >= HTTP_CALLS_MAX
            || self.http.borrow().buffered_bytes() >= HTTP_RESPONSES_BYTES_MAX
    }

    /// Whether so much waits for the socket that the connection is not read: its client does not
    /// read either.
    pub(crate) fn has_output_backpressure(&self) -> bool {
        let low_memory = self.context.share.pressure() >= Pressure::ShrinkBuffers;
        let limit = if low_memory {
            OUTPUT_BACKPRESSURE_LOW_MEMORY_BYTES
        } else {
            OUTPUT_BACKPRESSURE_BYTES
        };
        self.http.borrow().waiting_bytes() >= limit
    }

    /// Whether the header lists of open calls leave no room for more.
    pub(crate) fn is_at_header_limit(&self) -> bool {
        self.head_bytes.get() > HEADS_PER_CONNECTION_BYTES_MAX
    }

    /// Whether a stream may queue more.
    pub(crate) fn has_capacity(&self, call: &CallState) -> bool {
        let low_memory = self.context.share.pressure() >= Pressure::ShrinkBuffers;
        let limit =
            if low_memory { STREAM_QUEUE_LOW_MEMORY_BYTES } else { call.queue_bytes_max.get() };
        self.http.borrow_mut().has_capacity(call.id, limit)
    }

    /// Whether a call whose message is incomplete waits for others with the rest of it.
    fn must_wait(&self, id: StreamId) -> bool {
        let mut queue = self.reassembly.borrow_mut();
        let waits = queue.must_wait(self.io.now(), id, self.assembling_bytes.get());
        if waits && queue.deadline().is_some_and(|due| due < self.wakes_at.get()) {
            self.timer.notify();
        }
        waits
    }

    /// The message of a call is whole, or the call has gone.
    fn finish_reassembly(&self, done: StreamId) {
        if self.reassembly.borrow().is_idle() {
            return;
        }
        let now = self.io.now();
        let next = self.reassembly.borrow_mut().finish(now, done, self.assembling_bytes.get());
        self.resume_streams(next);
    }

    fn resume_streams(&self, next: Vec<StreamId>) {
        if !next.is_empty() {
            let mut http = self.http.borrow_mut();
            next.into_iter().for_each(|id| http.consumed(id, 0));
            self.output.notify();
        }
    }

    /// What waits for its reader no longer keeps other streams from sending, if there is room.
    fn park(&self, inbox: &mut Inbox) -> bool {
        let (bytes, parked) = (inbox.withheld_bytes - inbox.parked_bytes, self.parked_bytes.get());
        let is_full = self.context.share.pressure() >= Pressure::ThrottleReads;
        let fits = !is_full && parked + bytes <= PARKED_BYTES_PER_CONNECTION_MAX;
        if bytes > 0 && fits {
            inbox.parked_bytes = inbox.withheld_bytes;
            self.parked_bytes.set(parked + bytes);
            self.http.borrow_mut().return_connection_credit(bytes);
        }
        bytes == 0 || fits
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
    /// How a call ends whose single request will never be whole.
    pub(crate) fn truncation_status(&self) -> Status {
        self.assembler.truncation_status()
    }

    /// Bytes the client may send again: all of them, unless a whole message waits for its reader.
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
            crate::grpc::Kind::Call { encoding, .. } => encoding,
            _ => Encoding::Identity,
        }
    }

    /// The RPC it calls.
    pub(crate) fn method(&self) -> Option<&'static Method> {
        match &self.kind {
            crate::grpc::Kind::Call { method, .. } => Some(method),
            _ => None,
        }
    }

    /// The content type of the answer, where it is not the plain one.
    pub(crate) fn content_type(&self) -> Option<&Bytes> {
        match &self.kind {
            crate::grpc::Kind::Call { content_type, .. } => content_type.as_ref(),
            _ => None,
        }
    }
}

/// What a message is charged that waits to be taken.
fn charged_bytes(message: &Result<Message, Status>) -> usize {
    QUEUED_MESSAGE_BYTES + message.as_ref().map_or(0, Message::size)
}

/// The block that ends a call: trailers, or headers and trailers in one.
pub(crate) fn end_block(call: &CallState, status: &Status) -> Bytes {
    if call.headers_sent.get() {
        respond::trailers(status)
    } else {
        respond::trailers_only(200, call.request.content_type(), status)
    }
}
