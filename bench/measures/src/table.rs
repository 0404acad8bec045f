//! The table of all measures. `docs/tools/benchmark-suites.md` describes their methods.

use std::io;

use ringbolt_bench::Request::{Get, Put, Update};
use ringbolt_bench::{Figure, Fsync, Members, Product, Server};
use rustix::process::Signal;

use crate::measures::{
    CPU, DURATION, FAILED, MEDIAN_SLOWDOWN, P50, P99, P999, RATE, RESIDENT, SLOWDOWN, Subject,
    device, failover, features, four_shards, idle_connections, interference, large_store, loads,
    slow_disk, snapshot, start,
};
use crate::targets::Target::{NoneAtAll, OursMax, OursMin, RatioMax, RatioMin};
use crate::targets::{Quantity, Target};

/// A load or a fault of a fixed shape.
pub struct Measure {
    /// The name in the report, which `--only` matches against.
    pub name: &'static str,
    /// Whether it runs without `--only`.
    is_default: bool,
    /// The servers that it runs on.
    pub products: &'static [Product],
    pub members: Members,
    pub fsync: Fsync,
    /// With mutual TLS, etcd also gets a separate HTTP port, which is its faster configuration.
    pub has_tls: bool,
    pub etcd_flags: &'static [&'static str],
    pub ringbolt_flags: &'static [&'static str],
    /// True if filling the store is so slow that `take` makes all rounds on one cluster.
    pub fills_once: bool,
    pub targets: &'static [(Quantity, Target)],
    /// Measures a fresh cluster.
    pub take: Take,
}

type Take = fn(&mut Subject) -> io::Result<Vec<Figure>>;

const OURS: &[Product] = &[Product::Ringbolt];
/// Twelve shards and the client may share two cores, which must not cause an election.
const LONG_TIMEOUT: &str = "--election-timeout=3000";

/// Every connection is served by another shard than the keyspace's own.
const RELAYED: &[&str] = &["--shards=4", "--home-connections=0"];

