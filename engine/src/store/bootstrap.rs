//! Finds out which member of which cluster a keyspace is, when it has no data to tell.
//!
//! Such a keyspace may be founding a cluster or joining one, but it may also be an old member that
//! has lost its disk. The flags alone cannot tell these apart, so this module asks the peers. It
//! also asks them before a damaged member gives up its files, because those files must stay in use
//! unless the peers hold every committed entry. Nothing here writes a file.

use std::rc::Rc;

use ringbolt_io::Io;
use ringbolt_io::local::receipt;

use super::config::{Bootstrap, InitialMember, OpenError, ReplicaConfig};
use super::follow::follow;
use super::member_file::{MemberFile, Phase, Replacement};
use super::mixed::MixedRecord;
use crate::advice::{PASS_TCP, already_bootstrapped, outdated};
use crate::limits::{BOOTSTRAP_RETRY, JOIN_TIME_MAX};
use crate::peer::frame::{Info, Refusal};
use crate::peer::{Claim, Network, Unanswered};
use crate::state::members::{bootstrap_member_id, cluster_id};
use crate::state::{Member, Members, Origin};
use crate::types::MemberId;
use crate::wal::Identity;

/// Decides the identity and the first member list of a new store. The list is empty for a member
/// that starts alone.
pub(crate) async fn plan(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
) -> Result<MemberFile, OpenError> {
    network.absence.set(Refusal::Absent);
    let file = match &config.cluster.bootstrap {
        Bootstrap::New(initial) if initial.len() > 1 => found(config, network, initial).await?,
        Bootstrap::New(_) => alone(config),
        Bootstrap::Existing(initial) => join(io, config, network, initial).await?,
        Bootstrap::Follow => follow(io, config, network).await?,
    };
    network.absence.set(Refusal::Later);
    Ok(file)
}

/// The ids of a sole member, derived as in etcd from its peer URLs and the cluster token.
pub(super) fn alone(config: &ReplicaConfig) -> MemberFile {
    let member_id = bootstrap_member_id(&config.peer_urls, &config.cluster_token);
    let identity = Identity { cluster_id: cluster_id(&[member_id]), member_id };
    MemberFile { identity, origin: Origin::Founding, ..MemberFile::default() }
}

async fn found(
    config: &ReplicaConfig,
    network: &Rc<Network>,
    initial: &[InitialMember],
) -> Result<MemberFile, OpenError> {
    let members = Members::of(initial.iter().map(|member| {
        let id = bootstrap_member_id(&member.peer_urls, &config.cluster_token);
        Member { name: member.name.clone(), ..Member::new(id, member.peer_urls.clone()) }
    }));
    members.validate().map_err(OpenError::Config)?;
    let own = members.iter().find(|member| member.name == config.name).ok_or_else(|| {
        OpenError::Bootstrap(format!("--initial-cluster does not name {:?}; add it", config.name))
    })?;
    let ids: Vec<_> = members.iter().map(|member| member.id).collect();
    let identity = Identity { cluster_id: cluster_id(&ids), member_id: own.id };
    let mut running = None;
    for info in ask(network, others(&members, own.id)).await.into_iter().flatten() {
        let listed = find_by_urls(&info.members, &own.peer_urls);
        let is_ours = info.identity.cluster_id == identity.cluster_id;
        // A cluster that has grown may have a different id than these flags produce. It is still
        // recognized by a founding member that both lists have.
        let is_known =
            |id: &MemberId| info.members.get(*id).is_some() || info.members.is_removed(*id);
        let has_token = is_ours || ids.iter().any(is_known);
        let entry = info.members.get(own.id).or(listed);
        let refusal = if info.is_outdated {
            outdated(info.identity.member_id)
        } else if is_ours && info.members.is_removed(own.id) {
            format!(
                "member {} was removed from this cluster; unless etcdctl member list shows its \
                 peer URL, run: etcdctl member add. Then start with \
                 --initial-cluster-state=existing",
                own.id
            )
        } else if let Some(entry) = entry.filter(|entry| has_token && entry.has_published()) {
            refuse_taken(network, &info, entry).await
        } else if !is_ours
            && listed.is_some_and(|entry| !entry.has_published())
            && info.members.iter().any(Member::has_published)
        {
            format!(
                "cluster ID mismatch: these flags make cluster {}, but the peers run cluster {}; \
                 start with --initial-cluster={} --initial-cluster-state=existing",
                identity.cluster_id,
                info.identity.cluster_id,
                as_flag(&info.members, config)
            )
        } else {
            // Peers that run etcd, or were restored or converted, do not have the first log entry
            // that all founders write. Join such a cluster instead of founding it.
            let has_other_origin =
                info.claim.history.is_some() && info.claim.origin != Origin::Founding;
            let is_running = has_other_origin || info.has_met_etcd.is_some();
            // A peer behind an HTTP proxy does not tell how its store began. It may be a founder
            // too, so do not join on its word.
            if is_ours && listed.is_some() && is_running && !info.is_proxied {
                running = Some(joining(&info, own.id));
            }
            continue;
        };
        return Err(OpenError::Bootstrap(refusal));
    }
    let (phase, origin) = (Phase::Founding, Origin::Founding);
    Ok(running.unwrap_or(MemberFile { phase, identity, members, origin, ..MemberFile::default() }))
}

