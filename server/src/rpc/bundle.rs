//! Batching of small response messages of one stream.
//!
//! gRPC messages are independent of frame boundaries, so one DATA frame can carry many of them.
//! Server and client then pay the per-frame cost once for the whole batch.
//!
//! ```text
//! | prefix (5) | message | prefix (5) | message | …
//! ```

use bytes::{Buf, Bytes};

use crate::grpc::framing::PREFIX_BYTES;
use crate::limits::{BUNDLE_MESSAGES_MAX, FRAME_SENT_BYTES_MAX};

/// A batch of length-prefixed messages. The sender reuses it for the next batch.
#[derive(Debug, Default)]
pub struct Bundle {
    bytes: Vec<u8>,
    count: usize,
    /// Size of the last message with its prefix, used as an estimate for the next one.
    last: usize,
}

impl Bundle {
    /// Reserves space for `count` messages of about `size` bytes, up to one frame.
    pub fn reserve(&mut self, count: usize, size: usize) {
        let count = count.min(BUNDLE_MESSAGES_MAX);
        let bytes = count.saturating_mul(size + PREFIX_BYTES).min(FRAME_SENT_BYTES_MAX);
        self.bytes.reserve_exact(bytes);
    }

    /// Adds a message. `write` must append the encoded message to the buffer it receives.
    pub fn add(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; PREFIX_BYTES]);
        write(&mut self.bytes);
        self.last = self.bytes.len() - start;
        let size = u32::try_from(self.last - PREFIX_BYTES).expect("bundled messages are small");
        self.bytes[start + 1..start + PREFIX_BYTES].copy_from_slice(&size.to_be_bytes());
        self.count += 1;
    }

    /// Whether another message of the same size as the last one fits in the frame.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.count < BUNDLE_MESSAGES_MAX && self.bytes.len() + self.last <= FRAME_SENT_BYTES_MAX
    }

    /// Total size of the messages with their prefixes, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// True if no message was added since the bundle was last sent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Empties the bundle. Returns the message count and the prefixed messages.
    pub(super) fn take(&mut self) -> (usize, Bytes) {
        let mut bytes = std::mem::take(&mut self.bytes);
        if bytes.capacity() > 2 * bytes.len() {
            // Too much was reserved. Queued output is charged by its length, so free the excess.
            bytes.shrink_to_fit();
        }
        (std::mem::take(&mut self.count), bytes.into())
    }
}

/// Splits the bytes of a bundle into messages without their prefixes.
pub(super) fn messages(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        bytes.advance(1);
        let size = usize::try_from(bytes.get_u32()).expect("a message fits the memory");
        Some(bytes.split_to(size))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages come out as they went in, and a full bundle does not exceed one frame.
    #[test]
    fn messages_round_trip() {
        let mut bundle = Bundle::default();
        for text in ["first", "", "third"] {
            bundle.add(|out| out.extend_from_slice(text.as_bytes()));
        }
        assert!(bundle.has_capacity());
        let (count, bytes) = bundle.take();
        assert_eq!((count, bytes.len()), (3, 3 * PREFIX_BYTES + 10));
        assert_eq!(messages(bytes).collect::<Vec<_>>(), ["first", "", "third"]);
        assert!(bundle.is_empty());
        while bundle.has_capacity() {
            bundle.add(|out| out.extend_from_slice(&[7; 1000]));
        }
        let (count, bytes) = bundle.take();
        assert_eq!((count, bytes.len()), (16, 16 * 1005));
    }
}
