//! Charges a connection's memory to the budget, and limits the connection when memory is short.
//!
//! Under memory pressure, a connection stops reading, rejects new calls, or *sheds* (ends) the
//! calls that hold the most memory.
//!
//! A unary call is *working* from its dispatch until its response begins, unless it waits for
//! another client, as `Lock` does. The memory of a working call is freed without the client's help,
//! so the connection waits for such calls and never sheds them.

use std::cmp::Reverse;

use ringbolt_engine::Reason;
use ringbolt_proto::method::{Method, Mode, Name};

use super::uploads::Upload;
use super::{CallState, ConnectionState};
use crate::budget::{BudgetShare, Holder, Owner, Refusal, policy};
use crate::codec::grpc::{Code, Status};
use crate::codec::http2::{ErrorCode, StreamId};
use crate::limits::{
    CALL_BYTES, CONNECTION_BYTES, PACE_INTERVAL, SMALL_HOLDER_BYTES, UNANSWERED_READS_MIN,
    WORKING_BYTES_LOW_MEMORY_MAX, WORKING_CALLS_MAX,
};
use crate::rpc::timing::Marks;
use crate::rpc::{ClientInfo, error};

/// The status for a call of `method` that is rejected or shed because the server is overloaded.
pub fn overload_status(reason: Reason, method: &Method) -> Status {
    let mut status = error::status_of(reason);
    if method.name == Name::Watch {
        // Only on `Unavailable` do etcd clients reopen the stream instead of ending its watchers.
        status.code = Code::Unavailable;
    }
    status
}

/// Records a refusal if a call ends with `status` for overload, whichever layer has found that.
#[inline]
pub(crate) fn record_overload(client: &ClientInfo, method: Option<&Method>, status: &Status) {
    if status.message == error::TOO_MANY_REQUESTS {
        let path = || method.iter().map(|method| ("method", method.path.into())).collect();
        Refusal::Call.record_with(Some(&client.name), path);
    }
}

/// Whether a call of `method` must be rejected because the watchers are at their limit.
/// `held_bytes` is what its client holds.
pub(crate) fn rejects_watch(share: &BudgetShare, method: &Method, held_bytes: usize) -> bool {
    method.name == Name::Watch && !share.fill().admits_watch_stream(held_bytes)
}

/// Whether a call of `method` gets its response without waiting for any client.
pub(crate) fn is_work(method: &Method) -> bool {
    method.mode == Mode::Unary && !matches!(method.name, Name::Lock | Name::ElectionCampaign)
}

/// Whether a call of `method` has no effect, and a response whose size depends on what is stored.
/// `Alarm` may have an effect, but one that is safe to repeat.
#[inline]
pub(crate) fn is_read(method: &Method) -> bool {
    matches!(
        method.name,
        Name::Range
            | Name::RangeStream
            | Name::LeaseTimeToLive
            | Name::LeaseLeases
            | Name::MemberList
            | Name::Alarm
            | Name::Status
            | Name::UserGet
            | Name::UserList
            | Name::RoleGet
            | Name::RoleList
            | Name::ElectionLeader
    )
}

impl ConnectionState {
    /// Updates the connection's charges against the memory budget.
    pub(crate) fn update_charges(&self) {
        let now = if self.closed.get() {
            (0, 0, 0)
        } else {
            let http = self.http.borrow();
            // A call that has responded is charged until its stream has been sent completely.
            let open = self.calls_open().max(http.streams_open());
            let requests = self.assembling_bytes.get() + self.request_bytes.get();
            let unreserved = requests.saturating_sub(self.reserved_bytes.get());
            (
                CONNECTION_BYTES + http.unfinished_bytes(),
                open * CALL_BYTES + self.head_bytes.get() + unreserved,
                http.buffered_bytes() + self.writing_bytes.get() + self.unsent.borrow().bytes(),
            )
        };
        let (share, (connection, calls, output)) = (&self.context.share, self.charged.replace(now));
        share.recharge(Owner::Connections, connection, now.0);
        share.recharge(Owner::Calls, calls, now.1);
        share.recharge(Owner::Output, output, now.2);
    }

