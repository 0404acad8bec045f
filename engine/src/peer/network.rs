//! Stands between the replica's loop, which must never wait, and the connections to its peers.
//!
//! A [`Network`] holds the links of one keyspace. The replica sends a frame by putting it into a
//! link's queue. The links' readers put what they receive into one inbox, which the replica drains
//! in its next turn. The readers pause while that inbox is full.
//!
//! Invariants:
//! - PN1 A link is open exactly as long as it is the current link of its peer, so the reader of an
//!   old link never closes a newer one.
//! - PN2 A peer has a link in this protocol or in etcd's, never in both.
//! - PN3 `inbox_bytes` is the size of the inbox. If it were too high, the readers would pause for
//!   ever.
//! - PN4 A paused network has no link, in either protocol.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::local::{Notify, until_cancelled};
use ringbolt_io::{Io, MonoTime, TaskHandle, WarningLimiter};

use super::claim::Claim;
use super::connection::Connection;
use super::detector::{Detector, screen};
use super::etcd::{EtcdPeers, FromEtcd, Protocol};
use super::frame::{Frame, Hello, Refusal};
use super::link::{Lane, Link};
use super::loss::{LinkEnd, learn_addresses};
use super::modes::warn_of_unsafe_peer;
use super::siblings::Siblings;
use super::standing::{Admitted, Standing};
use super::transport::Dialer;
use crate::limits::{
    PEER_CONNECT_TIMEOUT, PEER_INBOX_BYTES_MAX, PEER_REDIAL_MAX, PEER_REDIAL_MIN, PEER_SILENCE_MAX,
    PEER_WARNING_INTERVAL,
};
use crate::state::Members;
use crate::types::MemberId;
use crate::wal::{Identity, Mode};

/// The state of one peer, and counters since this process started.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "each field is named after its metric")]
pub struct PeerStatus {
    pub id: MemberId,
    pub is_connected: bool,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Frames dropped because the peer was not connected or its queue was full.
    pub send_failures: u64,
    /// Links that ended with an invalid frame.
    pub receive_failures: u64,
    pub disconnects: u64,
    /// On the leader, the index up to which the peer's log is known to match.
    pub matched: Option<u64>,
    /// By how many committed entries the peer is behind, if this member knows.
    pub lag: Option<u64>,
    /// By how much its wall clock is ahead, or behind if negative; 0 if that is tolerable.
    pub clock_drift_s: f64,
    pub snapshots_sent: u64,
    pub snapshot_send_failures: u64,
    pub is_sending_snapshot: bool,
    pub snapshots_received: u64,
    pub snapshot_receive_failures: u64,
    pub is_receiving_snapshot: bool,
}

/// What the handshake needs to know about this member.
pub(crate) struct Local {
    pub(crate) identity: Identity,
    pub(crate) run: u64,
    pub(crate) mode: Mode,
    pub(crate) advertised: Vec<String>,
    pub(crate) members: Members,
    pub(crate) is_blank: bool,
    pub(crate) is_intact: bool,
    pub(crate) entry_bytes_max: u64,
    /// `None` unless the cluster is mixed.
    pub(crate) has_met_etcd: Option<bool>,
    pub(crate) in_doubt: Option<u64>,
    /// Returns what this member currently tells peers about its history and its log.
    pub(crate) claim: Box<dyn Fn() -> Claim>,
    /// Compares a peer's history with this member's. It runs between two turns of the replica's
    /// loop.
    pub(crate) judge: Box<dyn Fn(&Hello) -> Verdict>,
}

/// Whether a peer is admitted. The text of a refusal is logged on both sides.
pub(crate) type Verdict = Result<(), (Refusal, String)>;

