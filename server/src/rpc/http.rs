//! Requests over HTTP/2 that are not gRPC.

use std::rc::Rc;

use bytes::{Bytes, BytesMut};

use super::ClientInfo;
use super::state::{CallState, ConnectionState};
use crate::grpc::Code;
use crate::http2::hpack::encode::{put_field, put_status};
use crate::http2::{Head, StreamClosed};

/// One HTTP request, its body complete.
pub struct HttpCall {
    /// Method, path and fields.
    pub head: Rc<Head>,
    /// The body.
    pub body: Bytes,
    /// Who asks.
    pub client: Rc<ClientInfo>,
    /// Where the answer goes.
    pub responder: HttpResponder,
}

/// Where an HTTP request is answered: `respond`, or `start`, `send` … and `finish`. Dropping it
/// without an answer resets the stream.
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
    /// Answers whole. Field names are lower case.
    pub fn respond(mut self, status: u16, fields: &[(&str, &str)], body: Bytes) {
        // A stream that closed meanwhile needs no answer.
        let _ = self.put_head(status, fields);
        self.put_body(body, true);
    }

    /// Sends the head of an answer whose body follows.
    ///
    /// # Errors
    /// The client is gone.
    pub fn start(&mut self, status: u16, fields: &[(&str, &str)]) -> Result<(), StreamClosed> {
        self.put_head(status, fields)
    }

    /// Sends some of the body once there is room for it.
    ///
    /// # Errors
    /// The client is gone.
    pub async fn send(&mut self, bytes: Bytes) -> Result<(), StreamClosed> {
        // Receipt: room in the stream's queue.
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

    /// Ends the body.
    pub fn finish(self) {
        self.put_body(Bytes::new(), true);
    }

    /// Whether nobody waits for the answer any more.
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
        // A stream that closed meanwhile needs no answer.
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
