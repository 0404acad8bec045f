//! The put latency of a client that sends little, beside other clients that make much work.
//!
//! The client is an open loop. In a closed loop, a stall of any length would delay only one put and
//! stay out of the p99.

use std::io;
use std::time::{Duration, Instant};

use super::{FAILED, Subject, latency_ms};
use crate::client::Connection;
use crate::driver::float;
use crate::driver::messages::{current_revision, request_watch};
use crate::limits::FANOUT_READ_BYTES;
use crate::load::disturbance::{
    self, STALLED, WATCHED_BYTES, await_created, stall_watchers, watch_of,
};
use crate::load::workload::{OwnedKey, Workload, key};
use crate::load::{Load, Outcome, Shape, VALUE_BYTES};
use crate::measures::idle_connections::{dial, raise_file_limit};
use crate::measures::interference::{BASELINE_S, slowdown};
use crate::measures::results::{cost, plain};
use crate::report::model::Figure;
use crate::server::Server;

const PUTS_PER_S: u32 = 1000;
const QUIET: Shape = Shape { connections: 1, streams: 64, value_bytes: VALUE_BYTES };
/// The client that updates the watched key.
const WRITER: Shape = Shape { connections: 1, streams: 1, value_bytes: WATCHED_BYTES };
/// The watched key. The quiet client's puts do not reach it.
const WATCHED: OwnedKey = OwnedKey { slot: 1_000_000, revision: 0 };

/// Measures beside 10 000 watchers that never read, from the first update of their key on.
pub fn stalled_watchers(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    let time = Duration::from_secs(subject.setup.options.seconds);
    subject.with_cluster(&[], |cluster| {
        let server = &cluster.members[0];
        let quiet = alone(server)?;
        let open = |_| stall_watchers(Connection::open(&server.tcp())?, &key(WATCHED.slot));
        let watchers = (0..STALLED.connections).map(open);
        let _never_read = watchers.collect::<io::Result<Vec<_>>>()?;
        let (beside, writer) = beside(server, || {
            let mut load = Load { keys: [WATCHED].into(), ..Load::new(Workload::Update, WRITER) };
            load.run(&server.unix(), |ran| ran < time)
        })?;
        subject.warn(writer.failure());
        let mut figures = figures(subject, &quiet, &beside, writer.failed);
        figures.push(plain("updates of the watched key", float(writer.latency_us.len())));
        Ok(figures)
    })
}

/// Measures while `--connections` clients connect and create a watcher each. No client waits for
/// the server before the next one connects.
pub fn connection_storm(subject: Subject<'_>) -> io::Result<Vec<Figure>> {
    let count = subject.setup.options.connections;
    if count == 0 {
        return Ok(Vec::new());
    }
    // The server inherits the raised limit.
    raise_file_limit(count).map_err(io::Error::other)?;
    subject.with_cluster(&[], |cluster| {
        let server = &cluster.members[0];
        let quiet = alone(server)?;
        let (beside, (_open, took)) = beside(server, || {
            let begin = Instant::now();
            Ok((arrive(server, count)?, begin.elapsed()))
        })?;
        let mut figures = figures(subject, &quiet, &beside, 0);
        figures.push(plain("s until all have a watcher", took.as_secs_f64()));
        Ok(figures)
    })
}

fn arrive(server: &Server, count: usize) -> io::Result<Vec<Connection>> {
    let mut connections = Vec::with_capacity(count);
    for index in 0..count {
        let mut connection = dial(server, index)?;
        connection.pass_data();
        request_watch(&mut connection, watch_of(format!("/storm/{index:06}")));
        connection.flush()?;
        connections.push(connection);
    }
    let mut buffer = vec![0; FANOUT_READ_BYTES];
    connections.iter_mut().try_for_each(|connection| await_created(connection, 1, &mut buffer))?;
    Ok(connections)
}

/// Runs the quiet client on an otherwise idle server.
fn alone(server: &Server) -> io::Result<Outcome> {
    server.wait_until_writes_stop()?;
    let wait = || {
        std::thread::sleep(Duration::from_secs(BASELINE_S));
        Ok(())
    };
    Ok(beside(server, wait)?.0)
}

/// Runs the quiet client for as long as `job` takes. The client is connected before that.
fn beside<T: Send>(
    server: &Server,
    job: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<(Outcome, T)> {
    let mut connection = Connection::open(&server.unix())?;
    current_revision(&mut connection)?;
    let mut open = Some(connection);
    disturbance::beside(job, |is_running| {
        let mut load = Load { per_second: Some(PUTS_PER_S), ..Load::new(Workload::Put, QUIET) };
        let connect = || Ok(open.take().expect("the quiet client has one connection"));
        load.run_on(&server.unix(), connect, |_| is_running())
    })
}

fn figures(subject: Subject<'_>, quiet: &Outcome, beside: &Outcome, failed: u64) -> Vec<Figure> {
    subject.warn(quiet.failure().or(beside.failure()));
    vec![
        plain("put p99 ÷ quiet", slowdown(0.99, &quiet.latency_us, &beside.latency_us)),
        cost("quiet put p99", "ms", latency_ms(quiet, 0.99)),
        cost("put p99", "ms", latency_ms(beside, 0.99)),
        cost("slowest put,", "ms", latency_ms(beside, 1.0)),
        plain(FAILED, float(quiet.failed + beside.failed + failed)),
    ]
}
