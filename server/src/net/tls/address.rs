//! etcd's check that a peer connects from an address that its certificate names.

use std::net::{IpAddr, ToSocketAddrs};

use ringbolt_connect::dns;

use super::certificate::Certificate;
use super::limits::PEER_NAMES_MAX;

const NEXT_STEP: &str =
    "add the address to its subjectAltName, or set --peer-skip-client-san-verification";

/// The result of comparing a peer's address with its certificate.
#[derive(Debug, PartialEq, Eq)]
pub enum AddressCheck {
    /// The certificate lists the address, or has no address or DNS name at all.
    Accepted,
    /// The cause and the next step.
    Rejected(String),
    /// The certificate's DNS names decide.
    NeedsDns(DnsCheck),
}

/// The part of the check that needs name lookups.
#[derive(Debug, PartialEq, Eq)]
pub struct DnsCheck {
    address: IpAddr,
    names: Vec<String>,
}

impl AddressCheck {
    pub(super) fn new(leaf: Certificate, address: IpAddr) -> AddressCheck {
        let (address, is_listed) = (address.to_canonical(), leaf.extensions.has_address(address));
        let (addresses, mut names) = (leaf.extensions.ip_addresses, leaf.extensions.dns_names);
        if is_listed || (addresses.is_empty() && names.is_empty()) {
            return AddressCheck::Accepted;
        }
        if names.is_empty() {
            let reason = format!("tls: certificate is valid for {addresses:?}, not {address}");
            return AddressCheck::Rejected(format!("{reason}; {NEXT_STEP}"));
        }
        names.truncate(PEER_NAMES_MAX);
        AddressCheck::NeedsDns(DnsCheck { address, names })
    }
}

impl DnsCheck {
    /// Accepts the peer if a DNS name in its certificate resolves to its IP address, or if the
    /// address resolves to one of those names. Only the reverse lookup can match a wildcard. The
    /// lookups block, so this must not run on a shard's thread.
    ///
    /// # Errors
    /// The cause and the next step.
    pub fn run(self) -> Result<(), String> {
        let forward = |name: &str| {
            let found = (name, 0).to_socket_addrs().into_iter().flatten();
            found.map(|found| found.ip().to_canonical()).collect()
        };
        self.run_with(forward, dns::names_of)
    }

    fn run_with(
        self,
        forward: impl Fn(&str) -> Vec<IpAddr>,
        reverse: impl Fn(IpAddr) -> Result<Vec<String>, String>,
    ) -> Result<(), String> {
        let DnsCheck { address, names } = self;
        let found = reverse(address);
        let mut hosts = found.iter().flatten();
        let mut plain = names.iter().filter(|name| !name.starts_with("*."));
        if hosts.any(|host| names.iter().any(|name| covers(name, host)))
            || plain.any(|name| forward(name).contains(&address))
        {
            return Ok(());
        }
        let found = match found {
            Ok(hosts) => format!("its names are {hosts:?}"),
            Err(error) => error,
        };
        Err(format!(
            "tls: \"{address}\" does not match any of DNSNames {names:?} ({found}); {NEXT_STEP}"
        ))
    }
}

/// As in etcd, a wildcard covers any number of labels here.
fn covers(name: &str, host: &str) -> bool {
    let (name, host) = (name.to_ascii_lowercase(), host.to_ascii_lowercase());
    name == host || (name.starts_with("*.") && host.ends_with(&name[1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The peer at 192.0.2.1 is `a.pods.test` in reverse, and `forward.test` resolves to it.
    #[test]
    fn names_match_in_either_direction() {
        let address: IpAddr = "192.0.2.1".parse().unwrap();
        let run = |name: &str, reverse: Result<&str, &str>| {
            let check = DnsCheck { address, names: vec!["other.test".to_owned(), name.to_owned()] };
            let forward = |name: &str| match name {
                "forward.test" => vec![address],
                _ => vec!["192.0.2.2".parse().unwrap()],
            };
            let reverse = reverse.map(|host| vec![host.to_owned()]).map_err(str::to_owned);
            check.run_with(forward, |_| reverse.clone())
        };
        for name in ["forward.test", "a.pods.test", "*.Pods.test", "*.test"] {
            assert_eq!(run(name, Ok("a.pods.test")), Ok(()), "{name}");
        }
        for name in ["b.pods.test", "*.ods.test", "*.a.pods.test", "*s.test", "pods.test"] {
            assert!(run(name, Ok("a.pods.test")).is_err(), "{name}");
        }
        assert_eq!(run("forward.test", Err("i/o timeout")), Ok(()));
        assert!(run("*.pods.test", Err("i/o timeout")).unwrap_err().contains("(i/o timeout)"));
    }
}
