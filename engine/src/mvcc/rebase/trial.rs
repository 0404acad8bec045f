//! Tries one base on the versions around a seed, and moves them only if that saves memory.
//!
//! The patches are made in steps and kept aside. The last step counts exactly what they would save,
//! with the bases that would come and go, and then stores all or none (VR2).

use bytes::Bytes;

use super::move_value;
use crate::limits::REBASE_WALK_RECORDS;
use crate::mvcc::Mvcc;
use crate::mvcc::bases::{BASE_BYTES, BaseId, Stored};
use crate::mvcc::boundaries::{crosses, key_of};
use crate::mvcc::choice::{StoredPatch, may_fit, patch_bytes, to_store};
use crate::mvcc::revision_log::{Bookmark, FullRevision, RecordId, RevisionLog, Version};
use crate::mvcc::search_mode::{SearchMode, rebased_patch_bytes_max};
use crate::patch::Matcher;

/// A trial ends on one side after this many searches in a row that gain nothing.
const MISSES_MAX: usize = 4;
/// A base counts as changed if a trial brings it more than 1/n of its values.
const MOVED_DIVISOR: usize = 1024;

/// A base, and the patches against it so far.
#[derive(Debug)]
pub(super) struct Trial {
    base: Bytes,
    /// The key from which `base` comes.
    origin: Bytes,
    is_blend: bool,
    /// A matcher of its own, so that `base` is indexed only once.
    matcher: Matcher,
    /// The version that has `base` as its base or as its value.
    source: FullRevision,
    /// Indexes into the window. The trial goes from the seed downwards, and then upwards.
    seed: usize,
    next: usize,
    misses: usize,
    patches: Vec<(Bookmark, StoredPatch)>,
    patches_bytes: usize,
}

struct Move {
    record: RecordId,
    old_base: Option<BaseId>,
    old_bytes: usize,
    patch: StoredPatch,
}

impl Trial {
    pub(super) fn new(source: &Version<'_>, base: Bytes, origin: &Bytes, seed: usize) -> Trial {
        let source = (source.main, source.sub);
        Trial {
            base,
            origin: origin.clone(),
            is_blend: false,
            matcher: Matcher::default(),
            source,
            seed,
            next: seed,
            misses: 0,
            patches: Vec::new(),
            patches_bytes: 0,
        }
    }

    /// Marks the base as a blend, which must save much in an import too. A blend that saves little
    /// probably had too few votes, and would keep a better one from saving enough later.
    pub(super) fn of_blend(self) -> Trial {
        Trial { is_blend: true, ..self }
    }

    /// Searches for at most one patch. Returns false if the trial is ready to finish.
    pub(super) fn step(&mut self, mvcc: &Mvcc, window: impl Fn(usize) -> Option<Bookmark>) -> bool {
        let bytes_max = mvcc.sharing.mode.trial_bytes_max(self.base.len());
        for _ in 0..REBASE_WALK_RECORDS {
            let is_open = self.misses < MISSES_MAX && self.patches_bytes < bytes_max;
            let Some(version) = window(self.next).filter(|_| is_open) else { return false };
            let has_gained = self.try_version(mvcc, version);
            if let Some(has_gained) = has_gained {
                self.misses = if has_gained { 0 } else { self.misses + 1 };
            }
            if self.next > self.seed {
                self.next += 1;
            } else if self.next > 0 && self.misses < MISSES_MAX {
                self.next -= 1;
            } else {
                (self.next, self.misses) = (self.seed + 1, 0);
            }
            if has_gained.is_some() {
                break;
            }
        }
        true
    }

