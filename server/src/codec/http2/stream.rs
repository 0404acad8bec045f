//! Per-stream state: flow-control windows and the send queue.
//!
//! ```text
//! idle ──HEADERS──► open ──END_STREAM from client──► half-closed (remote)
//!                    │                                        │
//!                    └──our END_STREAM, then RST NO_ERROR──►  └──our END_STREAM──► closed
//! RST_STREAM from either side leads to closed from anywhere.
//! ```

use std::collections::VecDeque;

use bytes::Bytes;

use super::credit::ReceiveWindow;
use super::frame::StreamId;
use crate::limits::STREAM_WINDOW_BYTES;

/// An item in a stream's send queue.
#[derive(Debug)]
pub(super) enum SendItem {
    /// A header block: response headers or trailers.
    Block { block: Bytes, end: bool },
    /// Payload: `prefix` followed by `bytes`. Sent bytes are removed from their fronts. `retained`
    /// is the size of the buffer that `bytes` still keeps alive.
    Data { prefix: Bytes, bytes: Bytes, end: bool, retained: usize },
}

impl SendItem {
    /// Returns the size of a header block, or 0 for payload.
    pub fn block_bytes(&self) -> usize {
        match self {
            SendItem::Block { block, .. } => block.len(),
            SendItem::Data { .. } => 0,
        }
    }

    /// Returns the memory that a payload keeps alive, or 0 for a header block.
    pub fn retained_bytes(&self) -> usize {
        match self {
            SendItem::Block { .. } => 0,
            SendItem::Data { retained, .. } => *retained,
        }
    }
}

/// The unsent tail of a payload is copied once its buffer is this many times larger.
const RETAINED_RATIO_MAX: usize = 4;

/// An open or half-closed stream.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Stream {
    /// The client has not sent END_STREAM yet.
    pub remote_open: bool,
    /// Bytes that we may send. Can be negative after the client lowers its initial window size.
    pub send_window: i64,
    /// What the client may send.
    pub receive_window: ReceiveWindow,
    /// Payload bytes received, checked against `content-length`.
    pub received: u64,
    /// `content-length` of the request.
    pub content_length: Option<u64>,
    /// Unsent output, in order.
    pub queue: VecDeque<SendItem>,
    /// Payload bytes in `queue`.
    pub queued_bytes: usize,
    /// The stream is in `Http2::ready` or `Http2::window_blocked`.
    pub scheduled: bool,
    /// The producer waits for the queue to drain.
    pub wants_capacity: bool,
    /// Whether the stream is added to `Http2::closings` when it closes.
    pub is_reported: bool,
}

impl Stream {
    pub(super) fn open(remote_open: bool, send_window: i64) -> Stream {
        Stream {
            remote_open,
            send_window,
            receive_window: ReceiveWindow::new(STREAM_WINDOW_BYTES),
            received: 0,
            content_length: None,
            queue: VecDeque::new(),
            queued_bytes: 0,
            scheduled: false,
            wants_capacity: false,
            is_reported: false,
        }
    }

    /// If the unsent tail of the first payload is small compared to its buffer, copies the tail so
    /// that the buffer can be freed. Returns the number of bytes released.
    pub(super) fn release_sent_bytes(&mut self) -> usize {
        match self.queue.front_mut() {
            Some(SendItem::Data { bytes, retained, .. })
                if bytes.len() < *retained / RETAINED_RATIO_MAX =>
            {
                *bytes = Bytes::copy_from_slice(bytes);
                std::mem::replace(retained, bytes.len()) - bytes.len()
            }
            _ => 0,
        }
    }
}

/// A bounded FIFO of recently closed streams.
#[derive(Debug, Default)]
pub(super) struct RecentlyClosed {
    ring: VecDeque<(StreamId, CloseReason)>,
}

/// Determines how frames that arrive on a closed stream are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// Both sides ended the stream, or the client reset it. Further DATA or HEADERS are an error.
    SeenByClient,
    /// We reset the stream. Frames that the client sent before it saw the reset may still arrive.
    ResetByUs,
}

impl RecentlyClosed {
    pub(super) fn remember(&mut self, stream: StreamId, reason: CloseReason, limit: usize) {
        if self.ring.len() == limit {
            self.ring.pop_front();
        }
        self.ring.push_back((stream, reason));
    }

    pub(super) fn find(&self, stream: StreamId) -> Option<CloseReason> {
        self.ring.iter().rev().find(|(id, _)| *id == stream).map(|(_, reason)| *reason)
    }
}
