//! Flow control for *uploads*: requests that are too large for their stream's window.
//!
//! If many large requests arrived bit by bit, they could fill the memory budget before any of them
//! is complete. So an upload gets no flow-control credit until its whole size is reserved in the
//! budget, and then it gets all the credit that it needs, in one round trip. Half-received requests
//! therefore never wait for each other.
//!
//! A proxy may forward frames strictly in order, so that one stream without credit blocks the
//! others. For that reason, every upload for which there is room gets its credit at once.
//!
//! ```text
//! first window ──continue_upload──► queued ──activate──► active ──end_upload──► complete
//!                                     ▲                    │ expire_uploads: the sender stalls
//!                                     └──── more data ──── stalled, charged for what it has sent
//! ```
//!
//! Thousands of streams could fill the memory with their initial windows alone. The connection then
//! shrinks those windows, so that all but the smallest requests become uploads.

use std::collections::BTreeMap;
use std::rc::Rc;

use ringbolt_io::{MonoTime, TaskHandle};

use super::{CallState, ConnectionState, Inbox};
use crate::budget::{Charge, Need, Pace, Refusal};
use crate::codec::http2::StreamId;
use crate::limits::{
    PARTIAL_BYTES_LOW_MEMORY_MAX, PARTIAL_BYTES_MAX, STREAM_WINDOW_BYTES, UPLOADS_ACTIVE_MAX,
};

/// The uploads of one connection.
#[derive(Default)]
pub(super) struct Uploads {
    /// The uploads that wait for their reservation, keyed by their order of arrival.
    queue: BTreeMap<u64, StreamId>,
    last_place: u64,
    /// The task that waits for the reservation of the first queued upload.
    reserving: Option<TaskHandle>,
    active: BTreeMap<StreamId, Pace>,
    /// The sum of the reservations of the active uploads.
    pub active_bytes: usize,
    /// All payload that has arrived for active uploads.
    pub received_bytes: usize,
}

/// Where a call is in the flow control of uploads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Upload {
    #[default]
    Idle,
    Queued(u64),
    Active,
}

impl Uploads {
    /// When the pace of an active upload has to be checked next.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.active.values().map(Pace::due).min()
    }
}

impl ConnectionState {
    /// Sees to it that a call whose single request is incomplete gets the credit for the rest.
    pub(super) fn continue_upload(&self, call: &CallState) {
        let mut inbox = call.inbox.borrow_mut();
        let Some(size) = call.upload_bytes(&inbox) else { return };
        let missing = self.http.borrow().missing_payload(call.id, size);
        inbox.stalled_since = inbox.stalled_since.map(|_| self.io.now());
        match inbox.upload {
            Upload::Active => self.http.borrow_mut().open_stream_window(call.id, missing),
            Upload::Queued(_) => {}
            Upload::Idle
                if size <= STREAM_WINDOW_BYTES as usize
                    && self.http.borrow().is_window_open(call.id, missing) => {}
            Upload::Idle => {
                let mut uploads = self.uploads.borrow_mut();
                uploads.last_place += 1;
                let place = uploads.last_place;
                uploads.queue.insert(place, call.id);
                inbox.upload = Upload::Queued(place);
                drop((inbox, uploads));
                self.start_uploads();
            }
        }
    }

    /// Takes a call out of the uploads, and lets the next ones start. It keeps its reservation.
    #[cold]
    pub(super) fn end_upload(&self, call: &CallState) {
        let (mut inbox, mut uploads) = (call.inbox.borrow_mut(), self.uploads.borrow_mut());
        let mut reserving = None;
        match std::mem::take(&mut inbox.upload) {
            Upload::Idle => {}
            Upload::Queued(place) => {
                if uploads.queue.keys().next() == Some(&place) {
                    reserving = uploads.reserving.take();
                }
                uploads.queue.remove(&place);
            }
            Upload::Active => {
                uploads.active.remove(&call.id);
                uploads.active_bytes -= inbox.reservation.as_ref().map_or(0, Charge::bytes);
            }
        }
        drop((inbox, uploads));
        reserving.iter().for_each(TaskHandle::abort);
        self.start_uploads();
    }

    /// Takes the reservation from each active upload whose sender has stalled.
    pub(super) fn expire_uploads(&self, now: MonoTime) {
        let (mut stalled, is_alone) = (Vec::new(), self.uploads.borrow().queue.is_empty());
        let received_bytes = self.uploads.borrow().received_bytes;
        for (id, pace) in &mut self.uploads.borrow_mut().active {
            let call = self.call(*id).expect("an upload belongs to an open call");
            let inbox = call.inbox.borrow();
            // An upload that holds the overdraft (the reservation that may exceed the budget) keeps
            // it while no other call waits. Without it, a request above the budget would be shed
            // for a mere pause.
            let is_spared = is_alone
                && inbox.reservation.as_ref().is_some_and(Charge::is_overdraft)
                && !self.context.share.is_starved(now);
            if pace.is_too_slow(now, inbox.progress(received_bytes)) && !is_spared {
                stalled.push(call.clone());
            }
        }
        if !is_alone && !stalled.is_empty() {
            Refusal::Upload.record(&self.client.name);
        }
        for call in stalled {
            self.resize_buffer(&mut call.inbox.borrow_mut(), 0);
            self.end_upload(&call);
            call.inbox.borrow_mut().stalled_since = Some(now);
            self.release_reservation(&call);
            self.update_charges();
        }
    }

