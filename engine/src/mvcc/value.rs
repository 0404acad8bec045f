//! A value as readers see it: whole, or a patch with its base, which is built only when needed.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::limits::REFERENCED_VALUE_BYTES_MIN;
use crate::patch::{Patch, Pieces, append_checksum, compose, worthwhile_bytes};

/// By how much a patch from [`ValueRef::derive`] may exceed that of the previous version. A patch
/// that grows more may miss what the value has in common with the base, so a new search does
/// better.
const DERIVED_GROWTH_BYTES_MAX: usize = 16;

/// A value that is borrowed from the store.
#[derive(Clone, Copy, Debug)]
pub struct ValueRef<'a> {
    /// The value, or the base of `patch`.
    pub(super) bytes: &'a Bytes,
    pub(super) patch: Option<&'a Arc<[u8]>>,
}

/// A value that shares its memory with the store, and stays valid whatever happens there.
#[derive(Clone, Debug, Default)]
pub struct Value {
    pub(super) bytes: Bytes,
    pub(super) patch: Option<Arc<[u8]>>,
}

impl<'a> From<&'a Bytes> for ValueRef<'a> {
    fn from(bytes: &'a Bytes) -> ValueRef<'a> {
        ValueRef { bytes, patch: None }
    }
}

impl<'a> ValueRef<'a> {
    /// The size that clients see.
    #[inline]
    #[must_use]
    pub fn len(self) -> usize {
        self.patch.map_or(self.bytes.len(), |patch| Patch::trusted(patch).value_bytes())
    }

    /// The size without a base that other values may share.
    #[must_use]
    pub fn stored_len(self) -> usize {
        self.patch.map_or(self.bytes.len(), |patch| patch.len())
    }

    /// Whether the value has no bytes.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The store's own bytes, unless the value is a patch.
    #[inline]
    #[must_use]
    pub fn whole(self) -> Option<&'a Bytes> {
        self.patch.is_none().then_some(self.bytes)
    }

    /// Whether a response should refer to the value instead of copying it. The memory budget counts
    /// only the value's size for the response, so it must not keep a much larger base alive.
    #[inline]
    #[must_use]
    pub fn is_worth_a_reference(self) -> bool {
        self.len() >= REFERENCED_VALUE_BYTES_MIN.max(self.bytes.len() / 2)
    }

    /// The value in consecutive parts. Nothing is copied.
    #[inline]
    #[must_use]
    pub fn pieces(self) -> Pieces<'a> {
        match self.patch {
            None => Pieces::whole(self.bytes),
            Some(patch) => Patch::trusted(patch).pieces(self.bytes),
        }
    }

    /// Appends the value to `out`.
    #[inline]
    pub fn append_to(self, out: &mut Vec<u8>) {
        match self.patch {
            None => out.extend_from_slice(self.bytes),
            Some(patch) => Patch::trusted(patch).append_to(self.bytes, out),
        }
    }

    /// Appends the bytes of the value at the offsets `part`.
    pub fn append_part(self, part: Range<usize>, out: &mut Vec<u8>) {
        out.reserve(part.len());
        let mut start = 0;
        for piece in self.pieces() {
            let within = |offset: usize| offset.saturating_sub(start).min(piece.len());
            out.extend_from_slice(&piece[within(part.start)..within(part.end)]);
            start += piece.len();
            if start >= part.end {
                break;
            }
        }
    }

    /// The value in one piece, which is built if it is a patch.
    #[must_use]
    pub fn contiguous(self) -> Cow<'a, [u8]> {
        self.whole().map_or_else(|| self.build().into(), |whole| Cow::Borrowed(&whole[..]))
    }

    /// Like [`ValueRef::contiguous`]. A whole value is shared with the store.
    #[inline]
    #[must_use]
    pub fn to_bytes(self) -> Bytes {
        self.whole().map_or_else(|| self.build().into(), Bytes::clone)
    }

    /// A handle that outlives the borrow, without building the value.
    #[must_use]
    pub fn to_value(self) -> Value {
        Value { bytes: self.bytes.clone(), patch: self.patch.cloned() }
    }

    /// The value that `change` makes from this one, as a patch against the same base, if that is
    /// worth storing. No value is read. `change` must be valid for this value.
    pub(crate) fn derive(self, change: Patch<'_>) -> Option<Value> {
        let bytes_max = worthwhile_bytes(change.value_bytes());
        let patch: Arc<[u8]> = match self.patch {
            None => Some(change.bytes()).filter(|it| it.len() <= bytes_max)?.into(),
            Some(own) => {
                let bytes_max = bytes_max.min(own.len() + DERIVED_GROWTH_BYTES_MAX);
                compose(Patch::trusted(own), change, bytes_max)?.into()
            }
        };
        Some(Value { bytes: self.bytes.clone(), patch: Some(patch) })
    }

    /// Orders by bytes, without building either value.
    #[inline]
    #[must_use]
    pub fn compare(self, other: ValueRef<'_>) -> Ordering {
        if let (Some(own), Some(other)) = (self.whole(), other.whole()) {
            return own.cmp(other);
        }
        let (mut own_pieces, mut other_pieces) = (self.pieces(), other.pieces());
        let (mut own, mut other): (&[u8], &[u8]) = (&[], &[]);
        loop {
            if own.is_empty() {
                own = own_pieces.next().unwrap_or_default();
            }
            if other.is_empty() {
                other = other_pieces.next().unwrap_or_default();
            }
            let common = own.len().min(other.len());
            if common == 0 {
                return own.len().cmp(&other.len());
            }
            match own[..common].cmp(&other[..common]) {
                Ordering::Equal => (own, other) = (&own[common..], &other[common..]),
                order => return order,
            }
        }
    }

    /// The bytes that [`ValueRef::extend_checksum`] reads.
    pub(super) fn checksum_cost_bytes(self) -> usize {
        self.whole().map_or(0, Bytes::len)
    }

    /// Extends a CRC-32C by the value. For a patch this trusts the checksum that it was made with.
    pub(super) fn extend_checksum(self, crc: u32) -> u32 {
        match self.patch.map(|patch| Patch::trusted(patch)) {
            None => crc32c::crc32c_append(crc, self.bytes),
            Some(patch) => append_checksum(crc, patch.checksum(), patch.value_bytes()),
        }
    }

    fn build(self) -> Vec<u8> {
        let mut built = Vec::with_capacity(self.len());
        self.append_to(&mut built);
        built
    }
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Value {
        Value { bytes, patch: None }
    }
}

impl Value {
    /// Builds the value, and checks it against the checksum of its patch.
    pub(crate) fn build_checked(&self) -> Result<Bytes, &'static str> {
        let Some(patch) = &self.patch else { return Ok(self.bytes.clone()) };
        Patch::trusted(patch).build_checked(&self.bytes).map(Bytes::from)
    }

    /// The first `size` bytes of `base`, as a patch without a checksum.
    #[cfg(test)]
    pub(crate) fn start_of(base: &Bytes, size: usize) -> Value {
        let mut patch = vec![0; 4];
        for number in [size, 0, size, 0] {
            prost::encoding::encode_varint(number as u64, &mut patch);
        }
        Value { bytes: base.clone(), patch: Some(patch.into()) }
    }

    /// Borrows the value, to read it.
    #[inline]
    #[must_use]
    pub fn get(&self) -> ValueRef<'_> {
        ValueRef { bytes: &self.bytes, patch: self.patch.as_ref() }
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        self.get().compare(other.get())
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}
