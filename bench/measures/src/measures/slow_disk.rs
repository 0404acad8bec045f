//! What shows only on a slow disk with a journal: puts at equal rates, and checkpoints.
//! `tests/suites/disks.sh` runs each measure on the model of a disk that its target assumes.

use std::io;
use std::time::Duration;

use ringbolt_bench::{Figure, Load, OwnedKey, Request, Server, Shape, float, sync_file_system};

use super::checkpoint::{cycle, stored_bytes};
use super::device::Counters;
use super::{FAILED, Subject, at, disturbance, quiet_puts, sleep};
use crate::fill::POD_BYTES;
use crate::limits::CHECKPOINT_POLL_INTERVAL;
use crate::member::wait_until_writes_stop;
use crate::targets::{Quantity, cost, plain};

/// The median latency, from the time at which a put was due.
pub const PUT_P50: Quantity = cost("put p50", "ms");
pub const DEVICE_WRITES: Quantity = cost("device writes per put", "");
pub const OVERLAP: Quantity = cost("s of writing by a quorum", "");
pub const GROWTH: Quantity = cost("after ÷ before", "");
/// The part of a measure that has small values.
pub const SMALL: &str = "500 B";

const SMALL_PUTS: (&str, usize) = (SMALL, 500);
const POD_PUTS: (&str, usize) = ("10000 B", POD_BYTES);
const BURST: Shape = Shape { connections: 3, streams: 100, value_bytes: POD_BYTES };
const BURST_KEYS: u64 = 4000;
/// A rate so low that no two puts share a disk write, even on an SD card.
const LONE_PER_S: u32 = 50;
const WARM_UP: Duration = Duration::from_secs(1);
/// The checkpoints over which [`space`] measures. The third is the first that can reuse the file of
/// another.
const SPACE_CYCLES: usize = 3;

/// Measures lone puts, small and of 10 KB, after a burst of 40 MB.
pub fn after_burst(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    burst(subject.server(), BURST_KEYS)?;
    paced(subject, &[SMALL_PUTS, POD_PUTS], LONE_PER_S)
}

/// Measures more puts per second than a small cloud volume has IOPS.
pub fn steady(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    paced(subject, &[SMALL_PUTS], 1000)
}

/// Measures Ringbolt's puts through one checkpoint of each member and after it, in all rounds.
pub fn checkpoints(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (leader, members) = (subject.server(), &subject.cluster.members);
    // Keep the rate low. Members take turns to write their checkpoints only until the WAL has grown
    // by much, which happens soon in a small store. Half of the calls are gets.
    let calls_per_s = 2 * (LONE_PER_S / u32::try_from(members.len()).expect("few members"));
    burst(leader, subject.pods())?;
    let mut figures = Vec::new();
    for _ in 0..subject.options.common.rounds {
        let (cycle, during) = cycle(members, leader, |is_running| {
            quiet_puts(leader, calls_per_s, || {
                while is_running() {
                    std::thread::sleep(CHECKPOINT_POLL_INTERVAL);
                }
                Ok(())
            })
        })?;
        wait_until_writes_stop(leader)?;
        let quiet = quiet_puts(leader, calls_per_s, sleep(subject.options.time()))?;
        figures.extend(disturbance(&quiet, &during));
        figures.push(plain("s of writing").of(cycle.writing.as_secs_f64()));
        figures.extend((members.len() > 1).then(|| OVERLAP.of(cycle.overlap.as_secs_f64())));
    }
    Ok(figures)
}

/// Measures the peak size of Ringbolt's directory through checkpoints, before and after a restart.
pub fn space(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let peak = |server: &Server| {
        let mut bytes = 0;
        for _ in 0..SPACE_CYCLES {
            let (cycle, ()) = cycle(std::slice::from_ref(server), server, |_| Ok(()))?;
            bytes = bytes.max(cycle.disk_bytes_max);
        }
        io::Result::Ok(float(bytes) / stored_bytes(server)?)
    };
    let (pods, server) = (subject.pods(), subject.server_mut());
    burst(server, pods)?;
    let before = peak(server)?;
    server.stop()?;
    server.start()?;
    let after = peak(server)?;
    Ok(vec![
        plain("÷ stored size, before a restart").of(before),
        plain("÷ stored size, after it").of(after),
        GROWTH.of(after / before),
    ])
}

/// Creates `keys` pods with many calls in flight.
fn burst(server: &Server, keys: u64) -> io::Result<()> {
    let mut load = Load::new(Request::Update, BURST);
    (load.calls_max, load.keys) = (keys, OwnedKey::first(keys));
    match load.run(&server.tcp(), |_| true)?.failure() {
        Some(reason) => Err(io::Error::other(format!("while filling the store, {reason}"))),
        None => Ok(()),
    }
}

/// Measures puts of each size for `--seconds`, once the disk has finished its earlier work.
fn paced(subject: &Subject, sizes: &[(&'static str, usize)], rate: u32) -> io::Result<Vec<Figure>> {
    let (server, mut figures, mut failed) = (subject.server(), Vec::new(), 0);
    for &(part, value_bytes) in sizes {
        let shape = Shape { connections: 1, streams: 250, value_bytes };
        let mut load = Load { per_second: Some(rate), ..Load::new(Request::Put, shape) };
        wait_until_writes_stop(server)?;
        sync_file_system(server.directory())?;
        load.run(&server.tcp(), |ran| ran < WARM_UP)?;
        let before = Counters::of(server.directory());
        let outcome = load.run(&server.tcp(), |ran| ran < subject.options.time())?;
        let writes = Counters::since(before, server.directory()).map(|it| float(it.writes));
        outcome.failure().inspect(|reason| eprintln!("warning: {reason}"));
        failed += outcome.failed;
        let latencies = &outcome.latency_us;
        figures.extend([
            PUT_P50.at(part).of(at(latencies, 0.5) / 1e3),
            cost("put p99", "ms").at(part).of(at(latencies, 0.99) / 1e3),
            DEVICE_WRITES.at(part).of(writes.unwrap_or(f64::NAN) / float(latencies.len())),
        ]);
    }
    figures.push(FAILED.of(float(failed)));
    Ok(figures)
}
