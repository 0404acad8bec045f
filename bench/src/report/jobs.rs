//! The tables of the workload `tail`: a row for each job and server, with Ringbolt's targets.

use super::names::Names;
use super::rounds::{Row, Series, Spread, distinct};
use super::tables::Table;
use super::text::{self, MICROSECONDS, NONE};

/// The workload whose runs have the figures below for each job.
pub const WORKLOAD: &str = "tail";
/// The time that the job's client has waited.
pub const DURATION: &str = "duration";
/// The quiet client's latency that has a target.
pub const PUT_P99: &str = "put p99";
/// All its latencies.
pub const LATENCIES: [[&str; 2]; 2] = [[PUT_P99, "put max"], ["get p99", "get max"]];
/// The growth of the Raft term.
pub const ELECTIONS: &str = "elections";
/// The longest pass of the server's event loop, as the upper bound of its histogram bucket.
pub const PASS: &str = "longest pass";
/// `compare` puts this before the name of the Ringbolt of `--earlier`.
pub const EARLIER: &str = "earlier ";

/// The job that does nothing.
pub const QUIET: &str = "quiet";
const PASS_US_MAX: f64 = 25_000.0;
/// A job may take this many times as long as on the earlier Ringbolt.
const DURATION_RATIO_MAX: f64 = 1.5;

/// The limit of the put p99 during a job.
#[derive(Clone, Copy)]
pub enum Bound {
    /// A multiple of the same server's put p99 without a job, in its best round. The median of the
    /// rounds is not used: a stall of the machine can raise it a hundredfold, and every job would
    /// then meet its target.
    Quiet(f64),
    /// A multiple of the earlier Ringbolt's put p99 during the same job.
    Earlier(f64),
}

/// The jobs, in the order in which they run.
pub const JOBS: [(&str, Option<Bound>); 12] = [
    (QUIET, None),
    ("lists", Some(Bound::Quiet(4.0))),
    ("keys", Some(Bound::Quiet(4.0))),
    ("snapshot", Some(Bound::Quiet(4.0))),
    ("hash", Some(Bound::Quiet(4.0))),
    ("rewrite", Some(Bound::Quiet(5.0))),
    ("compact", None),
    ("compact-one", None),
    ("watchers", Some(Bound::Quiet(5.0))),
    ("large", Some(Bound::Quiet(10.0))),
    ("revoke", Some(Bound::Earlier(0.4))),
    ("delete", Some(Bound::Earlier(0.4))),
];

/// Returns the name that a figure of a job has in a run.
pub fn figure_name(job: &str, figure: &str) -> String {
    format!("{job}: {figure}")
}

/// Returns a figure of a job over the rounds. A run that ended early counts for the jobs before.
pub fn spread(series: &Series, job: &str, figure: &str) -> Option<Spread> {
    let (name, figures) = (figure_name(job, figure), series.runs.iter().flat_map(|it| &it.figures));
    Spread::of(figures.filter(|it| it.name == name).map(|it| it.value))
}

/// Formats the median of a time.
pub fn median_text(series: &Series, job: &str, figure: &str) -> String {
    text::optional(spread(series, job, figure).map(|it| it.median), MICROSECONDS)
}

/// Returns the rows by which servers are compared: the put p99 during each job.
pub fn main_rows<'a>(rows: &[&'a Row]) -> Vec<&'a Row> {
    let of_job = |job| rows.iter().find(|row| row.measure.name == figure_name(job, PUT_P99));
    JOBS.iter().filter_map(|(job, _)| of_job(job)).copied().collect()
}

/// Returns the duration of each job, and the quiet client's latencies during it.
pub fn latencies(all: &[Series], names: &Names) -> Table {
    let times = [&[DURATION], LATENCIES.as_flattened()].concat();
    let header = [&["job", "server"], &times[..]].concat();
    let cells = |series: &Series, job: &str, _| {
        times.iter().map(|figure| median_text(series, job, figure)).collect()
    };
    let table = Table::new("A quiet client during each job: medians", &header, 2..7);
    table.with(rows(all, names, cells)).without_empty_columns()
}

