//! Endpoints, written as for etcdctl.

use std::path::PathBuf;

use ureq::http::uri::Authority;

/// One listener of a member.
#[derive(Clone, Debug, PartialEq)]
pub struct Endpoint {
    /// As it was given.
    pub text: String,
    pub socket: Socket,
    /// `None` without a scheme, where the TLS options decide.
    pub is_tls: Option<bool>,
}

/// Where to connect.
#[derive(Clone, Debug, PartialEq)]
pub enum Socket {
    /// The host is a name or an address without brackets.
    Tcp(String, u16),
    Unix(PathBuf),
    Abstract(String),
}

impl Endpoint {
    /// Parses `[http[s]://]host:port`, `unix[s]://path` or `unix[s]://@name`.
    pub fn parse(text: &str) -> Result<Endpoint, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let socket = match (scheme, rest.strip_prefix('@')) {
            ("unix" | "unixs", Some(name)) => Some(Socket::Abstract(name.to_owned())),
            ("unix" | "unixs", None) if !rest.is_empty() => Some(Socket::Unix(rest.into())),
            // The text is not repeated, because it may hold a password.
            _ if rest.contains('@') => return Err("an endpoint takes no user; use --user".into()),
            ("" | "http" | "https", _) => tcp(rest.strip_suffix('/').unwrap_or(rest)),
            _ => None,
        };
        let forms = "http://HOST:PORT, https://HOST:PORT, unix://PATH or unixs://PATH";
        let socket = socket.ok_or_else(|| format!("{text:?} is not an endpoint; give {forms}"))?;
        let is_tls = (!scheme.is_empty()).then(|| scheme.ends_with('s'));
        Ok(Endpoint { text: text.to_owned(), socket, is_tls })
    }

    /// The name that the server's certificate must have.
    pub fn host(&self) -> &str {
        match &self.socket {
            Socket::Tcp(host, _) => host,
            Socket::Unix(_) | Socket::Abstract(_) => "localhost",
        }
    }

    /// The value of the `Host` header.
    pub fn authority(&self) -> String {
        match &self.socket {
            Socket::Tcp(host, port) if host.contains(':') => format!("[{host}]:{port}"),
            Socket::Tcp(host, port) => format!("{host}:{port}"),
            Socket::Unix(_) | Socket::Abstract(_) => self.host().to_owned(),
        }
    }
}

fn tcp(text: &str) -> Option<Socket> {
    let authority: Authority = text.parse().ok()?;
    let host = authority.host().trim_matches(['[', ']']);
    Some(Socket::Tcp(host.to_owned(), authority.port_u16().filter(|_| !host.is_empty())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_etcdctl_are_read() {
        let parse = |text| Endpoint::parse(text).map(|it| (it.socket, it.is_tls));
        assert_eq!(parse("a.example:1"), Ok((Socket::Tcp("a.example".into(), 1), None)));
        assert_eq!(parse("https://[::1]:2/"), Ok((Socket::Tcp("::1".into(), 2), Some(true))));
        assert_eq!(parse("unix:///a@b"), Ok((Socket::Unix("/a@b".into()), Some(false))));
        assert_eq!(parse("unixs://@a"), Ok((Socket::Abstract("a".into()), Some(true))));
        for text in ["", "a", ":1", "http://a:70000", "http://a:1/path", "ftp://a:1", "unix://"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert!(!parse("http://root:secret@a:1").unwrap_err().contains("secret"));
    }
}
