//! `--force-new-cluster`: when it applies, and the history that it begins.
//!
//! The flag is for a cluster that has lost its quorum. Left in a configuration that all members
//! share, it would split the cluster into stores with one cluster id.

use std::rc::Rc;

use ringbolt_io::Io;

use super::bootstrap::{ask, others};
use super::config::{Bootstrap, OpenError, ReplicaConfig};
use super::member_file::{MemberFile, Phase};
use super::set_aside;
use crate::limits::BOOTSTRAP_RETRY;
use crate::peer::frame::Refusal;
use crate::peer::{Network, Standing};
use crate::state::{History, Origin};
use crate::types::{HistoryId, Term};

/// Whether this start forces a new cluster of the member `file`.
///
/// # Errors
/// The member has no data to force a cluster from, or its peers show that this would split it.
pub(super) async fn is_forced(
    io: &Io,
    config: &ReplicaConfig,
    network: &Rc<Network>,
    file: Option<&MemberFile>,
) -> Result<bool, OpenError> {
    if !config.cluster.force_new_cluster {
        return Ok(false);
    }
    if config.cluster.bootstrap == Bootstrap::Follow {
        // The default keyspace decides for the process.
        loop {
            let count = network.siblings.reference.borrow().as_ref().map(|it| it.members.len());
            match count {
                None | Some(0) => io.sleep(BOOTSTRAP_RETRY / 50).await,
                Some(count) => return Ok(count == 1),
            }
        }
    }
    let Some(file) = file.filter(|file| !file.is_alone()) else { return Ok(true) };
    if matches!(file.phase, Phase::Founding | Phase::Joining) {
        ignore();
        return Ok(false);
    }
    if network.standing() == Standing::Copy {
        return Ok(true);
    }
    refuse_split(network, file).await.map(|()| true)
}

/// Logs that the flag has no effect on a member that has not got an entry from a leader yet.
pub(super) fn ignore() {
    tracing::warn!(
        "--force-new-cluster is ignored, as this member has no data yet; remove the flag"
    );
}

/// Two members that are forced at once each find the other starting, or forced already.
async fn refuse_split(network: &Rc<Network>, file: &MemberFile) -> Result<(), OpenError> {
    let (own, cluster_id) = (file.claim(), file.identity.cluster_id);
    let refuse = |cause: &str| {
        Err(OpenError::Bootstrap(format!(
            "--force-new-cluster would split the cluster: {cause}; nothing was changed; start \
             without the flag, or stop all other members first if this one's data is to be kept"
        )))
    };
    let mut running = 0;
    for answer in ask(network, others(&file.members, file.identity.member_id)).await {
        let info = match answer {
            Err(error) if error.refusal == Some(Refusal::Later) => return refuse(&error.text),
            // As with etcd, a directory that this start has converted may leave etcd's cluster.
            Ok(info) if info.has_met_etcd == Some(true) && !file.mixed.is_on => continue,
            Ok(info) if info.identity.cluster_id == cluster_id => info,
            _ => continue,
        };
        let (id, claim) = (info.identity.member_id, info.claim.unwrap_or_default());
        if claim.origin == Origin::Force(parent_id(file)) {
            return refuse(&format!("member {id} was forced already"));
        }
        let is_voter = file.members.voters().any(|voter| voter.id == id);
        running += usize::from(is_voter && info.is_intact && own.agrees_with(&claim));
    }
    if running >= file.members.quorum() { refuse("a quorum of it is running") } else { Ok(()) }
}

fn parent_id(file: &MemberFile) -> HistoryId {
    file.history.map(|history| history.id).unwrap_or_default()
}

/// Makes the member `file` the only one of a new history, which its first leader commits.
///
/// # Errors
/// The member was removed.
pub(super) fn begin_history(io: &Io, file: &mut MemberFile, term: Term) -> Result<(), OpenError> {
    let own = file.identity.member_id;
    file.members = file.members.keeping_only(own).ok_or(OpenError::Removed)?;
    file.origin = Origin::Force(parent_id(file));
    file.history = Some(History::new(io.random_u64(), file.origin, term));
    tracing::warn!("member-id" = %own, "forcing a new cluster: all other members are removed");
    Ok(())
}

/// A member that is forced in the middle of a repair has less than its damaged files hold.
pub(super) async fn warn_of_set_aside(io: &Io, config: &ReplicaConfig) {
    if set_aside::bytes(io, config).await.is_ok_and(|bytes| bytes > 0) {
        let directory = config.directory.display();
        tracing::warn!(%directory, "the folders set-aside-N may hold writes that this store lacks");
    }
}