/// Returns the elections and the longest pass of each job, and how Ringbolt meets its targets.
pub fn targets(all: &[Series], names: &Names) -> Table {
    let title =
        "Targets: elections and passes of the worst round; p99 against the best quiet round";
    let cells = |series: &Series, job: &str, bound| {
        let elections = text::optional(spread(series, job, ELECTIONS).map(|it| it.highest), "");
        let or_none = |text: String| if text.is_empty() { NONE.to_owned() } else { text };
        let [target, missed] = judge(all, series, job, bound).unwrap_or_default().map(or_none);
        vec![elections, pass_text(series, job), target, missed]
    };
    let header = ["job", "server", ELECTIONS, PASS, "target", "missed"];
    Table::new(title, &header, 2..4).with(rows(all, names, cells))
}

/// Says how Ringbolt has met its targets, in words that continue a sentence whose subject is
/// Ringbolt. Returns `None` if no Ringbolt has run.
pub fn conclusion(all: &[Series]) -> Option<String> {
    let judged: Vec<_> = measured(all)
        .filter_map(|(series, job, bound)| Some((job, bound, judge(all, series, job, bound)?)))
        .collect();
    let jobs_with = |test: fn(Option<Bound>, &[String; 2]) -> bool| {
        let jobs = judged.iter().filter(|(_, bound, cells)| test(*bound, cells));
        text::list(&distinct(jobs.map(|(job, ..)| format!("\"{job}\""))))
    };
    let missed = jobs_with(|_, [_, missed]| !missed.is_empty());
    let unchecked = jobs_with(|bound, [target, _]| {
        matches!(bound, Some(Bound::Earlier(_))) && target.is_empty()
    });
    (!judged.is_empty()).then(|| match (missed.as_str(), unchecked.as_str()) {
        ("", "") => "meets its targets in every job".to_owned(),
        ("", jobs) => format!(
            "misses none of the checked targets, but the p99 of {jobs} is only checked by \
             compare --earlier"
        ),
        (jobs, _) => format!("misses a target in {jobs}"),
    })
}

/// Returns each job with each server that has run it.
fn measured<'a>(
    all: &'a [Series<'a>],
) -> impl Iterator<Item = (&'a Series<'a>, &'static str, Option<Bound>)> {
    let pairs =
        JOBS.into_iter().flat_map(|(job, bound)| all.iter().map(move |it| (it, job, bound)));
    pairs.filter(|(series, job, _)| spread(series, job, ELECTIONS).is_some())
}

/// Returns a row for each job and server, which begins with their names.
fn rows(
    all: &[Series],
    names: &Names,
    cells: impl Fn(&Series, &str, Option<Bound>) -> Vec<String>,
) -> Vec<Vec<String>> {
    let row = |(series, job, bound): (&Series, &str, _)| {
        let server = if all.len() > 1 { names.of(series.server) } else { NONE.to_owned() };
        [vec![job.to_owned(), server], cells(series, job, bound)].concat()
    };
    measured(all).map(row).collect()
}

fn pass_text(series: &Series, job: &str) -> String {
    let name = figure_name(job, PASS);
    let mut figures = series.runs.iter().flat_map(|run| &run.figures);
    let sign = if figures.any(|it| it.name == name && it.is_lower_bound) { '>' } else { '<' };
    let longest = spread(series, job, PASS).map(|it| text::latency(it.highest));
    longest.map_or(NONE.to_owned(), |time| format!("{sign} {time}"))
}

