//! A byte stream to a server: TCP or Unix, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use ringbolt_connect::tls::dialed_name;
use ringbolt_connect::url::split_host_port;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType};
use rustls::ClientConnection;

use super::Endpoint;
use crate::limits::READ_BYTES;

/// A connected socket. It blocks until [`Socket::set_nonblocking`].
pub struct Socket {
    raw: Raw,
    tls: Option<Box<Session>>,
}

struct Raw(OwnedFd);

struct Session {
    connection: ClientConnection,
    /// Receives ciphertext. rustls itself would read only 4 KiB per system call.
    ciphertext: Vec<u8>,
}

impl Socket {
    /// Connects, without Nagle's algorithm. Each step and each later read or write has `timeout`.
    pub fn open(endpoint: &Endpoint, timeout: Duration) -> io::Result<Socket> {
        let fd = match endpoint {
            Endpoint::Tcp(address) | Endpoint::Tls(address, _) => connect_tcp(address, timeout)?,
            Endpoint::Unix(path) | Endpoint::UnixTls(path, _) => connect_unix(path, timeout)?,
        };
        let mut socket = Socket::from_fd(fd);
        socket.set_timeout(timeout)?;
        if let Some(config) = endpoint.tls() {
            let name = dialed_name(endpoint.host());
            let name = name.ok_or_else(|| io::Error::other("the host is no valid name"))?;
            let session = ClientConnection::new(config.clone(), name);
            socket.start_tls(session.map_err(io::Error::other)?)?;
        }
        Ok(socket)
    }

    /// Takes over a connected socket.
    pub fn from_fd(fd: OwnedFd) -> Socket {
        Socket { raw: Raw(fd), tls: None }
    }

    /// Completes the handshake of `connection`, which then carries all reads and writes.
    pub fn start_tls(&mut self, mut connection: ClientConnection) -> io::Result<()> {
        // rustls needs no buffer limit, because HTTP/2 flow control limits what is written.
        connection.set_buffer_limit(None);
        while connection.is_handshaking() {
            connection.complete_io(&mut self.raw)?;
        }
        self.tls = Some(Box::new(Session { connection, ciphertext: vec![0; READ_BYTES] }));
        Ok(())
    }

    /// Returns true if the stream has TLS.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the socket, which stays connected, and its TLS session.
    pub fn into_parts(self) -> (OwnedFd, Option<ClientConnection>) {
        (self.raw.0, self.tls.map(|session| session.connection))
    }

    /// Sets the timeout of each blocking read and write.
    pub fn set_timeout(&self, time: Duration) -> io::Result<()> {
        set_socket_timeout(self, Timeout::Recv, Some(time))?;
        Ok(set_socket_timeout(self, Timeout::Send, Some(time))?)
    }

    /// Makes reads and writes fail with `WouldBlock` instead of waiting.
    pub fn set_nonblocking(&self) -> io::Result<()> {
        Ok(rustix::io::ioctl_fionbio(self, true)?)
    }

    /// Writes `out` and removes from it what was taken. After `WouldBlock`, call it again.
    pub fn write(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            while !out.is_empty() {
                let count = self.raw.write(out)?;
                out.drain(..count);
            }
            return Ok(());
        };
        loop {
            while tls.connection.wants_write() {
                tls.connection.write_tls(&mut self.raw)?;
            }
            if out.is_empty() {
                return Ok(());
            }
            tls.connection.writer().write_all(out)?;
            out.clear();
        }
    }

    /// Does one read, without TLS.
    pub fn read_plaintext(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        assert!(self.tls.is_none(), "the caller's buffer would receive ciphertext");
        not_closed(self.raw.read(buffer)?)
    }

    /// Does one read into `input` at `at`, and returns the number of bytes. Without TLS they are at
    /// most `limit`. With TLS, `input` grows to take all complete records, so that nothing waits
    /// here while the socket is idle, and the number may be 0.
    pub fn read(&mut self, input: &mut Vec<u8>, at: usize, limit: usize) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            let end = at.saturating_add(limit).min(input.len());
            return self.read_plaintext(&mut input[at..end]);
        };
        let count = not_closed(self.raw.read(&mut tls.ciphertext)?)?;
        let (mut rest, mut end) = (&tls.ciphertext[..count], at);
        while !rest.is_empty() && tls.connection.read_tls(&mut rest)? > 0 {
            let state = tls.connection.process_new_packets().map_err(io::Error::other)?;
            let start = end;
            end += state.plaintext_bytes_to_read();
            input.resize(input.len().max(end), 0);
            tls.connection.reader().read_exact(&mut input[start..end])?;
        }
        Ok(end - at)
    }
}

fn not_closed(count: usize) -> io::Result<usize> {
    if count == 0 {
        return Err(io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection"));
    }
    Ok(count)
}

fn connect_tcp(address: &str, timeout: Duration) -> io::Result<OwnedFd> {
    let mut error = io::Error::other("the name has no address");
    let parts = split_host_port(address).and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let parts: (&str, u16) =
        parts.ok_or_else(|| io::Error::other("the address is not host:port"))?;
    for address in parts.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(socket) => return socket.set_nodelay(true).map(|()| socket.into()),
            Err(failure) => error = failure,
        }
    }
    Err(error)
}

/// Connects to a Unix socket. The send timeout also limits the wait for a place in the server's
/// accept queue.
fn connect_unix(path: &Path, timeout: Duration) -> io::Result<OwnedFd> {
    let (family, flags) = (AddressFamily::UNIX, SocketFlags::CLOEXEC);
    let fd = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    set_socket_timeout(&fd, Timeout::Send, Some(timeout))?;
    let address = match path.as_os_str().as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddrUnix::new_abstract_name(name)?,
        None => SocketAddrUnix::new(path)?,
    };
    rustix::net::connect(&fd, &address)?;
    Ok(fd)
}

// Reads and writes retry on EINTR, because every signal interrupts a socket with a timeout,
// whatever `SA_RESTART` says.
impl Read for Raw {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::retry_on_intr(|| rustix::io::read(&self.0, &mut *buffer))?)
    }
}

impl Write for Raw {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::retry_on_intr(|| rustix::net::send(&self.0, bytes, SendFlags::NOSIGNAL))?)
    }

    fn write_vectored(&mut self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        Ok(rustix::io::retry_on_intr(|| rustix::io::writev(&self.0, parts))?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.raw.0.as_fd()
    }
}
