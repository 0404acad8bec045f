//! Lets the JSON gateway and the Lock and Election services make gRPC calls without an HTTP/2
//! stream.
//!
//! ```text
//! CallSender ──► RemoteCall ──► Requests ──► handler
//! CallReceiver ◄── Exchange ◄── RemoteCall ◄── Responder
//! ```
//!
//! Such a call must obey the same limits as any other. So the [`Exchange`] does for it what a
//! connection does for its own calls: admission, the message size limit, the deadline,
//! backpressure, memory charges and metrics. The service that is called may be the dispatcher or
//! the relay's proxy, and neither can tell the call from one that came over a connection.

#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use ringbolt_engine::Reason;
use ringbolt_io::local::Notify;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::method::{METHODS, Method, Mode, Name};

use super::remote::{NextRequests, RelayResponse, RemoteCall};
use super::state::{is_read, is_work, record_overload, rejects_watch};
use super::subject::Subject;
use super::timing::{Delivery, Marks, Timing};
use super::{
    Call, CallEvent, ClientInfo, LocalFuture, Metadata, Requests, Responder, Service, StreamClosed,
    overload_status, sampled,
};
use crate::budget::{BudgetShare, Charge, Owner};
use crate::codec::grpc::framing::check_size;
use crate::codec::grpc::{Code, Status};
use crate::limits::{
    CALL_BYTES, COPIED_PAYLOAD_BYTES_MAX, QUEUED_MESSAGE_BYTES, STREAM_QUEUE_BYTES_MAX,
};

/// Makes calls to a service of this shard on behalf of a client.
#[derive(Clone)]
pub struct Caller {
    /// The executor of this shard.
    pub io: Io,
    /// Handles the calls. A proxy of the relay must be the one of the client's connection.
    pub service: Rc<dyn Service>,
    /// The identity of the client.
    pub client: Rc<ClientInfo>,
    /// The metadata of each call.
    pub metadata: Metadata,
    /// When the calls fail with `DeadlineExceeded`.
    pub deadline: Option<MonoTime>,
    /// Charged for requests and responses while they are queued.
    pub share: Rc<BudgetShare>,
    /// Size of the largest request message; see [`super::message_bytes_max`].
    pub message_bytes_max: usize,
}

/// Sends the requests of a bidirectional stream. Dropping it half-closes the stream.
pub struct CallSender {
    call: Rc<RemoteCall>,
    exchange: Rc<Exchange>,
    message_bytes_max: usize,
}

/// Receives the responses of a call. Dropping it cancels the call.
pub struct CallReceiver {
    call: Rc<RemoteCall>,
    exchange: Rc<Exchange>,
    deadline: Option<LocalFuture>,
    partial: Option<PartialMessage>,
}

/// A part of a response message, with the size of the message if it is the first part.
type Chunk = (Option<usize>, Bytes);

/// A response message of which some chunks are missing.
struct PartialMessage {
    bytes: Vec<u8>,
    size: usize,
    _charge: Charge,
}

/// The caller's side of a call, to which the handler's [`RemoteCall`] delivers.
pub(super) struct Exchange {
    io: Io,
    service: Rc<dyn Service>,
    method: &'static Method,
    share: Rc<BudgetShare>,
    opened: MonoTime,
    response_started: Cell<Option<MonoTime>>,
    marks: Cell<Marks>,
    client: Rc<ClientInfo>,
    subject: RefCell<Subject>,
    /// If set, the call's closing is reported to `Service::call_closed` with this tag.
    pub tag: Cell<Option<u32>>,
    /// Payload that the receiver has yet to take, with the message size at a message's first chunk.
    chunks: RefCell<VecDeque<(Option<usize>, Bytes)>>,
    /// Set when the call closes.
    status: RefCell<Option<Status>>,
    /// The requests of a stream until they are consumed; a single request until the call closes.
    request_charge: RefCell<Charge>,
    response_charge: RefCell<Charge>,
    /// Wakes the receiver.
    readable: Notify,
    /// Wakes the sender.
    writable: Notify,
}

impl Caller {
    /// Makes a unary call and returns the whole response message. Dropping the future cancels it.
    ///
    /// # Errors
    /// The status with which the call failed.
    pub async fn unary(&self, method: Name, request: Bytes) -> Result<Bytes, Status> {
        let (_, mut receiver) = self.open(method, Some(request));
        let missing = || Status::new(Code::Internal, "the call ended without a response");
        let message = receiver.next().await.ok_or_else(missing)??;
        // A chunked response is followed by its status.
        receiver.next().await.transpose()?;
        Ok(message)
    }

