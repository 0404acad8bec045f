//! The WAL's space policy: when to refuse writes, when to ask for a checkpoint, and which segments
//! to release.
//!
//! Two resources can run out independently: entries in the manifest's segment list
//! (`SegmentPressure`) and disk space (`supply_failed`, `Reservation::is_short`). In both cases
//! ordinary writes are refused first, so that the operations that free space can still be logged.

use crate::limits::{
    WAL_BACKUP_BYTES_MIN, WAL_BACKUP_SEGMENTS_MAX, WAL_EARLY_CHECKPOINT_DIVISOR, WAL_LIST_RESERVE,
    WAL_LIST_SPARE, WAL_SEGMENTS_DUE, WAL_SEGMENTS_MAX, WAL_SEGMENTS_SPARE, WAL_TAIL_RESERVE_BYTES,
};
use crate::space::headroom;
use crate::wal::format::{BLOCK_BYTES, ENTRY_OVERHEAD_BYTES, HEADER_BYTES, batch_size};
use crate::wal::segment::{Segment, segment_bytes_for};
use crate::wal::state::WalState;
use crate::wal::types::Mode;

/// How full the manifest's segment list is. Each level implies the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SegmentPressure {
    Normal,
    /// A checkpoint is due, whatever the size of the state.
    CheckpointDue,
    /// The remaining slots of the list are kept for consensus and for operations that free space.
    NearlyFull,
    /// The remaining slots of the list are kept for recovery; no further segment is prepared.
    Full,
}

// Checks that a list that is `NearlyFull` has also passed the threshold of `CheckpointDue`.
const _: () = assert!(WAL_SEGMENTS_DUE + 2 + WAL_LIST_RESERVE + WAL_LIST_SPARE <= WAL_SEGMENTS_MAX);

impl WalState {
    /// The level that the number of sealed segments has reached.
    pub fn segment_pressure(&self) -> SegmentPressure {
        if self.sealed.len() <= WAL_SEGMENTS_DUE {
            SegmentPressure::Normal
        } else if self.list_has_capacity(WAL_LIST_RESERVE + WAL_LIST_SPARE) {
            SegmentPressure::CheckpointDue
        } else if self.list_has_capacity(WAL_LIST_RESERVE) {
            SegmentPressure::NearlyFull
        } else {
            SegmentPressure::Full
        }
    }

    /// Whether writes are refused until a checkpoint completes, or soon will be.
    pub fn needs_checkpoint_urgently(&self) -> bool {
        self.segment_pressure() >= SegmentPressure::CheckpointDue
            || self.is_short_of_space()
            || self.needs_checkpoint_for_space()
    }

    /// Whether recovery from another crash might find no list entry or no disk space for a segment.
    pub fn needs_checkpoint_at_startup(&self) -> bool {
        self.segment_pressure() >= SegmentPressure::NearlyFull || self.started_low_on_space
    }

    /// Whether the list can take `count` segments in addition to the sealed, active and next ones.
    pub fn list_has_capacity(&self, count: usize) -> bool {
        self.sealed.len() + 2 + count <= WAL_SEGMENTS_MAX
    }

    /// Whether an ordinary write of `bytes` may be proposed. The checkpoint reserve must not be
    /// short, and the last unused segment is kept for operations that free space.
    pub fn admits_write(&self, bytes: usize) -> bool {
        let Some(active) = &self.active else { return true };
        if self.reservation.is_short() || (self.is_active_sparse() && self.next.is_none()) {
            return false;
        }
        if !self.is_short_of_space() {
            return true;
        }
        let written = encoded_bytes_max(self.pending_bytes + bytes, self.config.batch_bytes_max);
        let needed = written + BLOCK_BYTES as u64;
        self.unused_count() >= WAL_SEGMENTS_SPARE - 1 && self.offset + needed <= active.size
    }

    /// Whether the active segment has holes or shared blocks, so that a write to it can fail with
    /// ENOSPC and stop the WAL. Batches then move to the next segment as soon as there is one.
    pub fn is_active_sparse(&self) -> bool {
        self.active.as_ref().is_some_and(|active| self.sparse.contains(&active.number))
    }

