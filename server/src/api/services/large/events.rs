//! Sends the events of a revision that is too large to buffer for a watcher. The events are read
//! from the store while the response is sent.
//!
//! ```text
//! pin the previous revision ──► measure ──► response prefix ──► events, one chunk at a time
//! ```
//! The pin keeps the events readable despite compaction, but only for a limited time. If it expires
//! and the revision is compacted before a slow client has read all events, the watch stream ends.
//! The client then opens a new stream and resumes where it stopped.

use std::ops::ControlFlow;
use std::time::Duration;

use ringbolt_engine::mvcc::Payload;
use ringbolt_engine::state::Pin;
use ringbolt_engine::watch::{EventsSize, StreamedEvents};
use ringbolt_io::MonoTime;

use super::encoder::ChunkEncoder;
use super::is_compacted;
use crate::api::services::Keyspace;
use crate::codec::grpc::{Code, Status};
use crate::limits::{COMPACTION_CHECK_INTERVAL, WATCH_STREAMED_CHANGES_PER_STEP};
use crate::rpc::chunked::ChunkSource;

const TOO_SLOW: &str = "ringbolt: events were compacted before their client had read them";

/// A cursor over the events of one revision, and the pin that keeps them in the store.
pub struct PinnedEvents {
    events: StreamedEvents,
    pin: Pin,
}

/// One watch response: its prefix, then a measured number of events.
pub struct EventSource<'a> {
    keyspace: &'a Keyspace,
    events: &'a mut PinnedEvents,
    size: usize,
    encoder: ChunkEncoder,
    /// Events of this response that have not been read from the store yet.
    events_left: usize,
    sent_bytes: usize,
    /// How many more changes may be read from the store before this task yields to other calls.
    scan_budget: usize,
}

impl PinnedEvents {
    /// Pins the events. The caller must not have awaited since it got them from the hub.
    pub fn new(keyspace: &Keyspace, events: StreamedEvents) -> PinnedEvents {
        PinnedEvents { pin: super::pin(keyspace, events.pin_revision()), events }
    }

    /// Measures the next events that fit in a response below `bytes_max`. The flag is true if more
    /// events follow them.
    pub async fn measure(
        &mut self,
        keyspace: &Keyspace,
        bytes_max: usize,
    ) -> Result<(EventsSize, bool), Status> {
        let mut measure = self.events.measure();
        loop {
            self.check_readable(keyspace)?;
            let step = {
                let state = keyspace.replica.state();
                if self.events.search_step(&state.mvcc) {
                    ControlFlow::Continue(())
                } else {
                    self.events.measure_step(&mut measure, &state.mvcc, bytes_max)
                }
            };
            if let ControlFlow::Break(has_more) = step {
                self.events.seek_to_first(&measure);
                return Ok((measure.size, has_more));
            }
            keyspace.io.yield_background().await;
        }
    }

    /// Builds one watch response from the encoded fields `prefix` and the next events, whose number
    /// and size were measured as `size`.
    pub fn response<'a>(
        &'a mut self,
        keyspace: &'a Keyspace,
        prefix: &[u8],
        size: EventsSize,
    ) -> EventSource<'a> {
        let mut encoder = ChunkEncoder::default();
        encoder.push_bytes(prefix.to_vec());
        EventSource {
            keyspace,
            events: self,
            size: prefix.len() + size.bytes,
            encoder,
            events_left: size.events,
            sent_bytes: 0,
            scan_budget: WATCH_STREAMED_CHANGES_PER_STEP,
        }
    }

    fn check_readable(&self, keyspace: &Keyspace) -> Result<(), Status> {
        if is_compacted(keyspace, &self.pin) {
            // On `Unavailable`, clients reopen the stream instead of canceling its watchers.
            return Err(Status::new(Code::Unavailable, TOO_SLOW));
        }
        Ok(())
    }
}

impl EventSource<'_> {
    /// Encodes events until the response has `size` bytes or is complete, or `scan_budget` is used
    /// up.
    fn read_step(&mut self, size: usize) {
        let (state, before) = (self.keyspace.replica.state(), self.scan_budget);
        self.events.events.read_step(&state.mvcc, &mut self.scan_budget, |event, mut deferred| {
            self.encoder.push_event(event, &mut deferred);
            self.events_left -= 1;
            let is_done = self.events_left == 0 || self.encoder.size() >= size;
            if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        assert!(self.scan_budget < before, "a revision that is not compacted never changes");
    }
}

impl ChunkSource for EventSource<'_> {
    const STALL_CHECK_INTERVAL: Option<Duration> = Some(COMPACTION_CHECK_INTERVAL);

    fn size(&self) -> usize {
        self.size
    }

    async fn next_chunk(&mut self) -> Result<Option<Payload>, Status> {
        let bytes_max = self.keyspace.watch_response_bytes();
        while self.events_left > 0 && self.encoder.size() - self.sent_bytes < bytes_max {
            if self.scan_budget == 0 {
                self.keyspace.io.defer().await;
                self.scan_budget = WATCH_STREAMED_CHANGES_PER_STEP;
            }
            self.events.check_readable(self.keyspace)?;
            self.read_step(self.sent_bytes + bytes_max);
        }
        let chunk = self.encoder.next_chunk_of(bytes_max);
        self.sent_bytes += chunk.as_ref().map_or(0, Payload::size);
        Ok(chunk)
    }

    fn on_progress(&self, client: &str, now: MonoTime) {
        self.events.pin.note_progress(client, now);
    }

    fn on_stall(&mut self, _unsent_bytes: usize) -> Result<(), Status> {
        self.events.check_readable(self.keyspace)
    }
}
