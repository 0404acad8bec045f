//! The consistent gets of Kubernetes 1.38, as the suite `kubestorage` records them.
//!
//! Each get reads the store's revision with a Range of its own, and then waits until the resource's
//! watch has reached that revision. While any get waits, the cache sends progress requests on that
//! watch: at once if it has sent none in the last 100 ms, and otherwise when that time is over.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::RangeResponse;

use super::apiservers::{Apiservers, Tag, decode};
use super::model::PROGRESS_REQUEST_INTERVAL;
use super::objects::Resource;
use super::requests::Registry;
use super::traffic::Timing;
use super::watches::Watches;
use crate::client::{Code, Status, method};
use crate::driver::{Recorder, Reply};
use crate::limits::KUBE_CALLS_MAX;

/// The names of the two kinds of gets.
pub const OPERATIONS: [&str; 2] = ["get", "pod get"];
/// The index of the resource that each kind of get reads. Nothing writes to the first of the two.
const RESOURCES: [usize; 2] = [Resource::WATCHED.len(), Resource::Pod as usize];

/// The gets of one measurement.
pub struct Gets {
    caches: Vec<Cache>,
    /// The gets arrive at random, because even steps could fall in step with the progress requests.
    /// The seed is fixed, so that every server gets the same arrivals.
    random: fastrand::Rng,
    per_second: f64,
    /// The intended time of the next get. `None` after the last.
    due: Option<Instant>,
    end: Instant,
    timeout: Duration,
}

/// The watch cache of one resource in one apiserver.
struct Cache {
    resource: usize,
    connection: usize,
    operation: usize,
    /// The number of gets whose Range is in flight.
    reading: usize,
    /// The revision that each waiting get needs, and its intended time.
    waiting: BinaryHeap<Reverse<(i64, Instant)>>,
    /// The earliest time for the next progress request.
    request_due: Instant,
}

impl Gets {
    /// The gets are recorded as the operations from `first_operation` on. Without a rate in
    /// `timing`, there are none.
    pub fn new(
        apiservers: &Apiservers,
        timing: Timing,
        timeout: Duration,
        start: Instant,
        first_operation: usize,
    ) -> Gets {
        let mut caches = Vec::new();
        for (operation, resource) in (first_operation..).zip(RESOURCES) {
            for apiserver in (0..apiservers.count).filter(|_| timing.get_rate.is_some()) {
                let connection = apiservers.at(apiserver, resource);
                caches.push(Cache::new(resource, connection, operation, start));
            }
        }
        Gets {
            caches,
            random: fastrand::Rng::with_seed(0),
            per_second: timing.get_rate.map_or(0.0, f64::from) * RESOURCES.len() as f64,
            due: timing.get_rate.map(|_| start),
            end: start + timing.duration,
            timeout,
        }
    }

    /// Returns the time at which [`Gets::send`] has work.
    pub fn next_due(&self) -> Option<Instant> {
        let due = self.due.filter(|_| self.has_room());
        self.caches.iter().filter_map(Cache::next_request).chain(due).min()
    }

    /// Begins the gets that are due, sends progress requests, and fails the gets that have waited
    /// for longer than the timeout.
    pub fn send(
        &mut self,
        apiservers: &mut Apiservers,
        registry: &Registry,
        watches: &Watches,
        now: Instant,
        recorder: &mut Recorder,
    ) {
        while let Some(due) = self.due.filter(|due| *due <= now && self.has_room()) {
            let chosen = self.random.usize(..self.caches.len());
            let cache = &mut self.caches[chosen];
            let read = registry.cache_revision(cache.resource);
            apiservers.call(cache.connection, method::RANGE, &read, Tag::Get(due));
            cache.reading += 1;
            let pause = Duration::from_secs_f64(-(1.0 - self.random.f64()).ln() / self.per_second);
            self.due = Some(due + pause).filter(|due| *due < self.end);
        }
        for cache in &mut self.caches {
            if !cache.take_request(now) {
                continue;
            }
            watches.request_progress(apiservers, cache.connection);
            let before = cache.waiting.len();
            cache.waiting.retain(|Reverse((_, due))| now < *due + self.timeout);
            if cache.waiting.len() < before {
                let message = "the watch did not reach the revision that a get had read";
                let status = Status::new(Code::DeadlineExceeded, message);
                recorder.failures(cache.operation, &status, (before - cache.waiting.len()) as u64);
            }
        }
    }

