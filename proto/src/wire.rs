//! Validates a request's protobuf bytes, and strips the fields that prost must not see.
//!
//! etcd uses Go's protobuf decoder, which differs from prost in three ways that a client can see:
//! - Go treats a known field with the wrong wire type as unknown; prost fails.
//! - Go accepts 10 000 nested messages; prost accepts 100, or overflows the stack.
//! - Go skips deeply nested groups.
//!
//! [`sanitize`] therefore parses the bytes first, without recursion, and reports errors in the same
//! order as Go. Most requests have nothing to strip and are returned without a copy.
//!
//! Source: the protobuf encoding specification; responses of etcd 3.7.3
//! (`tests/suites/compare/wire.txt`).

use bytes::Bytes;

use crate::limits::{GROUP_DEPTH_MAX, MESSAGE_DEPTH_MAX};
use crate::schema::{Kind, Schema};

const FIELD_NUMBER_MAX: u64 = (1 << 29) - 1;
/// The highest field number that Go accepts inside a group that it skips.
const SKIPPED_NUMBER_MAX: u64 = (1 << 31) - 1;

/// Wire types.
const VARINT: u8 = 0;
const FIXED_64: u8 = 1;
const BYTES: u8 = 2;
const GROUP: u8 = 3;
const GROUP_END: u8 = 4;
const FIXED_32: u8 = 5;

/// The reason why bytes are not a valid message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireError {
    /// The wire format is malformed.
    Invalid,
    /// Messages are nested deeper than [`MESSAGE_DEPTH_MAX`].
    TooDeep,
    /// A string field is not valid UTF-8.
    InvalidUtf8,
}

/// Validates a message and strips what prost must not see: known fields with the wrong wire type,
/// groups, and messages nested deeper than `depth_max`.
///
/// # Errors
/// The first error, in byte order.
pub fn sanitize(
    bytes: Bytes,
    schema: &'static Schema,
    depth_max: usize,
) -> Result<Bytes, WireError> {
    sanitize_and_count(bytes, schema, depth_max).map(|sanitized| sanitized.bytes)
}

/// A message that prost can decode.
#[derive(Clone, Debug)]
pub struct Sanitized {
    /// The message's protobuf encoding.
    pub bytes: Bytes,
    /// The number of its fields at all depths. A field of two bytes can decode to a struct of a
    /// hundred, so this number bounds the decoded size, and the length of `bytes` does not.
    pub fields_count: usize,
}

/// Like [`sanitize`], and counts the fields in the same pass.
///
/// # Errors
/// As [`sanitize`].
pub fn sanitize_and_count(
    bytes: Bytes,
    schema: &'static Schema,
    depth_max: usize,
) -> Result<Sanitized, WireError> {
    let (mut strips_any, mut fields_count) = (false, 0);
    walk(&bytes, schema, depth_max, |token| match token {
        Token::Kept(..) | Token::Open(..) => fields_count += 1,
        Token::Stripped => strips_any = true,
        Token::Close => {}
    })?;
    let bytes = if strips_any { rebuild(&bytes, schema, depth_max)? } else { bytes };
    Ok(Sanitized { bytes, fields_count })
}

/// The number and the content of each length-delimited field of a sanitized message, without those
/// of nested messages.
pub fn delimited_fields(bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut reader = Reader { bytes, at: 0 };
    std::iter::from_fn(move || {
        loop {
            match reader.tag(FIELD_NUMBER_MAX).ok()? {
                (number, BYTES) => return Some((number, reader.bytes().ok()?)),
                (_, wire) => reader.value(wire).ok()?,
            }
        }
    })
}

/// The items that [`walk`] emits, in byte order.
#[derive(Clone, Copy, Debug)]
enum Token {
    /// A field to keep, with its start and end offsets.
    Kept(usize, usize),
    /// A field to strip.
    Stripped,
    /// The start of a nested message to keep: the offsets of its tag, its length and its content.
    Open(usize, usize, usize),
    /// The end of the innermost open message.
    Close,
}

/// One entry of the stack of nested messages.
struct Level {
    schema: &'static Schema,
    end: usize,
    /// False if the message is too deep to keep. It is still validated.
    kept: bool,
}

