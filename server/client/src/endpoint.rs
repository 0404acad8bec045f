//! The address of a server.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_connect::file::read_once;
use ringbolt_connect::flags::Settings;
use ringbolt_connect::tls::{ToolTls, error_text};
use ringbolt_connect::url::{BindAddress, Url, split_host_port, without_zone};
use rustls::{CertificateError, ClientConfig};

use crate::Connection;
use crate::limits::PROBE_TIME_MAX;
use crate::socket::Socket;

/// A server address.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// `host:port`.
    Tcp(String),
    /// `host:port`, with TLS.
    Tls(String, Arc<ClientConfig>),
    /// A Unix socket file, or `@` and an abstract name.
    Unix(PathBuf),
    /// A Unix socket file, with TLS.
    UnixTls(PathBuf, Arc<ClientConfig>),
}

impl Endpoint {
    /// Returns the endpoints of `settings`, and reads the certificates if one has TLS.
    pub fn list(settings: &mut Settings) -> Result<Vec<Endpoint>, String> {
        let has_tls = settings.endpoints.iter().any(|given| given.url.is_tls());
        let tls = has_tls.then(|| settings.tls.load(read_once)).transpose()?;
        let endpoints = settings
            .endpoints
            .iter()
            .map(|given| Endpoint::of(given, tls.as_ref(), PROBE_TIME_MAX, &mut settings.warnings));
        Ok(endpoints.collect())
    }

    /// Returns the address of one endpoint of the flags.
    ///
    /// If a TLS flag is set, a `unix:` socket is tried with TLS, as in etcdctl, for up to
    /// `probe_time`. If the socket turns out to have no TLS, it is used in plaintext with a
    /// warning, because one command may name both TLS and plaintext endpoints.
    pub fn of(
        given: &ringbolt_connect::endpoint::Endpoint,
        tls: Option<&ToolTls<'_>>,
        probe_time: Duration,
        warnings: &mut Vec<String>,
    ) -> Endpoint {
        let plain = Endpoint::plain(&given.url);
        let Some(tls) = tls.filter(|_| given.url.is_tls()) else { return plain };
        let secured = plain.clone().with_tls(tls.grpc_config(&given.url));
        if given.is_tls_implied && given.url.is_unix() && lacks_tls(&secured, &plain, probe_time) {
            warnings.push(format!("the TLS flags have no effect: {plain} has no TLS"));
            return plain;
        }
        secured
    }

    /// Returns the address of `url` without TLS, whatever its scheme.
    pub fn plain(url: &Url) -> Endpoint {
        match url.bind_address() {
            BindAddress::Tcp(host, port) if host.contains(':') => {
                Endpoint::Tcp(format!("[{host}]:{port}"))
            }
            BindAddress::Tcp(host, port) => Endpoint::Tcp(format!("{host}:{port}")),
            BindAddress::Unix(_) | BindAddress::Abstract(_) => Endpoint::Unix(url.address().into()),
        }
    }

    /// Returns the same address with TLS.
    pub fn with_tls(self, config: Arc<ClientConfig>) -> Endpoint {
        match self {
            Endpoint::Tcp(address) | Endpoint::Tls(address, _) => Endpoint::Tls(address, config),
            Endpoint::Unix(path) | Endpoint::UnixTls(path, _) => Endpoint::UnixTls(path, config),
        }
    }

    /// Returns the TLS configuration, if there is one.
    pub fn tls(&self) -> Option<&Arc<ClientConfig>> {
        match self {
            Endpoint::Tls(_, config) | Endpoint::UnixTls(_, config) => Some(config),
            Endpoint::Tcp(_) | Endpoint::Unix(_) => None,
        }
    }

    /// Returns the `:authority` of requests.
    pub fn authority(&self) -> &str {
        match self {
            Endpoint::Tcp(address) | Endpoint::Tls(address, _) => address,
            Endpoint::Unix(_) | Endpoint::UnixTls(..) => "localhost",
        }
    }

    /// Returns the name that a TLS handshake asks for.
    pub fn host(&self) -> &str {
        let host = split_host_port(self.authority()).map_or("localhost", |(host, _)| host);
        without_zone(host).trim_end_matches('.')
    }

    /// Describes a failed connection to this endpoint, in the form "cause; next step".
    pub fn explain(&self, error: &io::Error) -> String {
        if error.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error()) {
            return format!(
                "{error}; use fewer connections, or raise the hard limit on open files"
            );
        }
        let advice = match (tls_error(error), error.kind()) {
            (Some(tls @ rustls::Error::InvalidCertificate(CertificateError::Other(_))), _) => {
                return error_text(tls);
            }
            (Some(rustls::Error::InvalidCertificate(_)), _) => {
                "give the server's CA as --cacert, and use a name that is in its certificate"
            }
            (Some(rustls::Error::AlertReceived(_)), _) => {
                "give a --cert and --key that the server trusts"
            }
            (_, ErrorKind::TimedOut) => "check the server and the network, or raise --dial-timeout",
            (_, ErrorKind::PermissionDenied) => "run as a user that may use the socket",
            (_, ErrorKind::UnexpectedEof | ErrorKind::InvalidData)
            | (_, ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => match self.tls() {
                Some(_) => "check that this is an etcd client port with TLS, and --cert and --key",
                None => "check that this is an etcd client port, and whether it needs https://",
            },
            _ => "check --endpoints, and that the server is running",
        };
        format!("{error}; {advice}")
    }
}

/// Returns the cause of an error of a TLS handshake or record.
pub fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether a handshake has failed only because the server, or a proxy, does not speak HTTP/2.
#[must_use]
pub fn refuses_http2(error: &io::Error) -> bool {
    let alert = rustls::Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol);
    tls_error(error) == Some(&alert)
}

/// Whether the server answers a handshake with no TLS at all, and speaks HTTP/2 without it. A
/// rejected certificate never leads to plaintext.
fn lacks_tls(secured: &Endpoint, plain: &Endpoint, timeout: Duration) -> bool {
    let Err(error) = Socket::open(secured, timeout) else { return false };
    matches!(tls_error(&error), None | Some(rustls::Error::InvalidMessage(_)))
        && error.kind() != ErrorKind::WouldBlock
        && Connection::establish(plain, timeout).is_ok()
}

impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Tcp(address) => write!(out, "{address}"),
            Endpoint::Tls(address, _) => write!(out, "https://{address}"),
            Endpoint::Unix(path) => write!(out, "unix://{}", path.display()),
            Endpoint::UnixTls(path, _) => write!(out, "unixs://{}", path.display()),
        }
    }
}
