//! Encoding of responses for HTTP/1.1 and HTTP/1.0.

use bytes::Bytes;
use jiff::fmt::rfc2822::DateTimePrinter;
use ringbolt_io::WallTime;

use super::limits::CHUNK_BYTES;
use super::parse::ParseError;
use crate::codec::http::{PLAIN, Request, Response};
use crate::log::line::utc;

/// Follows the data of a chunk.
pub const CHUNK_END: Bytes = Bytes::from_static(b"\r\n");
/// Ends a chunked body.
pub const LAST_CHUNK: Bytes = Bytes::from_static(b"0\r\n\r\n");

impl Response {
    /// Whether the connection stays open after this response. HTTP/1.0 has no chunked encoding, so
    /// a body without a length must be ended by closing the connection.
    #[must_use]
    pub fn keeps_alive(&self, request: &Request) -> bool {
        request.keep_alive && !(self.chunked && request.is_http10)
    }

    /// Encodes the status line and the header fields.
    #[must_use]
    pub fn encode_head(&self, now: WallTime, request: &Request) -> Bytes {
        let version = if request.is_http10 { "1.0" } else { "1.1" };
        let mut head = format!("HTTP/{version} {} {}\r\n", self.status, reason(self.status));
        for (name, value) in &self.fields {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!("Date: {}\r\n", date(now)));
        if self.chunked && !request.is_http10 {
            head.push_str("Transfer-Encoding: chunked\r\n");
        } else if !self.chunked {
            head.push_str(&format!("Content-Length: {}\r\n", self.body.len()));
        }
        // Send `Connection` only if it differs from the default of the HTTP version.
        match (self.keeps_alive(request), request.is_http10) {
            (true, true) => head.push_str("Connection: keep-alive\r\n"),
            (false, false) => head.push_str("Connection: close\r\n"),
            _ => {}
        }
        head.push_str("\r\n");
        Bytes::from(head)
    }

    /// Encodes the response as buffers for a vectored write. A response to `HEAD` has the same
    /// header fields but no body.
    #[must_use]
    pub fn encode(&self, now: WallTime, request: &Request) -> Vec<Bytes> {
        let mut parts = vec![self.encode_head(now, request)];
        match (request.method == "HEAD", self.chunked && !request.is_http10) {
            (true, _) => {}
            (false, false) => parts.push(self.body.clone()),
            (false, true) => {
                let mut left = self.body.clone();
                while !left.is_empty() {
                    let chunk = left.split_to(left.len().min(CHUNK_BYTES));
                    parts.push(chunk_start(chunk.len()));
                    parts.push(chunk);
                    parts.push(CHUNK_END);
                }
                parts.push(LAST_CHUNK);
            }
        }
        parts.retain(|part| !part.is_empty());
        parts
    }
}

/// The line that precedes `size` bytes of chunk data.
#[must_use]
pub fn chunk_start(size: usize) -> Bytes {
    Bytes::from(format!("{size:x}\r\n"))
}

/// Encodes the response to a malformed request. The connection closes after it.
#[must_use]
pub fn encode_error(error: ParseError) -> Bytes {
    let mut line = format!("{} {}", error.status, reason(error.status));
    if let Some(detail) = error.detail {
        line.push_str(&format!(": {detail}"));
    }
    let body = if error.status == 501 { "Unsupported transfer encoding" } else { &line };
    let fields = format!("Content-Type: {PLAIN}\r\nConnection: close\r\n");
    Bytes::from(format!("HTTP/1.1 {line}\r\n{fields}\r\n{body}"))
}

/// The reason phrase of a status code.
#[must_use]
pub fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        307 => "Temporary Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        412 => "Precondition Failed",
        413 => "Request Entity Too Large",
        415 => "Unsupported Media Type",
        417 => "Expectation Failed",
        421 => "Misdirected Request",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        499 => "status code 499",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "Status",
    }
}

/// Formats a time for the `Date` field: `Mon, 30 Nov 2026 10:34:52 GMT`.
#[must_use]
pub fn date(time: WallTime) -> String {
    DateTimePrinter::new().timestamp_to_rfc9110_string(&utc(time)).expect("the year is positive")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(parts: &[Bytes]) -> String {
        String::from_utf8(parts.concat()).expect("the responses of this test are text")
    }

    /// Covers `Content-Length` and chunked framing, `GET` and `HEAD`, and both HTTP versions.
    #[test]
    fn response_encoding() {
        let now = WallTime(1_796_034_892_000_000_000);
        assert_eq!(date(now), "Mon, 30 Nov 2026 10:34:52 GMT");
        let response = Response::not_found();
        let head = "HTTP/1.1 404 Not Found\r\nContent-Type: text/plain; charset=utf-8\r\n\
             X-Content-Type-Options: nosniff\r\nDate: Mon, 30 Nov 2026 10:34:52 GMT\r\n\
             Content-Length: 19\r\n";
        let request = |method: &str, keep_alive: bool, is_http10: bool| Request {
            method: method.to_owned(),
            keep_alive,
            is_http10,
            ..Request::default()
        };
        let parts = response.encode(now, &request("GET", true, false));
        assert_eq!(text(&parts), format!("{head}\r\n404 page not found\n"));
        let parts = response.encode(now, &request("HEAD", false, false));
        assert_eq!(text(&parts), format!("{head}Connection: close\r\n\r\n"));
        let head = head.replace("HTTP/1.1", "HTTP/1.0");
        let parts = response.encode(now, &request("HEAD", false, true));
        assert_eq!(text(&parts), format!("{head}\r\n"));
        let parts = response.encode(now, &request("HEAD", true, true));
        assert_eq!(text(&parts), format!("{head}Connection: keep-alive\r\n\r\n"));
        let mut response = Response::new(200, "x", vec![b'a'; CHUNK_BYTES + 1]);
        response.chunked = true;
        let http10 = request("GET", true, true);
        let parts = text(&response.encode(now, &http10));
        assert!(!response.keeps_alive(&http10) && !parts.contains("Length"));
        assert!(parts.ends_with(&format!("\r\n\r\n{}", "a".repeat(CHUNK_BYTES + 1))));
        let parts = text(&response.encode(now, &request("GET", true, false)));
        assert!(parts.contains("Transfer-Encoding: chunked\r\n\r\n8000\r\naaa"));
        assert!(parts.ends_with("a\r\n1\r\na\r\n0\r\n\r\n"));
    }
}
