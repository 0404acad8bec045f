//! Runs a workload on the running servers and on every configuration of a plan, and reports.

use std::io;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use super::meter::{self, Meter};
use super::options::{Arguments, Options};
use super::plan::{Configuration, Plan};
use super::running::{self, Running};
use super::strict::GATE_WORKLOAD;
use crate::driver::{Estimate, catch_interrupts, interrupted};
use crate::limits::{DEFAULT_COMPARISON_TIME_MAX, GATE_ROUNDS_MIN, PROBE_INTERVAL_MIN};
use crate::probe;
use crate::report::gate::Decision;
use crate::report::model::{BUSIEST_NOTE, Run, TRANSPORT, paced_echo};
use crate::report::rounds::{LOAD_PARAMETERS, distinct};
use crate::rounds::{Contest, Rounds, Turn, UNEQUAL_RATES_NOTE, wait_for_ports};
use crate::server::cluster::{Cluster, Layout, Leader};
use crate::server::product::{Product, Transport};
use crate::server::{Profile, Server};
use crate::workloads::Workload;

/// The workload of a command line that names none. Its store is small, so that a slow disk fills
/// it quickly, and its 290 writes a second are enough for a p99. Kubernetes compacts only every
/// five minutes, so a compaction in so short a run would weigh too much.
const DEFAULT_WORKLOAD: &str =
    "kube --nodes 2000 --pods 500 --events 500 --duration 3s --compaction-interval 0";
/// The default workload if a server is already running, and so may have other clients. A run writes
/// under 1 MB.
const LIGHT_WORKLOAD: &str = "put --rate 500 --duration 5s --key-space-size 1000 --val-size 256";
/// The exit code of a gate whose result is too noisy to judge. `diff` uses 3 for something else.
const EXIT_UNDECIDED: u8 = 4;
/// The usual time to start and to remove a cluster.
const START_TIME: Duration = Duration::from_secs(1);

/// What the runs of a comparison have in common.
struct Comparison<'a> {
    options: &'a Options,
    workload: &'a Workload,
    plan: &'a Plan,
    running: &'a [Running],
    rounds: &'a Rounds,
    round_count: usize,
}

/// Runs all rounds and publishes the report, also after a failure or Ctrl-C.
pub fn run(arguments: &Arguments) -> io::Result<ExitCode> {
    let options = &*arguments.options;
    options.report.check()?;
    catch_interrupts()?;
    let plan = &Plan::new(options)?;
    let gate = options.strict.rule();
    let unjudged = match &options.running[..] {
        [] => plan.without_baseline().map(Configuration::label),
        [only] if plan.configurations.is_empty() => Some(only.name.clone()),
        _ => None,
    };
    if let Some(server) = unjudged.filter(|_| gate.is_some_and(|it| !it.has_limit())) {
        return Err(io::Error::other(format!(
            "--strict has nothing to judge {server:?} by, because no other server has its \
             configuration; add a baseline with --earlier PATH or --server NAME=ENDPOINTS, or a \
             limit such as --max-p99 5ms"
        )));
    }
    let default = match gate {
        Some(_) => GATE_WORKLOAD,
        None if options.running.is_empty() => DEFAULT_WORKLOAD,
        None => LIGHT_WORKLOAD,
    };
    let workload = &options.workload.clone().map_or_else(|| Workload::parse(default), Ok)?;
    let mut warnings = plan.warnings.clone();
    let running = &running::connect(options, &mut warnings)?;
    let mut rounds = Rounds::prepare(&options.common, !plan.configurations.is_empty())?;
    // A user who lists further servers expects to wait longer.
    let is_short = arguments.is_default() && running.is_empty() && plan.configurations.len() <= 2;
    rounds.time_max = is_short.then_some(DEFAULT_COMPARISON_TIME_MAX);
    rounds.gate = gate;
    let started = plan.configurations.iter().map(|it| it.transport.to_string());
    let transports = running.iter().map(|it| it.target.transport()).chain(started);
    rounds.echoes = distinct(transports.map(|transport| paced_echo(&transport)));
    let round_count = arguments.rounds();
    let comparison = Comparison { options, workload, plan, running, rounds: &rounds, round_count };
    rounds.directory().map_or(Ok(()), |directory| comparison.check_place(directory))?;
    for warning in arguments.without_effect(&plan.products()) {
        eprintln!("warning: {warning}");
    }
    if options.workload.is_none() {
        eprintln!("The workload is: {default}");
    }
    comparison.announce();
    let (mut report, outcome) = rounds.run(&[comparison.contest()])?;
    drop(rounds);

    report.warnings.splice(..0, warnings);
    if plan.products().iter().any(|product| *product != Product::Ringbolt) {
        report.warnings.push(BUSIEST_NOTE.to_owned());
    }
    // `tail` needs no warning about unequal rates. Only its jobs are closed loops, and its
    // latencies are those of a client at a set rate.
    let is_unequal =
        |run: &Run| run.baseline.is_some() && run.error.is_none() && !has_set_load(run);
    if !matches!(workload, Workload::Tail(_)) && report.runs.iter().any(is_unequal) {
        report.warnings.push(UNEQUAL_RATES_NOTE.to_owned());
    }
    options.report.clone().with_verdict_first(is_short).publish(&report).and(outcome)?;
    Ok(match crate::report::decide(&report) {
        None | Some(Decision::Passed) => ExitCode::SUCCESS,
        Some(Decision::Undecided) => ExitCode::from(EXIT_UNDECIDED),
        Some(Decision::Failed) => ExitCode::FAILURE,
    })
}

