//! Turns the byte stream of a transport into whole frames, and back. A read can end in the middle
//! of a frame, so a connection keeps the bytes that it has received until the frame is complete.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::{Io, error_text};

use super::format::{HEADER_BYTES, decode, encode};
use super::frame::Frame;
use super::transport::{Greeting, Transport};
use crate::codec::u32_at;
use crate::limits::{PEER_FRAME_BYTES_MAX, PEER_HANDSHAKE_BYTES_MAX, PEER_WRITE_BYTES};

/// A transport with its receive buffer. Errors are texts for the log.
pub(crate) struct Connection {
    pub(super) transport: Rc<dyn Transport>,
    buffer: Vec<u8>,
    /// The bytes of `buffer` that are already decoded.
    used: usize,
    frame_bytes_max: usize,
}

impl Connection {
    pub(super) fn new(transport: Rc<dyn Transport>, buffer: Vec<u8>) -> Connection {
        Connection { transport, buffer, used: 0, frame_bytes_max: PEER_HANDSHAKE_BYTES_MAX }
    }

    /// Lifts the size limit of the handshake.
    pub(super) fn establish(&mut self) {
        self.frame_bytes_max = PEER_FRAME_BYTES_MAX;
    }

    /// Reads and drops the greeting line.
    pub(super) async fn skip_greeting(&mut self) -> Result<(), String> {
        while Greeting::parse(&self.buffer) == Greeting::Incomplete {
            self.fill().await?;
        }
        let end = self.buffer.iter().position(|byte| *byte == b'\n');
        self.used = end.ok_or("no greeting")? + 1;
        Ok(())
    }

    pub(crate) async fn send(&self, frame: &Frame) -> Result<(), String> {
        self.transport.write(encode(frame)).await.map_err(|error| error_text(&error))
    }

    pub(crate) async fn receive(&mut self) -> Result<Frame, String> {
        loop {
            if let Some((frame, _)) = self.take_frame()? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    /// Like `receive`; `None` if no byte arrives for `silence_max`, however long the frame takes.
    pub(crate) async fn receive_unless_silent(
        &mut self,
        io: &Io,
        silence_max: Duration,
    ) -> Result<Option<Frame>, String> {
        loop {
            if let Some((frame, _)) = self.take_frame()? {
                return Ok(Some(frame));
            }
            let Some(filled) = io.timeout(silence_max, self.fill()).await else { return Ok(None) };
            filled?;
        }
    }

    /// Decodes the next frame that has been received completely, and returns its size too.
    pub(super) fn take_frame(&mut self) -> Result<Option<(Frame, usize)>, String> {
        loop {
            let rest = &self.buffer[self.used..];
            if rest.len() < HEADER_BYTES {
                return Ok(None);
            }
            let size = usize::try_from(u32_at(rest, 0)).unwrap_or(usize::MAX);
            if size > self.frame_bytes_max {
                return Err("a frame too large".into());
            }
            let Some(body) = rest[HEADER_BYTES..].get(..size) else { return Ok(None) };
            if crc32fast::hash(body) != u32_at(rest, 4) {
                return Err("a frame with a wrong checksum".into());
            }
            let frame = decode(body)?;
            self.used += HEADER_BYTES + size;
            if let Some(frame) = frame {
                return Ok(Some((frame, HEADER_BYTES + size)));
            }
        }
    }

    /// Whether the bytes that are not decoded are an HTTP response.
    pub(super) fn has_http(&self) -> bool {
        self.buffer[self.used..].starts_with(b"HTTP/")
    }

    /// Waits for more bytes.
    pub(super) async fn fill(&mut self) -> Result<(), String> {
        self.buffer.drain(..std::mem::take(&mut self.used));
        if self.buffer.is_empty() {
            self.buffer.shrink_to(8 * PEER_WRITE_BYTES);
        }
        let (result, buffer) = self.transport.read(std::mem::take(&mut self.buffer)).await;
        self.buffer = buffer;
        match result {
            Ok(0) => Err("the connection was closed".into()),
            Ok(_) => Ok(()),
            Err(error) => Err(error_text(&error)),
        }
    }
}
