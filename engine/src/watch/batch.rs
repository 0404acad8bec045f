//! Events in their protobuf encoding. An event is encoded once and shared by all responses.
//!
//! A large value is not copied: a batch refers to the store's bytes, and a vectored write takes
//! them from there to the socket. A patch is expanded once, by the first shard that sends it.
//!
//! ```text
//! copied:  [tags, key, revisions ▼ lease, tags, key, revisions ▼ lease][next event …
//! shared:                      value                    previous value
//! ```

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint, int32};
use ringbolt_proto::mvccpb::event::EventType;
use smallvec::SmallVec;

use super::encode::{Change, WATCH_EVENTS_FIELD, event_field_bytes};
use crate::limits::{WATCH_BATCH_BYTES, WATCH_BLOCK_BYTES, WATCH_SHARED_VALUE_BYTES_MIN};
use crate::mvcc::{KvField, Value, ValueRef, Values, VersionRef};
use crate::types::Revision;

/// Field numbers of `Event.type`, `Event.kv` and `Event.prev_kv`.
const TYPE_FIELD: u32 = 1;
const KV_FIELD: u8 = 2;
const PREV_KV_FIELD: u8 = 3;

/// The events of one or more whole revisions, as `WatchResponse.events` fields. Appending them to
/// the other fields of a `WatchResponse` makes a complete response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The revision of the last event.
    pub last: Revision,
    /// The encoding without the shared values.
    copied: Bytes,
    shared: Vec<SharedValue>,
    /// The end offset of each event in the whole encoding.
    ends: SmallVec<usize, 1>,
}

/// Bytes that are not in `copied`: a value that belongs to the store, or a part of a block that
/// `BatchBuilder::close_full_block` has closed.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SharedValue {
    /// The offset in `copied` at which the value belongs.
    at: usize,
    value: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    Bytes(Bytes),
    /// A patch, and its value once that has been sent.
    Patch(Arc<(Value, OnceLock<Bytes>)>),
}

impl Content {
    fn of(value: ValueRef<'_>) -> Content {
        match value.whole().is_none() && value.is_worth_a_reference() {
            true => Content::Patch(Arc::new((value.to_value(), OnceLock::new()))),
            false => Content::Bytes(value.to_bytes()),
        }
    }

    fn size(&self) -> usize {
        match self {
            Content::Bytes(bytes) => bytes.len(),
            Content::Patch(patch) => patch.0.get().len(),
        }
    }

    fn bytes(&self) -> &Bytes {
        match self {
            Content::Bytes(bytes) => bytes,
            Content::Patch(patch) => patch.1.get().unwrap_or_else(|| {
                // Build the value before taking the cell, so that no shard waits while another
                // builds it.
                let built = patch.0.get().to_bytes();
                patch.1.get_or_init(|| built)
            }),
        }
    }
}

impl Batch {
    /// Encodes one event of `revision`.
    pub(super) fn of_event(revision: Revision, change: &Change<'_>) -> Batch {
        let mut builder = BatchBuilder::default();
        builder.push(change);
        builder.finish(revision)
    }

    /// The number of events.
    #[must_use]
    pub fn count(&self) -> usize {
        self.ends.len()
    }

    /// The encoded size of all events.
    #[must_use]
    pub fn size(&self) -> usize {
        self.ends.last().copied().unwrap_or(0)
    }

    /// The encoded size of the events with these indexes.
    #[must_use]
    pub fn size_of(&self, events: Range<usize>) -> usize {
        self.offset(events.end) - self.offset(events.start)
    }

    /// The whole encoding, if it has no shared value and so is in one piece.
    #[must_use]
    pub fn contiguous(&self) -> Option<&[u8]> {
        self.shared.is_empty().then_some(&self.copied)
    }

    /// The encoding of the events with these indexes, in consecutive parts. Only patches that have
    /// not been sent before are copied.
    pub fn parts(&self, events: Range<usize>) -> impl Iterator<Item = Bytes> {
        let (start, end) = (self.offset(events.start), self.offset(events.end));
        let mut copied_from = 0;
        let pairs = self.shared.iter().map(Some).chain([None]).flat_map(move |shared| {
            let copied_to = shared.map_or(self.copied.len(), |shared| shared.at);
            let copied = std::mem::replace(&mut copied_from, copied_to)..copied_to;
            let value = shared.map(|shared| (Some(&shared.value), 0..shared.value.size()));
            std::iter::once((None, copied)).chain(value)
        });
        let mut offset = 0;
        pairs.filter_map(move |(value, part)| {
            let (from, to) = (offset, offset + part.len());
            offset = to;
            let wanted = start.max(from)..end.min(to);
            let within = |at: usize| part.start + at - from;
            let bytes = || value.map_or(&self.copied, Content::bytes);
            (!wanted.is_empty()).then(|| bytes().slice(within(wanted.start)..within(wanted.end)))
        })
    }

