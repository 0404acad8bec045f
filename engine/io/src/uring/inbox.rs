//! The received bytes of a stream that no op has taken yet. They are copied once, from the provided
//! buffers into the chunk that a read returns.

use std::collections::VecDeque;

use crate::limits::{READ_BYTES_MAX, RING_BUFFER_BYTES};

/// A stream's received but unread bytes, in non-empty chunks of at most `READ_BYTES_MAX` bytes.
#[derive(Default)]
pub(super) struct Inbox {
    full: VecDeque<Vec<u8>>,
    last: Vec<u8>,
    size: usize,
}

impl Inbox {
    pub(super) fn len(&self) -> usize {
        self.size
    }

    pub(super) fn is_empty(&self) -> bool {
        self.size == 0
    }

    /// Appends the contents of a provided buffer.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        let size = self.last.len() + bytes.len();
        if size > READ_BYTES_MAX {
            let next = Vec::with_capacity(READ_BYTES_MAX);
            self.full.push_back(std::mem::replace(&mut self.last, next));
        } else if size > self.last.capacity() && size > 2 * RING_BUFFER_BYTES {
            self.last.reserve_exact(READ_BYTES_MAX - self.last.len());
        } else if self.last.is_empty() && bytes.len() == RING_BUFFER_BYTES {
            self.last.reserve_exact(2 * RING_BUFFER_BYTES);
        }
        self.last.extend_from_slice(bytes);
        self.size += bytes.len();
    }

    /// Moves the first chunk to the end of `into`, and returns its size.
    pub(super) fn take(&mut self, into: &mut Vec<u8>) -> usize {
        let chunk = self.full.pop_front().unwrap_or_else(|| std::mem::take(&mut self.last));
        let count = chunk.len();
        self.size -= count;
        // Hand over the chunk itself only if it is not mostly empty: a request can hold on to its
        // receive buffer for a long time.
        if into.is_empty() && chunk.capacity() <= 4 * count.max(RING_BUFFER_BYTES) {
            *into = chunk;
        } else {
            into.extend_from_slice(&chunk);
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_return_all_bytes_in_order_and_in_fitting_buffers() {
        let sent: Vec<u8> = (0..=250).cycle().take(3 * READ_BYTES_MAX + 100).collect();
        for step in [100, 5000, RING_BUFFER_BYTES] {
            let (mut inbox, mut received) = (Inbox::default(), Vec::new());
            sent.chunks(step).for_each(|bytes| inbox.push(bytes));
            assert_eq!(inbox.len(), sent.len());
            while !inbox.is_empty() {
                let mut read = Vec::new();
                let count = inbox.take(&mut read);
                assert!((1..=READ_BYTES_MAX).contains(&count) && count == read.len());
                assert!(read.capacity() <= 4 * count.max(RING_BUFFER_BYTES));
                received.extend(read);
            }
            assert_eq!((received == sent, inbox.take(&mut Vec::new())), (true, 0));
        }
    }
}
