//! Sends a response that is already encoded in one buffer.

use std::time::Duration;

use bytes::Bytes;
use ringbolt_engine::Reason;
use ringbolt_engine::mvcc::Payload;
use ringbolt_io::MonoTime;

use super::is_wanted;
use crate::api::services::Keyspace;
use crate::budget::{Charge, Need, Pace};
use crate::codec::grpc::Status;
use crate::limits::{PACE_INTERVAL, RANGE_CHUNK_BYTES};
use crate::rpc::chunked::ChunkSource;
use crate::rpc::error::status_of;

/// An encoded message, charged in full until it has been sent.
pub struct BufferSource<'a> {
    keyspace: &'a Keyspace,
    unsent: Bytes,
    charge: Charge,
    pace: Pace,
}

impl<'a> BufferSource<'a> {
    /// Charges the message to the memory budget. It is in memory already, so waiting would not
    /// help, and this fails if the budget has no room.
    pub fn new(keyspace: &'a Keyspace, message: Bytes) -> Result<BufferSource<'a>, Status> {
        let size = message.len();
        let charge = match keyspace.share.fill().has_capacity(size) {
            true => Some(keyspace.charge(size)),
            false => keyspace.share.try_overdraw(Need::Result, size, MonoTime::default()),
        };
        let charge = charge.ok_or_else(|| status_of(Reason::TooManyRequests))?;
        Ok(BufferSource::charged(keyspace, message, charge))
    }

    /// A message for which `charge` has been reserved.
    pub fn charged(keyspace: &'a Keyspace, message: Bytes, charge: Charge) -> BufferSource<'a> {
        let pace = Pace::new(keyspace.io.now(), message.len());
        BufferSource { keyspace, unsent: message, charge, pace }
    }
}

impl ChunkSource for BufferSource<'_> {
    const STALL_CHECK_INTERVAL: Option<Duration> = Some(PACE_INTERVAL);

    fn size(&self) -> usize {
        self.unsent.len()
    }

    async fn next_chunk(&mut self) -> Result<Option<Payload>, Status> {
        let part = self.unsent.split_to(self.unsent.len().min(RANGE_CHUNK_BYTES));
        // Copy: a slice in the queue of a stalled client would keep the whole buffer alive.
        Ok((!part.is_empty()).then(|| part.to_vec().into()))
    }

    fn on_stall(&mut self, unsent_bytes: usize) -> Result<(), Status> {
        let is_too_slow = self.pace.is_too_slow(self.keyspace.io.now(), unsent_bytes);
        match is_too_slow && is_wanted(self.keyspace, &self.charge) {
            true => Err(status_of(Reason::TooManyRequests)),
            false => Ok(()),
        }
    }
}
