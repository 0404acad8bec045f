//! Waits for a data directory that another process has locked.
//!
//! A rolling update may start the new container while the old one still uses the volume. etcd then
//! binds its ports and waits for the lock, and so does this. A process whose ports are taken too is
//! a duplicate, and must end. Otherwise it would take over when the first one is stopped on
//! purpose.

use std::sync::Arc;
use std::time::Instant;

use super::bind::Binder;
use super::held_ports;
use super::limits::{LOCK_LOG_INTERVAL, LOCK_POLL_INTERVAL};
use crate::config::Config;
use crate::disk::data_dir::limits::LOCK_TIME_MAX;
use crate::disk::data_dir::lock::Occupied;
use crate::log;
use crate::net::handshake::Handshakes;
use crate::process::fatal::{Kind, Refusal};

/// Returns when no other process holds the lock of the data directory. A signal ends the wait.
///
/// # Errors
/// The directory stays in use, and this process cannot bind its ports.
pub fn wait(config: &Config, binder: &Binder, handshakes: &Arc<Handshakes>) -> Result<(), Refusal> {
    let Some(occupied) = Occupied::find(&config.data_dir) else { return Ok(()) };
    // Wait without binding at first, because the previous process may still be exiting and hold the
    // same ports. With `--socket-reuse-port`, never bind: that would prove nothing, and would take
    // connections from that process.
    let (started, mut reminder) = (Instant::now(), Reminder::new(config));
    while started.elapsed() < LOCK_TIME_MAX || config.sockets.reuse_port {
        if occupied.is_free() {
            return Ok(());
        }
        std::thread::sleep(LOCK_POLL_INTERVAL);
        reminder.log_if_due();
    }
    let refusal = Kind::DataDirectory.failed(occupied.refusal.clone());
    let waited = held_ports::during(config, binder, handshakes, |io| async move {
        while !occupied.is_free() {
            io.sleep(LOCK_POLL_INTERVAL).await;
            reminder.log_if_due();
        }
    });
    waited.map_err(|_ports_are_taken| refusal)
}

/// Repeats in the log why the server has not started.
struct Reminder {
    data_dir: String,
    logged: Instant,
}

impl Reminder {
    fn new(config: &Config) -> Reminder {
        Reminder { data_dir: config.data_dir.display().to_string(), logged: Instant::now() }
    }

    fn log_if_due(&mut self) {
        if self.logged.elapsed() >= LOCK_LOG_INTERVAL {
            self.logged = Instant::now();
            let next = "stop the other process, and this one takes over; or stop this one";
            let fields =
                vec![("data-dir", self.data_dir.as_str().into()), ("next-step", next.into())];
            log::warn("still waiting for the data directory", fields);
        }
    }
}