async fn join(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    initial: &[InitialMember],
) -> Result<MemberFile, OpenError> {
    let peers = initial.iter().filter(|member| member.name != config.name);
    let peers: Vec<_> = peers.map(|member| member.peer_urls.clone()).collect();
    let until = io.now() + JOIN_TIME_MAX;
    loop {
        let answers = ask(network, peers.clone()).await;
        if let Some(info) = answers.iter().flatten().find(|info| info.is_outdated) {
            return Err(OpenError::Bootstrap(outdated(info.identity.member_id)));
        }
        let infos = answers.iter().flatten();
        let listing = infos.filter_map(|info| Some((info, own_entry(info, config)?)));
        if let Some((info, own)) = listing.max_by_key(|(info, _)| info.members.version) {
            if own.has_published() {
                return Err(OpenError::Bootstrap(refuse_taken(network, info, own).await));
            }
            let proxied = answers.iter().flatten().find(|it| it.is_proxied);
            if let Some(peer) = proxied.filter(|_| info.has_met_etcd.is_some()) {
                let id = peer.identity.member_id;
                return Err(OpenError::Bootstrap(format!(
                    "member {id} is behind a proxy: {PASS_TCP}"
                )));
            }
            if info.members.len() != initial.len() {
                let expected = as_flag(&info.members, config);
                tracing::warn!(expected, "--initial-cluster differs from the cluster's members");
            }
            return Ok(joining(info, own.id));
        }
        let is_final = |answer: &Result<Info, Unanswered>| {
            answer.as_ref().is_err_and(|error| error.refusal == Some(Refusal::Mismatch))
        };
        if io.now() >= until || answers.iter().all(is_final) {
            return Err(OpenError::Bootstrap(join_failure(config, &answers)));
        }
        io.sleep(BOOTSTRAP_RETRY).await;
    }
}

/// The error message for a start without data under the identity of `member`, which has already
/// served. If that member still runs, the message does not advise replacing it.
async fn refuse_taken(network: &Network, info: &Info, member: &Member) -> String {
    let (id, urls) = (member.id, &member.peer_urls);
    let own = Identity { member_id: id, ..info.identity };
    if !network.query(urls).await.is_ok_and(|found| found.identity == own) {
        return already_bootstrapped(id);
    }
    format!(
        "member {id} has already been bootstrapped, and runs at {}; for a separate cluster, give \
         --initial-advertise-peer-urls and --initial-cluster its own addresses, with \
         --initial-cluster-state=new",
        urls.join(",")
    )
}

fn own_entry<'a>(info: &'a Info, config: &ReplicaConfig) -> Option<&'a Member> {
    let named = match &config.cluster.bootstrap {
        Bootstrap::Existing(initial) => initial.iter().find(|one| one.name == config.name),
        _ => None,
    };
    // `--initial-advertise-peer-urls` and `--initial-cluster` may spell the same address
    // differently, so try both.
    find_by_urls(&info.members, &config.peer_urls)
        .or_else(|| find_by_urls(&info.members, &named?.peer_urls))
}

fn join_failure(config: &ReplicaConfig, answers: &[Result<Info, Unanswered>]) -> String {
    let urls = config.peer_urls.join(",");
    if answers.iter().any(Result::is_ok) {
        return format!(
            "the cluster has no member with the peer URL {urls}; add it first with: etcdctl member \
             add {} --peer-urls={}",
            ringbolt_io::shell_word(&config.name),
            ringbolt_io::shell_word(&urls)
        );
    }
    let causes: Vec<_> = answers.iter().filter_map(|answer| answer.as_ref().err()).collect();
    let causes: String = causes.iter().map(|cause| format!(" ({})", cause.text)).collect();
    format!(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the \
         given URLs{causes}; start a member that --initial-cluster names, or name a running one. \
         Only if no member has data, found a cluster with --initial-cluster-state=new"
    )
}

