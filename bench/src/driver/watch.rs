//! Creates watchers, and decodes their responses.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::{Pool, check_interrupt};
use crate::client::{Code, Status};
use crate::limits::POLL_TIME_MAX;

/// Encodes the message that creates a watcher.
pub fn create_request(create: WatchCreateRequest) -> Vec<u8> {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec()
}

/// Waits until the server confirms some watchers, and returns how many. Only watch streams may be
/// open, and their events are dropped.
pub fn await_created<T: Copy>(pool: &mut Pool<T>, timeout: Duration) -> io::Result<usize> {
    let (begin, mut replies, mut created) = (Instant::now(), Vec::new(), 0);
    while created == 0 {
        check_interrupt()?;
        if begin.elapsed() > timeout {
            return Err(io::Error::other(format!(
                "the server has confirmed no watcher for {timeout:?}; check the server, or raise \
                 --timeout"
            )));
        }
        pool.poll(Instant::now() + POLL_TIME_MAX, &mut replies)?;
        for reply in replies.drain(..) {
            let refused = |status| io::Error::other(format!("a watcher was refused: {status}"));
            created += usize::from(response(reply.result).map_err(refused)?.created);
        }
    }
    Ok(created)
}

/// Decodes a message of a watch stream. A cancellation is an error.
pub fn response(result: Result<Bytes, Status>) -> Result<WatchResponse, Status> {
    let malformed = |error| Status::new(Code::Internal, format!("a malformed response: {error}"));
    let response = WatchResponse::decode(result?).map_err(malformed)?;
    let cause = match response.compact_revision {
        0 if !response.canceled => return Ok(response),
        0 => response.cancel_reason,
        revision => format!("it is behind the compaction to revision {revision}"),
    };
    Err(Status::new(Code::Aborted, format!("the server canceled the watch: {cause}")))
}
