//! Parsing and validation of gRPC request headers.

use std::borrow::Cow;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_proto::method::{self, METHODS, Method};

use super::status::{Code, Status};
use crate::codec::http::target;
use crate::codec::http2::Head;
use crate::limits::ECHOED_BYTES_MAX;

/// How grpc-go begins its status for an unknown `grpc-encoding`.
pub(super) const NO_DECOMPRESSOR: &str = "grpc: Decompressor is not installed";

/// The compression of a call's request messages (`grpc-encoding`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// No compression.
    Identity,
    /// Each message may be compressed separately with gzip.
    Gzip,
}

/// Parsed request headers. Calls with identical header blocks may share one instance.
#[derive(Debug)]
pub struct Request {
    /// The decoded HTTP/2 headers.
    pub head: Rc<Head>,
    /// How the request is to be handled.
    pub kind: Kind,
}

/// The classification of a request by its headers.
#[derive(Debug)]
pub enum Kind {
    /// A valid call of a known gRPC method.
    Call {
        /// The method named by `:path`.
        method: &'static Method,
        /// The value of `grpc-timeout`, counted from the arrival of the request headers.
        timeout: Option<Duration>,
        /// The value of `grpc-encoding`.
        encoding: Encoding,
        /// The content type of the response, if it is not plain `application/grpc`.
        content_type: Option<Bytes>,
    },
    /// An invalid gRPC request, which gets an immediate error response.
    Rejected {
        /// The HTTP status code.
        http: u16,
        /// The values of `grpc-status` and `grpc-message`.
        status: Status,
    },
    /// A request whose content type is not gRPC.
    Http,
}

impl Request {
    /// Classifies a request. Invalid headers yield [`Kind::Rejected`].
    #[must_use]
    pub fn parse(head: Rc<Head>) -> Request {
        let content_type = head.get("content-type").map_or(&b""[..], |value| &value[..]);
        let kind = if is_grpc(content_type) {
            call(&head, content_type)
                .unwrap_or_else(|(http, status)| Kind::Rejected { http, status })
        } else {
            Kind::Http
        };
        Request { head, kind }
    }

    /// Whether this is a request to the JSON gateway, whose body and response are streamed.
    #[must_use]
    pub fn is_gateway(&self) -> bool {
        matches!(self.kind, Kind::Http) && target::below_gateway(&self.head.path).is_some()
    }

    /// The HTTP status and gRPC status for a non-gRPC request on a listener that serves only gRPC.
    #[must_use]
    pub fn wrong_content_type(&self) -> (u16, Status) {
        let content_type = self.head.get("content-type").cloned().unwrap_or_default();
        let content_type = truncate_for_echo(&content_type);
        let text = format!("invalid gRPC request content-type {content_type:?}");
        (415, Status::new(Code::InvalidArgument, text))
    }
}

/// True for `application/grpc`, alone or followed by a subtype or parameters.
fn is_grpc(content_type: &[u8]) -> bool {
    let rest = content_type.strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

fn call(head: &Head, content_type: &[u8]) -> Result<Kind, (u16, Status)> {
    if head.method != "POST" {
        let method = truncate_for_echo(&head.method);
        let text = format!("Received a HEADERS frame with :method {method:?} which should be POST");
        return Err((405, Status::new(Code::Internal, text)));
    }
    if head.authority.is_empty() && head.get("host").is_none() {
        return Err((400, Status::new(Code::Internal, "no host or :authority header present")));
    }
    let timeout = match head.get("grpc-timeout") {
        None => None,
        Some(value) => Some(parse_timeout(value).map_err(|why| {
            (400, Status::new(Code::Internal, format!("malformed grpc-timeout: {why}")))
        })?),
    };
    let method = method::find(&head.path).ok_or_else(|| (200, unknown_method(&head.path)))?;
    let encoding = match head.get("grpc-encoding").map(|value| &value[..]) {
        None | Some(b"" | b"identity") => Encoding::Identity,
        Some(b"gzip") => Encoding::Gzip,
        Some(other) => {
            let other = truncate_for_echo(other);
            let text = format!("{NO_DECOMPRESSOR} for grpc-encoding {other:?}");
            return Err((200, Status::new(Code::Unimplemented, text)));
        }
    };
    let version = head.get("client-api-version");
    if version.is_some_and(|version| std::str::from_utf8(version).is_err()) {
        let text = "etcdserver: invalid client api version";
        return Err((200, Status::new(Code::InvalidArgument, text)));
    }
    let plain = content_type == b"application/grpc" || content_type.len() > ECHOED_BYTES_MAX;
    let content_type = (!plain).then(|| Bytes::copy_from_slice(content_type));
    Ok(Kind::Call { method, timeout, encoding, content_type })
}

/// Truncates client text for an error message. HPACK lets a client repeat a long value in a few
/// bytes, so echoing it in full would amplify traffic.
fn truncate_for_echo(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(ECHOED_BYTES_MAX)])
}

