//! Runs a `Range` in steps of bounded work.
//!
//! ```text
//!              step                    step                  step
//!   Scanning ────────► Scanning ... ──────────► Draining ... ──────► Done
//! ```
//! While scanning, the cursor counts and collects keys. Results in key order are returned by the
//! step that finds them. Results in any other order are buffered, and drained after the scan. Once
//! a limit is reached, the remaining keys are only counted, which is much cheaper than a visit.

use std::ops::ControlFlow;
use std::rc::Rc;

use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use ringbolt_proto::mvccpb::KeyValue;

use super::collect::Collector;
use super::encoded::EncodedKvs;
use crate::error::Reason;
use crate::limits::{
    APPLY_SLICE_KEYS, RANGE_COUNT_BACK_MAX, RANGE_STEP_BYTES_MAX, RANGE_STEP_KEYS_MAX,
};
use crate::mvcc::{Deferred, End, KeyRange, Mvcc, ScanAction, ScanCursor};
use crate::state::{Pin, State};
use crate::types::Revision;

/// The limits on the work of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The maximum number of live keys that the step visits, and of keys that it returns.
    pub keys: usize,
    /// The bytes of keys and values to return. The key that crosses the limit ends the step.
    pub bytes: usize,
}

impl Budget {
    /// The budget for a read that shares its core with writes: about 200 µs per step.
    pub const STEP: Budget = Budget { keys: RANGE_STEP_KEYS_MAX, bytes: RANGE_STEP_BYTES_MAX };
    /// The budget for one slice of a write.
    pub const APPLY: Budget = Budget { keys: APPLY_SLICE_KEYS, bytes: RANGE_STEP_BYTES_MAX };
    /// One key per step.
    pub const LEAST: Budget = Budget { keys: 1, bytes: 1 };
    /// No limit: the read finishes in one step.
    pub const UNLIMITED: Budget = Budget { keys: usize::MAX, bytes: usize::MAX };

    /// This budget, if any of it is left.
    pub(in crate::state) fn unspent(self) -> Option<Budget> {
        (self.keys > 0 && self.bytes > 0).then_some(self)
    }

    pub(in crate::state) fn spend(&mut self, keys: usize, bytes: usize) {
        (self.keys, self.bytes) =
            (self.keys.saturating_sub(keys), self.bytes.saturating_sub(bytes));
    }
}

/// The result of one step.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// The next key-values, possibly none. More steps are needed.
    More(Vec<KeyValue>),
    /// The final step: the header (revision only), `count`, `more` and the last key-values.
    Last(RangeResponse),
}

/// A range read in progress. It belongs to one request and lives on the keyspace's home shard.
///
/// The response consists of the key-values of all steps, concatenated. A cursor opened by
/// [`RangeCursor::unary`] pins its revision, so a compaction does not make the read fail.
#[derive(Debug)]
pub struct RangeCursor {
    at: Revision,
    header: Revision,
    /// The part of the range that is not yet scanned; `None` once the scan is complete.
    scan: Option<ScanCursor>,
    collector: Collector,
    count: u64,
    is_counted: bool,
    count_only: bool,
    /// The end of the range, if the request may be one page of a paginated list.
    pages_end: Option<End>,
    pin: Option<Rc<Pin>>,
    /// The number of keys, versions and events scanned so far.
    scanned_keys: usize,
}

impl RangeCursor {
    /// Opens a validated unary `Range` and pins its revision. The pin expires at `until`.
    ///
    /// # Errors
    /// [`Reason::FutureRevision`], [`Reason::Compacted`].
    pub fn unary(
        state: &State,
        request: &RangeRequest,
        until: MonoTime,
    ) -> Result<RangeCursor, Reason> {
        let at = state.mvcc.check_revision(request.revision)?;
        let pin = Rc::new(state.pin(at, until));
        RangeCursor::pinned(state, request, pin)
    }

