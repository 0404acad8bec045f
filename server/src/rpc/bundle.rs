//! Batches the small responses of one stream.
//!
//! A stream with many watchers sends many small responses, and each frame has a fixed cost for both
//! the server and the client. gRPC messages are independent of frame boundaries, so one DATA frame
//! can carry a whole batch:
//!
//! ```text
//! | prefix (5) | header | watch id | events | prefix (5) | header | watch id | events | …
//! ```
//!
//! A response that differs from the previous one only in its watch id is stored as just that id.
//! The connection's shard makes the copies, so the events cross shards only once for all those
//! watchers.

use std::ops::Range;

use bytes::Bytes;
use ringbolt_engine::watch::{watch_id, watch_id_bytes};
use smallvec::SmallVec;

use crate::codec::grpc::framing::{PREFIX_BYTES, prefix, split_first};
use crate::limits::{BUNDLE_MESSAGES_MAX, FRAME_SENT_BYTES_MAX};

/// A batch of responses. It may cross shards.
#[derive(Debug, Default)]
pub struct Bundle {
    /// The responses from `add`, with their prefixes.
    bytes: Vec<u8>,
    /// The watch ids from `repeat`.
    ids: Vec<i64>,
    /// The responses that are repeated, each with the number of its ids.
    repeated: SmallVec<(Parts, usize), 1>,
    /// The last response in `bytes`.
    last: Parts,
    count: usize,
    size: usize,
}

/// Where the header and the events of a response are in `Bundle::bytes`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Parts {
    header: Range<usize>,
    events: Range<usize>,
}

impl Bundle {
    /// Adds a response. `header` and `events` are its encoded fields before and after the watch id.
    pub fn add(&mut self, header: &[u8], id: i64, events: &[u8]) {
        let header_at = self.bytes.len() + PREFIX_BYTES;
        self.size += write(&mut self.bytes, header, id, events);
        self.count += 1;
        let end = self.bytes.len();
        let (header, events) = (header_at..header_at + header.len(), end - events.len()..end);
        self.last = Parts { header, events };
    }

    /// Adds a response of any kind that is already encoded, and returns its size with its prefix.
    pub fn add_encoded(&mut self, message: &[u8]) -> usize {
        // Protobuf leaves out a watch id of 0.
        self.add(message, 0, &[]);
        PREFIX_BYTES + message.len()
    }

    /// Adds the last response again, for the watcher `id`.
    pub fn repeat(&mut self, id: i64) {
        assert!(!self.is_empty(), "a response was added before");
        match self.repeated.last_mut() {
            Some((parts, count)) if *parts == self.last => *count += 1,
            _ => self.repeated.push((self.last.clone(), 1)),
        }
        self.ids.push(id);
        self.size += PREFIX_BYTES + self.last.header.len() + self.last.events.len();
        self.size += watch_id_bytes(id);
        self.count += 1;
    }

    /// Whether another response of the same size as the last one fits in the frame.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        let last = PREFIX_BYTES + self.last.events.end - self.last.header.start;
        self.count < BUNDLE_MESSAGES_MAX && self.size + last <= FRAME_SENT_BYTES_MAX
    }

    /// Total size of the responses with their prefixes, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// True if there is no response.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the number of responses in the bundle, and their encoding, in which each response
    /// has its gRPC message prefix.
    pub(super) fn encode(self) -> (usize, Bytes) {
        if self.ids.is_empty() {
            return (self.count, self.bytes.into());
        }
        let (mut out, mut ids) = (Vec::with_capacity(self.size), self.ids.into_iter());
        let mut copied = 0;
        for (Parts { header, events }, count) in self.repeated {
            out.extend_from_slice(&self.bytes[copied..events.end]);
            copied = events.end;
            let (header, events) = (&self.bytes[header], &self.bytes[events]);
            for id in ids.by_ref().take(count) {
                write(&mut out, header, id, events);
            }
        }
        out.extend_from_slice(&self.bytes[copied..]);
        assert_eq!(out.len(), self.size);
        (self.count, out.into())
    }

    /// The responses, one by one and without their prefixes.
    pub(super) fn messages(self) -> impl Iterator<Item = Bytes> {
        let (count, mut bytes) = self.encode();
        (0..count).map(move |_| split_first(&mut bytes))
    }
}

/// Appends a response with its prefix, and returns the size of both.
fn write(out: &mut Vec<u8>, header: &[u8], id: i64, events: &[u8]) -> usize {
    let size = header.len() + watch_id_bytes(id) + events.len();
    out.reserve(PREFIX_BYTES + size);
    out.extend_from_slice(&prefix(size));
    out.extend_from_slice(header);
    watch_id(id, out);
    out.extend_from_slice(events);
    PREFIX_BYTES + size
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A repeated response equals an added one, for ids of any length, and is stored only once.
    #[test]
    fn repeating_equals_adding() {
        let runs: [(&[u8], &[i64]); 5] =
            [(b"a", &[1]), (b"bb", &[0, 300, -1]), (b"", &[7, 0]), (b"c", &[2]), (b"dd", &[3])];
        let (mut repeating, mut adding) = (Bundle::default(), Bundle::default());
        for (events, ids) in runs {
            repeating.add(b"header", ids[0], events);
            ids[1..].iter().for_each(|id| repeating.repeat(*id));
            ids.iter().for_each(|id| adding.add(b"header", *id, events));
        }
        assert_eq!(repeating.bytes.iter().filter(|byte| **byte == b'h').count(), runs.len());
        assert_eq!(repeating.size(), adding.bytes.len());
        let messages: Vec<Bytes> = repeating.messages().collect();
        assert_eq!(messages[..2], [&b"header\x10\x01a"[..], b"headerbb"]);
        assert_eq!(messages, adding.messages().collect::<Vec<_>>());
    }

    /// A full bundle does not exceed one frame.
    #[test]
    fn a_full_bundle_fits_a_frame() {
        let mut bundle = Bundle::default();
        bundle.add(&[], 0, &[7; 1000]);
        while bundle.has_capacity() {
            bundle.repeat(0);
        }
        let (count, bytes) = bundle.encode();
        assert_eq!((count, bytes.len()), (16, 16 * 1005));
    }
}
