//! The runner of all comparisons. It lets the servers take turns over several rounds, repeats the
//! runs that the machine has disturbed, and measures the bare machine between the rounds.
//!
//! The `options` say which programs run and where, and `place` starts them there.

mod options;
mod place;

use std::cell::OnceCell;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use indicatif::{HumanDuration, ProgressBar};

use crate::client::Identity;
use crate::driver::{interrupted, progress};
use crate::limits::PROBE_INTERVAL_MIN;
use crate::probe;
use crate::report::gate::Rule;
use crate::report::model::{PACED_TCP_ECHO, Report, Run};
use crate::report::rounds::distinct;
use crate::server::Server;
use crate::server::cluster::{Cluster, Layout, Leader};
use crate::server::scratch::{Scratch, sync_file_system};
use crate::stalls::Stalls;
use crate::workloads::failure;
pub use options::{Options, STARTED, check_server_flags, program};
pub use place::wait_for_ports;

/// What a report says if the servers were not offered the same load.
pub const UNEQUAL_RATES_NOTE: &str = "in a closed loop or a search, each server's latencies are at \
    its own rate; compare tails under a set load, such as put --rate 1000 or kube --nodes 500";

/// One piece of work that several servers get in turn: a workload, or a measure.
pub struct Contest<'a> {
    /// The name in messages.
    pub name: &'a str,
    /// The number of rounds in which it takes part.
    pub rounds: usize,
    /// The servers, in the order of the first round.
    pub turns: Vec<Turn<'a>>,
}

/// One server's part in a [`Contest`].
pub struct Turn<'a> {
    /// The server's name in the report.
    pub server: String,
    /// The server that it is compared with.
    pub baseline: Option<String>,
    /// Makes one run.
    pub attempt: Box<dyn Fn() -> Run + 'a>,
}

/// The surroundings of a comparison.
pub struct Rounds {
    /// The probe of `--repeat-stalled`. A run marks its measured windows here.
    pub stalls: Stalls,
    /// No further round begins if it would end after this time.
    pub time_max: Option<Duration>,
    /// With a gate, the rounds end as soon as it has a clear result.
    pub gate: Option<Rule>,
    /// The names of the paced echoes to measure: one for each kind of socket in use.
    pub echoes: Vec<&'static str>,
    /// Why there may be no report: a program is not the product that the report would name.
    impostor: OnceCell<String>,
    /// Holds the data of the servers that are started, if there are any.
    scratch: Option<Scratch>,
    warnings: Vec<String>,
}

impl Rounds {
    /// Makes a directory for the servers if any is started, and starts the probe for stalls.
    pub fn prepare(options: &Options, starts_servers: bool) -> io::Result<Rounds> {
        let scratch = starts_servers.then(|| Scratch::create(&options.directory)).transpose()?;
        let directory = scratch.as_ref().map(Scratch::path);
        // The report repeats these warnings, but they may be a reason to stop at once.
        let warnings = directory.map(place::surroundings).unwrap_or_default();
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        let disk = directory.filter(|_| options.member_directory.is_empty());
        let stalls = options.repeat_stalled.map(|it| Stalls::watch(disk, it)).transpose()?;
        Ok(Rounds {
            stalls: stalls.unwrap_or_default(),
            time_max: None,
            gate: None,
            echoes: vec![PACED_TCP_ECHO],
            impostor: OnceCell::new(),
            scratch,
            warnings,
        })
    }

    /// Returns the directory for the servers, if any is started.
    pub fn directory(&self) -> Option<&Path> {
        self.scratch.as_ref().map(Scratch::path)
    }

    /// Starts a cluster in the place of the previous one, and waits until it has a leader. If its
    /// program turns out to be another product, the whole comparison ends. `flag` sets its path.
    pub fn start(&self, layout: Layout, flag: &str) -> io::Result<(Cluster, Leader)> {
        let (Layout { binary, profile, .. }, product) = (&layout, layout.profile.product);
        let endpoint = if profile.has_unix_socket { Server::unix } else { Server::tcp };
        let program = binary.display().to_string();
        let (cluster, leader) = place::start_cluster(layout)?;
        let Some(mismatch) = product.mismatch(&Identity::of(&cluster.target(leader, endpoint)))
        else {
            return Ok((cluster, leader));
        };
        let cause = format!(
            "the program for {product} leads to {program}, which {mismatch}; give the path of a \
             real {product} with --{flag}"
        );
        Err(io::Error::other(self.impostor.get_or_init(|| cause).clone()))
    }

