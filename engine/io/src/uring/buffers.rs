//! The ring of provided buffers that the kernel receives socket data into
//! (`io_uring_register_buf_ring(3)`).
//!
//! ```text
//! driver ──provide──► ring entry ──publish──► kernel ──CQE with buffer id──► driver (`bytes`)
//! ```
//! The buffers are shared by all streams, so an idle connection holds none.

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::IoUring;
use io_uring::types::BufRingEntry;

use crate::buffer::AlignedBuffer;
use crate::limits::{RING_BUFFER_BYTES, RING_BUFFERS};

/// The buffer group id that all receives select from.
pub(super) const GROUP: u16 = 0;

const RING_BYTES: usize = RING_BUFFERS as usize * size_of::<BufRingEntry>();

/// The provided buffers and their ring. It must be dropped after the io_uring it is registered
/// with.
pub(super) struct BufferRing {
    /// One page larger than the ring, so that the ring can start on a page boundary, at `start`.
    ring: AlignedBuffer,
    start: usize,
    memory: AlignedBuffer,
    tail: u16,
}

impl BufferRing {
    /// Registers the buffer ring with `uring` and provides all buffers.
    pub(super) fn register(uring: &IoUring) -> io::Result<BufferRing> {
        // The kernel requires a page-aligned ring, and ARM pages can be 16 or 64 KiB.
        let page_bytes = rustix::param::page_size();
        let ring = AlignedBuffer::zeroed(RING_BYTES + page_bytes);
        let start = ring.as_ptr().align_offset(page_bytes);
        let memory = AlignedBuffer::zeroed(RING_BUFFERS as usize * RING_BUFFER_BYTES);
        let address = ring[start..].as_ptr() as u64;
        // SAFETY: the address is page-aligned, and the RING_BUFFERS entries from there lie within
        // `ring`. That memory outlives the registration, because the owner drops the io_uring
        // first.
        // JUSTIFICATION: there is no safe API for memory that is shared with the kernel.
        unsafe {
            uring.submitter().register_buf_ring_with_flags(address, RING_BUFFERS, GROUP, 0)?;
        }
        let mut buffers = BufferRing { ring, start, memory, tail: 0 };
        for id in 0..RING_BUFFERS {
            buffers.provide(id);
        }
        buffers.publish();
        Ok(buffers)
    }

    /// Returns the `count` bytes that the kernel received into buffer `id`.
    pub(super) fn bytes(&self, id: u16, count: usize) -> &[u8] {
        assert!(count <= RING_BUFFER_BYTES, "{count} bytes exceed a provided buffer");
        let start = usize::from(id) * RING_BUFFER_BYTES;
        &self.memory[start..start + count]
    }

    /// Returns a buffer to the ring. The kernel can use it after `publish`.
    pub(super) fn provide(&mut self, id: u16) {
        assert!(id < RING_BUFFERS, "buffer id {id} is out of range");
        let index = usize::from(self.tail & (RING_BUFFERS - 1));
        let start = usize::from(id) * RING_BUFFER_BYTES;
        let address = self.memory[start..].as_mut_ptr() as u64;
        // SAFETY: `index` is below RING_BUFFERS, so the entry lies inside `ring`, which is
        // page-aligned; the kernel does not read an entry at or past the published tail.
        // JUSTIFICATION: as in `register`.
        let entry = unsafe { &mut *self.entries().add(index) };
        entry.set_addr(address);
        entry.set_len(u32::try_from(RING_BUFFER_BYTES).expect("a few KiB"));
        entry.set_bid(id);
        self.tail = self.tail.wrapping_add(1);
    }

    fn entries(&mut self) -> *mut BufRingEntry {
        self.ring[self.start..].as_mut_ptr().cast()
    }

    /// Makes all buffers provided so far visible to the kernel.
    pub(super) fn publish(&mut self) {
        let start = self.entries();
        // SAFETY: the tail lies in the unused field of the first entry; it is two-byte aligned and
        // only this thread writes it.
        // JUSTIFICATION: the kernel reads it at any time, so it must be an atomic store.
        let tail = unsafe { AtomicU16::from_ptr(BufRingEntry::tail(start).cast_mut()) };
        tail.store(self.tail, Ordering::Release);
    }
}
