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
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use rustix::fs::{Advice, fadvise};

use super::Subject;
use super::big_store::{check_key_count, store_keys};
use super::device::Counters;
use super::slow_disk::{cycle, stored_bytes, wal_bytes};
use crate::client::method;
use crate::driver::messages::{compare_and_put, current_revision, put};
use crate::kube::replica_set;
use crate::limits::BULK_KEYS_PER_TXN;
use crate::load::fill::pipeline;
use crate::load::workload::key;
use crate::measures::results::{cost, plain};
use crate::measures::{POD_BYTES, megabytes};
use crate::report::model::Figure;
use crate::server::Server;
use crate::server::scratch::sync_file_system;
use crate::values::{self, Kind};

/// The name of [`pods`].
pub const PODS: &str = "cold start";
/// The name of [`similar_pods`].
pub const SIMILAR_PODS: &str = "start with similar pods";
/// The name of [`small_keys`].
pub const SMALL_KEYS: &str = "start with small keys";

const SMALL_VALUE_BYTES: usize = 100;
/// Half of the keys are updated in this many steps, each followed by a compaction.
const UPDATE_STEPS: u64 = 5;

/// What a store holds.
struct Contents<'a> {
    keys: u64,
    value_bytes: usize,
    /// The puts in one transaction of the fill.
    fill_batch: usize,
    /// Returns the next value of the key with this number.
    value: &'a dyn Fn(u64) -> Bytes,
}

/// Measures with `--store-megabytes` of 10 KB values, which are random unless `--values` is given.
pub fn pods(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    let kind = subject.setup.options.values.unwrap_or(Kind::Random);
    let value = &|number| kind.value(key(number).as_bytes(), POD_BYTES);
    let keys = store_keys(subject);
    measure(subject, &Contents { keys, value_bytes: POD_BYTES, fill_batch: 1, value })
}

/// Measures with `--store-megabytes` of pods that resemble each other as in a real cluster.
pub fn similar_pods(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    let value = &|number| values::POD.value(replica_set(number), number, POD_BYTES);
    let keys = store_keys(subject);
    measure(subject, &Contents { keys, value_bytes: POD_BYTES, fill_batch: 1, value })
}

/// Measures with `--keys` random values of 100 B.
pub fn small_keys(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    let contents = Contents {
        keys: subject.setup.options.keys as u64,
        value_bytes: SMALL_VALUE_BYTES,
        fill_batch: BULK_KEYS_PER_TXN,
        value: &|_| values::random(SMALL_VALUE_BYTES),
    };
    measure(subject, &contents)
}

/// Fills one store, and takes all rounds on it.
fn measure(subject: Subject<'_>, contents: &Contents<'_>) -> io::Result<Vec<Figure>> {
    let keys = contents.keys;
    if keys == 0 {
        return Ok(Vec::new());
    }
    subject.with_cluster(&[], |cluster| {
        let server = &mut cluster.members[0];
        contents.fill(server)?;
        let mut figures = Vec::new();
        for _ in 0..subject.setup.rounds {
            if subject.is_ours {
                figures.extend(run_for_a_while(server, contents)?);
            }
            figures.extend(three_starts(server, keys)?);
        }
        Ok(figures)
    })
}

/// Brings Ringbolt midway between two checkpoints. At Kubernetes' rate that would take minutes, so
/// the updates run at full speed.
fn run_for_a_while(server: &Server, contents: &Contents<'_>) -> io::Result<Vec<Figure>> {
    cycle(std::slice::from_ref(server), server, |_| Ok(()))?;
    let checkpoints = server.checkpoints()?;
    contents.update_half(server)?;
    if server.checkpoints()? != checkpoints {
        return Err(io::Error::other("the updates began a checkpoint; use a larger store"));
    }
    let (stored, wal) = (stored_bytes(server)? / 1e6, wal_bytes(server)? / 1e6);
    Ok(vec![plain("stored MB", stored), plain("MB of WAL", wal)])
}

/// Starts the server after `kill -9`, then without the page cache, and then after `kill -9` again.
fn three_starts(server: &mut Server, keys: u64) -> io::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    let mut start = |server: &mut Server, time_name: &str, read_name: &str| {
        let before = Counters::of(server.directory());
        figures.push(cost(time_name, "s", server.start()?.as_secs_f64()));
        let device = Counters::since(before, server.directory());
        figures.extend(device.map(|it| cost(read_name, "MB", megabytes(it.read_bytes))));
        check_key_count(server, keys)
    };
    server.kill();
    start(server, "after kill -9 of the writer,", "read after kill -9 of the writer,")?;
    server.stop()?;
    sync_file_system(server.directory())?;
    drop_cache(server.directory())?;
    start(server, "to the first read,", "read,")?;
    server.kill();
    start(server, "again after kill -9, with the page cache,", "read again,")?;
    Ok(figures)
}

impl Contents<'_> {
    fn fill(&self, server: &Server) -> io::Result<()> {
        let batch = self.fill_batch as u64;
        let txn_bytes = self.fill_batch * (key(0).len() + self.value_bytes);
        pipeline(&server.tcp(), method::TXN, self.keys.div_ceil(batch), txn_bytes, |txn| {
            let success = (txn * batch..self.keys.min((txn + 1) * batch))
                .map(|number| put(key(number), &(self.value)(number)))
                .map(|put| RequestOp { request: Some(Request::RequestPut(put)) })
                .collect();
            TxnRequest { success, ..TxnRequest::default() }.encode_to_vec()
        })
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
            let _: CompactionResponse = connection.request("/etcdserverpb.KV/Compact", &request)?;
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
