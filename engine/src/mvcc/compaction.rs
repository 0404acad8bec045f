//! Compaction of the store's history.
//!
//! [`Mvcc::compact`] takes effect for readers at once. *Removal*, which frees the compacted
//! versions, follows in bounded slices ([`Mvcc::compact_slice`]). Each compaction gets one removal
//! pass over the revision log, and the passes run in order:
//!
//! ```text
//! Idle ─schedule─► Probe ─► Sweep ─► Combine ─► Repack ─► Idle, or the next compaction's Probe
//! ```
//!
//! - `Probe` finds out whether the compaction keeps any record, because its hash depends on that.
//! - `Sweep` hashes and removes in a single scan, because the records are not in the CPU cache. It
//!   feeds each record since the last compaction into the compaction's `HashKV` hash, and then
//!   removes the record's predecessor, which is already hashed. It also removes tombstones below
//!   the compacted revision; as in etcd, a tombstone at exactly that revision stays.
//! - `Combine` completes the hash with the checksums of the older records (`survivors.rs`).
//! - `Repack` frees the memory of the holes that the sweep left in the revision log.
//!
//! A loaded store has no such checksums, so its first sweep begins at the oldest record. If removal
//! falls behind, it *hurries*: one pass serves all queued compactions and computes no hash.
//! While an export holds up the passes, a hurried removal *trims*: it frees the compacted puts
//! that were written after the export began, and leaves all else to the next pass.

use ringbolt_io::planted::{self, Planted};
use std::collections::VecDeque;

use crate::limits::{COMPACTIONS_WAITING_MAX, HASH_RECORD_BYTES, REMOVAL_BACKLOG_BYTES_MAX};
use crate::{Reason, Revision};

use super::Mvcc;
use super::hash::{CompactionHashes, Hasher, checksum_steps};
use super::range::KeyRange;
use super::revision_log::{Cursor, NO_RECORD, RecordId, RepackCursor, Version};
use super::scan::ScanCursor;
use super::store::RECORD_BYTES;
use super::survivors::{Combined, Survivors};
use super::view::Kind;

/// The extra cost, in steps, of removing a key with its last record: that needs a tree search.
const KEY_STEPS: usize = 3;

/// The revisions that reads and exports in progress have pinned, and whose versions removal must
/// therefore keep.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pinned {
    /// The lowest pinned revision. No pass starts for a compaction above it.
    pub(crate) lowest: Option<Revision>,
    /// The lowest revision that a read has pinned, not counting exports. Trimming stops there.
    pub(crate) lowest_read: Option<Revision>,
    /// The newest revision in an export. Trimming spares the records up to it.
    pub(crate) exported: Option<Revision>,
}

#[cfg(test)]
impl Pinned {
    pub(crate) fn read(lowest: Option<Revision>) -> Pinned {
        Pinned { lowest, lowest_read: lowest, exported: None }
    }
}

/// The progress of removal: the current pass and the queued compactions.
#[derive(Debug)]
pub(super) struct Compaction {
    /// The revision of the last compaction whose sweep is complete.
    swept: Revision,
    pass: Option<Pass>,
    /// The result of the current pass's `Probe` stage: whether any key is live at its target.
    keeps_any: bool,
    queued: VecDeque<Revision>,
    is_hurried: bool,
    /// While removal is paused for a checkpoint, the store's revision when the pause began.
    paused_at: Option<Revision>,
    /// The exported revision for which `trim_next` is valid. Trimming spares all records up to it.
    trim_after: Revision,
    /// The main and sub revision of the next record to trim.
    trim_next: (Revision, u32),
    /// An estimate of the stored bytes that the current and the queued passes have yet to free.
    removable_bytes: u64,
    /// Like `removable_bytes`, with every value counted in full.
    removable_logical_bytes: u64,
    /// The holes that trimming has left in the revision log since the last sweep.
    trimmed_count: u64,
    pinned: Pinned,
    /// The number of versions removed since the store was created or loaded.
    removed_count: u64,
    pub(super) hashes: CompactionHashes,
    survivors: Survivors,
}

