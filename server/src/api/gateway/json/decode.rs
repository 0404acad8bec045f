//! Converts the JSON text of a request to protobuf.
//!
//! As in etcd, a field has its protobuf name or its camelCase name, `null` is an absent field, and
//! unknown fields and enum names are ignored. The error texts are those of Go's `protojson`.

use prost::Message;
use prost::encoding::{WireType, encode_key};
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::IgnoredAny;
use serde_json::Value;

use super::invalid;
use crate::codec::grpc::Status;
use crate::limits::ECHOED_BYTES_MAX;

/// The length of a nested message is known only at its end, so it is written as a varint that is
/// padded to this size. Shortening it would move the message once for each level of nesting.
const LENGTH_BYTES: usize = 5;

/// The conversion of one request message.
pub struct Decoder<'a> {
    /// Valid JSON, so the walk can treat `,` and `:` as white space.
    text: &'a str,
    at: usize,
    stack: Vec<Level>,
    out: Vec<u8>,
}

/// An open object or array.
enum Level {
    Message {
        descriptor: MessageDescriptor,
        /// The fields so far, and whether each had a value other than `null`.
        seen: Vec<(FieldDescriptor, bool)>,
        /// Where the message's length goes in the output. The outermost message has none.
        length_at: Option<usize>,
    },
    List(FieldDescriptor),
}

impl<'a> Decoder<'a> {
    /// Checks the syntax of `text`, one JSON value, and starts its conversion to a `descriptor`.
    ///
    /// # Errors
    /// `InvalidArgument` if the text is not a JSON object.
    pub fn new(descriptor: &MessageDescriptor, text: &'a [u8]) -> Result<Decoder<'a>, Status> {
        // `IgnoredAny` does not recurse and allocates one byte per level.
        serde_json::from_slice::<IgnoredAny>(text).map_err(|error| match error.is_eof() {
            true => invalid("unexpected EOF".to_owned()),
            false => invalid(format!("invalid JSON: {error}")),
        })?;
        let text =
            std::str::from_utf8(text).map_err(|error| invalid(format!("invalid JSON: {error}")))?;
        let mut decoder = Decoder { text, at: 0, stack: Vec::new(), out: Vec::new() };
        decoder.open_message(descriptor.clone(), None)?;
        Ok(decoder)
    }

    /// Converts up to `steps` members and elements. Returns the message once it is complete.
    ///
    /// # Errors
    /// `InvalidArgument` if the JSON does not fit the message type.
    pub fn run(&mut self, steps: usize) -> Result<Option<Vec<u8>>, Status> {
        for _ in 0..steps {
            match (self.peek(), self.stack.last()) {
                (_, None) => return Ok(Some(std::mem::take(&mut self.out))),
                (None | Some(b'}' | b']'), _) => self.close(),
                (_, Some(Level::List(field))) => self.value(&field.clone())?,
                (_, Some(Level::Message { .. })) => self.member()?,
            }
        }
        Ok(None)
    }

    /// Converts the name of an object's member and starts on its value.
    fn member(&mut self) -> Result<(), Status> {
        let (start, quoted) = (self.at, self.skip_value());
        let name: String = serde_json::from_str(quoted)
            .map_err(|_| self.error(start, "syntax error ", "invalid escape code in string"))?;
        let is_set = self.peek() != Some(b'n');
        let Some(Level::Message { descriptor, seen, .. }) = self.stack.last_mut() else {
            unreachable!("only a message has members")
        };
        let field = descriptor.get_field_by_json_name(&name);
        let Some(field) = field.or_else(|| descriptor.get_field_by_name(&name)) else {
            self.skip_value();
            return Ok(());
        };
        if seen.iter().any(|(other, _)| other.number() == field.number()) {
            return Err(self.error(start, "", &format!("duplicate field {quoted}")));
        }
        if let Some(oneof) = field.containing_oneof().filter(|_| is_set)
            && seen
                .iter()
                .any(|(other, set)| *set && other.containing_oneof() == Some(oneof.clone()))
        {
            let oneof = oneof.full_name();
            let text = format!("error parsing {quoted}, oneof {oneof} is already set");
            return Err(self.error(start, "", &text));
        }
        seen.push((field.clone(), is_set));
        if !is_set {
            self.skip_value();
        } else if field.is_list() {
            self.expect(b'[')?;
            self.stack.push(Level::List(field));
        } else {
            self.value(&field)?;
        }
        Ok(())
    }

    /// Converts one scalar of `field`, or opens one of its messages.
    fn value(&mut self, field: &FieldDescriptor) -> Result<(), Status> {
        if let Kind::Message(descriptor) = field.kind() {
            encode_key(field.number(), WireType::LengthDelimited, &mut self.out);
            let length_at = self.out.len();
            self.out.extend([0; LENGTH_BYTES]);
            return self.open_message(descriptor, Some(length_at));
        }
        let (start, token) = (self.at, self.token());
        let Some(message) = scalar(field, token) else {
            let (kind, name) = (kind_name(&field.kind()), field.json_name());
            let text = format!("invalid value for {kind} field {name}: {}", echo(token));
            return Err(self.error(start, "", &text));
        };
        message.encode(&mut self.out).expect("a vector grows");
        Ok(())
    }

    fn open_message(
        &mut self,
        descriptor: MessageDescriptor,
        length_at: Option<usize>,
    ) -> Result<(), Status> {
        self.expect(b'{')?;
        self.stack.push(Level::Message { descriptor, seen: Vec::new(), length_at });
        Ok(())
    }

    fn close(&mut self) {
        self.at += 1;
        let Some(Level::Message { length_at: Some(at), .. }) = self.stack.pop() else { return };
        let (prefix, message) = self.out[at..].split_at_mut(LENGTH_BYTES);
        let length = message.len() as u64;
        for (index, byte) in prefix.iter_mut().enumerate() {
            let more = if index + 1 < LENGTH_BYTES { 0x80 } else { 0 };
            *byte = (length >> (7 * index)).to_le_bytes()[0] & 0x7f | more;
        }
    }

    fn expect(&mut self, bracket: u8) -> Result<(), Status> {
        let (first, start, token) = (self.peek(), self.at, self.token());
        if first == Some(bracket) {
            return Ok(());
        }
        Err(self.error(start, "syntax error ", &format!("unexpected token {}", echo(token))))
    }

    /// Moves to the next token and returns its first byte.
    fn peek(&mut self) -> Option<u8> {
        let rest = self.text.as_bytes().get(self.at..)?;
        let skipped = rest.iter().position(|byte| !b" \t\r\n,:".contains(byte))?;
        self.at += skipped;
        Some(rest[skipped])
    }

    /// Consumes a scalar, or the opening bracket of an object or array.
    fn token(&mut self) -> &'a str {
        let text = self.text;
        if text[self.at..].starts_with(['{', '[']) {
            self.at += 1;
            return &text[self.at - 1..self.at];
        }
        self.skip_value()
    }

