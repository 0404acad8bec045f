//! Access by field number to protobuf messages without a schema here, such as etcd's log entries.

use crate::protobuf::fields::{Field, take};

/// A message whose fields are well formed. An absent field reads as zero or empty.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a>(&'a [u8]);

impl<'a> Message<'a> {
    /// Checks the fields of this message, but not those of nested ones.
    ///
    /// # Errors
    /// A field is malformed.
    pub fn parse(bytes: &'a [u8]) -> Result<Message<'a>, String> {
        let mut rest = bytes;
        while !rest.is_empty() {
            take(&mut rest).ok_or("invalid protobuf")?;
        }
        Ok(Message(bytes))
    }

    pub(crate) fn fields(self) -> impl Iterator<Item = (u32, Field<'a>)> {
        let mut rest = self.0;
        std::iter::from_fn(move || if rest.is_empty() { None } else { take(&mut rest) })
    }

    /// Every occurrence of a field.
    pub(crate) fn all(self, number: u32) -> impl Iterator<Item = Field<'a>> {
        self.fields().filter(move |(other, _)| *other == number).map(|(_, field)| field)
    }

    pub(crate) fn has(self, number: u32) -> bool {
        self.all(number).next().is_some()
    }

    /// The last occurrence of an integer or boolean field; 0 if there is none.
    #[must_use]
    pub fn number(self, number: u32) -> u64 {
        match self.all(number).last() {
            Some(Field::Number(value)) => value.cast_unsigned(),
            _ => 0,
        }
    }

    /// The last occurrence of a field of bytes, text or a message.
    #[must_use]
    pub fn bytes(self, number: u32) -> &'a [u8] {
        match self.all(number).last() {
            Some(Field::Bytes(bytes)) => bytes,
            _ => &[],
        }
    }

    /// Every occurrence of a field of bytes, text or a message.
    pub fn all_bytes(self, number: u32) -> impl Iterator<Item = &'a [u8]> {
        self.all(number).filter_map(|field| match field {
            Field::Bytes(bytes) => Some(bytes),
            Field::Number(_) => None,
        })
    }

    /// A nested message.
    ///
    /// # Errors
    /// As [`Message::parse`].
    pub fn message(self, number: u32) -> Result<Message<'a>, String> {
        Message::parse(self.bytes(number))
    }

    pub(crate) fn text(self, number: u32) -> Result<String, String> {
        text(self.bytes(number))
    }

    pub(crate) fn texts(self, number: u32) -> Result<Vec<String>, String> {
        let one = |field| match field {
            Field::Bytes(bytes) => text(bytes),
            Field::Number(_) => Err("a number in place of a name".to_owned()),
        };
        self.all(number).map(one).collect()
    }
}

fn text(bytes: &[u8]) -> Result<String, String> {
    String::from_utf8(bytes.to_vec()).map_err(|_| "a name that is not UTF-8".to_owned())
}
