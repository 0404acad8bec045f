//! Sends the writes of a script when they are due.
//!
//! A write waits only for the grant of its lease, and for earlier writes within its *reach*: the
//! keys that it changes, or could change if it were sent out of order. Its latency still counts
//! from its intended time.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use ringbolt_proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut};
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, PutRequest, RequestOp, TxnRequest,
};

use super::outline::{Outline, Place};
use super::script::{Operation, Request, Script};
use crate::client::{Code, Status, Target, method};
use crate::driver::{Recorder, Reply, check_interrupt, float, progress};
use crate::kube::apiservers::{Apiservers, Tag, decode};
use crate::kube::objects::{Outcome, Verb};
use crate::kube::requests::{outcome, transaction};
use crate::kube::traffic::{Finished, Traffic, Writes};
use crate::limits::{
    KUBE_CALLS_MAX, POLL_TIME_MAX, REPLAY_BACKLOG_BYTES_MAX, REPLAY_FILL_BYTES_MAX,
};

/// The margin that is added to the TTL of each lease. The replay revokes a lease when the recording
/// says so, and the TTL only cleans up after a killed replay.
const LEASE_MARGIN: Duration = Duration::from_secs(6 * 3600);
/// The memory of an unfinished write beside its keys and values, and that per key in its reach.
const WRITE_BYTES: usize = 1024;
const REACH_BYTES: usize = 80;

/// One pass over a recording.
pub struct Player<'a> {
    /// The size of the keys and values that were written after [`Player::fill`].
    pub written_bytes: u64,
    script: Script<'a>,
    times_ms: &'a [u32],
    speed: f64,
    /// How many of the recorded writes have been submitted, which is the next index in `times_ms`.
    played: usize,
    lease_ttl_s: i64,
    /// By recorded number, the ids of the granted leases.
    leases: HashMap<u32, i64>,
    /// The leases that are being granted, and the other writes that wait for each.
    grants: HashMap<u32, Vec<u64>>,
    /// The mod revisions of the live keys.
    revisions: HashMap<Place, i64>,
    backlog: Backlog,
}

/// The unfinished writes, by consecutive numbers.
#[derive(Default)]
struct Backlog {
    writes: HashMap<u64, Pending>,
    submitted: u64,
    bytes: usize,
    /// The writes that reach each key. Only the first may be sent.
    queues: HashMap<Place, VecDeque<u64>>,
    ready: VecDeque<u64>,
}

struct Pending {
    request: Request,
    due: Instant,
    /// The number of keys on which an earlier write is still unfinished.
    blocked: usize,
    call: Option<Call>,
}

/// What is in flight for a write.
#[derive(Clone, Copy)]
enum Call {
    Grant(u32),
    Revoke,
    Txn,
}

