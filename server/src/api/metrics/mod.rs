//! The metrics of one keyspace, and the text of `/metrics`.
//!
//! Counters are plain cells on the keyspace's home shard. Gauges are read from the replica during a
//! scrape, so a request only has to increment a few counters.

pub mod counter;
pub mod executors;
pub mod request_stages;
pub mod rpc;
pub mod text;

mod catalogue;
mod certificates;
mod peers;
mod prefix_limits;
mod problems;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_engine::replica::{Observation, Operations, Replica};
use ringbolt_engine::watch::Hub;

use crate::budget::Usage;
use crate::config::Config;
use crate::config::gates::Gates;
use crate::config::keyspace::{Fsync, Keyspace};
use crate::limits::SLOW_WAL_WRITE;
use crate::log;
use crate::net::tls::Tls;
use crate::rpc::error;
use counter::{Counter, Histogram};
use peers::{PeerMetrics, Timing};
pub use prefix_limits::{LimitUse, LimitsSource};
use rpc::RpcMetrics;

/// The counters of the store, most of them for the `etcd_mvcc_*_total` families. The services count
/// reads. Writes are counted as they are applied, so on every member.
#[derive(Debug, Default)]
pub struct KeyCounts {
    /// Puts, including those in transactions.
    pub puts: Counter,
    /// The size of their keys and values.
    pub put_bytes: Counter,
    /// Deletes, including those in transactions and the keys of revoked leases.
    pub deletes: Counter,
    /// Ranges, including those in transactions, and the other reads of [`Operations`].
    pub ranges: Counter,
    /// Transactions with more than one operation.
    pub txns: Counter,
    /// Reads that took longer than `--warning-apply-duration`.
    pub slow_reads: Counter,
    /// Durable writes of the WAL.
    pub disk_writes: Counter,
    /// The total time that the durable writes of the WAL have taken.
    pub disk_ns: Counter,
}

impl KeyCounts {
    /// Adds the operations of one request.
    pub fn add(&self, operations: Operations) {
        self.ranges.add(operations.ranges);
        self.puts.add(operations.puts);
        self.put_bytes.add(operations.put_bytes);
        self.deletes.add(operations.deletes);
        self.txns.add(operations.txns);
    }
}

/// The static properties of the keyspace.
struct KeyspaceInfo {
    keyspace: String,
    fsync: Fsync,
    quota_bytes: Option<u64>,
    gates: Gates,
    progress_interval: Duration,
    io_engine: &'static str,
}

/// The endpoint (`livez` or `readyz`) and the name of one of its checks.
type CheckName = (&'static str, &'static str);

/// All counters of one keyspace. They live on its home shard.
pub struct Metrics {
    info: KeyspaceInfo,
    tls: Arc<Tls>,
    /// Counters of gRPC calls, by method.
    pub rpcs: Rc<RpcMetrics>,
    /// Counters of key operations.
    pub keys: Rc<KeyCounts>,
    stages: Stages,
    peers: PeerMetrics,
    /// Refused promotions of learners, by the label of their reason.
    refused_promotions: RefCell<BTreeMap<Cow<'static, str>, u64>>,
    expired_leases: Counter,
    lease_ttls_s: Histogram,
    health: [Counter; 2],
    /// For each check: the failures, the successes, and whether the last run succeeded.
    checks: RefCell<BTreeMap<CheckName, (u64, u64, bool)>>,
    scrapes: Counter,
    usage_source: RefCell<Option<UsageSource>>,
    limits_source: RefCell<Option<LimitsSource>>,
    /// The WAL's count of written bytes when it was opened, so that the metric starts at 0.
    wal_bytes_at_open: Cell<u64>,
}

/// Reads the current [`ClientUsage`] during a scrape.
pub type UsageSource = Box<dyn Fn() -> ClientUsage>;

/// The connections and memory that the clients of a keyspace are using.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ClientUsage {
    /// Connections on the home shard of the keyspace.
    pub connections_home: usize,
    /// Connections on all other shards.
    pub connections_remote: usize,
    /// The memory budget of the process.
    pub budget_bytes: usize,
    /// The bytes that the keyspace has charged to that budget, by owner.
    pub used: Usage,
    /// How full the budget is: the used fraction of what the watchers leave of it, or the watchers'
    /// own fraction if that is higher.
    pub fill_ratio: f64,
}

