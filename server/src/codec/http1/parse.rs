//! The parser of HTTP/1 request heads. It does no I/O.
//!
//! `httparse` checks the syntax. This file adds the rules above it, and the responses with which
//! Go's server rejects a head. Sources: RFC 9112, and Go's `net/http` for the error texts.

use httparse::{EMPTY_HEADER, Error, ParserConfig, Status};

use super::limits::{FIELDS_MAX, HEAD_BYTES_MAX};
use crate::codec::http::{Request, target};
use ringbolt_engine::http_body::{Body, consume};

/// The characters that a host may contain besides letters and digits. Source: RFC 3986 3.2.2.
const HOST_PUNCTUATION: &[u8] = b"!$%&'()*+,-.:;=[]_~";

/// The error response for a malformed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The HTTP status code.
    pub status: u16,
    /// Go's explanation of the error, if it has one.
    pub detail: Option<&'static str>,
}

impl From<u16> for ParseError {
    fn from(status: u16) -> ParseError {
        ParseError { status, detail: None }
    }
}

impl From<&'static str> for ParseError {
    fn from(detail: &'static str) -> ParseError {
        ParseError { status: 400, detail: Some(detail) }
    }
}

/// Takes a request head from the front of `received` and frees its memory. Returns the request and
/// the decoder of its body, or `None` if more bytes are needed.
///
/// # Errors
/// The head is malformed or too large. The server sends the error and closes the connection.
pub fn take_head(received: &mut Vec<u8>) -> Result<Option<(Request, Body)>, ParseError> {
    // A client may send empty lines before a request.
    let blank = received.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
    consume(received, blank);
    let size = head_end(received);
    if size.unwrap_or(received.len()) > HEAD_BYTES_MAX {
        return Err(431.into());
    }
    let Some(size) = size else { return Ok(None) };
    let request = parse_head(&String::from_utf8_lossy(&received[..size]))?;
    let body = body_of(&request)?;
    consume(received, size);
    Ok(Some((request, body)))
}

/// The length of the head including its empty line, or `None` if it is incomplete.
fn head_end(bytes: &[u8]) -> Option<usize> {
    let mut line_start = 0;
    for (index, _) in bytes.iter().enumerate().filter(|(_, byte)| **byte == b'\n') {
        let line = &bytes[line_start..index];
        if line.is_empty() || line == b"\r" {
            return Some(index + 1);
        }
        line_start = index + 1;
    }
    None
}

fn parse_head(head: &str) -> Result<Request, ParseError> {
    let error = match parse_with(&ParserConfig::default(), head) {
        Ok(parsed) => return validate(&parsed),
        Err(error) => error,
    };
    match error {
        Error::TooManyHeaders => Err(431.into()),
        Error::Version => {
            let line = head.lines().next().unwrap_or_default();
            match line.splitn(3, ' ').nth(2).and_then(|version| version.strip_prefix("HTTP/")) {
                // A later HTTP/1.x is served as HTTP/1.1. Source: RFC 9110 2.5.
                Some(number) if target::is_http1_version(number) => {
                    parse_head(&format!("{}1{}", &line[..line.len() - 1], &head[line.len()..]))
                }
                Some(_) => Err(505.into()),
                None => Err(400.into()),
            }
        }
        // Go reports an invalid field name only if the rest of the head is valid.
        Error::HeaderName if head.lines().skip(1).all(|l| l.is_empty() || l.contains(':')) => {
            let mut lenient = ParserConfig::default();
            lenient.ignore_invalid_headers_in_requests(true);
            validate(&parse_with(&lenient, head).map_err(|_| 400)?)?;
            Err("invalid header name".into())
        }
        _ => Err(400.into()),
    }
}

/// A head whose syntax is valid.
struct Parsed<'a> {
    method: &'a str,
    target: &'a str,
    is_http10: bool,
    fields: Vec<httparse::Header<'a>>,
}

fn parse_with<'a>(config: &ParserConfig, head: &'a str) -> Result<Parsed<'a>, Error> {
    let mut fields = [EMPTY_HEADER; FIELDS_MAX];
    let mut request = httparse::Request::new(&mut fields);
    match (config.parse_request(&mut request, head.as_bytes())?, request.method, request.path) {
        (Status::Complete(size), Some(method), Some(target)) if size == head.len() => Ok(Parsed {
            method,
            target,
            is_http10: request.version == Some(0),
            fields: request.headers.to_vec(),
        }),
        _ => Err(Error::NewLine),
    }
}

