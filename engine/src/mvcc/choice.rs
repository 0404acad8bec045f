//! Chooses the best of a few bases for a value.
//!
//! A search for a patch is expensive, so the candidates are ranked without reading them: a version
//! of about the value's size, with a small patch, and near in key order, probably has a good base.

use std::sync::Arc;

use smallvec::SmallVec;

use super::revision_log::{RecordId, RevisionLog};
use super::value::ValueRef;
use crate::limits::NEIGHBOUR_BASES_TRIED_MAX;
use crate::patch::{Matcher, is_candidate};

/// The maximum size of a patch that consists of a single copy.
pub(super) const COPY_BYTES_MAX: usize = 16;
/// Each step away in key order is expected to add the value's size divided by this to a patch.
const DISTANCE_DIVISOR: usize = 256;
/// No further base is tried if it is expected to save less than the value's size divided by this.
const SLACK_DIVISOR: usize = 16;

/// The patch of a shared value. A value that equals its base has none.
pub(super) type StoredPatch = Option<Arc<[u8]>>;

/// Versions whose bases may be tried, as (expected size of the patch, record).
pub(super) type Candidates = SmallVec<(usize, RecordId), 32>;

/// The search for the base of one value.
pub(super) struct Choice<'a> {
    log: &'a RevisionLog,
    value: &'a [u8],
    /// The size of the largest patch that would be an improvement.
    bytes_max: usize,
    tried: SmallVec<*const u8, { NEIGHBOUR_BASES_TRIED_MAX + 1 }>,
    /// The record with the best base so far.
    pub(super) best: Option<(RecordId, StoredPatch)>,
    /// Whether the value shares anything with a base; `None` until one is tried.
    pub(super) is_related: Option<bool>,
}

impl<'a> Choice<'a> {
    pub(super) fn new(log: &'a RevisionLog, value: &'a [u8], bytes_max: usize) -> Choice<'a> {
        Choice { log, value, bytes_max, tried: SmallVec::new(), best: None, is_related: None }
    }

    /// Leaves a base out of the search.
    pub(super) fn exclude(&mut self, base: &[u8]) {
        self.tried.push(base.as_ptr());
    }

    /// The size of patch to expect from the base of `other`.
    pub(super) fn estimate(&self, other: ValueRef<'_>, distance: usize) -> usize {
        let size = self.value.len();

        other.patch.map_or(0, |patch| patch.len())
            + size.abs_diff(other.len())
            + distance * size / DISTANCE_DIVISOR
    }

    /// Whether a patch has been found that is not much larger than `bytes`, so that trying for a
    /// patch of that size is not worthwhile.
    pub(super) fn is_near(&self, bytes: usize) -> bool {
        self.best.is_some() && self.bytes_max <= bytes + self.value.len() / SLACK_DIVISOR
    }

    /// Tries the most promising candidates.
    pub(super) fn try_best(&mut self, matcher: &mut Matcher, candidates: &mut Candidates) {
        candidates.sort_unstable();
        let mut tries = 0;
        for &(estimate, record) in candidates.iter() {
            if tries == NEIGHBOUR_BASES_TRIED_MAX || self.is_near(estimate) {
                break;
            }
            tries += usize::from(self.try_base_of(matcher, record));
        }
    }

    /// Searches for a better patch. Returns false if the base was not worth trying.
    pub(super) fn try_base_of(&mut self, matcher: &mut Matcher, record: RecordId) -> bool {
        let base = self.log.value(record).bytes;
        if self.tried.contains(&base.as_ptr())
            || !may_fit(base.len(), self.value.len(), self.bytes_max)
        {
            return false;
        }
        self.exclude(base);
        match patch_of(matcher, base, self.value, self.bytes_max) {
            Some(patch) => self.accept(record, patch),
            None => self.is_related = self.is_related.max(Some(!matcher.was_unrelated())),
        }
        true
    }

    /// Takes a patch against the base of `record` as the best.
    pub(super) fn accept(&mut self, record: RecordId, patch: StoredPatch) {
        self.bytes_max = patch_bytes(&patch).saturating_sub(1);
        (self.best, self.is_related) = (Some((record, patch)), Some(true));
    }
}

/// Whether the sizes of a base and a value leave hope for a patch of at most `bytes_max`.
pub(super) fn may_fit(base_bytes: usize, value_bytes: usize, bytes_max: usize) -> bool {
    is_candidate(base_bytes, value_bytes) && value_bytes <= base_bytes + bytes_max
}

pub(super) fn patch_bytes(patch: &StoredPatch) -> usize {
    patch.as_ref().map_or(0, |patch| patch.len())
}

/// The patch to store, if one of at most `bytes_max` is found.
pub(super) fn patch_of(
    matcher: &mut Matcher,
    base: &[u8],
    value: &[u8],
    bytes_max: usize,
) -> Option<StoredPatch> {
    matcher.diff(base, value, bytes_max).map(|patch| to_store(patch, base, value))
}

pub(super) fn to_store(patch: &[u8], base: &[u8], value: &[u8]) -> StoredPatch {
    (patch.len() > COPY_BYTES_MAX || base != value).then(|| patch.into())
}
