//! Runs a workload on the running servers and on every configuration of a plan, one at a time, in
//! rotating order.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::{HumanDuration, ProgressBar};

use super::meter::{self, Meter};
use super::options::{Arguments, Options};
use super::plan::{Configuration, Plan, order};
use super::running::{self, Running};
use crate::driver::{Estimate, check_interrupt, interrupted, progress};
use crate::limits::{MEMBER_POLL_INTERVAL, PORT_RELEASE_TIME_MAX};
use crate::probe;
use crate::report::model::{BUSIEST_NOTE, Report, Run};
use crate::report::rounds::{LOAD_PARAMETERS, distinct};
use crate::server::cluster::{Cluster, Layout, Leader, PORTS_PER_MEMBER};
use crate::server::product::Product;
use crate::server::scratch::{Scratch, sync_file_system};
use crate::server::{HTTP_PORT_OFFSET, LARGE_QUOTA, Profile, Server, launcher};
use crate::stalls::Stalls;
use crate::workloads::{Workload, failure};

/// The workload of a command line that names none.
const DEFAULT_WORKLOAD: &str = "kube --nodes 500";
/// The default workload if a server is already running, and so may have other clients. A run writes
/// under 1 MB.
const LIGHT_WORKLOAD: &str = "put --rate 500 --duration 5s --key-space-size 1000 --val-size 256";
/// The usual time to start and to remove a cluster.
const START_TIME: Duration = Duration::from_secs(1);
/// The types of tmpfs and ramfs in statfs(2).
const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// A comparison in progress.
struct Comparison<'a> {
    options: &'a Options,
    workload: &'a Workload,
    plan: &'a Plan,
    /// The running servers come first.
    servers: &'a [Contender<'a>],
    /// The directory for the started servers, if there are any.
    directory: Option<&'a Path>,
    disks: &'a [PathBuf],
    stalls: &'a Stalls,
    report: Report,
}

/// A server that gets one run in each round.
#[derive(Clone, Copy)]
enum Contender<'a> {
    Running(&'a Running),
    /// A server that is started anew for each run, with its data in this directory.
    Started(Configuration, &'a Path),
}

/// Runs all rounds and publishes the report. Fails if a run has failed or was not made.
pub fn run(arguments: &Arguments) -> io::Result<()> {
    let options = &arguments.options;
    let plan = Plan::new(options)?;
    let default = if options.running.is_empty() { DEFAULT_WORKLOAD } else { LIGHT_WORKLOAD };
    let workload = &options.workload.clone().map_or_else(|| Workload::parse(default), Ok)?;
    let mut warnings = plan.warnings.clone();
    let running = running::connect(options, &mut warnings)?;
    let mut servers: Vec<_> = running.iter().map(Contender::Running).collect();
    let starts_any = !plan.configurations.is_empty();
    let scratch = starts_any.then(|| Scratch::create(&options.directory)).transpose()?;
    let directory = scratch.as_ref().map(Scratch::path);
    if let Some(directory) = directory {
        check_place(options, &plan, directory)?;
        // Print these warnings now. The report repeats them, but they may be a reason to stop a
        // long comparison at once.
        let surroundings = surroundings(directory);
        super::warn(&surroundings);
        warnings.extend(surroundings);
        servers.extend(plan.configurations.iter().map(|it| Contender::Started(*it, directory)));
    }
    super::warn(&arguments.without_effect(&plan.products()));

    let report = Report { warnings, ..Report::default() };
    let (disks, stalls) = (arguments.disks(), &arguments.watch_stalls(directory)?);
    let (plan, servers) = (&plan, &servers);
    let mut comparison =
        Comparison { options, workload, plan, servers, directory, disks, stalls, report };
    comparison.announce();
    comparison.all_rounds();
    let (planned, mut report) = (comparison.run_count(), comparison.report);
    drop(scratch);

    report.warnings.extend(stalls.warnings());
    report.warnings.extend(probe::drift_warnings(&report.probes));
    if plan.products().iter().any(|product| *product != Product::Ringbolt) {
        report.warnings.push(BUSIEST_NOTE.to_owned());
    }
    // `tail` needs no warning about unequal rates. Only its jobs are closed loops, and its
    // latencies are those of a client at a set rate.
    let is_unequal =
        |run: &Run| run.baseline.is_some() && run.error.is_none() && !has_set_load(run);
    if !matches!(workload, Workload::Tail(_)) && report.runs.iter().any(is_unequal) {
        report.warnings.push(super::UNEQUAL_RATES_NOTE.to_owned());
    }
    let made = report.runs.len();
    let failed = report.runs.iter().filter(|run| failure(run).is_some()).count();
    let cause = if interrupted() {
        let text = format!("interrupted after {} complete runs of {planned}", made - failed);
        report.warnings.push(text.clone());
        report.error = Some(text.clone());
        Some(text)
    } else {
        (failed > 0).then(|| format!("{failed} of {planned} runs failed"))
    };
    report.warnings = distinct(report.warnings);
    options.report.publish(&report)?;
    cause.map_or(Ok(()), |text| Err(io::Error::other(text)))
}

impl Contender<'_> {
    fn label(self) -> String {
        match self {
            Contender::Running(server) => server.name.clone(),
            Contender::Started(configuration, _) => configuration.label(),
        }
    }
}

