//! Decides whether a server lacked CPU during a measured window.
//!
//! For a server that `compare` has started, the kernel tells how long its threads waited for a
//! core, which also covers a CPU set or a container's limit. Of a running server on this machine,
//! only the load of the whole machine is known.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::cpu::{CpuTicks, Used};
use crate::client::{Observer, Target};
use crate::report::model::Run;

/// The kernel's counters are too coarse for a shorter window.
const SECONDS_MIN: f64 = 0.5;
/// A delay or an idle time of less than this many cores is negligible.
const FEW_CORES: f64 = 0.1;
/// Threads lack CPU only if waiting for a core adds this share to their CPU time.
const WAITING_SHARE_MIN: f64 = 0.5;
/// While at least this many cores are idle, threads count as short of CPU only if their waiting for
/// a core also adds up to this many cores, as in a server that is confined to some cores. The
/// reason is that every wake-up of a thread is a short wait for a core too.
const SPARE_CORES: f64 = 0.5;
/// The host of a virtual machine distorts the results if it adds this share to the CPU time.
const STOLEN_SHARE_MIN: f64 = 0.1;

/// Times during a window, each as an average number of cores.
#[derive(Clone, Copy)]
struct Cores {
    /// The CPU time.
    ran: f64,
    /// The time in which work waited for the scheduler, or for the host of a virtual machine.
    delayed: f64,
}

/// Watches the machine on which both the client and a running server are.
#[derive(Default)]
struct SharedMachine(Mutex<Option<CpuTicks>>);

impl Observer for SharedMachine {
    fn begin(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = CpuTicks::now();
    }

    fn end(&self, run: &mut Run) {
        let before = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        judge(None, CpuTicks::now().zip(before).map(|(now, before)| now.since(before)), run);
    }
}

/// Judges each measured window of a running server, if that server is on this machine.
pub fn watch_if_local(target: &mut Target) {
    if target.is_local() {
        target.observer = Some(Arc::new(SharedMachine::default()));
    }
}

/// Marks `run` and adds a warning if its server lacked CPU. `used` is what the server's threads
/// used during the run, and `machine` what all cores did.
pub fn judge(used: Option<&Used>, machine: Option<CpuTicks>, run: &mut Run) {
    let Some(machine) = machine.filter(|_| run.seconds >= SECONDS_MIN) else { return };
    let cores = |time: Duration| time.as_secs_f64() / run.seconds;
    let server = used.map(|used| Cores { ran: cores(used.all), delayed: cores(used.waited) });
    let all = Cores { ran: cores(machine.ran()), delayed: cores(machine.stolen()) };
    if let Some(cause) = cause(server, all, cores(machine.idle())) {
        run.lacked_cpu = true;
        run.warnings.push(format!("the server lacked CPU: {cause}"));
    }
}

/// The text has no numbers, so that the rounds of a comparison share one warning.
fn cause(server: Option<Cores>, machine: Cores, idle_cores: f64) -> Option<&'static str> {
    if machine.is_delayed(FEW_CORES, STOLEN_SHARE_MIN) {
        return Some("the host of this virtual machine gave its cores to other guests");
    }
    let Some(server) = server else {
        let text = "this machine had no idle core; stop other work, or run the client elsewhere";
        return (idle_cores < FEW_CORES).then_some(text);
    };
    let cores_min = if idle_cores < SPARE_CORES { FEW_CORES } else { SPARE_CORES };
    let text = "its threads often waited for a core; stop other work, or use more cores";
    server.is_delayed(cores_min, WAITING_SHARE_MIN).then_some(text)
}

impl Cores {
    fn is_delayed(self, cores_min: f64, share_min: f64) -> bool {
        self.delayed >= cores_min.max(share_min * self.ran)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_threads_count_for_a_started_server_and_a_full_machine_for_a_running_one() {
        let cores = |(ran, delayed)| Cores { ran, delayed };
        let of = |server: Option<(f64, f64)>, machine, idle| {
            cause(server.map(cores), cores(machine), idle).unwrap_or_default()
        };
        assert!(of(Some((0.4, 0.3)), (2.0, 0.0), 0.0).contains("waited for a core"));
        assert_eq!(of(Some((0.4, 0.3)), (0.5, 0.0), 1.5), "", "only wake-ups");
        assert!(of(Some((1.0, 0.9)), (1.0, 0.0), 7.0).contains("waited"), "confined to one core");
        assert_eq!(of(Some((1.5, 0.3)), (2.0, 0.0), 0.0), "");
        assert!(of(Some((0.2, 0.0)), (1.0, 0.2), 0.8).contains("other guests"));
        assert_eq!(of(None, (30.0, 0.2), 2.0), "");
        assert!(of(None, (2.0, 0.0), 0.05).contains("no idle core"));
    }
}
