//! A call as services see it.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use ringbolt_io::MonoTime;
use ringbolt_proto::method::Method;
use smallvec::SmallVec;

use super::bundle::{self, Bundle};
use super::remote::{ForwardedMetadata, RemoteCall};
use super::state::{CallState, ConnectionState, Waiters, end_block};
use super::{CallEvent, ClientInfo};
use crate::grpc::framing::{PREFIX_BYTES, prefix};
use crate::grpc::{Code, Request, Status, respond};
use crate::http2::{ErrorCode, StreamClosed};
use crate::limits::{
    BUNDLE_FLUSH_BYTES, BUNDLE_MESSAGES_MAX, COPIED_PAYLOAD_BYTES_MAX, RESPONSE_BYTES_MAX,
};

/// Room for a message's prefix and its first fields without an allocation.
const LEAD_BYTES: usize = 128;

/// One RPC.
pub struct Call {
    /// Which.
    pub method: &'static Method,
    /// What its headers say.
    pub metadata: Metadata,
    /// When its caller stops waiting. The connection ends the call then by itself.
    pub deadline: Option<MonoTime>,
    /// Who calls.
    pub client: Rc<ClientInfo>,
    /// What the caller sends.
    pub requests: Requests,
    /// Where the answer goes.
    pub responder: Responder,
}

/// The metadata of a call. Cheap to clone.
#[derive(Clone)]
pub struct Metadata(MetadataSource);

/// Where metadata is read from.
#[derive(Clone)]
enum MetadataSource {
    /// The request's own head.
    Local(Rc<Request>),
    /// What of it has crossed from another shard.
    Remote(Rc<ForwardedMetadata>),
}

/// The messages of a call, in order.
pub struct Requests(Endpoint);

/// Where a call is answered. Dropping it without an answer ends the call with `Internal`.
pub struct Responder(Endpoint);

/// The service's end of a call.
enum Endpoint {
    /// Its connection lives on this shard.
    Local(Local),
    /// Its connection lives on another shard.
    Remote(Rc<RemoteCall>),
}

/// A call of a connection of this shard.
struct Local {
    connection: Rc<ConnectionState>,
    call: Rc<CallState>,
}

impl Call {
    pub(crate) fn new(
        state: &Rc<ConnectionState>,
        call: &Rc<CallState>,
        method: &'static Method,
    ) -> Call {
        Call {
            method,
            metadata: Metadata(MetadataSource::Local(call.request.clone())),
            deadline: call.deadline.get(),
            client: state.client.clone(),
            requests: Requests(Endpoint::Local(Local {
                connection: state.clone(),
                call: call.clone(),
            })),
            responder: Responder(Endpoint::Local(Local {
                connection: state.clone(),
                call: call.clone(),
            })),
        }
    }
}

impl Metadata {
    /// The first value of a field, by its lower-case name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.field(name).map(|value| &value[..])
    }

    pub(crate) fn forwarded(fields: ForwardedMetadata) -> Metadata {
        Metadata(MetadataSource::Remote(Rc::new(fields)))
    }

    /// The first value of a field as shared bytes.
    pub(crate) fn field(&self, name: &str) -> Option<&Bytes> {
        match &self.0 {
            MetadataSource::Local(request) => request.head.get(name),
            MetadataSource::Remote(forwarded) => {
                forwarded.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
            }
        }
    }

    /// The same as text; `None` also when it is no UTF-8.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.get(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// The authentication token: `token`, else `authorization` without its "Bearer ".
    /// Source: etcd 0.6 of the contract.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        self.text("token").or_else(|| {
            let value = self.text("authorization")?;
            Some(value.strip_prefix("Bearer ").unwrap_or(value))
        })
    }

    /// The caller wants an error instead of waiting where there is no leader.
    #[must_use]
    pub fn requires_leader(&self) -> bool {
        self.get("hasleader") == Some(b"true")
    }
}

impl Requests {
    pub(crate) fn remote(call: Rc<RemoteCall>) -> Requests {
        Requests(Endpoint::Remote(call))
    }

    /// The next message if it is here already.
    pub fn try_next(&mut self) -> Option<Result<Bytes, Status>> {
        match &self.0 {
            Endpoint::Local(Local { connection: state, call: slot }) => state.take_message(slot),
            Endpoint::Remote(call) => call.take_message(),
        }
    }

    /// Whether so much was unpacked that others must have their turn. Whoever asks lets them.
    #[must_use]
    pub fn must_yield(&self) -> bool {
        matches!(&self.0, Endpoint::Local(local) if local.connection.must_yield())
    }

    /// Waits for the next message; `None` when the client has sent all. A call that is gone gives
    /// an error.
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// As `next`, for hand-written futures.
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

