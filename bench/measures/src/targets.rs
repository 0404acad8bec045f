//! The performance targets that `compare` and `snapshot` check.

/// The bound that a figure must meet.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// Maximum ratio of Ringbolt's value to etcd's.
    RatioMax(f64),
    /// Minimum ratio of Ringbolt's value to etcd's.
    RatioMin(f64),
    /// Maximum of Ringbolt's value.
    OursMax(f64),
    /// Minimum of Ringbolt's value.
    OursMin(f64),
    /// Ringbolt's value is 0 in every round. A median would hide the failures of one round.
    NoneAtAll,
}

use Target::{NoneAtAll, OursMax, OursMin, RatioMax, RatioMin};

use crate::measures::on_request::{FAILED, MISSING};
use crate::measures::security::AUTH_COST;
use crate::report::model::Better;
use crate::report::text::quantity;

/// Keyed by the row names in the report.
pub const TARGETS: &[(&str, Target)] = &[
    ("put, 1 client, Unix: p50 µs", RatioMax(0.7)),
    ("put, 1 client, Unix: p50 over the raw probes, µs", OursMax(25.0)),
    ("put, 1 client, Unix: p99 µs", RatioMax(0.6)),
    ("put, 1 client, Unix: p99.9 µs", RatioMax(0.4)),
    ("put, 100 × 1, TCP: calls/s", RatioMin(5.0)),
    ("put, 8 × 125, TCP: calls/s", RatioMin(6.0)),
    ("put, 8 × 125, TCP: server CPU µs/call", OursMax(6.0)),
    ("update, 100 × 1, TCP: calls/s", RatioMin(5.0)),
    ("update, 100 × 1, TCP: p99 µs", RatioMax(0.3)),
    ("get, 1 client, Unix: p50 µs", RatioMax(0.6)),
    ("get, 100 × 1, TCP: calls/s", RatioMin(5.0)),
    ("put, 64 × 1: Unix ÷ TCP", OursMin(1.2)),
    ("put, memory ÷ etcd --unsafe-no-fsync, 1 client, Unix: p50 µs", RatioMax(0.5)),
    (
        "put, memory ÷ etcd --unsafe-no-fsync, 1 client, Unix: p50 over the raw probes, µs",
        OursMax(25.0),
    ),
    ("event, 1 watcher: p50 µs", RatioMax(0.6)),
    ("event, 1000 watchers on 10: p50 µs", RatioMax(0.2)),
    ("event, 1000 watchers on 10: p99 µs", RatioMax(0.1)),
    ("event, 1000 streams on 10: p50 µs", RatioMax(0.2)),
    ("event, 10000 watchers on 50: p50 µs", RatioMax(0.1)),
    ("large store: resident MB", OursMax(480.0)),
    ("large store: list of a 10 000-key prefix, ms", RatioMax(0.125)),
    ("large store: first 10 000 of all keys ÷ that list", OursMax(1.2)),
    ("restart, all in the checkpoint: ms to the first read", OursMax(1000.0)),
    ("restart, nearly all in the WAL: ms to the first read", OursMax(2000.0)),
    ("idle: % of a core", OursMax(0.1)),
    ("idle: WAL syncs", OursMax(0.0)),
    ("idle: bytes written", OursMax(0.0)),
    ("idle: resident MB", OursMax(20.0)),
    ("leases that expire together: s after they were due", OursMax(3.0)),
    ("leases that expire together: put p99 ÷ baseline", OursMax(2.0)),
    ("compaction: s", OursMax(1.0)),
    ("compaction: put p99 ÷ baseline", OursMax(1.5)),
    ("idle connections, a watcher each: resident MB", OursMax(500.0)),
    ("idle connections, a watcher each: put p50 ÷ baseline", OursMax(1.1)),
    // Only on request.
    ("Kubernetes, 10 KB, 3 × 32: calls/s", RatioMin(4.0)),
    ("Kubernetes, 10 KB, 3 × 32: p99 ms", RatioMax(0.25)),
    ("Kubernetes, 10 KB, 3 × 32: p99.9 ms", RatioMax(0.25)),
    ("Kubernetes, 10 KB, 3 × 32: slowest call, ms", RatioMax(1.0)),
    ("Kubernetes, random 10 KB, 3 × 32: calls/s", RatioMin(4.0)),
    ("Kubernetes, random 10 KB, 3 × 32: p99.9 ms", RatioMax(0.25)),
    ("Kubernetes, 100 KB, 3 × 8: calls/s", RatioMin(3.0)),
    ("Kubernetes, 100 KB, 3 × 8: p99.9 ms", RatioMax(0.5)),
    ("three members, Kubernetes, 10 KB, 3 × 32: calls/s", RatioMin(3.0)),
    ("three members, Kubernetes, 10 KB, 3 × 32: p99.9 ms", RatioMax(0.5)),
    ("three members, Kubernetes, random 10 KB, 3 × 32: calls/s", RatioMin(4.5)),
    ("three members, Kubernetes, random 10 KB, 3 × 32: p99.9 ms", RatioMax(0.5)),
    ("big store: p99.9 ms", RatioMax(0.25)),
    ("big store: checkpoints", OursMin(1.0)),
    ("big store: resident ÷ dbSize", OursMax(1.2)),
    ("big store: restart s per GB", OursMax(2.0)),
    ("device bytes, safe: per put, by the process", RatioMax(1.2)),
    ("device bytes, safe: per put, on the whole device", RatioMax(1.2)),
    ("device bytes, safe: directory MiB", OursMax(32.0)),
    ("device bytes, unsafe-no-fsync: per put, by the process", RatioMax(2.0)),
    ("device bytes, unsafe-no-fsync: per put, on the whole device", RatioMax(2.0)),
    ("device bytes, unsafe-no-fsync: directory MiB", OursMax(32.0)),
    ("after a burst: 500 B, put p50 ms", RatioMax(0.9)),
    ("after a burst: 500 B, device writes per put", OursMax(1.1)),
    ("steady rate: 500 B, put p50 ms", RatioMax(0.5)),
    ("during a checkpoint: put p50 ÷ quiet", OursMax(1.5)),
    ("three members, checkpoint turns: s of writing by a quorum", NoneAtAll),
    ("cold start: to the first read, s", RatioMax(0.75)),
    ("cold start: after kill -9 of the writer, s", RatioMax(1.2)),
    ("start with similar pods: after kill -9 of the writer, s", RatioMax(1.2)),
    ("start with small keys: after kill -9 of the writer, s", RatioMax(1.2)),
    ("peak space: after ÷ before", OursMax(1.0)),
    ("stalled watchers: put p99 ÷ quiet", OursMax(3.0)),
    ("connection storm: put p99 ÷ quiet", OursMax(3.0)),
    ("home shard: CPU µs/put", OursMax(1.5)),
    // Three members.
    ("four shards: listed pod, home share %", OursMax(20.0)),
    ("four shards: get of a pod, home share %", OursMax(30.0)),
    ("four shards: small get, home share %", OursMax(38.0)),
    ("four shards: event, home share %", OursMax(30.0)),
    ("four shards: similar update, home share %", OursMax(30.0)),
    ("four shards: random update, home share %", OursMax(40.0)),
    ("failover, leader killed: ms without a write, median", OursMax(300.0)),
    ("failover, leader stopped by SIGTERM: ms without a write, median", OursMax(50.0)),
    ("failover, leader frozen: ms without a write, median", RatioMax(1.0)),
    ("leader's disk hung: ms without a write, median", RatioMax(1.0)),
    ("leader's disk hung: trials without a new leader", NoneAtAll),
    ("leader's disk full: ms without a write, median", RatioMax(1.0)),
    ("leader's disk full: trials without a new leader", NoneAtAll),
    ("at the leader, put, 1 client: p50 µs", RatioMax(0.6)),
    ("at the leader, update, 100 × 1: calls/s", RatioMin(6.0)),
    ("at the leader, put, 8 × 125: calls/s", RatioMin(8.0)),
    ("at the leader, get, 100 × 1: calls/s", RatioMin(4.0)),
    ("a member joins under load: s until caught up", OursMax(30.0)),
    ("a member joins under load: leader's extra resident MiB", OursMax(256.0)),
    // Mutual TLS, with one member or three.
    ("mutual TLS, update, 100 × 1: calls/s", RatioMin(4.0)),
    ("mutual TLS, update, 3 × 100: calls/s", RatioMin(6.0)),
    ("mutual TLS, update of 10 KB, 100 × 1: calls/s", RatioMin(4.0)),
    ("mutual TLS, update of 10 KB, 3 × 100: calls/s", RatioMin(6.0)),
];

