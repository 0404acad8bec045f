//! `--search`: finds the largest cluster that a server holds, in a bounded time.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::{CompactionRequest, CompactionResponse, StatusResponse};

use super::cluster::Cluster;
use super::model::bytes_per_node;
use super::requests::Registry;
use super::traffic::{Trial, WATCH_LAG, WRITE, revision};
use super::trial::{self, Plan};
use crate::client::{Status, Target, method};
use crate::driver::guard::FILL_SHARE_MAX;
use crate::driver::{Bracket, STORE_FULL, check_interrupt, float, pause, whole};
use crate::limits::{KUBE_COMPACTION_TIME_MAX, KUBE_NODES_MAX, KUBE_SETTLE_TIME};
use crate::report::model::{Better, Figure, RAISE_P99, Run, Step};

const UNIT: &str = "nodes";
/// The watches keep up if the p99 of their lag is within this many times the limit for writes.
const LAG_FACTOR: u32 = 10;
/// With fewer writes in a trial, chance decides its p99.
const WRITES_MIN: u64 = 500;
/// What a server needs for a byte of a value, in its file or in memory, with a margin.
const OVERHEAD_FACTOR: f64 = 1.5;

/// The limits of a search.
#[derive(Clone, Copy)]
pub struct Goal {
    /// The size of the first trial.
    pub first_nodes: u64,
    /// The write latency to keep.
    pub p99: Duration,
    /// The time for all preparations and trials.
    pub time: Duration,
}

struct Search<'a, 'b> {
    cluster: &'a mut Cluster<'b>,
    plan_for: &'a dyn Fn(u64) -> Plan,
    p99: Duration,
    deadline: Instant,
    bracket: Bracket,
    /// Why the trials cannot grow beyond the bracket's ceiling, as text for the report.
    ceiling: &'static str,
    /// The writes of all preparations and their time, to estimate the next.
    filled: (usize, Duration),
    /// The time that the last trial needed in addition to its preparation and its duration.
    overhead: Duration,
    steps: Vec<Step>,
    /// By size, the last trial that held and the last that missed.
    held: BTreeMap<u64, Run>,
    missed: BTreeMap<u64, Trial>,
}

/// Runs trials with the plans of `plan_for`. The result has the operations of the largest that
/// held, or else of the smallest that missed.
pub fn run(cluster: &mut Cluster, plan_for: &dyn Fn(u64) -> Plan, goal: Goal) -> Run {
    let mut search = Search {
        cluster,
        plan_for,
        p99: goal.p99,
        deadline: Instant::now() + goal.time,
        bracket: Bracket::new(goal.first_nodes, KUBE_NODES_MAX),
        ceiling: "the client simulates no more nodes",
        filled: (0, Duration::ZERO),
        overhead: KUBE_SETTLE_TIME,
        steps: Vec::new(),
        held: BTreeMap::new(),
        missed: BTreeMap::new(),
    };
    let ending = search.run();
    search.report(ending)
}

