//! The sending half: responses, flow control and round-robin scheduling of streams.

use bytes::{Buf, BufMut, Bytes};

use super::frame::{self, ErrorCode, FrameHeader, HEADER_BYTES, StreamId, flag, kind, setting};
use super::stream::{CloseReason, SendItem, Stream};
use super::{Http2, Lifecycle};
use crate::limits::{
    BLOCKED_STREAMS_SLACK, CONNECTION_WINDOW_BYTES, COPIED_PAYLOAD_BYTES_MAX, FRAME_BYTES_MAX,
    FRAME_SENT_BYTES_MAX, OUTPUT_PENDING_BYTES_MAX, STREAM_QUEUE_BYTES_MAX,
};

/// The error for sending on a closed stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamClosed;

/// A dynamic table size update to 0, which starts a header block. Source: RFC 7541 6.3.
const TABLE_SIZE_ZERO: u8 = 0x20;
/// The payload of the PING that follows the first GOAWAY of a graceful shutdown.
const SHUTDOWN_PING: [u8; 8] = *b"farewell";

impl Http2 {
    /// Sends the same SETTINGS as a plaintext etcd, and enlarges the connection window.
    pub(super) fn send_server_preface(&mut self) {
        let frame_bytes = u32::try_from(FRAME_BYTES_MAX).expect("a frame size has 24 bits");
        let streams = self.limits.concurrent_streams_max;
        let widened = CONNECTION_WINDOW_BYTES - 65_535;
        self.output.write_small(|out| {
            let all = [
                (setting::MAX_FRAME_SIZE, frame_bytes),
                (setting::MAX_CONCURRENT_STREAMS, streams),
            ];
            let advertised = if streams == u32::MAX { &all[..1] } else { &all[..] };
            frame::put_settings(out, advertised);
            frame::put_window_update(out, StreamId::CONNECTION, widened);
        });
    }

    /// Sends an encoded header block (response headers or trailers). `end` sets END_STREAM.
    ///
    /// # Errors
    /// The stream is closed.
    pub fn send_block(
        &mut self,
        id: StreamId,
        block: Bytes,
        end: bool,
    ) -> Result<(), StreamClosed> {
        let frame_bytes_max = self.frame_sent_max();
        let stream = self.streams.get_mut(&id).ok_or(StreamClosed)?;
        let fits = block.len() <= frame_bytes_max;
        if fits && stream.queue.is_empty() && self.output.size() < OUTPUT_PENDING_BYTES_MAX {
            self.emit_block(id, &block, end);
            return Ok(());
        }
        self.blocks_bytes += block.len();
        stream.queue.push_back(SendItem::Block { block, end });
        self.schedule(id);
        Ok(())
    }

    /// Sends `prefix`, which is small (such as a gRPC message prefix), followed by `bytes`.
    ///
    /// The queue is unbounded. For backpressure, a producer of large responses must check
    /// [`Http2::has_capacity`].
    ///
    /// # Errors
    /// The stream is closed.
    pub fn send_data(
        &mut self,
        id: StreamId,
        prefix: &[u8],
        bytes: Bytes,
        end: bool,
    ) -> Result<(), StreamClosed> {
        let size = prefix.len() + bytes.len();
        if size == 0 && !end {
            return if self.streams.contains_key(&id) { Ok(()) } else { Err(StreamClosed) };
        }
        if self.try_begin_data_frame(id, prefix, size, end)? {
            self.output.write_payload(bytes);
            if end {
                self.sent_end(id);
            }
            return Ok(());
        }
        let stream = self.streams.get_mut(&id).ok_or(StreamClosed)?;
        stream.queued_bytes += size;
        self.queued_bytes += size;
        let (prefix, retained) = (Bytes::copy_from_slice(prefix), bytes.len());
        self.retained_bytes += retained;
        stream.queue.push_back(SendItem::Data { prefix, bytes, end, retained });
        self.schedule(id);
        Ok(())
    }

    /// Like [`Http2::send_data`] without END_STREAM, for a payload that is sent to many streams. A
    /// small payload is copied, which avoids updating its shared reference count.
    ///
    /// # Errors
    /// The stream is closed.
    pub fn send_shared(
        &mut self,
        id: StreamId,
        prefix: &[u8],
        bytes: &Bytes,
    ) -> Result<(), StreamClosed> {
        let small = bytes.len() <= COPIED_PAYLOAD_BYTES_MAX;
        if small && self.try_begin_data_frame(id, prefix, prefix.len() + bytes.len(), false)? {
            self.output.write_copy(bytes);
            return Ok(());
        }
        self.send_data(id, prefix, bytes.clone(), false)
    }