#[derive(Debug)]
struct Pass {
    target: Revision,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Probe { scan: ScanCursor },
    Sweep { hash: Option<Box<PassHash>>, next: Cursor },
    Combine { hash: Box<PassHash>, older: Combined },
    Repack(RepackCursor),
}

/// The hash of the records swept so far, and the checksums of the puts among them that the
/// compaction keeps.
#[derive(Debug)]
struct PassHash {
    hasher: Hasher,
    survivors: Survivors,
}

impl Default for Compaction {
    fn default() -> Compaction {
        Compaction {
            swept: Revision::NEVER,
            pass: None,
            keeps_any: false,
            queued: VecDeque::new(),
            is_hurried: false,
            paused_at: None,
            trim_after: Revision(0),
            trim_next: (Revision(0), 0),
            removable_bytes: 0,
            removable_logical_bytes: 0,
            trimmed_count: 0,
            pinned: Pinned::default(),
            removed_count: 0,
            hashes: CompactionHashes::default(),
            survivors: Survivors::default(),
        }
    }
}

impl Compaction {
    fn schedule(&mut self, target: Revision) {
        // If the queue is full, replace its last entry. The new pass removes the same versions, and
        // only the cached hash of the replaced compaction is lost.
        if self.queued.len() == COMPACTIONS_WAITING_MAX {
            self.queued.pop_back();
        }
        self.queued.push_back(target);
    }

    /// Initializes a loaded store. A checkpoint omits compacted versions, so no pass is needed.
    pub(super) fn loaded(&mut self, compacted: Revision) {
        self.swept = compacted;
    }
}

impl Mvcc {
    /// Compacts at revision `at`: reads below it fail from now on. The old versions are freed
    /// later, by [`Mvcc::compact_slice`].
    ///
    /// Errors, as in etcd: `Compacted` if `at` is at or below the compacted revision,
    /// `FutureRevision` if it is above the current revision.
    pub fn compact(&mut self, at: Revision) -> Result<(), Reason> {
        if at <= self.compacted {
            return Err(Reason::Compacted);
        }
        if at > self.revision {
            return Err(Reason::FutureRevision);
        }
        self.advance_compacted(at);
        Ok(())
    }

    /// Raises the compacted revision and schedules the removal.
    pub(super) fn advance_compacted(&mut self, at: Revision) {
        // A running pass may just be spread out on purpose, so removal counts as behind only if it
        // is paused or another compaction is already waiting.
        let is_behind = self.compaction.paused_at.is_some() || !self.compaction.queued.is_empty();
        if is_behind && self.compaction.removable_bytes >= REMOVAL_BACKLOG_BYTES_MAX {
            self.hurry_removal();
        }
        self.compacted = at;
        for tally in &mut self.tallies {
            tally.history.compact(at);
        }
        let logical = self.history.bytes();
        let counted = self.history.compact(at);
        self.compaction.removable_logical_bytes += logical - self.history.bytes();
        let saved = counted.min(self.rebase.history_saved_bytes);
        self.rebase.history_saved_bytes -= saved;
        self.compaction.removable_bytes += counted - saved;
        self.compaction.schedule(at);
    }

    /// Makes the pending removal as short as possible. Its compactions get no cached hash.
    pub fn hurry_removal(&mut self) {
        if self.compaction.is_hurried || !self.has_pending_removal() {
            return;
        }
        self.compaction.is_hurried = true;
        let sweep = self.sweep_without_hash();
        match &mut self.compaction.pass {
            None | Some(Pass { stage: Stage::Repack(_), .. }) => {}
            Some(pass) => pass.stage = sweep,
        }
    }

    /// True from [`Mvcc::hurry_removal`] until nothing is left to remove.
    #[must_use]
    pub fn is_removal_hurried(&self) -> bool {
        self.compaction.is_hurried
    }

