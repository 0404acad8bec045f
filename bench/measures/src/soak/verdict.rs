//! The pass criteria of a soak test, as pure functions of its samples.

use ringbolt_bench::list;

use crate::limits::{
    SOAK_COMPACTIONS_MIN, SOAK_COMPLETED_PERCENT_MIN, SOAK_GROWTH_PERCENT_MAX,
    SOAK_MEMORY_PART_MIN, SOAK_MEMORY_PARTS, SOAK_SEGMENT_BYTES, SOAK_WAL_BYTES_MIN,
    SOAK_WINDOW_COMPLETED_PERCENT_MIN,
};

/// What each check of [`evaluate`] is about, in its order.
const SUBJECTS: [&str; 4] = ["errors", "throughput", "memory use", "disk use"];

/// The measurements of one window, taken at its end.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// Seconds since the load began.
    pub at_s: f64,
    /// Number of calls that were due in the window.
    pub due: u64,
    /// Number of due calls that the server can be expected to complete at the machine's speed.
    pub feasible: u64,
    /// The machine's speed relative to its speed during the capacity measurement.
    pub speed_percent: u64,
    /// Number of calls completed in the window.
    pub completed: u64,
    /// Completed calls per second.
    pub per_second: f64,
    /// Put latency p50 and p99, measured from each put's due time.
    pub put_us: (u64, u64),
    /// Resident memory of the server.
    pub resident_bytes: u64,
    /// Disk space used by the data directory.
    pub disk_bytes: u64,
    /// The size of the state: `dbSize` in the Status response.
    pub state_bytes: u64,
    /// Number of failed calls and watcher errors.
    pub errors: u64,
    /// Number of calls that were due but never sent.
    pub skipped: u64,
    /// Number of events that the watchers received.
    pub events: u64,
}

/// The result of one pass criterion.
#[derive(Debug, PartialEq, Eq)]
pub struct Check {
    /// A description with the measured figures.
    pub text: String,
    /// Whether the criterion is met, or `None` if the run was too short to tell.
    pub met: Option<bool>,
}

/// Returns the bound on disk usage for a state of `state` bytes: two checkpoints, twice the WAL
/// that triggers a checkpoint, and a reserve of one segment and one more checkpoint. See
/// docs/decisions/checkpoints-and-disk-space.md.
pub fn disk_bytes_max(state: u64) -> u64 {
    let log = state.max(SOAK_WAL_BYTES_MIN);
    2 * state + 2 * log + (SOAK_SEGMENT_BYTES + state)
}

/// Returns how many of `due` calls the server can complete if the machine runs at `speed` percent
/// and the load is `load` percent of the capacity at full speed.
pub fn feasible(due: u64, speed: u64, load: u64) -> u64 {
    due.min(due * speed / load)
}

/// Evaluates all criteria. `compactions` is the number of compactions in the run's first third,
/// because memory levels off only after a few.
pub fn evaluate(samples: &[Sample], compactions: u64) -> Vec<Check> {
    vec![
        no_errors(samples),
        completed_calls(samples),
        flat_memory(samples, compactions),
        bounded_disk(samples),
    ]
}

/// Sums up the checks of [`evaluate`] in one or two sentences.
pub fn conclusion(checks: &[Check], rate: f64, minutes: u64) -> String {
    let subjects = |met: Option<bool>| {
        let matching = SUBJECTS.iter().zip(checks).filter(|(_, check)| check.met == met);
        let subjects: Vec<String> = matching.map(|(subject, _)| (*subject).to_owned()).collect();
        (!subjects.is_empty()).then(|| list(&subjects))
    };
    let unit = if minutes == 1 { "minute" } else { "minutes" };
    let load = format!("the soak test at {rate:.0} calls/s for {minutes} {unit}");
    let outcome = match subjects(Some(false)) {
        Some(failed) => format!("Ringbolt failed {load}, because of its {failed}."),
        None => format!("Ringbolt passed {load}."),
    };
    match subjects(None) {
        Some(skipped) => format!("{outcome} The run was too short to judge its {skipped}."),
        None => outcome,
    }
}

