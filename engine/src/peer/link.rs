//! The sending side of a link: two bounded queues, of which the urgent one goes first.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_consensus::MessageKind;
use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;

use super::format::encode;
use super::frame::Frame;
use super::transport::Transport;
use crate::limits::{
    PEER_FRAME_BYTES_MAX, PEER_INBOX_BYTES_MAX, PEER_QUEUE_BYTES_MAX, PEER_WRITE_BYTES,
};

/// An established connection to one run of one peer.
pub(super) struct Link {
    transport: Rc<dyn Transport>,
    pub(super) run: u64,
    /// Of two links that were dialed at the same time, both sides keep the preferred one.
    pub(super) is_preferred: bool,
    pub(super) since: MonoTime,
    pub(super) last_received: Cell<MonoTime>,
    /// Wakes the reader when the inbox has capacity again, or the link is closed.
    pub(super) resume: Notify,
    queues: RefCell<Queues>,
    wake: Notify,
    is_closed: Cell<bool>,
}

#[derive(Default)]
struct Queues {
    urgent: Vec<Bytes>,
    urgent_bytes: usize,
    /// Appends, proposals and what must not overtake them, each with its size.
    ordered: VecDeque<(Vec<Bytes>, usize)>,
    ordered_bytes: usize,
}

impl Link {
    pub(super) fn new(
        transport: Rc<dyn Transport>,
        run: u64,
        is_preferred: bool,
        now: MonoTime,
    ) -> Link {
        Link {
            transport,
            run,
            is_preferred,
            since: now,
            last_received: Cell::new(now),
            resume: Notify::default(),
            queues: RefCell::default(),
            wake: Notify::default(),
            is_closed: Cell::new(false),
        }
    }

    /// Queues a frame and returns its size; `None` if its queue is full.
    pub(super) fn push(&self, frame: &Frame) -> Option<usize> {
        use MessageKind::{Append, Commit, TimeoutNow};
        let is_ordered = match frame {
            Frame::Raft(message) => matches!(message.kind, Append | Commit | TimeoutNow),
            other => matches!(other, Frame::Forward(..) | Frame::Members(_)),
        };
        let mut queues = self.queues.borrow_mut();
        let is_full = match is_ordered {
            // A dropped proposal costs the link, so those may queue behind one of any size.
            true if matches!(frame, Frame::Forward(..)) => {
                queues.ordered_bytes > PEER_QUEUE_BYTES_MAX + PEER_FRAME_BYTES_MAX
            }
            true => queues.ordered_bytes > PEER_QUEUE_BYTES_MAX,
            false => queues.urgent_bytes > PEER_INBOX_BYTES_MAX,
        };
        if is_full {
            return None;
        }
        let buffers = encode(frame);
        let size = buffers.iter().map(Bytes::len).sum();
        if is_ordered {
            queues.ordered_bytes += size;
            queues.ordered.push_back((buffers, size));
        } else {
            queues.urgent_bytes += size;
            queues.urgent.extend(buffers);
        }
        self.wake.notify();
        Some(size)
    }

    /// Writes the queues until the link is closed.
    pub(super) async fn write(self: Rc<Self>) {
        while !self.is_closed.get() {
            let buffers = self.take_write();
            if buffers.is_empty() {
                self.wake.notified().await;
            } else if self.transport.write(buffers).await.is_err() {
                // The reader still gets what the peer sent before it went away.
                return;
            }
        }
    }

    fn take_write(&self) -> Vec<Bytes> {
        let mut queues = self.queues.borrow_mut();
        let mut buffers = std::mem::take(&mut queues.urgent);
        queues.urgent_bytes = 0;
        let mut taken = 0;
        while let Some((frame, size)) = queues.ordered.pop_front_if(|_| taken < PEER_WRITE_BYTES) {
            taken += size;
            buffers.extend(frame);
        }
        queues.ordered_bytes -= taken;
        buffers
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// Closes the connection and ends both of its tasks.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.transport.shutdown();
        self.wake.notify();
        self.resume.notify();
    }
}
