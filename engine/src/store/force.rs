//! Gathers the facts about `--force-new-cluster`, and carries out the verdict of `plan`.
//!
//! The flag is meant for a cluster that has lost its quorum. On a member of a working cluster, it
//! would split that cluster in two, so the member first asks its peers. One refusal is not enough,
//! though. The flag is often left in a unit file, and a supervisor would repeat the refused start
//! until the peers happen to be down.
//!
//! Invariants:
//! - FN1 Once a start has used, ignored or refused the flag, the flag forces no later start. That
//!   ends with a start without the flag, or when the operator removes [`FORCED_FILE`].
//! - FN2 No member is forced while a quorum answers, or a peer that has committed more.
//! - FN3 A copy of a data directory that is forced into a new cluster, and the cluster that it was
//!   taken from, never affect each other.
//! - FN4 A member of a mixed cluster that has data does not rejoin while it has the flag. It cannot
//!   tell its cluster from etcd members that have lost their data, and their leader would overwrite
//!   the very data that the flag is meant to save.
//! - FN5 If a server at a peer URL fails the TLS handshake, the flag is refused once. That server
//!   may be a peer for which this start has the wrong TLS flags. But it may also be an unrelated
//!   server that the operator cannot stop, so the next attempt goes ahead.

use std::rc::Rc;

use ringbolt_io::Io;
use ringbolt_io::planted::{self, Planted};

use super::bootstrap::{ask, others};
use super::config::{Bootstrap, Mode, OpenError, ReplicaConfig};
use super::marker::{self, COPY_FILE, DELAYED_FILE, FORCED_FILE};
use super::member_file::{MemberFile, Phase};
use super::next_file::NewCluster;
use super::plan::{ForceFlag, ForceVerdict, judge_force};
use super::repair::preview_loss;
use super::storage::wal_config;
use super::{copy, set_aside};
use crate::advice::outdated;
use crate::limits::{KEYSPACE_POLL_INTERVAL, PEER_WARNING_INTERVAL};
use crate::peer::frame::{Info, Refusal};
use crate::peer::{Claim, Network, Obstacle};
use crate::state::{History, Origin, State};
use crate::types::{HistoryId, MemberId, RaftIndex, Term};

/// A start that forces a new cluster, unless its log turns out to be behind a peer's.
pub(super) struct Force {
    flag: ForceFlag,
    is_copy: bool,
    /// The peers that have answered and share this member's history.
    peers: Vec<Info>,
}

/// Decides whether this start forces a new cluster from the member that `file` describes. `None` if
/// it does not.
///
/// # Errors
/// Its peers show that this would split the cluster.
pub(super) async fn decide(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    file: Option<&MemberFile>,
) -> Result<Option<Force>, OpenError> {
    let flag = read_flag(io, config, network).await;
    match (judge_force(flag, file, false), file) {
        (ForceVerdict::Unforced, _) => {}
        (ForceVerdict::IgnoreBlank, _) => warn_of_blank(),
        (ForceVerdict::IgnoreLeftover, _) => {
            let advice = format!("remove the flag. To force a new cluster, {}", again(config));
            tracing::warn!(
                advice,
                "--force-new-cluster is ignored, as an earlier start had it too"
            );
        }
        (ForceVerdict::RefuseLeftover, Some(file)) => {
            return Err(refuse(io, config, file, "an earlier start had the flag too").await);
        }
        (ForceVerdict::AskPeers, Some(file)) => {
            return consult(io, config, network, file).await.map(Some);
        }
        (ForceVerdict::Force, _) => {
            return Ok(Some(Force { flag, is_copy: network.is_copy(), peers: Vec::new() }));
        }
        (verdict, None) => unreachable!("{verdict:?} needs a member list"),
    }
    Ok(None)
}

async fn read_flag(io: &Io, config: &ReplicaConfig, network: &Network) -> ForceFlag {
    if !config.cluster.force_new_cluster {
        ForceFlag::Absent
    } else if config.cluster.bootstrap == Bootstrap::Follow {
        ForceFlag::Inherited { is_forced: default_members(network) == 1 }
    } else if marker::exists(io, &config.directory, FORCED_FILE).await
        && !planted::is(Planted::ForceActsAgain)
    {
        ForceFlag::Leftover
    } else {
        ForceFlag::Fresh
    }
}

