//! Makes an etcd member look like any other peer to the replica. The link translates between our
//! frames and etcd's messages, and holds the two streams and the bounded queue of messages to etcd.
//!
//! Two things differ from our own protocol. etcd has no message that only announces a commit, so
//! its followers learn of a commit from an empty append. And etcd would apply a repeated proposal
//! twice, so after a change of leader a proposal is not sent again, but fails with an unknown
//! result.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_consensus::MessageKind;
use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;

use super::http::{self, Http, chunk};
use super::{FromEtcd, wire};
use crate::limits::{
    ETCD_KEEP_ALIVE_INTERVAL, ETCD_POSTS_MAX, ETCD_REQUESTS_MAX, ETCD_REUSE_TIME_MAX,
    ETCD_STALE_STREAM_TIMES, PEER_FRAME_BYTES_MAX, PEER_INBOX_BYTES_MAX, PEER_QUEUE_BYTES_MAX,
    PEER_REDIAL_MIN, PEER_SILENCE_MAX, PEER_WRITE_BYTES,
};
use crate::peer::frame::Frame;
use crate::peer::loss::LinkEnd;
use crate::peer::network::{Event, Network};
use crate::peer::transport::Transport;
use crate::state::etcd::Dialect;
use crate::types::MemberId;

/// The size of the number that is put before the context of etcd's `ReadIndex` request.
const READ_NUMBER_BYTES: usize = 8;

/// The long-lived connections of a link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    /// This member has requested this stream, and reads etcd's messages from it.
    Inbound = 0,
    /// etcd has requested this stream, and reads this member's messages from it.
    Outbound = 1,
    /// etcd's `msgapp`. It carries only keep-alives, without which etcd counts us as inactive.
    Unused = 2,
}

#[derive(Default)]
pub(super) struct EtcdLink {
    /// The dialect of the etcd release that the peer has last reported.
    pub(super) dialect: Cell<Dialect>,
    streams: [RefCell<Option<Rc<dyn Transport>>>; 3],
    /// When the link last got a stream while it had none.
    since: Cell<MonoTime>,
    /// The times at which the stream `Unused` is ended, so that etcd opens it again.
    renewals: RefCell<VecDeque<MonoTime>>,
    queue: RefCell<VecDeque<Vec<u8>>>,
    queued_bytes: Cell<usize>,
    wake: Notify,
    is_closed: Cell<bool>,
    /// Connections for further requests, each with its URL and the start of its last request.
    pub(super) idle: RefCell<Vec<(Http, String, MonoTime)>>,
    /// Counts the requests in progress: each holds a clone.
    pub(super) requests: Rc<()>,
}

impl EtcdLink {
    pub(super) fn active_since(&self) -> Option<MonoTime> {
        let is_active = self.stream(Stream::Inbound).or(self.stream(Stream::Outbound)).is_some();
        is_active.then_some(self.since.get())
    }

    fn stream(&self, which: Stream) -> Option<Rc<dyn Transport>> {
        self.streams[which as usize].borrow().clone()
    }

    /// Takes a stream into use, in place of the previous one.
    pub(super) fn attach(&self, which: Stream, transport: Rc<dyn Transport>, now: MonoTime) {
        if self.is_closed.get() {
            return;
        }
        self.since.set(self.active_since().unwrap_or(now));
        self.streams[which as usize].replace(Some(transport)).inspect(|old| old.shutdown());
        self.wake.notify();
    }

