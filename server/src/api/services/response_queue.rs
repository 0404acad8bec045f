//! Responses to writes that wait until there is memory for copying their values.
//!
//! What a write returns is known only once it is applied, and one batch may have thousands of
//! writes that each return a value. Until such a response is sent, it only refers to the store's
//! values. So while unsent responses fill the budget, it waits here instead of being copied. A
//! short list of leases, or of a lease's keys, waits here too.
//!
//! - RQ1 Responses begin to wait only at a memory pressure so high that shedding (ending the calls
//!   of the largest holders) would relieve it within a second.
//! - RQ2 Connections take turns, and each may send `RESPONSE_ALLOWANCE_BYTES` per interval however
//!   full the budget is. So a client that does not read holds up only its own responses. All
//!   clients of the JSON gateway count as one connection.
//! - RQ3 After the request timeout, the call fails like any write whose outcome is unknown.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use ringbolt_engine::Reason;
use ringbolt_io::MonoTime;

use super::Keyspace;
use crate::budget::{Charge, Refusal};
use crate::limits::{
    BUDGET_POLL_INTERVAL, COPIED_PAYLOAD_BYTES_MAX, RESPONSE_ALLOWANCE_BYTES,
    RESPONSE_ALLOWANCE_INTERVAL,
};
use crate::rpc::error::status_of;
use crate::rpc::{Call, GATEWAY_FIELD};

/// The waiting responses of one keyspace, in one queue (a *line*) for each connection. A task
/// serves them while any line exists.
#[derive(Default)]
pub(super) struct ResponseQueue {
    /// By the address of the connection's `ClientInfo`, and 0 for the gateway.
    lines: RefCell<BTreeMap<usize, Line>>,
    is_served: Cell<bool>,
}

#[derive(Default)]
struct Line {
    /// What the connection has sent in this interval.
    sent_bytes: usize,
    waiting: VecDeque<Box<Waiting>>,
}

type Respond = dyn FnOnce(&Rc<Keyspace>, Call);

struct Waiting {
    call: Call,
    bytes: usize,
    deadline: MonoTime,
    respond: Box<Respond>,
    _charge: Charge,
}

/// Runs `respond`, which queues about `bytes` for the client, at once or when there is room.
#[inline]
pub(super) fn send(
    keyspace: &Rc<Keyspace>,
    call: Call,
    bytes: usize,
    respond: impl FnOnce(&Rc<Keyspace>, Call) + 'static,
) {
    if bytes <= COPIED_PAYLOAD_BYTES_MAX
        || !(keyspace.responses.is_served.get() || keyspace.share.is_output_excessive())
    {
        return respond(keyspace, call);
    }
    send_or_wait(keyspace, call, bytes, Box::new(respond));
}

#[cold]
fn send_or_wait(keyspace: &Rc<Keyspace>, call: Call, bytes: usize, respond: Box<Respond>) {
    let queue = &keyspace.responses;
    if !queue.is_served.replace(true) {
        keyspace.io.spawn("response-queue", serve(keyspace.clone()));
    }
    let mut lines = queue.lines.borrow_mut();
    let line = lines.entry(line_of(&call)).or_default();
    if line.waiting.is_empty() && line.admits(bytes, !keyspace.share.is_output_excessive()) {
        drop(lines);
        return respond(keyspace, call);
    }
    let deadline = keyspace.io.now() + keyspace.replica.config().request_timeout();
    let _charge = keyspace.charge(size_of::<Waiting>() + size_of_val(&*respond));
    line.waiting.push_back(Box::new(Waiting { call, bytes, deadline, respond, _charge }));
}

/// A gateway connection has one call at a time, so its own allowance would never make it wait.
fn line_of(call: &Call) -> usize {
    if call.metadata.get(GATEWAY_FIELD).is_some() { 0 } else { Rc::as_ptr(&call.client).addr() }
}

impl Line {
    /// Whether the connection may send `bytes` now. If so, they count against its allowance (RQ2).
    fn admits(&mut self, bytes: usize, has_room: bool) -> bool {
        let is_admitted = has_room || self.sent_bytes < RESPONSE_ALLOWANCE_BYTES;
        self.sent_bytes += if is_admitted { bytes } else { 0 };
        is_admitted
    }
}

async fn serve(keyspace: Rc<Keyspace>) {
    let (io, queue) = (&keyspace.io, &keyspace.responses);
    let _waiting = keyspace.share.note_waiting_responses();
    while !queue.lines.borrow().is_empty() {
        let interval_end = io.now() + RESPONSE_ALLOWANCE_INTERVAL;
        while io.now() < interval_end {
            if take_turns(&keyspace) {
                io.yield_foreground().await;
            } else {
                io.sleep(BUDGET_POLL_INTERVAL).await;
            }
        }
        end_interval(&keyspace);
    }
    queue.is_served.set(false);
}

/// Sends the oldest response of each connection that may send. Returns whether there was any.
fn take_turns(keyspace: &Rc<Keyspace>) -> bool {
    let lines = &keyspace.responses.lines;
    let next = |connection: usize| {
        let mut lines = lines.borrow_mut();
        let line = lines.get_mut(&connection)?;
        let bytes = line.waiting.front()?.bytes;
        line.admits(bytes, keyspace.share.has_output_room()).then(|| line.waiting.pop_front())?
    };
    let connections: Vec<usize> = lines.borrow().keys().copied().collect();
    let mut has_sent = false;
    for waiting in connections.into_iter().filter_map(next) {
        (waiting.respond)(keyspace, waiting.call);
        has_sent = true;
    }
    has_sent
}

/// Renews the allowances, and ends the calls that have closed or have waited too long (RQ3).
fn end_interval(keyspace: &Keyspace) {
    let (now, mut ended) = (keyspace.io.now(), Vec::new());
    keyspace.responses.lines.borrow_mut().retain(|_, line| {
        for waiting in std::mem::take(line).waiting {
            match waiting.deadline <= now || waiting.call.responder.is_closed() {
                true => ended.push(waiting.call),
                false => line.waiting.push_back(waiting),
            }
        }
        !line.waiting.is_empty()
    });
    for call in ended {
        if !call.responder.is_closed() {
            Refusal::Shed.record(&call.client.name);
        }
        call.responder.finish(status_of(Reason::Timeout));
    }
}
