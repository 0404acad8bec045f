//! The key-values of a list in the form in which they are sent.
//!
//! A long list is encoded as it is walked: each key and value is read once and copied once, and
//! nothing of the store is shared meanwhile. The length of the whole answer stands before its first
//! byte, so what is more than may be held is only measured, and walked again later.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::encoding::encoded_len_varint;

use crate::limits::{RANGE_CHUNK_BYTES, RANGE_CHUNK_SLACK_BYTES};
use crate::mvcc::{Values, VersionRef};

/// Field number of `RangeResponse.kvs`.
const RANGE_KVS_FIELD: u8 = 2;
/// Field numbers of `KeyValue`.
const KEY_FIELD: u8 = 1;
const CREATE_FIELD: u8 = 2;
const MOD_FIELD: u8 = 3;
const VERSION_FIELD: u8 = 4;
const VALUE_FIELD: u8 = 5;
const LEASE_FIELD: u8 = 6;
/// Bytes of the tag of any of them.
const TAG_BYTES: usize = 1;
/// Room for a tag and a varint of ten bytes at most, in one register.
const TAGGED_VARINT_BYTES: usize = 16;

/// Key-values as field 2 of an encoded `RangeResponse`, in key order: the first ones themselves, of
/// the others the number and the size.
#[derive(Debug)]
pub struct EncodedKvs {
    /// Some 64 KiB each, cut between key-values.
    pub chunks: VecDeque<Vec<u8>>,
    /// Bytes of the pieces.
    pub buffered_bytes: usize,
    /// Key-values in the pieces.
    pub buffered_count: usize,
    /// Bytes of key-values that are not held.
    pub remaining_bytes: usize,
    /// Key-values that are not held.
    pub remaining_count: usize,
    /// The first key that is not held, or would be the next one behind the limit.
    pub next_key: Option<Bytes>,
    buffer_bytes_max: usize,
}

impl EncodedKvs {
    /// Holds key-values until they are `buffer_bytes_max` bytes or a little more.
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

    /// Holds no more than so many bytes from now on, or what it holds already.
    pub fn limit_buffer(&mut self, bytes: usize) {
        self.buffer_bytes_max = self.buffer_bytes_max.min(bytes);
    }

    pub(super) fn push(&mut self, version: &VersionRef<'_>, values: Values, hides_lease: bool) {
        let element = Element::of(version, values, hides_lease);
        let size = element.len();
        if self.remaining_count > 0 || self.buffered_bytes >= self.buffer_bytes_max {
            self.set_next_key(version);
            self.remaining_count += 1;
            self.remaining_bytes += size;
            return;
        }
        if self.chunks.back().is_none_or(|chunk| chunk.len() >= RANGE_CHUNK_BYTES) {
            let buffer = RANGE_CHUNK_BYTES + RANGE_CHUNK_SLACK_BYTES;
            // The first piece of what may be a short list grows with it.
            self.chunks.push_back(match self.chunks.is_empty() {
                true => Vec::new(),
                false => Vec::with_capacity(buffer),
            });
        }
        let chunk = self.chunks.back_mut().expect("there is one now");
        if size + TAGGED_VARINT_BYTES > RANGE_CHUNK_SLACK_BYTES {
            chunk.reserve_exact(size + TAGGED_VARINT_BYTES);
        }
        element.append_to(chunk);
        self.buffered_bytes += size;
        self.buffered_count += 1;
    }

    /// Takes note of where a later walk goes on.
    pub(super) fn set_next_key(&mut self, version: &VersionRef<'_>) {
        self.next_key.get_or_insert_with(|| version.key.clone());
    }
}

/// A key-value as an element of `RangeResponse.kvs`: key and value as the store has them, and what
/// is written around them.
struct Element<'a> {
    key: &'a [u8],
    /// Create revision, mod revision and version, each behind its field.
    numbers: [(u8, i64); 3],
    value: &'a [u8],
    lease: i64,
    /// Bytes of the `KeyValue`.
    body_bytes: usize,
}

