//! Listen and advertise URLs, validated as in etcd.
//!
//! `unix:///run/x.sock` is an absolute socket path, `unix://x.sock` is a relative one, and
//! `unix://@x` is a name in the abstract namespace.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ringbolt_io::Address;
use ringbolt_io::password::{hide_in_authority, hide_in_urls};

/// A URL scheme, which selects the socket type and TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// TCP, plaintext.
    Http,
    /// TCP with TLS.
    Https,
    /// Unix socket, plaintext.
    Unix,
    /// Unix socket with TLS.
    Unixs,
}

/// A parsed and validated URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The socket type, and whether it uses TLS.
    pub scheme: Scheme,
    /// `host:port`, or the first part of a relative socket path.
    pub host: String,
    /// The rest of the URL after `host`.
    pub path: String,
}

/// The socket address that a URL refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BindAddress {
    /// Host name or IP address, and the port as written. An IPv6 address may end in `%` and a zone.
    Tcp(String, String),
    /// A socket file.
    Unix(PathBuf),
    /// A Unix socket in the abstract namespace.
    Abstract(String),
}

impl BindAddress {
    /// Returns true if listeners on the two addresses would conflict. Paths are compared literally.
    #[must_use]
    pub fn overlaps(&self, other: &BindAddress) -> bool {
        let (BindAddress::Tcp(host, port), BindAddress::Tcp(their_host, their_port)) =
            (self, other)
        else {
            return self == other;
        };
        let number = |port: &str| port.parse::<u16>().ok().filter(|port| *port > 0);
        let ip = |host: &str| match host {
            "localhost" => Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            host => host.parse::<IpAddr>().ok(),
        };
        let (ours, theirs) = (ip(host), ip(their_host));
        let is_any = |ip: Option<IpAddr>| ip.is_some_and(|ip| ip.is_unspecified());
        number(port).is_some_and(|port| number(their_port) == Some(port))
            && (ours == theirs || is_any(ours) || is_any(theirs))
    }
}

impl Url {
    /// Parses one URL.
    ///
    /// # Errors
    /// etcd's message for a wrong scheme, a missing `host:port`, or a path. If only the scheme is
    /// missing, the corrected URL follows.
    pub fn parse(text: &str) -> Result<Url, String> {
        Url::parse_quoting(text).map_err(|error| safe_error(text, with_advice(error, &[text])))
    }

