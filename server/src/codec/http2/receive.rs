//! The receiving half: parses frames, enforces the protocol rules and produces events.

use std::rc::Rc;

use bytes::Bytes;
use ringbolt_io::MonoTime;

use super::frame::{self, ErrorCode, FrameHeader, HEADER_BYTES, PREFACE, StreamId};
use super::frame::{flag, kind, setting};
use super::hpack::Decoder;
use super::keepalive::Action;
use super::stream::{CloseReason, Stream};
use super::{Event, Head, Http2, Lifecycle};
use crate::limits::{
    CLOSED_STREAMS_TRACKED_MAX, CONTINUATIONS_MAX, FRAME_BYTES_MAX, HEADER_BLOCK_BYTES_MAX,
    LATE_PAYLOAD_BYTES_MIN, OVERSIZE_HEADERS_IN_RESETS, STREAMS_PER_CONNECTION_MAX,
    WINDOW_CHANGES_PER_IDLE_FRAME,
};

const WINDOW_MAX: i64 = 0x7fff_ffff;

/// Parser state that is kept between reads.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    preface_matched: usize,
    settings_seen: bool,
    /// The start of an incomplete frame.
    partial: Vec<u8>,
    decoder: Decoder,
    /// A header block that still waits for CONTINUATION frames.
    block: Option<Block>,
}

#[derive(Debug)]
struct Block {
    stream: StreamId,
    end_stream: bool,
    depends_on_itself: bool,
    bytes: Vec<u8>,
    continuations: usize,
}

impl Inbound {
    pub(super) fn buffered_bytes(&self) -> usize {
        self.partial.capacity() + self.block.as_ref().map_or(0, |block| block.bytes.capacity())
    }
}

/// A connection error or a stream error. Source: RFC 9113 5.4.
#[derive(Debug)]
enum Violation {
    Connection(ErrorCode, &'static str),
    Stream(StreamId, ErrorCode),
}

use Violation::Connection;

const FRAME_FLOOD: Violation = Connection(ErrorCode::ENHANCE_YOUR_CALM, "too many control frames");

type Checked = Result<(), Violation>;

/// A frame whose payload begins at `buffer[start]`.
struct Frame<'a> {
    header: FrameHeader,
    buffer: &'a Bytes,
    start: usize,
}

impl Frame<'_> {
    fn payload(&self) -> &[u8] {
        &self.buffer[self.start..self.start + self.header.length]
    }
}

impl Http2 {
    /// Parses bytes read from the socket and appends the resulting events to `events`.
    ///
    /// A protocol violation ends its stream (`Event::Reset`) or the whole connection
    /// ([`Http2::is_finished`]).
    pub fn receive(&mut self, now: MonoTime, bytes: &Bytes, events: &mut Vec<Event>) {
        tracing::trace!(target: "path", "Http2::receive");
        self.keepalive.received(now);
        let mut at = match self.match_preface(bytes) {
            Ok(at) => at,
            Err(violation) => return self.handle_violation(now, violation, events),
        };
        while !matches!(self.lifecycle, Lifecycle::Ended(_)) {
            if !self.inbound.partial.is_empty() {
                let missing = self.missing_bytes();
                let taken = missing.min(bytes.len() - at);
                self.inbound.partial.extend_from_slice(&bytes[at..at + taken]);
                at += taken;
                if taken < missing {
                    return;
                }
                if self.missing_bytes() > 0 {
                    continue;
                }
                let whole = Bytes::from(std::mem::take(&mut self.inbound.partial));
                let header = FrameHeader::parse(&whole).expect("a whole frame has its header");
                self.frame(now, &Frame { header, buffer: &whole, start: HEADER_BYTES }, events);
                continue;
            }
            let Some(header) = FrameHeader::parse(&bytes[at..]) else {
                self.inbound.partial.extend_from_slice(&bytes[at..]);
                return;
            };
            let end = at + HEADER_BYTES + header.length;
            if end > bytes.len() && header.length <= FRAME_BYTES_MAX {
                self.inbound.partial.extend_from_slice(&bytes[at..]);
                return;
            }
            self.frame(now, &Frame { header, buffer: bytes, start: at + HEADER_BYTES }, events);
            at = end;
        }
    }

