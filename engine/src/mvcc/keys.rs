//! The key table: stores each key once, with the head of its version chain.

use bytes::Bytes;

use super::arena::Arena;
use super::revision_log::NO_RECORD;
use crate::Revision;

/// An index into the key table. The ids of removed keys are reused.
pub(super) type KeyId = u32;

/// An entry of the key table.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) bytes: Bytes,
    /// The record of the newest version, which may be a tombstone. It is [`NO_RECORD`] only
    /// briefly, while the key is being added or removed.
    pub(super) head: u32,
    /// The low bits of the revision that last created or deleted the key. They fit into padding.
    flipped_at: u32,
}

const _: () = assert!(size_of::<Key>() == 40);

impl Default for Key {
    fn default() -> Key {
        Key::new(Bytes::new())
    }
}

impl Key {
    /// A key without versions.
    pub(super) fn new(bytes: Bytes) -> Key {
        Key { bytes, head: NO_RECORD, flipped_at: 0 }
    }

    /// Notes that the key was created or deleted at `revision`.
    pub(super) fn flip(&mut self, revision: Revision) {
        self.flipped_at = low_bits(revision);
    }

    /// False if the key was neither created nor deleted after revision `at`. Its last flip must be
    /// at or below `newest`. A flip that is 2^32 revisions older may look like a later one.
    pub(super) fn may_have_flipped(&self, at: Revision, newest: Revision) -> bool {
        i64::from(low_bits(newest).wrapping_sub(self.flipped_at)) < newest.0.saturating_sub(at.0)
    }
}

/// The key table, which holds every key that has at least one record.
pub(super) type Keys = Arena<Key>;

fn low_bits(revision: Revision) -> u32 {
    let [a, b, c, d, ..] = revision.0.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}