/// Asks the peers of the member in `file` whether it may be forced (FN2). A copy asks no peer,
/// because it leaves their cluster alone.
///
/// # Errors
/// As `decide`.
async fn consult(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    file: &MemberFile,
) -> Result<Force, OpenError> {
    let flag = ForceFlag::Fresh;
    if network.is_copy() {
        return Ok(Force { flag, is_copy: true, peers: Vec::new() });
    }
    let peers = async {
        let peers = ask_peers(io, config, network, file).await?;
        if !peers.is_empty() {
            ask_keyspaces(io, network, file).await?;
        }
        Ok::<_, String>(peers)
    };
    match peers.await {
        Ok(peers) => Ok(Force { flag, is_copy: false, peers }),
        Err(cause) => Err(refuse(io, config, file, &cause).await),
    }
}

/// With `--force-new-cluster`, a keyspace other than `default` waits here until `default` has
/// decided for the whole process. Meanwhile it tells `default`, on request, whether a peer has
/// committed more in this keyspace.
pub(super) async fn await_default(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    file: Option<&MemberFile>,
) {
    let cluster = &config.cluster;
    let must_wait = cluster.force_new_cluster && cluster.bootstrap == Bootstrap::Follow;
    while must_wait && default_members(network) == 0 {
        if let Some(urls) = network.siblings.must_compare.take() {
            let peers = ask(network, urls).await.into_iter().flatten().collect();
            let ahead = peer_ahead(io, config, file, peers).await;
            network.siblings.post_compared(cluster.keyspace.clone(), ahead);
        }
        io.sleep(KEYSPACE_POLL_INTERVAL).await;
    }
}

fn default_members(network: &Network) -> usize {
    network.siblings.reference.borrow().as_ref().map_or(0, |it| it.members.len())
}

/// Finds a peer that has committed more in this keyspace than this member, whose files may even be
/// missing. `None` in memory mode, where no start keeps any data.
async fn peer_ahead(
    io: &Io,
    config: &ReplicaConfig,
    file: Option<&MemberFile>,
    mut peers: Vec<Info>,
) -> Option<MemberId> {
    peers.retain(|info| {
        file.is_none_or(|file| {
            info.identity.cluster_id == file.identity.cluster_id
                && file.claim().agrees_with(&info.claim)
        })
    });
    if peers.is_empty() || config.mode == Mode::Memory {
        return None;
    }
    let own = preview_loss(io, config.wal_path(), wal_config(config)).await;
    let end = own.map(|report| report.end).unwrap_or_default();
    let ahead = peers.iter().find(|info| is_ahead(info, end));
    ahead.map(|info| info.identity.member_id)
}

/// Whether the peer holds an entry that may have been acknowledged, and that a log ending at
/// `(term, index)` lacks.
fn is_ahead(peer: &Info, (term, index): (Term, RaftIndex)) -> bool {
    let Claim { applied, held, log_end, .. } = peer.claim;
    let lacks_announced = peer.in_doubt.is_some_and(|last| (log_end.0, last) > (term.0, index.0));
    applied.index.0.max(held) > index.0 || applied.term > term || lacks_announced
}

/// Fails if a peer has committed more in another keyspace of this process.
async fn ask_keyspaces(io: &Io, network: &Network, file: &MemberFile) -> Result<(), String> {
    let siblings = &network.siblings;
    siblings.ask_to_compare(others(&file.members, file.identity.member_id));
    while siblings.compared.borrow().len() < siblings.reports.borrow().len() {
        io.sleep(KEYSPACE_POLL_INTERVAL).await;
    }
    match siblings.compared.take().into_iter().find_map(|(name, id)| Some((name, id?))) {
        Some((name, id)) => Err(format!("member {id} has committed more in the keyspace {name}")),
        None => Ok(()),
    }
}

/// Records in marker files whether this start had the flag (FN1). If it has forced a new history,
/// that must be durable by now.
pub(super) async fn record(io: &Io, config: &ReplicaConfig, file: &MemberFile) {
    let (directory, has_flag) = (&config.directory, config.cluster.force_new_cluster);
    if config.cluster.bootstrap == Bootstrap::Follow {
        return;
    }
    if has_flag || marker::exists(io, directory, FORCED_FILE).await {
        marker::set(io, directory, FORCED_FILE, has_flag).await;
    }
    if (!has_flag || file.is_alone()) && marker::exists(io, directory, DELAYED_FILE).await {
        marker::set(io, directory, DELAYED_FILE, false).await;
    }
}