    fn waiters(&self) -> &RefCell<Waiters> {
        match self {
            Endpoint::Local(local) => &local.call.waiters,
            Endpoint::Remote(call) => &call.waiters,
        }
    }
}

/// Why nothing more is sent of a call.
#[derive(Debug)]
pub enum SendError {
    /// Its client went.
    Gone,
    /// It has to end so.
    Status(Status),
}

impl From<StreamClosed> for SendError {
    fn from(_: StreamClosed) -> SendError {
        SendError::Gone
    }
}

impl Responder {
    pub(crate) fn remote(call: Rc<RemoteCall>) -> Responder {
        Responder(Endpoint::Remote(call))
    }

    /// Answers a unary call.
    pub fn unary(self, response: Result<Bytes, Status>) {
        let message = match response {
            Ok(message) if message.len() <= RESPONSE_BYTES_MAX => message,
            Ok(message) => return self.finish(too_large(message.len())),
            Err(status) => return self.finish(status),
        };
        match &self.0 {
            Endpoint::Local(local) => local.respond(message),
            Endpoint::Remote(call) => call.respond(Ok(message)),
        }
    }

    /// Sends one message of a stream once there is room for it.
    ///
    /// # Errors
    /// The call is gone, or ended because the message is too large.
    pub async fn send(&mut self, message: Bytes) -> Result<(), StreamClosed> {
        // Receipt: room in the stream's queue.
        self.ready().await?;
        self.send_now(message)
    }

    /// Sends one message of a stream that is `head` and then `body`: what many messages have in
    /// common is not put together anew for each.
    ///
    /// # Errors
    /// The call is gone, or ended because the message is too large.
    pub async fn send_joined(&mut self, head: &[u8], body: &Bytes) -> Result<(), StreamClosed> {
        self.ready().await?;
        let size = head.len() + body.len();
        self.check_size(size)?;
        match &self.0 {
            Endpoint::Local(local) => {
                let mut lead = SmallVec::<[u8; LEAD_BYTES]>::from_slice(&prefix(size));
                lead.extend_from_slice(head);
                local.send_payload(&lead, Some(size), body)
            }
            Endpoint::Remote(call) => call.send(Some(size), [head, body].concat().into()),
        }
    }

    /// Sends the messages of a bundle as one piece of payload; it is empty afterwards.
    ///
    /// # Errors
    /// The call is gone.
    pub async fn send_bundle(&mut self, bundle: &mut Bundle) -> Result<(), StreamClosed> {
        // Receipt: room in the stream's queue.
        self.ready().await?;
        let (count, bytes) = bundle.take();
        match &self.0 {
            Endpoint::Local(local) => {
                if bytes.len() >= BUNDLE_FLUSH_BYTES || count >= BUNDLE_MESSAGES_MAX {
                    // There is more to come for others: this client reads in the meantime.
                    local.connection.output.notify_first(&local.connection.io);
                }
                local.send_payload(&[], None, &bytes)?;
                local.count_sent(count, bytes.len() - count * PREFIX_BYTES);
                Ok(())
            }
            Endpoint::Remote(call) => bundle::messages(bytes)
                .try_for_each(|message| call.send(Some(message.len()), message)),
        }
    }

    /// Lets the stream's queue hold so many bytes from now on, while memory is not tight. To
    /// another shard nothing changes.
    pub fn set_queue_limit(&self, bytes: usize) {
        if let Endpoint::Local(local) = &self.0 {
            local.call.queue_bytes_max.set(bytes);
        }
    }

    /// Waits until the stream's queue has room.
    ///
    /// # Errors
    /// The call is gone.
    pub async fn ready(&self) -> Result<(), StreamClosed> {
        poll_fn(|context| self.poll_ready(context)).await
    }

    /// As `ready`, for hand-written futures.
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