/// An item of the inbox. The items of one connection are in the order in which they happened.
pub(crate) enum Event {
    /// There is a new link to the peer. The fields are the id of the peer's process and what the
    /// peer claims about its history.
    Connected(u64, Claim),
    Disconnected(LinkEnd),
    /// The peer process that had the link has ended, has had no link for an election timeout, or
    /// runs on a machine that has stopped answering a quorum.
    Lost,
    Frame(Frame),
    /// The peer has refused this member because of its identity or its data.
    Refused(Refusal, Option<Claim>),
    /// A process that was refused as a copy of the peer holds the log up to this index, and the
    /// process at the peer's URL does not.
    Outrun(u64),
    Etcd(FromEtcd),
}

#[derive(Default)]
pub(super) struct Peer {
    pub(super) link: Option<Rc<Link>>,
    /// Identifies the peer process of the latest link.
    pub(super) run: u64,
    pub(super) admitted: Option<Admitted>,
    /// The version of the peer's own member list, and the URLs in it at which the peer was found.
    pub(super) found_at: (u64, Vec<String>),
    pub(super) status: PeerStatus,
    is_dialed: bool,
    /// Wakes the task that dials.
    unlinked: Rc<Notify>,
    /// Since when the peer has had a link without interruption.
    active_since: MonoTime,
}

/// The time limits that scale with the election timeout.
#[derive(Clone, Copy, Default)]
pub(crate) struct Timeouts {
    pub(super) election: Duration,
}

impl Timeouts {
    /// The limit for connecting and for the handshake. It is short, so that after a URL that does
    /// not answer, the next one is still tried in time.
    pub(crate) fn connect(self) -> Duration {
        PEER_CONNECT_TIMEOUT.max(self.election / 5)
    }

    /// The limit for a pause in a snapshot transfer, which cannot resume over another connection.
    pub(crate) fn transfer(self) -> Duration {
        PEER_SILENCE_MAX.max(self.election)
    }
}

/// The peer connections of one keyspace. It lives on the keyspace's home shard.
pub struct Network {
    pub(super) io: Io,
    pub(super) dialer: Rc<dyn Dialer>,
    pub(super) keyspace: RefCell<String>,
    pub(crate) timeouts: Cell<Timeouts>,
    /// `None` until the replica has started, and after it has closed.
    pub(crate) local: RefCell<Option<Local>>,
    /// The answer to peers while `local` is `None`.
    pub(crate) absence: Cell<Refusal>,
    /// While this is set, no link is made or accepted. To the peers, that is a partition.
    pub(crate) is_paused: Cell<bool>,
    pub(crate) detector: Detector,
    pub(crate) siblings: Siblings,
    pub(crate) standing: Cell<Standing>,
    /// Wakes the task that maintains the marker file of a copy, when `standing` or the member list
    /// has changed.
    pub(crate) on_standing: Notify,
    pub(super) peers: RefCell<BTreeMap<MemberId, Peer>>,
    inbox: RefCell<VecDeque<(MemberId, Event, usize)>>,
    pub(super) inbox_bytes: Cell<usize>,
    pub(crate) etcd: EtcdPeers,
    pub(crate) on_event: RefCell<Rc<Notify>>,
    /// The latest connection on which a leader offers a snapshot.
    pub(super) offer: RefCell<Option<(MemberId, Connection)>>,
    pub(super) on_offer: Notify,
    /// Counts the handshakes in progress: each holds a clone.
    pub(super) handshakes: Rc<()>,
    warnings: WarningLimiter,
    tasks: RefCell<Vec<TaskHandle>>,
}

impl Network {
    /// A network without links. `Replica::start` takes it into use.
    #[must_use]
    pub fn new(io: Io, dialer: Rc<dyn Dialer>) -> Rc<Network> {
        Rc::new(Network {
            io,
            dialer,
            keyspace: RefCell::default(),
            timeouts: Cell::default(),
            local: RefCell::default(),
            absence: Cell::new(Refusal::Later),
            is_paused: Cell::new(false),
            detector: Detector::default(),
            siblings: Siblings::default(),
            standing: Cell::default(),
            on_standing: Notify::default(),
            peers: RefCell::default(),
            inbox: RefCell::default(),
            inbox_bytes: Cell::new(0),
            etcd: EtcdPeers::default(),
            on_event: RefCell::default(),
            offer: RefCell::default(),
            on_offer: Notify::default(),
            handshakes: Rc::default(),
            warnings: WarningLimiter::new(),
            tasks: RefCell::default(),
        })
    }

