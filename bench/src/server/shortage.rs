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
/// A server lacks CPU if on average this many of its threads wait for a core,
const WAITING_CORES_MIN: f64 = 0.1;
/// and if that adds this share to their CPU time. Each wake-up is a short wait too.
const WAITING_SHARE_MIN: f64 = 0.5;
/// A machine with fewer idle cores than this is full.
const IDLE_CORES_MIN: f64 = 0.1;
/// From this many stolen cores on, the host of a virtual machine distorts the results.
const STOLEN_CORES_MIN: f64 = 0.1;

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
    let threads = used.map(|used| (used.all, used.waited));
    let machine = machine.map(|ticks| (ticks.idle(), ticks.stolen()));
    if let Some(cause) = cause(threads, machine, run.seconds) {
        run.lacked_cpu = true;
        run.warnings.push(format!("the server lacked CPU: {cause}"));
    }
}

/// The text has no numbers, so that the rounds of a comparison share one warning.
fn cause(
    threads: Option<(Duration, Duration)>,
    machine: Option<(Duration, Duration)>,
    seconds: f64,
) -> Option<&'static str> {
    let cores = |time: Duration| time.as_secs_f64() / seconds;
    match (threads, machine) {
        _ if seconds < SECONDS_MIN => None,
        (_, Some((_, stolen))) if cores(stolen) >= STOLEN_CORES_MIN => {
            Some("the host of this virtual machine gave its cores to other guests")
        }
        (Some((ran, waited)), _) => (cores(waited)
            >= WAITING_CORES_MIN.max(WAITING_SHARE_MIN * cores(ran)))
        .then_some("its threads often waited for a core; stop other work, or use more cores"),
        (None, Some((idle, _))) if cores(idle) < IDLE_CORES_MIN => {
            Some("this machine had no idle core; stop other work, or run the client elsewhere")
        }
        (None, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_threads_count_for_a_started_server_and_a_full_machine_for_a_running_one() {
        let times = |(one, other)| (Duration::from_millis(one), Duration::from_millis(other));
        let of = |threads: Option<(u64, u64)>, machine| {
            cause(threads.map(times), Some(times(machine)), 1.0).unwrap_or_default()
        };
        assert!(of(Some((400, 300)), (900, 0)).contains("waited for a core"));
        assert_eq!(of(Some((1500, 300)), (0, 0)), "");
        assert_eq!(of(Some((20, 30)), (900, 0)), "");
        assert!(of(Some((20, 0)), (900, 200)).contains("other guests"));
        assert!(of(None, (50, 0)).contains("no idle core"));
        assert_eq!(of(None, (500, 0)), "");
        assert_eq!(cause(None, Some(times((0, 0))), 0.1), None);
    }
}
