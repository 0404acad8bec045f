//! Compaction: at once in what reads may see, in slices in what memory holds.
//!
//! A pass follows each compaction, one after the other, along the revision log:
//!
//! ```text
//! Idle ─schedule─► Look ─► Sweep ─► Tidy ─► Idle, or Look of the next that waits
//! ```
//!
//! `Look` finds out whether the compaction keeps anything, which its hash depends on. `Sweep` walks
//! the records up to this compaction once, for all of it comes from far memory. Each goes into the
//! store's hash, as `HashKV` defines it for a compaction, and makes its predecessor needless, which
//! has been hashed; a deletion below the compacted revision is needless itself (contract 6.2; at
//! exactly that revision it stays). `Tidy` gives back the memory of the holes.

use ringbolt_io::planted::{self, Planted};
use std::collections::VecDeque;

use crate::limits::{COMPACTIONS_WAITING_MAX, HASH_RECORD_BYTES};
use crate::{Reason, Revision};

use super::Mvcc;
use super::hash::{CompactionHashes, Hasher};
use super::range::KeyRange;
use super::revision_log::{Cursor, NO_RECORD, RepackCursor};
use super::scan::ScanCursor;
use super::view::Kind;

/// Steps that the removal of a key counts for beside its record: it searches the tree.
const KEY_STEPS: usize = 3;

/// What compaction has done and has yet to do.
#[derive(Debug)]
pub(super) struct Compaction {
    /// Removal is complete up to this compaction.
    swept: Revision,
    pass: Option<Pass>,
    /// What `Look` of the pass found.
    keeps_any: bool,
    queued: VecDeque<Revision>,
    paused: bool,
    /// No compaction above this revision begins to remove.
    pinned: Option<Revision>,
    /// Versions removed since the store was made or loaded.
    removed_count: u64,
    pub(super) hashes: CompactionHashes,
}

#[derive(Debug)]
struct Pass {
    target: Revision,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Probe { scan: ScanCursor },
    Sweep { hasher: Hasher, next: Cursor },
    Repack(RepackCursor),
}

impl Default for Compaction {
    fn default() -> Compaction {
        Compaction {
            swept: Revision::NEVER,
            pass: None,
            keeps_any: false,
            queued: VecDeque::new(),
            paused: false,
            pinned: None,
            removed_count: 0,
            hashes: CompactionHashes::default(),
        }
    }
}

impl Compaction {
    pub(super) fn schedule(&mut self, target: Revision) {
        // One pass can do the work of several; only a hash is not remembered then.
        if self.queued.len() == COMPACTIONS_WAITING_MAX {
            self.queued.pop_back();
        }
        self.queued.push_back(target);
    }

    /// A store was loaded that was swept at `compacted` when it was written.
    pub(super) fn loaded(&mut self, compacted: Revision) {
        self.swept = compacted;
    }
}

impl Mvcc {
    /// Makes `at` the compacted revision: reads below it fail from now on. Memory is given back by
    /// [`Mvcc::compact_slice`].
    ///
    /// Errors: `Compacted`, `FutureRevision`. Source: contract 6.1.
    pub fn compact(&mut self, at: Revision) -> Result<(), Reason> {
        if at <= self.compacted {
            return Err(Reason::Compacted);
        }
        if at > self.revision {
            return Err(Reason::FutureRevision);
        }
        self.compacted = at;
        self.compaction.schedule(at);
        Ok(())
    }

    /// Goes on with removal by about `steps` records. True when there is more to do and removal is
    /// neither paused nor held.
    pub fn compact_slice(&mut self, steps: usize) -> bool {
        let mut left = steps;
        while left > 0 && !self.compaction.paused {
            let Some(mut pass) = self.take_pass() else { return false };
            let done = match &mut pass.stage {
                Stage::Probe { scan } => self.probe_step(scan, pass.target, &mut left),
                Stage::Sweep { hasher, next } => {
                    self.sweep_step((hasher, next), pass.target, &mut left)
                }
                Stage::Repack(repack) => self.repack_step(repack, &mut left),
            };
            self.compaction.pass = if done { self.next_stage(pass) } else { Some(pass) };
        }
        self.has_pending_removal() && !self.compaction.paused && !self.removal_is_blocked()
    }

    /// Lets no compaction above `lowest` begin to remove: reads at that revision go on. One that
    /// has begun is below every read that is still allowed.
    pub fn set_lowest_pin(&mut self, lowest: Option<Revision>) {
        self.compaction.pinned = lowest;
    }