impl<'a> Player<'a> {
    /// Returns a player of the first `writes` that have a time.
    pub fn open(
        outline: &'a Outline,
        traffic: &Traffic,
        writes: usize,
        speed: f64,
    ) -> io::Result<Player<'a>> {
        Ok(Player {
            written_bytes: 0,
            script: Script::open(outline, traffic.registry.clone())?,
            times_ms: &outline.times_ms[..writes],
            speed,
            played: 0,
            lease_ttl_s: (traffic.timing.duration + LEASE_MARGIN).as_secs().cast_signed(),
            leases: HashMap::new(),
            grants: HashMap::new(),
            revisions: HashMap::new(),
            backlog: Backlog::default(),
        })
    }

    /// Sends the `writes` that have no time, and returns the number of keys that they leave. After
    /// a failure it waits for the calls in flight, so that none follows the removal of the keys.
    pub fn fill(&mut self, target: &Target, writes: usize) -> io::Result<usize> {
        let (apiservers, mut replies) = (&mut Apiservers::open(target, 1)?, Vec::new());
        let bar = progress::bar("storing the keys", writes as u64);
        let (mut left, mut result) = (writes, Ok(()));
        loop {
            result = result.and(check_interrupt());
            while result.is_ok() && left > 0 && self.backlog.bytes < REPLAY_FILL_BYTES_MAX {
                result = self.script.next().map(|it| self.backlog.submit(it, Instant::now()));
                left -= 1;
            }
            self.send_ready(apiservers);
            if apiservers.pool.calls() == 0 {
                self.written_bytes = 0;
                return result.map(|()| self.script.live_keys());
            }
            apiservers.pool.poll(Instant::now() + POLL_TIME_MAX, &mut replies)?;
            for write in replies.drain(..).filter_map(|reply| self.receive(reply)) {
                result = result.and(write.result.map(drop).map_err(|it| fill_error(&it)));
                bar.inc(1);
            }
        }
    }

    /// Returns the leases that are left on the server.
    pub fn into_leases(self) -> Vec<i64> {
        self.leases.into_values().collect()
    }

    fn due(&self, ms: u32) -> Duration {
        Duration::from_millis(ms.into()).div_f64(self.speed)
    }

    fn send_ready(&mut self, apiservers: &mut Apiservers) {
        while apiservers.pool.calls() < KUBE_CALLS_MAX
            && let Some(number) = self.backlog.ready.pop_front()
        {
            let call = self.call(number, apiservers);
            self.backlog.writes.entry(number).and_modify(|write| write.call = call);
        }
    }

    /// Makes the next call of a write, unless it has to wait for another's grant.
    fn call(&mut self, number: u64, apiservers: &mut Apiservers) -> Option<Call> {
        let (request, tag) = (&self.backlog.writes.get(&number)?.request, Tag::Recorded(number));
        let Place { connection, rank } = request.changed[0].0;
        let connection = apiservers.at(rank as usize % apiservers.count, connection.into());
        let ungranted = request.operations.iter().find_map(|operation| match operation {
            Operation::Put { lease: lease @ 1.., .. } if !self.leases.contains_key(lease) => {
                Some(*lease)
            }
            _ => None,
        });
        if let Some(lease) = ungranted {
            if let Some(waiting) = self.grants.get_mut(&lease) {
                waiting.push(number);
                return None;
            }
            self.grants.insert(lease, Vec::new());
            let grant = LeaseGrantRequest { ttl: self.lease_ttl_s, id: 0 };
            apiservers.call(connection, method::LEASE_GRANT, &grant, tag);
            Some(Call::Grant(lease))
        } else if let Some(&id) = self.leases.get(&request.revokes) {
            apiservers.call(connection, method::LEASE_REVOKE, &LeaseRevokeRequest { id }, tag);
            Some(Call::Revoke)
        } else {
            apiservers.call(connection, method::TXN, &self.transaction(request), tag);
            Some(Call::Txn)
        }
    }

    /// Builds the transaction of a write. The recording lacks the compares, because a watch does
    /// not show them. A write of a single key gets those that kube-apiserver would send.
    fn transaction(&self, request: &Request) -> TxnRequest {
        let put = |operation: &Operation| match operation {
            Operation::Put { key, value, lease } => {
                let lease = self.leases.get(lease).copied().unwrap_or(0);
                PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() }
            }
            Operation::Delete { key, .. } => PutRequest { key: key.clone(), ..Default::default() },
        };
        if let [(place, exists)] = request.changed[..] {
            let revision = self.revisions.get(&place).copied();
            let verb =
                if exists { revision.map_or(Verb::Create, |_| Verb::Update) } else { Verb::Delete };
            return transaction(verb, put(&request.operations[0]), revision.unwrap_or(0));
        }
        let operations = request.operations.iter().map(|operation| match operation {
            Operation::Put { .. } => RequestPut(put(operation)),
            Operation::Delete { key, range_end } => {
                let (key, range_end) = (key.clone(), range_end.clone());
                RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
            }
        });
        let success = operations.map(|request| RequestOp { request: Some(request) }).collect();
        TxnRequest { success, ..TxnRequest::default() }
    }

    /// Notes what a write has changed, and returns its revision.
    fn apply(&mut self, request: &Request, outcome: Outcome) -> Result<i64, Status> {
        let Outcome::Written(revision) = outcome else {
            if let Outcome::Conflict(revision) = outcome {
                self.revisions.insert(request.changed[0].0, revision);
            }
            return Err(Status::new(Code::Aborted, "the compare of a transaction failed"));
        };
        for &(place, exists) in &request.changed {
            if exists {
                self.revisions.insert(place, revision);
            } else {
                self.revisions.remove(&place);
            }
        }
        self.leases.remove(&request.revokes);
        self.written_bytes += request.bytes as u64;
        Ok(revision)
    }
}