    /// Narrows the streams' windows while partial requests without a reservation hold much memory,
    /// and widens them when those are through.
    #[inline]
    pub(crate) fn adjust_windows(&self) {
        let is_narrow = self.http.borrow().is_narrow();
        if !is_narrow && self.assembling_bytes.get() <= PARTIAL_BYTES_LOW_MEMORY_MAX {
            return;
        }
        let partial_bytes = self.assembling_bytes.get() - self.uploads.borrow().active_bytes;
        let low_memory = self.context.share.fill().must_shrink_buffers();
        let limit = if low_memory { PARTIAL_BYTES_LOW_MEMORY_MAX } else { PARTIAL_BYTES_MAX };
        if !is_narrow && partial_bytes > limit {
            self.http.borrow_mut().narrow_windows();
            let ids = self.http.borrow().stream_ids();
            ids.into_iter().filter_map(|id| self.call(id)).for_each(|it| self.continue_upload(&it));
        } else if is_narrow && partial_bytes < limit / 4 && self.uploads.borrow().queue.is_empty() {
            self.http.borrow_mut().widen_windows();
        }
    }

    /// Activates queued uploads as far as the connection's allowance and the budget permit.
    fn start_uploads(&self) {
        let share = &self.context.share;
        while let Some(call) = self.first_queued() {
            let size = call.upload_bytes(&call.inbox.borrow()).expect("an upload has a size");
            let allowance = share.fill().upload_bytes_max();
            let count = self.uploads.borrow().active.len();
            let bytes = self.uploads.borrow().active_bytes + size;
            if count >= UPLOADS_ACTIVE_MAX || (count > 0 && bytes > allowance) {
                return;
            }
            if let Some(reservation) = share.try_reserve(size) {
                self.activate(&call, reservation);
                continue;
            } else if count > 0 {
                // Try again when one of the active uploads ends.
                return;
            }
            let state = self.this.upgrade().expect("the connection is in use");
            let reserving = self.io.spawn("upload", async move {
                let reservation = state.context.share.reserve(&state.io, Need::Request, size).await;
                state.uploads.borrow_mut().reserving = None;
                state.activate(&call, reservation);
                state.start_uploads();
            });
            self.uploads.borrow_mut().reserving = Some(reserving);
        }
    }

    /// The first queued upload, unless it is already waiting for its reservation.
    fn first_queued(&self) -> Option<Rc<CallState>> {
        let uploads = self.uploads.borrow();
        let may_start = uploads.reserving.is_none() && !self.closed.get();
        self.call(*uploads.queue.values().next().filter(|_| may_start)?)
    }

    /// Allocates the buffer of the first queued upload and opens the windows for it.
    fn activate(&self, call: &CallState, reservation: Charge) {
        let (size, mut inbox) = (reservation.bytes(), call.inbox.borrow_mut());
        self.resize_buffer(&mut inbox, size);
        self.reserved_bytes.update(|bytes| bytes + size);
        (inbox.upload, inbox.reservation) = (Upload::Active, Some(reservation));
        inbox.stalled_since = None;
        let mut uploads = self.uploads.borrow_mut();
        let pace = Pace::new(self.io.now(), inbox.progress(uploads.received_bytes));
        uploads.queue.pop_first();
        uploads.active.insert(call.id, pace);
        uploads.active_bytes += size;
        let mut http = self.http.borrow_mut();
        let missing = http.missing_payload(call.id, size);
        http.open_stream_window(call.id, missing);
        http.open_connection_window(uploads.active_bytes);
        drop((inbox, uploads, http));
        self.update_charges();
        self.output.notify();
        if pace.due() < self.wakes_at.get() {
            self.timer.notify();
        }
    }

    fn resize_buffer(&self, inbox: &mut Inbox, capacity: usize) {
        let before = inbox.assembler.held_bytes();
        inbox.assembler.set_capacity(capacity);
        self.count_assembling(before, inbox.assembler.held_bytes());
    }
}

impl Inbox {
    /// The byte count by which an upload's speed is judged. The uploads of a connection share its
    /// bandwidth, so they are judged together, by `together_bytes`. Only one that holds the
    /// overdraft, which others wait for, is judged by its own bytes.
    fn progress(&self, together_bytes: usize) -> usize {
        let is_overdraft = self.reservation.as_ref().is_some_and(Charge::is_overdraft);
        if is_overdraft { self.assembler.received_bytes() } else { together_bytes }
    }
}

impl CallState {
    /// The size of the call's single request, once its prefix has arrived and while the rest has
    /// not. Always `None` for a bidirectional stream, which may be blocked until its client reads
    /// responses, and so has no uploads.
    #[inline]
    pub(super) fn upload_bytes(&self, inbox: &Inbox) -> Option<usize> {
        let is_awaited = inbox.messages.is_empty() && !inbox.dispatched && !self.is_bidi();
        is_awaited.then(|| inbox.assembler.expected_bytes())?
    }
}
