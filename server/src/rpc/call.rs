//! A gRPC call as a service sees it: its metadata, its requests and its responder.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::mvcc::Payload;
use ringbolt_engine::state::Draft;
use ringbolt_engine::watch::Batch;
use ringbolt_io::local::until_cancelled;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::method::Method;
use smallvec::SmallVec;

use super::bundle::Bundle;
use super::remote::{ForwardedMetadata, RelayResponse, RemoteCall};
use super::state::{
    CallState, ConnectionState, FanOut, Handler, Waiters, end_block, record_overload,
};
use super::timing::{Marks, UNTIL_RESPONSE};
use super::{CallEvent, ClientInfo, DecodedRequest, DecodedResponse};
use crate::codec::grpc::framing::{PREFIX_BYTES, prefix};
use crate::codec::grpc::{Code, Request, Status, respond};
use crate::codec::http2::{ErrorCode, StreamClosed};
use crate::limits::{
    BUNDLE_FLUSH_BYTES, BUNDLE_MESSAGES_MAX, COPIED_PAYLOAD_BYTES_MAX, RESPONSE_BYTES_MAX,
};

/// Inline buffer size for a message's gRPC prefix and leading fields; more needs an allocation.
const LEAD_BYTES: usize = 128;

/// One RPC with its stream. It stays on the shard of the service that received it.
pub struct Call {
    /// The method called.
    pub method: &'static Method,
    /// The request headers.
    pub metadata: Metadata,
    /// The deadline from `grpc-timeout`. The connection enforces it; the handler need not.
    pub deadline: Option<MonoTime>,
    /// The identity of the client.
    pub client: Rc<ClientInfo>,
    /// The request messages.
    pub requests: Requests,
    /// The handle for sending the response.
    pub responder: Responder,
}

/// The gRPC metadata (request headers) of a call. Cheap to clone.
#[derive(Clone)]
pub struct Metadata(MetadataSource);

#[derive(Clone)]
enum MetadataSource {
    /// All request headers.
    Local(Rc<Request>),
    /// Only the fields that the relay forwards from another shard, or that a `Caller` sets.
    Remote(Rc<ForwardedMetadata>),
}

/// The request messages of a call, in order.
pub struct Requests(Endpoint);

/// Sends the response of a call. Dropping it before the call has ended ends the call with
/// `Internal`.
pub struct Responder(Endpoint, Option<Box<dyn Meter>>);

/// Counts one call for the Activity service's `Top`. It is dropped with the responder.
pub trait Meter {
    /// Counts response payload.
    fn count_sent(&self, bytes: usize);

    /// Notes who the caller is.
    fn set_user(&self, user: &Arc<str>);
}

/// Ends a stream from outside its handler, which then finds the call closed.
#[derive(Clone)]
pub struct AbortHandle(Endpoint);

#[derive(Clone)]
enum Endpoint {
    /// The connection lives on this shard.
    Local(LocalCall),
    /// The connection lives on another shard, or the call was made in process.
    Remote(Rc<RemoteCall>),
}

#[derive(Clone)]
struct LocalCall {
    connection: Rc<ConnectionState>,
    call: Rc<CallState>,
}

impl Call {
    pub(crate) fn new(
        state: &Rc<ConnectionState>,
        call: &Rc<CallState>,
        method: &'static Method,
    ) -> Call {
        call.handler.set(Handler::Running);
        let local = || Endpoint::Local(LocalCall { connection: state.clone(), call: call.clone() });
        Call {
            method,
            metadata: Metadata(MetadataSource::Local(call.request.clone())),
            deadline: call.deadline.get(),
            client: state.client.clone(),
            requests: Requests(local()),
            responder: Responder(local(), None),
        }
    }
}