const MEASURES: &[Measure] = &[
    // One client shows latency, and many show throughput: connections × calls in flight on each.
    by_default("put, 1 client, TCP", |it| loads::closed(it, Put, Server::tcp, 1, 1)),
    by_default("put, 1 client, Unix", loads::over_durable_probes).with_targets(&[
        (P50, RatioMax(0.7)),
        (loads::OVER_PROBES, OursMax(25.0)),
        (P99, RatioMax(0.6)),
        (P999, RatioMax(0.4)),
    ]),
    by_default("put at 1000/s, TCP", |it| loads::steady(it, 1000)),
    by_default("put, 100 × 1, TCP", |it| loads::closed(it, Put, Server::tcp, 100, 1))
        .with_targets(&[(RATE, RatioMin(5.0))]),
    by_default("put, 8 × 125, TCP", |it| loads::closed(it, Put, Server::tcp, 8, 125))
        .with_targets(&[(RATE, RatioMin(6.0)), (CPU, OursMax(6.0))]),
    by_default("put, 64 × 1", |it| loads::on_both_sockets(it, Put, 64))
        .with_targets(&[(loads::UNIX_OVER_TCP, OursMin(1.2))]),
    by_default("update, 100 × 1, TCP", |it| loads::closed(it, Update, Server::tcp, 100, 1))
        .with_targets(&[(RATE, RatioMin(5.0)), (P99, RatioMax(0.3))]),
    by_default("get, 1 client, Unix", |it| loads::closed(it, Get, Server::unix, 1, 1))
        .with_targets(&[(P50, RatioMax(0.6))]),
    by_default("get, 100 × 1, TCP", |it| loads::closed(it, Get, Server::tcp, 100, 1))
        .with_targets(&[(RATE, RatioMin(5.0))]),
    by_default("get, 64 × 1", |it| loads::on_both_sockets(it, Get, 64)),
    Measure {
        fsync: Fsync::Memory,
        targets: &[(P50, RatioMax(0.5)), (loads::OVER_PROBES, OursMax(25.0))],
        ..by_default("put, memory ÷ etcd --unsafe-no-fsync, 1 client, Unix", loads::over_ping)
    },
    // The numbers are connections, streams, watchers on each stream, and puts per second.
    by_default("event, 1 watcher", |it| loads::events(it, 1, 1, 1, 200))
        .with_targets(&[(loads::EVENT_P50, RatioMax(0.6))]),
    by_default("event, 1000 watchers on 10", |it| loads::events(it, 10, 10, 100, 20))
        .with_targets(&[(loads::EVENT_P50, RatioMax(0.2)), (loads::EVENT_P99, RatioMax(0.1))]),
    by_default("event, 1000 streams on 10", |it| loads::events(it, 10, 1000, 1, 20))
        .with_targets(&[(loads::EVENT_P50, RatioMax(0.2))]),
    by_default("event, 10000 watchers on 50", |it| loads::events(it, 50, 50, 200, 4))
        .with_targets(&[(loads::EVENT_P50, RatioMax(0.1))]),
    by_default("large store", large_store::measure).with_targets(&[
        (RESIDENT, OursMax(480.0)),
        (large_store::LIST, RatioMax(0.125)),
        (large_store::LIST_OF_ALL, OursMax(1.2)),
    ]),
    by_default("restart", large_store::restarts).on(OURS).with_targets(&[
        (large_store::FROM_CHECKPOINT, OursMax(1000.0)),
        (large_store::FROM_WAL, OursMax(2000.0)),
    ]),
    by_default("idle", interference::idle).on(OURS).with_targets(&[
        (interference::IDLE_CPU, OursMax(0.1)),
        (interference::WAL_SYNCS, OursMax(0.0)),
        (interference::WRITTEN, OursMax(0.0)),
        (RESIDENT, OursMax(20.0)),
    ]),
    by_default("leases that expire together", interference::leases)
        .on(OURS)
        .with_targets(&[(interference::OVERDUE, OursMax(3.0)), (SLOWDOWN, OursMax(2.0))]),
    by_default("compaction", interference::compaction)
        .on(OURS)
        .with_targets(&[(DURATION, OursMax(1.0)), (SLOWDOWN, OursMax(1.5))]),
    by_default("idle connections, a watcher each", idle_connections::measure)
        .on(OURS)
        .with_targets(&[(RESIDENT, OursMax(500.0)), (MEDIAN_SLOWDOWN, OursMax(1.1))]),
    feature("feature, get of a key's oldest version", features::oldest_version),
    feature("feature, count at an old revision", features::old_count),
    feature("feature, 500 watchers resume on few keys", features::rare_watchers),
    feature("feature, HashKV", features::hash),
    feature("feature, defrag", features::defragment),
    feature("feature, put of 1.4 MB", features::large_put),
    Measure {
        ringbolt_flags: RELAYED,
        ..feature("feature, relayed get of 1.4 MB", features::large_get)
    },
    Measure { ringbolt_flags: RELAYED, ..feature("feature, relayed burst", features::burst) },
    on_request("feature, restore", features::restore)
        .with_targets(&[(features::RESTORE_RATE, OursMin(200.0))]),
    on_request("device bytes, safe", device::measure).with_targets(&[
        (device::BY_PROCESS, RatioMax(1.2)),
        (device::ON_DEVICE, RatioMax(1.2)),
        (device::DIRECTORY, OursMax(32.0)),
        (FAILED, NoneAtAll),
    ]),
    Measure {
        fsync: Fsync::Unsafe,
        targets: &[
            (device::BY_PROCESS, RatioMax(2.0)),
            (device::ON_DEVICE, RatioMax(2.0)),
            (device::DIRECTORY, OursMax(32.0)),
            (FAILED, NoneAtAll),
        ],
        ..on_request("device bytes, unsafe-no-fsync", device::measure)
    },
    // The next five assume the disks that tests/suites/disks.sh gives them.
    on_request("steady rate", slow_disk::steady).with_targets(&[
        (slow_disk::PUT_P50.at(slow_disk::SMALL), RatioMax(0.5)),
        (FAILED, NoneAtAll),
    ]),
    on_request("after a burst", slow_disk::after_burst).with_targets(&[
        (slow_disk::PUT_P50.at(slow_disk::SMALL), RatioMax(0.9)),
        (slow_disk::DEVICE_WRITES.at(slow_disk::SMALL), OursMax(1.1)),
        (FAILED, NoneAtAll),
    ]),
    on_request("during a checkpoint", slow_disk::checkpoints)
        .on(OURS)
        .filled_once()
        .with_targets(&[(MEDIAN_SLOWDOWN, OursMax(1.5))]),
    on_request("three members, checkpoint turns", slow_disk::checkpoints)
        .on(OURS)
        .of_three()
        .filled_once()
        .with_targets(&[(slow_disk::OVERLAP, NoneAtAll)]),
    on_request("peak space", slow_disk::space)
        .on(OURS)
        .with_targets(&[(slow_disk::GROWTH, OursMax(1.0))]),
    on_request("start with small keys", start::small_keys)
        .filled_once()
        .with_targets(&[(start::AFTER_KILL, RatioMax(1.2))]),
    on_request("start with similar pods", start::similar_pods)
        .filled_once()
        .with_targets(&[(start::AFTER_KILL, RatioMax(1.2))]),
    on_request("cold start", start::random_pods)
        .filled_once()
        .with_targets(&[(start::COLD, RatioMax(0.75)), (start::AFTER_KILL, RatioMax(1.2))]),
    on_request("snapshot", snapshot::saves).filled_once().with_targets(&[
        (snapshot::SAVE, RatioMax(1.0)),
        (snapshot::EXTRA_RESIDENT, OursMax(64.0)),
        (snapshot::BUSY_SAVE, RatioMax(1.0)),
        (SLOWDOWN, OursMax(2.0)),
    ]),
    on_request("conversion", snapshot::conversion)
        .on(OURS)
        .with_targets(&[(snapshot::PER_GB, OursMax(15.0))]),
    Measure {
        has_tls: true,
        etcd_flags: &[LONG_TIMEOUT],
        ringbolt_flags: &[LONG_TIMEOUT, "--shards=4"],
        targets: &[
            (four_shards::HOME_SHARE.at(four_shards::LISTED_POD), OursMax(20.0)),
            (four_shards::HOME_SHARE.at(four_shards::POD_GET), OursMax(30.0)),
            (four_shards::HOME_SHARE.at(four_shards::SMALL_GET), OursMax(38.0)),
            (four_shards::HOME_SHARE.at(four_shards::EVENT), OursMax(30.0)),
            (four_shards::HOME_SHARE.at(four_shards::SIMILAR_UPDATE), OursMax(30.0)),
            (four_shards::HOME_SHARE.at(four_shards::RANDOM_UPDATE), OursMax(40.0)),
        ],
        ..on_request("four shards", four_shards::measure).of_three()
    },
    on_request("failover, leader killed", |it| failover::trial(it, Signal::KILL))
        .of_three()
        .with_targets(&[(failover::GAP, OursMax(300.0))]),
    on_request("failover, leader stopped by SIGTERM", |it| failover::trial(it, Signal::TERM))
        .of_three()
        .with_targets(&[(failover::GAP, OursMax(50.0))]),
    on_request("failover, leader frozen", |it| failover::trial(it, Signal::STOP))
        .of_three()
        .with_targets(&[(failover::GAP, RatioMax(1.0))]),
];

