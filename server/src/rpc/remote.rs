//! Calls whose connection lives on another shard, as their handlers on the home shard see them.
//!
//! The relay opens these calls and feeds them; invariants R1 to R5 are stated in `relay/mod.rs`.
//! The types live here so that [`super::Responder`] reaches them without dynamic dispatch.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Waker;

use bytes::Bytes;
use ringbolt_proto::method::Mode;

use super::outbox::Outbox;
use super::state::Waiters;
use crate::grpc::{Code, Status};
use crate::http::Response;
use crate::http2::StreamClosed;
use crate::limits::{RELAY_CHUNKS_MAX, STREAM_QUEUE_BYTES_MAX, STREAM_QUEUE_LOW_MEMORY_BYTES};

/// Names a call of a lane while it lasts.
pub type CallId = u32;
/// Fields that crossed, with their values.
pub type ForwardedMetadata = Vec<(&'static str, Bytes)>;

/// What the home tells the shard of a connection.
pub enum RelayResponse {
    /// The answer of a unary call. The call is over.
    Unary(CallId, Result<Bytes, Status>),
    /// Payload of a streaming answer; with `total`, the first piece of a message of that size.
    Chunk {
        /// Which call.
        call: CallId,
        /// Size of the message that begins.
        total: Option<usize>,
        /// The payload.
        bytes: Bytes,
    },
    /// The end of any other call. The call is over.
    End(CallId, Status),
    /// A message of the client has been taken.
    Consumed(CallId),
    /// The answer of a request that is not gRPC.
    Http(CallId, Box<Response>),
    /// Asks for [`Asked::Counts`].
    CollectCounts,
}

/// The open calls of one relay channel, and the outbox for their responses.
#[derive(Default)]
pub(crate) struct RemoteCalls {
    /// Set while the proxy on the other shard is connected.
    out: RefCell<Option<Rc<Outbox<RelayResponse>>>>,
    /// Indexed by `CallId`.
    calls: RefCell<Vec<Option<Rc<RemoteCall>>>>,
    /// Open calls that are not bidirectional streams.
    responses_pending: Cell<usize>,
    /// The other shard reports memory pressure, so response streams get less credit.
    pub low_memory: Cell<bool>,
}

impl RemoteCalls {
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

    /// Registers a call under the id that the proxy chose. Bidirectional calls have no `request`.
    pub fn open(
        self: &Rc<Self>,
        id: CallId,
        mode: Mode,
        request: Option<Result<Bytes, Status>>,
    ) -> Rc<RemoteCall> {
        let call = Rc::new(RemoteCall {
            id,
            table: self.clone(),
            is_bidi: mode == Mode::Bidi,
            inbox: RefCell::new(request.into_iter().collect()),
            ended: Cell::new(mode != Mode::Bidi),
            close_code: Cell::new(None),
            finished: Cell::new(false),
            in_flight: Cell::new((0, 0)),
            waiters: RefCell::default(),
        });
        let index = usize::try_from(id).expect("a call id fits in usize");
        let mut calls = self.calls.borrow_mut();
        if calls.len() <= index {
            calls.resize(index + 1, None);
        }
        assert!(calls[index].is_none(), "call id {id} is already in use");
        calls[index] = Some(call.clone());
        self.responses_pending.set(self.responses_pending.get() + usize::from(!call.is_bidi));
        call
    }

    /// The call with this id, or `None` if its handler has already ended it.
    pub fn get(&self, id: CallId) -> Option<Rc<RemoteCall>> {
        self.calls.borrow().get(usize::try_from(id).ok()?)?.clone()
    }

    /// Queues a message for the proxy. The message is dropped if the proxy is not connected.
    pub fn send(&self, response: RelayResponse) {
        if let Some(out) = &*self.out.borrow() {
            out.push(response);
        }
    }

    /// Cancels all open calls and closes the outbox.
    pub fn close(&self) {
        let open: Vec<_> = self.calls.borrow().iter().flatten().cloned().collect();
        for call in open {
            call.cancel(Code::Canceled);
        }
        let out = self.out.borrow_mut().take();
        if let Some(out) = out {
            out.close();
        }
    }
}

/// A call of another shard: the far kind of `Requests` and `Responder`.
pub(crate) struct RemoteCall {
    id: CallId,
    table: Rc<RemoteCalls>,
    /// The client may send more than one message.
    is_bidi: bool,
    inbox: RefCell<VecDeque<Result<Bytes, Status>>>,
    /// The client has sent all.
    ended: Cell<bool>,
    close_code: Cell<Option<Code>>,
    /// The other shard was told the end.
    finished: Cell<bool>,
    /// Bytes and pieces on their way or without room.
    in_flight: Cell<(usize, usize)>,
    pub waiters: RefCell<Waiters>,
}

impl RemoteCall {
    /// The next message of the client if it is here.
    pub fn take_message(&self) -> Option<Result<Bytes, Status>> {
        let message = self.inbox.borrow_mut().pop_front()?;
        if self.is_bidi {
            self.table.send(RelayResponse::Consumed(self.id));
        }
        Some(message)
    }

    /// The client has sent all.
    pub fn has_ended(&self) -> bool {
        self.ended.get()
    }

    /// Why nobody waits for the answer any more.
    pub fn close_code(&self) -> Option<Code> {
        self.close_code.get()
    }

    /// The other shard was told the end.
    pub fn is_finished(&self) -> bool {
        self.finished.get()
    }

    /// Whether a piece may be sent now.
    pub fn has_capacity(&self) -> bool {
        let (bytes, chunks) = self.in_flight.get();
        let low_memory = self.table.low_memory.get();
        let limit = if low_memory { STREAM_QUEUE_LOW_MEMORY_BYTES } else { STREAM_QUEUE_BYTES_MAX };
        bytes < limit && chunks < RELAY_CHUNKS_MAX
    }

    /// Sends payload; with `total`, the first piece of a message of that size.
    pub fn send(&self, total: Option<usize>, bytes: Bytes) -> Result<(), StreamClosed> {
        if self.close_code.get().is_some() || self.finished.get() {
            return Err(StreamClosed);
        }
        let (in_flight, chunks) = self.in_flight.get();
        self.in_flight.set((in_flight + bytes.len(), chunks + 1));
        self.table.send(RelayResponse::Chunk { call: self.id, total, bytes });
        Ok(())
    }

    /// Answers a unary call.
    pub fn respond(&self, response: Result<Bytes, Status>) {
        self.close(|call| RelayResponse::Unary(call, response));
    }

    /// Ends the call.
    pub fn end(&self, status: Status) {
        self.close(|call| RelayResponse::End(call, status));
    }

    fn close(&self, response: impl FnOnce(CallId) -> RelayResponse) {
        if self.finished.replace(true) {
            return;
        }
        let index = usize::try_from(self.id).expect("a call's number fits an index");
        self.table.calls.borrow_mut()[index] = None;
        let owed = &self.table.responses_pending;
        owed.set(owed.get() - usize::from(!self.is_bidi));
        self.table.send(response(self.id));
    }

    /// Queues the next request message of a bidirectional stream.
    pub fn push_message(&self, message: Result<Bytes, Status>) {
        self.inbox.borrow_mut().push_back(message);
        self.wake(|waiters| waiters.next.take());
    }

    /// Records that the client has sent its last message.
    pub fn half_close(&self) {
        self.ended.set(true);
        self.wake(|waiters| waiters.next.take());
    }

    /// Returns flow-control credit to the response stream (R3).
    pub fn add_credit(&self, bytes: usize, chunks: usize) {
        let (in_flight, count) = self.in_flight.get();
        self.in_flight.set((in_flight.saturating_sub(bytes), count.saturating_sub(chunks)));
        self.wake(|waiters| waiters.capacity.take());
    }

    /// Marks the call as closed and wakes its handler, which must still end it (R4).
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