pub(super) fn joining(info: &Info, member_id: MemberId) -> MemberFile {
    let Claim { origin, history, .. } = info.claim;
    MemberFile {
        phase: Phase::Joining,
        identity: Identity { cluster_id: info.identity.cluster_id, member_id },
        entry_bytes_max: info.entry_bytes_max.min(crate::limits::WAL_RECORD_BYTES_MAX as u64),
        members: info.members.clone(),
        origin,
        history,
        mixed: MixedRecord {
            is_on: info.has_met_etcd.is_some(),
            has_met_etcd: info.has_met_etcd == Some(true),
            ..MixedRecord::default()
        },
        ..MemberFile::default()
    }
}

/// Waits until the other voters are known to hold every committed entry, which is so when every
/// quorum includes an intact voter that has answered. Only then may a damaged member give up the
/// data that it has left.
pub(super) async fn wait_for_intact_peers(
    io: &Io,
    network: &Rc<Network>,
    file: &mut MemberFile,
    damage: &OpenError,
) -> Result<Replacement, OpenError> {
    let Identity { cluster_id, member_id: own } = file.identity;
    loop {
        let answers = ask(network, others(&file.members, own)).await.into_iter().flatten();
        let (infos, foreign): (Vec<_>, Vec<_>) = answers.partition(|info| {
            info.identity.cluster_id == cluster_id && file.claim().agrees_with(&info.claim)
        });
        for info in &infos {
            file.learn(&info.members);
        }
        if file.members.is_removed(own) {
            return Err(OpenError::Removed);
        }
        let vouching = |voter: &Member| {
            infos.iter().find(|info| info.identity.member_id == voter.id && vouches(info, file))
        };
        let (voters, quorum) = (file.members.voters().count(), file.members.quorum());
        let claims: Vec<_> =
            file.members.voters().filter_map(vouching).map(|it| it.claim).collect();
        let intact = claims.len();
        if intact > voters - quorum {
            // Unless both sides have a history id, the peers may be a newly founded cluster that
            // lacks this member's data.
            let is_named = file.history.is_some() && claims.iter().all(|it| it.history.is_some());
            return Ok(Replacement {
                is_held_by_peers: is_named && file.phase != Phase::Rejoining,
                bytes: claims.iter().map(|claim| claim.store_bytes).max().unwrap_or(0),
                history: claims.iter().find_map(|claim| claim.history),
            });
        }
        if network.should_warn("damaged") {
            tracing::error!(
                error = %damage,
                intact,
                needed = voters - quorum + 1,
                "of-other-histories" = foreign.len(),
                "this member's data is damaged; start the other members, so that they can repair \
                 it; follow the advice in `error` only if they lack the data too"
            );
        }
        io.sleep(BOOTSTRAP_RETRY).await;
    }
}

/// Whether a voter is intact, and has applied the newest member list that `file` knows.
pub(super) fn vouches(info: &Info, file: &MemberFile) -> bool {
    info.is_intact && info.members.version >= file.members.version && info.claim.has_applied_members
}

/// Queries all `peers` at once, each given by its URLs.
pub(super) async fn ask(
    network: &Rc<Network>,
    peers: Vec<Vec<String>>,
) -> Vec<Result<Info, Unanswered>> {
    let mut receipts = Vec::new();
    for urls in peers {
        let ((promise, answer), asking) = (receipt(), network.clone());
        network.spawn("peer-query", async move { promise.fulfil(asking.query(&urls).await) });
        receipts.push(answer);
    }
    let mut answers = Vec::new();
    for answer in receipts {
        answers.extend(answer.await);
    }
    answers
}

pub(super) fn others(members: &Members, own: MemberId) -> Vec<Vec<String>> {
    members.iter().filter(|one| one.id != own).map(|one| one.peer_urls.clone()).collect()
}

fn find_by_urls<'a>(members: &'a Members, urls: &[String]) -> Option<&'a Member> {
    members.iter().find(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
}

/// The value of `--initial-cluster` that describes `members`.
fn as_flag(members: &Members, config: &ReplicaConfig) -> String {
    let pairs = members.iter().flat_map(|member| {
        member.peer_urls.iter().map(|url| match &member.name {
            _ if config.peer_urls.contains(url) => format!("{}={url}", config.name),
            name if name.is_empty() => format!("{}={url}", member.id),
            name => format!("{name}={url}"),
        })
    });
    pairs.collect::<Vec<_>>().join(",")
}
