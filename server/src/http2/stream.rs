//! One stream: what each side may still send, and what waits to be sent.
//!
//! ```text
//! idle ──HEADERS──► open ──END_STREAM from client──► half-closed (remote)
//!                    │                                        │
//!                    └──our END_STREAM, then RST NO_ERROR──►  └──our END_STREAM──► closed
//! RST_STREAM from either side leads to closed from anywhere.
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use ringbolt_io::MonoTime;

use super::frame::StreamId;

/// Something to send on a stream.
#[derive(Debug)]
pub(super) enum SendItem {
    /// A header block: response headers or trailers.
    Block { block: Bytes, end: bool },
    /// Payload: `head` goes before `bytes`; what is sent is cut off their fronts. `kept` is what
    /// `bytes` keeps in memory all the same.
    Data { prefix: Bytes, bytes: Bytes, end: bool, retained: usize },
}

impl SendItem {
    /// Its size, if it is a block.
    pub fn block_bytes(&self) -> usize {
        match self {
            SendItem::Block { block, .. } => block.len(),
            SendItem::Data { .. } => 0,
        }
    }

    /// What its payload keeps in memory.
    pub fn retained_bytes(&self) -> usize {
        match self {
            SendItem::Block { .. } => 0,
            SendItem::Data { retained, .. } => *retained,
        }
    }
}

/// What is left of a payload keeps all of it in memory until it is less than this part.
const RETAINED_RATIO_MAX: usize = 4;

/// A stream that is not closed.
#[derive(Debug)]
pub(super) struct Stream {
    /// When its request came.
    pub opened: MonoTime,
    /// The client may still send.
    pub remote_open: bool,
    /// How much the client lets us send. Negative after it shrank its initial window.
    pub send_window: i64,
    /// How much we let the client send.
    pub receive_window: i64,
    /// Received bytes that were consumed but not yet given back to the client.
    pub unreturned_credit: u32,
    /// Payload bytes received, to hold against `content-length`.
    pub received: u64,
    /// `content-length` of the request.
    pub content_length: Option<u64>,
    /// What waits to be sent, in order.
    pub queue: VecDeque<SendItem>,
    /// Payload bytes in `queue`.
    pub queued_bytes: usize,
    /// The stream's id is in the ready or the starved list.
    pub scheduled: bool,
    /// Its producer waits for room.
    pub wants_capacity: bool,
    /// It was sent something.
    pub responded: bool,
}

impl Stream {
    pub(super) fn open(
        opened: MonoTime,
        remote_open: bool,
        send_window: i64,
        receive_window: i64,
    ) -> Stream {
        Stream {
            opened,
            remote_open,
            send_window,
            receive_window,
            unreturned_credit: 0,
            received: 0,
            content_length: None,
            queue: VecDeque::new(),
            queued_bytes: 0,
            scheduled: false,
            wants_capacity: false,
            responded: false,
        }
    }

    /// Copies what is left of the first payload where that is little of what it keeps in memory;
    /// gives the bytes that are free then.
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

/// Streams that closed lately, oldest forgotten first.
#[derive(Debug, Default)]
pub(super) struct RecentlyClosed {
    ring: VecDeque<(StreamId, CloseReason)>,
}

/// How a stream closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// Both sides ended it, or the client reset it: a later frame on it is wrong.
    SeenByClient,
    /// We reset it: frames the client sent before it heard of that may still come.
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
