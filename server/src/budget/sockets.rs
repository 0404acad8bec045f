//! The kernel's memory for the clients' sockets, which a control group counts against the process.
//!
//! Measuring a socket is a system call, so a socket is measured only if it has moved data, or held
//! some the last time. This memory does not count towards the budget's `Fill`. It can only
//! trigger `eviction`.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;

use ringbolt_io::{Io, Stream};

use super::BudgetShare;
use crate::limits::{
    SOCKET_BYTES, SOCKET_UNSENT_BYTES_MIN, SOCKET_UNSENT_DIVISOR, SOCKETS_PER_STEP,
};

/// The sockets of one share that are due to be measured.
#[derive(Default)]
pub(super) struct Sockets(RefCell<Vec<Weak<SocketMeter>>>);

impl Sockets {
    pub(super) async fn measure(&self, io: &Io) {
        for step in self.0.take().chunks(SOCKETS_PER_STEP) {
            step.iter().filter_map(Weak::upgrade).for_each(|meter| meter.measure());
            io.defer().await;
        }
    }
}

/// Counts the kernel's memory for one socket until it is dropped.
pub struct SocketMeter {
    share: Rc<BudgetShare>,
    stream: Stream,
    bytes: Cell<usize>,
    /// What the kernel's buffers held at the last measurement, plus all bytes read or written
    /// since. Once this exceeds `SOCKET_BYTES`, the socket is in its share's list of [`Sockets`] to
    /// measure.
    moved_bytes: Cell<usize>,
    /// The size of the write in progress. Its bytes may reach the kernel only after a measurement,
    /// so they are carried over to the next one.
    writing_bytes: Cell<usize>,
    is_aborted: Cell<bool>,
}

/// See [`SocketMeter::on_write`].
pub struct Writing<'a>(&'a SocketMeter);

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.0.writing_bytes.set(0);
    }
}

impl SocketMeter {
    /// Starts counting the kernel's memory for `stream`, and limits its unsent data. Returns `None`
    /// if the budget has a fixed size.
    #[must_use]
    pub fn new(share: &Rc<BudgetShare>, stream: &Stream) -> Option<Rc<SocketMeter>> {
        share.budget.memory.as_ref()?;
        let free_bytes = share.budget.free_bytes.load(Ordering::Relaxed);
        let unsent = (free_bytes / SOCKET_UNSENT_DIVISOR).max(SOCKET_UNSENT_BYTES_MIN);
        stream.limit_unsent(u32::try_from(unsent).unwrap_or(u32::MAX));
        let (bytes, moved_bytes, writing_bytes, is_aborted) = Default::default();
        let meter = SocketMeter {
            share: share.clone(),
            stream: stream.clone(),
            bytes,
            moved_bytes,
            writing_bytes,
            is_aborted,
        };
        meter.set(SOCKET_BYTES);
        share.budget.sockets_count.fetch_add(1, Ordering::Relaxed);
        Some(Rc::new(meter))
    }

    /// Records a read.
    #[inline]
    pub fn on_read(self: &Rc<Self>, bytes: usize) {
        self.add_moved(bytes);
        self.share.on_growth(bytes);
    }

    /// Records a write, which lasts until the result is dropped.
    #[inline]
    #[must_use]
    pub fn on_write<'a>(self: &'a Rc<Self>, bytes: usize) -> Writing<'a> {
        self.add_moved(bytes);
        self.share.on_growth(bytes);
        self.writing_bytes.set(bytes);
        Writing(self)
    }

    /// The memory at the last measurement.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Whether the kernel would keep data worth counting if the socket were closed now.
    #[must_use]
    pub fn has_unsent(&self) -> bool {
        !self.is_aborted.get()
            && self.moved_bytes.get() > SOCKET_BYTES
            && self.stream.buffers().send_bytes > SOCKET_BYTES
    }

    /// Records that closing will discard the unsent data.
    pub fn on_abort(&self) {
        self.is_aborted.set(true);
    }

    fn add_moved(self: &Rc<Self>, bytes: usize) {
        let before = self.moved_bytes.replace(self.moved_bytes.get() + bytes);
        if before <= SOCKET_BYTES && before + bytes > SOCKET_BYTES {
            self.share.sockets.0.borrow_mut().push(Rc::downgrade(self));
        }
    }

    fn measure(self: &Rc<Self>) {
        let buffers = self.stream.buffers();
        let bytes = buffers.receive_bytes + buffers.send_bytes;
        self.set(SOCKET_BYTES + bytes);
        self.moved_bytes.set(0);
        self.add_moved(bytes + self.writing_bytes.get());
    }

    fn set(&self, bytes: usize) {
        let change = bytes.wrapping_sub(self.bytes.replace(bytes));
        if change != 0 {
            self.share.budget.kernel_bytes.fetch_add(change, Ordering::Relaxed);
        }
    }
}

impl Drop for SocketMeter {
    fn drop(&mut self) {
        self.set(0);
        self.share.budget.sockets_count.fetch_sub(1, Ordering::Relaxed);
    }
}