    /// Like `parse`, but the error may quote a password.
    fn parse_quoting(text: &str) -> Result<Url, String> {
        let text = text.trim();
        let wrong_scheme = || format!("URL scheme must be http, https, unix, or unixs: {text}");
        let Some((scheme, rest)) = text.split_once(':') else { return Err(wrong_scheme()) };
        let starts_with_letter = scheme.starts_with(|c: char| c.is_ascii_alphabetic());
        let scheme_like = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
        if scheme.is_empty() {
            return Err(format!("parse {text:?}: missing protocol scheme"));
        }
        if !starts_with_letter || !scheme.chars().all(scheme_like) {
            let reason = "first path segment in URL cannot contain colon";
            return Err(format!("parse {text:?}: {reason}"));
        }
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return Err(wrong_scheme()),
        };
        let (host, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len())),
            None => ("", rest),
        };
        let url = Url { scheme, host: host.to_owned(), path: path.to_owned() };
        if matches!(scheme, Scheme::Http | Scheme::Https) {
            url.check_authority(text)?;
        }
        Ok(url)
    }

    /// Parses a comma-separated list, then sorts and deduplicates it.
    ///
    /// # Errors
    /// The error of the first invalid URL. If only schemes are missing, the corrected list follows.
    pub fn parse_list(text: &str) -> Result<Vec<Url>, String> {
        let entries: Vec<&str> = text.split(',').collect();
        let urls: Result<Vec<Url>, String> =
            entries.iter().copied().map(Url::parse_quoting).collect();
        let mut urls = urls.map_err(|error| safe_error(text, with_advice(error, &entries)))?;
        urls.sort();
        urls.dedup();
        Ok(urls)
    }

    fn check_authority(&self, text: &str) -> Result<(), String> {
        let Some((_, port)) = split_host_port(self.host_port()) else {
            let reason = "URL address does not have the form \"host:port\"";
            return Err(format!("{reason}: {text}"));
        };
        if !port.bytes().all(|b| b.is_ascii_digit()) {
            return Err(format!("parse {text:?}: invalid port \":{port}\" after host"));
        }
        if self.path.starts_with('/') {
            return Err(format!("URL must not contain a path: {text}"));
        }
        Ok(())
    }

    /// Returns `host:port` without a leading `user:password@`, which etcd accepts and ignores.
    fn host_port(&self) -> &str {
        self.host.rsplit_once('@').map_or(&self.host, |(_, rest)| rest)
    }

    /// Returns true for `https` and `unixs`.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// Returns true for `unix` and `unixs`.
    #[must_use]
    pub fn is_unix(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
    }

    /// Returns true if no other host can reach this address.
    #[must_use]
    pub fn is_local(&self) -> bool {
        let BindAddress::Tcp(host, _) = self.bind_address() else { return true };
        host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Returns true if `urls` has this address both with and without TLS. As in etcd, one client
    /// listener then serves both.
    #[must_use]
    pub fn is_dual_in(&self, urls: &[Url]) -> bool {
        let address = self.bind_address();
        urls.iter().any(|url| url.is_tls() != self.is_tls() && url.bind_address() == address)
    }

    /// Returns the socket address, without resolving host names.
    #[must_use]
    pub fn bind_address(&self) -> BindAddress {
        match self.scheme {
            Scheme::Http | Scheme::Https => {
                let (host, port) = split_host_port(self.host_port()).unwrap_or((&self.host, ""));
                // A URL escapes the `%` before a zone. Source: RFC 6874.
                let host = match host.split_once("%25") {
                    Some((ip, zone)) if !zone.is_empty() => format!("{ip}%{zone}"),
                    _ => host.to_owned(),
                };
                BindAddress::Tcp(host, port.to_owned())
            }
            Scheme::Unix | Scheme::Unixs => match self.host.strip_prefix('@') {
                Some(name) => BindAddress::Abstract(format!("{name}{}", self.path)),
                None => BindAddress::Unix(PathBuf::from(format!("{}{}", self.host, self.path))),
            },
        }
    }

    /// Returns the address that a listener binds.
    ///
    /// # Errors
    /// Go's message for a host that is no IP address, or for a port above 65535.
    pub fn listen_address(&self) -> Result<Address, String> {
        let (host, port) = match self.bind_address() {
            BindAddress::Tcp(host, port) => (host, port),
            BindAddress::Unix(path) => return Ok(Address::Unix(path)),
            BindAddress::Abstract(name) => return Ok(Address::Abstract(name.into_bytes())),
        };
        let ip = match host.as_str() {
            "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            host => host.parse().map_err(|_| format!("listen tcp: {host} is not an IP address"))?,
        };
        let port = match port.as_str() {
            "" => 0,
            port => {
                port.parse().map_err(|_| format!("listen tcp: address {port}: invalid port"))?
            }
        };
        Ok(Address::Tcp(SocketAddr::new(ip, port)))
    }

    /// Returns host and path without the scheme, the form in which etcd logs a listener's address.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{}{}", if self.is_unix() { &self.host } else { self.host_port() }, self.path)
    }

    /// Checks that a listener can bind to the URL: it must name an IP address, `localhost` or a
    /// Unix socket.
    ///
    /// # Errors
    /// etcd's message for any other host, or a message for an empty socket path.
    pub fn check_bind(&self) -> Result<(), String> {
        match self.bind_address() {
            BindAddress::Tcp(host, _) if host == "localhost" || host.parse::<IpAddr>().is_ok() => {
                Ok(())
            }
            BindAddress::Tcp(..) => Err(format!("expected IP in URL for binding ({self})")),
            BindAddress::Unix(path) if path.as_os_str().is_empty() => {
                Err(format!("expected a path or @name in URL for binding ({self})"))
            }
            BindAddress::Abstract(name) if name.is_empty() => {
                Err(format!("expected a path or @name in URL for binding ({self})"))
            }
            BindAddress::Unix(_) | BindAddress::Abstract(_) => Ok(()),
        }
    }

    /// Checks that the URL can be advertised.
    ///
    /// # Errors
    /// etcd's message for an empty host.
    pub fn check_host(&self) -> Result<(), String> {
        match self.bind_address() {
            BindAddress::Tcp(host, _) if host.is_empty() => {
                Err(format!("unexpected empty host ({self})"))
            }
            _ => Ok(()),
        }
    }
}

