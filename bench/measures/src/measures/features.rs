//! Single operations whose cost a careless change could multiply, each on the store that shows it.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use ringbolt_bench::{
    Connection, Figure, Product, VALUE_BYTES, create_request, current_revision, float,
    header_block, json, method, prefix_end, put, random, watch_response,
};
use ringbolt_proto::etcdserverpb::{
    RangeRequest, RangeResponse, WatchCreateRequest, WatchResponse,
};

use super::{CPU, DURATION, Subject, megabytes};
use crate::fill::{fill, numbered_key, put_each, put_in_bulk};
use crate::targets::{Quantity, cost, gain};

/// The mean time of a call, as its client sees it.
pub const TIME: Quantity = cost("", "µs");
/// The size of the restored values, over the time of the command.
pub const RESTORE_RATE: Quantity = gain("MB per second", "");

const PREFIX: &str = "/feature";
/// Close to the default of `--max-request-bytes`.
const LARGE_VALUE_BYTES: usize = 1_400_000;
const JSON_BYTES: usize = 1000;
const BURST_WATCHERS: u64 = 1000;
const RARE_WATCHERS: u64 = 500;
const KEYS_PER_RARE_WATCHER: u64 = 10;

/// Gets the oldest version of a key that has many.
pub fn oldest_version(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let revision = current_revision(&mut subject.server().connect()?)? + 1;
    put_each(subject.server(), keys(subject), VALUE_BYTES, |_| put(PREFIX, &random(VALUE_BYTES)))?;
    let request = RangeRequest { key: PREFIX.into(), revision, ..RangeRequest::default() };
    repeat(subject, |connection| {
        let response: RangeResponse = connection.request(method::RANGE, &request)?;
        expect("versions", response.kvs.iter().map(|kv| kv.version.cast_unsigned()).sum(), 1)
    })
}

/// Counts all keys at a revision after which each was written again, as a list's later pages do.
pub fn old_count(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let revision = fill_twice(subject)?;
    let (key, range_end) = (PREFIX.into(), prefix_end(PREFIX.as_bytes()));
    let request = RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
    repeat(subject, |connection| {
        let response: RangeResponse = connection.request(method::RANGE, &request)?;
        expect("keys", response.count.cast_unsigned(), keys(subject))
    })
}

/// Resumes many watchers from the first revision, each for a few keys of its own.
pub fn rare_watchers(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    fill_twice(subject)?;
    let watchers = RARE_WATCHERS.min(keys(subject) / KEYS_PER_RARE_WATCHER);
    let bound = |watcher| numbered_key(PREFIX, watcher * KEYS_PER_RARE_WATCHER).into();
    let watches = (0..watchers).map(|it| WatchCreateRequest {
        key: bound(it),
        range_end: bound(it + 1),
        start_revision: 1,
        ..WatchCreateRequest::default()
    });
    let events = 2 * watchers * KEYS_PER_RARE_WATCHER;
    repeat_watches(subject, watches, events, |response| response.events.len())
}

/// Creates many watchers at once on one stream, which is a burst of small messages each way.
pub fn burst(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let watches = (0..BURST_WATCHERS).map(|it| WatchCreateRequest {
        key: numbered_key(PREFIX, it).into(),
        ..WatchCreateRequest::default()
    });
    repeat_watches(subject, watches, BURST_WATCHERS, |response| usize::from(response.created))
}

/// Hashes a store of JSON values.
pub fn hash(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    fill_with_json(subject)?;
    repeat(subject, |connection| connection.request(method::HASH_KV, &()))
}

/// Defragments a store of JSON values once, because a second call could have less to do.
pub fn defragment(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    fill_with_json(subject)?;
    repeat_for(subject, Duration::ZERO, |connection| connection.request(method::DEFRAGMENT, &()))
}

/// Puts large JSON values, which have the same fields but are too different for a patch.
pub fn large_put(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let values = Vec::from_iter((0..64).map(|_| json(LARGE_VALUE_BYTES)));
    let mut puts =
        values.iter().enumerate().map(|(it, value)| put(numbered_key(PREFIX, it % 8), value));
    let calls = values.len() as u64;
    measure(subject, |connection| {
        puts.try_for_each(|put| connection.request(method::PUT, &put)).map(|()| calls)
    })
}

/// Gets one large value.
pub fn large_get(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let value = random(LARGE_VALUE_BYTES);
    subject.server().connect()?.request::<()>(method::PUT, &put(PREFIX, &value))?;
    let request = RangeRequest { key: PREFIX.into(), ..RangeRequest::default() };
    repeat(subject, |connection| {
        let response: RangeResponse = connection.request(method::RANGE, &request)?;
        let bytes = response.kvs.iter().map(|kv| kv.value.len() as u64).sum();
        expect("bytes", bytes, value.len() as u64)
    })
}