    /// Handles the handshake timeout and keepalive. Returns the time of the next call.
    pub fn tick(&mut self, now: MonoTime) -> MonoTime {
        if !self.inbound.settings_seen {
            if now >= self.handshake_deadline {
                self.fail(ErrorCode::NO_ERROR, "no SETTINGS in time");
            }
            return self.handshake_deadline;
        }
        match self.keepalive.poll(now) {
            Action::Nothing => {}
            Action::Ping => {
                self.output.write_small(|out| frame::put_ping(out, false, *b"keepaliv"))
            }
            Action::Close => self.fail(ErrorCode::NO_ERROR, "keepalive timeout"),
        }
        self.keepalive.next_deadline()
    }

    /// Returns true once the client's preface and first SETTINGS frame have arrived.
    #[must_use]
    pub fn is_handshake_done(&self) -> bool {
        self.inbound.settings_seen
    }

    /// Returns true once the client has opened a stream.
    #[must_use]
    pub fn has_had_stream(&self) -> bool {
        self.last_stream != StreamId::CONNECTION
    }

    /// Returns the bytes that the partial frame needs to complete its header, or else its payload.
    fn missing_bytes(&self) -> usize {
        let partial = &self.inbound.partial;
        match FrameHeader::parse(partial) {
            None => HEADER_BYTES - partial.len(),
            // An oversized frame is rejected by its header, without waiting for the payload.
            Some(header) if header.length > FRAME_BYTES_MAX => 0,
            Some(header) => HEADER_BYTES + header.length - partial.len(),
        }
    }

    fn match_preface(&mut self, bytes: &[u8]) -> Result<usize, Violation> {
        let expected = &PREFACE[self.inbound.preface_matched..];
        let size = expected.len().min(bytes.len());
        if expected[..size] != bytes[..size] {
            return Err(Connection(ErrorCode::PROTOCOL, "invalid preface"));
        }
        self.inbound.preface_matched += size;
        Ok(size)
    }

    fn frame(&mut self, now: MonoTime, frame: &Frame<'_>, events: &mut Vec<Event>) {
        if let Err(violation) = self.check_frame(now, frame, events) {
            self.handle_violation(now, violation, events);
        }
    }

    fn handle_violation(&mut self, now: MonoTime, violation: Violation, events: &mut Vec<Event>) {
        match violation {
            Connection(code, text) => self.fail(code, text),
            Violation::Stream(stream, code) => {
                self.output.write_small(|out| frame::put_reset(out, stream, code));
                if self.streams.contains_key(&stream) {
                    self.close(stream, CloseReason::ResetByUs);
                    events.push(Event::Reset { stream, code });
                } else {
                    let limit = CLOSED_STREAMS_TRACKED_MAX;
                    self.closed.remember(stream, CloseReason::ResetByUs, limit);
                }
                if !self.flood.reset(now) {
                    self.fail(ErrorCode::ENHANCE_YOUR_CALM, "too many resets");
                }
            }
        }
    }