impl Metadata {
    /// The first value of the field `name`, which must be lower case.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.field(name).map(|value| &value[..])
    }

    pub(crate) fn forwarded(fields: ForwardedMetadata) -> Metadata {
        Metadata(MetadataSource::Remote(Rc::new(fields)))
    }

    /// Like `get`, but returns bytes that can be cloned without copying.
    pub(crate) fn field(&self, name: &str) -> Option<&Bytes> {
        match &self.0 {
            MetadataSource::Local(request) => request.head.get(name),
            MetadataSource::Remote(forwarded) => {
                forwarded.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
            }
        }
    }

    /// Like `get`, but as text. Also `None` if the value is not UTF-8.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.get(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// The authentication token, found as etcd finds it: the `token` field or else `authorization`,
    /// without a "Bearer " prefix.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        let value = self.text("token").or_else(|| self.text("authorization"))?;
        Some(value.strip_prefix("Bearer ").unwrap_or(value))
    }

    /// Whether the client wants an error, instead of waiting, when there is no leader (clientv3's
    /// `WithRequireLeader`).
    #[must_use]
    pub fn requires_leader(&self) -> bool {
        self.get("hasleader") == Some(b"true")
    }
}

impl Requests {
    pub(crate) fn remote(call: Rc<RemoteCall>) -> Requests {
        Requests(Endpoint::Remote(call))
    }

    /// Returns the next message if it has already arrived.
    pub fn try_next(&mut self) -> Option<Result<Bytes, Status>> {
        match &self.0 {
            Endpoint::Local(LocalCall { connection, call }) => connection.take_message(call),
            Endpoint::Remote(call) => call.take_message(),
        }
    }

    /// Returns the single request if the connection's shard has decoded it. `try_next` does not
    /// return such a request.
    #[inline]
    pub fn take_decoded(&mut self) -> Option<DecodedRequest> {
        match &self.0 {
            Endpoint::Local(_) => None,
            Endpoint::Remote(call) => call.take_decoded(),
        }
    }

    /// Returns the log entry of a write from `take_decoded`, if the connection's shard has made it.
    #[inline]
    pub fn take_draft(&mut self) -> Option<Draft> {
        match &self.0 {
            Endpoint::Local(_) => None,
            Endpoint::Remote(call) => call.take_draft(),
        }
    }

    /// Whether the connection has decompressed enough that the caller must yield to other tasks.
    /// Returning true resets the count.
    #[must_use]
    pub fn must_yield(&self) -> bool {
        matches!(&self.0, Endpoint::Local(local) if local.connection.must_yield())
    }

    /// Waits for the next message. Returns `None` after the client has half-closed the stream, and
    /// an error if the call closed before that.
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// The polling form of [`Requests::next`].
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if self.must_yield() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Some(message) = self.try_next() {
            return Poll::Ready(Some(message));
        }
        let has_ended = match &self.0 {
            Endpoint::Local(local) => local.call.inbox.borrow().ended,
            Endpoint::Remote(call) => call.has_ended(),
        };
        if has_ended {
            return Poll::Ready(None);
        }
        if let Some(code) = self.0.close_code() {
            return Poll::Ready(Some(Err(close_status(code))));
        }
        self.0.waiters().borrow_mut().next = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Endpoint {
    fn close_code(&self) -> Option<Code> {
        match self {
            Endpoint::Local(local) => local.call.close_code.get(),
            Endpoint::Remote(call) => call.close_code(),
        }
    }

    fn fan_out(&self) -> Option<&FanOut> {
        match self {
            Endpoint::Local(local) => Some(&local.connection.fan_out),
            Endpoint::Remote(call) => call.connection.get().map(|it| &it.fan_out),
        }
    }

    fn waiters(&self) -> &RefCell<Waiters> {
        match self {
            Endpoint::Local(local) => &local.call.waiters,
            Endpoint::Remote(call) => &call.waiters,
        }
    }
}

/// Why a response could not be sent completely.
#[derive(Debug)]
pub enum SendError {
    /// The call is closed, so no status can be sent.
    Gone,
    /// The handler must end the call with this status.
    Status(Status),
}

impl From<StreamClosed> for SendError {
    fn from(_: StreamClosed) -> SendError {
        SendError::Gone
    }
}

impl Responder {
    pub(crate) fn remote(call: Rc<RemoteCall>) -> Responder {
        Responder(Endpoint::Remote(call), None)
    }