    /// Closes all connections. etcd opens its streams again at once.
    fn reset(&self) {
        self.streams.iter().filter_map(RefCell::take).for_each(|stream| stream.shutdown());
        self.idle.take();
    }

    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.reset();
        self.wake.notify();
    }

    pub(super) fn keep_idle(&self, http: Http, url: String, used: MonoTime) {
        if http.is_idle() && self.idle.borrow().len() < ETCD_REQUESTS_MAX {
            self.idle.borrow_mut().push((http, url, used));
        }
    }

    /// Takes an idle connection that etcd is not about to close. Retrying after a failure is no
    /// alternative, because etcd may have acted on the request.
    pub(super) fn take_idle(&self, now: MonoTime) -> Option<(Http, String)> {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|(.., used)| now.since(*used) < ETCD_REUSE_TIME_MAX);
        idle.pop().map(|(http, url, _)| (http, url))
    }

    fn push(&self, message: Vec<u8>) -> bool {
        let mut queue = self.queue.borrow_mut();
        let is_posted = self.stream(Stream::Outbound).is_none();
        if self.queued_bytes.get() > PEER_QUEUE_BYTES_MAX
            || (is_posted && queue.len() >= ETCD_POSTS_MAX)
        {
            return false;
        }
        self.queued_bytes.update(|bytes| bytes + message.len());
        queue.push_back(message);
        self.wake.notify();
        true
    }

    fn pop(&self) -> Option<Vec<u8>> {
        let message = self.queue.borrow_mut().pop_front()?;
        self.queued_bytes.update(|bytes| bytes - message.len());
        Some(message)
    }

    /// The next messages for the stream, each after its length.
    fn take_write(&self) -> Vec<Bytes> {
        let mut out = Vec::new();
        while let Some(message) = (out.len() < PEER_WRITE_BYTES).then(|| self.pop()).flatten() {
            out.extend_from_slice(&(message.len() as u64).to_be_bytes());
            out.extend(message);
        }
        vec![out.into()]
    }
}

impl Network {
    /// Queues a frame for an etcd member, if it has a meaning there. Returns the size.
    pub(in crate::peer) fn send_to_etcd(&self, to: MemberId, frame: &Frame) -> Option<usize> {
        let (link, own) = (self.etcd_link(to)?, self.local.borrow().as_ref()?.identity.member_id);
        let messages: Vec<_> = match frame {
            Frame::Raft(message) if message.kind == MessageKind::ReadIndexResponse => {
                let context = Bytes::copy_from_slice(message.context.get(READ_NUMBER_BYTES..)?);
                vec![wire::encode(&ringbolt_consensus::Message { context, ..message.clone() })?]
            }
            Frame::Raft(message) => wire::encode(message).into_iter().collect(),
            Frame::Forward(_, commands) => {
                commands.iter().filter_map(|(_, it)| wire::encode_proposal(own, to, it)).collect()
            }
            _ => return None,
        };
        let size = messages.iter().map(Vec::len).sum();
        messages.into_iter().all(|message| link.push(message)).then_some(size)
    }

    /// Sends the queued messages until the link is closed. A message that fails is dropped, and
    /// never repeated (EP1).
    pub(super) async fn write_to_etcd(self: Rc<Self>, peer: MemberId, link: Rc<EtcdLink>) {
        let mut kept_alive = self.io.now();
        while !link.is_closed.get() {
            let since = self.io.now().since(kept_alive);
            if since >= ETCD_KEEP_ALIVE_INTERVAL {
                kept_alive = self.io.now();
                let keep_alive = wire::framed(wire::KEEP_ALIVE.into()).into();
                self.write_stream(&link, Stream::Outbound, keep_alive).await;
                self.write_stream(&link, Stream::Unused, vec![Bytes::from_static(&[0])]).await;
                if link.renewals.borrow_mut().pop_front_if(|at| *at <= kept_alive).is_some() {
                    self.write_stream(&link, Stream::Unused, Vec::new()).await;
                    link.streams[Stream::Unused as usize].take();
                }
            } else if link.queue.borrow().is_empty() {
                let pause = ETCD_KEEP_ALIVE_INTERVAL.saturating_sub(since);
                self.io.timeout(pause, link.wake.notified()).await;
            } else if link.stream(Stream::Outbound).is_some() {
                self.write_stream(&link, Stream::Outbound, link.take_write()).await;
            } else if let Some(message) = link.pop()
                && self.post_message(peer, message).await.is_err()
            {
                while link.stream(Stream::Outbound).is_none() && link.pop().is_some() {}
                self.count(peer, |status| status.send_failures += 1);
            }
        }
    }

