//! Requests that are not gRPC, such as `/health`, `/metrics` and those of the JSON gateway.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::{Bytes, BytesMut};
use slab::Slab;

use super::state::{CallState, ConnectionState};
use super::{ClientInfo, Service};
use crate::budget::BudgetShare;
use crate::codec::grpc::Code;
use crate::codec::http2::hpack::encode::{put_field, put_status};
use crate::codec::http2::{Head, StreamClosed};

/// The connection on which an HTTP request arrived, as its handler needs it.
#[derive(Clone)]
pub struct HttpClient {
    /// The identity of the client.
    pub info: Rc<ClientInfo>,
    /// Handles the calls that the gateway makes for the client.
    pub service: Rc<dyn Service>,
    /// The memory budget to which request and response buffers are charged.
    pub share: Rc<BudgetShare>,
    /// Size of the largest request message.
    pub message_bytes_max: usize,
    /// The connection's part in a graceful shutdown.
    pub drain: Rc<HttpDrain>,
}

/// Lets a graceful shutdown wait for the HTTP responses on one connection.
#[derive(Default)]
pub struct HttpDrain {
    is_stopping: Cell<bool>,
    /// Each pending response holds a clone.
    pending: Rc<()>,
    /// Each open stream holds a clone. A stream need never end, so it counts as pending only once
    /// the shutdown has told it to.
    streams: Rc<()>,
    /// The tasks that wait in `stopping`. HTTP/2 can have several on one connection.
    waiters: RefCell<Slab<Waker>>,
}

/// A task's place in `HttpDrain::waiters`, which it leaves when this is dropped.
struct Waiter<'a>(&'a HttpDrain, usize);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiters.borrow_mut().remove(self.1);
    }
}

impl HttpDrain {
    /// Returns a token that makes a shutdown wait until it is dropped.
    #[must_use]
    pub fn hold(&self) -> Rc<()> {
        self.pending.clone()
    }

    /// As [`HttpDrain::hold`], for a stream.
    #[must_use]
    pub fn hold_stream(&self) -> Rc<()> {
        self.streams.clone()
    }

