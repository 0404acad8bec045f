//! The quiet client: puts and gets in turn, in an open loop. In a closed loop, a stall of any
//! length would delay only one call and stay out of the p99.

use std::io;
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_proto::etcdserverpb::RangeRequest;

use crate::client::{Code, Status, Target, method};
use crate::driver::messages::put;
use crate::driver::pacing::{Loop, Pacing, Requests};
use crate::driver::{Pool, float, set_scheduling, whole};
use crate::limits::TAIL_QUIET_CALLS_MAX;
use crate::load::{VALUE_BYTES, disturbance, result_of};
use crate::report::jobs::{DURATION, LATENCIES};
use crate::report::model::{Better, Failures, Figure, Run};
use crate::report::text::MICROSECONDS;
use crate::values::random;

const KEYS: u64 = 100;
const PUT: usize = 0;
const GET: usize = 1;
const JOB: usize = 2;

/// A client that sends little, and whose latency shows how much other work disturbs it.
#[derive(Clone, Copy)]
pub struct QuietClient<'a> {
    /// The server.
    pub target: &'a Target,
    /// The beginning of the client's keys.
    pub prefix: &'a str,
    /// The puts and the gets together.
    pub calls_per_s: u32,
}

impl QuietClient<'_> {
    /// The usual value of `calls_per_s`.
    pub const CALLS_PER_S: u32 = 500;

    /// Measures the calls that are due during `job` and its `aftermath`. The first operation of the
    /// run is the puts. A job that ends with an error has no duration, and counts as a failed
    /// operation.
    pub fn beside(
        self,
        aftermath: Duration,
        job: impl FnOnce() -> io::Result<()> + Send,
    ) -> io::Result<Run> {
        std::thread::scope(|scope| {
            result_of(scope.spawn(|| {
                // If real-time scheduling is refused, the report warns of calls sent late.
                set_scheduling("--fifo", "1");
                measure(self, aftermath, job)
            }))
        })
    }
}

fn measure(
    mut client: QuietClient,
    aftermath: Duration,
    job: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<Run> {
    let (mut pool, rate) = (Pool::open(client.target, 1)?, Some(client.calls_per_s));
    let pacing = Pacing { rate, ..Pacing::closed(1, TAIL_QUIET_CALLS_MAX) };
    let mut window = Loop::begin(&mut pool, &mut client, pacing);
    let timed = || {
        set_scheduling("--idle", "0");
        let begin = Instant::now();
        let took = job().map(|()| begin.elapsed());
        std::thread::sleep(aftermath);
        Ok(took)
    };
    let (mut run, took) = disturbance::beside(timed, |is_running| {
        window.run_while(|_, sent| sent < 2 || is_running())?;
        window.finish()
    })?;
    let cost = |name, us| Figure::new(name, MICROSECONDS, float(us), Better::Lower);
    for ([p99, max], operation) in LATENCIES.into_iter().zip(&run.operations) {
        let us = &operation.latency_us;
        if !us.is_empty() {
            run.figures.extend([cost(p99, us.value_at_quantile(0.99)), cost(max, us.max())]);
        }
    }
    match took.map(|took| whole(took.as_secs_f64() * 1e6)) {
        Ok(us) => {
            run.operations[JOB].latency_us.saturating_record(us);
            run.figures.push(cost(DURATION, us));
        }
        Err(error) => {
            let code = Status::of(&error).map_or(Code::Internal, |status| status.code);
            let failures = Failures { count: 1, message: error.to_string() };
            run.operations[JOB].errors.insert(code.name().to_owned(), failures);
        }
    }
    Ok(run)
}

impl Requests for QuietClient<'_> {
    fn operations(&self) -> &'static [&'static str] {
        &["put", "get", "job"]
    }

    fn encode(&mut self, number: u64, message: &mut Vec<u8>) -> (&'static str, usize) {
        let key = format!("{}quiet/{}", self.prefix, number / 2 % KEYS);
        if number.is_multiple_of(2) {
            put(key, &random(VALUE_BYTES)).encode_raw(message);
            (method::PUT, PUT)
        } else {
            RangeRequest { key: key.into(), ..RangeRequest::default() }.encode_raw(message);
            (method::RANGE, GET)
        }
    }
}
