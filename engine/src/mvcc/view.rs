//! The types that reads of the store return: versions, events and hashes.

use bytes::Bytes;
use ringbolt_proto::mvccpb::KeyValue;

use super::keys::Key;
use super::kv_field::KvField;
use super::revision_log::Version;
use super::value::ValueRef;
use crate::{LeaseId, Revision};

/// Whether a read returns values or only keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// Complete key-values.
    Full,
    /// Key-values with an empty value. The lease field is still set: etcd zeroes it unless the
    /// range is sorted by value, and only the caller knows the sort target.
    KeysOnly,
}

/// One live version of a key, borrowed from the store.
#[derive(Clone, Copy, Debug)]
pub struct VersionRef<'a> {
    /// The key; a clone shares the store's bytes.
    pub key: &'a Bytes,
    /// Revision of the put that created the key.
    pub create: Revision,
    /// Revision of this version.
    pub mod_: Revision,
    /// 1 when the key is created, incremented by every put.
    pub version: i64,
    /// The attached lease, 0 for none.
    pub lease: LeaseId,
    /// The value.
    pub value: ValueRef<'a>,
}

impl VersionRef<'_> {
    /// Converts the version to the API's `KeyValue`. The key and a whole value are not copied.
    #[inline]
    #[must_use]
    pub fn to_kv(&self, values: Values) -> KeyValue {
        KeyValue {
            key: self.key.clone(),
            create_revision: self.create.0,
            mod_revision: self.mod_.0,
            version: self.version,
            value: match values {
                Values::Full => self.value.to_bytes(),
                Values::KeysOnly => Bytes::new(),
            },
            lease: self.lease.0,
        }
    }

    /// The encoded size of that `KeyValue` with its value.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        KvField::of(self, Values::Full).body_bytes
    }

    /// Like `encoded_bytes`, with the tag and the length of the field that holds the `KeyValue`.
    #[must_use]
    pub fn field_bytes(&self) -> usize {
        KvField::of(self, Values::Full).size()
    }
}

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The key was created or updated.
    Put,
    /// The key was deleted. The record in the revision log is a tombstone.
    Delete,
}

/// One put or delete, borrowed from the revision log.
#[derive(Clone, Copy, Debug)]
pub struct EventRef<'a> {
    /// The main revision: that of the transaction that made the change.
    pub main: Revision,
    /// The sub revision: the position of the change within its transaction, from 0.
    pub sub: i64,
    /// Put or delete.
    pub kind: Kind,
    /// The key; a clone shares the store's bytes.
    pub key: &'a Bytes,
    /// Revision of the put that created the key; 0 for a delete.
    pub create: Revision,
    /// Version of the key; 0 for a delete.
    pub version: i64,
    /// The attached lease; 0 for a delete.
    pub lease: LeaseId,
    /// The value; empty for a delete.
    pub value: ValueRef<'a>,
    /// The id of the event's record in the revision log.
    pub(super) record: u32,
}

impl<'a> EventRef<'a> {
    /// The version that a watcher receives: complete for a put, only the key and `mod_revision` for
    /// a delete, as in etcd.
    #[must_use]
    pub fn version(&self) -> VersionRef<'a> {
        let EventRef { key, create, main, version, lease, value, .. } = *self;
        VersionRef { key, create, mod_: main, version, lease, value }
    }

    /// The key-value of [`EventRef::version`].
    #[must_use]
    pub fn kv(&self) -> KeyValue {
        self.version().to_kv(Values::Full)
    }

    /// True if the event is a put that created its key.
    #[must_use]
    pub fn is_creation(&self) -> bool {
        self.kind == Kind::Put && self.create == self.main
    }
}

/// The result of `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C over the revision records.
    pub hash: u32,
    /// The compacted revision at the time of hashing; -1 if the store was never compacted.
    pub compact_revision: i64,
    /// The highest revision that the hash covers.
    pub hash_revision: i64,
}

/// Returns the reader's view of a version, or `None` if the version is a tombstone.
pub(super) fn live<'a>(key: &'a Key, version: &Version<'a>) -> Option<VersionRef<'a>> {
    (version.kind == Kind::Put).then_some(VersionRef {
        key: &key.bytes,
        create: version.create,
        mod_: version.main,
        version: version.version,
        lease: version.lease,
        value: version.value,
    })
}
