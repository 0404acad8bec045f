//! Creates watchers, puts their keys, and times each event from the moment its put was due.

use std::io;
use std::time::Instant;

use hashbrown::HashMap;
use prost::Message;
use ringbolt_proto::etcdserverpb::{PutResponse, WatchCreateRequest};

use super::Setup;
use super::data::Data;
use crate::client::{Code, Status, method};
use crate::driver::pacing::{Requests, Tag, record};
use crate::driver::{Pool, Recorder, Reply, progress, watch};
use crate::limits::{WATCH_CREATES_MAX, WATCH_PUTS_AHEAD_MAX, WATCHERS_MAX};
use crate::report::model::{Better, Figure};

const EVENT: usize = 0;
const PUT: usize = 1;

/// Who watches what.
pub struct Layout {
    /// Number of streams.
    pub streams: u32,
    /// Number of watchers on each.
    pub per_stream: u32,
    /// The numbers of the watched keys, which may repeat. Watchers and puts take them in turn.
    pub keys: Vec<u64>,
    /// Whether events carry the previous value.
    pub prev_kv: bool,
}

/// The watchers of a run, and the events that they are still to get.
pub struct Watchers {
    data: Data,
    keys: Vec<u64>,
    /// The number of watchers of each key.
    audience: HashMap<u64, u64>,
    /// The revision of the last event, by stream and watch id.
    last_revisions: HashMap<(usize, i64), i64>,
    deliveries: Deliveries,
}

/// Matches events with puts by revision. An event can arrive before its put's response.
#[derive(Default)]
struct Deliveries {
    by_revision: HashMap<i64, Delivery>,
    /// Events of acknowledged puts that have not arrived.
    awaited: u64,
}

enum Delivery {
    Early(Vec<Instant>),
    Acknowledged { due: Instant, awaited: u64 },
}

impl Watchers {
    /// Opens the streams, and waits until the server has confirmed every watcher.
    pub fn create(setup: Setup, mut data: Data, layout: Layout) -> io::Result<Watchers> {
        let (Setup { pool, target, run, .. }, begin) = (setup, Instant::now());
        let count = u64::from(layout.streams) * u64::from(layout.per_stream);
        if count > WATCHERS_MAX {
            let text = format!("{count} watchers are too many; the limit is {WATCHERS_MAX}");
            return Err(io::Error::other(text));
        }
        let open =
            |index| pool.open_stream(index % pool.connections(), method::WATCH, Tag::Other(index));
        let streams: Vec<_> = (0..layout.streams as usize).map(open).collect();
        let wanted = streams.iter().flat_map(|stream| (0..layout.per_stream).map(move |_| *stream));
        let mut wanted = wanted.zip(layout.keys.iter().cycle());
        let (mut audience, mut pending) = (HashMap::new(), 0);
        let bar = progress::bar("creating watchers", count);
        while bar.position() < count {
            for (stream, number) in wanted.by_ref().take(WATCH_CREATES_MAX - pending) {
                let (key, prev_kv) = (data.key(*number), layout.prev_kv);
                let create = WatchCreateRequest { key, prev_kv, ..WatchCreateRequest::default() };
                pool.send(stream, &watch::create_request(create));
                *audience.entry(*number).or_default() += 1;
                pending += 1;
            }
            let created = watch::await_created(pool, target.timeout)?;
            pending = pending.saturating_sub(created);
            bar.inc(created as u64);
        }
        let us = begin.elapsed().as_secs_f64() * 1e6;
        run.figures.push(Figure::new("time to create the watchers", "µs", us, Better::Lower));
        let (last_revisions, deliveries) = (HashMap::new(), Deliveries::default());
        Ok(Watchers { data, keys: layout.keys, audience, last_revisions, deliveries })
    }

    fn key_of(&self, number: u64) -> u64 {
        self.keys[usize::try_from(number % self.keys.len() as u64).expect("an index")]
    }

