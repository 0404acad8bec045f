//! Encoded bytes that refer to the store's large values instead of copying them, so that the
//! copying can be left to the connection's shard.
//!
//! ```text
//! literal:  [tags, key, revisions ▼ lease][tags, key, revisions, a small value][… ▼ …]
//! values:                       whole                                           patch
//! ```

use bytes::Bytes;

use super::value::{Value, ValueRef};

/// A message, or a part of one. It stays valid whatever happens to the store.
#[derive(Debug, Default)]
pub struct Payload {
    /// All bytes but the referenced values. Only append to it.
    pub literal: Vec<u8>,
    /// The referenced values, each with the offset in `literal` at which it belongs.
    values: Vec<(usize, Value)>,
    values_bytes: usize,
}

impl From<Vec<u8>> for Payload {
    fn from(literal: Vec<u8>) -> Payload {
        Payload { literal, ..Payload::default() }
    }
}

impl Payload {
    /// The size with all values expanded.
    #[inline]
    #[must_use]
    pub fn size(&self) -> usize {
        self.literal.len() + self.values_bytes
    }

    /// Appends a value: as a reference if that is worth it, or else as a copy.
    #[inline]
    pub fn push_value(&mut self, value: ValueRef<'_>) {
        if !value.is_worth_a_reference() {
            return value.append_to(&mut self.literal);
        }
        self.values_bytes += value.len();
        self.values.push((self.literal.len(), value.to_value()));
    }

    /// Appends another payload.
    pub fn append(&mut self, other: Payload) {
        let offset = self.literal.len();
        self.literal.extend_from_slice(&other.literal);
        self.values.extend(other.values.into_iter().map(|(at, value)| (offset + at, value)));
        self.values_bytes += other.values_bytes;
    }

    /// All bytes in one buffer.
    #[must_use]
    pub fn expand(self) -> Bytes {
        if self.values.is_empty() {
            return self.literal.into();
        }
        let (mut out, mut from) = (Vec::with_capacity(self.size()), 0);
        for (at, value) in self.values {
            out.extend_from_slice(&self.literal[std::mem::replace(&mut from, at)..at]);
            value.get().append_to(&mut out);
        }
        out.extend_from_slice(&self.literal[from..]);
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::REFERENCED_VALUE_BYTES_MIN;

    /// A patch is referenced like a whole value, unless it would keep a much larger base alive.
    #[test]
    fn only_large_values_are_referenced() {
        let size = REFERENCED_VALUE_BYTES_MIN;
        let base = Bytes::from_iter((0..=250).cycle().take(3 * size));
        for (value, is_referenced) in [
            (Value::from(base.slice(..size - 1)), false),
            (Value::from(base.slice(..size)), true),
            (Value::start_of(&base, 2 * size), true),
            (Value::start_of(&base, size), false),
        ] {
            let (mut outer, mut inner) = (Payload::from(vec![1]), Payload::from(vec![2]));
            inner.push_value(value.get());
            inner.literal.push(3);
            outer.push_value(value.get());
            outer.append(inner);
            assert_eq!(outer.literal.len() == 3, is_referenced);
            let bytes = &base[..value.get().len()];
            let expected = [&[1], bytes, &[2], bytes, &[3]].concat();
            assert_eq!((outer.size(), outer.expand()), (expected.len(), expected.into()));
        }
    }
}
