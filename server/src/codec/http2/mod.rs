//! A sans-I/O HTTP/2 server state machine. Source: RFC 9113, RFC 7541.
//!
//! This module reads no clock, uses no socket and never awaits. The caller passes received bytes to
//! [`Http2::receive`], responds with `send_block`, `send_data` and `reset`, and writes the output
//! of [`Http2::poll_output`] to the socket.
//!
//! - HT1 Encoded output stays below `OUTPUT_PENDING_BYTES_MAX`, plus one frame and the responses to
//!   control frames. The caller applies backpressure by not reading from the client once
//!   [`Http2::waiting_bytes`] reaches `OUTPUT_BACKPRESSURE_BYTES`.
//! - HT2 Payload is encoded only when both the stream window and the connection window allow it.
//! - HT3 Streams that can send are served round-robin, one frame each.
//! - HT4 The same bytes produce the same events, however they are split across reads.

mod credit;
pub mod flood;
pub mod frame;
pub mod hash;
pub mod head;
pub mod hpack;
mod keepalive;
mod output;
mod receive;
mod send;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use hashbrown::HashMap;
use ringbolt_io::MonoTime;

pub use self::frame::{ErrorCode, StreamId};
pub use self::head::Head;
pub use self::send::StreamClosed;

use self::credit::ReceiveWindow;
use self::flood::FloodGuard;
use self::hash::FixedHash;
use self::hpack::BlockCache;
use self::keepalive::Keepalive;
use self::output::Output;
use self::receive::Inbound;
use self::stream::{CloseReason, RecentlyClosed, SendItem, Stream};
use crate::limits::{
    CLOSED_STREAMS_TRACKED_MAX, CONNECTION_WINDOW_BYTES, HANDSHAKE_TIME_MAX, READY_STREAM_BYTES,
};

/// The limits that an operator can configure. Each connection has its own copy.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Streams a client may have open at once. Source: etcd `--max-concurrent-streams`.
    pub concurrent_streams_max: u32,
    /// Idle time after which the server sends a ping. Source: `--grpc-keepalive-interval`.
    pub keepalive_interval: std::time::Duration,
    /// Time to wait for a response to that ping. Source: `--grpc-keepalive-timeout`.
    pub keepalive_timeout: std::time::Duration,
    /// Minimum interval between client pings. Source: `--grpc-keepalive-min-time`.
    /// With `None`, a client may ping at any time, also without a stream.
    pub ping_interval_min: Option<std::time::Duration>,
}

/// A keepalive interval or timeout that never ends.
pub const NEVER: std::time::Duration = std::time::Duration::from_secs(u32::MAX as u64);

impl Limits {
    /// The limits on a TLS port that also serves HTTP, where etcd neither sends nor counts pings.
    #[must_use]
    pub fn without_keepalive(&self) -> Limits {
        Limits { keepalive_interval: NEVER, ping_interval_min: None, ..self.clone() }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            concurrent_streams_max: u32::MAX,
            keepalive_interval: crate::limits::KEEPALIVE_INTERVAL,
            keepalive_timeout: crate::limits::KEEPALIVE_TIMEOUT,
            ping_interval_min: Some(crate::limits::PING_INTERVAL_MIN),
        }
    }
}

/// An event produced by [`Http2::receive`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The client opened a stream.
    Request {
        /// The new stream.
        stream: StreamId,
        /// The request headers. A repeated header block may yield the same `Rc`.
        head: Rc<Head>,
        /// END_STREAM was set, so no payload follows.
        end: bool,
    },
    /// Payload arrived. It counts against the receive windows until [`Http2::consumed`].
    Data {
        /// The request's stream.
        stream: StreamId,
        /// The payload without padding. Never empty.
        bytes: Bytes,
    },
    /// The client has finished sending the request.
    End {
        /// The request's stream.
        stream: StreamId,
    },
    /// The stream was reset, by the client or because of a stream error.
    Reset {
        /// The stream, which is now closed.
        stream: StreamId,
        /// The error code of the RST_STREAM frame.
        code: ErrorCode,
    },
    /// The client will open no more streams.
    Goaway {
        /// The error code of the GOAWAY frame.
        code: ErrorCode,
    },
}

/// One connection's protocol state.
#[derive(Debug)]
pub struct Http2 {
    limits: Limits,
    inbound: Inbound,
    cache: BlockCache,
    flood: FloodGuard,
    keepalive: Keepalive,
    streams: HashMap<StreamId, Stream, FixedHash>,
    closed: RecentlyClosed,
    /// The highest stream id that the client has used.
    last_stream: StreamId,
    /// Streams that can send, in round-robin order.
    ready: VecDeque<StreamId>,
    /// Streams that are blocked only by the connection window.
    window_blocked: VecDeque<StreamId>,
    output: Output,
    /// See [`Http2::take_closings`].
    closings: Vec<(StreamId, Option<u64>)>,
    /// Unsent payload bytes in the queues of all streams.
    queued_bytes: usize,
    /// Memory kept alive by that payload. A partly sent buffer counts in full.
    retained_bytes: usize,
    /// Bytes of queued header blocks, which are not subject to flow control.
    blocks_bytes: usize,
    send_window: i64,
    receive_window: ReceiveWindow,
    /// See [`Http2::narrow_windows`].
    is_narrow: bool,
    client: ClientSettings,
    lifecycle: Lifecycle,
    /// Deadline for the client's preface and first SETTINGS frame.
    handshake_deadline: MonoTime,
}

