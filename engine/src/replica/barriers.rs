//! The waits before answers that etcd gives from a member's own state, without a read index.

use super::{ExportError, Replica};
use crate::error::Error;

/// For an answer that etcd gives from the member's own state. Clients can expect etcd's leader
/// to have every acknowledged write, but here a follower may commit first. So this is a
/// `read_barrier` on a leader that may lack such a write, and otherwise returns at once.
///
/// # Errors
/// As `read_barrier`.
pub async fn leader_barrier(replica: &Replica) -> Result<(), Error> {
    if may_trail_followers(replica) { replica.read_barrier().await } else { Ok(()) }
}

/// Waits until a snapshot would have every acknowledged write, and returns whether it does.
///
/// As in etcd, a member that cannot confirm this is saved all the same, because it may have the
/// last copy. It waits for an election timeout at most. Only a leader that may trail its
/// followers waits longer, until it has caught up or has lost its quorum.
///
/// # Errors
/// `Behind` if such a leader has done neither within the request timeout.
pub async fn snapshot_barrier(replica: &Replica) -> Result<bool, ExportError> {
    let must_wait = may_trail_followers(replica);
    let end = replica.io.now() + replica.config.election_timeout();
    let mut barrier = std::pin::pin!(replica.read_barrier());
    while replica.has_leader() && (must_wait || replica.io.now() < end) {
        match replica.io.timeout(replica.config.heartbeat_interval, &mut barrier).await {
            Some(Err(_)) if must_wait && replica.lifecycle.check().is_ok() => {
                return Err(ExportError::Behind);
            }
            Some(result) => return Ok(result.is_ok()),
            None => {}
        }
    }
    Ok(false)
}

/// Whether this member leads, and a follower may have applied an entry that it has not.
fn may_trail_followers(replica: &Replica) -> bool {
    let view = replica.view.get();
    let is_current = || {
        view.commit_in_term
            && view.applied >= view.commit
            && replica.core.borrow().node.last_in_doubt().is_none()
    };
    view.is_leader && !view.sole_voter && replica.lifecycle.check().is_ok() && !is_current()
}