    fn take_events(&mut self, stream: usize, reply: Reply<Tag>, recorder: &mut Recorder) {
        let response = match watch::response(reply.result) {
            Ok(response) => response,
            Err(status) => {
                recorder.failure(EVENT, &status);
                return recorder.end(format!("a watcher has ended: {status}"));
            }
        };
        let last = self.last_revisions.entry((stream, response.watch_id)).or_default();
        for revision in
            response.events.iter().map(|one| one.kv.as_ref().map_or(0, |kv| kv.mod_revision))
        {
            if revision <= *last {
                let status = Status::new(Code::DataLoss, "an event is repeated or out of order");
                recorder.failure(EVENT, &status);
                continue;
            }
            *last = revision;
            if let Some(due) = self.deliveries.event(revision, reply.received) {
                recorder.success(EVENT, due, reply.received);
            }
        }
    }
}

impl Requests for Watchers {
    fn operations(&self) -> &'static [&'static str] {
        &["event", "put"]
    }

    fn encode(&mut self, number: u64, message: &mut Vec<u8>) -> (&'static str, usize) {
        self.data.put(self.key_of(number)).encode_raw(message);
        (method::PUT, PUT)
    }

    fn receive(&mut self, reply: Reply<Tag>, _pool: &mut Pool<Tag>, recorder: &mut Recorder) {
        record(&reply, recorder);
        match (reply.tag, &reply.result) {
            (Tag::Other(stream), _) => self.take_events(stream, reply, recorder),
            (Tag::Request { number, due, .. }, Ok(message)) => {
                let header = PutResponse::decode(&**message).ok().and_then(|put| put.header);
                let revision = header.map_or(0, |header| header.revision);
                let watchers = self.audience.get(&self.key_of(number)).copied().unwrap_or(0);
                for arrival in self.deliveries.put(revision, due, watchers) {
                    recorder.success(EVENT, due, arrival);
                }
            }
            (Tag::Request { .. }, Err(_)) => {}
        }
    }

    fn is_ready(&self) -> bool {
        self.deliveries.by_revision.len() < WATCH_PUTS_AHEAD_MAX
    }

    fn events_awaited(&self) -> u64 {
        self.deliveries.awaited
    }
}

impl Deliveries {
    /// Takes an acknowledged put, and returns the arrival times of its events so far.
    fn put(&mut self, revision: i64, due: Instant, watchers: u64) -> Vec<Instant> {
        let arrivals = match self.by_revision.remove(&revision) {
            Some(Delivery::Early(arrivals)) => arrivals,
            _ => Vec::new(),
        };
        let awaited = watchers.saturating_sub(arrivals.len() as u64);
        if awaited > 0 {
            self.awaited += awaited;
            self.by_revision.insert(revision, Delivery::Acknowledged { due, awaited });
        }
        arrivals
    }

    /// Takes an event, and returns the time at which its put was due, if that is known yet.
    fn event(&mut self, revision: i64, arrival: Instant) -> Option<Instant> {
        match self.by_revision.entry(revision).or_insert(Delivery::Early(Vec::new())) {
            Delivery::Early(arrivals) => {
                arrivals.push(arrival);
                None
            }
            Delivery::Acknowledged { due, awaited } => {
                let due = *due;
                (*awaited, self.awaited) = (*awaited - 1, self.awaited - 1);
                if *awaited == 0 {
                    self.by_revision.remove(&revision);
                }
                Some(due)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn events_are_matched_before_and_after_the_response() {
        let (mut deliveries, due) = (Deliveries::default(), Instant::now());
        let arrival = due + Duration::from_millis(1);
        assert_eq!(deliveries.event(7, arrival), None);
        assert_eq!((deliveries.put(7, due, 3), deliveries.awaited), (vec![arrival], 2));
        assert_eq!([(); 2].map(|()| deliveries.event(7, arrival)), [Some(due); 2]);
        assert!(deliveries.put(8, due, 0).is_empty());
        assert_eq!((deliveries.awaited, deliveries.by_revision.len()), (0, 0));
    }
}
