//! Raw disk and socket probes, which give the hardware's lower bound for each latency.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::driver::{Estimate, PreciseTimers};
use crate::limits::{LATENCY_US_MAX, PROBE_DRIFT_MAX, PROBE_DRIFT_US_MIN, PROBE_TIME_MAX};
use crate::report::model::{PACED_TCP_ECHO, PACED_UNIX_ECHO, Probe};

const BLOCK: usize = 4096;
const FILE_BLOCKS: u64 = 1024;
const WRITES: u32 = 3000;
const PINGS: u32 = 5000;
const ECHOES: u32 = 500;
const ECHO_INTERVAL: Duration = Duration::from_millis(1);
const O_DIRECT: u32 = rustix::fs::OFlags::DIRECT.bits();
const O_DSYNC: u32 = rustix::fs::OFlags::DSYNC.bits();

/// The names of the probes of [`measure_all`]. The third exposes a host that throttles CPU and disk
/// when both are used together.
pub const NAMES: [&str; 5] = [
    "durable 4 KiB write",
    "Unix socket round trip",
    "round trip with a durable write",
    PACED_TCP_ECHO,
    PACED_UNIX_ECHO,
];

/// Returns the expected time of [`measure_all`]. The two probes of the disk may use all their time.
pub fn estimate(has_disk: bool) -> Estimate {
    let disk = Estimate::exactly(PROBE_TIME_MAX).repeated(0, 2).times(has_disk.into());
    Estimate::exactly(ECHO_INTERVAL * ECHOES) + disk
}

