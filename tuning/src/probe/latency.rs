//! Measures durable writes and socket round trips, through the same I/O layer as the server.

use std::cell::RefCell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use ringbolt_io::net::ListenOptions;
use ringbolt_io::{Address, AlignedBuffer, Durability, File, Io, MonoTime, OpenFlags};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::{flag, low_level};

use super::model::{BLOCK_BYTES, Latency, RoundTrips, Series, Writes};
use crate::sizing::MIB;

/// The size and queue depth of each series of writes. One block stands for a small request, 16 KiB
/// for a pod, 128 KiB for a background write, and 1 MiB for the WAL's largest batch.
pub const WRITE_SERIES: [(u64, u64); 8] = [
    (BLOCK_BYTES, 1),
    (BLOCK_BYTES, 4),
    (BLOCK_BYTES, 8),
    (BLOCK_BYTES, 16),
    (16 * 1024, 1),
    (128 * 1024, 1),
    (MIB, 1),
    (MIB, 4),
];
const FILE_BYTES: u64 = 4 * MIB;
/// A series of timed writes ends when it reaches this number of writes, [`SERIES_BYTES_MAX`] or
/// [`SERIES_TIME_MAX`], whichever comes first.
const SERIES_WRITES_MAX: u64 = 2000;
const SERIES_BYTES_MAX: u64 = 32 * MIB;
const SERIES_TIME_MAX: Duration = Duration::from_secs(1);
/// The first series gets longer, because the verdict and the advice rest on its p99.
const FIRST_SERIES_TIME_MAX: Duration = Duration::from_secs(4);
/// The probe fails if one disk operation takes longer.
const STALL_MAX: Duration = Duration::from_secs(15);
const ROUND_TRIPS: usize = 5000;

/// Creates a file in `directory` that has no name, and fills it: the WAL overwrites its segments
/// too, which needs no metadata update.
pub async fn scratch_file(io: &Io, directory: &Path) -> io::Result<File> {
    let path = directory.join(format!("ringbolt-tuning.{:016x}", fastrand::u64(..)));
    let flags = OpenFlags { create: true, exclusive: true, ..OpenFlags::WAL };
    let signals = DeferredSignals::new()?;
    let opened = unless_stalled(io, io.disk().open(&path, flags)).await;
    let removed = unless_stalled(io, io.disk().remove(&path)).await;
    drop(signals);
    let file = opened?;
    removed?;
    for offset in (0..FILE_BYTES / MIB).map(|index| index * MIB) {
        write(io, &file, random_buffer(MIB), offset).await?;
    }
    Ok(file)
}

/// Keeps `depth` durable writes of `bytes` in flight, on disjoint parts of the file.
pub async fn durable_writes(io: &Io, file: &File, bytes: u64, depth: u64) -> io::Result<Writes> {
    let is_first = (bytes, depth) == WRITE_SERIES[0];
    let count = SERIES_WRITES_MAX.min(SERIES_BYTES_MAX / bytes) / depth;
    let buffers: Vec<AlignedBuffer> = (0..depth).map(|_| random_buffer(bytes)).collect();
    let begin = io.now();
    let end = begin + if is_first { FIRST_SERIES_TIME_MAX } else { SERIES_TIME_MAX };
    let outcomes: Rc<RefCell<Vec<io::Result<Duration>>>> = Rc::default();
    let mut writers = Vec::new();
    for (writer, mut buffer) in (0..depth).zip(buffers) {
        let (task_io, file, outcomes) = (io.clone(), file.clone(), outcomes.clone());
        writers.push(io.spawn("probe", async move {
            for number in 0..count {
                let offset = (number * depth + writer) * bytes % FILE_BYTES;
                let start = task_io.now();
                buffer = match write(&task_io, &file, buffer, offset).await {
                    Ok(buffer) => buffer,
                    Err(error) => return outcomes.borrow_mut().push(Err(error)),
                };
                outcomes.borrow_mut().push(Ok(task_io.now().since(start)));
                if task_io.now() >= end {
                    return;
                }
            }
        }));
    }
    for writer in writers {
        writer.await;
    }
    let latencies = outcomes.take().into_iter().collect::<io::Result<Vec<_>>>()?;
    Ok(Writes { bytes, depth, series: summarize(io, begin, &latencies) })
}