/// Like etcd, logs a WAL write that takes longer than a second.
fn warn_if_slow_disk(took: Duration) {
    if took > SLOW_WAL_WRITE {
        log::warn("slow fdatasync", log::slow_fields(took, SLOW_WAL_WRITE));
    }
}

/// etcd's metric label for a refused promotion of a learner. It is the client's error text, except
/// for the two reasons that are listed here.
fn promotion_label(reason: Reason) -> Cow<'static, str> {
    match reason {
        Reason::MemberNotFound => "membership: ID not found".into(),
        Reason::MemberNotLearner => "membership: can only promote a learner member".into(),
        _ => error::status_of(reason).message,
    }
}

/// Latencies of the stages of a write, as the replica reports them.
struct Stages {
    queued: Histogram,
    durable: Histogram,
    applied: Histogram,
    wal_write: Histogram,
    turn_apply: Histogram,
    checkpoint: Histogram,
    checkpoint_save: Histogram,
    checkpoint_sync: Histogram,
    checkpoint_bytes: Counter,
    snapshot_save: Histogram,
    snapshot_sync: Histogram,
    compaction_ms: Histogram,
    compaction_slice_ms: Histogram,
    /// When the last compaction ended, in seconds since the Unix epoch; 0 before the first.
    compacted_at_s: Cell<u64>,
    slow_applies: Counter,
    /// Apply latencies by operation name and success.
    entries: RefCell<BTreeMap<(&'static str, bool), Histogram>>,
}

impl Metrics {
    /// Creates the metrics of `keyspace`, with all counters at zero.
    #[must_use]
    pub fn new(
        config: &Config,
        keyspace: &Keyspace,
        io_engine: &'static str,
        tls: Arc<Tls>,
    ) -> Rc<Metrics> {
        let info = KeyspaceInfo {
            keyspace: keyspace.name.clone(),
            fsync: keyspace.fsync,
            quota_bytes: keyspace.quota_bytes,
            gates: config.feature_gates.clone(),
            progress_interval: config.watch_progress_notify_interval,
            io_engine,
        };
        let stage = || Histogram::exponential(0.000_01, 2.0, 20);
        let disk = || Histogram::exponential(0.001, 2.0, 14);
        let stages = Stages {
            queued: stage(),
            durable: stage(),
            applied: stage(),
            wal_write: disk(),
            turn_apply: disk(),
            checkpoint: Histogram::exponential(0.01, 2.0, 17),
            checkpoint_save: disk(),
            checkpoint_sync: disk(),
            checkpoint_bytes: Counter::default(),
            snapshot_save: Histogram::exponential(0.1, 2.0, 10),
            snapshot_sync: disk(),
            compaction_ms: Histogram::exponential(100.0, 2.0, 14),
            compaction_slice_ms: Histogram::exponential(1.0, 2.0, 13),
            compacted_at_s: Cell::new(0),
            slow_applies: Counter::default(),
            entries: RefCell::default(),
        };
        Rc::new(Metrics {
            info,
            tls,
            rpcs: Rc::new(RpcMetrics::new(config.metrics_extensive)),
            keys: Rc::new(KeyCounts::default()),
            stages,
            peers: PeerMetrics::default(),
            refused_promotions: RefCell::default(),
            expired_leases: Counter::default(),
            lease_ttls_s: Histogram::exponential(1.0, 2.0, 24),
            health: Default::default(),
            checks: RefCell::default(),
            scrapes: Counter::default(),
            usage_source: RefCell::default(),
            limits_source: RefCell::default(),
            wal_bytes_at_open: Cell::new(0),
        })
    }

    /// Sets the source of the connection and memory gauges. Until then they are zero.
    pub fn set_usage_source(&self, source: UsageSource) {
        *self.usage_source.borrow_mut() = Some(source);
    }

    /// Sets the source of the `ringbolt_limit_*` families.
    pub fn set_limits_source(&self, source: LimitsSource) {
        *self.limits_source.borrow_mut() = Some(source);
    }

