//! Walking over a range in pieces of bounded work.
//!
//! At an older revision most of a walk may be keys that did not exist yet, or versions that are
//! newer: they cost a look each, so looks are what a piece is measured in. A piece may end inside
//! the versions of one key. The next goes on behind the last one that was looked at: it is newer
//! than what is read, so no compaction removes it as long as the read is valid.

use super::Mvcc;
use super::prefetch::PrefetchingWalk;
use super::range::KeyRange;
use super::revision_log::{ChainSearch, FullRevision, NO_RECORD};
use super::view::{Values, VersionRef, live};
use crate::Revision;

/// What is left of a walk.
#[derive(Clone, Debug)]
pub struct ScanCursor {
    range: KeyRange,
    /// The last version of the range's first key that was looked at.
    last_scanned: Option<FullRevision>,
}

/// What a visitor wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanAction {
    /// The next key.
    Continue,
    /// To see this very key again in the next piece.
    Pause,
    /// Nothing more.
    Stop,
}

impl From<KeyRange> for ScanCursor {
    fn from(range: KeyRange) -> ScanCursor {
        ScanCursor { range, last_scanned: None }
    }
}

impl Mvcc {
    /// As [`Mvcc::visit`], one piece of it: looks at about `looks` keys and versions, one at least,
    /// and takes from `looks` what it did. What is left, if anything is and the visitor wants it.
    /// `values` tells whether the visitor reads them; they are there in any case.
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
        if at >= self.written {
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

    /// The first revision from `from` on that changed a key of `range`; the greatest there is if
    /// none did. Nothing when it takes more than `looks` to know. What is left of these is given
    /// back.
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

    /// Goes on to look whether any key was live at `at`. The answer when it is known.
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