    async fn write_stream(&self, link: &EtcdLink, which: Stream, buffers: Vec<Bytes>) {
        let Some(stream) = link.stream(which) else { return };
        if http::write(&self.io, &*stream, chunk(buffers)).await.is_err() {
            stream.shutdown();
            let mut current = link.streams[which as usize].borrow_mut();
            current.take_if(|current| Rc::ptr_eq(current, &stream));
        }
    }

    /// Reads the stream from `peer` until it ends.
    pub(super) async fn read_from_etcd(&self, peer: MemberId, link: &EtcdLink, mut http: Http) {
        link.attach(Stream::Inbound, http.transport.clone(), self.io.now());
        // The peer may still hold a stream of the etcd process that ran here before. When a write
        // to that fails, it counts this member as inactive until it opens a stream itself. So end
        // one stream at each time by which that write may have failed, and etcd opens it again.
        link.renewals.replace(ETCD_STALE_STREAM_TIMES.map(|time| self.io.now() + time).into());
        tracing::info!("peer-id" = %peer, kind = "etcd", "peer became active");
        let (mut pending, mut waits_since) = (Vec::new(), self.io.now());
        let (error, is_invalid) = loop {
            match http.piece().await {
                _ if link.is_closed.get() => return,
                Ok(Some(piece)) => pending.extend(piece),
                Ok(None) => break ("the stream has ended".to_owned(), false),
                Err(error) => break (error, false),
            }
            if let Err(error) = self.take_messages(peer, &mut pending) {
                break (format!("invalid data on its stream ({error}); see its log"), true);
            }
            self.wait_for_inbox().await;
            waits_since = self.io.now();
        };
        link.reset();
        if !is_invalid || self.should_warn(&format!("{peer} {error}")) {
            tracing::warn!("peer-id" = %peer, error, "peer became inactive");
        }
        self.count(peer, |status| {
            status.disconnects += 1;
            status.receive_failures += u64::from(is_invalid);
        });
        let is_silent = self.io.now().since(waits_since) >= PEER_SILENCE_MAX;
        let end = if is_silent { LinkEnd::Stalled } else { LinkEnd::Closed };
        self.push(peer, Event::Disconnected(end), 0);
    }

    pub(super) async fn wait_for_inbox(&self) {
        while self.inbox_bytes.get() > PEER_INBOX_BYTES_MAX {
            self.io.sleep(PEER_REDIAL_MIN / 20).await;
        }
    }

    /// Passes on the whole messages at the start of `pending`.
    fn take_messages(&self, peer: MemberId, pending: &mut Vec<u8>) -> Result<(), String> {
        let mut rest = &pending[..];
        while let Some((length, after)) = rest.split_first_chunk() {
            let size = usize::try_from(u64::from_be_bytes(*length)).unwrap_or(usize::MAX);
            if size > PEER_FRAME_BYTES_MAX {
                return Err("a message too large".into());
            }
            let Some((message, after)) = after.split_at_checked(size) else { break };
            self.take_message(peer, message)?;
            rest = after;
        }
        let used = pending.len() - rest.len();
        pending.drain(..used);
        if pending.is_empty() {
            pending.shrink_to(8 * PEER_WRITE_BYTES);
        }
        Ok(())
    }

    pub(super) fn take_message(&self, peer: MemberId, bytes: &[u8]) -> Result<(), String> {
        self.count(peer, |status| status.received_bytes += bytes.len() as u64);
        let Some(link) = self.etcd_link(peer) else { return Ok(()) };
        let Some(mut received) = wire::decode(bytes, peer, link.dialect.get())? else {
            return Ok(());
        };
        // Raft identifies a read by its context, but etcd repeats the context when it retries. So
        // prefix it with a unique number.
        if let FromEtcd::Raft(message) = &mut received
            && message.kind == MessageKind::ReadIndex
        {
            self.etcd.last_read.update(|number| number + 1);
            let number: [u8; READ_NUMBER_BYTES] = self.etcd.last_read.get().to_be_bytes();
            message.context = [&number, &message.context[..]].concat().into();
        }
        self.push(peer, Event::Etcd(received), bytes.len());
        Ok(())
    }
}
