//! Blocking connections to the endpoints of the discovery service, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use ringbolt_client::{Connection, tls_error};
use ringbolt_connect::endpoint::Endpoint;
use ringbolt_connect::tls::server_name;
use rustls::ClientConnection;

use crate::config::DiscoveryService;
use crate::config::url::{BindAddress, Url};
use crate::net::socket::describe;
use crate::net::tls::Tls;

/// A blocking byte stream.
pub trait Socket: Read + Write + AsFd {}

impl<T: Read + Write + AsFd> Socket for T {}

/// Parses an endpoint, which the TLS flags of discovery affect as those of etcdctl do.
///
/// # Errors
/// The endpoint is invalid.
pub fn parse_endpoint(service: &DiscoveryService, text: &str) -> Result<Url, String> {
    let files = [&service.cert_file, &service.key_file, &service.ca_file];
    let wants_tls = !service.insecure_transport
        || service.insecure_skip_tls_verify
        || files.iter().any(|file| file.is_some());
    let endpoint = Endpoint::parse(text, wants_tls);
    endpoint
        .map(|endpoint| endpoint.url)
        .map_err(|reason| format!("--discovery-endpoints: {reason}"))
}

/// Connects to `endpoint`, and completes the TLS handshake, if any.
///
/// # Errors
/// The connection failed or timed out. `InvalidInput` if it cannot succeed at any time.
pub fn connect(
    endpoint: &Url,
    tls: &Tls,
    dial_timeout: Duration,
    read_timeout: Option<Duration>,
) -> io::Result<Connection> {
    let fd = connect_socket(endpoint, dial_timeout, read_timeout)?.as_fd().try_clone_to_owned()?;
    let session = endpoint.is_tls().then(|| {
        let session = ClientConnection::new(tls.discovery_client_config(), server_name(endpoint)?);
        session.map_err(|error| io::Error::other(describe(&error)))
    });
    let authority = if endpoint.is_unix() { "localhost" } else { &endpoint.host };
    Connection::over(fd, session.transpose()?, authority).map_err(explain)
}

/// Rewords an error of a read or a write for the log.
pub fn explain(error: io::Error) -> io::Error {
    if let Some(error) = tls_error(&error) {
        let flags = "--discovery-cacert, --discovery-cert and --discovery-key";
        return io::Error::other(format!("{} (see {flags})", describe(error)));
    }
    match error.kind() {
        ErrorKind::WouldBlock => io::Error::new(ErrorKind::TimedOut, "the request timed out"),
        ErrorKind::UnexpectedEof => {
            io::Error::other("the connection was closed; check whether the endpoint uses TLS")
        }
        ErrorKind::InvalidData => io::Error::other("the endpoint does not speak gRPC"),
        _ => error,
    }
}

/// Connects to `endpoint` without TLS, whatever its scheme.
///
/// # Errors
/// As `connect`.
pub fn connect_socket(
    endpoint: &Url,
    dial_timeout: Duration,
    read_timeout: Option<Duration>,
) -> io::Result<Box<dyn Socket>> {
    let unix = |address: SocketAddr| -> io::Result<Box<dyn Socket>> {
        let stream = UnixStream::connect_addr(&address)?;
        stream.set_read_timeout(read_timeout)?;
        Ok(Box::new(stream))
    };
    let (host, port) = match endpoint.bind_address() {
        BindAddress::Unix(path) => return unix(SocketAddr::from_pathname(path)?),
        BindAddress::Abstract(name) => return unix(SocketAddr::from_abstract_name(name)?),
        BindAddress::Tcp(host, port) => (host, port),
    };
    let port: u16 =
        port.parse().map_err(|_| io::Error::new(ErrorKind::InvalidInput, "invalid port"))?;
    let mut outcome = Err(io::Error::other("the host has no address"));
    for address in (host, port).to_socket_addrs()? {
        outcome = match dial_timeout {
            Duration::ZERO => TcpStream::connect(address),
            timeout => TcpStream::connect_timeout(&address, timeout),
        };
        if outcome.is_ok() {
            break;
        }
    }
    let stream = outcome?;
    stream.set_read_timeout(read_timeout)?;
    Ok(Box::new(stream))
}