/// The targets of `snapshot`, by the end of a row's name. That begins with the size of the store.
const OF_ANY_SIZE: [(&str, Target); 5] = [
    ("save: s", RatioMax(1.0)),
    ("save: extra resident MiB", OursMax(64.0)),
    ("save beside puts: s", RatioMax(1.0)),
    ("save beside puts: put p99 ÷ quiet", OursMax(2.0)),
    ("2000 MB, conversion: s to the first read", OursMax(30.0)),
];

/// The target for the cost of auth, under every load.
const AUTH_COST_PERCENT: Target = OursMax(10.0);

/// Returns the target for a report row, if it has one.
pub fn of(measure: &str) -> Option<Target> {
    if measure.ends_with(AUTH_COST) {
        return Some(AUTH_COST_PERCENT);
    }
    if measure.ends_with(FAILED) || measure.ends_with(MISSING) {
        return Some(NoneAtAll);
    }
    let of_any_size = || OF_ANY_SIZE.into_iter().find(|(end, _)| measure.ends_with(end));
    let exact = TARGETS.iter().copied().find(|(name, _)| *name == measure);
    exact.or_else(of_any_size).map(|(_, target)| target)
}

impl Target {
    /// Checks Ringbolt's value or the median ratio against the target. NaN never meets it.
    pub fn is_met(self, ours: f64, ratio: f64) -> bool {
        match self {
            RatioMax(max) => ratio <= max,
            RatioMin(min) => ratio >= min,
            OursMax(max) => ours <= max,
            OursMin(min) => ours >= min,
            NoneAtAll => ours == 0.0,
        }
    }

