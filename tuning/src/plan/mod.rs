//! `plan`: what a Kubernetes cluster will use, and what to provide for it.

mod ceiling;
mod footprint;
mod render;
mod traffic;

use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use serde::Serialize;

use crate::output::Report;
use crate::probe::model::Probe;
use crate::probe::verdict::present;
use crate::sizing::{self, MIB};
use crate::text::{bytes, whole};
use ceiling::Ceiling;
use footprint::{Footprint, Share};
pub use traffic::Cluster;

/// The limits of the options, far above any cluster. They keep all sizes within `u64`.
pub const NODES_MAX: u64 = 10_000_000;
pub const PODS_MAX: u64 = 1_000_000_000;
const POD_CHURN_MAX: f64 = 1_000_000.0;
const COMPACTION_INTERVAL_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// kube-apiserver's default.
pub const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
/// The latency of a durable write that is assumed without a probe.
const WRITE_LATENCY_US: u64 = 1000;
/// Up to this size, a control plane is usually one machine.
const SINGLE_MEMBER_NODES_MAX: u64 = 10;
const QUOTA_STEP_BYTES: u64 = 64 * MIB;
/// Events are advised a keyspace of their own once this many are stored.
const EVENTS_SHARED_MAX: u64 = 100_000;
/// Node leases are advised their own keyspace from this write rate on, or once their WAL takes this
/// share of the disk's throughput.
const LEASE_WRITES_PER_S_SHARED_MAX: f64 = 1000.0;
const LEASE_DISK_SHARE_MAX: f64 = 0.1;
/// A load that takes more of the home shard's time leaves too little for bursts.
const HOME_SHARD_SHARE_MAX: f64 = 0.5;

/// The options of `plan`.
#[derive(clap::Args)]
pub struct Options {
    /// Number of nodes.
    #[arg(long, value_parser = value_parser!(u64).range(1..=NODES_MAX))]
    nodes: u64,
    /// Number of pods.
    #[arg(long, value_parser = value_parser!(u64).range(..=PODS_MAX))]
    pods: u64,
    /// Pods that are replaced per second. Without it, one for every 250 nodes.
    #[arg(long, value_name = "RATE", value_parser = parse_churn)]
    pod_churn: Option<f64>,
    /// The apiserver's compaction interval.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_interval)]
    compaction_interval: Duration,
    /// Number of apiservers. Without it, one per member.
    #[arg(long, value_parser = value_parser!(u64).range(1..=10_000))]
    apiservers: Option<u64>,
    /// Number of members. Without it, the recommended number.
    #[arg(long, value_parser = value_parser!(u64).range(1..=64))]
    members: Option<u64>,
    /// Plans for values that share nothing: they are encrypted at rest, or the server has
    /// sharing turned off.
    #[arg(long)]
    whole_values: bool,
    /// A file of `probe --json`, to compare that machine with the plan.
    #[arg(long, value_name = "FILE")]
    probe: Option<PathBuf>,
    #[command(flatten)]
    report: Report,
}

/// The result. Sizes are per member.
#[derive(Serialize)]
pub struct Plan {
    pub cluster: Cluster,
    pub expected: Footprint,
    pub provide: Provision,
    keyspace_ceilings: [Ceiling; 6],
    keyspaces: Vec<KeyspaceAdvice>,
    warnings: Vec<String>,
}

/// What to provide, with headroom.
#[derive(Serialize)]
pub struct Provision {
    pub members: u64,
    pub quota_bytes: u64,
    /// The memory of a store that fills the quota, with similar values stored as patches.
    pub stored_bytes: u64,
    pub ram_bytes: u64,
    pub disk_bytes: u64,
    device_writes_per_s: f64,
    device_bytes_per_s: f64,
}

/// Whether a resource should leave the default keyspace.
#[derive(Serialize)]
struct KeyspaceAdvice {
    resource: &'static str,
    is_advised: bool,
    reason: String,
    /// The value of the server's `--keyspace`.
    keyspace: String,
    /// The entry of kube-apiserver's `--etcd-servers-overrides`.
    etcd_servers_override: String,
}

