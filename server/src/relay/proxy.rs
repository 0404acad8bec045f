//! The connection's side of the relay: forwards calls to the home shard and delivers the responses.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use ringbolt_engine::Reason;
use ringbolt_engine::mvcc::Payload;
use ringbolt_engine::state::{Command, Draft, Limits, validate};
use ringbolt_io::local::{Promise, receipt};
use ringbolt_io::{Io, mailbox};
use ringbolt_proto::method::{Method, Mode};
use slab::Slab;

use super::{CallStart, ConnectionId, FORWARDED_FIELDS, RelayRequest, TOKEN_FIELDS, TimeSlice};
use crate::api::metrics::request_stages::warn_if_slow;
use crate::api::metrics::rpc::RpcMetrics;
use crate::api::services::predecode;
use crate::api::web::Handler;
use crate::budget::{BudgetShare, Charge, Owner};
use crate::codec::grpc::framing::prefix;
use crate::codec::grpc::{Code, Status};
use crate::codec::http::{Request, Response};
use crate::limits::{
    CHUNKED_SLICE_BYTES, COPIED_PAYLOAD_BYTES_MAX, RELAY_CALLS_MAX, RELAY_CREDIT_BYTES,
    RELAY_CREDIT_CHUNKS, RELAY_DRAFT_BYTES_MAX, RELAY_MAILBOX_MAX, RELAY_MESSAGES_IN_FLIGHT_MAX,
    RELAY_RECEIPT_DELAY, RELAY_REQUEST_BATCH_BYTES, STREAM_QUEUE_BYTES_MAX, TASK_BYTES,
};
use crate::rpc::error;
use crate::rpc::outbox::Outbox;
use crate::rpc::remote::{CallId, FirstRequest, ForwardedMetadata, NextRequests, RelayResponse};
use crate::rpc::{
    Call, CallEvent, DecodedRequest, Metadata, Requests, Responder, Service, StreamClosed,
    overload_status,
};
use crate::trace::Tracer;

/// Stands in for a keyspace on a shard other than its home shard.
pub struct Proxy {
    io: Io,
    out: Rc<Outbox<RelayRequest>>,
    calls: RefCell<Slab<Entry>>,
    /// The metadata last sent to the home shard.
    metadata: RefCell<ForwardedMetadata>,
    limits: Limits,
    rpcs: RpcMetrics,
    share: Rc<BudgetShare>,
    slow: Duration,
    /// The home shard has closed the channel.
    home_closed: Cell<bool>,
}

/// A forwarded call that the home shard has not ended yet.
enum Entry {
    /// A call that awaits a single response. It needs no task. The charge covers its draft: the log
    /// entry that this shard has encoded for the home shard.
    Unary { responder: Responder, _draft: Option<Charge> },
    /// A streaming call, or a unary call with a chunked response. A `pump` task drives it.
    Stream(Rc<ProxyStream>),
    /// An HTTP request that is not gRPC.
    Http(Promise<Response>),
}

/// The flow-control state of a forwarded stream, in both directions.
struct ProxyStream {
    responder: RefCell<Option<Responder>>,
    /// The parts of a large response, which still refer to the store's values, and which `pump` has
    /// yet to copy to the client (RY7). `None` for a bidirectional stream, whose events are
    /// forwarded at once to keep pace with the writes.
    parts: Option<RefCell<VecDeque<Part>>>,
    /// The memory charge for `parts`, at their full size.
    parts_charge: RefCell<Charge>,
    /// The home shard has ended the call with success. That status is sent after the remaining
    /// `parts`.
    is_complete: Cell<bool>,
    /// Response bytes and chunks passed on for which no credit was returned yet (RY3).
    credit_owed: Cell<(usize, usize)>,
    /// The sizes of the forwarded messages and batches that the handler has not consumed yet.
    in_flight: RefCell<VecDeque<usize>>,
    in_flight_bytes: Cell<usize>,
    /// The budget to which the messages in flight and the `pump` task are charged.
    share: Rc<BudgetShare>,
    pump: RefCell<Option<Waker>>,
}

/// A [`RelayResponse::Part`] that waits until the client's stream has capacity.
struct Part {
    total: Option<usize>,
    payload: Payload,
}

impl Drop for ProxyStream {
    fn drop(&mut self) {
        self.share.recharge(Owner::Calls, TASK_BYTES + self.in_flight_bytes.get(), 0);
    }
}

