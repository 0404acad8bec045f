//! Endpoints, written as for etcdctl.
//!
//! | form | TLS |
//! |---|---|
//! | `http://host:port` | never |
//! | `https://host:port`, `unixs:path`, `unixs://path` | always |
//! | `host:port`, `unix:path`, `unix://path` | if a TLS flag is set |
//!
//! An empty host is `localhost`. A path that begins with `@` is a name in the abstract namespace.

use crate::url::{BindAddress, Scheme, Url, bracketed, split_host_port};

/// One listener of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// As it was given.
    pub text: String,
    /// Where to connect. Its scheme says whether with TLS, and its port is a valid one.
    pub url: Url,
    /// True if only a TLS flag, and not the scheme, asks for TLS.
    pub is_tls_implied: bool,
}

impl Endpoint {
    /// Parses one endpoint. `wants_tls` is true if a TLS flag is set.
    ///
    /// # Errors
    /// What is wrong with the text, without a password that it may hold.
    pub fn parse(text: &str, wants_tls: bool) -> Result<Endpoint, String> {
        let text = text.trim();
        let has_scheme =
            text.contains("://") || text.starts_with("unix:") || text.starts_with("unixs:");
        let mut url = match has_scheme {
            true => Url::parse(text.trim_end_matches('/'))?,
            false => Url::parse(&format!("http://{}", bracketed(text.trim_end_matches('/'))))?,
        };
        if url.host.is_empty() && url.path.starts_with('@') {
            std::mem::swap(&mut url.host, &mut url.path);
        }
        match url.bind_address() {
            BindAddress::Tcp(_, port) if port.parse::<u16>().is_err() => {
                return Err(format!("invalid port {port:?}; write HOST:PORT, as 127.0.0.1:2379"));
            }
            BindAddress::Tcp(host, port) if host.is_empty() => {
                url.host = format!("localhost:{port}");
            }
            BindAddress::Tcp(..) => {}
            _ if matches!(url.address().as_str(), "" | "@") => {
                return Err(format!("{text:?} names no socket; write unix://PATH or unix://@NAME"));
            }
            BindAddress::Unix(_) | BindAddress::Abstract(_) => {}
        }
        let is_tls_implied = wants_tls && (!has_scheme || url.scheme == Scheme::Unix);
        if is_tls_implied {
            url.scheme = if url.is_unix() { Scheme::Unixs } else { Scheme::Https };
        }
        Ok(Endpoint { text: text.to_owned(), url, is_tls_implied })
    }
}

/// The names that are accepted in the certificate of a server behind a Unix socket. Empty for TCP,
/// where the certificate must name the host. The first is the one that etcdctl expects: the
/// socket's file name, without a `:port` at its end.
#[must_use]
pub fn socket_names(url: &Url) -> Vec<String> {
    if !url.is_unix() {
        return Vec::new();
    }
    let address = url.address();
    let file = address.rsplit('/').next().unwrap_or_default();
    let mut names = vec![split_host_port(file).map_or(file, |(host, _)| host)];
    names.extend(split_host_port(&url.host).map(|(host, _)| host));
    names.push("localhost");
    names.dedup();
    names.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has the URL without and with a TLS flag, as etcdctl 3.7.3 dials them.
    #[test]
    fn the_scheme_decides_on_tls_before_the_flags() {
        for (text, plain, flagged) in [
            ("a.example:1", "http://a.example:1", "https://a.example:1"),
            (" a:1/ ", "http://a:1", "https://a:1"),
            (":2379", "http://localhost:2379", "https://localhost:2379"),
            ("[::1]:1", "http://[::1]:1", "https://[::1]:1"),
            ("::1:1", "http://[::1]:1", "https://[::1]:1"),
            ("http://a:1/", "http://a:1", "http://a:1"),
            ("HTTP://:1", "http://localhost:1", "http://localhost:1"),
            ("https://[::1]:2/", "https://[::1]:2", "https://[::1]:2"),
            ("unix:a@b", "unix://a@b", "unixs://a@b"),
            ("unix:/run/s", "unix:///run/s", "unixs:///run/s"),
            ("unix://a/s", "unix://a/s", "unixs://a/s"),
            ("unixs:s", "unixs://s", "unixs://s"),
            ("unixs:///run/s", "unixs:///run/s", "unixs:///run/s"),
        ] {
            for (wants_tls, url) in [(false, plain), (true, flagged)] {
                let endpoint = Endpoint::parse(text, wants_tls).expect(text);
                assert_eq!(endpoint.url.to_string(), url, "{text}");
                assert_eq!(endpoint.is_tls_implied, url != plain, "{text}");
            }
        }
    }

    #[test]
    fn a_socket_is_a_file_or_an_abstract_name() {
        let address = |text| Endpoint::parse(text, false).expect(text).url.bind_address();
        assert_eq!(address("unix:a/s"), BindAddress::Unix("a/s".into()));
        assert_eq!(address("unix:///a@b"), BindAddress::Unix("/a@b".into()));
        assert_eq!(address("unix:@a"), BindAddress::Abstract("a".into()));
        assert_eq!(address("unixs://@a"), BindAddress::Abstract("a".into()));
    }

    #[test]
    fn other_forms_are_refused() {
        let tcp = ["", "a", "a:", "a:b", "http://a:70000", "http://a:1/path", "ftp://a:1"];
        for text in tcp.into_iter().chain(["unix://", "unixs:@", "u:secret@a", "a:secret@"]) {
            assert!(!Endpoint::parse(text, false).expect_err(text).contains("secret"), "{text}");
        }
    }

    #[test]
    fn a_socket_has_its_file_name_and_localhost() {
        let names = |text| socket_names(&Url::parse(text).expect(text));
        assert_eq!(names("unixs:///run/s.sock"), ["s.sock", "localhost"]);
        assert_eq!(names("unixs:///run/m1:2379"), ["m1", "localhost"]);
        assert_eq!(names("unixs://m1:2379"), ["m1", "localhost"]);
        assert!(names("https://m1:2379").is_empty());
    }
}
