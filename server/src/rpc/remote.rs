//! Calls whose connection lives on another shard, as their handlers on the home shard see them.
//!
//! A handler cannot touch such a connection, so a [`RemoteCall`] queues the requests for it and
//! turns its responses into messages to the other shard. The relay opens these calls and delivers
//! their requests. Its invariants RY1 to RY8 are stated in `relay/mod.rs`.
//!
//! The types are defined here, and not in the relay, so that [`super::Responder`] reaches them
//! without dynamic dispatch. A call that is made in process has no connection either, so its
//! handler sees a [`RemoteCall`] too.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use ringbolt_engine::mvcc::Payload;
use ringbolt_engine::state::{Command, Draft};
use ringbolt_engine::watch::Batch;
use ringbolt_proto::method::Mode;

use super::in_process::Exchange;
use super::outbox::Outbox;
use super::state::{FanOut, Waiters};
use super::timing::Marks;
use super::{Bundle, ClientInfo, DecodedRequest, DecodedResponse};
use crate::budget::{BudgetShare, Charge, Owner};
use crate::codec::grpc::framing::split_first;
use crate::codec::grpc::{Code, Status};
use crate::codec::http::Response;
use crate::codec::http2::StreamClosed;
use crate::limits::{
    COPIED_PAYLOAD_BYTES_MAX, RELAY_CALLS_REUSED_MAX, RELAY_CHUNKS_MAX, RELAY_QUEUE_BYTES,
    RELAY_RECEIPT_BYTES, STREAM_QUEUE_BYTES_MAX, STREAM_QUEUE_LOW_MEMORY_BYTES,
};

/// Identifies a call within a relay channel. The id is reused after the call has ended (RY4).
pub type CallId = u32;

/// Identifies a connection within a channel. Ids are never reused.
pub type ConnectionId = u64;

/// What the home shard knows of a connection on another shard.
pub(crate) struct RemoteConnection {
    pub id: ConnectionId,
    pub client: Rc<ClientInfo>,
    pub fan_out: FanOut,
}

