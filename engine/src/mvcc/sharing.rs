//! Decides how a new value is stored.
//!
//! A put first tries the base of its key's last version. Unless that gives a good patch, it tries
//! the best bases of the keys around it. A whole value becomes a base when the first patch uses it.
//! These choices show only in the stored size, but that could leak what other values contain, so
//! they never cross a boundary between readers (`boundaries.rs`).

use bytes::Bytes;

use super::bases::{BaseId, Stored};
use super::boundaries::key_of;
use super::choice::{COPY_BYTES_MAX, Candidates, Choice, StoredPatch, patch_bytes};
use super::keys::KeyId;
use super::revision_log::{NO_RECORD, RecordId};
use super::search_mode::SearchMode;
use super::tree::Position;
use super::value::Value;
use super::{Mvcc, rebase};
use crate::limits::{DRIFT_DIVISOR, NEIGHBOUR_VALUE_BYTES, NEIGHBOURS_PER_SIDE_MAX};
use crate::patch::{Backoff, Matcher, is_candidate, is_patchable, worthwhile_bytes};

/// Two patches are not compared if their sizes differ by more than the size divided by this.
const ALIKE_DIVISOR: usize = 8;

/// The state of the search for patches.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// New values are whole while the store is smaller than this.
    whole_below_bytes: u64,
    pub(super) mode: SearchMode,
    pub(super) matcher: Matcher,
    backoff: Backoff,
    pub(super) known: Option<KnownPatch>,
}

/// A value, and a patch that makes it, which spares a put the search. It holds the memory of the
/// value and of the base, so their addresses identify them.
#[derive(Debug)]
pub struct KnownPatch {
    pub(crate) value: Bytes,
    pub(crate) stored: Value,
}

impl KnownPatch {
    /// The patch, if it is against `base` and worth storing.
    fn against(self, base: &[u8]) -> StoredPatch {
        let fits = std::ptr::eq(&raw const *self.stored.bytes, base)
            && is_candidate(base.len(), self.value.len());
        self.stored.patch.filter(|patch| fits && patch.len() > COPY_BYTES_MAX)
    }
}

impl Mvcc {
    /// Sets whether new values may be stored as patches, as they are at first. This also ends the
    /// exceptions that a replay makes to fit the memory.
    pub fn set_sharing(&mut self, is_on: bool) {
        self.boundaries.are_secrets_shared = false;
        self.share_from(if is_on { 0 } else { u64::MAX });
    }

    /// Stores new values whole until the store has `stored_bytes`, and as patches beyond that.
    pub fn share_from(&mut self, stored_bytes: u64) {
        self.sharing.whole_below_bytes = stored_bytes;
    }

    /// The size that [`Mvcc::share_from`] has set.
    #[must_use]
    pub fn whole_below_bytes(&self) -> u64 {
        self.sharing.whole_below_bytes
    }

    /// Offers a patch to the next put.
    pub(crate) fn offer(&mut self, known: KnownPatch) {
        self.sharing.known = Some(known);
    }

    /// The number of bases.
    #[must_use]
    pub fn bases_count(&self) -> u64 {
        self.log.bases.totals().bases
    }

    /// Stores `value` against a base near `position`, if one is similar enough.
    #[inline]
    pub(super) fn share(
        &mut self,
        position: &Position,
        key: &[u8],
        value: &[u8],
    ) -> Option<Stored> {
        if !is_patchable(value.len()) || self.stored_bytes() < self.sharing.whole_below_bytes {
            return None;
        }
        self.search(position, key, value)
    }

