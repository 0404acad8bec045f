//! Checks the events of a watch stream as its bytes arrive. It reads only tags, lengths and
//! numbers, and skips keys and values without copying them.

use crate::client::PREFIX_BYTES;

// Field numbers. Source: etcd's rpc.proto and kv.proto.
const RESPONSE_CREATED: u64 = 3;
const RESPONSE_CANCELED: u64 = 4;
const RESPONSE_EVENTS: u64 = 11;
const EVENT_KV: u64 = 2;
const EVENT_PREV_KV: u64 = 3;
const KV_MOD_REVISION: u64 = 3;
const KV_VERSION: u64 = 4;

/// What one watcher has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Responses that confirm a watcher.
    pub created: usize,
    /// Why no further events are expected.
    pub failure: Option<&'static str>,
    /// Complete events, each with a higher revision than the one before.
    pub events: u64,
    /// The number of counted events that replace a value but lack `prev_kv`.
    pub without_previous: u64,
}

/// The messages that the scanner looks into.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Response,
    Event,
    KeyValue,
}

/// The meaning of the number that is being read.
#[derive(Clone, Copy, Default)]
enum Number {
    #[default]
    Tag,
    ValueOf(u64),
    LengthOf(u64),
}

/// The fields of the event that is being read.
#[derive(Default)]
struct Event {
    revision: u64,
    version: u64,
    has_previous: bool,
}

/// An incremental parser for the `WatchResponse` messages of a watcher.
#[derive(Default)]
pub struct Scanner {
    /// The result so far.
    pub tally: Tally,
    /// The number of bytes consumed.
    position: u64,
    /// The position at which parsing continues.
    skip_to: u64,
    /// The unfinished messages, outermost first, with the positions of their ends.
    open: Vec<(Level, u64)>,
    meaning: Number,
    /// The unfinished varint or gRPC prefix, and its number of bytes so far.
    number: u64,
    number_bytes: usize,
    event: Event,
    last_revision: u64,
}

impl Scanner {
    /// Consumes the next bytes of the stream, which may be split anywhere.
    pub fn scan(&mut self, mut bytes: &[u8]) {
        while self.tally.failure.is_none() {
            let to_skip = self.skip_to.saturating_sub(self.position);
            let skipped = usize::try_from(to_skip).unwrap_or(usize::MAX).min(bytes.len());
            self.position += skipped as u64;
            while let Some((level, _)) = self.open.pop_if(|(_, end)| *end <= self.position) {
                if level == Level::Event {
                    self.count_event();
                }
            }
            let Some((&byte, rest)) = bytes[skipped..].split_first() else { return };
            bytes = rest;
            self.position += 1;
            match self.open.last() {
                Some(&(level, _)) => self.varint_byte(level, byte),
                None => self.prefix_byte(byte),
            }
        }
    }

    fn prefix_byte(&mut self, byte: u8) {
        self.number = self.number << 8 | u64::from(byte);
        self.number_bytes += 1;
        if self.number_bytes == PREFIX_BYTES {
            let end = self.position + self.take_number();
            self.open.push((Level::Response, end));
        }
    }

    fn varint_byte(&mut self, level: Level, byte: u8) {
        self.number |= u64::from(byte & 0x7f) << (7 * self.number_bytes).min(63);
        self.number_bytes += 1;
        if byte >= 0x80 {
            return;
        }
        let number = self.take_number();
        match std::mem::take(&mut self.meaning) {
            Number::Tag if number & 7 == 0 => self.meaning = Number::ValueOf(number >> 3),
            Number::Tag if number & 7 == 2 => self.meaning = Number::LengthOf(number >> 3),
            Number::Tag => self.tally.failure = Some("a response is malformed"),
            Number::ValueOf(field) => self.value(level, field, number),
            Number::LengthOf(field) => self.enter(level, field, number),
        }
    }