    /// Whether the next compaction waits for reads below it.
    #[must_use]
    pub fn removal_is_blocked(&self) -> bool {
        let next = self.compaction.queued.front();
        self.compaction.pass.is_none()
            && next.zip(self.compaction.pinned).is_some_and(|(next, pinned)| *next > pinned)
    }

    /// Holds back removal while a checkpoint streams; `false` lets it go on. The compacted
    /// revision may move on meanwhile.
    pub fn pause_removal(&mut self, paused: bool) {
        self.compaction.paused = paused;
    }

    /// Whether removal has work left, paused or not.
    #[must_use]
    pub fn has_pending_removal(&self) -> bool {
        self.compaction.pass.is_some() || !self.compaction.queued.is_empty()
    }

    /// How many versions compaction has removed since the store was made or loaded.
    #[must_use]
    pub fn removed_count(&self) -> u64 {
        self.compaction.removed_count
    }

    fn take_pass(&mut self) -> Option<Pass> {
        if let Some(pass) = self.compaction.pass.take() {
            return Some(pass);
        }
        if self.removal_is_blocked() {
            return None;
        }
        let target = self.compaction.queued.pop_front()?;
        assert!(target > self.compaction.swept, "compactions are scheduled in order");
        Some(Pass { target, stage: Stage::Probe { scan: KeyRange::everything().into() } })
    }

    fn next_stage(&mut self, pass: Pass) -> Option<Pass> {
        let Pass { target, stage } = pass;
        let stage = match stage {
            Stage::Probe { .. } => {
                let mut hasher = Hasher::new(self.compaction.swept, target);
                hasher.keeps_any = self.compaction.keeps_any || self.keeps_tombstone(target);
                Stage::Sweep { hasher, next: self.log.cursor(Revision(0), 0) }
            }
            Stage::Sweep { hasher, .. } => {
                self.compaction.hashes.push(hasher.finish());
                self.compaction.swept = target;
                Stage::Repack(RepackCursor::default())
            }
            Stage::Repack(_) => return None,
        };
        Some(Pass { target, stage })
    }

    /// True when it is known whether anything is live at `target`.
    fn probe_step(&mut self, scan: &mut ScanCursor, target: Revision, left: &mut usize) -> bool {
        let Some(any) = self.any_live_step(scan, target, *left) else {
            *left = 0;
            return false;
        };
        *left -= 1;
        self.compaction.keeps_any = any;
        true
    }

    /// Whether a deletion at exactly `target` is kept.
    fn keeps_tombstone(&self, target: Revision) -> bool {
        let at_target = self.events(target).take_while(|event| event.main == target);
        let mut tombstones = at_target.filter(|event| event.kind == Kind::Delete);
        tombstones.any(|event| self.is_last_at(&event, target))
    }

    /// True when every record up to `target` is in the hash, and nothing is left to remove for it.
    fn sweep_step(
        &mut self,
        (hasher, next): (&mut Hasher, &mut Cursor),
        target: Revision,
        left: &mut usize,
    ) -> bool {
        let further = i64::from(planted::is(Planted::CompactionRemovesLive));
        let mut prefetched = 0;
        while *left > 0 {
            if prefetched == 0 {
                prefetched = self.prefetch_sweep(*next).max(1);
            }
            prefetched -= 1;
            let Some(id) = self.log.step(next) else { return true };
            let event = self.event(id);
            if event.main.0 > target.0 + further {
                return true;
            }
            *left = left.saturating_sub(1 + event.value.len() / HASH_RECORD_BYTES);
            hasher.feed(&event, self.is_kept(&event, target));
            let obsolete = event.kind == Kind::Delete && event.main < target;
            let prev = self.log.get(id).prev;
            if prev != NO_RECORD {
                self.remove_record(prev);
                self.compaction.removed_count += 1;
            }
            if obsolete {
                self.compaction.removed_count += 1;
                if self.remove_record(id) {
                    *left = left.saturating_sub(KEY_STEPS);
                }
            }
        }
        false
    }

    /// True when the log has no more memory to give back.
    fn repack_step(&mut self, repack: &mut RepackCursor, left: &mut usize) -> bool {
        while *left > 0 {
            let Some(moved) = self.log.repack_step(&mut self.keys, repack) else { return true };
            *left = left.saturating_sub(1 + moved);
        }
        false
    }
}
