//! Reads the events of a key range through the key index, without the changes to other keys.
//!
//! Each key's version chain is in revision order, so the events are a merge of those chains. To
//! begin, the reader has to visit every key of the range. That pays for a small range in a long
//! history.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Mvcc;
use super::chain::{self, ChainSearch};
use super::prefetch::PrefetchingWalk;
use super::range::KeyRange;
use super::revision_log::{FullRevision, NO_RECORD, RecordId};
use super::view::{EventRef, Values};
use crate::Revision;

/// The events of one key range in (main, sub) order, with those of an open write transaction.
#[derive(Debug)]
pub struct RangeEvents<'a> {
    mvcc: &'a Mvcc,
    /// The oldest unread record of each key that has one.
    unread: BinaryHeap<Reverse<(FullRevision, RecordId)>>,
}

impl<'a> RangeEvents<'a> {
    /// Finds each key's first event from revision `from` on. Subtracts the keys and versions
    /// examined from `scan_budget`, and returns `None` if the budget is not enough.
    #[must_use]
    pub fn find(
        mvcc: &'a Mvcc,
        range: &KeyRange,
        from: Revision,
        scan_budget: &mut usize,
    ) -> Option<RangeEvents<'a>> {
        if mvcc.tree.count(&mvcc.keys, range) > *scan_budget as u64 {
            return None;
        }
        let (before, mut unread) = (Revision(from.0 - 1), Vec::new());
        let walk = mvcc.tree.walk(&mvcc.keys, range);
        for id in PrefetchingWalk::new(mvcc, walk, before, Values::KeysOnly) {
            *scan_budget = scan_budget.checked_sub(1)?;
            match chain::search(&mvcc.log, mvcc.keys.get(id).head, before, scan_budget) {
                ChainSearch::Paused(_) => return None,
                ChainSearch::Ended { newer: NO_RECORD, .. } => {}
                ChainSearch::Ended { newer, .. } => {
                    unread.push(Reverse((mvcc.log.revision(newer), newer)));
                }
            }
        }
        Some(RangeEvents { mvcc, unread: unread.into() })
    }

    /// The number of keys that have unread events.
    #[must_use]
    pub fn keys_count(&self) -> usize {
        self.unread.len()
    }
}

impl<'a> Iterator for RangeEvents<'a> {
    type Item = EventRef<'a>;

    fn next(&mut self) -> Option<EventRef<'a>> {
        let Reverse((_, id)) = self.unread.pop()?;
        let next = self.mvcc.log.get(id).next;
        if next != NO_RECORD {
            self.unread.push(Reverse((self.mvcc.log.revision(next), next)));
        }
        Some(self.mvcc.event(id))
    }
}
