//! `--force-new-cluster`: when it applies, and the history that it begins.
//!
//! The flag is for a cluster that has lost its quorum. It is often left in a unit, and a supervisor
//! repeats a refused start until the peers happen to be away.
//!
//! Invariants:
//! - F1 Once a start has used, ignored or refused the flag, no later one heeds it, until a start
//!   without the flag or the operator removes [`FORCED_FILE`].
//! - F2 No member is forced while a quorum, or a peer that has committed more, answers.
//! - F3 A forced copy and the cluster that it was taken from never act on each other.

use std::rc::Rc;

use ringbolt_io::Io;
use ringbolt_io::planted::{self, Planted};

use super::bootstrap::{ask, others};
use super::config::{Bootstrap, OpenError, ReplicaConfig};
use super::marker::{self, COPY_FILE, FORCED_FILE, PLACE_FILE};
use super::member_file::{MemberFile, Phase};
use super::set_aside;
use crate::limits::{BOOTSTRAP_RETRY, PEER_WARNING_INTERVAL};
use crate::peer::frame::Refusal;
use crate::peer::{Claim, Network, Standing};
use crate::state::{History, MemberChange, Origin, State};
use crate::types::{HistoryId, MemberId, Term};

/// A start that forces a new cluster, unless its log turns out to be behind a peer's.
pub(super) struct Force {
    standing: Standing,
    /// The peers of this history that have answered.
    peers: Vec<(MemberId, Claim)>,
}

/// Whether this start forces a new cluster of the member `file`.
///
/// # Errors
/// Its peers show that this would split the cluster.
pub(super) async fn decide(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    file: Option<&MemberFile>,
) -> Result<Option<Force>, OpenError> {
    let unopposed = || Force { standing: network.standing(), peers: Vec::new() };
    if !config.cluster.force_new_cluster {
        return Ok(None);
    }
    if config.cluster.bootstrap == Bootstrap::Follow {
        // The default keyspace decides for the process.
        loop {
            let count = network.siblings.reference.borrow().as_ref().map(|it| it.members.len());
            match count {
                None | Some(0) => io.sleep(BOOTSTRAP_RETRY / 50).await,
                Some(count) => return Ok((count == 1).then(unopposed)),
            }
        }
    }
    if is_leftover(io, config, file).await && !planted::is(Planted::ForceActsAgain) {
        let advice = format!("remove the flag. To force a new cluster, {}", again(config));
        tracing::warn!(advice, "--force-new-cluster is ignored, as an earlier start had it too");
        return Ok(None);
    }
    let Some(file) = file.filter(|file| !file.is_alone()) else { return Ok(Some(unopposed())) };
    if matches!(file.phase, Phase::Founding | Phase::Joining) {
        ignore();
        return Ok(None);
    }
    if network.standing() == Standing::Copy {
        return Ok(Some(unopposed()));
    }
    match ask_peers(network, file).await {
        Ok(peers) => Ok(Some(Force { peers, ..unopposed() })),
        Err(cause) => Err(refuse(io, config, network.standing(), &cause).await),
    }
}

/// Records whether this start had the flag (F1). A forced history must be durable by now.
pub(super) async fn record(io: &Io, config: &ReplicaConfig, file: &MemberFile) {
    let (directory, has_flag) = (&config.directory, config.cluster.force_new_cluster);
    if config.cluster.bootstrap == Bootstrap::Follow {
        return;
    }
    if has_flag || marker::exists(io, directory, FORCED_FILE).await {
        marker::set(io, directory, FORCED_FILE, has_flag).await;
    }
    if is_unrecorded(io, config, file).await {
        marker::set(io, directory, PLACE_FILE, true).await;
    }
}

/// Whether the previous start had the flag too, or may have had.
async fn is_leftover(io: &Io, config: &ReplicaConfig, file: Option<&MemberFile>) -> bool {
    if let Some(file) = file
        && is_unrecorded(io, config, file).await
    {
        record(io, config, file).await;
        return true;
    }
    marker::exists(io, &config.directory, FORCED_FILE).await
}

/// Whether the history was forced, and only release 0.2.0, which kept no record, has run it here.
/// Later releases leave `PLACE_FILE`, if only an empty one.
async fn is_unrecorded(io: &Io, config: &ReplicaConfig, file: &MemberFile) -> bool {
    matches!(file.claim().origin, Origin::Force(_))
        && !marker::exists(io, &config.directory, PLACE_FILE).await
}

/// Logs that the flag has no effect on a member that has not got an entry from a leader yet.
pub(super) fn ignore() {
    tracing::warn!(
        "--force-new-cluster is ignored, as this member has no data yet; remove the flag"
    );
}