    /// Starts a call. `request` is the single request of a unary or server-streaming method, or the
    /// first one of a bidirectional stream. A rejection arrives as the receiver's first item.
    #[must_use]
    pub fn open(&self, method: Name, request: Option<Bytes>) -> (CallSender, CallReceiver) {
        self.open_reserved(method, request, Charge::new(&self.share, Owner::Calls, 0))
    }

    /// Like [`Caller::open`], for a request whose memory was reserved as `reservation`. The call
    /// keeps that reservation until its response begins.
    #[must_use]
    pub fn open_reserved(
        &self,
        method: Name,
        request: Option<Bytes>,
        reservation: Charge,
    ) -> (CallSender, CallReceiver) {
        let method = &METHODS[method as usize];
        let client_version = self.metadata.get("client-api-version");
        self.service.observe(&CallEvent::Started { method, client_version });
        let exchange = Rc::new(Exchange::new(self, method, reservation));
        let call = RemoteCall::in_process(exchange.clone(), method.mode);
        let message_bytes_max = self.message_bytes_max;
        let sender =
            CallSender { call: call.clone(), exchange: exchange.clone(), message_bytes_max };
        match self.admit(method, request.as_ref()) {
            Err(status) => call.end(status),
            Ok(()) => {
                if let Some(request) = request {
                    sender.push(request);
                }
                self.service.clone().call(Call {
                    method,
                    metadata: self.metadata.clone(),
                    deadline: self.deadline,
                    client: self.client.clone(),
                    requests: Requests::remote(call.clone()),
                    responder: Responder::remote(call.clone()),
                });
            }
        }
        let deadline = self.deadline.map(|when| Box::pin(self.io.sleep_until(when)) as LocalFuture);
        (sender, CallReceiver { call, exchange, deadline, partial: None })
    }

    /// The checks that a connection makes before it dispatches a call.
    fn admit(&self, method: &Method, request: Option<&Bytes>) -> Result<(), Status> {
        if self.deadline.is_some_and(|deadline| deadline <= self.io.now()) {
            return Err(Status::deadline_exceeded());
        }
        check_size(request.map_or(0, Bytes::len), self.message_bytes_max)?;
        match rejects_watch(&self.share, method, 0) {
            true => Err(overload_status(Reason::TooManyRequests, method)),
            false => Ok(()),
        }
    }
}

impl CallSender {
    /// Waits while the handler has too many unread requests, then queues `message`. A message above
    /// the size limit ends the call with `ResourceExhausted`.
    ///
    /// # Errors
    /// The call is closed, or it is not a bidirectional stream. The receiver has its status.
    pub async fn send(&mut self, message: Bytes) -> Result<(), StreamClosed> {
        loop {
            if self.call.is_finished() || self.call.has_ended() {
                return Err(StreamClosed);
            }
            if self.exchange.request_charge.borrow().bytes() < STREAM_QUEUE_BYTES_MAX {
                break;
            }
            // Backpressure: wait for the handler to consume a request.
            self.exchange.writable.notified().await;
        }
        if let Err(status) = check_size(message.len(), self.message_bytes_max) {
            self.call.abort(status);
            return Err(StreamClosed);
        }
        self.push(message);
        Ok(())
    }

    fn push(&self, message: Bytes) {
        let mut charge = self.exchange.request_charge.borrow_mut();
        let bytes = charge.bytes() + QUEUED_MESSAGE_BYTES + message.len();
        charge.set(bytes);
        self.exchange.subject.borrow_mut().set_request(self.exchange.method.name, &message);
        self.call.push_requests(NextRequests::One(Ok(message)));
    }
}

impl Drop for CallSender {
    fn drop(&mut self) {
        self.call.half_close();
    }
}

