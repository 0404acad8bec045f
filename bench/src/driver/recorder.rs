//! Records one measured window: latencies, failures, the timeline and the progress line. It also
//! decides when a run that fails has to end.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use indicatif::ProgressBar;

use super::stages::Stages;
use super::usage::Usage;
use super::{check_interrupt, float, progress};
use crate::client::{Status, Target};
use crate::limits::{INTERVAL_MIN, INTERVALS, RECORDED_US_MAX};
use crate::report::model::{Failures, Interval, Operation, Run};

/// The kind of the errors that a full store causes. A search ends at such an error, because the
/// store does not recover from it.
pub const STORE_FULL: io::ErrorKind = io::ErrorKind::QuotaExceeded;

const PROGRESS_STEPS: u64 = 1000;

/// How long a run is expected to take.
#[derive(Clone, Copy)]
pub enum Length {
    /// The run ends after this time.
    Time(Duration),
    /// The run ends when the count given to [`Recorder::set_answered`] reaches this number.
    Count(u64),
}

/// The measurements so far. An operation is named by its position in [`Recorder::begin`]'s list.
pub struct Recorder {
    target: Target,
    length: Length,
    answered: u64,
    start: Instant,
    tracks: Vec<Track>,
    lateness_us: Histogram<u64>,
    interval_start: Instant,
    interval: Duration,
    /// Why the run must end.
    fatal: Option<(io::ErrorKind, String)>,
    usage: Usage,
    stages: Option<Stages>,
    bar: Option<ProgressBar>,
}

struct Track {
    operation: Operation,
    /// The latencies and the number of failures in the current interval.
    recent_us: Histogram<u64>,
    recent_errors: u64,
    /// The time of the first failure since the last success.
    failing: Option<Instant>,
}

impl Recorder {
    /// Begins a window. `title` heads the progress line, and the first operation is the headline.
    pub fn begin(target: &Target, title: &str, operations: &[&str], length: Length) -> Recorder {
        let (stages, bar) = (Stages::scrape(target), progress::bar(title, PROGRESS_STEPS));
        Recorder { stages, bar: Some(bar), ..Recorder::begin_quietly(target, operations, length) }
    }

    /// Begins a window without a progress line, and without requests for the server's metrics.
    pub fn begin_quietly(target: &Target, operations: &[&str], length: Length) -> Recorder {
        assert!(!operations.is_empty());
        let track = |name: &&str| Track {
            operation: Operation {
                name: (*name).to_owned(),
                latency_us: histogram(3),
                errors: BTreeMap::new(),
                timeline: Vec::new(),
            },
            recent_us: histogram(2),
            recent_errors: 0,
            failing: None,
        };
        let tracks = operations.iter().map(track).collect();
        let interval = match length {
            Length::Time(time) => (time / u32::from(INTERVALS)).max(INTERVAL_MIN),
            Length::Count(_) => INTERVAL_MIN,
        };
        target.observer.iter().for_each(|observer| observer.begin());
        let (usage, lateness_us, start) = (Usage::now(), histogram(2), Instant::now());
        Recorder {
            target: target.clone(),
            length,
            answered: 0,
            start,
            tracks,
            lateness_us,
            interval_start: start,
            interval,
            fatal: None,
            usage,
            stages: None,
            bar: None,
        }
    }

    /// Returns the beginning of the window.
    pub fn start(&self) -> Instant {
        self.start
    }

    /// Returns what has been recorded of an operation.
    pub fn operation(&self, operation: usize) -> &Operation {
        &self.tracks[operation].operation
    }

    /// Records work that was due at `due` and was complete at `done`.
    pub fn success(&mut self, operation: usize, due: Instant, done: Instant) {
        self.advance(done);
        let (track, us) =
            (&mut self.tracks[operation], micros(done.saturating_duration_since(due)));
        track.operation.latency_us.saturating_record(us.max(1));
        track.recent_us.saturating_record(us.max(1));
        track.failing = None;
    }

    /// Records a failure.
    pub fn failure(&mut self, operation: usize, status: &Status) {
        self.failures(operation, status, 1);
    }

    /// Records `count` failures with the same cause.
    pub fn failures(&mut self, operation: usize, status: &Status, count: u64) {
        let track = &mut self.tracks[operation];
        let failures = track.operation.errors.entry(status.code.name().to_owned());
        let first = || Failures { count: 0, message: status.message.clone() };
        failures.or_insert_with(first).count += count;
        track.recent_errors += count;
        let (name, timeout) = (track.operation.name.clone(), self.target.timeout);
        let is_hopeless = status.is_permanent() && track.operation.latency_us.is_empty();
        let has_only_failed = track.failing.get_or_insert_with(Instant::now).elapsed() > timeout;
        if status.is_store_full() {
            let cause = format!(
                "the store is full ({status}); compact and defragment it and run `etcdctl alarm \
                 disarm`, or raise --quota-backend-bytes"
            );
            self.fatal.get_or_insert((STORE_FULL, cause));
        } else if is_hopeless {
            let needs_user = status.message.ends_with("user name is empty");
            let advice = if needs_user { "; give one with --user" } else { "" };
            self.end(format!("the server refuses each {name}: {status}{advice}"));
        } else if has_only_failed {
            self.end(format!("each {name} has failed for {timeout:?}: {status}"));
        }
    }

    /// Sets the number of requests that have had a response, for the progress line.
    pub fn set_answered(&mut self, count: u64) {
        self.answered = count;
    }

    /// Makes the next [`Recorder::tick`] end the run, unless there is an earlier cause.
    pub fn end(&mut self, cause: String) {
        self.fatal.get_or_insert((io::ErrorKind::Other, cause));
    }

