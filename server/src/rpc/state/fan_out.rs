//! Limits the memory that a wide watch fan-out takes on one connection.
//!
//! One event can go to thousands of streams. If each stream filled its own send queue, a client
//! that stops reading would hold a lot of memory. So together the streams may queue only
//! `FAN_OUT_WRITE_BYTES` for each socket write, and then they wait in order. A waiting watcher is
//! only a cursor, and holds no events. Other calls do not count towards this limit, and do not wait
//! for it.
//!
//! If the connection lives on another shard, its streams wait on the home shard. The home shard
//! tells the connection when they have queued enough for one write, and the connection answers when
//! it begins that write.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use ringbolt_io::Io;
use ringbolt_io::local::Notify;

use crate::limits::{FAN_OUT_WAKES_MAX, FAN_OUT_WRITE_BYTES};

/// The fan-out of one connection.
#[derive(Default)]
pub(crate) struct FanOut {
    /// The payload queued since the last write began.
    queued_bytes: Cell<usize>,
    /// The waiting streams in the order of arrival, at most one entry for each, with the group of
    /// deferred tasks in which it resumes.
    waiting: RefCell<BTreeMap<u64, (Rc<Notify>, u64)>>,
}

/// An entry of `waiting`. However its wait ends, the next streams are woken.
struct Place<'a>(&'a FanOut, &'a Io, u64);

impl FanOut {
    /// Whether a stream must call [`FanOut::wait`] before it sends.
    pub(crate) fn is_congested(&self) -> bool {
        !self.has_room() || !self.waiting.borrow().is_empty()
    }

    /// Waits until the connection has room, behind the streams that are already waiting. Resumes as
    /// a deferred (low-priority) task of `group`.
    pub(crate) async fn wait(&self, io: &Io, group: u64) {
        let notify = Rc::new(Notify::default());
        let ticket = self.waiting.borrow().last_key_value().map_or(0, |(last, _)| last + 1);
        self.waiting.borrow_mut().insert(ticket, (notify.clone(), group));
        let _place = Place(self, io, ticket);
        loop {
            notify.notified().await;
            if self.has_room() {
                return;
            }
        }
    }

    /// Counts `bytes` of queued payload. Returns true if they have used up the room for the next
    /// write.
    pub(crate) fn on_queued(&self, bytes: usize) -> bool {
        let had_room = self.has_room();
        self.queued_bytes.update(|queued| queued + bytes);
        had_room && !self.has_room()
    }

    /// Whether the next write has payload of a fan-out.
    pub(crate) fn has_queued(&self) -> bool {
        self.queued_bytes.get() > 0
    }

    /// Makes room, because the writer has taken the output.
    pub(crate) fn on_write(&self, io: &Io) {
        if self.queued_bytes.take() >= FAN_OUT_WRITE_BYTES {
            self.wake_first(io);
        }
    }

    fn has_room(&self) -> bool {
        self.queued_bytes.get() < FAN_OUT_WRITE_BYTES
    }

    fn wake_first(&self, io: &Io) {
        for (notify, group) in self.waiting.borrow().values().take(FAN_OUT_WAKES_MAX) {
            notify.notify_deferred(io, *group);
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Place(fan_out, io, ticket) = self;
        fan_out.waiting.borrow_mut().remove(ticket);
        if fan_out.has_room() {
            fan_out.wake_first(io);
        }
    }
}
