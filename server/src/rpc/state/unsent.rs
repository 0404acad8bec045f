//! Keeps the timing of each unary call until the socket has taken the last byte of its response.
//!
//! A call closes when its handler responds, but the response may then wait for flow control or for
//! the socket. That wait is a part of the call's latency, so the call is reported only afterwards.
//!
//! ```text
//! response ──stream is blocked──► queued ──stream closes──► framed ──socket write──► reported
//!     └───────────────────────────────────────────────────────┘
//! ```
//!
//! Each entry belongs to an open stream or to buffered output. The connection limits both, so the
//! entries need no limit of their own.

use std::collections::{BTreeMap, VecDeque};

use ringbolt_io::MonoTime;
use ringbolt_proto::method::Mode;

use super::{CallState, ConnectionState};
use crate::codec::http2::{Http2, StreamId};
use crate::limits::{SUBJECT_BYTES_MAX, UNSENT_TIMINGS_CAPACITY};
use crate::rpc::timing::{Delivery, Timing};
use crate::rpc::{CallEvent, sampled};

/// The calls of one connection that have closed, but whose response is not written yet.
#[derive(Default)]
pub(super) struct Unsent {
    /// Responses that are in their stream's send queue.
    queued: BTreeMap<StreamId, Timing>,
    /// Responses that are in the output, with the offset at which each ends, in ascending order.
    framed: VecDeque<(u64, Timing)>,
}

impl Unsent {
    /// The memory of the entries.
    pub(super) fn bytes(&self) -> usize {
        (self.queued.len() + self.framed.len()) * (size_of::<(u64, Timing)>() + SUBJECT_BYTES_MAX)
    }
}

/// Whether a handler holds the responder of a call.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Handler {
    #[default]
    None,
    Running,
    /// The call has closed without a response, and is reported when the handler has ended.
    Awaited,
}

impl CallState {
    /// The timing of a unary call that has closed; `None` for any other call.
    #[inline]
    fn timing(&self) -> Option<Timing> {
        Some(Timing {
            method: self.request.method().filter(|method| method.mode == Mode::Unary)?,
            code: self.close_code.get()?,
            opened: self.opened,
            received: self.received.get(),
            marks: self.marks.get(),
            responded: self.response_started.get()?,
            subject: self.subject.take(),
        })
    }
}

impl ConnectionState {
    /// Follows the response of `call`, whose last frame has just been passed to `http`.
    #[inline]
    pub(crate) fn track_response(&self, call: &CallState, http: &mut Http2) {
        let Some(timing) = call.timing() else { return };
        if http.report_closing(call.id) {
            self.unsent.borrow_mut().queued.insert(call.id, timing);
        } else {
            self.unsent.borrow_mut().framed.push_back((http.output_end(), timing));
        }
    }

    /// Reports a call that has closed without a complete response from its handler. If the response
    /// has not begun, only the handler can tell where the call has waited, so the report is put off
    /// until the handler ends. For a write, that can take the rest of the request timeout.
    pub(super) fn report_unanswered(&self, call: &CallState) {
        if call.handler.get() == Handler::Running && !call.headers_sent.get() {
            call.handler.set(Handler::Awaited);
        } else if let Some(timing) = call.timing() {
            self.report(&timing, self.io.now(), Delivery::Abandoned);
        }
    }

    /// The handler of `call` has dropped its responder.
    #[inline]
    pub(crate) fn end_handler(&self, call: &CallState) {
        if call.handler.take() == Handler::Awaited
            && let Some(timing) = call.timing()
        {
            self.report(&timing, timing.responded, Delivery::Abandoned);
        }
    }

    /// Handles the queued responses whose streams have closed: those that were framed completely
    /// now wait for the socket, and those that were reset are reported as abandoned.
    pub(crate) fn collect_closed_streams(&self) {
        if self.unsent.borrow().queued.is_empty() {
            return;
        }
        let closings = self.http.borrow_mut().take_closings();
        let unsent = &mut *self.unsent.borrow_mut();
        for (id, end) in closings {
            let Some(timing) = unsent.queued.remove(&id) else { continue };
            match end {
                Some(end) => {
                    let position = unsent.framed.partition_point(|(other, _)| *other <= end);
                    unsent.framed.insert(position, (end, timing));
                }
                None => self.report(&timing, self.io.now(), Delivery::Abandoned),
            }
        }
    }

    /// Reports the responses that end within the first `offset` bytes of the connection's output,
    /// which the socket has just taken.
    pub(crate) fn report_written(&self, offset: u64) {
        let framed = &mut self.unsent.borrow_mut().framed;
        let mut now = None;
        while let Some((_, timing)) = framed.front().filter(|(end, _)| *end <= offset) {
            self.report(timing, *now.get_or_insert_with(|| self.io.now()), Delivery::Written);
            framed.pop_front();
        }
        if framed.is_empty() {
            framed.shrink_to(UNSENT_TIMINGS_CAPACITY);
        }
    }

    /// Reports all remaining responses, because the connection writes no more.
    pub(crate) fn abandon_responses(&self) {
        let Unsent { queued, framed } = self.unsent.take();
        for timing in framed.iter().map(|(_, timing)| timing).chain(queued.values()) {
            self.report(timing, self.io.now(), Delivery::Abandoned);
        }
    }

    fn report(&self, timing: &Timing, at: MonoTime, delivery: Delivery) {
        if let Some(sample) = &timing.subject.sample {
            sampled::finish_unary(sample, timing, &self.client, at, delivery);
        }
        self.context.service.observe(&CallEvent::Finished {
            timing,
            client: &self.client,
            at,
            delivery,
        });
    }
}
