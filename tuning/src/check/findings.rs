//! Compares what the members report with the advice, without any I/O. Whether the members run, and
//! have a leader, room and no alarm, is left to the health verdict.

use std::collections::BTreeSet;

use ringbolt_health::metrics::{Metrics, Percentile};
use ringbolt_health::{Member, Severity, Verdict, View};
use ringbolt_proto::etcdserverpb::StatusResponse;
use serde::Serialize;

use crate::plan::{Cluster, Plan, calculate, recommended_members};
use crate::probe::verdict::ADEQUATE_US_MAX;
use crate::profile::Profile;
use crate::sizing::{self, MIB};
use crate::text::{bytes, micros, unsigned, whole};

/// The thresholds that the packaged alerts have too.
const FULL_RATIO: f64 = 0.8;
const BUDGET_RATIO: f64 = 0.5;
const PEER_ROUND_TRIP_US_MAX: u64 = 200_000;
const CERTIFICATE_DAYS_MIN: f64 = 14.0;
const LEADER_CHANGES_MAX: f64 = 4.0;
/// A store that was never compacted gets a warning once it has this many overwritten revisions.
const UNCOMPACTED_REVISIONS_MAX: f64 = 10_000.0;
/// A member that is younger than this needs no compaction yet: kube-apiserver compacts for the
/// first time after ten minutes.
const FIRST_COMPACTION_S: f64 = 900.0;
/// A p99 of fewer samples is not judged.
const SAMPLES_MIN: f64 = 100.0;
/// If a store's memory exceeds this fraction of its `dbSize`, its values share little, so it is
/// compared with a plan that stores them whole and not as patches.
const SHARED_RATIO_MAX: f64 = 0.5;
/// kubeadm sets 5 s, and the default is ten minutes.
const PROGRESS_INTERVAL_S_MAX: f64 = 60.0;
const DAY_S: f64 = 86_400.0;

/// A member that has told its status.
pub struct Observation<'a> {
    pub member: &'a Member,
    pub status: &'a StatusResponse,
    pub metrics: &'a Metrics,
    /// The Unix time of the observation.
    pub time_s: f64,
}

/// What the cluster is compared with.
#[derive(Default)]
pub struct Advice {
    pub profile: Option<Profile>,
    pub plan: Option<Plan>,
}

/// How urgent a finding is. Only a problem makes the command fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Problem,
    Warning,
    Note,
    Ok,
}

/// The result of one check.
#[derive(Debug, Serialize)]
pub struct Finding {
    pub level: Level,
    pub check: &'static str,
    /// `None` for the cluster as a whole.
    pub endpoint: Option<String>,
    /// The name of the member at that endpoint.
    pub member: Option<String>,
    pub cause: String,
    pub next_step: Option<String>,
}

impl Finding {
    /// A finding on the cluster as a whole. `next_step` may be empty.
    pub fn new(level: Level, check: &'static str, cause: String, next_step: &str) -> Finding {
        let next_step = (!next_step.is_empty()).then(|| next_step.to_owned());
        Finding { level, check, endpoint: None, member: None, cause, next_step }
    }

    /// Returns this finding, attributed to `member`.
    pub fn at(self, member: &Member) -> Finding {
        Finding { endpoint: Some(member.endpoint.clone()), member: Some(member.label()), ..self }
    }

    /// A warning if `is_bad`, and otherwise a passed check with the same facts.
    fn judged(is_bad: bool, check: &'static str, facts: String, next_step: &str) -> Finding {
        match is_bad {
            true => Finding::new(Level::Warning, check, facts, next_step),
            false => Finding::new(Level::Ok, check, facts, ""),
        }
    }
}

impl Observation<'_> {
    /// `None` if the member has not told its status.
    pub fn of(member: &Member) -> Option<Observation<'_>> {
        let time_s = ringbolt_io::process::wall_now().0 as f64 / 1e9;
        Some(Observation {
            member,
            status: member.status.as_ref()?,
            metrics: &member.metrics,
            time_s,
        })
    }

    /// The revision of its store.
    pub fn revision(&self) -> u64 {
        unsigned(self.status.header.unwrap_or_default().revision)
    }

    /// The server's name and API version.
    pub fn server(&self) -> String {
        let name = match self.member.server() {
            Some("Ringbolt") => "Ringbolt, API",
            server => server.unwrap_or("API"),
        };
        match self.release() {
            Some(release) => format!("Ringbolt {release}, API {}", self.status.version),
            None => format!("{name} {}", self.status.version),
        }
    }

    /// The member's Ringbolt release. `None` on etcd, and on a Ringbolt that does not report it.
    fn release(&self) -> Option<&str> {
        self.metrics.info("ringbolt_build_info", "version")
    }

    /// The member's `--fsync` mode. `None` on etcd, which does not report one.
    pub fn fsync(&self) -> Option<&str> {
        self.metrics.info("ringbolt_keyspace_info", "fsync")
    }

    fn uptime_s(&self) -> Option<f64> {
        Some((self.time_s - self.metrics.value("process_start_time_seconds")?).max(0.0))
    }
}