impl CallReceiver {
    /// Waits for the next whole message, which is no longer charged to the memory budget. Returns
    /// `None` if the call has succeeded and its status if it has failed, however often it is asked.
    ///
    /// The deadline is enforced only here. Dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// The polling form of [`CallReceiver::next`].
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        while let Some((size, chunk)) = ready!(self.poll_chunk(context))? {
            if let Some(message) = self.assemble(size, chunk) {
                return Poll::Ready(Some(Ok(message)));
            }
        }
        Poll::Ready(None)
    }

    /// Like [`CallReceiver::next`], but does not assemble the messages. Returns a chunk, with the
    /// size of its message if it is the first. A chunk outside a message is empty.
    pub async fn next_chunk(&mut self) -> Option<Result<Chunk, Status>> {
        poll_fn(|context| self.poll_chunk(context)).await.transpose()
    }

    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Chunk>, Status>> {
        if !self.call.is_finished()
            && let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(context).is_ready()
        {
            self.fail(Status::deadline_exceeded());
        }
        loop {
            if let Some((size, chunk)) = self.exchange.take_chunk() {
                self.call.add_credit(chunk.len(), 1);
                return Poll::Ready(Ok(Some((size, chunk))));
            }
            if let Some(status) = &*self.exchange.status.borrow() {
                return Poll::Ready(if status.code == Code::Ok {
                    Ok(None)
                } else {
                    Err(status.clone())
                });
            }
            ready!(self.exchange.readable.poll_notified(context));
        }
    }

    /// Adds a chunk to the current message, and returns the message if it is complete.
    fn assemble(&mut self, size: Option<usize>, chunk: Bytes) -> Option<Bytes> {
        let share = &self.exchange.share;
        match size {
            Some(size) if size == chunk.len() => return Some(chunk),
            Some(size) if !share.fill().has_capacity(size) || self.exchange.refuses(size) => {
                self.fail(overload_status(Reason::TooManyRequests, self.exchange.method));
            }
            Some(size) => {
                let (bytes, charge) =
                    (Vec::with_capacity(size), Charge::new(share, Owner::Output, size));
                self.partial = Some(PartialMessage { bytes, size, _charge: charge });
            }
            None => {}
        }
        // An empty chunk outside a message stands for the response headers.
        self.partial.as_mut()?.bytes.extend_from_slice(&chunk);
        let complete = self.partial.take_if(|partial| partial.bytes.len() == partial.size)?;
        Some(complete.bytes.into())
    }

    /// Closes the call and discards its unread responses, even if the handler has sent them all.
    fn fail(&mut self, status: Status) {
        if !self.call.is_finished() {
            self.call.abort(status.clone());
        }
        *self.exchange.status.borrow_mut() = Some(status);
        self.exchange.chunks.take();
        self.exchange.response_charge.borrow_mut().set(0);
        self.partial = None;
    }
}

impl Drop for CallReceiver {
    fn drop(&mut self) {
        self.fail(Status::canceled());
    }
}

impl Exchange {
    fn new(caller: &Caller, method: &'static Method, mut request_charge: Charge) -> Exchange {
        request_charge.set(CALL_BYTES);
        if !is_work(method) {
            request_charge.return_overdraft();
        }
        let field = |name: &str| caller.metadata.get(name);
        let sample = caller.service.tracer().and_then(|tracer| tracer.sample(&caller.io, field));
        Exchange {
            io: caller.io.clone(),
            service: caller.service.clone(),
            method,
            share: caller.share.clone(),
            opened: caller.io.now(),
            response_started: Cell::new(None),
            marks: Cell::default(),
            client: caller.client.clone(),
            subject: RefCell::new(Subject::new(sample)),
            tag: Cell::new(None),
            chunks: RefCell::default(),
            status: RefCell::default(),
            request_charge: RefCell::new(request_charge),
            response_charge: RefCell::new(Charge::new(&caller.share, Owner::Output, 0)),
            readable: Notify::default(),
            writable: Notify::default(),
        }
    }

    /// Whether the response stream gets less credit, because of memory pressure.
    pub fn is_low_on_memory(&self) -> bool {
        self.share.fill().must_shrink_buffers()
    }

    /// Whether a response of `bytes` must be refused, because unsent responses already fill the
    /// budget. One event can reach thousands of in-process calls at once, and no connection limits
    /// their number.
    fn refuses(&self, bytes: usize) -> bool {
        bytes > COPIED_PAYLOAD_BYTES_MAX
            && (is_read(self.method) || self.method.name == Name::Watch)
            && self.share.is_output_excessive()
            && !self.share.take_allowance(self.io.now(), bytes)
    }