impl<'a> Element<'a> {
    fn of(version: &VersionRef<'a>, values: Values, hides_lease: bool) -> Element<'a> {
        let value: &[u8] = if values == Values::Full { version.value } else { &[] };
        let lease = if hides_lease { 0 } else { version.lease.0 };
        let numbers = [
            (CREATE_FIELD, version.create.0),
            (MOD_FIELD, version.mod_.0),
            (VERSION_FIELD, version.version),
        ];
        let body_bytes = delimited_bytes(version.key.len())
            + numbers.iter().map(|(_, number)| number_bytes(*number)).sum::<usize>()
            + delimited_bytes(value.len())
            + number_bytes(lease);
        Element { key: version.key, numbers, value, lease, body_bytes }
    }

    fn len(&self) -> usize {
        delimited_bytes(self.body_bytes)
    }

    fn append_to(&self, out: &mut Vec<u8>) {
        put_length_prefix(out, RANGE_KVS_FIELD, self.body_bytes);
        put_length_prefix(out, KEY_FIELD, self.key.len());
        out.extend_from_slice(self.key);
        for (field, number) in self.numbers {
            put_tagged(out, field << 3, number.cast_unsigned());
        }
        put_length_prefix(out, VALUE_FIELD, self.value.len());
        out.extend_from_slice(self.value);
        put_tagged(out, LEASE_FIELD << 3, self.lease.cast_unsigned());
    }
}

/// Bytes of a field with this number; 0 is not written.
fn number_bytes(number: i64) -> usize {
    if number == 0 { 0 } else { TAG_BYTES + encoded_len_varint(number.cast_unsigned()) }
}

/// Bytes of a field of `len` bytes; an empty one is not written.
fn delimited_bytes(len: usize) -> usize {
    if len == 0 { 0 } else { TAG_BYTES + encoded_len_varint(len as u64) + len }
}

/// What stands before `len` bytes.
#[inline]
fn put_length_prefix(out: &mut Vec<u8>, field: u8, len: usize) {
    put_tagged(out, field << 3 | 2, len as u64);
}

/// A tag and a varint, unless that is 0. Room is made once and written in place: to append the
/// bytes one by one, or to gather them elsewhere first, takes as long as to copy the value.
#[inline]
fn put_tagged(out: &mut Vec<u8>, tag: u8, mut number: u64) {
    if number == 0 {
        return;
    }
    let mut last = out.len() + TAG_BYTES;
    out.extend_from_slice(&[tag; TAGGED_VARINT_BYTES]);
    let buffer = out.as_mut_slice();
    while number >= 0x80 {
        buffer[last] = number.to_le_bytes()[0] | 0x80;
        number >>= 7;
        last += 1;
    }
    buffer[last] = number.to_le_bytes()[0];
    out.truncate(last + 1);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use ringbolt_proto::etcdserverpb::RangeResponse;

    use super::*;
    use crate::types::{LeaseId, Revision};

    proptest! {
        /// The bytes are those of the message, and what is not held is measured to the byte.
        #[test]
        fn encoding_matches_prost(
            key in proptest::collection::vec(any::<u8>(), 1..200),
            value in proptest::collection::vec(any::<u8>(), 0..200),
            numbers in proptest::array::uniform4(prop_oneof![Just(0_i64), any::<i64>()]),
            full: bool,
            hides_lease: bool,
        ) {
            let (key, value) = (Bytes::from(key), Bytes::from(value));
            let version = VersionRef {
                key: &key,
                create: Revision(numbers[0]),
                mod_: Revision(numbers[1]),
                version: numbers[2],
                lease: LeaseId(numbers[3]),
                value: &value,
            };
            let values = if full { Values::Full } else { Values::KeysOnly };
            let mut kv = version.to_kv(values);
            if hides_lease {
                kv.lease = 0;
            }
            let message = RangeResponse { kvs: vec![kv], ..RangeResponse::default() };
            let mut encoded = EncodedKvs::new(1);
            encoded.push(&version, values, hides_lease);
            encoded.push(&version, values, hides_lease);
            prop_assert_eq!(encoded.chunks.make_contiguous().concat(), message.encode_to_vec());
            prop_assert_eq!(encoded.buffered_bytes, message.encoded_len());
            prop_assert_eq!(encoded.remaining_bytes, message.encoded_len());
            prop_assert_eq!((encoded.buffered_count, encoded.remaining_count), (1, 1));
        }
    }
}
