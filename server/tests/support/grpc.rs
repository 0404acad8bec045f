//! One gRPC call on a connection of its own.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use bytes::{Buf, Bytes, BytesMut};
use ringbolt_proto::method::{METHODS, Name};
use ringbolt_server::codec::http2::frame::{FrameHeader, HEADER_BYTES, PREFACE, flag, kind};
use ringbolt_server::codec::http2::hpack::{Decoder, encode::put_field};

/// The size of a frame's payload that every HTTP/2 endpoint accepts.
const FRAME_BYTES_MAX: usize = 16_384;

/// A call whose request has been sent. Dropping it closes the connection.
pub struct Call<S = UnixStream> {
    socket: S,
    received: BytesMut,
}

impl<S: Read + Write> Call<S> {
    /// Sends the only request of a call, with `token` if there is one.
    pub fn start(mut socket: S, name: Name, token: Option<&str>, message: &[u8]) -> Call<S> {
        let fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", METHODS[name as usize].path),
            (":authority", "x"),
            ("content-type", "application/grpc"),
        ];
        let mut headers = BytesMut::new();
        for (name, value) in fields.into_iter().chain(token.map(|token| ("token", token))) {
            put_field(&mut headers, name.as_bytes(), value.as_bytes());
        }
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("short").to_be_bytes();
        let data = [&[0][..], &length(message), message].concat();
        let mut bytes = PREFACE.to_vec();
        let mut add_frame = |kind: u8, flags: u8, stream: u8, body: &[u8]| {
            bytes.extend([&length(body)[1..], &[kind, flags, 0, 0, 0, stream], body].concat());
        };
        for (kind, flags, stream, body) in [
            // Both windows are opened, because a message of a snapshot exceeds the default.
            (kind::SETTINGS, 0, 0, &[0, 4, 0x7f, 0, 0, 0][..]),
            (kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0]),
            (kind::HEADERS, flag::END_HEADERS, 1, &headers),
        ] {
            add_frame(kind, flags, stream, body);
        }
        let mut parts = data.chunks(FRAME_BYTES_MAX).peekable();
        while let Some(part) = parts.next() {
            let flags = if parts.peek().is_none() { flag::END_STREAM } else { 0 };
            add_frame(kind::DATA, flags, 1, part);
        }
        socket.write_all(&bytes).expect("the server reads");
        Call { socket, received: BytesMut::new() }
    }

    /// The first response message, or else the text of the status, which is empty for `OK`.
    pub fn response(mut self) -> Result<Bytes, String> {
        self.next_response()
    }

    /// Like `response`, for each message of a stream in turn.
    pub fn next_response(&mut self) -> Result<Bytes, String> {
        loop {
            if let Some(mut length) = self.received.get(1..5) {
                let end = 5 + length.get_u32() as usize;
                if self.received.len() >= end {
                    return Ok(self.received.split_to(end).split_off(5).freeze());
                }
            }
            let mut header = [0; HEADER_BYTES];
            self.socket.read_exact(&mut header).expect("a frame");
            let header = FrameHeader::parse(&header).expect("a whole header");
            let mut body = vec![0; header.length];
            self.socket.read_exact(&mut body).expect("its payload");
            if header.kind == kind::DATA {
                self.received.extend(body);
            } else if header.kind == kind::HEADERS && header.has(flag::END_STREAM) {
                let mut fields = Vec::new();
                Decoder::default().decode(&body, &mut fields).expect("valid trailers");
                let text = fields.iter().find(|(name, _)| name == "grpc-message");
                return Err(String::from_utf8_lossy(&text.expect("a status").1).into_owned());
            }
        }
    }
}
