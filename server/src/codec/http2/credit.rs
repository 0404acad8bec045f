//! The receive windows: how much the client may send, and when it gets more credit.
//!
//! Credit normally returns as payload is consumed. For a large message it is granted in advance,
//! and the consumed bytes then repay that advance. To save memory, the streams' windows can be made
//! *narrow*: the client is told a smaller window, but the normal one is still enforced, so there is
//! no need to wait for the client to acknowledge the change.

use super::Http2;
use super::frame::{self, StreamId, setting};
use super::output::Output;
use crate::limits::{
    CONNECTION_WINDOW_BYTES, NARROW_WINDOW_BYTES, STREAM_WINDOW_BYTES, WINDOW_ADVANCE_BYTES_MAX,
};

/// One receive window, of a stream or of the connection.
#[derive(Debug)]
pub(super) struct ReceiveWindow {
    /// Bytes that the client may send.
    pub open: i64,
    /// Consumed bytes for which no WINDOW_UPDATE has been sent yet. Negative after an advance.
    owed: i64,
}

impl ReceiveWindow {
    pub(super) fn new(bytes: u32) -> ReceiveWindow {
        ReceiveWindow { open: i64::from(bytes), owed: 0 }
    }

    fn consume(&mut self, size: usize) {
        self.owed += i64::try_from(size).expect("consumed bytes are bounded by the window");
    }

    /// Sends a WINDOW_UPDATE, unless `increment` is not positive.
    fn grant(&mut self, id: StreamId, increment: i64, output: &mut Output) {
        if let Ok(bytes @ 1..) = u32::try_from(increment) {
            (self.open, self.owed) = (self.open + increment, self.owed - increment);
            output.write_small(|out| frame::put_window_update(out, id, bytes));
        }
    }
}

impl Http2 {
    /// Returns flow-control credit for `size` consumed bytes to the stream and the connection.
    pub fn consumed(&mut self, id: StreamId, size: usize) {
        self.return_connection_credit(size);
        self.return_stream_credit(id, size);
    }

    /// Returns credit to the stream only, for bytes whose connection credit was already returned.
    pub fn return_stream_credit(&mut self, id: StreamId, size: usize) {
        let Some(stream) = self.streams.get_mut(&id).filter(|it| it.remote_open) else { return };
        let window = &mut stream.receive_window;
        window.consume(size);
        if self.is_narrow || window.owed >= i64::from(STREAM_WINDOW_BYTES / 4) {
            window.grant(id, window.owed, &mut self.output);
        }
    }

    /// Like [`Http2::consumed`], but the stream's WINDOW_UPDATE is deferred until credit is next
    /// returned to it.
    pub fn withhold_stream_credit(&mut self, id: StreamId, size: usize) {
        self.return_connection_credit(size);
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.receive_window.consume(size);
        }
    }

    /// Returns credit to the connection only, so that other streams can make progress.
    pub fn return_connection_credit(&mut self, size: usize) {
        let window = &mut self.receive_window;
        window.consume(size);
        if window.owed >= i64::from(CONNECTION_WINDOW_BYTES / 4) {
            window.grant(StreamId::CONNECTION, window.owed, &mut self.output);
        }
    }

    /// How many of the first `size` payload bytes of a stream have not arrived yet. Like the
    /// window, this counts a frame as arrived even if the caller has yet to handle its event.
    #[must_use]
    pub fn missing_payload(&self, id: StreamId, size: usize) -> usize {
        let received = self.streams.get(&id).map_or(0, |stream| stream.received);
        size.saturating_sub(usize::try_from(received).unwrap_or(usize::MAX))
    }

    /// Whether the client may send `size` more bytes on a stream without further credit.
    #[must_use]
    pub fn is_window_open(&self, id: StreamId, size: usize) -> bool {
        let wanted = advance(size) + self.narrowing();
        self.streams.get(&id).is_none_or(|stream| stream.receive_window.open >= wanted)
    }

    /// Advances credit to a stream, so that the client may send `size` more bytes on it.
    pub fn open_stream_window(&mut self, id: StreamId, size: usize) {
        let wanted = advance(size) + self.narrowing();
        let Some(stream) = self.streams.get_mut(&id).filter(|it| it.remote_open) else { return };
        let window = &mut stream.receive_window;
        if window.open < wanted {
            // The surplus is for padding.
            let increment = wanted - window.open + i64::from(NARROW_WINDOW_BYTES);
            window.grant(id, increment, &mut self.output);
        }
    }

    /// Advances credit to the connection, so that the client may send `size` more bytes on it.
    pub fn open_connection_window(&mut self, size: usize) {
        let window = &mut self.receive_window;
        window.grant(StreamId::CONNECTION, advance(size) - window.open, &mut self.output);
    }

    /// Whether a stream starts with a window of only `NARROW_WINDOW_BYTES`.
    #[must_use]
    pub fn is_narrow(&self) -> bool {
        self.is_narrow
    }

    /// Lowers the window of every stream, open or future, by the same amount (RFC 9113 6.9.2).
    pub fn narrow_windows(&mut self) {
        self.is_narrow = true;
        self.send_initial_window(NARROW_WINDOW_BYTES);
        // Return all credit that is owed. Otherwise a stream could be left with an empty window,
        // and with no further data to trigger a WINDOW_UPDATE.
        for id in self.stream_ids() {
            self.return_stream_credit(id, 0);
        }
    }

    /// Reverts [`Http2::narrow_windows`].
    pub fn widen_windows(&mut self) {
        self.is_narrow = false;
        self.send_initial_window(STREAM_WINDOW_BYTES);
    }

    fn send_initial_window(&mut self, bytes: u32) {
        let settings = [(setting::INITIAL_WINDOW_SIZE, bytes)];
        self.output.write_small(|out| frame::put_settings(out, &settings));
    }

    /// By how much the stream window that the client was told is smaller than the one that we
    /// enforce.
    fn narrowing(&self) -> i64 {
        if self.is_narrow { i64::from(STREAM_WINDOW_BYTES - NARROW_WINDOW_BYTES) } else { 0 }
    }
}

fn advance(size: usize) -> i64 {
    i64::try_from(size.min(WINDOW_ADVANCE_BYTES_MAX)).expect("a window has 31 bits")
}
