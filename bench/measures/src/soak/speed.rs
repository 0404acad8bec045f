//! Tracks the machine's speed during a soak test.
//!
//! On a shared host the same work can take twice as long for seconds or minutes, and the server's
//! capacity drops with it. A VM also loses time while the host runs other guests. Thread CPU clocks
//! do not show that steal time, so it is read from `/proc/stat`.

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use ringbolt_bench::CpuTicks;
use rustix::time::{ClockId, Timespec, clock_gettime};

use crate::limits::{SPEED_PAUSE, SPEED_PROBE_MEMORY, SPEED_PROBE_NUMBERS, SPEED_PROBE_READS};

/// Times a short, fixed workload periodically on its own thread.
pub struct SpeedProbe {
    timings: Arc<Mutex<Timings>>,
    ticks: Cell<CpuTicks>,
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// Probe timings since the last [`SpeedProbe::take`].
#[derive(Default)]
struct Timings {
    took: Duration,
    runs: u32,
}

impl SpeedProbe {
    /// Starts the probe thread, which runs until the probe is dropped.
    pub fn start() -> SpeedProbe {
        let timings = Arc::new(Mutex::new(Timings::default()));
        let (stop, stopped) = channel();
        let shared = Arc::clone(&timings);
        let thread = std::thread::spawn(move || run_probe(&shared, &stopped));
        SpeedProbe {
            timings,
            ticks: Cell::new(CpuTicks::now().unwrap_or_default()),
            stop: Some(stop),
            thread: Some(thread),
        }
    }

    /// Returns the workload's mean CPU time since the previous call, in nanoseconds and scaled up
    /// by steal time. Returns `None` if the workload has not run.
    pub fn take(&self) -> Option<u64> {
        let ticks = CpuTicks::now().unwrap_or_default();
        let since = ticks.since(self.ticks.replace(ticks));
        let timings =
            std::mem::take(&mut *self.timings.lock().unwrap_or_else(PoisonError::into_inner));
        timings.mean_ns().map(|ns| since.with_steal_time(ns))
    }
}

impl Timings {
    fn mean_ns(&self) -> Option<u64> {
        let mean = self.took.checked_div(self.runs)?;
        u64::try_from(mean.as_nanos()).ok().filter(|mean| *mean > 0)
    }
}

impl Drop for SpeedProbe {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run_probe(timings: &Mutex<Timings>, stopped: &Receiver<()>) {
    let numbers = random_numbers();
    let mut scratch = numbers.clone();
    let memory = pointer_chain(SPEED_PROBE_MEMORY);
    let mut index = 0;
    while stopped.recv_timeout(SPEED_PAUSE) == Err(RecvTimeoutError::Timeout) {
        scratch.copy_from_slice(&numbers);
        let before = processor_time();
        scratch.sort_unstable();
        index = (0..SPEED_PROBE_READS).fold(index, |index, _| memory[index]);
        let took = processor_time().saturating_sub(before);
        std::hint::black_box((&scratch, index));
        let mut timings = timings.lock().unwrap_or_else(PoisonError::into_inner);
        timings.took += took;
        timings.runs += 1;
    }
}

/// Returns pseudo-random numbers, whose order defeats the branch predictor.
fn random_numbers() -> Vec<u64> {
    let mut last = 1u64;
    let next = |_| {
        last = last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        last
    };
    (0..SPEED_PROBE_NUMBERS).map(next).collect()
}

/// Returns a single cycle of indexes that is too large for the CPU cache. Each read depends on the
/// previous one, so following the chain measures memory latency.
fn pointer_chain(slots: usize) -> Vec<usize> {
    // With this multiplier, an odd increment and a power-of-two modulus, the linear congruential
    // sequence has full period.
    let next = |index: usize| (index.wrapping_mul(1_664_525).wrapping_add(1)) % slots;
    assert!(slots.is_power_of_two());
    (0..slots).map(next).collect()
}

/// Returns this thread's CPU time, which excludes waiting for a core.
fn processor_time() -> Duration {
    let Timespec { tv_sec, tv_nsec } = clock_gettime(ClockId::ThreadCPUTime);
    let seconds = Duration::from_secs(u64::try_from(tv_sec).unwrap_or(0));
    seconds + Duration::from_nanos(u64::try_from(tv_nsec).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Timings, pointer_chain};

    #[test]
    fn a_probe_that_did_not_run_reports_no_speed() {
        assert_eq!(Timings::default().mean_ns(), None);
        let timings = Timings { took: Duration::from_micros(900), runs: 3 };
        assert_eq!(timings.mean_ns(), Some(300_000));
    }

    /// A shorter cycle could fit into the CPU cache.
    #[test]
    fn the_pointer_chain_visits_every_slot() {
        let memory = pointer_chain(1 << 16);
        let mut index = memory[0];
        let mut steps = 1;
        while index != 0 {
            index = memory[index];
            steps += 1;
        }
        assert_eq!(steps, memory.len());
    }
}
