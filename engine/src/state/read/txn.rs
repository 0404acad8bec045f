//! Runs a read-only transaction in steps of bounded work.
//!
//! ```text
//!             step                 step                 step
//!   Comparing ────► ... a branch is chosen ────► Reading ────► ... the response
//! ```

use std::collections::VecDeque;
use std::rc::Rc;

use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::response_op::Response;
use ringbolt_proto::etcdserverpb::{
    RangeRequest, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use ringbolt_proto::mvccpb::KeyValue;

use super::cursor::{Budget, RangeCursor, check_pin};
use super::transaction::check_range;
use crate::error::Reason;
use crate::mvcc::Deferred;
use crate::state::compare::CompareCursor;
use crate::state::{Pin, State};
use crate::types::Revision;

/// A read-only transaction in progress. Its compares and ranges see the revision at which it was
/// opened, regardless of writes between steps. It belongs to one request and lives on the
/// keyspace's home shard.
#[derive(Debug)]
pub struct TxnCursor<'a> {
    request: &'a TxnRequest,
    /// A pin of the revision that was current when the transaction was opened.
    now: Rc<Pin>,
    until: MonoTime,
    compares: CompareCursor,
    /// Whether all compares held; `None` while they are being evaluated.
    succeeded: Option<bool>,
    /// The ranges of the chosen branch that have not started, each with a pin of its revision.
    pending: VecDeque<(&'a RangeRequest, Rc<Pin>)>,
    /// The range that is being read.
    range: Option<RangeCursor>,
    /// The key-values that the current range has returned so far.
    kvs: Vec<KeyValue>,
    responses: Vec<ResponseOp>,
    /// Whether values that are stored as patches are collected in `deferred`, to be rebuilt later.
    /// While a range is read, its cursor holds `deferred`.
    defers: bool,
    deferred: Deferred,
}

impl<'a> TxnCursor<'a> {
    /// Opens a validated, read-only transaction. Its pins expire at `until`.
    #[must_use]
    pub fn open(state: &State, request: &'a TxnRequest, until: MonoTime) -> TxnCursor<'a> {
        TxnCursor {
            request,
            now: Rc::new(state.pin(state.mvcc.revision(), until)),
            until,
            compares: CompareCursor::default(),
            succeeded: None,
            pending: VecDeque::new(),
            range: None,
            kvs: Vec::new(),
            responses: Vec::new(),
            defers: false,
            deferred: Deferred::default(),
        }
    }

    /// Makes the cursor defer values, as [`RangeCursor::deferring`] does.
    #[must_use]
    pub fn deferring(self) -> TxnCursor<'a> {
        TxnCursor { defers: true, ..self }
    }

    /// The values that the finished response lacks.
    #[must_use]
    pub fn into_deferred(self) -> Deferred {
        self.deferred
    }

    /// Runs one step: many small compares and ranges, or part of a large one. Returns the response
    /// once it is complete, with only the revision set in its header.
    ///
    /// # Errors
    /// [`Reason::FutureRevision`]; [`Reason::Compacted`], also if a pin has expired and
    /// its revision has been compacted.
    pub fn step(&mut self, state: &State, budget: Budget) -> Result<Option<TxnResponse>, Reason> {
        let mut left = budget;
        if self.succeeded.is_none() {
            check_pin(state, &self.now)?;
            let held =
                self.compares.step(&self.request.compare, &state.mvcc, self.now.at(), &mut left);
            let Some(succeeded) = held else { return Ok(None) };
            self.choose(state, succeeded)?;
        }
        loop {
            if self.range.is_none() {
                self.range = self.open_next(state)?;
            }
            let Some(range) = &mut self.range else { break };
            if left.keys == 0 {
                return Ok(None);
            }
            let step = range.step(state, budget)?;
            let Some(last) = range.gather(step, &mut self.kvs) else { return Ok(None) };
            left.spend(range.scanned_keys() + 1, 0);
            self.responses.push(ResponseOp { response: Some(Response::ResponseRange(last)) });
            self.deferred = range.take_deferred();
            self.range = None;
        }
        let header = ResponseHeader { revision: self.now.at().0, ..ResponseHeader::default() };
        Ok(Some(TxnResponse {
            header: Some(header),
            succeeded: self.succeeded == Some(true),
            responses: std::mem::take(&mut self.responses),
        }))
    }

    /// Selects a branch. Checks and pins the revisions of all its ranges before any is read.
    fn choose(&mut self, state: &State, succeeded: bool) -> Result<(), Reason> {
        let now = self.now.at();
        let branch = if succeeded { &self.request.success } else { &self.request.failure };
        for op in branch {
            let Some(Request::RequestRange(range)) = &op.request else { continue };
            check_range(&state.mvcc, now, range)?;
            let pin = match Revision(range.revision) {
                at if at.0 > 0 && at < now => Rc::new(state.pin(at, self.until)),
                _ => self.now.clone(),
            };
            self.pending.push_back((range, pin));
        }
        self.succeeded = Some(succeeded);
        Ok(())
    }

    /// Opens the next range, if any. This is done lazily because opening a range counts its keys.
    fn open_next(&mut self, state: &State) -> Result<Option<RangeCursor>, Reason> {
        let Some((request, pin)) = self.pending.pop_front() else { return Ok(None) };
        let range = RangeCursor::pinned(state, request, pin)?.with_header(self.now.at());
        Ok(Some(if self.defers {
            range.deferring(std::mem::take(&mut self.deferred))
        } else {
            range
        }))
    }
}
