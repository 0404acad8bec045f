//! Events of one revision that are too many bytes to be held for one client: their message is made
//! from the store while it is sent.
//!
//! ```text
//! pin the revision before ──► head ──► events, a piece at a time, as flow control has room
//! ```
//! The pin lasts as long as a list's, but not while memory is tight. When a compaction passes it
//! after that, before a slow client has read all, the stream ends: the client opens it again and
//! asks for what it has not got.

use std::ops::ControlFlow;

use bytes::Bytes;
use ringbolt_engine::Revision;
use ringbolt_engine::state::Pin;
use ringbolt_engine::watch::{EventsSize, StreamedEvents};
use ringbolt_proto::mvccpb::Event;

use super::Keyspace;
use super::encoder::ChunkEncoder;
use crate::grpc::{Code, Status};
use crate::limits::{
    COMPACTION_CHECK_INTERVAL, LIST_PIN_TIME_MAX, WATCH_RESPONSE_BYTES,
    WATCH_RESPONSE_LOW_MEMORY_BYTES,
};
use crate::rpc::{Responder, SendError};

const TOO_SLOW: &str = "ringbolt: events were compacted before their client had read them";

/// Events with what keeps them in the store.
pub(super) struct PinnedEvents {
    events: StreamedEvents,
    pin: Pin,
}

impl PinnedEvents {
    /// Keeps the events. They are there now.
    pub(super) fn new(keyspace: &Keyspace, events: StreamedEvents) -> PinnedEvents {
        let until = keyspace.io.now() + LIST_PIN_TIME_MAX;
        let pin = keyspace.replica.state().pin(events.pin_revision(), until);
        PinnedEvents { events, pin }
    }

    /// How many of the events that are left a message below `bytes_max` takes, and whether there
    /// are more.
    pub(super) async fn measure(
        &mut self,
        keyspace: &Keyspace,
        bytes_max: usize,
    ) -> Result<(EventsSize, bool), Status> {
        let mut measure = self.events.measure();
        loop {
            check(keyspace, &self.pin)?;
            let step = {
                let state = keyspace.replica.state();
                self.events.measure_step(&mut measure, &state.mvcc, bytes_max)
            };
            if let ControlFlow::Break(has_more) = step {
                self.events.seek_to_first(&measure);
                return Ok((measure.size, has_more));
            }
            keyspace.io.yield_background().await;
        }
    }

    /// Sends a message: what comes before its events, and the next ones.
    pub(super) async fn send(
        &mut self,
        keyspace: &Keyspace,
        responder: &Responder,
        head: &[u8],
        extent: EventsSize,
    ) -> Result<(), SendError> {
        let (events, pin) = (&mut self.events, &self.pin);
        let mut encoder = ChunkEncoder::default();
        encoder.push_bytes(head.to_vec());
        let (mut given, mut left) = (0, extent.events);
        let next = async || {
            let tight = keyspace.is_under_pressure();
            let bytes_max =
                if tight { WATCH_RESPONSE_LOW_MEMORY_BYTES } else { WATCH_RESPONSE_BYTES };
            while left > 0 && encoder.size() - given < bytes_max {
                encoder.push_event(next_event(keyspace, events, pin)?);
                left -= 1;
            }
            let chunk = encoder.next_chunk_of(bytes_max);
            given += chunk.as_ref().map_or(0, Bytes::len);
            Ok(chunk)
        };
        responder.send_chunked(head.len() + extent.bytes, next, too_slow(keyspace, pin)).await
    }
}

fn next_event(
    keyspace: &Keyspace,
    events: &mut StreamedEvents,
    pin: &Pin,
) -> Result<Event, Status> {
    check(keyspace, pin)?;
    let event = events.next(&keyspace.replica.state().mvcc);
    Ok(event.expect("a revision that is kept never changes"))
}

/// Whether the store still has everything behind the pinned revision.
fn check(keyspace: &Keyspace, pin: &Pin) -> Result<(), Status> {
    let compacted: Revision = keyspace.replica.state().mvcc.compacted();
    if pin.is_live() || compacted <= pin.at() {
        return Ok(());
    }
    // The code for which clients open the stream again instead of ending its watchers.
    Err(Status::new(Code::Unavailable, TOO_SLOW))
}

/// Ends when the store has let go of events that a client has not taken.
async fn too_slow(keyspace: &Keyspace, pin: &Pin) -> Status {
    loop {
        keyspace.io.sleep(COMPACTION_CHECK_INTERVAL).await;
        if keyspace.is_under_pressure() {
            pin.release();
        }
        if let Err(status) = check(keyspace, pin) {
            return status;
        }
    }
}