/// The `Unimplemented` status for a path that names no known method.
fn unknown_method(path: &[u8]) -> Status {
    let path = truncate_for_echo(path);
    let name = path.strip_prefix('/').unwrap_or(&path);
    let text = match name.rsplit_once('/') {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if METHODS.iter().any(|known| known.service == service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    };
    Status::new(Code::Unimplemented, text)
}

/// Parses `grpc-timeout`: up to eight digits and a unit. An overflowing value saturates.
fn parse_timeout(value: &[u8]) -> Result<Duration, String> {
    let text = truncate_for_echo(value);
    let Some((unit, digits)) = value.split_last().filter(|(_, digits)| !digits.is_empty()) else {
        return Err(format!("transport: timeout string is too short: {text:?}"));
    };
    if digits.len() > 8 {
        return Err(format!("transport: timeout string is too long: {text:?}"));
    }
    let count = digits.iter().try_fold(0_u64, |count, digit| {
        digit.is_ascii_digit().then(|| count * 10 + u64::from(digit - b'0'))
    });
    let per_unit_ns: u64 = match unit {
        b'n' => 1,
        b'u' => 1_000,
        b'm' => 1_000_000,
        b'S' => 1_000_000_000,
        b'M' => 60_000_000_000,
        b'H' => 3_600_000_000_000,
        _ => return Err(format!("transport: timeout unit is not recognized: {text:?}")),
    };
    let count = count.ok_or_else(|| {
        let digits = truncate_for_echo(digits);
        format!("strconv.ParseUint: parsing {digits:?}: invalid syntax")
    })?;
    Ok(Duration::from_nanos(count.saturating_mul(per_unit_ns)))
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::method::Name;

    use super::*;

    fn head(path: &str, fields: &[(&str, &str)]) -> Rc<Head> {
        let field = |(name, value): &(&str, &str)| {
            (Bytes::from(name.to_string()), Bytes::from(value.to_string()))
        };
        Rc::new(Head {
            method: Bytes::from_static(b"POST"),
            authority: Bytes::from_static(b"localhost:2379"),
            path: Bytes::from(path.to_string()),
            fields: fields.iter().map(field).collect(),
            ..Head::default()
        })
    }

    fn rejection(path: &str, fields: &[(&str, &str)]) -> (u16, String) {
        match Request::parse(head(path, fields)).kind {
            Kind::Rejected { http, status } => (http, status.to_string()),
            other => panic!("not refused: {other:?}"),
        }
    }

    const GRPC: (&str, &str) = ("content-type", "application/grpc");
    const RANGE: &str = "/etcdserverpb.KV/Range";

    /// A valid call yields its method, timeout and encoding.
    #[test]
    fn known_call() {
        let fields = [GRPC, ("grpc-timeout", "250m"), ("grpc-encoding", "gzip")];
        let request = Request::parse(head(RANGE, &fields));
        let Kind::Call { method, timeout, encoding, content_type } = request.kind else {
            panic!("not a call");
        };
        assert_eq!(method.name, Name::Range);
        assert_eq!(timeout, Some(Duration::from_millis(250)));
        assert_eq!((encoding, content_type), (Encoding::Gzip, None));
    }

    /// Rejections carry etcd's texts and HTTP status codes.
    #[test]
    fn rejections() {
        let unimplemented =
            |text: &str| (200, format!("rpc error: code = Unimplemented desc = {text}"));
        assert_eq!(rejection("/x", &[GRPC]), unimplemented("malformed method name: \"/x\""));
        assert_eq!(rejection("/a.B/C", &[GRPC]), unimplemented("unknown service a.B"));
        let text = "unknown method Rango for service etcdserverpb.KV";
        assert_eq!(rejection("/etcdserverpb.KV/Rango", &[GRPC]), unimplemented(text));
        let text = "grpc: Decompressor is not installed for grpc-encoding \"snappy\"";
        assert_eq!(rejection(RANGE, &[GRPC, ("grpc-encoding", "snappy")]), unimplemented(text));
        assert_eq!(rejection(RANGE, &[GRPC, ("grpc-timeout", "1x")]).0, 400);
        let mut head = Head::clone(&head(RANGE, &[GRPC]));
        head.authority = Bytes::new();
        let refused = Request::parse(Rc::new(head)).kind;
        assert!(matches!(refused, Kind::Rejected { http: 400, .. }), "{refused:?}");
    }

    /// The client version becomes a metric label, so it must be UTF-8.
    #[test]
    fn a_non_utf8_client_version_is_rejected() {
        let kind = |version: &'static [u8]| {
            let mut head = Head::clone(&head(RANGE, &[GRPC]));
            head.fields.push((Bytes::from_static(b"client-api-version"), version.into()));
            Request::parse(Rc::new(head)).kind
        };
        assert!(matches!(kind(b"3.7"), Kind::Call { .. }));
        let Kind::Rejected { http: 200, status } = kind(b"\xff\xfe") else { panic!("served") };
        let text = "code = InvalidArgument desc = etcdserver: invalid client api version";
        assert_eq!(status.to_string(), format!("rpc error: {text}"));
    }

    /// Only `application/grpc` and its subtypes count as gRPC; gRPC-Web does not.
    #[test]
    fn content_types() {
        for (content_type, grpc) in [
            ("application/grpc", true),
            ("application/grpc+proto", true),
            ("application/grpc;charset=utf-8", true),
            ("application/grpc-web", false),
            ("application/json", false),
            ("", false),
        ] {
            assert_eq!(is_grpc(content_type.as_bytes()), grpc, "{content_type}");
        }
    }

    /// Covers units, saturation and malformed values.
    #[test]
    fn timeouts() {
        assert_eq!(parse_timeout(b"1n"), Ok(Duration::from_nanos(1)));
        assert_eq!(parse_timeout(b"99999999S"), Ok(Duration::from_secs(99_999_999)));
        assert_eq!(parse_timeout(b"99999999H"), Ok(Duration::from_nanos(u64::MAX)));
        for wrong in ["", "1", "S", "123456789S", "1s", "-1S", "1 S"] {
            assert!(parse_timeout(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    /// A long path or content type is not echoed in full, because escaping can turn each byte into
    /// nine.
    #[test]
    fn a_rejection_truncates_echoed_text() {
        let (_, text) = rejection(&format!("/{}", "\u{1}".repeat(4000)), &[GRPC]);
        assert!(text.len() < 8 * ECHOED_BYTES_MAX, "{} bytes", text.len());
        let long = format!("application/grpc+{}", "x".repeat(4000));
        let request = Request::parse(head(RANGE, &[("content-type", &long)]));
        assert!(matches!(request.kind, Kind::Call { content_type: None, .. }));
    }
}
