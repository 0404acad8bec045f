//! The basic loads of one member: puts, updates, gets and watch events.

use std::io;

use ringbolt_bench::{
    BUSIEST, Endpoint, Figure, KEYS, Load, Outcome, Request, Server, Shape, VALUE_BYTES,
    durable_ping_pong, durable_writes, key, ping_pong, put, random,
};

use super::{CPU, P50, P99, P999, RATE, Subject, at, run_workload};
use crate::fill::put_each;
use crate::member::wait_until_writes_stop;
use crate::targets::{Quantity, cost, gain};

/// What the server adds to the latency of the bare socket and disk.
pub const OVER_PROBES: Quantity = cost("p50 over the raw probes", "µs");
pub const UNIX_OVER_TCP: Quantity = gain("Unix ÷ TCP", "");
pub const EVENT_P50: Quantity = P50.at("each watcher");
pub const EVENT_P99: Quantity = P99.at("each watcher");

type Socket = fn(&Server) -> Endpoint;

/// Measures a closed loop with `streams` calls in flight on each connection.
pub fn closed(
    subject: &Subject,
    request: Request,
    socket: Socket,
    connections: usize,
    streams: usize,
) -> io::Result<Vec<Figure>> {
    prepare(subject)?;
    Ok(send(subject, socket, Load::new(request, shape(connections, streams)), "")?.1)
}

/// Measures puts at a set rate, so that both servers' tails are at the same load.
pub fn steady(subject: &Subject, per_second: u32) -> io::Result<Vec<Figure>> {
    prepare(subject)?;
    let load = Load { per_second: Some(per_second), ..Load::new(Request::Put, shape(1, 100)) };
    Ok(send(subject, Server::tcp, load, "")?.1)
}

/// Measures the same closed loop over TCP and over the Unix socket.
pub fn on_both_sockets(
    subject: &Subject,
    request: Request,
    connections: usize,
) -> io::Result<Vec<Figure>> {
    prepare(subject)?;
    let load = || Load::new(request, shape(connections, 1));
    let (tcp, mut figures) = send(subject, Server::tcp, load(), "TCP")?;
    wait_until_writes_stop(subject.server())?;
    let (unix, more) = send(subject, Server::unix, load(), "Unix")?;
    figures.extend(more);
    figures.push(UNIX_OVER_TCP.of(unix.per_second() / tcp.per_second()));
    Ok(figures)
}

/// Measures one client's puts, and subtracts the raw times of a durable write and a round trip.
pub fn over_durable_probes(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (directory, together) =
        (subject.directory, "p50 over a raw round trip with a durable write");
    over_probes(subject, [OVER_PROBES, cost(together, "µs")], || {
        let apart = at(&durable_writes(directory)?, 0.5) + at(&ping_pong()?, 0.5);
        Ok([apart, at(&durable_ping_pong(directory)?, 0.5)])
    })
}

/// Measures one client's puts, and subtracts the raw time of a round trip.
pub fn over_ping(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    over_probes(subject, [OVER_PROBES], || Ok([at(&ping_pong()?, 0.5)]))
}

/// The probes run right before and after the puts, because the machine's speed varies.
fn over_probes<const N: usize>(
    subject: &Subject,
    quantities: [Quantity; N],
    probes_us: impl Fn() -> io::Result<[f64; N]>,
) -> io::Result<Vec<Figure>> {
    prepare(subject)?;
    let before = probes_us()?;
    let (outcome, mut figures) =
        send(subject, Server::unix, Load::new(Request::Put, shape(1, 1)), "")?;
    for ((quantity, before), after) in quantities.into_iter().zip(before).zip(probes_us()?) {
        figures.push(quantity.of(at(&outcome.latency_us, 0.5) - before.midpoint(after)));
    }
    Ok(figures)
}

/// Measures the time from a put to the event of each of its watchers.
pub fn events(
    subject: &Subject,
    connections: u32,
    streams: u32,
    watchers_per_stream: u32,
    puts_per_s: u32,
) -> io::Result<Vec<Figure>> {
    wait_until_writes_stop(subject.server())?;
    let line = format!(
        "watch-latency --conns={connections} --streams={streams} --rate={puts_per_s} \
         --watchers-per-stream={watchers_per_stream} --val-size={VALUE_BYTES} --duration={}s",
        subject.options.seconds
    );
    let run = run_workload(&line, &subject.cluster.target(subject.leader, Server::unix))?;
    let events = &run.operations[0].latency_us;
    Ok(vec![EVENT_P50.of(at(events, 0.5)), EVENT_P99.of(at(events, 0.99))])
}

fn shape(connections: usize, streams: usize) -> Shape {
    Shape { connections, streams, value_bytes: VALUE_BYTES }
}

/// Writes the keys that the gets read, and lets the server prepare its first WAL segments.
fn prepare(subject: &Subject) -> io::Result<()> {
    put_each(subject.server(), KEYS, VALUE_BYTES, |number| put(key(number), &random(VALUE_BYTES)))?;
    wait_until_writes_stop(subject.server())
}

/// Runs a load for `--seconds`, and returns its figures as those of `part`. No call may fail.
fn send(
    subject: &Subject,
    socket: Socket,
    mut load: Load,
    part: &'static str,
) -> io::Result<(Outcome, Vec<Figure>)> {
    let (stopwatch, watched) = (subject.cluster.stopwatch()?, subject.stalls.window());
    let outcome = load.run(&socket(subject.server()), |ran| ran < subject.options.time())?;
    let cpu = stopwatch.read()?;
    drop(watched);
    if let Some(reason) = outcome.failure() {
        return Err(io::Error::other(reason));
    }
    let rate = (load.shape.connections > 1).then(|| (RATE, outcome.per_second()));
    let others = [
        (P50, at(&outcome.latency_us, 0.5)),
        (P99, at(&outcome.latency_us, 0.99)),
        (P999, at(&outcome.latency_us, 0.999)),
        (CPU, outcome.us_per_call(cpu.all)),
        (cost(BUSIEST, "µs/call"), outcome.us_per_call(cpu.busiest())),
    ];
    let figures = rate.into_iter().chain(others).map(|(it, value)| it.at(part).of(value));
    Ok((outcome, figures.collect()))
}
