//! Ends a measurement on Ctrl-C.

use std::sync::mpsc::{self, RecvTimeoutError};

use procfs::process::Process;
use ringbolt_bench::interrupted;
use rustix::process::{Pid, Signal, kill_process};

use crate::limits::INTERRUPT_POLL_INTERVAL;

/// Runs `measure`, and kills its servers on Ctrl-C. The measures do not check for an interrupt
/// themselves, but without their servers they fail, and clean up.
pub fn killing_servers_on_interrupt<T>(measure: impl FnOnce() -> T) -> T {
    let (done, is_done) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while is_done.recv_timeout(INTERRUPT_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if interrupted() {
                    kill_children();
                }
            }
        });
        let _ends_the_thread = done;
        measure()
    })
}

/// Kills the children of the main thread, which starts all servers.
fn kill_children() {
    let children = Process::myself().and_then(|it| it.task_main_thread()?.children());
    for child in children.into_iter().flatten().filter_map(|id| Pid::from_raw(id.cast_signed())) {
        let _has_ended = kill_process(child, Signal::KILL);
    }
}
