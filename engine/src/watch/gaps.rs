//! Remembers the *gaps* of a group: runs of revisions that have no event for it.
//!
//! After a lost connection, thousands of equal watchers resume at about the same revision. Each
//! skips the gaps that the others have found and extends them, so history is searched once.

use std::collections::BTreeMap;
use std::ops::Range;

use super::group::Group;
use crate::limits::{WATCH_GAP_CHANGES_MIN, WATCH_GAPS_MAX};
use crate::types::Revision;

/// The start of each gap, by its group's serial number and its end. A group's gaps do not touch.
#[derive(Default)]
pub(super) struct Gaps(BTreeMap<(u64, Revision), Revision>);

/// One read of history, which uses the gaps of its group and adds to them.
pub(super) struct Search<'a> {
    gaps: &'a mut Gaps,
    /// The group's serial number. `None` if it has only one watcher, for which no gaps are kept.
    group: Option<u64>,
    /// The next known gap.
    ahead: Option<Range<Revision>>,
    /// The revision after the last event, and the value of `scanned` there.
    quiet_since: (Revision, usize),
    /// The number of changes read so far. Skipping a gap counts as `WATCH_GAP_CHANGES_MIN` changes.
    pub scanned: usize,
    /// Whether a gap is kept even if few changes were read in it, because the read has found its
    /// events in a costly search of the index.
    pub keeps_all: bool,
}

impl Gaps {
    /// Begins a read at `from`.
    pub(super) fn search(&mut self, group: &Group, from: Revision) -> Search<'_> {
        let group = (group.idle.len() + group.dirty > 1).then_some(group.serial);
        let ahead = group.and_then(|group| self.first_ending_from(group, from.next()));
        Search { gaps: self, group, ahead, quiet_since: (from, 0), scanned: 0, keeps_all: false }
    }

    fn first_ending_from(&self, group: u64, from: Revision) -> Option<Range<Revision>> {
        let (&(owner, end), &start) = self.0.range((group, from)..).next()?;
        (owner == group).then_some(start..end)
    }

    fn insert(&mut self, group: u64, mut gap: Range<Revision>) {
        while let Some(known) = self.first_ending_from(group, gap.start)
            && known.start <= gap.end
        {
            if known.start <= gap.start && gap.end <= known.end {
                return;
            }
            self.0.remove(&(group, known.end));
            gap = gap.start.min(known.start)..gap.end.max(known.end);
        }
        if self.0.len() == WATCH_GAPS_MAX {
            // Forget all gaps. This is also how those of removed groups and of compacted revisions
            // go away.
            self.0.clear();
        }
        self.0.insert((group, gap.end), gap.start);
    }
}

impl Search<'_> {
    /// If `revision` is in a known gap, returns the end of the gap.
    pub(super) fn skip(&mut self, revision: Revision) -> Option<Revision> {
        if self.ahead.as_ref()?.end <= revision {
            self.ahead = self.gaps.first_ending_from(self.group?, revision.next());
        }
        let end = self.ahead.as_ref().filter(|gap| gap.start <= revision)?.end;
        self.scanned += WATCH_GAP_CHANGES_MIN;
        Some(end)
    }

    /// Whether a known gap includes the revision after `revision`.
    pub(super) fn is_before_gap(&self, revision: Revision) -> bool {
        let gap = self.group.and_then(|group| self.gaps.first_ending_from(group, revision.next()));
        gap.is_some_and(|gap| gap.start <= revision.next())
    }

    /// Records the revisions since the last call and before `revision`, which have no event, as a
    /// gap if they are long enough.
    pub(super) fn end_gap(&mut self, revision: Revision) {
        let (start, scanned) =
            std::mem::replace(&mut self.quiet_since, (revision.next(), self.scanned));
        if let Some(group) = self.group
            && start < revision
            && (self.keeps_all || self.scanned - scanned >= WATCH_GAP_CHANGES_MIN)
        {
            self.gaps.insert(group, start..revision);
        }
    }
}
