//! Measures how background work (mass lease expiry, compaction) slows a foreground client, and what
//! an idle server consumes.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use prost::Message;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse,
};

use crate::client::{Connection, Endpoint, header_block};
use crate::driver::float;
use crate::driver::messages::put;
use crate::limits::{EXPIRY_S_MAX, SETTLE_S};
use crate::load::fill::pipeline;
use crate::load::workload::{Workload, key};
use crate::load::{self, Shape, VALUE_BYTES};
use crate::measures::megabytes;
use crate::measures::restart::force_checkpoint;
use crate::measures::results::{Note, cost, plain};
use crate::report::model::Figure;
use crate::server::Server;
use crate::values::random;

/// The foreground client: one connection that sends puts in a closed loop.
pub const FOREGROUND: Shape = Shape { connections: 1, streams: 1, value_bytes: VALUE_BYTES };
/// Foreground latencies are recorded in windows of this length.
const WINDOW: Duration = Duration::from_millis(250);
/// A throttled foreground client sends puts for this long in each window. Over several minutes at
/// full speed, its own history would use more memory than the job being measured.
const THROTTLED_BURST: Duration = Duration::from_millis(10);
/// Duration of each baseline measurement, before and after a job.
pub const BASELINE_S: u64 = 3;
/// The TTL of the leases that expire together.
pub const LEASE_TTL: Duration = Duration::from_secs(30);
/// A restart extends every lease by this much. Source: etcd's default `--election-timeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Upper bound on the size of the requests that prepare a measurement.
const SMALL_REQUEST_BYTES: usize = 1024;

/// The start time and foreground latencies of each window.
pub type Windows = Vec<(Instant, Histogram<u64>)>;

/// Runs `job` while the foreground client sends puts. Returns their latencies and the job's result.
pub fn with_foreground<T>(
    endpoint: &Endpoint,
    job: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Windows, T)> {
    with_foreground_bursts(WINDOW, endpoint, job)
}

/// Like [`with_foreground`], but the client is active for only `THROTTLED_BURST` per window.
pub fn with_throttled_foreground<T>(
    endpoint: &Endpoint,
    job: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Windows, T)> {
    with_foreground_bursts(THROTTLED_BURST, endpoint, job)
}

/// Runs `job` while the foreground client sends puts for `time` in each window.
fn with_foreground_bursts<T>(
    time: Duration,
    endpoint: &Endpoint,
    job: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Windows, T)> {
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let foreground = scope.spawn(|| -> io::Result<_> {
            let mut windows = Vec::new();
            while !done.load(Ordering::Relaxed) {
                let begin = Instant::now();
                windows.push((begin, foreground_for(endpoint, time)?));
                std::thread::sleep(WINDOW - time);
            }
            Ok(windows)
        });
        let outcome = job();
        done.store(true, Ordering::Relaxed);
        let windows = foreground.join().expect("the foreground client does not panic")?;
        Ok((windows, outcome?))
    })
}

/// Merges the windows that overlap `from..to` into one histogram.
pub fn merged(windows: &[(Instant, Histogram<u64>)], from: Instant, to: Instant) -> Histogram<u64> {
    let mut all = Histogram::new(3).expect("three digits");
    for (begin, window) in windows {
        // A window lasts until its last put completes.
        let end = *begin + WINDOW + Duration::from_micros(window.max());
        if *begin < to && end > from {
            all += window;
        }
    }
    all
}

/// Measures foreground latencies for `seconds`, without starting a job.
pub fn baseline_latency(endpoint: &Endpoint, seconds: u64) -> io::Result<Histogram<u64>> {
    foreground_for(endpoint, Duration::from_secs(seconds))
}

fn foreground_for(endpoint: &Endpoint, time: Duration) -> io::Result<Histogram<u64>> {
    foreground_while(endpoint, |ran| ran < time)
}

/// Measures foreground latencies while `should_continue` holds. A failed put is an error.
pub fn foreground_while(
    endpoint: &Endpoint,
    should_continue: impl Fn(Duration) -> bool,
) -> io::Result<Histogram<u64>> {
    let outcome = load::run_while(endpoint, Workload::Put, FOREGROUND, should_continue)?;
    match outcome.failure() {
        Some(reason) => Err(io::Error::other(format!("foreground puts: {reason}"))),
        None => Ok(outcome.latency_us),
    }
}

