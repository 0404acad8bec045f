//! One HTTP/2 connection that carries gRPC calls.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use hashbrown::HashMap;
use loona_hpack::Decoder;
use prost::Message;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with, sockopt};
use rustls::ClientConnection;

use super::body::{Body, ReceiveMode};
use super::flow_control::{Position, SendWindows};
use super::frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, GOAWAY,
    HEADERS, PING, PREFACE, PREFIX_BYTES, RST_STREAM, SETTINGS, WINDOW_UPDATE, common_fields,
    content, field, frame, frame_of_parts, header_block, method_fields, prefix,
};
use super::socket::Socket;
use super::{Code, Endpoint, Status, status};
use crate::limits::{HEADER_BYTES_MAX, READ_BYTES, RESPONSE_S_MAX};

/// A WINDOW_UPDATE is sent after this many received bytes.
const WINDOW_UPDATE_BYTES: u32 = 64 << 20;
/// Stream ids have 31 bits.
const STREAM_ID_MAX: u32 = i32::MAX.cast_unsigned();
/// The error code of a stream beyond the server's limit.
const REFUSED_STREAM: u32 = 7;
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(RESPONSE_S_MAX);

/// The result of a call, or one message of a streaming call.
pub struct Response {
    /// The call's stream id.
    pub stream: u32,
    /// The message without its gRPC prefix. Empty if the call failed.
    pub message: Vec<u8>,
    /// Why the call failed.
    pub error: Option<Status>,
    /// True if the call has ended.
    pub is_last: bool,
}

impl Response {
    /// Returns the error of a failed call, for a message.
    pub fn reason(&self) -> String {
        self.error.as_ref().map_or("the response is empty".to_owned(), Status::to_string)
    }
}

/// An HTTP/2 connection. It blocks until [`Connection::set_nonblocking`].
pub struct Connection {
    socket: Socket,
    /// Encoded header fields that every call carries. The metadata starts at `metadata_at`.
    fields: Vec<u8>,
    metadata_at: usize,
    next_stream: u32,
    /// The server's SETTINGS_MAX_CONCURRENT_STREAMS. `None` until its settings have arrived.
    streams_max: Option<u32>,
    out: Vec<u8>,
    /// The first `filled` bytes are valid. The buffer never shrinks, so reads need no zeroing.
    input: Vec<u8>,
    filled: usize,
    bodies: HashMap<u32, Body>,
    decoder: Decoder<'static>,
    /// The flags of a HEADERS frame that awaits its CONTINUATION, and the block so far.
    partial_headers: (u8, Vec<u8>),
    windows: SendWindows,
    /// Received bytes for which no WINDOW_UPDATE has been sent yet.
    unacknowledged: u32,
    mode: ReceiveMode,
    is_for_one_call: bool,
}

impl Connection {
    /// Connects, without waiting for the server's settings.
    pub fn open(endpoint: &Endpoint) -> io::Result<Connection> {
        Connection::open_within(endpoint, RESPONSE_TIME_MAX)
    }

    /// Like [`Connection::open`], with `timeout` for each step and each later read or write.
    pub fn open_within(endpoint: &Endpoint, timeout: Duration) -> io::Result<Connection> {
        Ok(Connection::from_socket(Socket::open(endpoint, timeout)?, endpoint.authority()))
    }

    /// Connects and waits for the server's settings, so that a server that is stalled, speaks
    /// another protocol or rejects the client's certificate shows here.
    pub fn establish(endpoint: &Endpoint, timeout: Duration) -> io::Result<Connection> {
        let mut connection = Connection::open_within(endpoint, timeout).map_err(name_timeout)?;
        // If the server has closed the connection, a TLS alert may still tell why.
        let flushed = connection.flush();
        while connection.streams_max.is_none() {
            connection.receive(&mut Vec::new()).map_err(name_timeout)?;
        }
        flushed.and_then(|()| connection.flush()).map(|()| connection)
    }

    /// Connects over TCP from the local address `source`.
    pub fn open_from(source: Ipv4Addr, address: &str) -> io::Result<Connection> {
        let remote: SocketAddrV4 = address.parse().map_err(io::Error::other)?;
        let flags = SocketFlags::CLOEXEC;
        let fd = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        bind(&fd, &SocketAddrV4::new(source, 0))?;
        connect(&fd, &remote)?;
        sockopt::set_tcp_nodelay(&fd, true)?;
        let socket = Socket::from_fd(fd);
        socket.set_timeout(RESPONSE_TIME_MAX)?;
        Ok(Connection::from_socket(socket, address))
    }