/// Removes the zone of an IPv6 address, which a certificate cannot name.
#[must_use]
pub fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(ip, _)| ip)
}

/// Returns a list of URLs, with or without schemes, as it may be shown.
#[must_use]
pub fn without_passwords(list: &str) -> String {
    let is_bare = |url: &str| !url.contains("://") && !url.starts_with("unix");
    let hide =
        |url: &str| if is_bare(url) { hide_in_authority(url).into_owned() } else { url.to_owned() };
    hide_in_urls(list).split(',').map(hide).collect::<Vec<_>>().join(",")
}

/// Appends the corrected value to `error`, if adding schemes makes all of the `entries` valid.
fn with_advice(error: String, entries: &[&str]) -> String {
    match entries.iter().map(|entry| with_scheme(entry.trim())).collect::<Option<Vec<String>>>() {
        Some(urls) => format!("{error}; add the scheme, as in {}", urls.join(",")),
        None => error,
    }
}

/// Returns the URL that an address or a socket path stands for. A valid URL stays as it is.
fn with_scheme(text: &str) -> Option<String> {
    if text.contains(char::is_control) {
        return None;
    }
    if Url::parse_quoting(text).is_ok() {
        return Some(text.to_owned());
    }
    // A `~` is not expanded inside a URL, so that advice would name another file.
    if text.contains("//") || text.starts_with('~') {
        return None;
    }
    if text.starts_with(['/', '.', '@']) || text.ends_with(".sock") {
        return Some(format!("unix://{text}"));
    }
    let address = bracketed(text.trim_end_matches('/'));
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    let is_host = |host: &str| host.chars().all(|c| c.is_alphanumeric() || "-._:%".contains(c));
    match split_host_port(&address) {
        Some(("", port)) if is_port(port) => Some(format!("http://localhost:{port}")),
        Some((host, port)) if is_host(host) && is_port(port) => Some(format!("http://{address}")),
        None if is_port(&address) => Some(format!("http://localhost:{address}")),
        None if address == "localhost" || address.parse::<Ipv4Addr>().is_ok() => {
            Some(format!("http://{address}:PORT"))
        }
        _ => None,
    }
}

/// Puts the IPv6 address of `::1:2379` in brackets.
pub(crate) fn bracketed(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((host, port)) if host.parse::<std::net::Ipv6Addr>().is_ok() => {
            format!("[{host}]:{port}")
        }
        _ => address.to_owned(),
    }
}

/// Replaces an error about `text` if that has a password: the error may quote any piece of it.
fn safe_error(text: &str, error: String) -> String {
    match without_passwords(text) {
        shown if shown == text => error,
        shown => {
            format!("invalid URL: {shown}; write SCHEME://HOST:PORT, without user and password")
        }
    }
}

/// Splits `host:port` or `[v6]:port` into host and port.
#[must_use]
pub fn split_host_port(text: &str) -> Option<(&str, &str)> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']')?;
        return Some((host, port.strip_prefix(':')?));
    }
    let (host, port) = text.rsplit_once(':')?;
    (!host.contains(':')).then_some((host, port))
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.scheme {
            Scheme::Http => "http",
            Scheme::Https => "https",
            Scheme::Unix => "unix",
            Scheme::Unixs => "unixs",
        };
        write!(f, "{scheme}://{}{}", self.host, self.path)
    }
}

/// Returns one URL for each listener that the client URLs `urls` need. An address that is listed
/// both with and without TLS has one listener, which the TLS URL stands for.
pub fn client_listeners(urls: &[Url]) -> impl Iterator<Item = &Url> {
    urls.iter().filter(|url| url.is_tls() || !url.is_dual_in(urls))
}

