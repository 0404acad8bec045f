//! A cache of the remaining key counts of paginated lists.
//!
//! Each page reports `count`, the number of keys from its first key to the end of the range. Later
//! pages read at the first page's revision, which soon becomes historical, and counting there means
//! undoing every creation and deletion in the remainder. The previous page already determined that
//! number, and the contents of a revision never change, so it is cached.
//!
//! ```text
//! page 1   k00 … k49    count 1000 ─► cache: 950 keys remain, starting with k50
//! page 2   k49\0 …      its first key at this revision is k50, so its count is 950
//! ```

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::Bytes;

use crate::limits::{LIST_PAGE_KEY_BYTES_MAX, LIST_PAGE_SCAN_KEYS_MAX, LIST_PAGES_MAX};
use crate::mvcc::{End, KeyRange, Mvcc, ScanAction, Values};
use crate::types::Revision;

/// The cached counts for the most recent pages of one keyspace.
#[derive(Debug, Default)]
pub(super) struct PageCounts(RefCell<VecDeque<Page>>);

#[derive(Debug)]
struct Page {
    at: Revision,
    end: End,
    /// The first key after the page.
    next: Bytes,
    /// The number of keys from `next` to `end`.
    remaining: u64,
    /// True once the list has moved past this page, which makes the entry the first to be evicted.
    superseded: bool,
}

impl PageCounts {
    /// Records that, at revision `at`, `remaining` keys lie between `next` (inclusive) and `end`.
    pub(super) fn insert(&self, at: Revision, end: End, next: Bytes, remaining: u64) {
        let end = match end {
            End::Before(last) if last.len() > LIST_PAGE_KEY_BYTES_MAX => return,
            // Copy the key, so that the cache does not keep the request's receive buffer alive.
            End::Before(last) => End::Before(Bytes::copy_from_slice(&last)),
            end => end,
        };
        if next.len() > LIST_PAGE_KEY_BYTES_MAX {
            return;
        }
        let mut pages = self.0.borrow_mut();
        for before in pages.iter_mut().filter(|page| page.at == at && page.end == end) {
            before.superseded |= before.next < next;
        }
        if pages.iter().any(|page| (page.at, &page.end, &page.next) == (at, &end, &next)) {
            return;
        }
        if pages.len() == LIST_PAGES_MAX {
            // Evict superseded entries first, so that fast lists do not push out a slow list's
            // entry.
            let superseded = pages.iter().position(|page| page.superseded);
            pages.remove(superseded.unwrap_or(0));
        }
        pages.push_back(Page { at, end, next, remaining, superseded: false });
    }

    /// Marks all entries of a completed list as superseded.
    pub(super) fn finish_list(&self, at: Revision, end: &End) {
        let mut pages = self.0.borrow_mut();
        let of_list = pages.iter_mut().filter(|page| page.at == at && page.end == *end);
        of_list.for_each(|page| page.superseded = true);
    }

    /// Returns the number of keys in `range` at revision `at`, if a cached page ends right before
    /// the range's first key.
    pub(super) fn remaining(&self, mvcc: &Mvcc, at: Revision, range: &KeyRange) -> Option<u64> {
        let pages = self.0.borrow();
        let of_list = pages.iter().filter(|page| page.at == at && page.end == range.end);
        let page = of_list.filter(|page| page.next >= range.start).min_by_key(|page| &page.next)?;
        let (mut first, mut scan_budget) = (None, LIST_PAGE_SCAN_KEYS_MAX);
        let _rest = mvcc.scan_step(
            range.clone().into(),
            at,
            Values::KeysOnly,
            &mut scan_budget,
            &mut |version| {
                first = Some(version.key == &page.next);
                ScanAction::Stop
            },
        );
        (first == Some(true)).then_some(page.remaining)
    }
}
