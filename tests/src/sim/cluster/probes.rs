//! The availability checker: clients that write and keep a lease alive through given members.
//!
//! A *probe* is such a client. It sends a put and a renewal at fixed intervals, without waiting for
//! responses. Its *lag* is the time since it sent the newest request that has succeeded, so both an
//! outage and a growing queue show. The oracle checks these requests like all others. An episode
//! may add linearizable reads, which may lag as much as renewals.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};

use super::clients::{self, PROBE_LEASES};
use super::run::Run;
use crate::sim::oracle::Verdict;
use crate::sim::request::{Failure, Request, Response};

/// The key that probes write.
pub(super) const KEY: &str = "probe";
/// The time between two requests of a kind.
const INTERVAL: Duration = Duration::from_millis(250);
/// The TTL of a probe's lease. It is shorter than the outages that are allowed, so the lease
/// survives one only if the cluster does not count the outage against its TTL.
const LEASE_TTL_S: i64 = 3;
/// The size of a probe's values, unless it is to fill a disk.
pub(super) const VALUE_BYTES: usize = 32;
/// How long a healthy cluster may take to grant the leases and serve every probe.
const START_TIME_MAX: Duration = Duration::from_secs(30);

/// For how long a probe may go without a successful write, and without a successful renewal.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) write: Duration,
    pub(super) renewal: Duration,
}

/// The probes (clients that measure availability) of one episode.
pub(super) struct Probes {
    all: Vec<Rc<Probe>>,
    /// The size of the values that they put; 0 for no puts.
    pub(super) value_bytes: usize,
}

#[derive(Default)]
struct Probe {
    node: usize,
    lease: i64,
    /// When the newest request with each outcome was sent.
    granted: Cell<Duration>,
    written: Cell<Duration>,
    renewed: Cell<Duration>,
    /// `None` if the probe sends no reads.
    read: Cell<Option<Duration>>,
    expired: Cell<Duration>,
    refused_for_space: Cell<Duration>,
}

impl Probes {
    /// Whether every probe has had a put and a renewal succeed that it sent after `time`.
    pub(super) fn are_served_after(&self, time: Duration) -> bool {
        self.all.iter().all(|probe| probe.written.get().min(probe.renewed.get()) > time)
    }

    /// Whether a full disk has refused a put of every probe, and no later one has succeeded.
    pub(super) fn are_refused_for_space(&self) -> bool {
        self.all.iter().all(|probe| probe.refused_for_space.get() > probe.written.get())
    }

    /// Adds a linearizable read to the requests of every probe.
    pub(super) fn begin_reading(&self, now: Duration) {
        self.all.iter().for_each(|probe| probe.read.set(Some(now)));
    }

    /// Ends the probe of a member.
    pub(super) fn remove(&mut self, node: usize) {
        self.all.retain(|probe| probe.node != node);
    }
}

impl Probe {
    fn has_lease(&self) -> bool {
        self.granted.get() > self.expired.get()
    }

    fn check(&self, now: Duration, bounds: Bounds) -> Result<(), String> {
        let node = self.node;
        if !self.has_lease() {
            return Err(format!("the lease that was kept alive through m{node} has expired"));
        }
        let kinds = [
            ("write", self.written.get(), bounds.write),
            ("read", self.read.get().unwrap_or(now), bounds.renewal),
            ("renewal", self.renewed.get(), bounds.renewal),
        ];
        match kinds.iter().find(|(_, sent, bound)| now - *sent > *bound) {
            Some((kind, _, bound)) => Err(format!("no {kind} through m{node} for {bound:?}")),
            None => Ok(()),
        }
    }
}

