//! Responses that are too large to encode in one buffer for each client.
//!
//! `rpc::chunked` sends all of them. Each kind is one `ChunkSource`:
//!
//! | source | sends | charged to the memory budget | if its revision is compacted |
//! |---|---|---|---|
//! | `list` | a range in key order | buffered chunks | the next refill fails |
//! | `message` | a txn, `prev_kv`s, other ranges | `cost` estimate | charges the unsent bytes |
//! | `events` | an oversized watch revision | nothing | ends the stream |
//! | `parts` | lists of leases or of their keys | a copy of the set | unaffected |
//! | `buffer` | lists of users or roles | the encoded size | unaffected |
//!
//! The first three pin their revision, so that compaction does not remove its versions. A pin lasts
//! for `LIST_PIN_TIME_MAX`, or until writes need the space of the versions that it keeps. All but
//! `events` fail if their client stalls while other calls wait for memory. See
//! `docs/decisions/large-responses.md`.

pub mod buffer;
pub mod cost;
pub mod encoder;
pub mod events;
pub mod list;
pub mod message;
pub mod parts;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use ringbolt_engine::state::Pin;
use ringbolt_engine::{Reason, Revision};
use ringbolt_proto::method::Name;

use self::buffer::BufferSource;
use super::Keyspace;
use crate::budget::{Charge, Refusal};
use crate::codec::grpc::Status;
use crate::limits::{LIST_PIN_TIME_MAX, RANGE_CHUNK_BYTES, SMALL_HOLDER_BYTES};
use crate::rpc::chunked::{self, ChunkSource};
use crate::rpc::error::status_of;
use crate::rpc::{Call, SendError};

/// Sends the response of a unary call in chunks and ends the call.
pub async fn respond(keyspace: &Keyspace, call: Call, mut source: impl ChunkSource) {
    let sent = chunked::send(&keyspace.io, &call.responder, &call.client.name, &mut source);
    let status = match sent.await {
        Ok(()) => Status::OK,
        // The write has taken effect, so the client must not think that it was refused. It gets a
        // timeout, which means that the outcome is unknown.
        Err(SendError::Status(status))
            if status == status_of(Reason::TooManyRequests)
                && matches!(call.method.name, Name::Put | Name::DeleteRange | Name::Txn) =>
        {
            Refusal::Shed.record(&call.client.name);
            status_of(Reason::Timeout)
        }
        Err(SendError::Status(status)) => status,
        Err(SendError::Gone) => return,
    };
    call.responder.finish(status);
}

/// Sends an encoded response that may be large. The handler may have yielded since the call was
/// admitted, so the memory budget is checked again.
pub async fn respond_encoded(keyspace: &Keyspace, call: Call, result: Result<Bytes, Status>) {
    match result {
        Ok(message) if message.len() > RANGE_CHUNK_BYTES => {
            match BufferSource::new(keyspace, message) {
                Ok(source) => respond(keyspace, call, source).await,
                Err(status) => call.responder.finish(status),
            }
        }
        small => call.responder.unary(small),
    }
}

/// Whether a stalled response must give up `charge`, because the charge is large or an overdraft,
/// and other calls have been waiting for memory.
pub fn is_wanted(keyspace: &Keyspace, charge: &Charge) -> bool {
    (charge.bytes() > SMALL_HOLDER_BYTES || charge.is_overdraft())
        && keyspace.share.is_starved(keyspace.io.now())
}

/// Keeps revision `at` readable for `LIST_PIN_TIME_MAX`.
pub fn pin(keyspace: &Keyspace, at: Revision) -> Pin {
    keyspace.replica.state().pin(at, keyspace.io.now() + LIST_PIN_TIME_MAX)
}

/// Whether the pinned revision can no longer be read: the pin has expired and a compaction has
/// passed it, or this member has unloaded its keys to make room for a snapshot.
fn is_compacted(keyspace: &Keyspace, pin: &Pin) -> bool {
    let state = keyspace.replica.state();
    !state.is_loaded() || (!pin.is_live() && state.mvcc.compacted() > pin.at())
}