    /// The bytes that appending this batch to another copies.
    pub(super) fn copied_bytes(&self) -> usize {
        self.copied.len()
    }

    /// The memory that the batch keeps alive, with its shared values.
    pub(super) fn held_bytes(&self) -> usize {
        WATCH_BATCH_BYTES + self.events_held_bytes()
    }

    /// What the events add to the `held_bytes` of any batch that they are appended to.
    pub(super) fn events_held_bytes(&self) -> usize {
        self.size() + size_of_val(&self.ends[..])
    }

    /// The offset of the event with this index.
    fn offset(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |before| self.ends[before])
    }
}

/// A batch that is still collecting events.
#[derive(Default)]
pub(super) struct BatchBuilder {
    copied: Vec<u8>,
    shared: Vec<SharedValue>,
    ends: SmallVec<usize, 1>,
}

/// A length to which a [`BatchBuilder`] can be cut back.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchLength {
    pub events: usize,
    copied: usize,
    shared: usize,
}

impl BatchBuilder {
    /// The encoded size of the events so far.
    pub(super) fn size(&self) -> usize {
        self.ends.last().copied().unwrap_or(0)
    }

    pub(super) fn length(&self) -> BatchLength {
        let (copied, shared) = (self.copied.len(), self.shared.len());
        BatchLength { events: self.ends.len(), copied, shared }
    }

    pub(super) fn truncate(&mut self, length: BatchLength) {
        self.ends.truncate(length.events);
        self.copied.truncate(length.copied);
        self.shared.truncate(length.shared);
    }

    /// Encodes and appends an event. The bytes equal those of prost.
    pub(super) fn push(&mut self, change: &Change<'_>) {
        let body_bytes = change.encoded_bytes();
        let size = event_field_bytes(body_bytes);
        self.ends.push(self.size() + size);
        let values = change.previous.iter().chain([&change.version]).map(|kv| kv.value.len());
        self.copied.reserve(size - values.filter(|size| is_shared(*size)).sum::<usize>());
        encode_key(WATCH_EVENTS_FIELD, WireType::LengthDelimited, &mut self.copied);
        encode_varint(body_bytes as u64, &mut self.copied);
        if change.kind != EventType::Put {
            int32::encode(TYPE_FIELD, &change.kind.into(), &mut self.copied);
        }
        self.push_version(KV_FIELD, &change.version);
        change.previous.iter().for_each(|previous| self.push_version(PREV_KV_FIELD, previous));
    }

    fn push_version(&mut self, field: u8, version: &VersionRef<'_>) {
        let (kv, value) = (KvField::of(version, Values::Full), version.value);
        kv.append_before_value(field, &mut self.copied);
        if is_shared(value.len()) {
            self.shared.push(SharedValue { at: self.copied.len(), value: Content::of(value) });
        } else {
            value.append_to(&mut self.copied);
        }
        kv.append_after_value(&mut self.copied);
    }

    /// Reserves the space for appending `batches`.
    pub(super) fn reserve<'a>(&mut self, batches: impl Iterator<Item = &'a Batch>) {
        self.copied.reserve(batches.map(|batch| batch.copied.len()).sum());
    }

    /// Appends the events of `batch`.
    pub(super) fn append(&mut self, batch: &Batch) {
        let (size, copied) = (self.size(), self.copied.len());
        self.ends.extend(batch.ends.iter().map(|end| size + end));
        self.copied.extend_from_slice(&batch.copied);
        let moved = |shared: &SharedValue| SharedValue { at: copied + shared.at, ..shared.clone() };
        self.shared.extend(batch.shared.iter().map(moved));
    }

    /// If the copied bytes fill a block, turns them into shared parts, so that the growing buffer
    /// never has to copy them again. An earlier [`BatchLength`] is then invalid.
    pub(super) fn close_full_block(&mut self) {
        if self.copied.len() < WATCH_BLOCK_BYTES {
            return;
        }
        let (block, mut from) = (tight(std::mem::take(&mut self.copied)), 0);
        let closed = self.shared.partition_point(|shared| shared.at == 0);
        for SharedValue { at, value } in self.shared.split_off(closed) {
            let parts = [Content::Bytes(block.slice(std::mem::replace(&mut from, at)..at)), value];
            self.shared.extend(parts.map(|value| SharedValue { at: 0, value }));
        }
        self.shared.push(SharedValue { at: 0, value: Content::Bytes(block.slice(from..)) });
    }

    /// Ends the batch. `last` is the revision of its last event.
    pub(super) fn finish(self, last: Revision) -> Batch {
        Batch { last, copied: tight(self.copied), shared: self.shared, ends: self.ends }
    }
}

