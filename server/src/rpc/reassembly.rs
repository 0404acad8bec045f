//! Backpressure on concurrent uploads of large requests over one connection.
//!
//! Each stream may send a full flow-control window, so many streams together could fill memory with
//! partial messages. Above `ASSEMBLY_CONCURRENT_BYTES_MAX`, only one stream (the active one) gets
//! more credit; the others keep their partial messages and wait in a queue. Several clients may
//! share a connection, so an active stream that stays idle loses its place to the next one.

use std::collections::BTreeSet;

use ringbolt_io::MonoTime;

use crate::http2::StreamId;
use crate::limits::{ASSEMBLY_CONCURRENT_BYTES_MAX, ASSEMBLY_IDLE_TIME_MAX};

/// The upload queue of one connection. No stream waits unless one is active.
#[derive(Debug, Default)]
pub(super) struct ReassemblyQueue {
    active: Option<StreamId>,
    /// When the active stream last sent data or became active.
    last_progress: MonoTime,
    waiting: BTreeSet<StreamId>,
}

impl ReassemblyQueue {
    /// Whether stream `id`, whose message is incomplete, must wait for more credit. If so, it joins
    /// the queue. `held_bytes` is the memory of all partial messages of the connection.
    pub fn must_wait(&mut self, now: MonoTime, id: StreamId, held_bytes: usize) -> bool {
        if held_bytes <= ASSEMBLY_CONCURRENT_BYTES_MAX {
            return false;
        }
        if *self.active.get_or_insert(id) == id {
            self.last_progress = now;
            return false;
        }
        self.waiting.insert(id);
        true
    }

    /// True if no stream is active, and therefore none is waiting.
    pub fn is_idle(&self) -> bool {
        self.active.is_none()
    }

    /// Removes stream `done`, whose message is complete or whose call has closed. Returns the
    /// streams to resume.
    pub fn finish(&mut self, now: MonoTime, done: StreamId, held_bytes: usize) -> Vec<StreamId> {
        if self.is_idle() {
            return Vec::new();
        }
        self.waiting.remove(&done);
        if held_bytes <= ASSEMBLY_CONCURRENT_BYTES_MAX {
            self.active = None;
            return std::mem::take(&mut self.waiting).into_iter().collect();
        }
        if self.active == Some(done) { self.activate_next(now) } else { Vec::new() }
    }

    /// When the active stream loses its place if it sends nothing. `None` if no stream is waiting.
    pub fn deadline(&self) -> Option<MonoTime> {
        let is_waited_for = self.active.is_some() && !self.waiting.is_empty();
        is_waited_for.then(|| self.last_progress + ASSEMBLY_IDLE_TIME_MAX)
    }

    /// Activates the next stream if the deadline has passed. Returns the streams to resume.
    pub fn expire(&mut self, now: MonoTime) -> Vec<StreamId> {
        if self.deadline().is_some_and(|due| due <= now) {
            self.activate_next(now)
        } else {
            Vec::new()
        }
    }

    fn activate_next(&mut self, now: MonoTime) -> Vec<StreamId> {
        self.last_progress = now;
        self.active = self.waiting.pop_first();
        self.active.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVER_LIMIT: usize = ASSEMBLY_CONCURRENT_BYTES_MAX + 1;
    const START: MonoTime = MonoTime(0);

    /// Streams resume one at a time above the limit, and all at once below it.
    #[test]
    fn uploads_are_serialized_over_the_limit() {
        let mut queue = ReassemblyQueue::default();
        assert!(!queue.must_wait(START, StreamId(1), ASSEMBLY_CONCURRENT_BYTES_MAX));
        assert!(queue.finish(START, StreamId(1), OVER_LIMIT).is_empty());
        assert!(!queue.must_wait(START, StreamId(3), OVER_LIMIT));
        for id in [9, 5, 7, 11] {
            assert!(queue.must_wait(START, StreamId(id), OVER_LIMIT));
        }
        assert!(!queue.must_wait(START, StreamId(3), OVER_LIMIT));
        assert!(
            queue.finish(START, StreamId(5), OVER_LIMIT).is_empty(),
            "it completed within its window"
        );
        assert_eq!(queue.finish(START, StreamId(3), OVER_LIMIT), [StreamId(7)]);
        assert!(!queue.must_wait(START, StreamId(7), OVER_LIMIT));
        assert_eq!(queue.finish(START, StreamId(7), 0), [StreamId(9), StreamId(11)]);
        assert!(!queue.must_wait(START, StreamId(9), OVER_LIMIT));
    }

    /// A stalled upload must not block the other uploads of its connection.
    #[test]
    fn an_idle_upload_loses_its_place() {
        let mut queue = ReassemblyQueue::default();
        assert!(!queue.must_wait(START, StreamId(1), OVER_LIMIT));
        assert_eq!(queue.deadline(), None, "no stream is waiting");
        assert!(queue.must_wait(START, StreamId(3), OVER_LIMIT));
        let progress = START + ASSEMBLY_IDLE_TIME_MAX / 2;
        assert!(!queue.must_wait(progress, StreamId(1), OVER_LIMIT));
        assert!(
            queue.expire(START + ASSEMBLY_IDLE_TIME_MAX).is_empty(),
            "the active stream made progress"
        );
        let late = progress + ASSEMBLY_IDLE_TIME_MAX;
        assert_eq!((queue.deadline(), queue.expire(late)), (Some(late), vec![StreamId(3)]));
        assert!(queue.must_wait(late, StreamId(1), OVER_LIMIT));
        assert_eq!(queue.finish(late, StreamId(3), OVER_LIMIT), [StreamId(1)]);
    }
}
