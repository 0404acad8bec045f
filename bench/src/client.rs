//! A minimal gRPC client that costs about a microsecond per call. It reuses one header block per
//! method, opens its receive windows fully and keeps no HPACK state.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};
use rustls::ClientConfig;

use crate::flow_control::SendWindows;
use crate::limits::{READ_BYTES, RESPONSE_S_MAX};
use crate::tls::Session;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The type of a DATA frame.
pub const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// The flag of the last frame of a stream.
pub const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;
const FRAME_HEADER_BYTES: usize = 9;
/// Size of the gRPC message prefix.
pub const PREFIX_BYTES: usize = 5;
/// A WINDOW_UPDATE is sent after this many received bytes.
const WINDOW_UPDATE_BYTES: u32 = 64 << 20;

/// A server address.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// `host:port`.
    Tcp(String),
    /// `host:port`, with TLS.
    Tls(String, Arc<ClientConfig>),
    /// A Unix socket file.
    Unix(PathBuf),
}

impl Endpoint {
    /// Parses `unix://path`, `host:port` or `http://host:port`.
    pub fn parse(text: &str) -> Endpoint {
        match text.strip_prefix("unix://") {
            Some(path) => Endpoint::Unix(PathBuf::from(path)),
            None => Endpoint::Tcp(text.trim_start_matches("http://").to_owned()),
        }
    }
}

enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket {
    fn as_read(&mut self) -> &mut dyn Read {
        match self {
            Socket::Tcp(socket) => socket,
            Socket::Unix(socket) => socket,
        }
    }

    fn as_write(&mut self) -> &mut dyn Write {
        match self {
            Socket::Tcp(socket) => socket,
            Socket::Unix(socket) => socket,
        }
    }
}

/// The result of a call, or one message of a streaming call.
pub struct Response {
    /// The call's stream id.
    pub stream: u32,
    /// The message without its gRPC prefix. Empty if the call failed.
    pub message: Vec<u8>,
    /// The call's error, if it can be read without HPACK tables.
    pub error: Option<String>,
}

impl Response {
    /// Returns the error of a failed call, for a message.
    pub fn reason(&self) -> &str {
        self.error.as_deref().unwrap_or("no readable reason was given")
    }
}

/// How a connection handles received messages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReceiveMode {
    /// Delivers a call's single message when the call ends.
    Unary,
    /// Delivers each message as soon as it is complete.
    Streaming,
    /// Counts messages and discards their content.
    Count,
    /// Passes the bytes of a stream to the caller as they arrive.
    Pass,
    /// Keeps only the first bytes of a response, enough to tell success from failure.
    Truncate,
}

/// The receive state of one stream.
struct Body {
    stream: u32,
    bytes: Vec<u8>,
    /// In `Unary` mode, the bytes of the gRPC prefix that have not arrived yet.
    prefix_left: usize,
    /// In `Count` mode, the bytes missing from the current message. `None` between messages.
    left: Option<usize>,
}

/// A blocking HTTP/2 connection.
pub struct Connection {
    socket: Socket,
    tls: Option<Box<Session>>,
    /// Encoded header fields that every call carries.
    metadata: Vec<u8>,
    next_stream: u32,
    out: Vec<u8>,
    /// The first `filled` bytes are valid. The buffer never shrinks, so reads need no zeroing.
    input: Vec<u8>,
    filled: usize,
    bodies: Vec<Body>,
    windows: SendWindows,
    /// Received bytes for which no WINDOW_UPDATE has been sent yet.
    unacknowledged: u32,
    mode: ReceiveMode,
    /// Messages completed since the last call to [`Connection::count`].
    counted: usize,
}

impl Connection {
    /// Connects with a read timeout and, for TCP, with Nagle's algorithm disabled.
    pub fn open(endpoint: &Endpoint) -> io::Result<Connection> {
        let wait = Some(Duration::from_secs(RESPONSE_S_MAX));
        let mut tls = None;
        let socket = match endpoint {
            Endpoint::Tcp(address) | Endpoint::Tls(address, _) => {
                let mut socket = TcpStream::connect(address)?;
                socket.set_nodelay(true)?;
                socket.set_read_timeout(wait)?;
                if let Endpoint::Tls(_, config) = endpoint {
                    tls = Some(Box::new(Session::open(config, &mut socket)?));
                }
                Socket::Tcp(socket)
            }
            Endpoint::Unix(path) => {
                let socket = UnixStream::connect(path)?;
                socket.set_read_timeout(wait)?;
                Socket::Unix(socket)
            }
        };
        Ok(Connection { tls, ..Connection::from_socket(socket) })
    }

