//! `kube`: the traffic that the apiservers of a Kubernetes cluster send to etcd.
//!
//! `model` has the sizes and rates, and `schedule` turns them into writes. `cluster` stores the
//! objects, `trial` measures one size, and `search` runs trials to find the largest.
//! `sustain` confirms that with long trials. `periodic` has the calls that go by the clock,
//! and `gets` the reads that wait for a watch cache.
//! `traffic` is the loop of a trial, which also plays recordings.

pub mod apiservers;
mod cluster;
mod compactor;
mod gets;
mod lists;
pub mod model;
pub mod objects;
mod periodic;
pub mod requests;
mod schedule;
mod search;
mod sustain;
pub mod traffic;
mod trial;
mod watcher;
mod watches;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use clap::value_parser;
use ringbolt_connect::quantity::duration_text;

use crate::client::Target;
use crate::driver::{Estimate, KeyOptions, Keys, float, pause};
use crate::flags;
use crate::limits::{
    KUBE_APISERVERS_MAX, KUBE_GET_RATE_MAX, KUBE_NODES_MAX, KUBE_OBJECTS_MAX, KUBE_POD_CHURN_MAX,
    KUBE_SETTLE_TIME, KUBE_SUSTAIN_SETTLE_TIME,
};
use crate::report::model::Run;
use crate::values::{self, Kind};
use cluster::Cluster;
pub use cluster::revoke_all;
pub use model::replica_set;
use model::{Release, Size};
use requests::Registry;
use search::Goal;
pub use search::{available_memory, drop_history, judge};
use traffic::Timing;
use trial::Plan;

const NODES_DEFAULT: u64 = 1_000;
const DURATION_DEFAULT: Duration = Duration::from_secs(30);
/// A run is at least this many compaction intervals long, unless the interval is given.
const COMPACTION_ROUNDS: u32 = 4;
const SEARCH_NODES_DEFAULT: u64 = 4_000;
/// The default of `--p99`.
pub const SEARCH_P99_DEFAULT: Duration = Duration::from_millis(50);
const SEARCH_TIME_DEFAULT: Duration = Duration::from_secs(240);
/// By default, a trial lasts the search's time divided by this. A search has up to about 18 trials,
/// and needs time to prepare them.
const SEARCH_TIME_PER_TRIAL: u32 = 24;

/// The flags of `kube`.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// Number of nodes; with --search, in the first trial [default: 1000; with --search 4000].
    #[arg(long, value_parser = value_parser!(u64).range(1..=KUBE_NODES_MAX))]
    nodes: Option<u64>,
    /// Number of stored pods, of 10 to 20 KB each [default: 30 per node but at most 20000; with
    /// --search 20000].
    #[arg(long, value_parser = value_parser!(u64).range(..=KUBE_OBJECTS_MAX))]
    pods: Option<u64>,
    /// Pods that are replaced per second, each with a create, 4 updates, a delete and 4 events
    /// [default: 1 per 250 nodes].
    #[arg(long, value_name = "RATE", value_parser = pod_churn)]
    pod_churn: Option<f64>,
    /// Number of Kubernetes events that are stored in advance [default: those of one hour but at
    /// most 300000; with --search 10000].
    #[arg(long, value_parser = value_parser!(u64).range(..=KUBE_OBJECTS_MAX))]
    events: Option<u64>,
    /// With similar, objects resemble their last version and each other as on a real control plane.
    /// Random ones are like those of a cluster with encryption at rest.
    #[arg(long, value_enum, default_value_t = Kind::Similar)]
    values: Kind,
    /// The release of Kubernetes whose requests are sent.
    #[arg(long, value_enum, value_name = "RELEASE", default_value = "1.37")]
    kubernetes: Release,
    /// Gets per second of a resource that is not being written. Pods are read at the same rate.
    /// Needs --kubernetes 1.38 [default: 50].
    #[arg(long, value_name = "RATE")]
    #[arg(value_parser = value_parser!(u32).range(1..=KUBE_GET_RATE_MAX))]
    get_rate: Option<u32>,
    /// Number of apiservers, each with 70 watches [default: one per endpoint].
    #[arg(long, value_parser = value_parser!(u16).range(1..=KUBE_APISERVERS_MAX))]
    apiservers: Option<u16>,
    /// Length of the measurement; with --search, of each trial [default: 30s; with --search 1/24 of
    /// --search-time].
    #[arg(long, value_parser = flags::positive_duration)]
    duration: Option<Duration>,
    /// Sends the traffic unmeasured for this long, with a compaction and the full lists, before the
    /// measurement or the first trial. It is not part of --search-time.
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    warm_up: Option<Duration>,
    /// Time between two compactions, or 0 for none. A running server is compacted only with
    /// --compact [default: 5m, or a quarter of --duration if that is shorter].
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    compaction_interval: Option<Duration>,
    /// Interval at which each apiserver lists every watched resource in full, or 0 for never. A
    /// shorter run has only some of the lists. A single apiserver lists its pods halfway through
    /// the interval [default: 5m].
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    full_list_interval: Option<Duration>,
    /// Finds the largest number of nodes, to within 10 %, at which nothing fails, the p99 of writes
    /// is within --p99, and the watch lag is within ten times that.
    #[arg(long, visible_alias = "sweep")]
    search: bool,
    /// The highest p99 write latency that a trial of the search may have. Implies --search
    /// [default: 50ms].
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    p99: Option<Duration>,
    /// Time for the whole search, with its preparation but without the removal of the keys. Implies
    /// --search [default: 4m].
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    search_time: Option<Duration>,
    /// After the search, runs trials of this length, each 25 % larger while they pass, or 20 %
    /// smaller until one passes. Reports the writes per second of the best trial. Implies --search.
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    sustain: Option<Duration>,
    /// Maximum number of trials that --sustain runs.
    #[arg(long, default_value_t = 8, requires = "sustain")]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    sustain_trials: u16,
    #[command(flatten)]
    keys: KeyOptions,
}

