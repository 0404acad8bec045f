//! Encodes the key-values of a range response directly into protobuf wire format.
//!
//! A long list is encoded during the scan. Keys and small values are copied, and large values are
//! referenced. gRPC sends a message's length before its first byte, so key-values beyond the buffer
//! limit are only measured, and scanned again later.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::limits::{RANGE_CHUNK_BYTES, RANGE_CHUNK_SLACK_BYTES};
use crate::mvcc::{KvField, Payload, Values, VersionRef};
use crate::types::LeaseId;

/// Field number of `RangeResponse.kvs`.
const RANGE_KVS_FIELD: u8 = 2;

/// The encoded `kvs` field of a `RangeResponse`, in key order. The first key-values are buffered;
/// of the remaining ones, only the count and the size are recorded.
#[derive(Debug)]
pub struct EncodedKvs {
    /// The buffered key-values, in chunks of about 64 KiB that end at key-value boundaries.
    pub chunks: VecDeque<Payload>,
    /// The total size of `chunks`.
    pub buffered_bytes: usize,
    /// The number of key-values in `chunks`.
    pub buffered_count: usize,
    /// The encoded size of the key-values that were measured but not buffered.
    pub remaining_bytes: usize,
    /// The number of key-values that were measured but not buffered.
    pub remaining_count: usize,
    /// The first key that is not buffered. If all are buffered, the first key beyond the limit.
    pub next_key: Option<Bytes>,
    buffer_bytes_max: usize,
}

impl EncodedKvs {
    /// Creates an encoder that stops buffering once it holds `buffer_bytes_max` bytes or more.
    pub(super) fn new(buffer_bytes_max: usize) -> EncodedKvs {
        EncodedKvs {
            chunks: VecDeque::new(),
            buffered_bytes: 0,
            buffered_count: 0,
            remaining_bytes: 0,
            remaining_count: 0,
            next_key: None,
            buffer_bytes_max,
        }
    }

    /// Lowers the buffer limit to `bytes`. Key-values that are already buffered stay.
    pub fn limit_buffer(&mut self, bytes: usize) {
        self.buffer_bytes_max = self.buffer_bytes_max.min(bytes);
    }

    pub(super) fn push(&mut self, version: &VersionRef<'_>, values: Values, hides_lease: bool) {
        let lease = if hides_lease { LeaseId(0) } else { version.lease };
        let element = KvField::of(&VersionRef { lease, ..*version }, values);
        let size = element.size();
        if self.remaining_count > 0 || self.buffered_bytes >= self.buffer_bytes_max {
            self.set_next_key(version);
            self.remaining_count += 1;
            self.remaining_bytes += size;
            return;
        }
        if self.chunks.back().is_none_or(|chunk| chunk.size() >= RANGE_CHUNK_BYTES) {
            // Size the new chunk's buffer by what the previous chunk copied. The first starts
            // empty, because the list may be short.
            let copied = self.chunks.back().map_or(0, |before| before.literal.len());
            let slack = copied.min(RANGE_CHUNK_SLACK_BYTES);
            self.chunks.push_back(Vec::with_capacity(copied.min(RANGE_CHUNK_BYTES) + slack).into());
        }
        let chunk = self.chunks.back_mut().expect("a chunk was pushed above");
        element.append_to(RANGE_KVS_FIELD, chunk);
        self.buffered_bytes += size;
        self.buffered_count += 1;
    }

    /// Records the key at which a later scan must resume, unless one is already recorded.
    pub(super) fn set_next_key(&mut self, version: &VersionRef<'_>) {
        self.next_key.get_or_insert_with(|| version.key.clone());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use ringbolt_proto::etcdserverpb::RangeResponse;

    use super::*;
    use crate::types::Revision;

    proptest! {
        /// The encoding equals prost's, and the size of an unbuffered key-value is measured
        /// exactly.
        #[test]
        fn encoding_matches_prost(
            key in proptest::collection::vec(any::<u8>(), 1..200),
            value in proptest::collection::vec(any::<u8>(), 0..200),
            numbers in proptest::array::uniform4(prop_oneof![Just(0_i64), any::<i64>()]),
            repeats in prop_oneof![Just(1_usize), Just(30)],
            full: bool,
            hides_lease: bool,
        ) {
            let (key, value) = (Bytes::from(key), Bytes::from(value.repeat(repeats)));
            let version = VersionRef {
                key: &key,
                create: Revision(numbers[0]),
                mod_: Revision(numbers[1]),
                version: numbers[2],
                lease: LeaseId(numbers[3]),
                value: (&value).into(),
            };
            let values = if full { Values::Full } else { Values::KeysOnly };
            prop_assert_eq!(version.encoded_bytes(), version.to_kv(Values::Full).encoded_len());
            let mut kv = version.to_kv(values);
            if hides_lease {
                kv.lease = 0;
            }
            let message = RangeResponse { kvs: vec![kv], ..RangeResponse::default() };
            let mut encoded = EncodedKvs::new(1);
            encoded.push(&version, values, hides_lease);
            encoded.push(&version, values, hides_lease);
            let chunks = Vec::from_iter(encoded.chunks.into_iter().map(Payload::expand));
            prop_assert_eq!(chunks.concat(), message.encode_to_vec());
            prop_assert_eq!(encoded.buffered_bytes, message.encoded_len());
            prop_assert_eq!(encoded.remaining_bytes, message.encoded_len());
            prop_assert_eq!((encoded.buffered_count, encoded.remaining_count), (1, 1));
        }
    }
}
