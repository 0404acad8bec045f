//! Decides whether the disk has space for a write.
//!
//! A write that the WAL cannot store would hold up the deletes and the checkpoint that could free
//! space. So the space is checked at every point where a write enters: when a client sends it, when
//! a follower forwards it, when it joins a batch, and when the leader replicates it. If space is
//! short, these checks request a checkpoint, which frees WAL segments.

use std::cell::RefCell;

use ringbolt_consensus::Entry;
use ringbolt_io::MonoTime;

use super::loan::frees_little;
use super::monitor::{DiskMonitor, SpaceSample};
use crate::error::Reason;
use crate::limits::{DISK_TOMBSTONES_MAX, SPACE_WAIT_MAX, WAL_TAIL_RESERVE_BYTES};
use crate::replica::checkpointer::Checkpointer;
use crate::replica::proposals::Proposal;
use crate::state::quota::adds_data;
use crate::state::{Command, State};
use crate::wal::{ENTRY_OVERHEAD_BYTES, Wal};

/// The bytes that entries must leave free at the very end of the WAL, for votes and the checkpoint
/// record.
const LAST_BYTES: u64 = WAL_TAIL_RESERVE_BYTES / 4;

/// The parts of a replica that know about space.
#[derive(Clone, Copy)]
pub(in crate::replica) struct DiskSpace<'a> {
    pub(in crate::replica) wal: &'a Wal,
    pub(in crate::replica) checkpointer: &'a Checkpointer,
    pub(in crate::replica) disk: &'a RefCell<DiskMonitor>,
}

