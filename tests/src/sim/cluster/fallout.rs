//! Checks which members say that they have fallen out, against the applied indexes of all members.
//!
//! A member may say so only if it lacks a committed entry and has applied none for the request
//! timeout. It must say so if the network is sound and it has been stuck behind its leader for
//! longer, without a snapshot on its way.

use std::rc::{Rc, Weak};
use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_engine::replica::Replica;

use super::run::Run;
use crate::sim::oracle::Verdict;

/// Counts the times that a member has fallen out.
pub(super) const FALLEN_OUT: &str = "fallen-out";
/// Election timeouts for the leader's status to arrive, and for this checker's sampling.
const SLACK_ELECTIONS: u32 = 3;

/// What the checker has seen of one member.
#[derive(Default)]
pub(super) struct Progress {
    process: Weak<Replica>,
    applied: u64,
    /// The last look at the member before it had reached `applied`.
    moved_at: Duration,
    looked_at: Duration,
    /// The last time that the member had an excuse for not being out.
    excused_at: Duration,
    is_out: bool,
}

/// Looks at every member that serves.
pub(super) fn check(run: &mut Run) -> Verdict {
    let (now, slack) = (run.world.now(), run.elections(SLACK_ELECTIONS));
    let replicas: Vec<_> =
        run.nodes.iter().map(|node| node.member.serving().map(|it| it.replica)).collect();
    let statuses = || replicas.iter().flatten().map(|replica| replica.status());
    run.commit_max = statuses().map(|it| it.commit).fold(run.commit_max, u64::max);
    let leader = statuses().filter(|it| it.is_leader).max_by_key(|it| it.term);
    let is_calm = run.disturbances.affect_only_disks() && run.paused_until <= now;
    for (node, replica) in replicas.iter().enumerate() {
        let Some(replica) = replica else { continue };
        let (status, seen) = (replica.status(), &mut run.nodes[node].progress);
        let is_same_process = std::ptr::eq(seen.process.as_ptr(), Rc::as_ptr(replica));
        let has_moved = !is_same_process || seen.applied != status.applied;
        if has_moved {
            (seen.process, seen.applied) = (Rc::downgrade(replica), status.applied);
            seen.moved_at = if is_same_process { seen.looked_at } else { Duration::ZERO };
        }
        seen.looked_at = now;
        let is_behind = leader.as_ref().is_some_and(|leader| {
            status.leader == Some(leader.member_id) && leader.applied > status.applied
        });
        let is_receiving = || replica.peers().iter().any(|peer| peer.is_receiving_snapshot);
        if has_moved || !is_calm || !is_behind || replica.state().is_applying() || is_receiving() {
            seen.excused_at = now;
        }
        let is_out = replica.fallen_out() == Some(Reason::FallenOut);
        if is_out && !seen.is_out {
            run.shared.count(FALLEN_OUT);
        }
        seen.is_out = is_out;
        let patience = replica.config().request_timeout();
        let found = match is_out {
            true if status.applied >= run.commit_max => "is out, but up to date",
            // A member's clock may run fast.
            true if now - seen.moved_at < patience * 4 / 5 => "is out, but has just applied",
            false if now - seen.excused_at > patience + slack => "is stuck, but not out",
            _ => continue,
        };
        return Err(format!("fallout: m{node} {found}{}", run.describe()));
    }
    Ok(())
}