    /// Connects over TCP from the local address `source`.
    pub fn open_from(source: Ipv4Addr, address: &str) -> io::Result<Connection> {
        let address: SocketAddrV4 = address.parse().map_err(io::Error::other)?;
        let flags = SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        bind(&socket, &SocketAddrV4::new(source, 0))?;
        connect(&socket, &address)?;
        let socket = TcpStream::from(socket);
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(Duration::from_secs(RESPONSE_S_MAX)))?;
        Ok(Connection::from_socket(Socket::Tcp(socket)))
    }

    /// Frees the buffers and returns the socket, which stays connected.
    pub fn into_fd(self) -> OwnedFd {
        match self.socket {
            Socket::Tcp(socket) => socket.into(),
            Socket::Unix(socket) => socket.into(),
        }
    }

    fn from_socket(socket: Socket) -> Connection {
        let mut out = PREFACE.to_vec();
        // Set SETTINGS_INITIAL_WINDOW_SIZE and the connection window to their maximum.
        frame(&mut out, SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]);
        frame(&mut out, WINDOW_UPDATE, 0, 0, &0x7fff_0000u32.to_be_bytes());
        let (input, bodies) = (vec![0; READ_BYTES], Vec::new());
        Connection {
            socket,
            tls: None,
            metadata: Vec::new(),
            next_stream: 1,
            out,
            input,
            filled: 0,
            bodies,
            windows: SendWindows::new(),
            unacknowledged: 0,
            mode: ReceiveMode::Unary,
            counted: 0,
        }
    }

    /// Replaces the default timeout of each blocking read.
    pub fn set_read_timeout(&mut self, time: Duration) -> io::Result<()> {
        match &self.socket {
            Socket::Tcp(socket) => socket.set_read_timeout(Some(time)),
            Socket::Unix(socket) => socket.set_read_timeout(Some(time)),
        }
    }

    /// Sends an auth token with every later call.
    pub fn set_token(&mut self, token: &str) {
        self.metadata = vec![0x00];
        literal(&mut self.metadata, "token");
        literal(&mut self.metadata, token);
    }

    /// Delivers each message as its own response, for long-lived streams.
    pub fn stream_responses(&mut self) {
        self.mode = ReceiveMode::Streaming;
    }

    /// Counts messages instead of keeping them. Read with [`Connection::count`] afterwards.
    pub fn count_messages(&mut self) {
        self.share_buffer(ReceiveMode::Count);
    }

    /// Leaves the messages of the only stream to the caller. Read with [`Connection::read_data`]
    /// afterwards.
    pub fn pass_data(&mut self) {
        self.share_buffer(ReceiveMode::Pass);
    }

    fn share_buffer(&mut self, mode: ReceiveMode) {
        assert!(self.tls.is_none(), "`read_data` reads the socket directly");
        self.mode = mode;
        self.input = Vec::new();
    }

    /// Like [`Connection::read_data`], but returns the number of messages that the read completed.
    pub fn count(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_data(buffer, |_| ())?;
        Ok(std::mem::take(&mut self.counted))
    }

    /// Does one blocking read and passes the payload of each DATA frame to `on_data`. The end of a
    /// stream is an error. Many connections share `buffer`, so that it stays in the CPU cache.
    pub fn read_data(&mut self, buffer: &mut [u8], on_data: impl FnMut(&[u8])) -> io::Result<()> {
        buffer[..self.input.len()].copy_from_slice(&self.input);
        let count = self.socket.as_read().read(&mut buffer[self.input.len()..])?;
        if count == 0 {
            return Err(closed());
        }
        let received = &buffer[..self.input.len() + count];
        let mut responses = Vec::new();
        let taken = self.handle_frames(received, &mut responses, on_data)?;
        self.input.clear();
        self.input.extend_from_slice(&received[taken..]);
        match responses.pop() {
            Some(Response { error, .. }) => {
                let error = error.unwrap_or("the stream ended".to_owned());
                Err(io::Error::other(error))
            }
            None => Ok(()),
        }
    }

    /// Keeps only the first bytes of each response, for callers that ignore the content.
    pub fn truncate_responses(&mut self) {
        self.mode = ReceiveMode::Truncate;
    }

    /// Queues a message on a call opened by [`Connection::open_stream`].
    pub fn send_message(&mut self, stream: u32, message: &[u8]) {
        let body = prefixed(message);
        self.windows.spend(body.len());
        frame(&mut self.out, DATA, 0, stream, &body);
    }

    /// Queues the headers of a streaming call and returns its stream id.
    pub fn open_stream(&mut self, headers: &[u8]) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        frame_of_parts(&mut self.out, HEADERS, END_HEADERS, stream, [headers, &self.metadata]);
        stream
    }

    /// Queues a unary call and returns its stream id. What exceeds the send windows is sent by a
    /// later [`Connection::flush`].
    pub fn call(&mut self, headers: &[u8], message: &[u8]) -> u32 {
        let stream = self.open_stream(headers);
        self.windows.send(&mut self.out, stream, [&prefix(message), message]);
        stream
    }

    /// Returns true if the connection's send window allows a message of `bytes`.
    pub fn has_window(&self, bytes: usize) -> bool {
        self.windows.has_room(PREFIX_BYTES + bytes)
    }

    /// Writes all queued frames to the socket.
    pub fn flush(&mut self) -> io::Result<()> {
        self.windows.resume(&mut self.out);
        if self.out.is_empty() {
            return Ok(());
        }
        let result = match &mut self.tls {
            Some(tls) => tls.write(self.socket.as_write(), &self.out),
            None => self.socket.as_write().write_all(&self.out),
        };
        self.out.clear();
        result
    }

    /// Does one blocking read and appends the responses that it completed.
    pub fn receive(&mut self, responses: &mut Vec<Response>) -> io::Result<()> {
        self.receive_at_most(usize::MAX, responses).map(|_| ())
    }

    /// Like [`Connection::receive`], but without TLS reads at most `bytes` bytes. Returns the
    /// number read.
    pub fn receive_at_most(
        &mut self,
        bytes: usize,
        responses: &mut Vec<Response>,
    ) -> io::Result<usize> {
        if self.filled == self.input.len() {
            self.input.resize(self.filled * 2, 0);
        }
        let end = self.filled.saturating_add(bytes).min(self.input.len());
        let socket = self.socket.as_read();
        let count = match &mut self.tls {
            Some(tls) => tls.read(socket, &mut self.input, self.filled)?,
            None => Some(socket.read(&mut self.input[self.filled..end])?).filter(|read| *read > 0),
        };
        let count = count.ok_or_else(closed)?;
        self.filled += count;
        let input = std::mem::take(&mut self.input);
        let taken = self.handle_frames(&input[..self.filled], responses, |_| ());
        self.input = input;
        let taken = taken?;
        self.input.copy_within(taken..self.filled, 0);
        self.filled -= taken;
        Ok(count)
    }

    /// Handles the complete frames in `input` and returns their total length.
    fn handle_frames(
        &mut self,
        input: &[u8],
        responses: &mut Vec<Response>,
        mut on_data: impl FnMut(&[u8]),
    ) -> io::Result<usize> {
        let mut at = 0;
        while let Some((header, rest)) = input[at..].split_first_chunk::<FRAME_HEADER_BYTES>() {
            let size =
                usize::from(header[0]) << 16 | usize::from(header[1]) << 8 | usize::from(header[2]);
            let Some(payload) = rest.get(..size) else { break };
            if header[3] == DATA {
                on_data(payload);
            }
            self.handle_frame(header, payload, responses)?;
            at += FRAME_HEADER_BYTES + size;
        }
        Ok(at)
    }

    fn handle_frame(
        &mut self,
        header: &[u8; FRAME_HEADER_BYTES],
        payload: &[u8],
        responses: &mut Vec<Response>,
    ) -> io::Result<()> {
        let (kind, flags) = (header[3], header[4]);
        let stream = u32::from_be_bytes([header[5] & 0x7f, header[6], header[7], header[8]]);
        match kind {
            DATA => {
                let index = self.bodies.iter().position(|body| body.stream == stream);
                let index = index.unwrap_or_else(|| {
                    self.bodies.push(Body::new(stream));
                    self.bodies.len() - 1
                });
                let body = &mut self.bodies[index];
                match self.mode {
                    ReceiveMode::Unary => body.add(payload),
                    ReceiveMode::Streaming => body.split(payload, responses),
                    ReceiveMode::Count => self.counted += body.count(payload),
                    ReceiveMode::Truncate if body.bytes.is_empty() => {
                        body.bytes
                            .extend_from_slice(&payload[..payload.len().min(2 * PREFIX_BYTES)]);
                    }
                    ReceiveMode::Truncate | ReceiveMode::Pass => {}
                }
                self.replenish_window(u32::try_from(payload.len()).expect("a frame has 24 bits"));
            }
            RST_STREAM => {
                let code = payload.try_into().map_or(0, u32::from_be_bytes);
                let error = format!("the stream was reset with code {code}");
                self.end(stream, Some(error), responses);
            }
            SETTINGS if flags & ACK == 0 => {
                self.windows.apply_settings(payload);
                frame(&mut self.out, SETTINGS, ACK, 0, &[]);
            }
            PING if flags & ACK == 0 => frame(&mut self.out, PING, ACK, 0, payload),
            WINDOW_UPDATE => {
                self.windows.grow(stream, payload.try_into().map_or(0, u32::from_be_bytes))
            }
            GOAWAY => return Err(io::Error::other("the server sent GOAWAY")),
            _ => {}
        }
        if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            let trailers = if kind == HEADERS { payload } else { &[] };
            self.end(stream, trailer_error(trailers), responses);
        }
        Ok(())
    }

    /// Returns flow-control credit in large batches, so that the receive windows never close.
    fn replenish_window(&mut self, bytes: u32) {
        self.unacknowledged += bytes;
        if self.unacknowledged >= WINDOW_UPDATE_BYTES {
            let bytes = std::mem::take(&mut self.unacknowledged);
            frame(&mut self.out, WINDOW_UPDATE, 0, 0, &bytes.to_be_bytes());
            if matches!(self.mode, ReceiveMode::Streaming | ReceiveMode::Count | ReceiveMode::Pass)
            {
                for body in &self.bodies {
                    frame(&mut self.out, WINDOW_UPDATE, 0, body.stream, &bytes.to_be_bytes());
                }
            }
        }
    }

    fn end(&mut self, stream: u32, error: Option<String>, responses: &mut Vec<Response>) {
        let index = self.bodies.iter().position(|body| body.stream == stream);
        let body = index.map(|index| self.bodies.swap_remove(index).bytes);
        self.windows.forget(stream);
        responses.push(Response { stream, message: body.unwrap_or_default(), error });
    }

    /// Calls the method `path` and decodes its response. A gRPC error is returned as an error.
    pub fn request<R: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> io::Result<R> {
        let response = self.unary(&header_block(path), &request.encode_to_vec());
        let response = response.map_err(|error| io::Error::other(format!("{path}: {error}")))?;
        R::decode(&response[..]).map_err(io::Error::other)
    }

    /// Makes one call and waits for its response message. A gRPC error is returned as an error.
    pub fn unary(&mut self, headers: &[u8], message: &[u8]) -> io::Result<Vec<u8>> {
        let response = self.exchange(headers, message)?;
        if response.message.is_empty() {
            return Err(io::Error::other(format!("the call failed: {}", response.reason())));
        }
        Ok(response.message)
    }

    /// Makes one call and waits for its result. Only a failure of the connection is an error.
    pub fn exchange(&mut self, headers: &[u8], message: &[u8]) -> io::Result<Response> {
        let stream = self.call(headers, message);
        self.flush()?;
        let mut responses = Vec::new();
        loop {
            self.receive(&mut responses)?;
            self.flush()?;
            if let Some(response) = responses.iter().position(|response| response.stream == stream)
            {
                return Ok(responses.swap_remove(response));
            }
        }
    }
}