fn walk(
    bytes: &[u8],
    schema: &'static Schema,
    depth_max: usize,
    mut emit: impl FnMut(Token),
) -> Result<(), WireError> {
    let mut stack: Vec<Level> = Vec::new();
    let mut level = Level { schema, end: bytes.len(), kept: true };
    let mut at = 0;
    loop {
        if at == level.end {
            let Some(outer) = stack.pop() else { return Ok(()) };
            if level.kept {
                emit(Token::Close);
            }
            level = outer;
            continue;
        }
        let start = at;
        let mut reader = Reader { bytes: &bytes[..level.end], at };
        let (number, wire) = reader.tag(FIELD_NUMBER_MAX)?;
        let length_at = reader.at;
        let kind = level.schema.kind_of(number);
        let fits = match (kind, wire) {
            (Some(Kind::Message(schema)), BYTES) => {
                let size = reader.size()?;
                if stack.len() + 1 >= MESSAGE_DEPTH_MAX {
                    return Err(WireError::TooDeep);
                }
                let kept = level.kept && stack.len() + 1 < depth_max;
                if kept {
                    emit(Token::Open(start, length_at, reader.at));
                } else if level.kept {
                    emit(Token::Stripped);
                }
                at = reader.at;
                let inner = Level { schema, end: at + size, kept };
                stack.push(std::mem::replace(&mut level, inner));
                continue;
            }
            (Some(Kind::Number | Kind::Numbers), VARINT) => reader.varint().map(|_| true)?,
            (Some(Kind::Numbers), BYTES) => reader.numbers().map(|()| true)?,
            (Some(Kind::Bytes), BYTES) => reader.bytes().map(|_| true)?,
            (Some(Kind::Text), BYTES) => {
                let text = reader.bytes()?;
                std::str::from_utf8(text).map_err(|_| WireError::InvalidUtf8)?;
                true
            }
            (_, GROUP) => reader.group(number).map(|()| false)?,
            // Unknown fields can stay, because prost skips them too. Known ones have the wrong
            // type.
            (known, wire) => reader.value(wire).map(|()| known.is_none())?,
        };
        at = reader.at;
        if level.kept {
            emit(if fits { Token::Kept(start, at) } else { Token::Stripped });
        }
    }
}

/// Copies the message without the stripped fields. The length of a nested message is known only at
/// its end, so it keeps its original width, and is padded if it has become shorter.
#[cold]
fn rebuild(bytes: &[u8], schema: &'static Schema, depth_max: usize) -> Result<Bytes, WireError> {
    let (mut out, mut lengths) = (Vec::with_capacity(bytes.len()), Vec::new());
    walk(bytes, schema, depth_max, |token| match token {
        Token::Stripped => {}
        Token::Kept(from, to) => out.extend_from_slice(&bytes[from..to]),
        Token::Open(from, length_at, to) => {
            out.extend_from_slice(&bytes[from..to]);
            lengths.push(out.len() - (to - length_at)..out.len());
        }
        Token::Close => {
            let length = lengths.pop().expect("a message that is closed was opened");
            let mut size = out.len() - length.end;
            for byte in &mut out[length] {
                *byte = *byte & 0x80 | u8::try_from(size & 0x7f).expect("seven bits");
                size >>= 7;
            }
        }
    })?;
    Ok(out.into())
}

/// A bounds-checked reader over the bytes of one message.
struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn byte(&mut self) -> Result<u8, WireError> {
        let byte = self.bytes.get(self.at).ok_or(WireError::Invalid)?;
        self.at += 1;
        Ok(*byte)
    }

    /// Reads a varint of at most ten bytes, the tenth of which may hold only one bit.
    fn varint(&mut self) -> Result<u64, WireError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            if shift == 63 && byte > 1 {
                return Err(WireError::Invalid);
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(WireError::Invalid)
    }

    fn tag(&mut self, number_max: u64) -> Result<(u64, u8), WireError> {
        let tag = self.varint()?;
        let number = tag >> 3;
        if number == 0 || number > number_max {
            return Err(WireError::Invalid);
        }
        let wire = u8::try_from(tag & 7).expect("three bits");
        Ok((number, wire))
    }

    /// Reads a length prefix and checks that this many bytes remain.
    fn size(&mut self) -> Result<usize, WireError> {
        let size = usize::try_from(self.varint()?).map_err(|_| WireError::Invalid)?;
        if size > self.bytes.len() - self.at {
            return Err(WireError::Invalid);
        }
        Ok(size)
    }

    fn bytes(&mut self) -> Result<&'a [u8], WireError> {
        let size = self.size()?;
        let from = self.at;
        self.at += size;
        Ok(&self.bytes[from..self.at])
    }

    fn numbers(&mut self) -> Result<(), WireError> {
        let packed = self.bytes()?;
        let mut reader = Reader { bytes: packed, at: 0 };
        while reader.at < packed.len() {
            reader.varint()?;
        }
        Ok(())
    }

    fn skip(&mut self, count: usize) -> Result<(), WireError> {
        if count > self.bytes.len() - self.at {
            return Err(WireError::Invalid);
        }
        self.at += count;
        Ok(())
    }

    /// Skips a value of any wire type other than a group.
    fn value(&mut self, wire: u8) -> Result<(), WireError> {
        match wire {
            VARINT => self.varint().map(|_| ()),
            FIXED_64 => self.skip(8),
            BYTES => self.bytes().map(|_| ()),
            FIXED_32 => self.skip(4),
            _ => Err(WireError::Invalid),
        }
    }

    /// Skips to the end of the group with this field number, including nested groups.
    fn group(&mut self, number: u64) -> Result<(), WireError> {
        let mut open = vec![number];
        while let Some(innermost) = open.last() {
            let (number, wire) = self.tag(SKIPPED_NUMBER_MAX)?;
            match wire {
                GROUP if open.len() < GROUP_DEPTH_MAX => open.push(number),
                GROUP_END if number == *innermost => {
                    open.pop();
                }
                wire => self.value(wire)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