    fn search(&mut self, position: &Position, key: &[u8], value: &[u8]) -> Option<Stored> {
        let known =
            self.sharing.known.take().filter(|it| std::ptr::eq(&raw const *it.value, value));
        let attempt = self.sharing.backoff.attempt(key, value.len())?;
        let mode = self.sharing.mode;
        let mut choice = Choice::new(&self.log, value, mode.new_patch_bytes_max(value.len()));
        let own = self.tree.key_at(position).and_then(|id| self.last_put(id, key));
        let mut last_patch_bytes = 0;
        if let Some(own) = own {
            let last = self.log.value(own);
            last_patch_bytes = last.patch.map_or(0, |patch| patch.len());
            if let Some(patch) = known.and_then(|known| known.against(last.bytes)) {
                choice.exclude(last.bytes);
                choice.accept(own, Some(patch));
            } else {
                choice.try_base_of(&mut self.sharing.matcher, own);
            }
        }
        let mut candidates = Candidates::new();
        if !choice.is_near(last_patch_bytes) {
            let count = (value.len() / NEIGHBOUR_VALUE_BYTES).clamp(1, NEIGHBOURS_PER_SIDE_MAX);
            if mode == SearchMode::Import {
                self.prefetch_around(position, count);
            }
            for (distance, id) in self.tree.around(position, count) {
                if let Some(record) = self.last_put(id, key) {
                    candidates.push((choice.estimate(self.log.value(record), distance), record));
                }
            }
            choice.try_best(&mut self.sharing.matcher, &mut candidates);
        }
        let (best, is_related) = (choice.best, choice.is_related?);
        self.sharing.backoff.record(attempt, is_related);
        let best = best.filter(|(record, patch)| {
            let large = patch.as_ref().filter(|patch| patch.len() > value.len() / DRIFT_DIVISOR);
            !large.is_some_and(|patch| {
                (Some(*record) == own && self.has_drifted(*record, patch, value.len()))
                    || self.have_drifted(&candidates, *record, patch, value.len())
            })
        });
        if is_related {
            self.log
                .bases
                .count_change(best.as_ref().map_or(value.len(), |(_, patch)| patch_bytes(patch)));
        }
        best.map(|(record, patch)| Stored::Shared { base: self.base_of(record), patch })
    }

    /// Whether a key has moved away from its base and stays there, so that a base of its own is
    /// cheaper: its last patches have taken 1.5 times a value, and `patch` repeats the last one.
    fn has_drifted(&mut self, last: RecordId, patch: &[u8], value_bytes: usize) -> bool {
        let (log, base) = (&self.log, self.log.stored(last).base());
        let previous =
            |record: &RecordId| Some(log.get(*record).prev).filter(|it| *it != NO_RECORD);
        let history = std::iter::successors(Some(last), previous)
            .take(DRIFT_DIVISOR * 3 / 2)
            .map(|it| log.stored(it));
        let patches = history.take_while(|it| base.is_some() && it.base() == base);
        patches.map(|it| it.own_bytes().len()).sum::<usize>() >= value_bytes * 3 / 2
            && self
                .sharing
                .matcher
                .diff(log.stored(last).own_bytes(), patch, worthwhile_bytes(patch.len()))
                .is_some()
    }

    /// Like `has_drifted`, for the keys around a new value: several have a patch like `patch`
    /// against the base of `chosen`, and together these take half the size of a value.
    fn have_drifted(
        &mut self,
        near: &Candidates,
        chosen: RecordId,
        patch: &[u8],
        value_bytes: usize,
    ) -> bool {
        let Some(base) = self.log.stored(chosen).base() else { return false };
        let stored = near.iter().map(|(_, record)| self.log.stored(*record));
        let alike = stored
            .filter(|it| it.base() == Some(base))
            .map(Stored::own_bytes)
            .filter(|other| other.len().abs_diff(patch.len()) <= patch.len() / ALIKE_DIVISOR);
        let count = (value_bytes / 2).div_ceil(patch.len());
        let matcher = &mut self.sharing.matcher;
        alike.clone().count() >= count
            && alike.take(count).all(|other| matcher.diff(other, patch, patch.len() / 2).is_some())
    }

    /// The newest put of the key `id`, also if it is deleted, if `writer` may use its base.
    fn last_put(&self, id: KeyId, writer: &[u8]) -> Option<RecordId> {
        let record = self.log.last_put(self.keys.get(id).head)?;
        rebase::may_share(self, writer, record).then_some(record)
    }

    /// The base of a record. If the record's value is whole, that value first becomes a base.
    pub(super) fn base_of(&mut self, record: RecordId) -> BaseId {
        match self.log.stored(record).clone() {
            Stored::Shared { base, .. } => base,
            Stored::Whole(bytes) => {
                let base = self.log.bases.insert(bytes, key_of(self, record).clone());
                self.log.set_stored(record, Stored::Shared { base, patch: None });
                base
            }
        }
    }
}
