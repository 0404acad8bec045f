//! Converts a protobuf response to JSON text, while its chunks arrive.
//!
//! As in etcd, fields have their protobuf names, 64-bit integers are strings, bytes are base64, and
//! fields with a default value are left out. The messages are the server's own, so each field
//! occurs once and the elements of a repeated field are adjacent.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::codec::grpc::{Code, Status};

/// The largest size of a field's tag and its varint or length.
const LEAD_BYTES_MAX: usize = 15;

/// The conversion of one response message. A clone continues from the same place.
#[derive(Clone)]
pub struct Encoder {
    /// Received bytes that are not converted yet.
    input: Bytes,
    /// Bytes of the message that are not converted yet, received or not.
    left: usize,
    stack: Vec<Level>,
    /// The number of bytes still to convert of the current protobuf `bytes` value.
    value_left: usize,
    has_started: bool,
}

/// An open message.
#[derive(Clone)]
struct Level {
    descriptor: MessageDescriptor,
    /// The value of `Encoder::left` at the end of this message.
    left_at_end: usize,
    /// The number of the last field written, and whether its array is open.
    last: Option<(u32, bool)>,
}

/// Why [`Encoder::run`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The output has reached its limit.
    Full,
    /// The next chunk of the message is needed.
    NeedsInput,
    /// The text is complete.
    Done,
}

impl Encoder {
    /// Starts the conversion of a message of type `descriptor` and of `size` bytes.
    #[must_use]
    pub fn new(descriptor: &MessageDescriptor, size: usize) -> Encoder {
        let outermost = Level { descriptor: descriptor.clone(), left_at_end: 0, last: None };
        let stack = vec![outermost];
        Encoder { input: Bytes::new(), left: size, stack, value_left: 0, has_started: false }
    }

    /// Adds the next chunk of the message.
    pub fn feed(&mut self, chunk: Bytes) {
        self.input =
            if self.input.is_empty() { chunk } else { [&self.input[..], &chunk].concat().into() };
    }

    /// Appends text to `out` until it holds about `out_bytes_max` bytes.
    ///
    /// # Errors
    /// `Internal` if the bytes are not a message of this type.
    pub fn run(&mut self, out: &mut Vec<u8>, out_bytes_max: usize) -> Result<Progress, Status> {
        if !std::mem::replace(&mut self.has_started, true) {
            out.push(b'{');
        }
        while let Some(level) = self.stack.last() {
            if out.len() >= out_bytes_max {
                return Ok(Progress::Full);
            }
            let has_advanced = if self.value_left > 0 {
                self.continue_bytes(out, out_bytes_max - out.len())
            } else if self.left == level.left_at_end {
                let is_in_array = matches!(level.last, Some((_, true)));
                out.extend_from_slice(if is_in_array { b"]}" } else { b"}" });
                self.stack.pop();
                true
            } else {
                self.field(out).ok_or_else(|| {
                    Status::new(Code::Internal, "the response cannot be converted to JSON")
                })?
            };
            if !has_advanced {
                return Ok(Progress::NeedsInput);
            }
        }
        Ok(Progress::Done)
    }

    /// Converts the next field, or its start. Returns false if more input is needed, and `None` if
    /// the input is invalid.
    fn field(&mut self, out: &mut Vec<u8>) -> Option<bool> {
        let level = self.stack.last_mut()?;
        let level_left = self.left - level.left_at_end;
        if self.input.len() < level_left.min(LEAD_BYTES_MAX) {
            return Some(false);
        }
        let available = &self.input[..self.input.len().min(level_left)];
        let mut rest = available;
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let value = decode_varint(&mut rest).ok()?;
        let mut taken = available.len() - rest.len();
        let field = level.descriptor.get_field(number)?;
        let kind = field.kind();
        let size = match (wire_type, &kind) {
            (WireType::LengthDelimited, Kind::Message(_) | Kind::Bytes | Kind::String) => {
                usize::try_from(value).ok().filter(|size| *size <= level_left - taken)?
            }
            (WireType::Varint, Kind::Message(_) | Kind::Bytes | Kind::String) => return None,
            (WireType::Varint, _) => 0,
            _ => return None,
        };
        if kind == Kind::String && rest.len() < size {
            return Some(false);
        }
        if value != 0 || field.is_list() || field.supports_presence() {
            level.write_name(&field, out);
            match kind {
                Kind::Message(descriptor) => {
                    out.push(b'{');
                    let left_at_end = self.left - taken - size;
                    self.stack.push(Level { descriptor, left_at_end, last: None });
                }
                Kind::Bytes => {
                    out.extend_from_slice(if size == 0 { b"\"\"" } else { b"\"" });
                    self.value_left = size;
                }
                Kind::String => {
                    serde_json::to_writer(out, &String::from_utf8_lossy(&rest[..size])).ok()?;
                    taken += size;
                }
                kind => write_number(&kind, value, out)?,
            }
        }
        self.consume(taken);
        Some(true)
    }

    /// Converts more of a `bytes` value. Returns false if more input is needed.
    fn continue_bytes(&mut self, out: &mut Vec<u8>, room: usize) -> bool {
        let size = self.input.len().min(room.max(3));
        // Base64 encodes groups of three bytes, so the value can be cut only after a multiple of
        // three.
        let size = if size >= self.value_left { self.value_left } else { size - size % 3 };
        let start = out.len();
        out.resize(start + size.div_ceil(3) * 4, 0);
        STANDARD.encode_slice(&self.input[..size], &mut out[start..]).expect("the text fits");
        self.consume(size);
        self.value_left -= size;
        if self.value_left == 0 {
            out.push(b'"');
        }
        size > 0
    }

    fn consume(&mut self, size: usize) {
        self.input.advance(size);
        self.left -= size;
    }
}

impl Level {
    /// Writes what precedes a value of `field`.
    fn write_name(&mut self, field: &FieldDescriptor, out: &mut Vec<u8>) {
        match self.last.replace((field.number(), field.is_list())) {
            Some((number, true)) if number == field.number() => return out.push(b','),
            Some((_, true)) => out.extend_from_slice(b"],"),
            Some((_, false)) => out.push(b','),
            None => {}
        }
        out.push(b'"');
        out.extend_from_slice(field.name().as_bytes());
        out.extend_from_slice(if field.is_list() { b"\":[" } else { b"\":" });
    }
}

fn write_number(kind: &Kind, value: u64, out: &mut Vec<u8>) -> Option<()> {
    let signed = value.cast_signed();
    let written = match kind {
        Kind::Int64 => write!(out, "\"{signed}\""),
        Kind::Uint64 => write!(out, "\"{value}\""),
        Kind::Uint32 => write!(out, "{value}"),
        Kind::Bool => write!(out, "{}", value != 0),
        Kind::Enum(values) => match values.get_value(i32::try_from(signed).ok()?) {
            Some(known) => write!(out, "\"{}\"", known.name()),
            None => write!(out, "{signed}"),
        },
        _ => return None,
    };
    written.ok()
}
