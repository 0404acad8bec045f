//! Recognizes a member that advertises only wildcard peer URLs, such as `http://0.0.0.0:2380`.
//!
//! That is the usual command line of a single member in a container. No other host can dial such a
//! URL, so a founder with it need not wait for a cluster that counts it as a member. The exception
//! is a member that got a real URL from `member update` and kept its flag. It is warned while it
//! still has its data.

use core::net::SocketAddr;

use crate::replica::{Bootstrap, ReplicaConfig};
use crate::state::Members;
use crate::types::MemberId;

/// Whether there are `urls`, and each has the wildcard address of IPv4 or IPv6.
pub(in crate::replica) fn are_all(urls: &[String]) -> bool {
    let address = |url: &str| url.split_once("://")?.1.parse::<SocketAddr>().ok();
    !urls.is_empty()
        && urls.iter().all(|url| address(url).is_some_and(|it| it.ip().is_unspecified()))
}

/// Warns if the member `own` has peers on other hosts, and would not wait for them if it were
/// started on an empty directory with the same flags.
pub(in crate::replica) fn warn_if_unprotected(
    config: &ReplicaConfig,
    own: MemberId,
    members: &Members,
) {
    let Some(own) = members.get(own).filter(|own| !are_all(&own.peer_urls)) else { return };
    let is_default = config.cluster.bootstrap != Bootstrap::Follow;
    if is_default && members.len() > 1 && are_all(&config.peer_urls) {
        let urls = own.peer_urls.join(",");
        tracing::warn!(
            advice =
                format!("set that flag and this member's entry in --initial-cluster to {urls}"),
            "--initial-advertise-peer-urls is a wildcard address; if this member loses its data \
             directory, it will take writes into a new store until its peers stop it"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_url_that_can_be_dialed_is_enough() {
        let all = |urls: &str| are_all(&Vec::from_iter(urls.split_terminator(',').map(Into::into)));
        assert!(all("http://0.0.0.0:2380") && all("https://[::]:2380,http://0.0.0.0:1"));
        for urls in ["", "http://localhost:2380", "http://0.0.0.0:1,http://10.0.0.0:2", "unix://a"]
        {
            assert!(!all(urls), "{urls}");
        }
    }
}
