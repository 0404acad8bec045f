//! The outline of a recovered log: which entries it has and where they are, without their data.
//!
//! The outline takes about a hundred bytes for each chunk that is read from a segment, so a start
//! can check and replay a WAL that is far larger than its memory.

use std::path::{Path, PathBuf};

use crate::limits::WAL_READ_BYTES;
use crate::types::{RaftIndex, Term};

/// Consecutive entries of one term and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The index of the first entry.
    pub first: RaftIndex,
    /// The index of the last entry, which is at least `first`.
    pub last: RaftIndex,
    /// The term of the entries.
    pub term: Term,
    /// The kind of the entries.
    pub kind: u8,
}

/// Where a `Run` of entries is stored: a range of adjacent batches in one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The segment's position in `LogOutline::segments`.
    pub segment: usize,
    /// The offset of the first batch.
    pub start: u64,
    /// The offset after the last batch.
    pub end: u64,
    /// The entries of the first batch that come before the run.
    pub skipped: usize,
}

/// The entries of a WAL, consecutive and without superseded ones.
#[derive(Clone, Debug, Default)]
pub struct LogOutline {
    pub(super) segments: Vec<PathBuf>,
    pub(super) runs: Vec<(Run, Extent)>,
}

impl Run {
    /// Extends this run by `next`, if that continues it. Returns whether it did.
    pub(super) fn absorb(&mut self, next: Run) -> bool {
        let continues =
            (next.first, next.term, next.kind) == (self.last.next(), self.term, self.kind);
        if continues {
            self.last = next.last;
        }
        continues
    }

    /// The number of entries.
    pub(super) fn count(self) -> usize {
        usize::try_from(self.last.0 - self.first.0 + 1).expect("a run fits in one read")
    }

    /// The indexes of the entries, in order.
    pub fn indexes(self) -> impl DoubleEndedIterator<Item = RaftIndex> {
        (self.first.0..=self.last.0).map(RaftIndex)
    }
}

impl LogOutline {
    /// The entries in index order. Adjacent runs may have the same term and kind.
    pub fn runs(&self) -> impl DoubleEndedIterator<Item = Run> + '_ {
        self.runs.iter().map(|(run, _)| *run)
    }

    /// The index of the last entry, if there is one.
    #[must_use]
    pub fn last_index(&self) -> Option<RaftIndex> {
        self.runs().next_back().map(|run| run.last)
    }

    /// The run that has the entry at `index`, or else the first one above it.
    pub(super) fn run_from(&self, index: RaftIndex) -> Option<&(Run, Extent)> {
        self.runs.get(self.runs.partition_point(|(run, _)| run.last < index))
    }

    /// The file and offset of a batch at or shortly before that of the entry at `index`.
    pub(super) fn location(&self, index: RaftIndex) -> Option<(&Path, u64)> {
        let (_, extent) = self.run_from(index).or(self.runs.last())?;
        Some((self.segments.get(extent.segment)?, extent.start))
    }

    /// Adds a run, which replaces all entries at its first index and above. Fails if the run does
    /// not continue the log, with the "expected" and "found" texts for a corruption report.
    pub(super) fn push(&mut self, run: Run, extent: Extent) -> Result<(), (String, String)> {
        let replaces = self.last_index() >= Some(run.first);
        if replaces {
            self.runs.truncate(self.runs.partition_point(|(kept, _)| kept.first < run.first));
            if let Some((kept, _)) = self.runs.last_mut() {
                kept.last = RaftIndex(run.first.0 - 1);
            }
        }
        if let Some(last) = self.last_index().filter(|last| run.first != last.next()) {
            return Err((format!("entry {}", last.0 + 1), format!("entry {}", run.first.0)));
        }
        let before = self.runs().next_back().map_or(Term(0), |last| last.term);
        if run.term < before || run.first.0 == 0 {
            let found = format!("entry {} of term {}", run.first.0, run.term.0);
            return Err((format!("an entry of term {} or later", before.0), found));
        }
        if let Some((last, held)) = self.runs.last_mut()
            && !replaces
            && (held.segment, held.end) == (extent.segment, extent.start)
            && extent.end - held.start <= WAL_READ_BYTES as u64
            && last.absorb(run)
        {
            held.end = extent.end;
        } else {
            self.runs.push((run, extent));
        }
        Ok(())
    }
}