    /// Takes the response with the revision that a get must wait for.
    pub fn receive(&mut self, reply: Reply<Tag>, watches: &Watches, recorder: &mut Recorder) {
        let (connection, now) = (reply.connection, reply.received);
        let (Tag::Get(due), Some(cache)) = (reply.tag, self.cache_of(connection)) else { return };
        cache.reading -= 1;
        match decode::<RangeResponse>(reply.result) {
            Ok(response) => {
                let revision = response.header.map_or(0, |header| header.revision);
                cache.waiting.push(Reverse((revision, due)));
                self.release(connection, watches.reached(connection), now, recorder);
            }
            Err(status) => recorder.failure(cache.operation, &status),
        }
    }

    /// Completes the gets that wait for a connection's watch to reach at most `revision`.
    pub fn release(&mut self, connection: usize, revision: i64, now: Instant, into: &mut Recorder) {
        let Some(cache) = self.cache_of(connection) else { return };
        while let Some(due) = cache.take_served(revision) {
            into.success(cache.operation, due, now);
        }
    }

    /// Records the gets that have begun and are not complete as failed.
    pub fn abandon(&self, status: &Status, recorder: &mut Recorder) {
        for cache in self.caches.iter().filter(|cache| cache.unfinished() > 0) {
            recorder.failures(cache.operation, status, cache.unfinished() as u64);
        }
    }

    /// A get that finds no room begins late, and its latency still counts from its intended time.
    fn has_room(&self) -> bool {
        self.caches.iter().map(|cache| cache.reading).sum::<usize>() < KUBE_CALLS_MAX / 2
    }

    fn cache_of(&mut self, connection: usize) -> Option<&mut Cache> {
        self.caches.iter_mut().find(|cache| cache.connection == connection)
    }
}

impl Cache {
    fn new(resource: usize, connection: usize, operation: usize, start: Instant) -> Cache {
        let waiting = BinaryHeap::new();
        Cache { resource, connection, operation, reading: 0, waiting, request_due: start }
    }

    fn unfinished(&self) -> usize {
        self.reading + self.waiting.len()
    }

    fn next_request(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then_some(self.request_due)
    }

    /// Returns true if a progress request must be sent.
    fn take_request(&mut self, now: Instant) -> bool {
        let is_due = self.next_request().is_some_and(|due| due <= now);
        if is_due {
            self.request_due = now + PROGRESS_REQUEST_INTERVAL;
        }
        is_due
    }

    /// Removes a get that `revision` is recent enough for, and returns its intended time.
    fn take_served(&mut self, revision: i64) -> Option<Instant> {
        let Reverse((needed, due)) = *self.waiting.peek()?;
        (needed <= revision).then(|| self.waiting.pop()).map(|_| due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first get that waits causes a request at once. Later gets share one request, which comes
    /// 100 ms after the last. No get is served by an older revision than it has read.
    #[test]
    fn progress_is_requested_only_while_a_get_waits_and_at_most_every_100_ms() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut cache = Cache::new(0, 0, 0, start);
        assert!(!cache.take_request(at(500)));
        cache.waiting.push(Reverse((7, at(500))));
        assert!(cache.take_request(at(501)));
        assert_eq!((cache.take_served(6), cache.take_served(7)), (None, Some(at(500))));
        assert_eq!(cache.next_request(), None);

        cache.waiting.extend([Reverse((9, at(510))), Reverse((8, at(520)))]);
        assert_eq!(cache.next_request(), Some(at(601)));
        assert_eq!([600, 601, 602].map(|ms| cache.take_request(at(ms))), [false, true, false]);
        assert_eq!((cache.take_served(8), cache.take_served(8)), (Some(at(520)), None));
        assert!(cache.take_request(at(701)), "an answer that is too old needs another request");
    }
}
