//! The calls that each apiserver makes by the clock, whatever the size of the cluster. The heaviest
//! is the check of its cache, which lists every watched resource in full.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest, RangeResponse,
    RangeStreamResponse,
};

use super::apiservers::{Apiservers, Tag, decode};
use super::lists::List;
use super::model::{
    COUNT_INTERVAL, HEALTH_INTERVAL, RECORD_BYTES, RECORD_INTERVAL, RECORD_TTL_S,
    WATCHES_PER_APISERVER,
};
use super::objects::{Resource, Verb};
use super::requests::{Registry, transaction};
use super::traffic::{FULL_LIST, PERIODIC};
use super::watches::Watches;
use crate::client::{Code, Status, method};
use crate::driver::{Recorder, Reply};
use crate::values::random;

/// The periodic calls of one measurement.
pub struct Periodic {
    /// The leases that were granted.
    pub leases: Vec<i64>,
    /// The lists whose revision was compacted before their last page.
    pub overtaken: u64,
    tasks: Vec<Task>,
    /// The tasks without a call in flight, by their next time.
    waiting: BinaryHeap<Reverse<(Instant, usize)>>,
    end: Instant,
    /// False once the server has refused RangeStream.
    has_streams: bool,
}

struct Task {
    kind: Kind,
    connection: usize,
    /// The first request of each turn, which is one execution of the task.
    read: RangeRequest,
    interval: Duration,
    /// The intended time of the turn that is in progress, or else of the next.
    due: Instant,
    awaited: Awaited,
}

#[derive(Clone, Copy)]
enum Kind {
    /// One read.
    Read,
    /// A read of the revision, and then a progress request on the resource's watch.
    Progress,
    /// The renewal of the apiserver's own record: a read, a new lease and an update.
    Record,
    /// A list at the revision of the cache, which is recorded as this operation.
    List(usize),
}

/// The response that a task waits for.
enum Awaited {
    Read,
    Lease { mod_revision: i64 },
    Update,
    Page { list: List, is_streamed: bool },
}

impl Periodic {
    /// Spreads the turns of the apiservers and of their resources over each interval. A lone
    /// apiserver lists its pods in the middle of `list_interval`, or never if that is 0.
    pub fn new(
        apiservers: &Apiservers,
        registry: &Registry,
        list_interval: Duration,
        start: Instant,
        duration: Duration,
    ) -> Periodic {
        let mut tasks = Vec::new();
        for apiserver in 0..apiservers.count {
            let phase = (apiserver as f64 + 0.5) / apiservers.count as f64;
            let mut add = |kind, connection, read, interval: Duration, shift: f64| {
                let due = start + interval.mul_f64((phase + shift).rem_euclid(1.0));
                tasks.push(Task { kind, connection, read, interval, due, awaited: Awaited::Read });
            };
            for index in 0..WATCHES_PER_APISERVER {
                let (connection, pods) = (apiservers.at(apiserver, index), Resource::Pod as usize);
                let shift = (index as f64 - pods as f64) / WATCHES_PER_APISERVER as f64;
                let read = registry.cache_revision(index);
                add(Kind::Progress, connection, read, COUNT_INTERVAL, shift);
                let kind = Kind::List(if index == pods { FULL_LIST } else { PERIODIC });
                add(kind, connection, registry.full_list(index), list_interval, shift);
            }
            let events = apiservers.connection(apiserver, Resource::Event);
            add(Kind::Read, events, registry.count(Resource::Event), COUNT_INTERVAL, 0.25);
            let own = apiservers.housekeeping(apiserver);
            add(Kind::Read, own, registry.get("health"), HEALTH_INTERVAL, 0.0);
            let record = registry.get(&format!("masterleases/{apiserver}"));
            // A recording has these renewals among its writes, so a replay adds only the read.
            let kind = if registry.is_recorded { Kind::Read } else { Kind::Record };
            add(kind, own, record, RECORD_INTERVAL, 0.6);
            add(Kind::Read, own, registry.list("masterleases"), RECORD_INTERVAL, 0.61);
        }
        tasks.retain(|task| !task.interval.is_zero());
        let waiting = tasks.iter().enumerate().map(|(at, task)| Reverse((task.due, at))).collect();
        let end = start + duration;
        Periodic { leases: Vec::new(), overtaken: 0, tasks, waiting, end, has_streams: true }
    }

    /// Returns the time at which [`Periodic::send`] has work.
    pub fn next_due(&self) -> Option<Instant> {
        self.waiting.peek().map(|Reverse((due, _))| *due).filter(|due| *due < self.end)
    }

