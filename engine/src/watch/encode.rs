//! Protobuf encoding for watch responses. An event is encoded once and shared by all responses.

use bytes::{Bytes, BytesMut};
use prost::encoding::message;
use ringbolt_proto::mvccpb::{Event, event::EventType};

use super::Batch;
use crate::mvcc::{EventRef, Kind, Mvcc};
use crate::types::Revision;

/// Field number of `WatchResponse.watch_id`.
const WATCH_ID_FIELD: u32 = 2;
/// Field number of `WatchResponse.events`.
pub const WATCH_EVENTS_FIELD: u32 = 11;

/// Appends the `watch_id` field of a `WatchResponse`, which follows the header. 0 is omitted.
pub fn watch_id(id: i64, out: &mut Vec<u8>) {
    if id != 0 {
        prost::encoding::int64::encode(WATCH_ID_FIELD, &id, out);
    }
}

/// Builds the `Event` message for a change. `prev_kv` is omitted if the revision before the event
/// is below `compacted`.
pub(super) fn event(
    event: &EventRef<'_>,
    prev_kv: bool,
    mvcc: &Mvcc,
    compacted: Revision,
) -> Event {
    let kind = match event.kind {
        Kind::Put => EventType::Put,
        Kind::Delete => EventType::Delete,
    };
    let prev_kv = if prev_kv { mvcc.previous_since(event, compacted) } else { None };
    Event { r#type: kind.into(), kv: Some(event.kv()), prev_kv }
}

/// Encodes an event as one `WatchResponse.events` field.
pub(super) fn field(event: &Event) -> Bytes {
    let mut out = BytesMut::with_capacity(field_bytes(event));
    message::encode(WATCH_EVENTS_FIELD, event, &mut out);
    out.freeze()
}

/// The encoded size of an event as a `WatchResponse.events` field.
pub(super) fn field_bytes(event: &Event) -> usize {
    message::encoded_len(WATCH_EVENTS_FIELD, event)
}

impl Batch {
    /// Returns the batch's events `from..to` as encoded fields, without copying. Appending them to
    /// the other fields of a `WatchResponse` makes a complete response.
    #[must_use]
    pub fn encoded(&self, from: usize, to: usize) -> Bytes {
        assert!(from <= to && to <= self.ends.len(), "events {from}..{to} of {}", self.ends.len());
        let offset = |count: usize| if count == 0 { 0 } else { self.ends[count - 1] as usize };
        self.events.slice(offset(from)..offset(to))
    }
}