    /// Opens a range at the revision of `pin`, ignoring the revision in the request.
    ///
    /// # Errors
    /// [`Reason::Compacted`] if the pin has expired and its revision has been compacted.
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

    /// Like [`RangeCursor::at`], but uses the cached count if the range continues an earlier page.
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

    /// Like [`RangeCursor::pinned`], for continuing a range whose count is already known. It does
    /// not scan beyond the limit to count, and the response's `count` is 0.
    ///
    /// # Errors
    /// As [`RangeCursor::pinned`].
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

    /// The cursor's pin, for opening more cursors at the same revision. `None` for a stream.
    #[must_use]
    pub fn pin(&self) -> Option<Rc<Pin>> {
        self.pin.clone()
    }

    /// Opens a cursor at `at`, which must be readable, without pinning it.
    pub(in crate::state) fn at(
        mvcc: &Mvcc,
        at: Revision,
        header: Revision,
        request: &RangeRequest,
    ) -> RangeCursor {
        let mut range = KeyRange::from_wire(&request.key, &request.range_end);
        let since = mvcc.changes_since(at);
        let is_counted = since <= RANGE_COUNT_BACK_MAX;
        let count = if is_counted { mvcc.count(&range, at) } else { 0 };
        let needs_walk = !is_counted || (!request.count_only && count > 0);
        // A request with limit 1 is a probe for the revision or for any key, not a page of a list.
        let is_page = request.limit > 1 && range.end != End::Single;
        if let Some(needed) = last_keys_needed(request).filter(|needed| *needed < count)
            && let Some(first) = mvcc.nth_live_key(&range.start, count - needed, at)
        {
            range.start = first.clone();
        }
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

    /// Sets the revision for the response header, instead of the current revision.
    pub(super) fn with_header(mut self, header: Revision) -> RangeCursor {
        self.header = header;
        self
    }

    /// Makes the cursor encode key-values during the scan instead of returning them, and buffer
    /// about `buffer_bytes_max` bytes. The range must be in key order.
    #[must_use]
    pub fn encoded(mut self, buffer_bytes_max: usize) -> RangeCursor {
        self.collector = self.collector.encoded(buffer_bytes_max);
        self
    }

    /// Makes the cursor leave patched values unbuilt in `deferred`, to bound the memory of a caller
    /// that keeps all key-values at once.
    #[must_use]
    pub fn deferring(mut self, deferred: Deferred) -> RangeCursor {
        self.defer_to(deferred);
        self
    }

    pub(super) fn defer_to(&mut self, deferred: Deferred) {
        self.collector.deferred = Some(deferred);
    }

    /// The values that the returned key-values lack; none without [`RangeCursor::deferring`].
    pub fn take_deferred(&mut self) -> Deferred {
        self.collector.deferred.take().unwrap_or_default()
    }

    /// The work done so far: the number of keys, versions and events scanned.
    pub(in crate::state) fn scanned_keys(&self) -> usize {
        self.scanned_keys
    }

    /// The key-values encoded so far.
    ///
    /// # Panics
    /// If [`RangeCursor::encoded`] was not called.
    pub fn encoding(&mut self) -> &mut EncodedKvs {
        self.collector.encoding()
    }

    /// Consumes the cursor and returns the encoded key-values.
    ///
    /// # Panics
    /// If [`RangeCursor::encoded`] was not called.
    #[must_use]
    pub fn into_encoded(self) -> EncodedKvs {
        self.collector.into_encoded()
    }

    /// True if the cursor's revision has been compacted and no live pin keeps it readable.
    pub(super) fn is_compacted(&self, state: &State) -> bool {
        let is_pinned = self.pin.as_ref().is_some_and(|pin| pin.is_live());
        !is_pinned && self.at < state.mvcc.compacted()
    }

    /// Runs one step within `budget`.
    ///
    /// # Errors
    /// [`Reason::Compacted`] if the revision was compacted meanwhile and is not pinned.
    pub fn step(&mut self, state: &State, budget: Budget) -> Result<Step, Reason> {
        state.mvcc.check_revision(0)?;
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

    /// Like [`RangeCursor::step`], for a caller that knows that the revision is still readable.
    pub(in crate::state) fn walk(&mut self, mvcc: &Mvcc, budget: Budget) -> Step {
        if let Some(scan) = self.scan.take() {
            self.scan = self.advance(mvcc, scan, budget);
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

    /// Adds the key-values of a step to `kvs`. After the last step, returns the whole response.
    pub fn gather(&self, step: Step, kvs: &mut Vec<KeyValue>) -> Option<RangeResponse> {
        match step {
            Step::More(more) => {
                if kvs.is_empty() && !more.is_empty() {
                    // Reserve the full size now, because growing later would copy all key-values so
                    // far in one step.
                    kvs.reserve(self.collector.expected(self.count));
                }
                kvs.extend(more);
                None
            }
            Step::Last(last) if kvs.is_empty() => Some(last),
            Step::Last(last) => {
                kvs.extend(last.kvs);
                Some(RangeResponse { kvs: std::mem::take(kvs), ..last })
            }
        }
    }

    /// Continues the scan and returns its remainder. Skipped keys and newer versions count against
    /// the scan budget, so a step at an old revision takes no longer than any other.
    fn advance(&mut self, mvcc: &Mvcc, scan: ScanCursor, budget: Budget) -> Option<ScanCursor> {
        let scan_budget_max = budget.keys.max(RANGE_STEP_KEYS_MAX);
        let mut scan_budget = scan_budget_max;
        let scan = match self.count_only || self.collector.is_full() {
            true if self.is_counted => None,
            true => scan.count_step(mvcc, self.at, &mut scan_budget, &mut self.count),
            false => self.collect(mvcc, scan, budget, &mut scan_budget),
        };
        self.scanned_keys += scan_budget_max - scan_budget;
        scan
    }

    /// Passes keys to the collector. Once that is full, the scan goes on only if it has to count.
    fn collect(
        &mut self,
        mvcc: &Mvcc,
        scan: ScanCursor,
        budget: Budget,
        scan_budget: &mut usize,
    ) -> Option<ScanCursor> {
        let mut seen_keys = 0_usize;
        let mut seen_bytes = 0_usize;
        mvcc.scan_step(scan, self.at, self.collector.values(), scan_budget, &mut |version| {
            if seen_keys == budget.keys || seen_bytes >= budget.bytes || self.collector.is_full() {
                return ScanAction::Pause;
            }
            seen_keys += 1;
            if !self.is_counted {
                self.count += 1;
            }
            if !self.collector.only_measures() {
                seen_bytes += version.key.len() + version.value.len();
            }
            match self.collector.push(&version) {
                ControlFlow::Break(()) if self.is_counted => ScanAction::Stop,
                _ => ScanAction::Continue,
            }
        })
    }
}

/// If only the last keys of a range can change its response, returns how many. That is one more
/// than the limit, because of the `more` flag.
fn last_keys_needed(request: &RangeRequest) -> Option<u64> {
    let is_reversed = request.sort_target == SortTarget::Key as i32
        && request.sort_order == SortOrder::Descend as i32;
    let limit = u64::try_from(request.limit).ok().filter(|limit| *limit > 0)?;
    (is_reversed && !has_filters(request)).then_some(limit + 1)
}

/// Whether a request has a bound on the create or mod revisions of its keys.
pub(in crate::state) fn has_filters(request: &RangeRequest) -> bool {
    let RangeRequest {
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
        ..
    } = *request;
    [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] != [0; 4]
}

/// Fails with [`Reason::Compacted`] if the pin has expired and its revision has been compacted.
pub(super) fn check_pin(state: &State, pin: &Pin) -> Result<(), Reason> {
    if !pin.is_live() || !state.is_loaded() {
        state.mvcc.check_revision(pin.at().0)?;
    }
    Ok(())
}
