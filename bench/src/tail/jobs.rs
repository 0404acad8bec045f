//! The heavy work that runs beside the quiet client. Except for `quiet` and `watchers`, a job has a
//! fixed amount of work, so a server that buys a low latency by working slowly shows a longer
//! duration.

use std::io;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use prost::Message;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, HashKvRequest,
    HashKvResponse, PutResponse, RangeRequest,
};

use super::bulk;
use super::store::{Group, Store};
use crate::client::{Connection, method};
use crate::driver::messages::put;
use crate::driver::{check_interrupt, guard, pause, prefix_end};
use crate::load::disturbance::{STALLED, WATCHED_BYTES, save_snapshot, stall_watchers};
use crate::values::random;

const LISTS: u16 = 8;
/// Each list reads one of this many parts of the pods.
const LIST_PARTS: u64 = 4;
const PAGE_KEYS: u64 = 10_000;
const WRITERS: u16 = 32;
const LARGE_BYTES: usize = 1_000_000;
const LARGE_WRITES: u64 = 640;

/// The jobs, in the order in which they run. Those that remove keys are last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Job {
    /// Nothing: the baseline.
    Quiet,
    /// Eight lists at once, each of a quarter of the pods, in pages of 10000.
    Lists,
    /// One read of all keys, without their values.
    Keys,
    /// A snapshot.
    Snapshot,
    /// HashKV, a second after the snapshot.
    Hash,
    /// 32 writers replace every second pod.
    Rewrite,
    /// A physical compaction of the versions that "rewrite" has replaced.
    Compact,
    /// A physical compaction of one version.
    CompactOne,
    /// One writer updates a key with 10000 watchers that never read.
    Watchers,
    /// 32 writers put 640 values of 1 MB.
    Large,
    /// A revoke of a lease with 150000 keys.
    Revoke,
    /// One delete of 300000 keys.
    Delete,
}

/// What a job needs before it is measured.
pub struct Prepared {
    /// The revision to read at, or to compact to.
    pub revision: i64,
    _watchers: Vec<Connection>,
}

impl Job {
    /// Returns its name in `--jobs` and in reports.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no job is skipped").get_name().to_owned()
    }

    /// Returns true if it removes history.
    pub fn compacts(self) -> bool {
        matches!(self, Job::Compact | Job::CompactOne)
    }

    /// Returns for how long the quiet client goes on after the job, since a server may answer first
    /// and work afterwards. `time` is that of `--duration`.
    pub fn aftermath(self, time: Duration) -> Duration {
        match self {
            Job::Quiet | Job::Watchers => Duration::ZERO,
            Job::Snapshot => time / 3,
            _ => time / 12,
        }
    }

    /// Does what comes before the measurement. `done` are the jobs so far.
    pub fn prepare(self, store: &Store, done: &[Job]) -> io::Result<Prepared> {
        let connection = &mut store.target.connect(0)?;
        let mut watchers = Vec::new();
        match self {
            Job::Compact if !done.contains(&Job::Rewrite) => rewrite(store)?,
            Job::CompactOne => compact(store, write_marker(store, connection)?)?,
            _ => {}
        }
        let revision = write_marker(store, connection)?;
        if self == Job::Watchers {
            for _ in 0..store.at_most(STALLED.connections as u64) {
                watchers.push(stall_watchers(store.target.connect(0)?, &marker(store))?);
            }
        }
        Ok(Prepared { revision, _watchers: watchers })
    }

    /// Does the work.
    pub fn run(self, store: &Store, revision: i64, time: Duration) -> io::Result<()> {
        match self {
            Job::Quiet => pause(time),
            Job::Lists => list(store, revision),
            Job::Keys => read_keys(store),
            Job::Snapshot => {
                let bytes_min = store.pods_bytes_min(store.count(Group::Pods));
                save_snapshot(store.target.connect(0)?, bytes_min).map(drop)
            }
            Job::Hash => {
                store.call::<HashKvResponse>(method::HASH_KV, &HashKvRequest::default()).map(drop)
            }
            Job::Rewrite => rewrite(store),
            Job::Compact | Job::CompactOne => compact(store, revision),
            Job::Watchers => update_marker(store, time),
            Job::Large => write_large(store),
            Job::Revoke => store.revoke().map(drop),
            Job::Delete => delete(store),
        }
    }
}

