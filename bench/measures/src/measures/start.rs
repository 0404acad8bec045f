//! The time from the start of a member to its first read, with and without the page cache.
//!
//! A process that has just started has read all its files, so a second start may find them cached.
//! A member that has run for a day has replaced those files with its own. Each round therefore
//! begins by letting Ringbolt write a checkpoint and half a WAL, and kills that process first.
//!
//! etcd keeps the store as it was filled, because a compaction on a slow disk can take it minutes.

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use ringbolt_bench::{
    Figure, Kind, PREFIX, Server, compare_and_put, current_revision, key, method, put, random,
    sync_file_system,
};
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, RangeRequest, RangeResponse,
};
use rustix::fs::{Advice, fadvise};

use super::checkpoint::{cycle, stored_bytes, wal_bytes};
use super::device::Counters;
use super::{Subject, megabytes};
use crate::fill::{POD_BYTES, check_key_count, pipeline, pod, put_each, put_in_bulk};
use crate::targets::{Quantity, cost, plain};

/// The time to the first read after a crash, with the page cache.
pub const AFTER_KILL: Quantity = cost("after kill -9 of the writer", "s");
pub const COLD: Quantity = cost("to the first read", "s");
const AGAIN: Quantity = cost("again after kill -9, with the page cache", "s");

const SMALL_VALUE_BYTES: usize = 100;
/// Half of the keys are updated in this many steps, each followed by a compaction.
const UPDATE_STEPS: u64 = 5;

/// What a store holds.
struct Contents {
    keys: u64,
    value_bytes: usize,
    /// Returns the next value of the key with this number.
    value: fn(u64) -> Bytes,
}

/// Measures with `--store-megabytes` of random 10 KB values.
pub fn random_pods(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let value = |number| pod(Kind::Random, number);
    measure(subject, &Contents { keys: subject.pods(), value_bytes: POD_BYTES, value })
}

/// Measures with `--store-megabytes` of pods that resemble each other as in a real cluster.
pub fn similar_pods(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let value = |number| pod(Kind::Similar, number);
    measure(subject, &Contents { keys: subject.pods(), value_bytes: POD_BYTES, value })
}

/// Measures with `--keys` random values of 100 B.
pub fn small_keys(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (keys, value) = (subject.options.keys.into(), |_| random(SMALL_VALUE_BYTES));
    measure(subject, &Contents { keys, value_bytes: SMALL_VALUE_BYTES, value })
}

/// Fills one store, and takes all rounds on it.
fn measure(subject: &mut Subject, contents: &Contents) -> io::Result<Vec<Figure>> {
    contents.fill(subject.server())?;
    let mut figures = Vec::new();
    for _ in 0..subject.options.common.rounds {
        if subject.cluster.is_ours() {
            figures.extend(run_for_a_while(subject.server(), contents)?);
        }
        figures.extend(three_starts(subject.server_mut(), contents.keys)?);
    }
    Ok(figures)
}

/// Brings Ringbolt midway between two checkpoints. At Kubernetes' rate that would take minutes, so
/// the updates run at full speed.
fn run_for_a_while(server: &Server, contents: &Contents) -> io::Result<Vec<Figure>> {
    cycle(std::slice::from_ref(server), server, |_| Ok(()))?;
    let checkpoints = server.checkpoints()?;
    contents.update_half(server)?;
    if server.checkpoints()? != checkpoints {
        return Err(io::Error::other("the updates began a checkpoint; use a larger store"));
    }
    let (stored, wal) = (stored_bytes(server)? / 1e6, wal_bytes(server)? / 1e6);
    Ok(vec![plain("stored MB").of(stored), plain("MB of WAL").of(wal)])
}

/// Starts the server after `kill -9`, then without the page cache, and then after `kill -9` again.
fn three_starts(server: &mut Server, keys: u64) -> io::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    let mut start = |server: &mut Server, time: Quantity, read_name| {
        let before = Counters::of(server.directory());
        figures.push(time.of(server.start()?.as_secs_f64()));
        let device = Counters::since(before, server.directory());
        figures.extend(device.map(|it| cost(read_name, "MB").of(megabytes(it.read_bytes))));
        check_key_count(server, PREFIX, keys)
    };
    server.kill();
    start(server, AFTER_KILL, "read after kill -9 of the writer")?;
    server.stop()?;
    sync_file_system(server.directory())?;
    drop_cache(server.directory())?;
    start(server, COLD, "read")?;
    server.kill();
    start(server, AGAIN, "read again")?;
    Ok(figures)
}

impl Contents {
    fn fill(&self, server: &Server) -> io::Result<()> {
        let put = |number| put(key(number), &(self.value)(number));
        if self.value_bytes == POD_BYTES {
            put_each(server, self.keys, self.value_bytes, put)
        } else {
            put_in_bulk(server, self.keys, self.value_bytes, put)
        }
    }

    /// Updates half of the keys in transactions with a compare, as Kubernetes does, because only
    /// those writes are logged as patches. The compactions keep the stored size near that of the
    /// current values.
    fn update_half(&self, server: &Server) -> io::Result<()> {
        let step_keys = self.keys / 2 / UPDATE_STEPS;
        if step_keys == 0 {
            return Ok(());
        }
        let mut connection = server.connect()?;
        for first in (0..UPDATE_STEPS).map(|step| step * step_keys) {
            let (key, range_end) = (key(first).into(), key(first + step_keys).into());
            let request = RangeRequest { key, range_end, keys_only: true, ..Default::default() };
            let RangeResponse { kvs, .. } = connection.request(method::RANGE, &request)?;
            let txn_bytes = 3 * request.key.len() + self.value_bytes;
            pipeline(&server.tcp(), method::TXN, kvs.len() as u64, txn_bytes, |index| {
                let old = &kvs[usize::try_from(index).expect("an index")];
                let name = String::from_utf8_lossy(&old.key).into_owned();
                let value = (self.value)(first + index);
                compare_and_put(name, old.mod_revision, &value).encode_to_vec()
            })?;
            let revision = current_revision(&mut connection)?;
            let request = CompactionRequest { revision, physical: true };
            let _: CompactionResponse = connection.request(method::COMPACT, &request)?;
        }
        Ok(())
    }
}

/// Evicts the clean pages of all files below `path` from the page cache.
fn drop_cache(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        std::fs::read_dir(path)?.try_for_each(|entry| drop_cache(&entry?.path()))?;
    } else if path.is_file() {
        fadvise(File::open(path)?, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}