impl Body {
    fn new(stream: u32) -> Body {
        Body { stream, bytes: Vec::new(), prefix_left: PREFIX_BYTES, left: None }
    }

    /// Appends to a unary message. The prefix is used only to reserve capacity.
    fn add(&mut self, payload: &[u8]) {
        if let Some(size) = message_size(payload).filter(|_| self.prefix_left == PREFIX_BYTES) {
            self.bytes.reserve_exact(size);
        }
        let prefix = self.prefix_left.min(payload.len());
        self.prefix_left -= prefix;
        self.bytes.extend_from_slice(&payload[prefix..]);
    }

    /// Returns the number of messages that `payload` completes. Only a partial prefix is buffered.
    fn count(&mut self, mut payload: &[u8]) -> usize {
        let mut count = 0;
        loop {
            if let Some(left) = &mut self.left {
                let taken = payload.len().min(*left);
                payload = &payload[taken..];
                *left -= taken;
                if *left > 0 {
                    return count;
                }
                self.left = None;
                count += 1;
            }
            let prefix = payload.len().min(PREFIX_BYTES - self.bytes.len());
            self.bytes.extend_from_slice(&payload[..prefix]);
            payload = &payload[prefix..];
            let Some(size) = message_size(&self.bytes) else { return count };
            self.bytes.clear();
            self.left = Some(size);
        }
    }

