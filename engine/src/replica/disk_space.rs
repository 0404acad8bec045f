//! Judges whether the disk has space for a write, wherever one enters: from a client, from a
//! follower, into a batch, or from the leader. A shortage asks for a checkpoint, which frees WAL.

use std::cell::RefCell;

use ringbolt_consensus::Entry;
use ringbolt_io::MonoTime;

use super::checkpointer::Checkpointer;
use super::disk_monitor::{DiskMonitor, SpaceSample};
use super::proposals::Proposal;
use crate::error::Reason;
use crate::limits::WAL_TAIL_RESERVE_BYTES;
use crate::state::quota::{adds_data, frees_space};
use crate::state::{Command, State};
use crate::wal::{ENTRY_OVERHEAD_BYTES, Wal};

/// The parts of a replica that know about space.
#[derive(Clone, Copy)]
pub(super) struct DiskSpace<'a> {
    pub(super) wal: &'a Wal,
    pub(super) checkpointer: &'a Checkpointer,
    pub(super) disk: &'a RefCell<DiskMonitor>,
}

impl DiskSpace<'_> {
    /// Whether the disk has space for a write of `bytes` after `ahead` bytes of others, or may get
    /// it soon. Only `update` changes how long writes have waited.
    #[inline]
    pub(super) fn space_for(self, ahead: usize, bytes: usize) -> bool {
        self.wal.can_hold(bytes)
            && (!self.disk.borrow().has_waited()
                || self.wal.admits_write(ahead.saturating_add(bytes)))
    }

    /// Whether such a write may be queued. Reserves the space for a checkpoint of `state`.
    #[inline]
    pub(super) fn admits(self, state: &State, ahead: usize, bytes: usize) -> bool {
        self.wal.reserve_checkpoint_space(state.checkpoint_bytes());
        let has_space = self.space_for(ahead, bytes);
        if !has_space {
            self.checkpointer.request_space();
        }
        has_space
    }

    /// Tells the monitor of the WAL's space. `first` is the oldest queued proposal.
    pub(super) fn update(self, now: MonoTime, first: Option<&Proposal>) {
        let wal = self.wal;
        let sample = SpaceSample {
            is_short: wal.is_short_of_space(),
            admits_writes: wal.admits_write(0),
            holds_write: first
                .is_some_and(|it| adds_data(&it.command) && !wal.admits_write(it.bytes)),
        };
        let refused = self.disk.borrow_mut().note_space(now, sample);
        if refused > 0 {
            tracing::info!("refused-writes" = refused, "disk space is available; accepting writes");
        }
    }

    /// Notes that a write of `bytes` was refused. The first refusal of a shortage is logged.
    pub(super) fn count_refusal(self, bytes: usize) {
        if !self.wal.can_hold(bytes) {
            let directory = self.wal.directory().display();
            return tracing::warn!(%directory, bytes, "refused a write larger than the free space");
        }
        if !self.disk.borrow_mut().count_refusal() {
            return;
        }
        if let Some(error) = self.wal.fault() {
            return tracing::warn!(
                error,
                "refusing writes because a file cannot be created; check the data and WAL \
                 directories, their permissions and the limits of the process"
            );
        }
        let (directory, cause) = self.wal.shortage();
        tracing::warn!(
            directory = %directory.display(),
            cause,
            "refusing writes for lack of disk space; free some, or delete keys and compact"
        );
    }

    /// Tries to end a shortage while no write arrives: `state` may have shrunk meanwhile.
    pub(super) fn relieve(self, state: &State) {
        if self.wal.is_short_of_space() {
            // The last checkpoint may have kept segments for a follower, and then no other is due.
            self.checkpointer.release(self.wal);
        }
        if !self.wal.admits_write(0) {
            self.wal.reserve_checkpoint_space(state.checkpoint_bytes());
            self.checkpointer.request_space();
        }
    }

    /// Whether a follower can store `bytes` of the leader's entries.
    pub(super) fn takes_append(self, state: &State, bytes: usize) -> bool {
        self.wal.reserve_checkpoint_space(state.checkpoint_bytes());
        let fits =
            self.wal.admits_write(0) || self.wal.has_capacity(0, bytes, WAL_TAIL_RESERVE_BYTES / 4);
        if !fits {
            self.checkpointer.request_space();
        }
        fits
    }

    /// Whether the WAL has capacity for `next` after `batch_bytes` of other entries. If it has none
    /// because the disk is full, this asks for a checkpoint. The proposal then stays queued, and
    /// the WAL requests a turn when it has capacity again.
    pub(super) fn fits(self, batch_bytes: usize, next: &Proposal) -> bool {
        let wal = self.wal;
        if !wal.admits_write(batch_bytes + next.bytes) && adds_data(&next.command) {
            self.checkpointer.request_space();
            return false;
        }
        // Commands that free space may use part of the tail reserve, so that the state can shrink
        // even when there is no space to checkpoint it at its current size.
        let reserve = match &next.command {
            Command::Compact(_) => WAL_TAIL_RESERVE_BYTES / 4,
            command if frees_space(command) => WAL_TAIL_RESERVE_BYTES / 2,
            // Not an expiry or a transaction: a busy cluster's own would use up the reserve.
            Command::DeleteRange(_) => WAL_TAIL_RESERVE_BYTES / 2,
            _ => WAL_TAIL_RESERVE_BYTES,
        };
        let fits = wal.has_capacity(batch_bytes, next.bytes, reserve);
        if !fits && !wal.admits_write(0) {
            self.checkpointer.force();
        }
        fits
    }

    /// On a follower with little disk space, cuts an append to the entries that its segments hold
    /// after `ahead` bytes of others. A large entry is taken only alone. An entry that waited in
    /// the WAL for a segment would also hold up the checkpoint record that frees space.
    pub(super) fn limit_entries(self, entries: &mut Vec<Entry>, ahead: usize) {
        let wal = self.wal;
        if wal.has_ample_space(ahead + wal_bytes(entries)) {
            return;
        }
        let mut end = ahead;
        let fits = |entry: &&Entry| {
            let (start, bytes) = (end, entry.data.len());
            end += ENTRY_OVERHEAD_BYTES + bytes;
            !wal.is_large(bytes) && wal.has_capacity(start, bytes, WAL_TAIL_RESERVE_BYTES / 4)
        };
        let small = entries.iter().take_while(fits).count();
        let has_segment = |bytes| {
            wal.can_hold(bytes) && wal.gauges().waiting_bytes == 0 && wal.has_capacity(0, bytes, 0)
        };
        let first = entries[0].data.len();
        let takes_large = ahead == 0 && wal.is_large(first) && has_segment(first);
        entries.truncate(small + usize::from(takes_large));
        if entries.is_empty() {
            self.checkpointer.request_space();
        }
    }
}

/// What the client of a write is told that `wal` does not admit.
pub(super) fn refusal(wal: &Wal) -> Reason {
    if wal.fault().is_some() { Reason::CannotCreateFile } else { Reason::NoSpace }
}

/// The size of `entries` as WAL records.
pub(super) fn wal_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| ENTRY_OVERHEAD_BYTES + entry.data.len()).sum()
}
