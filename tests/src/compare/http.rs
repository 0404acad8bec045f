//! A minimal HTTP/1 client that sends raw bytes and normalizes the response for comparison.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::Outcome;
use super::script::Endpoint;
use super::server::Server;

/// After this long without data, the response counts as complete and the connection as left open.
const IDLE_TIMEOUT: Duration = Duration::from_millis(700);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// The response to a GET request for `path`, in the form that `exchange` gives it.
///
/// *Errors*: the connection was refused or broke.
pub fn get(server: &Server, path: &str) -> Result<String, String> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    Ok(exchange(server, request.as_bytes())?.stdout)
}

/// Sends `bytes` and returns the status line, the sorted headers without `Date`, the body, and
/// whether the server closed the connection.
///
/// *Errors*: the connection was refused or broke.
pub fn exchange(server: &Server, bytes: &[u8]) -> Result<Outcome, String> {
    let endpoint = server.endpoint(Endpoint::Tcp);
    let address = endpoint.strip_prefix("http://").unwrap_or(&endpoint);
    let to_text = |error: std::io::Error| error.to_string();
    let mut stream = TcpStream::connect(address).map_err(to_text)?;
    stream.set_read_timeout(Some(IDLE_TIMEOUT)).map_err(to_text)?;
    stream.write_all(bytes).map_err(to_text)?;
    let mut response = Vec::new();
    let end = match stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response) {
        Ok(_) => "closed",
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => "open",
        // Closing a socket with unread data resets the connection.
        Err(error) if error.kind() == ErrorKind::ConnectionReset => "closed",
        Err(error) => return Err(error.to_string()),
    };
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let mut lines = head.lines();
    let first = lines.next().unwrap_or_default();
    let mut fields: Vec<&str> = lines.filter(|line| !line.starts_with("Date: ")).collect();
    fields.sort_unstable();
    let stdout = format!("{first}\n{}\n\n{body}\n{end}\n", fields.join("\n"));
    Ok(Outcome { stdout, ..Outcome::default() })
}
