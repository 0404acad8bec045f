//! A write transaction on the state. It updates the keys, their lease attachments and the rolling
//! hash together.
//!
//! It runs in slices of bounded work. An operation returns `None` when the slice is used up, and
//! continues from its [`Progress`] when the next slice calls it with the same request.

use std::mem::take;

use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader,
};
use ringbolt_proto::mvccpb::KeyValue;

use super::State;
use super::read::{Budget, RangeCursor};
use super::rolling_hash::RollingHash;
use crate::lease::LeaseTable;
use crate::limits::{APPLY_PUT_KEYS, DELETE_KVS_MAX, REVOKE_BATCH_KEYS};
use crate::mvcc::{Deferred, Deleted, End, KeyRange, Mvcc, Write};
use crate::types::{LeaseId, Revision};

/// Whether anyone reads the reply to a command. Only its proposer does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyUse {
    Sent,
    /// The reply has no key-values, and so takes no memory.
    Dropped,
}

/// What a write transaction keeps between its slices.
#[derive(Debug)]
pub(super) struct Progress {
    /// The rolling hash with the changes so far. The state gets it when the transaction ends.
    pub(super) rolling_hash: RollingHash,
    /// The values that are left out of the operations' responses until those are sent.
    pub(super) deferred: Deferred,
    is_sent: bool,
    /// The `prev_kvs` that deletes of ranges may still put into the reply.
    kvs_left: usize,
    /// The key-values that the current operation has returned so far.
    kvs: Vec<KeyValue>,
    /// The number of keys that the current operation has deleted. `field_bytes` is the size of its
    /// `prev_kvs` that are not in `kvs`.
    deleted: u32,
    field_bytes: usize,
    range: Option<Box<RangeCursor>>,
}

impl Progress {
    pub(super) fn new(rolling_hash: RollingHash, reply: ReplyUse) -> Progress {
        Progress {
            rolling_hash,
            deferred: Deferred::default(),
            is_sent: reply == ReplyUse::Sent,
            kvs_left: DELETE_KVS_MAX,
            kvs: Vec::new(),
            deleted: 0,
            field_bytes: 0,
            range: None,
        }
    }
}

/// One slice of a write transaction. Its operations were checked beforehand, so none can fail.
#[derive(Debug)]
pub(super) struct Change<'a> {
    write: Write<'a>,
    leases: &'a mut LeaseTable,
    progress: &'a mut Progress,
    /// The work that is left to this slice.
    pub(super) left: Budget,
}

impl<'a> Change<'a> {
    /// Begins or continues the write transaction at the next revision.
    pub(super) fn new(state: &'a mut State, progress: &'a mut Progress, left: Budget) -> Self {
        Change { write: state.mvcc.begin(), leases: &mut state.leases, progress, left }
    }

    /// Writes a key and updates its lease attachment. Source: etcd `rpc.proto` `PutRequest`.
    pub(super) fn put(&mut self, request: &PutRequest) -> PutResponse {
        let reuses_previous = request.ignore_value || request.ignore_lease;
        let returns_previous = request.prev_kv && self.progress.is_sent;
        let needs_previous = reuses_previous || returns_previous;
        let (mvcc, at) = (self.write.mvcc(), self.write.revision());
        let previous = needs_previous.then(|| mvcc.version(&request.key, at)).flatten();
        assert!(!reuses_previous || previous.is_some(), "the key's existence was checked");
        let prev_kv =
            previous.filter(|_| returns_previous).map(|it| self.progress.deferred.key_value(&it));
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
            self.leases.attach(lease, &request.key);
        }
        self.progress.rolling_hash.put(self.write.revision(), &request.key, value, lease);
        self.left.spend(APPLY_PUT_KEYS, value.len());
        PutResponse { header: header(self.write.revision()), prev_kv }
    }

    /// Deletes the keys of a range. Source: etcd `rpc.proto` `DeleteRangeRequest`.
    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Option<DeleteRangeResponse> {
        let range = KeyRange::from_wire(&request.key, &request.range_end);
        let Change { write, leases, progress, left } = self;
        let (revision, is_single) = (write.revision(), range.end == End::Single);
        let kvs_max = if is_single { 1 } else { progress.kvs_left };
        let returns_previous = request.prev_kv && progress.is_sent;
        loop {
            let count = write.delete_first(&range, left.unspent()?.keys, |previous| {
                if returns_previous && progress.kvs.len() < kvs_max {
                    progress.kvs.push(progress.deferred.key_value(&previous));
                } else if returns_previous {
                    progress.field_bytes += previous.field_bytes();
                }
                progress.deleted += 1;
                progress.rolling_hash.delete(revision, previous.key);
                leases.detach(previous.lease, previous.key);
                left.spend(1, previous.key.len());
            });
            if count == 0 || is_single {
                break;
            }
        }
        let (mut prev_kvs, deleted) = (take(&mut progress.kvs), take(&mut progress.deleted));
        progress.kvs_left = progress.kvs_left.saturating_sub(prev_kvs.len());
        if let field_bytes @ 1.. = take(&mut progress.field_bytes) {
            let first = write.sub() - deleted + u32::try_from(prev_kvs.len()).expect("few");
            let rest = Deleted { revision, subs: first..write.sub(), field_bytes };
            progress.deferred.push_deleted(&mut prev_kvs, rest);
        }
        let header = header(self.view().1);
        Some(DeleteRangeResponse { header, deleted: deleted.into(), prev_kvs })
    }

    /// Deletes the keys of a lease in byte order, and then the lease.
    pub(super) fn revoke(&mut self, id: LeaseId) -> Option<()> {
        let revision = self.write.revision();
        loop {
            let count_max = self.left.unspent()?.keys.min(REVOKE_BATCH_KEYS);
            let (keys, mut deleted) = (self.leases.detach_first(id, count_max), 0);
            self.write.delete_keys(keys.iter().map(|key| &key[..]), |previous| {
                deleted += usize::from(previous.lease == id);
                self.progress.rolling_hash.delete(revision, previous.key);
                self.left.spend(1, previous.key.len());
            });
            assert_eq!(deleted, keys.len(), "LT2: an attached key is live and names its lease");
            if deleted < count_max {
                self.leases.remove(id);
                return Some(());
            }
        }
    }

    /// Reads a range. One at an older revision does not see this transaction's writes, but its
    /// header still shows the revision that does.
    pub(super) fn range(&mut self, request: &RangeRequest) -> Option<RangeResponse> {
        if !self.progress.is_sent {
            return Some(RangeResponse::default());
        }
        let (mvcc, now) = (self.write.mvcc(), self.view().1);
        let Progress { deferred, kvs, range, .. } = self.progress;
        let (scanned, mut cursor) = match range.take() {
            Some(cursor) => (cursor.scanned_keys(), *cursor),
            None => {
                let at = if request.revision > 0 { Revision(request.revision) } else { now };
                (0, RangeCursor::at(mvcc, at, now, request).deferring(take(deferred)))
            }
        };
        let step = cursor.walk(mvcc, self.left);
        self.left.spend(cursor.scanned_keys() - scanned, 0);
        let response = cursor.gather(step, kvs);
        match response {
            Some(_) => *deferred = cursor.take_deferred(),
            None => *range = Some(Box::new(cursor)),
        }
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
        self.leases.settle(|_| false);
        self.write.finish()
    }
}

/// A response header with only the revision set. The server fills in the other fields.
pub(super) fn header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: revision.0, ..ResponseHeader::default() })
}