    /// Appends `payload` and delivers every complete message.
    fn split(&mut self, payload: &[u8], responses: &mut Vec<Response>) {
        let stream = self.stream;
        let mut whole = |bytes: &[u8]| {
            let mut at = 0;
            while let Some(size) = message_size(&bytes[at..]) {
                let Some(message) = bytes[at + PREFIX_BYTES..].get(..size) else { break };
                responses.push(Response { stream, message: message.to_vec(), error: None });
                at += PREFIX_BYTES + size;
            }
            at
        };
        if self.bytes.is_empty() {
            let taken = whole(payload);
            self.bytes.extend_from_slice(&payload[taken..]);
        } else {
            self.bytes.extend_from_slice(payload);
            let taken = whole(&self.bytes);
            self.bytes.drain(..taken);
        }
    }
}

/// Extracts a failed call's status and message from trailers that are encoded as plain literals.
fn trailer_error(trailers: &[u8]) -> Option<String> {
    const STATUS: &[u8] = b"grpc-status";
    let at = trailers.windows(STATUS.len()).position(|part| part == STATUS)?;
    let (&size, rest) = trailers[at + STATUS.len()..].split_first()?;
    if rest.get(..usize::from(size)) == Some(b"0") {
        return None;
    }
    let text = String::from_utf8_lossy(&trailers[at..]);
    Some(text.replace(|letter: char| letter.is_control(), " "))
}

