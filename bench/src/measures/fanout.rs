//! Watch fan-out latency: the time from sending a put until its last watcher has the event.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use prost::Message;
use ringbolt_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request::RequestUnion};

use crate::client::{Endpoint, method};
use crate::driver::messages::put;
use crate::driver::pacing::{Loop, Pacing, Requests, Tag};
use crate::driver::{Pool, Recorder, Reply};
use crate::load::VALUE_BYTES;
use crate::values::random;

const KEY: &str = "/fan-out";
/// Minimum number of puts, even if they exceed the measuring time.
const PUTS_MIN: u64 = 20;

/// The number of watchers on one key, and their distribution over connections.
#[derive(Clone, Copy, Debug)]
pub struct Fanout {
    /// Total number of watchers.
    pub watchers: usize,
    /// Number of connections. Each carries an equal share of the watchers.
    pub connections: usize,
    /// Whether each watcher has a stream of its own. If not, a connection has one.
    pub has_streams: bool,
}

/// The puts, and the messages that the watchers are still to get.
struct Puts {
    watchers: usize,
    missing: usize,
    /// When the last put was sent. `None` while the watchers are being created.
    sent: Option<Instant>,
}

/// Sends puts for `time`, each after all watchers have received the previous event. Returns the
/// latencies in microseconds.
pub fn run(endpoint: &Endpoint, fanout: Fanout, time: Duration) -> io::Result<Histogram<u64>> {
    // The first connection is the writer's.
    let mut pool = Pool::dial(std::slice::from_ref(endpoint), 1 + fanout.connections)?;
    pool.read_one_at_a_time();
    let create = WatchCreateRequest { key: Bytes::from(KEY), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let create = create.encode_to_vec();
    for index in 0..fanout.connections {
        let mut shared = None;
        for _ in (index..fanout.watchers).step_by(fanout.connections) {
            let open = || pool.open_counted_stream(1 + index, method::WATCH, Tag::Other(index));
            let stream = shared.filter(|_| !fanout.has_streams).unwrap_or_else(open);
            pool.send(*shared.insert(stream), &create);
        }
    }
    let watchers = fanout.watchers;
    let mut puts = Puts { watchers, missing: watchers, sent: None };
    // A window without puts waits until every watcher is confirmed.
    Loop::begin(&mut pool, &mut puts, Pacing::closed(1, 1)).finish()?;
    let mut window = Loop::begin(&mut pool, &mut puts, Pacing::closed(1, 1));
    window.run_while(|ran, sent| ran < time || sent < PUTS_MIN)?;
    Ok(window.finish()?.operations.swap_remove(0).latency_us)
}

impl Requests for Puts {
    fn operations(&self) -> &'static [&'static str] {
        &["event"]
    }

    fn encode(&mut self, _number: u64, message: &mut Vec<u8>) -> (&'static str, usize) {
        put(KEY.to_owned(), &random(VALUE_BYTES)).encode_raw(message);
        (self.missing, self.sent) = (self.watchers, Some(Instant::now()));
        (method::PUT, 0)
    }

    fn receive(&mut self, reply: Reply<Tag>, pool: &mut Pool<Tag>, recorder: &mut Recorder) {
        if let Err(status) = reply.result {
            return recorder.end(format!("a put failed: {status}"));
        }
        let count = pool.take_count();
        let Some(missing) = self.missing.checked_sub(count) else {
            return recorder.end("a watcher received more than one event for one put".to_owned());
        };
        self.missing = missing;
        if let Some(sent) = self.sent.filter(|_| count > 0 && missing == 0) {
            recorder.success(0, sent, reply.received);
        }
    }

    fn is_ready(&self) -> bool {
        self.missing == 0
    }

    fn events_awaited(&self) -> u64 {
        self.missing as u64
    }
}