    /// Reports the rest of the call to `meter`.
    pub fn set_meter(&mut self, meter: Box<dyn Meter>) {
        self.1 = Some(meter);
    }

    /// Notes who the caller is, for the slow-request line and the meter.
    pub fn set_user(&self, user: &Arc<str>) {
        self.1.iter().for_each(|meter| meter.set_user(user));
        match &self.0 {
            Endpoint::Local(local) => local.call.subject.borrow_mut().user = Some(user.clone()),
            Endpoint::Remote(call) => call.set_user(user),
        }
    }

    #[inline]
    fn meter_sent(&self, bytes: impl FnOnce() -> usize) {
        if let Some(meter) = &self.1 {
            meter.count_sent(bytes());
        }
    }

    /// Reports the stage boundaries of a unary call, before its response begins.
    #[inline]
    pub fn mark(&self, marks: Marks) {
        self.marks().set(marks);
    }

    /// The stage boundaries that have been reported so far.
    #[inline]
    pub(crate) fn marks(&self) -> &Cell<Marks> {
        match &self.0 {
            Endpoint::Local(local) => &local.call.marks,
            Endpoint::Remote(call) => &call.marks,
        }
    }

    /// Calls [`Responder::mark`] for a read that has just been executed.
    #[inline]
    pub fn mark_read(&self, io: &Io, started: MonoTime, indexed: MonoTime) {
        // A local connection reads the clock for the response anyway, so skip it here.
        let executed = if matches!(self.0, Endpoint::Local(_)) { UNTIL_RESPONSE } else { io.now() };
        self.mark(Marks::Read { started, indexed, executed });
    }

    /// Ends a unary call with a response message or an error status.
    pub fn unary(self, response: Result<Bytes, Status>) {
        let message = match response {
            Ok(message) if message.len() <= RESPONSE_BYTES_MAX => message,
            Ok(message) => return self.finish(too_large(message.len())),
            Err(status) => return self.finish(status),
        };
        self.meter_sent(|| message.len());
        match &self.0 {
            Endpoint::Local(local) => local.respond(message),
            Endpoint::Remote(call) => call.respond(Ok(message)),
        }
    }

    /// Ends a unary call with a small `message`, which the connection's shard encodes. `wrap` is
    /// its variant of [`DecodedResponse`].
    #[inline]
    pub fn unary_decoded<M: Message>(self, message: M, wrap: impl FnOnce(M) -> DecodedResponse) {
        match &self.0 {
            Endpoint::Local(_) => self.unary(Ok(message.encode_to_vec().into())),
            Endpoint::Remote(call) => {
                self.meter_sent(|| message.encoded_len());
                call.respond_decoded(wrap(message));
            }
        }
    }

    /// Ends a unary call with a message of at most one chunk. The connection's shard copies in the
    /// large values that it refers to.
    pub fn unary_payload(self, message: Payload) {
        self.meter_sent(|| message.size());
        match &self.0 {
            Endpoint::Local(local) => local.respond(message.expand()),
            Endpoint::Remote(call) => {
                call.charge_in_mailbox(message.literal.len());
                call.respond_decoded(DecodedResponse::Payload(message));
            }
        }
    }

    /// Charges `bytes` for the message of [`Responder::unary_decoded`] until the connection's shard
    /// has it, if that is another shard.
    #[inline]
    pub fn charge_in_mailbox(&self, bytes: usize) {
        if let Endpoint::Remote(call) = &self.0 {
            call.charge_in_mailbox(bytes);
        }
    }

