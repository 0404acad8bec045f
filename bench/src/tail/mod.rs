//! `tail`: the latency of a quiet client while other clients make a large store do heavy work.
//!
//! The `store` is filled once. Then the `jobs` run in turn, each beside the `quiet` client. Both
//! the fill and the jobs send in `bulk`, and `members` tells what the servers went through.

mod bulk;
mod jobs;
mod members;
mod quiet;
mod store;

use std::io;
use std::time::Duration;

use clap::ValueEnum;
use ringbolt_connect::quantity::duration_text;

use crate::client::Target;
use crate::driver::{Estimate, KeyOptions, Keys, float, pause, progress, whole};
use crate::flags;
use crate::limits::{TAIL_CALL_TIME_MAX, TAIL_SCALES};
use crate::report::jobs::{ELECTIONS, figure_name};
use crate::report::model::{Better, Figure, Run};
use crate::values::{self, Kind};
use jobs::Job;
pub use quiet::QuietClient;
use store::Store;

/// The keys of the store at a scale of 1.
const KEYS: f64 = 600_000.0;

/// The flags of `tail`.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    /// The heavy jobs to run after the baseline "quiet", separated by commas. Their order is fixed
    /// [default: all].
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST")]
    jobs: Vec<Job>,
    /// Multiplies the number of keys, which at 1 is 150000 pods of 10 KB and 450000 values of 400
    /// B. Above 1 the pods shrink, so that they stay 1.5 GB. Below 1 there are also fewer watchers
    /// and large writes.
    #[arg(long, default_value_t = 1.0, value_parser = flags::factor(TAIL_SCALES))]
    scale: f64,
    /// What the values have in common.
    #[arg(long, value_enum, default_value_t = Kind::Similar)]
    values: Kind,
    /// Length of the jobs "quiet" and "watchers". The pauses between jobs are in proportion to it.
    #[arg(long, default_value = "3s", value_parser = flags::positive_duration)]
    duration: Duration,
    /// Waits this long before filling the store. A virtual machine's disk can stall for half a
    /// minute after another server has exited, while the freed memory goes back to the host.
    #[arg(long, default_value = "0s", value_parser = flags::duration)]
    delay: Duration,
    #[command(flatten)]
    keys: KeyOptions,
}

impl Options {
    /// Most jobs have a fixed amount of work. Together they take about as long as the fill.
    pub fn estimate(&self) -> Estimate {
        let fill = Estimate::of_fill(whole(self.scale * KEYS));
        let jobs = Estimate::exactly(self.duration).times(self.chosen_jobs().len());
        Estimate::exactly(self.delay) + fill.times(2) + jobs
    }

    fn chosen_jobs(&self) -> Vec<Job> {
        let is_chosen = |job: &Job| self.jobs.is_empty() || self.jobs.contains(job);
        let all = Job::value_variants().iter().copied();
        all.filter(|job| *job == Job::Quiet || is_chosen(job)).collect()
    }
}

/// Prepares, measures and cleans up. A failure is in [`Run::error`], with the figures so far.
pub fn run(options: &Options, target: &Target) -> Run {
    let mut target = target.clone();
    target.timeout = target.timeout.max(TAIL_CALL_TIME_MAX);
    let keys = Keys::new(&options.keys, &target);
    let mut store = Store::new(&target, &keys.prefix, options.scale, options.values);
    let mut jobs = options.chosen_jobs();
    let mut run = Run::default();
    if !keys.may_compact && jobs.extract_if(.., |job| job.compacts()).count() > 0 {
        run.warnings.push("the compactions are left out: a running server needs --compact".into());
    }
    let ending = measure_all(&target, &mut store, &jobs, options, &mut run);
    run.error = ending.err().map(|error| error.to_string());
    let parameters = [
        ("jobs", jobs.iter().map(|job| job.name()).collect::<Vec<_>>().join(",")),
        ("scale", options.scale.to_string()),
        (values::PARAMETER, options.values.to_string()),
        ("duration", duration_text(options.duration)),
        ("rate", QuietClient::CALLS_PER_S.to_string()),
    ];
    run.parameters = parameters.map(|(name, value)| (name.to_owned(), value)).into();
    keys.remove(&target, &mut run);
    if !(target.is_own || keys.are_kept) {
        // Errors are ignored, because a job may have revoked the lease already. A lease that stays
        // has no keys, and expires.
        drop(store.revoke());
    }
    run
}

fn measure_all(
    target: &Target,
    store: &mut Store,
    jobs: &[Job],
    options: &Options,
    run: &mut Run,
) -> io::Result<()> {
    let bar = progress::bar("tail", jobs.len() as u64);
    bar.set_message("waiting");
    pause(options.delay)?;
    bar.reset_elapsed();
    bar.set_message("filling the store");
    store.fill().map_err(|error| io::Error::other(format!("cannot fill the store: {error}")))?;
    run.figures.push(Figure::new("fill", "s", bar.elapsed().as_secs_f64(), Better::Lower));
    for (index, job) in jobs.iter().enumerate() {
        let name = job.name();
        bar.set_message(name.clone());
        let window = measure(target, store, *job, &jobs[..index], options.duration);
        append(run, &name, window.map_err(|error| io::Error::other(format!("{name}: {error}")))?);
        bar.inc(1);
    }
    Ok(())
}

fn measure(
    target: &Target,
    store: &Store,
    job: Job,
    done: &[Job],
    time: Duration,
) -> io::Result<Run> {
    let prepared = job.prepare(store, done)?;
    // Do not wait for idle members between these two jobs. HashKV is meant to run into the work
    // that a snapshot leaves behind.
    let is_sequel = job == Job::Hash && done.last() == Some(&Job::Snapshot);
    let is_settled = is_sequel || members::settle(target, time)?;
    let (term, passes) = (members::term(target)?, members::Passes::scrape(target));
    let first = target.only(target.endpoint(0));
    let work = || job.run(store, prepared.revision, time);
    let (prefix, calls_per_s) = (&store.prefix, QuietClient::CALLS_PER_S);
    let client = QuietClient { target: &first, prefix, calls_per_s };
    let mut window = client.beside(job.aftermath(time), work)?;
    let elections = float(members::term(target)?.saturating_sub(term));
    window.figures.push(Figure::new(ELECTIONS, "", elections, Better::Lower));
    window.figures.extend(members::Passes::scrape(target).longest_since(&passes));
    if !is_settled {
        window.warnings.push("the server was still busy when the job began".to_owned());
    }
    Ok(window)
}

/// Adds a job's figures under its name, and continues the run's operations with those of the job.
fn append(run: &mut Run, job: &str, window: Run) {
    let named = |figure: Figure| Figure { name: figure_name(job, &figure.name), ..figure };
    run.figures.extend(window.figures.into_iter().map(named));
    run.warnings.extend(window.warnings.iter().map(|warning| format!("{job}: {warning}")));
    for (index, mut part) in window.operations.into_iter().enumerate() {
        let Some(all) = run.operations.get_mut(index) else {
            run.operations.push(part);
            continue;
        };
        all.latency_us += part.latency_us;
        part.timeline.iter_mut().for_each(|interval| interval.end_s += run.seconds);
        all.timeline.append(&mut part.timeline);
        for (status, mut failures) in part.errors {
            failures.message = format!("{job}: {}", failures.message);
            all.errors
                .entry(status)
                .and_modify(|it| it.count += failures.count)
                .or_insert(failures);
        }
    }
    run.seconds += window.seconds;
    run.lacked_cpu |= window.lacked_cpu;
}
