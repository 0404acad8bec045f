//! The CPU time of server processes, in total and by thread, from `/proc`.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The figure of the thread that used the most CPU time, in any member.
pub const BUSIEST: &str = "busiest thread";
/// What a report says beside that figure.
pub const BUSIEST_NOTE: &str = "the busiest thread bounds only Ringbolt's rate: Go moves \
    goroutines between threads, so that figure is no ceiling for etcd or kine";

/// The most by which a difference of two values of [`of_process`] is off.
const ROUNDING: Duration = Duration::from_millis(20);

/// Measures the CPU time of some processes from its start on.
pub struct Stopwatch(Vec<(u32, Clocks)>);

/// What the processes have used.
#[derive(Default)]
pub struct Used {
    /// The time of all threads together.
    pub all: Duration,
    /// The name and the time of each thread that still runs.
    threads: Vec<(String, Duration)>,
}

/// The times of one process since its start.
struct Clocks {
    process: Duration,
    /// The name and the time of each thread, by its directory.
    threads: HashMap<PathBuf, (String, Duration)>,
}

impl Stopwatch {
    /// Starts to measure the processes with these ids.
    pub fn start(ids: impl IntoIterator<Item = u32>) -> io::Result<Stopwatch> {
        let each = ids.into_iter().map(|id| Ok((id, Clocks::read(id)?)));
        each.collect::<io::Result<_>>().map(Stopwatch)
    }

    /// Returns the time since the start. Fails if a process is gone.
    pub fn read(&self) -> io::Result<Used> {
        let mut used = Used::default();
        for (id, before) in &self.0 {
            used.add(before, Clocks::read(*id)?);
        }
        Ok(used)
    }
}

impl Used {
    /// Returns the highest time of one thread.
    pub fn busiest(&self) -> Duration {
        self.threads.iter().map(|(_, time)| *time).max().unwrap_or_default()
    }

    /// Returns the time of the thread called `name`. A new thread has its parent's name at first,
    /// so the busiest of that name counts.
    pub fn thread(&self, name: &str) -> io::Result<Duration> {
        let found = self.threads.iter().filter(|it| it.0 == name).map(|(_, time)| *time).max();
        found.ok_or_else(|| io::Error::other(format!("the server has no thread called {name}")))
    }

    /// The threads' clocks are exact, but lack the threads that have ended. The process's clock
    /// has them, but is coarse, so it counts only if it shows more.
    fn add(&mut self, before: &Clocks, after: Clocks) {
        let mut exact = Duration::ZERO;
        for (task, (name, time)) in after.threads {
            let earlier = before.threads.get(&task).map_or(Duration::ZERO, |(_, time)| *time);
            let time = time.saturating_sub(earlier);
            exact += time;
            self.threads.push((name, time));
        }
        let coarse = after.process.saturating_sub(before.process);
        self.all += if coarse > exact + ROUNDING { coarse } else { exact };
    }
}

impl Clocks {
    fn read(id: u32) -> io::Result<Clocks> {
        let tasks = std::fs::read_dir(format!("/proc/{id}/task"))?.flatten().map(|it| it.path());
        let threads = tasks.filter_map(|task| of_thread(&task).map(|it| (task, it))).collect();
        Ok(Clocks { process: of_process(id)?, threads })
    }
}

/// Returns the user and system CPU time of a process so far, each rounded down to 10 ms.
pub fn of_process(id: u32) -> io::Result<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
    let after = text.rsplit(')').next().unwrap_or_default();
    let fields: Vec<&str> = after.split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
    Ok(Duration::from_millis((ticks(11).unwrap_or(0) + ticks(12).unwrap_or(0)) * 10))
}

/// Returns the time that all cores of the machine have been idle so far, also waiting for a disk.
pub fn idle() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/stat").ok()?;
    let ticks = text.split_whitespace().skip(4).take(2).map(|field| field.parse::<u64>().ok());
    Some(Duration::from_millis(ticks.sum::<Option<u64>>()? * 10))
}

/// Returns a thread's name and time, unless it has ended.
fn of_thread(task: &Path) -> Option<(String, Duration)> {
    let read = |file| std::fs::read_to_string(task.join(file)).ok();
    let ns = read("schedstat")?.split(' ').next()?.parse().ok()?;
    Some((read("comm")?.trim().to_owned(), Duration::from_nanos(ns)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn clocks(process: u32, threads: &[(&str, u32)]) -> Clocks {
        let thread = |(id, ms): &(&str, u32)| (id.into(), ((*id).to_owned(), *ms * MS));
        Clocks { process: process * MS, threads: threads.iter().map(thread).collect() }
    }

    fn used(members: impl IntoIterator<Item = Clocks>) -> Used {
        let (before, mut used) = (clocks(100, &[("1", 60), ("2", 45)]), Used::default());
        members.into_iter().for_each(|after| used.add(&before, after));
        used
    }

    #[test]
    fn cpu_time_is_exact_unless_a_thread_has_ended() {
        assert_eq!(used([clocks(100, &[("1", 61), ("2", 45), ("3", 2)])]).all, 3 * MS);
        assert_eq!(used([clocks(600, &[("1", 61)])]).all, 500 * MS);
        assert!(Stopwatch::start([0]).is_err());
    }

    #[test]
    fn the_busiest_thread_is_that_of_the_window_in_any_member() {
        let used = used([clocks(100, &[("1", 62), ("2", 48)]), clocks(110, &[("2", 52)])]);
        assert_eq!((used.busiest(), used.all), (7 * MS, 12 * MS));
        assert_eq!(used.thread("1").expect("it runs"), 2 * MS);
        assert!(used.thread("3").is_err());
    }
}
