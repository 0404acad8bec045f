//! A range in steps.
//!
//! ```text
//!             step                    step                  step
//!   Walking ────────► Walking ... ──────────► Emptying ... ──────► Done
//!     │ keys of the range, counted and kept      │ sorted keys leave
//!     └─ keys in key order leave at once
//! ```

use std::ops::ControlFlow;
use std::rc::Rc;

use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use ringbolt_proto::mvccpb::KeyValue;

use super::collect::Collector;
use super::encoded::EncodedKvs;
use crate::error::Reason;
use crate::limits::{RANGE_COUNT_BACK_MAX, RANGE_STEP_BYTES_MAX, RANGE_STEP_KEYS_MAX};
use crate::mvcc::{End, KeyRange, Mvcc, ScanAction, ScanCursor, Values};
use crate::state::{Pin, State};
use crate::types::Revision;

/// How much one step may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Keys it looks at, and keys it hands out, at most.
    pub keys: usize,
    /// Bytes of keys and values it hands out; the key that exceeds it is the last of the step.
    pub bytes: usize,
}

impl Budget {
    /// One step of a read that shares its core with writes: about 200 µs.
    pub const STEP: Budget = Budget { keys: RANGE_STEP_KEYS_MAX, bytes: RANGE_STEP_BYTES_MAX };
    /// Everything at once.
    pub const UNLIMITED: Budget = Budget { keys: usize::MAX, bytes: usize::MAX };
}

/// What a step brought.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Key-values, possibly none, and there is more to do.
    More(Vec<KeyValue>),
    /// The end: header (revision only), count, more, and the last key-values.
    Last(RangeResponse),
}

/// A range that is being read. It belongs to one request and lives on the keyspace's home shard.
///
/// Concatenating the key-values of all steps gives the answer. A cursor made by
/// [`RangeCursor::unary`] pins its revision: a compaction that passes it does not end the read.
#[derive(Debug)]
pub struct RangeCursor {
    at: Revision,
    header: Revision,
    /// What is still to be walked.
    scan: Option<ScanCursor>,
    collector: Collector,
    count: u64,
    is_counted: bool,
    count_only: bool,
    /// Where the range ends, if it is read page by page.
    pages_end: Option<End>,
    pin: Option<Rc<Pin>>,
    /// Keys, versions and changes it looked at so far.
    scanned_keys: usize,
}

impl RangeCursor {
    /// Opens a unary `Range` that was validated. Its revision is pinned, `until` at the longest.
    ///
    /// *Errors*: [`Reason::FutureRevision`], [`Reason::Compacted`].
    pub fn unary(
        state: &State,
        request: &RangeRequest,
        until: MonoTime,
    ) -> Result<RangeCursor, Reason> {
        let at = state.mvcc.check_revision(request.revision)?;
        let pin = Rc::new(state.pin(at, until));
        RangeCursor::pinned(state, request, pin)
    }

    /// Opens a range at the revision of a pin, whatever the request says.
    ///
    /// *Errors*: [`Reason::Compacted`]: the pin has expired, and the revision is gone.
    pub fn pinned(
        state: &State,
        request: &RangeRequest,
        pin: Rc<Pin>,
    ) -> Result<RangeCursor, Reason> {
        check_pin(state, &pin)?;
        let mut cursor = RangeCursor::page(state, pin.at(), request);
        cursor.pin = Some(pin);
        Ok(cursor)
    }

    /// As `at`, of a range that may go on where another one ended: that one knew its count.
    pub(super) fn page(state: &State, at: Revision, request: &RangeRequest) -> RangeCursor {
        let mut cursor = RangeCursor::at(&state.mvcc, at, state.mvcc.revision(), request);
        if !cursor.is_counted && !cursor.count_only && cursor.pages_end.is_some() {
            let range = KeyRange::from_wire(&request.key, &request.range_end);
            if let Some(left) = state.page_counts.remaining(&state.mvcc, at, &range) {
                (cursor.count, cursor.is_counted) = (left, true);
            }
        }
        cursor
    }

    /// As [`RangeCursor::pinned`], to go on with a range whose count is known already: nothing is
    /// looked at but what is handed out, and `count` of the answer is 0.
    ///
    /// *Errors*: as [`RangeCursor::pinned`].
    pub fn continued(
        state: &State,
        request: &RangeRequest,
        pin: Rc<Pin>,
    ) -> Result<RangeCursor, Reason> {
        check_pin(state, &pin)?;
        let range = KeyRange::from_wire(&request.key, &request.range_end);
        Ok(RangeCursor {
            at: pin.at(),
            header: state.mvcc.revision(),
            scan: Some(range.into()),
            collector: Collector::new(request),
            count: 0,
            is_counted: true,
            count_only: false,
            pages_end: None,
            pin: Some(pin),
            scanned_keys: 0,
        })
    }

    /// The pin of this range, to go on at its revision; none for a stream.
    #[must_use]
    pub fn pin(&self) -> Option<Rc<Pin>> {
        self.pin.clone()
    }

