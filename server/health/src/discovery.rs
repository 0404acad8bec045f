//! Decides which URLs may be dialed besides the given endpoints. Performs no I/O.

use std::net::IpAddr;

use ringbolt_connect::url::{BindAddress, Url, split_host_port};
use ringbolt_proto::etcdserverpb::Member;

/// Which discovered URLs may be dialed, given the flags.
pub struct Reach {
    /// Whether a given endpoint is on this machine.
    pub is_local: bool,
    /// Whether a URL with TLS can be dialed.
    pub has_tls: bool,
    /// Whether discovered client URLs must have TLS. A password that goes over TLS to the first
    /// endpoint must not go in plaintext to another.
    pub needs_tls: bool,
}

impl Reach {
    /// The first client URL of `member` that may lead to it, and may get the credentials.
    pub fn client_url(&self, member: &Member, list: &[Member]) -> Option<Url> {
        self.usable(member, list, |it| &it.client_ur_ls).find(|url| url.is_tls() || !self.needs_tls)
    }

    /// The first peer URL of `member` that may lead to it.
    pub fn peer_url(&self, member: &Member, list: &[Member]) -> Option<Url> {
        self.usable(member, list, |it| &it.peer_ur_ls).next()
    }

    /// The URLs of `member` that can reach it from here. Unix sockets are left out, because they
    /// exist only on the member's machine. So is a loopback URL that several members or a remote
    /// cluster advertise, because here it would lead to an unrelated server.
    fn usable(
        &self,
        member: &Member,
        list: &[Member],
        urls: fn(&Member) -> &Vec<String>,
    ) -> impl Iterator<Item = Url> {
        let is_shared = move |url: &Url| {
            let others = list.iter().filter(|other| other.id != member.id);
            others.flat_map(|other| parsed(urls(other))).any(|it| is_same_address(&it, url))
        };
        parsed(urls(member))
            .filter(|url| !url.is_unix() && (self.has_tls || !url.is_tls()))
            .filter(move |url| !is_local(url) || (self.is_local && !is_shared(url)))
    }
}

/// Whether dialing `url` leads to this machine, as it does for 0.0.0.0 too.
pub fn is_local(url: &Url) -> bool {
    let BindAddress::Tcp(host, _) = url.bind_address() else { return true };
    url.is_local() || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

/// The URL with the next port, which by convention is the peer port: 2380 for 2379.
pub fn usual_peer_url(client: &Url) -> Option<Url> {
    let next = port(client)?.checked_add(1)?;
    let (host, _) = client.host.rsplit_once(':')?;
    Some(Url { host: format!("{host}:{next}"), ..client.clone() })
}

/// Whether the member list `list`, fetched from the [`usual_peer_url`] of `client`, comes from the
/// same server as `client`. A server often has several addresses, so a matching port is enough. If
/// credentials will be sent to the listed members, the host must match too.
pub fn belongs_to(list: &[Member], client: &Url, has_credentials: bool) -> bool {
    let mut urls = list.iter().flat_map(|member| parsed(&member.client_ur_ls));
    urls.any(|url| match has_credentials {
        true => is_same_address(&url, client),
        false => port(&url) == port(client),
    })
}

/// Leaves out the URLs that are invalid.
pub fn parsed(urls: &[String]) -> impl Iterator<Item = Url> {
    urls.iter().filter_map(|url| Url::parse(url).ok())
}

fn is_same_address(one: &Url, other: &Url) -> bool {
    port(one) == port(other) && (one.host == other.host || (is_local(one) && is_local(other)))
}

fn port(url: &Url) -> Option<u16> {
    split_host_port(&url.host).filter(|_| !url.is_unix())?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(urls: [&str; 2]) -> Vec<Member> {
        let member = |(id, url): (u64, &str)| Member {
            id,
            client_ur_ls: vec![url.to_owned()],
            ..Member::default()
        };
        (1..).zip(urls).map(member).collect()
    }

    #[test]
    fn a_loopback_url_is_dialed_only_if_it_can_lead_to_its_member() {
        for (urls, is_local, is_dialed) in [
            (["http://localhost:1", "http://localhost:2"], true, true),
            (["http://localhost:1", "http://localhost:2"], false, false),
            (["http://0.0.0.0:1", "http://m2.test:1"], false, false),
            (["http://localhost:1", "http://127.0.0.1:1"], true, false),
            (["http://balancer.test:1", "http://balancer.test:1"], false, true),
        ] {
            let (reach, list) = (Reach { is_local, has_tls: true, needs_tls: false }, list(urls));
            assert_eq!(reach.client_url(&list[0], &list).is_some(), is_dialed, "{urls:?}");
        }
    }

    #[test]
    fn credentials_follow_a_list_from_the_peer_port_only_if_it_names_the_endpoint() {
        let list = list(["http://m1.test:2379", "http://m2.test:2379"]);
        let url = |text| Url::parse(text).unwrap();
        assert_eq!(usual_peer_url(&url("https://[::1]:2379")), Some(url("https://[::1]:2380")));
        assert!(belongs_to(&list, &url("http://m1.test:2379"), true));
        assert!(belongs_to(&list, &url("http://localhost:2379"), false));
        assert!(!belongs_to(&list, &url("http://localhost:2379"), true));
        assert!(!belongs_to(&list, &url("http://m1.test:4001"), false));
    }
}
