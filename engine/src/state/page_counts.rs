//! How much is left of lists that are read page by page.
//!
//! Each page of a list tells how many keys there are from its first one on, and the pages behind
//! the first are read at a revision that is soon an old one: to count there means to walk over all
//! that is left. But the page before knew it, and a revision never changes.
//!
//! ```text
//! page 1   k00 … k49    count 1000 ─► behind k49 come 950, the first of them k50
//! page 2   k49\0 …      no key before k50 at this revision: count 950
//! ```

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::Bytes;

use crate::limits::{LIST_PAGE_KEY_BYTES_MAX, LIST_PAGE_SCAN_KEYS_MAX, LIST_PAGES_MAX};
use crate::mvcc::{End, KeyRange, Mvcc, ScanAction, Values};
use crate::types::Revision;

/// What is known of the last pages of one keyspace.
#[derive(Debug, Default)]
pub(super) struct PageCounts(RefCell<VecDeque<Page>>);

#[derive(Debug)]
struct Page {
    at: Revision,
    end: End,
    /// The first key behind it.
    next: Bytes,
    /// Keys from that one on.
    remaining: u64,
    /// The list has gone on behind it.
    superseded: bool,
}

impl PageCounts {
    /// A page at `at` has ended before `next`, from which on there are `left` keys up to `end`.
    pub(super) fn insert(&self, at: Revision, end: End, next: Bytes, remaining: u64) {
        let end = match end {
            End::Before(last) if last.len() > LIST_PAGE_KEY_BYTES_MAX => return,
            // It came with a request, and would keep all that was read with it.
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
            // Quick lists make room of their own pages, not of a slow one's last.
            let superseded = pages.iter().position(|page| page.superseded);
            pages.remove(superseded.unwrap_or(0));
        }
        pages.push_back(Page { at, end, next, remaining, superseded: false });
    }

    /// A list at `at` has come to its `end`.
    pub(super) fn finish_list(&self, at: Revision, end: &End) {
        let mut pages = self.0.borrow_mut();
        let of_list = pages.iter_mut().filter(|page| page.at == at && page.end == *end);
        of_list.for_each(|page| page.superseded = true);
    }

    /// How many keys `range` had at `at`, if a page ended where it begins.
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