/// Measures a Unix socket and TCP on the loopback interface. One that is forbidden or missing, as
/// in some sandboxes, is left out with a warning.
pub async fn round_trips(io: &Io) -> Vec<RoundTrips> {
    // An abstract socket leaves no file behind.
    let name = format!("ringbolt-tuning.{:016x}", fastrand::u64(..));
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut results = Vec::new();
    for (socket, address) in
        [("unix", Address::Abstract(name.into_bytes())), ("tcp", Address::Tcp(loopback))]
    {
        match unless_stalled(io, ping_pong(io, &address)).await {
            Ok(series) => results.push(RoundTrips { socket: socket.to_owned(), series }),
            Err(error) => {
                let cause = ringbolt_io::error_text(&error);
                crate::output::log(&format!("warning: no round trips over {socket}: {cause}"));
            }
        }
    }
    results
}

async fn ping_pong(io: &Io, address: &Address) -> io::Result<Series> {
    let listener = io.listen(address, &ListenOptions::default())?;
    let client = io.connect(listener.address()).await?;
    let (server, _) = listener.accept().await?;
    let (begin, mut latencies, mut received) = (io.now(), Vec::new(), Vec::new());
    while latencies.len() < ROUND_TRIPS && io.now().since(begin) < SERIES_TIME_MAX {
        let start = io.now();
        for (from, to) in [(&client, &server), (&server, &client)] {
            from.write(vec![bytes::Bytes::from_static(b".")]).await?;
            received.clear();
            let (result, buffer) = to.read(received).await;
            received = buffer;
            result?;
        }
        latencies.push(io.now().since(start));
    }
    Ok(summarize(io, begin, &latencies))
}

fn summarize(io: &Io, begin: MonoTime, latencies: &[Duration]) -> Series {
    let took = io.now().since(begin).max(Duration::from_nanos(1));
    let mut histogram = Histogram::<u64>::new(3).expect("three digits are valid");
    for latency in latencies {
        // The histogram grows to hold any value up to `STALL_MAX`.
        let _ = histogram.record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }
    let (p50, p99) = (histogram.value_at_quantile(0.5), histogram.value_at_quantile(0.99));
    Series {
        count: histogram.len(),
        per_second: (histogram.len() as f64 / took.as_secs_f64() * 100.0).ceil() / 100.0,
        latency_us: Latency { p50, p99, max: histogram.max() },
    }
}

/// Random bytes, because some devices and file systems compress or skip zeros.
fn random_buffer(bytes: u64) -> AlignedBuffer {
    let mut buffer = AlignedBuffer::zeroed(usize::try_from(bytes).expect("at most 1 MiB"));
    fastrand::fill(&mut buffer);
    buffer
}

async fn write(io: &Io, file: &File, data: AlignedBuffer, at: u64) -> io::Result<AlignedBuffer> {
    unless_stalled(io, async {
        let (result, buffer) = file.write_at(data, at, Durability::Disk).await;
        result.map(|_| buffer)
    })
    .await
}

async fn unless_stalled<T>(io: &Io, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    io.timeout(STALL_MAX, work).await.unwrap_or_else(|| {
        let cause = format!("one operation took more than {} s", STALL_MAX.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, cause))
    })
}

/// Holds SIGINT and SIGTERM back until it is dropped, for the moment in which the file has a name.
struct DeferredSignals {
    received: Arc<AtomicUsize>,
    is_over: Arc<AtomicBool>,
}

impl DeferredSignals {
    fn new() -> io::Result<DeferredSignals> {
        let signals = DeferredSignals { received: Arc::default(), is_over: Arc::default() };
        for signal in [SIGINT, SIGTERM] {
            flag::register_usize(signal, signals.received.clone(), signal as usize)?;
            flag::register_conditional_default(signal, signals.is_over.clone())?;
        }
        Ok(signals)
    }
}

impl Drop for DeferredSignals {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::SeqCst);
        if let Ok(signal @ 1..) = i32::try_from(self.received.load(Ordering::SeqCst)) {
            let _ = low_level::emulate_default_handler(signal);
        }
    }
}
