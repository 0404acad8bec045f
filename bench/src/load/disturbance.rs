//! Clients that make work for a server while another client's latency is measured.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::{SnapshotResponse, WatchCreateRequest};

use super::events::Scanner;
use super::{Shape, result_of};
use crate::client::{Connection, header_block};
use crate::driver::messages::request_watch;
use crate::limits::FANOUT_READ_BYTES;

/// The stalled watchers have a stream each.
pub const STALLED: Shape = Shape { connections: 100, streams: 100, value_bytes: 0 };
/// The size of the value that they watch.
pub const WATCHED_BYTES: usize = 1024;
/// The niceness of the disturbing client. It shares the cores with the quiet client, whose wait for
/// a core would otherwise count as the server's latency.
const NICENESS: i32 = 19;

/// Runs `job` on a thread of low priority, and `quiet` on this one. `quiet` gets a function that
/// tells whether the job still runs.
pub fn beside<Q, T: Send>(
    job: impl FnOnce() -> io::Result<T> + Send,
    quiet: impl FnOnce(&dyn Fn() -> bool) -> io::Result<Q>,
) -> io::Result<(Q, T)> {
    std::thread::scope(|scope| {
        let job = scope.spawn(|| {
            // On Linux, niceness belongs to the thread.
            rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS)?;
            job()
        });
        let outcome = quiet(&|| !job.is_finished());
        let result = result_of(job);
        Ok((outcome?, result?))
    })
}

/// Creates one connection's watchers of `key`. They stall for as long as the caller holds it.
pub fn stall_watchers(mut connection: Connection, key: &str) -> io::Result<Connection> {
    connection.pass_data();
    for _ in 0..STALLED.streams {
        request_watch(&mut connection, watch_of(key.to_owned()));
    }
    await_created(&mut connection, STALLED.streams, &mut vec![0; FANOUT_READ_BYTES])?;
    Ok(connection)
}

/// Returns the request for a watcher of one key.
fn watch_of(key: String) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() }
}

/// Waits for the responses to `count` watch requests. A refusal is an error.
fn await_created(connection: &mut Connection, count: usize, buffer: &mut [u8]) -> io::Result<()> {
    let mut scanner = Scanner::default();
    while scanner.tally.created < count {
        connection.flush()?;
        // Each response to a watch request fits in one frame, so one scanner can read all streams.
        connection.read_data(buffer, |bytes| scanner.scan(bytes))?;
        scanner.tally.failure.map_or(Ok(()), |reason| Err(io::Error::other(reason)))?;
    }
    connection.flush()
}

/// Receives and discards one snapshot, which must be above `bytes_min` and end with a digest.
pub fn save_snapshot(mut connection: Connection, bytes_min: u64) -> io::Result<Duration> {
    connection.stream_responses();
    let (begin, mut bytes, mut responses) = (Instant::now(), 0, Vec::new());
    connection.call(&header_block("/etcdserverpb.Maintenance/Snapshot"), &[]);
    loop {
        connection.flush()?;
        connection.receive(&mut responses)?;
        for response in responses.drain(..) {
            if !response.message.is_empty() {
                bytes += SnapshotResponse::decode(Bytes::from(response.message))?.blob.len() as u64;
            } else if bytes % 512 == 32 && bytes > bytes_min {
                return Ok(begin.elapsed());
            } else {
                let reason = response.reason();
                return Err(io::Error::other(format!(
                    "a snapshot ends at {bytes} bytes: {reason}"
                )));
            }
        }
    }
}