    /// Whether the shutdown has begun, so that the connection should close after its response.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// Completes when the shutdown has begun.
    pub async fn stopping(&self) {
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let _waiter = Waiter(self, self.waiters.borrow_mut().insert(waker));
        poll_fn(|_| if self.is_stopping() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    pub(crate) fn stop(&self) {
        self.is_stopping.set(true);
        self.waiters.borrow().iter().for_each(|(_, waker)| waker.wake_by_ref());
    }

    pub(crate) fn has_pending_responses(&self) -> bool {
        Rc::strong_count(&self.pending) > 1
            || (self.is_stopping() && Rc::strong_count(&self.streams) > 1)
    }
}

impl HttpClient {
    pub(crate) fn of(state: &ConnectionState) -> HttpClient {
        HttpClient {
            info: state.client.clone(),
            service: state.context.service.clone(),
            share: state.context.share.clone(),
            message_bytes_max: state.context.message_bytes_max,
            drain: state.drain.clone(),
        }
    }
}

/// An HTTP/2 request.
pub struct HttpCall {
    /// The method, path and header fields.
    pub head: Rc<Head>,
    /// The request body.
    pub body: HttpBody,
    /// The connection.
    pub client: HttpClient,
    /// The handle for sending the response.
    pub responder: HttpResponder,
}

/// The body of an HTTP/2 request. Backpressure: its stream gets credit only for what is taken.
pub struct HttpBody {
    connection: Rc<ConnectionState>,
    call: Rc<CallState>,
}

impl HttpBody {
    /// Takes the bytes that have arrived so far. The caller is charged for them from now on.
    pub fn take(&mut self) -> Bytes {
        self.connection.take_body(&self.call)
    }

    /// Lets the client send `bytes` more without waiting for credit. The caller has reserved them.
    pub fn open_window(&self, bytes: usize) {
        let mut http = self.connection.http.borrow_mut();
        http.open_stream_window(self.call.id, bytes);
        http.open_connection_window(bytes);
        self.connection.output.notify();
    }

    /// Waits for the next part of the body. Returns `None` at its end.
    ///
    /// # Errors
    /// The call is closed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, StreamClosed> {
        poll_fn(|context| {
            let part = self.take();
            if self.call.close_code.get().is_some() {
                return Poll::Ready(Err(StreamClosed));
            } else if !part.is_empty() || self.call.inbox.borrow().ended {
                return Poll::Ready(Ok(Some(part).filter(|part| !part.is_empty())));
            }
            self.call.waiters.borrow_mut().next = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Discards the rest of the body, and completes when the call closes.
    pub async fn discard_until_closed(&mut self) {
        while let Ok(Some(_)) = self.next().await {}
        poll_fn(|context| {
            self.call.waiters.borrow_mut().closed = Some(context.waker().clone());
            if self.call.close_code.get().is_some() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Sends the response to an HTTP request: either `respond`, or `start`, any number of `send`, and
/// `finish`. Dropping it before the response is complete resets the stream.
pub struct HttpResponder {
    connection: Rc<ConnectionState>,
    call: Rc<CallState>,
}

impl HttpCall {
    pub(crate) fn new(state: &Rc<ConnectionState>, call: &Rc<CallState>) -> HttpCall {
        HttpCall {
            head: call.request.head.clone(),
            body: HttpBody { connection: state.clone(), call: call.clone() },
            client: HttpClient::of(state),
            responder: HttpResponder { connection: state.clone(), call: call.clone() },
        }
    }
}

impl HttpResponder {
    /// Sends a complete response. Field names must be lower case.
    pub fn respond(mut self, status: u16, fields: &[(&str, &str)], body: Bytes) {
        // An error means that the stream has closed and needs no response.
        let _ = self.start(status, fields);
        self.end_with(body);
    }

    /// Sends the status and header fields of a response whose body follows.
    ///
    /// # Errors
    /// The stream is closed.
    pub fn start(&mut self, status: u16, fields: &[(&str, &str)]) -> Result<(), StreamClosed> {
        if self.is_closed() {
            return Err(StreamClosed);
        }
        let mut block = BytesMut::new();
        put_status(&mut block, status);
        for (name, value) in fields {
            put_field(&mut block, name.as_bytes(), value.as_bytes());
        }
        self.call.headers_sent.set(true);
        self.connection.http.borrow_mut().send_block(self.call.id, block.freeze(), false)?;
        self.connection.output.notify();
        Ok(())
    }

    /// Waits until the stream's send queue has capacity, then queues a part of the body.
    ///
    /// # Errors
    /// The stream is closed.
    pub async fn send(&mut self, bytes: Bytes) -> Result<(), StreamClosed> {
        // Backpressure: wait for capacity in the stream's send queue.
        poll_fn(|context| {
            if self.is_closed() || self.connection.has_capacity(&self.call) {
                return Poll::Ready(());
            }
            self.call.waiters.borrow_mut().capacity = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
        if self.is_closed() {
            return Err(StreamClosed);
        }
        self.connection.http.borrow_mut().send_data(self.call.id, &[], bytes, false)?;
        // The writer may be blocked on the socket, so it cannot be left to charge this output.
        self.connection.update_charges();
        self.connection.output.notify();
        Ok(())
    }

    /// Ends the body and closes the call.
    pub fn finish(self) {
        self.end_with(Bytes::new());
    }

    /// Whether the call has closed, for example by a reset or a lost connection.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.call.close_code.get().is_some()
    }

    fn end_with(&self, body: Bytes) {
        if !self.connection.remove(&self.call, Code::Ok) {
            return;
        }
        // An error means that the stream has closed and needs no response.
        let _ = self.connection.http.borrow_mut().send_data(self.call.id, &[], body, true);
        self.connection.update_charges();
        self.connection.output.notify();
    }
}

impl Drop for HttpResponder {
    fn drop(&mut self) {
        if self.connection.remove(&self.call, Code::Internal) {
            let internal = crate::codec::http2::ErrorCode::INTERNAL;
            self.connection.http.borrow_mut().reset(self.call.id, internal);
            self.connection.output.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection above the limit is closed as soon as no response is pending on it.
    #[test]
    fn a_stream_is_pending_only_during_a_shutdown() {
        let drain = HttpDrain::default();
        let stream = drain.hold_stream();
        assert!(!drain.has_pending_responses());
        drain.stop();
        assert!(drain.has_pending_responses());
        drop(stream);
        assert!(!drain.has_pending_responses());
    }
}