impl Comparison<'_> {
    /// Fails if the ports or the directory would make the runs fail.
    fn check_place(&self, directory: &Path) -> io::Result<()> {
        let Comparison { options, plan, .. } = *self;
        for configuration in &plan.configurations {
            wait_for_ports(&self.layout(*configuration, directory))?;
        }
        let path = directory.to_str().filter(|path| !path.contains(['?', '#', '%', ',']));
        let has_unix = options.transports().contains(&Transport::Unix);
        let cause = if path.is_none() && (has_unix || plan.products().contains(&Product::Kine)) {
            "cannot be part of a URL; choose one in UTF-8 without ? # % and ,"
        } else if has_unix && SocketAddr::from_pathname(directory.join("m.0/sock")).is_err() {
            "is too long for a Unix socket; choose a shorter one"
        } else {
            return Ok(());
        };
        Err(io::Error::other(format!("--directory: the path {} {cause}", directory.display())))
    }

    /// Says what the baseline is, and how long the comparison will take.
    fn announce(&self) {
        let started = self.plan.configurations.len();
        let servers = self.running.len() + started;
        if let Some(baseline) = self.running.first().filter(|_| servers > 1) {
            eprintln!("The baseline is {}, the first --server.", baseline.name);
        }
        let starts = Estimate::exactly(START_TIME).times(started);
        let (most, is_gate) = (self.round_count, self.rounds.gate.is_some());
        let fewest = if is_gate { most.min(GATE_ROUNDS_MIN) } else { most };
        let rounds = (self.workload.estimate().times(servers) + starts).repeated(fewest, most);
        let repeats = rounds.periods(PROBE_INTERVAL_MIN).min(most - 1);
        let probes = probe::estimate(started > 0).times(repeats.saturating_add(2));
        if fewest < most {
            eprintln!(
                "The gate stops as soon as its result is clear, after {fewest} to {most} rounds."
            );
        }
        if is_gate && std::env::args_os().any(|word| word.as_encoded_bytes().starts_with(b"--p99"))
        {
            eprintln!(
                "warning: --p99 starts a search, and the gate judges its result; to limit the p99 \
                 at a set rate, use --max-p99 instead"
            );
        }
        match self.rounds.time_max {
            Some(_) => eprintln!("This comparison should take less than a minute."),
            None => (probes + rounds).announce("This comparison"),
        }
    }

    /// The running servers come first, and the first of them is the baseline of all others.
    fn contest(&self) -> Contest<'_> {
        let first = self.running.first().map(|server| server.name.clone());
        let mut turns = Vec::new();
        for Running { name, target } in self.running {
            let attempt = Box::new(|| {
                // The token of the previous round may have expired since.
                target.expire_token();
                let _watched = self.rounds.stalls.window();
                self.workload.run_guarded(target)
            });
            let baseline = first.clone().filter(|first| first != name);
            turns.push(Turn { server: name.clone(), baseline, attempt });
        }
        for &configuration in &self.plan.configurations {
            let attempt = Box::new(move || {
                self.measure(configuration).unwrap_or_else(|error| Run {
                    workload: self.workload.name().to_owned(),
                    error: Some(error.to_string()),
                    ..Run::default()
                })
            });
            let planned = self.plan.baseline(configuration).map(Configuration::label);
            let baseline = first.clone().or(planned);
            turns.push(Turn { server: configuration.label(), baseline, attempt });
        }
        Contest { name: self.workload.name(), rounds: self.round_count, turns }
    }

    /// Starts a cluster, runs the workload on it and removes it. Fails if it does not start.
    fn measure(&self, configuration: Configuration) -> io::Result<Run> {
        let directory = self.rounds.directory().expect("the plan starts servers");
        let flag =
            if configuration.is_earlier { "earlier" } else { configuration.product.program() };
        let (cluster, leader) = self.rounds.start(self.layout(configuration, directory), flag)?;
        let is_unix = configuration.transport == Transport::Unix;
        let endpoint = if is_unix { Server::unix } else { Server::tcp };
        let mut target = cluster.target(leader, endpoint);
        let meter = Arc::new(Meter::new(cluster, self.rounds.stalls.clone()));
        target.is_own = true;
        target.observer = Some(meter.clone());
        target.timeout = self.options.target.timeout.unwrap_or(target.timeout);
        let mut run = self.workload.run(&target);
        inspect(&mut meter.cluster(), leader, &mut run);
        if !has_set_load(&run) {
            meter::mark_totals_neutral(&mut run);
        }
        run.parameters.insert(TRANSPORT.to_owned(), configuration.transport.to_string());
        if let Some(delay) = self.options.peer_delay {
            run.parameters.insert("peer-delay".to_owned(), format!("{delay:?}"));
        }
        Ok(run)
    }

    fn layout(&self, configuration: Configuration, directory: &Path) -> Layout {
        let (Configuration { product, members, fsync, transport, .. }, options) =
            (configuration, self.options);
        let profile = Profile {
            product,
            fsync,
            has_unix_socket: transport == Transport::Unix,
            has_http_port: product == Product::Etcd && options.etcd_separate_http,
            peer_delay: options.peer_delay,
        };
        let binary = self.plan.program(configuration);
        let mut layout = options.common.layout(binary, directory, members, profile);
        layout.has_tls = transport == Transport::Tls;
        layout.flags.extend_from_slice(options.flags_of(product));
        layout
    }
}

/// Returns true if every server is offered the same rate, unlike in a search or a closed loop.
fn has_set_load(run: &Run) -> bool {
    run.steps.is_empty() && LOAD_PARAMETERS.iter().any(|name| run.parameters.contains_key(*name))
}

/// Adds to a run what has happened to its cluster: a member's exit, or an election.
fn inspect(cluster: &mut Cluster, leader: Leader, run: &mut Run) {
    if interrupted() {
        return;
    }
    // Asking for the leader waits for a member that is exiting, so do it before checking for exits.
    let now = cluster.leader();
    if cluster.has_lost_a_member() {
        let cause = run.error.take().unwrap_or_else(|| "a member has exited".to_owned());
        run.error = Some(cluster.explain(&io::Error::other(cause)).to_string());
    } else if now.is_ok_and(|now| now != leader) {
        run.warnings.push("the cluster had an election during the run".to_owned());
    }
}
