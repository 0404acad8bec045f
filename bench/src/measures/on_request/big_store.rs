//! A store of gigabytes under a steady rate of updates, through compactions and a checkpoint, and
//! its restart.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};

use super::{FAILED, Subject, latencies};
use crate::client::Connection;
use crate::driver::float;
use crate::driver::messages::{PREFIX, PREFIX_END};
use crate::load::kubernetes::{self, Background};
use crate::load::workload::{OwnedKey, Workload};
use crate::load::{Load, Shape, result_of};
use crate::measures::restart::grow_wal;
use crate::measures::results::{cost, plain, rate};
use crate::measures::{POD_BYTES, megabytes};
use crate::report::model::Figure;
use crate::server::Server;

/// The measure's name in the report.
pub const NAME: &str = "big store";

const FILL: Shape = Shape { connections: 3, streams: 100, value_bytes: POD_BYTES };
const UPDATES: Shape = Shape { connections: 3, streams: 250, value_bytes: POD_BYTES };
const UPDATES_PER_S: u32 = 3000;
/// The measured time is this many compaction intervals. The first compaction removes nothing.
const INTERVALS: u32 = 4;
/// Ringbolt's run is extended by at most this time for a checkpoint to complete.
const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(90);
/// Before the run, the WAL is grown to this much below the size that starts a checkpoint.
const WAL_MARGIN_MB: f64 = 64.0;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// What was sampled during the updates.
#[derive(Default)]
struct Observed {
    resident_bytes_max: u64,
    db_bytes_max: u64,
    /// Checkpoints that both started and completed.
    checkpoints: u64,
}

/// Fills a store with `--store-megabytes` of values, updates it and restarts it.
pub fn measure(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    let keys = store_keys(subject);
    if keys == 0 {
        return Ok(Vec::new());
    }
    subject.with_cluster(&[], |cluster| {
        let server = &mut cluster.members[0];
        let (mut load, fill_time) = fill(subject, server, keys)?;
        if subject.is_ours {
            approach_checkpoint(server)?;
        }
        // Scatter the updates, so that a compaction does not free one contiguous range.
        let scattered = |key: &OwnedKey| key.slot.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        load.keys.make_contiguous().sort_by_key(scattered);
        (load.shape, load.per_second, load.calls_max) = (UPDATES, Some(UPDATES_PER_S), u64::MAX);
        let mut figures = update(subject, server, &mut load)?;
        figures.extend(restart(server, keys)?);
        figures.push(plain("s to fill", fill_time.as_secs_f64()));
        Ok(figures)
    })
}

/// Returns the number of pods in `--store-megabytes`.
pub fn store_keys(subject: Subject<'_>) -> u64 {
    u64::from(subject.setup.options.store_megabytes) * 1_000_000 / POD_BYTES as u64
}

/// Creates `keys` pods. Returns the load, which updates them if it runs again, and the time taken.
pub fn fill(subject: Subject<'_>, server: &Server, keys: u64) -> io::Result<(Load, Duration)> {
    let mut load = Load::new(Workload::Update, FILL);
    load.values = subject.setup.values(FILL);
    (load.calls_max, load.keys) = (keys, OwnedKey::first(keys));
    let filled = load.run(&server.tcp(), |_| true)?;
    match filled.failure() {
        Some(reason) => Err(io::Error::other(format!("while filling the store, {reason}"))),
        None => Ok((load, filled.took)),
    }
}

/// Grows the WAL until a checkpoint is nearly due and none is being written, which would take
/// minutes at the measured rate of updates. A checkpoint is assumed to be due when the WAL is as
/// large as the state. If one starts earlier, that size is used instead.
fn approach_checkpoint(server: &Server) -> io::Result<()> {
    let wal_mb = || server.metric("ringbolt_log_bytes_since_checkpoint").map(|bytes| bytes / 1e6);
    // A release without this metric stores whole values.
    let stored_mb = server.metric("ringbolt_store_stored_bytes").map(|bytes| bytes / 1e6);
    let mut due_mb = stored_mb.unwrap_or(megabytes(db_bytes(server)?));
    server.wait_for_checkpoint()?;
    loop {
        let before = wal_mb()?;
        if before + WAL_MARGIN_MB >= due_mb {
            return Ok(());
        }
        grow_wal(server)?;
        if wal_mb()? <= before {
            due_mb = before;
        }
    }
}