    /// Moves the values if that saves enough, and returns the bytes that it has saved.
    pub(super) fn finish(self, mvcc: &mut Mvcc) -> u64 {
        mvcc.rebase.tried_bytes += self.matcher.searched_bytes();
        let log = &mvcc.log;
        let Some(source) = log.record_at(self.source) else { return 0 };
        let is_stored = std::ptr::eq(&raw const **log.value(source).bytes, &raw const *self.base)
            && !crosses(mvcc, source);
        let base_bytes = match log.stored(source) {
            Stored::Shared { .. } if is_stored => 0,
            Stored::Whole(_) if is_stored => BASE_BYTES,
            _ => BASE_BYTES + self.base.len() as u64,
        };
        let mode = if self.is_blend { SearchMode::Serving } else { mvcc.sharing.mode };
        let (moves, freed_bytes) = select(log, mvcc.sharing.mode, self.patches);
        let patches_bytes: usize = moves.iter().map(|it| patch_bytes(&it.patch)).sum();
        // A boundary may have come since the patches were made.
        let is_across = |it: &Move| mvcc.boundaries.separate(&self.origin, key_of(mvcc, it.record));
        if base_bytes + patches_bytes as u64 >= mode.improved_bytes(freed_bytes) as u64
            || moves.iter().any(is_across)
        {
            return 0;
        }
        let saved_bytes = (freed_bytes - patches_bytes) as u64 - base_bytes;
        let base = if is_stored {
            mvcc.base_of(source)
        } else {
            mvcc.log.bases.insert(self.base, self.origin)
        };
        let (stored_bytes, moved_count) = (mvcc.stored_bytes(), moves.len());
        for Move { record, patch, .. } in moves {
            move_value(mvcc, record, Stored::Shared { base, patch });
        }
        // One improvement often allows another, so the next pass looks at the base's values again,
        // unless hardly any of them are new to it.
        if moved_count > mvcc.log.bases.uses(base) / MOVED_DIVISOR {
            mvcc.log.bases.mark_changed(base, stored_bytes.saturating_sub(mvcc.stored_bytes()));
        }
        saved_bytes
    }

    /// Returns whether the version would take less memory; `None` if it is not worth a search.
    fn try_version(&mut self, mvcc: &Mvcc, version: Bookmark) -> Option<bool> {
        let record = mvcc.log.resolve(version)?;
        let value = mvcc.log.value(record);
        let bytes_max = rebased_patch_bytes_max(value.len());
        if value.bytes.as_ptr() == self.base.as_ptr()
            || !may_fit(self.base.len(), value.len(), bytes_max)
            || mvcc.boundaries.separate(&self.origin, key_of(mvcc, record))
        {
            return None;
        }
        let value = value.contiguous();
        let Some(patch) = self.matcher.diff_again(&self.base, &value, bytes_max) else {
            return Some(false);
        };
        let patch = to_store(patch, &self.base, &value);
        let bytes = patch_bytes(&patch);
        self.patches.push((version, patch));
        self.patches_bytes += bytes;
        let old_bytes = mvcc.log.bases.cost_bytes(mvcc.log.stored(record));
        Some(bytes < mvcc.sharing.mode.improved_bytes(old_bytes))
    }
}

/// Selects the moves that save memory, and returns them with the size of what they free. A patch
/// may grow if its old base is freed in return.
fn select(
    log: &RevisionLog,
    mode: SearchMode,
    patches: Vec<(Bookmark, StoredPatch)>,
) -> (Vec<Move>, usize) {
    let mut all = Vec::from_iter(patches.into_iter().filter_map(|(version, patch)| {
        let record = log.resolve(version)?;
        let old = log.stored(record);
        Some(Move { record, old_base: old.base(), old_bytes: old.own_bytes().len(), patch })
    }));
    all.sort_by_key(|it| it.old_base);
    let gains = |it: &Move| patch_bytes(&it.patch) < mode.improved_bytes(it.old_bytes);
    let (mut emptied, mut freed_bytes) = (Vec::new(), 0);
    for group in all.chunk_by(|one, other| one.old_base == other.old_base) {
        let is_complete = |base: &BaseId| log.bases.uses(*base) == group.len();
        let Some(base) = group[0].old_base.filter(is_complete) else { continue };
        let others = || group.iter().filter(|it| !gains(it));
        let base_bytes = log.bases.bytes(base).len();
        let old_bytes = base_bytes + others().map(|it| it.old_bytes).sum::<usize>();
        if others().map(|it| patch_bytes(&it.patch)).sum::<usize>() < mode.improved_bytes(old_bytes)
        {
            emptied.push(Some(base));
            freed_bytes += base_bytes;
        }
    }
    all.retain(|it| gains(it) || emptied.binary_search(&it.old_base).is_ok());
    freed_bytes += all.iter().map(|it| it.old_bytes).sum::<usize>();
    (all, freed_bytes)
}
