//! Checksums of the *survivors*, the puts that past compactions have kept.
//!
//! The hash of a compaction covers all of them, in revision order. A CRC can be combined from the
//! CRCs of its parts, so one is stored for each *run* of a few records and for each *page* of runs.
//! A compaction then reads only the runs from which it has removed a record.
//!
//! ```text
//! pages    [ digest                 ] [ stale                  ]
//! runs     [ digest ] [ digest      ] [ stale     ] [ digest   ]
//! records   2  3  7    8  9  12  15    16  ×  20     21  25  26     × was removed
//! ```

use super::Mvcc;
use super::hash::{Digest, digest_of};
use super::revision_log::FullRevision;
use crate::Revision;
use crate::limits::{SURVIVOR_PAGE_RUNS_MAX, SURVIVOR_RUN_STEPS_MAX};

/// Combining this many digests takes about as long as hashing one record.
const DIGESTS_PER_STEP: usize = 16;

/// The digests of consecutive puts of the revision log.
#[derive(Debug, Default)]
pub(super) struct Survivors {
    pages: Vec<Page>,
    /// Each put up to this revision is in a run.
    covered: Revision,
}

#[derive(Debug)]
struct Page {
    first: FullRevision,
    runs: Vec<Run>,
    digest: Option<Digest>,
}

/// The `count` records from `first` on.
#[derive(Debug)]
struct Run {
    first: FullRevision,
    digest: Digest,
    count: u16,
    /// The cost of hashing them.
    steps: u16,
    is_stale: bool,
}

/// The progress of [`Survivors::combine_step`].
#[derive(Debug, Default)]
pub(super) struct Combined {
    page: usize,
    run: usize,
    /// The digest of the pages before `page`.
    pub(super) digest: Digest,
}

impl Survivors {
    pub(super) fn covered(&self) -> Revision {
        self.covered
    }

    /// Adds the next put, which took `steps` to hash.
    pub(super) fn push(&mut self, at: FullRevision, digest: Digest, steps: usize) {
        let run = Run { first: at, digest, count: 1, steps: narrow(steps), is_stale: false };
        if let Some(page) = self.pages.last_mut() {
            if page.runs.last_mut().is_some_and(|last| last.absorb(&run)) {
                return;
            }
            if page.runs.len() < SURVIVOR_PAGE_RUNS_MAX {
                return page.runs.push(run);
            }
            page.seal();
        }
        self.pages.push(Page { first: at, runs: vec![run], digest: None });
    }

    /// Adds `newer`, which has all further puts up to `covered`.
    pub(super) fn extend(&mut self, newer: Survivors, covered: Revision) {
        self.pages.retain(|page| !page.runs.is_empty());
        self.pages.extend(newer.pages);
        self.covered = covered;
    }

    /// Marks the run and the page of a removed put as stale. The put must be at or below `covered`.
    pub(super) fn remove(&mut self, at: FullRevision) {
        let pages = self.pages.partition_point(|page| page.first <= at);
        let page = self.pages[..pages].last_mut().expect("a covered put is in a page");
        let runs = page.runs.partition_point(|run| run.first <= at);
        let run = page.runs[..runs].last_mut().expect("a covered put is in a run");
        (run.count, run.is_stale, page.digest) = (run.count - 1, true, None);
    }

    /// Advances the digest of all survivors (the puts that compactions have kept). Returns true
    /// once the digest is complete. `mvcc` must hold no other record between the survivors, and no
    /// survivor may be removed between two steps.
    pub(super) fn combine_step(
        &mut self,
        mvcc: &Mvcc,
        at: &mut Combined,
        left: &mut usize,
    ) -> bool {
        while *left > 0 {
            let Some(page) = self.pages.get_mut(at.page) else { return true };
            let steps = if let Some(digest) = page.digest {
                self.merge_into_next(at.page);
                if !self.pages[at.page].runs.is_empty() {
                    at.digest = at.digest.then(digest);
                }
                (at.page, at.run) = (at.page + 1, 0);
                usize::from(at.page.is_multiple_of(DIGESTS_PER_STEP))
            } else if let Some(ahead) = page.runs[at.run..].iter().position(|run| run.is_stale) {
                at.run += ahead;
                page.runs[at.run].rehash(mvcc)
            } else {
                page.seal();
                1 + page.runs.len() / DIGESTS_PER_STEP
            };
            *left = left.saturating_sub(steps);
        }
        false
    }

    /// The number of pages that are combined, and the total number.
    pub(super) fn progress(&self, at: &Combined) -> (usize, usize) {
        (at.page, self.pages.len())
    }

    /// Moves the runs of a page to the next one, if they fit. `extend` drops the empty page.
    fn merge_into_next(&mut self, index: usize) {
        if let [page, next, ..] = &mut self.pages[index..]
            && page.runs.len() + next.runs.len() <= SURVIVOR_PAGE_RUNS_MAX
        {
            next.runs.splice(..0, std::mem::take(&mut page.runs));
            (next.first, next.digest, page.digest) = (page.first, None, None);
        }
    }
}

impl Page {
    /// Merges the runs of records that have become short, and combines the runs' digests into the
    /// page's digest.
    fn seal(&mut self) {
        self.runs.retain(|run| run.count > 0);
        self.runs.dedup_by(|next, run| run.absorb(next));
        let digests = self.runs.iter().map(|run| run.digest);
        self.digest = Some(digests.fold(Digest::default(), Digest::then));
    }
}

impl Run {
    /// Takes over the records of the next run, if they fit.
    fn absorb(&mut self, next: &Run) -> bool {
        assert!(!self.is_stale && !next.is_stale, "stale runs are hashed first");
        let fits = self.steps.saturating_add(next.steps) <= SURVIVOR_RUN_STEPS_MAX;
        if fits {
            self.digest = self.digest.then(next.digest);
            self.count += next.count;
            self.steps += next.steps;
        }
        fits
    }

    /// Recomputes the digest of a stale run. Returns the steps that it took.
    fn rehash(&mut self, mvcc: &Mvcc) -> usize {
        let (digest, steps) = digest_of(mvcc, self.first, self.count.into());
        (self.digest, self.steps, self.is_stale) = (digest, narrow(steps), false);
        1 + steps
    }
}

fn narrow(steps: usize) -> u16 {
    u16::try_from(steps).unwrap_or(u16::MAX)
}
