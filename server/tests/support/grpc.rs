//! One gRPC call on a connection of its own, whose response a test reads when it wants to.

use std::os::fd::OwnedFd;

use bytes::Bytes;
use ringbolt_client::{Connection, Response, header_block};
use ringbolt_proto::method::{METHODS, Name};

/// A call whose request has been sent, up to HTTP/2's first window.
pub struct Call {
    /// The call's connection, which is closed when the call is dropped.
    pub connection: Connection,
    received: Vec<Response>,
}

impl Call {
    /// Sends the only request of a call, with `token` if there is one.
    pub fn start(to: impl Into<OwnedFd>, name: Name, token: Option<&str>, message: &[u8]) -> Call {
        Call::with_metadata(to, name, token.map(|token| ("token", token)), message)
    }

    /// Like `start`, with any key and value as its metadata.
    pub fn with_metadata(
        to: impl Into<OwnedFd>,
        name: Name,
        metadata: Option<(&str, &str)>,
        message: &[u8],
    ) -> Call {
        let mut connection = Connection::over(to.into(), None, "x").expect("it has no handshake");
        connection.set_metadata(metadata);
        Call::on(connection, name, message)
    }

    /// Like `start`, on a connection that may have TLS.
    pub fn on(mut connection: Connection, name: Name, message: &[u8]) -> Call {
        connection.use_for_one_call();
        connection.stream_responses();
        connection.call(&header_block(METHODS[name as usize].path), message);
        connection.flush().expect("the server reads");
        Call { connection, received: Vec::new() }
    }

    /// The first response message, or else the text of the status, which is empty for `OK`.
    pub fn response(mut self) -> Result<Bytes, String> {
        self.next_response()
    }

    /// Like `response`, for each message of a stream in turn.
    pub fn next_response(&mut self) -> Result<Bytes, String> {
        while self.received.is_empty() {
            let _may_have_responded_and_closed = self.connection.flush();
            self.connection.receive(&mut self.received).expect("a frame");
        }
        match self.received.remove(0) {
            Response { is_last: false, message, .. } => Ok(message.into()),
            Response { error, .. } => Err(error.map(|status| status.message).unwrap_or_default()),
        }
    }
}