/// The claims of the peers of this history, or why the member must not be forced. Two members that
/// are forced at once each find the other starting, or forced already.
async fn ask_peers(
    network: &Rc<Network>,
    file: &MemberFile,
) -> Result<Vec<(MemberId, Claim)>, String> {
    let (own, cluster_id) = (file.claim(), file.identity.cluster_id);
    let (mut peers, mut running) = (Vec::new(), 0);
    for answer in ask(network, others(&file.members, file.identity.member_id)).await {
        let info = match answer {
            Err(error) if error.refusal == Some(Refusal::Later) => return Err(error.text),
            // As with etcd, a directory that this start has converted may leave etcd's cluster.
            Ok(info) if info.has_met_etcd == Some(true) && !file.mixed.is_on => continue,
            Ok(info) if info.identity.cluster_id == cluster_id => info,
            _ => continue,
        };
        let (id, claim) = (info.identity.member_id, info.claim.unwrap_or_default());
        if claim.origin == Origin::Force(parent_id(file)) {
            return Err(format!("member {id} was forced already"));
        }
        if own.agrees_with(&claim) {
            running += usize::from(info.is_intact && file.members.voters().any(|it| it.id == id));
            peers.push((id, claim));
        }
    }
    if running < file.members.quorum() {
        Ok(peers)
    } else {
        Err("a quorum of it is running".into())
    }
}

/// The error of a refused start. The process stays until the refusal is recorded, because its
/// supervisor's next attempt might find the peers away (F1).
async fn refuse(io: &Io, config: &ReplicaConfig, standing: Standing, cause: &str) -> OpenError {
    let mut text = format!(
        "--force-new-cluster would split the cluster: {cause}; no data was changed, and later \
         starts ignore the flag. "
    );
    if standing != Standing::Member {
        text += &format!(
            "If this directory is a copy, leave that cluster running: rename the file {} to \
             {COPY_FILE}, and start with the flag again. ",
            config.directory.join(FORCED_FILE).display()
        );
    }
    text += &format!(
        "To run as a member, remove the flag. To give up the other members' data, stop them, {}",
        again(config)
    );
    while !marker::set(io, &config.directory, FORCED_FILE, true).await {
        tracing::error!(cause, "--force-new-cluster is refused; start without the flag");
        io.sleep(PEER_WARNING_INTERVAL).await;
    }
    OpenError::Bootstrap(text)
}

/// The step that makes the flag count again.
fn again(config: &ReplicaConfig) -> String {
    let file = config.directory.join(FORCED_FILE);
    format!("delete the file {} and start with the flag again", file.display())
}

fn parent_id(file: &MemberFile) -> HistoryId {
    file.history.map(|history| history.id).unwrap_or_default()
}

impl Force {
    /// Makes the member `file`, which has applied its whole log to `state`, the only one of a new
    /// history, which its first leader commits.
    ///
    /// # Errors
    /// A peer has committed more, or the member was removed.
    pub(super) async fn begin_history(
        &self,
        io: &Io,
        config: &ReplicaConfig,
        state: &State,
        file: &mut MemberFile,
        term: Term,
    ) -> Result<(), OpenError> {
        let is_ahead = |Claim { applied, held, .. }: &Claim| {
            applied.index.0.max(*held) > state.applied().0 || applied.term > state.applied_term()
        };
        if let Some((id, _)) = self.peers.iter().find(|(_, claim)| is_ahead(claim)) {
            let cause = format!("member {id} has committed more, so it is the one to force");
            return Err(refuse(io, config, self.standing, &cause).await);
        }
        let (own, old) = (file.identity.member_id, file.members.clone());
        file.members = old.keeping_only(own).ok_or(OpenError::Removed)?;
        file.origin = Origin::Force(parent_id(file));
        if self.standing == Standing::Copy {
            // F3: the members of the parent would be told that they are removed, and members that
            // join this one would dial the original.
            file.origin = Origin::Force(HistoryId(io.random_u64()));
            let is_free = |url: &String| !old.iter().any(|member| member.peer_urls.contains(url));
            let mut given = [&config.peer_urls, &config.cluster.listen_peer_urls].into_iter();
            if let Some(urls) = given.find(|urls| !urls.is_empty() && urls.iter().all(is_free)) {
                let update = MemberChange::Update { id: own, peer_urls: urls.clone() };
                file.members.change(&update).expect("the only member can have any URL");
                tracing::info!("peer-urls" = urls.join(","), "this copy gets its own peer URL");
            }
        }
        // The entry that ends the mixed mode makes its index the version of the applied list.
        file.members.version += if state.is_mixed() { state.applied().0 } else { 0 };
        file.history = Some(History::new(io.random_u64(), file.origin, term));
        tracing::warn!("member-id" = %own, "forcing a new cluster: all other members are removed");
        warn_of_set_aside(io, config).await;
        Ok(())
    }
}

/// A member that is forced in the middle of a repair has less than its damaged files hold.
async fn warn_of_set_aside(io: &Io, config: &ReplicaConfig) {
    if set_aside::bytes(io, config).await.is_ok_and(|bytes| bytes > 0) {
        let directory = config.directory.display();
        tracing::warn!(%directory, "the folders set-aside-N may hold writes that this store lacks");
    }
}