    /// Subscribes to the replica's timings. If one pass of the replica's loop spends more than
    /// `slow` on applying entries, that is counted and logged.
    pub fn observe(self: &Rc<Self>, replica: &Replica, slow: Duration) {
        self.wal_bytes_at_open.set(replica.status().wal.written_bytes);
        let metrics = Rc::downgrade(self);
        replica.on_observe(move |observation| {
            let Some(metrics) = metrics.upgrade() else { return };
            let stages = &metrics.stages;
            match observation {
                Observation::Proposal(times) => {
                    stages.queued.observe_time(times.proposed.since(times.queued));
                    stages.durable.observe_time(times.durable.since(times.proposed));
                    stages.applied.observe_time(times.applied.since(times.durable));
                }
                Observation::Entry { name, success, operations, took } => {
                    metrics.keys.add(*operations);
                    if operations.granted_ttl_s > 0 {
                        metrics.lease_ttls_s.observe(text::float(operations.granted_ttl_s));
                    }
                    let mut entries = stages.entries.borrow_mut();
                    let fresh = || Histogram::exponential(0.0001, 2.0, 20);
                    entries.entry((name, *success)).or_insert_with(fresh).observe_time(*took);
                }
                Observation::Durable(took) => {
                    stages.wal_write.observe_time(*took);
                    metrics.keys.disk_writes.increment();
                    metrics.keys.disk_ns.add(u64::try_from(took.as_nanos()).unwrap_or(0));
                    warn_if_slow_disk(*took);
                }
                Observation::Applied { took, count } => {
                    stages.turn_apply.observe_time(*took);
                    if *took > slow {
                        stages.slow_applies.increment();
                        let mut fields = log::slow_fields(*took, slow);
                        fields.push(("entries", (*count).into()));
                        log::warn("apply request took too long", fields);
                    }
                }
                Observation::RoundTrip { peer, took } => {
                    metrics.peers.observe(*peer, Timing::RoundTrip, 0, *took);
                }
                Observation::SnapshotSent { peer, bytes, took } => {
                    metrics.peers.observe(*peer, Timing::SnapshotSend, *bytes, *took);
                }
                Observation::SnapshotReceived { peer, bytes, took } => {
                    metrics.peers.observe(*peer, Timing::SnapshotReceive, *bytes, *took);
                    stages.snapshot_save.observe_time(*took);
                }
                Observation::SnapshotSynced(took) => stages.snapshot_sync.observe_time(*took),
                Observation::Checkpoint { bytes, took, sync_time } => {
                    stages.checkpoint.observe_time(*took);
                    stages.checkpoint_save.observe_time(*took);
                    stages.checkpoint_sync.observe_time(*sync_time);
                    stages.checkpoint_bytes.add(*bytes);
                }
                Observation::CompactionSlice(took) => {
                    stages.compaction_slice_ms.observe(took.as_secs_f64() * 1e3);
                }
                Observation::Compacted { took, at } => {
                    stages.compaction_ms.observe(took.as_secs_f64() * 1e3);
                    stages.compacted_at_s.set(at.as_secs());
                }
                Observation::Exported(took) => stages.checkpoint.observe_time(*took),
                Observation::PromotionRefused(reason) => {
                    let mut counts = metrics.refused_promotions.borrow_mut();
                    *counts.entry(promotion_label(*reason)).or_default() += 1;
                }
                Observation::LeaseExpired => metrics.expired_leases.increment(),
            }
        });
    }

    /// Renders the body of `/metrics` and counts the scrape.
    #[must_use]
    pub fn render(&self, replica: &Replica, hub: &Hub) -> String {
        let text = catalogue::render(self, replica, hub);
        self.scrapes.increment();
        text
    }

    /// Counts the outcome of `/health`.
    pub fn count_health(&self, healthy: bool) {
        self.health[usize::from(healthy)].increment();
    }

    /// Counts one check of `/livez` or `/readyz`.
    pub fn count_check(&self, kind: &'static str, name: &'static str, passed: bool) {
        let mut checks = self.checks.borrow_mut();
        let counts = checks.entry((kind, name)).or_default();
        if passed {
            counts.1 += 1;
        } else {
            counts.0 += 1;
        }
        counts.2 = passed;
    }
}