fn no_errors(samples: &[Sample]) -> Check {
    let errors: u64 = samples.iter().map(|sample| sample.errors).sum();
    Check { text: format!("{errors} errors"), met: Some(errors == 0) }
}

/// A stalled server has no errors and no growth, so completed calls are checked too, overall and
/// per window. A slower machine lowers the expectation only for the windows in which it was slow.
fn completed_calls(samples: &[Sample]) -> Check {
    let expected = |sample: &Sample| sample.due.min(sample.completed.max(sample.feasible));
    let worst = samples.iter().filter_map(|sample| share(sample.completed, expected(sample))).min();
    let completed = samples.iter().map(|sample| sample.completed).sum();
    let all = share(completed, samples.iter().map(expected).sum());
    let (Some(all), Some(worst)) = (all, worst) else {
        return Check { text: "completed: no calls were due".to_owned(), met: None };
    };
    let (all_min, worst_min) = (SOAK_COMPLETED_PERCENT_MIN, SOAK_WINDOW_COMPLETED_PERCENT_MIN);
    let text = format!(
        "completed: {} of the calls that were due and feasible at the machine's speed, {} in the \
         worst window; at least {all_min} % and {worst_min} %",
        format_percent(all),
        format_percent(worst)
    );
    Check { text, met: Some(all >= all_min * 100 && worst >= worst_min * 100) }
}

/// Returns the completed share of all due calls in hundredths of a percent, or `None` if no call
/// was due.
pub fn completed_share(samples: &[Sample]) -> Option<u64> {
    let sum = |count: fn(&Sample) -> u64| samples.iter().map(count).sum();
    share(sum(|sample| sample.completed), sum(|sample| sample.due))
}

fn share(completed: u64, due: u64) -> Option<u64> {
    (completed * 10_000).checked_div(due)
}

/// Formats hundredths of a percent, such as `99.96 %`.
pub fn format_percent(hundredths: u64) -> String {
    format!("{}.{:02} %", hundredths / 100, hundredths % 100)
}

/// Checks that memory is flat after the first third of the run, which is warm-up. The rest is split
/// into parts, and the largest median may exceed the smallest by `SOAK_GROWTH_PERCENT_MAX`.
fn flat_memory(samples: &[Sample], compactions: u64) -> Check {
    let since = &samples[samples.len() / 3..];
    let part = (since.len() / SOAK_MEMORY_PARTS).max(SOAK_MEMORY_PART_MIN);
    let medians = || since.rchunks_exact(part).filter_map(median);
    let (Some(min), Some(largest)) = (medians().min(), medians().max()) else {
        return Check { text: "resident memory: too few windows".to_owned(), met: None };
    };
    let max = min + min * SOAK_GROWTH_PERCENT_MAX / 100;
    let text = format!(
        "resident memory after the first third: medians of {} parts from {} to {} MB; at most {} \
         MB",
        medians().count(),
        min / 1_000_000,
        largest / 1_000_000,
        max / 1_000_000
    );
    if compactions < SOAK_COMPACTIONS_MIN {
        let text = format!("{text} (not checked: {compactions} compactions in the first third)");
        return Check { text, met: None };
    }
    Check { text, met: Some(largest <= max) }
}

fn median(samples: &[Sample]) -> Option<u64> {
    let mut bytes: Vec<u64> = samples.iter().map(|sample| sample.resident_bytes).collect();
    bytes.sort_unstable();
    bytes.get(bytes.len() / 2).copied()
}

