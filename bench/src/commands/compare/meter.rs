//! Measures what the members of a cluster consume during the measured window of a run.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::cycles::{self, Cycles};
use crate::client::Observer;
use crate::limits::{DISK_SAMPLE_INTERVAL, MEMORY_SAMPLE_INTERVAL};
use crate::report::model::{BUSIEST, Better, Figure, IDLE_CPU, PEAK_RSS, Run, SERVER_CPU};
use crate::server::cluster::Cluster;
use crate::server::cpu::{self, Stopwatch};
use crate::server::shortage;
use crate::stalls::{self, Stalls};

const DIRECTORY: &str = "peak data directory of a member";
const WRITTEN: &str = "written to disk";

/// Owns a cluster, and adds its CPU, memory and disk figures to each measured window.
pub struct Meter {
    cluster: Arc<Mutex<Cluster>>,
    stalls: Stalls,
    window: Mutex<Option<Window>>,
}

/// A window that has begun.
struct Window {
    begin: Instant,
    counters: Counters,
    /// Dropping it ends the sampler.
    stop: Sender<()>,
    sampler: JoinHandle<Peaks>,
    watched: stalls::Window,
}

/// The members' counters at its start. A value is absent if `/proc` does not have it.
struct Counters {
    cpu: Option<Stopwatch>,
    /// The CPU time of the whole machine, which shows whether a server lacked cores.
    ticks: Option<cpu::CpuTicks>,
    stored_bytes: Vec<Option<u64>>,
}

/// The highest values of any member, and the checkpoints of each.
#[derive(Default)]
struct Peaks {
    resident_bytes: Option<u64>,
    disk_bytes: Option<u64>,
    cycles: Vec<Cycles>,
}

impl Meter {
    /// Takes a cluster that is ready.
    pub fn new(cluster: Cluster, stalls: Stalls) -> Meter {
        Meter { cluster: Arc::new(Mutex::new(cluster)), stalls, window: Mutex::new(None) }
    }

    /// Returns the cluster. Sampling pauses while it is held.
    pub fn cluster(&self) -> MutexGuard<'_, Cluster> {
        lock(&self.cluster)
    }

    fn stored_bytes(&self) -> Vec<Option<u64>> {
        self.cluster().members.iter().map(|member| member.stored_bytes().ok()).collect()
    }

    /// Ends the sampler of the open window, and returns that window's start and peaks.
    fn close(&self) -> Option<(Instant, Counters, Peaks)> {
        let Window { begin, counters, stop, sampler, watched } = lock(&self.window).take()?;
        drop((stop, watched));
        Some((begin, counters, sampler.join().unwrap_or_default()))
    }
}

impl Observer for Meter {
    fn begin(&self) {
        self.close();
        let (begin, stored_bytes) = (Instant::now(), self.stored_bytes());
        let cpu = self.cluster().stopwatch().ok();
        let counters = Counters { cpu, ticks: cpu::CpuTicks::now(), stored_bytes };
        let (cluster, (stop, stopped)) = (self.cluster.clone(), mpsc::channel());
        let sampler = std::thread::spawn(move || {
            let (mut peaks, mut disk_due, mut is_last) = (Peaks::default(), begin, false);
            while !is_last {
                let waited = stopped.recv_timeout(MEMORY_SAMPLE_INTERVAL);
                is_last = waited != Err(RecvTimeoutError::Timeout);
                let members = &lock(&cluster).members;
                let resident = members.iter().map(|member| member.resident_bytes().ok());
                peaks.resident_bytes = resident.fold(peaks.resident_bytes, Ord::max);
                peaks.cycles.resize_with(members.len(), Cycles::default);
                peaks.cycles.iter_mut().zip(members).for_each(|(it, member)| it.sample(member));
                if is_last || Instant::now() >= disk_due {
                    let disk = members.iter().map(|member| member.disk_bytes().ok());
                    peaks.disk_bytes = disk.fold(peaks.disk_bytes, Ord::max);
                    disk_due = Instant::now() + DISK_SAMPLE_INTERVAL;
                }
            }
            peaks
        });
        let watched = self.stalls.window();
        *lock(&self.window) = Some(Window { begin, counters, stop, sampler, watched });
    }

    fn end(&self, run: &mut Run) {
        let used = lock(&self.window).as_ref().and_then(|it| it.counters.cpu.as_ref()?.read().ok());
        let (end, ticks, after) = (Instant::now(), cpu::CpuTicks::now(), self.stored_bytes());
        let Some((begin, before, peaks)) = self.close() else { return };
        let machine = ticks.zip(before.ticks).map(|(now, before)| now.since(before));
        shortage::judge(used.as_ref(), machine, run);
        let (cpu, busiest) = used.map(|used| (used.all, used.busiest())).unzip();
        let pairs = before.stored_bytes.into_iter().zip(after);
        let stored: Option<u64> =
            pairs.map(|(before, after)| Some(after?.saturating_sub(before?))).sum();
        let headline = run.operations.first();
        let name = headline.map_or("operation", |operation| &operation.name);
        let count = headline.map(|operation| operation.latency_us.len()).filter(|count| *count > 0);
        let each = |total: Option<f64>| Some(total? / count? as f64);
        let megabytes = |bytes: Option<u64>| Some(bytes? as f64 / 1e6);
        let us = |time: Duration| time.as_secs_f64() * 1e6;
        let figures = [
            (SERVER_CPU, "cores", cpu.map(|cpu| cpu.div_duration_f64(end - begin))),
            (&format!("{SERVER_CPU} per {name}"), "µs", each(cpu.map(us))),
            (&format!("{BUSIEST} per {name}"), "µs", each(busiest.map(us))),
            (PEAK_RSS, "MB", megabytes(peaks.resident_bytes)),
            (DIRECTORY, "MB", megabytes(peaks.disk_bytes)),
            (WRITTEN, "MB", megabytes(stored)),
            (&format!("{WRITTEN} per {name}"), "B", each(stored.map(|bytes| bytes as f64))),
        ];
        for (name, unit, value) in figures {
            run.figures.extend(value.map(|value| Figure::new(name, unit, value, Better::Lower)));
        }
        if let Some(count) = count {
            let per_second = count as f64 / (end - begin).as_secs_f64();
            let name = format!("{WRITTEN} per {name}");
            run.figures.extend(cycles::figures(&peaks.cycles, &name, per_second));
        }
        let cores = machine.map(|ticks| ticks.idle().div_duration_f64(end - begin));
        run.figures
            .extend(cores.map(|cores| Figure::new(IDLE_CPU, "cores", cores, Better::Neither)));
    }
}

impl Drop for Meter {
    /// Stops the sampler thread. It holds a reference to the cluster, whose members must be gone
    /// before the next ones start.
    fn drop(&mut self) {
        self.close();
    }
}

/// Marks a run's CPU, memory and disk totals as neither better nor worse. In a search or a closed
/// loop a faster server does more work, so a higher total is not worse.
pub fn mark_totals_neutral(run: &mut Run) {
    for figure in &mut run.figures {
        if [SERVER_CPU, PEAK_RSS, DIRECTORY, WRITTEN].contains(&figure.name.as_str()) {
            figure.better = Better::Neither;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
