//! Counts the keys of a range at an old revision.
//!
//! The tree knows which keys are live at present. That holds for an old revision too, unless a key
//! has *flipped* since: it was created or deleted. Updates, which are most writes, do not matter.
//! Each leaf and each key has the revision of its last flip, so a count reads the versions of the
//! flipped keys only:
//!
//! ```text
//! leaf has not flipped   ──► count its live bits
//! key has not flipped    ──► count its live bit
//! key has flipped        ──► search its version chain
//! ```

use smallvec::SmallVec;

use super::Mvcc;
use super::chain::ChainSearch;
use super::keys::KeyId;
use super::prefetch::{PREFETCH_BATCH, prefetch_at};
use super::range::KeyRange;
use super::revision_log::{NO_RECORD, RecordId};
use super::scan::ScanCursor;
use super::tree::LeafPart;
use super::view::Kind;
use crate::Revision;

/// Checking this many keys for a flip takes about as long as scanning one key.
const FLIP_CHECKS_PER_STEP: usize = 8;

impl ScanCursor {
    /// Runs one step of counting the remaining keys that were live at revision `at`, and adds them
    /// to `count`. The step ends with the leaf in which `scan_budget` runs out.
    ///
    /// Returns the cursor for the next step, or `None` if the range is exhausted.
    #[must_use]
    pub fn count_step(
        mut self,
        mvcc: &Mvcc,
        at: Revision,
        scan_budget: &mut usize,
        count: &mut u64,
    ) -> Option<ScanCursor> {
        *scan_budget = (*scan_budget).max(1);
        let mut walk = mvcc.tree.walk(&mvcc.keys, self.range());
        while let Some(part) = walk.next_part() {
            if *scan_budget == 0 {
                return Some(self.resuming_at(mvcc, part.ids[0], None));
            }
            *scan_budget -= 1;
            let mut live = part.live;
            if part.flipped_at > at {
                *scan_budget = scan_budget.saturating_sub(part.ids.len() / FLIP_CHECKS_PER_STEP);
                for (index, id) in flipped_keys(mvcc, &part, at) {
                    let bit = 1_u128 << index;
                    match self.search(mvcc, id, at, scan_budget) {
                        ChainSearch::Ended { found, .. } if is_put(mvcc, found) => live |= bit,
                        ChainSearch::Ended { .. } => live &= !bit,
                        ChainSearch::Paused(revision) => {
                            *count += u64::from((live & (bit - 1)).count_ones());
                            return Some(self.resuming_at(mvcc, id, Some(revision)));
                        }
                    }
                }
            }
            *count += u64::from(live.count_ones());
        }
        None
    }
}

/// Derives the live count at revision `at` from the current count `now`, by undoing each flip since
/// then.
pub(super) fn count_back(mvcc: &Mvcc, range: &KeyRange, at: Revision, now: u64) -> u64 {
    let (mut created, mut deleted) = (0, 0);
    for id in mvcc.log.iter_from(at.next(), 0) {
        let version = mvcc.log.get(id);
        let is_update = version.version > 1 && version.prev != NO_RECORD;
        if !is_update && range.contains(&mvcc.keys.get(version.key).bytes) {
            created += u64::from(version.kind == Kind::Put);
            deleted += u64::from(is_put(mvcc, version.prev));
        }
    }
    now + deleted - created
}

/// The keys that may have flipped after `at`, with their indexes. Prefetches their versions.
fn flipped_keys(
    mvcc: &Mvcc,
    part: &LeafPart<'_>,
    at: Revision,
) -> impl Iterator<Item = (u32, KeyId)> {
    let keys = (0..).zip(part.ids.iter().copied());
    let mut flipped =
        keys.filter(move |(_, id)| mvcc.keys.get(*id).may_have_flipped(at, part.flipped_at));
    let batches = std::iter::from_fn(move || {
        let batch: SmallVec<_, PREFETCH_BATCH> = flipped.by_ref().take(PREFETCH_BATCH).collect();
        std::hint::black_box(prefetch_at(mvcc, batch.iter().map(|(_, id)| *id), at));
        (!batch.is_empty()).then_some(batch)
    });
    batches.flatten()
}

fn is_put(mvcc: &Mvcc, record: RecordId) -> bool {
    record != NO_RECORD && mvcc.log.last_put(record) == Some(record)
}
