//! Tells a SIGHUP that means "the terminal has closed" from one that means "reload".
//!
//! The signal itself does not say: a shell forwards it to its jobs with `kill`, just as an operator
//! would. So a SIGHUP counts as a hang-up if the process has just lost its controlling terminal. A
//! server that has long outlived its terminal reloads like one that never had a terminal.
//!
//! The signal may also come first, because a shell signals its jobs before it exits. That order
//! counts only for a job in the foreground. For a job in the background, it looks the same as an
//! operator who reloads the server and logs out.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use procfs::FromRead;
use procfs::process::{Stat, Status};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use signal_hook::consts::SIGHUP;

use crate::limits::{HANG_UP_WINDOW, TERMINAL_POLL_INTERVAL};

/// The controlling terminal that the process had at its start.
#[derive(Clone, Default)]
pub struct Terminal(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Whether the process was in the terminal's foreground at the last poll.
    is_in_foreground: bool,
    /// The last SIGHUP, if it came while the process was in the foreground.
    signalled: Option<Instant>,
    /// When the loss of the terminal was first seen.
    lost: Option<Instant>,
}

impl Terminal {
    /// Starts to watch the terminal. Returns `None` if there is none, or if SIGHUP is ignored, as
    /// under `nohup`. Call this before installing a handler for SIGHUP.
    #[must_use]
    pub fn watch() -> Option<Terminal> {
        if open_terminal().is_err() || is_ignored(SIGHUP).unwrap_or(true) {
            return None;
        }
        let terminal = Terminal::default();
        let watched = terminal.clone();
        let thread = std::thread::Builder::new().name("terminal".to_owned());
        thread.spawn(move || watched.await_loss()).ok().map(|_| terminal)
    }

    /// Whether the SIGHUP that has just arrived is a hang-up. If a process in the foreground still
    /// has its terminal and loses it soon after, the signal is raised again.
    #[must_use]
    pub fn has_hung_up(&self) -> bool {
        let mut state = self.state();
        state.signalled = state.is_in_foreground.then(Instant::now);
        is_lost() && state.lost.get_or_insert_with(Instant::now).elapsed() < HANG_UP_WINDOW
    }

    fn await_loss(&self) {
        // This polls, because the exit of a session's leader takes the terminal away without any
        // event to wait for.
        while !is_lost() {
            if let Some(is_in_foreground) = is_in_foreground() {
                self.state().is_in_foreground = is_in_foreground;
            }
            std::thread::sleep(TERMINAL_POLL_INTERVAL);
        }
        let mut state = self.state();
        state.lost.get_or_insert_with(Instant::now);
        if state.signalled.is_some_and(|signalled| signalled.elapsed() < HANG_UP_WINDOW) {
            let _keeps_running_on_error = signal_hook::low_level::raise(SIGHUP);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless, because every change is a single assignment.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether this process ignores `signal`, or `None` without `/proc`. Source: `proc_pid_status(5)`.
#[must_use]
pub fn is_ignored(signal: i32) -> Option<bool> {
    Some(Status::from_file("/proc/self/status").ok()?.sigign >> (signal - 1) & 1 == 1)
}

/// Whether this process's group has the terminal, or `None` if there is no terminal to ask about.
fn is_in_foreground() -> Option<bool> {
    let stat = Stat::from_file("/proc/self/stat").ok()?;
    (stat.tpgid != -1).then_some(stat.pgrp == stat.tpgid)
}

/// Other errors, such as a lack of file descriptors, say nothing about the terminal.
fn is_lost() -> bool {
    matches!(open_terminal(), Err(Errno::NXIO | Errno::IO))
}

/// `/dev/tty` is the controlling terminal, wherever the standard streams are redirected.
fn open_terminal() -> Result<(), Errno> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    rustix::fs::open("/dev/tty", flags, Mode::empty()).map(drop)
}
