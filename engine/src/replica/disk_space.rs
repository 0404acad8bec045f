//! Holds proposals back while the WAL has no space for them, and refuses them if that lasts.

use ringbolt_consensus::{Entry, Message};

use super::Replica;
use super::proposals::Waiting;
use super::turn::Core;
use crate::error::Reason;
use crate::limits::WAL_TAIL_RESERVE_BYTES;
use crate::state::Command;
use crate::state::quota::{adds_data, frees_space};
use crate::wal::{Space, Wal};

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

    /// On a follower with little disk space, cuts an append so that a large entry is taken only
    /// alone, once its segment exists. If it waited in the WAL for one, it would also hold up the
    /// checkpoint record that frees space. The `earlier` messages are not appended yet.
    pub(super) fn limit_large_entries(
        &self,
        wal: &Wal,
        entries: &mut Vec<Entry>,
        earlier: &[Message],
    ) {
        let size = |entries: &[Entry]| entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        let ahead: usize = earlier.iter().map(|message| size(&message.entries)).sum();
        if wal.has_ample_space(ahead + size(entries)) {
            return;
        }
        let small = entries.iter().take_while(|entry| !wal.is_large(entry.data.len())).count();
        let has_segment = |bytes| {
            wal.can_hold(bytes) && wal.gauges().waiting_bytes == 0 && wal.has_capacity(0, bytes, 0)
        };
        let takes_large = small == 0 && ahead == 0 && has_segment(size(&entries[..1]));
        entries.truncate(small + usize::from(takes_large));
        if entries.is_empty() {
            self.checkpointer.request_space();
        }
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
