//! Keeps heartbeats and votes from waiting behind large entries.
//!
//! On a slow network, sending one large entry can take longer than an election timeout. So the
//! *link* between two members has two connections, each with a bounded queue.
//!
//! The *data* connection carries appends, proposals and the frames that must not overtake them. All
//! other frames take the *control* connection, so they never wait for a large frame, whether in a
//! queue, in a socket's buffers or in the reader. Frames are in order only within one connection.
//!
//! A link to an earlier release has no data connection. Its control connection serves both queues,
//! the urgent one first.
//!
//! Invariants:
//! - PL1 Only one connection serves the ordered queue, and a link has a data connection only for
//!   that purpose.
//! - PL2 `ordered_bytes` is the size of that queue. If it were too high, the queue would seem full
//!   and drop frames for ever.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_consensus::MessageKind;
use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;

use super::format::encode;
use super::frame::{Frame, Hello};
use super::transport::Transport;
use crate::limits::{
    PEER_FRAME_BYTES_MAX, PEER_INBOX_BYTES_MAX, PEER_PING_INTERVAL, PEER_QUEUE_BYTES_MAX,
    PEER_WRITE_BYTES,
};

/// The established connections to one process of a peer. They are closed together.
pub(super) struct Link {
    /// `None` if the link has no data connection.
    id: Option<u64>,
    pub(super) run: u64,
    pub(super) told_run: Option<u64>,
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
            told_run: hello.told_run(),
            advertised: hello.advertised.clone().unwrap_or_default(),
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

    /// The connection that serves the ordered queue.
    fn ordered_lane(&self) -> Lane {
        if self.id.is_some() { Lane::Data } else { Lane::Control }
    }

    /// The link's id, while it waits for its data connection.
    pub(super) fn awaited_id(&self) -> Option<u64> {
        self.id.filter(|_| self.data.transport.get().is_none() && !self.is_closed())
    }

    /// Takes a connection into use. Returns false if the link has that one already, or is closed.
    pub(super) fn attach(&self, lane: Lane, transport: Rc<dyn Transport>) -> bool {
        assert!(lane == Lane::Control || lane == self.ordered_lane(), "PL1: the link has no id");
        !self.is_closed() && self.endpoint(lane).transport.set(transport).is_ok()
    }

    /// Queues a frame and returns its size; `None` if its queue is full.
    pub(super) fn push(&self, frame: &Frame) -> Option<usize> {
        use MessageKind::{Append, Commit, TimeoutNow};
        let is_ordered = match frame {
            Frame::Raft(message) => matches!(message.kind, Append | Commit | TimeoutNow),
            other => matches!(other, Frame::Forward(..) | Frame::Members(_) | Frame::Ping),
        };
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
            self.endpoint(self.ordered_lane()).wake.notify();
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
        let (mut queues, mut buffers) = (self.queues.borrow_mut(), Vec::new());
        if lane == Lane::Control {
            buffers = std::mem::take(&mut queues.urgent);
            queues.urgent_bytes = 0;
        }
        if lane != self.ordered_lane() {
            return buffers;
        }
        let mut taken = 0;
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
        let is_due = self.id.is_some() && now.since(self.last_ping.get()) >= PEER_PING_INTERVAL;
        if is_due {
            self.last_ping.set(now);
        }
        is_due
    }

    /// When bytes last arrived on the connection that has been silent for longer.
    pub(super) fn last_received(&self) -> MonoTime {
        let ordered = self.endpoint(self.ordered_lane());
        self.control.last_received.get().min(ordered.last_received.get())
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
