//! Keeps a copy of a member's data directory from starting as that member.
//!
//! A copy has the same ids as the original, so the two could vote twice or acknowledge different
//! writes. This module checks at a start whether another process answers as this member, remembers
//! the finding in a marker file, and tells the operator. `peer/standing.rs` has the rules.

use std::rc::Rc;

use ringbolt_io::Io;

use super::config::{Bootstrap, ReplicaConfig};
use super::marker::{self, COPY_FILE};
use super::member_file::MemberFile;
use crate::advice::{PASS_TCP, not_at_url};
use crate::limits::{KEYSPACE_POLL_INTERVAL, PEER_WARNING_INTERVAL};
use crate::peer::etcd::is_other_etcd;
use crate::peer::{Network, Standing};

/// Decides whether this process is the real member or runs on a copy of its directory. The keyspace
/// `default` does this before it dials a peer or changes a file.
///
/// Peers normally expose a copy in the handshake. But a start with `--force-new-cluster` greets no
/// peer, and etcd checks no URL, so a start sends one query to its own peer URL. This process
/// answers no query yet, so an answer comes from another process. A member without peers asks only
/// under `--force-new-cluster`: its URL is often the default one, at which any server may answer.
pub(super) async fn check(
    io: &Io,
    config: &ReplicaConfig,
    network: &Network,
    file: Option<&MemberFile>,
) {
    if config.cluster.bootstrap == Bootstrap::Follow {
        return;
    }
    let mut is_copy = marker::exists(io, &config.directory, COPY_FILE).await;
    let is_forced = config.cluster.force_new_cluster;
    if let Some(file) = file.filter(|file| !is_copy && (!file.is_alone() || is_forced)) {
        let id = file.identity.member_id;
        let urls = file.members.peer_urls_of(id);
        let warn = |text, advice| tracing::warn!("peer-urls" = urls.join(","), advice, "{text}");
        match network.query(urls).await {
            // The process that answers at this member's peer URL is recovering from a loss. The
            // peers decide whether that process or this one is the member.
            Ok(info) if !info.is_intact && !is_forced => {}
            Ok(info) if info.is_from(file.identity, file.history) => {
                is_copy = !(file.is_mixed() && is_other_etcd(network, file.identity, urls).await);
            }
            Err(error) if error.is_http() => {
                warn("an HTTP proxy answers at this member's peer URL", PASS_TCP.to_owned());
            }
            Err(error) if error.refusal.is_some() => {}
            // The URL is this process's own, but may not work yet: the DNS name of a new pod
            // resolves only later.
            _ if config.peer_urls.iter().any(|url| urls.contains(url)) => {}
            _ => warn("this process does not answer at its peer URL", not_at_url(id)),
        }
    }
    network.set_standing(if is_copy { Standing::Copy } else { Standing::Member });
}

/// Whether the data directory is a copy. A keyspace other than `default` waits until `default` has
/// found out.
pub(super) async fn is_copy(io: &Io, network: &Network) -> bool {
    while network.standing.get() == Standing::Unknown {
        io.sleep(KEYSPACE_POLL_INTERVAL).await;
    }
    network.is_copy()
}

/// The task of `default` that keeps the marker file [`COPY_FILE`] up to date, and logs advice while
/// the directory is a copy.
pub(crate) async fn keep_mark(io: Io, config: ReplicaConfig, network: Rc<Network>) {
    let mut is_marked = marker::exists(&io, &config.directory, COPY_FILE).await;
    let mut was_alone = false;
    loop {
        let local = network.local.borrow().as_ref().map(|it| (it.identity, it.members.clone()));
        let Some((own, members)) = local else { return };
        let (id, is_alone) = (own.member_id, members.len() <= 1);
        // A copy that was forced into a new cluster, and then gains a member, is a cluster of its
        // own and no longer a copy.
        if std::mem::replace(&mut was_alone, is_alone) && !is_alone {
            network.set_standing(Standing::Member);
        }
        let is_copy = network.is_copy();
        if is_copy != is_marked && marker::set(&io, &config.directory, COPY_FILE, is_copy).await {
            is_marked = is_copy;
        }
        if is_copy && !is_alone {
            let advice = format!(
                "another process has answered as member {id} at its peer URL, so this one links to \
                 no peer. To serve this data as a separate store, start it with \
                 --force-new-cluster, which leaves that cluster alone. Only if the member itself \
                 has moved here: stop the other process for good, delete the file {} and restart",
                config.directory.join(COPY_FILE).display()
            );
            let urls = members.peer_urls_of(id).join(",");
            tracing::error!("peer-urls" = urls, advice, "this data directory is a copy");
            io.timeout(PEER_WARNING_INTERVAL, network.on_standing.notified()).await;
        } else {
            network.on_standing.notified().await;
        }
    }
}