impl Comparison<'_> {
    fn run_count(&self) -> usize {
        self.options.rounds.saturating_mul(self.servers.len())
    }

    /// Says what will run, and for how long.
    fn announce(&self) {
        if let Contender::Running(baseline) = self.servers[0] {
            if self.options.workload.is_none() {
                eprintln!("The workload is: {LIGHT_WORKLOAD}");
            }
            if self.servers.len() > 1 {
                eprintln!("The baseline is {}, the first --server.", baseline.name);
            }
        }
        let rounds = self.options.rounds;
        let starts = Estimate::exactly(START_TIME).times(self.plan.configurations.len());
        let probes = probe::estimate(self.directory.is_some());
        let round = self.workload.estimate().times(self.servers.len()) + starts + probes;
        (probes + round.times(rounds)).announce("This comparison");
    }

    fn all_rounds(&mut self) {
        let bar = progress::bar("compare", self.run_count() as u64);
        self.probe();
        for round in 0..self.options.rounds {
            for &contender in order(self.servers, round) {
                if interrupted() {
                    return;
                }
                let server = contender.label();
                self.show_progress(&bar, &server);
                let name = format!("{server}, round {}", round + 1);
                let attempt = || self.attempt(contender);
                let measured = self.stalls.calmest(&name, attempt, |run| failure(run).is_some());
                if let Some(cause) = failure(&measured).as_ref().and_then(|it| it.lines().next()) {
                    bar.suspend(|| eprintln!("{server}: {}", cause.replace(char::is_control, " ")));
                }
                let baseline = self.baseline(contender);
                self.report.runs.push(Run { server, baseline, round, ..measured });
            }
            self.probe();
        }
    }

    /// The first running server is the baseline of all others.
    fn baseline(&self, of: Contender) -> Option<String> {
        match (self.servers[0], of) {
            (Contender::Started(..), Contender::Started(configuration, _)) => {
                self.plan.baseline(configuration).map(Configuration::label)
            }
            (first, _) => Some(first.label()).filter(|first| *first != of.label()),
        }
    }

    fn attempt(&self, contender: Contender) -> Run {
        match contender {
            Contender::Running(Running { target, .. }) => {
                // The token of the previous round may have expired since.
                target.expire_token();
                let _watched = self.stalls.window();
                self.workload.run_guarded(target)
            }
            Contender::Started(configuration, directory) => {
                self.measure(configuration, directory).unwrap_or_else(|error| Run {
                    workload: self.workload.name().to_owned(),
                    error: Some(error.to_string()),
                    ..Run::default()
                })
            }
        }
    }

    fn probe(&mut self) {
        if !interrupted() {
            let synced = self.directory.map_or(Ok(()), sync_file_system);
            let probed =
                synced.and_then(|()| probe::measure_all(self.directory, &mut self.report.probes));
            self.report.warnings.extend(probed.err().map(|error| error.to_string()));
        }
    }

    /// Names the next run on the bar, or in a line of its own if there is no terminal.
    fn show_progress(&self, bar: &ProgressBar, next: &str) {
        let (done, planned) = (self.report.runs.len(), self.run_count());
        let left_s = bar.elapsed().as_secs_f64() / done as f64 * (planned - done) as f64;
        let left = Duration::try_from_secs_f64(left_s).map(HumanDuration);
        let left = left.map_or(String::new(), |left| format!(" (about {left} left)"));
        let text = format!("run {} of {planned}: {next}{left}", done + 1);
        if bar.is_hidden() {
            eprintln!("{text}");
        }
        bar.set_position(done as u64);
        bar.set_message(text);
    }

    /// Starts a cluster, runs the workload on it and removes it. Fails if it does not start.
    fn measure(&self, configuration: Configuration, directory: &Path) -> io::Result<Run> {
        wait_for_ports(self.options, configuration.members.count())?;
        // Deleting the previous server's files leaves work for the disk.
        sync_file_system(directory)?;
        let mut cluster = Cluster::spawn(self.layout(configuration, directory))?;
        let leader = cluster.wait_for_leader();
        check_interrupt()?;
        let leader = leader.map_err(|error| cluster.explain(&error))?;
        let endpoint = if self.options.unix { Server::unix } else { Server::tcp };
        let mut target = cluster.target(leader, endpoint);
        let meter = Arc::new(Meter::new(cluster, self.stalls.clone()));
        target.is_own = true;
        target.observer = Some(meter.clone());
        target.timeout = self.options.target.timeout.unwrap_or(target.timeout);
        let mut run = self.workload.run(&target);
        inspect(&mut meter.cluster(), leader, &mut run);
        if !has_set_load(&run) {
            meter::mark_totals_neutral(&mut run);
        }
        let transport = match self.options {
            Options { tls: true, .. } => "mutual TLS",
            Options { unix: true, .. } => "Unix socket",
            _ => "TCP",
        };
        run.parameters.insert("transport".to_owned(), transport.to_owned());
        if let Some(delay) = self.options.peer_delay {
            run.parameters.insert("peer-delay".to_owned(), format!("{delay:?}"));
        }
        Ok(run)
    }

    fn layout(&self, configuration: Configuration, directory: &Path) -> Layout {
        let Configuration { product, members, fsync, .. } = configuration;
        // kine has no quota.
        let quota = (product != Product::Kine).then(|| LARGE_QUOTA.to_owned());
        let has_unix_socket = self.options.unix;
        let has_http_port = product == Product::Etcd && self.options.etcd_separate_http;
        Layout {
            binary: self.plan.program(configuration).to_owned(),
            // Only one cluster exists at a time, and it deletes its directories, so all can use the
            // same name.
            directory: directory.join("m"),
            disks: self.disks.to_vec(),
            port: self.options.port,
            members: members.count(),
            has_tls: self.options.tls,
            profile: Profile {
                product,
                fsync,
                has_unix_socket,
                has_http_port,
                is_isolated: true,
                peer_delay: self.options.peer_delay,
            },
            flags: quota.into_iter().chain(self.options.flags_of(product).to_vec()).collect(),
        }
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

/// Fails if the ports or the directory would make the runs fail.
fn check_place(options: &Options, plan: &Plan, directory: &Path) -> io::Result<()> {
    let members = plan.configurations.iter().map(|it| it.members.count()).max();
    wait_for_ports(options, members.unwrap_or(0))?;
    let path = directory.to_str().filter(|path| !path.contains(['?', '#', '%', ',']));
    let cause = if path.is_none() && (options.unix || plan.products().contains(&Product::Kine)) {
        "cannot be part of a URL; choose one in UTF-8 without ? # % and ,"
    } else if options.unix && SocketAddr::from_pathname(directory.join("m.0/sock")).is_err() {
        "is too long for a Unix socket; choose a shorter one"
    } else {
        return Ok(());
    };
    Err(io::Error::other(format!("--directory: the path {} {cause}", directory.display())))
}

/// io_uring closes the sockets of a process a moment after its exit.
fn wait_for_ports(options: &Options, members: u16) -> io::Result<()> {
    let check = || {
        if options.etcd_separate_http || options.peer_delay.is_some() {
            check_ports(options.port + HTTP_PORT_OFFSET, members)?;
        }
        check_ports(options.port, members)
    };
    let begin = Instant::now();
    while check().is_err() && begin.elapsed() < PORT_RELEASE_TIME_MAX {
        std::thread::sleep(MEMBER_POLL_INTERVAL);
    }
    check()
}

/// Fails if another process listens on one of a cluster's ports.
pub fn check_ports(first: u16, members: u16) -> io::Result<()> {
    for port in first..first + members * PORTS_PER_MEMBER {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
            io::Error::other(format!("cannot use port {port}: {error}; choose another --port"))
        })?;
    }
    Ok(())
}

/// Returns warnings about the file system and the environment.
fn surroundings(directory: &Path) -> Vec<String> {
    let mut warnings = Vec::new();
    let kind = rustix::fs::statfs(directory).ok().and_then(|it| u32::try_from(it.f_type).ok());
    if kind.is_some_and(|kind| MEMORY_FILE_SYSTEMS.contains(&kind)) {
        let text = "the data is on tmpfs or ramfs, where a sync costs nothing and nothing is \
                    durable; name a disk with --directory";
        warnings.push(text.to_owned());
    }
    for name in launcher::withheld_variables() {
        warnings.push(format!("the variable {name:?} is not passed on to the servers"));
    }
    warnings
}
