//! Stream sockets between simulated machines.
//!
//! A connection has two ends: 0 connects and 1 accepts. Each end has a pipeline of packets in
//! transit to it, which arrive in order, each with a random latency. On a cut link they wait until
//! it is healed, as with TCP retransmission. Machine m has the address 10.0.0.(m+1).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use bytes::Bytes;

use super::core::{Core, Event, ShardRef};
use super::limits::{BACKLOG_MAX, WINDOW_BYTES};
use crate::driver::{Done, HandleId, Token};
use crate::limits::READ_BYTES_MAX;
use crate::net::{Address, ClientAddress};

#[derive(Default)]
pub(super) struct Network {
    listeners: BTreeMap<HandleId, Listener>,
    connections: BTreeMap<u64, Connection>,
    /// The connection id and end (0 or 1) of each stream.
    streams: BTreeMap<HandleId, (u64, usize)>,
    pub(super) cut: BTreeSet<(usize, usize)>,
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
    /// Packets in transit to this end.
    pipeline: VecDeque<Packet>,
    unread_bytes: usize,
    last_arrival: u64,
    stalled: usize,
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

/// The arrival of the next packet in one end's pipeline.
pub(super) struct NetEvent {
    connection: u64,
    end: usize,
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

    /// Sends a packet to an end and schedules its arrival.
    fn dispatch(&mut self, id: u64, end: usize, packet: Packet) {
        let latency = self.rng.between(self.config.net_ns);
        let now = self.now;
        let Some(connection) = self.net.connections.get_mut(&id) else { return };
        let target = &mut connection.ends[end];
        if let Packet::Bytes(buffers) = &packet {
            target.unread_bytes += buffers.iter().map(Bytes::len).sum::<usize>();
        }
        target.pipeline.push_back(packet);
        target.last_arrival = target.last_arrival.max(now + latency);
        let wait = target.last_arrival - now;
        self.schedule(wait, Event::Net(NetEvent { connection: id, end }));
    }

    pub(super) fn net_event(&mut self, event: NetEvent) {
        let NetEvent { connection: id, end } = event;
        let Some(connection) = self.net.connections.get_mut(&id) else { return };
        let link = (connection.ends[1 - end].machine, connection.ends[end].machine);
        let target = &mut connection.ends[end];
        if self.net.cut.contains(&link) {
            target.stalled += 1;
            return;
        }
        let Some(packet) = target.pipeline.pop_front() else { return };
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
            Packet::Bytes(buffers) => self.arrive(id, end, &buffers),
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

    fn arrive(&mut self, id: u64, end: usize, buffers: &[Bytes]) {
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

    /// Dispatches queued sends while the window is open, or fails them if the connection is broken.
    fn serve_sends(&mut self, id: u64, end: usize) {
        loop {
            let Some(connection) = self.net.connections.get_mut(&id) else { return };
            let window_open = connection.ends[1 - end].unread_bytes < WINDOW_BYTES;
            let source = &mut connection.ends[end];
            let broken = source.termination == Some(Termination::Reset) || source.closed;
            if !window_open && !broken {
                return;
            }
            let Some((token, buffers)) = source.sends.pop_front() else { return };
            let shard = source.shard;
            if broken {
                self.complete(shard, token, Done::Sent(Err(io::ErrorKind::BrokenPipe.into())));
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
                let link = (connection.ends[1 - end].machine, connection.ends[end].machine);
                if link == (from, to) {
                    let stalled = std::mem::take(&mut connection.ends[end].stalled);
                    waiting.extend(std::iter::repeat_n((*id, end), stalled));
                }
            }
        }
        for (connection, end) in waiting {
            let latency = self.rng.between(self.config.net_ns);
            self.schedule(latency, Event::Net(NetEvent { connection, end }));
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
            pipeline: VecDeque::new(),
            unread_bytes: 0,
            last_arrival: 0,
            stalled: 0,
        }
    }
}

fn not_connected() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

/// Returns the TCP address of `port` on a machine.
pub(super) fn address_of(machine: usize, port: u16) -> Address {
    let last = u8::try_from(machine + 1).expect("at most 255 machines");
    Address::Tcp(SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, last)), port))
}