impl Run {
    /// Starts a probe on each of `nodes`, and waits until all are served.
    pub(super) fn start_probes(&mut self, nodes: &[usize]) -> Result<Probes, String> {
        let probe = |node: &usize| {
            self.episodes.leases += 1;
            let lease = PROBE_LEASES.start + self.episodes.leases;
            Rc::new(Probe { node: *node, lease, ..Probe::default() })
        };
        let probes = Probes { all: nodes.iter().map(probe).collect(), value_bytes: VALUE_BYTES };
        let begin = self.world.now();
        while !probes.are_served_after(self.world.now() - 2 * INTERVAL) {
            if self.world.now() > begin + START_TIME_MAX {
                return Err(format!("progress: the probes are not served{}", self.describe()));
            }
            self.send_probes(&probes, || false)?;
        }
        Ok(probes)
    }

    /// Runs the probes for `span`, and fails if one exceeds `bounds` or loses its lease.
    pub(super) fn probe_for(&mut self, probes: &Probes, bounds: Bounds, span: Duration) -> Verdict {
        self.probe_until(probes, bounds, span, || false).map(drop)
    }

    /// Like `probe_for`, but ends early once `done`. Returns whether it did.
    pub(super) fn probe_until(
        &mut self,
        probes: &Probes,
        bounds: Bounds,
        span: Duration,
        done: impl Fn() -> bool,
    ) -> Result<bool, String> {
        let end = self.world.now() + span;
        while self.world.now() < end && !done() {
            self.send_probes(probes, &done)?;
            let now = self.world.now();
            let verdict = probes.all.iter().try_for_each(|probe| probe.check(now, bounds));
            verdict.map_err(|found| self.unavailable(&found))?;
        }
        Ok(done())
    }

    /// Formats an availability failure, with the episode's situation and the state of all members.
    pub(super) fn unavailable(&self, found: &str) -> String {
        format!("availability: {found}, {}{}", self.episodes.situation, self.describe())
    }

    /// Sends one round of requests from every probe, then runs for `INTERVAL` or until `done`.
    fn send_probes(&mut self, probes: &Probes, done: impl Fn() -> bool) -> Verdict {
        let sent = self.world.now();
        for probe in &probes.all {
            let put = (probes.value_bytes > 0).then(|| self.unique_put(probes.value_bytes));
            let lease = match probe.has_lease() {
                true => Request::Renew(probe.lease),
                false => Request::Grant(LeaseGrantRequest { id: probe.lease, ttl: LEASE_TTL_S }),
            };
            let count = RangeRequest { key: KEY.into(), count_only: true, ..Default::default() };
            let read = probe.read.get().map(|_| Request::Range(count));
            for request in put.into_iter().chain([lease]).chain(read) {
                let (member, probe) = (&self.nodes[probe.node].member, probe.clone());
                clients::submit(&self.shared, member, request, move |outcome| {
                    let time = match outcome {
                        Ok(Response::Range(_)) => {
                            return probe.read.set(probe.read.get().max(Some(sent)));
                        }
                        Ok(Response::Put(_)) => &probe.written,
                        Ok(Response::Renew(0)) => &probe.expired,
                        Ok(Response::Renew(_)) => &probe.renewed,
                        Ok(_) | Err(Failure::Refused(Reason::LeaseExists)) => &probe.granted,
                        Err(Failure::Refused(Reason::NoSpace)) => &probe.refused_for_space,
                        Err(_) => return,
                    };
                    time.set(time.get().max(sent));
                });
            }
        }
        self.run_until(INTERVAL, |_| done())
    }

    /// A put to [`KEY`] with a value of `bytes` random bytes. It resembles no other value, so the
    /// store cannot keep it as a patch, and it takes its full size.
    pub(super) fn unique_put(&mut self, bytes: usize) -> Request {
        self.episodes.puts += 1;
        let mut value = format!("probe-{}-", self.episodes.puts).into_bytes();
        value.resize_with(bytes, || b'a' + self.rng.next_u64().to_le_bytes()[0] % 26);
        Request::Put(PutRequest { key: KEY.into(), value: value.into(), ..PutRequest::default() })
    }
}
