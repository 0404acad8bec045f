//! What large jobs inside the server cost its other clients: leases that expire together,
//! compaction of a long history; and what an idle server costs.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use prost::Message;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse,
};

use crate::bulk::many;
use crate::limits::{EXPIRY_S_MAX, SETTLE_S};
use crate::load::{self, Shape};
use crate::measures::{megabytes, number};
use crate::restart::all_in_checkpoint;
use crate::server::Server;
use crate::wire::{Connection, Target, head};
use crate::workload::{Workload, key, put};

const VALUE_BYTES: usize = 256;
/// One client in a closed loop: what a job does to its latency is what it does to everybody's.
const WITNESS: Shape = Shape { connections: 1, streams: 1, value_bytes: VALUE_BYTES };
/// The witness is asked this often how it fares.
const WINDOW: Duration = Duration::from_millis(250);
/// Of each window a sparing witness puts for so long: beside a job of minutes the history of all
/// that it could put would be more than what the job takes.
const SPARING: Duration = Duration::from_millis(10);
/// How long the witness is asked before a job, in seconds.
pub const QUIET_S: u64 = 3;
const LEASE_TTL: Duration = Duration::from_secs(30);
/// What a restart adds to the time of a lease. Source: etcd's default of `--election-timeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of a small request at most.
const SMALL: usize = 1024;

/// The witness's latencies, window by window.
pub type Windows = Vec<(Instant, Histogram<u64>)>;

/// A line for the report.
pub type Fact = (String, String);
/// A measure of one round, by its name.
pub type Figure = (&'static str, f64);

/// Puts of the witness while `job` runs, and what the job gives.
pub fn witnessed<T>(
    target: &Target,
    job: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Windows, T)> {
    witnessed_for(WINDOW, target, job)
}

/// The same of a witness that puts little and rests between.
pub fn sparingly_witnessed<T>(
    target: &Target,
    job: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Windows, T)> {
    witnessed_for(SPARING, target, job)
}

/// The witness puts for `time` of each window.
fn witnessed_for<T>(
    time: Duration,
    target: &Target,
    job: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Windows, T)> {
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let witness = scope.spawn(|| -> io::Result<_> {
            let mut windows = Vec::new();
            while !done.load(Ordering::Relaxed) {
                let begin = Instant::now();
                windows.push((begin, witness_for(target, time)?));
                std::thread::sleep(WINDOW - time);
            }
            Ok(windows)
        });
        let outcome = job();
        done.store(true, Ordering::Relaxed);
        let windows = witness.join().expect("the witness does not panic")?;
        Ok((windows, outcome?))
    })
}

/// The windows that touch `from..to`, as one.
pub fn merged(windows: &[(Instant, Histogram<u64>)], from: Instant, to: Instant) -> Histogram<u64> {
    let mut all = Histogram::new(3).expect("three digits");
    for (begin, window) in windows {
        // It lasts until its last put is answered.
        let end = *begin + WINDOW + Duration::from_micros(window.max());
        if *begin < to && end > from {
            all += window;
        }
    }
    all
}

/// The witness's latencies beside nothing.
pub fn quiet_for(target: &Target, seconds: u64) -> io::Result<Histogram<u64>> {
    witness_for(target, Duration::from_secs(seconds))
}

fn witness_for(target: &Target, time: Duration) -> io::Result<Histogram<u64>> {
    witness_while(target, |ran| ran < time)
}

/// The witness's latencies; a put that fails is no latency.
fn witness_while(
    target: &Target,
    goes_on: impl Fn(Duration) -> bool,
) -> io::Result<Histogram<u64>> {
    let outcome = load::run_while(target, Workload::Put, WITNESS, goes_on)?;
    match outcome.refusal() {
        Some(why) => Err(io::Error::other(format!("the puts beside it: {why}"))),
        None => Ok(outcome.latency_us),
    }
}

/// The witness beside nothing before a job and after it; `job` gives what it was like meanwhile.
fn compared<T>(
    server: &Server,
    job: impl FnOnce() -> io::Result<(Histogram<u64>, T)>,
) -> io::Result<(Histogram<u64>, Histogram<u64>, T)> {
    let settled = || server.settle().and_then(|()| quiet_for(&server.unix(), QUIET_S));
    let mut quiet = settled()?;
    let (during, outcome) = job()?;
    quiet += settled()?;
    Ok((quiet, during, outcome))
}

/// How many times as long as on a quiet server a part of the puts took; no number without puts.
pub fn times(quantile: f64, quiet: &Histogram<u64>, strained: &Histogram<u64>) -> f64 {
    if quiet.is_empty() || strained.is_empty() {
        return f64::NAN;
    }
    let at = |histogram: &Histogram<u64>| number(histogram.value_at_quantile(quantile).max(1));
    at(strained) / at(quiet)
}

/// A quantile of the witness's puts beside a job against that of a quiet server; and the ratio.
pub fn slower(
    name: &str,
    (word, quantile): (&str, f64),
    quiet: &Histogram<u64>,
    strained: &Histogram<u64>,
) -> (Fact, f64) {
    let at = |histogram: &Histogram<u64>| histogram.value_at_quantile(quantile);
    let (before, during, ratio) = (at(quiet), at(strained), times(quantile, quiet, strained));
    let text = format!(
        "{ratio:.2} × quiet ({before} µs → {during} µs, slowest {} µs, {} puts)",
        strained.max(),
        strained.len()
    );
    ((format!("{name}: put {word}, one client"), text), ratio)
}