impl Writes for Player<'_> {
    fn next_due(&self) -> Option<Duration> {
        let has_room = self.backlog.bytes < REPLAY_BACKLOG_BYTES_MAX;
        self.times_ms.get(self.played).filter(|_| has_room).map(|ms| self.due(*ms))
    }

    fn due_by(&self, time: Duration) -> f64 {
        float(self.times_ms.partition_point(|ms| self.due(*ms) < time) as u64)
    }

    fn send(&mut self, apiservers: &mut Apiservers, now: Instant, recorder: &mut Recorder) {
        for _ in 0..KUBE_CALLS_MAX {
            let due = self.next_due().map(|due| recorder.start() + due);
            let Some(due) = due.filter(|due| *due <= now) else { break };
            match self.script.next() {
                Ok(request) => self.backlog.submit(request, due),
                Err(error) => return recorder.end(error.to_string()),
            }
            self.played += 1;
            recorder.sent(due, Instant::now());
        }
        self.send_ready(apiservers);
    }

    fn receive(&mut self, reply: Reply<Tag>) -> Option<Finished> {
        let Tag::Recorded(number) = reply.tag else { return None };
        let outcome = match self.backlog.writes.get_mut(&number)?.call.take()? {
            Call::Txn => decode(reply.result).map(|txn| outcome(&txn)),
            Call::Revoke => decode::<LeaseRevokeResponse>(reply.result)
                .map(|it| Outcome::Written(it.header.map_or(0, |header| header.revision))),
            Call::Grant(lease) => {
                self.backlog.ready.extend(self.grants.remove(&lease).unwrap_or_default());
                match decode::<LeaseGrantResponse>(reply.result) {
                    Ok(granted) => {
                        self.leases.insert(lease, granted.id);
                        self.backlog.ready.push_front(number);
                        return None;
                    }
                    Err(status) => Err(status),
                }
            }
        };
        let Pending { request, due, .. } = self.backlog.finish(number)?;
        let result = outcome.and_then(|outcome| self.apply(&request, outcome));
        // The revision in the response to a revoke may be that of a later write, so it does not
        // tell which events to expect.
        let changed = request.changed.iter().filter(|_| request.revokes == 0);
        let resources = changed.fold(0, |bits, (place, _)| bits | 1 << place.connection);
        Some(Finished { due, resources, result })
    }

    fn abandon(&mut self) -> usize {
        self.backlog.writes.extract_if(|_, write| write.call.is_none()).count()
    }
}

impl Backlog {
    fn submit(&mut self, request: Request, due: Instant) {
        let (number, mut blocked) = (self.submitted, 0);
        for place in &request.reach {
            let queue = self.queues.entry(*place).or_default();
            blocked += usize::from(!queue.is_empty());
            queue.push_back(number);
        }
        self.ready.extend((blocked == 0).then_some(number));
        self.submitted += 1;
        self.bytes += memory_of(&request);
        self.writes.insert(number, Pending { request, due, blocked, call: None });
    }

    /// Removes a write, and releases those that have waited only for it.
    fn finish(&mut self, number: u64) -> Option<Pending> {
        let write = self.writes.remove(&number)?;
        self.bytes -= memory_of(&write.request);
        for place in &write.request.reach {
            let queue = self.queues.entry(*place).or_default();
            assert_eq!(queue.pop_front(), Some(number));
            let Some(&next) = queue.front() else {
                self.queues.remove(place);
                continue;
            };
            if let Some(waiting) = self.writes.get_mut(&next) {
                waiting.blocked -= 1;
                self.ready.extend((waiting.blocked == 0).then_some(next));
            }
        }
        Some(write)
    }
}

fn memory_of(request: &Request) -> usize {
    WRITE_BYTES + request.bytes + REACH_BYTES * request.reach.len()
}

fn fill_error(status: &Status) -> io::Error {
    let advice = match status.code {
        _ if status.is_store_full() => {
            "free the store with `etcdctl compact`, `defrag` and `alarm disarm`, and raise \
             --quota-backend-bytes"
        }
        _ => "check the rights on --prefix, and that the server has the recorded one's limits",
    };
    io::Error::other(format!("a write before the measurement failed: {status}; {advice}"))
}
