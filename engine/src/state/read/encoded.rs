//! The key-values of a list in the form in which they are sent.
//!
//! A long list is encoded as it is walked: each key and value is read once and copied once, and
//! nothing of the store is shared meanwhile. The length of the whole answer stands before its first
//! byte, so what is more than may be held is only measured, and walked again later.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::encoding::encoded_len_varint;

use crate::limits::{RANGE_PIECE_BYTES, RANGE_PIECE_SLACK_BYTES};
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
const SMALL_BYTES: usize = 16;

/// Key-values as field 2 of an encoded `RangeResponse`, in key order: the first ones themselves, of
/// the others the number and the size.
#[derive(Debug)]
pub struct Encoded {
    /// Some 64 KiB each, cut between key-values.
    pub pieces: VecDeque<Vec<u8>>,
    /// Bytes of the pieces.
    pub held_bytes: usize,
    /// Key-values in the pieces.
    pub held_count: usize,
    /// Bytes of key-values that are not held.
    pub rest_bytes: usize,
    /// Key-values that are not held.
    pub rest_count: usize,
    /// The first key that is not held, or would be the next one behind the limit.
    pub next_key: Option<Bytes>,
    held_max: usize,
}

impl Encoded {
    /// Holds key-values until they are `held_max` bytes or a little more.
    pub(super) fn new(held_max: usize) -> Encoded {
        Encoded {
            pieces: VecDeque::new(),
            held_bytes: 0,
            held_count: 0,
            rest_bytes: 0,
            rest_count: 0,
            next_key: None,
            held_max,
        }
    }

    /// Holds no more than so many bytes from now on, or what it holds already.
    pub fn hold_at_most(&mut self, bytes: usize) {
        self.held_max = self.held_max.min(bytes);
    }

    pub(super) fn push(&mut self, version: &VersionRef<'_>, values: Values, hides_lease: bool) {
        let element = Element::of(version, values, hides_lease);
        let size = element.len();
        if self.rest_count > 0 || self.held_bytes >= self.held_max {
            self.leave_off(version);
            self.rest_count += 1;
            self.rest_bytes += size;
            return;
        }
        if self.pieces.back().is_none_or(|piece| piece.len() >= RANGE_PIECE_BYTES) {
            let room = RANGE_PIECE_BYTES + RANGE_PIECE_SLACK_BYTES;
            // The first piece of what may be a short list grows with it.
            self.pieces.push_back(match self.pieces.is_empty() {
                true => Vec::new(),
                false => Vec::with_capacity(room),
            });
        }
        let piece = self.pieces.back_mut().expect("there is one now");
        if size + SMALL_BYTES > RANGE_PIECE_SLACK_BYTES {
            piece.reserve_exact(size + SMALL_BYTES);
        }
        element.append_to(piece);
        self.held_bytes += size;
        self.held_count += 1;
    }

    /// Takes note of where a later walk goes on.
    pub(super) fn leave_off(&mut self, version: &VersionRef<'_>) {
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
        put_head(out, RANGE_KVS_FIELD, self.body_bytes);
        put_head(out, KEY_FIELD, self.key.len());
        out.extend_from_slice(self.key);
        for (field, number) in self.numbers {
            put_tagged(out, field << 3, number.cast_unsigned());
        }
        put_head(out, VALUE_FIELD, self.value.len());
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
fn put_head(out: &mut Vec<u8>, field: u8, len: usize) {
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
    out.extend_from_slice(&[tag; SMALL_BYTES]);
    let room = out.as_mut_slice();
    while number >= 0x80 {
        room[last] = number.to_le_bytes()[0] | 0x80;
        number >>= 7;
        last += 1;
    }
    room[last] = number.to_le_bytes()[0];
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
        fn bytes_are_those_of_the_message(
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
            let mut encoded = Encoded::new(1);
            encoded.push(&version, values, hides_lease);
            encoded.push(&version, values, hides_lease);
            prop_assert_eq!(encoded.pieces.make_contiguous().concat(), message.encode_to_vec());
            prop_assert_eq!(encoded.held_bytes, message.encoded_len());
            prop_assert_eq!(encoded.rest_bytes, message.encoded_len());
            prop_assert_eq!((encoded.held_count, encoded.rest_count), (1, 1));
        }
    }
}