    /// Records that the service has taken a call. One that has responded at once costs nothing.
    #[inline]
    pub(crate) fn start_work(&self, call: &CallState, method: &Method) {
        if call.close_code.get().is_some() {
            return;
        }
        if is_read(method) && !call.headers_sent.get() {
            self.count_as_read(call);
        }
        if !is_work(method) || call.headers_sent.get() {
            return self.release_reservation(call);
        }
        call.working_bytes.set(CALL_BYTES + call.request_bytes.get());
        self.working.update(|(calls, bytes)| (calls + 1, bytes + call.working_bytes.get()));
    }

    /// Records that an open call has no effect, and that its response has not begun.
    #[inline]
    pub(crate) fn count_as_read(&self, call: &CallState) {
        if !call.is_unanswered_read.replace(true) {
            self.unanswered_reads.update(|count| count + 1);
            self.context.share.unanswered_reads.update(|count| count + 1);
        }
    }

    /// Ends a call that only reads, if the connection may take no more memory.
    pub(crate) fn refuse_read_over_budget(&self, call: &CallState) {
        let is_read =
            call.is_unanswered_read.get() || matches!(call.marks.get(), Marks::Read { .. });
        if is_read && self.is_over_budget() {
            let status = error::status_of(Reason::TooManyRequests);
            self.fail(call, status.code, &status);
        }
    }

    /// Records that a call has begun its response or has closed.
    #[inline]
    pub(crate) fn end_work(&self, call: &CallState) {
        let own = call.working_bytes.take();
        if own > 0 {
            self.working.update(|(calls, bytes)| (calls - 1, bytes - own));
        }
        if call.is_unanswered_read.take() {
            self.unanswered_reads.update(|count| count - 1);
            self.context.share.unanswered_reads.update(|count| count - 1);
            self.are_reads_stalled.update(|is_stalled| is_stalled && self.has_many_reads());
        }
        self.release_reservation(call);
    }

    /// Records how much of a call's response waits in the relay, so that shedding finds it.
    #[inline]
    pub(crate) fn set_relayed_bytes(&self, call: &CallState, bytes: usize) {
        self.relayed_bytes.update(|sum| sum - call.relayed_bytes.replace(bytes) + bytes);
    }

    /// Ends the reservation for a call's large request. From here on, the connection is charged for
    /// that memory instead.
    #[inline]
    pub(super) fn release_reservation(&self, call: &CallState) {
        if self.reserved_bytes.get() > 0
            && let Some(reservation) = call.inbox.borrow_mut().reservation.take()
        {
            self.reserved_bytes.update(|bytes| bytes - reservation.bytes());
        }
    }

    /// Backpressure: whether the reader must wait for working calls before it takes more.
    #[inline]
    pub(crate) fn must_pause_reads(&self) -> bool {
        let (calls, bytes) = self.working.get();
        let share = &self.context.share;
        // Keep reading if a result waits for the memory of this connection's unsent responses: only
        // the client's window updates can free that memory.
        let needs_credit = || self.http.borrow().has_queued_payload() && share.has_waiting_result();
        bytes > WORKING_BYTES_LOW_MEMORY_MAX
            && (calls >= WORKING_CALLS_MAX
                || (share.fill().must_pause_busy_connections() && !needs_credit()))
            || (self.awaits_reads() && !needs_credit())
    }

    /// Whether this connection has so many unanswered reads that their responses could fill the
    /// budget.
    #[inline]
    fn has_many_reads(&self) -> bool {
        let share = &self.context.share;
        self.unanswered_reads.get() > UNANSWERED_READS_MIN
            && policy::are_reads_excessive(share.unanswered_reads.get(), share.bytes())
    }

    /// Whether further calls should wait for the responses to some reads.
    #[inline]
    pub(crate) fn awaits_reads(&self) -> bool {
        self.has_many_reads() && !self.are_reads_stalled.get()
    }

    /// Whether the budget is exhausted and this connection holds much, so that it may take no more.
    #[inline]
    pub(crate) fn is_over_budget(&self) -> bool {
        let is_over = || {
            self.charged_bytes() > SMALL_HOLDER_BYTES
                && self.context.share.fill().refuses_large_holders()
        };
        // The charges may be stale: the frames just received may have closed calls.
        is_over() && {
            self.update_charges();
            is_over()
        }
    }