    /// The fast path for small unary responses, which are the most common: writes headers, payload
    /// and trailers in one step, at a third of the cost of three separate sends. Returns false
    /// without sending anything if the caller must use the general path.
    pub fn try_send_unary(
        &mut self,
        id: StreamId,
        headers: &[u8],
        payload: [&[u8]; 2],
        trailers: &[u8],
    ) -> bool {
        let size = payload[0].len() + payload[1].len();
        let signed = i64::try_from(size).unwrap_or(i64::MAX);
        let Some(stream) = self.streams.get(&id) else { return false };
        let fits = size <= COPIED_PAYLOAD_BYTES_MAX
            && signed <= stream.send_window.min(self.send_window)
            && self.output.size() < OUTPUT_PENDING_BYTES_MAX;
        if !fits
            || stream.remote_open
            || !stream.queue.is_empty()
            || self.client.table_update_pending
        {
            return false;
        }
        let frame = |kind, flags, length| FrameHeader { length, kind, flags, stream: id };
        let whole = 3 * HEADER_BYTES + headers.len() + size + trailers.len();
        self.output.write_sized(whole, |out| {
            frame(kind::HEADERS, flag::END_HEADERS, headers.len()).put(out);
            out.put_slice(headers);
            frame(kind::DATA, 0, size).put(out);
            payload.iter().for_each(|part| out.put_slice(part));
            frame(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, trailers.len()).put(out);
            out.put_slice(trailers);
        });
        self.send_window -= signed;
        (0..3).for_each(|_| self.flood.sent_frame());
        self.keepalive.sent_payload();
        self.close(id, CloseReason::SeenByClient);
        true
    }

    /// If a DATA frame of `size` bytes (including `prefix`) can be sent right now, writes its
    /// header and `prefix` and returns true. The caller must then write the rest.
    fn try_begin_data_frame(
        &mut self,
        id: StreamId,
        prefix: &[u8],
        size: usize,
        end: bool,
    ) -> Result<bool, StreamClosed> {
        let frame_bytes_max = self.frame_sent_max();
        let stream = self.streams.get_mut(&id).ok_or(StreamClosed)?;
        let signed = i64::try_from(size).unwrap_or(i64::MAX);
        let at_once = stream.queue.is_empty()
            && size <= frame_bytes_max
            && signed <= stream.send_window
            && signed <= self.send_window
            && self.output.size() < OUTPUT_PENDING_BYTES_MAX;
        if at_once {
            stream.send_window -= signed;
            self.send_window -= signed;
            self.emit_data_header(id, size, end);
            self.output.write_small(|out| out.put_slice(prefix));
        }
        Ok(at_once)
    }

    /// Resets a stream and drops its queued output.
    pub fn reset(&mut self, id: StreamId, code: ErrorCode) {
        if self.streams.contains_key(&id) {
            self.output.write_small(|out| frame::put_reset(out, id, code));
            self.close(id, CloseReason::ResetByUs);
        }
    }

    /// Returns true if the stream has no queued output.
    #[must_use]
    pub fn all_sent(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_none_or(|stream| stream.queue.is_empty())
    }