/// The keys are numbered, so the start of a page is known without reading the one before it.
fn list(store: &Store, revision: i64) -> io::Result<()> {
    let (lists, pods) = (u64::from(LISTS), store.count(Group::Pods) / LIST_PARTS);
    let page = |number: u64| {
        let first = number % LIST_PARTS * pods;
        RangeRequest {
            key: store.key(Group::Pods, first + number / lists * PAGE_KEYS).into(),
            range_end: store.key(Group::Pods, first + pods).into(),
            limit: PAGE_KEYS.cast_signed(),
            revision,
            ..RangeRequest::default()
        }
    };
    let pages = lists * pods.div_ceil(PAGE_KEYS);
    let outcome = bulk::send(&store.target, method::RANGE, LISTS.into(), pages, page)?;
    outcome.check(store.pods_bytes_min(lists * pods))
}

fn read_keys(store: &Store) -> io::Result<()> {
    let (key, range_end) = (store.prefix.clone().into(), prefix_end(store.prefix.as_bytes()));
    let read = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
    let bytes = |group| store.count(group) * store.key(group, 0).len() as u64;
    let bytes_min = bytes(Group::Pods) + bytes(Group::Leased) + bytes(Group::Plain);
    bulk::send(&store.target, method::RANGE, 1, 1, |_| read.clone())?.check(bytes_min)
}

fn rewrite(store: &Store) -> io::Result<()> {
    let (total, put) = (store.count(Group::Pods) / 2, |it| store.put(Group::Pods, 2 * it));
    bulk::send(&store.target, method::PUT, WRITERS.into(), total, put)?.check(0)
}

fn compact(store: &Store, revision: i64) -> io::Result<()> {
    let request = CompactionRequest { revision, physical: true };
    store.call::<CompactionResponse>(method::COMPACT, &request).map(drop)
}

fn write_large(store: &Store) -> io::Result<()> {
    let request = |number: u64| {
        let key = format!("{}large/{}", store.prefix, number % u64::from(WRITERS));
        let value = store.values.value(key.as_bytes(), LARGE_BYTES);
        put(key, &value)
    };
    let total = store.at_most(LARGE_WRITES);
    bulk::send(&store.target, method::PUT, WRITERS.into(), total, request)?.check(0)
}

fn delete(store: &Store) -> io::Result<()> {
    let count = store.count(Group::Plain);
    let [key, range_end] = [0, count].map(|number| store.key(Group::Plain, number).into());
    let request = DeleteRangeRequest { key, range_end, prev_kv: false };
    let DeleteRangeResponse { deleted, .. } = store.call(method::DELETE_RANGE, &request)?;
    if deleted.cast_unsigned() != count {
        return Err(io::Error::other(format!("{deleted} of {count} keys were deleted")));
    }
    Ok(())
}

/// Returns the key that is written before each job, and that the stalled watchers watch.
fn marker(store: &Store) -> String {
    format!("{}marker", store.prefix)
}

/// Writes the [`marker`] key, and returns the revision of that write.
fn write_marker(store: &Store, connection: &mut Connection) -> io::Result<i64> {
    let request = put(marker(store), &random(WATCHED_BYTES));
    guard::Meter::default().charge(method::PUT, &request.encode_to_vec(), 0)?;
    let response: PutResponse = connection.request(method::PUT, &request)?;
    Ok(response.header.map_or(0, |header| header.revision))
}

fn update_marker(store: &Store, time: Duration) -> io::Result<()> {
    let (begin, mut connection) = (Instant::now(), store.target.connect(0)?);
    while begin.elapsed() < time {
        check_interrupt()?;
        write_marker(store, &mut connection)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::jobs::JOBS;

    /// A job that the report does not know would have no row and no target.
    #[test]
    fn the_report_has_every_job() {
        let names: Vec<String> = Job::value_variants().iter().map(|job| job.name()).collect();
        assert_eq!(names, JOBS.map(|(name, _)| name));
    }
}
