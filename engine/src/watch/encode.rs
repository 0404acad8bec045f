//! The protobuf messages and fields of watch responses.

use prost::encoding::message;
use ringbolt_proto::mvccpb::{Event, event::EventType};

use crate::mvcc::{EventRef, Kind, Mvcc};
use crate::types::Revision;

/// Field number of `WatchResponse.watch_id`.
const WATCH_ID_FIELD: u32 = 2;
/// Field number of `WatchResponse.events`.
pub const WATCH_EVENTS_FIELD: u32 = 11;
/// Field number of `KeyValue.value`.
pub const KV_VALUE_FIELD: u32 = 5;

/// Appends the `watch_id` field of a `WatchResponse`, which follows the header. 0 is omitted.
pub fn watch_id(id: i64, out: &mut Vec<u8>) {
    if id != 0 {
        prost::encoding::int64::encode(WATCH_ID_FIELD, &id, out);
    }
}

/// The number of bytes that [`watch_id`] appends.
#[inline]
#[must_use]
pub fn watch_id_bytes(id: i64) -> usize {
    if id == 0 { 0 } else { prost::encoding::int64::encoded_len(WATCH_ID_FIELD, &id) }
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

/// The encoded size of an event as a `WatchResponse.events` field.
pub(super) fn field_bytes(event: &Event) -> usize {
    message::encoded_len(WATCH_EVENTS_FIELD, event)
}
