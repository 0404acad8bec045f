//! Staggers the checkpoints of the members, so that they do not slow down a quorum.
//!
//! All members have the same log, so their checkpoints become due at the same time. Each member
//! therefore reports its checkpoint phase in the status that it sends to its peers. If its
//! checkpoint is not urgent, it queues behind the peers that are writing one, and behind the
//! waiting peers that have a lower member id.
//!
//! ```text
//!   Idle ── await_turn ──► Waiting ── run_once ──► Writing ──► Idle
//! ```
//!
//! The queue is advisory and not a lock: `Checkpointer::await_turn` limits the wait, whatever the
//! peers report. A peer that reports no phase, such as etcd, counts as idle.

use crate::peer::frame::{CheckpointPhase, DiskHealth};
use crate::types::MemberId;

/// A voter's position in the queue for writing a checkpoint.
#[derive(Clone, Copy, Default)]
pub(super) struct Place {
    pub(super) has_peers: bool,
    /// How many checkpoints must end, one after the other, before its own may begin.
    pub(super) rounds_ahead: u64,
    pub(super) has_waiting_peer: bool,
}

/// The place of `own` among `voters_count` voters, of which `peers` are the connected others.
pub(super) fn place(
    own: MemberId,
    voters_count: usize,
    peers: impl Iterator<Item = (MemberId, DiskHealth)>,
) -> Place {
    let (mut place, mut ahead) = (Place::default(), 0);
    for (id, disk) in peers.filter(|(_, disk)| !disk.is_hung) {
        let is_waiting = disk.checkpoint == CheckpointPhase::Waiting;
        place.has_peers = true;
        place.has_waiting_peer |= is_waiting;
        ahead += u64::from(disk.checkpoint == CheckpointPhase::Writing || (is_waiting && id < own));
    }
    // As many voters may write a checkpoint at once as a quorum can do without.
    let at_once = (voters_count.saturating_sub(1) / 2).max(1);
    Place { rounds_ahead: ahead / at_once as u64, ..place }
}

#[cfg(test)]
mod tests {
    use super::CheckpointPhase::{Idle, Waiting, Writing};
    use super::*;

    #[test]
    fn a_minority_writes_at_once() {
        for (phases, own, rounds_ahead) in [
            (&[Writing, Waiting][..], 1, 1),
            (&[Waiting; 3], 0, 0),
            (&[Waiting; 3], 2, 2),
            (&[Waiting, Idle, Writing], 0, 1),
            (&[Idle, Idle, Waiting], 2, 0),
            (&[Waiting; 5], 1, 0),
            (&[Waiting; 5], 2, 1),
            (&[Waiting; 5], 4, 2),
        ] {
            let peers = (0..).zip(phases).filter(|(id, _)| *id != own).map(|(id, phase)| {
                (MemberId(id), DiskHealth { checkpoint: *phase, ..DiskHealth::default() })
            });
            let place = place(MemberId(own), phases.len(), peers);
            assert_eq!(place.rounds_ahead, rounds_ahead, "{own} of {phases:?}");
        }
    }
}