/// Measures the baseline before and after `job`. Returns the merged baseline, and the latencies and
/// result that `job` returns.
fn with_baseline<T>(
    server: &Server,
    job: impl FnOnce() -> io::Result<(Histogram<u64>, T)>,
) -> io::Result<(Histogram<u64>, Histogram<u64>, T)> {
    let settled = || server.settle().and_then(|()| baseline_latency(&server.unix(), BASELINE_S));
    let mut baseline = settled()?;
    let (during, outcome) = job()?;
    baseline += settled()?;
    Ok((baseline, during, outcome))
}

/// Returns the ratio of `during` to `baseline` at a quantile, or NaN if either is empty.
pub fn slowdown(quantile: f64, baseline: &Histogram<u64>, during: &Histogram<u64>) -> f64 {
    if baseline.is_empty() || during.is_empty() {
        return f64::NAN;
    }
    let at = |histogram: &Histogram<u64>| float(histogram.value_at_quantile(quantile).max(1));
    at(during) / at(baseline)
}

/// Returns [`slowdown`] both as a note for the report and as a number.
pub fn slowdown_note(
    name: &str,
    label: &str,
    quantile: f64,
    baseline: &Histogram<u64>,
    latencies: &Histogram<u64>,
) -> (Note, f64) {
    let at = |histogram: &Histogram<u64>| histogram.value_at_quantile(quantile);
    let (before, during, ratio) =
        (at(baseline), at(latencies), slowdown(quantile, baseline, latencies));
    let text = format!(
        "{ratio:.2} × baseline ({before} µs → {during} µs, slowest {} µs, {} puts)",
        latencies.max(),
        latencies.len()
    );
    ((format!("{name}: put {label}, one client"), text), ratio)
}

/// Measures the simultaneous expiry of `count` leases with one key each. A restart aligns the
/// deadlines, because it resets every lease to its full TTL.
pub fn leases(server: &mut Server, count: u64) -> io::Result<Vec<Figure>> {
    let endpoint = server.unix();
    let id = |number: u64| i64::try_from(number + 1).expect("few leases");
    let ttl = i64::try_from(LEASE_TTL.as_secs()).expect("some seconds");
    pipeline(&endpoint, "/etcdserverpb.Lease/LeaseGrant", count, SMALL_REQUEST_BYTES, |number| {
        LeaseGrantRequest { ttl, id: id(number) }.encode_to_vec()
    })?;
    pipeline(&endpoint, "/etcdserverpb.KV/Put", count, SMALL_REQUEST_BYTES, |number| {
        let put = put(format!("/leased/{number:08}"), &random(4));
        PutRequest { lease: id(number), ..put }.encode_to_vec()
    })?;
    server.stop()?;
    server.start()?;
    // The TTLs restarted when the server did.
    let due = Instant::now() + LEASE_TTL + ELECTION_TIMEOUT;
    let leased_keys = count_leased_keys(&endpoint)?;
    if u64::try_from(leased_keys).ok() != Some(count) {
        return Err(io::Error::other(format!(
            "{leased_keys} of {count} leased keys exist before their expiry"
        )));
    }
    std::thread::sleep(Duration::from_secs(SETTLE_S));
    let (baseline, during, (from, to)) = with_baseline(server, || {
        let (windows, (from, to)) = with_foreground(&endpoint, || expiry(&endpoint, leased_keys))?;
        Ok((merged(&windows, from, to), (from, to)))
    })?;
    Ok(vec![
        plain(
            "leases that expire together: s from the first to the last",
            (to - from).as_secs_f64(),
        ),
        plain(
            "leases that expire together: s after they were due",
            to.saturating_duration_since(due).as_secs_f64(),
        ),
        plain(
            "leases that expire together: put p99 ÷ baseline",
            slowdown(0.99, &baseline, &during),
        ),
        cost("leases that expire together: slowest put,", "ms", float(during.max()) / 1e3),
    ])
}

