//! The fields of a stored protobuf message, borrowed from the page that holds it.
//!
//! prost's types would copy every value once more, refuse role names that are not UTF-8, and
//! recurse without a limit on nested groups.

use prost::encoding::{WireType, decode_key, decode_varint};

/// The value of one field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Field<'a> {
    Number(i64),
    Bytes(&'a [u8]),
}

/// Calls `visit` with the number and the value of each field. etcd's stored messages have only
/// varints and length-delimited fields, so any other is an error.
pub(crate) fn for_each<'a>(
    mut message: &'a [u8],
    mut visit: impl FnMut(u32, Field<'a>) -> Result<(), String>,
) -> Result<(), String> {
    while !message.is_empty() {
        let (number, field) = take(&mut message).ok_or("invalid protobuf")?;
        visit(number, field)?;
    }
    Ok(())
}

/// Splits off the next field, or returns `None` if it is malformed.
pub(crate) fn take<'a>(message: &mut &'a [u8]) -> Option<(u32, Field<'a>)> {
    let (number, wire_type) = decode_key(message).ok()?;
    let varint = decode_varint(message).ok()?;
    let field = match wire_type {
        WireType::Varint => Field::Number(varint.cast_signed()),
        WireType::LengthDelimited => {
            Field::Bytes(message.split_off(..usize::try_from(varint).ok()?)?)
        }
        _ => return None,
    };
    Some((number, field))
}

/// The error for a field that the message does not have. Skipping it would lose its data.
pub(crate) fn unknown(number: u32) -> Result<(), String> {
    Err(format!("unknown field {number}"))
}

/// Narrows the value of an enum field.
pub(crate) fn enumeration(value: i64) -> Result<i32, String> {
    i32::try_from(value).map_err(|_| format!("{value} is not the value of an enum"))
}