    /// Whether a proposal of `bytes`, queued after `ahead` bytes, fits in the active segment or an
    /// unused one with `margin` bytes left. A proposal with nothing queued before it needs no
    /// margin in an unused segment. If it is too large for them all, a larger one is requested.
    pub fn has_capacity(&self, ahead: usize, bytes: usize, margin: u64) -> bool {
        let Some(active) = &self.active else { return true };
        let before = self.pending_bytes + ahead;
        let needed = encoded_bytes_max(before + bytes, self.config.batch_bytes_max) + margin;
        if needed <= active.size - self.offset {
            return true;
        }
        // While the list is full, free segments are not prepared and so do not count.
        let free = self
            .free
            .iter()
            .filter(|_| self.segment_pressure() < SegmentPressure::Full)
            .map(|free| free.size);
        let mut unused = self.next.iter().map(|segment| segment.size).chain(free);
        let alone = segment_bytes_for(ENTRY_OVERHEAD_BYTES + bytes);
        if unused.any(|size| alone <= size && (before == 0 || needed <= size)) {
            return true;
        }
        self.request_segment(alone);
        false
    }

    /// Whether spare segments are missing and cannot be created, or the list is nearly full.
    pub fn is_short_of_space(&self) -> bool {
        let full = self.supply_failed.get() && self.unused_count() < WAL_SEGMENTS_SPARE;
        full || self.segment_pressure() >= SegmentPressure::NearlyFull
    }

    /// Whether a segment or the checkpoint reserve could not be allocated.
    pub fn needs_space(&self) -> bool {
        self.supply_failed.get() || self.reservation.is_short()
    }

    /// Whether the WAL `needs_space` now, or would need it before the state has doubled in size.
    pub fn needs_space_soon(&self) -> bool {
        let reservation = &self.reservation;
        self.needs_space() || reservation.growth_left_bytes() < reservation.checkpoint_bytes()
    }

    /// The bytes that can still be written to segments before the disk is short of space.
    pub fn room_bytes(&self) -> u64 {
        let spare = WAL_SEGMENTS_SPARE as u64 * self.new_segment_bytes_min();
        let available = self.disk_free_bytes + self.unused_sizes().sum::<u64>();
        available.saturating_sub(spare + self.bytes_owed_to_reserve())
    }

    /// Whether a checkpoint is due because the disk is short of space or soon will be, and the
    /// checkpoint would release a segment. "Soon" means that the WAL has grown by more since the
    /// last checkpoint than it has room left.
    pub fn needs_checkpoint_for_space(&self) -> bool {
        let is_uncovered = |segment: &Segment| segment.max_index > self.checkpoint_durable;
        let worthwhile = self.reservation.checkpoint_bytes() / WAL_EARLY_CHECKPOINT_DIVISOR;
        self.sealed.back().is_some_and(is_uncovered)
            && (self.is_short_of_space()
                || self.reserve_needs_segments()
                || self.bytes_since_checkpoint() > self.room_bytes().max(worthwhile))
    }

    /// Whether an entry of `bytes` may need a segment of its own.
    pub fn is_large(&self, bytes: usize) -> bool {
        segment_bytes_for(ENTRY_OVERHEAD_BYTES + bytes) > self.constants.segment_bytes_min
            && self.config.mode != Mode::Memory
    }

    /// Whether the disk surely has space for segments that hold large entries of `bytes` in total,
    /// after the pending appends. It takes four times the size: a segment may stay half empty, and
    /// the checkpoint reserve must grow too.
    pub fn has_ample_space(&self, bytes: usize) -> bool {
        let free = self.disk_free_bytes.saturating_sub(self.bytes_owed_to_reserve());
        !self.needs_space() && free / 4 >= (self.pending_bytes + bytes) as u64
    }

    /// Whether a segment for a proposal of `bytes` exists or can be created.
    pub fn can_hold(&self, bytes: usize) -> bool {
        let needed = segment_bytes_for(ENTRY_OVERHEAD_BYTES + bytes);
        !self.is_large(bytes)
            || needed <= self.largest_unused_bytes()
            || needed <= self.disk_free_bytes.saturating_sub(self.bytes_owed_to_reserve())
    }

    /// Bytes that a new segment must leave free for the checkpoint reserve.
    pub fn bytes_owed_to_reserve(&self) -> u64 {
        if self.config.shares_file_system() { self.reservation.missing_bytes() } else { 0 }
    }

    /// Whether the checkpoint reserve lacks space that unused segments can give up.
    pub fn reserve_needs_segments(&self) -> bool {
        self.config.shares_file_system() && self.reservation.is_short()
    }

