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
use super::chain::{self, ChainSearch};
use super::keys::KeyId;
use super::prefetch::PrefetchingWalk;
use super::range::KeyRange;
use super::revision_log::{FullRevision, NO_RECORD};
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

    /// Like [`ScanCursor::into_range`], by reference.
    pub(super) fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Searches the chain of key `id`, from where the last step has left it.
    #[inline]
    pub(super) fn search(
        &mut self,
        mvcc: &Mvcc,
        id: KeyId,
        at: Revision,
        scan_budget: &mut usize,
    ) -> ChainSearch {
        let known = self.last_scanned.take().and_then(|revision| mvcc.log.find(revision, id));
        let from = known.map_or(mvcc.keys.get(id).head, |version| version.prev);
        chain::search(&mvcc.log, from, at, scan_budget)
    }

    /// The cursor for a step that begins with key `id`.
    pub(super) fn resuming_at(
        self,
        mvcc: &Mvcc,
        id: KeyId,
        last_scanned: Option<FullRevision>,
    ) -> ScanCursor {
        let start = mvcc.keys.get(id).bytes.clone();
        ScanCursor { range: KeyRange { start, end: self.range.end }, last_scanned }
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
        mut scan: ScanCursor,
        at: Revision,
        values: Values,
        scan_budget: &mut usize,
        visitor: &mut dyn FnMut(VersionRef<'_>) -> ScanAction,
    ) -> Option<ScanCursor> {
        *scan_budget = (*scan_budget).max(1);
        let mut walk = self.tree.walk(&self.keys, &scan.range);
        if at >= self.written || (self.open_changes > 0 && planted::is(Planted::PartialDeleteSeen))
        {
            walk = walk.live_only();
        }
        for id in PrefetchingWalk::new(self, walk, at, values) {
            if *scan_budget == 0 {
                return Some(scan.resuming_at(self, id, None));
            }
            *scan_budget -= 1;
            match scan.search(self, id, at, scan_budget) {
                ChainSearch::Paused(last) => return Some(scan.resuming_at(self, id, Some(last))),
                ChainSearch::Ended { found: NO_RECORD, .. } => {}
                ChainSearch::Ended { found, .. } => {
                    let version = live(self.keys.get(id), &self.log.get(found));
                    match version.map_or(ScanAction::Continue, &mut *visitor) {
                        ScanAction::Continue => {}
                        ScanAction::Pause => return Some(scan.resuming_at(self, id, None)),
                        ScanAction::Stop => return None,
                    }
                }
            }
        }
        None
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
