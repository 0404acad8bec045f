//! Aligned buffers for direct I/O.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use crate::limits::DIRECT_ALIGN_BYTES;

/// An owned, zero-initialized, block-aligned byte buffer, as O_DIRECT requires (`open(2)`).
///
/// The capacity is fixed and a multiple of the block size. The buffer can be sent to other threads.
pub struct AlignedBuffer {
    start: NonNull<u8>,
    len: usize,
    capacity: usize,
}

impl AlignedBuffer {
    /// Allocates `len` zero bytes. The capacity is `len` rounded up to whole blocks.
    #[must_use]
    pub fn zeroed(len: usize) -> AlignedBuffer {
        let capacity = len.max(1).next_multiple_of(DIRECT_ALIGN_BYTES);
        let layout = Self::layout(capacity);
        // SAFETY: the layout has a size of at least one block, so it is not zero-sized.
        // JUSTIFICATION: `Vec<u8>` cannot promise an alignment of 4096.
        let start = unsafe { alloc_zeroed(layout) };
        let Some(start) = NonNull::new(start) else { handle_alloc_error(layout) };
        AlignedBuffer { start, len, capacity }
    }

    /// The largest length that `set_len` accepts, in bytes.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Sets the length without changing any byte. Bytes that were never written are zero.
    pub fn set_len(&mut self, len: usize) {
        assert!(len <= self.capacity, "length {len} over capacity {}", self.capacity);
        self.len = len;
    }

    fn layout(capacity: usize) -> Layout {
        Layout::from_size_align(capacity, DIRECT_ALIGN_BYTES).expect("a block-aligned layout")
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: `start` points to `capacity` initialised bytes owned by self, `len <= capacity`.
        // JUSTIFICATION: the memory comes directly from the allocator; no safe type owns it.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`; `&mut self` makes the access exclusive.
        // JUSTIFICATION: as in `deref`.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }
}

impl Drop for AlignedBuffer {
    fn drop(&mut self) {
        // SAFETY: allocated in `zeroed` with the same layout and not freed before.
        // JUSTIFICATION: as in `deref`.
        unsafe { dealloc(self.start.as_ptr(), Self::layout(self.capacity)) }
    }
}

// SAFETY: the buffer is the sole owner of its memory and has no interior mutability.
// JUSTIFICATION: `NonNull` is not `Send`, but buffers are sent to helper threads.
unsafe impl Send for AlignedBuffer {}

impl fmt::Debug for AlignedBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuffer({} of {} bytes)", self.len, self.capacity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new buffer is aligned and zeroed, and `set_len` preserves its contents.
    #[test]
    fn aligned_zeroed_and_writable() {
        let mut buffer = AlignedBuffer::zeroed(5000);
        assert_eq!(buffer.as_ptr().align_offset(DIRECT_ALIGN_BYTES), 0);
        assert_eq!((buffer.len(), buffer.capacity()), (5000, 8192));
        assert!(buffer.iter().all(|byte| *byte == 0));
        buffer[4999] = 7;
        buffer.set_len(8192);
        assert_eq!((buffer[4999], buffer[8191]), (7, 0));
    }
}
