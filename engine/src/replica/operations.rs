//! Counts what a request has done to the store, in the same way as etcd's `etcd_mvcc_*_total`
//! metrics.
//!
//! etcd counts the operations on its store, and not the requests. A compare counts as a range, and
//! so does the read of a previous value. A transaction is counted only if it has more than one
//! operation, and the compares of a write count as a separate transaction. Source: observed in etcd
//! 3.7.

use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest, TxnResponse};

use crate::error::Reason;
use crate::state::{Applying, Command, Reply, ReplyUse};

/// The operations of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Ranges, compares and reads of a previous value.
    pub ranges: u64,
    /// Puts.
    pub puts: u64,
    /// The size of the keys and values in the requests of those puts.
    pub put_bytes: u64,
    /// The TTL of the lease that was granted, or 0.
    pub granted_ttl_s: u64,
    /// Deletes, whatever the number of their keys, and the keys of a revoked lease.
    pub deletes: u64,
    /// Transactions with more than one operation, counting ranges, puts and deletes.
    pub txns: u64,
}

impl Operations {
    /// The operations of a read-only transaction.
    #[must_use]
    pub fn of_read(request: &TxnRequest, response: &TxnResponse) -> Operations {
        let ranges = (request.compare.len() + response.responses.len()) as u64;
        Operations { ranges, ..Operations::default() }.in_one_txn()
    }

    /// The operations of an applied entry. `revoked` is the number of keys that a lease had.
    #[inline]
    pub(super) fn of(entry: &Applying<'_>, result: &Result<Reply, Reason>, revoked: u64) -> Self {
        let Ok(reply) = result else { return Operations::default() };
        let mut write = Operations { deletes: revoked, ..Operations::default() };
        let reply = if let Reply::Lacking(parts) = reply { &parts.0 } else { reply };
        let mut checks = 0;
        match (entry.command, reply) {
            (Command::Put(put), _) => write.add_put(put),
            (Command::DeleteRange(delete), _) => write.add_delete(delete),
            (Command::Txn(txn), Reply::Txn(response)) => {
                checks = write.add_txn(txn, response, entry.reply);
            }
            (_, Reply::LeaseGrant(lease)) => write.granted_ttl_s = lease.ttl.unsigned_abs(),
            _ => {}
        }
        let write = write.in_one_txn();
        let (ranges, txns) = (write.ranges + checks, write.txns + u64::from(checks > 1));
        Operations { ranges, txns, ..write }
    }

    fn in_one_txn(self) -> Operations {
        Operations { txns: u64::from(self.ranges + self.puts + self.deletes > 1), ..self }
    }

    fn add_put(&mut self, put: &PutRequest) {
        self.puts += 1;
        self.put_bytes += (put.key.len() + put.value.len()) as u64;
        self.ranges += u64::from(reads_previous(put));
    }

    fn add_delete(&mut self, delete: &DeleteRangeRequest) {
        self.deletes += 1;
        self.ranges += u64::from(delete.prev_kv);
    }

    /// Adds the branch that has run, and returns the number of reads that came before the write.
    /// Validation limits the depth of the recursion.
    fn add_txn(&mut self, request: &TxnRequest, response: &TxnResponse, usage: ReplyUse) -> u64 {
        let mut checks = request.compare.len() as u64;
        let branch = if response.succeeded { &request.success } else { &request.failure };
        for (op, result) in branch.iter().zip(&response.responses) {
            match (&op.request, &result.response) {
                // Only the member that responds reads the range.
                (Some(Request::RequestRange(_)), _) => {
                    self.ranges += u64::from(usage == ReplyUse::Sent);
                }
                (Some(Request::RequestPut(put)), _) => {
                    self.add_put(put);
                    checks += u64::from(reads_previous(put));
                }
                (Some(Request::RequestDeleteRange(delete)), _) => self.add_delete(delete),
                (Some(Request::RequestTxn(nested)), Some(Response::ResponseTxn(response))) => {
                    checks += self.add_txn(nested, response, usage);
                }
                _ => {}
            }
        }
        checks
    }
}

/// Whether a put reads the key's previous version. In a transaction, etcd reads that version twice:
/// for its checks, and for the put.
fn reads_previous(put: &PutRequest) -> bool {
    put.prev_kv || put.ignore_value || put.ignore_lease
}
