//! The read path: `Range`, `RangeStream`, read-only transactions and lease queries.
//!
//! A read fixes its revision when it is opened, and then scans the index with a [`RangeCursor`], a
//! bounded number of keys per step. Writes between steps do not affect the versions at that
//! revision. A compaction either waits for the read (a unary `Range` pins its revision) or makes it
//! fail (`RangeStream`).

mod abbreviation;
mod collect;
mod cursor;
mod encoded;
mod leases;
mod stream;
mod txn;

use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};

use super::{State, txn as transaction};
use crate::error::Reason;

pub(super) use cursor::has_filters;
pub use cursor::{Budget, RangeCursor, Step};
pub use encoded::EncodedKvs;
pub use leases::{LeaseIds, lease_leases, lease_time_to_live, lease_with_remaining};
pub use stream::{RangeStream, StreamStep};
pub use txn::TxnCursor;

/// Runs a validated `Range` in one call. For a range that may be large, use [`RangeCursor::unary`],
/// which does the same in steps.
///
/// # Errors
/// [`Reason::FutureRevision`], [`Reason::Compacted`].
/// Source: etcd `rpc.proto` `RangeRequest`, `RangeResponse`.
pub fn range(state: &State, request: &RangeRequest) -> Result<RangeResponse, Reason> {
    let at = state.mvcc.check_revision(request.revision)?;
    let mut cursor = RangeCursor::at(&state.mvcc, at, state.mvcc.revision(), request);
    let mut kvs = Vec::new();
    loop {
        let step = cursor.walk(&state.mvcc, Budget::UNLIMITED);
        if let Some(response) = cursor.gather(step, &mut kvs) {
            return Ok(response);
        }
    }
}

/// Runs a read-only transaction in one call, without a Raft proposal. [`TxnCursor`] does the same
/// in steps.
///
/// The request must be validated and satisfy [`super::validate::is_read_only`].
///
/// # Errors
/// [`Reason::FutureRevision`], [`Reason::Compacted`].
pub fn txn(state: &State, request: &TxnRequest) -> Result<TxnResponse, Reason> {
    let mut cursor = TxnCursor::open(state, request, MonoTime(u64::MAX));
    loop {
        if let Some(response) = cursor.step(state, Budget::UNLIMITED)? {
            return Ok(response);
        }
    }
}

#[cfg(test)]
mod tests;