/// `count` leases with a key each, which all expire together: a restart gives every lease its
/// whole time again.
pub fn leases(server: &mut Server, count: u64) -> io::Result<Vec<Figure>> {
    let target = server.unix();
    let id = |number: u64| i64::try_from(number + 1).expect("few leases");
    let ttl = i64::try_from(LEASE_TTL.as_secs()).expect("some seconds");
    many(&target, "/etcdserverpb.Lease/LeaseGrant", (count, SMALL), |number| {
        LeaseGrantRequest { ttl, id: id(number) }.encode_to_vec()
    })?;
    let value = Bytes::from_static(b"held");
    many(&target, "/etcdserverpb.KV/Put", (count, SMALL), |number| {
        let put = put(format!("/leased/{number:08}"), &value);
        PutRequest { lease: id(number), ..put }.encode_to_vec()
    })?;
    server.stop()?;
    server.start()?;
    // They began when the server did.
    let due = Instant::now() + LEASE_TTL + ELECTION_TIMEOUT;
    let held = leased(&target)?;
    if u64::try_from(held).ok() != Some(count) {
        return Err(io::Error::other(format!("{held} of {count} leased keys before they expire")));
    }
    std::thread::sleep(Duration::from_secs(SETTLE_S));
    let (quiet, during, (from, to)) = compared(server, || {
        let (windows, (from, to)) = witnessed(&target, || expiry(&target, held))?;
        Ok((merged(&windows, from, to), (from, to)))
    })?;
    Ok(vec![
        ("leases that expire together: s from the first to the last", (to - from).as_secs_f64()),
        (
            "leases that expire together: s after they were due",
            to.saturating_duration_since(due).as_secs_f64(),
        ),
        ("leases that expire together: put p99 ÷ quiet", times(0.99, &quiet, &during)),
        ("leases that expire together: slowest put, ms", number(during.max()) / 1e3),
    ])
}

/// When the first and the last of the `held` leased keys went.
fn expiry(target: &Target, held: i64) -> io::Result<(Instant, Instant)> {
    let limit = Instant::now() + Duration::from_secs(EXPIRY_S_MAX);
    let (mut from, mut looked) = (None, Instant::now());
    while Instant::now() < limit {
        let look = Instant::now();
        let left = leased(target)?;
        if left < held {
            // The first went after the last look that still saw it.
            from.get_or_insert(looked);
        }
        looked = look;
        if let (0, Some(from)) = (left, from) {
            return Ok((from, Instant::now()));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(io::Error::other("the leases do not expire"))
}

/// Keys below `/leased/` now.
fn leased(target: &Target) -> io::Result<i64> {
    let request = RangeRequest {
        key: Bytes::from_static(b"/leased/"),
        range_end: Bytes::from_static(b"/leased0"),
        count_only: true,
        ..RangeRequest::default()
    };
    let answer =
        Connection::open(target)?.ask(&head("/etcdserverpb.KV/Range"), &request.encode_to_vec())?;
    Ok(RangeResponse::decode(&answer[..]).map_err(io::Error::other)?.count)
}

/// Compaction of `revisions` puts over 10 000 keys, to its physical end.
pub fn compaction(server: &Server, revisions: u64) -> io::Result<Vec<Figure>> {
    let target = server.unix();
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    many(&target, "/etcdserverpb.KV/Put", (revisions, SMALL), |number| {
        put(key(number % 10_000), &value).encode_to_vec()
    })?;
    // Or one comes due in the middle of it.
    all_in_checkpoint(server)?;
    let (quiet, during, (took, after)) = compared(server, || {
        std::thread::scope(|scope| {
            let job = scope.spawn(|| compact(&target, revisions));
            let during = witness_while(&target, |_| !job.is_finished())?;
            // The smaller state makes a checkpoint due, and space goes back to the disk.
            let after = witness_for(&target, Duration::from_secs(1))?;
            Ok((during, (job.join().expect("asking does not panic")?, after)))
        })
    })?;
    Ok(vec![
        ("compaction: s", took.as_secs_f64()),
        ("compaction: put p99 ÷ quiet", times(0.99, &quiet, &during)),
        ("compaction: the same in the second after it", times(0.99, &quiet, &after)),
        ("compaction: slowest put of both, ms", number(during.max().max(after.max())) / 1e3),
    ])
}

/// How long it takes until the history below `revision` is gone.
fn compact(target: &Target, revision: u64) -> io::Result<Duration> {
    let mut connection = Connection::open(target)?;
    let revision = i64::try_from(revision).expect("few revisions");
    let request = CompactionRequest { revision, physical: true }.encode_to_vec();
    let from = Instant::now();
    if connection.ask(&head("/etcdserverpb.KV/Compact"), &request)?.is_empty() {
        return Err(io::Error::other("the compaction was refused"));
    }
    Ok(from.elapsed())
}

/// A server that nobody asks anything, for `seconds`.
pub fn idle(server: &Server, seconds: u64) -> io::Result<Vec<Figure>> {
    // The first segments are zeroed after the start.
    std::thread::sleep(Duration::from_secs(SETTLE_S));
    let (cpu, written, flushes) = (server.cpu()?, server.written_bytes()?, server.flushes()?);
    std::thread::sleep(Duration::from_secs(seconds));
    let cpu = (server.cpu()? - cpu).as_secs_f64() / Duration::from_secs(seconds).as_secs_f64();
    Ok(vec![
        ("idle: % of a core", cpu * 100.0),
        ("idle: log writes", number(server.flushes()? - flushes)),
        ("idle: bytes written", number(server.written_bytes()? - written)),
        ("idle: resident MB", megabytes(server.resident_bytes()?)),
    ])
}
