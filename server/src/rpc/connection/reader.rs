//! The reader task of a connection: turns HTTP/2 events into calls and dispatches them.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_engine::Reason;
use ringbolt_io::limits::READ_BYTES_MAX;
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::method::{Method, Mode};

use crate::budget::{Charge, Owner, Refusal};
use crate::codec::grpc::{Code, Kind, Status, respond};
use crate::codec::http2::{ErrorCode, Event, Head, StreamId};
use crate::limits::{
    CALLS_PER_CLOCK_CHECK, CLOSE_TIME_MAX, DISPATCH_TIME_SLICE, EVENTS_CAPACITY, LARGE_WRITE_BYTES,
    READ_PAUSE_MAX,
};
use crate::net::socket::Socket;
use crate::rpc::state::{CallState, ConnectionState, record_overload};
use crate::rpc::{Call, HttpCall, overload_status};

/// How long a socket stays open after a protocol error, so that the client can read the error.
pub const LINGER: Duration = Duration::from_millis(250);

/// Reads and dispatches requests until the connection ends. `first` holds the bytes already read.
pub(super) async fn read(state: &Rc<ConnectionState>, stream: &Socket, first: Bytes) {
    let mut reader =
        Reader { state, events: Vec::new(), pending: VecDeque::new(), upload_bytes: 0 };
    reader.receive(&first);
    drop(first);
    loop {
        while !reader.pending.is_empty() {
            // Dispatching stopped early. Let other tasks run before it continues.
            state.io.yield_foreground().await;
            if must_pause_dispatch(state) {
                pause(state, must_pause_dispatch).await;
            }
            reader.dispatch_pending(state.io.now());
        }
        if state.closed.get() {
            return;
        }
        if state.http.borrow().is_finished() {
            let failed = state.http.borrow().ended_by().is_some();
            return linger(&state.io, stream, if failed { LINGER } else { CLOSE_TIME_MAX }).await;
        }
        while state.has_output_backpressure() && !state.closed.get() {
            // Backpressure: read no more requests until the client has read its responses.
            state.drained.notified().await;
        }
        if state.must_pause_reads() {
            pause(state, ConnectionState::must_pause_reads).await;
        }
        let (outcome, buffer) = stream.read(Vec::new()).await;
        if reader.upload_bytes >= LARGE_WRITE_BYTES && buffer.len() >= READ_BYTES_MAX / 2 {
            // In the middle of a large request, let the small calls of other connections go first.
            let _charge = Charge::new(&state.context.share, Owner::Connections, buffer.len());
            state.io.yield_background().await;
        }
        match outcome {
            Ok(size) if size > 0 => reader.receive(&Bytes::from(buffer)),
            _ => return,
        }
    }
}

/// Whether the calls that have already been read must wait too, because memory is short.
fn must_pause_dispatch(state: &ConnectionState) -> bool {
    if !state.context.share.fill().must_pause_busy_connections() {
        return state.awaits_reads() && state.must_pause_reads();
    }
    state.must_pause_reads() || (state.has_output_backpressure() && !state.closed.get())
}

/// Backpressure: waits until enough of the connection's calls have been answered.
async fn pause(state: &ConnectionState, must_pause: fn(&ConnectionState) -> bool) {
    let answered = async {
        while must_pause(state) {
            state.drained.notified().await;
        }
    };
    if state.io.timeout(READ_PAUSE_MAX, answered).await.is_none() && state.awaits_reads() {
        state.are_reads_stalled.set(true);
    }
}

/// Discards input until the client closes or `time_max` has passed. Closing a socket with unread
/// input resets the connection, which can destroy the last bytes sent to the client.
pub async fn linger(io: &Io, stream: &Socket, time_max: Duration) {
    let drain = async { while let (Ok(1..), _) = stream.read(Vec::new()).await {} };
    let _ = io.timeout(time_max, drain).await;
}

/// Processes the bytes of each read. Its buffers are reused from one read to the next.
struct Reader<'a> {
    state: &'a Rc<ConnectionState>,
    events: Vec<Event>,
    /// Calls that may be ready for dispatch, or whose deadline is not tracked yet.
    pending: VecDeque<Rc<CallState>>,
    /// The request bytes that have arrived since a message was last completed. A high value means
    /// that a large request is arriving.
    upload_bytes: u64,
}