    /// Returns true if the stream has less than `ahead_max` bytes of payload queued. Otherwise a
    /// later [`Http2::poll_output`] reports the stream as writable. A closed stream returns true,
    /// so that the producer's next send fails with [`StreamClosed`].
    pub fn has_capacity(&mut self, id: StreamId, ahead_max: usize) -> bool {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.queued_bytes >= ahead_max => {
                stream.wants_capacity = true;
                false
            }
            _ => true,
        }
    }

    /// Returns the unsent payload bytes of a stream.
    #[must_use]
    pub fn queued_bytes(&self, id: StreamId) -> usize {
        self.streams.get(&id).map_or(0, |stream| stream.queued_bytes)
    }

    /// Drops the queued payload of a stream, so that trailers can follow at once.
    pub fn discard_payload(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        self.queued_bytes -= std::mem::take(&mut stream.queued_bytes);
        self.retained_bytes -= stream.queue.iter().map(SendItem::retained_bytes).sum::<usize>();
        stream.queue.retain(|item| matches!(item, SendItem::Block { .. }));
    }

    /// Starts a graceful shutdown with a GOAWAY. Streams that the client opens before it receives
    /// the GOAWAY are still served.
    pub fn shut_down(&mut self) {
        if self.lifecycle == Lifecycle::Open {
            self.lifecycle = Lifecycle::GoawaySent;
            self.output.write_small(|out| {
                frame::put_goaway(out, StreamId::MAX, ErrorCode::NO_ERROR, "graceful_stop");
                frame::put_ping(out, false, SHUTDOWN_PING);
            });
        }
    }

    /// Sends a GOAWAY with `code` and `text` and drops all streams.
    pub fn fail(&mut self, code: ErrorCode, text: &str) {
        if matches!(self.lifecycle, Lifecycle::Ended(_)) {
            return;
        }
        let last = self.last_stream;
        self.output.write_small(|out| frame::put_goaway(out, last, code, text));
        self.lifecycle = Lifecycle::Ended(code);
        self.streams.clear();
        (self.queued_bytes, self.retained_bytes) = (0, 0);
        self.blocks_bytes = 0;
        self.ready.clear();
        self.window_blocked.clear();
    }

    /// Sends the final GOAWAY once the client has acknowledged the shutdown PING.
    pub(super) fn received_ping_ack(&mut self, payload: [u8; 8]) {
        if payload == SHUTDOWN_PING && self.lifecycle == Lifecycle::GoawaySent {
            let last = self.last_stream;
            self.lifecycle = Lifecycle::Draining { last };
            self.output.write_small(|out| frame::put_goaway(out, last, ErrorCode::NO_ERROR, ""));
        }
    }

    /// Encodes as much as the windows and limits allow, and moves at most one vectored write's
    /// worth of output to `into`. Adds streams whose producers can resume to `writable`.
    pub fn poll_output(&mut self, into: &mut Vec<Bytes>, writable: &mut Vec<StreamId>) {
        while self.output.size() < OUTPUT_PENDING_BYTES_MAX {
            // Streams blocked on the connection window go first, since they have waited longest.
            let blocked = if self.send_window > 0 { self.window_blocked.pop_front() } else { None };
            let Some(id) = blocked.or_else(|| self.ready.pop_front()) else { break };
            self.send_next_frame(id, writable);
        }
        self.output.take(into);
    }

    /// Returns true if there is encoded output or a stream that can send.
    #[must_use]
    pub fn has_output(&self) -> bool {
        self.output.size() > 0 || self.sendable_streams() > 0
    }

    /// Returns true if streams wait for the connection window. Its growth then makes output.
    #[must_use]
    pub fn is_window_blocked(&self) -> bool {
        self.send_window <= 0 && !self.window_blocked.is_empty()
    }

    /// Returns the number of streams that [`Http2::poll_output`] would serve.
    pub(super) fn sendable_streams(&self) -> usize {
        self.ready.len() + if self.send_window > 0 { self.window_blocked.len() } else { 0 }
    }

    fn send_next_frame(&mut self, id: StreamId, writable: &mut Vec<StreamId>) {
        let frame_bytes_max = self.frame_sent_max();
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.scheduled = false;
        match stream.queue.front() {
            None => {}
            Some(SendItem::Block { .. }) => {
                let Some(SendItem::Block { block, end }) = stream.queue.pop_front() else { return };
                self.blocks_bytes -= block.len();
                self.emit_block(id, &block, end);
            }
            Some(SendItem::Data { .. }) => {
                let (size, end) = next_frame(stream, frame_bytes_max, self.send_window);
                if size == 0 && !end {
                    self.retained_bytes -= stream.release_sent_bytes();
                    if stream.send_window > 0 {
                        stream.scheduled = true;
                        self.block_on_connection_window(id);
                    }
                    return;
                }
                self.emit_queued(id, size, end);
            }
        }
        if let Some(stream) = self.streams.get_mut(&id)
            && stream.wants_capacity
            && stream.queued_bytes < STREAM_QUEUE_BYTES_MAX
        {
            stream.wants_capacity = false;
            writable.push(id);
        }
        self.schedule(id);
    }

    /// Parks a stream until the connection window grows. Closed streams are purged from the list
    /// lazily, once they outnumber the open streams.
    fn block_on_connection_window(&mut self, id: StreamId) {
        if self.window_blocked.len() > 2 * self.streams.len() + BLOCKED_STREAMS_SLACK {
            let streams = &self.streams;
            self.window_blocked.retain(|id| streams.contains_key(id));
        }
        self.window_blocked.push_back(id);
    }

    /// Sends the first `size` bytes of a stream's queue as one frame.
    fn emit_queued(&mut self, id: StreamId, size: usize, end: bool) {
        self.emit_data_header(id, size, end);
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let signed = i64::try_from(size).expect("a frame has 24 bits");
        stream.send_window -= signed;
        stream.queued_bytes -= size;
        self.queued_bytes -= size;
        self.send_window -= signed;
        let mut left = size;
        while let Some(SendItem::Data { prefix, bytes, .. }) = stream.queue.front_mut() {
            let from_prefix = left.min(prefix.len());
            let from_bytes = (left - from_prefix).min(bytes.len());
            self.output.write_small(|out| out.put_slice(&prefix[..from_prefix]));
            prefix.advance(from_prefix);
            if from_bytes > 0 {
                self.output.write_payload(bytes.split_to(from_bytes));
            }
            left -= from_prefix + from_bytes;
            if !prefix.is_empty() || !bytes.is_empty() {
                break;
            }
            self.retained_bytes -= stream.queue.pop_front().map_or(0, |item| item.retained_bytes());
            if left == 0 {
                break;
            }
        }
        assert_eq!(left, 0, "a frame never exceeds the queued payload");
        if stream.send_window <= 0 || self.send_window <= 0 {
            // The stream is blocked on flow control, possibly indefinitely.
            self.retained_bytes -= stream.release_sent_bytes();
        }
        if end {
            self.sent_end(id);
        }
    }

    fn emit_data_header(&mut self, id: StreamId, length: usize, end: bool) {
        let flags = if end { flag::END_STREAM } else { 0 };
        let header = FrameHeader { length, kind: kind::DATA, flags, stream: id };
        self.output.write_small(|out| header.put(out));
        self.flood.sent_frame();
        self.keepalive.sent_payload();
    }

    /// Sends a header block as one HEADERS frame and as many CONTINUATION frames as needed.
    fn emit_block(&mut self, id: StreamId, block: &Bytes, end: bool) {
        let limit = self.frame_sent_max();
        let mut table_update: &[u8] = if std::mem::take(&mut self.client.table_update_pending) {
            &[TABLE_SIZE_ZERO]
        } else {
            &[]
        };
        let mut rest = &block[..];
        let mut first = true;
        while first || !rest.is_empty() {
            let (now, later) = rest.split_at(rest.len().min(limit - table_update.len()));
            let mut flags = if later.is_empty() { flag::END_HEADERS } else { 0 };
            let kind = if first { kind::HEADERS } else { kind::CONTINUATION };
            if first && end {
                flags |= flag::END_STREAM;
            }
            let length = table_update.len() + now.len();
            let header = FrameHeader { length, kind, flags, stream: id };
            self.output.write_small(|out| {
                header.put(out);
                out.put_slice(std::mem::take(&mut table_update));
                out.put_slice(now);
            });
            rest = later;
            first = false;
        }
        self.flood.sent_frame();
        self.keepalive.sent_payload();
        if end {
            self.sent_end(id);
        }
    }

    /// Closes a stream after our END_STREAM. A client that is still sending gets an RST_STREAM.
    fn sent_end(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else { return };
        if stream.remote_open {
            self.output.write_small(|out| frame::put_reset(out, id, ErrorCode::NO_ERROR));
            self.close(id, CloseReason::ResetByUs);
        } else {
            self.close(id, CloseReason::SeenByClient);
        }
    }

    /// Adds a stream to the ready queue if it has output that its own window allows.
    pub(super) fn schedule(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let blocked = match stream.queue.front() {
            None => true,
            Some(SendItem::Block { .. }) => false,
            Some(SendItem::Data { prefix, bytes, .. }) => {
                stream.send_window <= 0 && !(prefix.is_empty() && bytes.is_empty())
            }
        };
        if !blocked && !stream.scheduled {
            stream.scheduled = true;
            self.ready.push_back(id);
        }
    }

    fn frame_sent_max(&self) -> usize {
        self.client.frame_bytes_max.min(FRAME_SENT_BYTES_MAX)
    }
}

/// Returns the payload size of a stream's next DATA frame, and whether it ends the stream.
/// Consecutive queue items share a frame.
fn next_frame(stream: &Stream, frame_bytes_max: usize, connection_window: i64) -> (usize, bool) {
    let window = stream.send_window.min(connection_window).max(0);
    let limit = frame_bytes_max.min(usize::try_from(window).unwrap_or(usize::MAX));
    let mut size = 0;
    for item in &stream.queue {
        let SendItem::Data { prefix, bytes, end, .. } = item else { break };
        let whole = size + prefix.len() + bytes.len();
        if whole > limit {
            return (limit, false);
        }
        size = whole;
        if *end {
            return (size, true);
        }
    }
    (size, false)
}
