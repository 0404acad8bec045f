//! A write transaction on the state. It updates the keys, their lease attachments and the rolling
//! hash together.

use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader,
};

use super::State;
use super::read::{RangeCursor, read_to_end};
use super::rolling_hash::RollingHash;
use crate::lease::LeaseTable;
use crate::limits::DELETE_KVS_MAX;
use crate::mvcc::{Deferred, Deleted, End, KeyRange, Mvcc, Write};
use crate::types::{LeaseId, Revision};

/// Whether anyone reads the reply to a command. Only its proposer does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyUse {
    Sent,
    /// The reply has no key-values, and so takes no memory.
    Dropped,
}

/// An open write transaction. Its operations were checked beforehand, so none of them can fail.
#[derive(Debug)]
pub(super) struct Change<'a> {
    write: Write<'a>,
    leases: &'a mut LeaseTable,
    rolling_hash: &'a mut RollingHash,
    /// The values that the responses of the operations lack.
    deferred: &'a mut Deferred,
    is_sent: bool,
    /// The `prev_kvs` that deletes of ranges may still put into the reply.
    kvs_left: usize,
}

impl<'a> Change<'a> {
    /// Begins a write transaction at the next revision.
    pub(super) fn begin(
        state: &'a mut State,
        reply: ReplyUse,
        deferred: &'a mut Deferred,
    ) -> Change<'a> {
        Change {
            write: state.mvcc.begin(),
            leases: &mut state.leases,
            rolling_hash: &mut state.rolling_hash,
            deferred,
            is_sent: reply == ReplyUse::Sent,
            kvs_left: DELETE_KVS_MAX,
        }
    }

    /// Writes a key and updates its lease attachment. Source: etcd `rpc.proto` `PutRequest`.
    pub(super) fn put(&mut self, request: &PutRequest) -> PutResponse {
        let reuses_previous = request.ignore_value || request.ignore_lease;
        let returns_previous = request.prev_kv && self.is_sent;
        let needs_previous = reuses_previous || returns_previous;
        let (mvcc, at) = (self.write.mvcc(), self.write.revision());
        let previous = needs_previous.then(|| mvcc.version(&request.key, at)).flatten();
        assert!(!reuses_previous || previous.is_some(), "the key's existence was checked");
        let prev_kv = previous.filter(|_| returns_previous).map(|it| self.deferred.key_value(&it));
        let kept = previous.filter(|_| request.ignore_value).map(|it| it.value.to_bytes());
        let value = kept.as_ref().unwrap_or(&request.value);
        let lease = match previous {
            Some(previous) if request.ignore_lease => previous.lease,
            _ => LeaseId(request.lease),
        };
        let lease_before = match request.ignore_value {
            true => self.write.put_again(&request.key, lease),
            false => self.write.put(&request.key, value, lease),
        };
        let lease_before = lease_before.unwrap_or_default();
        if lease_before != lease {
            self.leases.detach(lease_before, &request.key);
        }
        self.leases.attach(lease, &request.key);
        self.rolling_hash.put(self.write.revision(), &request.key, value, lease);
        PutResponse { header: header(self.write.revision()), prev_kv }
    }

    /// Deletes the keys of a range. Source: etcd `rpc.proto` `DeleteRangeRequest`.
    pub(super) fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let mut range = KeyRange::from_wire(&request.key, &request.range_end);
        let (revision, first) = (self.write.revision(), self.write.sub());
        let kvs_max = if range.end == End::Single { 1 } else { self.kvs_left };
        let returns_previous = request.prev_kv && self.is_sent;
        let (mut prev_kvs, mut field_bytes) = (Vec::new(), 0);
        loop {
            let keys = self.first_keys(&range);
            for key in &keys {
                let lease = self.write.delete_with(key, |previous| {
                    if returns_previous && prev_kvs.len() < kvs_max {
                        prev_kvs.push(self.deferred.key_value(&previous));
                    } else if returns_previous {
                        field_bytes += previous.field_bytes();
                    }
                    previous.lease
                });
                self.rolling_hash.delete(revision, key);
                self.leases.detach(lease.expect("the scan just found the key"), key);
            }
            let Some(last) = keys.get(DELETE_KVS_MAX - 1) else { break };
            range.start = last.clone();
        }
        self.kvs_left = self.kvs_left.saturating_sub(prev_kvs.len());
        if field_bytes > 0 {
            let subs = first + u32::try_from(prev_kvs.len()).expect("few")..self.write.sub();
            self.deferred.push_deleted(&mut prev_kvs, Deleted { revision, subs, field_bytes });
        }
        let deleted = i64::from(self.write.sub() - first);
        DeleteRangeResponse { header: header(self.view().1), deleted, prev_kvs }
    }

    /// Up to `DELETE_KVS_MAX` live keys from the start of `range`.
    fn first_keys(&self, range: &KeyRange) -> Vec<Bytes> {
        let ((mvcc, at), mut keys) = (self.view(), Vec::new());
        mvcc.visit(range, at, &mut |version| {
            keys.push(version.key.clone());
            match keys.len() {
                DELETE_KVS_MAX => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        });
        keys
    }

    /// Deletes one key, and returns its lease. The caller must detach it from that.
    pub(super) fn delete(&mut self, key: &[u8]) -> Option<LeaseId> {
        let lease = self.write.delete_with(key, |previous| previous.lease)?;
        self.rolling_hash.delete(self.write.revision(), key);
        Some(lease)
    }

    /// Reads a range. One at an older revision does not see this transaction's writes, but its
    /// header still shows the revision that does.
    pub(super) fn range(&mut self, request: &RangeRequest) -> RangeResponse {
        if !self.is_sent {
            return RangeResponse::default();
        }
        let now = self.view().1;
        let at = if request.revision > 0 { Revision(request.revision) } else { now };
        let cursor = RangeCursor::at(self.write.mvcc(), at, now, request);
        let mut cursor = cursor.deferring(std::mem::take(self.deferred));
        let response = read_to_end(self.write.mvcc(), &mut cursor);
        *self.deferred = cursor.take_deferred();
        response
    }

    /// Returns the store and the revision at which reads see this transaction's writes. That is the
    /// next revision once anything has changed.
    fn view(&self) -> (&Mvcc, Revision) {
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
