//! Lets other threads wake a shard that may be parked in the kernel.
//!
//! ```text
//! shard:  parked = true   ─► check `notified` again ─► wait on the eventfd ─► parked = false
//! waker:  notified = true ─► if parked: clear it and write to the eventfd
//! ```
//! Both sides store, fence and then load (sequentially consistent), so at least one of them sees
//! the other's store and no wakeup is lost. While the shard is running, a notification costs two
//! atomic operations and no system call.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::event::{EventfdFlags, eventfd};

/// The wakeup state shared between one shard and all other threads.
pub(crate) struct Wakeup {
    notified: AtomicBool,
    parked: AtomicBool,
    event: OwnedFd,
}

impl Wakeup {
    /// The eventfd is never read: it is polled edge-triggered, and each write raises a new edge.
    pub(crate) fn new() -> io::Result<Arc<Wakeup>> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Arc::new(Wakeup {
            notified: AtomicBool::new(false),
            parked: AtomicBool::new(false),
            event,
        }))
    }

    /// The eventfd that the driver must include in its waits.
    pub(crate) fn event(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }

    /// Stores a notification and unparks the shard. Callable from any thread.
    pub(crate) fn notify(&self) {
        self.notified.store(true, Ordering::SeqCst);
        self.interrupt();
    }

    /// Unparks the shard without storing a notification. Helper threads call it after queuing a
    /// result.
    pub(crate) fn interrupt(&self) {
        std::sync::atomic::fence(Ordering::SeqCst);
        if self.parked.load(Ordering::SeqCst) && self.parked.swap(false, Ordering::SeqCst) {
            // EAGAIN means that the counter is full, so the eventfd is already readable.
            let _ = rustix::io::write(&self.event, &1u64.to_ne_bytes());
        }
    }

    /// Consumes the pending notification and returns whether there was one. Called on the shard.
    pub(crate) fn take(&self) -> bool {
        self.notified.load(Ordering::SeqCst) && self.notified.swap(false, Ordering::SeqCst)
    }

    /// Whether a notification is pending. Called on the shard.
    pub(crate) fn is_notified(&self) -> bool {
        self.notified.load(Ordering::SeqCst)
    }

    /// Announces that the shard is about to block. Afterwards the shard must check again for
    /// notifications and results, and must not block if it finds any.
    pub(crate) fn begin_park(&self) {
        self.parked.store(true, Ordering::SeqCst);
        std::sync::atomic::fence(Ordering::SeqCst);
    }

    /// Announces that the shard is running again.
    pub(crate) fn end_park(&self) {
        self.parked.store(false, Ordering::SeqCst);
    }
}
