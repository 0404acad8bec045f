//! Lets a leader catch up before it answers from its own state.
//!
//! etcd serves some calls without a `ReadIndex`. Its leader is the first to commit every write, so
//! clients can rely on the leader to have all acknowledged writes. In Ringbolt a follower may
//! commit and acknowledge a write before the leader does. So these calls wait at a barrier while
//! the leader may lack such a write.

use std::cell::RefCell;

use super::lifecycle::Lifecycle;
use super::turn::{Core, View};
use super::{ExportError, Replica};
use crate::error::Error;

/// The barrier for a call that etcd answers from the member's own state. Clients can expect etcd's
/// leader to have every acknowledged write, but here a follower may commit first. So this is a
/// `read_barrier` for as long as the member leads and may lack such a write. Any other member
/// answers at once, as in etcd.
///
/// # Errors
/// As `read_barrier`.
pub async fn leader_barrier(replica: &Replica) -> Result<(), Error> {
    let mut barrier = std::pin::pin!(replica.read_barrier());
    let Replica { view, lifecycle, core, .. } = replica;
    while may_trail_followers(view.get(), lifecycle, core) {
        let result = replica.io.timeout(replica.config.heartbeat_interval, &mut barrier).await;
        if let Some(result) = result {
            return result;
        }
    }
    Ok(())
}

/// Waits until a snapshot would have every acknowledged write, and returns whether it does.
///
/// As in etcd, a member that cannot confirm this still serves the snapshot, because it may have the
/// last copy of the data. It waits for an election timeout at most. Only a leader that is new or
/// may trail its followers waits longer, for as long as it leads a quorum that can store entries.
///
/// # Errors
/// `Behind` if such a leader has not caught up within the request timeout.
pub async fn snapshot_barrier(replica: &Replica) -> Result<bool, ExportError> {
    let view = replica.view.get();
    let is_new = view.is_leader && !view.sole_voter && !view.commit_in_term;
    let may_lack = is_new || may_trail_followers(view, &replica.lifecycle, &replica.core);
    let leads = || replica.view.get().is_leader && replica.lifecycle.check().is_ok();
    let must_wait = || may_lack && leads() && !replica.cluster.health.is_stuck();
    let end = replica.io.now() + replica.config.election_timeout();
    let mut barrier = std::pin::pin!(replica.read_barrier());
    while replica.has_leader() && (must_wait() || replica.io.now() < end) {
        match replica.io.timeout(replica.config.heartbeat_interval, &mut barrier).await {
            Some(Err(_)) if must_wait() => return Err(ExportError::Behind),
            Some(result) => return Ok(result.is_ok()),
            None => {}
        }
    }
    Ok(false)
}

/// Whether this member leads, and a follower may have applied an entry that it has not: one that it
/// has committed, or has announced as durable so that a follower can commit it. A new leader may
/// also lack what its predecessor has committed, but so may etcd's.
fn may_trail_followers(view: View, lifecycle: &Lifecycle, core: &RefCell<Core>) -> bool {
    view.is_leader
        && !view.sole_voter
        && lifecycle.check().is_ok()
        && (view.applied < view.commit || core.borrow().node.last_in_doubt().is_some())
}
