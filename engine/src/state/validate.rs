//! Validation of requests before they are proposed or read, with errors in etcd's order.
//!
//! These checks need only the request. Checks that depend on the store (leases, revisions, existing
//! keys) happen at apply or when the read starts.

use std::collections::BTreeSet;

use prost::Message;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::Command;
use super::deletes::Deletes;
use crate::error::Reason;
use crate::limits::{COUNTER_MAX, PROPOSAL_OVERHEAD_BYTES, TXN_LEVELS_MAX};

/// The configurable limits on requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of operations in one level of a transaction (`--max-txn-ops`).
    pub max_txn_ops: usize,
    /// The maximum encoded size of a proposal (`--max-request-bytes`). Unit: bytes.
    pub max_request_bytes: usize,
}

impl Default for Limits {
    /// etcd's defaults.
    fn default() -> Limits {
        Limits { max_txn_ops: 128, max_request_bytes: 3 * 512 * 1024 }
    }
}

/// Checks a `Range`. Source: etcd `rpc.proto` `RangeRequest`.
pub fn range(request: &RangeRequest, _limits: &Limits) -> Result<(), Reason> {
    if request.key.is_empty() {
        return Err(Reason::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Reason::InvalidSortOption);
    }
    Ok(())
}

/// Checks a `RangeStream` like [`range`], and also rejects custom sort orders and revision filters.
pub fn range_stream(request: &RangeRequest, limits: &Limits) -> Result<(), Reason> {
    range(request, limits)?;
    let is_natural = match SortOrder::try_from(request.sort_order) {
        Ok(SortOrder::None) => true,
        Ok(SortOrder::Ascend) => request.sort_target == SortTarget::Key as i32,
        _ => false,
    };
    if !is_natural {
        return Err(Reason::StreamSortOrder);
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters.iter().any(|filter| *filter != 0) {
        return Err(Reason::StreamRevisionFilter);
    }
    Ok(())
}

/// Checks a `Put`. Source: etcd `rpc.proto` `PutRequest`.
pub fn put(request: &PutRequest, _limits: &Limits) -> Result<(), Reason> {
    if request.key.is_empty() {
        return Err(Reason::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Reason::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Reason::LeaseProvided);
    }
    Ok(())
}

/// Checks that a `DeleteRange` has a key.
pub fn delete_range(request: &DeleteRangeRequest, _limits: &Limits) -> Result<(), Reason> {
    if request.key.is_empty() { Err(Reason::EmptyKey) } else { Ok(()) }
}

/// Checks a `Txn`: first the operation counts and each operation, at every level of both branches;
/// then that no branch writes a key twice. Source: etcd `rpc.proto` `TxnRequest`.
pub fn txn(request: &TxnRequest, limits: &Limits) -> Result<(), Reason> {
    txn_level(request, limits.max_txn_ops, limits, 1)?;
    written_keys(&request.success)?;
    written_keys(&request.failure)?;
    Ok(())
}

/// Checks the size of a proposal, including the overhead that it would have in etcd's Raft entry.
///
/// Unit: bytes. *Errors*: [`Reason::RequestTooLarge`].
pub fn size(request: &impl Message, limits: &Limits) -> Result<(), Reason> {
    if request.encoded_len() + PROPOSAL_OVERHEAD_BYTES > limits.max_request_bytes {
        return Err(Reason::RequestTooLarge);
    }
    Ok(())
}

const UNLIMITED: Limits = Limits { max_txn_ops: usize::MAX, max_request_bytes: usize::MAX };

/// Checks that a command read from the WAL is one that this release could have proposed. The
/// configurable limits are not applied, because they may have changed since.
///
/// # Errors
/// A description of the invalid command. Such a WAL was not written by this software.
pub fn stored(command: &Command) -> Result<(), String> {
    let checked = match command {
        Command::LeaseGrant(request) if request.ttl < 1 => Err(Reason::LeaseTtlTooLarge),
        Command::Membership(members) | Command::MemberList(members) => return members.validate(),
        Command::Fence { revision, compacted } => {
            let is_in_range = revision.0.cast_unsigned() <= COUNTER_MAX;
            let is_valid = is_in_range && *compacted <= *revision && compacted.0 > 0;
            return if is_valid {
                Ok(())
            } else {
                Err(format!("an invalid fence to {revision}, {compacted}"))
            };
        }
        _ => request(command, &UNLIMITED),
    };
    checked.map_err(invalid)
}

/// Like [`stored`], for a transaction.
pub(super) fn stored_txn(request: &TxnRequest) -> Result<(), String> {
    txn(request, &UNLIMITED).map_err(invalid)
}

fn invalid(reason: Reason) -> String {
    format!("an invalid request ({reason:?})")
}

/// Validates a put, a delete or a transaction. Other commands pass.
///
/// # Errors
/// As [`put`], [`delete_range`] and [`txn`].
pub fn request(command: &Command, limits: &Limits) -> Result<(), Reason> {
    match command {
        Command::Put(request) => put(request, limits),
        Command::DeleteRange(request) => delete_range(request, limits),
        Command::Txn(request) => txn(request, limits),
        _ => Ok(()),
    }
}

/// True if every operation in both branches is a `Range`. As in etcd, any nested transaction makes
/// the transaction a write, whatever it contains.
#[must_use]
pub fn is_read_only(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// True if every operation is a serializable `Range`, so that no linearizable read is needed. Also
/// true for a transaction without operations.
#[must_use]
pub fn is_serializable(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

/// Checks one nesting level, counted from 1. Nesting beyond the depth that is decoded fails with
/// `TooManyOps`. With etcd's default limit, such a transaction has too many operations anyway.
fn txn_level(
    request: &TxnRequest,
    ops_max: usize,
    limits: &Limits,
    level: usize,
) -> Result<(), Reason> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    if ops > ops_max || (ops > 0 && level > TXN_LEVELS_MAX) {
        return Err(Reason::TooManyOps);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Reason::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => range(request, limits)?,
            Some(Request::RequestPut(request)) => put(request, limits)?,
            Some(Request::RequestDeleteRange(request)) => delete_range(request, limits)?,
            Some(Request::RequestTxn(request)) => {
                txn_level(request, ops_max - ops, limits, level + 1)?;
            }
            None => return Err(Reason::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that one branch puts and the ranges that it deletes.
///
/// Both sets are ordered, and intersections and unions iterate over the smaller operand. This keeps
/// the check near O(n log n) in the request size at any nesting depth.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Deletes<'a>,
}

/// Collects the keys that `ops` write, or fails with [`Reason::DuplicateKey`] if a put overlaps
/// another put or a delete. The order of the checks is etcd's:
///
/// 1. This level's deletes are collected first, so they conflict with all nested puts.
/// 2. Nested transactions follow in order. The two branches of one never both run, so they may put
///    the same key.
/// 3. This level's puts are checked last.
///
/// A delete with a `range_end` of `\0` is not detected, because the end is taken literally and the
/// range is then empty. Source: observed in etcd 3.7.
fn written_keys(ops: &[RequestOp]) -> Result<Written<'_>, Reason> {
    let mut written = Written::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            written.deletes.insert(&delete.key, &delete.range_end);
        }
    }
    for op in ops {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            let then = written_keys(&nested.success)?;
            let mut otherwise = written_keys(&nested.failure)?;
            if written.conflicts_with(&then.puts) {
                return Err(Reason::DuplicateKey);
            }
            // Keys that both branches put were just checked with the success branch.
            subtract(&mut otherwise.puts, &then.puts);
            if written.conflicts_with(&otherwise.puts) {
                return Err(Reason::DuplicateKey);
            }
            written.absorb(then);
            written.absorb(otherwise);
        }
    }
    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request {
            let key = put.key.as_ref();
            if written.deletes.contains(key) || !written.puts.insert(key) {
                return Err(Reason::DuplicateKey);
            }
        }
    }
    Ok(written)
}

/// Removes the keys in `away` from `keys`, iterating over the smaller set.
fn subtract<'a>(keys: &mut BTreeSet<&'a [u8]>, away: &BTreeSet<&'a [u8]>) {
    if away.len() < keys.len() {
        for key in away {
            keys.remove(key);
        }
    } else {
        keys.retain(|key| !away.contains(key));
    }
}

impl<'a> Written<'a> {
    fn conflicts_with(&self, puts: &BTreeSet<&'a [u8]>) -> bool {
        let (few, many) =
            if puts.len() < self.puts.len() { (puts, &self.puts) } else { (&self.puts, puts) };
        few.iter().any(|key| many.contains(key)) || self.deletes.intersects(puts)
    }

    fn absorb(&mut self, mut other: Written<'a>) {
        if other.puts.len() > self.puts.len() {
            std::mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        if other.deletes.len() > self.deletes.len() {
            std::mem::swap(&mut self.deletes, &mut other.deletes);
        }
        self.deletes.extend(other.deletes);
    }
}

#[cfg(test)]
mod tests;
