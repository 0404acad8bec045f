//! The CPU time of server processes, in total and by thread, and of the machine, from `/proc`.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use procfs::process::{Process, Task};
use procfs::{CpuTime, CurrentSI, KernelStats};

use super::inspect;

/// The most by which a difference of two values of [`of_process`] is off.
const ROUNDING: Duration = Duration::from_millis(20);

/// Measures the CPU time of some processes from its start on.
pub struct Stopwatch(Vec<(u32, Clocks)>);

/// What the processes have used.
#[derive(Default)]
pub struct Used {
    /// The time of all threads together.
    pub all: Duration,
    /// The time that the threads which still run have waited for a core.
    pub waited: Duration,
    /// The name and the time of each thread that still runs.
    threads: Vec<(String, Duration)>,
}

/// The times of one process since its start.
struct Clocks {
    process: Duration,
    /// Each thread, by its id.
    threads: HashMap<i32, Thread>,
}

#[derive(Clone, Default)]
struct Thread {
    name: String,
    ran: Duration,
    /// The time on a run queue.
    waited: Duration,
}

/// The time of all cores since boot, in ticks of 10 ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTicks {
    ran: u64,
    /// Includes waiting for a disk.
    idle: u64,
    /// Steal time: a core was runnable, but the host ran another guest.
    stolen: u64,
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
        for (task, Thread { name, ran, waited }) in after.threads {
            let earlier = before.threads.get(&task).cloned().unwrap_or_default();
            let time = ran.saturating_sub(earlier.ran);
            self.waited += waited.saturating_sub(earlier.waited);
            exact += time;
            self.threads.push((name, time));
        }
        let coarse = after.process.saturating_sub(before.process);
        self.all += if coarse > exact + ROUNDING { coarse } else { exact };
    }
}

impl Clocks {
    fn read(id: u32) -> io::Result<Clocks> {
        let tasks = inspect(id, Process::tasks)?.flatten();
        let threads = tasks.filter_map(|task| Some((task.tid, of_thread(&task)?))).collect();
        Ok(Clocks { process: of_process(id)?, threads })
    }
}

impl CpuTicks {
    /// Returns the current counts, unless `/proc/stat` is unreadable.
    pub fn now() -> Option<CpuTicks> {
        CpuTicks::of(&KernelStats::current().ok()?.total)
    }

    fn of(time: &CpuTime) -> Option<CpuTicks> {
        let ran = time.user + time.nice + time.system + time.irq? + time.softirq?;
        Some(CpuTicks { ran, idle: time.idle + time.iowait?, stolen: time.steal? })
    }

    /// Returns the ticks that have passed since `before`.
    pub fn since(self, before: CpuTicks) -> CpuTicks {
        CpuTicks {
            ran: self.ran.saturating_sub(before.ran),
            idle: self.idle.saturating_sub(before.idle),
            stolen: self.stolen.saturating_sub(before.stolen),
        }
    }

    /// Returns the time in which cores had no work.
    pub fn idle(self) -> Duration {
        Duration::from_millis(self.idle * 10)
    }

    /// Returns the time in which cores did work.
    pub fn ran(self) -> Duration {
        Duration::from_millis(self.ran * 10)
    }

    /// Returns the time in which cores had work, but the host ran another guest.
    pub fn stolen(self) -> Duration {
        Duration::from_millis(self.stolen * 10)
    }

    /// Scales a CPU time up by the share of stolen time.
    pub fn with_steal_time(self, ns: u64) -> u64 {
        ns * (self.ran + self.stolen).max(1) / self.ran.max(1)
    }
}

/// Returns the user and system CPU time of a process so far, each rounded down to 10 ms.
fn of_process(id: u32) -> io::Result<Duration> {
    let stat = inspect(id, Process::stat)?;
    Ok(Duration::from_millis((stat.utime + stat.stime) * 10))
}

/// Returns a thread's name and times, unless it has ended.
fn of_thread(task: &Task) -> Option<Thread> {
    let times = task.schedstat().ok()?;
    let [ran, waited] = [times.sum_exec_runtime, times.run_delay].map(Duration::from_nanos);
    Some(Thread { name: task.stat().ok()?.comm, ran, waited })
}

#[cfg(test)]
mod tests {
    use procfs::FromReadSI;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn clocks(process: u32, threads: &[(i32, u32)]) -> Clocks {
        let thread = |(id, ms): &(i32, u32)| {
            (*id, Thread { name: id.to_string(), ran: *ms * MS, waited: 2 * *ms * MS })
        };
        Clocks { process: process * MS, threads: threads.iter().map(thread).collect() }
    }

    fn used(members: impl IntoIterator<Item = Clocks>) -> Used {
        let (before, mut used) = (clocks(100, &[(1, 60), (2, 45)]), Used::default());
        members.into_iter().for_each(|after| used.add(&before, after));
        used
    }

    #[test]
    fn cpu_time_is_exact_unless_a_thread_has_ended() {
        assert_eq!(used([clocks(100, &[(1, 61), (2, 45), (3, 2)])]).all, 3 * MS);
        assert_eq!(used([clocks(600, &[(1, 61)])]).all, 500 * MS);
        assert!(Stopwatch::start([0]).is_err());
    }

    /// With 40 % steal time, work takes longer although its CPU time is unchanged.
    #[test]
    fn ticks_give_the_idle_and_the_stolen_time() {
        let text = b"cpu  100 5 50 900 7 10 10 3 0 0\nctxt 1\nbtime 1\nprocesses 1";
        let stats = KernelStats::from_read(&text[..], procfs::current_system_info());
        let before = CpuTicks::of(&stats.expect("parsed").total);
        assert_eq!(before, Some(CpuTicks { ran: 175, idle: 907, stolen: 3 }));
        let passed = CpuTicks { ran: 775, idle: 912, stolen: 403 }.since(before.expect("parsed"));
        assert_eq!((passed.idle(), passed.with_steal_time(300)), (50 * MS, 500));
        assert_eq!(CpuTicks::default().with_steal_time(300), 300);
    }

    #[test]
    fn the_busiest_thread_is_that_of_the_window_in_any_member() {
        let used = used([clocks(100, &[(1, 62), (2, 48)]), clocks(110, &[(2, 52)])]);
        assert_eq!((used.busiest(), used.all, used.waited), (7 * MS, 12 * MS, 24 * MS));
        assert_eq!(used.thread("1").expect("it runs"), 2 * MS);
        assert!(used.thread("3").is_err());
    }
}