impl Search<'_, '_> {
    /// Runs trials until the search has converged. Returns false if the time ran out first.
    fn run(&mut self) -> io::Result<bool> {
        while let Some(wanted) = self.bracket.next(false) {
            let left = self.deadline.saturating_duration_since(Instant::now());
            let is_last = self.estimate(wanted) + self.estimate(self.cluster.nodes) > left;
            let nodes = self.bracket.next(is_last).unwrap_or(wanted);
            if self.estimate(nodes) > left || !self.try_size(nodes)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the time that a trial is expected to take with its preparation.
    fn estimate(&self, nodes: u64) -> Duration {
        let writes = 2.0 * float(nodes.abs_diff(self.cluster.nodes));
        let filling = self.filled.1.mul_f64(writes / float(self.filled.0.max(1) as u64));
        filling + self.overhead + (self.plan_for)(nodes).timing.duration
    }

    /// Prepares and runs one trial. Returns false if the preparation took the time for it.
    fn try_size(&mut self, nodes: u64) -> io::Result<bool> {
        let (plan, begin) = ((self.plan_for)(nodes), Instant::now());
        let latest =
            self.deadline.checked_sub(plan.timing.duration + self.overhead).unwrap_or(begin);
        let Some(writes) = self.cluster.resize(plan.size, Some(latest))? else { return Ok(false) };
        // Let the server finish the checkpoint or the write-back that a large preparation causes.
        pause((begin.elapsed() / 2).min(4 * KUBE_SETTLE_TIME))?;
        self.filled = (self.filled.0 + writes, self.filled.1 + begin.elapsed());
        if self.steps.is_empty() {
            let cold = Instant::now();
            trial::warm_up(self.cluster, plan)?;
            self.deadline += cold.elapsed();
        }
        let filled = Instant::now();
        if plan.timing.compaction_interval.is_some() {
            drop_history(self.cluster.target, &self.cluster.writer.registry)?;
        }
        pause(KUBE_SETTLE_TIME)?;
        self.overhead = filled.elapsed();
        let trial = trial::measure(self.cluster, plan)?;
        if self.steps.iter().all(|step| step.offered < nodes) {
            self.set_ceiling(plan, &trial);
        }
        let (step, error) = (judge(&trial, nodes, self.p99), trial.error());
        if error.is_none() {
            self.bracket.record(nodes, step.missed.is_none());
        }
        match step.missed {
            None => drop(self.held.insert(nodes, trial.run)),
            Some(_) => drop(self.missed.insert(nodes, trial)),
        }
        self.steps.push(step);
        error.map_or(Ok(true), Err)
    }

    /// Keeps later trials from filling the quota or this machine's memory, by extrapolation from
    /// the largest trial so far.
    fn set_ceiling(&mut self, plan: Plan, trial: &Trial) {
        if let Some((more, cause)) = room(self.cluster, plan, trial.peak.as_ref()) {
            let nodes = plan.size.nodes.saturating_add(more);
            if nodes < KUBE_NODES_MAX {
                self.ceiling = cause;
            }
            self.bracket.set_ceiling(nodes.min(KUBE_NODES_MAX));
        }
    }

    fn report(mut self, ending: io::Result<bool>) -> Run {
        let (held, missed) = (self.bracket.held(), self.bracket.missed());
        let saturation = missed.and_then(|nodes| self.missed.get(&nodes)?.saturation.clone());
        let best = held.and_then(|nodes| self.held.remove(&nodes));
        let mut run = best.or(self.missed.pop_first().map(|one| one.1.run)).unwrap_or_default();
        run.figures.retain(|figure| figure.unit != UNIT);
        // A server that reaches a larger size also has a larger store, so more MB are not worse.
        let sizes = run.figures.iter_mut().filter(|figure| figure.unit == "MB");
        sizes.for_each(|figure| figure.better = Better::Neither);
        let bound = match &ending {
            Err(error) => Some(format!("the search ended early: {error}")),
            Ok(_) if self.bracket.is_narrow() => saturation,
            Ok(true) => Some(self.ceiling.to_owned()),
            Ok(false) => Some("the time ran out; raise --search-time".to_owned()),
        };
        let largest =
            Figure::new("largest cluster", UNIT, float(held.unwrap_or(0)), Better::Higher);
        run.figures.insert(0, Figure { is_lower_bound: bound.is_some(), ..largest });
        if let (Some(held), Some(cause)) = (held, bound) {
            let above = missed.map_or(String::new(), |nodes| format!(" ({nodes} missed)"));
            run.warnings.push(format!("{held} nodes is only a lower bound{above}: {cause}"));
        }
        if held.is_some() && !self.bracket.is_confirmed() {
            run.warnings.push("the result has held in only one trial".to_owned());
        }
        let writes = run.operations.first().map_or(0, |writes| writes.latency_us.len());
        if held.is_some() && writes < WRITES_MIN {
            run.warnings.push(format!(
                "the result rests on the p99 of only {writes} writes; look for stalls that do not \
                 depend on the load, or raise --p99 or --duration"
            ));
        }
        // A search overloads the server on purpose, so an error does not void the result if the
        // server has recovered.
        let has_result = || held.is_some() && has_recovered(self.cluster);
        run.error = match ending {
            Err(error) if error.kind() != STORE_FULL && has_result() => None,
            Err(error) => Some(error.to_string()),
            Ok(_) if held.is_some() => None,
            Ok(true) => Some(format!("not even one node is held; see the steps, or {RAISE_P99}")),
            Ok(false) => Some(
                "no size was held in time; raise --search-time, or lower --nodes or --pods".into(),
            ),
        };
        Run { steps: self.steps, ..run }
    }
}

/// Compacts what earlier trials and the preparation have left, and waits until it is gone.
pub fn drop_history(target: &Target, registry: &Registry) -> io::Result<()> {
    let mut request = CompactionRequest { revision: revision(target, registry)?, physical: true };
    let connection = &mut target.connect(0)?;
    connection.set_read_timeout(target.timeout.max(KUBE_COMPACTION_TIME_MAX))?;
    let begin = Instant::now();
    loop {
        let Err(error) = connection.request::<CompactionResponse>(method::COMPACT, &request) else {
            return Ok(());
        };
        match Status::of(&error) {
            Some(status) if status.is_compacted() => return Ok(()),
            // kine can refuse a revision that it has just returned as being in the future.
            Some(status)
                if status.message.ends_with("future revision")
                    && begin.elapsed() < target.timeout =>
            {
                pause(KUBE_SETTLE_TIME)?;
                request.revision = revision(target, registry)?.min(request.revision - 1);
            }
            _ => {
                let text = format!("the compaction before a trial failed: {error}");
                return Err(io::Error::other(text));
            }
        }
    }
}

/// Returns how many more nodes, with the history of `plan`, fit into the quota and into this
/// machine's memory, and which of the two is the limit.
pub fn room(
    cluster: &Cluster,
    plan: Plan,
    status: Option<&StatusResponse>,
) -> Option<(u64, &'static str)> {
    let target = cluster.target;
    let quota = status.filter(|status| status.db_size_quota > 0).map(|status| {
        let [quota, size] = [status.db_size_quota, status.db_size].map(i64::unsigned_abs);
        let advice = "a larger cluster would not fit; raise --quota-backend-bytes";
        (FILL_SHARE_MAX * float(quota) - float(size), advice)
    });
    let memory = available_memory().filter(|_| target.is_own).map(|bytes| {
        let per_member = float(bytes) / float(target.endpoints.len() as u64);
        (FILL_SHARE_MAX * per_member, "a larger cluster would not fit this machine's memory")
    });
    let history =
        plan.timing.compaction_interval.map_or(plan.timing.duration, |interval| 2 * interval);
    let per_node = OVERHEAD_FACTOR * bytes_per_node(history.min(plan.timing.duration));
    let (bytes, cause) = quota.into_iter().chain(memory).min_by(|a, b| a.0.total_cmp(&b.0))?;
    Some((whole(bytes / per_node / 1e3) * 1000, cause))
}

/// Returns true if the run may go on after a trial that ended with an error.
pub fn has_recovered(cluster: &Cluster) -> bool {
    check_interrupt().is_ok() && revision(cluster.target, &cluster.writer.registry).is_ok()
}

/// A trial holds if nothing failed and both latencies are within their limits. The offered rate is
/// then achieved, since every write is complete and its latency counts from its intended time.
pub fn judge(Trial { run, overload, .. }: &Trial, nodes: u64, limit: Duration) -> Step {
    let (writes, lags) = (&run.operations[WRITE].latency_us, &run.operations[WATCH_LAG].latency_us);
    let [p50_us, p99_us] = [0.5, 0.99].map(|quantile| writes.value_at_quantile(quantile));
    let failure = run.operations.iter().find_map(|operation| {
        let (status, first) = operation.errors.first_key_value()?;
        Some(format!("{} failed with {status}: {}", operation.name, first.message))
    });
    let lag_limit = limit * LAG_FACTOR;
    let is_slow = Duration::from_micros(p99_us) > limit;
    let is_behind = Duration::from_micros(lags.value_at_quantile(0.99)) > lag_limit;
    let causes = [
        run.error.as_ref().map(|_| "the run ended".to_owned()),
        overload.clone(),
        failure,
        is_slow.then(|| format!("write p99 is above {limit:?}")),
        is_behind.then(|| format!("watch lag p99 is above {lag_limit:?}")),
    ];
    let (missed, per_second) =
        (causes.into_iter().flatten().next(), float(writes.len()) / run.seconds);
    Step { offered: nodes, unit: UNIT.to_owned(), per_second, p50_us, p99_us, missed }
}

/// Returns the bytes of memory that this machine can still provide. procfs would refuse the shorter
/// `/proc/meminfo` of a sandbox, and a search would then have no memory limit.
pub fn available_memory() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}
