//! The asynchronous socket API for tasks: [`Listener`] and [`Stream`].

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::rc::Rc;

use bytes::Bytes;
use rustix::net::RecvFlags;

use crate::driver::{Done, HandleId, Op};
use crate::exec::Io;
pub use crate::system::inherited::InheritedSocket;

/// A socket address to bind or connect to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Address {
    /// TCP over IPv4 or IPv6.
    Tcp(SocketAddr),
    /// A Unix socket file.
    Unix(PathBuf),
    /// A Unix socket in the abstract namespace. The name excludes the leading zero byte.
    Abstract(Vec<u8>),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => write!(f, "{address}"),
            Address::Unix(path) => write!(f, "{}", path.display()),
            Address::Abstract(name) => write!(f, "@{}", String::from_utf8_lossy(name)),
        }
    }
}

/// Options for binding a listener. A stale Unix socket file (one without a listener) is always
/// replaced; a live one causes `AddrInUse`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenOptions {
    /// Sets SO_REUSEPORT on a TCP listener.
    pub reuse_port: bool,
    /// Whether SO_REUSEADDR was requested. TCP listeners always set it, as Go's net package does.
    pub reuse_address: bool,
    /// Permission bits of a Unix socket file.
    pub socket_mode: Option<u32>,
    /// User id and group id of a Unix socket file. `None` leaves that id unchanged.
    pub socket_owner: Option<(Option<u32>, Option<u32>)>,
    /// Listens on this socket instead of binding one. The other options then do not apply.
    pub inherited: Option<InheritedSocket>,
}

/// The remote end of an accepted connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAddress {
    /// A description for logs: `ip:port`, or the Unix socket with the client's pid and uid.
    pub name: String,
    /// The pid, uid and gid of a client on a Unix socket (`SO_PEERCRED`).
    pub credentials: Option<(i32, u32, u32)>,
    /// The supplementary groups that a client on a Unix socket had when it connected.
    pub groups: Vec<u32>,
}

/// A listening socket. Dropping it closes the socket and removes the file that it created.
pub struct Listener {
    io: Io,
    listener: HandleId,
    address: Address,
}

impl Listener {
    pub(crate) fn bind(io: Io, address: &Address, options: &ListenOptions) -> io::Result<Listener> {
        let (listener, address) = io.driver().listen(address, options)?;
        Ok(Listener { io, listener, address })
    }

    /// The address actually bound. If port 0 was requested, it has the assigned port.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Waits for the next connection.
    ///
    /// # Errors
    /// Any OS error. If the process is out of file descriptors, the caller should wait and retry.
    pub async fn accept(&self) -> io::Result<(Stream, ClientAddress)> {
        match self.io.op(Op::Accept { listener: self.listener }).await {
            Done::Accepted(result) => {
                result.map(|(stream, client)| (Stream::new(self.io.clone(), stream), client))
            }
            other => unreachable!("accept completed with {other:?}"),
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.io.driver().close(self.listener);
    }
}

struct Inner {
    io: Io,
    stream: HandleId,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.io.driver().close(self.stream);
    }
}

/// A connected socket in transit between two shards. Dropping it closes the socket. See
/// [`Stream::detach`] and [`Io::adopt`].
#[derive(Debug)]
pub struct Detached(pub(crate) OwnedFd);

impl Detached {
    /// Copies the first bytes that have arrived into `buffer`, without consuming them and without
    /// waiting. Returns their count, which is 0 at end of stream.
    ///
    /// # Errors
    /// `WouldBlock` if nothing has arrived yet, or any other OS error.
    pub fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let (size, _) = rustix::net::recv(&self.0, buffer, RecvFlags::PEEK | RecvFlags::DONTWAIT)?;
        Ok(size)
    }
}

/// A connected socket. Clones share it, and it is closed when the last clone is dropped.
#[derive(Clone)]
pub struct Stream {
    inner: Rc<Inner>,
}

impl Stream {
    pub(crate) fn new(io: Io, stream: HandleId) -> Stream {
        Stream { inner: Rc::new(Inner { io, stream }) }
    }

