//! The cost of commands against the space quota.
//!
//! The quota is checked before a command is proposed. Apply must not depend on it, because members
//! can differ in how much their compactions have removed so far.

use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use super::Command;

/// The cost of a put in addition to its key and value, as in etcd. Unit: bytes.
const PUT_COST_BYTES: u64 = 256;
/// The cost of a lease grant, as in etcd. Unit: bytes.
const GRANT_COST_BYTES: u64 = 64;
/// The key that the Kubernetes compactor updates before each compaction. Its value is a revision.
pub const COMPACT_REV_KEY: &str = "compact_rev_key";
const COMPACT_REV_VALUE_BYTES_MAX: usize = 64;
/// etcd's default quota. Unit: bytes.
const QUOTA_DEFAULT_BYTES: u64 = 2 * 1024 * 1024 * 1024;

/// Interprets the configured quota: 0 selects the default, and a negative value disables it.
/// Source: etcd `--quota-backend-bytes`.
#[must_use]
pub fn effective_quota_bytes(configured: i64) -> Option<u64> {
    match configured {
        0 => Some(QUOTA_DEFAULT_BYTES),
        configured => u64::try_from(configured).ok(),
    }
}

/// The bytes that a command is charged against the quota. A command that costs 0 always passes.
#[must_use]
pub fn cost_bytes(command: &Command) -> u64 {
    match command {
        Command::Put(request) => put_cost(request),
        Command::Txn(request) => txn_cost(request),
        Command::LeaseGrant(_) => GRANT_COST_BYTES,
        _ => 0,
    }
}

/// True if a command is needed to free space on a full disk: a compaction, or the transaction on
/// `compact_rev_key` that Kubernetes must complete before it requests a compaction.
#[must_use]
pub fn frees_space(command: &Command) -> bool {
    let is_compactor_op = |op: &RequestOp| match &op.request {
        Some(Request::RequestPut(put)) => {
            put.key == COMPACT_REV_KEY && put.value.len() <= COMPACT_REV_VALUE_BYTES_MAX
        }
        Some(Request::RequestRange(_)) => true,
        _ => false,
    };
    match command {
        Command::Compact(_) => true,
        Command::Txn(txn) => {
            cost_bytes(command) > 0 && txn.success.iter().chain(&txn.failure).all(is_compactor_op)
        }
        _ => false,
    }
}

/// True for an ordinary write: one that a full disk holds back or refuses.
#[must_use]
pub fn adds_data(command: &Command) -> bool {
    cost_bytes(command) > 0 && !frees_space(command)
}

fn put_cost(request: &PutRequest) -> u64 {
    PUT_COST_BYTES + request.key.len() as u64 + request.value.len() as u64
}

/// The cost of the more expensive branch, including nested transactions.
fn txn_cost(request: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| -> u64 {
        let cost = |op: &RequestOp| match &op.request {
            Some(Request::RequestPut(put)) => put_cost(put),
            Some(Request::RequestTxn(nested)) => txn_cost(nested),
            _ => 0,
        };
        ops.iter().map(cost).sum()
    };
    branch(&request.success).max(branch(&request.failure))
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::etcdserverpb::CompactionRequest;

    use super::*;
    use crate::state::tests::script;

    /// Kubernetes writes `compact_rev_key` before it compacts. If a full disk rejected that write,
    /// the history that fills the disk would never be compacted.
    #[test]
    fn commands_that_free_space() {
        let frees = |text: &str| match script::request(text) {
            Request::RequestTxn(request) => frees_space(&Command::Txn(request)),
            _ => false,
        };
        assert!(frees_space(&Command::Compact(CompactionRequest::default())));
        assert!(frees("txn\n  then put compact_rev_key 123456\n  else get compact_rev_key"));
        let long = format!("txn\n  then put compact_rev_key {}", "1".repeat(65));
        for other in [&long[..], "txn\n  then put k 1", "txn\n  then del compact_rev_key"] {
            assert!(!frees(other), "{other}");
        }
    }

    /// A put costs 256 bytes plus key and value, a grant 64, and a transaction its costlier branch.
    #[test]
    fn costs() {
        let cost = |text: &str| match script::request(text) {
            Request::RequestPut(request) => cost_bytes(&Command::Put(request)),
            Request::RequestDeleteRange(request) => cost_bytes(&Command::DeleteRange(request)),
            Request::RequestTxn(request) => cost_bytes(&Command::Txn(request)),
            Request::RequestRange(_) => 0,
        };
        for (text, expected) in [
            ("put key value", 264),
            ("put k -", 257),
            ("del a", 0),
            ("txn\n  then del a\n  else get a", 0),
            ("txn\n  then put k -\n  then put l -\n  else put m -", 514),
            ("txn\n  then put k -\n  else put m -\n  else put n 1", 515),
            ("txn\n  then put k -\n  then txn\n    else put l -", 514),
        ] {
            assert_eq!(cost(text), expected, "{text}");
        }
        assert_eq!(cost_bytes(&Command::LeaseGrant(Default::default())), 64);
        assert_eq!(cost_bytes(&Command::Nothing), 0);
    }

    /// `--quota-backend-bytes` has the same special values as in etcd.
    #[test]
    fn zero_is_the_default_quota_and_negative_is_none() {
        assert_eq!(effective_quota_bytes(0), Some(2_147_483_648));
        assert_eq!(effective_quota_bytes(5), Some(5));
        assert_eq!(effective_quota_bytes(-1), None);
    }
}
