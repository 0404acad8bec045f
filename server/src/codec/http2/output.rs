//! The output buffer. Small writes are coalesced, and large payloads are passed on without a copy.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::limits::{COPIED_PAYLOAD_BYTES_MAX, OUTPUT_SLICES_MAX, OUTPUT_TAIL_BYTES_MAX};

/// The coalescing buffer grows by this much at a time.
const TAIL_BYTES: usize = 4 * 1024;
/// A larger coalescing buffer is freed once it is empty, because an idle connection is not charged
/// for it.
const TAIL_KEPT_BYTES_MAX: usize = 2 * TAIL_BYTES;
/// An upper bound for the size of most small writes.
const SMALL_BYTES: usize = 256;

/// Encoded bytes that wait to be written to the socket, in order.
#[derive(Debug, Default)]
pub struct Output {
    slices: VecDeque<Bytes>,
    tail: BytesMut,
    /// `tail` is the rest of an allocation above [`TAIL_KEPT_BYTES_MAX`].
    is_tail_large: bool,
    size: usize,
    /// The bytes that `take` has moved out so far.
    taken: u64,
}

impl Output {
    /// Returns the number of buffered bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the number of bytes that were ever moved out.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// Calls `write` to append a few bytes to the coalescing buffer.
    pub fn write_small(&mut self, write: impl FnOnce(&mut BytesMut)) {
        self.write_sized(SMALL_BYTES, write);
    }

    /// Like [`Output::write_small`], for a write of about `size` bytes.
    pub fn write_sized(&mut self, size: usize, write: impl FnOnce(&mut BytesMut)) {
        if self.tail.capacity() - self.tail.len() < size {
            if self.tail.len() >= OUTPUT_TAIL_BYTES_MAX {
                let written = self.split_tail();
                self.slices.push_back(written);
            }
            self.tail.reserve(TAIL_BYTES);
        }
        let before = self.tail.len();
        write(&mut self.tail);
        self.size += self.tail.len() - before;
    }

    /// Appends payload. It is copied only if it is small.
    pub fn write_payload(&mut self, bytes: Bytes) {
        if bytes.len() <= COPIED_PAYLOAD_BYTES_MAX {
            return self.write_copy(&bytes);
        }
        self.size += bytes.len();
        if !self.tail.is_empty() {
            let written = self.split_tail();
            self.slices.push_back(written);
        }
        self.slices.push_back(bytes);
    }

    /// Appends a copy of `bytes`.
    pub fn write_copy(&mut self, bytes: &[u8]) {
        self.size += bytes.len();
        self.tail.extend_from_slice(bytes);
    }

    /// Moves as many slices into `into` as one vectored write accepts.
    #[inline]
    pub fn take(&mut self, into: &mut Vec<Bytes>) {
        while into.len() < OUTPUT_SLICES_MAX {
            let next = match self.slices.pop_front() {
                Some(next) => next,
                None if self.tail.is_empty() => {
                    if std::mem::take(&mut self.is_tail_large) {
                        self.tail = BytesMut::new();
                    }
                    return;
                }
                None => self.split_tail(),
            };
            self.size -= next.len();
            self.taken += next.len() as u64;
            into.push(next);
        }
    }

    #[inline]
    fn split_tail(&mut self) -> Bytes {
        self.is_tail_large |= self.tail.capacity() > TAIL_KEPT_BYTES_MAX;
        self.tail.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Order is preserved, small writes are coalesced, and a large payload is not copied.
    #[test]
    fn joins_small_and_passes_large() {
        let mut output = Output::default();
        output.write_small(|tail| tail.extend_from_slice(b"ab"));
        output.write_payload(Bytes::from_static(b"cd"));
        let large = Bytes::from(vec![7_u8; COPIED_PAYLOAD_BYTES_MAX + 1]);
        output.write_payload(large.clone());
        output.write_small(|tail| tail.extend_from_slice(b"ef"));
        assert_eq!(output.size(), 4 + large.len() + 2);
        let mut taken = Vec::new();
        output.take(&mut taken);
        assert_eq!(taken.len(), 3);
        assert_eq!((&taken[0][..], &taken[2][..]), (&b"abcd"[..], &b"ef"[..]));
        assert_eq!(taken[1].as_ptr(), large.as_ptr());
        assert_eq!(output.size(), 0);
    }

    #[test]
    fn only_a_small_buffer_is_kept_for_the_next_write() {
        let mut output = Output::default();
        for (responses, is_kept) in [(1, true), (500, false), (1, true)] {
            for _ in 0..responses {
                output.write_small(|tail| tail.extend_from_slice(&[7; 120]));
            }
            let mut taken = Vec::new();
            output.take(&mut taken);
            let last = taken.pop().expect("there is output");
            drop(taken);
            assert_eq!(!last.is_unique(), is_kept, "after {responses} responses");
        }
    }
}