    /// Consumes a whole value.
    fn skip_value(&mut self) -> &'a str {
        let rest = &self.text[self.at..];
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let size = values.next().map_or(rest.len(), |_| values.byte_offset());
        self.at += size;
        &rest[..size]
    }

    fn error(&self, at: usize, kind: &str, text: &str) -> Status {
        let before = &self.text[..at];
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        invalid(format!("proto: {kind}(line {line}:{column}): {text}"))
    }
}

/// The message that has only `field`, with `token` as its value or its only element.
fn scalar(field: &FieldDescriptor, token: &str) -> Option<DynamicMessage> {
    let kind = field.kind();
    let is_integer = matches!(kind, Kind::Int64 | Kind::Uint64 | Kind::Int32 | Kind::Uint32);
    let is_number = token.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    let mut value = if is_number { integer(token)? } else { serde_json::from_str(token).ok()? };
    // `prost-reflect` is stricter than Go about these values, so they are normalized first.
    match &mut value {
        Value::Null => return None,
        Value::String(text) if kind == Kind::Bytes && token.contains('\\') => {
            text.retain(|character| !matches!(character, '\r' | '\n'));
        }
        Value::String(text) if is_integer => value = integer(text)?,
        _ => {}
    }
    if field.is_list() {
        value = Value::Array(vec![value]);
    }
    let object = Value::from_iter([(field.json_name(), value)]);
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    DynamicMessage::deserialize_with_options(field.parent_message().clone(), object, &options).ok()
}

/// Reads a JSON number such as `1e18` or `5.0` exactly, which a double could not. Returns `None`
/// unless it is an integer of 64 bits. No request has a floating-point field.
fn integer(text: &str) -> Option<Value> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let parts = [whole, fraction, exponent.strip_prefix(['+', '-']).unwrap_or(exponent)];
    if !parts.into_iter().all(is_digits) || (whole.starts_with('0') && whole != "0") {
        return None;
    }
    let digits = [whole, fraction].concat();
    let significant = digits.trim_end_matches('0');
    if significant.is_empty() {
        return Some(0.into());
    }
    let point = whole.len().checked_add_signed(exponent.parse().ok()?)?;
    let zeros = u32::try_from(point.checked_sub(significant.len())?).ok()?;
    let size = significant.parse::<u64>().ok()?.checked_mul(10u64.checked_pow(zeros)?)?;
    serde_json::Number::from_i128(sign * i128::from(size)).map(Value::Number)
}

fn kind_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Int64 => "int64",
        Kind::Uint64 => "uint64",
        Kind::Bool => "bool",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Enum(_) => "enum",
        _ => "numeric",
    }
}

fn echo(token: &str) -> &str {
    &token[..token.floor_char_boundary(ECHOED_BYTES_MAX)]
}
