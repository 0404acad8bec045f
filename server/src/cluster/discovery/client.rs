//! A client of the discovery service: authentication, and retries across its endpoints.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use prost::Message;
use ringbolt_client::method::AUTHENTICATE;
use ringbolt_client::{Code, Connection, PREFIX_BYTES, Response, Status, header_block, log_in};
use ringbolt_io::error_text;

use super::connect::{connect, explain, parse_endpoint};
use super::limits::{POLL_INTERVAL, RESPONSE_BYTES_MAX, RETRY_INTERVAL_MAX};
use crate::config::DiscoveryService;
use crate::config::url::Url;
use crate::limits::FRAME_BYTES_MAX;
use crate::log;
use crate::net::tls::Tls;

const AUTH_OLD_REVISION: &str = "etcdserver: revision of auth store is old";
/// The statuses that a retry does not change.
const PERMANENT: [Code; 4] =
    [Code::InvalidArgument, Code::PermissionDenied, Code::FailedPrecondition, Code::Unimplemented];

/// The endpoints of a discovery service, and the token for it.
pub struct Client<'a> {
    service: &'a DiscoveryService,
    tls: &'a Tls,
    /// The endpoint in use comes first. Never empty.
    endpoints: Vec<Url>,
    /// `None` before authentication; empty if none is needed.
    token: Option<String>,
}

impl<'a> Client<'a> {
    /// Parses the endpoints, without connecting.
    ///
    /// # Errors
    /// An endpoint is invalid.
    pub fn new(service: &'a DiscoveryService, tls: &'a Tls) -> Result<Client<'a>, String> {
        let parse = |text: &String| parse_endpoint(service, text);
        let endpoints: Vec<Url> = service.endpoints.iter().map(parse).collect::<Result<_, _>>()?;
        assert!(!endpoints.is_empty(), "the endpoints select this kind of discovery");
        Ok(Client { service, tls, endpoints, token: None })
    }

    /// Calls the method `path`. As in etcd, it retries until the service responds, so the request
    /// must be idempotent.
    ///
    /// # Errors
    /// The service rejects the request or the credentials.
    pub fn call<R: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> Result<R, String> {
        let mut pause = POLL_INTERVAL;
        loop {
            let error = match self.authenticate().and_then(|()| self.attempt(path, request)) {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let endpoint = self.endpoints[0].to_string();
            let text =
                Status::of(&error).map_or_else(|| error_text(&error), |it| it.message.clone());
            if is_permanent(&error) {
                return Err(format!(
                    "{endpoint}: {text}; check --discovery-endpoints, --discovery-user and \
                     --discovery-password"
                ));
            }
            let fields = vec![("endpoint", endpoint.into()), ("error", text.into())];
            log::warn("retry connecting to discovery service", fields);
            // The token may have expired.
            self.token = None;
            self.endpoints.rotate_left(1);
            std::thread::sleep(pause);
            pause = (pause * 2).min(RETRY_INTERVAL_MAX);
        }
    }

    fn authenticate(&mut self) -> io::Result<()> {
        let DiscoveryService { user, password, .. } = self.service;
        if self.token.is_some() || user.is_empty() {
            return Ok(());
        }
        let combined = user.split_once(':').filter(|_| password.is_empty());
        let (name, password) = combined.unwrap_or((user, password));
        let token = log_in(name, password, |request| self.attempt(AUTHENTICATE, request))?;
        self.token = Some(token.unwrap_or_default());
        Ok(())
    }

    fn attempt<R: Message + Default>(&self, path: &str, request: &impl Message) -> io::Result<R> {
        let token = self.token.as_deref().unwrap_or_default();
        let (endpoint, request) = (&self.endpoints[0], request.encode_to_vec());
        let timeout = Some(self.service.request_timeout).filter(|timeout| !timeout.is_zero());
        let connection = connect(endpoint, self.tls, self.service.dial_timeout, timeout)?;
        let response = exchange(connection, path, token, &request, timeout).map_err(explain)?;
        let bytes = response.map_err(io::Error::other)?;
        R::decode(&bytes[..]).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
    }
}

fn is_permanent(error: &io::Error) -> bool {
    match Status::of(error) {
        Some(status) => PERMANENT.contains(&status.code) && status.message != AUTH_OLD_REVISION,
        None => error.kind() == ErrorKind::InvalidInput,
    }
}