fn update(subject: Subject<'_>, server: &Server, load: &mut Load) -> io::Result<Vec<Figure>> {
    let time = Duration::from_secs(subject.setup.options.store_seconds);
    let background = Background { watchers: 0, compact_every: Some(time / INTERVALS) };
    let is_observing = AtomicBool::new(true);
    let (report, observed) = std::thread::scope(|scope| {
        let updating = scope.spawn(|| {
            let should_continue = |_| is_observing.load(Ordering::Relaxed);
            kubernetes::run(&server.tcp(), load, background, should_continue)
        });
        // The last compaction is not started, because the run would not cover its work.
        let time = time.saturating_sub(2 * SAMPLE_INTERVAL);
        let observed = observe(subject, server, time, || updating.is_finished());
        is_observing.store(false, Ordering::Relaxed);
        (result_of(updating), observed)
    });
    let (report, observed) = (report?, observed?);
    subject.warn(report.failure());
    let (resident, db) = (megabytes(observed.resident_bytes_max), megabytes(observed.db_bytes_max));
    let mut figures = latencies(&report.load).to_vec();
    figures.extend([
        rate(report.load.per_second()),
        plain(FAILED, float(report.load.failed + report.compactions.failed)),
        plain("s measured", report.load.took.as_secs_f64()),
        plain("compactions", float(report.compactions.accepted)),
        cost("peak dbSize", "MB", db),
        cost("peak resident", "MB", resident),
        plain("resident ÷ dbSize", resident / db),
    ]);
    figures.extend(subject.is_ours.then(|| plain("checkpoints", float(observed.checkpoints))));
    Ok(figures)
}

/// Samples the server for `time`, and Ringbolt further until it has completed a checkpoint.
fn observe(
    subject: Subject<'_>,
    server: &Server,
    time: Duration,
    is_aborted: impl Fn() -> bool,
) -> io::Result<Observed> {
    let newest =
        || if subject.is_ours { Ok(server.checkpoints()?.0) } else { io::Result::Ok(None) };
    let (begin, mut observed, mut previous) = (Instant::now(), Observed::default(), newest()?);
    loop {
        observed.resident_bytes_max = observed.resident_bytes_max.max(server.resident_bytes()?);
        observed.db_bytes_max = observed.db_bytes_max.max(db_bytes(server)?);
        let checkpoint = newest()?;
        observed.checkpoints += u64::from(checkpoint != previous);
        previous = checkpoint;
        let is_waiting = subject.is_ours && observed.checkpoints == 0;
        let extension = if is_waiting { CHECKPOINT_WAIT_MAX } else { Duration::ZERO };
        if begin.elapsed() >= time.saturating_add(extension) || is_aborted() {
            return Ok(observed);
        }
        std::thread::sleep(SAMPLE_INTERVAL);
    }
}

/// Restarts the server after SIGTERM and checks that all keys are there. The time per GB is
/// relative to the total size of the values, which is the same for etcd and Ringbolt.
fn restart(server: &mut Server, keys: u64) -> io::Result<[Figure; 2]> {
    server.stop()?;
    let took = server.start()?.as_secs_f64();
    check_key_count(server, keys)?;
    let gigabytes = megabytes(keys * POD_BYTES as u64) / 1e3;
    Ok([plain("restart s", took), plain("restart s per GB", took / gigabytes)])
}

/// Fails unless a restarted server has `keys` keys.
pub fn check_key_count(server: &Server, keys: u64) -> io::Result<()> {
    let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let RangeResponse { count, .. } =
        Connection::open(&server.unix())?.request("/etcdserverpb.KV/Range", &request)?;
    if count.cast_unsigned() != keys {
        return Err(io::Error::other(format!("{count} of {keys} keys exist after the restart")));
    }
    Ok(())
}

fn db_bytes(server: &Server) -> io::Result<u64> {
    let status: StatusResponse = Connection::open(&server.unix())?
        .request("/etcdserverpb.Maintenance/Status", &StatusRequest::default())?;
    Ok(status.db_size.cast_unsigned())
}