impl Proxy {
    /// Connects to a keyspace's home shard through `to_home`, and spawns the task that receives
    /// responses. Unary calls that take longer than `slow` are logged. `limits` must be the
    /// keyspace's.
    #[must_use]
    pub fn open(
        io: &Io,
        to_home: mailbox::Sender<RelayRequest>,
        rpcs: RpcMetrics,
        share: Rc<BudgetShare>,
        slow: Duration,
        limits: Limits,
    ) -> Rc<Proxy> {
        let (sender, inbox) = mailbox::mailbox(io, RELAY_MAILBOX_MAX);
        let out = Outbox::new(io, to_home);
        out.push(RelayRequest::Connect(sender));
        let proxy = Rc::new(Proxy {
            io: io.clone(),
            out,
            calls: RefCell::default(),
            metadata: RefCell::default(),
            limits,
            rpcs,
            share,
            slow,
            home_closed: Cell::new(false),
        });
        io.spawn("relay proxy", receive_responses(proxy.clone(), inbox));
        proxy
    }

    /// The service that forwards the calls of one connection.
    #[must_use]
    pub fn service(
        self: &Rc<Self>,
        connection: ConnectionId,
        tracer: Option<Arc<Tracer>>,
    ) -> Rc<ProxyService> {
        Rc::new(ProxyService { proxy: self.clone(), connection, tracer })
    }

    /// Forwards a non-gRPC request. The future yields `None` if the channel is full or closed.
    fn forward_http(&self, request: Request) -> impl Future<Output = Option<Response>> + use<> {
        let (promise, response) = receipt();
        if self.has_capacity(Mode::Unary) {
            let call = self.insert(Entry::Http(promise));
            self.out.push(RelayRequest::Http(call, Box::new(request)));
        }
        response
    }

    /// Tells the home shard that a connection has closed.
    pub fn closed(&self, connection: ConnectionId) {
        self.out.push(RelayRequest::Closed(connection));
    }

