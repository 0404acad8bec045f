//! Finds the version that a key had at a revision.
//!
//! A search walks the key's version chain from the newest record. To keep that walk short for a key
//! with many versions, a sparse index lists about one in [`CHAIN_INDEX_SPACING`] of the records:
//!
//! ```text
//! chain of a    90 ─► 84 ─► 71 ─► 65 ─► 52 ─► 47 ─► 33 ─► 28 ─► 12
//! index               84                52                28
//! search at 40  90 ··········jump·····► 52 ─► 47 ─► 33
//! ```
//!
//! A hash of its revision decides whether a record is listed. So a record needs no flag, and the
//! removal of an unlisted record needs no lookup. The index holds revisions and not record ids,
//! because repacking moves records.

use std::collections::BTreeSet;

use super::keys::KeyId;
use super::revision_log::{FullRevision, NO_RECORD, RecordId, RevisionLog, Version};
use crate::Revision;
use crate::limits::CHAIN_INDEX_SPACING;

/// The sparse index over all version chains. Each entry refers to an existing record.
#[derive(Debug, Default)]
pub(super) struct ChainIndex(BTreeSet<(KeyId, Revision, u32)>);

/// The result of a bounded search along a version chain.
#[derive(Debug)]
pub(super) enum ChainSearch {
    /// The newest record at or below the revision, and the oldest record above it that the search
    /// has passed. Each is [`NO_RECORD`] if there is none.
    Ended { found: RecordId, newer: RecordId },
    /// The scan budget ran out. The search can resume at the predecessor of this version.
    Paused(FullRevision),
}

impl ChainIndex {
    /// Notes a record that was appended to an existing chain.
    #[inline]
    pub(super) fn add(&mut self, key: KeyId, (main, sub): FullRevision) {
        if is_listed(main, sub) {
            self.0.insert((key, main, sub));
        }
    }

    /// Forgets a record that is removed.
    #[inline]
    pub(super) fn remove(&mut self, key: KeyId, (main, sub): FullRevision) {
        if is_listed(main, sub) {
            self.0.remove(&(key, main, sub));
        }
    }

    /// Frees `count` entries of a [`super::Discarded`] store. Returns false if none is left.
    pub(super) fn drop_some(&mut self, count: usize) -> bool {
        (0..count).all(|_| self.0.pop_last().is_some())
    }

    /// Checks that each entry refers to a record of its key.
    pub(super) fn check(&self, log: &RevisionLog) {
        for &(key, main, sub) in &self.0 {
            assert!(log.find((main, sub), key).is_some(), "RL4 at {main}");
        }
    }
}

/// Follows the chain from `id` to the newest version at or below revision `at`.
#[inline]
pub(super) fn version_at(log: &RevisionLog, id: RecordId, at: Revision) -> Option<Version<'_>> {
    let mut unlimited = usize::MAX;
    match search(log, id, at, &mut unlimited) {
        ChainSearch::Ended { found, .. } => (found != NO_RECORD).then(|| log.get(found)),
        ChainSearch::Paused(_) => unreachable!("a chain is shorter than the address space"),
    }
}

/// Like [`version_at`], but each newer version that is examined costs one of `scan_budget`.
#[inline]
pub(super) fn search(
    log: &RevisionLog,
    mut id: RecordId,
    at: Revision,
    scan_budget: &mut usize,
) -> ChainSearch {
    let (mut newer, mut walked) = (NO_RECORD, 0);
    while id != NO_RECORD && log.main(id) > at {
        walked += 1;
        // Most walks end within a few versions, which is cheaper than a lookup in the index.
        newer = if walked == CHAIN_INDEX_SPACING { jump(log, id, at) } else { id };
        id = log.prev(newer);
        if *scan_budget == 0 && id != NO_RECORD {
            return ChainSearch::Paused(log.revision(newer));
        }
        *scan_budget = scan_budget.saturating_sub(1);
    }
    ChainSearch::Ended { found: id, newer }
}

/// The oldest listed record above revision `at` in the chain of `id`, or `id` if that is older.
#[cold]
fn jump(log: &RevisionLog, id: RecordId, at: Revision) -> RecordId {
    let Version { key, main, sub, .. } = log.get(id);
    let closest = log.chain_index.0.range((key, at.next(), 0)..(key, main, sub)).next();
    closest.map_or(id, |&(_, main, sub)| log.record_at((main, sub)).expect("RL4"))
}

/// Mixes the bits of a revision, so that keys which are written in turns get equal shares.
fn is_listed(main: Revision, sub: u32) -> bool {
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    let mixed = (main.0.cast_unsigned() ^ u64::from(sub) << 32).wrapping_mul(GOLDEN_RATIO);
    (mixed ^ mixed >> 32).wrapping_mul(GOLDEN_RATIO) <= u64::MAX / CHAIN_INDEX_SPACING as u64
}
