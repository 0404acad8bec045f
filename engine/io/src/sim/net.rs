//! Stream sockets between simulated machines.
//!
//! A connection has two ends: 0 connects and 1 accepts. Each end has a pipeline of packets in
//! transit to it, which arrive in order, each with a random latency. On a cut link they wait until
//! it is healed, as with TCP retransmission. A lost packet arrives late, and holds up those behind
//! it. Machine m has the address 10.0.0.(m+1).
//!
//! On a *narrow* link, one with limited bandwidth, packets first wait in the sender's buffer. Each
//! connection has one segment on the wire at a time, so connections share the link equally.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;

use super::core::{Core, Event, ShardRef};
use super::limits::{
    ACKNOWLEDGEMENT_DELAY_NS, BACKLOG_MAX, RETRANSMISSION_NS, RETRANSMISSIONS_MAX, SEGMENT_BYTES,
    WINDOW_BYTES,
};
use super::segments::Counters;
use super::world::nanos;
use crate::driver::{Done, HandleId, Token};
use crate::limits::READ_BYTES_MAX;
use crate::net::{Address, ClientAddress, Segments};

/// Extra latency, a bandwidth limit and packet loss for one direction of a link. The default has
/// none of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkShape {
    /// Added to the latency of every packet.
    pub latency: Duration,
    /// Limits the link's bandwidth.
    pub bandwidth: Option<Bandwidth>,
    /// The probability that a packet or an acknowledgement is lost, in parts per million.
    pub loss_ppm: u32,
}

/// The bandwidth limit of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bandwidth {
    /// The rate of all connections on the link together.
    pub bytes_per_s: u64,
    /// The size of each connection's send buffer. A send completes once its last byte is in there.
    pub send_buffer_bytes: usize,
}

#[derive(Default)]
pub(super) struct Network {
    listeners: BTreeMap<HandleId, Listener>,
    connections: BTreeMap<u64, Connection>,
    /// The connection id and end (0 or 1) of each stream.
    streams: BTreeMap<HandleId, (u64, usize)>,
    pub(super) cut: BTreeSet<(usize, usize)>,
    pub(super) shapes: BTreeMap<(usize, usize), LinkShape>,
    /// For each bandwidth-limited link, the time at which it will have transmitted the segments
    /// that are on the wire.
    busy_until: BTreeMap<(usize, usize), u64>,
    next_port: u16,
    next_connection: u64,
    /// Probability per send, in parts per million, that the connection is reset.
    pub(super) reset_ppm: u32,
}

struct Listener {
    shard: ShardRef,
    address: Address,
    backlog: VecDeque<u64>,
    accepts: VecDeque<Token>,
}

struct Connection {
    address: Address,
    connecting: Option<(ShardRef, Token)>,
    ends: [End; 2],
}