    /// Whether a message may be sent now without growing the stream's queue past its bound.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        match &self.0 {
            Endpoint::Local(local) => local.connection.has_capacity(&local.call),
            Endpoint::Remote(call) => call.has_capacity(),
        }
    }

    /// Sends one message of a stream, room or not: ask [`Responder::has_room`] first.
    ///
    /// # Errors
    /// The call is gone, or ended because the message is too large.
    pub fn send_now(&mut self, message: Bytes) -> Result<(), StreamClosed> {
        self.check_size(message.len())?;
        self.send_chunk(Some(message.len()), message)
    }

    /// Sends the response headers before there is a first message.
    ///
    /// # Errors
    /// The call is gone.
    pub fn send_headers(&mut self) -> Result<(), StreamClosed> {
        self.send_chunk(None, Bytes::new())
    }

    /// Ends the call.
    pub fn finish(self, status: Status) {
        self.end(status);
    }

    /// Whether nobody waits for the answer any more: reset, connection lost, or deadline passed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.close_code().is_some()
    }

    /// Why the call is gone: `Canceled` or `DeadlineExceeded`, as metrics count it.
    #[must_use]
    pub fn close_code(&self) -> Option<Code> {
        self.0.close_code()
    }

    /// Has [`super::Service::gone`] called with `mark` when the call is gone: cheaper than a task
    /// that waits for it.
    pub(crate) fn set_tag(&self, tag: u32) {
        if let Endpoint::Local(local) = &self.0 {
            local.call.tag.set(Some(tag));
        }
    }

    /// Waits until the call is gone. One waiter per call.
    pub async fn closed(&self) {
        poll_fn(|context| self.poll_closed(context)).await;
    }

    /// As `gone`, for hand-written futures.
    pub fn poll_closed(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_closed() {
            return Poll::Ready(());
        }
        self.0.waiters().borrow_mut().closed = Some(context.waker().clone());
        Poll::Pending
    }

    /// A message that is too large for any client ends its call, and says so.
    fn check_size(&self, size: usize) -> Result<(), StreamClosed> {
        if size <= RESPONSE_BYTES_MAX {
            return Ok(());
        }
        self.end(too_large(size));
        Err(StreamClosed)
    }

    /// Sends payload; with `total`, the first piece of a message of that size.
    pub(crate) fn send_chunk(
        &self,
        total: Option<usize>,
        bytes: Bytes,
    ) -> Result<(), StreamClosed> {
        match &self.0 {
            Endpoint::Local(local) => match total {
                Some(total) => local.send_payload(&prefix(total), Some(total), &bytes),
                None => local.send_payload(&[], None, &bytes),
            },
            Endpoint::Remote(call) => call.send(total, bytes),
        }
    }

    fn end(&self, status: Status) {
        match &self.0 {
            Endpoint::Local(local) => local.end(&status),
            Endpoint::Remote(call) => call.end(status),
        }
    }
}

impl Local {
    fn respond(&self, message: Bytes) {
        if !self.connection.remove(&self.call, Code::Ok) {
            return;
        }
        self.count_sent(1, message.len());
        let id = self.call.id;
        let is_large = message.len() > COPIED_PAYLOAD_BYTES_MAX;
        let (headers, trailers) =
            (respond::headers(self.call.request.content_type()), respond::trailers(&Status::OK));
        let (prefix, is_begun) = (prefix(message.len()), self.call.headers_sent.replace(true));
        let mut http = self.connection.http.borrow_mut();
        if is_begun || !http.try_send_unary(id, &headers, [&prefix, &message], &trailers) {
            if !is_begun {
                let _ = http.send_block(id, headers, false);
            }
            // A stream that closed meanwhile needs no answer.
            let _ = http
                .send_data(id, &prefix, message, false)
                .and_then(|()| http.send_block(id, trailers, true));
        }
        drop(http);
        if is_large {
            // One read may hold thousands of calls: the next one is to see what this one took.
            self.connection.update_charges();
        }
        self.connection.output.notify();
    }

    /// Sends `head` and `bytes`; `counted` bytes of a message begin here.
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
            self.call.response_started.set(Some(self.connection.io.now()));
            http.send_block(id, respond::headers(self.call.request.content_type()), false)?;
        }
        http.send_shared(id, head, bytes)?;
        drop(http);
        if let Some(size) = counted {
            self.count_sent(1, size);
        }
        // The writer may be waiting for the socket: what is queued meanwhile is held all the same.
        self.connection.update_charges();
        self.connection.output.notify();
        Ok(())
    }

    /// A message that leaves in pieces is counted with its first one.
    fn count_sent(&self, messages: usize, bytes: usize) {
        if let Some(method) = self.call.request.method() {
            self.connection.context.service.observe(&CallEvent::Sent { method, messages, bytes });
        }
    }

    fn end(&self, status: &Status) {
        if self.connection.remove(&self.call, status.code) {
            // A stream of no messages that ends well still has headers, then trailers.
            let mut http = self.connection.http.borrow_mut();
            let id = self.call.id;
            if status.code == Code::Ok && !self.call.headers_sent.replace(true) {
                let headers = respond::headers(self.call.request.content_type());
                let _ = http.send_block(id, headers, false);
            }
            // A stream that closed meanwhile needs no status.
            if http.send_block(id, end_block(&self.call, status), true).is_err() {
                http.reset(id, ErrorCode::CANCEL);
            }
            drop(http);
            self.connection.output.notify();
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        let is_open = match &self.0 {
            Endpoint::Local(local) => local.call.close_code.get().is_none(),
            // The other shard waits for the end even if the client does not.
            Endpoint::Remote(call) => !call.is_finished(),
        };
        if is_open {
            self.end(Status::new(Code::Internal, "the call was dropped without an answer"));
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