    /// In an open loop, records that the client sent at `sent` what it could have sent at `ready`.
    pub fn sent(&mut self, ready: Instant, sent: Instant) {
        self.lateness_us.saturating_record(micros(sent.saturating_duration_since(ready)));
    }

    /// Call it once per turn of the loop. Fails if the run has to end: after an interrupt, with a
    /// full store, or if an operation only fails.
    pub fn tick(&mut self, now: Instant) -> io::Result<()> {
        self.advance(now);
        check_interrupt()?;
        self.fatal.clone().map_or(Ok(()), |(kind, cause)| Err(io::Error::new(kind, cause)))
    }

    /// Says why the client has been the bottleneck so far, if it has.
    pub fn saturation(&self) -> Option<String> {
        Usage::now().since(self.usage).saturation(self.start.elapsed().as_secs_f64())
    }

    /// Ends the window. The caller fills in what names the run, and its error.
    pub fn finish(mut self) -> Run {
        let (end, usage) = (Instant::now(), Usage::now().since(self.usage));
        self.advance(end);
        let has_recent = |track: &Track| !track.recent_us.is_empty() || track.recent_errors > 0;
        if end > self.interval_start && self.tracks.iter().any(has_recent) {
            self.close_interval(end);
        }
        let mut run = Run {
            seconds: (end - self.start).as_secs_f64(),
            operations: self.tracks.into_iter().map(|track| track.operation).collect(),
            ..Run::default()
        };
        self.target.observer.iter().for_each(|observer| observer.end(&mut run));
        usage.describe(&self.lateness_us, &mut run);
        if let Some(before) = &self.stages {
            run.stages = Stages::scrape(&self.target).map_or(Vec::new(), |now| now.since(before));
        }
        run
    }

    fn advance(&mut self, now: Instant) {
        while now >= self.interval_start + self.interval {
            self.close_interval(self.interval_start + self.interval);
            // A run of unknown or exceeded length gets longer intervals, which bounds their number.
            if self.operation(0).timeline.len().is_multiple_of(2 * usize::from(INTERVALS)) {
                self.interval *= 2;
            }
            self.show_progress(now);
        }
    }

    fn close_interval(&mut self, end: Instant) {
        let seconds = (end - self.interval_start).as_secs_f64();
        for Track { operation, recent_us, recent_errors, .. } in &mut self.tracks {
            operation.timeline.push(Interval {
                end_s: (end - self.start).as_secs_f64(),
                per_second: float(recent_us.len()) / seconds,
                errors: std::mem::take(recent_errors),
                p50_us: recent_us.value_at_quantile(0.5),
                p99_us: recent_us.value_at_quantile(0.99),
                max_us: recent_us.max(),
            });
            recent_us.reset();
        }
        self.interval_start = end;
    }

    fn show_progress(&self, now: Instant) {
        let Operation { errors, timeline, .. } = self.operation(0);
        let bar = self.bar.as_ref().filter(|bar| !bar.is_hidden());
        let (Some(bar), Some(last)) = (bar, timeline.last()) else { return };
        let errors: u64 = errors.values().map(|failures| failures.count).sum();
        let (done, all) = match self.length {
            Length::Time(time) => (micros(now - self.start), micros(time)),
            Length::Count(count) => (self.answered, count),
        };
        bar.set_position(done.saturating_mul(PROGRESS_STEPS) / all.max(1));
        let [p50, p99] = [last.p50_us, last.p99_us].map(|us| float(us) / 1e3);
        let rate = last.per_second;
        bar.set_message(format!("{rate:.0}/s, p50 {p50:.2} ms, p99 {p99:.2} ms, {errors} errors"));
    }
}

fn histogram(digits: u8) -> Histogram<u64> {
    Histogram::new_with_bounds(1, RECORDED_US_MAX, digits).expect("valid bounds")
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{Code, Endpoint};

    fn recorder() -> Recorder {
        let target = Target::plain(vec![Endpoint::Unix("".into())]);
        Recorder::begin(&target, "", &["put"], Length::Time(Duration::from_secs(1)))
    }

    #[test]
    fn a_failure_is_counted_by_status_and_not_as_work() {
        let mut recorder = recorder();
        let start = recorder.start();
        recorder.success(0, start, start + 5 * INTERVAL_MIN / 2);
        recorder.failures(0, &Status::new(Code::Unavailable, "no leader"), 2);
        recorder.tick(start + 3 * INTERVAL_MIN).expect("it goes on");
        let Operation { latency_us, errors, timeline, .. } = recorder.operation(0);
        assert_eq!((latency_us.len(), errors["Unavailable"].count), (1, 2));
        let intervals: Vec<_> = timeline.iter().map(|one| (one.per_second, one.errors)).collect();
        assert_eq!(intervals, [(0.0, 0), (0.0, 0), (10.0, 2)]);
        recorder.tick(start + Duration::from_secs(3600)).expect("it goes on");
        assert!(recorder.operation(0).timeline.len() < 2000);
    }

    #[test]
    fn a_full_store_or_a_refusal_ends_the_run() {
        let full = Status::new(Code::Unknown, "etcdserver: mvcc: database space exceeded");
        for status in [full, Status::new(Code::PermissionDenied, "no")] {
            let mut recorder = recorder();
            recorder.failure(0, &status);
            let error = recorder.tick(recorder.start()).expect_err("it ends");
            assert!(error.to_string().contains(&status.message));
            assert_eq!(error.kind() == STORE_FULL, status.is_store_full());
        }
    }
}
