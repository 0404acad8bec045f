//! The objects that a simulated cluster keeps in the store: brings them to a size before a
//! measurement, and removes them at the end.

use std::io;
use std::time::Instant;

use prost::Message;
use ringbolt_proto::etcdserverpb::{LeaseRevokeRequest, StatusRequest, StatusResponse};

use super::apiservers::Apiservers;
use super::model::Size;
use super::objects::{Object, Resource, Verb, Write};
use super::requests::Registry;
use super::schedule::Ids;
use super::writer::Writer;
use crate::client::{Code, Target, method};
use crate::driver::{Keys, STORE_FULL, call_all, check_interrupt, delete_prefix, progress};
use crate::limits::{
    DRAIN_TIME_MAX, KUBE_FILL_CALLS, KUBE_FILL_LATENCY, KUBE_FILL_PASSES_MAX, POLL_TIME_MAX,
};
use crate::report::model::Run;

/// The state that lasts from one measurement to the next.
pub struct Cluster<'a> {
    /// The servers.
    pub target: &'a Target,
    /// The run's prefix.
    pub keys: Keys,
    /// The number of apiservers.
    pub apiservers: usize,
    /// Knows the stored objects.
    pub writer: Writer,
    /// The ids at which the stored nodes and pods, and the next events, begin.
    pub ids: Ids,
    /// The number of nodes after the last [`Cluster::resize`].
    pub nodes: u64,
}

impl<'a> Cluster<'a> {
    /// Returns a cluster without objects.
    pub fn new(
        target: &'a Target,
        keys: Keys,
        apiservers: usize,
        registry: Registry,
    ) -> Cluster<'a> {
        let writer = Writer::new(registry);
        Cluster { target, keys, apiservers, writer, ids: Ids::default(), nodes: 0 }
    }

    /// Returns the status of the first server.
    pub fn status(&self) -> io::Result<StatusResponse> {
        self.target.connect(0)?.request(method::STATUS, &StatusRequest {})
    }

    /// Writes and deletes objects until the store holds those of `size`. Returns the number of
    /// writes, or `None` if `deadline` came first.
    pub fn resize(&mut self, size: Size, deadline: Option<Instant>) -> io::Result<Option<usize>> {
        let mut apiservers = Apiservers::open(self.target, 1)?;
        let mut writes = 0;
        self.ids.node += self.nodes.saturating_sub(size.nodes);
        self.nodes = size.nodes;
        // A write with an unknown outcome takes one pass to learn it, and one to repair it.
        for _ in 0..KUBE_FILL_PASSES_MAX {
            let changes = self.changes(size);
            if changes.is_empty() {
                return Ok(Some(writes));
            }
            writes += changes.len();
            let applied = self.apply(&mut apiservers, &changes, deadline);
            self.writer.abandon();
            let drained = self.writer.drain(&mut apiservers, DRAIN_TIME_MAX);
            if !applied? {
                return Ok(None);
            }
            drained?;
        }
        Err(io::Error::other("the compares of the preparation keep failing; see the server's log"))
    }

    /// Deletes all events, so that the next [`Cluster::resize`] stores exactly those of its size.
    pub fn drop_events(&mut self) -> io::Result<()> {
        delete_prefix(self.target, &self.writer.registry.prefix_of(Resource::Event))?;
        self.ids.event = 0;
        Ok(())
    }

    /// Removes the keys and the leases, unless the server is our own.
    pub fn remove(self, run: &mut Run) {
        if self.writer.sent_bytes == 0 && self.writer.leases.is_empty() {
            return;
        }
        let warnings = run.warnings.len();
        self.keys.remove(self.target, run);
        if self.target.is_own || run.warnings.len() > warnings {
            return;
        }
        if let Err(error) = revoke_all(self.target, &self.writer.leases) {
            run.warnings.push(format!("the run's leases stay for an hour, without keys: {error}"));
        }
    }

    fn changes(&mut self, size: Size) -> Vec<(Verb, Object)> {
        let (objects, ids) = (&self.writer.objects, self.ids);
        let mut changes = objects.changes(Resource::Node, ids.node..ids.node + size.nodes);
        changes.extend(objects.changes(Resource::Lease, ids.node..ids.node + size.nodes));
        changes.extend(objects.changes(Resource::Pod, ids.pod..ids.pod + size.pods));
        let event = |id| (Verb::Create, Object { resource: Resource::Event, id });
        changes.extend((ids.event..size.events).map(event));
        self.ids.event = ids.event.max(size.events);
        changes
    }

    /// Returns false at the deadline. The number of calls in flight follows the latency, since
    /// etcd needs many to be fast and kine gets slower with many.
    fn apply(
        &mut self,
        apiservers: &mut Apiservers,
        changes: &[(Verb, Object)],
        deadline: Option<Instant>,
    ) -> io::Result<bool> {
        let bar = progress::bar("storing the objects", changes.len() as u64);
        let (mut changes, mut replies) = (changes.iter(), Vec::new());
        let (calls_min, calls_max) = KUBE_FILL_CALLS.into_inner();
        let mut window = calls_min;
        while changes.len() > 0 || self.writer.objects.unfinished() > 0 {
            let due = Instant::now();
            check_interrupt()?;
            if deadline.is_some_and(|deadline| due > deadline) {
                return Ok(false);
            }
            let room = window.saturating_sub(self.writer.objects.unfinished());
            for &(verb, object) in changes.by_ref().take(room) {
                self.writer.objects.submit(Write { due, verb, object });
            }
            self.writer.send(apiservers, calls_max, due);
            apiservers.pool.poll(due + POLL_TIME_MAX, &mut replies)?;
            let mut failure = None;
            for (write, result) in replies.drain(..).filter_map(|one| self.writer.receive(one)) {
                let is_fast = due.saturating_duration_since(write.due) < KUBE_FILL_LATENCY;
                window = if is_fast { window + 1 } else { window - 1 }.clamp(calls_min, calls_max);
                failure = failure.or(result.err().filter(|status| status.code != Code::Aborted));
                bar.inc(1);
            }
            if let Some(status) = failure {
                return Err(if status.is_store_full() {
                    let text = format!(
                        "the store is full before the measurement ({status}); free it with \
                         `etcdctl compact`, `defrag` and `alarm disarm`, then lower --nodes, \
                         --pods or --events, or raise --quota-backend-bytes"
                    );
                    io::Error::new(STORE_FULL, text)
                } else {
                    io::Error::other(format!("a write before the measurement failed: {status}"))
                });
            }
        }
        Ok(true)
    }
}

/// Revokes leases. A refusal is no error: a lease may have expired, and kine has none to revoke.
pub fn revoke_all(target: &Target, leases: &[i64]) -> io::Result<()> {
    let revokes = leases.iter().map(|id| LeaseRevokeRequest { id: *id }.encode_to_vec());
    call_all(target, method::LEASE_REVOKE, revokes, |_| Ok(()))
}