/// Reads the message length from a gRPC prefix.
fn message_size(bytes: &[u8]) -> Option<usize> {
    let (prefix, _) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
    let size = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]);
    Some(usize::try_from(size).expect("a size fits"))
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.socket {
            Socket::Tcp(socket) => socket.as_fd(),
            Socket::Unix(socket) => socket.as_fd(),
        }
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection")
}

/// Returns the gRPC prefix of a message.
fn prefix(message: &[u8]) -> [u8; PREFIX_BYTES] {
    let size = u32::try_from(message.len()).expect("messages are below 4 GiB").to_be_bytes();
    [0, size[0], size[1], size[2], size[3]]
}

/// Returns the message with its gRPC prefix.
pub fn prefixed(message: &[u8]) -> Vec<u8> {
    [&prefix(message), message].concat()
}

fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    frame_of_parts(out, kind, flags, stream, [payload, &[]]);
}

/// Appends a frame whose payload is `head` followed by `tail`.
pub fn frame_of_parts(
    out: &mut Vec<u8>,
    kind: u8,
    flags: u8,
    stream: u32,
    [head, tail]: [&[u8]; 2],
) {
    let size = u32::try_from(head.len() + tail.len()).expect("frames are small").to_be_bytes();
    out.extend_from_slice(&size[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(head);
    out.extend_from_slice(tail);
}

/// Encodes the request headers for a method, using only the static table and literals.
pub fn header_block(path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86, 0x04];
    literal(&mut block, path);
    block.push(0x01);
    literal(&mut block, "localhost");
    block.extend_from_slice(&[0x0f, 0x10]);
    literal(&mut block, "application/grpc");
    block.push(0x00);
    literal(&mut block, "te");
    literal(&mut block, "trailers");
    block
}

fn literal(block: &mut Vec<u8>, text: &str) {
    block.push(u8::try_from(text.len()).expect("short names and values"));
    block.extend_from_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::{Body, prefixed, trailer_error};

    /// Each message is counted once, when its last byte arrives, however the input is split.
    #[test]
    fn messages_are_counted_as_they_end() {
        let messages: [&[u8]; 4] = [b"first", b"", &[7; 300], b"x"];
        let stream = messages.iter().flat_map(|message| prefixed(message)).collect::<Vec<_>>();
        for size in 1..=stream.len() {
            let (mut counted, mut split) = (Body::new(1), Body::new(1));
            let (mut count, mut whole) = (0, Vec::new());
            for part in stream.chunks(size) {
                count += counted.count(part);
                split.split(part, &mut whole);
                assert_eq!(count, whole.len(), "in parts of {size}");
            }
            assert_eq!(count, messages.len());
        }
    }

    /// Status 0 yields no error. Any other status is reported with its message.
    #[test]
    fn trailers_give_the_error_of_a_failed_call() {
        assert_eq!(trailer_error(b"\x00\x0bgrpc-status\x010\x00\x0cgrpc-message\x00"), None);
        assert_eq!(trailer_error(b""), None);
        let failed = trailer_error(b"\x00\x0bgrpc-status\x0214\x00\x0cgrpc-message\x04busy");
        let failed = failed.expect("an error");
        assert!(failed.contains("14") && failed.ends_with("busy"), "{failed}");
    }
}