/// Makes the only call of `connection`, and limits the time and the size of the whole response.
/// Fails with `InvalidInput` if the call cannot succeed at any time.
fn exchange(
    mut connection: Connection,
    path: &str,
    token: &str,
    request: &[u8],
    timeout: Option<Duration>,
) -> io::Result<Result<Vec<u8>, Status>> {
    if token.len().max(PREFIX_BYTES + request.len()) > FRAME_BYTES_MAX {
        let text = format!("the request is larger than {FRAME_BYTES_MAX} bytes");
        return Err(io::Error::new(ErrorKind::InvalidInput, text));
    }
    connection.set_token(token);
    connection.use_for_one_call();
    // Read the response as a stream, so that a missing or incomplete message is noticed.
    connection.stream_responses();
    connection.call(&header_block(path), request);
    let (start, mut responses, mut size) = (Instant::now(), Vec::new(), 0);
    while timeout.is_none_or(|timeout| start.elapsed() < timeout) {
        connection.flush()?;
        size += connection.receive_at_most(usize::MAX, &mut responses)?;
        if let Some(last) = responses.iter().position(|it| it.is_last) {
            responses.truncate(last + 1);
        }
        if let Some(status) = responses.iter().find_map(|it| it.error.clone()) {
            return Ok(Err(status));
        }
        match &responses[..] {
            _ if size >= RESPONSE_BYTES_MAX => {
                return Err(io::Error::other("the response is too large"));
            }
            [] | [Response { is_last: false, .. }] => {}
            [only, end] if !only.is_last && end.is_last && end.message.is_empty() => {
                return Ok(Ok(responses.swap_remove(0).message));
            }
            _ => return Err(io::Error::other("the response is not one uncompressed message")),
        }
    }
    Err(ErrorKind::WouldBlock.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use bytes::BytesMut;

    use super::*;
    use crate::codec::http2::StreamId;
    use crate::codec::http2::frame::{FrameHeader, flag, kind};
    use crate::codec::http2::hpack::encode;

    type Outcome = Result<Result<Vec<u8>, Status>, String>;

    /// Calls a server that sends `bytes` and nothing more.
    fn call(request: &[u8], timeout: Option<Duration>, bytes: &[u8]) -> Outcome {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| theirs.write_all(bytes).and(theirs.shutdown(std::net::Shutdown::Write)));
            let connection = Connection::over(ours.into(), None, "localhost").unwrap();
            exchange(connection, "/a/b", "", request, timeout).map_err(|it| explain(it).to_string())
        })
    }

    fn receive(bytes: &[u8]) -> Outcome {
        call(&[], None, bytes)
    }

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = BytesMut::new();
        FrameHeader { length: payload.len(), kind, flags, stream: StreamId(1) }.put(&mut out);
        [&out[..], payload].concat()
    }

    /// Trailers in a HEADERS and a CONTINUATION frame.
    fn trailers(status: &str) -> Vec<u8> {
        let mut block = BytesMut::new();
        encode::put_field(&mut block, b"grpc-status", status.as_bytes());
        encode::put_field(&mut block, b"grpc-message", b"a%20b");
        let first = frame(kind::HEADERS, flag::END_STREAM, &block[..3]);
        [first, frame(kind::CONTINUATION, flag::END_HEADERS, &block[3..])].concat()
    }

    /// The padding of frames is ignored, and a truncated response is never taken for a complete
    /// one.
    #[test]
    fn responses_are_read_and_broken_ones_refused() {
        let data = frame(kind::DATA, flag::PADDED, &[2, 0, 0, 0, 0, 1, b'x', 0, 0]);
        let whole =
            [frame(kind::GOAWAY, 0, &[0, 0, 0, 1, 0, 0, 0, 0]), data, trailers("0")].concat();
        assert_eq!(receive(&whole), Ok(Ok("x".into())));
        let reset = frame(kind::RST_STREAM, 0, &[0; 4]);
        assert_eq!(receive(&reset).unwrap().unwrap_err().code, Code::Unavailable);
        assert_eq!(receive(&[whole.clone(), reset].concat()), Ok(Ok("x".into())));
        assert!((0..whole.len()).all(|size| receive(&whole[..size]).is_err()));
        assert_eq!(receive(&trailers("7")), Ok(Err(Status::new(Code::PermissionDenied, "a b"))));
        for data in [&[][..], &[0, 0, 0, 0, 1], &[0; 6], &[0; 10]] {
            let error = receive(&[frame(kind::DATA, 0, data), trailers("0")].concat());
            assert!(error.unwrap_err().contains("not one uncompressed message"), "{data:?}");
        }
        for bytes in [&frame(kind::DATA, flag::PADDED, &[1])[..], b"HTTP/1.1 400 Bad Request\r\n"] {
            assert!(receive(bytes).unwrap_err().contains("speak gRPC"));
        }
    }

    #[test]
    fn sizes_and_time_are_limited() {
        let part = frame(kind::DATA, 0, &[1; FRAME_BYTES_MAX]);
        let endless = part.repeat(RESPONSE_BYTES_MAX / FRAME_BYTES_MAX);
        assert_eq!(receive(&endless).unwrap_err(), "the response is too large");
        assert!(call(&part, None, &[]).unwrap_err().starts_with("the request is larger"));
        assert_eq!(call(&[], Some(Duration::ZERO), &part).unwrap_err(), "the request timed out");
    }
}
