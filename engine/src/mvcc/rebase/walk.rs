//! Visits all records in key order, in steps, and those of one key from the newest to the oldest.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::limits::REBASE_WALK_RECORDS;
use crate::mvcc::prefetch::PrefetchingWalk;
use crate::mvcc::revision_log::{FullRevision, NO_RECORD, RecordId, Version};
use crate::mvcc::{End, KeyRange, Mvcc, Values};

/// The key and the revision of the last record that was visited.
#[derive(Debug, Default)]
pub(super) struct Walk {
    key: Bytes,
    last: FullRevision,
}

impl Walk {
    /// Whether the walk has not reached `key` yet, so that it will visit a version written now.
    pub(super) fn is_before(&self, key: &[u8]) -> bool {
        *self.key < *key
    }

    /// Visits a bounded number of records, or fewer if `visit` breaks. Returns false at the end.
    pub(super) fn step(
        &mut self,
        mvcc: &Mvcc,
        mut visit: impl FnMut(RecordId, &Version<'_>) -> ControlFlow<()>,
    ) -> bool {
        let rest = KeyRange { start: self.key.clone(), end: End::Unbounded };
        let mut left = REBASE_WALK_RECORDS;
        let keys = mvcc.tree.walk(&mvcc.keys, &rest);
        let keys = PrefetchingWalk::new(mvcc, keys, mvcc.written, Values::KeysOnly);
        for (place, id) in keys.enumerate() {
            let key = mvcc.keys.get(id);
            let mut record = key.head;
            if place == 0 && key.bytes == self.key {
                // Resume after the last version visited. If that has been removed, the key's older
                // versions are compacted too, and are skipped.
                record = mvcc.log.find(self.last, id).map_or(NO_RECORD, |last| last.prev);
            }
            while record != NO_RECORD {
                let version = mvcc.log.get(record);
                left -= 1;
                if visit(record, &version).is_break() || left == 0 {
                    // Copy the key, because a clone would allocate a reference count that stays
                    // with the stored key (see `owned.rs`).
                    self.key = Bytes::copy_from_slice(&key.bytes);
                    self.last = (version.main, version.sub);
                    return true;
                }
                record = version.prev;
            }
        }
        false
    }
}