impl DiskSpace<'_> {
    /// Whether the disk has space for a write of `bytes` after `ahead` bytes of others, or may get
    /// it soon. Only `update` changes how long writes have waited.
    #[inline]
    pub(in crate::replica) fn space_for(self, ahead: usize, bytes: usize) -> bool {
        self.wal.can_hold(bytes)
            && (!self.disk.borrow().has_waited()
                || self.wal.admits_write(ahead.saturating_add(bytes)))
    }

    /// Whether a write of `bytes`, after `ahead` bytes of others, may be queued. If space is short,
    /// this requests a checkpoint.
    #[inline]
    pub(in crate::replica) fn admits(self, state: &State, ahead: usize, bytes: usize) -> bool {
        if self.space_for(ahead, bytes) {
            return true;
        }
        // Update the reservation and try again: the state may have shrunk since the last batch.
        self.reserve(state, 0);
        self.checkpointer.request_space();
        self.space_for(ahead, bytes)
    }

    /// Reserves the space for a checkpoint of `state` plus `sent_bytes` of unapplied entries.
    /// Returns by how much the state can still grow, which limits the writes that add data in the
    /// next batch.
    pub(in crate::replica) fn reserve(self, state: &State, sent_bytes: usize) -> u64 {
        self.wal.set_tombstone_bytes(state.mvcc.tombstone_bytes(DISK_TOMBSTONES_MAX));
        self.wal.reserve_checkpoint_space(state.checkpoint_bytes() + sent_bytes as u64);
        self.wal.growth_left_bytes()
    }

    /// Tells the monitor of the WAL's space. `first` is the oldest queued proposal.
    pub(in crate::replica) fn update(self, now: MonoTime, first: Option<&Proposal>) {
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
    pub(in crate::replica) fn count_refusal(self, bytes: usize) {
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
    /// `is_needed` is true if no quorum has disk space without this member.
    pub(in crate::replica) fn relieve(self, state: &State, is_needed: bool) {
        if self.wal.is_short_of_space() {
            // Release again: the last checkpoint may have kept segments for a follower, and no
            // further checkpoint is due that would release them.
            self.checkpointer.release(self.wal);
            // The last few appends may have sealed a segment that only a checkpoint can free.
            self.checkpointer.recheck();
        }
        if !self.wal.admits_write(0) {
            self.reserve(state, 0);
            self.checkpointer.request_space();
            if is_needed && !self.wal.has_capacity(0, 0, LAST_BYTES) {
                // Not even an election could be logged, so ask to borrow a segment.
                self.checkpointer.loan.request(0);
            }
        }
    }

    /// Whether the WAL has capacity for `next` after `batch_bytes` of other entries. If it has none
    /// because the disk is full, this asks for a checkpoint, or for a segment if none fits. The
    /// proposal then stays queued, and the WAL requests a turn when it has capacity again.
    pub(in crate::replica) fn fits(
        self,
        state: &RefCell<State>,
        batch_bytes: usize,
        next: &Proposal,
    ) -> bool {
        let (wal, loan) = (self.wal, &self.checkpointer.loan);
        if !wal.admits_write(batch_bytes + next.bytes) && adds_data(&next.command) {
            self.checkpointer.request_space();
            return false;
        }
        let has_capacity = |margin| wal.has_capacity(batch_bytes, next.bytes, margin);
        let borrowed = loan.segments().unwrap_or(0);
        if borrowed <= 1 && has_capacity(WAL_TAIL_RESERVE_BYTES) {
            return true;
        }
        if adds_data(&next.command) {
            if !wal.admits_write(0) {
                self.checkpointer.force();
            }
            return false;
        }
        // Commands that free space may use part of the tail reserve, so that the state can shrink
        // even if the WAL cannot borrow. The more they free, the more of it they get.
        let is_little = frees_little(&state.borrow(), &next.command);
        let fits = match &next.command {
            _ if is_little && borrowed > 1 => false,
            Command::DeleteRange(_) if is_little => has_capacity(3 * LAST_BYTES),
            // A lease revocation or a transaction that frees little space must wait. A busy cluster
            // makes so many of them by itself that they would use up the WAL's tail reserve.
            _ if is_little => false,
            Command::Compact(_) => has_capacity(LAST_BYTES),
            _ => has_capacity(2 * LAST_BYTES),
        };
        if !fits && !wal.admits_write(0) {
            self.checkpointer.force();
            if !is_little || borrowed == 0 {
                loan.request(next.bytes);
            }
        }
        fits
    }

    /// Whether `first` is a small delete that has waited in vain while no checkpoint fits. It must
    /// leave the queue, or it would hold up the deletes that can end the shortage.
    pub(in crate::replica) fn is_at_limit(
        self,
        state: &State,
        now: MonoTime,
        first: &Proposal,
    ) -> bool {
        self.checkpointer.loan.segments().is_some()
            && now.since(first.queued) >= SPACE_WAIT_MAX
            && !adds_data(&first.command)
            && frees_little(state, &first.command)
    }

    /// On a follower with little disk space, cuts an append to the entries that its segments hold
    /// after `ahead` bytes of others. A large entry is taken only alone. An entry that waited in
    /// the WAL for a segment would also hold up the checkpoint record that frees space.
    ///
    /// The follower borrows a segment from its checkpoint reserve only if it `is_needed` for a
    /// quorum. Otherwise it keeps the reserve for the snapshot that it gets once the others have
    /// deleted keys.
    pub(in crate::replica) fn limit_entries(
        self,
        state: &State,
        entries: &mut Vec<Entry>,
        ahead: usize,
        is_needed: bool,
    ) {
        let wal = self.wal;
        self.reserve(state, 0);
        if self.checkpointer.lacks_file() {
            // No quorum may count on this member, because its files would not survive a restart.
            entries.clear();
            return self.checkpointer.request_space();
        }
        if wal.admits_write(0) && wal.has_ample_space(ahead + wal_bytes(entries)) {
            return;
        }
        let mut end = ahead;
        let fits = |entry: &&Entry| {
            let (start, bytes) = (end, entry.data.len());
            end += ENTRY_OVERHEAD_BYTES + bytes;
            !wal.is_large(bytes) && wal.has_capacity(start, bytes, LAST_BYTES)
        };
        let small = entries.iter().take_while(fits).count();
        let has_segment = |bytes| {
            wal.can_hold(bytes)
                && wal.gauges().waiting_bytes == 0
                && wal.has_capacity(0, bytes, LAST_BYTES)
        };
        let first = entries[0].data.len();
        let takes_large = ahead == 0 && wal.is_large(first) && has_segment(first);
        entries.truncate(small + usize::from(takes_large));
        if entries.is_empty() {
            self.checkpointer.request_space();
            if is_needed {
                self.checkpointer.loan.request(first);
            }
        }
    }
}

/// The error for the client of a write that `wal` does not admit.
pub(in crate::replica) fn refusal(wal: &Wal) -> Reason {
    if wal.fault().is_some() { Reason::CannotCreateFile } else { Reason::NoSpace }
}

/// The size of `entries` as WAL records.
pub(in crate::replica) fn wal_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| ENTRY_OVERHEAD_BYTES + entry.data.len()).sum()
}
