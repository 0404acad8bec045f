//! Encodes a protobuf message field by field.

use prost::encoding::{WireType, encode_key, encode_varint};

/// A message under construction.
#[derive(Clone, Debug, Default)]
pub(crate) struct Builder(Vec<u8>);

impl Builder {
    /// Appends the fields to `prefix`.
    pub(crate) fn after(prefix: Vec<u8>) -> Builder {
        Builder(prefix)
    }

    /// Adds a varint, unless it is 0.
    pub(crate) fn number(mut self, number: u32, value: u64) -> Builder {
        if value != 0 {
            encode_key(number, WireType::Varint, &mut self.0);
            encode_varint(value, &mut self.0);
        }
        self
    }

    /// Adds bytes or a text, unless they are empty.
    pub(crate) fn bytes(self, number: u32, value: impl AsRef<[u8]>) -> Builder {
        if value.as_ref().is_empty() { self } else { self.message(number, value) }
    }

    /// Adds an encoded message, even an empty one.
    pub(crate) fn message(mut self, number: u32, value: impl AsRef<[u8]>) -> Builder {
        encode_key(number, WireType::LengthDelimited, &mut self.0);
        encode_varint(value.as_ref().len() as u64, &mut self.0);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0
    }
}

impl AsRef<[u8]> for Builder {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