/// Runs every check for which the members have given the facts.
pub fn judge(
    view: &View,
    observations: &[Observation],
    verdict: &Verdict,
    advice: &Advice,
) -> Vec<Finding> {
    if observations.is_empty() {
        return Vec::new();
    }
    let mut findings = cluster(view, verdict, advice);
    findings.push(versions(observations));
    for it in observations {
        let own = [fsync(it, advice), quota(it, advice), compaction(it), wal(it, advice)];
        let own = own.into_iter().chain([memory(it, advice), fullness(it), leader_changes(it)]);
        // The verdict has the facts and the advice for a member that runs out of room.
        let lacks_room = verdict.causes.iter().any(|cause| {
            cause.resource.is_some() && (cause.check == "alarms" || cause.is_about(it.member))
        });
        let is_overruled = |finding: &Finding| {
            lacks_room
                && finding.level == Level::Ok
                && ["quota", "fullness"].contains(&finding.check)
        };
        let own = own.flatten().filter(|finding| !is_overruled(finding));
        findings.extend(own.chain(symptoms(it)).map(|finding| finding.at(it.member)));
    }
    findings
}

/// The findings on the subjects about which the verdict has no complaint.
fn cluster(view: &View, verdict: &Verdict, advice: &Advice) -> Vec<Finding> {
    let is_fine =
        |check| verdict.causes.iter().all(|it| it.check != check || it.severity == Severity::Note);
    let voters = view.members.iter().filter(|member| !member.is_learner).count() as u64;
    let nodes = advice.plan.as_ref().map(|plan| plan.cluster.nodes);
    let wanted = nodes.map_or(1, recommended_members).max(voters | 1);
    let facts = format!("Voters: {voters}, of which {} may fail.", voters.saturating_sub(1) / 2);
    let next = format!("Grow to {wanted} voters, each with `etcdctl member add --learner`.");
    let mut findings = vec![Finding::judged(voters < wanted, "members", facts, &next)];
    findings.push(Finding::new(Level::Ok, "alarms", "None is raised.".to_owned(), ""));
    if let Some(leader) = view.members.iter().find(|member| member.is_leader) {
        let facts = format!("The members follow {} ({:x}).", leader.label(), leader.id);
        findings.push(Finding::new(Level::Ok, "leader", facts, ""));
    }
    findings.retain(|finding| is_fine(finding.check));
    findings
}

fn versions(observations: &[Observation]) -> Finding {
    let versions: BTreeSet<&str> = observations.iter().map(|it| &*it.status.version).collect();
    let with_metrics = observations.iter().filter(|it| !it.metrics.0.is_empty());
    let is_mixed =
        versions.len() > 1 || BTreeSet::from_iter(with_metrics.map(Observation::release)).len() > 1;
    let servers = Vec::from_iter(BTreeSet::from_iter(observations.iter().map(Observation::server)));
    let facts = format!("The members report {}.", servers.join("; "));
    Finding::judged(is_mixed, "versions", facts, "Finish the upgrade.")
}

fn fsync(observation: &Observation, advice: &Advice) -> Option<Finding> {
    let mode = observation.fsync()?;
    let Some(profile) = &advice.profile else {
        let next = "Acknowledged writes can be lost. Set fsync: safe, or name a --profile that \
            intends this mode.";
        return Some(Finding::judged(
            mode != "safe",
            "fsync",
            format!("The mode is {mode}."),
            next,
        ));
    };
    let wanted = profile.fsync();
    let rank = |mode: &str| crate::profile::FSYNC_MODES.iter().position(|known| *known == mode);
    let facts = format!("The mode is {mode}, and the profile {} has {wanted}.", profile.name);
    let next = format!("Set fsync: {wanted} and restart the member.");
    Some(match rank(mode) > rank(&wanted) {
        true => Finding::new(Level::Problem, "fsync", facts + " More can be lost.", &next),
        false => Finding::judged(mode != wanted, "fsync", facts, &next),
    })
}

