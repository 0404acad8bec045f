//! A single-threaded closed-loop load generator with a fixed number of calls in flight.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use rustix::event::{Timespec, epoll};

use crate::client::{Connection, Endpoint, Response};
use crate::limits::{LATENCY_US_MAX, RESPONSE_S_MAX};
use crate::workload::{OwnedKey, Workload};

const RESPONSE_TIME_MAX: Timespec = Timespec { tv_sec: RESPONSE_S_MAX.cast_signed(), tv_nsec: 0 };

/// The concurrency and value size of a load.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Number of connections.
    pub connections: usize,
    /// Calls in flight per connection.
    pub streams: usize,
    /// Size of each written value.
    pub value_bytes: usize,
}

/// The results of a run.
pub struct Outcome {
    /// Latencies of the successful calls.
    pub latency_us: Histogram<u64>,
    /// Number of failed calls.
    pub failed: u64,
    /// The first error message from the server.
    pub first_error: Option<String>,
    /// Duration of the run.
    pub took: Duration,
}

impl Outcome {
    /// Returns successful calls per second.
    pub fn per_second(&self) -> f64 {
        let count = u32::try_from(self.latency_us.len()).map_or(f64::MAX, f64::from);
        count / self.took.as_secs_f64()
    }

    /// Returns an error message if any call failed.
    pub fn failure(&self) -> Option<String> {
        let reason = self.first_error.as_deref().unwrap_or("no reason was given");
        (self.failed > 0).then(|| format!("{} calls failed: {reason}", self.failed))
    }

    /// Formats the results as one line.
    pub fn line(&self) -> String {
        format!(
            "{:.0} calls/s, p50 {} µs, p99 {} µs, p99.9 {} µs, slowest {} µs, {} failed",
            self.per_second(),
            self.latency_us.value_at_quantile(0.5),
            self.latency_us.value_at_quantile(0.99),
            self.latency_us.value_at_quantile(0.999),
            self.latency_us.max(),
            self.failed
        )
    }
}

struct Client {
    connection: Connection,
    /// The start time and key of each call in flight, by stream id.
    started: HashMap<u32, (Instant, OwnedKey)>,
    /// The calls that wait for the connection's send window, with their start times and requests.
    blocked: VecDeque<(Instant, OwnedKey, Vec<u8>)>,
}

struct Run {
    workload: Workload,
    headers: Vec<u8>,
    value: Bytes,
    number: u64,
    outcome: Outcome,
}

/// Runs a workload for `wait`, then waits for the calls in flight, which may include the slowest.
pub fn run(
    endpoint: &Endpoint,
    workload: Workload,
    shape: Shape,
    wait: Duration,
) -> io::Result<Outcome> {
    run_while(endpoint, workload, shape, |ran| ran < wait)
}

/// Like [`run`], but runs until `should_continue` returns false for the elapsed time.
pub fn run_while(
    endpoint: &Endpoint,
    workload: Workload,
    shape: Shape,
    should_continue: impl Fn(Duration) -> bool,
) -> io::Result<Outcome> {
    run_on(|| Connection::open(endpoint), workload, shape, should_continue)
}

/// Like [`run_while`], on the connections that `connect` opens.
pub fn run_on(
    connect: impl Fn() -> io::Result<Connection>,
    workload: Workload,
    shape: Shape,
    should_continue: impl Fn(Duration) -> bool,
) -> io::Result<Outcome> {
    let histogram = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("valid bounds");
    let mut run = Run {
        workload,
        headers: workload.header_block(),
        value: Bytes::from(vec![b'v'; shape.value_bytes]),
        number: u64::from(std::process::id()) << 20,
        outcome: Outcome {
            latency_us: histogram,
            failed: 0,
            first_error: None,
            took: Duration::ZERO,
        },
    };
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut clients = Vec::new();
    for index in 0..shape.connections {
        let mut connection = connect()?;
        if workload != Workload::Update {
            // The content is unused, and copying long lists would make the client the bottleneck.
            connection.truncate_responses();
        }
        let data = epoll::EventData::new_u64(u64::try_from(index).expect("few connections"));
        epoll::add(&poll, &connection, data, epoll::EventFlags::IN)?;
        clients.push(Client { connection, started: HashMap::new(), blocked: VecDeque::new() });
    }
    let begin = Instant::now();
    let mut slots = 0..;
    for client in &mut clients {
        for slot in slots.by_ref().take(shape.streams) {
            run.start(client, OwnedKey { slot, revision: 0 });
        }
        client.send(&run.headers)?;
    }
    let mut responses: Vec<Response> = Vec::new();
    let mut events =
        [epoll::Event { flags: epoll::EventFlags::empty(), data: epoll::EventData::new_u64(0) };
            256];
    while clients.iter().any(|client| !client.started.is_empty()) {
        let count = epoll::wait(&poll, &mut events, Some(&RESPONSE_TIME_MAX))?;
        if count == 0 {
            let text = format!("no response in {RESPONSE_S_MAX} s");
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        for event in &events[..count] {
            let index = usize::try_from(event.data.u64()).expect("the event data is an index");
            let client = &mut clients[index];
            responses.clear();
            client.connection.receive(&mut responses)?;
            let running = should_continue(begin.elapsed());
            for response in &responses {
                let owned = run.finish(client, response);
                if let (Some(owned), true) = (owned, running) {
                    run.start(client, owned);
                }
            }
            client.send(&run.headers)?;
        }
    }
    run.outcome.took = begin.elapsed();
    Ok(run.outcome)
}

impl Client {
    /// Sends the calls that fit into the send window. The only call in flight is sent in any case,
    /// because it may be larger than the initial window.
    fn send(&mut self, headers: &[u8]) -> io::Result<()> {
        while let Some((started, owned, request)) = self.blocked.front() {
            if !self.connection.has_window(request.len()) && !self.started.is_empty() {
                break;
            }
            self.started.insert(self.connection.call(headers, request), (*started, *owned));
            self.blocked.pop_front();
        }
        self.connection.flush()
    }
}

impl Run {
    fn start(&mut self, client: &mut Client, owned: OwnedKey) {
        self.number += 1;
        let request = self.workload.request(self.number, owned, &self.value);
        client.blocked.push_back((Instant::now(), owned, request));
    }

    /// Records a response and returns the call's key for the next call.
    fn finish(&mut self, client: &mut Client, response: &Response) -> Option<OwnedKey> {
        let (started, mut owned) = client.started.remove(&response.stream)?;
        // The first update of an existing key fails its compare and only fetches the revision.
        let is_first_update = owned.revision == 0 && self.workload == Workload::Update;
        let failed = response.message.is_empty()
            || (self.workload == Workload::Update
                && !owned.update_from(&response.message)
                && !is_first_update);
        if failed {
            self.outcome.failed += 1;
            let error = self.outcome.first_error.take().or_else(|| response.error.clone());
            self.outcome.first_error = error;
        } else {
            let us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.outcome.latency_us.saturating_record(us.max(1));
        }
        Some(owned)
    }
}
