//! Reads a member's metrics, and waits for its background work to end.

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use ringbolt_bench::{Metrics, RESPONSE_S_MAX, Server, http_get};

use crate::limits::{CHECKPOINT_POLL_INTERVAL, SETTLE_S};

/// Returns a value from `/metrics`.
pub fn metric(server: &Server, name: &str) -> io::Result<f64> {
    let text = http_get(&server.http(), "/metrics", Duration::from_secs(RESPONSE_S_MAX))?;
    let missing = || io::Error::other(format!("/metrics has no {name}"));
    Metrics::parse(&text).number(name).ok_or_else(missing)
}

/// Waits until the server's disk usage stops shrinking.
pub fn wait_until_deletes_stop(server: &Server) -> io::Result<()> {
    loop {
        let before = server.disk_bytes()?;
        std::thread::sleep(Duration::from_secs(1));
        if server.disk_bytes()? >= before {
            return Ok(());
        }
    }
}

/// Waits until the server has written nothing for a second, but at most `SETTLE_S`.
pub fn wait_until_writes_stop(server: &Server) -> io::Result<()> {
    for _ in 0..SETTLE_S {
        let before = server.written_bytes()?;
        std::thread::sleep(Duration::from_secs(1));
        if server.written_bytes()? == before {
            break;
        }
    }
    Ok(())
}

/// Waits until no checkpoint is being written, and returns the file name of the newest.
pub fn wait_for_checkpoint(server: &Server) -> io::Result<Option<OsString>> {
    loop {
        if let (newest, false) = server.checkpoints()? {
            return Ok(newest);
        }
        // The file of a server that has died would stay unfinished for ever.
        if server.resident_bytes()? == 0 {
            return Err(io::Error::other("a member has exited"));
        }
        std::thread::sleep(CHECKPOINT_POLL_INTERVAL);
    }
}