    /// Waits until the send queue has capacity, then queues one message of a response stream.
    ///
    /// # Errors
    /// The call is closed, or was ended because the message is too large.
    pub async fn send(&mut self, message: Bytes) -> Result<(), StreamClosed> {
        self.ready().await?;
        self.send_now(message)
    }

    /// Queues a watch response: `head`, followed by these `events` of `batch`.
    pub(crate) fn send_events(
        &self,
        head: &[u8],
        batch: &Batch,
        events: Range<usize>,
    ) -> Result<(), StreamClosed> {
        let size = batch.size_of(events.clone());
        match &self.0 {
            Endpoint::Remote(call) if call.is_relayed() => {
                let (head, batch) = (head.to_vec(), batch.clone());
                call.send_as(head.len() + size, |call| RelayResponse::Events {
                    call,
                    head,
                    batch,
                    events,
                })
            }
            _ => self.send_joined(head, size, batch.parts(events)),
        }
    }

    /// Like [`Responder::send_now`], for a message that consists of `head` followed by the `parts`
    /// of a body of `body_bytes`. A large part, which many streams may share, is not copied.
    ///
    /// # Errors
    /// The call is closed, or was ended because the message is too large.
    pub(super) fn send_joined(
        &self,
        head: &[u8],
        body_bytes: usize,
        parts: impl IntoIterator<Item = Bytes>,
    ) -> Result<(), StreamClosed> {
        let size = head.len() + body_bytes;
        self.check_size(size)?;
        // Small parts are gathered, and go with the next large one.
        let mut lead = SmallVec::<u8, LEAD_BYTES>::new();
        if matches!(self.0, Endpoint::Local(_)) {
            lead.extend_from_slice_copy(&prefix(size));
        }
        lead.extend_from_slice_copy(head);
        let mut total = Some(size);
        let mut send = |lead: &[u8], part: Bytes| match &self.0 {
            Endpoint::Local(local) => local.send_payload(lead, total.take(), &part),
            Endpoint::Remote(call) => [Bytes::copy_from_slice(lead), part]
                .into_iter()
                .filter(|chunk| !chunk.is_empty())
                .try_for_each(|chunk| call.send(total.take(), chunk)),
        };
        for part in parts {
            if part.len() <= COPIED_PAYLOAD_BYTES_MAX {
                lead.extend_from_slice_copy(&part);
            } else {
                send(&lead, part)?;
                lead.clear();
            }
        }
        if lead.is_empty() { Ok(()) } else { send(&lead, Bytes::new()) }
    }

    /// Queues the messages of `bundle` without waiting.
    pub(crate) fn send_bundle_now(&self, bundle: Bundle) -> Result<(), StreamClosed> {
        let local = match &self.0 {
            Endpoint::Local(local) => local,
            Endpoint::Remote(call) => return call.send_bundle(bundle),
        };
        let (count, bytes) = bundle.encode();
        if bytes.len() >= BUNDLE_FLUSH_BYTES || count >= BUNDLE_MESSAGES_MAX {
            // Run the writer first, so that this client reads while other streams are served.
            local.connection.output.notify_first(&local.connection.io);
        }
        local.send_payload(&[], None, &bytes)?;
        local.count_sent(count, bytes.len() - count * PREFIX_BYTES);
        Ok(())
    }

    /// Tells the connection that a new transaction only reads.
    pub(crate) fn count_as_read(&self) {
        if let Endpoint::Local(LocalCall { connection, call }) = &self.0 {
            connection.count_as_read(call);
        }
    }

    /// Fails a relayed read instead of sending its first `bytes`, if the budget has run out since
    /// the read was admitted. A small response is still sent: it costs no more than the error.
    #[inline]
    pub(crate) fn refuse_late_read(&self, bytes: usize) {
        if let Endpoint::Local(LocalCall { connection, call }) = &self.0
            && bytes > COPIED_PAYLOAD_BYTES_MAX
            && !call.headers_sent.get()
        {
            connection.refuse_read_over_budget(call);
        }
    }

