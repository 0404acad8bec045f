//! Single requests in HTTP/1.1. Some proxies, such as Envoy, refuse HTTP/1.0.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Take};
use std::sync::Arc;
use std::time::{Duration, Instant};

use httparse::Status::{Complete, Partial};
use rustls::ClientConfig;

use crate::Endpoint;
use crate::connection::name_timeout;
use crate::limits::{HEADER_BYTES_MAX, HEADER_FIELDS_MAX, METRICS_BYTES_MAX, READ_BYTES};
use crate::socket::Socket;

/// The bytes of a response, until a deadline.
struct Response {
    socket: Socket,
    input: Vec<u8>,
    unread: std::ops::Range<usize>,
    deadline: Instant,
}

/// The body of a response, without its framing.
struct Body<R> {
    /// Limited to the rest of the body, or of the current chunk.
    input: Take<R>,
    has_more_chunks: bool,
}

/// Fetches the text at `path` within `timeout`. Any status but 200 is an error.
pub fn http_get(endpoint: &Endpoint, path: &str, timeout: Duration) -> io::Result<String> {
    let (status, body) = send(endpoint, &format!("GET {path} HTTP/1.1"), "", timeout)?;
    if status != 200 {
        return Err(io::Error::other(format!("GET {path} gives HTTP {status}")));
    }
    let (mut body, mut bytes) = (body.take(METRICS_BYTES_MAX), Vec::new());
    body.read_to_end(&mut bytes)?;
    if body.limit() == 0 {
        return Err(io::Error::other("the response is too long"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Posts `json`, with an auth token unless it is empty. Returns the status, and the body, whose
/// reads fail with `TimedOut` once `timeout` has passed.
pub fn http_post(
    endpoint: &Endpoint,
    path: &str,
    token: &str,
    json: &str,
    timeout: Duration,
) -> io::Result<(u16, impl Read + use<>)> {
    if token.contains(char::is_control) {
        return Err(io::Error::other("the token has invalid characters"));
    }
    let mut head = format!("POST {path} HTTP/1.1\r\ncontent-type: application/json");
    head += &format!("\r\ncontent-length: {}", json.len());
    if !token.is_empty() {
        head += &format!("\r\nauthorization: {token}");
    }
    send(endpoint, &head, json, timeout)
}

/// Reads the head of a response from `input`. Returns its status and its body.
///
/// # Errors
/// Those of `input`; `UnexpectedEof` if it has no byte, and `InvalidData` if it is not HTTP.
pub fn http_response(mut input: impl BufRead) -> io::Result<(u16, impl Read)> {
    let mut bytes = Vec::new();
    loop {
        let start = bytes.len();
        bytes.extend_from_slice(input.fill_buf()?);
        if bytes.is_empty() {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the server closed the connection",
            ));
        }
        let mut fields = [httparse::EMPTY_HEADER; HEADER_FIELDS_MAX];
        let mut head = httparse::Response::new(&mut fields);
        match (head.parse(&bytes), head.code) {
            (Ok(Complete(size)), Some(status)) => {
                input.consume(size - start);
                return Ok((status, Body::new(input, head.headers)?));
            }
            (Ok(Partial), _) if (start + 1..HEADER_BYTES_MAX).contains(&bytes.len()) => {
                input.consume(bytes.len() - start);
            }
            _ => return Err(not_http()),
        }
    }
}

fn send(
    endpoint: &Endpoint,
    head: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<(u16, impl Read + use<>)> {
    let deadline = Instant::now() + timeout;
    let mut endpoint = endpoint.clone();
    if let Some(config) = endpoint.tls() {
        let mut config = ClientConfig::clone(config);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        endpoint = endpoint.with_tls(Arc::new(config));
    }
    let mut socket = Socket::open(&endpoint, timeout).map_err(name_timeout)?;
    let host = endpoint.authority();
    let request = format!("{head}\r\nhost: {host}\r\nconnection: close\r\n\r\n{body}");
    socket.write(&mut request.into_bytes()).map_err(name_timeout)?;
    let input = vec![0; READ_BYTES];
    http_response(BufReader::new(Response { socket, input, unread: 0..0, deadline }))
}

fn not_http() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the response is not HTTP")
}

impl<R: BufRead> Body<R> {
    fn new(input: R, fields: &[httparse::Header<'_>]) -> io::Result<Body<R>> {
        let field = |name| fields.iter().find(|field| field.name.eq_ignore_ascii_case(name));
        let is_chunked = field("transfer-encoding").is_some();
        // Stop at `Content-Length` instead of waiting for the close, because etcd's peer port may
        // keep the connection open for seconds after the end of the body.
        let size = match field("content-length") {
            _ if is_chunked => 0,
            Some(length) => {
                String::from_utf8_lossy(length.value).parse().map_err(|_| not_http())?
            }
            None => u64::MAX,
        };
        Ok(Body { input: input.take(size), has_more_chunks: is_chunked })
    }

    fn next_chunk_size(&mut self) -> io::Result<u64> {
        let (mut lines, mut line) =
            (self.input.get_mut().take(HEADER_BYTES_MAX as u64), Vec::new());
        // A line break ends the previous chunk.
        while line.trim_ascii().is_empty() {
            line.clear();
            if lines.read_until(b'\n', &mut line)? == 0 {
                return Err(io::Error::new(ErrorKind::UnexpectedEof, "the response is cut short"));
            }
        }
        match httparse::parse_chunk_size(&line) {
            Ok(Complete((_, size))) => Ok(size),
            _ => Err(not_http()),
        }
    }
}

impl<R: BufRead> Read for Body<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.has_more_chunks && self.input.limit() == 0 {
            let size = self.next_chunk_size()?;
            self.has_more_chunks = size > 0;
            self.input.set_limit(size);
        }
        self.input.read(buffer)
    }
}

impl Read for Response {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let left = self.deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(name_timeout(ErrorKind::WouldBlock.into()));
            }
            self.socket.set_timeout(left)?;
            self.unread = match self.socket.read(&mut self.input, 0, usize::MAX) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                count => 0..count.map_err(name_timeout)?,
            };
        }
        let count = (&self.input[self.unread.clone()]).read(buffer)?;
        self.unread.start += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `response` in pieces of `piece_bytes`.
    fn read(response: &str, piece_bytes: usize) -> Result<(u16, String), ErrorKind> {
        let input = BufReader::with_capacity(piece_bytes, response.as_bytes());
        let (status, body) = http_response(input).map_err(|error| error.kind())?;
        Ok((status, io::read_to_string(body).map_err(|error| error.kind())?))
    }

    #[test]
    fn a_body_ends_with_its_length_its_last_chunk_or_the_connection() {
        let chunked = "HTTP/1.1 200 OK\r\nNEL: {}\r\nTransfer-Encoding: chunked\r\n\r\n";
        let whole = |status| Ok((status, "{a:\r\n1}".to_owned()));
        for (response, expected) in [
            (&*format!("{chunked}3;x=y\r\n{{a:\r\n4\r\n\r\n1}}\r\n0\r\n\r\nmore"), whole(200)),
            ("HTTP/1.1 405 No\r\nContent-Length: 7 \r\n\r\n{a:\r\n1}more", whole(405)),
            ("HTTP/1.0 503\r\n\r\n{a:\r\n1}", whole(503)),
            (&format!("{chunked}3\r\n{{a:\r\n"), Err(ErrorKind::UnexpectedEof)),
            ("", Err(ErrorKind::UnexpectedEof)),
            ("HTTP/1.1 404 Not", Err(ErrorKind::InvalidData)),
            ("RINGBOLT-PEER/1", Err(ErrorKind::InvalidData)),
        ] {
            for piece_bytes in [1, 7, 1000] {
                assert_eq!(read(response, piece_bytes), expected, "{response:?}");
            }
        }
    }
}
