//! The loads of a fixed shape that the command `load` and `ringbolt-measures` send through the
//! driver. A failed call is counted, and does not end such a load.

pub mod disturbance;
pub mod events;
pub mod kubernetes;
pub mod workload;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use hashbrown::HashMap;
use hdrhistogram::Histogram;

use crate::client::{Connection, Endpoint};
use crate::driver::pacing::{Loop, Pacing, Requests, Tag};
use crate::driver::{Pool, Recorder, Reply, float};
use crate::limits::RESPONSE_S_MAX;
use crate::report::model::{Failures, Run};
use crate::values::Kind;
use workload::{OwnedKey, Workload};

/// Size of a written value, unless a measure names another.
pub const VALUE_BYTES: usize = 256;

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
    /// The error message of one of the failed calls.
    pub first_error: Option<String>,
    /// Duration of the run.
    pub took: Duration,
    /// The results in the form for a report, with their timeline and the client's own figures.
    pub run: Run,
}

impl Outcome {
    /// Returns successful calls per second.
    pub fn per_second(&self) -> f64 {
        float(self.latency_us.len()) / self.took.as_secs_f64()
    }

    /// Divides `time` by the number of successful calls. Returns microseconds.
    pub fn us_per_call(&self, time: Duration) -> f64 {
        time.as_secs_f64() * 1e6 / float(self.latency_us.len())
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

/// The calls of a run, and when they are sent.
pub struct Load {
    /// The type of request.
    pub workload: Workload,
    /// With `per_second`, its number of streams is the most calls in flight per connection.
    pub shape: Shape,
    /// The kind of the written values.
    pub values: Kind,
    /// Makes calls due at this rate, whatever the responses do. Latency then counts from the time
    /// that a call was due, so a stall shows in every call that it delays.
    pub per_second: Option<u32>,
    /// A run ends after this many calls.
    pub calls_max: u64,
    /// A run fails if the server answers nothing for this long.
    pub timeout: Duration,
    /// The keys that updates take in turn. A key is absent while a call uses it.
    pub keys: VecDeque<OwnedKey>,
}

/// The requests of a [`Load`], and their failures.
struct Calls<'a> {
    load: &'a mut Load,
    /// The sequence number of the first request. It differs between processes.
    first_number: u64,
    /// The key of each update in flight, by the number of its request.
    updating: HashMap<u64, OwnedKey>,
    /// The failed calls by their kind of error. They are not passed to the recorder, which would
    /// end the load because of them.
    errors: BTreeMap<String, Failures>,
}

/// Waits for a client's thread and returns its result.
pub fn result_of<T>(thread: ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Load {
    /// Returns a closed loop with random values, and one key for each call in flight.
    pub fn new(workload: Workload, shape: Shape) -> Load {
        let keys = OwnedKey::first((shape.connections * shape.streams) as u64);
        Load {
            workload,
            shape,
            values: Kind::Random,
            per_second: None,
            calls_max: u64::MAX,
            timeout: Duration::from_secs(RESPONSE_S_MAX),
            keys,
        }
    }

    /// Sends calls until `should_continue` returns false for the elapsed time. Then waits for the
    /// calls in flight. An open loop also sends the calls that were due by then.
    pub fn run(
        &mut self,
        endpoint: &Endpoint,
        should_continue: impl Fn(Duration) -> bool,
    ) -> io::Result<Outcome> {
        self.run_on(endpoint, || Connection::open(endpoint), should_continue)
    }

    /// Like [`Load::run`], on the connections to `endpoint` that `connect` returns.
    pub fn run_on(
        &mut self,
        endpoint: &Endpoint,
        connect: impl FnMut() -> io::Result<Connection>,
        should_continue: impl Fn(Duration) -> bool,
    ) -> io::Result<Outcome> {
        let Shape { connections, streams, .. } = self.shape;
        let opened = std::iter::repeat_with(connect).take(connections);
        let mut pool = Pool::adopt(std::slice::from_ref(endpoint), opened)?;
        pool.set_timeout(self.timeout);
        pool.read_one_at_a_time();
        if self.workload != Workload::Update {
            // The content is unused, and copying long lists would make the client the bottleneck.
            pool.discard_responses();
        }
        let closed = Pacing::closed(connections, streams);
        let total = if closed.clients == 0 { 0 } else { self.calls_max };
        let pacing = Pacing { rate: self.per_second, total, ..closed };
        let mut calls = Calls {
            load: self,
            first_number: (u64::from(std::process::id()) << 20) + 1,
            updating: HashMap::new(),
            errors: BTreeMap::new(),
        };
        let mut window = Loop::begin(&mut pool, &mut calls, pacing);
        // Even the shortest load has a call from each client.
        window.run_while(|ran, sent| sent == 0 || should_continue(ran))?;
        let mut run = window.finish()?;
        let failed = calls.errors.values().map(|failures| failures.count).sum();
        let first_error = calls.errors.values().next().map(|failures| failures.message.clone());
        run.operations[0].errors = calls.errors;
        Ok(Outcome {
            latency_us: run.operations[0].latency_us.clone(),
            failed,
            first_error,
            took: Duration::from_secs_f64(run.seconds),
            run,
        })
    }
}

impl Requests for Calls<'_> {
    fn operations(&self) -> &'static [&'static str] {
        &["call"]
    }

    fn encode(&mut self, number: u64, message: &mut Vec<u8>) -> (&'static str, usize) {
        let Load { workload, keys, shape, values, .. } = &mut *self.load;
        let mut owned = OwnedKey { slot: 0, revision: 0 };
        if *workload == Workload::Update {
            owned = keys.pop_front().expect("a load is ready only while it has a key");
            self.updating.insert(number, owned);
        }
        let value = |key: &str| values.value(key.as_bytes(), shape.value_bytes);
        (workload.encode(self.first_number + number, owned, value, message), 0)
    }

    fn receive(&mut self, reply: Reply<Tag>, _pool: &mut Pool<Tag>, recorder: &mut Recorder) {
        let Tag::Request { number, due, .. } = reply.tag else { return };
        let mut owned = self.updating.remove(&number);
        let is_known = owned.is_some_and(|owned| owned.revision != 0);
        match reply.result.map(|it| owned.as_mut().is_none_or(|owned| owned.update_from(&it))) {
            Ok(true) => recorder.success(0, due, reply.received),
            Ok(false) if is_known => self.fail("Conflict", &"the key's revision had changed"),
            // The first update of an existing key only fetches its revision, and is not counted.
            Ok(false) => {}
            Err(status) => self.fail(status.code.name(), &status),
        }
        self.load.keys.extend(owned);
    }

    fn is_ready(&self) -> bool {
        !self.load.keys.is_empty()
    }
}

impl Calls<'_> {
    fn fail(&mut self, kind: &str, reason: &dyn std::fmt::Display) {
        let first = || Failures { count: 0, message: reason.to_string() };
        self.errors.entry(kind.to_owned()).or_insert_with(first).count += 1;
    }
}