    /// Returns whether to log a warning about `topic` now, which is false if it was logged
    /// recently.
    pub(crate) fn should_warn(&self, topic: &str) -> bool {
        self.warnings.admits(topic, self.io.now(), PEER_WARNING_INTERVAL)
    }

    pub(crate) fn configure(&self, keyspace: &str, election_timeout: Duration) {
        keyspace.clone_into(&mut self.keyspace.borrow_mut());
        self.timeouts.set(Timeouts { election: election_timeout });
    }

    pub(super) fn is_default(&self) -> bool {
        *self.keyspace.borrow() == "default"
    }

    /// Spawns a task that `close` aborts.
    pub(crate) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + 'static) {
        let handle = self.io.spawn(name, task);
        let mut tasks = self.tasks.borrow_mut();
        if tasks.len() == tasks.capacity() {
            tasks.retain(|task| !task.is_finished());
            // Make room for as many tasks again. Otherwise thousands of lease tasks could be
            // scanned at each spawn.
            let alive = tasks.len();
            tasks.reserve(alive);
        }
        tasks.push(handle);
    }

    /// Keeps a link to each other member of `members`. A link to a former member stays until it
    /// closes, so that the member can learn of its removal.
    pub(crate) fn set_members(self: &Rc<Self>, members: &Members) {
        let own = {
            let mut local = self.local.borrow_mut();
            let Some(local) = local.as_mut() else { return };
            local.members = members.clone();
            local.identity.member_id
        };
        self.on_standing.notify();
        let mut peers = self.peers.borrow_mut();
        peers.retain(|id, peer| peer.link.is_some() || members.get(*id).is_some());
        for member in members.iter().filter(|member| member.id != own) {
            let peer = peers.entry(member.id).or_default();
            if !std::mem::replace(&mut peer.is_dialed, true) {
                self.spawn(
                    "peer-dial",
                    self.clone().keep_dialing(member.id, peer.unlinked.clone()),
                );
            }
        }
    }

    async fn keep_dialing(self: Rc<Self>, peer: MemberId, unlinked: Rc<Notify>) {
        let mut pause = PEER_REDIAL_MIN;
        while self.local.borrow().as_ref().is_some_and(|own| own.members.get(peer).is_some()) {
            if self.has_link(peer) {
                pause = PEER_REDIAL_MIN;
                let check = async {
                    self.io.sleep(PEER_REDIAL_MAX).await;
                    self.check_linked(peer).await;
                };
                until_cancelled(unlinked.notified(), check).await;
                continue;
            }
            if self.standing.get() == Standing::Unknown || self.is_paused.get() {
                self.io.sleep(PEER_REDIAL_MAX / 4).await;
                continue;
            }
            let run_before = self.peers.borrow().get(&peer).map(|peer| peer.run);
            let began = self.io.now();
            match self.connect(peer, false).await {
                Ok((connection, hello, url)) => {
                    // Drop the response if another process of the peer has linked meanwhile: a dead
                    // process must not replace its successor.
                    let run_now = self.peers.borrow().get(&peer).map(|peer| peer.run);
                    if (run_now == run_before || run_now == Some(hello.run))
                        && let Some(link) = self.add_link(connection, &hello, hello.to < peer)
                    {
                        self.peer_mut(peer).admitted = Some(Admitted::at_url(hello.run));
                        self.complete_link(peer, link, &url).await;
                    }
                }
                Err(error) if error.is_http() && self.admits_etcd() && !self.is_copy() => {
                    let since = self.io.now();
                    if self.follow_etcd(peer).await && self.io.now().since(since) > PEER_REDIAL_MAX
                    {
                        pause = PEER_REDIAL_MIN;
                    }
                }
                // After a timeout, dial again at once. A peer that restarts without its data waits
                // only briefly for this dial before it serves.
                Err(_) if self.io.now().since(began) >= PEER_CONNECT_TIMEOUT => continue,
                Err(_) => {}
            }
            self.io.sleep(pause).await;
            pause = (pause * 2).min(PEER_REDIAL_MAX);
        }
    }

    /// Adds the data connection to a link that was dialed at `url`, or else closes the link.
    async fn complete_link(self: &Rc<Self>, peer: MemberId, link: Rc<Link>, url: &str) {
        let Some(link_id) = link.awaited_id() else { return };
        match self.connect_data(url, link_id).await {
            Ok(connection) => self.attach(peer, link, Lane::Data, connection),
            // Another link may have replaced it meanwhile.
            Err(_) if link.is_closed() => {}
            Err(error) => {
                self.disconnect(peer, LinkEnd::Closed, &format!("no second connection: {error}"))
            }
        }
    }

    /// The link with this id, if it waits for its data connection.
    pub(super) fn awaiting(&self, link_id: u64) -> Option<(MemberId, Rc<Link>)> {
        let peers = self.peers.borrow();
        let mut links = peers.iter().filter_map(|(id, peer)| Some((*id, peer.link.clone()?)));
        links.find(|(_, link)| link.awaited_id() == Some(link_id))
    }

    /// Whether `peer` has a link in Ringbolt's own protocol.
    pub(crate) fn has_link(&self, peer: MemberId) -> bool {
        self.link(peer).is_some()
    }

    pub(super) fn link(&self, peer: MemberId) -> Option<Rc<Link>> {
        self.peers.borrow().get(&peer)?.link.clone()
    }

    pub(super) fn peer_mut(&self, id: MemberId) -> RefMut<'_, Peer> {
        RefMut::map(self.peers.borrow_mut(), |peers| peers.entry(id).or_default())
    }

    /// Starts a link with its control connection. It replaces a link to the same peer process,
    /// unless both sides dialed at once and the current link is the preferred one.
    pub(super) fn add_link(
        self: &Rc<Self>,
        from: Connection,
        hello: &Hello,
        is_preferred: bool,
    ) -> Option<Rc<Link>> {
        let (id, now) = (hello.sender.member_id, self.io.now());
        // Check these again, because each may have changed while the response was sent.
        if self.is_copy() || self.is_paused.get() || self.check_run(hello).is_err() {
            return None;
        }
        if let Some(old) = self.link(id) {
            let is_rival = old.run == hello.run && now.since(old.since) < PEER_CONNECT_TIMEOUT;
            if is_rival && old.is_preferred && !is_preferred {
                return None;
            }
            old.close();
        }
        self.forget_etcd(id);
        let link = Rc::new(Link::new(hello, is_preferred, now));
        {
            let mut peer = self.peer_mut(id);
            if peer.link.replace(link.clone()).is_none() || peer.run != hello.run {
                tracing::info!("peer-id" = %id, "peer became active");
                // Start scripts wait for this line of etcd, to learn that the member is admitted.
                tracing::info!(
                    "local-member-id" = %hello.to,
                    "remote-peer-id" = %id,
                    "established TCP streaming connection with remote peer"
                );
                warn_of_unsafe_peer(self, hello);
                peer.active_since = now;
            }
            if peer.run != hello.run {
                self.push(id, Event::Lost, 0);
            }
            peer.run = hello.run;
        }
        self.push(id, Event::Connected(hello.run, hello.claim), 0);
        self.attach(id, link.clone(), Lane::Control, from);
        self.spawn("peer-lookup", learn_addresses(self.clone(), id, Rc::downgrade(&link)));
        Some(link)
    }

    /// Starts to write and read a connection of `link`.
    pub(super) fn attach(
        self: &Rc<Self>,
        id: MemberId,
        link: Rc<Link>,
        lane: Lane,
        from: Connection,
    ) {
        if link.attach(lane, from.transport.clone()) {
            assert!(!self.is_copy(), "ST1: a marked copy has a link to {id}");
            assert!(!self.is_paused.get(), "PN4: a link to {id}");
            assert_eq!(self.protocol(id), Protocol::Native, "PN2: {id} has two links");
            self.spawn("peer-write", link.clone().write(lane));
            self.spawn("peer-read", self.clone().read(id, link, lane, from));
        }
    }

    async fn read(
        self: Rc<Self>,
        id: MemberId,
        link: Rc<Link>,
        lane: Lane,
        mut connection: Connection,
    ) {
        let endpoint = link.endpoint(lane);
        let (cause, is_invalid) = loop {
            match connection.take_frame() {
                _ if link.is_closed() => return,
                Ok(Some((frame, size))) => {
                    self.count(id, |status| status.received_bytes += size as u64);
                    if screen(&self, id, link.run, &frame) && !matches!(frame, Frame::Ping) {
                        self.push(id, Event::Frame(frame), size);
                    }
                }
                Ok(None) if self.inbox_bytes.get() > PEER_INBOX_BYTES_MAX => {
                    endpoint.resume.notified().await;
                }
                Ok(None) => match connection.fill().await {
                    Ok(()) => endpoint.last_received.set(self.io.now()),
                    Err(cause) => break (cause, false),
                },
                Err(cause) => break (cause, true),
            }
        };
        if !link.is_closed() {
            assert!(self.link(id).is_some_and(|it| Rc::ptr_eq(&it, &link)), "PN1: a stray link");
            self.count(id, |status| status.receive_failures += u64::from(is_invalid));
            self.disconnect(id, LinkEnd::Closed, &cause);
        }
    }

    /// Closes the link to a peer. It is dialed again if it is a member.
    pub(crate) fn disconnect(&self, id: MemberId, end: LinkEnd, error: &str) {
        let unlink = |peer: &mut Peer| peer.link.take().inspect(|_| peer.unlinked.notify());
        let link = self.peers.borrow_mut().get_mut(&id).and_then(unlink);
        let Some(link) = link else { return };
        assert!(!link.is_closed(), "PN1: {id} has kept a closed link");
        link.close();
        // This is etcd's line. Its level is lower here, so that a person gets only one warning.
        let lost = "lost TCP streaming connection with remote peer";
        tracing::info!("remote-peer-id" = %id, error, "{lost}");
        tracing::warn!("peer-id" = %id, error, "peer became inactive");
        self.count(id, |status| status.disconnects += 1);
        self.push(id, Event::Disconnected(end), 0);
    }

    /// Closes each link with a connection on which nothing has arrived for too long, and pings the
    /// others. Any bytes count as an arrival, even an incomplete frame.
    pub(crate) fn close_silent(&self, tick: Duration) {
        let (now, limit) = (self.io.now(), PEER_SILENCE_MAX.max(3 * tick));
        for id in self.connected() {
            let Some(link) = self.link(id) else { continue };
            if now.since(link.last_received()) > limit {
                self.disconnect(id, LinkEnd::Stalled, "the peer has been silent for too long");
            } else if link.take_ping(now) {
                self.send(id, &Frame::Ping);
            }
        }
    }

    pub(super) fn push(&self, from: MemberId, event: Event, size: usize) {
        self.inbox_bytes.update(|bytes| bytes + size);
        self.inbox.borrow_mut().push_back((from, event, size));
        self.on_event.borrow().notify();
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.inbox.borrow().is_empty()
    }

    /// Takes the oldest event if `accept` allows it. If not, the replica is woken again.
    pub(crate) fn pop_if(&self, accept: impl FnOnce(&Event) -> bool) -> Option<(MemberId, Event)> {
        let mut inbox = self.inbox.borrow_mut();
        if !accept(&inbox.front()?.1) {
            self.on_event.borrow().notify();
            return None;
        }
        let (from, event, size) = inbox.pop_front()?;
        let before = self.inbox_bytes.replace(self.inbox_bytes.get() - size);
        assert!(!inbox.is_empty() || before == size, "PN3: {before} bytes counted, {size} held");
        if before > PEER_INBOX_BYTES_MAX {
            let peers = self.peers.borrow();
            peers.values().flat_map(|peer| &peer.link).for_each(|link| link.resume_reading());
        }
        Some((from, event))
    }

    /// Queues a frame. Returns false if it was dropped: there is no link, or its queue is full.
    pub(crate) fn send(&self, to: MemberId, frame: &Frame) -> bool {
        let mut peers = self.peers.borrow_mut();
        let size = match peers.get(&to).and_then(|peer| peer.link.as_ref()) {
            Some(link) => link.push(frame),
            None => self.send_to_etcd(to, frame),
        };
        let Some(peer) = peers.get_mut(&to) else { return size.is_some() };
        peer.status.sent_bytes += size.unwrap_or(0) as u64;
        peer.status.send_failures += u64::from(size.is_none());
        size.is_some()
    }

    /// Queues the response to a request from the peer process `run`, unless the peer has restarted
    /// since.
    pub(crate) fn reply(&self, to: MemberId, run: u64, frame: &Frame) -> bool {
        self.link(to).is_some_and(|link| link.run == run) && self.send(to, frame)
    }

    /// The peers that have a link.
    pub(crate) fn connected(&self) -> Vec<MemberId> {
        let peers = self.peers.borrow();
        peers.iter().filter(|(_, peer)| peer.link.is_some()).map(|(id, _)| *id).collect()
    }

    /// Since when a peer has been connected; `None` if it is not.
    pub(crate) fn active_since(&self, id: MemberId) -> Option<MonoTime> {
        let peers = self.peers.borrow();
        let linked = peers.get(&id).filter(|peer| peer.link.is_some());
        linked.map(|peer| peer.active_since).or_else(|| self.etcd_active_since(id))
    }

    pub(crate) fn count(&self, id: MemberId, change: impl FnOnce(&mut PeerStatus)) {
        if let Some(peer) = self.peers.borrow_mut().get_mut(&id) {
            change(&mut peer.status);
        }
    }

    pub(crate) fn status(&self, id: MemberId) -> PeerStatus {
        let status = self.peers.borrow().get(&id).map(|peer| peer.status);
        let is_connected = self.active_since(id).is_some();
        PeerStatus { id, is_connected, ..status.unwrap_or_default() }
    }

    /// Waits until a leader offers a snapshot.
    pub(crate) async fn next_offer(&self) -> (MemberId, Connection) {
        loop {
            if let Some(offer) = self.offer.take() {
                return offer;
            }
            self.on_offer.notified().await;
        }
    }

    /// Closes all connections, and makes no new ones.
    pub(crate) fn disconnect_all(&self) {
        self.local.take();
        self.offer.take();
        self.refuse_etcd();
        self.peers.take().into_values().flat_map(|peer| peer.link).for_each(|link| link.close());
    }

    /// Closes all connections and aborts all tasks.
    pub(crate) fn close(&self) {
        self.disconnect_all();
        self.tasks.take().iter().for_each(TaskHandle::abort);
    }
}

/// Closes all links for the reason `error`, and sets `Network::is_paused`.
pub(crate) fn pause(network: &Network, error: &str) {
    network.is_paused.set(true);
    network.offer.take();
    for peer in network.connected() {
        network.disconnect(peer, LinkEnd::Rejected, error);
    }
    network.etcd_peers().into_iter().for_each(|peer| network.forget_etcd(peer));
}