    /// Tells the connection how much of the response waits in the relay.
    pub(crate) fn set_relayed_bytes(&self, bytes: usize) {
        if let (Endpoint::Local(local), false) = (&self.0, self.is_closed()) {
            local.connection.set_relayed_bytes(&local.call, bytes);
        }
    }

    /// Whether the connection lives on another shard.
    pub(crate) fn is_relayed(&self) -> bool {
        matches!(&self.0, Endpoint::Remote(call) if call.is_relayed())
    }

    /// Sets the limit of the stream's send queue, in bytes. It has no effect under memory pressure.
    pub fn set_queue_limit(&self, bytes: usize) {
        match &self.0 {
            Endpoint::Local(local) => local.call.queue_bytes_max.set(bytes),
            Endpoint::Remote(call) => call.queue_bytes_max.set(bytes),
        }
    }

    /// Sets whether the next messages are part of a wide fan-out (events for very many watchers at
    /// once). Returns true if they have to wait for [`Responder::fan_out_ready`], which a call made
    /// in process never does.
    #[must_use]
    pub fn set_fan_out(&self, is_wide: bool) -> bool {
        match &self.0 {
            Endpoint::Local(local) => local.call.is_in_fan_out.set(is_wide),
            Endpoint::Remote(call) => call.is_in_fan_out.set(is_wide),
        }
        is_wide && self.0.fan_out().is_some_and(FanOut::is_congested)
    }

    /// Requests a call of [`super::Service::fan_out_written`] with the connection's next write.
    /// Returns false if there is no connection.
    pub(crate) fn report_next_write(&self) -> bool {
        let Endpoint::Local(LocalCall { connection, .. }) = &self.0 else { return false };
        connection.fan_out.on_queued(1);
        connection.output.notify();
        true
    }

    /// Backpressure: waits until a congested connection accepts more of a wide watch fan-out. The
    /// task then resumes at low priority, among the deferred tasks of `group`.
    ///
    /// # Errors
    /// The call is closed.
    pub async fn fan_out_ready(&self, io: &Io, group: u64) -> Result<(), StreamClosed> {
        let Some(fan_out) = self.0.fan_out() else { return Ok(()) };
        let room = fan_out.wait(io, group);
        until_cancelled(self.closed(), room).await.ok_or(StreamClosed)
    }

    /// Backpressure: waits until the stream's send queue has capacity.
    ///
    /// # Errors
    /// The call is closed.
    pub async fn ready(&self) -> Result<(), StreamClosed> {
        poll_fn(|context| self.poll_ready(context)).await
    }

    /// The polling form of [`Responder::ready`].
    pub fn poll_ready(&self, context: &mut Context<'_>) -> Poll<Result<(), StreamClosed>> {
        if self.is_closed() {
            return Poll::Ready(Err(StreamClosed));
        }
        if self.has_capacity() {
            return Poll::Ready(Ok(()));
        }
        self.0.waiters().borrow_mut().capacity = Some(context.waker().clone());
        Poll::Pending
    }