/// Converts to `Bytes` without much spare capacity, because only a batch's size counts against the
/// budget.
fn tight(bytes: Vec<u8>) -> Bytes {
    let is_tight = bytes.capacity() <= bytes.len() + bytes.len() / 8;
    if is_tight { bytes.into() } else { Bytes::copy_from_slice(&bytes) }
}

fn is_shared(value_bytes: usize) -> bool {
    value_bytes >= WATCH_SHARED_VALUE_BYTES_MIN
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use ringbolt_proto::etcdserverpb::WatchResponse;

    use super::*;
    use crate::LeaseId;

    /// Any run of events has prost's encoding, whichever of its values are shared, and a large
    /// value is never copied. A patch is expanded only when it is sent, and once for all batches.
    #[test]
    fn parts_equal_the_encoding_of_prost() {
        let large = Bytes::from(vec![7; WATCH_SHARED_VALUE_BYTES_MIN]);
        let (key, small, none) = (Bytes::from("k"), Bytes::from("v"), Bytes::new());
        let patch = Value::start_of(&large, large.len());
        let kv = |(value, lease)| {
            let (create, mod_, lease) = (Revision(0), Revision(2), LeaseId(lease));
            VersionRef { key: &key, create, mod_, version: 3, lease, value }
        };
        let [whole, small, none] = [&large, &small, &none].map(ValueRef::from);
        let events = [
            (EventType::Put, (whole, 0), Some((patch.get(), -5))),
            (EventType::Put, (small, 9), None),
            (EventType::Delete, (none, 0), Some((whole, 0))),
            (EventType::Put, (whole, 9), Some((small, 0))),
        ]
        .map(|(kind, new, old)| Change { kind, version: kv(new), previous: old.map(kv) });
        let mut builder = BatchBuilder::default();
        for event in &events {
            let before = builder.length();
            builder.push(&events[0]);
            builder.truncate(before);
            builder.append(&Batch::of_event(Revision(2), event));
        }
        let batch = builder.finish(Revision(2));
        let (copy, _) = (batch.clone(), batch.parts(1..4).count());
        assert!(matches!(&copy.shared[1].value, Content::Patch(it) if it.1.get().is_none()));
        let expanded = |batch: &Batch| batch.parts(0..1).nth(3).expect("the patch");
        assert_eq!(expanded(&batch).as_ptr(), expanded(&copy).as_ptr());
        for (from, to) in (0..=4).flat_map(|from| (from..=4).map(move |to| (from, to))) {
            let events = events[from..to].iter().map(Change::message).collect();
            let expected = WatchResponse { events, ..WatchResponse::default() }.encode_to_vec();
            assert_eq!(batch.parts(from..to).flatten().collect::<Vec<u8>>(), expected);
            assert_eq!(batch.size_of(from..to), expected.len());
        }
        assert_eq!(batch.parts(0..4).filter(|part| part.as_ptr() == large.as_ptr()).count(), 3);
        assert_eq!(batch.contiguous(), None);
        let (mut blocks, mut whole) = (BatchBuilder::default(), BatchBuilder::default());
        while whole.copied.len() < 3 * WATCH_BLOCK_BYTES {
            whole.append(&batch);
            blocks.append(&batch);
            blocks.close_full_block();
            assert!(blocks.copied.len() < WATCH_BLOCK_BYTES);
        }
        let [blocks, whole] = [blocks, whole].map(|builder| builder.finish(Revision(2)));
        let bytes = |batch: &Batch| Vec::from_iter(batch.parts(1..batch.count())).concat();
        assert!(bytes(&blocks) == bytes(&whole));
    }
}