fn quota(observation: &Observation, advice: &Advice) -> Option<Finding> {
    let (size, quota) = (unsigned(observation.status.db_size), observation.member.quota_bytes()?);
    let ratio = size as f64 / quota as f64;
    let facts = format!("dbSize is {}, {:.0} % of {}.", bytes(size), ratio * 100.0, bytes(quota));
    if let Some(plan) = advice.plan.as_ref().filter(|plan| quota < plan.provide.quota_bytes) {
        let peak = plan.expected.db_size_bytes;
        let level = if quota < peak { Level::Problem } else { Level::Warning };
        let cause = format!("{facts} The plan expects a peak of {}.", bytes(peak));
        let wanted = sizing::setting(plan.provide.quota_bytes);
        let next = format!("Set quota-backend-bytes to {wanted}, with the RAM that `plan` gives.");
        return Some(Finding::new(level, "quota", cause, &next));
    }
    Some(Finding::new(Level::Ok, "quota", facts, ""))
}

/// Names the member's fullest resource. `None` on etcd, where only the quota is known.
fn fullness(observation: &Observation) -> Option<Finding> {
    let (resource, ratio) = observation.fsync().and(observation.member.fullest())?;
    let percent = ratio * 100.0;
    let facts = format!("The {resource} is fullest, at {percent:.0} %. Writes stop at 100 %.");
    Some(Finding::new(Level::Ok, "fullness", facts, ""))
}

fn compaction(observation: &Observation) -> Option<Finding> {
    let revision = observation.revision();
    let compacted = whole(observation.metrics.value("etcd_debugging_mvcc_compact_revision")?);
    if compacted > 0 {
        let facts =
            format!("History is kept for {} revisions.", revision.saturating_sub(compacted));
        return Some(Finding::new(Level::Ok, "compaction", facts, ""));
    }
    let keys = observation.metrics.value("etcd_debugging_mvcc_keys_total").unwrap_or(0.0);
    let is_young = observation.uptime_s().is_some_and(|uptime| uptime < FIRST_COMPACTION_S);
    let facts = format!("None has happened up to revision {revision}.");
    let next = "Set auto-compaction-retention, unless it is set or kube-apiserver compacts. \
        Otherwise history grows until it fills the quota.";
    Some(match revision as f64 - keys > UNCOMPACTED_REVISIONS_MAX {
        true if is_young => Finding::new(Level::Note, "compaction", facts, next),
        is_long => Finding::judged(is_long, "compaction", facts, next),
    })
}

fn wal(observation: &Observation, advice: &Advice) -> Option<Finding> {
    let p99 = observation.metrics.p99("etcd_disk_wal_fsync_duration_seconds")?;
    let expected = advice.profile.as_ref().and_then(|profile| profile.expects.write_p99_us_max);
    let limit = expected.unwrap_or(ADEQUATE_US_MAX);
    let facts = format!("{} The limit is {}.", describe(&p99, "WAL writes"), micros(limit));
    let next = "Every write waits for this. Run `ringbolt-tuning probe` on that disk, and move \
        other I/O away or --wal-dir to a faster one.";
    Some(Finding::judged(exceeds(&p99, limit), "wal", facts, next))
}

fn memory(observation: &Observation, advice: &Advice) -> Option<Finding> {
    let resident = observation.member.resident_bytes()?;
    let stored = observation.metrics.value("ringbolt_store_stored_bytes");
    let store = stored.map(|it| format!(", and the store takes {}", bytes(whole(it))));
    let facts = format!("The process holds {}{}.", bytes(resident), store.unwrap_or_default());
    // The plan describes Ringbolt's memory, not etcd's.
    let Some(plan) = advice.plan.as_ref().filter(|_| observation.fsync().is_some()) else {
        return Some(Finding::new(Level::Ok, "memory", facts, ""));
    };
    // A release without the metric stores whole values.
    let db_size = observation.status.db_size as f64;
    let whole_values = stored.is_none_or(|stored| stored > SHARED_RATIO_MAX * db_size);
    let plan = calculate(Cluster { whole_values, ..plan.cluster }, plan.provide.members, None);
    let name = if whole_values { "plan for whole values" } else { "plan" };
    let (expected, provided) = (bytes(plan.expected.ram_bytes), plan.provide.ram_bytes);
    let facts = format!("{facts} The {name} expects {expected}, and provides {}.", bytes(provided));
    let next = "Look at the largest prefixes and at compaction, or plan for a larger cluster.";
    Some(Finding::judged(resident > provided, "memory", facts, next))
}

