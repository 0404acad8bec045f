//! The size of the history: the accounted bytes that a compaction at a given revision would free.
//!
//! A put or delete makes the version before it obsolete, so a compaction at its revision frees that
//! version. A tombstone, and its key, are freed by a compaction at any later revision. A running
//! total of these bytes is recorded every `HISTORY_MARK_BYTES`, which is the error of the results.

use std::collections::VecDeque;

use crate::Revision;
use crate::limits::HISTORY_MARK_BYTES;

/// The size of some records, with every value counted in full and as stored in memory. A shared
/// base is counted when the last key stops using it for its current value.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) logical: u64,
    pub(super) stored: u64,
}

/// The running totals of obsolete bytes at the end of a revision.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    revision: Revision,
    total: u64,
    stored_total: u64,
}

/// The obsolete bytes of the revisions since the last compaction.
#[derive(Debug, Default)]
pub(super) struct ObsoleteBytes {
    /// The newest revision with a record.
    newest: Mark,
    /// The bytes of the tombstones of `newest`, which count from the next revision on.
    tombstone_bytes: u64,
    /// Earlier revisions above the compacted one, oldest first.
    marks: VecDeque<Mark>,
    /// The total at which the next entry of `marks` is recorded.
    next_mark_total: u64,
    /// The totals at the compacted revision.
    compacted: Mark,
}

impl ObsoleteBytes {
    /// Counts a record at `revision` that supersedes a put of that size. If it is a tombstone,
    /// `tombstone_bytes` is its size with that of its key.
    #[inline]
    pub(super) fn add(&mut self, revision: Revision, superseded: Size, tombstone_bytes: u64) {
        if revision != self.newest.revision {
            if self.newest.total >= self.next_mark_total {
                self.mark();
            }
            self.newest.revision = revision;
            self.newest.stored_total += self.tombstone_bytes;
            self.newest.total += std::mem::take(&mut self.tombstone_bytes);
        }
        self.newest.total += superseded.logical;
        self.newest.stored_total += superseded.stored;
        self.tombstone_bytes += tombstone_bytes;
    }

    fn mark(&mut self) {
        if self.newest.total > self.compacted.total {
            self.marks.push_back(self.newest);
        }
        self.next_mark_total = self.newest.total + HISTORY_MARK_BYTES;
    }

    /// The bytes that a compaction at the current revision would free.
    pub(super) fn bytes(&self) -> u64 {
        self.newest.total - self.compacted.total
    }

    /// The oldest known revision after which the history has at most `bytes`.
    pub(super) fn revision_keeping(&self, bytes: u64) -> Revision {
        let older = self.marks.partition_point(|mark| self.newest.total - mark.total > bytes);
        self.marks.get(older).unwrap_or(&self.newest).revision
    }

    /// Forgets the history up to `at`. Returns its stored size.
    pub(super) fn compact(&mut self, at: Revision) -> u64 {
        let before = self.compacted.stored_total;
        while let Some(mark) = self.marks.pop_front_if(|mark| mark.revision <= at) {
            self.compacted = mark;
        }
        if at >= self.newest.revision {
            self.compacted = self.newest;
        }
        self.compacted.stored_total - before
    }
}
