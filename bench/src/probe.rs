//! Raw disk and socket probes, which give the hardware's lower bound for each latency.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Instant;

use hdrhistogram::Histogram;

use crate::limits::LATENCY_US_MAX;

const BLOCK: usize = 4096;
const FILE_BLOCKS: u64 = 1024;
const WRITES: u64 = 3000;
const PINGS: u64 = 5000;
const O_DIRECT: u32 = rustix::fs::OFlags::DIRECT.bits();
const O_DSYNC: u32 = rustix::fs::OFlags::DSYNC.bits();

/// Measures sequential 4 KiB writes to a pre-zeroed file with O_DIRECT and O_DSYNC, in
/// microseconds.
pub fn durable_writes(directory: &Path) -> io::Result<Histogram<u64>> {
    let mut file = ProbeFile::create(directory)?;
    let mut histogram = latencies();
    for _ in 0..WRITES {
        let start = Instant::now();
        file.write()?;
        histogram.saturating_record(u64::try_from(start.elapsed().as_micros()).unwrap_or(0));
    }
    Ok(histogram)
}

/// A pre-zeroed file for durable writes, deleted on drop.
struct ProbeFile {
    path: PathBuf,
    file: File,
    buffer: Vec<u8>,
    written: u64,
}

impl ProbeFile {
    fn create(directory: &Path) -> io::Result<ProbeFile> {
        let path = directory.join("ringbolt-bench.probe");
        std::fs::write(&path, vec![0u8; BLOCK * usize::try_from(FILE_BLOCKS).expect("small")])?;
        File::open(&path)?.sync_all()?;
        let flags = i32::try_from(O_DIRECT | O_DSYNC).expect("flags are small");
        let file = OpenOptions::new().write(true).custom_flags(flags).open(&path)?;
        Ok(ProbeFile { path, file, buffer: vec![7u8; 2 * BLOCK], written: 0 })
    }

    fn write(&mut self) -> io::Result<()> {
        let skip = self.buffer.as_ptr().align_offset(BLOCK);
        let index = self.written % FILE_BLOCKS * BLOCK as u64;
        self.written += 1;
        self.file.write_all_at(&self.buffer[skip..skip + BLOCK], index)
    }
}

impl Drop for ProbeFile {
    fn drop(&mut self) {
        let _stays_behind = std::fs::remove_file(&self.path);
    }
}

fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("valid bounds")
}

/// Measures one-byte round trips to another thread over a Unix socket, in microseconds.
pub fn ping_pong() -> io::Result<Histogram<u64>> {
    ping(PINGS, || Ok(()))
}

/// Like [`ping_pong`], but the other thread does a durable write before it responds. Unlike the sum
/// of the two probes, this includes the wake-up time of cores that sleep in between.
pub fn durable_ping_pong(directory: &Path) -> io::Result<Histogram<u64>> {
    let mut file = ProbeFile::create(directory)?;
    ping(WRITES, move || file.write())
}

fn ping(
    count: u64,
    mut before_echo: impl FnMut() -> io::Result<()> + Send + 'static,
) -> io::Result<Histogram<u64>> {
    let (mut client, mut server) = UnixStream::pair()?;
    let echo = std::thread::spawn(move || {
        let mut byte = [0u8; 1];
        while server.read_exact(&mut byte).is_ok()
            && before_echo().is_ok()
            && server.write_all(&byte).is_ok()
        {}
    });
    let mut histogram = latencies();
    let mut byte = [1u8; 1];
    for _ in 0..count {
        let start = Instant::now();
        client.write_all(&byte)?;
        client.read_exact(&mut byte)?;
        histogram.saturating_record(u64::try_from(start.elapsed().as_micros()).unwrap_or(0));
    }
    drop(client);
    let _ = echo.join();
    Ok(histogram)
}