/// Calculates and reports the plan.
pub fn run(options: &Options) -> Result<(), String> {
    options.probe.iter().try_for_each(|input| options.report.spare(input))?;
    let probe = options.probe.as_deref().map(Probe::read).transpose()?;
    let Options { nodes, pods, pod_churn, compaction_interval, whole_values, .. } = *options;
    let members = options.members.unwrap_or(recommended_members(nodes));
    let apiservers = options.apiservers.unwrap_or(members);
    let cluster = Cluster {
        apiservers,
        whole_values,
        ..Cluster::new(nodes, pods, pod_churn, compaction_interval)
    };
    let plan = calculate(cluster, members, probe.as_ref());
    options.report.publish(&render::plan(&plan, probe.is_some()), &plan)
}

/// One member for a small cluster, and otherwise three. More members add availability, not
/// capacity, so only the impact of an outage matters.
pub fn recommended_members(nodes: u64) -> u64 {
    if nodes <= SINGLE_MEMBER_NODES_MAX { 1 } else { 3 }
}

/// The plan for a store of `members`, on the probed machine if there is one.
pub fn calculate(cluster: Cluster, members: u64, probe: Option<&Probe>) -> Plan {
    let latency_us = probe.map_or(WRITE_LATENCY_US, |probe| probe.write_latency_us().p50);
    let expected = footprint::expect(&cluster, latency_us);
    // The quota leaves room for one missed compaction, below the 80 % at which its alert fires.
    let history: u64 = expected.resources.iter().map(|share| share.history_bytes).sum();
    let quota_bytes = quota_for(expected.db_size_bytes + history / 2);
    let stored_share = expected.stored_bytes as f64 / expected.db_size_bytes as f64;
    let stored_bytes = whole(quota_bytes as f64 * stored_share);
    let provide = Provision {
        members,
        quota_bytes,
        stored_bytes,
        ram_bytes: sizing::ram_bytes(stored_bytes, expected.keys),
        disk_bytes: sizing::disk_bytes(stored_bytes, members),
        device_writes_per_s: 2.0 * expected.device_writes_per_s,
        device_bytes_per_s: 2.0 * expected.device_bytes_per_s,
    };
    let keyspaces = expected.resources.iter().filter_map(|it| keyspace(it, probe)).collect();
    let keyspace_ceilings = ceiling::of(&cluster);
    let used_share = ceiling::used_share(&keyspace_ceilings);
    let mut warnings = present([
        (
            used_share > HOME_SHARD_SHARE_MAX,
            format!(
                "The load takes {:.0} % of the computed ceiling of one keyspace. \
                 Split the resources, and measure with `ringbolt-bench kube`.",
                100.0 * used_share
            ),
        ),
        (
            members.is_multiple_of(2),
            format!("{members} members survive no more failures than {}.", members - 1),
        ),
    ]);
    warnings.extend(probe.into_iter().flat_map(|probe| shortages(&expected, &provide, probe)));
    Plan { cluster, expected, provide, keyspace_ceilings, keyspaces, warnings }
}

fn quota_for(db_size_bytes: u64) -> u64 {
    (db_size_bytes + db_size_bytes / 4).max(1).next_multiple_of(QUOTA_STEP_BYTES)
}

fn keyspace(share: &Share, probe: Option<&Probe>) -> Option<KeyspaceAdvice> {
    let disk_bytes_per_s = probe.map_or(f64::MAX, Probe::write_bytes_per_s);
    let (group, is_advised, reason) = match share.resource {
        "events" => (
            "",
            share.keys >= EVENTS_SHARED_MAX,
            format!(
                "{} are stored. From {EVENTS_SHARED_MAX} on, a quota of their own keeps a storm of \
                 events from stopping all other writes.",
                share.keys
            ),
        ),
        "leases" => (
            "coordination.k8s.io",
            share.writes_per_s >= LEASE_WRITES_PER_S_SHARED_MAX
                || share.wal_bytes_per_s >= LEASE_DISK_SHARE_MAX * disk_bytes_per_s,
            format!(
                "{:.0} writes/s take {}/s of WAL. From {LEASE_WRITES_PER_S_SHARED_MAX} writes/s or \
                 {:.0} % of the probed disk's throughput on, it pays to spare them the flush.",
                share.writes_per_s,
                bytes(whole(share.wal_bytes_per_s)),
                LEASE_DISK_SHARE_MAX * 100.0,
            ),
        ),
        _ => return None,
    };
    let name = share.resource;
    let url = format!("unix:///run/ringbolt/{name}.sock");
    let quota = sizing::setting(quota_for(share.live_bytes + share.history_bytes / 2 * 3));
    Some(KeyspaceAdvice {
        resource: name,
        is_advised,
        reason,
        keyspace: format!(
            "{name},listen-client-urls={url},fsync=unsafe-no-fsync,quota-backend-bytes={quota}"
        ),
        etcd_servers_override: format!("{group}/{name}#{url}"),
    })
}