fn leader_changes(observation: &Observation) -> Option<Finding> {
    let changes = observation.metrics.value("etcd_server_leader_changes_seen_total")?;
    let uptime_s = observation.uptime_s()?;
    let facts = format!("Leaders seen in {:.1} hours: {changes}.", uptime_s / 3600.0);
    let next = "Unless restarts explain them, look for stalls of the disk, the CPU or the network, \
        and raise election-timeout on all members.";
    let is_frequent = changes > LEADER_CHANGES_MAX + uptime_s / DAY_S;
    Some(Finding::judged(is_frequent, "elections", facts, next))
}

/// Judges a member that holds a Kubernetes store. `None` if it does not report its interval.
pub fn progress_interval(observation: &Observation) -> Option<Finding> {
    let interval_s = observation.metrics.value("ringbolt_watch_progress_interval_seconds")?;
    let facts = format!("Idle watchers get a progress notification every {interval_s} s.");
    let next = "kube-apiserver may delay a list for that long. Set \
        watch-progress-notify-interval: 5s, and restart the member.";
    let is_long = interval_s > PROGRESS_INTERVAL_S_MAX;
    Some(Finding::judged(is_long, "watches", facts, next).at(observation.member))
}

/// The checks that are reported only if they find something.
fn symptoms(observation: &Observation) -> Vec<Finding> {
    let Observation { status, metrics, .. } = observation;
    let value = |name| metrics.value(name).unwrap_or(0.0);
    let mut findings = Vec::from_iter(round_trips(metrics));
    let mut warn = |is_present: bool, check, cause: String, next: &str| {
        findings.extend(is_present.then(|| Finding::new(Level::Warning, check, cause, next)));
    };
    let unused = unsigned(status.db_size).saturating_sub(unsigned(status.db_size_in_use));
    let cause = format!("{} of dbSize is free, but counts against the quota.", bytes(unused));
    let next = "Run `etcdctl defrag` on one member at a time.";
    warn(unused > (unsigned(status.db_size) / 2).max(100 * MIB), "fragments", cause, next);

    let budget = value("ringbolt_memory_fullest_ratio");
    let cause = format!("Clients hold {:.0} % of the budget, so large calls wait.", budget * 100.0);
    let advice = "Find the slow client, add memory, or raise memory-budget if it is set.";
    warn(budget > BUDGET_RATIO, "budget", cause, advice);

    let (files, limit) = (value("process_open_fds"), value("process_max_fds"));
    let cause = format!("{files} of {limit} file descriptors are open.");
    warn(limit > 0.0 && files > FULL_RATIO * limit, "files", cause, "Raise LimitNOFILE=.");

    for (labels, expiry_s) in metrics.series("ringbolt_certificate_expiry_timestamp_seconds") {
        let days = (expiry_s - observation.time_s) / DAY_S;
        let flag = labels.get("flag").unwrap_or("a flag");
        let cause = format!("A certificate of {flag} has {:.1} days left.", days.max(0.0));
        warn(days < CERTIFICATE_DAYS_MIN, "tls", cause, "Replace the file; it is reloaded.");
    }
    if metrics.info("ringbolt_io_engine", "engine") == Some("epoll") {
        let next = "If that is not intended, the log line `chose io engine` has the cause.";
        findings.push(Finding::new(Level::Note, "io engine", "It is epoll.".to_owned(), next));
    }
    findings
}

fn round_trips(metrics: &Metrics) -> Option<Finding> {
    let p99 = metrics.p99("etcd_network_peer_round_trip_time_seconds");
    let p99 = p99.filter(|p99| exceeds(p99, PEER_ROUND_TRIP_US_MAX))?;
    let next = "Keep the members closer together, or raise election-timeout.";
    Some(Finding::new(Level::Warning, "peers", describe(&p99, "round trips"), next))
}

/// Whether the whole bucket of the p99 lies above the limit.
fn exceeds(p99: &Percentile, limit_us: u64) -> bool {
    p99.samples >= SAMPLES_MIN && whole(p99.above_s * 1e6) >= limit_us
}

fn describe(p99: &Percentile, what: &str) -> String {
    let [above, at_most] = [p99.above_s, p99.at_most_s].map(|it| micros(whole(it * 1e6)));
    let range = match p99.at_most_s.is_finite() {
        true => format!("between {above} and {at_most}"),
        false => format!("above {above}"),
    };
    format!("The p99 of {} {what} since the start is {range}.", p99.samples)
}

#[cfg(test)]
mod tests;