struct End {
    machine: usize,
    shard: ShardRef,
    /// `None` before the connection is established or accepted, and after this end is closed.
    handle: Option<HandleId>,
    closed: bool,
    inbox: VecDeque<u8>,
    termination: Option<Termination>,
    receive: Option<(Token, Vec<u8>)>,
    sends: VecDeque<(Token, Vec<Bytes>)>,
    /// Packets for this end in the other end's send buffer. The first is being transmitted.
    unsent: VecDeque<Packet>,
    unsent_bytes: usize,
    /// Packets in transit to this end.
    pipeline: VecDeque<Packet>,
    unread_bytes: usize,
    last_arrival: u64,
    stalled: usize,
    segments: Counters,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Termination {
    Eof,
    Reset,
}

enum Packet {
    Bytes(Vec<Bytes>),
    Close(Termination),
    /// The first packet to end 1: the connection request.
    Syn,
    /// The first packet to end 0: whether the connection entered the backlog or was refused.
    SynAck(bool),
}

/// What happens to the next packet for one end of a connection.
pub(super) enum NetEvent {
    /// The packet has left the send buffer.
    Transmitted {
        connection: u64,
        end: usize,
    },
    Arrived {
        connection: u64,
        end: usize,
    },
}

impl Core {
    pub(super) fn listen(
        &mut self,
        shard: ShardRef,
        address: &Address,
    ) -> io::Result<(HandleId, Address)> {
        let mut address = address.clone();
        match &mut address {
            Address::Tcp(socket) if socket.port() == 0 => {
                self.net.next_port = self.net.next_port.wrapping_add(1) % 20_000;
                socket.set_port(40_000 + self.net.next_port);
            }
            _ => {}
        }
        let mut others = self.net.listeners.values();
        if others.any(|other| other.shard.machine == shard.machine && other.address == address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let handle = self.fresh_handle();
        let listener = Listener {
            shard,
            address: address.clone(),
            backlog: VecDeque::new(),
            accepts: VecDeque::new(),
        };
        self.net.listeners.insert(handle, listener);
        Ok((handle, address))
    }

    pub(super) fn accept(&mut self, shard: ShardRef, token: Token, listener: HandleId) {
        let Some(known) = self.net.listeners.get_mut(&listener) else {
            return self.complete(shard, token, Done::Accepted(Err(not_connected())));
        };
        known.accepts.push_back(token);
        self.match_accepts(listener);
    }

    fn match_accepts(&mut self, listener: HandleId) {
        let Some(known) = self.net.listeners.get_mut(&listener) else { return };
        if known.accepts.is_empty() || known.backlog.is_empty() {
            return;
        }
        let (Some(token), Some(id)) = (known.accepts.pop_front(), known.backlog.pop_front()) else {
            return;
        };
        let shard = known.shard;
        let handle = self.fresh_handle();
        self.net.streams.insert(handle, (id, 1));
        let connection = self.net.connections.get_mut(&id).expect("in the backlog");
        connection.ends[1].handle = Some(handle);
        connection.ends[1].shard = shard;
        let name = format!("10.0.0.{}:{}", connection.ends[0].machine + 1, 50_000 + id % 10_000);
        let client = ClientAddress { name, credentials: None, groups: Vec::new() };
        self.complete(shard, token, Done::Accepted(Ok((handle, client))));
    }

    pub(super) fn connect(&mut self, shard: ShardRef, token: Token, address: Address) {
        let target = self.target_machine(shard.machine, &address);
        self.net.next_connection += 1;
        let id = self.net.next_connection;
        let ends = [End::new(shard.machine, shard), End::new(target, shard)];
        let connection = Connection { address, connecting: Some((shard, token)), ends };
        self.net.connections.insert(id, connection);
        self.dispatch(id, 1, Packet::Syn);
    }

    fn target_machine(&self, from: usize, address: &Address) -> usize {
        match address {
            Address::Tcp(socket) => match socket.ip() {
                IpAddr::V4(ip) if ip.octets()[..3] == [10, 0, 0] => {
                    usize::from(ip.octets()[3]).saturating_sub(1)
                }
                _ => from,
            },
            Address::Unix(_) | Address::Abstract(_) => from,
        }
    }

    fn find_listener(&self, machine: usize, from: usize, address: &Address) -> Option<HandleId> {
        let fits = |bound: &Address| match (bound, address) {
            (Address::Tcp(bound), Address::Tcp(wanted)) => {
                let any = bound.ip().is_unspecified();
                bound.port() == wanted.port()
                    && (any || bound.ip() == wanted.ip())
                    && (!bound.ip().is_loopback() || machine == from)
            }
            (bound, wanted) => bound == wanted,
        };
        let mut all = self.net.listeners.iter();
        all.find(|(_, known)| known.shard.machine == machine && fits(&known.address))
            .map(|(handle, _)| *handle)
    }

    /// Sends a packet to an end.
    fn dispatch(&mut self, id: u64, end: usize, packet: Packet) {
        let is_narrow = self.net.shape_towards(id, end).bandwidth.is_some();
        if let Some(connection) = self.net.connections.get_mut(&id) {
            let target = &mut connection.ends[end];
            target.unread_bytes += packet.size();
            if is_narrow || !target.unsent.is_empty() {
                target.unsent_bytes += packet.size();
                target.unsent.push_back(packet);
                if target.unsent.len() == 1 {
                    self.transmit(id, end);
                }
                return;
            }
        }
        self.propagate(id, end, packet);
    }

    /// Puts the first packet of a send buffer on the wire, behind those of other connections.
    fn transmit(&mut self, id: u64, end: usize) {
        let bandwidth = self.net.shape_towards(id, end).bandwidth;
        let connection = &self.net.connections[&id];
        let Some(packet) = connection.ends[end].unsent.front() else { return };
        let mut wait = 0;
        if let Some(Bandwidth { bytes_per_s, .. }) = bandwidth {
            let busy_until = self.net.busy_until.entry(connection.link_towards(end)).or_default();
            *busy_until = self.now.max(*busy_until);
            *busy_until += packet.size() as u64 * 1_000_000_000 / bytes_per_s;
            wait = *busy_until - self.now;
        }
        self.schedule(wait, Event::Net(NetEvent::Transmitted { connection: id, end }));
    }

    /// Schedules the arrival of a packet that has left its sender.
    fn propagate(&mut self, id: u64, end: usize, packet: Packet) {
        let shape = self.net.shape_towards(id, end);
        let losses = (0..RETRANSMISSIONS_MAX).take_while(|_| self.is_lost(shape)).count();
        let added = nanos(shape.latency) + RETRANSMISSION_NS * ((1 << losses) - 1);
        let latency = self.rng.between(self.config.net_ns) + added;
        self.count_sent(id, end, (losses == 0).then_some(latency));
        let now = self.now;
        let Some(connection) = self.net.connections.get_mut(&id) else { return };
        let target = &mut connection.ends[end];
        target.pipeline.push_back(packet);
        target.last_arrival = target.last_arrival.max(now + latency);
        let wait = target.last_arrival - now;
        self.schedule(wait, Event::Net(NetEvent::Arrived { connection: id, end }));
    }

    fn is_lost(&mut self, shape: LinkShape) -> bool {
        shape.loss_ppm > 0 && self.rng.chance(shape.loss_ppm)
    }

    /// Counts a segment for `end` at its sender. Without a `latency`, the segment is lost.
    fn count_sent(&mut self, id: u64, end: usize, latency: Option<u64>) {
        let back = self.net.shape_towards(id, 1 - end);
        let is_lost = self.is_lost(back);
        let Some(connection) = self.net.connections.get_mut(&id) else { return };
        let is_cut = (0..2).any(|end| self.net.cut.contains(&connection.link_towards(end)));
        let is_answered = !is_lost && !is_cut && !connection.ends[end].closed;
        let back_ns = ACKNOWLEDGEMENT_DELAY_NS + nanos(back.latency) + self.config.net_ns.1;
        let acknowledged_at = latency.filter(|_| is_answered).map(|it| self.now + it + back_ns);
        connection.ends[1 - end].segments.note_sent(self.now, acknowledged_at);
    }

    pub(super) fn segments(&mut self, stream: HandleId) -> Option<Segments> {
        let (id, end) = self.net.streams.get(&stream)?;
        let connection = self.net.connections.get_mut(id)?;
        let is_tcp = matches!(connection.address, Address::Tcp(_));
        is_tcp.then(|| connection.ends[*end].segments.read(self.now))
    }

    pub(super) fn net_event(&mut self, event: NetEvent) {
        match event {
            NetEvent::Transmitted { connection, end } => self.transmitted(connection, end),
            NetEvent::Arrived { connection, end } => self.arrived(connection, end),
        }
    }

    fn transmitted(&mut self, id: u64, end: usize) {
        let Some(connection) = self.net.connections.get_mut(&id) else { return };
        let target = &mut connection.ends[end];
        let packet = target.unsent.pop_front().expect("a packet is on the wire");
        target.unsent_bytes -= packet.size();
        self.propagate(id, end, packet);
        self.transmit(id, end);
        self.serve_sends(id, 1 - end);
    }

    fn arrived(&mut self, id: u64, end: usize) {
        let Some(connection) = self.net.connections.get_mut(&id) else { return };
        let link = connection.link_towards(end);
        let target = &mut connection.ends[end];
        if self.net.cut.contains(&link) {
            target.stalled += 1;
            return;
        }
        let Some(packet) = target.pipeline.pop_front() else { return };
        target.segments.note_received();
        match packet {
            Packet::Syn => self.handle_syn(id),
            Packet::SynAck(accepted) => self.connected(id, accepted),
            Packet::Close(termination) => {
                if target.termination != Some(Termination::Reset) {
                    target.termination = Some(termination);
                }
                self.serve_receive(id, end);
                self.serve_sends(id, 1 - end);
                self.serve_sends(id, end);
            }
            Packet::Bytes(buffers) => self.deliver(id, end, &buffers),
        }
    }

    fn handle_syn(&mut self, id: u64) {
        let connection = &self.net.connections[&id];
        let (from, machine) = (connection.ends[0].machine, connection.ends[1].machine);
        let listener = self.find_listener(machine, from, &connection.address);
        let known = listener.and_then(|handle| self.net.listeners.get_mut(&handle));
        let accepted = match known {
            Some(known) if known.backlog.len() < BACKLOG_MAX => {
                known.backlog.push_back(id);
                true
            }
            _ => false,
        };
        self.dispatch(id, 0, Packet::SynAck(accepted));
        if let (true, Some(listener)) = (accepted, listener) {
            self.match_accepts(listener);
        }
    }

    fn connected(&mut self, id: u64, accepted: bool) {
        let handle = self.fresh_handle();
        let connection = self.net.connections.get_mut(&id).expect("checked by the caller");
        let Some((shard, token)) = connection.connecting.take() else {
            // The connect was cancelled, so close the connection right away.
            connection.ends[0].closed = true;
            return self.dispatch(id, 1, Packet::Close(Termination::Eof));
        };
        if !accepted {
            self.net.connections.remove(&id);
            let refused = io::ErrorKind::ConnectionRefused.into();
            return self.complete(shard, token, Done::Connected(Err(refused)));
        }
        connection.ends[0].handle = Some(handle);
        self.net.streams.insert(handle, (id, 0));
        self.complete(shard, token, Done::Connected(Ok(handle)));
    }

    fn deliver(&mut self, id: u64, end: usize, buffers: &[Bytes]) {
        let connection = self.net.connections.get_mut(&id).expect("checked by the caller");
        let target = &mut connection.ends[end];
        let count: usize = buffers.iter().map(Bytes::len).sum();
        if target.closed || target.termination.is_some() {
            target.unread_bytes -= count;
            // The data is refused with a reset, unless the receiving machine is down.
            if self.machines[connection.ends[end].machine].alive {
                self.dispatch(id, 1 - end, Packet::Close(Termination::Reset));
            }
            return;
        }
        buffers.iter().for_each(|bytes| target.inbox.extend(bytes.iter()));
        self.serve_receive(id, end);
    }

    pub(super) fn receive(
        &mut self,
        shard: ShardRef,
        token: Token,
        stream: HandleId,
        into: Vec<u8>,
    ) {
        let Some((id, end)) = self.net.streams.get(&stream).copied() else {
            return self.complete(shard, token, Done::Received(Err(not_connected()), into));
        };
        let target =
            &mut self.net.connections.get_mut(&id).expect("a stream has a connection").ends[end];
        assert!(target.receive.is_none(), "two receives wait on one stream");
        target.receive = Some((token, into));
        self.serve_receive(id, end);
    }

    fn serve_receive(&mut self, id: u64, end: usize) {
        let target =
            &mut self.net.connections.get_mut(&id).expect("the connection exists").ends[end];
        if target.inbox.is_empty() && target.termination.is_none() {
            return;
        }
        let Some((token, mut into)) = target.receive.take() else { return };
        let shard = target.shard;
        let count = target.inbox.len().min(READ_BYTES_MAX);
        let result = match target.termination {
            Some(Termination::Reset) => Err(io::ErrorKind::ConnectionReset.into()),
            _ => Ok(count),
        };
        if result.is_ok() {
            let (front, back) = target.inbox.as_slices();
            let from_front = count.min(front.len());
            into.extend_from_slice(&front[..from_front]);
            into.extend_from_slice(&back[..count - from_front]);
            target.inbox.drain(..count);
            target.unread_bytes -= count;
            self.trace.fold_bytes(&into[into.len() - count..]);
        }
        self.complete(shard, token, Done::Received(result, into));
        self.serve_sends(id, 1 - end);
    }

    pub(super) fn send(
        &mut self,
        shard: ShardRef,
        token: Token,
        stream: HandleId,
        buffers: Vec<Bytes>,
    ) {
        let Some((id, end)) = self.net.streams.get(&stream).copied() else {
            return self.complete(shard, token, Done::Sent(Err(not_connected())));
        };
        if self.rng.chance(self.net.reset_ppm) {
            self.break_connection(id);
        }
        let source =
            &mut self.net.connections.get_mut(&id).expect("a stream has a connection").ends[end];
        source.sends.push_back((token, buffers));
        self.serve_sends(id, end);
    }

    /// Dispatches queued sends while the window is open and the send buffer has room, or fails them
    /// if the connection is broken.
    fn serve_sends(&mut self, id: u64, end: usize) {
        let bandwidth = self.net.shape_towards(id, 1 - end).bandwidth;
        let buffer_bytes = bandwidth.map_or(usize::MAX, |it| it.send_buffer_bytes);
        loop {
            let Some(connection) = self.net.connections.get_mut(&id) else { return };
            let End { unread_bytes, unsent_bytes, .. } = connection.ends[1 - end];
            let has_room =
                unread_bytes - unsent_bytes < WINDOW_BYTES && unsent_bytes < buffer_bytes;
            let source = &mut connection.ends[end];
            let broken = source.termination == Some(Termination::Reset) || source.closed;
            if !has_room && !broken {
                return;
            }
            let Some((token, mut buffers)) = source.sends.pop_front() else { return };
            let shard = source.shard;
            if broken {
                self.complete(shard, token, Done::Sent(Err(io::ErrorKind::BrokenPipe.into())));
            } else if let Some(rest) = bandwidth.and_then(|_| split_after_segment(&mut buffers)) {
                source.sends.push_front((token, rest));
                self.dispatch(id, 1 - end, Packet::Bytes(buffers));
            } else {
                self.dispatch(id, 1 - end, Packet::Bytes(buffers));
                self.complete(shard, token, Done::Sent(Ok(())));
            }
        }
    }

    pub(super) fn cancel(&mut self, shard: ShardRef, token: Token) {
        let interrupted = || io::Error::from(io::ErrorKind::Interrupted);
        for listener in self.net.listeners.values_mut() {
            if listener.shard == shard && listener.accepts.contains(&token) {
                listener.accepts.retain(|waiting| *waiting != token);
                return self.complete(shard, token, Done::Accepted(Err(interrupted())));
            }
        }
        for connection in self.net.connections.values_mut() {
            if connection.connecting == Some((shard, token)) {
                connection.connecting = None;
                return self.complete(shard, token, Done::Connected(Err(interrupted())));
            }
            for end in &mut connection.ends {
                let waits = end.receive.as_ref().is_some_and(|(waiting, _)| *waiting == token);
                if waits && end.shard == shard {
                    let (_, into) = end.receive.take().expect("a receive is pending");
                    return self.complete(shard, token, Done::Received(Err(interrupted()), into));
                }
            }
        }
    }

    pub(super) fn shutdown(&mut self, stream: HandleId) {
        let Some((id, end)) = self.net.streams.get(&stream).copied() else { return };
        let own =
            &mut self.net.connections.get_mut(&id).expect("a stream has a connection").ends[end];
        if own.closed {
            return;
        }
        own.closed = true;
        own.termination = Some(own.termination.unwrap_or(Termination::Eof));
        self.serve_receive(id, end);
        self.serve_sends(id, end);
        self.dispatch(id, 1 - end, Packet::Close(Termination::Eof));
    }

    pub(super) fn close_socket(&mut self, handle: HandleId) {
        if let Some(listener) = self.net.listeners.remove(&handle) {
            for token in listener.accepts {
                self.complete(listener.shard, token, Done::Accepted(Err(not_connected())));
            }
            for id in listener.backlog {
                self.dispatch(id, 0, Packet::Close(Termination::Reset));
            }
            return;
        }
        self.shutdown(handle);
        let Some((id, end)) = self.net.streams.remove(&handle) else { return };
        let connection = self.net.connections.get_mut(&id).expect("a stream has a connection");
        connection.ends[end].handle = None;
        if connection.ends.iter().all(|end| end.closed && end.handle.is_none()) {
            self.net.connections.remove(&id);
        } else if connection.ends[end].inbox.len() >= WINDOW_BYTES {
            // Closing with a full window of unread data resets the connection, as in TCP. With
            // less, the sender's next bytes cause the reset.
            self.dispatch(id, 1 - end, Packet::Close(Termination::Reset));
        }
    }

    fn break_connection(&mut self, id: u64) {
        for end in 0..2 {
            let Some(connection) = self.net.connections.get_mut(&id) else { return };
            connection.ends[end].termination = Some(Termination::Reset);
            connection.ends[end].inbox.clear();
            self.serve_receive(id, end);
            self.serve_sends(id, end);
        }
    }

    /// Resets every connection between two machines.
    pub(super) fn break_connections(&mut self, one: usize, two: usize) {
        let between = |connection: &Connection| {
            let ends = [connection.ends[0].machine, connection.ends[1].machine];
            ends == [one, two] || ends == [two, one]
        };
        let all = self.net.connections.iter();
        let ids: Vec<u64> = all.filter(|(_, known)| between(known)).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.break_connection(id));
    }

