//! What shows only on a slow disk with a journal: puts at equal rates, and checkpoints.
//! `tests/suites/disks.sh` runs each measure on the model of a disk that its target assumes.

use std::ffi::OsString;
use std::io;
use std::time::{Duration, Instant};

use super::big_store::{fill, store_keys};
use super::device::Counters;
use super::{FAILED, Subject, latency_ms};
use crate::driver::float;
use crate::limits::CHECKPOINT_POLL_INTERVAL;
use crate::load::workload::Workload;
use crate::load::{Load, Outcome, Shape, result_of};
use crate::measures::restart::send_noops;
use crate::measures::results::{cost, plain};
use crate::measures::{POD_BYTES, megabytes};
use crate::report::model::Figure;
use crate::server::Server;
use crate::server::scratch::sync_file_system;

/// The name of [`checkpoints`] with one member.
pub const CHECKPOINT: &str = "during a checkpoint";
/// The name of [`checkpoints`] with three members.
pub const TURNS: &str = "three members, checkpoint turns";

const SMALL_BYTES: usize = 500;
const BURST_KEYS: u64 = 4000;
/// A rate so low that no two puts share a disk write, even on an SD card.
const LONE_PER_S: u32 = 50;
const WARM_UP: Duration = Duration::from_secs(1);
/// A checkpoint is due when the WAL exceeds both this and the stored size, if not earlier.
const DUE_BYTES_MIN: f64 = 64.0 * 1024.0 * 1024.0;
/// How far the WAL is grown beyond the size at which a checkpoint is due, because the server checks
/// only now and then. With much more, members would stop taking turns to write theirs.
const OVERDUE_BYTES: f64 = 1.1e6;
/// The WAL grows in steps of 512 KiB.
const NOOPS_PER_STEP: u64 = 32;
const CYCLE_TIME_MAX: Duration = Duration::from_secs(600);
/// The checkpoints over which [`space`] measures. The third is the first that can reuse the file of
/// another.
const SPACE_CYCLES: usize = 3;

/// What was sampled until every member had written a checkpoint.
#[derive(Default)]
pub struct Cycle {
    /// The time in which any member was writing one.
    writing: Duration,
    /// The time in which several were.
    overlap: Duration,
    disk_bytes_max: u64,
}

/// Measures lone puts, small and of 10 KB, after a burst of 40 MB.
pub fn after_burst(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    subject.with_cluster(&[], |cluster| {
        let server = &cluster.members[0];
        fill(subject, server, BURST_KEYS)?;
        let small = paced(subject, server, SMALL_BYTES, LONE_PER_S)?;
        Ok([small, paced(subject, server, POD_BYTES, LONE_PER_S)?].concat())
    })
}

/// Measures more puts per second than a small cloud volume has IOPS.
pub fn steady(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    subject.with_cluster(&[], |cluster| paced(subject, &cluster.members[0], SMALL_BYTES, 1000))
}

/// Measures Ringbolt's puts through one checkpoint of each member and after it, in all rounds.
pub fn checkpoints(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    if !subject.is_ours || store_keys(subject) == 0 {
        return Ok(Vec::new());
    }
    let time = Duration::from_secs(subject.setup.options.seconds);
    // Keep the rate low. Members take turns to write their checkpoints only until the WAL has grown
    // by much, which happens soon in a small store.
    let rate = LONE_PER_S / u32::from(subject.setup.members);
    subject.with_cluster(&[], |cluster| {
        let leader = &cluster.members[cluster.leader()?.index];
        fill(subject, leader, store_keys(subject))?;
        let mut figures = Vec::new();
        for _ in 0..subject.setup.rounds {
            let (cycle, during) = cycle(&cluster.members, leader, |is_running| {
                puts(leader, SMALL_BYTES, rate, |_| is_running())
            })?;
            leader.wait_until_writes_stop()?;
            let quiet = puts(leader, SMALL_BYTES, rate, |ran| ran < time)?;
            subject.warn(during.failure().or(quiet.failure()));
            figures.extend(percentiles("put", &during));
            figures.extend(percentiles("quiet put", &quiet));
            figures.extend([
                plain("put p50 ÷ quiet", latency_ms(&during, 0.5) / latency_ms(&quiet, 0.5)),
                plain("s of writing", cycle.writing.as_secs_f64()),
                plain(FAILED, float(during.failed + quiet.failed)),
            ]);
            if cluster.members.len() > 1 {
                figures.push(plain("s of writing by a quorum", cycle.overlap.as_secs_f64()));
            }
        }
        Ok(figures)
    })
}

/// Measures the peak size of Ringbolt's directory through checkpoints, before and after a restart.
pub fn space(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    if !subject.is_ours || store_keys(subject) == 0 {
        return Ok(Vec::new());
    }
    let peak = |members: &[Server]| {
        let mut bytes = 0;
        for _ in 0..SPACE_CYCLES {
            bytes = bytes.max(cycle(members, &members[0], |_| Ok(()))?.0.disk_bytes_max);
        }
        io::Result::Ok(megabytes(bytes) * 1e6 / stored_bytes(&members[0])?)
    };
    subject.with_cluster(&[], |cluster| {
        fill(subject, &cluster.members[0], store_keys(subject))?;
        let before = peak(&cluster.members)?;
        cluster.members[0].stop()?;
        cluster.members[0].start()?;
        let after = peak(&cluster.members)?;
        Ok(vec![
            plain("÷ stored size, before a restart", before),
            plain("÷ stored size, after it", after),
            plain("after ÷ before", after / before),
        ])
    })
}

