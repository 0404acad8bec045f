//! Range scans in steps of bounded work.
//!
//! A scan at an old revision may spend most of its time skipping keys that did not exist yet, and
//! newer versions. A step is therefore limited by a *scan budget* of keys and versions examined,
//! not by the number of results.
//!
//! A step may end within one key's version chain. The next step resumes after the last version
//! examined. That version is newer than the revision being read, so compaction cannot remove it
//! while the read is valid.

use ringbolt_io::planted::{self, Planted};

use super::Mvcc;
use super::prefetch::PrefetchingWalk;
use super::range::KeyRange;
use super::revision_log::{ChainSearch, FullRevision, NO_RECORD};
use super::view::{Values, VersionRef, live};
use crate::Revision;

/// The remainder of a range scan, from which [`Mvcc::scan_step`] resumes.
#[derive(Clone, Debug)]
pub struct ScanCursor {
    range: KeyRange,
    /// The last version examined, if the scan stopped within the chain of the range's first key.
    last_scanned: Option<FullRevision>,
}

/// A visitor's instruction to the scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanAction {
    /// Continue with the next key.
    Continue,
    /// End this step. The next step visits the same key again.
    Pause,
    /// End the scan.
    Stop,
}

impl From<KeyRange> for ScanCursor {
    fn from(range: KeyRange) -> ScanCursor {
        ScanCursor { range, last_scanned: None }
    }
}

impl ScanCursor {
    /// The keys that the scan has not visited.
    pub(super) fn into_range(self) -> KeyRange {
        self.range
    }
}

impl Mvcc {
    /// Runs one step of a scan like [`Mvcc::visit`]. Examines about `scan_budget` keys and
    /// versions, at least one, and subtracts them from the budget.
    ///
    /// Returns the cursor for the next step, or `None` if the range is exhausted or the visitor
    /// stopped. `values` only controls prefetching: the visitor always has access to the values.
    #[must_use]
    pub fn scan_step(
        &self,
        scan: ScanCursor,
        at: Revision,
        values: Values,
        scan_budget: &mut usize,
        visitor: &mut dyn FnMut(VersionRef<'_>) -> ScanAction,
    ) -> Option<ScanCursor> {
        let ScanCursor { range, mut last_scanned } = scan;
        *scan_budget = (*scan_budget).max(1);
        let mut walk = self.tree.walk(&self.keys, &range);
        if at >= self.written || (self.open_changes > 0 && planted::is(Planted::PartialDeleteSeen))
        {
            walk = walk.live_only();
        }
        for id in PrefetchingWalk::new(self, walk, values) {
            let key = self.keys.get(id);
            let stop_here = |last_scanned| {
                let range = KeyRange { start: key.bytes.clone(), end: range.end.clone() };
                Some(ScanCursor { range, last_scanned })
            };
            if *scan_budget == 0 {
                return stop_here(None);
            }
            *scan_budget -= 1;
            let known = last_scanned.take().and_then(|revision| self.log.find(revision, id));
            let from = known.map_or(key.head, |version| version.prev);
            match self.log.at_bounded(from, at, scan_budget) {
                ChainSearch::NotFound => {}
                ChainSearch::Paused(revision) => return stop_here(Some(revision)),
                ChainSearch::Found(version) => {
                    let Some(version) = live(key, &version) else { continue };
                    match visitor(version) {
                        ScanAction::Continue => {}
                        ScanAction::Pause => return stop_here(None),
                        ScanAction::Stop => return None,
                    }
                }
            }
        }
        None
    }

    /// Returns the first revision at or after `from` that changed a key of `range`, or `i64::MAX`
    /// if there is none. Subtracts the keys and versions examined from `scan_budget`, and returns
    /// `None` if the budget runs out.
    #[must_use]
    pub fn first_change(
        &self,
        range: &KeyRange,
        from: Revision,
        scan_budget: &mut usize,
    ) -> Option<Revision> {
        let mut first = Revision(i64::MAX);
        for id in PrefetchingWalk::new(self, self.tree.walk(&self.keys, range), Values::KeysOnly) {
            *scan_budget = scan_budget.checked_sub(1)?;
            let mut record = self.keys.get(id).head;
            while record != NO_RECORD {
                let version = self.log.get(record);
                if version.main < from {
                    break;
                }
                *scan_budget = scan_budget.checked_sub(1)?;
                first = first.min(version.main);
                record = version.prev;
            }
        }
        Some(first)
    }

    /// Runs one step of the search for a key that was live at `at`. Returns whether there is one,
    /// or `None` if more steps are needed.
    pub(super) fn any_live_step(
        &self,
        scan: &mut ScanCursor,
        at: Revision,
        mut scan_budget: usize,
    ) -> Option<bool> {
        let mut any = false;
        let left =
            self.scan_step(scan.clone(), at, Values::KeysOnly, &mut scan_budget, &mut |_| {
                any = true;
                ScanAction::Stop
            });
        match left {
            Some(left) => {
                *scan = left;
                None
            }
            None => Some(any),
        }
    }
}
