//! The scheduling policy of a thread whose own delays must not count as another's.

use std::process::Command;

/// Sets the calling thread's policy, if it may: `--fifo` needs root. Whatever its niceness, a
/// running thread may finish its time slice of milliseconds before an ordinary one gets its core.
pub fn set_scheduling(policy: &str, priority: &str) {
    // sched_setscheduler(2) would take unsafe code.
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    let arguments = ["--reset-on-fork", policy, "--pid", priority, &thread];
    drop(Command::new("chrt").args(arguments).output());
}
