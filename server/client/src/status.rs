//! The status of a failed gRPC call, and how it is read from the response's header fields.

use std::fmt;
use std::io;

use loona_hpack::Decoder;
use ringbolt_connect::text::is_printable;
use ringbolt_proto::code::Code;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Never `OK`.
    pub code: Code,
    /// The server's text, without control characters.
    pub message: String,
}

impl Status {
    /// Returns a status.
    pub fn new(code: Code, message: impl Into<String>) -> Status {
        Status { code, message: message.into() }
    }

    /// Returns the status in an error of [`super::Connection::request`], if the server sent one.
    pub fn of(error: &io::Error) -> Option<&Status> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns true if the server refuses writes until its NOSPACE alarm is cleared.
    pub fn is_store_full(&self) -> bool {
        self.message.contains("database space exceeded")
    }

    /// Returns true if a compaction has failed only because another one went further.
    pub fn is_compacted(&self) -> bool {
        self.message.ends_with("has been compacted")
    }

    /// Returns true if the listener serves HTTP/2, but not this gRPC method.
    pub fn is_unserved(&self) -> bool {
        self.code == Code::Unimplemented || *self == not_grpc()
    }

    /// Returns true if the same request would fail again, whatever the server's load.
    pub fn is_permanent(&self) -> bool {
        [Code::InvalidArgument, Code::PermissionDenied, Code::Unimplemented].contains(&self.code)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.code.name(), self.message)
    }
}

impl std::error::Error for Status {}

/// Decodes a header block, and returns the status of a call that ends with it. Every block must
/// pass through here, since it may change the decoder's table.
pub fn decode(decoder: &mut Decoder, block: &[u8], is_last: bool) -> io::Result<Option<Status>> {
    let (mut code, mut message) = (None, String::new());
    let decoded = decoder.decode_with_cb(block, |name, value| match &*name {
        b"grpc-status" => {
            code = Some(str::from_utf8(&value).ok().and_then(|text| text.parse().ok()));
        }
        b"grpc-message" if !value.is_empty() => {
            let text = percent_encoding::percent_decode(&value).decode_utf8_lossy();
            message = text.replace(|it| !is_printable(it), " ");
        }
        _ => {}
    });
    decoded.map_err(|error| io::Error::other(format!("the response's headers: {error}")))?;
    Ok(match code {
        Some(Some(0)) => None,
        Some(code) => Some(Status { code: code.map_or(Code::Unknown, Code::from_number), message }),
        None => is_last.then(not_grpc),
    })
}

/// Returns the status of a response that ends without one.
pub fn not_grpc() -> Status {
    Status::new(Code::Unknown, "the response has no gRPC status; is this an etcd client port?")
}

#[cfg(test)]
mod tests {
    use loona_hpack::Encoder;

    use super::*;

    /// The second block consists of references to the dynamic table, as etcd sends them.
    #[test]
    fn a_status_is_read_from_indexed_fields() {
        let (mut encoder, mut decoder) = (Encoder::new(), Decoder::new());
        let fields = [(&b"grpc-status"[..], &b"8"[..]), (b"grpc-message", b"100%25 full%0Anow")];
        for _ in 0..2 {
            let status = decode(&mut decoder, &encoder.encode(fields), true).expect("valid");
            assert_eq!(status.expect("failed").to_string(), "ResourceExhausted: 100% full now");
        }
    }

    #[test]
    fn only_status_0_is_a_success() {
        let of = |name: &[u8], value: &[u8], is_last| {
            let block = Encoder::new().encode([(name, value)]);
            decode(&mut Decoder::new(), &block, is_last).expect("valid").map(|status| status.code)
        };
        assert_eq!(of(b"grpc-status", b"0", true), None);
        assert_eq!(of(b"grpc-status", b"zero", true), Some(Code::Unknown));
        assert_eq!(of(b":status", b"404", true), Some(Code::Unknown));
        assert_eq!(of(b":status", b"200", false), None);
    }
}
