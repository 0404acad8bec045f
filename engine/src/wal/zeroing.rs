//! Plans the zeros that go just ahead of small batches in the active segment.
//!
//! The first durable write to preallocated space also commits the file system's journal. One large
//! write of zeros pays that cost once for the dozens of batches that then overwrite the zeros.
//!
//! ```text
//! [ batches | zeros | zeros in flight | only preallocated ]
//!           ^ offset                  ^ written
//! ```
//!
//! A disk may reorder overlapping writes, so a batch that reaches the zeros in flight waits (W9).

use std::collections::BTreeMap;
use std::ops::Range;

use crate::limits::{WAL_SMALL_BATCH_BYTES, WAL_ZERO_AHEAD_BYTES};
use crate::wal::segment::Segment;

/// Decides where zeros are written.
#[derive(Default)]
pub(super) struct Zeroing {
    /// For each segment number, how many leading bytes this process knows to be written already, so
    /// that they need no zeros.
    written: BTreeMap<u32, u64>,
    /// A moving average of the record bytes per batch.
    recent_batch_bytes: usize,
    /// The offset in the active segment of the zeros in flight.
    in_flight: Option<u64>,
}

impl Zeroing {
    /// Records that segment `number` has been written up to `end`.
    pub fn note_written(&mut self, number: u32, end: u64) {
        let written = self.written.entry(number).or_default();
        *written = end.max(*written);
    }

    /// Records a batch with `record_bytes` that ends at `end` of the active segment `number`.
    pub fn note_batch(&mut self, number: u32, end: u64, record_bytes: usize) {
        assert!(!self.blocks(end), "W9: a batch ends before the zeros in flight");
        self.note_written(number, end);
        self.recent_batch_bytes = (7 * self.recent_batch_bytes + record_bytes) / 8;
    }

    /// Records that another segment becomes active, and forgets the segments not among `numbers`.
    pub fn note_rotation(&mut self, numbers: impl Iterator<Item = u32>) {
        assert!(!self.is_in_flight(), "W9: a sealed segment has no zeros in flight");
        self.written = numbers.filter_map(|number| self.written.remove_entry(&number)).collect();
    }

    /// Whether a write of zeros has begun and not yet completed.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Whether a batch that would end at `end` of the active segment must wait.
    pub fn blocks(&self, end: u64) -> bool {
        self.in_flight.is_some_and(|start| end > start)
    }

    /// Whether the recent batches were small enough that writing zeros ahead of them pays off.
    pub fn has_small_batches(&self) -> bool {
        self.recent_batch_bytes <= WAL_SMALL_BATCH_BYTES
    }

    /// The range that needs zeros now, if the next batch goes to `offset` of `active`.
    pub fn due(&self, active: &Segment, offset: u64) -> Option<Range<u64>> {
        let start = *self.written.get(&active.number)?;
        let is_near = start < active.size.min(offset + WAL_ZERO_AHEAD_BYTES);
        (is_near && self.has_small_batches() && !self.is_in_flight())
            .then(|| start..active.size.min(start + WAL_ZERO_AHEAD_BYTES))
    }

    /// Returns the range that is `due` for zeros, and keeps batches away from it until `end` is
    /// called.
    pub fn begin(&mut self, active: &Segment, offset: u64) -> Option<Range<u64>> {
        let range = self.due(active, offset)?;
        assert!(range.start >= offset, "W9: zeros begin after the last batch");
        self.in_flight = Some(range.start);
        self.note_written(active.number, range.end);
        Some(range)
    }

    /// Records that the zeros in flight have completed.
    pub fn end(&mut self) {
        self.in_flight = None;
    }
}
