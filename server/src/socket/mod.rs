//! The byte stream of a connection, as the protocol layers see it.

use std::io;

use bytes::Bytes;
use ringbolt_io::Stream;

/// A connected socket. Clones share it, and it is closed when the last clone is dropped.
#[derive(Clone)]
pub struct Socket(Stream);

impl From<Stream> for Socket {
    fn from(stream: Stream) -> Socket {
        Socket(stream)
    }
}

impl Socket {
    /// Waits for data and appends it to `into`. Returns the byte count (0 at end of stream) and the
    /// buffer.
    pub async fn read(&self, into: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        self.0.read(into).await
    }

    /// Sends all of `buffers` in order.
    ///
    /// # Errors
    /// Any OS error. The socket is then unusable.
    pub async fn write(&self, buffers: Vec<Bytes>) -> io::Result<()> {
        self.0.write(buffers).await
    }

    /// Shuts down both directions of the connection immediately.
    pub fn shutdown(&self) {
        self.0.shutdown();
    }
}