fn validate(parsed: &Parsed<'_>) -> Result<Request, ParseError> {
    let (target_host, target) = target::split(parsed.method, parsed.target).ok_or(400)?;
    // An absolute URI may have no path. The router redirects that to `/`.
    let has_path = !target.is_empty() && !target.starts_with('?');
    let rooted = if has_path { target } else { &format!("/{target}") };
    let (target, path) = (target.to_owned(), target::path(parsed.method, rooted).ok_or(400)?);
    let (method, is_http10) = (parsed.method.to_owned(), parsed.is_http10);
    let mut request = Request { method, target, path, is_http10, ..Request::default() };
    let mut hosts = 0;
    for field in &parsed.fields {
        let name = field.name.to_ascii_lowercase();
        let value = String::from_utf8_lossy(field.value).into_owned();
        if name == "host" {
            hosts += 1;
            request.host = value;
        } else {
            request.fields.push((name, value));
        }
    }
    if hosts > 1 {
        return Err(400.into());
    }
    if !is_http10 && hosts == 0 && request.method != "CONNECT" {
        return Err("missing required Host header".into());
    }
    if !request.host.bytes().all(|b| b.is_ascii_alphanumeric() || HOST_PUNCTUATION.contains(&b)) {
        return Err("malformed Host header".into());
    }
    if !target_host.is_empty() {
        target_host.clone_into(&mut request.host);
    }
    // An HTTP/1.0 proxy does not know transfer codings, so it may disagree about where a request
    // with `Transfer-Encoding` ends, and the connection must close. Source: RFC 9112 6.1.
    let may_stay_open = !is_http10
        || (request.has_token("connection", "keep-alive")
            && request.field("transfer-encoding").is_none());
    request.keep_alive = may_stay_open && !request.has_token("connection", "close");
    Ok(request)
}

