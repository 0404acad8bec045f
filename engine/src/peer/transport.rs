//! The traits through which the peer protocol gets its connections. The engine knows nothing of TLS
//! or DNS, so the server implements them with real sockets, and the simulation with its own.

use std::io;
use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_io::Stream;
use ringbolt_io::net::Segments;

/// The start of the line that opens a connection, with the protocol version. An HTTP server, such
/// as etcd's peer port, rejects that line at once.
const GREETING: &str = "RINGBOLT-PEER/1 ";
/// Maximum length of the greeting line.
pub const GREETING_BYTES_MAX: usize = 512;

/// A boxed future that stays on its shard.
pub type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A byte stream to a peer: a socket, or a layer such as TLS over one. Dropping it closes it.
pub trait Transport {
    /// Appends data to `into`. Returns the byte count (0 at the end of the stream) and the buffer.
    fn read(&self, into: Vec<u8>) -> LocalFuture<'_, (io::Result<usize>, Vec<u8>)>;
    /// Sends all of `buffers`, which hold whole frames.
    fn write(&self, buffers: Vec<Bytes>) -> LocalFuture<'_, io::Result<()>>;
    /// Ends the stream in both directions, and with it any read or write in progress.
    fn shutdown(&self);
    /// The kernel's counts of TCP segments. Without them, a lost machine at the other end is
    /// noticed only after the election timeout.
    fn segments(&self) -> Option<Segments> {
        None
    }
}

impl Transport for Stream {
    fn read(&self, into: Vec<u8>) -> LocalFuture<'_, (io::Result<usize>, Vec<u8>)> {
        Box::pin(Stream::read(self, into))
    }

    fn write(&self, buffers: Vec<Bytes>) -> LocalFuture<'_, io::Result<()>> {
        Box::pin(Stream::write(self, buffers))
    }

    fn shutdown(&self) {
        Stream::shutdown(self);
    }

    fn segments(&self) -> Option<Segments> {
        Stream::segments(self)
    }
}

/// Opens connections to peers.
pub trait Dialer {
    /// Begins a lookup for a peer URL, and waits for it if no address is known. That must not count
    /// against the time for a dial: with slow name servers, no dial would ever succeed.
    fn look_up<'a>(&'a self, _url: &'a str) -> LocalFuture<'a, ()> {
        Box::pin(async {})
    }

    /// Connects to a peer URL, with the result of the latest lookup. The future may be dropped.
    /// `InvalidData` means that a server answers there, but TLS has failed.
    fn dial<'a>(&'a self, url: &'a str) -> LocalFuture<'a, io::Result<Rc<dyn Transport>>>;
}

/// A connection accepted on the peer port.
pub struct Incoming {
    /// The stream after `received`.
    pub transport: Rc<dyn Transport>,
    /// The bytes that were already read from it, starting with the first.
    pub received: Vec<u8>,
    /// The remote address, for the log.
    pub from: String,
}

/// What the first bytes of a connection are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// More bytes are needed to tell.
    Incomplete,
    /// Another protocol.
    Foreign,
    /// A peer that wants this keyspace.
    Keyspace(String),
}

impl Greeting {
    /// Classifies the bytes received so far.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Greeting {
        let bytes = &bytes[..bytes.len().min(GREETING_BYTES_MAX)];
        let Some(rest) = bytes.strip_prefix(GREETING.as_bytes()) else {
            let is_prefix = GREETING.as_bytes().starts_with(bytes);
            return if is_prefix { Greeting::Incomplete } else { Greeting::Foreign };
        };
        match rest.iter().position(|byte| *byte == b'\n') {
            Some(end) => Greeting::Keyspace(String::from_utf8_lossy(&rest[..end]).trim().into()),
            None if bytes.len() < GREETING_BYTES_MAX => Greeting::Incomplete,
            None => Greeting::Foreign,
        }
    }

    pub(super) fn encode(keyspace: &str) -> Bytes {
        format!("{GREETING}{keyspace}\r\n").into()
    }
}
