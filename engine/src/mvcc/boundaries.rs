//! The places in key order across which no value is patched.
//!
//! The size of a patch, which shows in the store's size, tells its writer how much the value has in
//! common with the base. That would leak the content of values that the writer may not read. So a
//! key may use only a base that comes from a key with the same readers.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

use super::Mvcc;
use super::revision_log::RecordId;

/// Each boundary is the first key of a range whose values may share bases.
#[derive(Debug, Default)]
pub(crate) struct Boundaries(pub(crate) BTreeSet<Bytes>);

impl Boundaries {
    /// Whether a boundary lies between two keys.
    pub(super) fn separate(&self, one: &[u8], other: &[u8]) -> bool {
        let between = || (Excluded(one.min(other)), Included(one.max(other)));
        !self.0.is_empty() && self.0.range::<[u8], _>(between()).next().is_some()
    }
}

pub(super) fn key_of(mvcc: &Mvcc, record: RecordId) -> &Bytes {
    &mvcc.keys.get(mvcc.log.get(record).key).bytes
}

/// The key from which the base of `record` comes, or its own if it is whole.
pub(super) fn origin_of(mvcc: &Mvcc, record: RecordId) -> &Bytes {
    let base = mvcc.log.stored(record).base();
    base.map_or_else(|| key_of(mvcc, record), |base| mvcc.log.bases.origin(base))
}

/// Whether a boundary separates `key` from `record`, or from the origin of its base.
#[inline]
pub(super) fn is_across(mvcc: &Mvcc, key: &[u8], record: RecordId) -> bool {
    let is_separate = |other: &[u8]| mvcc.boundaries.separate(key, other);
    !mvcc.boundaries.0.is_empty()
        && (is_separate(key_of(mvcc, record)) || is_separate(origin_of(mvcc, record)))
}

/// Whether `record` and the key that its base comes from are now on different sides of a boundary.
pub(super) fn crosses(mvcc: &Mvcc, record: RecordId) -> bool {
    is_across(mvcc, key_of(mvcc, record), record)
}
