//! Lets small writes overtake the large writes of other connections.
//!
//! The log is a queue, so a write waits for the disk, the network and the apply of all writes
//! before it. While small writes are arriving, only a limited number of bytes of large writes (the
//! *window*) may therefore be proposed and not yet applied. Further large writes wait in the
//! `backlog`. The window grows with their waiting time, so that neither a slow disk nor a distant
//! quorum starves them. The limit is lifted when a small write arrives behind a waiting write of
//! its own connection, which it must not overtake.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringbolt_io::MonoTime;

use crate::limits::{LARGE_WRITE_BYTES, LARGE_WRITE_WINDOWS, SMALL_WRITE_RECENT};

/// What the window needs to know about a write: its connection and its size.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    pub(super) connection: usize,
    pub(super) bytes: u64,
}

impl Demand {
    pub(super) fn is_large(self) -> bool {
        self.bytes >= LARGE_WRITE_BYTES
    }
}

/// Limits the bytes of large writes in flight, and queues the writes that have to wait.
pub(super) struct Window<T> {
    /// The size of the large writes that have passed and not completed.
    pub(super) used_bytes: u64,
    /// The waiting writes, oldest first, each with the time of its arrival.
    pub(super) waiting: VecDeque<(Demand, MonoTime, T)>,
    /// The number of waiting writes of each connection.
    connections: BTreeMap<usize, usize>,
    /// Whether a small write has passed since the last large one arrived.
    has_small: bool,
    /// The window applies only until this time. Afterwards no small write is recent, so large
    /// writes need not wait.
    narrow_until: MonoTime,
}

impl<T> Default for Window<T> {
    fn default() -> Window<T> {
        let (waiting, connections, narrow_until) = Default::default();
        Window { used_bytes: 0, waiting, connections, has_small: false, narrow_until }
    }
}

impl<T> Window<T> {
    /// Whether a write that arrives now may be proposed at once. If not, the caller pushes it.
    #[inline]
    pub(super) fn passes(&mut self, write: Demand, now: impl FnOnce() -> MonoTime) -> bool {
        if !write.is_large() {
            let passes = !self.connections.contains_key(&write.connection);
            self.has_small = passes;
            if !passes {
                // This small write must queue behind the large ones of its connection, so holding
                // them back would delay it too. Lift the limit.
                self.narrow_until = MonoTime::default();
            }
            return passes;
        }
        let now = now();
        if std::mem::take(&mut self.has_small) {
            self.narrow_until = now + SMALL_WRITE_RECENT;
        }
        self.waiting.is_empty() && self.enter(write, now, Duration::ZERO)
    }

    fn enter(&mut self, write: Demand, now: MonoTime, waited: Duration) -> bool {
        let window = LARGE_WRITE_WINDOWS.iter().find(|(wait_max, _)| waited < *wait_max);
        let fits = now >= self.narrow_until || window.is_none_or(|it| self.used_bytes < it.1);
        self.used_bytes += if fits { write.bytes } else { 0 };
        fits
    }

    pub(super) fn push(&mut self, write: Demand, since: MonoTime, item: T) {
        *self.connections.entry(write.connection).or_default() += 1;
        self.waiting.push_back((write, since, item));
    }

    /// Takes the oldest write, if it is its turn.
    pub(super) fn pop(&mut self, now: MonoTime) -> Option<(Demand, T)> {
        let (write, since, _) = *self.waiting.front()?;
        if write.is_large() && !self.enter(write, now, now.since(since)) {
            return None;
        }
        if let Some(count @ 2..) = self.connections.remove(&write.connection) {
            self.connections.insert(write.connection, count - 1);
        }
        self.waiting.pop_front().map(|(write, _, item)| (write, item))
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        self.connections.clear();
        for (write, since, item) in std::mem::take(&mut self.waiting) {
            if keeps(&item) {
                self.push(write, since, item);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: u64 = LARGE_WRITE_WINDOWS[0].1;
    const START: MonoTime = MonoTime(1);

    /// Returns the window, and the positions of the writes that have passed it.
    fn offer(writes: &[(usize, u64)]) -> (Window<usize>, Vec<usize>) {
        let (mut window, mut passed) = (Window::default(), Vec::new());
        for (position, &(connection, bytes)) in writes.iter().enumerate() {
            match window.passes(Demand { connection, bytes }, || START) {
                true => passed.push(position),
                false => window.push(Demand { connection, bytes }, START, position),
            }
        }
        (window, passed)
    }

    fn released(window: &mut Window<usize>, now: MonoTime) -> Vec<usize> {
        std::iter::from_fn(|| window.pop(now)).map(|(_, position)| position).collect()
    }

    #[test]
    fn a_small_write_passes_those_of_other_connections() {
        let (mut window, passed) = offer(&[(1, 9), (2, LARGE), (2, LARGE), (1, 9)]);
        assert_eq!((passed, released(&mut window, START)), (vec![0, 1, 3], vec![]));
        window.used_bytes -= LARGE;
        assert_eq!(released(&mut window, START), [2]);
        assert!(window.passes(Demand { connection: 2, bytes: 9 }, || START));
    }

    #[test]
    fn a_small_write_releases_those_before_it_on_its_connection() {
        let (mut window, passed) = offer(&[(1, 9), (1, LARGE), (1, LARGE), (1, 9)]);
        assert_eq!((passed, released(&mut window, START)), (vec![0, 1], vec![2, 3]));
    }

    #[test]
    fn large_writes_alone_do_not_wait() {
        assert_eq!(offer(&[(1, LARGE), (2, LARGE), (3, LARGE)]).1, [0, 1, 2]);
    }

    /// No write completes, as on a slow disk. The waiting large writes are still all released in
    /// the end, because the window grows.
    #[test]
    fn the_window_grows_with_the_wait() {
        let (mut window, _) = offer(&[&[(1, 9)][..], &[(2, LARGE); 40]].concat());
        let counts = LARGE_WRITE_WINDOWS.map(|(wait, _)| released(&mut window, START + wait).len());
        assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
        assert!(window.waiting.is_empty() && window.connections.is_empty());
    }
}
