//! The queue of a watch stream's *dirty* watchers: those that may have events to pull.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use ringbolt_io::Io;
use ringbolt_io::local::Notify;

use super::WatcherKey;

/// A FIFO queue of dirty watchers. The hub pushes, and the stream's task pops.
#[derive(Default)]
pub struct DirtyQueue {
    inner: RefCell<Inner>,
    /// Notified whenever a watcher of the stream becomes dirty.
    pub notify: Notify,
    /// The executor of the stream's task, and the task's group there, for deferring its wakeup. If
    /// `None`, the task is always woken at once.
    io: Option<(Io, u64)>,
    is_wide: Cell<bool>,
}

/// The queue. Each entry has a *ticket*, a sequence number that allows removal in O(1).
#[derive(Default)]
struct Inner {
    /// A removed watcher leaves an empty slot, because closing the gap would cost O(n).
    slots: VecDeque<Option<WatcherKey>>,
    /// The ticket of the first slot.
    first: u64,
    /// The number of occupied slots.
    count: usize,
}

impl DirtyQueue {
    /// Creates a queue whose task runs only after the pending requests if an event for many
    /// watchers (a *wide fan-out*) wakes it. `io` defers it together with the other tasks of
    /// `group`.
    #[must_use]
    pub fn deferring(io: Io, group: u64) -> DirtyQueue {
        DirtyQueue { io: Some((io, group)), ..DirtyQueue::default() }
    }

    /// True if the queued watchers were woken together with many others (a wide fan-out), so that
    /// requests go ahead of them.
    #[must_use]
    pub fn is_wide(&self) -> bool {
        self.is_wide.get()
    }

    /// Pops the watcher that has been dirty the longest.
    pub fn next_dirty(&self) -> Option<WatcherKey> {
        let mut inner = self.inner.borrow_mut();
        while let Some(slot) = inner.slots.pop_front() {
            inner.first += 1;
            if slot.is_some() {
                inner.count -= 1;
                return slot;
            }
        }
        None
    }

    /// Pops the watcher in the first slot, but only if it satisfies `predicate`.
    pub(super) fn next_if(&self, predicate: impl FnOnce(WatcherKey) -> bool) -> Option<WatcherKey> {
        let mut inner = self.inner.borrow_mut();
        let key = inner.slots.front().copied().flatten().filter(|key| predicate(*key))?;
        inner.slots.pop_front();
        inner.first += 1;
        inner.count -= 1;
        Some(key)
    }

    /// The number of queued watchers.
    #[must_use]
    pub fn dirty_count(&self) -> usize {
        self.inner.borrow().count
    }

    /// True if any watcher is queued.
    #[must_use]
    pub fn has_dirty(&self) -> bool {
        self.dirty_count() > 0
    }

    /// Records whether the next watcher is pushed by a wide fan-out. The queue counts as wide until
    /// it is empty, because it is served in order.
    pub(super) fn set_wide(&self, is_wide: bool) {
        if is_wide || !self.has_dirty() {
            self.is_wide.set(is_wide);
        }
    }

    /// Appends a watcher, notifies the stream, and returns the watcher's ticket.
    #[inline]
    pub(super) fn push(&self, key: WatcherKey) -> u64 {
        let mut inner = self.inner.borrow_mut();
        let ticket = inner.first + inner.slots.len() as u64;
        inner.slots.push_back(Some(key));
        inner.count += 1;
        drop(inner);
        match &self.io {
            Some((io, group)) if self.is_wide() => self.notify.notify_deferred(io, *group),
            _ => self.notify.notify(),
        }
        ticket
    }

    /// Removes the watcher with this ticket, unless it has already been popped.
    pub(super) fn remove(&self, ticket: u64) {
        let mut inner = self.inner.borrow_mut();
        let index = ticket.checked_sub(inner.first).and_then(|index| usize::try_from(index).ok());
        let slot = index.and_then(|index| inner.slots.get_mut(index)).and_then(Option::take);
        inner.count -= usize::from(slot.is_some());
        if inner.count == 0 {
            inner.clear();
        }
    }
}

impl Inner {
    fn clear(&mut self) {
        self.first += self.slots.len() as u64;
        self.slots.clear();
        self.count = 0;
    }
}
