//! An incremental HTTP/1 request parser. It does no I/O.
//!
//! The head (request line and header fields) ends at the first empty line. A body has a
//! `Content-Length` or is chunked, never both. No route reads a body, so its bytes are counted and
//! discarded. Sources: RFC 9112, and Go's `net/http` for the error texts.

use super::limits::{BODY_BYTES_MAX, FIELDS_MAX, HEAD_BYTES_MAX};
use crate::http::{Request, target};

/// The result of parsing the bytes received so far.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// A complete request. Its body has been skipped.
    Complete(Request),
    /// More bytes are needed. The flag is true if the client expects `100 Continue` first.
    Incomplete(bool),
    /// The request is malformed. The server sends this error and closes the connection.
    Invalid(ParseError),
}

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

/// Parses one request incrementally, without keeping the bytes that it has consumed.
#[derive(Debug, Default)]
pub struct Parser {
    /// The parsed head and the remaining body, once the head is complete.
    pending: Option<(Request, Body)>,
}

impl Parser {
    /// Consumes bytes from the front of `received` and frees their memory. After
    /// [`Progress::Incomplete`], call it again with more bytes appended. Any other result ends this
    /// request.
    pub fn parse(&mut self, received: &mut Vec<u8>) -> Progress {
        let mut rest = &received[..];
        let progress = self.advance(&mut rest).unwrap_or_else(Progress::Invalid);
        let taken = received.len() - rest.len();
        if taken > 0 {
            received.drain(..taken);
            received.shrink_to_fit();
        }
        progress
    }

    /// Whether the head is complete and the parser is waiting for the body.
    #[must_use]
    pub fn has_head(&self) -> bool {
        self.pending.is_some()
    }

    /// Memory of the parsed head while the body is outstanding, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.pending.as_ref().map_or(0, |(request, _)| request.memory_bytes())
    }

    fn advance(&mut self, bytes: &mut &[u8]) -> Result<Progress, ParseError> {
        let (request, mut body) = match self.pending.take() {
            Some(pending) => pending,
            None => {
                // A client may send empty lines before a request.
                let blank = bytes.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
                *bytes = &bytes[blank..];
                let size = head_end(bytes);
                if size.unwrap_or(bytes.len()) > HEAD_BYTES_MAX {
                    return Err(431.into());
                }
                let Some(size) = size else { return Ok(Progress::Incomplete(false)) };
                let (head, rest) = bytes.split_at(size);
                let request = parse_head(&String::from_utf8_lossy(head))?;
                let body = Body::of(&request)?;
                *bytes = rest;
                (request, body)
            }
        };
        if body.skip(bytes)? {
            return Ok(Progress::Complete(request));
        }
        let expects_continue = request.field("expect") == Some("100-continue");
        self.pending = Some((request, body));
        Ok(Progress::Incomplete(expects_continue))
    }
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
    let mut lines = head.split('\n').map(|line| line.strip_suffix('\r').unwrap_or(line));
    let mut request = parse_request_line(lines.next().unwrap_or_default())?;
    let mut hosts = 0;
    let mut is_valid = true;
    for line in lines.filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').ok_or(400)?;
        if value.bytes().any(|b| (b < b' ' && b != b'\t') || b == 0x7f) {
            return Err(400.into());
        }
        is_valid &= is_token(name);
        if request.fields.len() == FIELDS_MAX {
            return Err(431.into());
        }
        let (name, value) = (name.to_ascii_lowercase(), value.trim().to_owned());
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
    if !request.is_http10 && hosts == 0 && request.method != "CONNECT" {
        return Err("missing required Host header".into());
    }
    if !request.host.bytes().all(|b| b.is_ascii_alphanumeric() || HOST_PUNCTUATION.contains(&b)) {
        return Err("malformed Host header".into());
    }
    if !is_valid {
        return Err("invalid header name".into());
    }
    let connection = request.field("connection").unwrap_or_default().to_ascii_lowercase();
    let has_token = |word: &str| connection.split(',').any(|part| part.trim() == word);
    request.keep_alive =
        if request.is_http10 { has_token("keep-alive") } else { !has_token("close") };
    Ok(request)
}

/// The characters that a host may contain besides letters and digits. Source: RFC 3986 3.2.2.
const HOST_PUNCTUATION: &[u8] = b"!$%&'()*+,-.:;=[]_~";

fn is_token(text: &str) -> bool {
    let valid = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    !text.is_empty() && text.bytes().all(valid)
}

