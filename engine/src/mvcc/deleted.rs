//! The `prev_kvs` of a large delete, which are read from the revision log while they are sent.
//!
//! The tombstones of one delete are consecutive, and each is linked to the version that it ended.

use std::ops::Range;

use super::Mvcc;
use super::view::{VersionRef, live};
use crate::Revision;

/// A cursor over the versions that one delete has deleted. A compaction at its revision or later
/// removes them, so the reader must have pinned a revision from before the delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    pub(crate) revision: Revision,
    /// The sub revisions of the unread tombstones.
    pub(crate) subs: Range<u32>,
    pub(crate) field_bytes: usize,
}

impl Deleted {
    /// The revision of the delete.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The size of the unread versions, as fields of a response. It is 0 only if there are none.
    #[must_use]
    pub fn field_bytes(&self) -> usize {
        self.field_bytes
    }

    /// The unread versions, in key order.
    pub fn read<'a>(&mut self, mvcc: &'a Mvcc) -> impl Iterator<Item = VersionRef<'a>> {
        let tombstones = mvcc.log.iter_from(self.revision, self.subs.start);
        self.subs.by_ref().zip(tombstones).map(|(sub, id)| {
            let tombstone = mvcc.log.get(id);
            assert_eq!((tombstone.main, tombstone.sub), (self.revision, sub), "it is pinned");
            let version = live(mvcc.keys.get(tombstone.key), &mvcc.log.get(tombstone.prev));
            let version = version.expect("a tombstone follows a put");
            self.field_bytes -= version.field_bytes();
            version
        })
    }
}
