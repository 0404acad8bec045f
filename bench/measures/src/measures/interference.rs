//! How background work slows the quiet client, and what an idle server consumes.

use std::io;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_bench::{Figure, KEYS, Server, VALUE_BYTES, float, key, method, put, random};
use ringbolt_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, PutRequest};

use super::checkpoint::force_checkpoint;
use super::{DURATION, Latencies, RESIDENT, Subject, at, disturbance, megabytes, sleep};
use crate::fill::{check_key_count, count_keys, pipeline, put_each};
use crate::limits::{EXPIRY_S_MAX, SAMPLE_INTERVAL, SETTLE_S};
use crate::member::{metric, wait_until_deletes_stop, wait_until_writes_stop};
use crate::targets::{Quantity, cost, plain};

/// The CPU time of a server without clients.
pub const IDLE_CPU: Quantity = cost("% of a core", "");
pub const WAL_SYNCS: Quantity = cost("WAL syncs", "");
pub const WRITTEN: Quantity = cost("bytes written", "");
pub const OVERDUE: Quantity = cost("s after they were due", "");

/// The idle time and the TTL of the leases are this many times `--seconds`.
const LONG_FACTOR: u32 = 10;
/// A restart extends every lease by this much. Source: etcd's default `--election-timeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Upper bound on the size of a request for a lease.
const GRANT_BYTES: usize = 100;
const LEASED: &str = "/leased/";

/// Measures the CPU, disk writes and memory of a server without clients.
pub fn idle(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (server, time) = (subject.server(), LONG_FACTOR * subject.options.time());
    // Wait until the server has created its first WAL segments.
    std::thread::sleep(Duration::from_secs(SETTLE_S));
    let wal_syncs = || metric(server, "etcd_disk_wal_fsync_duration_seconds_count");
    let (syncs, written) = (wal_syncs()?, server.written_bytes()?);
    let stopwatch = subject.cluster.stopwatch()?;
    std::thread::sleep(time);
    Ok(vec![
        IDLE_CPU.of(100.0 * stopwatch.read()?.all.div_duration_f64(time)),
        WAL_SYNCS.of(wal_syncs()? - syncs),
        WRITTEN.of(float(server.written_bytes()? - written)),
        RESIDENT.of(megabytes(server.resident_bytes()?)),
    ])
}

/// Measures the simultaneous expiry of leases with one key each. A restart aligns the deadlines,
/// because it resets every lease to its full TTL.
pub fn leases(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (count, time) = (u64::from(subject.options.leases), LONG_FACTOR * subject.options.time());
    let (server, ttl) = (subject.server_mut(), time.as_secs().cast_signed());
    let id = |number: u64| number.cast_signed() + 1;
    pipeline(&server.unix(), method::LEASE_GRANT, count, GRANT_BYTES, |number| {
        LeaseGrantRequest { ttl, id: id(number) }.encode_to_vec()
    })?;
    put_each(server, count, 4, |number| PutRequest {
        lease: id(number),
        ..put(format!("{LEASED}{number:08}"), &random(4))
    })?;
    server.stop()?;
    server.start()?;
    let (due, server) = (Instant::now() + time + ELECTION_TIMEOUT, subject.server());
    wait_until_writes_stop(server)?;
    let mut quiet = subject.puts_alone()?;
    check_key_count(server, LEASED, count)?;
    let limit = due + Duration::from_secs(EXPIRY_S_MAX);
    let first = wait_for_leased_keys(server, count - 1, limit)?;
    let mut last = first;
    let during =
        subject.puts_beside(|| wait_for_leased_keys(server, 0, limit).map(|at| last = at))?;
    quiet += settled_puts(subject)?;
    let mut figures = vec![
        plain("s from the first to the last").of((last - first).as_secs_f64()),
        OVERDUE.of(last.saturating_duration_since(due).as_secs_f64()),
    ];
    figures.extend(disturbance(&quiet, &during));
    Ok(figures)
}

/// Polls until at most `left` leased keys exist, and returns that time.
fn wait_for_leased_keys(server: &Server, left: u64, limit: Instant) -> io::Result<Instant> {
    while count_keys(server, LEASED)? > left {
        if Instant::now() > limit {
            return Err(io::Error::other("the leases did not expire in time"));
        }
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    Ok(Instant::now())
}

/// Writes `--revisions` puts over 10 000 keys and measures their physical compaction.
pub fn compaction(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (server, revisions) = (subject.server(), subject.options.revisions);
    let put = |number| put(key(number % KEYS), &random(VALUE_BYTES));
    put_each(server, revisions.into(), VALUE_BYTES, put)?;
    // Otherwise a checkpoint could start during the measurement.
    force_checkpoint(server)?;
    let mut quiet = settled_puts(subject)?;
    let (mut connection, mut took) = (server.connect()?, Duration::ZERO);
    let during = subject.puts_beside(|| {
        let begin = Instant::now();
        let request = CompactionRequest { revision: revisions.into(), physical: true };
        connection.request(method::COMPACT, &request).map(|()| took = begin.elapsed())
    })?;
    // The smaller state triggers a checkpoint and the deletion of old files.
    let after = subject.puts_beside(sleep(Duration::from_secs(1)))?;
    quiet += settled_puts(subject)?;
    let mut figures = vec![DURATION.of(took.as_secs_f64())];
    figures.extend(disturbance(&quiet, &during));
    figures
        .push(plain("put p99 in the next second ÷ quiet").of(at(&after, 0.99) / at(&quiet, 0.99)));
    Ok(figures)
}

fn settled_puts(subject: &Subject) -> io::Result<Latencies> {
    wait_until_deletes_stop(subject.server())?;
    subject.puts_alone()
}
