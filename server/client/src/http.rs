//! Single requests in HTTP/1.0, whose responses are not chunked.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Take};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;

use crate::Endpoint;
use crate::connection::name_timeout;
use crate::limits::{HEADER_BYTES_MAX, METRICS_BYTES_MAX, READ_BYTES};
use crate::socket::Socket;

/// The bytes of a response, until a deadline.
struct Response {
    socket: Socket,
    input: Vec<u8>,
    unread: std::ops::Range<usize>,
    deadline: Instant,
}

/// Fetches the text at `path` within `timeout`. Any status but 200 is an error.
pub fn http_get(endpoint: &Endpoint, path: &str, timeout: Duration) -> io::Result<String> {
    let (status, body) = send(endpoint, &format!("GET {path} HTTP/1.0"), "", timeout)?;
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
) -> io::Result<(u16, impl BufRead + use<>)> {
    if token.contains(char::is_control) {
        return Err(io::Error::other("the token has invalid characters"));
    }
    let mut head = format!("POST {path} HTTP/1.0\r\ncontent-type: application/json");
    head += &format!("\r\ncontent-length: {}", json.len());
    if !token.is_empty() {
        head += &format!("\r\nauthorization: {token}");
    }
    send(endpoint, &head, json, timeout)
}

fn send(
    endpoint: &Endpoint,
    head: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<(u16, Take<BufReader<Response>>)> {
    let deadline = Instant::now() + timeout;
    let mut endpoint = endpoint.clone();
    if let Some(config) = endpoint.tls() {
        let mut config = ClientConfig::clone(config);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        endpoint = endpoint.with_tls(Arc::new(config));
    }
    let mut socket = Socket::open(&endpoint, timeout).map_err(name_timeout)?;
    let request = format!("{head}\r\nhost: {}\r\n\r\n{body}", endpoint.authority());
    socket.write(&mut request.into_bytes()).map_err(name_timeout)?;
    let input = vec![0; READ_BYTES];
    let mut response = BufReader::new(Response { socket, input, unread: 0..0, deadline });
    let mut lines = response.by_ref().take(HEADER_BYTES_MAX as u64).split(b'\n');
    let invalid = || io::Error::new(ErrorKind::InvalidData, "the response is not HTTP");
    let first = lines.next().ok_or_else(invalid)??;
    let status = String::from_utf8_lossy(&first).split_whitespace().nth(1).map(str::parse);
    let Some(Ok(status)) = status else { return Err(invalid()) };
    // Stop at `Content-Length` instead of waiting for the close, because etcd's peer port may keep
    // the connection open for seconds after the end of the body.
    let mut body_bytes = u64::MAX;
    loop {
        let line = lines.next().ok_or_else(invalid)??.to_ascii_lowercase();
        let line = String::from_utf8_lossy(line.trim_ascii());
        if line.is_empty() {
            return Ok((status, response.take(body_bytes)));
        }
        if let Some(length) = line.strip_prefix("content-length:") {
            body_bytes = length.trim().parse().map_err(|_| invalid())?;
        }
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
