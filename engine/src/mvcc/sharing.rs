//! Chooses the base of a new value, and replaces the bases that have outlived their own versions.
//!
//! A value tries the base of its key's last version, and then those of the keys before and after
//! it. A whole value becomes a base when the first patch uses it. Nothing that a client or another
//! member can see depends on these choices.

use std::sync::Arc;

use bytes::Bytes;

use super::Mvcc;
use super::bases::{BaseId, Stored};
use super::keys::KeyId;
use super::revision_log::{FullRevision, NO_RECORD, RecordId};
use super::tree::Position;
use super::value::Value;
use super::view::Kind;
use crate::Revision;
use crate::limits::{DRIFT_DIVISOR, HASH_RECORD_BYTES};
use crate::patch::{Backoff, Matcher, is_candidate, is_patchable, worthwhile_bytes};

/// A patch of one copy has no more than this.
const COPY_BYTES_MAX: usize = 16;

/// The state of the search for patches.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// New values are whole while the store is smaller than this.
    whole_below_bytes: u64,
    matcher: Matcher,
    backoff: Backoff,
    known: Option<KnownPatch>,
}

/// A value, and a patch that makes it, which spares a put the search. It holds the memory of the
/// value and of the base, so their addresses identify them.
#[derive(Debug)]
pub struct KnownPatch {
    pub(crate) value: Bytes,
    pub(crate) stored: Value,
}

/// The progress of [`Mvcc::rebase_step`].
#[derive(Debug)]
pub struct RebaseCursor {
    next: FullRevision,
    /// No later record can have a retired base.
    last: Revision,
}

impl Mvcc {
    /// Sets whether new values may be stored as patches, as they are at first.
    pub fn set_sharing(&mut self, is_on: bool) {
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
        let (mut tried, mut is_related) = ([std::ptr::null(); 3], false);
        for (place, key) in self.tree.around(position).into_iter().enumerate() {
            let Some(record) = key.and_then(|key| self.last_put(key)) else { continue };
            let base = self.log.get(record).value.bytes;
            if !is_candidate(base.len(), value.len()) || tried.contains(&base.as_ptr()) {
                continue;
            }
            tried[place] = base.as_ptr();
            let patch = match known.as_ref().map(|known| &known.stored) {
                Some(Value { bytes, patch: Some(patch) })
                    if std::ptr::eq(&raw const **bytes, &raw const **base)
                        && patch.len() > COPY_BYTES_MAX =>
                {
                    Some(Some(patch.clone()))
                }
                _ => {
                    patch_of(&mut self.sharing.matcher, base, value, worthwhile_bytes(value.len()))
                }
            };
            if let Some(patch) = patch {
                self.sharing.backoff.record(attempt, true);
                if place == 0
                    && patch.as_ref().is_some_and(|it| self.has_drifted(record, it, value.len()))
                {
                    return None;
                }
                return Some(Stored::Shared { base: self.base_of(record), patch });
            }
            is_related |= !self.sharing.matcher.was_unrelated();
        }
        if tried.iter().any(|base| !base.is_null()) {
            self.sharing.backoff.record(attempt, is_related);
        }
        None
    }

    /// Whether a key has moved away from its base and stays there, so that a base of its own is
    /// cheaper: its last patches have taken 1.5 times a value, and `patch` repeats the last one.
    fn has_drifted(&mut self, last: RecordId, patch: &[u8], value_bytes: usize) -> bool {
        if patch.len() <= value_bytes / DRIFT_DIVISOR {
            return false;
        }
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

    /// The key's newest put, also if it is deleted, unless its base is retired.
    fn last_put(&self, key: KeyId) -> Option<RecordId> {
        let head = self.keys.get(key).head;
        let newest = self.log.get(head);
        let record = if newest.kind == Kind::Put { head } else { newest.prev };
        (record != NO_RECORD && self.retired_base(record).is_none()).then_some(record)
    }

    /// The base of a record, which its value becomes if that is whole.
    fn base_of(&mut self, record: RecordId) -> BaseId {
        match self.log.stored(record).clone() {
            Stored::Shared { base, .. } => base,
            Stored::Whole(bytes) => {
                let base = self.log.bases.insert(bytes);
                self.log.set_stored(record, Stored::Shared { base, patch: None });
                base
            }
        }
    }

    pub(super) fn retired_base(&self, record: RecordId) -> Option<BaseId> {
        let Stored::Shared { base, .. } = self.log.stored(record) else { return None };
        self.log.bases.is_retired(*base).then_some(*base)
    }

    /// Begins to remove every base that is not the value of a stored version, and with it the last
    /// bytes of what was deleted or overwritten, and then compacted.
    pub fn begin_rebase(&mut self) -> RebaseCursor {
        self.sharing.known = None;
        self.log.bases.retire_orphans();
        let last = if self.bases_count() > 0 { self.revision } else { Revision(0) };
        RebaseCursor { next: (Revision(0), 0), last }
    }

    /// Advances by about `steps` records. Returns true if work remains. Writes, removals and
    /// exports may go on between the steps.
    pub fn rebase_step(&mut self, cursor: &mut RebaseCursor, mut steps: usize) -> bool {
        let mut records = self.log.cursor(cursor.next.0, cursor.next.1);
        while steps > 0 {
            let Some(record) = self.log.step(&mut records) else { return false };
            let version = self.log.get(record);
            if version.main > cursor.last {
                return false;
            }
            cursor.next = (version.main, version.sub + 1);
            steps -= 1;
            if let Some(retired) = self.retired_base(record) {
                let value = version.value.to_bytes();
                steps = steps.saturating_sub(4 * value.len().div_ceil(HASH_RECORD_BYTES));
                self.rebase(record, retired, value);
            }
        }
        true
    }

    /// The first patch of a retired base becomes its successor. Two patches of one base can differ
    /// by the size of both, so the others may be larger than usual.
    fn rebase(&mut self, record: RecordId, retired: BaseId, value: Bytes) {
        let (bases, matcher) = (&mut self.log.bases, &mut self.sharing.matcher);
        let bytes_max = 3 * worthwhile_bytes(value.len());
        let patched = bases.successor(retired).and_then(|base| {
            let patch = patch_of(matcher, bases.bytes(base), &value, bytes_max)?;
            Some(Stored::Shared { base, patch })
        });
        let stored = patched.unwrap_or_else(|| {
            let base = bases.insert(value);
            bases.set_successor(retired, base);
            Stored::Shared { base, patch: None }
        });
        self.log.set_stored(record, stored);
    }
}

/// The patch of a [`Stored::Shared`], if one of at most `bytes_max` is found.
#[allow(clippy::option_option, reason = "a value that equals its base has no patch")]
fn patch_of(
    matcher: &mut Matcher,
    base: &[u8],
    value: &[u8],
    bytes_max: usize,
) -> Option<Option<Arc<[u8]>>> {
    let patch = matcher.diff(base, value, bytes_max)?;
    Some((patch.len() > COPY_BYTES_MAX || base != value).then(|| patch.into()))
}