/// Polls until all leased keys have expired. Returns the times of the first and the last expiry.
fn expiry(endpoint: &Endpoint, leased_keys: i64) -> io::Result<(Instant, Instant)> {
    let limit = Instant::now() + Duration::from_secs(EXPIRY_S_MAX);
    let (mut from, mut previous_poll) = (None, Instant::now());
    while Instant::now() < limit {
        let this_poll = Instant::now();
        let left = count_leased_keys(endpoint)?;
        if left < leased_keys {
            // The first key expired at some point after the previous poll.
            from.get_or_insert(previous_poll);
        }
        previous_poll = this_poll;
        if let (0, Some(from)) = (left, from) {
            return Ok((from, Instant::now()));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(io::Error::other("the leases did not expire in time"))
}

fn count_leased_keys(endpoint: &Endpoint) -> io::Result<i64> {
    let request = RangeRequest {
        key: Bytes::from_static(b"/leased/"),
        range_end: Bytes::from_static(b"/leased0"),
        count_only: true,
        ..RangeRequest::default()
    };
    let response = Connection::open(endpoint)?
        .unary(&header_block("/etcdserverpb.KV/Range"), &request.encode_to_vec())?;
    Ok(RangeResponse::decode(&response[..]).map_err(io::Error::other)?.count)
}

/// Writes `revisions` puts over 10 000 keys and measures their physical compaction.
pub fn compaction(server: &Server, revisions: u64) -> io::Result<Vec<Figure>> {
    let endpoint = server.unix();
    pipeline(&endpoint, "/etcdserverpb.KV/Put", revisions, SMALL_REQUEST_BYTES, |number| {
        put(key(number % 10_000), &random(VALUE_BYTES)).encode_to_vec()
    })?;
    // Otherwise a checkpoint could start during the measurement.
    force_checkpoint(server)?;
    let (baseline, during, (took, after)) = with_baseline(server, || {
        std::thread::scope(|scope| {
            let job = scope.spawn(|| compact(&endpoint, revisions));
            let during = foreground_while(&endpoint, |_| !job.is_finished())?;
            // The smaller state triggers a checkpoint and the deletion of old files.
            let after = foreground_for(&endpoint, Duration::from_secs(1))?;
            Ok((during, (job.join().expect("the compaction thread does not panic")?, after)))
        })
    })?;
    Ok(vec![
        plain("compaction: s", took.as_secs_f64()),
        plain("compaction: put p99 ÷ baseline", slowdown(0.99, &baseline, &during)),
        plain(
            "compaction: put p99 in the next second ÷ baseline",
            slowdown(0.99, &baseline, &after),
        ),
        cost(
            "compaction: slowest put during or after,",
            "ms",
            float(during.max().max(after.max())) / 1e3,
        ),
    ])
}

/// Compacts up to `revision` and returns the time until the history is physically removed.
fn compact(endpoint: &Endpoint, revision: u64) -> io::Result<Duration> {
    let mut connection = Connection::open(endpoint)?;
    let revision = i64::try_from(revision).expect("few revisions");
    let request = CompactionRequest { revision, physical: true }.encode_to_vec();
    let from = Instant::now();
    connection.unary(&header_block("/etcdserverpb.KV/Compact"), &request)?;
    Ok(from.elapsed())
}

/// Measures the CPU, disk writes and memory of a server without clients over `seconds`.
pub fn idle(server: &Server, seconds: u64) -> io::Result<Vec<Figure>> {
    // Wait until the server has created its first WAL segments.
    std::thread::sleep(Duration::from_secs(SETTLE_S));
    let (cpu, written, flushes) = (server.cpu()?, server.written_bytes()?, server.wal_syncs()?);
    std::thread::sleep(Duration::from_secs(seconds));
    let cpu = (server.cpu()? - cpu).as_secs_f64() / Duration::from_secs(seconds).as_secs_f64();
    Ok(vec![
        plain("idle: % of a core", cpu * 100.0),
        plain("idle: WAL syncs", server.wal_syncs()? - flushes),
        plain("idle: bytes written", float(server.written_bytes()? - written)),
        cost("idle: resident", "MB", megabytes(server.resident_bytes()?)),
    ])
}