    /// An estimate of the stored bytes that are compacted but not yet removed.
    #[must_use]
    pub fn removable_bytes(&self) -> u64 {
        self.compaction.removable_bytes
    }

    /// An estimate of the part of the removal that is done, as a numerator and a denominator.
    /// `None` unless exactly one pass is left, and has begun.
    #[must_use]
    pub fn removal_progress(&self) -> Option<(u64, u64)> {
        let pass = self.compaction.pass.as_ref().filter(|_| self.compaction.queued.is_empty())?;
        let survivors = &self.compaction.survivors;
        let (percent, (done, all)) = match &pass.stage {
            Stage::Probe { .. } => (0..0, (0, 0)),
            Stage::Sweep { next, .. } => {
                let first = self.log.cursor(survivors.covered(), 0);
                let end = self.log.cursor(pass.target.next(), 0);
                (0..80, (next.chunks_since(first), end.chunks_since(first)))
            }
            Stage::Combine { older, .. } => (80..90, survivors.progress(older)),
            Stage::Repack(repack) => (90..100, self.log.repack_progress(*repack)),
        };
        let all = all.max(1);
        Some(((percent.start * all + percent.len() * done) as u64, 100 * all as u64))
    }

    /// Advances removal by about `steps` records. Returns true if work remains that neither a pause
    /// nor a pin holds back.
    pub fn compact_slice(&mut self, steps: usize) -> bool {
        if self.compaction.paused_at.is_some() || self.removal_is_blocked() {
            return self.compaction.is_hurried && self.trim(steps);
        }
        let mut left = steps;
        while left > 0 {
            let Some(mut pass) = self.take_pass() else { return false };
            let done = match &mut pass.stage {
                Stage::Probe { scan } => self.probe_step(scan, pass.target, &mut left),
                Stage::Sweep { hash, next } => {
                    self.sweep_step(hash.as_deref_mut(), next, pass.target, &mut left)
                }
                Stage::Combine { older, .. } => combine_step(self, older, &mut left),
                Stage::Repack(repack) => self.repack_step(repack, &mut left),
            };
            self.compaction.pass = if done { self.next_stage(pass) } else { Some(pass) };
        }
        self.has_pending_removal() && !self.removal_is_blocked()
    }

    /// Advances trimming by about `steps` records. Trimming frees the compacted puts that are newer
    /// than the export which holds up the passes. Returns true if work remains.
    ///
    /// Tombstones stay: an older put of the key may have to stay for the export, and without its
    /// tombstone the key would look live again.
    fn trim(&mut self, mut steps: usize) -> bool {
        let Compaction { paused_at, pinned, trim_after, trim_next, .. } = &mut self.compaction;
        let Some(exported) = pinned.exported.max(*paused_at) else { return false };
        if *trim_after != exported {
            (*trim_after, *trim_next) = (exported, (exported.next(), 0));
        }
        let target = pinned.lowest_read.map_or(self.compacted, |at| at.min(self.compacted));
        let mut cursor = self.log.cursor(trim_next.0, trim_next.1);
        while steps > 0 {
            let Some(id) = self.log.step(&mut cursor) else { return false };
            let Version { main, sub, prev, .. } = self.log.get(id);
            if main > target {
                return false;
            }
            self.compaction.trim_next = (main, sub + 1);
            let bytes = self.log.value_bytes(prev).filter(|_| self.log.main(prev) > exported);
            if bytes.is_some() {
                self.compaction.trimmed_count += 1;
                self.remove_compacted(prev);
            }
            steps = steps.saturating_sub(1 + bytes.map_or(0, |(_, own)| own) / HASH_RECORD_BYTES);
        }
        true
    }

