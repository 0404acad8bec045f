//! The key table: stores each key once, with the head of its version chain.

use bytes::Bytes;

use super::arena::Arena;
use super::revision_log::NO_RECORD;

/// An index into the key table. The ids of removed keys are reused.
pub(super) type KeyId = u32;

/// An entry of the key table.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) bytes: Bytes,
    /// The record of the newest version, which may be a tombstone. It is [`NO_RECORD`] only
    /// briefly, while the key is being added or removed.
    pub(super) head: u32,
}

impl Default for Key {
    fn default() -> Key {
        Key { bytes: Bytes::new(), head: NO_RECORD }
    }
}

/// The key table, which holds every key that has at least one record.
pub(super) type Keys = Arena<Key>;
