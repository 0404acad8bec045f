//! Keeps heartbeats and votes from waiting behind large entries.
//!
//! On a slow network, sending one large entry can take longer than an election timeout. So the
//! *link* between two members has two connections, each with a bounded queue.
//!
//! The *data* connection carries appends, proposals and the frames that must not overtake them. All
//! other frames take the *control* connection, so they never wait for a large frame, whether in a
//! queue, in a socket's buffers or in the reader. Frames are in order only within one connection.
//!
//! Invariants:
//! - PL1 The data connection serves the ordered queue, and the control connection the urgent one.
//! - PL2 `ordered_bytes` is the size of that queue. If it were too high, the queue would seem full
//!   and drop frames for ever.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_consensus::MessageKind;
use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;
use ringbolt_io::net::Segments;

use super::format::encode;
use super::frame::{Frame, Hello};
use super::transport::Transport;
use crate::limits::{
    PEER_FRAME_BYTES_MAX, PEER_INBOX_BYTES_MAX, PEER_PING_INTERVAL, PEER_QUEUE_BYTES_MAX,
    PEER_WRITE_BYTES,
};

/// The established connections to one process of a peer. They are closed together.
pub(super) struct Link {
    id: u64,
    pub(super) run: u64,
    pub(super) advertised: Vec<String>,
    /// Of two links that were dialed at the same time, both sides keep the preferred one.
    pub(super) is_preferred: bool,
    pub(super) since: MonoTime,
    control: Endpoint,
    data: Endpoint,
    last_ping: Cell<MonoTime>,
    queues: RefCell<Queues>,
    is_closed: Cell<bool>,
}

/// One of the connections of a link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    Control,
    Data,
}

/// This member's end of a connection.
#[derive(Default)]
pub(super) struct Endpoint {
    /// Empty until the connection is attached. Its frames are queued meanwhile.
    transport: OnceCell<Rc<dyn Transport>>,
    pub(super) last_received: Cell<MonoTime>,
    /// Wakes the reader when the inbox has capacity again, or the link is closed.
    pub(super) resume: Notify,
    /// Wakes the writer.
    wake: Notify,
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
    /// A link to the sender of `hello`, without connections.
    pub(super) fn new(hello: &Hello, is_preferred: bool, now: MonoTime) -> Link {
        let endpoint = || Endpoint { last_received: Cell::new(now), ..Endpoint::default() };
        Link {
            id: hello.link_id,
            run: hello.run,
            advertised: hello.advertised.clone(),
            is_preferred,
            since: now,
            control: endpoint(),
            data: endpoint(),
            last_ping: Cell::new(now),
            queues: RefCell::default(),
            is_closed: Cell::new(false),
        }
    }

    pub(super) fn endpoint(&self, lane: Lane) -> &Endpoint {
        match lane {
            Lane::Control => &self.control,
            Lane::Data => &self.data,
        }
    }

    /// The link's id, while it waits for its data connection.
    pub(super) fn awaited_id(&self) -> Option<u64> {
        (self.data.transport.get().is_none() && !self.is_closed()).then_some(self.id)
    }

    /// Takes a connection into use. Returns false if the link has that one already, or is closed.
    pub(super) fn attach(&self, lane: Lane, transport: Rc<dyn Transport>) -> bool {
        !self.is_closed() && self.endpoint(lane).transport.set(transport).is_ok()
    }

    /// Queues a frame and returns its size; `None` if its queue is full.
    pub(super) fn push(&self, frame: &Frame) -> Option<usize> {
        use MessageKind::{Append, Commit, TimeoutNow};
        let is_ordered = match frame {
            Frame::Raft(message) => matches!(message.kind, Append | Commit | TimeoutNow),
            other => matches!(other, Frame::Forward(..) | Frame::Members(_) | Frame::Ping),
        };
        self.push_to(if is_ordered { Lane::Data } else { Lane::Control }, frame)
    }

    /// Queues a ping on each connection, and returns their size. The two connections retransmit
    /// independently, so a lost packet holds up only one of them.
    pub(super) fn ping_both(&self) -> usize {
        [Lane::Control, Lane::Data].iter().filter_map(|it| self.push_to(*it, &Frame::Ping)).sum()
    }

    fn push_to(&self, lane: Lane, frame: &Frame) -> Option<usize> {
        let is_ordered = lane == Lane::Data;
        let mut queues = self.queues.borrow_mut();
        let is_full = match is_ordered {
            // Dropping a forwarded proposal closes the link, so proposals get extra room to queue
            // behind a frame of any size.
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
            self.data.wake.notify();
        } else {
            queues.urgent_bytes += size;
            queues.urgent.extend(buffers);
            self.control.wake.notify();
        }
        Some(size)
    }

    /// Writes to an attached connection until the link is closed.
    pub(super) async fn write(self: Rc<Self>, lane: Lane) {
        let endpoint = self.endpoint(lane);
        let transport = endpoint.transport.get().expect("the connection is attached");
        while !self.is_closed.get() {
            let buffers = self.take_write(lane);
            if buffers.is_empty() {
                endpoint.wake.notified().await;
            } else if transport.write(buffers).await.is_err() {
                // Leave the link open, so that the reader still gets what the peer sent before it
                // went away.
                return;
            }
        }
    }

    fn take_write(&self, lane: Lane) -> Vec<Bytes> {
        let mut queues = self.queues.borrow_mut();
        if lane == Lane::Control {
            queues.urgent_bytes = 0;
            return std::mem::take(&mut queues.urgent);
        }
        let (mut buffers, mut taken) = (Vec::new(), 0);
        while let Some((frame, size)) = queues.ordered.pop_front_if(|_| taken < PEER_WRITE_BYTES) {
            taken += size;
            buffers.extend(frame);
        }
        queues.ordered_bytes -= taken;
        assert_eq!(queues.ordered.is_empty(), queues.ordered_bytes == 0, "PL2");
        buffers
    }

    /// Whether the data connection is due for a ping, which the caller then sends.
    pub(super) fn take_ping(&self, now: MonoTime) -> bool {
        let is_due = now.since(self.last_ping.get()) >= PEER_PING_INTERVAL;
        if is_due {
            self.last_ping.set(now);
        }
        is_due
    }

    /// When bytes last arrived on the connection that has been silent for longer.
    pub(super) fn last_received(&self) -> MonoTime {
        self.control.last_received.get().min(self.data.last_received.get())
    }

    /// When bytes last arrived on either connection.
    pub(super) fn last_heard(&self) -> MonoTime {
        self.control.last_received.get().max(self.data.last_received.get())
    }

    /// The kernel's counts for both connections together, if it has them.
    pub(super) fn segments(&self) -> Option<Segments> {
        let control = self.control.transport.get()?.segments()?;
        let data = self.data.transport.get()?.segments()?;
        Some(Segments {
            received: control.received + data.received,
            unacknowledged: control.unacknowledged + data.unacknowledged,
        })
    }

    pub(super) fn resume_reading(&self) {
        self.control.resume.notify();
        self.data.resume.notify();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// Closes the connections and ends their tasks.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        for endpoint in [&self.control, &self.data] {
            if let Some(transport) = endpoint.transport.get() {
                transport.shutdown();
            }
            endpoint.wake.notify();
        }
        self.resume_reading();
    }
}
