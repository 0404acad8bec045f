//! Holds proposals back while the WAL has no space for them, and refuses them if that lasts.

use super::Replica;
use super::proposals::Waiting;
use super::turn::Core;
use crate::error::Reason;
use crate::limits::WAL_TAIL_RESERVE_BYTES;
use crate::state::Command;
use crate::state::quota::{adds_data, frees_space};
use crate::wal::Space;

impl Replica {
    /// Whether the WAL has capacity for `next` after `batch_bytes` of other entries. If it has none
    /// because the disk is full, this asks for a checkpoint. The proposal then stays queued, and
    /// the WAL requests a turn when it has capacity again.
    pub(super) fn fits_in_wal(&self, core: &Core, batch_bytes: usize, next: &Waiting) -> bool {
        let Some(wal) = &core.wal else { return true };
        if !wal.admits_write(batch_bytes + next.bytes) && adds_data(&next.command) {
            self.checkpointer.request_space();
            return false;
        }
        // Commands that free space may use part of the tail reserve, so that the state can shrink
        // even when there is no space to checkpoint it at its current size.
        let reserve = match &next.command {
            Command::Compact(_) => WAL_TAIL_RESERVE_BYTES / 4,
            command if frees_space(command) => WAL_TAIL_RESERVE_BYTES / 2,
            _ => WAL_TAIL_RESERVE_BYTES,
        };
        let fits = wal.has_capacity(batch_bytes, next.bytes, reserve);
        if !fits && !wal.admits_write(0) {
            self.checkpointer.force();
        }
        fits
    }

    /// Refuses the writes at the head of the queue that have waited for disk space in vain. Without
    /// any writes, lets the WAL notice the end of a shortage.
    pub(super) fn refuse_writes_without_space(&self) {
        let Some(wal) = self.wal() else { return };
        let is_hopeless = |first: &Waiting| {
            adds_data(&first.command) && wal.space_for(0, first.bytes) == Space::Exhausted
        };
        loop {
            let first = self.proposals.borrow_mut().take_first_if(is_hopeless);
            let Some(first) = first else { break };
            wal.count_refusal(first.bytes);
            self.refuse(first, Reason::NoSpace);
            self.signals.turn.notify();
        }
        if wal.has_shortage() && !self.proposals.borrow().has_waiting() {
            let _ = wal.space_for(0, 0);
        }
    }
}
