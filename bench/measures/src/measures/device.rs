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

use rustix::fs::{major, minor};

use super::{FAILED, Subject};
use crate::driver::float;
use crate::load::Load;
use crate::load::workload::{KEYS, Workload};
use crate::measures::interference::FOREGROUND;
use crate::measures::results::{cost, plain};
use crate::report::model::Figure;
use crate::server::scratch::sync_file_system;

/// Measures with full durability.
pub fn safe(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    measure(subject, &[])
}

/// Measures with the flag that both servers have for skipping syncs.
pub fn without_fsync(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    measure(subject, &["--unsafe-no-fsync"])
}

fn measure(subject: Subject<'_>, flags: &[&str]) -> io::Result<Vec<Figure>> {
    let directory = &subject.setup.directory;
    let device_before = Counters::of(directory);
    subject.with_cluster(flags, |cluster| {
        let server = &cluster.members[0];
        let at_start = server.stored_bytes()?;
        let mut load = Load { calls_max: KEYS, ..Load::new(Workload::Put, FOREGROUND) };
        let outcome = load.run(&server.tcp(), |_| true)?;
        subject.warn(outcome.failure());
        server.wait_until_writes_stop()?;
        let process = server.stored_bytes()?;
        sync_file_system(directory)?;
        let device = Counters::since(device_before, directory).map(|it| it.written_bytes);
        let per_put = |bytes: u64| float(bytes / 1024) * 1024.0 / float(outcome.latency_us.len());
        let mebibytes = |bytes: u64| float(bytes / 1024) / 1024.0;
        let mut figures = vec![plain("per put, by the process", per_put(process))];
        figures.extend(device.map(|bytes| plain("per put, on the whole device", per_put(bytes))));
        figures.extend([
            plain("MiB of that before the first put", mebibytes(at_start)),
            cost("directory", "MiB", mebibytes(server.disk_bytes()?)),
            plain(FAILED, float(outcome.failed)),
        ]);
        Ok(figures)
    })
}

/// The work of a block device. Source: the kernel's Documentation/block/stat.rst.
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