fn parse_request_line(line: &str) -> Result<Request, ParseError> {
    let mut words = line.split(' ');
    let (method, target, version) = (words.next(), words.next(), words.next());
    let (Some(method), Some(target), Some(version), None) = (method, target, version, words.next())
    else {
        return Err(400.into());
    };
    let is_http10 = match version.strip_prefix("HTTP/") {
        Some("1.0") => true,
        Some(number) if target::is_http1_version(number) => false,
        Some(_) => return Err(505.into()),
        None => return Err(400.into()),
    };
    if !is_token(method) {
        return Err(400.into());
    }
    let target = target::without_origin(target);
    let path = target::path(method, &target).ok_or(400)?;
    Ok(Request { method: method.to_owned(), target, path, is_http10, ..Request::default() })
}

/// The part of a request body that has not arrived yet.
#[derive(Debug)]
enum Body {
    /// The remaining bytes of a body with a `Content-Length`.
    Sized(usize),
    Chunked(Chunks),
}

impl Body {
    fn of(request: &Request) -> Result<Body, u16> {
        let mut lengths = request.fields.iter().filter(|(name, _)| name == "content-length");
        let length = lengths.next().map(|(_, value)| value);
        if lengths.any(|(_, value)| Some(value) != length) {
            return Err(400);
        }
        // Prevent request smuggling: a proxy could read repeated fields differently from us.
        if request.fields.iter().filter(|(name, _)| name == "transfer-encoding").count() > 1 {
            return Err(400);
        }
        match (request.field("transfer-encoding"), length) {
            (Some(coding), None) if coding.eq_ignore_ascii_case("chunked") => {
                Ok(Body::Chunked(Chunks::default()))
            }
            (Some(_), None) => Err(501),
            (Some(_), Some(_)) => Err(400),
            (None, None) => Ok(Body::Sized(0)),
            (None, Some(length)) => {
                if length.is_empty() || !length.bytes().all(|b| b.is_ascii_digit()) {
                    return Err(400);
                }
                let size: usize = length.parse().map_err(|_| 413u16)?;
                if size > BODY_BYTES_MAX { Err(413) } else { Ok(Body::Sized(size)) }
            }
        }
    }

    /// Discards the body bytes at the front of `bytes`. Returns true when the body has ended.
    fn skip(&mut self, bytes: &mut &[u8]) -> Result<bool, u16> {
        match self {
            Body::Sized(left) => {
                skip(bytes, left);
                Ok(*left == 0)
            }
            Body::Chunked(chunks) => chunks.skip(bytes),
        }
    }
}

/// The parser state of a chunked body.
#[derive(Debug, Default)]
struct Chunks {
    next: ChunkState,
    /// Total size of the chunk data so far.
    body_bytes: usize,
    /// Total size of the chunk-size lines and trailer fields so far.
    line_bytes: usize,
}

/// The next expected element of a chunked body.
#[derive(Clone, Copy, Debug, Default)]
enum ChunkState {
    /// A chunk-size line.
    #[default]
    Size,
    /// This many bytes of chunk data, then a line ending.
    Chunk(usize),
    /// Trailer fields, terminated by an empty line.
    Fields,
}

impl Chunks {
    fn skip(&mut self, bytes: &mut &[u8]) -> Result<bool, u16> {
        loop {
            match &mut self.next {
                ChunkState::Size => {
                    let Some(line) = self.line(bytes)? else { return Ok(false) };
                    let size = chunk_size(line).ok_or(400u16)?;
                    if size > BODY_BYTES_MAX - self.body_bytes {
                        return Err(413);
                    }
                    self.body_bytes += size;
                    self.next =
                        if size == 0 { ChunkState::Fields } else { ChunkState::Chunk(size) };
                }
                ChunkState::Chunk(left) => {
                    skip(bytes, left);
                    if *left > 0 {
                        return Ok(false);
                    }
                    *bytes = match *bytes {
                        [b'\n', rest @ ..] | [b'\r', b'\n', rest @ ..] => rest,
                        [] | [b'\r'] => return Ok(false),
                        _ => return Err(400),
                    };
                    self.next = ChunkState::Size;
                }
                ChunkState::Fields => match self.line(bytes)? {
                    Some([]) => return Ok(true),
                    Some(_) => {}
                    None => return Ok(false),
                },
            }
        }
    }

    /// Consumes a line and returns it without its line ending, or `None` if it is incomplete.
    fn line<'a>(&mut self, bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>, u16> {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let size = end.map_or(bytes.len(), |end| end + 1);
        if size > HEAD_BYTES_MAX - self.line_bytes {
            return Err(431);
        }
        let Some(end) = end else { return Ok(None) };
        self.line_bytes += size;
        let line = &bytes[..end];
        *bytes = &bytes[size..];
        Ok(Some(line.strip_suffix(b"\r").unwrap_or(line)))
    }
}