    /// Removes and counts a compacted record. Returns true if its key was removed too.
    fn remove_compacted(&mut self, id: RecordId) -> bool {
        if self.log.main(id) <= self.compaction.survivors.covered()
            && let Version { kind: Kind::Put, main, sub, .. } = self.log.get(id)
        {
            self.compaction.survivors.remove((main, sub));
        }
        let (size, logical) = (self.stored_bytes(), self.size_bytes());
        let was_last = self.remove_record(id);
        let freed = size.saturating_sub(self.stored_bytes());
        self.rebase.freed_bytes += freed;
        let logical = logical.saturating_sub(self.size_bytes());
        let Compaction { removed_count, removable_bytes, removable_logical_bytes, .. } =
            &mut self.compaction;
        *removable_logical_bytes = removable_logical_bytes.saturating_sub(logical);
        *removed_count += 1;
        *removable_bytes = removable_bytes.saturating_sub(freed);
        was_last
    }

    /// Holds removal back, so that reads can finish. A pass that is already running is at or below
    /// every revision that is still readable.
    pub(crate) fn set_pinned(&mut self, pinned: Pinned) {
        self.compaction.pinned = pinned;
    }

    /// True if the next removal pass cannot start because a read has pinned an older revision.
    #[must_use]
    pub fn removal_is_blocked(&self) -> bool {
        let next = self.compaction.queued.front();
        self.compaction.pass.is_none()
            && next.zip(self.compaction.pinned.lowest).is_some_and(|(next, pinned)| *next > pinned)
    }

    /// Pauses removal as a checkpoint begins, or resumes it. The compacted revision can still
    /// advance.
    pub fn pause_removal(&mut self, paused: bool) {
        self.compaction.paused_at = paused.then_some(self.revision);
    }

    /// True if removal has work left, even if it is paused or blocked.
    #[must_use]
    pub fn has_pending_removal(&self) -> bool {
        self.compaction.pass.is_some() || !self.compaction.queued.is_empty()
    }