/// Returns a measure of one durable member of each server, without targets.
const fn on_request(name: &'static str, take: Take) -> Measure {
    Measure {
        name,
        is_default: false,
        products: &[Product::Etcd, Product::Ringbolt],
        members: Members::One,
        fsync: Fsync::Safe,
        has_tls: false,
        etcd_flags: &[],
        ringbolt_flags: &[],
        fills_once: false,
        targets: &[],
        take,
    }
}

const fn by_default(name: &'static str, take: Take) -> Measure {
    Measure { is_default: true, ..on_request(name, take) }
}

/// Returns a measure of one operation, which must take half of etcd's CPU time, and no more time.
const fn feature(name: &'static str, take: Take) -> Measure {
    on_request(name, take).with_targets(&[(CPU, RatioMax(0.5)), (features::TIME, RatioMax(1.0))])
}

impl Measure {
    const fn on(self, products: &'static [Product]) -> Measure {
        Measure { products, ..self }
    }

    const fn of_three(self) -> Measure {
        Measure { members: Members::Three, ..self }
    }

    const fn filled_once(self) -> Measure {
        Measure { fills_once: true, ..self }
    }

    const fn with_targets(self, targets: &'static [(Quantity, Target)]) -> Measure {
        Measure { targets, ..self }
    }

    /// Returns a server's name in the report. A measure with another fsync mode says so itself.
    pub fn label(&self, product: Product) -> String {
        format!("{product}, {}", self.members)
    }
}

/// Returns the measures that `--only` names, or without it the default ones.
pub fn select(only: &[String]) -> Result<Vec<&'static Measure>, String> {
    let is_unknown = |text: &&String| !MEASURES.iter().any(|it| it.name.contains(*text));
    if let Some(text) = only.iter().find(is_unknown) {
        return Err(format!("--only: no measure has {text:?} in its name; --help lists them"));
    }
    let is_selected = |measure: &&Measure| match only {
        [] => measure.is_default,
        _ => only.iter().any(|text| measure.name.contains(text)),
    };
    Ok(MEASURES.iter().filter(is_selected).collect())
}

/// Lists the measures for `--help`.
pub fn help() -> String {
    let names = |is_default| {
        let chosen = MEASURES.iter().filter(|measure| measure.is_default == is_default);
        chosen.map(|measure| format!("  {}\n", measure.name)).collect::<String>()
    };
    format!("Default measures:\n{}\nMeasures that need --only:\n{}", names(true), names(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_by_a_part_of_the_name_and_refuses_a_typo() {
        let names = |only: &[&str]| {
            let only: Vec<String> = only.iter().map(|text| text.to_string()).collect();
            select(&only).map(|all| all.iter().map(|measure| measure.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&["four", "cold"]), Ok(vec!["cold start", "four shards"]));
        assert!(names(&["four", "clod"]).is_err_and(|text| text.contains("\"clod\"")));
        assert!(names(&[]).is_ok_and(|all| all.contains(&"idle") && !all.contains(&"snapshot")));
    }

    #[test]
    fn a_ratio_to_etcd_is_a_target_only_where_etcd_runs() {
        for measure in MEASURES.iter().filter(|it| !it.products.contains(&Product::Etcd)) {
            let is_ratio = |(_, target): &(_, Target)| matches!(target, RatioMax(_) | RatioMin(_));
            assert!(!measure.targets.iter().any(is_ratio), "{}", measure.name);
        }
    }
}