/// Logs that the flag has no effect on a member that has not got an entry from a leader yet.
fn warn_of_blank() {
    tracing::warn!(
        "--force-new-cluster is ignored, as this member has no data yet; remove the flag"
    );
}

/// Queries the peers. Returns the answers of those that share this history, or the reason why this
/// member must not be forced. If two members are forced at once, each finds the other starting or
/// forced already.
async fn ask_peers(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    file: &MemberFile,
) -> Result<Vec<Info>, String> {
    let (own, cluster_id) = (file.claim(), file.identity.cluster_id);
    let (mut peers, mut running, mut unasked) = (Vec::new(), 0, Vec::new());
    let may_delay = !marker::exists(io, &config.directory, DELAYED_FILE).await;
    for answer in ask(network, others(&file.members, file.identity.member_id)).await {
        let info = match answer {
            Err(error) if error.refusal == Some(Refusal::Later) => return Err(error.text),
            Err(error) if error.obstacle == Some(Obstacle::Tls) && may_delay => {
                unasked.push(error.text);
                continue;
            }
            Err(error) => {
                tracing::warn!(error = error.text, "--force-new-cluster takes this peer for lost");
                continue;
            }
            Ok(info) if info.identity.cluster_id == cluster_id => info,
            Ok(_) => continue,
        };
        let (id, claim) = (info.identity.member_id, info.claim);
        if info.is_outdated {
            return Err(outdated(id));
        }
        if claim.origin == Origin::Force(parent_id(file)) {
            return Err(format!("member {id} was forced already"));
        }
        if own.agrees_with(&claim) {
            running += usize::from(info.is_intact && file.members.voters().any(|it| it.id == id));
            peers.push(info);
        }
    }
    if running >= file.members.quorum() {
        return Err("a quorum of it is running".into());
    }
    if unasked.is_empty() {
        return Ok(peers);
    }
    // Also mark the flag as used, so that a supervisor's automatic restart does not count as the
    // second attempt (FN5).
    if marker::set(io, &config.directory, FORCED_FILE, true).await {
        marker::set(io, &config.directory, DELAYED_FILE, true).await;
    }
    Err(format!(
        "a server at a peer URL cannot be asked with these --peer-* flags ({}). If it is a member, \
         correct them, because the next force takes it for a stranger and goes ahead",
        unasked.join("; ")
    ))
}

/// Records that the flag was refused, and returns the error for the operator. It retries until the
/// marker file is written, because otherwise a supervisor's next attempt might find the peers down
/// and go ahead (FN1).
async fn refuse(io: &Io, config: &ReplicaConfig, file: &MemberFile, cause: &str) -> OpenError {
    let later = match file.is_mixed() {
        true => {
            "with the flag are refused. Check that the others have this member's keys: members \
             of etcd that were emptied would overwrite them"
        }
        false => "ignore the flag",
    };
    let text = format!(
        "--force-new-cluster would split the cluster: {cause}; no data was changed, and later \
         starts {later}. To run as a member, remove the flag. If this directory is a copy, leave \
         that cluster running: rename the file {} to {COPY_FILE}, and start with the flag again. \
         To give up the other members' data, stop them, {}",
        config.directory.join(FORCED_FILE).display(),
        again(config)
    );
    while !marker::set(io, &config.directory, FORCED_FILE, true).await {
        tracing::error!(cause, "--force-new-cluster is refused; start without the flag");
        io.sleep(PEER_WARNING_INTERVAL).await;
    }
    OpenError::Bootstrap(text)
}

/// Advice for a member that finds no leader although it was started with the flag: the flag acts
/// only once. `None` without the flag.
pub(crate) fn advice_if_spent(config: &ReplicaConfig) -> Option<String> {
    let has_flag =
        config.cluster.force_new_cluster && config.cluster.bootstrap != Bootstrap::Follow;
    has_flag
        .then(|| format!("--force-new-cluster acts only once. To force again, {}", again(config)))
}

/// Tells the operator how to make the flag take effect again.
fn again(config: &ReplicaConfig) -> String {
    let file = config.directory.join(FORCED_FILE);
    format!("delete the file {} and start with the flag again", file.display())
}

