//! The cost of saving a snapshot, and of converting etcd's data directory.
//!
//! The client discards what it receives. Writing it to the servers' disk would measure that disk.

use std::io;
use std::time::{Duration, Instant};

use ringbolt_bench::{
    Connection, Figure, LARGE_QUOTA, Product, Server, Spread, put, result_of, save_snapshot,
};

use super::{Subject, disturbance, mebibytes};
use crate::fill::{POD_BYTES, check_key_count, numbered_key, pod, put_each};
use crate::limits::SAMPLE_INTERVAL;
use crate::member::wait_until_deletes_stop;
use crate::targets::{Quantity, cost};

/// The time of a save on an idle server.
pub const SAVE: Quantity = cost("save", "s");
pub const EXTRA_RESIDENT: Quantity = cost("extra resident", "MiB");
pub const BUSY_SAVE: Quantity = cost("save beside puts", "s");
pub const PER_GB: Quantity = cost("s per GB", "");

const PREFIX: &str = "/snapshot";

/// In each round, saves once on an idle server and then repeatedly beside the quiet client. The
/// memory is taken from the first save, because the puts need some too.
pub fn saves(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (server, time) = (subject.server(), subject.options.time());
    fill(subject, server)?;
    let (endpoint, bytes) = (server.tcp(), subject.pods() * POD_BYTES as u64);
    let save = || save_snapshot(Connection::open(&endpoint)?, bytes);
    let mut figures = Vec::new();
    for _ in 0..subject.options.common.rounds {
        wait_until_deletes_stop(server)?;
        let (took, extra_bytes) = with_extra_memory(server, save)?;
        let (mut quiet, mut busy_s) = (subject.puts_alone()?, Vec::new());
        let during = subject.puts_beside(|| {
            let begin = Instant::now();
            while begin.elapsed() < time {
                busy_s.push(save()?.as_secs_f64());
            }
            Ok(())
        })?;
        quiet += subject.puts_alone()?;
        figures.extend([
            SAVE.of(took.as_secs_f64()),
            per_gigabyte(subject, took),
            EXTRA_RESIDENT.of(mebibytes(extra_bytes)),
            BUSY_SAVE.of(Spread::of(busy_s).map_or(f64::NAN, |spread| spread.median)),
        ]);
        figures.extend(disturbance(&quiet, &during));
    }
    Ok(figures)
}

/// Fills an etcd, starts Ringbolt on its directory, and measures the time to the first read.
pub fn conversion(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    // The subject is a Ringbolt, so that the figures count as Ringbolt's. Its store is not needed.
    subject.server_mut().stop()?;
    let (common, directory) = (&subject.options.common, subject.directory.join("converted"));
    let etcd = Server::new(&common.program(Product::Etcd)?, &directory, common.port + 2)?;
    let mut server = etcd.with_flag(LARGE_QUOTA);
    server.start()?;
    fill(subject, &server)?;
    server.stop()?;
    server.set_binary(&common.program(Product::Ringbolt)?)?;
    let took = server.start()?;
    check_key_count(&server, PREFIX, subject.pods())?;
    Ok(vec![cost("to the first read", "s").of(took.as_secs_f64()), per_gigabyte(subject, took)])
}

fn fill(subject: &Subject, server: &Server) -> io::Result<()> {
    let put = |number| put(numbered_key(PREFIX, number), &pod(subject.options.values, number));
    put_each(server, subject.pods(), POD_BYTES, put)
}

fn per_gigabyte(subject: &Subject, took: Duration) -> Figure {
    PER_GB.of(took.as_secs_f64() * 1000.0 / f64::from(subject.options.store_megabytes))
}

/// Returns the result of `job`, and by how much the server's resident memory grew meanwhile.
fn with_extra_memory<T: Send>(
    server: &Server,
    job: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<(T, u64)> {
    let before = server.resident_bytes()?;
    std::thread::scope(|scope| {
        let (job, mut peak) = (scope.spawn(job), before);
        while !job.is_finished() {
            std::thread::sleep(SAMPLE_INTERVAL);
            peak = peak.max(server.resident_bytes()?);
        }
        Ok((result_of(job)?, peak - before))
    })
}
