//! Connections to one endpoint, over TCP or a Unix socket, with or without TLS.

use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use ringbolt_connect::file::read_file;
use ringbolt_connect::flags::Settings;
use ringbolt_connect::tls::server_name;
use ringbolt_connect::url::{BindAddress, Url};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use super::limits::{
    CONNECTION_WINDOW_BYTES, DIAL_TIMEOUT_DEFAULT, KEEPALIVE_TIME_MIN, KEEPALIVE_TIMEOUT_DEFAULT,
    STREAM_WINDOW_BYTES,
};
use super::progress::Received;

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// The HTTP/2 settings for `url`. Its scheme is always `http`, because `dial` adds TLS.
pub(super) fn endpoint(url: &Url, settings: &Settings) -> Result<Endpoint, String> {
    let authority = match url.bind_address() {
        BindAddress::Tcp(..) => url.host.as_str(),
        BindAddress::Unix(_) | BindAddress::Abstract(_) => "localhost",
    };
    let endpoint = Endpoint::from_shared(format!("http://{authority}"));
    Ok(endpoint
        .map_err(|_| format!("--endpoints: {url} has an invalid host"))?
        .http2_keep_alive_interval(
            settings.keepalive_time.unwrap_or_default().max(KEEPALIVE_TIME_MIN),
        )
        .keep_alive_timeout(settings.keepalive_timeout.unwrap_or(KEEPALIVE_TIMEOUT_DEFAULT))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES))
}

/// A channel that connects at its first call, and again after it has lost its connection.
pub(super) fn channel(
    endpoint: &Endpoint,
    url: &Url,
    settings: &Arc<Settings>,
    received: &Received,
) -> Channel {
    let (url, settings, received) = (url.clone(), settings.clone(), received.clone());
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let (url, settings, received) = (url.clone(), settings.clone(), received.clone());
        async move {
            let time_max = settings.dial_timeout.unwrap_or(DIAL_TIMEOUT_DEFAULT);
            // The DNS lookup is outside the dial timeout, because one silent name server would use
            // that up at every attempt.
            let addresses = look_up(&url).await?;
            let socket = tokio::time::timeout(time_max, dial(&url, &addresses, &settings)).await;
            let timed_out = || io::Error::other("no connection within --dial-timeout");
            let socket = socket.unwrap_or_else(|_| Err(timed_out()));
            socket.map(|socket| TokioIo::new(received.count(socket)))
        }
    }))
}

/// The addresses of a TCP endpoint.
async fn look_up(url: &Url) -> io::Result<Vec<std::net::SocketAddr>> {
    let BindAddress::Tcp(host, port) = url.bind_address() else { return Ok(Vec::new()) };
    let invalid = |_| io::Error::new(ErrorKind::InvalidInput, "invalid port");
    Ok(tokio::net::lookup_host((host, port.parse::<u16>().map_err(invalid)?)).await?.collect())
}

async fn dial(
    url: &Url,
    addresses: &[std::net::SocketAddr],
    settings: &Settings,
) -> io::Result<Box<dyn Socket>> {
    let socket: Box<dyn Socket> = match url.bind_address() {
        BindAddress::Tcp(..) => {
            let stream = TcpStream::connect(addresses).await?;
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
        BindAddress::Unix(path) => Box::new(UnixStream::connect(path).await?),
        BindAddress::Abstract(name) => {
            let address = SocketAddr::from_abstract_name(name)?.into();
            Box::new(UnixStream::connect_addr(&address).await?)
        }
    };
    if !url.is_tls() {
        return Ok(socket);
    }
    // The files are read for each connection, so that renewed certificates need no restart.
    let config = settings.tls.load(read_file).map_err(io::Error::other)?.grpc_config(url);
    let connector = TlsConnector::from(config);
    Ok(Box::new(connector.connect(server_name(url)?, socket).await?))
}
