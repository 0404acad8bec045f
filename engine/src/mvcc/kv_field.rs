//! Encodes a `KeyValue` around its value, so that the value need not be copied or expanded here.

use prost::encoding::{encode_varint, encoded_len_varint};
use ringbolt_proto::mvccpb::KeyValue;

use super::{Payload, ValueRef, Values, VersionRef};

/// Field numbers of `KeyValue`.
const KEY_FIELD: u8 = 1;
const CREATE_FIELD: u8 = 2;
const MOD_FIELD: u8 = 3;
const VERSION_FIELD: u8 = 4;
const VALUE_FIELD: u8 = 5;
const LEASE_FIELD: u8 = 6;
/// The size of a field tag. All these field numbers fit into one byte.
const TAG_BYTES: usize = 1;
/// Space for a tag and a varint of up to ten bytes, rounded up to one 16-byte store.
const TAGGED_VARINT_BYTES: usize = 16;

/// Encodes a `KeyValue` as a field of another protobuf message, to the same bytes as prost does.
/// The field number must be below 16.
pub struct KvField<'a> {
    key: &'a [u8],
    /// Create revision, mod revision and version.
    numbers: [i64; 3],
    value: Option<ValueRef<'a>>,
    value_bytes: usize,
    lease: i64,
    /// The encoded size of the `KeyValue`, without its tag and length prefix.
    pub(super) body_bytes: usize,
}

impl<'a> KvField<'a> {
    /// The field for a stored version.
    #[inline]
    #[must_use]
    pub fn of(version: &VersionRef<'a>, values: Values) -> KvField<'a> {
        let numbers = [version.create.0, version.mod_.0, version.version];
        let value = (values == Values::Full).then_some(version.value);
        KvField::new(version.key, numbers, value, version.lease.0)
    }

    /// The field for `kv`, with `value` in place of its own.
    #[must_use]
    pub fn with_value(kv: &'a KeyValue, value: ValueRef<'a>) -> KvField<'a> {
        let numbers = [kv.create_revision, kv.mod_revision, kv.version];
        KvField::new(&kv.key, numbers, Some(value), kv.lease)
    }

    #[inline]
    fn new(key: &'a [u8], numbers: [i64; 3], value: Option<ValueRef<'a>>, lease: i64) -> Self {
        let value_bytes = value.map_or(0, ValueRef::len);
        let body_bytes = delimited_bytes(key.len())
            + numbers.into_iter().map(number_bytes).sum::<usize>()
            + delimited_bytes(value_bytes)
            + number_bytes(lease);
        KvField { key, numbers, value, value_bytes, lease, body_bytes }
    }

    /// The encoded size, with the field's tag and length.
    #[inline]
    #[must_use]
    pub fn size(&self) -> usize {
        delimited_bytes(self.body_bytes)
    }

    /// Appends the whole field, with the number `field`.
    #[inline]
    pub fn append_to(&self, field: u8, out: &mut Payload) {
        self.append_before_value(field, &mut out.literal);
        if let Some(value) = self.value {
            out.push_value(value);
        }
        self.append_after_value(&mut out.literal);
    }

    /// Appends what precedes the bytes of the value.
    #[inline]
    pub fn append_before_value(&self, field: u8, out: &mut Vec<u8>) {
        put_length_prefix(out, field, self.body_bytes);
        put_length_prefix(out, KEY_FIELD, self.key.len());
        out.extend_from_slice(self.key);
        for (field, number) in [CREATE_FIELD, MOD_FIELD, VERSION_FIELD].iter().zip(self.numbers) {
            put_tagged(out, field << 3, number.cast_unsigned());
        }
        put_length_prefix(out, VALUE_FIELD, self.value_bytes);
    }

    /// Appends what follows the bytes of the value.
    #[inline]
    pub fn append_after_value(&self, out: &mut Vec<u8>) {
        put_tagged(out, LEASE_FIELD << 3, self.lease.cast_unsigned());
    }
}

/// The encoded size of an integer field. proto3 omits a zero.
#[inline]
fn number_bytes(number: i64) -> usize {
    if number == 0 { 0 } else { TAG_BYTES + encoded_len_varint(number.cast_unsigned()) }
}

/// The encoded size of a length-delimited field of `len` bytes. proto3 omits an empty one.
#[inline]
fn delimited_bytes(len: usize) -> usize {
    if len == 0 { 0 } else { TAG_BYTES + encoded_len_varint(len as u64) + len }
}

/// Appends the tag and the length of a length-delimited field, unless `len` is 0.
#[inline]
fn put_length_prefix(out: &mut Vec<u8>, field: u8, len: usize) {
    put_tagged(out, field << 3 | 2, len as u64);
}

/// Appends a tag and a varint, unless `number` is 0. The buffer is extended once and written in
/// place: pushing byte by byte, or using a temporary, costs as much as copying the value.
#[inline]
fn put_tagged(out: &mut Vec<u8>, tag: u8, mut number: u64) {
    if number == 0 {
        return;
    }
    if out.capacity() - out.len() < TAGGED_VARINT_BYTES {
        // The buffer may have been allocated with its exact final size, and the 16-byte write below
        // would make it grow.
        out.push(tag);
        return encode_varint(number, out);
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