/// The names and values of the metadata fields that the proxy forwards to the home shard.
pub type ForwardedMetadata = Vec<(&'static str, Bytes)>;

/// The request with which a call starts.
#[derive(Default)]
pub enum FirstRequest {
    /// The call is a bidirectional stream, or its request has been taken.
    #[default]
    None,
    /// The single request, or the reason why it could not be read.
    Encoded(Result<Bytes, Status>),
    /// The single request, which is valid.
    Decoded(DecodedRequest),
    /// A valid write, with the log entry that the connection's shard has already encoded for it.
    Drafted(Command, Draft),
    /// What remains of `Drafted` when the command has been taken.
    Draft(Draft),
}

/// What a bidirectional stream receives next. Either kind takes one unit of the stream's credit.
pub enum NextRequests {
    /// One message, or the reason why it could not be read.
    One(Result<Bytes, Status>),
    /// At least one small message, each with its gRPC prefix.
    Batch(Bytes),
}

impl NextRequests {
    /// The size in bytes.
    pub fn size(&self) -> usize {
        match self {
            NextRequests::One(Ok(bytes)) | NextRequests::Batch(bytes) => bytes.len(),
            NextRequests::One(Err(_)) => 0,
        }
    }
}

/// A message from the home shard to the shard of the connection.
pub enum RelayResponse {
    /// The response to a unary call. It ends the call.
    Unary(CallId, Result<Bytes, Status>),
    /// Like `Marks` and then `Unary`, with a message that is yet to be encoded.
    Decoded(CallId, DecodedResponse, Marks),
    /// The timestamps that split a unary call's latency into stages. Its response follows.
    Marks(CallId, Marks),
    /// The user who made a unary call.
    User(CallId, Arc<str>),
    /// A part of a streamed or chunked response.
    Chunk {
        /// The call that is responding.
        call: CallId,
        /// The size of the whole message if this is its first chunk.
        total: Option<usize>,
        /// The payload, without the gRPC prefix.
        bytes: Bytes,
    },
    /// Like `Chunk`, for a large response.
    Part {
        /// The call that is responding.
        call: CallId,
        /// The size of the whole message if this is its first part.
        total: Option<usize>,
        /// The payload. Its large values are still references into the store.
        part: Payload,
    },
    /// A watch response. Values that are stored as patches (differences from another value) may
    /// still have to be built.
    Events {
        /// The call that is responding.
        call: CallId,
        /// The encoded fields before the events.
        head: Vec<u8>,
        /// The batch that holds the events.
        batch: Batch,
        /// The indexes of the response's events in `batch`.
        events: Range<usize>,
    },
    /// Whole messages of a stream. They take the credit of one chunk.
    Bundle(CallId, Bundle),
    /// This call's last response has used up what a wide watch fan-out may queue for the
    /// connection's next socket write. The proxy answers when that write begins.
    FanOutFull(CallId, ConnectionId),
    /// The final status of a call that does not end with `Unary`.
    End(CallId, Status),
    /// The handler has consumed all of the oldest [`NextRequests`], so the proxy may forward more.
    Consumed(CallId),
    /// The response to a request that is not gRPC.
    Http(CallId, Box<Response>),
    /// Sent after responses of this many bytes. The proxy sends it back when it has taken them,
    /// which ends their charge on the home shard (RY8).
    Receipt(usize),
    /// Asks the proxy for its call metrics and memory usage.
    CollectCounts,
}

/// The open calls of one relay channel, and the outbox for their responses.
pub(crate) struct RemoteCalls {
    /// Set while the proxy on the other shard is connected.
    out: RefCell<Option<Rc<Outbox<RelayResponse>>>>,
    /// Indexed by `CallId`. A unary call that has ended may stay, so that the next call with its id
    /// needs no allocation.
    calls: RefCell<Vec<Option<Rc<RemoteCall>>>>,
    /// Open calls that are not bidirectional streams.
    responses_pending: Cell<usize>,
    /// Under memory pressure, response streams get less credit.
    share: Rc<BudgetShare>,
    /// The size of the responses since the last `Receipt`, which are not charged yet.
    uncharged_bytes: Cell<usize>,
    /// The charge for the responses whose `Receipt` the proxy has not returned.
    mailbox_charge: RefCell<Charge>,
}

impl RemoteCalls {
    /// A table without calls.
    pub fn new(share: Rc<BudgetShare>) -> RemoteCalls {
        let (out, calls, responses_pending, uncharged_bytes) = Default::default();
        let mailbox_charge = RefCell::new(Charge::new(&share, Owner::Output, 0));
        RemoteCalls { out, calls, responses_pending, share, uncharged_bytes, mailbox_charge }
    }

    /// Sets the outbox that leads to the proxy.
    pub fn connect(&self, out: Rc<Outbox<RelayResponse>>) {
        *self.out.borrow_mut() = Some(out);
    }

    /// True between `connect` and `close`.
    pub fn is_connected(&self) -> bool {
        self.out.borrow().is_some()
    }

    /// Whether a unary or server-streaming call is still open.
    pub fn has_pending_responses(&self) -> bool {
        self.responses_pending.get() > 0
    }

    /// Registers a call under the id that the proxy chose.
    pub fn open(self: &Rc<Self>, id: CallId, mode: Mode, request: FirstRequest) -> Rc<RemoteCall> {
        let index = usize::try_from(id).expect("a call id fits in usize");
        let mut calls = self.calls.borrow_mut();
        if calls.len() <= index {
            calls.resize(index + 1, None);
        }
        let slot = &mut calls[index];
        assert!(slot.as_ref().is_none_or(|call| call.is_finished()), "call id {id} is in use");
        let fresh = RemoteCall::new(id, Origin::Relay(self.clone()), mode, request);
        match slot.as_mut().and_then(Rc::get_mut) {
            Some(ended) => *ended = fresh,
            None => *slot = Some(Rc::new(fresh)),
        }
        let call = slot.clone().expect("the slot was just filled");
        self.responses_pending.set(self.responses_pending.get() + usize::from(!call.is_bidi()));
        call
    }

    /// The call with this id, or `None` if its handler has already ended it.
    pub fn get(&self, id: CallId) -> Option<Rc<RemoteCall>> {
        let call = self.calls.borrow().get(usize::try_from(id).ok()?)?.clone();
        call.filter(|call| !call.is_finished())
    }

    /// Queues a message for the proxy. The message is dropped if the proxy is not connected.
    pub fn send(&self, response: RelayResponse) {
        if let Some(out) = &*self.out.borrow() {
            out.push(response);
        }
    }

    /// Adds `message` to the last response in the outbox, if that is a bundle of `call` with room.
    /// Returns by how much the bundle has grown.
    fn add_to_last_bundle(&self, call: CallId, message: &[u8]) -> Option<usize> {
        self.out.borrow().as_ref()?.change_last(|last| match last {
            RelayResponse::Bundle(id, bundle) if *id == call && bundle.has_capacity() => {
                Some(bundle.add_encoded(message))
            }
            _ => None,
        })
    }

    /// Charges `bytes` of responses until the proxy has taken them (RY8).
    #[inline]
    fn charge_in_mailbox(&self, bytes: usize) {
        self.uncharged_bytes.update(|before| before + bytes);
        if self.uncharged_bytes.get() >= RELAY_RECEIPT_BYTES && self.is_connected() {
            let (mut charge, bytes) =
                (self.mailbox_charge.borrow_mut(), self.uncharged_bytes.take());
            let total = charge.bytes() + bytes;
            charge.set(total);
            self.send(RelayResponse::Receipt(bytes));
        }
    }

    /// Ends the charge of a `Receipt` that the proxy has returned.
    pub fn on_receipt(&self, bytes: usize) {
        let mut charge = self.mailbox_charge.borrow_mut();
        let left = charge.bytes() - bytes;
        charge.set(left);
    }

    /// Cancels all open calls and closes the outbox.
    pub fn close(&self) {
        // Each call refers to this table, so none may stay in it.
        for call in self.calls.take().into_iter().flatten().filter(|call| !call.is_finished()) {
            call.cancel(Code::Canceled);
        }
        self.mailbox_charge.borrow_mut().set(0);
        let out = self.out.borrow_mut().take();
        if let Some(out) = out {
            out.close();
        }
    }
}

/// Where a call came from, and so where its responses go.
enum Origin {
    Relay(Rc<RemoteCalls>),
    InProcess(Rc<Exchange>),
}

/// The state behind the `Requests` and `Responder` of a call that was relayed from another shard or
/// made in process.
pub(crate) struct RemoteCall {
    id: CallId,
    origin: Origin,
    mode: Mode,
    /// The call is unary, and its user has not been reported.
    lacks_user: Cell<bool>,
    first: RefCell<FirstRequest>,
    inbox: RefCell<VecDeque<NextRequests>>,
    /// The client has sent its last message.
    ended: Cell<bool>,
    close_code: Cell<Option<Code>>,
    /// The final response or status was sent to the proxy.
    finished: Cell<bool>,
    /// Response bytes and chunks for which the proxy has not yet returned credit (RY3).
    in_flight: Cell<(usize, usize)>,
    /// The limit of the bytes in flight while there is no memory pressure.
    pub queue_bytes_max: Cell<usize>,
    /// Set for a relayed bidirectional stream.
    pub connection: OnceCell<Rc<RemoteConnection>>,
    /// Whether the payload counts in that connection's `fan_out`.
    pub is_in_fan_out: Cell<bool>,
    pub waiters: RefCell<Waiters>,
    /// The handler's timestamps for the latency stages, until they are sent with the response.
    pub marks: Cell<Marks>,
}

impl RemoteCall {
    fn new(id: CallId, origin: Origin, mode: Mode, request: FirstRequest) -> RemoteCall {
        RemoteCall {
            id,
            origin,
            mode,
            lacks_user: Cell::new(mode == Mode::Unary),
            first: RefCell::new(request),
            inbox: RefCell::default(),
            ended: Cell::new(mode != Mode::Bidi),
            close_code: Cell::new(None),
            finished: Cell::new(false),
            in_flight: Cell::new((0, 0)),
            queue_bytes_max: Cell::new(STREAM_QUEUE_BYTES_MAX),
            connection: OnceCell::new(),
            is_in_fan_out: Cell::new(false),
            waiters: RefCell::default(),
            marks: Cell::default(),
        }
    }

    /// A call that delivers its responses to `exchange`. It is in no table, so its id is unused.
    pub(super) fn in_process(exchange: Rc<Exchange>, mode: Mode) -> Rc<RemoteCall> {
        Rc::new(RemoteCall::new(0, Origin::InProcess(exchange), mode, FirstRequest::None))
    }

    /// See `Responder::set_tag`. A relayed call is never relayed again, so it needs no tag.
    pub fn set_tag(&self, tag: u32) {
        if let Origin::InProcess(exchange) = &self.origin {
            exchange.tag.set(Some(tag));
        }
    }

    /// See `Responder::set_user`.
    pub fn set_user(&self, user: &Arc<str>) {
        // Not after the call has finished: its id may belong to another call by now (RY4).
        if self.lacks_user.take() && !self.is_finished() {
            self.deliver_one(RelayResponse::User(self.id, user.clone()));
        }
    }

    /// Takes the single request if it is decoded.
    pub fn take_decoded(&self) -> Option<DecodedRequest> {
        match self.first.take() {
            FirstRequest::Decoded(request) => Some(request),
            FirstRequest::Drafted(command, draft) => {
                *self.first.borrow_mut() = FirstRequest::Draft(draft);
                Some(DecodedRequest::Write(command))
            }
            other => {
                *self.first.borrow_mut() = other;
                None
            }
        }
    }

    /// Takes the log entry of the write that `take_decoded` has returned, if it has one.
    pub fn take_draft(&self) -> Option<Draft> {
        match self.first.take() {
            FirstRequest::Draft(draft) => Some(draft),
            _ => None,
        }
    }

    /// Takes the next request message, if one has arrived, and returns its credit to the proxy.
    pub fn take_message(&self) -> Option<Result<Bytes, Status>> {
        if let FirstRequest::Encoded(message) = self.first.take() {
            return Some(message);
        }
        let next = self.inbox.borrow_mut().pop_front()?;
        let message = match next {
            NextRequests::One(message) => message,
            NextRequests::Batch(mut rest) => {
                let message = Ok(split_first(&mut rest));
                if !rest.is_empty() {
                    self.inbox.borrow_mut().push_front(NextRequests::Batch(rest));
                    return Some(message);
                }
                message
            }
        };
        match &self.origin {
            Origin::Relay(table) => table.send(RelayResponse::Consumed(self.id)),
            Origin::InProcess(exchange) => {
                exchange.consumed(message.as_ref().map_or(0, Bytes::len))
            }
        }
        Some(message)
    }

    /// Whether the client has sent its last message.
    pub fn has_ended(&self) -> bool {
        self.ended.get()
    }

    /// Why the call was cancelled, if it was.
    pub fn close_code(&self) -> Option<Code> {
        self.close_code.get()
    }

    /// Whether the final response or status was sent to the proxy.
    pub fn is_finished(&self) -> bool {
        self.finished.get()
    }

    /// Whether the response stream has credit for another chunk (RY3).
    pub fn has_capacity(&self) -> bool {
        let (bytes, chunks) = self.in_flight.get();
        let low_memory = match &self.origin {
            Origin::Relay(table) => table.share.fill().must_shrink_buffers(),
            Origin::InProcess(exchange) => exchange.is_low_on_memory(),
        };
        let limit =
            if low_memory { STREAM_QUEUE_LOW_MEMORY_BYTES } else { self.queue_bytes_max.get() };
        bytes < limit && chunks < RELAY_CHUNKS_MAX
    }

    /// Sends response payload. `total` is the message size if this is a message's first chunk.
    pub fn send(&self, total: Option<usize>, bytes: Bytes) -> Result<(), StreamClosed> {
        let is_small_message =
            total == Some(bytes.len()) && bytes.len() <= COPIED_PAYLOAD_BYTES_MAX;
        match &self.origin {
            Origin::Relay(table) if self.is_bidi() && is_small_message => {
                self.send_in_bundle(table, &bytes)
            }
            _ => self.send_as(bytes.len(), |call| RelayResponse::Chunk { call, total, bytes }),
        }
    }

    /// Sends a small message together with those that the stream has just sent. A client may create
    /// thousands of watchers at once, and each message between shards has a fixed cost.
    fn send_in_bundle(&self, table: &RemoteCalls, message: &[u8]) -> Result<(), StreamClosed> {
        self.check_open()?;
        if let Some(bytes) = table.add_to_last_bundle(self.id, message) {
            self.count_sent(bytes, 0);
            return Ok(());
        }
        let mut bundle = Bundle::default();
        bundle.add_encoded(message);
        self.send_bundle(bundle)
    }

    /// Sends the messages of `bundle`: to another shard as they are, and in process one by one.
    pub fn send_bundle(&self, bundle: Bundle) -> Result<(), StreamClosed> {
        if self.is_relayed() {
            return self.send_as(bundle.size(), |call| RelayResponse::Bundle(call, bundle));
        }
        bundle.messages().try_for_each(|it| self.send(Some(it.len()), it))
    }

    fn is_bidi(&self) -> bool {
        self.mode == Mode::Bidi
    }

    /// Whether the responses go to another shard.
    pub fn is_relayed(&self) -> bool {
        matches!(self.origin, Origin::Relay(_))
    }

    /// Sends a response that takes the credit of one chunk of `bytes`.
    pub fn send_as(
        &self,
        bytes: usize,
        response: impl FnOnce(CallId) -> RelayResponse,
    ) -> Result<(), StreamClosed> {
        self.check_open()?;
        self.deliver(response(self.id));
        self.count_sent(bytes, 1);
        Ok(())
    }

    fn check_open(&self) -> Result<(), StreamClosed> {
        match self.close_code.get().is_some() || self.finished.get() {
            true => Err(StreamClosed),
            false => Ok(()),
        }
    }

    /// Takes the credit for a response that has been queued, and charges it.
    fn count_sent(&self, bytes: usize, chunks: usize) {
        self.in_flight.update(|(in_flight, count)| (in_flight + bytes, count + chunks));
        self.charge_in_mailbox(bytes);
        if let Some(connection) = self.connection.get().filter(|_| self.is_in_fan_out.get())
            && connection.fan_out.on_queued(bytes)
        {
            self.deliver_one(RelayResponse::FanOutFull(self.id, connection.id));
        }
    }

    /// Charges `bytes` of the response while it is on its way to another shard.
    #[inline]
    pub fn charge_in_mailbox(&self, bytes: usize) {
        if let Origin::Relay(table) = &self.origin {
            table.charge_in_mailbox(bytes);
        }
    }

    /// Ends a unary call with its response.
    pub fn respond(&self, response: Result<Bytes, Status>) {
        let bytes = response.as_ref().map_or(0, Bytes::len);
        self.close(|call| RelayResponse::Unary(call, response));
        self.charge_in_mailbox(bytes);
    }

    /// Ends a unary call with a response that its receiver encodes.
    pub fn respond_decoded(&self, response: DecodedResponse) {
        self.close(|call| RelayResponse::Decoded(call, response, self.marks.take()));
    }

    /// Ends the call with `status`. Does nothing if the call has already ended.
    pub fn end(&self, status: Status) {
        self.close(|call| RelayResponse::End(call, status));
    }

    /// Like `end`, but while the handler is still running, which is woken.
    pub fn abort(&self, status: Status) {
        // The id may be reused from now on, so the handler must not return credit under it (RY4).
        self.inbox.borrow_mut().clear();
        self.cancel(status.code);
        self.end(status);
    }

    fn close(&self, response: impl FnOnce(CallId) -> RelayResponse) {
        if self.finished.replace(true) {
            return;
        }
        if let Origin::Relay(table) = &self.origin {
            let index = usize::try_from(self.id).expect("a call id fits in usize");
            if self.is_bidi() || index >= RELAY_CALLS_REUSED_MAX {
                table.calls.borrow_mut().get_mut(index).map(Option::take);
            }
            // A request that was never read must not stay in the table.
            *self.first.borrow_mut() = FirstRequest::None;
            let owed = &table.responses_pending;
            owed.set(owed.get() - usize::from(!self.is_bidi()));
        }
        self.deliver(response(self.id));
    }

    #[inline]
    fn deliver(&self, response: RelayResponse) {
        match self.marks.take() {
            Marks::None => {}
            marks => self.deliver_one(RelayResponse::Marks(self.id, marks)),
        }
        self.deliver_one(response);
    }

    #[inline]
    fn deliver_one(&self, response: RelayResponse) {
        match &self.origin {
            Origin::Relay(table) => table.send(response),
            Origin::InProcess(exchange) => exchange.deliver(response),
        }
    }

    /// Queues the next requests of a bidirectional stream.
    pub fn push_requests(&self, requests: NextRequests) {
        self.inbox.borrow_mut().push_back(requests);
        self.wake(|waiters| waiters.next.take());
    }

    /// Records that the client has sent its last message.
    pub fn half_close(&self) {
        self.ended.set(true);
        self.wake(|waiters| waiters.next.take());
    }

    /// Returns flow-control credit to the response stream (RY3).
    pub fn add_credit(&self, bytes: usize, chunks: usize) {
        let (in_flight, count) = self.in_flight.get();
        self.in_flight.set((in_flight.saturating_sub(bytes), count.saturating_sub(chunks)));
        // The window widens only now, so that it stays small for calls behind a full socket.
        if self.mode == Mode::Unary && self.is_relayed() {
            self.queue_bytes_max.update(|limit| limit.max(RELAY_QUEUE_BYTES));
        }
        self.wake(|waiters| waiters.capacity.take());
    }

    /// Marks the call as closed and wakes its handler, which must still end it (RY4).
    pub fn cancel(&self, code: Code) {
        self.close_code.set(Some(code));
        let waiters = std::mem::take(&mut *self.waiters.borrow_mut());
        for waiter in [waiters.next, waiters.capacity, waiters.closed].into_iter().flatten() {
            waiter.wake();
        }
    }

    fn wake(&self, which: impl FnOnce(&mut Waiters) -> Option<Waker>) {
        let waiter = which(&mut self.waiters.borrow_mut());
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }
}