    /// Whether the home shard has yet to begin its response to a unary call.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.calls.borrow().iter().any(|(_, entry)| matches!(entry, Entry::Unary { .. }))
    }

    /// Sends the final counts and closes the channel. The home shard then cancels the remaining
    /// calls.
    pub fn close(&self) {
        self.send_counts();
        self.out.close();
    }

    fn send_counts(&self) {
        self.out.push(RelayRequest::Counts(Box::new(self.rpcs.take()), self.share.usage()));
    }

    /// Streams can stay open indefinitely, so they are admitted only while the table is less than
    /// half full.
    fn has_capacity(&self, mode: Mode) -> bool {
        let limit = if mode == Mode::Unary { RELAY_CALLS_MAX } else { RELAY_CALLS_MAX / 2 };
        !self.home_closed.get() && self.calls.borrow().len() < limit
    }

    /// Takes the single request of a call, and decodes it if that spares the home shard.
    fn first_request(&self, method: &Method, requests: &mut Requests) -> FirstRequest {
        let request = if method.mode == Mode::Bidi { None } else { requests.try_next() };
        let Some(request) = request else { return FirstRequest::None };
        let Ok(bytes) = &request else { return FirstRequest::Encoded(request) };
        match predecode(method, bytes, &self.limits) {
            Some(DecodedRequest::Write(command))
                if self.is_worth_a_draft(&command, bytes.len()) =>
            {
                let draft = Draft::new(&command);
                FirstRequest::Drafted(command, draft)
            }
            Some(decoded) => FirstRequest::Decoded(decoded),
            None => FirstRequest::Encoded(request),
        }
    }

    /// Whether this shard should encode the log entry of `command` (a *draft*) for the home shard.
    /// A draft is a second copy of the request, so it needs spare memory. It is of no use for a
    /// read, nor for a call with a token, because it has no space for the user's name.
    fn is_worth_a_draft(&self, command: &Command, size: usize) -> bool {
        let has_token = self.metadata.borrow().iter().any(|(name, _)| TOKEN_FIELDS.contains(name));
        let has_room = size <= RELAY_DRAFT_BYTES_MAX && self.share.fill().allows_relay_copies();
        has_room && !is_read(command) && !has_token
    }

    /// Sends the metadata of the next call, unless it equals that of the previous one.
    fn send_metadata(&self, metadata: &Metadata) {
        let mut sent = self.metadata.borrow_mut();
        let fields = FORWARDED_FIELDS.map(|name| Some((name, metadata.get(name)?)));
        let fields = fields.into_iter().flatten();
        if !fields.clone().eq(sent.iter().map(|(name, value)| (*name, &value[..]))) {
            // Copied, because a slice would keep a whole read buffer alive.
            *sent = fields.map(|(name, value)| (name, Bytes::copy_from_slice(value))).collect();
            self.out.push(RelayRequest::Metadata(sent.clone()));
        }
    }

    fn insert(&self, entry: Entry) -> CallId {
        let call = self.calls.borrow_mut().insert(entry);
        CallId::try_from(call).expect("RELAY_CALLS_MAX fits in a call id")
    }

    fn remove(&self, call: CallId) -> Option<Entry> {
        self.calls.borrow_mut().try_remove(usize::try_from(call).ok()?)
    }

    fn annotate(&self, call: CallId, action: impl FnOnce(&Responder)) {
        let index = usize::try_from(call).expect("a call id fits in usize");
        if let Some(Entry::Unary { responder, .. }) = self.calls.borrow().get(index) {
            action(responder);
        }
    }

    fn on_response(self: &Rc<Self>, message: RelayResponse) {
        match message {
            RelayResponse::Unary(call, response) => match self.remove(call) {
                Some(Entry::Unary { responder, .. }) => {
                    responder.refuse_late_read(response.as_ref().map_or(0, Bytes::len));
                    responder.unary(response);
                }
                Some(Entry::Stream(stream)) => stream.end(|responder| responder.unary(response)),
                _ => {}
            },
            RelayResponse::Marks(call, marks) => self.annotate(call, |it| it.mark(marks)),
            RelayResponse::User(call, user) => self.annotate(call, |it| it.set_user(&user)),
            RelayResponse::Decoded(call, response, marks) => {
                self.annotate(call, |it| it.mark(marks));
                self.on_response(RelayResponse::Unary(call, Ok(response.encode())));
            }
            RelayResponse::Chunk { call, total, bytes } => match self.stream(call) {
                Some(stream) if stream.has_parts() => {
                    stream.receive_part(total, Vec::from(bytes).into())
                }
                Some(stream) => stream.forward(bytes.len(), |it| it.send_chunk(total, bytes)),
                None => {}
            },
            RelayResponse::Part { call, total, part } => {
                if let Some(stream) = self.stream(call) {
                    stream.receive_part(total, part);
                }
            }
            RelayResponse::Events { call, head, batch, events } => {
                if let Some(stream) = self.stream(call) {
                    let size = head.len() + batch.size_of(events.clone());
                    stream.forward(size, |responder| responder.send_events(&head, &batch, events));
                }
            }
            RelayResponse::Bundle(call, bundle) => {
                if let Some(stream) = self.stream(call) {
                    stream.forward(bundle.size(), |responder| responder.send_bundle_now(bundle));
                }
            }
            RelayResponse::FanOutFull(call, connection) => {
                let will_report = |it: Rc<ProxyStream>| {
                    it.responder.borrow().as_ref().is_some_and(Responder::report_next_write)
                };
                if !self.stream(call).is_some_and(will_report) {
                    self.out.push(RelayRequest::FanOutWritten(connection));
                }
            }
            RelayResponse::End(call, status) => self.end(call, status),
            RelayResponse::Consumed(call) => {
                if let Some(stream) = self.stream(call) {
                    let size = stream.in_flight.borrow_mut().pop_front().unwrap_or(0);
                    stream.set_in_flight_bytes(stream.in_flight_bytes.get() - size);
                    stream.wake();
                }
            }
            RelayResponse::Http(call, response) => {
                if let Some(Entry::Http(promise)) = self.remove(call) {
                    promise.fulfil(*response);
                }
            }
            RelayResponse::Receipt(bytes) => self.return_receipt(bytes),
            RelayResponse::CollectCounts => self.send_counts(),
        }
    }

    /// Tells the home shard that `bytes` of responses have arrived. Until it learns that, they are
    /// charged on both shards, so under memory pressure the receipt is sent at once.
    fn return_receipt(&self, bytes: usize) {
        let receipt = RelayRequest::Receipt(bytes);
        match self.share.fill().allows_relay_copies() {
            true => self.out.push_lazily(&self.io, receipt, RELAY_RECEIPT_DELAY),
            false => self.out.push(receipt),
        }
    }

    /// Ends a call. If parts of a successful response still wait, its `pump` task ends it after
    /// them, and the call's id stays in use until then.
    fn end(&self, call: CallId, status: Status) {
        let index = usize::try_from(call).expect("a call id fits in usize");
        if let Some(Entry::Stream(stream)) = self.calls.borrow().get(index)
            && status.code == Code::Ok
            && stream.has_parts()
        {
            return stream.is_complete.set(true);
        }
        match self.remove(call) {
            Some(Entry::Unary { responder, .. }) => responder.finish(status),
            Some(Entry::Stream(stream)) => stream.end(|responder| responder.finish(status)),
            _ => {}
        }
    }

    /// Returns the stream state of a call. A unary call is converted to a stream when the first
    /// chunk of its response arrives.
    fn stream(self: &Rc<Self>, call: CallId) -> Option<Rc<ProxyStream>> {
        let mut calls = self.calls.borrow_mut();
        let entry = calls.get_mut(usize::try_from(call).ok()?)?;
        if let Entry::Stream(stream) = entry {
            return Some(stream.clone());
        }
        let stream = Rc::new(ProxyStream::new(&self.share, Mode::Unary));
        match std::mem::replace(entry, Entry::Stream(stream.clone())) {
            Entry::Unary { responder, .. } => *stream.responder.borrow_mut() = Some(responder),
            other => {
                *entry = other;
                return None;
            }
        }
        drop(calls);
        self.io.spawn("relay stream", pump(self.clone(), call, stream.clone(), None));
        Some(stream)
    }
}