    /// How much space to take from the checkpoint reserve for one more segment. `None` unless an
    /// entry of `bytes` needs that segment and only the reserve can provide the space.
    pub fn space_to_borrow(&self, bytes: usize) -> Option<u64> {
        let is_needed = self.config.shares_file_system()
            && self.supply_failed.get()
            && self.unused_count() == 0
            && !self.is_large(bytes)
            && !self.has_capacity(0, bytes, WAL_TAIL_RESERVE_BYTES);
        is_needed.then(|| headroom::bytes_for(self.new_segment_bytes_min()))
    }

    /// The first index that the WAL must keep, because no durable checkpoint covers it or the owner
    /// has not released it.
    fn needed_from(&self) -> u64 {
        self.released.min(self.checkpoint_durable + 1)
    }

    /// The oldest sealed segments, up to the first one that recovery still needs.
    pub fn obsolete_segments(&self) -> impl Iterator<Item = &Segment> {
        let below = self.needed_from();
        let sealed = self.sealed.iter();
        sealed.take_while(move |it| it.max_index < below && it.last_sequence < self.durable)
    }

    /// The number of oldest segments that can be released. Segments are retained for slow followers
    /// and for backups only while space is not short.
    pub fn releasable_count(&self) -> usize {
        let (below, candidates) = (self.needed_from(), self.obsolete_segments().count());
        let mut retained_bytes: u64 = self.obsolete_segments().map(|segment| segment.size).sum();
        let mut count = 0;
        for segment in self.sealed.iter().take(candidates) {
            let near = segment.max_index + self.config.catch_up_entries >= below;
            let wanted = self.has_followers && near && segment.max_index > 0;
            let wanted = wanted && !self.is_short_of_space() && !self.reserve_needs_segments();
            if wanted && retained_bytes <= self.config.catch_up_bytes_max.min(self.room_bytes()) {
                break;
            }
            if self.is_retained_for_backup(segment, candidates - count, retained_bytes) {
                break;
            }
            retained_bytes -= segment.size;
            count += 1;
        }
        count
    }

    /// Whether `segment` is retained for a backup. It is the oldest of `count` obsolete segments
    /// with `bytes` in total. Retention stops at the size of the state, beyond which a full backup
    /// is cheaper than the log.
    fn is_retained_for_backup(&self, segment: &Segment, count: usize, bytes: u64) -> bool {
        self.backup_from.is_some_and(|from| segment.max_index >= from.0)
            && count <= WAL_BACKUP_SEGMENTS_MAX
            && bytes <= WAL_BACKUP_BYTES_MIN.max(self.reservation.checkpoint_bytes())
            && !self.backup_crowds_disk
            && !self.is_short_of_space()
            && !self.reservation.is_short()
    }

    /// Size of the headroom file, which sets aside the space for one segment that recovery may need
    /// on a full disk. 0 if the checkpoint reserve serves that purpose.
    pub fn headroom_bytes(&self) -> u64 {
        let segment_bytes = self.new_segment_bytes_min();
        if self.config.shares_file_system() { 0 } else { headroom::bytes_for(segment_bytes) }
    }
}

/// An upper bound on the WAL space for `records_bytes`, however they are split into batches.
fn encoded_bytes_max(records_bytes: usize, batch_bytes_max: usize) -> u64 {
    // Two consecutive batches exceed `batch_bytes_max` together, or they would have been one.
    let extra_batches = 2 * records_bytes / batch_bytes_max;
    (batch_size(records_bytes) + extra_batches * (HEADER_BYTES + BLOCK_BYTES)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backlog of large appends is written as many batches, each with a header and padding. An
    /// underestimate would overfill the last segment of a full disk, and block freeing space.
    #[test]
    fn the_size_of_a_backlog_includes_the_overhead_of_every_batch() {
        const BATCH_BYTES_MAX: usize = 1 << 20;
        let mut longer = 0;
        for record in [60, 4_000, 12_290, 65_586, 400_000, 700_000, 1_500_000] {
            for count in [1, 7, 100, 510] {
                let in_batch = (BATCH_BYTES_MAX / record).max(1);
                let full = (count / in_batch) * batch_size(in_batch * record);
                let written = full + batch_size(count % in_batch * record);
                assert!(
                    written as u64
                        <= encoded_bytes_max(count * record, BATCH_BYTES_MAX) + BLOCK_BYTES as u64
                );
                longer += usize::from(written > batch_size(count * record) + BLOCK_BYTES);
            }
        }
        assert!(longer > 5, "one batch would be too little in {longer} cases");
    }
}
