//! Copies keys, values, patches and bases to new allocations, so that sparse pages become empty.
//!
//! An allocator's page holds blocks of one size, and a single live block keeps the page resident.
//! The copies fill a few pages densely, and the old pages become empty. Values are copied in
//! revision order, in which the pages were filled, so a page is free soon after its first value has
//! moved. Nothing but addresses changes.

use std::sync::Arc;

use bytes::Bytes;

use crate::Revision;
use crate::limits::{
    DEFRAGMENT_RELOCATION_DIVISOR, REBASE_DUE_BYTES_MIN, REBASE_DUE_DIVISOR, REBASE_WALK_RECORDS,
    RELOCATED_BYTES_MAX,
};
use crate::mvcc::Mvcc;
use crate::mvcc::bases::{BaseId, Stored};
use crate::mvcc::owned::{INLINE_BYTES_MAX, owned};
use crate::mvcc::revision_log::{FullRevision, NO_RECORD, Version};

/// The progress of a relocation. The store may change or be replaced between its steps.
#[derive(Debug)]
pub struct Relocation {
    next_base: BaseId,
    next_record: FullRevision,
    last: Revision,
}

impl Relocation {
    /// Whether enough has been freed since the last one began to leave pages sparse.
    #[must_use]
    pub fn is_due(mvcc: &Mvcc) -> bool {
        mvcc.rebase.freed_bytes
            >= REBASE_DUE_BYTES_MIN.max(mvcc.stored_bytes() / REBASE_DUE_DIVISOR)
    }

    /// As [`Relocation::is_due`], with the lower threshold of a defragmentation.
    #[must_use]
    pub fn is_useful(mvcc: &Mvcc) -> bool {
        mvcc.rebase.freed_bytes >= mvcc.stored_bytes() / DEFRAGMENT_RELOCATION_DIVISOR
    }

    /// Begins to relocate all that is stored now.
    pub fn begin(mvcc: &mut Mvcc) -> Relocation {
        mvcc.rebase.freed_bytes = 0;
        Relocation { next_base: 0, next_record: (Revision(0), 0), last: mvcc.written }
    }

    /// Relocates a few bases or records. Returns the bytes copied, or `None` at the end.
    pub fn step(&mut self, mvcc: &mut Mvcc) -> Option<usize> {
        let mut cursor = mvcc.log.cursor(self.next_record.0, self.next_record.1);
        let mut copied_bytes = 0;
        for _ in 0..REBASE_WALK_RECORDS {
            if let Some(base) = mvcc.log.bases.bytes_mut(self.next_base) {
                copied_bytes += base.into_iter().map(relocate).sum::<usize>();
                self.next_base += 1;
            } else {
                let id = mvcc.log.step(&mut cursor).filter(|id| mvcc.log.main(*id) <= self.last)?;
                let Version { main, sub, key, prev, .. } = mvcc.log.get(id);
                self.next_record = (main, sub + 1);
                if prev == NO_RECORD {
                    copied_bytes += relocate(&mut mvcc.keys.get_mut(key).bytes);
                }
                copied_bytes += relocate_value(mvcc.log.stored_mut(id));
            }
            if copied_bytes >= RELOCATED_BYTES_MAX / 4 {
                break;
            }
        }
        Some(copied_bytes)
    }
}

fn relocate_value(stored: &mut Stored) -> usize {
    match stored {
        Stored::Whole(value) => relocate(value),
        Stored::Shared { patch: Some(patch), .. } if Arc::strong_count(patch) == 1 => {
            *patch = Arc::from(&patch[..]);
            patch.len()
        }
        Stored::Shared { .. } => 0,
    }
}

/// Copies `bytes` to a new allocation, and returns the size copied. Bytes that a response or
/// another version also holds are left, because they would then exist twice. Small values are
/// always copied, because an inline allocation cannot tell whether it is shared.
fn relocate(bytes: &mut Bytes) -> usize {
    if bytes.len() > RELOCATED_BYTES_MAX || (bytes.len() > INLINE_BYTES_MAX && !bytes.is_unique()) {
        return 0;
    }
    *bytes = owned(bytes);
    bytes.len()
}