fn is_read(command: &Command) -> bool {
    matches!(command, Command::Txn(txn) if validate::is_read_only(txn))
}

/// Delivers responses until the home shard closes the channel, then fails the remaining calls.
async fn receive_responses(proxy: Rc<Proxy>, inbox: mailbox::Receiver<RelayResponse>) {
    let mut batch = Vec::new();
    while inbox.receive_all(&mut batch).await {
        let mut slice = TimeSlice::new(&proxy.io);
        for response in batch.drain(..) {
            proxy.on_response(response);
            slice.yield_if_expired().await;
        }
    }
    proxy.home_closed.set(true);
    let remaining: Vec<Entry> = proxy.calls.borrow_mut().drain().collect();
    for entry in remaining {
        match entry {
            Entry::Unary { responder, .. } => responder.finish(error::status_of(Reason::Stopped)),
            Entry::Stream(stream) => {
                stream.end(|responder| responder.finish(error::status_of(Reason::Stopped)))
            }
            Entry::Http(promise) => drop(promise),
        }
    }
}

impl ProxyStream {
    fn new(share: &Rc<BudgetShare>, mode: Mode) -> ProxyStream {
        share.recharge(Owner::Calls, 0, TASK_BYTES);
        ProxyStream {
            share: share.clone(),
            responder: RefCell::default(),
            parts: (mode != Mode::Bidi).then(RefCell::default),
            parts_charge: RefCell::new(Charge::new(share, Owner::Output, 0)),
            is_complete: Cell::new(false),
            credit_owed: Cell::default(),
            in_flight: RefCell::default(),
            in_flight_bytes: Cell::default(),
            pump: RefCell::default(),
        }
    }

    fn wake(&self) {
        let pump = self.pump.borrow_mut().take();
        if let Some(pump) = pump {
            pump.wake();
        }
    }

    /// Passes on a chunk of `size` bytes with `send`.
    fn forward(&self, size: usize, send: impl FnOnce(&Responder) -> Result<(), StreamClosed>) {
        let (owed, chunks) = self.credit_owed.get();
        self.credit_owed.set((owed + size, chunks + 1));
        if let Some(responder) = &*self.responder.borrow() {
            responder.refuse_late_read(size);
            // If the call has closed, `pump` reports that to the home shard.
            let _ = send(responder);
        }
        if self.is_credit_due() {
            self.wake();
        }
    }

    fn receive_part(&self, total: Option<usize>, payload: Payload) {
        if self.responder.borrow().as_ref().is_none_or(Responder::is_closed) {
            return;
        }
        let Some(parts) = &self.parts else {
            return self.forward(payload.size(), |responder| responder.send_part(total, payload));
        };
        self.charge_parts(|bytes| bytes + payload.size());
        parts.borrow_mut().push_back(Part { total, payload });
        self.wake();
    }

    fn has_parts(&self) -> bool {
        self.parts.as_ref().is_some_and(|parts| !parts.borrow().is_empty())
    }

