//! The protobuf messages and fields of watch responses.

use prost::encoding::encoded_len_varint;
use ringbolt_proto::mvccpb::{Event, KeyValue, event::EventType};

use crate::mvcc::{EventRef, Kind, Mvcc, Values, VersionRef};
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

/// The number of bytes that [`watch_id`] appends.
#[inline]
#[must_use]
pub fn watch_id_bytes(id: i64) -> usize {
    if id == 0 { 0 } else { prost::encoding::int64::encoded_len(WATCH_ID_FIELD, &id) }
}

/// A change as one watcher sees it, before its values are read.
pub(super) struct Change<'a> {
    pub kind: EventType,
    pub version: VersionRef<'a>,
    pub previous: Option<VersionRef<'a>>,
}

impl<'a> Change<'a> {
    /// `prev_kv` is omitted if the revision before the event is below `compacted`.
    pub(super) fn of(
        event: &EventRef<'a>,
        prev_kv: bool,
        mvcc: &'a Mvcc,
        compacted: Revision,
    ) -> Change<'a> {
        let kind = match event.kind {
            Kind::Put => EventType::Put,
            Kind::Delete => EventType::Delete,
        };
        let previous = if prev_kv { mvcc.previous_since(event, compacted) } else { None };
        Change { kind, version: event.version(), previous }
    }

    /// The `Event` message.
    pub(super) fn message(&self) -> Event {
        self.message_with(|version| version.to_kv(Values::Full))
    }

    /// Like `message`, with the key-values that `to_kv` makes.
    pub(super) fn message_with(&self, mut to_kv: impl FnMut(&VersionRef<'_>) -> KeyValue) -> Event {
        let kv = Some(to_kv(&self.version));
        Event { r#type: self.kind.into(), kv, prev_kv: self.previous.as_ref().map(to_kv) }
    }

    /// The encoded size of that message.
    pub(super) fn encoded_bytes(&self) -> usize {
        let kind_bytes = if self.kind == EventType::Put { 0 } else { 2 };
        kind_bytes + self.version.field_bytes() + self.previous.map_or(0, |kv| kv.field_bytes())
    }

    /// The encoded size of the message as a `WatchResponse.events` field, with tag and length.
    pub(super) fn field_bytes(&self) -> usize {
        event_field_bytes(self.encoded_bytes())
    }
}

/// The size of a `WatchResponse.events` field whose event has `size` bytes.
pub(super) fn event_field_bytes(size: usize) -> usize {
    1 + encoded_len_varint(size as u64) + size
}