    /// Records that the handler has consumed a request of `bytes` bytes.
    pub fn consumed(&self, bytes: usize) {
        self.service.observe(&CallEvent::Received { method: self.method, bytes });
        if self.method.mode == Mode::Bidi {
            let mut charge = self.request_charge.borrow_mut();
            // The charge is gone if the handler has already ended the call.
            let left = charge.bytes().saturating_sub(QUEUED_MESSAGE_BYTES + bytes);
            charge.set(left);
            self.writable.notify();
        }
    }

    /// Takes a response of the handler.
    pub fn deliver(&self, response: RelayResponse) {
        match response {
            RelayResponse::Unary(_, Ok(message)) if self.refuses(message.len()) => {
                self.close(overload_status(Reason::TooManyRequests, self.method));
            }
            RelayResponse::Unary(_, Ok(message)) => {
                self.queue(Some(message.len()), message);
                self.close(Status::OK);
            }
            RelayResponse::Marks(_, marks) => return self.marks.set(marks),
            RelayResponse::User(_, user) => return self.subject.borrow_mut().user = Some(user),
            RelayResponse::Decoded(call, response, marks) => {
                self.marks.set(marks);
                return self.deliver(RelayResponse::Unary(call, Ok(response.encode())));
            }
            RelayResponse::Unary(_, Err(status)) | RelayResponse::End(_, status) => {
                self.close(status);
            }
            RelayResponse::Chunk { total, bytes, .. } => self.queue(total, bytes),
            RelayResponse::Bundle(..)
            | RelayResponse::FanOutFull(..)
            | RelayResponse::Events { .. }
            | RelayResponse::Part { .. }
            | RelayResponse::Consumed(_)
            | RelayResponse::Http(..)
            | RelayResponse::Receipt(_)
            | RelayResponse::CollectCounts => {
                unreachable!("only a relay channel carries this response")
            }
        }
        self.readable.notify();
    }

    fn queue(&self, size: Option<usize>, chunk: Bytes) {
        if let Some(bytes) = size {
            self.request_charge.borrow_mut().return_overdraft();
            self.response_started.set(Some(self.io.now()));
            self.subject.borrow_mut().response_bytes = bytes;
            self.service.observe(&CallEvent::Sent { method: self.method, messages: 1, bytes });
        }
        let mut charge = self.response_charge.borrow_mut();
        let bytes = charge.bytes() + QUEUED_MESSAGE_BYTES + chunk.len();
        charge.set(bytes);
        self.chunks.borrow_mut().push_back((size, chunk));
    }

    fn take_chunk(&self) -> Option<(Option<usize>, Bytes)> {
        let (size, chunk) = self.chunks.borrow_mut().pop_front()?;
        let mut charge = self.response_charge.borrow_mut();
        let bytes = charge.bytes() - QUEUED_MESSAGE_BYTES - chunk.len();
        charge.set(bytes);
        Some((size, chunk))
    }

    /// Runs once per call, because a [`RemoteCall`] ends only once.
    fn close(&self, status: Status) {
        let (method, code) = (self.method, status.code);
        record_overload(&self.client, Some(method), &status);
        self.subject.borrow_mut().set_status(&status);
        *self.status.borrow_mut() = Some(status);
        self.request_charge.replace(Charge::new(&self.share, Owner::Calls, 0));
        self.writable.notify();
        if let Some(tag) = self.tag.take() {
            self.service.call_closed(tag, code);
        }
        // Exclude the time that the caller took to read a chunked response.
        let started = self.response_started.get().filter(|_| method.mode == Mode::Unary);
        let (opened, at) = (self.opened, started.unwrap_or_else(|| self.io.now()));
        self.service.observe(&CallEvent::Ended { method, code, took: at.since(opened) });
        if method.mode == Mode::Unary {
            let (marks, delivery) = (self.marks.get(), Delivery::InProcess);
            let timing = &Timing {
                method,
                code,
                opened,
                received: opened,
                marks,
                responded: at,
                subject: self.subject.take(),
            };
            if let Some(sample) = &timing.subject.sample {
                sampled::finish_unary(sample, timing, &self.client, at, delivery);
            }
            self.service.observe(&CallEvent::Finished {
                timing,
                client: &self.client,
                at,
                delivery,
            });
        } else {
            let subject = self.subject.borrow();
            sampled::finish_without_stages(&subject, &self.client, method, code, opened..at);
        }
    }
}
