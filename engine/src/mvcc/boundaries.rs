//! The places in key order across which no value is patched.
//!
//! The size of a patch, which shows in the store's size, tells its writer how much the value has in
//! common with the base. That would leak the content of values that the writer may not read. So a
//! key may use only a base that comes from a key with the same readers.
//!
//! The tenants of a Kubernetes cluster all come as one user, so permissions cannot tell them apart.
//! Each Secret therefore has boundaries of its own, and shares only with its own versions.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;

use super::Mvcc;
use super::revision_log::RecordId;

/// Divides the keys into ranges whose values may share bases.
#[derive(Debug, Default)]
pub(crate) struct Boundaries {
    /// The first key of each range that the permissions of the roles make.
    pub(crate) permissions: BTreeSet<Bytes>,
    /// Suspends the boundaries of Secrets, for a replay or an import that might run out of memory.
    pub(super) are_secrets_shared: bool,
}

impl Boundaries {
    /// Whether a boundary lies between two keys.
    pub(super) fn separate(&self, one: &[u8], other: &[u8]) -> bool {
        let between = || (Excluded(one.min(other)), Included(one.max(other)));
        let by_permission = || self.permissions.range::<[u8], _>(between()).next().is_some();
        let by_secret = || !self.are_secrets_shared && (is_secret(one) || is_secret(other));
        one != other && (by_secret() || (!self.permissions.is_empty() && by_permission()))
    }
}

/// Whether `key` may be that of a Kubernetes Secret, whatever the apiserver's prefix is.
pub(super) fn is_secret(key: &[u8]) -> bool {
    key.starts_with(b"secrets/") || key.array_windows().any(|part| part == b"/secrets/")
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
    let origin = || mvcc.log.stored(record).base().map(|base| mvcc.log.bases.origin(base));
    is_separate(key_of(mvcc, record)) || origin().is_some_and(|origin| is_separate(origin))
}

/// Whether `record` and the key that its base comes from are now on different sides of a boundary.
pub(super) fn crosses(mvcc: &Mvcc, record: RecordId) -> bool {
    is_across(mvcc, key_of(mvcc, record), record)
}