    /// Admission control: whether a call that is ready for its service must be rejected.
    #[inline]
    pub(crate) fn rejects(&self, call: &CallState, method: &Method) -> bool {
        if method.name == Name::Watch {
            // Bring the charges up to date first, because one socket read can open hundreds of
            // streams.
            self.update_charges();
        }
        (self.is_over_budget() && call.inbox.borrow().reservation.is_none())
            || rejects_watch(&self.context.share, method, self.charged_bytes())
    }

    /// What the connection is charged beyond an idle one, without its reservations.
    fn charged_bytes(&self) -> usize {
        let (connection, calls, output) = self.charged.get();
        (connection + calls + output + self.relayed_bytes.get()).saturating_sub(CONNECTION_BYTES)
    }

    /// The memory that ending a stream would free, or `None` if the stream must not be shed.
    fn sheddable_bytes(&self, id: StreamId) -> Option<usize> {
        let output = CALL_BYTES + self.http.borrow().queued_bytes(id);
        let Some(call) = self.call(id) else { return Some(output) };
        let inbox = call.inbox.borrow();
        let input = inbox.assembler.held_bytes() + inbox.body.capacity() + call.request_bytes.get();
        let is_spared = call.working_bytes.get() > 0 || inbox.upload == Upload::Active;
        (!is_spared).then_some(output + input + call.head_bytes + call.relayed_bytes.get())
    }

    fn log_shedding(&self) {
        let held = || vec![("held-bytes", (self.held_bytes() as u64).into())];
        Refusal::Shed.record_with(Some(&self.client.name), held);
    }

    fn shed_stream(&self, id: StreamId) {
        let call = self.call(id);
        // "too many requests" tells the client that its call had no effect, so a call that may have
        // had one is reset instead.
        let has_no_effect = |call: &CallState, method: &Method| {
            method.mode != Mode::Unary || method.name == Name::Range || !call.headers_sent.get()
        };
        if let Some(call) = &call
            && let Some(method) = call.request.method().filter(|it| has_no_effect(call, it))
        {
            self.http.borrow_mut().discard_payload(id);
            let status = overload_status(Reason::TooManyRequests, method);
            return self.fail(call, status.code, &status);
        }
        if let Some(call) = &call {
            self.remove(call, Code::ResourceExhausted);
        }
        self.http.borrow_mut().reset(id, ErrorCode::ENHANCE_YOUR_CALM);
    }
}

impl Holder for ConnectionState {
    fn held_bytes(&self) -> usize {
        let passing = self.working.get().1 + self.uploads.borrow().active_bytes;
        (self.charged_bytes() + self.reserved_bytes.get()).saturating_sub(passing)
    }

    fn shed_stalled(&self) {
        if self.assembling_bytes.get() <= SMALL_HOLDER_BYTES {
            return;
        }
        let (now, ids) = (self.io.now(), self.http.borrow().stream_ids());
        for call in ids.into_iter().filter_map(|id| self.call(id)) {
            let inbox = call.inbox.borrow();
            let since = call.upload_bytes(&inbox).and(inbox.stalled_since);
            drop(inbox);
            // A sender has stalled only if it could send: it has credit, and the server is reading.
            let may_send =
                || self.http.borrow().is_window_open(call.id, 1) && !self.must_pause_reads();
            if since.is_some_and(|since| since + PACE_INTERVAL <= now) && may_send() {
                self.log_shedding();
                self.shed_stream(call.id);
            }
        }
        self.update_charges();
    }

    fn shed(&self, bytes: usize) {
        let ids = self.http.borrow().stream_ids().into_iter();
        let mut streams: Vec<_> =
            ids.filter_map(|id| Some((self.sheddable_bytes(id)?, id))).collect();
        streams.sort_unstable_by_key(|stream| Reverse(*stream));
        self.log_shedding();
        if streams.is_empty() && self.calls_open() == 0 {
            // With no call left, the memory is output that the client does not read, or frames that
            // it does not finish. Only closing the connection frees it.
            self.http.borrow_mut().fail(ErrorCode::ENHANCE_YOUR_CALM, "too many requests");
            self.timer.notify();
        }
        let mut freed = 0;
        for (size, id) in streams {
            if freed >= bytes {
                break;
            }
            self.shed_stream(id);
            freed += size;
        }
        self.update_charges();
        self.output.notify();
    }
}