impl Reader<'_> {
    fn receive(&mut self, bytes: &Bytes) {
        let state = self.state;
        if state.closed.get() {
            // The connection has already cancelled its calls, so a call opened now would leak.
            return;
        }
        let now = state.io.now();
        let mut events = std::mem::take(&mut self.events);
        let had_handshake = state.http.borrow().is_handshake_done();
        let had_failed = state.http.borrow().ended_by().is_some();
        state.http.borrow_mut().receive(now, bytes, &mut events);
        if !had_failed && state.http.borrow().ended_by() == Some(ErrorCode::ENHANCE_YOUR_CALM) {
            Refusal::Protocol.record(&state.client.name);
        }
        if !had_handshake && state.http.borrow().is_handshake_done() {
            // The timer switches from the handshake timeout to keepalive.
            state.timer.notify();
        }
        for event in events.drain(..) {
            self.on_event(now, event);
        }
        events.shrink_to(EVENTS_CAPACITY);
        self.events = events;
        state.collect_closed_streams();
        self.dispatch_pending(now);
    }

    /// Dispatches pending calls until none is left or the time slice has expired.
    fn dispatch_pending(&mut self, now: MonoTime) {
        let state = self.state;
        for served in 1.. {
            let Some(call) = self.pending.pop_front() else { break };
            self.dispatch(now, &call);
            state.track_deadline(&call);
            // One read may bring hundreds of expensive Range calls.
            let check_clock = served % CALLS_PER_CLOCK_CHECK == 0;
            let is_over =
                || state.io.now().since(now) > DISPATCH_TIME_SLICE || state.awaits_reads();
            if state.must_yield() || (check_clock && is_over()) {
                break;
            }
        }
        state.adjust_windows();
        state.update_charges();
        let http = state.http.borrow();
        if http.has_output() || http.is_finished() {
            drop(http);
            state.output.notify();
        }
    }

    fn on_event(&mut self, now: MonoTime, event: Event) {
        match event {
            Event::Request { stream, head, end } => self.on_request(now, stream, &head, end),
            Event::Data { stream, bytes } => match self.state.call(stream) {
                Some(call) => self.on_data(now, &call, bytes),
                // The call ended before the client had sent everything.
                None => self.state.http.borrow_mut().consumed(stream, bytes.len()),
            },
            Event::End { stream } => {
                if let Some(call) = self.state.call(stream) {
                    call.inbox.borrow_mut().ended = true;
                    call.wake_receiver();
                    self.enqueue(&call);
                }
            }
            Event::Reset { stream, .. } => {
                if let Some(call) = self.state.call(stream) {
                    self.state.remove(&call, Code::Canceled);
                }
            }
            // A shorter keepalive interval applies after the client's GOAWAY.
            Event::Goaway { .. } => self.state.timer.notify(),
        }
    }

    fn on_request(&mut self, now: MonoTime, id: StreamId, head: &Rc<Head>, end: bool) {
        let request = self.state.parse_request(head);
        let rejection = match &request.kind {
            Kind::Call { method, .. } if self.state.is_over_budget() => {
                let status = overload_status(Reason::TooManyRequests, method);
                self.state.count_rejected(&request, method, &status);
                record_overload(&self.state.client, Some(method), &status);
                (200, status)
            }
            Kind::Call { timeout, .. } => {
                let deadline = timeout.map(|timeout| now + timeout);
                return self.open(now, id, &request, deadline, end);
            }
            Kind::Http
                if self.state.is_over_budget()
                    || (self.state.is_at_http_limit() && !request.is_gateway()) =>
            {
                Refusal::Call.record(&self.state.client.name);
                return self.state.http.borrow_mut().reset(id, ErrorCode::REFUSED_STREAM);
            }
            Kind::Http if self.state.context.web.is_some() => {
                return self.open(now, id, &request, None, end);
            }
            Kind::Http => request.wrong_content_type(),
            Kind::Rejected { http, status } => (*http, status.clone()),
        };
        let block = respond::trailers_only(rejection.0, request.content_type(), &rejection.1);
        // An error means that the stream has closed and needs no response.
        let _ = self.state.http.borrow_mut().send_block(id, block, true);
    }

    fn open(
        &mut self,
        now: MonoTime,
        id: StreamId,
        request: &Rc<crate::codec::grpc::Request>,
        deadline: Option<MonoTime>,
        end: bool,
    ) {
        if self.state.is_at_header_limit(&request.head) {
            // No normal client reaches this limit, so reset the stream without a gRPC status.
            Refusal::Protocol.record(&self.state.client.name);
            self.state.http.borrow_mut().reset(id, ErrorCode::ENHANCE_YOUR_CALM);
            return;
        }
        let call = self.state.open(id, request.clone(), deadline, now);
        call.inbox.borrow_mut().ended = end;
        self.pending.push_back(call);
    }

    fn on_data(&mut self, now: MonoTime, call: &Rc<CallState>, bytes: Bytes) {
        if matches!(call.request.kind, Kind::Http) {
            if !self.state.feed_body(call, &bytes) && self.state.remove(call, Code::Canceled) {
                Refusal::Call.record(&self.state.client.name);
                self.state.http.borrow_mut().reset(call.id, ErrorCode::ENHANCE_YOUR_CALM);
            }
            return call.wake_receiver();
        }
        self.upload_bytes += bytes.len() as u64;
        self.state.feed(call, bytes);
        if call.inbox.borrow().messages.is_empty() {
            return;
        }
        self.upload_bytes = 0;
        call.received.update(|earlier| earlier.min(now));
        call.wake_receiver();
        self.enqueue(call);
    }

    /// Queues a call for `dispatch`, unless it was dispatched or is already last in the queue.
    fn enqueue(&mut self, call: &Rc<CallState>) {
        let dispatched = call.inbox.borrow().dispatched;
        let queued = self.pending.back().is_some_and(|last| Rc::ptr_eq(last, call));
        if !dispatched && !queued {
            self.pending.push_back(call.clone());
        }
    }

    /// Passes a call to its service if it is ready and admitted. This runs after all events of the
    /// read were processed, so a call that was reset in the same read never starts.
    fn dispatch(&self, now: MonoTime, call: &Rc<CallState>) {
        let state = self.state;
        if call.close_code.get().is_some() || call.inbox.borrow().dispatched {
            return;
        }
        let method = match &call.request.kind {
            Kind::Call { method, .. } => *method,
            _ => {
                if call.inbox.borrow().ended || call.request.is_gateway() {
                    call.inbox.borrow_mut().dispatched = true;
                    let web = state
                        .context
                        .web
                        .clone()
                        .expect("HTTP calls are opened only with an HTTP service");
                    web.call(HttpCall::new(state, call));
                }
                return;
            }
        };
        if call.deadline.get().is_some_and(|deadline| deadline <= now) {
            return state.fail(call, Code::DeadlineExceeded, &Status::deadline_exceeded());
        }
        match ready(method, call) {
            Ok(false) => {}
            Ok(true) if state.rejects(call, method) => {
                let status = overload_status(Reason::TooManyRequests, method);
                state.fail(call, status.code, &status);
            }
            Ok(true) => {
                call.inbox.borrow_mut().dispatched = true;
                state.context.service.clone().call(Call::new(state, call, method));
                state.start_work(call, method);
            }
            Err(status) => state.fail(call, status.code, &status),
        }
    }
}

/// Whether a call can be dispatched: a bidirectional stream at once, any other call when its single
/// request is complete.
fn ready(method: &Method, call: &CallState) -> Result<bool, Status> {
    if method.mode == Mode::Bidi {
        return Ok(true);
    }
    let inbox = call.inbox.borrow();
    match inbox.messages.front() {
        Some(Ok(_)) if method.mode == Mode::ServerStream && inbox.messages.len() > 1 => {
            let text = "cardinality violation: received multiple request messages for \
                        non-client-streaming RPC";
            Err(Status::new(Code::Internal, text))
        }
        Some(Ok(_)) => Ok(true),
        Some(Err(status)) => Err(status.clone()),
        None if inbox.ended => Err(inbox.truncation_status()),
        None => Ok(false),
    }
}
