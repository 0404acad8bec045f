//! Runs one workload against servers that are already running, and reports.

use std::fmt::Write as _;
use std::io;

use crate::client::{Purpose, TargetOptions};
use crate::driver::{catch_interrupts, float};
use crate::limits::STALL_TIME_DEFAULT;
use crate::report;
use crate::report::model::{Report, Run};
use crate::workloads::{Workload, failure};

/// The flags that a workload has when it is not part of `compare`.
#[derive(Clone, clap::Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    target: TargetOptions,
    /// Prints the rates of the lines "Requests/sec:" with all digits.
    #[arg(long, help_heading = "Reports")]
    precise: bool,
    /// Also prints the rate and the latency of each interval of the run.
    #[arg(long, help_heading = "Reports")]
    sample: bool,
    #[command(flatten)]
    report: report::Options,
}

/// Fails, after it has reported, if the run has ended early or a request has failed.
pub fn run(workload: &Workload, options: &Options, compacts: bool) -> io::Result<()> {
    options.report.check()?;
    let target = options.target.target(STALL_TIME_DEFAULT, compacts, Purpose::Workload)?;
    workload.estimate().announce("This run");
    catch_interrupts()?;
    let report = Report { runs: vec![workload.run_guarded(&target)], ..Report::default() };
    let run = &report.runs[0];
    options.report.publish_with(&report, &script_lines(run, options))?;
    failure(run).map_or(Ok(()), |cause| Err(io::Error::other(report::text::printable(&cause))))
}

/// Scripts for etcd's `benchmark` take the rate from the second word of "Requests/sec:". For
/// `txn-mixed` they expect the reads and then the writes.
fn script_lines(run: &Run, options: &Options) -> String {
    let mut text = String::new();
    let (skipped, count) = if run.workload == "txn-mixed" { (1, 2) } else { (0, 1) };
    for operation in run.operations.iter().skip(skipped).take(count) {
        let rate = float(operation.latency_us.len()) / run.seconds;
        let rate = if options.precise { rate.to_string() } else { format!("{rate:.4}") };
        let _ = writeln!(text, "Requests/sec:\t{rate}");
    }
    if let (true, Some(operation)) = (options.sample, run.operations.first()) {
        text += "\nseconds,per_second,p50_us,p99_us,max_us,errors\n";
        for one in &operation.timeline {
            let _ = writeln!(
                text,
                "{:.3},{:.0},{},{},{},{}",
                one.end_s, one.per_second, one.p50_us, one.p99_us, one.max_us, one.errors
            );
        }
    }
    text
}