    /// Takes over a connected socket with its timeouts, and completes the handshake of `tls`.
    pub fn over(fd: OwnedFd, tls: Option<ClientConnection>, authority: &str) -> io::Result<Self> {
        let mut socket = Socket::from_fd(fd);
        if let Some(session) = tls {
            socket.start_tls(session)?;
        }
        Ok(Connection::from_socket(socket, authority))
    }

    /// Frees the buffers and returns the socket, which stays connected, and its TLS session.
    pub fn into_parts(self) -> (OwnedFd, Option<ClientConnection>) {
        self.socket.into_parts()
    }

    fn from_socket(socket: Socket, authority: &str) -> Connection {
        let mut out = PREFACE.to_vec();
        // Set SETTINGS_INITIAL_WINDOW_SIZE and the connection window to their maximum.
        frame(&mut out, SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]);
        frame(&mut out, WINDOW_UPDATE, 0, 0, &0x7fff_0000u32.to_be_bytes());
        let fields = common_fields(socket.is_tls(), authority);
        Connection {
            socket,
            metadata_at: fields.len(),
            fields,
            next_stream: 1,
            streams_max: None,
            out,
            input: vec![0; READ_BYTES],
            filled: 0,
            bodies: HashMap::new(),
            decoder: Decoder::new(),
            partial_headers: (0, Vec::new()),
            windows: SendWindows::new(),
            unacknowledged: 0,
            mode: ReceiveMode::Unary,
            is_for_one_call: false,
        }
    }

    /// Replaces the default timeout of each blocking read and write.
    pub fn set_read_timeout(&mut self, time: Duration) -> io::Result<()> {
        self.socket.set_timeout(time)
    }

    /// Makes reads and flushes fail with `WouldBlock` instead of waiting. Both can be repeated.
    pub fn set_nonblocking(&mut self) -> io::Result<()> {
        self.socket.set_nonblocking()
    }

    /// Replaces the metadata of every later call. It must fit into one frame.
    pub fn set_metadata<'a>(&mut self, metadata: impl IntoIterator<Item = (&'a str, &'a str)>) {
        self.fields.truncate(self.metadata_at);
        metadata.into_iter().for_each(|(name, value)| field(&mut self.fields, name, value));
    }

    /// Replaces the metadata with an auth token, or with none if it is empty.
    pub fn set_token(&mut self, token: &str) {
        self.set_metadata((!token.is_empty()).then_some(("token", token)));
    }

    /// Declares that the connection carries a single call. That call may still finish after a
    /// GOAWAY, and every RST_STREAM is reported as an error, even one that follows the trailers.
    pub fn use_for_one_call(&mut self) {
        self.is_for_one_call = true;
    }

    /// Delivers each message as its own response, for long-lived streams.
    pub fn stream_responses(&mut self) {
        self.mode = ReceiveMode::Streaming;
    }

    /// Like [`Connection::stream_responses`], for one stream.
    pub fn stream_responses_of(&mut self, stream: u32) {
        self.bodies.insert(stream, Body::new(ReceiveMode::Streaming));
    }

    /// Delivers the whole response of the call on `stream`, even if the connection truncates
    /// the responses of other calls.
    pub fn keep_response_of(&mut self, stream: u32) {
        self.bodies.insert(stream, Body::new(ReceiveMode::Unary));
    }

    /// Keeps only the first bytes of each response, for callers that ignore the content.
    pub fn truncate_responses(&mut self) {
        self.mode = ReceiveMode::Truncate;
    }

    /// Leaves the messages of the only stream to the caller. Read with [`Connection::read_data`]
    /// afterwards.
    pub fn pass_data(&mut self) {
        // From here on, `input` holds only the incomplete frame that is left over between reads.
        self.input = self.input[..std::mem::take(&mut self.filled)].to_vec();
        self.mode = ReceiveMode::Pass;
    }

    /// Does one read, and passes the payload of each DATA frame to `on_data`. The end
    /// of a stream is an error. Many connections share `buffer`, so that it stays in the CPU cache.
    pub fn read_data(&mut self, buffer: &mut [u8], on_data: impl FnMut(&[u8])) -> io::Result<()> {
        let (kept, mut decrypted) = (self.input.len(), Vec::new());
        let received = if self.socket.is_tls() {
            decrypted.extend_from_slice(&self.input);
            self.socket.read(&mut decrypted, kept, usize::MAX)?;
            &decrypted[..]
        } else {
            buffer[..kept].copy_from_slice(&self.input);
            let count = self.socket.read_plaintext(&mut buffer[kept..])?;
            &buffer[..kept + count]
        };
        let mut responses = Vec::new();
        let taken = self.handle_frames(received, &mut responses, on_data)?;
        self.input.clear();
        self.input.extend_from_slice(&received[taken..]);
        match responses.pop() {
            Some(Response { error: Some(status), .. }) => Err(io::Error::other(status)),
            Some(_) => Err(io::Error::other("the stream ended")),
            None => Ok(()),
        }
    }

    /// Queues the headers of a streaming call and returns its stream id.
    pub fn open_stream(&mut self, headers: &[u8]) -> u32 {
        let stream = self.next_stream;
        self.next_stream = stream.saturating_add(2);
        frame_of_parts(&mut self.out, HEADERS, END_HEADERS, stream, [headers, &self.fields]);
        stream
    }

    /// Queues a message on a call opened by [`Connection::open_stream`].
    pub fn send_message(&mut self, stream: u32, message: &[u8]) {
        self.windows.send(&mut self.out, stream, [&prefix(message), message], Position::Middle);
    }

    /// Queues a unary call and returns its stream id. What exceeds the send windows is sent by a
    /// later [`Connection::flush`].
    pub fn call(&mut self, headers: &[u8], message: &[u8]) -> u32 {
        let stream = self.open_stream(headers);
        self.windows.send(&mut self.out, stream, [&prefix(message), message], Position::Last);
        stream
    }

    /// Like [`Connection::call`], for the method `path`. `scratch` saves an allocation.
    pub fn call_method(&mut self, path: &str, message: &[u8], scratch: &mut Vec<u8>) -> u32 {
        scratch.clear();
        method_fields(scratch, path);
        self.call(scratch, message)
    }

    /// Returns true if the connection's send window allows a message of `bytes`.
    pub fn has_window(&self, bytes: usize) -> bool {
        self.windows.has_room(PREFIX_BYTES + bytes)
    }

    /// Returns the number of concurrent calls that the server allows.
    pub fn streams_max(&self) -> usize {
        self.streams_max.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX)
    }

    /// Returns the size of the requests that wait for a window or for the socket.
    pub fn unsent_bytes(&self) -> usize {
        self.out.len() + self.windows.waiting_bytes()
    }

    /// Writes all queued frames to the socket.
    pub fn flush(&mut self) -> io::Result<()> {
        if self.next_stream > STREAM_ID_MAX {
            return Err(io::Error::other("a connection has no stream ids left; use more of them"));
        }
        self.windows.resume(&mut self.out);
        self.socket.write(&mut self.out)
    }

    /// Does one read and appends the responses that it completed.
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
        let count = self.socket.read(&mut self.input, self.filled, bytes)?;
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
        let invalid = || io::Error::new(ErrorKind::InvalidData, "the response is not HTTP/2");
        let mut at = 0;
        while let Some((header, rest)) = input[at..].split_first_chunk::<FRAME_HEADER_BYTES>() {
            let size = usize::from(u16::from_be_bytes([header[1], header[2]]));
            if header[0] != 0 || size > FRAME_BYTES_MAX {
                return Err(invalid());
            }
            let Some(payload) = rest.get(..size) else { break };
            let (kind, flags) = (header[3], header[4]);
            let stream = u32::from_be_bytes([header[5] & 0x7f, header[6], header[7], header[8]]);
            let payload = content(kind, flags, payload).ok_or_else(invalid)?;
            match kind {
                DATA => {
                    on_data(payload);
                    self.handle_data(stream, payload, size, responses);
                    if flags & END_STREAM != 0 {
                        self.end(stream, Some(status::not_grpc()), responses);
                    }
                }
                HEADERS | CONTINUATION => {
                    self.handle_headers(kind, flags, stream, payload, responses)?;
                }
                _ => self.handle_control(kind, flags, stream, payload, responses)?,
            }
            at += FRAME_HEADER_BYTES + size;
        }
        Ok(at)
    }

    /// Passes a DATA frame to its stream. Flow-control credit is returned in large batches, early
    /// enough that the receive windows never close.
    fn handle_data(&mut self, stream: u32, payload: &[u8], size: usize, into: &mut Vec<Response>) {
        let body = self.bodies.entry(stream).or_insert_with(|| Body::new(self.mode));
        body.receive(stream, payload, into);
        for (stream, bytes) in [(0, &mut self.unacknowledged), (stream, &mut body.unacknowledged)] {
            *bytes += u32::try_from(size).expect("frames are small");
            if *bytes >= WINDOW_UPDATE_BYTES {
                let credit = std::mem::take(bytes).to_be_bytes();
                frame(&mut self.out, WINDOW_UPDATE, 0, stream, &credit);
            }
        }
    }

    fn handle_headers(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        fragment: &[u8],
        responses: &mut Vec<Response>,
    ) -> io::Result<()> {
        let (first_flags, partial) = &mut self.partial_headers;
        if kind == HEADERS {
            *first_flags = flags;
            partial.clear();
        }
        let mut block = fragment;
        if kind == CONTINUATION || flags & END_HEADERS == 0 {
            partial.extend_from_slice(fragment);
            block = partial;
        }
        if block.len() > HEADER_BYTES_MAX {
            return Err(io::Error::other("the response's headers are too large"));
        }
        if flags & END_HEADERS != 0 {
            let is_last = *first_flags & END_STREAM != 0;
            let error = status::decode(&mut self.decoder, block, is_last)?;
            if is_last {
                self.end(stream, error, responses);
            }
        }
        Ok(())
    }

    fn handle_control(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
        responses: &mut Vec<Response>,
    ) -> io::Result<()> {
        let number = payload.try_into().map_or(0, u32::from_be_bytes);
        match kind {
            // A reset with code 0 (NO_ERROR) is normally ignored: a server sends it after the
            // trailers if it did not read the whole request.
            RST_STREAM if number != 0 || self.is_for_one_call => {
                let text = match number {
                    REFUSED_STREAM => "too many streams; use more connections".to_owned(),
                    _ => format!("the stream was reset with code {number}"),
                };
                self.end(stream, Some(Status::new(Code::Unavailable, text)), responses);
            }
            SETTINGS if flags & ACK == 0 => {
                self.streams_max.get_or_insert(u32::MAX);
                for [id @ .., a, b, c, d] in payload.as_chunks::<6>().0 {
                    let value = u32::from_be_bytes([*a, *b, *c, *d]);
                    match id {
                        [0, 3] => self.streams_max = Some(value),
                        [0, 4] => self.windows.set_stream_window(value),
                        _ => {}
                    }
                }
                frame(&mut self.out, SETTINGS, ACK, 0, &[]);
            }
            PING if flags & ACK == 0 => frame(&mut self.out, PING, ACK, 0, payload),
            WINDOW_UPDATE => self.windows.grow(stream, number),
            GOAWAY if !self.is_for_one_call => {
                return Err(io::Error::other("the server is closing the connection (GOAWAY)"));
            }
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self, stream: u32, error: Option<Status>, responses: &mut Vec<Response>) {
        let body = self.bodies.remove(&stream).filter(|_| error.is_none());
        self.windows.forget(stream);
        let message = body.map(|body| body.bytes).unwrap_or_default();
        responses.push(Response { stream, message, error, is_last: true });
    }

    /// Calls the method `path` and decodes its response. [`Status::of`] finds a gRPC error.
    pub fn request<R: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> io::Result<R> {
        let response = self.unary(&header_block(path), &request.encode_to_vec())?;
        R::decode(bytes::Bytes::from(response)).map_err(io::Error::other)
    }

    /// Makes one call and waits for its response message. [`Status::of`] finds a gRPC error.
    pub fn unary(&mut self, headers: &[u8], message: &[u8]) -> io::Result<Vec<u8>> {
        let Response { message, error, .. } = self.exchange(headers, message)?;
        error.map_or(Ok(message), |status| Err(io::Error::other(status)))
    }

    /// Makes one call and waits for its result. Only a failure of the connection is an error.
    pub fn exchange(&mut self, headers: &[u8], message: &[u8]) -> io::Result<Response> {
        let stream = self.call(headers, message);
        let mut responses = Vec::new();
        self.flush().map_err(name_timeout)?;
        loop {
            self.receive(&mut responses).and_then(|()| self.flush()).map_err(name_timeout)?;
            if let Some(index) = responses.iter().position(|response| response.stream == stream) {
                return Ok(responses.swap_remove(index));
            }
        }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Turns `WouldBlock` into `TimedOut`, because a blocking socket reports its timeout as "Resource
/// temporarily unavailable".
pub(crate) fn name_timeout(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::WouldBlock => io::Error::new(ErrorKind::TimedOut, "no response in time"),
        _ => error,
    }
}
