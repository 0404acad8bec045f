//! The line of a stream: which of its watchers have something to pull.

use std::cell::RefCell;
use std::collections::VecDeque;

use ringbolt_io::local::Notify;

use super::WatcherKey;

/// What a stream of watchers shares with the hub.
#[derive(Default)]
pub struct DirtyQueue {
    inner: RefCell<Inner>,
    /// Rings when a watcher of the stream became dirty.
    pub notify: Notify,
}

/// Watchers by their tickets, which are counted up.
#[derive(Default)]
struct Inner {
    /// Who left has an empty place: closing it would cost as much as the line is long.
    slots: VecDeque<Option<WatcherKey>>,
    /// The ticket of the first place.
    first: u64,
    /// How many places are not empty.
    count: usize,
}

impl DirtyQueue {
    /// The next watcher that has something to pull, in the order they became dirty.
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

    /// The first watcher in line, if it is one that `fits`; else it stays there.
    pub(super) fn next_if(&self, predicate: impl FnOnce(WatcherKey) -> bool) -> Option<WatcherKey> {
        let mut inner = self.inner.borrow_mut();
        let key = inner.slots.front().copied().flatten().filter(|key| predicate(*key))?;
        inner.slots.pop_front();
        inner.first += 1;
        inner.count -= 1;
        Some(key)
    }

    /// Nobody pulls any more.
    pub fn clear(&self) {
        self.inner.borrow_mut().clear();
    }

    /// How many watchers have something to pull.
    #[must_use]
    pub fn dirty_count(&self) -> usize {
        self.inner.borrow().count
    }

    /// Whether some watcher has something to pull.
    #[must_use]
    pub fn has_dirty(&self) -> bool {
        self.dirty_count() > 0
    }

    /// Puts a watcher at the end of the line; gives its ticket.
    pub(super) fn push(&self, key: WatcherKey) -> u64 {
        let mut inner = self.inner.borrow_mut();
        let ticket = inner.first + inner.slots.len() as u64;
        inner.slots.push_back(Some(key));
        inner.count += 1;
        drop(inner);
        self.notify.notify();
        ticket
    }

    /// Takes a watcher out, if its turn has not come yet.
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
