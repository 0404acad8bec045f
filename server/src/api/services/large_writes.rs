//! Lets small writes pass the large ones of other connections.
//!
//! The log is a queue, so a write waits for the disk, the network and the apply of all before it.
//! While there are small writes, only a window of large ones may therefore be proposed and not yet
//! applied. The others wait here. The window grows with their wait, so that neither a slow disk nor
//! a distant quorum starves them. It opens when a small write follows one on the same connection.
//!
//! This queue needs no limit of its own, for the reason given in `backlog`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;

use super::Keyspace;
use crate::limits::{
    BACKLOG_PURGE_INTERVAL, LARGE_WRITE_BYTES, LARGE_WRITE_WINDOWS, SMALL_WRITE_RECENT,
};
use crate::rpc::Call;

/// Passes the command of a call on towards the replica.
type Submit = Box<dyn FnOnce(&Rc<Keyspace>, Call, Option<Slot>)>;

/// The large writes of one keyspace. A task releases the waiting ones while there are any.
#[derive(Default)]
pub(super) struct LargeWrites {
    window: RefCell<Window<(Call, Submit)>>,
    changed: Notify,
    has_task: Cell<bool>,
}

/// Counts a large write against the window until it is dropped.
pub(super) struct Slot(Rc<LargeWrites>, u64);

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.window.borrow_mut().used_bytes -= self.1;
        self.0.changed.notify();
    }
}

/// Runs `submit` for a write of `bytes`, at once or when it is the call's turn.
#[inline]
pub(super) fn admit(
    keyspace: &Rc<Keyspace>,
    call: Call,
    bytes: u64,
    submit: impl FnOnce(&Rc<Keyspace>, Call, Option<Slot>) + 'static,
) {
    let large = &keyspace.large_writes;
    let write = Write { connection: Rc::as_ptr(&call.client).addr(), bytes };
    if large.window.borrow_mut().passes(write, || keyspace.io.now()) {
        return submit(keyspace, call, slot(large, write));
    }
    large.window.borrow_mut().push(write, keyspace.io.now(), (call, Box::new(submit)));
    large.changed.notify();
    if !large.has_task.replace(true) {
        keyspace.io.spawn("large-writes", release(keyspace.clone()));
    }
}

fn slot(large: &Rc<LargeWrites>, write: Write) -> Option<Slot> {
    write.is_large().then(|| Slot(large.clone(), write.bytes))
}

async fn release(keyspace: Rc<Keyspace>) {
    let (io, large) = (&keyspace.io, &keyspace.large_writes);
    let mut purged = io.now();
    while !large.window.borrow().waiting.is_empty() {
        let now = io.now();
        if now.since(purged) >= BACKLOG_PURGE_INTERVAL {
            // The command of a closed call is not charged.
            large.window.borrow_mut().retain(|(call, _)| !call.responder.is_closed());
            purged = now;
        }
        let next = large.window.borrow_mut().pop(now);
        let Some((write, (call, submit))) = next else {
            io.timeout(BACKLOG_PURGE_INTERVAL, large.changed.notified()).await;
            continue;
        };
        let slot = slot(large, write);
        if !call.responder.is_closed() {
            submit(&keyspace, call, slot);
        }
        // Encoding a large command takes a while.
        io.defer().await;
    }
    large.window.borrow_mut().waiting.shrink_to_fit();
    large.has_task.set(false);
}

#[derive(Clone, Copy)]
struct Write {
    connection: usize,
    bytes: u64,
}

impl Write {
    fn is_large(self) -> bool {
        self.bytes >= LARGE_WRITE_BYTES
    }
}

/// Decides which write goes next.
struct Window<T> {
    /// The size of the large writes that have passed and not completed.
    used_bytes: u64,
    /// Oldest first, each with the time of its arrival.
    waiting: VecDeque<(Write, MonoTime, T)>,
    /// Their number by connection.
    connections: BTreeMap<usize, usize>,
    /// Whether a small write has passed since the last large one arrived.
    has_small: bool,
    /// From this time on, large writes have no small ones to wait for.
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
    fn passes(&mut self, write: Write, now: impl FnOnce() -> MonoTime) -> bool {
        if !write.is_large() {
            let passes = !self.connections.contains_key(&write.connection);
            self.has_small = passes;
            if !passes {
                // Holding the large writes would now hold this one too.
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

    fn enter(&mut self, write: Write, now: MonoTime, waited: Duration) -> bool {
        let window = LARGE_WRITE_WINDOWS.iter().find(|(wait_max, _)| waited < *wait_max);
        let fits = now >= self.narrow_until || window.is_none_or(|it| self.used_bytes < it.1);
        self.used_bytes += if fits { write.bytes } else { 0 };
        fits
    }

    fn push(&mut self, write: Write, since: MonoTime, item: T) {
        *self.connections.entry(write.connection).or_default() += 1;
        self.waiting.push_back((write, since, item));
    }

    /// Takes the oldest write, if it is its turn.
    fn pop(&mut self, now: MonoTime) -> Option<(Write, T)> {
        let (write, since, _) = *self.waiting.front()?;
        if write.is_large() && !self.enter(write, now, now.since(since)) {
            return None;
        }
        if let Some(count @ 2..) = self.connections.remove(&write.connection) {
            self.connections.insert(write.connection, count - 1);
        }
        self.waiting.pop_front().map(|(write, _, item)| (write, item))
    }

    fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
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
            match window.passes(Write { connection, bytes }, || START) {
                true => passed.push(position),
                false => window.push(Write { connection, bytes }, START, position),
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
        assert!(window.passes(Write { connection: 2, bytes: 9 }, || START));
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

    /// Nothing completes, as on a slow disk.
    #[test]
    fn the_window_grows_with_the_wait() {
        let (mut window, _) = offer(&[&[(1, 9)][..], &[(2, LARGE); 40]].concat());
        let counts = LARGE_WRITE_WINDOWS.map(|(wait, _)| released(&mut window, START + wait).len());
        assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
        assert!(window.waiting.is_empty() && window.connections.is_empty());
    }
}
