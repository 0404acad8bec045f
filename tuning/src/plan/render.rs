//! The plan as text.

use super::{Plan, SINGLE_MEMBER_NODES_MAX, ceiling, recommended_members};
use crate::sizing;
use crate::text::{self, bytes, whole, wrap};

/// Three tables, and the advice that follows from them.
pub fn plan(plan: &Plan, has_probe: bool) -> String {
    let cluster = &plan.cluster;
    let mut out = format!(
        "nodes: {}; pods: {}, of which {} are replaced per second; apiservers: {}; compaction \
         every {} s\n{}\n{}\n",
        cluster.nodes,
        cluster.pods,
        cluster.pod_churn,
        cluster.apiservers,
        cluster.compaction_interval_s,
        resources(plan),
        totals(plan),
    );
    let headroom = format!(
        "The expected figures are for fsync=safe and one keyspace. To provide is what a full \
         quota can need{}. Set quota-backend-bytes: {}",
        if plan.provide.members > 1 { ", also while a member catches up" } else { "" },
        sizing::setting(plan.provide.quota_bytes),
    );
    out += &wrap(&headroom, "", "");
    if !cluster.whole_values {
        let text = "RAM and disk are for objects that are stored as patches. With encryption at \
            rest, add --whole-values.";
        out += &wrap(text, "", "");
    }
    out += &ceilings(plan);
    out += &wrap(&members(plan), "\nmembers: ", "         ");
    out += &keyspaces(plan);
    for warning in &plan.warnings {
        out += &wrap(warning, "warning: ", "         ");
    }
    if has_probe && plan.warnings.is_empty() {
        out += "The probed machine has the RAM, disk space and throughput to provide.\n";
    }
    out
}

fn per_second(rate: f64) -> String {
    format!("{:.2} MB/s", rate / 1e6)
}

fn resources(plan: &Plan) -> String {
    let mut table = text::table(&["resource", "keys", "live", "history", "writes/s", "written"]);
    for share in &plan.expected.resources {
        table.add_row([
            share.resource.to_owned(),
            share.keys.to_string(),
            bytes(share.live_bytes),
            bytes(share.history_bytes),
            format!("{:.1}", share.writes_per_s),
            per_second(share.write_bytes_per_s),
        ]);
    }
    table.to_string()
}

fn totals(Plan { expected, provide, .. }: &Plan) -> String {
    let count = |rate: f64| whole(rate.ceil()).to_string();
    let (device_writes, device_bytes) = (provide.device_writes_per_s, provide.device_bytes_per_s);
    let mut table = text::table(&["per member", "expected", "to provide"]);
    for (name, expected, provide) in [
        ("peak dbSize, and its quota", bytes(expected.db_size_bytes), bytes(provide.quota_bytes)),
        ("peak stored size", bytes(expected.stored_bytes), bytes(provide.stored_bytes)),
        ("peak RAM", bytes(expected.ram_bytes), bytes(provide.ram_bytes)),
        ("peak disk space", bytes(expected.disk_bytes), bytes(provide.disk_bytes)),
        ("writes/s", count(expected.writes_per_s), String::new()),
        ("written by clients", per_second(expected.write_bytes_per_s), String::new()),
        ("durable writes/s", count(expected.device_writes_per_s), count(device_writes)),
        ("written to the disk", per_second(expected.device_bytes_per_s), per_second(device_bytes)),
        ("sent to watchers, by all", per_second(expected.watch_bytes_per_s), String::new()),
    ] {
        table.add_row([name.to_owned(), expected, provide]);
    }
    table.to_string()
}

fn ceilings(plan: &Plan) -> String {
    let percent = |share: f64| format!("{:.1} %", 100.0 * share);
    let mut table =
        text::table(&["one keyspace, per second", "computed ceiling", "planned", "used"]);
    for it in &plan.keyspace_ceilings {
        table.add_row([
            it.work.to_owned(),
            it.computed_per_s_max.to_string(),
            format!("{:.0}", it.planned_per_s),
            percent(it.used_share),
        ]);
    }
    let text = format!(
        "Together the load uses {} of one keyspace. The ceilings are computed, not observed: from \
         the home shard's CPU time on a 2 GHz Xeon, if other shards with their own cores serve \
         the connections. Every write counts as one of 10 KB.",
        percent(ceiling::used_share(&plan.keyspace_ceilings))
    );
    format!("\n{table}\n{}", wrap(&text, "", ""))
}

fn members(plan: &Plan) -> String {
    let (planned, recommended) = (plan.provide.members, recommended_members(plan.cluster.nodes));
    let why = match recommended {
        1 => format!(
            "Up to {SINGLE_MEMBER_NODES_MAX} nodes, one member with a backup is enough if the API \
             may be down during a restore. Three survive the loss of a machine."
        ),
        _ => "Three survive the loss of one machine, and five of two. More members add no \
            capacity, because each holds and writes everything."
            .to_owned(),
    };
    if planned == recommended {
        return format!("{planned}. {why}");
    }
    format!("{planned} as given; recommended: {recommended}. {why}")
}

fn keyspaces(plan: &Plan) -> String {
    let mut out = String::new();
    for advice in &plan.keyspaces {
        let place = if advice.is_advised { "their own keyspace" } else { "the default keyspace" };
        let label = format!("{}:  ", advice.resource);
        out += &wrap(&format!("in {place}. {}", advice.reason), &label, "         ");
    }
    let advised: Vec<_> = plan.keyspaces.iter().filter(|advice| advice.is_advised).collect();
    if advised.is_empty() {
        return out;
    }
    out += "\nIn the configuration of every member:\n  keyspace:\n";
    for advice in &advised {
        out += &format!("    - {}\n", advice.keyspace);
    }
    let overrides: Vec<&str> = advised.iter().map(|it| it.etcd_servers_override.as_str()).collect();
    out += "For a kube-apiserver beside a member (a remote one needs TCP URLs, separated by ;):\n";
    out += &format!("  --etcd-servers-overrides={}\n", overrides.join(","));
    out + "These keyspaces lose their last 100 ms of writes if a quorum loses power at once.\n"
}
