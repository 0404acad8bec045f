//! The byte stream of a connection, as the protocol layers see it: plaintext, or TLS after its
//! handshake.
//!
//! ```text
//! Socket ─┬─► Stream
//!         └─► Encrypted (record layer) ─► Session (rustls, without I/O) and Stream
//! ```

mod cause;
mod client;
mod encrypted;
mod limits;
mod session;
#[cfg(test)]
mod tests;

use std::io;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_engine::peer::{LocalFuture, Transport};
use ringbolt_io::Stream;
use ringbolt_io::net::Segments;

pub use self::cause::describe;
pub use self::client::ClientInfo;
pub use self::session::Session;

use self::encrypted::Encrypted;
use crate::budget::{BudgetShare, SocketMeter};

/// A connected socket. Clones share it, and it is closed when the last clone is dropped. One task
/// may read while another one writes.
#[derive(Clone)]
pub struct Socket {
    layer: Layer,
    meter: Option<Rc<SocketMeter>>,
}

#[derive(Clone)]
enum Layer {
    Plain(Stream),
    Tls(Rc<Encrypted>),
}

impl From<Stream> for Socket {
    fn from(stream: Stream) -> Socket {
        Socket { layer: Layer::Plain(stream), meter: None }
    }
}

impl Socket {
    /// A socket that uses TLS if it has a `session`, whose handshake must be complete.
    #[must_use]
    pub fn new(stream: Stream, session: Option<Box<Session>>) -> Socket {
        match session {
            None => Socket::from(stream),
            Some(session) => {
                Socket { layer: Layer::Tls(Rc::new(Encrypted::new(stream, session))), meter: None }
            }
        }
    }

    /// Charges the memory of the TLS state to `share`, until the socket is closed.
    pub fn charge_to(&self, share: &Rc<BudgetShare>) {
        if let Layer::Tls(encrypted) = &self.layer {
            encrypted.charge_to(share);
        }
    }

    /// Has `share` count the kernel's memory for this socket.
    #[must_use]
    pub fn metered(self, share: &Rc<BudgetShare>) -> Socket {
        Socket { meter: SocketMeter::new(share, self.stream()), ..self }
    }

    /// What counts that memory, if anything does.
    #[must_use]
    pub fn meter(&self) -> Option<&SocketMeter> {
        self.meter.as_deref()
    }

    /// Waits for data and appends it to `into`. Returns the byte count (0 at end of stream) and the
    /// buffer.
    pub async fn read(&self, into: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let (outcome, buffer) = match &self.layer {
            Layer::Plain(stream) => stream.read(into).await,
            Layer::Tls(encrypted) => encrypted.read(into).await,
        };
        if let (Some(meter), Ok(bytes)) = (&self.meter, &outcome) {
            meter.on_read(*bytes);
        }
        (outcome, buffer)
    }

    /// Sends all of `buffers` in order.
    ///
    /// # Errors
    /// Any OS or TLS error. The socket is then unusable.
    pub async fn write(&self, buffers: Vec<Bytes>) -> io::Result<()> {
        let _writing =
            self.meter.as_ref().map(|it| it.on_write(buffers.iter().map(Bytes::len).sum()));
        match &self.layer {
            Layer::Plain(stream) => stream.write(buffers).await,
            Layer::Tls(encrypted) => encrypted.write(buffers).await,
        }
    }

    /// Shuts down both directions of the connection immediately. TLS first sends its close_notify
    /// alert, if that needs no waiting.
    pub fn shutdown(&self) {
        match &self.layer {
            Layer::Plain(stream) => stream.shutdown(),
            Layer::Tls(encrypted) => encrypted.shutdown(),
        }
    }

    /// See [`Stream::limit_unsent`].
    pub fn limit_unsent(&self, bytes: u32) {
        self.stream().limit_unsent(bytes);
    }

    /// See [`Stream::abort`].
    pub fn abort(&self) {
        self.meter.iter().for_each(|meter| meter.on_abort());
        self.stream().abort();
    }

    fn stream(&self) -> &Stream {
        match &self.layer {
            Layer::Plain(stream) => stream,
            Layer::Tls(encrypted) => &encrypted.stream,
        }
    }
}

impl Transport for Socket {
    fn read(&self, into: Vec<u8>) -> LocalFuture<'_, (io::Result<usize>, Vec<u8>)> {
        Box::pin(Socket::read(self, into))
    }

    fn write(&self, buffers: Vec<Bytes>) -> LocalFuture<'_, io::Result<()>> {
        Box::pin(Socket::write(self, buffers))
    }

    fn shutdown(&self) {
        Socket::shutdown(self);
    }

    fn segments(&self) -> Option<Segments> {
        self.stream().segments()
    }
}