/// The body that the header fields of `request` announce.
fn body_of(request: &Request) -> Result<Body, u16> {
    let mut lengths = request.fields.iter().filter(|(name, _)| name == "content-length");
    let length = lengths.next().map(|(_, value)| value);
    if lengths.any(|(_, value)| Some(value) != length) {
        return Err(400);
    }
    // Prevent request smuggling: a proxy could read repeated fields differently from us.
    if request.fields.iter().filter(|(name, _)| name == "transfer-encoding").count() > 1 {
        return Err(400);
    }
    let coding = request.field("transfer-encoding");
    match (coding.filter(|_| !request.is_http10 || length.is_none()), length) {
        (Some(coding), None) if coding.eq_ignore_ascii_case("chunked") => Ok(Body::ChunkSize),
        (Some(_), None) => Err(501),
        (Some(_), Some(_)) => Err(400),
        (None, None) => Ok(Body::Sized(0)),
        (None, Some(length)) => {
            if length.is_empty() || !length.bytes().all(|b| b.is_ascii_digit()) {
                return Err(400);
            }
            length.parse().map(Body::Sized).map_err(|_| 413)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: impl AsRef<[u8]>) -> Result<Option<Request>, ParseError> {
        Ok(take_head(&mut text.as_ref().to_vec())?.map(|(request, _)| request))
    }

    fn whole(text: &str) -> Request {
        parse(text).expect("a valid head").expect("a complete head")
    }

    /// Every proper prefix of a head is incomplete, and bytes after its end stay in the buffer.
    #[test]
    fn incremental_parsing() {
        let texts = [
            "GET /health?x=%41+b&exclude=NOSPACE HTTP/1.1\r\nHost: a:1\r\nX-Y: z \r\n\r\n",
            "\r\nPOST /v3/kv/put HTTP/1.2\nhost: a\ncontent-length: 3\n\n",
        ];
        for text in texts {
            let mut received = Vec::new();
            for byte in text.bytes() {
                assert!(matches!(take_head(&mut received), Ok(None)), "{received:?}");
                received.push(byte);
            }
            received.extend_from_slice(b"GET");
            let (request, _) = take_head(&mut received).expect("valid").expect("complete");
            assert_eq!((request, &received[..]), (whole(text), &b"GET"[..]));
        }
        let request = whole(texts[0]);
        assert_eq!((request.path.as_str(), request.host.as_str()), ("/health", "a:1"));
        assert_eq!(request.field("x-y"), Some("z"));
        let query: Vec<(String, String)> = request.query().collect();
        assert_eq!(query[0], ("x".to_owned(), "A b".to_owned()));
        assert_eq!(query[1], ("exclude".to_owned(), "NOSPACE".to_owned()));
    }

    /// Each kind of malformed request gets its status code.
    #[test]
    fn parse_errors() {
        let long = format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(HEAD_BYTES_MAX));
        let many = "X: 1\r\n".repeat(FIELDS_MAX + 1);
        let many = format!("GET / HTTP/1.1\r\nHost: a\r\n{many}\r\n");
        let rows = [
            ("FOO\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\n\r\n", 400),
            ("GET / HTTP/2.0\r\nHost: a\r\n\r\n", 505),
            ("GET health HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nX: \u{1}\r\n\r\n", 400),
            ("GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost : a\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: -1\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999999999999999\r\n\r\n", 413),
            ("GET / HTTP/1.1x\r\nHost: a\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nno colon\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\n\r\n", 501),
            (
                "GET / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\
                 Content-Length: 1\r\n\r\n",
                400,
            ),
            (
                "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\
                 Transfer-Encoding: identity\r\n\r\n0\r\n\r\n",
                400,
            ),
            (long.as_str(), 431),
            (many.as_str(), 431),
        ];
        for (text, status) in rows {
            assert_eq!(parse(text).map_err(|error| error.status), Err(status), "{text:.80}");
        }
    }

    /// Errors in the head carry the same explanation as in Go's server.
    #[test]
    fn parse_errors_with_detail() {
        let rows = [
            ("\r\n", "missing required Host header"),
            ("Host : a\r\n\r\n", "missing required Host header"),
            ("Host: a b\r\n\r\n", "malformed Host header"),
            ("Host: a\r\nX : b\r\n\r\n", "invalid header name"),
        ];
        for (fields, detail) in rows {
            let text = format!("GET / HTTP/1.1\r\n{fields}");
            assert_eq!(parse(&text), Err(detail.into()), "{text}");
        }
    }

    /// The `Connection` field is honoured.
    #[test]
    fn connection_fields() {
        assert!(whole("GET / HTTP/1.1\r\nHost: a\r\n\r\n").keep_alive);
        assert!(!whole("GET / HTTP/1.1\r\nHost: a\r\nConnection: x, Close\r\n\r\n").keep_alive);
        assert!(!whole("GET / HTTP/1.0\r\n\r\n").keep_alive);
        assert!(whole("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").keep_alive);
    }

    /// HTTP/1.0 with a transfer coding ends the connection. Its `Content-Length` has precedence.
    #[test]
    fn a_transfer_coding_in_http10() {
        for (length, expected) in [("", Body::ChunkSize), ("Content-Length: 3\r\n", Body::Sized(3))]
        {
            let fields =
                format!("Connection: keep-alive\r\nTransfer-Encoding: chunked\r\n{length}");
            let mut head = format!("POST / HTTP/1.0\r\n{fields}\r\n").into_bytes();
            let (request, body) = take_head(&mut head).expect("valid").expect("complete");
            assert_eq!((request.keep_alive, body), (false, expected));
        }
    }

    /// The host of an absolute target replaces the `Host` field.
    #[test]
    fn absolute_targets() {
        let parse = |line: &str| parse(format!("{line} HTTP/1.1\r\nHost: field\r\n\r\n"));
        for (line, host, target) in [
            ("GET http://a/b?c", "a", "/b?c"),
            ("GET HTTPS://field@a:1/b", "a:1", "/b"),
            ("GET http://a?b=/c", "a", "?b=/c"),
            ("GET http:///b", "field", "/b"),
            ("GET //a/b", "field", "//a/b"),
            ("CONNECT a:1", "a:1", "a:1"),
        ] {
            let request = parse(line).expect(line).expect("complete");
            assert_eq!((request.host.as_str(), request.target.as_str()), (host, target));
        }
        for line in ["GET http://a:b/", "GET http://a#/b", "GET http://a/%z", "GET ?a", "GET *"] {
            assert_eq!(parse(line), Err(400.into()), "{line}");
        }
    }

    proptest::proptest! {
        /// Arbitrary input never causes a panic.
        #[test]
        fn any_bytes(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            let _ = parse(&bytes);
        }
    }
}