    /// The number of versions that compaction has removed since the store was created or loaded.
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
        let Compaction { queued, pinned, is_hurried, .. } = &mut self.compaction;
        let mut target = queued.pop_front()?;
        let joins = |next: &mut Revision| *is_hurried && pinned.lowest.is_none_or(|at| *next <= at);
        while let Some(next) = queued.pop_front_if(joins) {
            target = next;
        }
        assert!(target > self.compaction.swept, "compactions are scheduled in order");
        let stage = match self.compaction.is_hurried {
            true => self.sweep_without_hash(),
            false => Stage::Probe { scan: KeyRange::everything().into() },
        };
        Some(Pass { target, stage })
    }

    /// A sweep that computes no hash. It starts at the last swept revision, because no older record
    /// has a predecessor or is a tombstone, so there is nothing to remove below it.
    fn sweep_without_hash(&self) -> Stage {
        Stage::Sweep { hash: None, next: self.log.cursor(self.compaction.swept, 0) }
    }

    fn sweep_with_hash(&mut self, target: Revision) -> Stage {
        let mut hasher = Hasher::new(self.compaction.swept, target, self.bump());
        hasher.trusts_patches = true;
        hasher.keeps_any = self.compaction.keeps_any || self.keeps_tombstone(target);
        // In these cases the hash covers older records that the stored checksums of the survivors
        // lack. Drop those checksums, so that the sweep hashes from the oldest record on.
        let covered = self.compaction.survivors.covered();
        if !hasher.keeps_any || self.bump().is_some_and(|bump| bump < covered) {
            self.compaction.survivors = Survivors::default();
        }
        let hash = Some(Box::new(PassHash { hasher, survivors: Survivors::default() }));
        Stage::Sweep { hash, next: self.log.cursor(self.compaction.survivors.covered(), 0) }
    }

    fn next_stage(&mut self, pass: Pass) -> Option<Pass> {
        let Pass { target, stage } = pass;
        let stage = match stage {
            Stage::Probe { .. } => self.sweep_with_hash(target),
            Stage::Sweep { hash, .. } => {
                if self.compaction.queued.is_empty() {
                    self.compaction.removable_bytes = 0;
                    self.compaction.removable_logical_bytes = 0;
                }
                self.compaction.trimmed_count = 0;
                self.compaction.swept = target;
                match hash {
                    Some(hash) => Stage::Combine { hash, older: Combined::default() },
                    None => Stage::Repack(RepackCursor::default()),
                }
            }
            Stage::Combine { hash, older } => {
                self.compaction.hashes.push(hash.hasher.finish(older.digest));
                self.compaction.survivors.extend(hash.survivors, target);
                Stage::Repack(RepackCursor::default())
            }
            Stage::Repack(_) => {
                self.compaction.is_hurried &= !self.compaction.queued.is_empty();
                return None;
            }
        };
        Some(Pass { target, stage })
    }

    /// Advances the `Probe` stage. Returns true once it is known whether a key is live at `target`.
    fn probe_step(&mut self, scan: &mut ScanCursor, target: Revision, left: &mut usize) -> bool {
        let Some(any) = self.any_live_step(scan, target, *left) else {
            *left = 0;
            return false;
        };
        *left -= 1;
        self.compaction.keeps_any = any;
        true
    }

    /// True if the compaction keeps a tombstone, which it does only for one at exactly `target`.
    fn keeps_tombstone(&self, target: Revision) -> bool {
        let at_target = self.events(target).take_while(|event| event.main == target);
        let mut tombstones = at_target.filter(|event| event.kind == Kind::Delete);
        tombstones.any(|event| self.is_last_at(&event, target))
    }

    /// Advances the `Sweep` stage. Returns true once all records up to `target` are hashed and the
    /// obsolete ones are removed.
    fn sweep_step(
        &mut self,
        mut hash: Option<&mut PassHash>,
        next: &mut Cursor,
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
            let (steps, Version { sub, prev, .. }) = (checksum_steps(&event), self.log.get(id));
            *left = left.saturating_sub(steps);
            if let Some(PassHash { hasher, survivors }) = &mut hash
                && event.main > self.compaction.survivors.covered()
            {
                let kept = self.is_kept(&event, target);
                if kept && event.kind == Kind::Put {
                    survivors.push((event.main, sub), hasher.feed_survivor(&event), steps);
                } else {
                    hasher.feed(&event, kept);
                }
            }
            let obsolete = event.kind == Kind::Delete && event.main < target;
            if prev != NO_RECORD {
                self.remove_compacted(prev);
            }
            if obsolete && self.remove_compacted(id) {
                *left = left.saturating_sub(KEY_STEPS);
            }
        }
        false
    }

    /// Advances the `Repack` stage. Returns true once it has reached the end of the revision log.
    fn repack_step(&mut self, repack: &mut RepackCursor, left: &mut usize) -> bool {
        while *left > 0 {
            let Some(moved) = self.log.repack_step(&mut self.keys, repack) else { return true };
            *left = left.saturating_sub(1 + moved);
        }
        false
    }
}

/// An estimate of how much of the quota, and how much memory, the pending removal will free.
pub(crate) fn held_bytes(mvcc: &Mvcc) -> (u64, u64) {
    let Compaction { removable_logical_bytes, removable_bytes, trimmed_count, .. } =
        mvcc.compaction;
    let quota_percent = 100 * mvcc.db_size_bytes() / mvcc.size_bytes().max(1);
    (removable_logical_bytes * quota_percent / 100, removable_bytes + trimmed_count * RECORD_BYTES)
}

/// Advances the `Combine` stage. Returns true once `older` has the checksum of all puts that
/// earlier compactions have kept and that still exist.
fn combine_step(mvcc: &mut Mvcc, older: &mut Combined, left: &mut usize) -> bool {
    let mut survivors = std::mem::take(&mut mvcc.compaction.survivors);
    let is_done = survivors.combine_step(mvcc, older, left);
    mvcc.compaction.survivors = survivors;
    is_done
}
