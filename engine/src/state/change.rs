//! A write transaction on the state. It updates the keys, their lease attachments and the rolling
//! hash together.

use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, ResponseHeader,
};
use ringbolt_proto::mvccpb::KeyValue;

use super::State;
use super::rolling_hash::RollingHash;
use crate::lease::LeaseTable;
use crate::mvcc::{KeyRange, Mvcc, Write};
use crate::types::{LeaseId, Revision};

/// An open write transaction. Its operations were checked beforehand, so none of them can fail.
#[derive(Debug)]
pub(super) struct Change<'a> {
    write: Write<'a>,
    leases: &'a mut LeaseTable,
    rolling_hash: &'a mut RollingHash,
}

impl<'a> Change<'a> {
    /// Begins a write transaction at the next revision.
    pub(super) fn begin(state: &'a mut State) -> Change<'a> {
        Change {
            write: state.mvcc.begin(),
            leases: &mut state.leases,
            rolling_hash: &mut state.rolling_hash,
        }
    }

    /// Writes a key and updates its lease attachment. Source: etcd `rpc.proto` `PutRequest`.
    pub(super) fn put(&mut self, request: &PutRequest) -> PutResponse {
        let reuses_previous = request.ignore_value || request.ignore_lease;
        let needs_previous = reuses_previous || request.prev_kv;
        let previous = needs_previous.then(|| self.write.get(&request.key)).flatten();
        assert!(!reuses_previous || previous.is_some(), "the key's existence was checked");
        let value = match &previous {
            Some(previous) if request.ignore_value => &previous.value,
            _ => &request.value,
        };
        let lease = match &previous {
            Some(previous) if request.ignore_lease => LeaseId(previous.lease),
            _ => LeaseId(request.lease),
        };
        let lease_before = match &previous {
            Some(previous) if request.ignore_value => {
                self.write.put_shared(&request.key, previous.value.clone(), lease)
            }
            _ => self.write.put(&request.key, value, lease),
        };
        let lease_before = lease_before.unwrap_or_default();
        if lease_before != lease {
            self.leases.detach(lease_before, &request.key);
        }
        self.leases.attach(lease, &request.key);
        self.rolling_hash.put(self.write.revision(), &request.key, value, lease);
        PutResponse {
            header: header(self.write.revision()),
            prev_kv: if request.prev_kv { previous } else { None },
        }
    }

    /// Deletes the keys of a range. Source: etcd `rpc.proto` `DeleteRangeRequest`.
    pub(super) fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let range = KeyRange::from_wire(&request.key, &request.range_end);
        let mut keys: Vec<Bytes> = Vec::new();
        let (mvcc, at) = self.view();
        mvcc.visit(&range, at, &mut |version| {
            keys.push(version.key.clone());
            ControlFlow::Continue(())
        });
        let mut prev_kvs = Vec::new();
        for key in &keys {
            let previous = self.delete(key).expect("the scan just found the key");
            self.leases.detach(LeaseId(previous.lease), key);
            if request.prev_kv {
                prev_kvs.push(previous);
            }
        }
        let deleted = i64::try_from(keys.len()).expect("keys in memory are fewer than 2^63");
        DeleteRangeResponse { header: header(self.view().1), deleted, prev_kvs }
    }

    /// Deletes one key. The caller must detach it from its lease.
    pub(super) fn delete(&mut self, key: &[u8]) -> Option<KeyValue> {
        let previous = self.write.delete(key)?;
        self.rolling_hash.delete(self.write.revision(), key);
        Some(previous)
    }

    /// Returns the store and the revision at which reads see this transaction's writes. That is the
    /// next revision once anything has changed.
    pub(super) fn view(&self) -> (&Mvcc, Revision) {
        let mvcc = self.write.mvcc();
        (mvcc, if self.write.changed() { self.write.revision() } else { mvcc.revision() })
    }

    /// Ends the transaction and returns the store's revision.
    pub(super) fn finish(self) -> Revision {
        self.write.finish()
    }
}

/// A response header with only the revision set. The server fills in the other fields.
pub(super) fn header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: revision.0, ..ResponseHeader::default() })
}