/// Checks disk usage against a bound for the largest state so far. After the state shrinks, the old
/// segments and checkpoints remain until the next checkpoint.
fn bounded_disk(samples: &[Sample]) -> Check {
    let bounds = disk_bounds(samples);
    let all = samples.iter().zip(&bounds);
    let over = all.clone().find(|(sample, bound)| sample.disk_bytes > **bound);
    let worst = over.or_else(|| all.max_by_key(|(sample, _)| sample.disk_bytes));
    let Some((sample, bound)) = worst else {
        return Check { text: "disk: no windows".to_owned(), met: None };
    };
    let text = format!(
        "disk: {} MB after {:.0} s, state {} MB; at most {} MB",
        sample.disk_bytes / 1_000_000,
        sample.at_s,
        sample.state_bytes / 1_000_000,
        bound / 1_000_000
    );
    Check { text, met: Some(over.is_none()) }
}

/// Returns the disk bound for each sample, based on the largest state up to that sample.
pub fn disk_bounds(samples: &[Sample]) -> Vec<u64> {
    let mut state = 0;
    samples
        .iter()
        .map(|sample| {
            state = sample.state_bytes.max(state);
            disk_bytes_max(state)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{Check, Sample, conclusion, disk_bounds, disk_bytes_max, evaluate, feasible};

    const MIB: u64 = 1 << 20;

    /// Returns samples with the given resident memory in MiB that pass every other check.
    fn run(resident: impl IntoIterator<Item = u64>) -> Vec<Sample> {
        resident
            .into_iter()
            .map(|bytes| Sample {
                resident_bytes: bytes * MIB,
                due: 1000,
                feasible: 1000,
                completed: 1000,
                ..Sample::default()
            })
            .collect()
    }

    fn met(samples: &[Sample]) -> Vec<Option<bool>> {
        evaluate(samples, 10).into_iter().map(|check| check.met).collect()
    }

    /// The conclusion names the checks that failed, and those that the run was too short for.
    #[test]
    fn the_conclusion_names_what_failed_and_what_was_not_checked() {
        let of = |met: [Option<bool>; 4]| {
            conclusion(&met.map(|met| Check { text: String::new(), met }), 900.0, 5)
        };
        assert_eq!(
            of([Some(true); 4]),
            "Ringbolt passed the soak test at 900 calls/s for 5 minutes."
        );
        assert!(of([Some(false), Some(true), None, Some(false)]).ends_with(
            "because of its errors and disk use. The run was too short to judge its memory use."
        ));
    }

    /// Memory may grow during warm-up if it is flat afterwards.
    #[test]
    fn growth_in_the_first_third_passes() {
        let samples = run((0..10).map(|step| 100 + 10 * step).chain([200; 20]));
        assert_eq!(met(&samples), [Some(true); 4]);
    }

    #[test]
    fn growth_above_five_percent_fails() {
        let at = |last| run([[100; 10], [100; 10], [last; 10]].concat());
        assert_eq!(met(&at(105)), [Some(true); 4]);
        assert_eq!(met(&at(106)), [Some(true), Some(true), Some(false), Some(true)]);
    }

    /// All parts after the first third are compared, so a step or a temporary plateau anywhere in
    /// them fails.
    #[test]
    fn memory_that_grows_after_the_first_third_does_not_pass() {
        let level = |samples: &[Sample]| met(samples)[2];
        let parts = |each: [u64; 3]| run(each.into_iter().flat_map(|bytes| [bytes; 100]));
        assert_eq!(level(&parts([100, 108, 108])), Some(true));
        assert_eq!(level(&parts([100, 100, 108])), Some(false));
        assert_eq!(level(&parts([100, 108, 100])), Some(false));
    }

    /// Medians are compared, so a single spike does not count as growth.
    #[test]
    fn a_spike_in_the_last_third_is_no_growth() {
        let mut samples = run([100; 30]);
        samples[25].resident_bytes *= 10;
        assert_eq!(met(&samples), [Some(true); 4]);
    }

    /// Until the first few compactions, memory grows with the retained history.
    #[test]
    fn a_short_run_skips_the_memory_check() {
        let samples = run(100..130);
        let short: Vec<_> = evaluate(&samples, 2).into_iter().map(|one| one.met).collect();
        assert_eq!(short, [Some(true), Some(true), None, Some(true)]);
        assert_eq!(met(&run([100; 2]))[2], None);
        assert_eq!(met(&[]), [Some(true), None, None, None]);
    }

    #[test]
    fn an_error_fails_the_run() {
        let mut samples = run([100; 30]);
        samples[3].errors = 1;
        assert_eq!(met(&samples), [Some(false), Some(true), Some(true), Some(true)]);
    }

    /// Skipped calls cause no errors, so too few completed calls must fail the run by themselves.
    #[test]
    fn calls_that_were_never_sent_fail_the_run() {
        let at = |completed| {
            let mut samples = run([100; 30]);
            samples.iter_mut().for_each(|sample| sample.completed = completed);
            met(&samples)
        };
        assert_eq!(at(990), [Some(true); 4]);
        assert_eq!(at(989), [Some(true), Some(false), Some(true), Some(true)]);
        assert_eq!(at(500), [Some(true), Some(false), Some(true), Some(true)]);
    }

    /// A long healthy run does not average out one stall.
    #[test]
    fn one_stalled_window_fails_the_run() {
        let mut samples = run([100; 300]);
        samples[7].completed = 900;
        assert_eq!(met(&samples), [Some(true); 4]);
        samples[7].completed = 899;
        assert_eq!(met(&samples), [Some(true), Some(false), Some(true), Some(true)]);
        let text = &evaluate(&samples, 10)[1].text;
        assert!(
            text.starts_with("completed: 99.96 % of the calls that were due and")
                && text.contains(" 89.90 % in the worst window"),
            "{text}"
        );
    }

    /// A load of 70 % leaves headroom down to 70 % machine speed. Only below that are fewer calls
    /// expected.
    #[test]
    fn a_slower_machine_lowers_the_expected_rate() {
        assert_eq!([100, 70, 35].map(|speed| feasible(1000, speed, 70)), [1000, 1000, 500]);
        let at = |completed| {
            let mut samples = run([100; 30]);
            (samples[3].feasible, samples[3].completed) = (500, completed);
            met(&samples)[1]
        };
        assert_eq!([at(500), at(450), at(449)], [Some(true), Some(true), Some(false)]);
    }

    /// Calls completed beyond the expectation in slow windows do not compensate for losses
    /// elsewhere.
    #[test]
    fn surplus_in_slow_windows_does_not_offset_other_windows() {
        let mut samples = run([100; 30]);
        samples.iter_mut().take(15).for_each(|sample| sample.feasible = 500);
        samples.iter_mut().skip(15).for_each(|sample| sample.completed = 970);
        assert_eq!(met(&samples)[1], Some(false));
    }

    /// Even an empty state may use 192 MiB: twice the minimum WAL size, plus one segment.
    #[test]
    fn the_bound_of_the_disk_is_the_documented_one() {
        assert_eq!(disk_bytes_max(0), 192 * MIB);
        assert_eq!(disk_bytes_max(10 * MIB), (30 + 192) * MIB);
        assert_eq!(disk_bytes_max(100 * MIB), (300 + 200 + 64) * MIB);
    }

    /// A window above its bound fails the run, even if a later window legitimately uses more.
    #[test]
    fn one_window_over_the_bound_of_the_disk_fails_the_run() {
        let mut samples = run([100; 30]);
        samples[4].disk_bytes = 193 * MIB;
        for sample in &mut samples[5..] {
            (sample.disk_bytes, sample.state_bytes) = (400 * MIB, 100 * MIB);
        }
        assert_eq!(met(&samples), [Some(true), Some(true), Some(true), Some(false)]);
        samples[4].disk_bytes = 192 * MIB;
        assert_eq!(met(&samples), [Some(true); 4]);
    }

    /// After a compaction, the files of the larger state remain for a while.
    #[test]
    fn the_bound_follows_the_largest_state_so_far() {
        let mut samples = run([100; 3]);
        samples[1].state_bytes = 100 * MIB;
        samples[2].state_bytes = 50 * MIB;
        let bounds = disk_bounds(&samples);
        assert_eq!(bounds, [192 * MIB, 564 * MIB, 564 * MIB]);
    }
}
