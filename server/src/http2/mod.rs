//! HTTP/2 as a value: bytes and times in, events and bytes out. Source: RFC 9113, RFC 7541.
//!
//! Nothing here reads a clock, touches a socket or awaits. The owner feeds what it received to
//! [`Http2::receive`], answers through `send_headers`, `send_data` and `reset`, and writes what
//! [`Http2::poll_output`] gives.
//!
//! - H1 Output that waits for the socket stays below `OUTPUT_PENDING_BYTES_MAX` plus one frame and
//!   the answers to control frames. The client is no longer read from when those and the streams
//!   that wait for their turn come to `OUTPUT_BACKPRESSURE_BYTES`.
//! - H2 Payload is encoded only when the windows of its stream and of the connection let it.
//! - H3 Streams that can send take turns, a frame each.
//! - H4 The same bytes give the same events, however they were split.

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

use self::flood::FloodGuard;
use self::hash::FixedHash;
use self::hpack::BlockCache;
use self::keepalive::Keepalive;
use self::output::Output;
use self::receive::Inbound;
use self::stream::{CloseReason, RecentlyClosed, SendItem, Stream};
use crate::limits::{CLOSED_STREAMS_TRACKED_MAX, HANDSHAKE_TIME_MAX, READY_STREAM_BYTES};

/// What an operator may set. Shape: copied into each connection.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Streams a client may have open at once. Source: etcd `--max-concurrent-streams`.
    pub concurrent_streams_max: u32,
    /// Ping a connection silent for this long. Source: `--grpc-keepalive-interval`.
    pub keepalive_interval: std::time::Duration,
    /// Give it up when silent this much longer. Source: `--grpc-keepalive-timeout`.
    pub keepalive_timeout: std::time::Duration,
    /// Shortest time between two client pings. Source: `--grpc-keepalive-min-time`.
    pub ping_interval_min: std::time::Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            concurrent_streams_max: u32::MAX,
            keepalive_interval: crate::limits::KEEPALIVE_INTERVAL,
            keepalive_timeout: crate::limits::KEEPALIVE_TIMEOUT,
            ping_interval_min: crate::limits::PING_INTERVAL_MIN,
        }
    }
}

/// Something the client did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A request began.
    Request {
        /// Its stream.
        stream: StreamId,
        /// Its head. A repeated header block yields the same `Rc`.
        head: Rc<Head>,
        /// No payload follows.
        end: bool,
    },
    /// Payload came. The bytes count against the receive windows until [`Http2::consumed`].
    Data {
        /// Its stream.
        stream: StreamId,
        /// The payload without padding; not empty.
        bytes: Bytes,
    },
    /// The request is complete.
    End {
        /// Its stream.
        stream: StreamId,
    },
    /// The stream is gone: the client reset it or broke a rule on it.
    Reset {
        /// Its stream.
        stream: StreamId,
        /// Why.
        code: ErrorCode,
    },
    /// The client will open no more streams.
    Goaway {
        /// Why.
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
    /// The greatest stream id the client used.
    last_stream: StreamId,
    /// Streams that can send, in the order of their turns.
    ready: VecDeque<StreamId>,
    /// Streams that could send if the connection's window were open.
    window_blocked: VecDeque<StreamId>,
    output: Output,
    /// Payload bytes in the queues of all streams.
    queued_bytes: usize,
    /// What that keeps in memory: of a payload that is sent in part, all.
    retained_bytes: usize,
    /// Bytes of header blocks in them. They wait for no window.
    blocks_bytes: usize,
    send_window: i64,
    receive_window: i64,
    unreturned_credit: u32,
    client: ClientSettings,
    lifecycle: Lifecycle,
    /// By when the preface and the first SETTINGS must be there.
    handshake_deadline: MonoTime,
}

/// What the client's SETTINGS say that matters to us.
#[derive(Debug)]
struct ClientSettings {
    initial_window: i64,
    frame_bytes_max: usize,
    /// What it believes of the table that we do not have. It must be told once it wants less.
    table_bytes: u32,
    table_update_pending: bool,
}

/// How far the end of the connection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifecycle {
    /// Streams are accepted.
    Open,
    /// GOAWAY with the greatest id and a PING were sent.
    GoawaySent,
    /// The final GOAWAY was sent; streams above this id are ignored.
    Draining { last: StreamId },
    /// Nothing more is received or sent but what is already encoded.
    Ended(ErrorCode),
}

impl Http2 {
    /// A connection that has seen nothing yet. Its SETTINGS are the first output.
    #[must_use]
    pub fn new(limits: Limits, now: MonoTime) -> Http2 {
        let mut http = Http2 {
            keepalive: Keepalive::new(&limits, now),
            limits,
            inbound: Inbound::default(),
            cache: BlockCache::default(),
            flood: FloodGuard::new(now),
            streams: HashMap::with_hasher(FixedHash),
            closed: RecentlyClosed::default(),
            last_stream: StreamId::CONNECTION,
            ready: VecDeque::new(),
            window_blocked: VecDeque::new(),
            output: Output::default(),
            queued_bytes: 0,
            retained_bytes: 0,
            blocks_bytes: 0,
            send_window: 65_535,
            receive_window: 65_535,
            unreturned_credit: 0,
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

    /// How many streams are open.
    #[must_use]
    pub fn streams_open(&self) -> usize {
        self.streams.len()
    }

    /// True when nothing more will be exchanged: close the socket once the output is written.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        match self.lifecycle {
            Lifecycle::Ended(_) => true,
            Lifecycle::Draining { .. } => self.streams.is_empty(),
            Lifecycle::Open | Lifecycle::GoawaySent => false,
        }
    }

    /// Why the connection was ended, when it was because of an error.
    #[must_use]
    pub fn ended_by(&self) -> Option<ErrorCode> {
        match self.lifecycle {
            Lifecycle::Ended(code) => Some(code),
            _ => None,
        }
    }

    /// What waits for the socket and for nothing else: encoded bytes, and the streams whose turn
    /// has not come. Above a limit the owner stops reading: the client does not read either.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.output.size() + self.sendable_streams() * READY_STREAM_BYTES
    }

    /// Bytes of frames and header blocks whose end has not come.
    ///
    /// Nothing limits the time they may take, as in grpc-go: what they hold is limited, by
    /// `FRAME_BYTES_MAX` and `HEADER_BLOCK_BYTES_MAX`, and the owner charges it.
    #[must_use]
    pub fn unfinished_bytes(&self) -> usize {
        self.inbound.buffered_bytes()
    }

    /// Bytes that are held to be written, encoded or not.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.output.size() + self.queued_bytes.max(self.retained_bytes) + self.blocks_bytes
    }

    fn close(&mut self, id: StreamId, reason: CloseReason) {
        if let Some(stream) = self.streams.remove(&id) {
            self.queued_bytes -= stream.queued_bytes;
            self.blocks_bytes -= stream.queue.iter().map(SendItem::block_bytes).sum::<usize>();
            self.retained_bytes -= stream.queue.iter().map(SendItem::retained_bytes).sum::<usize>();
            self.closed.remember(id, reason, CLOSED_STREAMS_TRACKED_MAX);
            hash::trim(&mut self.streams);
        }
    }
}