    fn check_frame(
        &mut self,
        now: MonoTime,
        frame: &Frame<'_>,
        events: &mut Vec<Event>,
    ) -> Checked {
        let header = frame.header;
        if header.length > FRAME_BYTES_MAX {
            return Err(Connection(ErrorCode::FRAME_SIZE, "frame too large"));
        }
        if let Some(block) = &self.inbound.block
            && (header.kind != kind::CONTINUATION || header.stream != block.stream)
        {
            return Err(Connection(ErrorCode::PROTOCOL, "header block interrupted"));
        }
        if !self.inbound.settings_seen && (header.kind != kind::SETTINGS || header.has(flag::ACK)) {
            return Err(Connection(ErrorCode::PROTOCOL, "first frame is not SETTINGS"));
        }
        match header.kind {
            kind::DATA => self.data(now, frame, events),
            kind::HEADERS => self.headers(now, header, frame.payload(), events),
            kind::CONTINUATION => self.continuation(now, header, frame.payload(), events),
            kind::WINDOW_UPDATE => self.window_update(now, header, frame.payload()),
            kind::PING => self.ping(now, header, frame.payload()),
            kind::SETTINGS => self.settings(now, header, frame.payload()),
            kind::RST_STREAM => self.reset_received(now, header, frame.payload(), events),
            kind::PRIORITY => self.priority(now, header, frame.payload()),
            kind::GOAWAY => {
                self.keepalive.received_goaway();
                goaway(header, frame.payload(), events)
            }
            kind::PUSH_PROMISE => Err(Connection(ErrorCode::PROTOCOL, "push from a client")),
            _ => self.idle_frame(now),
        }
    }

    fn idle_frame(&mut self, now: MonoTime) -> Checked {
        self.flood.idle_frame(now).then_some(()).ok_or(FRAME_FLOOD)
    }

    fn reaction(&mut self, now: MonoTime) -> Checked {
        self.flood.reaction(now).then_some(()).ok_or(FRAME_FLOOD)
    }

    /// Returns true if the stream has never been opened (the "idle" state of RFC 9113 5.1).
    fn is_idle(&self, stream: StreamId) -> bool {
        stream > self.last_stream || stream.0.is_multiple_of(2)
    }

    fn data(&mut self, now: MonoTime, frame: &Frame<'_>, events: &mut Vec<Event>) -> Checked {
        let FrameHeader { length, stream: id, .. } = frame.header;
        let end = frame.header.has(flag::END_STREAM);
        if self.is_idle(id) {
            return Err(Connection(ErrorCode::PROTOCOL, "DATA on an idle stream"));
        }
        let (start, size) = unpad(frame.header, frame.payload())?;
        let signed = i64::try_from(length).expect("a frame has 24 bits");
        if signed > self.receive_window.open {
            return Err(Connection(ErrorCode::FLOW_CONTROL, "connection window exceeded"));
        }
        self.receive_window.open -= signed;
        let Some(stream) = self.streams.get_mut(&id) else {
            self.return_connection_credit(length);
            return match self.closed.find(id) {
                Some(CloseReason::SeenByClient) => {
                    Err(Violation::Stream(id, ErrorCode::STREAM_CLOSED))
                }
                // A client's END_STREAM can arrive after our response has closed the stream. With
                // many concurrent calls, the stream may no longer be in `closed` by then.
                Some(CloseReason::ResetByUs) | None if size >= LATE_PAYLOAD_BYTES_MIN => Ok(()),
                Some(CloseReason::ResetByUs) | None => self.reaction(now),
            };
        };
        let violation = stream.take_data(signed, size, end).err();
        if let Some(code) = violation {
            self.return_connection_credit(length);
            return Err(Violation::Stream(id, code));
        }
        if length > size {
            self.consumed(id, length - size);
        }
        if size > 0 {
            let start = frame.start + start;
            let bytes = frame.buffer.slice(start..start + size);
            events.push(Event::Data { stream: id, bytes });
        } else if !end {
            self.idle_frame(now)?;
        }
        if end {
            events.push(Event::End { stream: id });
        }
        Ok(())
    }

