//! gRPC statuses and their encoding in trailers. Source: the "gRPC over HTTP2" specification.

use std::borrow::Cow;
use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
pub use ringbolt_proto::code::Code;

/// The outcome of a call: a code and, unless the code is `Ok`, a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Sent as `grpc-status`.
    pub code: Code,
    /// Sent as `grpc-message`. Clients compare this text, so it must match etcd's exactly.
    pub message: Cow<'static, str>,
}

impl Status {
    /// The status of a successful call.
    pub const OK: Status = Status { code: Code::Ok, message: Cow::Borrowed("") };

    /// Creates a status. A static message is not copied.
    #[must_use]
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status { code, message: message.into() }
    }

    /// The status of a call whose deadline has passed.
    #[must_use]
    pub fn deadline_exceeded() -> Status {
        Status::new(Code::DeadlineExceeded, "context deadline exceeded")
    }

    /// The status of a call that the client cancelled.
    #[must_use]
    pub fn canceled() -> Status {
        Status::new(Code::Canceled, "context canceled")
    }
}

impl fmt::Display for Status {
    /// Uses the format of grpc-go's status errors.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {} desc = {}", self.code.name(), self.message)
    }
}

/// Percent-encodes a message for the `grpc-message` trailer: everything but printable ASCII, and
/// the percent sign itself.
#[must_use]
pub fn encode_message(message: &str) -> Cow<'_, str> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(message, ESCAPED).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only non-printable or non-ASCII bytes and the percent sign are encoded.
    #[test]
    fn messages_are_percent_encoded() {
        assert_eq!(encode_message("etcdserver: no leader"), "etcdserver: no leader");
        assert_eq!(encode_message("50% \u{e9}\n"), "50%25 %C3%A9%0A");
    }

    /// A status prints in grpc-go's format, which the cancel reasons of watches use.
    #[test]
    fn prints_like_go() {
        let status = Status::new(Code::PermissionDenied, "etcdserver: permission denied");
        let text = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!(status.to_string(), text);
    }
}
