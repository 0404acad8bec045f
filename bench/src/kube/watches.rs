//! The watches of all apiservers: opens them, and records the lag and the faults of their events.

use std::io;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::{
    WatchProgressRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use ringbolt_proto::mvccpb::Event;

use super::apiservers::{Apiservers, Tag};
use super::model::{Release, WATCHES_PER_APISERVER};
use super::objects::Resource;
use super::requests::Registry;
use super::traffic::{Finished, WATCH_LAG};
use super::watcher::{Finding, Watcher};
use crate::client::{Code, Status, method};
use crate::driver::{Recorder, Reply, Stream, watch};

/// The watchers of the resources that are written.
pub struct Watches {
    /// The watchers, indexed by connection.
    watchers: Vec<Watcher>,
    /// The watch streams of all watched resources, indexed by connection.
    streams: Vec<Stream>,
    /// The revision that the cache of each connection has reached.
    reached: Vec<i64>,
    release: Release,
    revision: i64,
    apiservers: usize,
    findings: Vec<Finding>,
    /// Why the first watch that has ended did so.
    ended: Option<Status>,
}

impl Watches {
    /// Watches all changes after `revision`, and waits until the server has confirmed each watch.
    pub fn open(
        apiservers: &mut Apiservers,
        registry: &Registry,
        revision: i64,
        timeout: Duration,
    ) -> io::Result<Watches> {
        let (pool, count) = (&mut apiservers.pool, apiservers.count);
        let mut unconfirmed = count * WATCHES_PER_APISERVER;
        let mut streams = Vec::new();
        for connection in 0..unconfirmed {
            let stream = pool.open_stream(connection, method::WATCH, Tag::Watch);
            let request = registry.watch(connection / count, revision.saturating_add(1));
            pool.send(stream, &watch::create_request(request));
            streams.push(stream);
        }
        while unconfirmed > 0 {
            unconfirmed = unconfirmed.saturating_sub(watch::await_created(pool, timeout)?);
        }
        let written =
            if registry.is_recorded { WATCHES_PER_APISERVER } else { Resource::WATCHED.len() };
        let release = registry.release;
        let watchers =
            (0..count * written).map(|_| Watcher::new(release == Release::V1_37)).collect();
        Ok(Watches {
            watchers,
            reached: vec![revision; streams.len()],
            release,
            streams,
            revision,
            apiservers: count,
            findings: Vec::new(),
            ended: None,
        })
    }

    /// Returns the revision that the caches have reached.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the revision of the last event or progress notification on a connection.
    pub fn reached(&self, connection: usize) -> i64 {
        self.reached[connection]
    }

    /// Asks the watch of a connection for its progress.
    pub fn request_progress(&self, apiservers: &mut Apiservers, connection: usize) {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let request = WatchRequest { request_union }.encode_to_vec();
        apiservers.pool.send(self.streams[connection], &request);
    }

    /// Makes every apiserver expect the event of a write that has made `revision`.
    pub fn acknowledge(
        &mut self,
        write: &Finished,
        revision: i64,
        now: Instant,
        into: &mut Recorder,
    ) {
        let resources = self.watchers.chunks_mut(self.apiservers).enumerate();
        let changed = resources.filter(|(index, _)| write.resources >> index & 1 == 1);
        for watcher in changed.flat_map(|(_, watchers)| watchers) {
            watcher.acknowledge(revision, write.due, &mut self.findings);
        }
        self.record(now, into);
    }

    /// Takes a message of a watch.
    pub fn receive(&mut self, reply: Reply<Tag>, recorder: &mut Recorder) {
        let (watcher, now) = (self.watchers.get_mut(reply.connection), reply.received);
        let reached = &mut self.reached[reply.connection];
        let response = watch::response(reply.result);
        *reached = response.as_ref().map_or(0, revision_reached).max(*reached);
        match (response, watcher) {
            (Ok(response), Some(watcher)) => {
                if response.events.is_empty() && self.release == Release::V1_38 {
                    watcher.pass(*reached, &mut self.findings);
                }
                for event in response.events.chunk_by(is_same_write).map(|events| &events[0]) {
                    self.revision =
                        self.revision.max(event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
                    watcher.receive(event, now, &mut self.findings);
                }
                self.record(now, recorder);
            }
            (Ok(response), None) if response.events.is_empty() => {}
            (Ok(_), None) => {
                let status = Status::new(Code::DataLoss, "an event is outside the watched range");
                recorder.failure(WATCH_LAG, &status);
            }
            (Err(status), _) => {
                recorder.failure(WATCH_LAG, &status);
                self.ended.get_or_insert(status);
            }
        }
    }

    /// Returns the number of events of acknowledged writes that have not arrived.
    pub fn awaited(&self) -> usize {
        self.watchers.iter().map(Watcher::awaited).sum()
    }

    /// Says why the watches cannot go on, if one has ended or is more than `lag_max` behind.
    pub fn failure(&self, now: Instant, lag_max: Duration) -> Option<String> {
        if let Some(status) = &self.ended {
            return Some(format!("a watch has ended: {status}"));
        }
        let oldest = self.watchers.iter().filter_map(Watcher::oldest_due).min()?;
        (now.saturating_duration_since(oldest) > lag_max)
            .then(|| format!("a watch is more than {lag_max:?} behind the writes"))
    }

    fn record(&mut self, now: Instant, recorder: &mut Recorder) {
        for finding in self.findings.drain(..) {
            let (revision, fault) = match finding {
                Finding::Lag(lag) => {
                    recorder.success(WATCH_LAG, now.checked_sub(lag).unwrap_or(now), now);
                    continue;
                }
                Finding::Missed(revision) => (revision, "is missing"),
                Finding::Disordered(revision) => (revision, "is repeated or out of order"),
                Finding::WithoutPrevious(revision) => (revision, "has no prev_kv"),
            };
            let message = format!("the event of revision {revision} {fault}");
            recorder.failure(WATCH_LAG, &Status::new(Code::DataLoss, message));
        }
    }
}

/// A watch cache takes the revision from the header only if the message has no event.
fn revision_reached(response: &WatchResponse) -> i64 {
    match response.events.last() {
        Some(event) => event.kv.as_ref().map_or(0, |kv| kv.mod_revision),
        None if response.created => 0,
        None => response.header.as_ref().map_or(0, |header| header.revision),
    }
}

fn is_same_write(one: &Event, next: &Event) -> bool {
    let pair = one.kv.as_ref().zip(next.kv.as_ref());
    pair.is_some_and(|(one, next)| one.mod_revision == next.mod_revision && one.key != next.key)
}
