//! `RangeStream`: a range in messages, each sent as soon as it is read.

use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};
use ringbolt_proto::mvccpb::KeyValue;

use super::cursor::{Budget, RangeCursor, Step};
use crate::error::Reason;
use crate::limits::{RANGE_CHUNK_BYTES, RANGE_STEP_KEYS_MAX, RANGE_STREAM_FIRST_KEYS};
use crate::state::State;

/// What a step of a stream brought.
#[derive(Debug, PartialEq)]
pub enum StreamStep {
    /// Nothing to send yet: keys were only counted or sorted.
    Working,
    /// A message of key-values alone.
    Chunk(RangeResponse),
    /// The last message: header (revision only), count, more and the last key-values. It has some
    /// if the stream has any: a client that wanted so many may read no further.
    Last(RangeResponse),
}

/// A stream that is being read. Lives on the keyspace's home shard; may wait for its client as long
/// as it likes. No revision is held for it: if its own is compacted meanwhile it ends.
///
/// Chunks begin small and grow while they stay below half of a piece, so that the first keys arrive
/// early, a long list needs few messages, and a client that reads slowly makes little wait for it.
/// With a sort target other than the key, the range is read and sorted before the first chunk.
/// Source: etcd 3.7 `rpc.proto` `RangeStream`.
#[derive(Debug)]
pub struct RangeStream {
    cursor: RangeCursor,
    /// The last key-value that was read: whether it goes into the last message shows only when more
    /// are found, or the end.
    lookahead: Option<KeyValue>,
    chunk_keys: usize,
    chunk_bytes: usize,
}

impl RangeStream {
    /// Opens a stream for a request that passed [`crate::state::validate::range_stream`].
    ///
    /// *Errors*: [`Reason::FutureRevision`], [`Reason::Compacted`].
    pub fn open(state: &State, request: &RangeRequest) -> Result<RangeStream, Reason> {
        let at = state.mvcc.check_revision(request.revision)?;
        Ok(RangeStream {
            cursor: RangeCursor::page(state, at, request),
            lookahead: None,
            chunk_keys: RANGE_STREAM_FIRST_KEYS,
            chunk_bytes: state.config.max_request_bytes.min(RANGE_CHUNK_BYTES),
        })
    }

    /// Whether the next step would end the stream with [`Reason::Compacted`].
    #[must_use]
    pub fn is_compacted(&self, state: &State) -> bool {
        self.cursor.is_compacted(state)
    }

    /// Bytes that are held until the next step, beside the key-values that wait in sorted order.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.lookahead.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len())
    }

    /// Reads the next message.
    ///
    /// *Errors*: [`Reason::Compacted`] ends the stream.
    pub fn step(&mut self, state: &State) -> Result<StreamStep, Reason> {
        let budget = Budget {
            keys: self.chunk_keys + usize::from(self.lookahead.is_none()),
            bytes: self.chunk_bytes.saturating_sub(self.buffered_bytes()).max(1),
        };
        let step = self.cursor.step(state, budget)?;
        let mut kvs = Vec::from_iter(self.lookahead.take());
        match step {
            Step::Last(mut last) => {
                kvs.append(&mut last.kvs);
                Ok(StreamStep::Last(RangeResponse { kvs, ..last }))
            }
            Step::More(more) => {
                if more.is_empty() {
                    self.chunk_keys = RANGE_STEP_KEYS_MAX;
                }
                kvs.extend(more);
                self.lookahead = kvs.pop();
                if kvs.is_empty() {
                    return Ok(StreamStep::Working);
                }
                let chunk = RangeResponse { kvs, ..RangeResponse::default() };
                self.adjust(chunk.encoded_len());
                Ok(StreamStep::Chunk(chunk))
            }
        }
    }

    /// Chooses how many keys the next chunk has by the size of this one.
    fn adjust(&mut self, size: usize) {
        if size < self.chunk_bytes / 2 {
            self.chunk_keys = (self.chunk_keys * 2).min(RANGE_STEP_KEYS_MAX);
        } else if size > self.chunk_bytes * 2 {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
    }
}
