//! Sends the writes that are ready, with the leases that events need, and takes their responses.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, PutRequest, TxnResponse,
};

use super::apiservers::{Apiservers, Tag, decode};
use super::model::{EVENT_LEASE_KEYS_MAX, EVENT_LEASE_REUSE, EVENT_TTL, Release};
use super::objects::{Objects, Outcome, Resource, Verb, Write};
use super::requests::{Registry, outcome, transaction};
use crate::client::{Code, Status, method};
use crate::driver::Reply;
use crate::driver::guard;
use crate::limits::POLL_TIME_MAX;

/// The state of all writes of a run.
pub struct Writer {
    /// Makes the keys and values.
    pub registry: Registry,
    /// Takes new writes.
    pub objects: Objects,
    /// The ids of all leases that were granted.
    pub leases: Vec<i64>,
    /// The keys and values that were sent, in bytes.
    pub sent_bytes: u64,
    /// When the last lease was granted, and the number of its keys.
    lease_use: Option<(Instant, u64)>,
    is_granting: bool,
    /// The events that wait for a lease.
    unleased: VecDeque<Write>,
}

/// A write with the revision that it has made, or with its failure.
pub type Finished = (Write, Result<i64, Status>);

impl Writer {
    /// Returns a writer for an empty registry.
    pub fn new(registry: Registry) -> Writer {
        Writer {
            registry,
            objects: Objects::default(),
            leases: Vec::new(),
            sent_bytes: 0,
            lease_use: None,
            is_granting: false,
            unleased: VecDeque::new(),
        }
    }

    /// Queues writes until `calls_max` calls are in flight.
    pub fn send(&mut self, apiservers: &mut Apiservers, calls_max: usize, now: Instant) {
        while apiservers.pool.calls() < calls_max && !guard::has_stopped() {
            let waiting = if self.is_granting { None } else { self.unleased.pop_front() };
            let next = waiting.map(|write| (write, 0)).or_else(|| self.objects.take_ready());
            let Some((write, revision)) = next else { return };
            let lease = match write.object.resource {
                Resource::Event => self.lease(apiservers, write, now),
                _ => Some(0),
            };
            let Some(lease) = lease else { continue };
            let key = self.registry.key(write.object);
            let value = match write.verb {
                Verb::Delete => Bytes::new(),
                Verb::Create | Verb::Update => self.registry.value(write.object),
            };
            let added =
                i64::from(write.verb == Verb::Create) - i64::from(write.verb == Verb::Delete);
            guard::reserve_removal(&key, added);
            self.sent_bytes += (key.len() + value.len()) as u64;
            let put = PutRequest { key, value, lease, ..PutRequest::default() };
            let connection = apiservers.connection_of(write.object);
            let mut txn = transaction(write.verb, put, revision);
            if !self.reads_on_conflict(write) {
                txn.failure.clear();
            }
            apiservers.call(connection, method::TXN, &txn, Tag::Write(write));
        }
    }

    /// Takes a reply, and returns the write that it finishes, if any.
    pub fn receive(&mut self, reply: Reply<Tag>) -> Option<Finished> {
        let (write, result) = match reply.tag {
            Tag::Write(write) => {
                let is_known = |txn: &TxnResponse| txn.succeeded || self.reads_on_conflict(write);
                let outcome = |txn| if is_known(&txn) { outcome(&txn) } else { Outcome::Unknown };
                (write, decode(reply.result).map(outcome))
            }
            Tag::Grant(write) => {
                self.is_granting = false;
                match decode::<LeaseGrantResponse>(reply.result) {
                    Ok(lease) => {
                        self.leases.push(lease.id);
                        self.lease_use = Some((reply.received, 0));
                        self.unleased.push_front(write);
                        return None;
                    }
                    Err(status) => (write, Err(status)),
                }
            }
            _ => return None,
        };
        self.objects.finish(write, *result.as_ref().unwrap_or(&Outcome::Unknown));
        let result = result.and_then(|outcome| match outcome {
            Outcome::Written(revision) => Ok(revision),
            _ => {
                let key = self.registry.key(write.object);
                let key = String::from_utf8_lossy(&key);
                Err(Status::new(Code::Aborted, format!("the compare of {key:?} failed")))
            }
        });
        Some((write, result))
    }

    /// Drops the writes that were not sent, and returns their number.
    pub fn abandon(&mut self) -> usize {
        let unleased = self.unleased.len();
        self.unleased.drain(..).for_each(|write| self.objects.finish(write, Outcome::Unknown));
        unleased + self.objects.abandon().len()
    }

    /// Waits for the calls in flight, so that none takes effect after the keys are removed.
    pub fn drain(&mut self, apiservers: &mut Apiservers, time_max: Duration) -> io::Result<()> {
        let (begin, mut replies) = (Instant::now(), Vec::new());
        while apiservers.pool.calls() > 0 && begin.elapsed() < time_max {
            apiservers.pool.poll(Instant::now() + POLL_TIME_MAX, &mut replies)?;
            replies.drain(..).for_each(|reply| drop(self.receive(reply)));
        }
        self.abandon();
        Ok(())
    }

    /// After a conflict, Kubernetes 1.38 takes the object from its watch cache. This client has no
    /// such cache, so it does read an object whose revision it has lost track of.
    fn reads_on_conflict(&self, write: Write) -> bool {
        self.registry.release == Release::V1_37 || self.objects.is_uncertain(write.object)
    }

    /// Returns the lease for an event, or `None` if its write has to wait for a new one.
    fn lease(&mut self, apiservers: &mut Apiservers, write: Write, now: Instant) -> Option<i64> {
        match &mut self.lease_use {
            Some((since, keys))
                if *keys < EVENT_LEASE_KEYS_MAX && now < *since + EVENT_LEASE_REUSE =>
            {
                *keys += 1;
                return self.leases.last().copied();
            }
            _ if self.is_granting => self.unleased.push_back(write),
            _ => {
                self.is_granting = true;
                let ttl = (EVENT_TTL + EVENT_LEASE_REUSE).as_secs().cast_signed();
                let (connection, grant) =
                    (apiservers.connection_of(write.object), LeaseGrantRequest { ttl, id: 0 });
                apiservers.call(connection, method::LEASE_GRANT, &grant, Tag::Grant(write));
            }
        }
        None
    }
}
