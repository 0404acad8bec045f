//! Ctrl-C and SIGTERM. The first ends the run, which then cleans up and reports. The second exits.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};

use crate::limits::POLL_TIME_MAX;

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