    /// Whether the stream's send queue is below its limit, so that a message may be queued now.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        match &self.0 {
            Endpoint::Local(local) => local.connection.has_capacity(&local.call),
            Endpoint::Remote(call) => call.has_capacity(),
        }
    }

    /// Queues one message of a response stream without waiting. Check [`Responder::has_capacity`]
    /// first.
    ///
    /// # Errors
    /// The call is closed, or was ended because the message is too large.
    pub fn send_now(&mut self, message: Bytes) -> Result<(), StreamClosed> {
        self.check_size(message.len())?;
        self.send_chunk(Some(message.len()), message)
    }

    /// Ends the call, sending `status` in the trailers.
    pub fn finish(self, status: Status) {
        self.end(status);
    }

    /// A handle with which another task can end this call.
    #[must_use]
    pub fn abort_handle(&self) -> AbortHandle {
        AbortHandle(self.0.clone())
    }

    /// Whether the call has closed: the client reset it, the connection ended or the deadline
    /// passed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.close_code().is_some()
    }

    /// Why the call closed, as metrics count it: usually `Canceled` or `DeadlineExceeded`.
    #[must_use]
    pub fn close_code(&self) -> Option<Code> {
        self.0.close_code()
    }

    /// Requests a call of [`super::Service::call_closed`] with `tag` when this call closes. That is
    /// cheaper than a task that waits in `closed`.
    pub(crate) fn set_tag(&self, tag: u32) {
        match &self.0 {
            Endpoint::Local(local) => local.call.tag.set(Some(tag)),
            Endpoint::Remote(call) => call.set_tag(tag),
        }
    }

    /// Waits until the call closes. Only one task may wait at a time.
    pub async fn closed(&self) {
        poll_fn(|context| self.poll_closed(context)).await;
    }

    /// The polling form of [`Responder::closed`].
    pub fn poll_closed(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_closed() {
            return Poll::Ready(());
        }
        self.0.waiters().borrow_mut().closed = Some(context.waker().clone());
        Poll::Pending
    }

    /// Whether `waker` still waits for the next request and for the call's closing. Neither has
    /// then happened, so a task that was woken for another reason need not poll them again.
    #[must_use]
    pub fn is_awaited_by(&self, waker: &Waker) -> bool {
        let Waiters { next, closed, .. } = &*self.0.waiters().borrow();
        let is_own = |slot: &Option<Waker>| slot.as_ref().is_some_and(|it| it.will_wake(waker));
        is_own(next) && is_own(closed)
    }

    /// Ends the call with `ResourceExhausted` if a message of `size` bytes exceeds the send limit.
    fn check_size(&self, size: usize) -> Result<(), StreamClosed> {
        if size <= RESPONSE_BYTES_MAX {
            return Ok(());
        }
        self.end(too_large(size));
        Err(StreamClosed)
    }

    /// Queues response payload. `total` is the message size if this is a message's first chunk.
    pub(crate) fn send_chunk(
        &self,
        total: Option<usize>,
        bytes: Bytes,
    ) -> Result<(), StreamClosed> {
        self.meter_sent(|| bytes.len());
        match &self.0 {
            Endpoint::Local(local) => match total {
                Some(total) => local.send_payload(&prefix(total), Some(total), &bytes),
                None => local.send_payload(&[], None, &bytes),
            },
            Endpoint::Remote(call) => call.send(total, bytes),
        }
    }

    /// Like `send_chunk`, for a part of a large response whose values the connection's shard copies
    /// in.
    pub(crate) fn send_part(
        &self,
        total: Option<usize>,
        part: Payload,
    ) -> Result<(), StreamClosed> {
        match &self.0 {
            Endpoint::Remote(call) if call.is_relayed() => {
                self.meter_sent(|| part.size());
                call.send_as(part.size(), |call| RelayResponse::Part { call, total, part })
            }
            _ => self.send_chunk(total, part.expand()),
        }
    }

    fn end(&self, status: Status) {
        match &self.0 {
            Endpoint::Local(local) => local.end(&status),
            Endpoint::Remote(call) => call.end(status),
        }
    }
}

impl AbortHandle {
    /// Ends the call with `status` and wakes its handler. Does nothing if the call has ended.
    pub fn abort(self, status: Status) {
        match &self.0 {
            Endpoint::Local(local) => local.end(&status),
            Endpoint::Remote(call) => call.abort(status),
        }
    }
}