    /// Removes the socket from this shard, so that another shard can adopt it.
    ///
    /// # Errors
    /// Returns the stream if it has clones, or if its driver cannot release it: io_uring once it
    /// has been read or written, epoll while an operation is pending, and the simulation always.
    pub fn detach(self) -> Result<Detached, Stream> {
        let inner = Rc::try_unwrap(self.inner).map_err(|inner| Stream { inner })?;
        match inner.io.driver().detach(inner.stream) {
            Some(socket) => Ok(Detached(socket)),
            None => Err(Stream { inner: Rc::new(inner) }),
        }
    }

    /// Waits for data and appends it to `into`. Returns the byte count (0 at end of stream) and the
    /// buffer.
    pub async fn read(&self, into: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        match self.inner.io.op(Op::Receive { stream: self.inner.stream, into }).await {
            Done::Received(result, into) => (result, into),
            other => unreachable!("receive completed with {other:?}"),
        }
    }

    /// Sends all of `buffers` in order. On return, the kernel has accepted every byte.
    ///
    /// # Errors
    /// Any OS error. The stream is then unusable.
    pub async fn write(&self, buffers: Vec<Bytes>) -> io::Result<()> {
        match self.inner.io.op(Op::Send { stream: self.inner.stream, buffers }).await {
            Done::Sent(result) => result,
            other => unreachable!("send completed with {other:?}"),
        }
    }

    /// Starts to send `buffers` now, after any earlier writes, and ignores the outcome. The bytes
    /// that the kernel accepts immediately are still sent if `shutdown` is called next.
    pub fn write_without_waiting(&self, buffers: Vec<Bytes>) {
        // A send runs to completion without its future.
        drop(self.inner.io.op(Op::Send { stream: self.inner.stream, buffers }));
        self.inner.io.driver().flush();
    }

    /// Shuts down both directions of the connection immediately.
    pub fn shutdown(&self) {
        self.inner.io.driver().shutdown(self.inner.stream);
    }

    /// Like `shutdown`, but closing then resets the connection, which frees its unsent data.
    pub fn abort(&self) {
        self.with_socket(|socket| drop(socket.set_linger(Some(std::time::Duration::ZERO))));
        self.shutdown();
    }

    /// Makes writes wait while the kernel holds `bytes` that it cannot send yet. Data in flight
    /// does not count (`TCP_NOTSENT_LOWAT`). If the socket already has a lower limit, that is kept.
    /// It has no effect on a Unix socket.
    pub fn limit_unsent(&self, bytes: u32) {
        self.with_socket(|socket| {
            if socket.tcp_notsent_lowat().is_ok_and(|limit| limit == 0 || limit > bytes) {
                drop(socket.set_tcp_notsent_lowat(bytes));
            }
        });
    }

    /// Returns how much memory the kernel and the driver hold for this socket's data. This costs
    /// one system call.
    #[must_use]
    pub fn buffers(&self) -> SocketBuffers {
        let mut buffers = SocketBuffers::default();
        self.with_socket(|socket| buffers = crate::system::sockets::buffers(socket));
        buffers.receive_bytes += self.inner.io.driver().unread_bytes(self.inner.stream);
        buffers
    }

    /// Returns the kernel's counts of TCP segments, or `None` for a Unix socket and on a kernel
    /// that keeps none. This costs one system call.
    #[must_use]
    pub fn segments(&self) -> Option<Segments> {
        self.inner.io.driver().segments(self.inner.stream)
    }

    fn with_socket(&self, mut visit: impl FnMut(&socket2::Socket)) {
        self.inner.io.driver().with_socket(self.inner.stream, &mut visit);
    }
}

/// The kernel's and the driver's memory for the data of a socket; zero where it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SocketBuffers {
    /// Memory for data that has arrived but has not been read yet.
    pub receive_bytes: usize,
    /// Memory for data that was written but has not reached the other side yet.
    pub send_bytes: usize,
}

/// The kernel's counts for a TCP connection. The remote kernel acknowledges segments even while the
/// remote process is paused, so they show whether that machine is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segments {
    /// All segments that have arrived, including bare acknowledgements. The count may wrap around.
    pub received: u64,
    /// The segments that have been sent and not acknowledged.
    pub unacknowledged: u64,
}
