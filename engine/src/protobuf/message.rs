//! Access by field number to the protobuf messages of etcd's log, which are not part of its API.

use crate::protobuf::fields::{Field, take};

/// A message whose fields are well formed. An absent field reads as zero or empty.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'a>(&'a [u8]);

impl<'a> Message<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Message<'a>, String> {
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

    pub(crate) fn number(self, number: u32) -> u64 {
        match self.all(number).last() {
            Some(Field::Number(value)) => value.cast_unsigned(),
            _ => 0,
        }
    }

    pub(crate) fn bytes(self, number: u32) -> &'a [u8] {
        match self.all(number).last() {
            Some(Field::Bytes(bytes)) => bytes,
            _ => &[],
        }
    }

    pub(crate) fn message(self, number: u32) -> Result<Message<'a>, String> {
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
