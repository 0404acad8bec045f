//! Listening sockets that the process inherits from its service manager (`sd_listen_fds(3)`).
//!
//! An inherited descriptor stays open until the process exits, and a listener uses a duplicate.
//! The socket is never shut down and its file is never removed: the manager holds it for the next
//! start, and clients wait in its backlog meanwhile.

use std::io;
use std::os::fd::{FromRawFd, RawFd};

use socket2::{Socket, Type};

use crate::net::Address;

/// A listening stream socket that was open when the process started. May cross threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InheritedSocket {
    descriptor: RawFd,
    address: Address,
}

impl InheritedSocket {
    /// Inspects `descriptor`, which the process must have inherited and must never close.
    ///
    /// # Errors
    /// It is not open, or it is not a listening TCP or Unix stream socket.
    pub fn new(descriptor: RawFd) -> io::Result<InheritedSocket> {
        let socket = duplicate(descriptor)?;
        if socket.r#type()? != Type::STREAM || !socket.is_listener()? {
            return Err(io::Error::other("not a listening stream socket"));
        }
        let local = socket.local_addr()?;
        let address = (local.as_socket().map(Address::Tcp))
            .or_else(|| local.as_pathname().map(|path| Address::Unix(path.to_owned())))
            .or_else(|| local.as_abstract_namespace().map(|name| Address::Abstract(name.to_vec())))
            .ok_or_else(|| io::Error::other("neither a TCP nor a Unix socket"))?;
        Ok(InheritedSocket { descriptor, address })
    }

    /// The address to which the socket is bound.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Returns a new descriptor of the socket.
    pub(crate) fn open(&self) -> io::Result<Socket> {
        duplicate(self.descriptor)
    }
}

fn duplicate(descriptor: RawFd) -> io::Result<Socket> {
    // SAFETY: `fcntl` fails for a number that is not open. Otherwise it returns a new descriptor,
    // which nothing else owns.
    // JUSTIFICATION: the safe wrappers need an owner, which an inherited number does not have.
    unsafe {
        match libc::fcntl(descriptor, libc::F_DUPFD_CLOEXEC, 0) {
            -1 => Err(io::Error::last_os_error()),
            new => Ok(Socket::from_raw_fd(new)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
    use std::os::fd::AsRawFd;

    use super::*;
    use crate::net::ListenOptions;
    use crate::system::sockets::{Blocking, listen, prepare_accepted};

    /// A client that connected before the socket was taken over is served, with TCP_NODELAY. The
    /// socket keeps listening after the listener is closed.
    #[test]
    fn a_listener_is_taken_over_and_left_open() {
        let original = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = original.local_addr().expect("it is bound");
        let _early = TcpStream::connect(address).expect("the listener is open");
        let inherited = InheritedSocket::new(original.as_raw_fd()).expect("a listener");
        assert_eq!(*inherited.address(), Address::Tcp(address));
        let options = ListenOptions { inherited: Some(inherited), ..ListenOptions::default() };
        let bound = listen(&Address::Tcp(address), &options, Blocking::Yes).expect("no bind");
        let (accepted, _) = bound.socket.accept().expect("one client");
        prepare_accepted(&accepted, &bound.address);
        assert!(accepted.tcp_nodelay().expect("a TCP socket"));
        drop(bound);
        TcpStream::connect(address).expect("the original still listens");
    }

    /// Datagram sockets, connections, files and closed descriptors are refused.
    #[test]
    fn other_descriptors_are_refused() {
        let datagram = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let (connected, _other) = std::os::unix::net::UnixStream::pair().expect("a pair");
        let file = std::fs::File::open("/dev/null").expect("it exists");
        for number in [datagram.as_raw_fd(), connected.as_raw_fd(), file.as_raw_fd(), RawFd::MAX] {
            assert!(InheritedSocket::new(number).is_err(), "{number}");
        }
    }
}
