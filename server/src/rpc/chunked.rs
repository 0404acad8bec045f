//! Sends one large gRPC message in chunks, under backpressure from HTTP/2 flow control.
//!
//! A [`ChunkSource`] is asked for a chunk only when the stream's queue has capacity, so a slow
//! client never makes the server hold the whole encoded message. After the first
//! `CHUNKED_SLICE_BYTES`, the message is encoded at background priority, so that small calls do not
//! queue behind large responses, however many there are.

use std::time::Duration;

use ringbolt_engine::mvcc::Payload;
use ringbolt_io::local::until_cancelled;
use ringbolt_io::{Io, MonoTime};

use super::call::too_large;
use super::{Responder, SendError};
use crate::codec::grpc::Status;
use crate::limits::{CHUNKED_SLICE_BYTES, RESPONSE_BYTES_MAX};

/// Produces the bytes of one message on demand.
pub trait ChunkSource {
    /// How often [`ChunkSource::on_stall`] runs while the client does not read. `None`: never.
    const STALL_CHECK_INTERVAL: Option<Duration> = None;

    /// The encoded size of the message. It is read once, before the first chunk, because the gRPC
    /// length prefix is sent first. The chunks must add up to exactly this size.
    fn size(&self) -> usize;

    /// The next chunk, or `None` at the end. An error ends the call in the middle of the message.
    fn next_chunk(&mut self) -> impl Future<Output = Result<Option<Payload>, Status>>;

    /// Called before each wait for the client: at the start, and after each chunk.
    fn on_progress(&self, _client: &str, _now: MonoTime) {}

    /// Lets the source release or charge the memory that a stalled client keeps alive.
    ///
    /// # Errors
    /// The status that ends the call in the middle of the message.
    fn on_stall(&mut self, _unsent_bytes: usize) -> Result<(), Status> {
        Ok(())
    }
}

/// Sends the message of `source` and leaves the call open.
///
/// # Errors
/// The stream closed, the message is too large, or the source failed. The caller ends the call.
pub async fn send(
    io: &Io,
    responder: &Responder,
    client: &str,
    source: &mut impl ChunkSource,
) -> Result<(), SendError> {
    let mut unsent_bytes = source.size();
    if unsent_bytes > RESPONSE_BYTES_MAX {
        return Err(SendError::Status(too_large(unsent_bytes)));
    }
    let mut length_prefix = Some(unsent_bytes);
    // The timer is kept across the waits, so that a client that reads a chunk now and then is
    // checked too.
    let mut next_check = None;
    let mut slice_start = unsent_bytes;
    loop {
        source.on_progress(client, io.now());
        wait_for_capacity(io, responder, source, &mut next_check, unsent_bytes).await?;
        if unsent_bytes == 0 {
            break;
        }
        if slice_start - unsent_bytes >= CHUNKED_SLICE_BYTES {
            io.yield_background().await;
            slice_start = unsent_bytes;
        }
        let Some(chunk) = source.next_chunk().await.map_err(SendError::Status)? else { break };
        unsent_bytes =
            unsent_bytes.checked_sub(chunk.size()).expect("the chunks do not exceed the size");
        responder.send_part(length_prefix.take(), chunk)?;
    }
    assert_eq!(unsent_bytes, 0, "the chunks add up to the size");
    if length_prefix.is_some() {
        responder.send_part(length_prefix, Payload::default())?;
    }
    Ok(())
}

/// Waits until the stream's queue has capacity, and runs the source's stall checks meanwhile.
async fn wait_for_capacity<S: ChunkSource>(
    io: &Io,
    responder: &Responder,
    source: &mut S,
    next_check: &mut Option<MonoTime>,
    unsent_bytes: usize,
) -> Result<(), SendError> {
    let Some(interval) = S::STALL_CHECK_INTERVAL else { return Ok(responder.ready().await?) };
    loop {
        let expired =
            async { io.sleep_until(*next_check.get_or_insert_with(|| io.now() + interval)).await };
        if let Some(ready) = until_cancelled(expired, responder.ready()).await {
            return Ok(ready?);
        }
        *next_check = None;
        source.on_stall(unsent_bytes).map_err(SendError::Status)?;
    }
}