    /// Returns the operation that a task is recorded as.
    pub fn operation(&self, task: usize) -> usize {
        if let Kind::List(operation) = self.tasks[task].kind { operation } else { PERIODIC }
    }

    /// Begins the turns that are due.
    pub fn send(&mut self, apiservers: &mut Apiservers, watches: &Watches, now: Instant) {
        while self.next_due().is_some_and(|due| due <= now)
            && let Some(Reverse((_, index))) = self.waiting.pop()
        {
            let task = &mut self.tasks[index];
            let (mut read, mut path) = (task.read.clone(), method::RANGE);
            task.awaited = Awaited::Read;
            if let Kind::List(_) = task.kind {
                (read.revision, path) = (watches.revision(), list_method(self.has_streams));
                task.awaited =
                    Awaited::Page { list: List::new(read.clone()), is_streamed: self.has_streams };
            }
            apiservers.call(task.connection, path, &read, Tag::Periodic(index));
        }
    }

    /// Takes a response, and makes the turn's next call or records the turn.
    pub fn receive(
        &mut self,
        reply: Reply<Tag>,
        apiservers: &mut Apiservers,
        watches: &Watches,
        into: &mut Recorder,
    ) {
        let Tag::Periodic(index) = reply.tag else { return };
        match self.advance(index, reply.result, apiservers, watches) {
            Ok(true) => return,
            Ok(false) => into.success(self.operation(index), self.tasks[index].due, reply.received),
            // A compaction has cut the list short, because a short run keeps only seconds of
            // history. That is no failure, and a real apiserver also just waits for its next list.
            Err(status) if status.is_compacted() => self.overtaken += 1,
            Err(status) => into.failure(self.operation(index), &status),
        }
        let task = &mut self.tasks[index];
        task.due = (task.due + task.interval).max(reply.received);
        self.waiting.push(Reverse((task.due, index)));
    }

    /// Returns true if the turn goes on.
    fn advance(
        &mut self,
        index: usize,
        result: Result<Bytes, Status>,
        apiservers: &mut Apiservers,
        watches: &Watches,
    ) -> Result<bool, Status> {
        let task = &mut self.tasks[index];
        let (connection, tag) = (task.connection, Tag::Periodic(index));
        match (&mut task.awaited, task.kind) {
            (Awaited::Page { list, is_streamed }, _) => {
                let has_more = match result {
                    result if !*is_streamed => list.advance(&decode(result)?)?,
                    Err(status) if status.code == Code::Unimplemented => {
                        (self.has_streams, *is_streamed) = (false, false);
                        true
                    }
                    Err(status) => return Err(status),
                    Ok(end) if end.is_empty() => list.end_page()?,
                    // A chunk that cannot be read shows as missing keys at the end of the page.
                    chunk => {
                        let chunk: RangeStreamResponse = decode(chunk).unwrap_or_default();
                        list.add(&chunk.range_response.unwrap_or_default());
                        return Ok(true);
                    }
                };
                if has_more {
                    apiservers.call(connection, list_method(*is_streamed), &list.request, tag);
                }
                Ok(has_more)
            }
            (Awaited::Read, Kind::Record) => {
                let RangeResponse { kvs, .. } = decode(result)?;
                let mod_revision = kvs.first().map_or(0, |kv| kv.mod_revision);
                task.awaited = Awaited::Lease { mod_revision };
                let grant = LeaseGrantRequest { ttl: RECORD_TTL_S, id: 0 };
                apiservers.call(connection, method::LEASE_GRANT, &grant, tag);
                Ok(true)
            }
            (Awaited::Lease { mod_revision }, _) => {
                let lease = decode::<LeaseGrantResponse>(result)?.id;
                self.leases.push(lease);
                let (key, value) = (task.read.key.clone(), random(RECORD_BYTES));
                let put = PutRequest { key, value, lease, ..PutRequest::default() };
                let update = transaction(Verb::Update, put, *mod_revision);
                task.awaited = Awaited::Update;
                apiservers.call(connection, method::TXN, &update, tag);
                Ok(true)
            }
            (Awaited::Read, Kind::Progress) => {
                watches.request_progress(apiservers, connection);
                result.map(|_| false)
            }
            (Awaited::Read | Awaited::Update, _) => result.map(|_| false),
        }
    }
}

fn list_method(is_streamed: bool) -> &'static str {
    if is_streamed { method::RANGE_STREAM } else { method::RANGE }
}
