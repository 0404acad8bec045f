//! Finds out whether the data directory is a copy, remembers that, and tells the operator.
//! `peer/standing.rs` has the rules.

use std::rc::Rc;

use ringbolt_io::Io;
use ringbolt_io::bulk::BulkReader;

use super::bootstrap::{ask, others};
use super::config::{Bootstrap, ReplicaConfig};
use super::marker::{self, COPY_FILE, PLACE_FILE};
use super::member_file::MemberFile;
use crate::limits::{KEYSPACE_POLL_INTERVAL, PEER_SILENCE_MAX, STANDING_PROBE_INTERVAL};
use crate::peer::frame::Info;
use crate::peer::{Network, Standing};
use crate::state::Members;
use crate::wal::Identity;

/// Sets the standing of `default` before it dials a peer or changes a file. A member without peers
/// probes only to be forced: its URL is often the default one, at which any server may answer.
pub(super) async fn check(
    io: &Io,
    config: &ReplicaConfig,
    network: &Network,
    file: Option<&MemberFile>,
) {
    if config.cluster.bootstrap == Bootstrap::Follow {
        return;
    }
    let is_marked = marker::exists(io, &config.directory, COPY_FILE).await;
    network.learn_standing(if is_marked { Standing::Copy } else { Standing::Unconfirmed });
    if let Some(file) = file.filter(|file| !file.is_alone() || config.cluster.force_new_cluster) {
        probe(config, network, file.identity, &file.members).await;
    }
}

/// The contents of `PLACE_FILE` for a process that answers at `urls`.
fn place(config: &ReplicaConfig, urls: &[String]) -> Option<String> {
    config.cluster.place.as_ref().map(|place| format!("{place}\n{}\n", urls.join(",")))
}

/// Whether a member that nothing reaches may go on where it last answered. A successor may have
/// acknowledged writes at its URL since, so the peers must have a leader, which holds them all.
async fn may_resume(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    own: Identity,
    members: &Members,
) -> bool {
    let Some(place) = place(config, members.peer_urls_of(own.member_id)) else { return false };
    let stored = BulkReader::read_all(io, &config.directory.join(PLACE_FILE)).await;
    let leads = |info: &Info| {
        info.identity.cluster_id == own.cluster_id && info.claim.is_some_and(|it| it.is_leader)
    };
    stored.is_ok_and(|stored| stored == place.as_bytes())
        && ask(network, others(members, own.member_id)).await.iter().flatten().any(leads)
}

/// Whether the data directory is a copy. Another keyspace waits until `default` has told it.
pub(super) async fn is_copy(io: &Io, network: &Network) -> bool {
    while network.standing() == Standing::Unknown {
        io.sleep(KEYSPACE_POLL_INTERVAL).await;
    }
    network.standing() == Standing::Copy
}

/// The task of `default` that probes while the recorded URL is unconfirmed, and keeps the markers.
pub(crate) async fn watch(io: Io, config: ReplicaConfig, network: Rc<Network>) {
    let mut is_marked = marker::exists(&io, &config.directory, COPY_FILE).await;
    let (mut unconfirmed_since, mut recorded) = (None, None);
    loop {
        let is_copy = network.standing() == Standing::Copy;
        if is_copy != is_marked && marker::set(&io, &config.directory, COPY_FILE, is_copy).await {
            is_marked = is_copy;
        }
        let local = network.local.borrow().as_ref().map(|it| (it.identity, it.members.clone()));
        let Some((own, members)) = local else { return };
        let urls = members.peer_urls_of(own.member_id);
        let is_confirmed = network.is_confirmed(members.version, urls);
        let place = place(&config, urls).filter(|it| is_confirmed && recorded.as_ref() != Some(it));
        if let Some(place) = place {
            // Without this file, a restart only has to wait until it is reached.
            let _ = marker::replace(&io, &config.directory, PLACE_FILE, place.as_bytes()).await;
            recorded = Some(place);
        }
        if members.len() <= 1 || urls.is_empty() || is_confirmed {
            unconfirmed_since = None;
            network.presence.changed.notified().await;
            continue;
        }
        let waited = io.now().since(*unconfirmed_since.get_or_insert(io.now()));
        probe(&config, &network, own, &members).await;
        if network.standing() == Standing::Unconfirmed
            && may_resume(&io, &config, &network, own, &members).await
        {
            network.confirm(members.version, urls.into());
        }
        if (is_copy || waited > PEER_SILENCE_MAX) && !network.is_confirmed(members.version, urls) {
            warn(&config, &network, own, &urls.join(","));
        }
        io.timeout(STANDING_PROBE_INTERVAL, network.presence.changed.notified()).await;
    }
}

async fn probe(config: &ReplicaConfig, network: &Network, own: Identity, members: &Members) {
    let urls = members.peer_urls_of(own.member_id);
    let found = network.probe(own, urls).await;
    // A firewall or a rule for certificates may keep a process from its own listener.
    let is_bound = urls.iter().any(|url| config.cluster.listen_peer_urls.contains(url));
    match found {
        // A peer has dialed this process meanwhile.
        _ if network.is_confirmed(members.version, urls) => {}
        Standing::Copy => network.learn_standing(found),
        _ if found == Standing::Member || is_bound => network.confirm(members.version, urls.into()),
        _ => {}
    }
}

fn warn(config: &ReplicaConfig, network: &Network, own: Identity, urls: &str) {
    let id = own.member_id;
    if network.standing() == Standing::Copy {
        if network.should_warn("copy") {
            let advice = format!(
                "another process has answered as member {id} at its peer URL, so this one links to \
                 no peer. To serve this data as a separate store, start it with \
                 --force-new-cluster, which leaves that cluster alone"
            );
            tracing::error!("peer-urls" = urls, advice, "this data directory is a copy");
        }
    } else if network.should_warn("unconfirmed") {
        let advice = format!(
            "peers admit member {id} only at that URL; check its name, firewall and proxy. If this \
             directory is a copy, create the file {} and start it with --force-new-cluster. Only \
             if the member itself has moved here, run: etcdctl member update {id} --peer-urls=URL. \
             Without a quorum, first stop all members and start one with --force-new-cluster",
            config.directory.join(COPY_FILE).display()
        );
        tracing::warn!("peer-urls" = urls, advice, "this process does not answer at its peer URL");
    }
}