    /// Restores a cut link and reschedules the packets that were stalled on it.
    pub(super) fn heal(&mut self, from: usize, to: usize) {
        self.net.cut.remove(&(from, to));
        let mut waiting = Vec::new();
        for (id, connection) in &mut self.net.connections {
            for end in 0..2 {
                if connection.link_towards(end) == (from, to) {
                    let stalled = std::mem::take(&mut connection.ends[end].stalled);
                    waiting.extend(std::iter::repeat_n((*id, end), stalled));
                }
            }
        }
        for (connection, end) in waiting {
            let latency = self.rng.between(self.config.net_ns);
            self.schedule(latency, Event::Net(NetEvent::Arrived { connection, end }));
        }
    }

    /// Closes the sockets of a dead process. With `notify_remote` (a kill, not a power loss), the
    /// remote ends get an EOF or a reset.
    pub(super) fn drop_sockets(&mut self, machine: usize, notify_remote: bool) {
        self.net.listeners.retain(|_, listener| listener.shard.machine != machine);
        let mut orphans = Vec::new();
        for (id, connection) in &mut self.net.connections {
            for (index, end) in connection.ends.iter_mut().enumerate() {
                if end.machine == machine {
                    end.closed = true;
                    end.receive = None;
                    end.sends.clear();
                    self.net.streams.retain(|_, location| *location != (*id, index));
                    end.handle = None;
                    orphans.push((*id, 1 - index));
                }
            }
        }
        for (id, end) in orphans {
            if notify_remote {
                let termination =
                    if self.rng.coin() { Termination::Eof } else { Termination::Reset };
                self.dispatch(id, end, Packet::Close(termination));
            }
        }
        let dead = |end: &End| end.closed && end.handle.is_none();
        self.net.connections.retain(|_, known| !known.ends.iter().all(dead));
        // A connection request can outlive a crash of its server and reach the next listener, so
        // remove the connections that no longer exist from every backlog.
        for listener in self.net.listeners.values_mut() {
            listener.backlog.retain(|id| self.net.connections.contains_key(id));
        }
    }
}

impl Network {
    fn shape_towards(&self, id: u64, end: usize) -> LinkShape {
        let link = self.connections.get(&id).map(|connection| connection.link_towards(end));
        link.and_then(|link| self.shapes.get(&link)).copied().unwrap_or_default()
    }
}

impl Connection {
    /// The sending and the receiving machine of the packets for `end`.
    fn link_towards(&self, end: usize) -> (usize, usize) {
        (self.ends[1 - end].machine, self.ends[end].machine)
    }
}

impl Packet {
    fn size(&self) -> usize {
        match self {
            Packet::Bytes(buffers) => buffers.iter().map(Bytes::len).sum(),
            Packet::Close(_) | Packet::Syn | Packet::SynAck(_) => 0,
        }
    }
}

impl End {
    fn new(machine: usize, shard: ShardRef) -> End {
        End {
            machine,
            shard,
            handle: None,
            closed: false,
            inbox: VecDeque::new(),
            termination: None,
            receive: None,
            sends: VecDeque::new(),
            unsent: VecDeque::new(),
            unsent_bytes: 0,
            pipeline: VecDeque::new(),
            unread_bytes: 0,
            last_arrival: 0,
            stalled: 0,
            segments: Counters::default(),
        }
    }
}

/// Leaves one segment in `buffers` and returns the rest, if they hold more than that.
fn split_after_segment(buffers: &mut Vec<Bytes>) -> Option<Vec<Bytes>> {
    let mut room = SEGMENT_BYTES;
    for index in 0..buffers.len() {
        if buffers[index].len() > room {
            let mut rest = buffers.split_off(index);
            buffers.push(rest[0].split_to(room));
            return Some(rest);
        }
        room -= buffers[index].len();
    }
    None
}

fn not_connected() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

/// Returns the TCP address of `port` on a machine.
pub(super) fn address_of(machine: usize, port: u16) -> Address {
    let last = u8::try_from(machine + 1).expect("at most 255 machines");
    Address::Tcp(SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, last)), port))
}