    /// Returns the direction in which the figure improves.
    pub fn better(self) -> Better {
        match self {
            RatioMin(_) | OursMin(_) => Better::Higher,
            RatioMax(_) | OursMax(_) | NoneAtAll => Better::Lower,
        }
    }

    /// Formats the target of a figure with this unit, such as "at most 0.7 × etcd".
    pub fn text(self, unit: &str) -> String {
        match self {
            RatioMax(max) => format!("at most {max} × etcd"),
            RatioMin(min) => format!("at least {min} × etcd"),
            OursMax(max) => format!("at most {}", quantity(max, unit)),
            OursMin(min) => format!("at least {}", quantity(min, unit)),
            NoneAtAll => "0 in every round".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A figure that was not measured is NaN and misses its target.
    #[test]
    fn nan_never_meets_a_target() {
        let target = of("put, 1 client, Unix: p50 µs").expect("it has one");
        assert!(
            target.is_met(300.0, 0.7) && !target.is_met(1.0, 0.71) && !target.is_met(1.0, f64::NAN)
        );
        let target = of("idle: WAL syncs").expect("it has one");
        assert!(target.is_met(0.0, f64::NAN) && !target.is_met(f64::NAN, 0.0));
        assert!(of("put, 1 client, TCP: p50 µs").is_none());
    }
}