/// Where the probed machine has less than the plan.
fn shortages(expected: &Footprint, provide: &Provision, probe: &Probe) -> Vec<String> {
    let free = probe.disk.free_bytes.unwrap_or(u64::MAX);
    let [throughput, used, advised] =
        [probe.write_bytes_per_s(), expected.device_bytes_per_s, provide.device_bytes_per_s]
            .map(whole);
    let resources = [
        ("of RAM", probe.memory_bytes(), expected.ram_bytes, provide.ram_bytes),
        ("of free disk space", free, expected.disk_bytes, provide.disk_bytes),
        ("per second of durable writes", throughput, used, advised),
    ];
    let mut warnings = present(resources.map(|(what, found, used, advised)| {
        let (needed, how) = if found < used { (used, "expected") } else { (advised, "to provide") };
        let (has, needs) = (bytes(found), bytes(needed));
        (found < advised, format!("The machine has {has} {what}, less than the {needs} {how}."))
    }));
    warnings.extend(crate::probe::verdict::judge(probe).disk_warnings);
    warnings
}

fn parse_churn(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (0.0..=POD_CHURN_MAX).contains(rate));
    rate.map(f64::abs).ok_or_else(|| format!("give a number from 0 to {POD_CHURN_MAX}"))
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = ringbolt_connect::quantity::duration(text)?;
    if interval.is_zero() || interval > COMPACTION_INTERVAL_MAX {
        return Err(
            "give more than 0 and at most 7 days; without compaction there is no peak".into()
        );
    }
    Ok(interval)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::model::Storage;
    use crate::probe::model::tests::sample;

    fn plan(nodes: u64, probe: Option<&Probe>) -> Plan {
        calculate(Cluster::new(nodes, 30 * nodes, None, COMPACTION_INTERVAL), 1, probe)
    }

    #[test]
    fn keyspaces_are_advised_for_large_clusters_and_slow_disks() {
        let advised = |plan: Plan| -> Vec<_> {
            plan.keyspaces.iter().filter(|it| it.is_advised).map(|it| it.resource).collect()
        };
        assert!(advised(plan(500, None)).is_empty());
        assert_eq!(advised(plan(5000, None)), ["events"]);
        assert_eq!(advised(plan(10_000, None)), ["leases", "events"]);
        assert_eq!(advised(plan(1700, Some(&sample(Storage::SdCard, 60_000)))), ["leases"]);
    }

    #[test]
    fn a_load_near_the_ceiling_gets_a_warning() {
        assert!(plan(10_000, None).warnings.is_empty());
        assert!(plan(200_000, None).warnings[0].contains("of the computed ceiling"));
    }

    #[test]
    fn a_small_machine_gets_a_warning() {
        let mut probe = sample(Storage::Ssd, 100);
        assert!(plan(5000, Some(&probe)).warnings.is_empty());
        probe.machine.memory_bytes = 1_000_000_000;
        assert!(plan(5000, Some(&probe)).warnings[0].contains("has 1.0 GB of RAM"));
    }

    #[test]
    fn the_provision_exceeds_the_expectation_at_the_limits_of_the_options() {
        for cluster in [
            Cluster::new(1, 0, Some(0.0), Duration::from_nanos(1)),
            Cluster::new(NODES_MAX, PODS_MAX, Some(POD_CHURN_MAX), COMPACTION_INTERVAL_MAX),
        ] {
            for members in [1, 64] {
                let Plan { expected, provide, .. } = calculate(cluster, members, None);
                assert!(provide.quota_bytes > expected.db_size_bytes);
                assert!(provide.ram_bytes > expected.ram_bytes);
                assert!(provide.disk_bytes > expected.disk_bytes);
            }
        }
    }
}
