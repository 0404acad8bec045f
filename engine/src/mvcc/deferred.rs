//! The parts of a large response that are built only while it is sent.
//!
//! A response of a million key-values shares whole values with the store, but a value that is
//! stored as a patch must be built. Building them all at once could take ten times the store's
//! memory, and so could building one for each of the thousands of commands in a batch. So after the
//! first `BUILT_BYTES_MAX`, such a key-value gets no value, and a negative create revision that is
//! the index of its entry here.
//!
//! The deletes of one command return at most `DELETE_KVS_MAX` key-values directly. If a range has
//! more, `prev_kvs` ends with a placeholder that has no key, and whose version is the index of a
//! [`Deleted`] here.

use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::{DeleteRangeResponse, TxnResponse};
use ringbolt_proto::mvccpb::KeyValue;

use super::value::{Value, ValueRef};
use super::view::{Values, VersionRef};
use super::{Deleted, Mvcc};
use crate::limits::REFERENCED_VALUE_BYTES_MIN;

/// The patches of one response are built at once up to this size.
const BUILT_BYTES_MAX: usize = REFERENCED_VALUE_BYTES_MIN;

/// The values and `prev_kvs` that are left out of one response until it is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deferred {
    built_bytes: usize,
    /// The deferred values, each with the real create revision of its key-value.
    values: Vec<(i64, Value)>,
    deleted: Vec<Deleted>,
}

impl Deferred {
    /// The memory of one deferred value.
    pub const VALUE_BYTES: usize = size_of::<(i64, Value)>();

    /// For a response in which every value that is stored as a patch is deferred, even the first.
    #[inline]
    #[must_use]
    pub fn all_patches() -> Deferred {
        Deferred { built_bytes: BUILT_BYTES_MAX, ..Deferred::default() }
    }

    /// Whether the response is complete as it is.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty() && self.deleted.is_empty()
    }

    /// Whether some `prev_kvs` are still in the revision log.
    #[inline]
    #[must_use]
    pub fn has_deleted(&self) -> bool {
        !self.deleted.is_empty()
    }

    /// The total size of the values.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.values.iter().map(|(_, value)| value.get().len()).sum()
    }

    /// The key-value of `version`, whose value may be deferred.
    #[inline]
    pub fn key_value(&mut self, version: &VersionRef<'_>) -> KeyValue {
        let mut kv = version.to_kv(Values::KeysOnly);
        self.set_value(&mut kv, version.value);
        kv
    }

    /// Gives `kv` its value, or defers that.
    #[inline]
    pub fn set_value(&mut self, kv: &mut KeyValue, value: ValueRef<'_>) {
        if value.whole().is_none() {
            self.built_bytes += value.len();
            if self.built_bytes > BUILT_BYTES_MAX {
                self.values.push((kv.create_revision, value.to_value()));
                kv.create_revision = -i64::try_from(self.values.len()).expect("a count");
                return;
            }
        }
        kv.value = value.to_bytes();
    }

    /// If the value of `kv` is deferred, completes all its other fields and returns the value.
    pub fn take(&mut self, kv: &mut KeyValue) -> Option<Value> {
        let index = usize::try_from(-1 - kv.create_revision).ok()?;
        let (create, value) = std::mem::take(&mut self.values[index]);
        kv.create_revision = create;
        Some(value)
    }

    /// Like [`Deferred::take`], but if the value is not deferred, moves it out of `kv`.
    pub fn take_any(&mut self, kv: &mut KeyValue) -> Value {
        self.take(kv).unwrap_or_else(|| std::mem::take(&mut kv.value).into())
    }

    /// Appends a placeholder to `prev_kvs` that stands for the versions in `deleted`.
    pub(crate) fn push_deleted(&mut self, prev_kvs: &mut Vec<KeyValue>, deleted: Deleted) {
        let version = i64::try_from(self.deleted.len()).expect("a count");
        prev_kvs.push(KeyValue { version, ..KeyValue::default() });
        self.deleted.push(deleted);
    }

    /// If `prev_kvs` ends with a placeholder, removes it and returns the cursor over the remaining
    /// key-values, which are still in the revision log.
    pub fn take_deleted(&mut self, prev_kvs: &mut Vec<KeyValue>) -> Option<Deleted> {
        let index = usize::try_from(prev_kvs.pop_if(|kv| kv.key.is_empty())?.version).ok()?;
        Some(std::mem::take(&mut self.deleted[index]))
    }

    /// Builds what a delete's response lacks.
    pub fn complete_delete(&mut self, delete: &mut DeleteRangeResponse, mvcc: &Mvcc) {
        if let Some(mut deleted) = self.take_deleted(&mut delete.prev_kvs) {
            delete.prev_kvs.extend(deleted.read(mvcc).map(|it| it.to_kv(Values::Full)));
        }
        self.complete(&mut delete.prev_kvs);
    }

    /// Builds the values that these key-values lack.
    pub fn complete<'a>(&mut self, kvs: impl IntoIterator<Item = &'a mut KeyValue>) {
        for kv in kvs {
            if let Some(value) = self.take(kv) {
                kv.value = value.get().to_bytes();
            }
        }
    }

    /// Builds what a transaction's response lacks.
    pub fn complete_txn(&mut self, txn: &mut TxnResponse, mvcc: &Mvcc) {
        for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
            match response {
                Response::ResponseRange(range) => self.complete(&mut range.kvs),
                Response::ResponsePut(put) => self.complete(&mut put.prev_kv),
                Response::ResponseDeleteRange(delete) => self.complete_delete(delete, mvcc),
                Response::ResponseTxn(nested) => self.complete_txn(nested, mvcc),
            }
        }
    }
}