/// Discards up to `left` bytes and subtracts their number from `left`.
fn skip(bytes: &mut &[u8], left: &mut usize) {
    let size = bytes.len().min(*left);
    *bytes = &bytes[size..];
    *left -= size;
}

/// Parses a chunk-size line, ignoring chunk extensions.
fn chunk_size(line: &[u8]) -> Option<usize> {
    let digits = std::str::from_utf8(line).ok()?.split(';').next()?.trim();
    let is_valid = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_hexdigit());
    usize::from_str_radix(digits, 16).ok().filter(|_| is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8]) -> Progress {
        Parser::default().parse(&mut bytes.to_vec())
    }

    fn whole(text: &str) -> Request {
        match parse(text.as_bytes()) {
            Progress::Complete(request) => request,
            other => panic!("{text:?} gave {other:?}"),
        }
    }

    /// Every proper prefix of a request is incomplete, and bytes after its end stay in the buffer.
    #[test]
    fn incremental_parsing() {
        let texts = [
            "GET /health?x=%41+b&exclude=NOSPACE HTTP/1.1\r\nHost: a:1\r\nX-Y: z \r\n\r\n",
            "POST /v3/kv/put HTTP/1.1\nhost: a\ncontent-length: 3\n\nabc",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n\
             2;x=y\r\nab\r\n1\r\nc\r\n0\r\nT: 1\r\n\r\n",
        ];
        for text in texts {
            let (mut parser, mut received) = (Parser::default(), Vec::new());
            for (size, byte) in text.bytes().enumerate() {
                assert_eq!(parse(&text.as_bytes()[..size]), Progress::Incomplete(false), "{size}");
                assert_eq!(parser.parse(&mut received), Progress::Incomplete(false), "{size}");
                received.push(byte);
            }
            received.extend_from_slice(b"GET");
            assert_eq!(parser.parse(&mut received), Progress::Complete(whole(text)));
            assert_eq!(received, b"GET");
        }
        let request = whole(texts[0]);
        assert_eq!((request.path.as_str(), request.host.as_str()), ("/health", "a:1"));
        assert_eq!(request.field("x-y"), Some("z"));
        let query: Vec<(String, String)> = request.query().collect();
        assert_eq!(query[0], ("x".to_owned(), "A b".to_owned()));
        assert_eq!(query[1], ("exclude".to_owned(), "NOSPACE".to_owned()));
    }

    /// Body bytes are freed as they arrive. Otherwise each client that withholds its last byte
    /// would pin a quarter of a megabyte.
    #[test]
    fn parsed_bytes_are_released() {
        for (fields, chunk) in [
            (format!("Content-Length: {BODY_BYTES_MAX}"), vec![7; 1000]),
            ("Transfer-Encoding: chunked".to_owned(), b"5;x=y\r\nhello\r\n".repeat(10)),
        ] {
            let head = format!("POST / HTTP/1.1\r\nHost: a\r\n{fields}\r\n\r\n");
            let (mut parser, mut received) = (Parser::default(), head.into_bytes());
            for _ in 0..100 {
                received.extend_from_slice(&chunk);
                assert_eq!(parser.parse(&mut received), Progress::Incomplete(false), "{fields}");
                assert_eq!(received.capacity(), 0, "{fields}");
            }
            assert!((50..500).contains(&parser.memory_bytes()), "{}", parser.memory_bytes());
        }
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
            ("GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999\r\n\r\n", 413),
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
            ("GET / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", 400),
            (long.as_str(), 431),
            (many.as_str(), 431),
        ];
        for (text, status) in rows {
            match parse(text.as_bytes()) {
                Progress::Invalid(error) => assert_eq!(error.status, status, "{text:.80}"),
                other => panic!("{text:.80} gave {other:?}"),
            }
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
            assert_eq!(parse(text.as_bytes()), Progress::Invalid(detail.into()), "{text}");
        }
    }

    /// The `Connection` and `Expect` fields are honoured.
    #[test]
    fn connection_fields() {
        assert!(whole("GET / HTTP/1.1\r\nHost: a\r\n\r\n").keep_alive);
        assert!(!whole("GET / HTTP/1.1\r\nHost: a\r\nConnection: x, Close\r\n\r\n").keep_alive);
        assert!(!whole("GET / HTTP/1.0\r\n\r\n").keep_alive);
        assert!(whole("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").keep_alive);
        let expects_continue =
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n";
        assert_eq!(parse(expects_continue.as_bytes()), Progress::Incomplete(true));
    }

    proptest::proptest! {
        /// Arbitrary input never causes a panic.
        #[test]
        fn any_bytes(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            let _ = parse(&bytes);
        }
    }
}