/// The client's SETTINGS that affect sending.
#[derive(Debug)]
struct ClientSettings {
    initial_window: i64,
    frame_bytes_max: usize,
    /// The size that the client assumes for our encoder's dynamic table, which is never used. If
    /// the client lowers it, the next header block must start with a table size update.
    table_bytes: u32,
    table_update_pending: bool,
}

/// The shutdown state of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifecycle {
    /// Streams are accepted.
    Open,
    /// The first GOAWAY, with the highest possible stream id, and a PING were sent.
    GoawaySent,
    /// The final GOAWAY was sent. Streams above `last` are ignored.
    Draining { last: StreamId },
    /// The connection failed. Only output that is already encoded is still sent.
    Ended(ErrorCode),
}

impl Http2 {
    /// Creates a connection and queues the server's SETTINGS as its first output.
    #[must_use]
    pub fn new(limits: Limits, now: MonoTime) -> Http2 {
        let mut http = Http2 {
            keepalive: Keepalive::new(&limits, now),
            limits,
            inbound: Inbound::default(),
            cache: BlockCache::default(),
            flood: FloodGuard::new(now),
            streams: HashMap::default(),
            closed: RecentlyClosed::default(),
            last_stream: StreamId::CONNECTION,
            ready: VecDeque::new(),
            window_blocked: VecDeque::new(),
            output: Output::default(),
            closings: Vec::new(),
            queued_bytes: 0,
            retained_bytes: 0,
            blocks_bytes: 0,
            send_window: 65_535,
            receive_window: ReceiveWindow::new(CONNECTION_WINDOW_BYTES),
            is_narrow: false,
            client: ClientSettings {
                initial_window: 65_535,
                frame_bytes_max: 16_384,
                table_bytes: 4096,
                table_update_pending: false,
            },
            lifecycle: Lifecycle::Open,
            handshake_deadline: now + HANDSHAKE_TIME_MAX,
        };
        http.send_server_preface();
        http
    }

    /// Returns the number of open streams.
    #[must_use]
    pub fn streams_open(&self) -> usize {
        self.streams.len()
    }

    /// Returns the open streams in ascending order.
    #[must_use]
    pub fn stream_ids(&self) -> Vec<StreamId> {
        let mut ids: Vec<_> = self.streams.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Returns true if the caller should close the socket once the output is written.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        match self.lifecycle {
            Lifecycle::Ended(_) => true,
            Lifecycle::Draining { .. } => self.streams.is_empty(),
            Lifecycle::Open | Lifecycle::GoawaySent => false,
        }
    }

    /// Returns the code passed to [`Http2::fail`], if the connection has failed.
    #[must_use]
    pub fn ended_by(&self) -> Option<ErrorCode> {
        match self.lifecycle {
            Lifecycle::Ended(code) => Some(code),
            _ => None,
        }
    }

    /// Estimates the bytes that are blocked only by the socket: the encoded output, plus a fixed
    /// amount per stream that can send. A high value means that the client is not reading, and the
    /// caller then stops reading too (HT1).
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.output.size() + self.sendable_streams() * READY_STREAM_BYTES
    }

    /// Returns the bytes buffered for incomplete frames and header blocks.
    ///
    /// As in grpc-go, they have no timeout. Their size is limited by `FRAME_BYTES_MAX` and
    /// `HEADER_BLOCK_BYTES_MAX`, and the caller charges it to the memory budget.
    #[must_use]
    pub fn unfinished_bytes(&self) -> usize {
        self.inbound.buffered_bytes()
    }

    /// Whether any stream has payload that is not framed yet, usually for lack of credit.
    #[must_use]
    pub fn has_queued_payload(&self) -> bool {
        self.queued_bytes > 0
    }

    /// Returns the memory held by unsent output, both encoded and queued.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.output.size() + self.queued_bytes.max(self.retained_bytes) + self.blocks_bytes
    }

    /// Returns the offset in the connection's output up to which [`Http2::poll_output`] has handed
    /// it out.
    #[must_use]
    pub fn output_taken(&self) -> u64 {
        self.output.taken()
    }

    /// Returns the offset in the connection's output at which the encoded frames end.
    #[must_use]
    pub fn output_end(&self) -> u64 {
        self.output.taken() + self.output.size() as u64
    }

    /// Asks for a report of the stream's closing. Returns false if it has already closed.
    #[inline]
    pub fn report_closing(&mut self, id: StreamId) -> bool {
        self.streams.get_mut(&id).map(|stream| stream.is_reported = true).is_some()
    }

    /// Takes the reports that [`Http2::report_closing`] has asked for. Each has the output offset
    /// at which the stream's last frame ends, or `None` if a reset dropped some of its output.
    pub fn take_closings(&mut self) -> Vec<(StreamId, Option<u64>)> {
        std::mem::take(&mut self.closings)
    }

    fn close(&mut self, id: StreamId, reason: CloseReason) {
        if let Some(stream) = self.streams.remove(&id) {
            if stream.is_reported {
                self.closings.push((id, stream.queue.is_empty().then(|| self.output_end())));
            }
            self.queued_bytes -= stream.queued_bytes;
            self.blocks_bytes -= stream.queue.iter().map(SendItem::block_bytes).sum::<usize>();
            self.retained_bytes -= stream.queue.iter().map(SendItem::retained_bytes).sum::<usize>();
            self.closed.remember(id, reason, CLOSED_STREAMS_TRACKED_MAX);
            hash::trim(&mut self.streams);
        }
    }
}