/// Returns the put p99 beside its bound, and all that misses a target. Only Ringbolt has targets.
fn judge(all: &[Series], series: &Series, job: &str, bound: Option<Bound>) -> Option<[String; 2]> {
    let version = series.runs.iter().find_map(|run| run.version.as_ref())?;
    if !version.starts_with("Ringbolt") || series.server.starts_with(EARLIER) {
        return None;
    }
    let earlier = all.iter().find(|it| it.server.strip_prefix(EARLIER) == Some(series.server));
    let median = |series, figure| Some(spread(series, job, figure)?.median);
    let to_earlier = |figure| Some(median(series, figure)? / median(earlier?, figure)?);
    let to_quiet = || Some(median(series, PUT_P99)? / spread(series, QUIET, PUT_P99)?.lowest);
    let p99 = bound.and_then(|bound| match bound {
        Bound::Quiet(max) => Some((to_quiet()?, QUIET, max)),
        Bound::Earlier(max) => Some((to_earlier(PUT_P99)?, EARLIER.trim_end(), max)),
    });
    let exceeds = |figure, max| spread(series, job, figure).is_some_and(|it| it.highest > max);
    let is_always =
        |figure| spread(series, job, figure).is_some_and(|it| it.count == series.runs.len());
    let checks = [
        ("completion", !is_always(DURATION) || !is_always(PUT_P99)),
        (PUT_P99, p99.is_some_and(|(ratio, _, max)| ratio > max)),
        (DURATION, to_earlier(DURATION).is_some_and(|it| it > DURATION_RATIO_MAX)),
        (ELECTIONS, exceeds(ELECTIONS, 0.0)),
        (PASS, exceeds(PASS, PASS_US_MAX)),
    ];
    let missed: Vec<&str> = checks.iter().filter(|it| it.1).map(|it| it.0).collect();
    let target = p99.map(|(ratio, base, max)| format!("{ratio:.2} of {max} × {base}"));
    Some([target.unwrap_or_default(), missed.join(", ")])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::model::{Better, Figure, Run};
    use crate::report::tests::document;

    /// `values` are the put p99, the duration, the elections and the pass of each job but "quiet".
    fn run(server: &str, values: [f64; 4]) -> Run {
        let figure =
            |job, name, value| Figure::new(&figure_name(job, name), "", value, Better::Lower);
        let mut figures = vec![figure(QUIET, PUT_P99, 10.0)];
        for (name, value) in [PUT_P99, DURATION, ELECTIONS, PASS].into_iter().zip(values) {
            figures.extend(["lists", "delete"].map(|job| figure(job, name, value)));
        }
        let (version, workload) = (Some("Ringbolt 1".to_owned()), WORKLOAD.to_owned());
        Run { server: server.to_owned(), version, workload, figures, ..Run::default() }
    }

    fn target_rows(runs: Vec<Run>) -> Vec<Vec<String>> {
        let runs = document(runs).runs;
        targets(&Series::all(&runs), &Names::new(&runs)).rows
    }

    fn verdicts(rounds: &[[f64; 4]]) -> Vec<String> {
        let mut runs = vec![run("earlier R", [100.0, 100.0, 3.0, f64::NAN])];
        runs.extend(rounds.iter().map(|values| run("R", *values)));
        target_rows(runs).iter().map(|row| row[4..].join("; ")).collect()
    }

    #[test]
    fn medians_decide_the_times_and_the_worst_round_decides_the_rest() {
        let (good, bad) = ([40.0, 150.0, 0.0, 25e3], [41.0, 151.0, 1.0, 50e3]);
        let met = ["-; -", "4.00 of 4 × quiet; -", "-; -", "0.40 of 0.4 × earlier; -"];
        assert_eq!(verdicts(&[good]), met);
        assert_eq!(verdicts(&[good, bad, good])[1], "4.00 of 4 × quiet; elections, longest pass");
        assert!(verdicts(&[bad])[3].ends_with("; put p99, duration, elections, longest pass"));
        assert!(verdicts(&[good, [40.0, f64::NAN, 0.0, 1.0]])[1].ends_with("; completion"));
    }

    #[test]
    fn a_target_that_was_not_checked_is_not_met() {
        let says = |runs| conclusion(&Series::all(&document(runs).runs)).expect("Ringbolt ran");
        let ours = || run("R", [40.0, 150.0, 0.0, 1.0]);
        assert_eq!(
            says(vec![ours()]),
            "misses none of the checked targets, but the p99 of \"delete\" is only checked by \
             compare --earlier"
        );
        let earlier = |p99| run("earlier R", [p99, 100.0, 0.0, 1.0]);
        assert_eq!(says(vec![earlier(100.0), ours()]), "meets its targets in every job");
        assert_eq!(says(vec![earlier(50.0), ours()]), "misses a target in \"delete\"");
    }

    #[test]
    fn stalls_in_the_quiet_job_do_not_loosen_a_target() {
        let rounds = [10.0, 650.0, 1500.0].map(|quiet| {
            let mut round = run("R", [50.0, 1.0, 0.0, 1.0]);
            round.figures[0].value = quiet;
            round
        });
        assert_eq!(target_rows(rounds.into())[0][4..], ["5.00 of 4 × quiet", "put p99"]);
    }
}
