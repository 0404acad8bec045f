//! SIGTERM and SIGINT, systemd, and death by a signal.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::Sender;

use ringbolt_io::{error_text, process, profile};
use signal_hook::consts::{
    SIGALRM, SIGINT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ,
};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::Report;
use crate::log;

/// Go's word for a signal.
#[must_use]
pub fn name(signal: i32) -> &'static str {
    if signal == SIGINT { "interrupt" } else { "terminated" }
}

/// Signals that end a process unless it says otherwise, and that Go's runtime ignores: a file that
/// reaches its size limit is an error of its write, not the end of the member.
pub fn ignore_like_go() {
    for signal in [SIGXFSZ, SIGXCPU, SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM] {
        let _keeps_default_on_error = signal_hook::flag::register(signal, Arc::default());
    }
}

/// A start goes on, and nothing is open: a signal ends the process at once.
const STARTING: u8 = 0;
/// Somebody listens to reports.
const COORDINATED: u8 = 1;
/// A signal has come before that.
const DYING: u8 = 2;
static STAGE: AtomicU8 = AtomicU8::new(STARTING);

fn enter(stage: u8) -> bool {
    STAGE.compare_exchange(STARTING, stage, Ordering::SeqCst, Ordering::SeqCst).is_ok()
}

/// From now on the reports are heard. Does not return once a signal has come.
pub fn hand_over_to_coordinator() {
    while !enter(COORDINATED) {
        std::thread::park();
    }
}

/// Reports the first signal, or ends the process while nothing is open yet. Later ones change
/// nothing, as with etcd: whoever signals a group of processes may reach this one twice.
///
/// # Errors
/// The system's.
pub fn spawn_listener(reports: Sender<Report>) -> std::io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    let wait = move || {
        let mut arrived = signals.forever();
        if let Some(signal) = arrived.next() {
            if enter(DYING) {
                log::info("received signal; shutting down", vec![("signal", name(signal).into())]);
                log::flush();
                reraise(signal);
                std::process::exit(0);
            }
            let _coordinator_may_be_gone = reports.send(Report::Signal(signal));
        }
        arrived.for_each(drop);
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(wait).map(|_| ())
}

/// Ends the process as the signal would have, so that a parent sees it. Process 1 cannot die of a
/// signal it does not handle: it exits, which is why this may return.
pub fn reraise(signal: i32) {
    profile::write_counters();
    if !process::is_pid_1() {
        let _caller_exits_on_error = emulate_default_handler(signal);
    }
}

/// Tells the init daemon that clients can come.
pub fn notify_ready() {
    log::info("notifying init daemon", vec![]);
    match notify(b"READY=1\n") {
        Ok(()) => log::info("successfully notified init daemon", vec![]),
        Err(error) => {
            let fields = vec![("error", error_text(&error).into())];
            log::error("failed to notify systemd for readiness", fields);
        }
    }
}

/// Tells the init daemon that the end has begun.
pub fn notify_stopping() {
    let _best_effort = notify(b"STOPPING=1\n");
}

/// Sends to the socket that `NOTIFY_SOCKET` names, if any: a path, or behind `@` an abstract name.
fn notify(state: &[u8]) -> std::io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
        return Ok(());
    };
    UnixDatagram::unbound()?.send_to_addr(state, &address(&name)?).map(|_| ())
}

fn address(name: &OsStr) -> std::io::Result<SocketAddr> {
    match name.as_bytes().strip_prefix(b"@") {
        Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name),
        None => SocketAddr::from_pathname(name),
    }
}