    /// Opens a cursor at a readable revision.
    pub(in crate::state) fn at(
        mvcc: &Mvcc,
        at: Revision,
        header: Revision,
        request: &RangeRequest,
    ) -> RangeCursor {
        let range = KeyRange::from_wire(&request.key, &request.range_end);
        let since = mvcc.changes_since(at);
        let is_counted = since <= RANGE_COUNT_BACK_MAX;
        let count = if is_counted { mvcc.count(&range, at) } else { 0 };
        let needs_walk = !is_counted || (!request.count_only && count > 0);
        // Who asks for one wants the revision, or to know whether there is any.
        let is_page = request.limit > 1 && range.end != End::Single;
        RangeCursor {
            at,
            header,
            pages_end: is_page.then(|| range.end.clone()),
            scan: needs_walk.then(|| range.into()),
            collector: Collector::new(request),
            count,
            is_counted,
            count_only: request.count_only,
            pin: None,
            scanned_keys: if is_counted { since } else { 0 },
        }
    }

    /// Shows this revision in its header, not the newest one.
    pub(super) fn with_header(mut self, header: Revision) -> RangeCursor {
        self.header = header;
        self
    }

    /// Encodes key-values as it finds them, instead of handing them out, and holds about `buffer_bytes_max`
    /// bytes of them. The range is in key order.
    #[must_use]
    pub fn encoded(mut self, buffer_bytes_max: usize) -> RangeCursor {
        self.collector = self.collector.encoded(buffer_bytes_max);
        self
    }

    /// How much work it was so far: keys, versions and changes that were looked at.
    pub(super) fn scanned_keys(&self) -> usize {
        self.scanned_keys
    }

    /// What was encoded so far.
    ///
    /// # Panics
    /// [`RangeCursor::encoded`] was not asked for.
    pub fn encoding(&mut self) -> &mut EncodedKvs {
        self.collector.encoding()
    }

    /// What was encoded.
    ///
    /// # Panics
    /// [`RangeCursor::encoded`] was not asked for.
    #[must_use]
    pub fn into_encoded(self) -> EncodedKvs {
        self.collector.into_encoded()
    }

    /// Whether a compaction has passed its revision, and no pin keeps that readable.
    pub(super) fn is_compacted(&self, state: &State) -> bool {
        let is_pinned = self.pin.as_ref().is_some_and(|pin| pin.is_live());
        !is_pinned && self.at < state.mvcc.compacted()
    }

    /// Does the next portion of work.
    ///
    /// *Errors*: [`Reason::Compacted`] if the revision was compacted meanwhile and is not pinned.
    pub fn step(&mut self, state: &State, budget: Budget) -> Result<Step, Reason> {
        if self.is_compacted(state) {
            return Err(Reason::Compacted);
        }
        let step = self.walk(&state.mvcc, budget);
        if matches!(step, Step::Last(_))
            && let Some(end) = self.pages_end.take()
        {
            match self.collector.next_page() {
                Some((next, count)) => {
                    state.page_counts.insert(self.at, end, next, self.count - count);
                }
                None => state.page_counts.finish_list(self.at, &end),
            }
        }
        Ok(step)
    }

    /// As [`RangeCursor::step`], at a revision that cannot go away.
    pub(super) fn walk(&mut self, mvcc: &Mvcc, budget: Budget) -> Step {
        if let Some(scan) = self.scan.take() {
            self.scan = self.visit(mvcc, scan, budget);
            if self.scan.is_some() {
                let can_emit = self.collector.is_in_key_order();
                return Step::More(if can_emit {
                    self.collector.take(Budget::UNLIMITED)
                } else {
                    vec![]
                });
            }
        }
        let more = self.collector.more() && !self.count_only;
        let kvs = self.collector.take(budget);
        if !self.collector.is_drained() {
            return Step::More(kvs);
        }
        let header = Some(ResponseHeader { revision: self.header.0, ..ResponseHeader::default() });
        let count = i64::try_from(self.count).expect("keys in memory are fewer than 2^63");
        Step::Last(RangeResponse { header, kvs, more, count })
    }

    /// Walks on and gives what is left. Keys that did not exist at the revision and versions that
    /// are newer count as looks, so that a step at an old revision is as short as any.
    fn visit(&mut self, mvcc: &Mvcc, scan: ScanCursor, budget: Budget) -> Option<ScanCursor> {
        let mut seen_keys = 0_usize;
        let mut seen_bytes = 0_usize;
        let scan_budget_max = budget.keys.max(RANGE_STEP_KEYS_MAX);
        let mut scan_budget = scan_budget_max;
        let values = match self.count_only || self.collector.is_full() {
            true => Values::KeysOnly,
            false => self.collector.values(),
        };
        let scan = mvcc.scan_step(scan, self.at, values, &mut scan_budget, &mut |version| {
            if seen_keys == budget.keys || seen_bytes >= budget.bytes {
                return ScanAction::Pause;
            }
            seen_keys += 1;
            if !self.is_counted {
                self.count += 1;
            }
            if self.count_only || self.collector.is_full() {
                return self.action_when_full();
            }
            seen_bytes += version.key.len() + version.value.len();
            match self.collector.push(&version) {
                ControlFlow::Continue(()) => ScanAction::Continue,
                ControlFlow::Break(()) => self.action_when_full(),
            }
        });
        self.scanned_keys += scan_budget_max - scan_budget;
        scan
    }

    /// Nothing more is wanted; the walk goes on only to count.
    fn action_when_full(&self) -> ScanAction {
        if self.is_counted { ScanAction::Stop } else { ScanAction::Continue }
    }
}

/// *Errors*: [`Reason::Compacted`]: the pin has expired, and its revision is gone.
pub(super) fn check_pin(state: &State, pin: &Pin) -> Result<(), Reason> {
    if !pin.is_live() {
        state.mvcc.check_revision(pin.at().0)?;
    }
    Ok(())
}
