//! Evaluation of `Txn` requests, in three steps:
//!
//! 1. [`choose`] evaluates the compares against the state *before* the transaction, including those
//!    of nested transactions in the chosen branch. The result is the operations to run.
//! 2. [`check`] checks those operations before anything changes. An error fails the whole
//!    transaction.
//! 3. [`apply`] runs the operations in order, and cannot fail. Each sees the effects of the earlier
//!    ones.
//!
//! Steps 1 and 3 run in slices, and keep their position in a [`Branch`]. A read-only transaction
//! runs as a [`super::read::TxnCursor`] instead.

use std::collections::VecDeque;

use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

use super::change::Change;
use super::compare::CompareCursor;
use super::deletes::Deletes;
use super::read::Budget;
use crate::error::Reason;
use crate::lease::LeaseTable;
use crate::mvcc::Mvcc;
use crate::types::{LeaseId, Revision};

const CHOSEN: &str = "each nested transaction has a branch";

/// The branch of a transaction that its compares select, and how far it has run.
#[derive(Debug, Default)]
pub(super) struct Branch {
    compares: CompareCursor,
    succeeded: Option<bool>,
    /// The branches of the nested transactions that have not run yet, each with its position among
    /// the operations.
    nested: VecDeque<(usize, Branch)>,
    responses: Vec<ResponseOp>,
}

impl Branch {
    fn ops<'a>(&self, request: &'a TxnRequest) -> &'a [RequestOp] {
        if self.succeeded == Some(true) { &request.success } else { &request.failure }
    }

    /// Calls `visit` for the selected operations of all levels, in order, until it fails.
    fn try_each<'a, E>(
        &self,
        request: &'a TxnRequest,
        visit: &mut impl FnMut(&'a Request) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut nested = self.nested.iter();
        self.ops(request).iter().try_for_each(|op| match &op.request {
            Some(Request::RequestTxn(txn)) => nested.next().expect(CHOSEN).1.try_each(txn, visit),
            op => op.iter().try_for_each(&mut *visit),
        })
    }
}

/// Step 1: selects the branch, or returns `None` if `left` is used up first. Source: etcd
/// `rpc.proto` `TxnRequest`.
pub(super) fn choose(
    mvcc: &Mvcc,
    request: &TxnRequest,
    chosen: &mut Branch,
    left: &mut Budget,
) -> Option<()> {
    if chosen.succeeded.is_none() {
        let held = chosen.compares.step(&request.compare, mvcc, mvcc.revision(), left)?;
        chosen.succeeded = Some(held);
    }
    let reached = chosen.nested.back().map(|(position, _)| *position);
    for (position, op) in chosen.ops(request).iter().enumerate().skip(reached.unwrap_or(0)) {
        if let Some(Request::RequestTxn(txn)) = &op.request {
            if reached != Some(position) {
                chosen.nested.push_back((position, Branch::default()));
            }
            choose(mvcc, txn, &mut chosen.nested.back_mut().expect(CHOSEN).1, left)?;
        }
    }
    Some(())
}

/// Step 2: checks the selected operations against the state.
///
/// *Errors*, from the first operation that fails: [`Reason::FutureRevision`],
/// [`Reason::Compacted`], [`Reason::LeaseNotFound`], [`Reason::KeyNotFound`].
pub(super) fn check(
    mvcc: &Mvcc,
    leases: &LeaseTable,
    request: &TxnRequest,
    chosen: &Branch,
) -> Result<(), Reason> {
    // The duplicate key check misses a delete with a `range_end` of `\0`, so such a delete could
    // remove the key that a later put with `ignore_value` or `ignore_lease` needs.
    let reusing = chosen.try_each(request, &mut |op| match op {
        Request::RequestPut(put) if reuses_previous(put) => Err(()),
        _ => Ok(()),
    });
    let mut deletes = reusing.is_err().then(Deletes::default);
    chosen.try_each(request, &mut |op| match (op, &mut deletes) {
        (Request::RequestRange(range), _) => check_range(mvcc, mvcc.revision(), range),
        (Request::RequestPut(put), deletes) => {
            check_put(mvcc, leases, put)?;
            let is_deleted = deletes.as_ref().is_some_and(|deletes| deletes.contains(&put.key));
            if reuses_previous(put) && is_deleted { Err(Reason::KeyNotFound) } else { Ok(()) }
        }
        (Request::RequestDeleteRange(delete), Some(deletes)) => {
            deletes.insert_as_applied(&delete.key, &delete.range_end);
            Ok(())
        }
        _ => Ok(()),
    })
}

/// True if a put takes its value or its lease from the version that it replaces.
fn reuses_previous(put: &PutRequest) -> bool {
    put.ignore_value || put.ignore_lease
}

/// Checks the revision of a range within a transaction whose current revision is `now`.
///
/// A negative revision fails as compacted, except for -1 on a store that was never compacted, where
/// it equals the compacted revision and reads the current state. Source: observed in etcd.
pub(super) fn check_range(mvcc: &Mvcc, now: Revision, range: &RangeRequest) -> Result<(), Reason> {
    match range.revision {
        0 => Ok(()),
        at if at > now.0 => Err(Reason::FutureRevision),
        at if at < mvcc.compacted().0 => Err(Reason::Compacted),
        _ => Ok(()),
    }
}

/// Checks that a put's lease exists, and that its key exists if the put reuses value or lease.
pub(super) fn check_put(mvcc: &Mvcc, leases: &LeaseTable, put: &PutRequest) -> Result<(), Reason> {
    if put.lease != 0 && !leases.contains(LeaseId(put.lease)) {
        return Err(Reason::LeaseNotFound);
    }
    if reuses_previous(put) && mvcc.version(&put.key, mvcc.revision()).is_none() {
        return Err(Reason::KeyNotFound);
    }
    Ok(())
}

/// Step 3: runs more operations, and returns the response after the last. The header of each inner
/// response holds only a revision, and that of a nested transaction is all zero.
pub(super) fn apply(
    change: &mut Change<'_>,
    request: &TxnRequest,
    chosen: &mut Branch,
) -> Option<TxnResponse> {
    let (done, ops) = (chosen.responses.len(), chosen.ops(request));
    chosen.responses.reserve_exact(ops.len() - done);
    for op in &ops[done..] {
        change.left.unspent()?;
        let response = match &op.request {
            Some(Request::RequestRange(range)) => Response::ResponseRange(change.range(range)?),
            Some(Request::RequestPut(put)) => Response::ResponsePut(change.put(put)),
            Some(Request::RequestDeleteRange(delete)) => {
                Response::ResponseDeleteRange(change.delete_range(delete)?)
            }
            Some(Request::RequestTxn(txn)) => {
                let response = apply(change, txn, &mut chosen.nested.front_mut().expect(CHOSEN).1)?;
                chosen.nested.pop_front();
                Response::ResponseTxn(response)
            }
            // Validation refuses an operation without a request, so no client sees this.
            None => Response::ResponseTxn(TxnResponse::default()),
        };
        change.left.spend(1, 0);
        chosen.responses.push(ResponseOp { response: Some(response) });
    }
    Some(TxnResponse {
        header: Some(ResponseHeader::default()),
        succeeded: chosen.succeeded == Some(true),
        responses: std::mem::take(&mut chosen.responses),
    })
}
