//! The writes that wait before they are proposed. A write waits first for the window that limits
//! the large writes in flight (see `large_writes`), and then for room in the replica's proposal
//! queue. Each of the two queues keeps the order of arrival, and has a task while it is not empty.
//! A single task for both would hold up small writes whenever it yields after a large one.
//!
//! The backlog needs no limit of its own: its calls are charged to the memory budget, and a
//! connection with many of them is not read. Once a call has closed, its command is no longer
//! charged, so such commands are purged periodically.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use ringbolt_engine::Reason;
use ringbolt_engine::state::Command;
use ringbolt_engine::state::quota::cost_bytes;
use ringbolt_io::local::Notify;

use super::Keyspace;
use super::large_writes::{Demand, Window};
use super::writes::{Gate, Write, advance, mark_queued};
use crate::limits::BACKLOG_PURGE_INTERVAL;
use crate::rpc::error::status_of;

/// The waiting writes of one keyspace. They are boxed, so that a long queue is cheap to grow.
#[derive(Default)]
pub(super) struct Backlog {
    window: RefCell<Window<Box<Write>>>,
    window_changed: Notify,
    is_releasing: Cell<bool>,
    for_room: RefCell<VecDeque<Box<Write>>>,
    is_draining: Cell<bool>,
}

/// Counts a large write's bytes against the window of `large_writes` until it is dropped.
pub(super) struct Slot(Rc<Backlog>, u64);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.window.borrow_mut().used_bytes -= self.1;
        self.0.window_changed.notify();
    }
}

impl Write {
    fn demand(&self) -> Demand {
        let connection = Rc::as_ptr(&self.pending.call.client).addr();
        Demand { connection, bytes: cost_bytes(&self.command) }
    }

    fn is_open(&self) -> bool {
        !self.pending.call.responder.is_closed()
    }
}

/// Whether `write` may pass the window of `large_writes` without waiting. If a large write passes,
/// it is given a [`Slot`].
#[inline]
pub(super) fn enter_window(keyspace: &Keyspace, write: &mut Write) -> bool {
    let (backlog, demand) = (&keyspace.backlog, write.demand());
    let passes = backlog.window.borrow_mut().passes(demand, || keyspace.io.now());
    write.pending.slot = (passes && demand.is_large()).then(|| Slot(backlog.clone(), demand.bytes));
    passes
}

#[cold]
pub(super) fn wait_for_window(keyspace: &Rc<Keyspace>, write: Write) {
    let (io, backlog) = (&keyspace.io, &keyspace.backlog);
    mark_queued(&write.pending.call);
    backlog.window.borrow_mut().push(write.demand(), io.now(), Box::new(write));
    backlog.window_changed.notify();
    if !backlog.is_releasing.replace(true) {
        io.spawn("large-writes", release(keyspace.clone()));
    }
}

async fn release(keyspace: Rc<Keyspace>) {
    let (io, backlog) = (&keyspace.io, &keyspace.backlog);
    let mut purged = io.now();
    while !backlog.window.borrow().waiting.is_empty() {
        let now = io.now();
        if now.since(purged) >= BACKLOG_PURGE_INTERVAL {
            backlog.window.borrow_mut().retain(|write| write.is_open());
            purged = now;
        }
        let next = backlog.window.borrow_mut().pop(now);
        let Some((demand, mut write)) = next else {
            io.timeout(BACKLOG_PURGE_INTERVAL, backlog.window_changed.notified()).await;
            continue;
        };
        write.pending.slot = demand.is_large().then(|| Slot(backlog.clone(), demand.bytes));
        if write.is_open() {
            advance(&keyspace, *write, Gate::Room);
        }
        // Encoding a large command takes a while, so let other tasks run before the next one.
        io.defer().await;
    }
    backlog.window.borrow_mut().waiting.shrink_to_fit();
    backlog.is_releasing.set(false);
}

/// Whether `command` may be submitted at once. A compaction, a lease revocation or an alarm command
/// can free resources, so it overtakes the writes that wait.
#[inline]
pub(super) fn has_room(keyspace: &Keyspace, command: &Command) -> bool {
    match command {
        Command::Compact(_) | Command::LeaseRevoke(_) | Command::Alarm(_) => {
            keyspace.replica.has_reserve()
        }
        _ => !keyspace.backlog.is_draining.get() && keyspace.replica.has_room(),
    }
}

#[cold]
pub(super) fn wait_for_room(keyspace: &Rc<Keyspace>, write: Write) {
    mark_queued(&write.pending.call);
    keyspace.backlog.for_room.borrow_mut().push_back(Box::new(write));
    if !keyspace.backlog.is_draining.replace(true) {
        keyspace.io.spawn("write-backlog", drain(keyspace.clone()));
    }
}

async fn drain(keyspace: Rc<Keyspace>) {
    let (io, replica, writes) = (&keyspace.io, &keyspace.replica, &keyspace.backlog.for_room);
    let (mut moved, mut purged) = (io.now(), io.now());
    loop {
        let now = io.now();
        if now.since(purged) >= BACKLOG_PURGE_INTERVAL {
            writes.borrow_mut().retain(|write| write.is_open());
            purged = now;
        }
        while replica.has_room() {
            let Some(write) = writes.borrow_mut().pop_front() else { break };
            if write.is_open() {
                advance(&keyspace, *write, Gate::Replica);
            }
            moved = now;
        }
        if writes.borrow().is_empty() || now.since(moved) > replica.config().request_timeout() {
            writes.take().into_iter().for_each(|write| write.reject(status_of(Reason::Timeout)));
            return keyspace.backlog.is_draining.set(false);
        }
        io.timeout(BACKLOG_PURGE_INTERVAL, replica.room_changed()).await;
    }
}