/// Formats each URL.
#[must_use]
pub fn to_strings(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Invalid URLs produce etcd's messages.
    #[test]
    fn parse_errors_match_etcd() {
        let scheme = "URL scheme must be http, https, unix, or unixs: ";
        let form = "URL address does not have the form \"host:port\": ";
        let rows = [
            ("foo", format!("{scheme}foo")),
            ("", scheme.to_owned()),
            ("foo:80", format!("{scheme}foo:80; add the scheme, as in http://foo:80")),
            ("ftp://a:1", format!("{scheme}ftp://a:1")),
            ("http://b", format!("{form}http://b")),
            ("http://a:1/x", "URL must not contain a path: http://a:1/x".to_owned()),
            (
                "127.0.0.1:80",
                "parse \"127.0.0.1:80\": first path segment in URL cannot contain colon; \
                 add the scheme, as in http://127.0.0.1:80"
                    .to_owned(),
            ),
            ("http://a:b", "parse \"http://a:b\": invalid port \":b\" after host".to_owned()),
        ];
        for (text, error) in rows {
            assert_eq!(Url::parse(text), Err(error));
        }
    }

    /// The advice is the whole value with its schemes. There is none if they would not fix it.
    #[test]
    fn a_missing_scheme_gets_the_corrected_value() {
        let rows = [
            ("localhost:2379/", Some("http://localhost:2379")),
            ("[::1]:2379", Some("http://[::1]:2379")),
            ("::1:2379", Some("http://[::1]:2379")),
            (":2379", Some("http://localhost:2379")),
            ("2379", Some("http://localhost:2379")),
            ("10.0.0.1", Some("http://10.0.0.1:PORT")),
            ("/run/etcd", Some("unix:///run/etcd")),
            ("etcd.sock", Some("unix://etcd.sock")),
            ("@etcd", Some("unix://@etcd")),
            ("https://a:1, b:2,./c", Some("https://a:1,http://b:2,unix://./c")),
            ("a:1,", None),
            ("a:70000", None),
            ("tcp://a:1", None),
            ("http//a:1", None),
            ("~/etcd.sock", None),
            ("/run/\x1b[2J", None),
        ];
        for (text, advice) in rows {
            let error = Url::parse_list(text).expect_err(text);
            assert_eq!(error.split_once("; add the scheme, as in ").map(|it| it.1), advice);
        }
        for text in ["root:secret@a:1", "http://root:secret@a:1,b:2"] {
            assert!(!Url::parse_list(text).expect_err(text).contains("secret"), "{text}");
        }
    }

    /// TCP URLs and the three forms of Unix URL map to the right addresses.
    #[test]
    fn bind_addresses() {
        let address = |text: &str| Url::parse(text).expect("a good URL").bind_address();
        let tcp = |host: &str, port: &str| BindAddress::Tcp(host.to_owned(), port.to_owned());
        assert_eq!(address("http://127.0.0.1:2379"), tcp("127.0.0.1", "2379"));
        assert_eq!(address("http://[::1]:2379"), tcp("::1", "2379"));
        assert_eq!(address("http://[fe80::1%25br-lan]:2379"), tcp("fe80::1%br-lan", "2379"));
        assert_eq!(address("http://user:secret@127.0.0.1:2379"), tcp("127.0.0.1", "2379"));
        assert_eq!(address("unix:///run/x.sock"), BindAddress::Unix("/run/x.sock".into()));
        assert_eq!(address("unix://x.sock"), BindAddress::Unix("x.sock".into()));
        assert_eq!(address("unix://a/x.sock"), BindAddress::Unix("a/x.sock".into()));
        assert_eq!(address("unix://@x"), BindAddress::Abstract("x".to_owned()));
    }

    /// A TCP listener needs an IP address or `localhost`.
    #[test]
    fn binding() {
        let check = |text: &str| Url::parse(text).expect("a good URL").check_bind();
        assert_eq!(check("http://localhost:1"), Ok(()));
        assert_eq!(check("http://[::]:1"), Ok(()));
        let error = "expected IP in URL for binding (http://example.com:41001)";
        assert_eq!(check("http://example.com:41001"), Err(error.to_owned()));
        let error = "expected IP in URL for binding (http://:2379)";
        assert_eq!(check("http://:2379"), Err(error.to_owned()));
        assert!(check("unix://").is_err());
    }
}