/// Appends one measurement of the named paced `echoes`, and of the other probes if there is a
/// `directory` on the servers' disk. After an error it has those that succeeded.
pub fn measure_all(
    directory: Option<&Path>,
    echoes: &[&'static str],
    probes: &mut Vec<Probe>,
) -> io::Result<()> {
    let mut outcome = Ok(());
    let local = directory.map(|it| [durable_writes(it), ping_pong(), durable_ping_pong(it)]);
    let results = NAMES.into_iter().zip(local.into_iter().flatten());
    for (name, result) in results.chain(echoes.iter().map(|name| (*name, paced_echo(name)))) {
        match result {
            Ok(latency_us) => probes.push(Probe { name: name.to_owned(), latency_us }),
            Err(error) => {
                outcome = Err(io::Error::other(format!("the probe \"{name}\" failed: {error}")));
            }
        }
    }
    outcome
}

/// Returns a warning for each probe whose median has changed widely between its measurements.
pub fn drift_warnings(probes: &[Probe]) -> Vec<String> {
    let warning = |name: &str| {
        let same = probes.iter().filter(|probe| probe.name == name);
        let medians = same.map(|probe| probe.latency_us.value_at_quantile(0.5));
        let (low, high) = (medians.clone().min()?, medians.max()?);
        (high > low * PROBE_DRIFT_MAX && high - low >= PROBE_DRIFT_US_MIN).then(|| {
            format!(
                "the median of the probe \"{name}\" varied from {low} to {high} µs: this \
                 machine's speed changed, so stop other work or raise --rounds"
            )
        })
    };
    NAMES.into_iter().filter_map(warning).collect()
}

/// Measures sequential 4 KiB writes to a pre-zeroed file with O_DSYNC, and with O_DIRECT if the
/// file system has it, in microseconds.
pub fn durable_writes(directory: &Path) -> io::Result<Histogram<u64>> {
    let mut file = ProbeFile::create(directory)?;
    time_each(WRITES, None, || file.write())
}

/// A pre-zeroed file without a name. Its writes are durable, and its I/O bypasses the page cache if
/// the file system allows that.
pub struct ProbeFile {
    file: File,
    buffer: Vec<u8>,
    calls: u64,
}

impl ProbeFile {
    /// Creates it on the disk of `directory`.
    pub fn create(directory: &Path) -> io::Result<ProbeFile> {
        let path = directory.join("ringbolt-bench.probe");
        let open = |flags: u32| {
            OpenOptions::new().read(true).write(true).custom_flags(flags.cast_signed()).open(&path)
        };
        let zeros = vec![0u8; BLOCK * usize::try_from(FILE_BLOCKS).expect("small")];
        let file = std::fs::write(&path, zeros)
            .and_then(|()| File::open(&path)?.sync_all())
            .and_then(|()| open(O_DIRECT | O_DSYNC).or_else(|_| open(O_DSYNC)));
        let _stays_behind = std::fs::remove_file(&path);
        Ok(ProbeFile { file: file?, buffer: vec![7u8; 2 * BLOCK], calls: 0 })
    }

    /// Reads the next block.
    pub fn read(&mut self) -> io::Result<()> {
        let (block, offset) = self.advance();
        self.file.read_exact_at(&mut self.buffer[block], offset)
    }

    fn write(&mut self) -> io::Result<()> {
        let (block, offset) = self.advance();
        self.file.write_all_at(&self.buffer[block], offset)
    }

    /// Returns the aligned part of the buffer, and the offset of the next block in the file.
    fn advance(&mut self) -> (Range<usize>, u64) {
        let skip = self.buffer.as_ptr().align_offset(BLOCK);
        let offset = self.calls % FILE_BLOCKS * BLOCK as u64;
        self.calls += 1;
        (skip..skip + BLOCK, offset)
    }
}

/// Times `count` calls of `work`, or as many as start within `PROBE_TIME_MAX`. With an `interval`,
/// the calls are due that far apart, and each counts from the time at which it was due.
fn time_each(
    count: u32,
    interval: Option<Duration>,
    mut work: impl FnMut() -> io::Result<()>,
) -> io::Result<Histogram<u64>> {
    let mut histogram = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("valid bounds");
    let begin = Instant::now();
    for number in (1..=count).take_while(|_| begin.elapsed() < PROBE_TIME_MAX) {
        let due = interval.map(|interval| begin + interval * number);
        due.inspect(|due| std::thread::sleep(due.saturating_duration_since(Instant::now())));
        let start = due.unwrap_or_else(Instant::now);
        work()?;
        histogram.saturating_record(u64::try_from(start.elapsed().as_micros()).unwrap_or(0));
    }
    Ok(histogram)
}

/// Measures one-byte round trips to another thread over a Unix socket, in microseconds.
pub fn ping_pong() -> io::Result<Histogram<u64>> {
    ping(UnixStream::pair()?, PINGS, None, || Ok(()))
}

/// Like [`ping_pong`], but the other thread does a durable write before it responds. Unlike the sum
/// of the two probes, this includes the wake-up time of cores that sleep in between.
pub fn durable_ping_pong(directory: &Path) -> io::Result<Histogram<u64>> {
    let mut file = ProbeFile::create(directory)?;
    ping(UnixStream::pair()?, WRITES, None, move || file.write())
}

/// Measures local round trips as a load at a set rate does. Both threads sleep between two calls,
/// so each call includes two wake-ups that back-to-back round trips do not have.
fn paced_echo(name: &str) -> io::Result<Histogram<u64>> {
    let _timers = PreciseTimers::begin();
    if name == PACED_UNIX_ECHO {
        return ping(UnixStream::pair()?, ECHOES, Some(ECHO_INTERVAL), || Ok(()));
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let (client, (server, _)) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
    client.set_read_timeout(Some(PROBE_TIME_MAX))?;
    ping((client, server), ECHOES, Some(ECHO_INTERVAL), || Ok(()))
}

fn ping<Socket: Read + Write + Send + 'static>(
    (mut client, mut server): (Socket, Socket),
    count: u32,
    interval: Option<Duration>,
    mut before_echo: impl FnMut() -> io::Result<()> + Send + 'static,
) -> io::Result<Histogram<u64>> {
    let echo = std::thread::spawn(move || {
        let mut byte = [0u8; 1];
        while server.read_exact(&mut byte).is_ok()
            && before_echo().is_ok()
            && server.write_all(&byte).is_ok()
        {}
    });
    let mut byte = [1u8; 1];
    let histogram = time_each(count, interval, || {
        client.write_all(&byte)?;
        client.read_exact(&mut byte)
    });
    drop(client);
    let _ = echo.join();
    histogram
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paced_call_counts_from_the_time_at_which_it_was_due() {
        let slow_call = || {
            std::thread::sleep(Duration::from_millis(5));
            Ok(())
        };
        let latency_us = time_each(3, Some(Duration::from_millis(1)), slow_call).expect("timed");
        assert!(latency_us.max() >= 13_000, "the last call has waited for the other two");
    }

    #[test]
    fn only_a_large_and_relevant_change_is_drift() {
        let warnings = |medians: [u64; 2]| {
            drift_warnings(&medians.map(|median| {
                let mut latency_us = Histogram::new(3).expect("valid");
                latency_us.record(median).expect("recorded");
                Probe { name: NAMES[0].to_owned(), latency_us }
            }))
        };
        assert!(warnings([200, 390]).is_empty());
        assert!(warnings([5, 40]).is_empty());
        assert!(warnings([900, 200])[0].contains("from 200 to 900 µs"));
    }
}