    fn take_number(&mut self) -> u64 {
        self.number_bytes = 0;
        std::mem::take(&mut self.number)
    }

    fn value(&mut self, level: Level, field: u64, value: u64) {
        match (level, field) {
            (Level::Response, RESPONSE_CREATED) => self.tally.created += 1,
            (Level::Response, RESPONSE_CANCELED) => {
                self.tally.failure =
                    Some("the watcher was canceled; it may be behind a compaction");
            }
            (Level::KeyValue, KV_MOD_REVISION) => self.event.revision = value,
            (Level::KeyValue, KV_VERSION) => self.event.version = value,
            _ => {}
        }
    }

    /// Opens or skips a field of `length` bytes.
    fn enter(&mut self, level: Level, field: u64, length: u64) {
        let end = self.position.saturating_add(length);
        self.event.has_previous |= (level, field) == (Level::Event, EVENT_PREV_KV);
        match (level, field) {
            (Level::Response, RESPONSE_EVENTS) => self.open.push((Level::Event, end)),
            (Level::Event, EVENT_KV) => self.open.push((Level::KeyValue, end)),
            _ => self.skip_to = end,
        }
    }

    fn count_event(&mut self) {
        let event = std::mem::take(&mut self.event);
        if event.revision <= self.last_revision {
            self.tally.failure = Some("an event is repeated or out of order");
            return;
        }
        self.last_revision = event.revision;
        self.tally.events += 1;
        self.tally.without_previous += u64::from(event.version > 1 && !event.has_previous);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use ringbolt_proto::etcdserverpb::WatchResponse;
    use ringbolt_proto::mvccpb::{Event, KeyValue};

    use super::{Scanner, Tally};
    use crate::client::prefixed;

    /// Encodes a response with an event for each `(revision, version, has prev_kv)`.
    fn events(list: &[(i64, i64, bool)]) -> Vec<u8> {
        let kv = |mod_revision, version| KeyValue {
            key: "key".into(),
            value: vec![0x5a; 200].into(),
            mod_revision,
            version,
            ..KeyValue::default()
        };
        let event = |&(revision, version, has_previous): &(i64, i64, bool)| Event {
            kv: Some(kv(revision, version)),
            prev_kv: has_previous.then(|| kv(1, 1)),
            ..Event::default()
        };
        let events = list.iter().map(event).collect();
        encode(&WatchResponse { watch_id: -1, events, ..WatchResponse::default() })
    }

    fn encode(response: &WatchResponse) -> Vec<u8> {
        prefixed(&response.encode_to_vec())
    }

    fn tally(stream: &[u8], part_bytes: usize) -> Tally {
        let mut scanner = Scanner::default();
        stream.chunks(part_bytes).for_each(|part| scanner.scan(part));
        scanner.tally
    }

    #[test]
    fn complete_events_are_counted_however_the_stream_is_split() {
        let stream = [
            encode(&WatchResponse { created: true, ..WatchResponse::default() }),
            events(&[(2, 1, false), (300, 2, true)]),
            encode(&WatchResponse::default()),
            events(&[(70_000, 3, false), (70_001, 4, true)]),
        ]
        .concat();
        let all = Tally { created: 1, failure: None, events: 4, without_previous: 1 };
        for size in 1..=stream.len() {
            assert_eq!(tally(&stream, size), all, "in parts of {size}");
            assert_eq!(tally(&stream[..stream.len() - 1], size), Tally { events: 3, ..all });
        }
    }

    #[test]
    fn a_repeated_event_or_a_cancellation_ends_the_count() {
        let canceled = encode(&WatchResponse { canceled: true, ..WatchResponse::default() });
        for fault in [events(&[(5, 2, true)]), canceled] {
            let found =
                tally(&[events(&[(5, 2, true)]), fault, events(&[(6, 3, true)])].concat(), 7);
            assert!(found.failure.is_some() && found.events == 1, "{found:?}");
        }
    }
}
