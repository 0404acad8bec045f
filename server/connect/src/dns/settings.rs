//! The settings of the resolver. As in the C library, what is not understood is skipped, word by
//! word. Source: resolv.conf(5).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use ringbolt_io::process;

use super::Resolver;
use super::limits::{DNS_ATTEMPTS_MAX, DNS_TIMEOUT_S_MAX, RESOLV_CONF_BYTES_MAX};
use crate::url::without_zone;

const PORT: u16 = 53;

impl Resolver {
    /// Reads `/etc/resolv.conf`. A missing file selects the defaults.
    pub fn of_system() -> Resolver {
        let text = process::read_text(Path::new("/etc/resolv.conf"), RESOLV_CONF_BYTES_MAX);
        let system = rustix::system::uname();
        Resolver::parse(&text.unwrap_or_default(), &system.nodename().to_string_lossy())
    }

    /// Parses the text of `resolv.conf`. Without a search list, the domain of `host_name` is
    /// searched.
    pub(super) fn parse(text: &str, host_name: &str) -> Resolver {
        let mut resolver = Resolver {
            servers: Vec::new(),
            search: Vec::from_iter(host_name.split_once('.').map(|(_, domain)| domain.to_owned())),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            is_tcp_only: false,
        };
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") => resolver.servers.extend(words.next().and_then(server)),
                Some("domain") => resolver.search = words.take(1).map(str::to_owned).collect(),
                Some("search") => resolver.search = words.map(str::to_owned).collect(),
                Some("options") => words.for_each(|option| resolver.set(option)),
                _ => {}
            }
        }
        if resolver.servers.is_empty() {
            resolver.servers =
                vec![(Ipv4Addr::LOCALHOST, PORT).into(), (Ipv6Addr::LOCALHOST, PORT).into()];
        }
        resolver
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u32>()) {
            ("ndots", Ok(count)) => self.ndots = usize::try_from(count).unwrap_or(usize::MAX),
            ("timeout", Ok(seconds)) => {
                self.timeout = Duration::from_secs(seconds.clamp(1, DNS_TIMEOUT_S_MAX).into());
            }
            ("attempts", Ok(count)) => self.attempts = count.clamp(1, DNS_ATTEMPTS_MAX),
            ("use-vc" | "usevc" | "tcp", _) => self.is_tcp_only = true,
            _ => {}
        }
    }
}

/// Parses an IP address. The C library finds the interface of its zone (RFC 4007 11).
fn server(text: &str) -> Option<SocketAddr> {
    without_zone(text).parse::<IpAddr>().ok()?;
    (text, PORT).to_socket_addrs().ok()?.next()
}