/// Prepares, measures and cleans up. A failure is in [`Run::error`], with the figures so far.
pub fn run(options: &Options, target: &Target) -> Run {
    if options.get_rate.is_some() && options.kubernetes != Release::V1_38 {
        let error = Some("--get-rate needs --kubernetes 1.38".to_owned());
        return Run { error, ..Run::default() };
    }
    let (keys, goal) = (Keys::new(&options.keys, target), options.goal());
    let may_compact = keys.may_compact;
    let plan_for = |nodes| options.plan(nodes, may_compact, None);
    let mut plan =
        plan_for(goal.map_or(options.nodes.unwrap_or(NODES_DEFAULT), |goal| goal.first_nodes));
    let apiservers = options.apiservers.map_or(target.endpoints.len(), usize::from);
    let mut registry = Registry::new(&keys.prefix, plan.size.namespaces(), options.values);
    registry.release = options.kubernetes;
    let mut cluster = Cluster::new(target, keys, apiservers, registry);
    let mut run = match goal {
        Some(goal) => search::run(&mut cluster, &plan_for, goal),
        None => measure(&mut cluster, plan)
            .unwrap_or_else(|error| Run { error: Some(error.to_string()), ..Run::default() }),
    };
    if let (Some(goal), Some(_)) = (goal, options.sustain) {
        let long_plan_for = |nodes| options.plan(nodes, may_compact, options.sustain);
        run = sustain::run(&mut cluster, &long_plan_for, goal.p99, options.sustain_trials, run);
        plan = long_plan_for(goal.first_nodes);
    }
    let compaction = match plan.timing.compaction_interval {
        _ if run.operations.is_empty() => None,
        None if !may_compact => Some("a running server needs --compact"),
        Some(interval) if interval >= plan.timing.duration => {
            Some("--compaction-interval is too long")
        }
        _ => None,
    };
    let warning = |cause| format!("nothing was compacted, so the history grew: {cause}");
    run.warnings.extend(compaction.map(warning));
    run.parameters = options.parameters(plan, apiservers);
    cluster.remove(&mut run);
    run
}

fn measure(cluster: &mut Cluster, plan: Plan) -> io::Result<Run> {
    cluster.resize(plan.size, None)?;
    trial::warm_up(cluster, plan)?;
    pause(KUBE_SETTLE_TIME)?;
    let trial = trial::measure(cluster, plan)?;
    let overload = trial.overload.map(|cause| format!("{cause}; lower --nodes, or use --search"));
    Ok(Run { error: trial.run.error.clone().or(overload), ..trial.run })
}

