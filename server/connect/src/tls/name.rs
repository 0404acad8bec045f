//! The name that a dialed server's certificate must have.

use std::io;

use rustls::pki_types::ServerName;

use crate::url::{BindAddress, Url, split_host_port, without_zone};

/// Appended to a host name that ends in a number, which rustls would otherwise refuse. No real host
/// has this suffix. Source: RFC 2606.
const STAND_IN_SUFFIX: &str = ".numeric.invalid";

/// The name that the certificate of the server at `url` must have. For a Unix socket that is
/// `localhost`, unless the URL has etcd's form `unixs://host:port`.
///
/// # Errors
/// `InvalidInput` if the host is neither a DNS name nor an IP address.
pub fn server_name(url: &Url) -> io::Result<ServerName<'static>> {
    match url.bind_address() {
        BindAddress::Tcp(host, _) => parse_name(without_zone(&host)),
        BindAddress::Unix(_) | BindAddress::Abstract(_) => {
            let host = split_host_port(&url.host).and_then(|(host, _)| parse_name(host).ok());
            host.map_or_else(|| parse_name("localhost"), Ok)
        }
    }
}

/// The server name to give rustls for `host`, or `None` if no certificate can have that name.
#[must_use]
pub fn dialed_name(host: &str) -> Option<ServerName<'static>> {
    let stand_in = |_| ServerName::try_from(format!("{host}{STAND_IN_SUFFIX}"));
    ServerName::try_from(host.to_owned()).or_else(stand_in).ok()
}

/// The host for which [`dialed_name`] has returned `name`.
pub(super) fn dialed_host(name: &str) -> &str {
    name.strip_suffix(STAND_IN_SUFFIX).unwrap_or(name)
}

fn parse_name(host: &str) -> io::Result<ServerName<'static>> {
    // The dot that ends a fully qualified name is not part of the name in a certificate.
    dialed_name(host.trim_end_matches('.')).ok_or_else(|| {
        let text = format!("tls: no certificate can have the name {host:?}; correct the URL");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_their_server() {
        let name = |url: &str| server_name(&Url::parse(url).unwrap());
        for (url, expected) in [
            ("https://a.test.:2380", "a.test"),
            ("https://127.0.0.1:2380", "127.0.0.1"),
            ("https://[::1]:2380", "::1"),
            ("https://[fe80::1%25lo]:2380", "fe80::1"),
            ("unixs://m1:2380", "m1"),
            ("unixs:///run/peer.sock", "localhost"),
            ("unixs://@peer", "localhost"),
        ] {
            assert_eq!(name(url).unwrap().to_str(), expected);
        }
        assert_eq!(name("https://a..b:1").unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