impl LocalCall {
    fn respond(&self, message: Bytes) {
        if !self.connection.detach(&self.call, Code::Ok) {
            return;
        }
        self.count_sent(1, message.len());
        let id = self.call.id;
        let is_large = message.len() > COPIED_PAYLOAD_BYTES_MAX;
        let (headers, trailers) =
            (respond::headers(self.call.request.content_type()), respond::trailers(&Status::OK));
        let (prefix, headers_sent) = (prefix(message.len()), self.call.headers_sent.replace(true));
        let mut http = self.connection.http.borrow_mut();
        if headers_sent || !http.try_send_unary(id, &headers, [&prefix, &message], &trailers) {
            if !headers_sent {
                let _ = http.send_block(id, headers, false);
            }
            // An error means that the stream has closed and needs no response.
            let _ = http
                .send_data(id, &prefix, message, false)
                .and_then(|()| http.send_block(id, trailers, true));
        }
        self.connection.track_response(&self.call, &mut http);
        drop(http);
        if is_large {
            // One read may hold thousands of calls. Charge this response before admitting the next.
            self.connection.update_charges();
        }
        self.connection.output.notify();
    }

    /// Queues `head` and then `bytes`. If a message starts here, `counted` is its size for metrics.
    fn send_payload(
        &self,
        head: &[u8],
        counted: Option<usize>,
        bytes: &Bytes,
    ) -> Result<(), StreamClosed> {
        if self.call.close_code.get().is_some() {
            return Err(StreamClosed);
        }
        let id = self.call.id;
        let mut http = self.connection.http.borrow_mut();
        if !self.call.headers_sent.replace(true) {
            self.connection.end_work(&self.call);
            self.call.response_started.set(Some(self.connection.io.now()));
            http.send_block(id, respond::headers(self.call.request.content_type()), false)?;
        }
        http.send_shared(id, head, bytes)?;
        drop(http);
        if self.call.is_in_fan_out.get() {
            self.connection.fan_out.on_queued(head.len() + bytes.len());
        }
        if let Some(size) = counted {
            self.count_sent(1, size);
        }
        // The writer may be blocked on the socket, so it cannot be left to charge this output.
        self.connection.update_charges();
        self.connection.output.notify();
        Ok(())
    }

    /// A chunked message is counted once, with its first chunk.
    fn count_sent(&self, messages: usize, bytes: usize) {
        self.call.subject.borrow_mut().response_bytes = bytes;
        if let Some(method) = self.call.request.method() {
            self.connection.context.service.observe(&CallEvent::Sent { method, messages, bytes });
        }
    }

    fn end(&self, status: &Status) {
        self.call.subject.borrow_mut().set_status(status);
        if self.connection.detach(&self.call, status.code) {
            record_overload(&self.connection.client, self.call.request.method(), status);
            // A successful stream without messages still sends headers and then trailers.
            let mut http = self.connection.http.borrow_mut();
            let id = self.call.id;
            if status.code == Code::Ok && !self.call.headers_sent.replace(true) {
                let headers = respond::headers(self.call.request.content_type());
                let _ = http.send_block(id, headers, false);
            }
            // If the trailers cannot be queued, reset the stream so that it does not stay open.
            if http.send_block(id, end_block(&self.call, status), true).is_err() {
                http.reset(id, ErrorCode::CANCEL);
            }
            self.connection.track_response(&self.call, &mut http);
            drop(http);
            self.connection.output.notify();
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        let is_open = match &self.0 {
            Endpoint::Local(local) => local.call.close_code.get().is_none(),
            // The proxy needs a final status even if the call was cancelled (RY4 of the relay).
            Endpoint::Remote(call) => !call.is_finished(),
        };
        if is_open {
            self.end(Status::new(Code::Internal, "the call was dropped without a response"));
        }
        if let Endpoint::Local(LocalCall { connection, call }) = &self.0 {
            connection.end_handler(call);
        }
    }
}

pub(super) fn too_large(size: usize) -> Status {
    let text = format!("trying to send message larger than max ({size} vs. {RESPONSE_BYTES_MAX})");
    Status::new(Code::ResourceExhausted, text)
}

fn close_status(code: Code) -> Status {
    match code {
        Code::DeadlineExceeded => Status::deadline_exceeded(),
        _ => Status::canceled(),
    }
}
