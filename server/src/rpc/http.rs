//! HTTP/2 requests that are not gRPC, such as `/health` and `/metrics`.

use std::rc::Rc;

use bytes::{Bytes, BytesMut};

use super::ClientInfo;
use super::state::{CallState, ConnectionState};
use crate::grpc::Code;
use crate::http2::hpack::encode::{put_field, put_status};
use crate::http2::{Head, StreamClosed};

/// An HTTP request whose body has arrived completely.
pub struct HttpCall {
    /// The method, path and header fields.
    pub head: Rc<Head>,
    /// The request body, charged to the memory budget until the call closes.
    pub body: Bytes,
    /// The identity of the client.
    pub client: Rc<ClientInfo>,
    /// The handle for sending the response.
    pub responder: HttpResponder,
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
            body: state.take_body(call),
            client: state.client.clone(),
            responder: HttpResponder { connection: state.clone(), call: call.clone() },
        }
    }
}

impl HttpResponder {
    /// Sends a complete response. Field names must be lower case.
    pub fn respond(mut self, status: u16, fields: &[(&str, &str)], body: Bytes) {
        // An error means that the stream has closed and needs no response.
        let _ = self.put_head(status, fields);
        self.put_body(body, true);
    }

    /// Sends the status and header fields of a response whose body follows.
    ///
    /// # Errors
    /// The stream is closed.
    pub fn start(&mut self, status: u16, fields: &[(&str, &str)]) -> Result<(), StreamClosed> {
        self.put_head(status, fields)
    }

    /// Waits until the stream's send queue has capacity, then queues a part of the body.
    ///
    /// # Errors
    /// The stream is closed.
    pub async fn send(&mut self, bytes: Bytes) -> Result<(), StreamClosed> {
        // Backpressure: wait for capacity in the stream's send queue.
        std::future::poll_fn(|context| {
            if self.is_closed() || self.connection.has_capacity(&self.call) {
                return std::task::Poll::Ready(());
            }
            self.call.waiters.borrow_mut().capacity = Some(context.waker().clone());
            std::task::Poll::Pending
        })
        .await;
        if self.is_closed() {
            return Err(StreamClosed);
        }
        self.connection.http.borrow_mut().send_data(self.call.id, &[], bytes, false)?;
        self.connection.output.notify();
        Ok(())
    }

    /// Ends the body and closes the call.
    pub fn finish(self) {
        self.put_body(Bytes::new(), true);
    }

    /// Whether the call has closed, for example by a reset or a lost connection.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.call.close_code.get().is_some()
    }

    fn put_head(&mut self, status: u16, fields: &[(&str, &str)]) -> Result<(), StreamClosed> {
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

    fn put_body(&self, body: Bytes, end: bool) {
        if end && !self.connection.remove(&self.call, Code::Ok) {
            return;
        }
        // An error means that the stream has closed and needs no response.
        let _ = self.connection.http.borrow_mut().send_data(self.call.id, &[], body, end);
        self.connection.output.notify();
    }
}

impl Drop for HttpResponder {
    fn drop(&mut self) {
        if self.connection.remove(&self.call, Code::Internal) {
            let internal = crate::http2::ErrorCode::INTERNAL;
            self.connection.http.borrow_mut().reset(self.call.id, internal);
            self.connection.output.notify();
        }
    }
}