    fn next_part(&self) -> Option<Part> {
        let part = self.parts.as_ref()?.borrow_mut().pop_front()?;
        self.charge_parts(|bytes| bytes - part.payload.size());
        Some(part)
    }

    fn charge_parts(&self, change: impl FnOnce(usize) -> usize) {
        let bytes = change(self.parts_charge.borrow().bytes());
        self.parts_charge.borrow_mut().set(bytes);
        self.responder.borrow().iter().for_each(|responder| responder.set_relayed_bytes(bytes));
    }

    /// Passes on the parts for one socket write, or under memory pressure a single one.
    fn forward_slice(&self) {
        let mut bytes = 0;
        while let Some(Part { total, payload }) = self.next_part() {
            bytes += payload.size();
            self.forward(payload.size(), |responder| responder.send_part(total, payload));
            if bytes >= CHUNKED_SLICE_BYTES || self.share.fill().must_shrink_buffers() {
                return;
            }
        }
    }

    /// Whether enough credit is owed to return it. Returning it for each small chunk would double
    /// the messages between the shards.
    fn is_credit_due(&self) -> bool {
        let (bytes, chunks) = self.credit_owed.get();
        bytes >= RELAY_CREDIT_BYTES || chunks >= RELAY_CREDIT_CHUNKS
    }

    fn end(&self, finish: impl FnOnce(Responder)) {
        let responder = self.responder.borrow_mut().take();
        if let Some(responder) = responder {
            finish(responder);
        }
        self.wake();
    }

    fn set_in_flight_bytes(&self, bytes: usize) {
        self.share.recharge(Owner::Calls, self.in_flight_bytes.replace(bytes), bytes);
    }

    fn has_credit(&self) -> bool {
        let count = self.in_flight.borrow().len();
        count == 0
            || (count < RELAY_MESSAGES_IN_FLIGHT_MAX
                && self.in_flight_bytes.get() < STREAM_QUEUE_BYTES_MAX)
    }
}

/// Forwards a stream's request messages, cancellation and credit to the home shard, and its waiting
/// parts to the client, until the call ends.
async fn pump(
    proxy: Rc<Proxy>,
    call: CallId,
    stream: Rc<ProxyStream>,
    mut requests: Option<Requests>,
) {
    let mut may_send_parts = |context: &mut Context<'_>| {
        let responder = stream.responder.borrow();
        let is_sent = stream.is_complete.get() && !stream.has_parts();
        let Some(responder) = responder.as_ref().filter(|_| !is_sent) else {
            return Poll::Ready(false);
        };
        if responder.poll_closed(context).is_ready() {
            let code = responder.close_code().expect("a closed call has a close code");
            proxy.out.push(RelayRequest::Cancel(call, code));
            return Poll::Ready(false);
        }
        forward_messages(&proxy, call, &stream, &mut requests, context);
        let has_work = stream.has_parts() || stream.is_credit_due();
        if has_work && responder.poll_ready(context).is_ready() {
            if stream.has_parts() {
                return Poll::Ready(true);
            }
            let (bytes, chunks) = stream.credit_owed.take();
            proxy.out.push(RelayRequest::Credit(call, bytes, chunks));
        }
        *stream.pump.borrow_mut() = Some(context.waker().clone());
        Poll::Pending
    };
    let mut has_begun = false;
    while std::future::poll_fn(&mut may_send_parts).await {
        if std::mem::replace(&mut has_begun, true) {
            proxy.io.yield_background().await;
        }
        stream.forward_slice();
    }
    while stream.next_part().is_some() {}
    if stream.is_complete.get() {
        proxy.end(call, Status::OK);
    }
}