/// Restores the server's snapshot of JSON values, with `etcdutl` or with `ringbolt`. etcd's tools
/// must be beside its program.
pub fn restore(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    fill_with_json(subject)?;
    let (programs, directory) = (&subject.options.common, subject.server().directory());
    let etcd = programs.program(Product::Etcd)?;
    let restorer = match subject.cluster.is_ours() {
        true => programs.program(Product::Ringbolt)?,
        false => etcd.with_file_name("etcdutl"),
    };
    let endpoint = format!("--endpoints={}", subject.server().tcp().authority());
    let mut save = Command::new(etcd.with_file_name("etcdctl"));
    run(save.current_dir(directory).args([&endpoint, "snapshot", "save", "saved.db"]))?;
    let (mut restore, begin) = (Command::new(restorer), Instant::now());
    run(restore.current_dir(directory).args(["snapshot", "restore", "saved.db"]))?;
    let seconds = begin.elapsed().as_secs_f64();
    let size = megabytes(keys(subject) * JSON_BYTES as u64);
    Ok(vec![DURATION.of(seconds), RESTORE_RATE.of(size / seconds)])
}

/// A tenth of `--keys`.
fn keys(subject: &Subject) -> u64 {
    u64::from(subject.options.keys.div_ceil(10))
}

/// Writes every key twice, and returns the revision between the two passes.
fn fill_twice(subject: &Subject) -> io::Result<i64> {
    fill(subject.server(), PREFIX, keys(subject))?;
    let revision = current_revision(&mut subject.server().connect()?)?;
    fill(subject.server(), PREFIX, keys(subject)).map(|()| revision)
}

fn fill_with_json(subject: &Subject) -> io::Result<()> {
    let put = |number| put(numbered_key(PREFIX, number), &json(JSON_BYTES));
    put_in_bulk(subject.server(), keys(subject), JSON_BYTES, put)
}

/// Measures `call`, which is repeated for `--seconds`.
fn repeat(
    subject: &Subject,
    call: impl FnMut(&mut Connection) -> io::Result<()>,
) -> io::Result<Vec<Figure>> {
    repeat_for(subject, subject.options.time(), call)
}

fn repeat_for(
    subject: &Subject,
    time: Duration,
    mut call: impl FnMut(&mut Connection) -> io::Result<()>,
) -> io::Result<Vec<Figure>> {
    measure(subject, |connection| {
        let (begin, mut calls) = (Instant::now(), 0);
        while calls == 0 || begin.elapsed() < time {
            call(connection)?;
            calls += 1;
        }
        Ok(calls)
    })
}

/// Returns the time and the server's CPU time for each call of `job`, which counts its calls.
fn measure(
    subject: &Subject,
    job: impl FnOnce(&mut Connection) -> io::Result<u64>,
) -> io::Result<Vec<Figure>> {
    let mut connection = Connection::open(&subject.server().tcp())?;
    let (stopwatch, begin) = (subject.cluster.stopwatch()?, Instant::now());
    let calls = job(&mut connection)?;
    let per_call = |time: Duration| time.as_secs_f64() * 1e6 / float(calls);
    Ok(vec![TIME.of(per_call(begin.elapsed())), CPU.of(per_call(stopwatch.read()?.all))])
}

/// Measures how long `watches` take on a new stream, until their responses have had `total` items.
fn repeat_watches(
    subject: &Subject,
    watches: impl Iterator<Item = WatchCreateRequest>,
    total: u64,
    items_of: fn(WatchResponse) -> usize,
) -> io::Result<Vec<Figure>> {
    let requests = Vec::from_iter(watches.map(create_request));
    repeat(subject, |_| {
        // Closing this connection ends the watchers.
        let mut connection = Connection::open(&subject.server().tcp())?;
        connection.stream_responses();
        let stream = connection.open_stream(&header_block(method::WATCH));
        requests.iter().for_each(|request| connection.send_message(stream, request));
        let (mut items, mut responses) = (0, Vec::new());
        while items < total {
            connection.flush()?;
            connection.receive(&mut responses)?;
            for response in responses.drain(..) {
                let result = response.error.map_or(Ok(response.message.into()), Err);
                items += items_of(watch_response(result).map_err(io::Error::other)?) as u64;
            }
        }
        expect("items", items, total)
    })
}

/// A wrong answer must not count as a fast one.
fn expect(what: &str, found: u64, expected: u64) -> io::Result<()> {
    match found == expected {
        true => Ok(()),
        false => Err(io::Error::other(format!("the answer has {found} {what}, not {expected}"))),
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    let program = command.get_program().display().to_string();
    let failed = |cause: &str| io::Error::other(format!("{program}: {cause}"));
    let output = command.output().map_err(|error| failed(&error.to_string()))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(failed(String::from_utf8_lossy(&output.stderr).trim())),
    }
}
