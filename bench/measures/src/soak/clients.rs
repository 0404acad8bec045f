//! The clients of a soak test: the calls of the mix, and watchers.

use std::io;

use bytes::Bytes;
use hashbrown::HashMap;
use hdrhistogram::Histogram;
use ringbolt_bench::{
    Connection, Endpoint, Kind, LATENCY_US_MAX, Pool, Recorder, Reply, Requests, Status, Tag,
    create_request, method, watch_response,
};
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest};

use super::mix::{CHURN, Call, Mix, OBJECTS};
use crate::limits::{SOAK_CONNECTIONS, SOAK_ERRORS_SHOWN_MAX};

/// The watched prefixes. Each entry gets a watcher on its own connection.
const WATCHED: [&str; 4] = [OBJECTS, OBJECTS, CHURN, "/leased"];

/// Client statistics since the last [`Clients::take_stats`].
pub struct Stats {
    /// Put latencies, measured from the time at which each put was due.
    pub put_us: Histogram<u64>,
    /// Number of calls with a correct response.
    pub completed: u64,
    /// Number of failed calls and watcher errors.
    pub failed: u64,
    /// The messages of the first few failures.
    pub errors: Vec<String>,
    /// Number of events that the watchers received.
    pub events: u64,
}

impl Stats {
    fn new() -> Stats {
        Stats {
            put_us: Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("valid bounds"),
            completed: 0,
            failed: 0,
            errors: Vec::new(),
            events: 0,
        }
    }

    fn record_error(&mut self, error: String) {
        self.failed += 1;
        if self.errors.len() < SOAK_ERRORS_SHOWN_MAX {
            self.errors.push(error);
        }
    }
}

/// The state of all clients and watchers.
pub struct Clients {
    mix: Mix,
    /// The type of each call in flight, by its number.
    calls: HashMap<u64, Call>,
    /// The revision of each watcher's last event.
    revisions: [i64; WATCHED.len()],
    stats: Stats,
}

impl Clients {
    /// Connects the clients and after them the watchers, half of them to each endpoint.
    pub fn open(endpoints: &[Endpoint; 2], values: Kind) -> io::Result<(Pool<Tag>, Clients)> {
        let mix = Mix::new(object_revisions(&endpoints[0])?, values);
        let mut pool = Pool::dial(endpoints, SOAK_CONNECTIONS + WATCHED.len())?;
        for (index, prefix) in WATCHED.iter().enumerate() {
            let create = WatchCreateRequest {
                key: Bytes::from(format!("{prefix}/")),
                range_end: Bytes::from(format!("{prefix}0")),
                ..WatchCreateRequest::default()
            };
            let stream =
                pool.open_stream(SOAK_CONNECTIONS + index, method::WATCH, Tag::Other(index));
            pool.send(stream, &create_request(create));
        }
        let (calls, revisions) = (HashMap::new(), [0; WATCHED.len()]);
        Ok((pool, Clients { mix, calls, revisions, stats: Stats::new() }))
    }

    /// Returns the statistics and resets them.
    pub fn take_stats(&mut self) -> Stats {
        std::mem::replace(&mut self.stats, Stats::new())
    }

    /// Checks that a watcher is alive and in revision order, and counts its events.
    fn take_events(&mut self, watcher: usize, result: Result<Bytes, Status>) -> Result<(), String> {
        let response =
            watch_response(result).map_err(|status| format!("it has ended: {status}"))?;
        let last = &mut self.revisions[watcher];
        for event in &response.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if revision < *last {
                return Err(format!("revision {revision} after {last}"));
            }
            *last = revision;
        }
        self.stats.events += response.events.len() as u64;
        Ok(())
    }
}

impl Requests for Clients {
    fn operations(&self) -> &'static [&'static str] {
        &["call"]
    }

    fn encode(&mut self, number: u64, message: &mut Vec<u8>) -> (&'static str, usize) {
        let call = self.mix.next(message);
        self.calls.insert(number, call);
        (call.method(), 0)
    }

    /// Checks a reply and counts it. The `Recorder` is not used, because the statistics are reset
    /// in every window, and no failure may end the run.
    fn receive(&mut self, reply: Reply<Tag>, _pool: &mut Pool<Tag>, _recorder: &mut Recorder) {
        let checked = match reply.tag {
            Tag::Other(watcher) => self
                .take_events(watcher, reply.result)
                .map_err(|error| format!("watcher of {}: {error}", WATCHED[watcher])),
            Tag::Request { number, due, .. } => {
                let call = self.calls.remove(&number).expect("each call has one reply");
                self.mix.finish(call, &reply.result).map(|()| {
                    self.stats.completed += 1;
                    if call == Call::Put {
                        let us = u64::try_from((reply.received - due).as_micros());
                        self.stats.put_us.saturating_record(us.unwrap_or(u64::MAX).max(1));
                    }
                })
            }
        };
        if let Err(error) = checked {
            self.stats.record_error(error);
        }
    }
}

/// Returns the mod revision of every object, indexed by object number.
fn object_revisions(endpoint: &Endpoint) -> io::Result<Vec<i64>> {
    let request = RangeRequest {
        key: Bytes::from(format!("{OBJECTS}/")),
        range_end: Bytes::from(format!("{OBJECTS}0")),
        keys_only: true,
        ..RangeRequest::default()
    };
    let response: RangeResponse = Connection::open(endpoint)?.request(method::RANGE, &request)?;
    Ok(response.kvs.iter().map(|kv| kv.mod_revision).collect())
}
