//! Batches this member's linearizable reads into `ReadIndex` requests (Raft thesis 6.4).
//!
//! A request is for all reads that wait when it is sent, so its response also makes up for earlier
//! responses that are lost. Requests overlap. A new request is sent only once the new reads amount
//! to a fixed fraction of the reads in flight. This spreads a few requests evenly over a round
//! trip, however high the load.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::limits::{READ_REQUESTS_MAX, READ_REQUESTS_UNDER_LOAD, READS_WAITING_MAX};
use crate::types::Config;

/// The context of request `number`: member id, seed and number. It must be unique in the cluster
/// and across restarts. etcd drops a request whose context is already pending, and a delayed
/// response to an earlier process would give a newer read a stale index.
pub(crate) fn context(config: &Config, number: u64) -> Bytes {
    [config.id, config.seed, number].map(u64::to_le_bytes).concat().into()
}

/// The number in a response's context, if this process sent the request.
pub(crate) fn own_number(config: &Config, response: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(*response.last_chunk()?);
    let own = [config.id, config.seed, number].map(u64::to_le_bytes);
    (response == own.as_flattened()).then_some(number)
}

/// The reads that have no read index yet.
#[derive(Default)]
pub(crate) struct ReadIndexQueue {
    /// The ids of the reads that have no read index yet, in ascending order.
    reads: VecDeque<u64>,
    /// Oldest first.
    in_flight: VecDeque<Request>,
    last_number: u64,
    /// The ticks since the last request was sent.
    ticks: usize,
}

struct Request {
    number: u64,
    last_read: u64,
    /// A read index that the final response may lower.
    provisional: Option<u64>,
}

impl ReadIndexQueue {
    /// Adds reads. They wait for the next request, never for one in flight (CN5).
    pub(crate) fn push(&mut self, reads: Vec<u64>) {
        self.reads.extend(reads);
        assert!(self.reads.len() <= READS_WAITING_MAX, "reads are bounded by the caller");
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Removes and returns the reads with ids up to and including `id`.
    pub(crate) fn take_up_to(&mut self, id: u64) -> impl Iterator<Item = u64> {
        while self.in_flight.pop_front_if(|request| request.last_read <= id).is_some() {}
        self.reads.drain(..self.reads.partition_point(|read| *read <= id))
    }

    /// The number of a request to send now, if one is due. After `ticks_max` without a request, one
    /// is due in any case, because the last may be lost.
    pub(crate) fn start_request(&mut self, ticks_max: usize) -> Option<u64> {
        let last_read = *self.reads.back()?;
        let asked = self.in_flight.back().map(|request| request.last_read);
        let asked = self.reads.partition_point(|read| Some(*read) <= asked);
        let is_due = self.in_flight.len() < READ_REQUESTS_MAX
            && (self.reads.len() - asked) * READ_REQUESTS_UNDER_LOAD >= asked;
        if !is_due && self.ticks < ticks_max {
            return None;
        }
        // Make room by forgetting the newest request, not the oldest. Otherwise no read would ever
        // complete on a link that is always this slow.
        self.in_flight.truncate(READ_REQUESTS_MAX - 1);
        (self.last_number, self.ticks) = (self.last_number + 1, 0);
        self.in_flight.push_back(Request {
            number: self.last_number,
            last_read,
            provisional: None,
        });
        Some(self.last_number)
    }

    /// Adds the reads of request `number` to `ready` with the read index `index`, unless the
    /// request was abandoned.
    pub(crate) fn complete(&mut self, number: u64, index: u64, ready: &mut Vec<(u64, u64)>) {
        if let Some(request) = self.in_flight.iter().find(|request| request.number == number) {
            ready.extend(self.take_up_to(request.last_read).map(|read| (read, index)));
        }
    }

    pub(crate) fn set_provisional(&mut self, number: u64, index: u64) {
        if let Some(request) = self.in_flight.iter_mut().find(|request| request.number == number) {
            request.provisional = Some(index);
        }
    }

    /// Completes the requests whose provisional index is at most `held`, the last index that is
    /// committed and durable here.
    pub(crate) fn complete_provisional(&mut self, held: u64, ready: &mut Vec<(u64, u64)>) {
        let reached = |it: &Request| Some((it.number, it.provisional.filter(|at| *at <= held)?));
        while let Some((number, index)) = self.in_flight.iter().find_map(reached) {
            self.complete(number, index, ready);
        }
    }

    /// Forgets the requests in flight, so that a new one is due.
    pub(crate) fn abandon_requests(&mut self) {
        self.in_flight.clear();
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// CN5: a read that began after a request must wait for a later one.
    #[test]
    fn a_response_serves_the_reads_that_preceded_its_request() {
        let (mut queue, mut ready) = (ReadIndexQueue::default(), Vec::new());
        let [first, second, third] = [1, 2, 3].map(|read| {
            queue.push(vec![read]);
            queue.start_request(1).expect("requests overlap")
        });
        assert_eq!(queue.start_request(1), None);
        queue.tick();
        assert!(queue.start_request(1).is_some(), "the last is repeated");
        for (number, index) in [(second, 8), (first, 7), (second, 8), (third, 9)] {
            queue.complete(number, index, &mut ready);
        }
        assert_eq!(ready, [(1, 8), (2, 8), (3, 9)]);
    }

    /// A read arrives in each step, and a round trip takes 1000 steps.
    #[test]
    fn under_load_a_few_requests_are_spread_over_a_round_trip() {
        let (mut queue, mut ready) = (ReadIndexQueue::default(), Vec::new());
        let mut sent = VecDeque::new();
        for step in 1..10_000 {
            if let Some((_, number)) = sent.pop_front_if(|(at, _)| *at + 1000 == step) {
                queue.complete(number, step, &mut ready);
            }
            queue.push(vec![step]);
            sent.extend(queue.start_request(1).map(|number| (step, number)));
            assert!(sent.len() <= if step < 5000 { READ_REQUESTS_MAX } else { 10 });
        }
        assert!(ready[5000..].iter().all(|(began, ended)| ended - began < 1150));
    }
}
