//! Small messages of one stream that leave together.
//!
//! gRPC does not care how messages lie in frames, so one DATA frame carries as many as fit: what a
//! frame costs on both sides is paid once for all of them.
//!
//! ```text
//! | prefix (5) | message | prefix (5) | message | …
//! ```

use bytes::{Buf, Bytes};

use crate::grpc::framing::PREFIX_BYTES;
use crate::limits::{BUNDLE_MESSAGES_MAX, FRAME_SENT_BYTES_MAX};

/// Encoded messages, one behind the other. Kept by who sends them, for the next ones.
#[derive(Debug, Default)]
pub struct Bundle {
    bytes: Vec<u8>,
    count: usize,
    /// Size of the last message with its prefix: the next is taken to be about as large.
    last: usize,
}

impl Bundle {
    /// Makes room for `count` messages of about `size` bytes, as far as they fit the frame.
    pub fn reserve(&mut self, count: usize, size: usize) {
        let count = count.min(BUNDLE_MESSAGES_MAX);
        let bytes = count.saturating_mul(size + PREFIX_BYTES).min(FRAME_SENT_BYTES_MAX);
        self.bytes.reserve_exact(bytes);
    }

    /// Adds a message: `write` puts it at the end of what it is given.
    pub fn add(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; PREFIX_BYTES]);
        write(&mut self.bytes);
        self.last = self.bytes.len() - start;
        let size = u32::try_from(self.last - PREFIX_BYTES).expect("bundled messages are small");
        self.bytes[start + 1..start + PREFIX_BYTES].copy_from_slice(&size.to_be_bytes());
        self.count += 1;
    }

    /// Whether one more message like the last still fits the frame.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.count < BUNDLE_MESSAGES_MAX && self.bytes.len() + self.last <= FRAME_SENT_BYTES_MAX
    }

    /// Bytes of the messages with their prefixes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there is no message in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// How many messages there are, and all of them with their prefixes.
    pub(super) fn take(&mut self) -> (usize, Bytes) {
        let mut bytes = std::mem::take(&mut self.bytes);
        if bytes.capacity() > 2 * bytes.len() {
            // Fewer came than were expected. What waits for its client holds what it is charged.
            bytes.shrink_to_fit();
        }
        (std::mem::take(&mut self.count), bytes.into())
    }
}

/// The messages of a bundle, each without its prefix.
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

    /// What was put in comes out, message by message, and a frame is not overfilled.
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
