//! Signal handling and systemd notifications.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use ringbolt_io::{error_text, process, profile};
use signal_hook::consts::{
    SIGALRM, SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ,
};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::Report;
use crate::config::env::NOTIFY_WITHOUT_QUORUM;
use crate::log;
use crate::process::reload::Reloader;
use crate::process::terminal::Terminal;

/// Logs that `signal` stops the server. etcd's formats have Go's name for the signal.
pub fn log_stop(signal: i32) {
    let (name, cause) = match signal {
        SIGINT => ("interrupt", "on an interrupt"),
        SIGHUP => ("hangup", "because the terminal has closed"),
        _ => ("terminated", "on SIGTERM"),
    };
    log::info("received signal; shutting down", vec![("signal", name.into())]);
    if signal == SIGINT {
        log::overwrite_echo();
    }
    log::tell(&format!("stopping {cause}"));
}

/// Ignores the signals that are fatal by default but that Go's runtime ignores. For example, a
/// write beyond the file size limit must return an error instead of killing the process.
pub fn ignore_like_go() {
    for signal in [SIGXFSZ, SIGXCPU, SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM] {
        let _keeps_default_on_error = signal_hook::flag::register(signal, Arc::default());
    }
}

/// No keyspace is open yet, so a signal ends the process at once.
const STARTING: u8 = 0;
/// The coordinator receives signals and shuts down cleanly.
const COORDINATED: u8 = 1;
/// A signal arrived during `STARTING`, and the signal thread is ending the process.
const DYING: u8 = 2;
static STAGE: AtomicU8 = AtomicU8::new(STARTING);

fn enter(stage: u8) -> bool {
    STAGE.compare_exchange(STARTING, stage, Ordering::SeqCst, Ordering::SeqCst).is_ok()
}

/// Routes signals to the coordinator from now on. Never returns if a signal has already arrived.
pub fn hand_over_to_coordinator() {
    while !enter(COORDINATED) {
        std::thread::park();
    }
}

/// Spawns the thread that reports the first SIGTERM or SIGINT, or ends the process if nothing is
/// open yet. As in etcd, later signals are ignored: signaling a process group may deliver two.
/// SIGHUP goes to `reloader`, unless it means that the terminal has closed.
///
/// # Errors
/// The handlers could not be installed or the thread could not be spawned.
pub fn spawn_listener(reports: Sender<Report>, reloader: Reloader) -> std::io::Result<()> {
    let terminal = Terminal::watch();
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP])?;
    let wait = move || {
        let mut arrived = signals.forever();
        for signal in arrived.by_ref() {
            if signal == SIGHUP && !terminal.as_ref().is_some_and(Terminal::has_hung_up) {
                log::info("received signal; reloading files", vec![("signal", "hangup".into())]);
                log::tell("received SIGHUP; reloading certificates, keys and limits");
                reloader.request();
                continue;
            }
            if enter(DYING) {
                log_stop(signal);
                log::flush();
                reraise(signal);
                std::process::exit(0);
            }
            let _coordinator_may_be_gone = reports.send(Report::Signal(signal));
            break;
        }
        arrived.for_each(drop);
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(wait).map(|_| ())
}

/// Ends the process by `signal`, so that the parent sees it in the exit status. PID 1 cannot be
/// killed by an unhandled signal, so this returns there and the caller must exit.
pub fn reraise(signal: i32) {
    profile::write_counters();
    if !process::is_pid_1() {
        let _caller_exits_on_error = emulate_default_handler(signal);
    }
}

/// Whether systemd shows a status of `notify_waiting`.
static HAS_STATUS: AtomicBool = AtomicBool::new(false);

/// Tells systemd `READY=1` with `status` before clients are served, which ends its start job, if
/// the unit has opted in. A unit that was written for etcd has not: a rolling restart may rely on
/// that job to stop at a broken member.
pub fn notify_waiting(status: &str) {
    if std::env::var(NOTIFY_WITHOUT_QUORUM).is_ok_and(|value| value == "true") {
        HAS_STATUS.store(true, Ordering::Relaxed);
        let _best_effort = notify(format!("READY=1\nSTATUS={status}\n").as_bytes());
    }
}

/// Tells systemd that the server is ready for clients.
pub fn notify_ready() {
    log::info("notifying init daemon", vec![]);
    let has_status = HAS_STATUS.load(Ordering::Relaxed);
    match notify(if has_status { b"READY=1\nSTATUS=serving\n" } else { b"READY=1\n" }) {
        Ok(()) => log::info("successfully notified init daemon", vec![]),
        Err(error) => {
            let fields = vec![("error", error_text(&error).into())];
            log::error("failed to notify systemd for readiness", fields);
        }
    }
}

/// Asks systemd not to time the start out within the next `time`.
pub fn extend_start(time: Duration) {
    let _best_effort = notify(format!("EXTEND_TIMEOUT_USEC={}\n", time.as_micros()).as_bytes());
}

/// Tells systemd that shutdown has begun.
pub fn notify_stopping() {
    let _best_effort = notify(b"STOPPING=1\n");
}

/// Sends to `NOTIFY_SOCKET` if it is set: a path, or an abstract socket name after `@`.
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
