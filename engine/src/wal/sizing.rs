//! The sizes of new segments, and which released ones are kept.
//!
//! Segment sizes scale with the *checkpoint interval*, the WAL bytes between two checkpoints, which
//! in turn scales with the size of the state. On a small disk the free space limits them. An entry
//! that is larger than the segments gets a segment of its own.

use crate::limits::{
    WAL_OVERSIZE_FACTOR, WAL_SEGMENT_BYTES_FIRST, WAL_SEGMENTS_PER_INTERVAL, WAL_SEGMENTS_SPARE,
};
use crate::wal::state::WalState;
use crate::wal::types::Mode;

impl WalState {
    /// The number of free and prepared segments.
    pub fn unused_count(&self) -> usize {
        self.free.len() + usize::from(self.next.is_some())
    }

    /// The sizes of the free and prepared segments.
    pub fn unused_sizes(&self) -> impl Iterator<Item = u64> {
        let next = self.next.iter().map(|segment| segment.size);
        self.free.iter().map(|free| free.size).chain(next)
    }

    /// The size of the largest free or prepared segment; 0 if there is none.
    pub fn largest_unused_bytes(&self) -> u64 {
        self.unused_sizes().max().unwrap_or(0)
    }

    /// Total size of the sealed and active segments.
    pub fn used_bytes(&self) -> u64 {
        self.sealed.iter().chain(&self.active).map(|segment| segment.size).sum()
    }

    /// Whether a segment must be created: a spare one, or one for a large entry.
    pub fn needs_segment(&self) -> bool {
        self.config.mode != Mode::Memory
            && (self.unused_count() < WAL_SEGMENTS_SPARE || self.missing_large_segment_bytes() > 0)
    }

    /// Asks for a segment of at least `bytes`, if an ordinary one might be smaller.
    pub fn request_segment(&self, bytes: u64) {
        if bytes > self.constants.segment_bytes_min {
            self.large_segment_bytes.update(|before| before.max(bytes));
        }
    }

    /// The size of the requested large segment; 0 if there is no request or the segment exists.
    pub fn missing_large_segment_bytes(&self) -> u64 {
        let requested = self.large_segment_bytes.get();
        if requested > 0 && requested > self.largest_unused_bytes() { requested } else { 0 }
    }

    /// The size of the next segment to create. Sizes double as the WAL grows, up to
    /// `target_segment_bytes`, and leave space for several more.
    pub fn next_segment_bytes(&self) -> u64 {
        let active = self.active.as_ref().map_or(0, |segment| segment.size);
        let grown = if self.sealed_bytes > 0 { active * 2 } else { active };
        let affordable = power_of_two_below(self.room_bytes() / WAL_SEGMENTS_PER_INTERVAL);
        grown.min(self.target_segment_bytes()).min(affordable).max(self.new_segment_bytes_min())
    }

    /// The smallest size at which a segment is created, even on a nearly full disk.
    pub fn new_segment_bytes_min(&self) -> u64 {
        self.config.segment_bytes_first
    }

    /// The size up to which new segments grow: a fraction of the checkpoint interval. A WAL that is
    /// far longer, because checkpoints are late or a backup retains it, gets larger segments too,
    /// because the manifest can list only so many.
    fn target_segment_bytes(&self) -> u64 {
        let length = self.interval_bytes.max(self.used_bytes() / 3);
        power_of_two_below(length / WAL_SEGMENTS_PER_INTERVAL).min(self.config.segment_bytes_max)
    }

    /// The sizes at which a released segment is worth keeping. Half the size of a new segment is
    /// enough. Otherwise a store that crosses a power of two between compactions would replace its
    /// segments again and again, and each new one costs an extra pass of zeros.
    pub fn reusable_sizes(&self) -> std::ops::RangeInclusive<u64> {
        let wanted = self.next_segment_bytes();
        let smallest = (wanted / 2).max(self.new_segment_bytes_min());
        smallest..=WAL_OVERSIZE_FACTOR * self.target_segment_bytes().max(wanted)
    }

    /// Whether the free segments exceed twice the WAL space used between two checkpoints.
    pub fn has_surplus(&self) -> bool {
        let free: u64 = self.free.iter().map(|free| free.size).sum();
        let filled = self.target_segment_bytes().max(self.interval_bytes);
        free > 2 * filled && self.large_segment_bytes.get() == 0
    }

    /// Whether the creation of a segment should pause between its writes, to leave the device to
    /// small durable batches. It never pauses if an append might then have to wait for the segment.
    pub fn supply_may_pause(&self) -> bool {
        let is_half_empty = self.active.as_ref().is_none_or(|it| self.offset < it.size / 2);
        self.config.mode == Mode::Safe
            && self.zeroing.has_small_batches()
            && (self.unused_count() > 0 || is_half_empty)
            && self.missing_large_segment_bytes() == 0
    }
}

/// The largest power of two up to `bytes`, but at least the default size of a first segment. It is
/// block-aligned, as a segment must be: a batch is padded to whole blocks.
fn power_of_two_below(bytes: u64) -> u64 {
    1 << bytes.max(WAL_SEGMENT_BYTES_FIRST).ilog2()
}

const _: () = assert!(WAL_SEGMENT_BYTES_FIRST.is_power_of_two());
