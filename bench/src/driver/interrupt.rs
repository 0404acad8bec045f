//! Ctrl-C and SIGTERM. The first ends the run, which then cleans up and reports. The second exits.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use procfs::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::limits::{INTERRUPT_POLL_INTERVAL, POLL_TIME_MAX};

/// The exit code after an interrupt, as a shell reports it.
pub const INTERRUPTED: u8 = 130;

static FLAG: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Installs the handlers. Call it once.
pub fn catch_interrupts() -> io::Result<()> {
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, INTERRUPTED.into(), FLAG.clone())?;
        signal_hook::flag::register(signal, FLAG.clone())?;
    }
    Ok(())
}

/// Returns true once a signal has arrived.
pub fn interrupted() -> bool {
    FLAG.load(Ordering::Relaxed)
}

/// Like [`interrupted`], as an error. Also fails once the guard has stopped the run.
pub fn check_interrupt() -> io::Result<()> {
    if interrupted() { Err(io::Error::other("interrupted")) } else { super::guard::check() }
}

/// Sleeps, and fails after an interrupt.
pub fn pause(time: Duration) -> io::Result<()> {
    let begin = Instant::now();
    while let Some(left) = time.checked_sub(begin.elapsed()) {
        check_interrupt()?;
        std::thread::sleep(left.min(POLL_TIME_MAX));
    }
    Ok(())
}

/// Runs `measure`, and kills its servers on Ctrl-C. The measures do not check for an interrupt
/// themselves, but without their servers they fail, and clean up.
pub fn killing_servers_on_interrupt<T>(measure: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let (done, is_done) = mpsc::channel::<()>();
    let outcome = std::thread::scope(|scope| {
        scope.spawn(move || {
            while is_done.recv_timeout(INTERRUPT_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if interrupted() {
                    kill_children();
                }
            }
        });
        let _ends_the_thread = done;
        measure()
    });
    if interrupted() { Err(io::Error::other("interrupted")) } else { outcome }
}

/// Kills the children of the main thread, which starts all servers.
fn kill_children() {
    let children = Process::myself().and_then(|it| it.task_main_thread()?.children());
    for child in children.into_iter().flatten().filter_map(|id| Pid::from_raw(id.cast_signed())) {
        let _has_ended = kill_process(child, Signal::KILL);
    }
}
