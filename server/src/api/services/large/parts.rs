//! Sends a long list of leases, or of a lease's keys, from a clone of its paged set.
//!
//! The response is a sequence of small messages of its own type, which protobuf merges into one.
//! They are built twice, to measure and to send them, so the list is never in memory as a whole.

use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use ringbolt_engine::Reason;
use ringbolt_engine::mvcc::Payload;

use super::is_wanted;
use crate::api::services::{Keyspace, response_queue};
use crate::budget::{Charge, Pace};
use crate::codec::grpc::Status;
use crate::limits::{LEASE_ENTRIES_INLINE_MAX, PACE_INTERVAL, RANGE_CHUNK_BYTES};
use crate::rpc::Call;
use crate::rpc::chunked::ChunkSource;
use crate::rpc::error::status_of;

struct PartSource<'a, I> {
    keyspace: &'a Keyspace,
    parts: I,
    size: usize,
    /// Covers the pages of the cloned set, which only this response keeps alive once the original
    /// set has changed.
    charge: Charge,
    pace: Pace,
}

/// Splits `entries` into lists of about one chunk, one list for each small message of the response.
/// `bytes` returns the size of an entry.
pub fn split<T>(
    mut entries: impl Iterator<Item = T>,
    bytes: fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        let (mut part, mut size) = (Vec::new(), 0);
        while part.len() < LEASE_ENTRIES_INLINE_MAX
            && size < RANGE_CHUNK_BYTES
            && let Some(entry) = entries.next()
        {
            size += bytes(&entry);
            part.push(entry);
        }
        (!part.is_empty()).then_some(part)
    })
}

/// Sends `head` and then the parts as one message. Both iterators must yield the same parts.
pub async fn respond<M: Message + 'static>(
    keyspace: &Rc<Keyspace>,
    call: Call,
    head: M,
    [measured, parts]: [impl Iterator<Item = M> + 'static; 2],
    charge: Charge,
) {
    let mut size = head.encoded_len();
    for (index, part) in measured.enumerate() {
        size += part.encoded_len();
        if index > 0 {
            keyspace.io.yield_background().await;
        }
        if call.responder.is_closed() {
            return;
        }
    }
    let parts = [head].into_iter().chain(parts);
    if size <= RANGE_CHUNK_BYTES {
        // The response keeps its charge while it waits in the queue. Otherwise one call after
        // another could take the overdraft (the one reservation that may exceed the budget), and
        // each leave a response behind for a client that does not read.
        return response_queue::send(keyspace, call, size, move |_, call| {
            let mut message = Vec::with_capacity(size);
            parts.for_each(|part| part.encode_raw(&mut message));
            call.responder.unary(Ok(message.into()));
            drop(charge);
        });
    }
    let pace = Pace::new(keyspace.io.now(), size);
    super::respond(keyspace, call, PartSource { keyspace, parts, size, charge, pace }).await;
}

impl<I: Iterator<Item: Message>> ChunkSource for PartSource<'_, I> {
    const STALL_CHECK_INTERVAL: Option<Duration> = Some(PACE_INTERVAL);

    fn size(&self) -> usize {
        self.size
    }

    async fn next_chunk(&mut self) -> Result<Option<Payload>, Status> {
        Ok(self.parts.next().map(|part| part.encode_to_vec().into()))
    }

    fn on_stall(&mut self, unsent_bytes: usize) -> Result<(), Status> {
        let is_too_slow = self.pace.is_too_slow(self.keyspace.io.now(), unsent_bytes);
        match is_too_slow && is_wanted(self.keyspace, &self.charge) {
            true => Err(status_of(Reason::TooManyRequests)),
            false => Ok(()),
        }
    }
}