/// Forwards the request messages that have arrived, as far as the stream has credit. Small messages
/// that would wait behind another go in batches, so that thousands take only a few round trips.
fn forward_messages(
    proxy: &Proxy,
    call: CallId,
    stream: &ProxyStream,
    requests: &mut Option<Requests>,
    context: &mut Context<'_>,
) {
    let send = |next: NextRequests| {
        stream.in_flight.borrow_mut().push_back(next.size());
        stream.set_in_flight_bytes(stream.in_flight_bytes.get() + next.size());
        proxy.out.push(RelayRequest::Next(call, next));
    };
    let send_batch = |batch: &mut Vec<u8>| {
        if !batch.is_empty() {
            // The copy has no spare capacity, for which the stream would not be charged.
            send(NextRequests::Batch(Bytes::copy_from_slice(batch)));
            batch.clear();
        }
    };
    let mut batch = Vec::new();
    while let Some(source) = requests
        && stream.has_credit()
        && let Poll::Ready(next) = source.poll_next(context)
    {
        // A message queued behind another may wait long, so copy it. Otherwise it would keep the
        // whole read buffer alive while being charged only for its own size.
        let waits = !stream.in_flight.borrow().is_empty();
        if let Some(Ok(message)) = &next
            && waits
            && message.len() <= COPIED_PAYLOAD_BYTES_MAX
            && proxy.share.fill().allows_relay_batches()
        {
            batch.extend_from_slice(&prefix(message.len()));
            batch.extend_from_slice(message);
            if batch.len() >= RELAY_REQUEST_BATCH_BYTES {
                send_batch(&mut batch);
            }
            continue;
        }
        send_batch(&mut batch);
        if !matches!(next, Some(Ok(_))) {
            *requests = None;
        }
        match next {
            Some(Ok(message)) if waits => {
                send(NextRequests::One(Ok(Bytes::copy_from_slice(&message))));
            }
            Some(message) => send(NextRequests::One(message)),
            None => proxy.out.push(RelayRequest::HalfClose(call)),
        }
    }
    send_batch(&mut batch);
}

impl Handler for Proxy {
    async fn handle(&self, request: &Request) -> Response {
        let response = self.forward_http(request.clone()).await;
        response.unwrap_or_else(|| Response::plain(503, "Service Unavailable\n"))
    }
}

/// The [`Service`] of a connection that does not live on its keyspace's home shard.
pub struct ProxyService {
    proxy: Rc<Proxy>,
    connection: ConnectionId,
    tracer: Option<Arc<Tracer>>,
}

impl Service for ProxyService {
    fn call(self: Rc<Self>, call: Call) {
        let proxy = &self.proxy;
        let Call { method, metadata, deadline, mut requests, responder, .. } = call;
        if !proxy.has_capacity(method.mode) {
            let home_closed = proxy.home_closed.get();
            let status = if home_closed {
                error::status_of(Reason::Stopped)
            } else {
                overload_status(Reason::TooManyRequests, method)
            };
            return responder.finish(status);
        }
        proxy.send_metadata(&metadata);
        let request = proxy.first_request(method, &mut requests);
        if matches!(&request, FirstRequest::Decoded(DecodedRequest::Write(it)) if is_read(it)) {
            responder.count_as_read();
        }
        let charge = match &request {
            FirstRequest::Drafted(_, draft) => {
                Some(Charge::new(&proxy.share, Owner::Calls, draft.size()))
            }
            _ => None,
        };
        let connection = self.connection;
        let start = |call| CallStart { call, connection, method, deadline, request };
        if method.mode == Mode::Unary {
            let entry = proxy.calls.borrow().vacant_key();
            responder.set_tag(CallId::try_from(entry).expect("RELAY_CALLS_MAX fits in a call id"));
            let call = proxy.insert(Entry::Unary { responder, _draft: charge });
            return proxy.out.push(RelayRequest::Call(start(call)));
        }
        let stream = Rc::new(ProxyStream::new(&proxy.share, method.mode));
        *stream.responder.borrow_mut() = Some(responder);
        let call = proxy.insert(Entry::Stream(stream.clone()));
        proxy.out.push(RelayRequest::Call(start(call)));
        let requests = (method.mode == Mode::Bidi).then_some(requests);
        proxy.io.spawn("relay stream", pump(proxy.clone(), call, stream, requests));
    }

    fn call_closed(&self, call: u32, code: Code) {
        // A call that the home shard has ended is no longer in the table.
        let index = usize::try_from(call).expect("a call id fits in usize");
        let waits = matches!(self.proxy.calls.borrow().get(index), Some(Entry::Unary { .. }));
        if waits {
            self.proxy.out.push(RelayRequest::Cancel(call, code));
        }
    }

    fn fan_out_written(&self) {
        self.proxy.out.push(RelayRequest::FanOutWritten(self.connection));
    }

    fn observe(&self, event: &CallEvent<'_>) {
        self.proxy.rpcs.observe(event);
        warn_if_slow(event, self.proxy.slow);
    }

    fn tracer(&self) -> Option<Arc<Tracer>> {
        self.tracer.clone()
    }
}
