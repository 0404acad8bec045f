//! Finds stalls of the machine with a raw probe, and repeats the runs that they have disturbed.
//!
//! The probe is a real-time thread that sleeps and then reads a block past the page cache. It is
//! late if the whole machine freezes, or its disk. The rule never looks at a run's results, so it
//! favours no server. Only measured windows count: a stall during a fill changes no figure.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::driver::{interrupted, set_scheduling};
use crate::limits::{STALL_ATTEMPTS_MAX, STALL_PROBE_INTERVAL, STALLED_PERCENT_MAX};
use crate::probe::ProbeFile;

/// The probe's findings. Clones share them, and the probe ends with the last clone. The default
/// has no probe, and so repeats nothing.
#[derive(Clone, Default)]
pub struct Stalls(Arc<Mutex<Findings>>);

#[derive(Default)]
struct Findings {
    /// True if the probe runs, but no window has been measured yet.
    is_unused: bool,
    /// The sum of all stalls so far.
    stalled: Duration,
    /// The highest stalled share of any window of the current attempt.
    worst_percent: f64,
    /// The attempts beyond the first, of all runs.
    repeats: usize,
    warnings: Vec<String>,
}

/// A measured window. It ends when it is dropped.
pub struct Window {
    stalls: Stalls,
    begin: Instant,
    stalled_before: Duration,
}

impl Stalls {
    /// Starts the probe, which reads in `directory` or only sleeps. A delay of `shortest` or more
    /// is a stall.
    pub fn watch(directory: Option<&Path>, shortest: Duration) -> io::Result<Stalls> {
        let stalls = Stalls::default();
        stalls.findings().is_unused = true;
        let mut file = directory.map(ProbeFile::create).transpose()?;
        let findings = Arc::downgrade(&stalls.0);
        std::thread::spawn(move || {
            set_scheduling("--fifo", "2");
            loop {
                let due = Instant::now() + STALL_PROBE_INTERVAL;
                std::thread::sleep(STALL_PROBE_INTERVAL);
                let read = file.as_mut().map_or(Ok(()), ProbeFile::read);
                let late = due.elapsed();
                let Some(stalls) = findings.upgrade().map(Stalls) else { return };
                if let Err(error) = read {
                    let text = format!("the probe for stalls has ended: {error}");
                    return stalls.findings().warnings.push(text);
                } else if late >= shortest {
                    stalls.findings().stalled += late;
                }
            }
        });
        Ok(stalls)
    }

    /// Begins a measured window.
    pub fn window(&self) -> Window {
        self.findings().is_unused = false;
        let stalled_before = self.findings().stalled;
        Window { stalls: self.clone(), begin: Instant::now(), stalled_before }
    }

    /// Calls `attempt` until none of its windows is disturbed, or for the last time, and returns
    /// the result of the calmest attempt. A failure is returned at once, so a repeat hides none.
    pub fn calmest<T>(
        &self,
        name: &str,
        mut attempt: impl FnMut() -> T,
        has_failed: impl Fn(&T) -> bool,
    ) -> T {
        let mut measure = || {
            self.findings().worst_percent = 0.0;
            let result = attempt();
            (self.findings().worst_percent, result)
        };
        let (mut percent, mut result) = measure();
        for _ in 1..STALL_ATTEMPTS_MAX {
            if percent <= STALLED_PERCENT_MAX || has_failed(&result) || interrupted() {
                break;
            }
            eprintln!("{name}: {}; repeating the run", describe(percent));
            self.findings().repeats += 1;
            let next = measure();
            if next.0 < percent || has_failed(&next.1) {
                (percent, result) = next;
            }
        }
        if percent > STALLED_PERCENT_MAX && !has_failed(&result) {
            let text = format!("{name}: {}, even in the calmest attempt", describe(percent));
            self.findings().warnings.push(text);
        }
        result
    }

    /// Returns what a report must say: the number of repeats, and each run that stays disturbed.
    pub fn warnings(&self) -> Vec<String> {
        let Findings { is_unused, repeats, warnings, .. } = &*self.findings();
        let count = (*repeats > 0).then(|| format!("runs repeated for a stall: {repeats}"));
        let unused = is_unused.then(|| "--repeat-stalled had no effect on these measures".into());
        count.into_iter().chain(unused).chain(warnings.clone()).collect()
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        let mut findings = self.stalls.findings();
        let share = (findings.stalled - self.stalled_before).div_duration_f64(self.begin.elapsed());
        // The share can exceed 100 %, because a stall can begin before the window.
        findings.worst_percent = findings.worst_percent.max(100.0 * share).min(100.0);
    }
}

fn describe(percent: f64) -> String {
    format!("the machine stalled for {percent:.1} % of a measured window")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each attempt has a window of 100 s with this many seconds of stalls, and then a calm one.
    /// Returns the number of the attempt that counts, the attempts made, and the warnings.
    fn attempts(stalled_s: &[f64], failing: usize) -> (usize, usize, Vec<String>) {
        let (stalls, mut made) = (Stalls::default(), 0);
        let attempt = || {
            // This stall is outside every window.
            stalls.findings().stalled += Duration::from_secs(50);
            for seconds in [stalled_s[made], 0.0] {
                let mut window = stalls.window();
                window.begin -= Duration::from_secs(100);
                stalls.findings().stalled += Duration::from_secs_f64(seconds);
            }
            made += 1;
            made
        };
        let kept = stalls.calmest("etcd", attempt, |number| *number == failing);
        (kept, made, stalls.warnings())
    }

    fn repeats(count: usize) -> String {
        format!("runs repeated for a stall: {count}")
    }

    #[test]
    fn a_run_is_repeated_until_it_is_calm_and_the_repeats_are_counted() {
        assert_eq!(attempts(&[0.4], 0), (1, 1, vec![]));
        assert_eq!(attempts(&[3.0, 0.0], 0), (2, 2, vec![repeats(1)]));
    }

    #[test]
    fn the_calmest_of_disturbed_attempts_counts_and_is_named() {
        let (kept, made, warnings) = attempts(&[9.0, 3.0, 7.0], 0);
        assert_eq!((kept, made, &warnings[0]), (2, 3, &repeats(2)));
        assert!(warnings[1].starts_with("etcd: the machine stalled for "), "{warnings:?}");
    }

    #[test]
    fn a_probe_that_saw_no_window_is_reported() {
        let stalls = Stalls::watch(None, Duration::from_secs(1)).expect("it needs no file");
        assert!(stalls.warnings()[0].contains("had no effect"));
        drop(stalls.window());
        assert_eq!(stalls.warnings(), [""; 0]);
    }

    #[test]
    fn a_repeat_hides_no_failure() {
        assert_eq!(attempts(&[3.0], 1), (1, 1, vec![]));
        assert_eq!(attempts(&[3.0, 9.0], 2), (2, 2, vec![repeats(1)]));
    }
}
