//! The bytes that a fresh store writes to its disk for the first puts of one client.
//!
//! Both counts run from the server's start until it has stopped writing after the last put, so
//! nothing is hidden by being written early or late.
//!
//! - The process's count has its direct writes, and a cached page each time that it becomes dirty.
//!   It lacks the file system's journal.
//! - The device's count is read after `syncfs`. It has the journal, but also other programs.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringbolt_bench::{Figure, KEYS, Load, Request, Shape, VALUE_BYTES, float, sync_file_system};
use rustix::fs::{major, minor};

use super::{FAILED, Subject, mebibytes};
use crate::member::wait_until_writes_stop;
use crate::targets::{Quantity, cost, plain};

/// The bytes per put in the process's count.
pub const BY_PROCESS: Quantity = cost("per put, by the process", "");
pub const ON_DEVICE: Quantity = cost("per put, on the whole device", "");
pub const DIRECTORY: Quantity = cost("directory", "MiB");

/// Measures one put to each of 10 000 keys.
pub fn measure(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let server = subject.server();
    let at_start = server.stored_bytes()?;
    let shape = Shape { connections: 1, streams: 1, value_bytes: VALUE_BYTES };
    let mut load = Load { calls_max: KEYS, ..Load::new(Request::Put, shape) };
    let outcome = load.run(&server.tcp(), |_| true)?;
    outcome.failure().inspect(|reason| eprintln!("warning: {reason}"));
    wait_until_writes_stop(server)?;
    let process = server.stored_bytes()?;
    sync_file_system(subject.directory)?;
    let device = Counters::since(subject.device_at_start, subject.directory);
    let per_put = |bytes: u64| float(bytes) / float(outcome.latency_us.len());
    Ok(vec![
        BY_PROCESS.of(per_put(process)),
        ON_DEVICE.of(device.map_or(f64::NAN, |device| per_put(device.written_bytes))),
        plain("MiB of that before the first put").of(mebibytes(at_start)),
        DIRECTORY.of(mebibytes(server.disk_bytes()?)),
        FAILED.of(float(outcome.failed)),
    ])
}

/// The work of a block device. Source: the kernel's Documentation/block/stat.rst.
#[derive(Clone, Copy)]
pub struct Counters {
    /// Bytes read.
    pub read_bytes: u64,
    /// Write requests.
    pub writes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

impl Counters {
    /// Reads those of the device of `directory`. There is none on tmpfs, btrfs or overlayfs.
    pub fn of(directory: &Path) -> Option<Counters> {
        let device = std::fs::metadata(directory).ok()?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
        let text = std::fs::read_to_string(path).ok()?;
        let field = |index| text.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some(Counters {
            read_bytes: field(2)? * 512,
            writes: field(4)?,
            written_bytes: field(6)? * 512,
        })
    }

    /// Returns the work since `before` was read.
    pub fn since(before: Option<Counters>, directory: &Path) -> Option<Counters> {
        let (before, now) = (before?, Counters::of(directory)?);
        Some(Counters {
            read_bytes: now.read_bytes.saturating_sub(before.read_bytes),
            writes: now.writes.saturating_sub(before.writes),
            written_bytes: now.written_bytes.saturating_sub(before.written_bytes),
        })
    }
}
