//! `RangeStream`: returns a range as a series of messages, each sent as soon as it is read.

use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};
use ringbolt_proto::mvccpb::KeyValue;

use super::cursor::{Budget, RangeCursor, Step};
use crate::error::Reason;
use crate::limits::{RANGE_CHUNK_BYTES, RANGE_STEP_KEYS_MAX, RANGE_STREAM_FIRST_KEYS};
use crate::mvcc::{Deferred, Value};
use crate::state::State;

/// The result of one step of a [`RangeStream`]. The patched values of a message are not built yet,
/// and come in its `Deferred`.
#[derive(Debug, PartialEq)]
pub enum StreamStep {
    /// Nothing to send yet, because the step only counted or sorted keys.
    Working,
    /// A message that has only key-values.
    Chunk(RangeResponse, Deferred),
    /// The last message: the header (revision only), `count`, `more` and the last key-values. It
    /// has key-values unless the whole stream has none, because a client may stop reading at its
    /// limit.
    Last(RangeResponse, Deferred),
}

/// A `RangeStream` in progress, on the keyspace's home shard. It does not pin its revision, so it
/// can wait for a slow client indefinitely, but fails if the revision is compacted.
///
/// Chunks start small and double while they stay below half of the target size. The first keys thus
/// arrive early, a long list needs few messages, and little is buffered for a slow client. With a
/// sort target other than the key, the range is read and sorted before the first chunk.
///
/// Source: etcd 3.7 `rpc.proto` `RangeStream`.
#[derive(Debug)]
pub struct RangeStream {
    cursor: RangeCursor,
    /// The last key-value read. It is withheld until the next step, so that the last message is
    /// never left without a key-value.
    lookahead: Option<(KeyValue, Value)>,
    chunk_keys: usize,
    chunk_bytes: usize,
}

impl RangeStream {
    /// Opens a stream for a request that passed [`crate::state::validate::range_stream`].
    ///
    /// # Errors
    /// [`Reason::FutureRevision`], [`Reason::Compacted`].
    pub fn open(state: &State, request: &RangeRequest) -> Result<RangeStream, Reason> {
        let at = state.mvcc.check_revision(request.revision)?;
        Ok(RangeStream {
            cursor: RangeCursor::page(state, at, request),
            lookahead: None,
            chunk_keys: RANGE_STREAM_FIRST_KEYS,
            chunk_bytes: state.config.max_request_bytes.min(RANGE_CHUNK_BYTES),
        })
    }

    /// True if the next step would fail with [`Reason::Compacted`].
    #[must_use]
    pub fn is_compacted(&self, state: &State) -> bool {
        self.cursor.is_compacted(state)
    }

    /// The bytes kept between steps, not counting the sort buffer of a sorted range.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.lookahead.as_ref().map_or(0, |(kv, value)| kv.key.len() + value.get().len())
    }

    /// Reads the next message.
    ///
    /// # Errors
    /// [`Reason::Compacted`] ends the stream.
    pub fn step(&mut self, state: &State) -> Result<StreamStep, Reason> {
        let budget = Budget {
            keys: self.chunk_keys + usize::from(self.lookahead.is_none()),
            bytes: self.chunk_bytes.saturating_sub(self.buffered_bytes()).max(1),
        };
        self.cursor.defer_to(Deferred::all_patches());
        let step = self.cursor.step(state, budget)?;
        let mut deferred = self.cursor.take_deferred();
        let mut kvs = Vec::from_iter(self.lookahead.take().map(|(mut kv, value)| {
            deferred.set_value(&mut kv, value.get());
            kv
        }));
        match step {
            Step::Last(mut last) => {
                kvs.append(&mut last.kvs);
                Ok(StreamStep::Last(RangeResponse { kvs, ..last }, deferred))
            }
            Step::More(more) => {
                if more.is_empty() {
                    self.chunk_keys = RANGE_STEP_KEYS_MAX;
                }
                kvs.extend(more);
                self.lookahead = kvs.pop().map(|mut kv| {
                    let value = deferred.take_any(&mut kv);
                    (kv, value)
                });
                if kvs.is_empty() {
                    return Ok(StreamStep::Working);
                }
                let chunk = RangeResponse { kvs, ..RangeResponse::default() };
                self.adjust(chunk.encoded_len() + deferred.bytes());
                Ok(StreamStep::Chunk(chunk, deferred))
            }
        }
    }

    /// Adapts the number of keys per chunk to `size`, the encoded size of the last chunk.
    fn adjust(&mut self, size: usize) {
        if size < self.chunk_bytes / 2 {
            self.chunk_keys = (self.chunk_keys * 2).min(RANGE_STEP_KEYS_MAX);
        } else if size > self.chunk_bytes * 2 {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
    }
}
