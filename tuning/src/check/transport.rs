//! The sockets under ureq, which has no Unix sockets of its own: TCP or Unix, plain or TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt::{self, Timeout};
use rustix::net::{RecvFlags, recv};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};

use super::endpoint::{Endpoint, Socket};

/// Connects to one endpoint, whatever the URL of the request.
#[derive(Clone, Debug)]
pub struct Dialer {
    pub endpoint: Endpoint,
    pub tls: Option<Arc<ClientConfig>>,
    pub timeout: Duration,
}

/// One connection.
#[derive(Debug)]
pub struct Connection {
    /// Either kind of socket, read and written as a file.
    socket: std::fs::File,
    tls: Option<ClientConnection>,
    buffers: LazyBuffers,
}

impl Resolver for Dialer {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        match self.endpoint.socket {
            Socket::Tcp(..) => DefaultResolver::default().resolve(uri, config, timeout),
            Socket::Unix(_) | Socket::Abstract(_) => Ok(self.empty()),
        }
    }
}

impl Connector for Dialer {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Connection>, ureq::Error> {
        let socket: OwnedFd = match &self.endpoint.socket {
            Socket::Tcp(..) => self.connect_tcp(&details.addrs)?.into(),
            Socket::Unix(path) => UnixStream::connect(path)?.into(),
            Socket::Abstract(name) => {
                UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?)?.into()
            }
        };
        let start_tls = |config| {
            let name = ServerName::try_from(self.endpoint.host().to_owned());
            ClientConnection::new(config, name.map_err(io::Error::other)?).map_err(io::Error::other)
        };
        let config = details.config;
        Ok(Some(Connection {
            socket: socket.into(),
            tls: self.tls.clone().map(start_tls).transpose()?,
            buffers: LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size()),
        }))
    }
}

impl Dialer {
    fn connect_tcp(&self, addresses: &[std::net::SocketAddr]) -> io::Result<TcpStream> {
        let mut outcome = Err(io::ErrorKind::AddrNotAvailable.into());
        let share = self.timeout / u32::try_from(addresses.len().max(1)).unwrap_or(u32::MAX);
        for address in addresses {
            outcome = outcome.or_else(|_| TcpStream::connect_timeout(address, share));
        }
        let stream = outcome?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

impl Connection {
    /// Runs one blocking operation on the plaintext stream. With TLS it may both read and write.
    fn with_stream<T>(
        &mut self,
        timeout: NextTimeout,
        operation: impl FnOnce(&mut dyn Stream, &mut LazyBuffers) -> io::Result<T>,
    ) -> Result<T, ureq::Error> {
        if timeout.after.is_zero() {
            return Err(ureq::Error::Timeout(timeout.reason));
        }
        for direction in [Timeout::Recv, Timeout::Send] {
            let left = timeout.not_zero().map(|left| *left);
            sockopt::set_socket_timeout(&self.socket, direction, left).map_err(io::Error::from)?;
        }
        let outcome = match &mut self.tls {
            Some(tls) => {
                operation(&mut rustls::Stream::new(tls, &mut self.socket), &mut self.buffers)
            }
            None => operation(&mut self.socket, &mut self.buffers),
        };
        outcome.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => ureq::Error::Timeout(timeout.reason),
            _ => ureq::Error::Io(error),
        })
    }
}

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        let sent = self.with_stream(timeout, |stream, buffers| {
            stream.write_all(&buffers.output()[..amount])?;
            stream.flush()
        });
        // A server that refuses the client's certificate sends an alert with the cause, and closes.
        if let (Err(ureq::Error::Io(_)), Some(tls)) = (&sent, &mut self.tls)
            && !tls.is_handshaking()
            && tls.read_tls(&mut self.socket).is_ok()
        {
            tls.process_new_packets().map_err(io::Error::other)?;
        }
        sent
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.with_stream(timeout, |stream, buffers| {
            let amount = stream.read(buffers.input_append_buf())?;
            buffers.input_appended(amount);
            Ok(amount > 0)
        })
    }

    fn is_open(&mut self) -> bool {
        let peeked = recv(&self.socket, &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        peeked == Err(rustix::io::Errno::AGAIN)
    }
}