    fn headers(
        &mut self,
        now: MonoTime,
        header: FrameHeader,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> Checked {
        let id = header.stream;
        if id.0.is_multiple_of(2) {
            return Err(Connection(ErrorCode::PROTOCOL, "HEADERS on a stream of ours"));
        }
        let (start, size) = unpad(header, payload)?;
        let mut block = &payload[start..start + size];
        let mut depends_on_itself = false;
        if header.has(flag::PRIORITY) {
            let Some((priority, rest)) = block.split_first_chunk::<5>() else {
                return Err(Connection(ErrorCode::FRAME_SIZE, "HEADERS without its priority"));
            };
            depends_on_itself = dependency(priority) == id;
            block = rest;
        }
        let head = Block {
            stream: id,
            end_stream: header.has(flag::END_STREAM),
            depends_on_itself,
            bytes: Vec::new(),
            continuations: 0,
        };
        if header.has(flag::END_HEADERS) {
            return self.block(now, &head, block, events);
        }
        self.inbound.block = Some(Block { bytes: block.to_vec(), ..head });
        Ok(())
    }

    fn continuation(
        &mut self,
        now: MonoTime,
        header: FrameHeader,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> Checked {
        let Some(mut block) = self.inbound.block.take() else {
            return Err(Connection(ErrorCode::PROTOCOL, "CONTINUATION without HEADERS"));
        };
        block.continuations += 1;
        block.bytes.extend_from_slice(payload);
        if block.continuations > CONTINUATIONS_MAX || block.bytes.len() > HEADER_BLOCK_BYTES_MAX {
            return Err(Connection(ErrorCode::ENHANCE_YOUR_CALM, "header block too large"));
        }
        if header.has(flag::END_HEADERS) {
            let bytes = std::mem::take(&mut block.bytes);
            return self.block(now, &block, &bytes, events);
        }
        self.inbound.block = Some(block);
        Ok(())
    }

    /// Handles a complete header block: a request or trailers. Even a rejected block is decoded,
    /// because later blocks depend on its changes to the dynamic table.
    fn block(
        &mut self,
        now: MonoTime,
        block: &Block,
        bytes: &[u8],
        events: &mut Vec<Event>,
    ) -> Checked {
        let id = block.stream;
        let before = self.inbound.decoder.changes();
        let is_new = id > self.last_stream;
        if is_new
            && !block.depends_on_itself
            && let Some(head) = self.cache.find(bytes, before)
        {
            let head = head.clone();
            return self.request(now, block, head, events);
        }
        let mut fields = Vec::with_capacity(16);
        let Ok(fits) = self.inbound.decoder.decode(bytes, &mut fields) else {
            return Err(Connection(ErrorCode::COMPRESSION, "invalid header block"));
        };
        if !is_new {
            return self.trailers(block, &fields, events);
        }
        self.last_stream = id;
        if block.depends_on_itself {
            return Err(Violation::Stream(id, ErrorCode::PROTOCOL));
        }
        if !fits {
            for _ in 0..OVERSIZE_HEADERS_IN_RESETS {
                if !self.flood.reset(now) {
                    return Err(Connection(ErrorCode::ENHANCE_YOUR_CALM, "header list too large"));
                }
            }
            return Err(Violation::Stream(id, ErrorCode::ENHANCE_YOUR_CALM));
        }
        let Some(head) = Head::request(fields) else {
            return Err(Violation::Stream(id, ErrorCode::PROTOCOL));
        };
        let head = Rc::new(head);
        if self.inbound.decoder.changes() == before {
            self.cache.remember(bytes, before, &head);
        }
        self.request(now, block, head, events)
    }

    fn request(
        &mut self,
        now: MonoTime,
        block: &Block,
        head: Rc<Head>,
        events: &mut Vec<Event>,
    ) -> Checked {
        let id = block.stream;
        self.last_stream = id;
        let limit = usize::try_from(self.limits.concurrent_streams_max).unwrap_or(usize::MAX);
        if matches!(self.lifecycle, Lifecycle::Draining { last } if id > last) {
            self.closed.remember(id, CloseReason::ResetByUs, CLOSED_STREAMS_TRACKED_MAX);
            return self.idle_frame(now);
        }
        if self.streams.len() >= limit.min(STREAMS_PER_CONNECTION_MAX) {
            return Err(Violation::Stream(id, ErrorCode::REFUSED_STREAM));
        }
        let end = block.end_stream;
        if end && head.content_length.is_some_and(|length| length > 0) {
            return Err(Violation::Stream(id, ErrorCode::PROTOCOL));
        }
        if self.streams.len() == STREAMS_PER_CONNECTION_MAX / 2 {
            self.advertise_stream_limit();
        }
        let mut stream = Stream::open(!end, self.client.initial_window);
        stream.content_length = head.content_length;
        self.streams.insert(id, stream);
        events.push(Event::Request { stream: id, head, end });
        Ok(())
    }

    /// Tells the client the hard limit on streams, so that it queues further calls instead of
    /// having them refused.
    #[cold]
    fn advertise_stream_limit(&mut self) {
        let limit = u32::try_from(STREAMS_PER_CONNECTION_MAX).expect("a stream id has 31 bits");
        if self.limits.concurrent_streams_max > limit {
            self.limits.concurrent_streams_max = limit;
            let settings = [(setting::MAX_CONCURRENT_STREAMS, limit)];
            self.output.write_small(|out| frame::put_settings(out, &settings));
        }
    }

    fn trailers(
        &mut self,
        block: &Block,
        fields: &[(Bytes, Bytes)],
        events: &mut Vec<Event>,
    ) -> Checked {
        let id = block.stream;
        let Some(stream) = self.streams.get_mut(&id) else {
            return match self.closed.find(id) {
                Some(CloseReason::ResetByUs) => Ok(()),
                Some(CloseReason::SeenByClient) => {
                    Err(Connection(ErrorCode::STREAM_CLOSED, "HEADERS on a closed stream"))
                }
                None => Err(Connection(ErrorCode::PROTOCOL, "stream ids must rise")),
            };
        };
        if !stream.remote_open {
            return Err(Violation::Stream(id, ErrorCode::STREAM_CLOSED));
        }
        let pseudo = fields.iter().any(|(name, _)| name.first() == Some(&b':'));
        if !block.end_stream || pseudo || block.depends_on_itself {
            return Err(Violation::Stream(id, ErrorCode::PROTOCOL));
        }
        if let Err(code) = stream.take_data(0, 0, true) {
            return Err(Violation::Stream(id, code));
        }
        events.push(Event::End { stream: id });
        Ok(())
    }

    fn window_update(&mut self, now: MonoTime, header: FrameHeader, payload: &[u8]) -> Checked {
        let Ok(payload) = <[u8; 4]>::try_from(payload) else {
            return Err(Connection(ErrorCode::FRAME_SIZE, "WINDOW_UPDATE has 4 bytes"));
        };
        let increment = i64::from(u32::from_be_bytes(payload) & StreamId::MAX.0);
        self.reaction(now)?;
        let id = header.stream;
        if id == StreamId::CONNECTION {
            if increment == 0 {
                return Err(Connection(ErrorCode::PROTOCOL, "window increment of zero"));
            }
            self.send_window += increment;
            if self.send_window > WINDOW_MAX {
                return Err(Connection(ErrorCode::FLOW_CONTROL, "connection window overflow"));
            }
            return Ok(());
        }
        if self.is_idle(id) {
            return Err(Connection(ErrorCode::PROTOCOL, "WINDOW_UPDATE on an idle stream"));
        }
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        if increment == 0 {
            return Err(Violation::Stream(id, ErrorCode::PROTOCOL));
        }
        stream.send_window += increment;
        if stream.send_window > WINDOW_MAX {
            return Err(Violation::Stream(id, ErrorCode::FLOW_CONTROL));
        }
        self.schedule(id);
        Ok(())
    }

    fn ping(&mut self, now: MonoTime, header: FrameHeader, payload: &[u8]) -> Checked {
        let Ok(payload) = <[u8; 8]>::try_from(payload) else {
            return Err(Connection(ErrorCode::FRAME_SIZE, "PING has 8 bytes"));
        };
        if header.stream != StreamId::CONNECTION {
            return Err(Connection(ErrorCode::PROTOCOL, "PING on a stream"));
        }
        self.reaction(now)?;
        if header.has(flag::ACK) {
            self.received_ping_ack(payload);
            return Ok(());
        }
        self.output.write_small(|out| frame::put_ping(out, true, payload));
        if !self.keepalive.received_ping(now, !self.streams.is_empty()) {
            return Err(Connection(ErrorCode::ENHANCE_YOUR_CALM, "too_many_pings"));
        }
        Ok(())
    }

    fn settings(&mut self, now: MonoTime, header: FrameHeader, payload: &[u8]) -> Checked {
        if header.stream != StreamId::CONNECTION {
            return Err(Connection(ErrorCode::PROTOCOL, "SETTINGS on a stream"));
        }
        self.idle_frame(now)?;
        if header.has(flag::ACK) {
            return if payload.is_empty() {
                Ok(())
            } else {
                Err(Connection(ErrorCode::FRAME_SIZE, "SETTINGS acknowledgement with payload"))
            };
        }
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() {
            return Err(Connection(ErrorCode::FRAME_SIZE, "SETTINGS come in sixes"));
        }
        self.inbound.settings_seen = true;
        let mut window = None;
        for [a, b, c, d, e, f] in settings {
            let value = u32::from_be_bytes([*c, *d, *e, *f]);
            match u16::from_be_bytes([*a, *b]) {
                setting::INITIAL_WINDOW_SIZE if i64::from(value) > WINDOW_MAX => {
                    let text = "INITIAL_WINDOW_SIZE too large";
                    return Err(Connection(ErrorCode::FLOW_CONTROL, text));
                }
                // Only the last value in a frame is applied, because applying scans all streams.
                setting::INITIAL_WINDOW_SIZE => window = Some(i64::from(value)),
                id => self.setting(id, value)?,
            }
        }
        if let Some(window) = window {
            self.initial_window(now, window)?;
        }
        self.output.write_small(frame::put_settings_ack);
        Ok(())
    }

    fn setting(&mut self, id: u16, value: u32) -> Checked {
        match id {
            setting::ENABLE_PUSH if value > 1 => {
                Err(Connection(ErrorCode::PROTOCOL, "ENABLE_PUSH is 0 or 1"))
            }
            setting::MAX_FRAME_SIZE => {
                if !(0x4000..=0x00ff_ffff).contains(&value) {
                    return Err(Connection(ErrorCode::PROTOCOL, "MAX_FRAME_SIZE out of range"));
                }
                self.client.frame_bytes_max = usize::try_from(value).unwrap_or(usize::MAX);
                Ok(())
            }
            // Our encoder uses no dynamic table. The next header block says so with a size update.
            // Source: RFC 7541 4.2.
            setting::HEADER_TABLE_SIZE if value < self.client.table_bytes => {
                (self.client.table_bytes, self.client.table_update_pending) = (0, true);
                Ok(())
            }
            // The other settings are irrelevant, because the server never pushes or opens streams.
            _ => Ok(()),
        }
    }

    fn initial_window(&mut self, now: MonoTime, window: i64) -> Checked {
        let change = window - std::mem::replace(&mut self.client.initial_window, window);
        if change == 0 {
            return Ok(());
        }
        for _ in 0..self.streams.len() / WINDOW_CHANGES_PER_IDLE_FRAME {
            self.idle_frame(now)?;
        }
        let mut waiting = Vec::new();
        for (id, stream) in &mut self.streams {
            stream.send_window += change;
            if stream.send_window > WINDOW_MAX {
                return Err(Connection(ErrorCode::FLOW_CONTROL, "stream window overflow"));
            }
            if !stream.queue.is_empty() {
                waiting.push(*id);
            }
        }
        waiting.sort_unstable();
        for id in waiting {
            self.schedule(id);
        }
        Ok(())
    }

    fn reset_received(
        &mut self,
        now: MonoTime,
        header: FrameHeader,
        payload: &[u8],
        events: &mut Vec<Event>,
    ) -> Checked {
        let Ok(payload) = <[u8; 4]>::try_from(payload) else {
            return Err(Connection(ErrorCode::FRAME_SIZE, "RST_STREAM has 4 bytes"));
        };
        let id = header.stream;
        if self.is_idle(id) {
            return Err(Connection(ErrorCode::PROTOCOL, "RST_STREAM on an idle stream"));
        }
        if !self.streams.contains_key(&id) {
            return self.reaction(now);
        }
        self.close(id, CloseReason::SeenByClient);
        events.push(Event::Reset { stream: id, code: ErrorCode(u32::from_be_bytes(payload)) });
        Ok(())
    }

    fn priority(&mut self, now: MonoTime, header: FrameHeader, payload: &[u8]) -> Checked {
        let id = header.stream;
        if id == StreamId::CONNECTION {
            return Err(Connection(ErrorCode::PROTOCOL, "PRIORITY without a stream"));
        }
        let Ok(payload) = <[u8; 5]>::try_from(payload) else {
            return Err(Connection(ErrorCode::FRAME_SIZE, "PRIORITY has 5 bytes"));
        };
        if dependency(&payload) == id {
            return Err(Connection(ErrorCode::PROTOCOL, "stream depends on itself"));
        }
        self.idle_frame(now)
    }
}

impl Stream {
    /// Accounts for a DATA frame of `whole` bytes including padding, `size` of them payload.
    fn take_data(&mut self, whole: i64, size: usize, end: bool) -> Result<(), ErrorCode> {
        if !self.remote_open {
            return Err(ErrorCode::STREAM_CLOSED);
        }
        if whole > self.receive_window.open {
            return Err(ErrorCode::FLOW_CONTROL);
        }
        self.receive_window.open -= whole;
        self.received += u64::try_from(size).expect("a size fits 64 bits");
        if end {
            self.remote_open = false;
        }
        match self.content_length {
            Some(length) if self.received > length => Err(ErrorCode::PROTOCOL),
            Some(length) if end && self.received != length => Err(ErrorCode::PROTOCOL),
            _ => Ok(()),
        }
    }
}

/// Returns the offset and length of a frame's payload without its padding.
fn unpad(header: FrameHeader, payload: &[u8]) -> Result<(usize, usize), Violation> {
    if !header.has(flag::PADDED) {
        return Ok((0, payload.len()));
    }
    let wrong = Connection(ErrorCode::PROTOCOL, "padding longer than the frame");
    let Some((padding, rest)) = payload.split_first() else {
        return Err(Connection(ErrorCode::FRAME_SIZE, "padded frame without its length"));
    };
    match rest.len().checked_sub(usize::from(*padding)) {
        Some(size) => Ok((1, size)),
        None => Err(wrong),
    }
}

/// Returns the stream dependency of a priority field.
fn dependency(priority: &[u8; 5]) -> StreamId {
    let [a, b, c, d, _] = *priority;
    StreamId(u32::from_be_bytes([a, b, c, d]) & StreamId::MAX.0)
}

fn goaway(header: FrameHeader, payload: &[u8], events: &mut Vec<Event>) -> Checked {
    if header.stream != StreamId::CONNECTION {
        return Err(Connection(ErrorCode::PROTOCOL, "GOAWAY on a stream"));
    }
    match payload {
        [_, _, _, _, a, b, c, d, ..] => {
            events.push(Event::Goaway { code: ErrorCode(u32::from_be_bytes([*a, *b, *c, *d])) });
            Ok(())
        }
        _ => Err(Connection(ErrorCode::FRAME_SIZE, "GOAWAY has at least 8 bytes")),
    }
}
