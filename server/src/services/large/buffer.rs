//! Sends a response that is already encoded in one buffer.

use bytes::Bytes;

use crate::budget::Charge;
use crate::grpc::Status;
use crate::limits::RANGE_CHUNK_BYTES;
use crate::rpc::chunked::ChunkSource;
use crate::services::Keyspace;

/// An encoded message, charged in full until it has been sent.
pub struct BufferSource {
    unsent: Bytes,
    _charge: Charge,
}

impl BufferSource {
    /// Charges the message. Fails if it does not fit in the memory budget.
    pub fn new(keyspace: &Keyspace, message: Bytes) -> Result<BufferSource, Status> {
        Ok(BufferSource { _charge: keyspace.try_charge(message.len())?, unsent: message })
    }
}

impl ChunkSource for BufferSource {
    fn size(&self) -> usize {
        self.unsent.len()
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let part = self.unsent.split_to(self.unsent.len().min(RANGE_CHUNK_BYTES));
        // Copy: a slice in the queue of a stalled client would keep the whole buffer alive.
        Ok((!part.is_empty()).then(|| Bytes::copy_from_slice(&part)))
    }
}