impl Options {
    /// Returns the expected time of a run.
    pub fn estimate(&self) -> Estimate {
        let Plan { size, warm_up, timing } =
            self.plan(self.nodes.unwrap_or(NODES_DEFAULT), false, None);
        let Some(goal) = self.goal() else {
            let fill = Estimate::of_fill(2 * size.nodes + size.pods + size.events);
            return fill + Estimate::exactly(warm_up + KUBE_SETTLE_TIME + timing.duration);
        };
        let long_trial = self.sustain.map_or(Duration::ZERO, |it| it + KUBE_SUSTAIN_SETTLE_TIME);
        Estimate::between(warm_up, warm_up + goal.time)
            + Estimate::exactly(long_trial).repeated(1, self.sustain_trials.into())
    }

    fn goal(&self) -> Option<Goal> {
        let is_implied = self.p99.or(self.search_time).or(self.sustain).is_some();
        (self.search || is_implied).then(|| Goal {
            first_nodes: self.nodes.unwrap_or(SEARCH_NODES_DEFAULT),
            p99: self.p99.unwrap_or(SEARCH_P99_DEFAULT),
            time: self.search_time.unwrap_or(SEARCH_TIME_DEFAULT),
        })
    }

    /// The trials of a search differ only in their nodes and their rates. `length` replaces
    /// their duration.
    fn plan(&self, nodes: u64, may_compact: bool, length: Option<Duration>) -> Plan {
        let goal = self.goal();
        let pod_churn = self.pod_churn.unwrap_or(float(nodes) / model::NODES_PER_POD_CHURN);
        let (pods, events, duration) = match goal {
            Some(goal) => (
                model::PODS_DEFAULT_MAX,
                model::EVENTS_IN_SEARCH,
                Duration::from_secs((goal.time / SEARCH_TIME_PER_TRIAL).as_secs().max(1)),
            ),
            None => (
                (nodes * model::PODS_PER_NODE).min(model::PODS_DEFAULT_MAX),
                model::steady_events(pod_churn).min(model::EVENTS_DEFAULT_MAX),
                DURATION_DEFAULT,
            ),
        };
        let (pods, events) = (self.pods.unwrap_or(pods), self.events.unwrap_or(events));
        let duration = length.or(self.duration).unwrap_or(duration);
        let interval = model::COMPACTION_INTERVAL.min(duration / COMPACTION_ROUNDS);
        let interval = self.compaction_interval.unwrap_or(interval);
        Plan {
            size: Size { nodes, pods, events, pod_churn },
            warm_up: self.warm_up.unwrap_or_default(),
            timing: Timing {
                duration,
                compaction_interval: Some(interval).filter(|time| may_compact && !time.is_zero()),
                full_list_interval: self.full_list_interval.unwrap_or(model::FULL_LIST_INTERVAL),
                get_rate: (self.kubernetes == Release::V1_38)
                    .then_some(self.get_rate.unwrap_or(model::GETS_PER_SECOND)),
                p99: goal.map(|goal| goal.p99),
            },
        }
    }

    fn parameters(&self, plan: Plan, apiservers: usize) -> BTreeMap<String, String> {
        let goal = self.goal();
        let pod_churn = self.pod_churn.or(goal.is_none().then_some(plan.size.pod_churn));
        let Timing { duration, compaction_interval, full_list_interval, .. } = plan.timing;
        let all = [
            ("nodes", Some(plan.size.nodes.to_string())),
            ("pods", Some(plan.size.pods.to_string())),
            ("pod-churn", pod_churn.map(|rate| rate.to_string())),
            ("events", Some(plan.size.events.to_string())),
            (values::PARAMETER, Some(self.values.to_string())),
            // Reports of the default traffic stay comparable with those of earlier releases.
            ("kubernetes", (self.kubernetes == Release::V1_38).then(|| "1.38".to_owned())),
            ("get-rate", plan.timing.get_rate.map(|rate| rate.to_string())),
            ("apiservers", Some(apiservers.to_string())),
            ("duration", Some(duration_text(duration))),
            ("compaction-interval", Some(duration_text(compaction_interval.unwrap_or_default()))),
            ("full-list-interval", Some(duration_text(full_list_interval))),
            ("warm-up", self.warm_up.map(duration_text)),
            ("p99", goal.map(|goal| duration_text(goal.p99))),
            ("sustain", self.sustain.map(duration_text)),
            ("search-time", goal.map(|goal| duration_text(goal.time))),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}

fn pod_churn(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (0.0..=KUBE_POD_CHURN_MAX).contains(rate));
    rate.ok_or_else(|| format!("give a number of pods per second from 0 to {KUBE_POD_CHURN_MAX}"))
}
