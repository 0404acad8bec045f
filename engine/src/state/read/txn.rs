//! A transaction that only reads, in steps.
//!
//! ```text
//!             step                 step                 step
//!   Comparing ────► ... a branch is chosen ────► Reading ────► ... the answer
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

use super::cursor::{Budget, RangeCursor, Step, check_pin};
use super::transaction::{CompareCursor, check_range};
use crate::error::Reason;
use crate::state::{Pin, State};
use crate::types::Revision;

/// A transaction whose every operation is a `Range`, as it is being read. Compares and ranges see
/// the moment at which it was opened, whatever happens between two steps. Belongs to one request
/// and lives on the keyspace's home shard.
#[derive(Debug)]
pub struct TxnCursor<'a> {
    request: &'a TxnRequest,
    /// The newest revision when it was opened.
    now: Rc<Pin>,
    until: MonoTime,
    /// Compares that are not evaluated yet.
    compares: VecDeque<CompareCursor<'a>>,
    /// Whether all of them held, once that is known.
    succeeded: Option<bool>,
    /// Ranges of the chosen branch whose turn has not come, and their revisions.
    pending: VecDeque<(&'a RangeRequest, Rc<Pin>)>,
    /// The one that is being read.
    range: Option<RangeCursor>,
    /// What it gave so far.
    kvs: Vec<KeyValue>,
    responses: Vec<ResponseOp>,
}

impl<'a> TxnCursor<'a> {
    /// Opens a validated transaction of ranges alone. Its revisions are pinned, `until` at the
    /// longest.
    #[must_use]
    pub fn open(state: &State, request: &'a TxnRequest, until: MonoTime) -> TxnCursor<'a> {
        TxnCursor {
            request,
            now: Rc::new(state.pin(state.mvcc.revision(), until)),
            until,
            compares: request.compare.iter().map(CompareCursor::new).collect(),
            succeeded: None,
            pending: VecDeque::new(),
            range: None,
            kvs: Vec::new(),
            responses: Vec::new(),
        }
    }

    /// Does the next portion of work: many small compares and ranges, or a part of a large one. The
    /// answer when nothing is left, its header the revision only.
    ///
    /// *Errors*: [`Reason::FutureRevision`]; [`Reason::Compacted`], also when a pin has expired and
    /// its revision is gone.
    pub fn step(&mut self, state: &State, budget: Budget) -> Result<Option<TxnResponse>, Reason> {
        let mut left = budget;
        if self.succeeded.is_none() {
            let Some(succeeded) = self.compare(state, &mut left)? else { return Ok(None) };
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
            match range.step(state, budget)? {
                Step::More(kvs) => {
                    self.kvs.extend(kvs);
                    return Ok(None);
                }
                Step::Last(mut last) => {
                    left.keys = left.keys.saturating_sub(range.scanned_keys() + 1);
                    self.kvs.append(&mut last.kvs);
                    last.kvs = std::mem::take(&mut self.kvs);
                    let response = Some(Response::ResponseRange(last));
                    self.responses.push(ResponseOp { response });
                    self.range = None;
                }
            }
        }
        let header = ResponseHeader { revision: self.now.at().0, ..ResponseHeader::default() };
        Ok(Some(TxnResponse {
            header: Some(header),
            succeeded: self.succeeded == Some(true),
            responses: std::mem::take(&mut self.responses),
        }))
    }

    /// Goes on with the compares. Whether all hold, when that is known.
    fn compare(&mut self, state: &State, left: &mut Budget) -> Result<Option<bool>, Reason> {
        check_pin(state, &self.now)?;
        while let Some(compare) = self.compares.front_mut() {
            if left.keys == 0 {
                return Ok(None);
            }
            match compare.step(&state.mvcc, self.now.at(), left) {
                Some(true) => self.compares.pop_front(),
                Some(false) => return Ok(Some(false)),
                None => return Ok(None),
            };
            left.keys = left.keys.saturating_sub(1);
        }
        Ok(Some(true))
    }

    /// Takes a branch. The revisions of all its ranges are checked before the first one is read.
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

    /// Opens the next range, if there is one: that counts its keys, and is work as well.
    fn open_next(&mut self, state: &State) -> Result<Option<RangeCursor>, Reason> {
        let Some((request, pin)) = self.pending.pop_front() else { return Ok(None) };
        let range = RangeCursor::pinned(state, request, pin)?;
        Ok(Some(range.with_header(self.now.at())))
    }
}