fn parent_id(file: &MemberFile) -> HistoryId {
    file.history.map(|history| history.id).unwrap_or_default()
}

impl Force {
    /// Whether the flag still applies now that the WAL is open. If it does not, that is logged.
    pub(super) fn holds(&self, file: &MemberFile, is_blank: bool) -> bool {
        let is_ignored = judge_force(self.flag, Some(file), is_blank) == ForceVerdict::IgnoreBlank;
        if is_ignored {
            warn_of_blank();
        }
        !is_ignored
    }

    /// Asks the peers if only the replay has named them, because the file `members` was missing.
    /// The result then replaces `self`.
    ///
    /// # Errors
    /// As `decide`.
    pub(super) async fn ask_late(
        &self,
        io: &Io,
        config: &ReplicaConfig,
        network: &Rc<Network>,
        file: &MemberFile,
        was_stored: bool,
    ) -> Result<Option<Force>, OpenError> {
        if was_stored || judge_force(self.flag, Some(file), false) != ForceVerdict::AskPeers {
            return Ok(None);
        }
        copy::check(io, config, network, Some(file)).await;
        consult(io, config, network, file).await.map(Some)
    }

    /// Chooses the new history of the member in `file`, which must have applied its whole log to
    /// `state`. `None` if there is no cluster to leave.
    ///
    /// # Errors
    /// A peer has committed more (FN2).
    pub(super) async fn new_cluster(
        &self,
        io: &Io,
        config: &ReplicaConfig,
        state: &State,
        file: &MemberFile,
        term: Term,
    ) -> Result<Option<NewCluster>, OpenError> {
        let is_default = self.flag == ForceFlag::Fresh;
        assert!(is_default || self.flag == ForceFlag::Inherited { is_forced: true }, "FN1");
        assert!(!self.is_copy || self.peers.is_empty(), "FN3");
        // Being a copy counts only in `default`: the other keyspaces take over its new peer URL.
        let has_cluster = !file.is_alone() || file.phase == Phase::Barred || file.is_mixed();
        if !(has_cluster || (is_default && self.is_copy)) {
            return Ok(None);
        }
        let end = (state.applied_term(), state.applied());
        if let Some(peer) = self.peers.iter().find(|peer| is_ahead(peer, end)) {
            let id = peer.identity.member_id;
            let cause = format!("member {id} has committed more, so it is the one to force");
            return Err(refuse(io, config, file, &cause).await);
        }
        // FN3: a copy gets a random parent history and, if possible, its own peer URL. Otherwise
        // the members of the original cluster would be told that they are removed, and members that
        // join the copy would dial the original.
        let (parent, peer_urls) = match self.is_copy {
            true => (HistoryId(io.random_u64()), unused_peer_urls(config, file)),
            false => (parent_id(file), None),
        };
        let history = History::new(io.random_u64(), Origin::Force(parent), term);
        Ok(Some(NewCluster { history, peer_urls }))
    }
}

/// The advertised peer URLs, or else the bound ones, if no member in `file` has one of them.
fn unused_peer_urls(config: &ReplicaConfig, file: &MemberFile) -> Option<Vec<String>> {
    let is_free = |url: &String| !file.members.iter().any(|member| member.peer_urls.contains(url));
    let mut given = [&config.peer_urls, &config.cluster.listen_peer_urls].into_iter();
    given.find(|urls| !urls.is_empty() && urls.iter().all(is_free)).cloned()
}

/// Logs that the member in `file` is forced into `cluster`.
pub(super) async fn announce(
    io: &Io,
    config: &ReplicaConfig,
    file: &MemberFile,
    cluster: &NewCluster,
) {
    if let Some(urls) = &cluster.peer_urls {
        tracing::info!(
            "peer-urls" = urls.join(","),
            "this copy gets its own peer URL; to change it, run etcdctl member update here"
        );
    }
    let own = file.identity.member_id;
    tracing::warn!("member-id" = %own, "forcing a new cluster: all other members are removed");
    // A member that is forced in the middle of a repair may have less data than its damaged files.
    if set_aside::bytes(io, config).await.is_ok_and(|bytes| bytes > 0) {
        let directory = config.directory.display();
        tracing::warn!(%directory, "the folders set-aside-N may hold writes that this store lacks");
    }
}