    /// Runs all rounds. Returns the report, and beside it an error if a run has failed or was
    /// interrupted. Fails without a report if [`Rounds::start`] has found a wrong program.
    pub fn run(&self, contests: &[Contest]) -> io::Result<(Report, io::Result<()>)> {
        let runs = contests.iter().map(|it| it.rounds.saturating_mul(it.turns.len()));
        let planned = runs.fold(0, usize::saturating_add);
        let mut report =
            Report { warnings: self.warnings.clone(), gate: self.gate, ..Report::default() };
        self.all_rounds(contests, &progress::bar("compare", planned as u64), &mut report);
        if let Some(cause) = self.impostor.get() {
            return Err(io::Error::other(cause.clone()));
        }
        report.warnings.extend(self.stalls.warnings());
        report.warnings.extend(probe::drift_warnings(&report.probes));
        let failed = report.runs.iter().filter(|run| failure(run).is_some()).count();
        if interrupted() {
            let complete = report.runs.len() - failed;
            report.error = Some(format!("interrupted after {complete} complete runs of {planned}"));
            report.warnings.extend(report.error.clone());
        }
        report.warnings = distinct(report.warnings);
        let failures =
            (failed > 0).then(|| format!("{failed} of {} runs failed", report.runs.len()));
        let cause = report.error.clone().or(failures);
        Ok((report, cause.map_or(Ok(()), |text| Err(io::Error::other(text)))))
    }

    fn all_rounds(&self, contests: &[Contest], bar: &ProgressBar, report: &mut Report) {
        let rounds = contests.iter().map(|contest| contest.rounds).max().unwrap_or(0);
        self.probe(report);
        let mut probed = Instant::now();
        for round in 0..rounds {
            if self.time_max.is_some_and(|limit| !has_time(round, bar.elapsed(), limit)) {
                return report.warnings.push(format!(
                    "the comparison was cut to {round} of {rounds} rounds to keep it short; \
                     --rounds {rounds} runs them all"
                ));
            }
            for contest in contests.iter().filter(|contest| round < contest.rounds) {
                for turn in order(&contest.turns, round) {
                    if interrupted() {
                        return;
                    }
                    let title = format!("{} on {}", contest.name, turn.server);
                    show_progress(bar, report.runs.len(), &title);
                    let name = format!("{title}, round {}", round + 1);
                    let run = self.stalls.calmest(&name, &turn.attempt, |it| failure(it).is_some());
                    if self.impostor.get().is_some() {
                        return;
                    }
                    if let Some(cause) = failure(&run).as_ref().and_then(|it| it.lines().next()) {
                        let cause = cause.replace(char::is_control, " ");
                        bar.suspend(|| eprintln!("{title}: {cause}"));
                    }
                    let (server, baseline) = (turn.server.clone(), turn.baseline.clone());
                    report.runs.push(Run { server, baseline, round, ..run });
                }
            }
            let is_last = round + 1 == rounds || is_settled(report, round + 1);
            // The probes would take longer than a short round.
            if is_last || probed.elapsed() >= PROBE_INTERVAL_MIN {
                self.probe(report);
                probed = Instant::now();
            }
            if is_last {
                return;
            }
        }
    }

    fn probe(&self, report: &mut Report) {
        if !interrupted() {
            let directory = self.directory();
            let synced = directory.map_or(Ok(()), sync_file_system);
            let probed = synced
                .and_then(|()| probe::measure_all(directory, &self.echoes, &mut report.probes));
            report.warnings.extend(probed.err().map(|error| error.to_string()));
        }
    }
}

/// Returns true if the report has a gate, and that needs no more than the `done` rounds.
fn is_settled(report: &Report, done: usize) -> bool {
    let has_failed = report.runs.iter().any(|run| failure(run).is_some());
    crate::report::decide(report).is_some_and(|decision| has_failed || decision.is_final(done))
}

/// Returns the servers in the order of a round. Each round starts one further on.
fn order<T>(servers: &[T], round: usize) -> impl Iterator<Item = &T> {
    servers.iter().cycle().skip(round % servers.len().max(1)).take(servers.len())
}

/// Returns true if another round would end in time, when `done` rounds have taken `elapsed`.
fn has_time(done: usize, elapsed: Duration, limit: Duration) -> bool {
    done == 0 || elapsed + elapsed.div_f64(done as f64) <= limit
}

/// Names the next run on the bar, or in a line of its own if there is no terminal.
fn show_progress(bar: &ProgressBar, done: usize, next: &str) {
    let (done, planned) = (done as u64, bar.length().unwrap_or(0));
    let left_s = bar.elapsed().as_secs_f64() / done as f64 * planned.saturating_sub(done) as f64;
    let left = Duration::try_from_secs_f64(left_s).map(HumanDuration);
    let left = left.map_or(String::new(), |left| format!(" (about {left} left)"));
    let text = format!("run {} of {planned}: {next}{left}", done + 1);
    if bar.is_hidden() {
        eprintln!("{text}");
    }
    bar.set_position(done);
    bar.set_message(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_is_first_in_one_round() {
        let orders = [0, 1, 2, 3].map(|round| order(&['a', 'b', 'c'], round).collect::<String>());
        assert_eq!(orders, ["abc", "bca", "cab", "abc"]);
    }

    #[test]
    fn only_the_first_round_may_exceed_the_time_limit() {
        let fits = |(done, s)| has_time(done, Duration::from_secs(s), Duration::from_secs(54));
        assert_eq!([(0, 99), (1, 27), (2, 36)].map(fits), [true; 3]);
        assert_eq!([(1, 28), (2, 37)].map(fits), [false; 2]);
    }
}