/// Measures puts for `--seconds`, once the disk has finished its earlier work.
fn paced(subject: Subject<'_>, server: &Server, size: usize, rate: u32) -> io::Result<Vec<Figure>> {
    let time = Duration::from_secs(subject.setup.options.seconds);
    server.wait_until_writes_stop()?;
    sync_file_system(server.directory())?;
    puts(server, size, rate, |ran| ran < WARM_UP)?;
    let before = Counters::of(server.directory());
    let outcome = puts(server, size, rate, |ran| ran < time)?;
    subject.warn(outcome.failure());
    let mut figures = percentiles(&format!("{size} B, put"), &outcome).to_vec();
    if let Some(device) = Counters::since(before, server.directory()) {
        let each = float(device.writes) / float(outcome.latency_us.len());
        figures.push(plain(&format!("{size} B, device writes per put"), each));
    }
    figures.push(plain(&format!("{size} B, {FAILED}"), float(outcome.failed)));
    Ok(figures)
}

fn puts(
    server: &Server,
    value_bytes: usize,
    rate: u32,
    should_continue: impl Fn(Duration) -> bool,
) -> io::Result<Outcome> {
    let shape = Shape { connections: 1, streams: 250, value_bytes };
    let mut load = Load { per_second: Some(rate), ..Load::new(Workload::Put, shape) };
    load.run(&server.tcp(), should_continue)
}

fn percentiles(name: &str, outcome: &Outcome) -> [Figure; 2] {
    [("p50", 0.5), ("p99", 0.99)]
        .map(|(at, quantile)| cost(&format!("{name} {at}"), "ms", latency_ms(outcome, quantile)))
}

/// Grows the WAL until a checkpoint is due on every member, runs `job`, and waits for those
/// checkpoints. `job` gets a function that tells whether one is outstanding.
pub fn cycle<T>(
    members: &[Server],
    leader: &Server,
    job: impl FnOnce(&dyn Fn() -> bool) -> io::Result<T>,
) -> io::Result<(Cycle, T)> {
    for member in members {
        if let (_, true) = member.checkpoints()? {
            // The fill has started a checkpoint. Wait until it is complete and recorded, because
            // only then does the WAL's size drop.
            member.wait_for_checkpoint()?;
            member.wait_until_writes_stop()?;
        }
    }
    let old = members.iter().map(Server::wait_for_checkpoint).collect::<io::Result<Vec<_>>>()?;
    let due_bytes = stored_bytes(leader)?.max(DUE_BYTES_MIN) + OVERDUE_BYTES;
    std::thread::scope(|scope| {
        let sampling = scope.spawn(|| sample(members, &old));
        for (member, old) in members.iter().zip(&old) {
            while wal_bytes(member)? < due_bytes
                && member.checkpoints()? == (old.clone(), false)
                && !sampling.is_finished()
            {
                send_noops(leader, NOOPS_PER_STEP)?;
            }
        }
        let result = job(&|| !sampling.is_finished())?;
        Ok((result_of(sampling)?, result))
    })
}

/// Samples until each member has a checkpoint other than its `old` one, and has recorded it.
fn sample(members: &[Server], old: &[Option<OsString>]) -> io::Result<Cycle> {
    let (begin, mut cycle) = (Instant::now(), Cycle::default());
    while begin.elapsed() < CYCLE_TIME_MAX {
        let (step, mut writers, mut is_done) = (Instant::now(), 0, true);
        std::thread::sleep(CHECKPOINT_POLL_INTERVAL);
        for (member, old) in members.iter().zip(old) {
            if member.resident_bytes()? == 0 {
                return Err(io::Error::other("a member has exited"));
            }
            let (newest, is_writing) = member.checkpoints()?;
            writers += u32::from(is_writing);
            is_done &= newest != *old;
            cycle.disk_bytes_max = cycle.disk_bytes_max.max(member.disk_bytes()?);
        }
        cycle.writing += step.elapsed() * u32::from(writers > 0);
        cycle.overlap += step.elapsed() * u32::from(writers > 1);
        for member in members {
            is_done = is_done && wal_bytes(member)? < DUE_BYTES_MIN;
        }
        if is_done {
            return Ok(cycle);
        }
    }
    Err(io::Error::other("a member did not complete the checkpoint that was due"))
}

/// Returns the size of the WAL after the newest checkpoint.
pub fn wal_bytes(server: &Server) -> io::Result<f64> {
    server.metric("ringbolt_log_bytes_since_checkpoint")
}

/// Returns the stored size.
pub fn stored_bytes(server: &Server) -> io::Result<f64> {
    server.metric("ringbolt_store_stored_bytes")
}
