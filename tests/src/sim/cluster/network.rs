//! Connects a member's peer protocol to the simulated sockets, through a transport that can drop,
//! repeat and delay whole writes.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_engine::limits::PEER_CONNECT_TIMEOUT;
use ringbolt_engine::peer::{
    Dialer, Greeting, Incoming, LocalFuture, Network, Transport, refuse_keyspace,
};
use ringbolt_io::net::{ListenOptions, Segments};
use ringbolt_io::{Address, Io, Listener, Stream};

const PEER_PORT: u16 = 2380;
/// The first writes on a connection are its handshake, which is never dropped or repeated.
const HANDSHAKE_WRITES: u64 = 2;

/// The percentage of writes that each fault affects, on all connections of the cluster.
#[derive(Default)]
pub(crate) struct Noise {
    pub(super) loss: Cell<u64>,
    pub(super) duplication: Cell<u64>,
    pub(super) delay: Cell<u64>,
    pub(super) delay_us_max: Cell<u64>,
    /// Pairs of (machine, URL): that machine's dials of that URL get no answer.
    pub(crate) firewall: RefCell<Vec<(usize, String)>>,
    /// Pairs of (machine, another machine's URL): that machine's dials of that URL reach itself.
    pub(crate) aliases: RefCell<Vec<(usize, String)>>,
}

/// The peer URL of the member on machine `index`.
pub(crate) fn peer_url(index: usize) -> String {
    format!("http://10.0.0.{}:{PEER_PORT}", index + 1)
}

/// Binds the peer port and starts to accept connections. Returns the network of each keyspace.
pub(crate) fn start(
    io: &Io,
    machine: usize,
    noise: &Rc<Noise>,
    keyspaces: &[&'static str],
) -> Vec<Rc<Network>> {
    let sockets = Rc::new(Sockets { io: io.clone(), machine, noise: noise.clone() });
    let network = |name: &&'static str| (*name, Network::new(io.clone(), sockets.clone()));
    let routes: Rc<[_]> = keyspaces.iter().map(network).collect();
    let networks = routes.iter().map(|(_, network)| network.clone()).collect();
    let listener = listen(io);
    io.spawn("peer port", async move {
        while let Ok((stream, client)) = listener.accept().await {
            let (transport, from) = (sockets.wrap(stream), client.name);
            let incoming = Incoming { transport, received: Vec::new(), from };
            sockets.io.spawn("greeting", route(sockets.io.clone(), routes.clone(), incoming));
        }
    });
    networks
}

/// Binds the peer port.
pub(super) fn listen(io: &Io) -> Listener {
    let address = Address::Tcp(SocketAddr::from((Ipv4Addr::UNSPECIFIED, PEER_PORT)));
    io.listen(&address, &ListenOptions::default()).expect("the port is free")
}

/// Connects to a peer URL.
pub(super) async fn connect(io: &Io, url: &str) -> io::Result<Stream> {
    let address = url.trim_start_matches("http://").parse().map_err(io::Error::other)?;
    io.connect(&Address::Tcp(address)).await
}

/// Hands a connection to the keyspace that is named in its first bytes (the greeting).
async fn route(io: Io, routes: Rc<[(&str, Rc<Network>)]>, mut incoming: Incoming) {
    while Greeting::parse(&incoming.received) == Greeting::Incomplete {
        let read = incoming.transport.read(std::mem::take(&mut incoming.received));
        let Some((Ok(1..), received)) = io.timeout(PEER_CONNECT_TIMEOUT, read).await else {
            return;
        };
        incoming.received = received;
    }
    let Greeting::Keyspace(wanted) = Greeting::parse(&incoming.received) else { return };
    match routes.iter().find(|(name, _)| *name == wanted) {
        Some((_, network)) => network.accept(incoming),
        None => refuse_keyspace(&io, incoming).await,
    }
}

struct Sockets {
    io: Io,
    machine: usize,
    noise: Rc<Noise>,
}

impl Sockets {
    fn wrap(&self, stream: Stream) -> Rc<dyn Transport> {
        Rc::new(NoisyStream::new(&self.io, &self.noise, stream))
    }
}

impl Dialer for Sockets {
    fn dial<'a>(&'a self, url: &'a str) -> LocalFuture<'a, io::Result<Rc<dyn Transport>>> {
        Box::pin(async move {
            let dial = (self.machine, url.to_owned());
            if self.noise.firewall.borrow().contains(&dial) {
                return std::future::pending().await;
            }
            let is_alias = self.noise.aliases.borrow().contains(&dial);
            let url = if is_alias { peer_url(self.machine) } else { dial.1 };
            Ok(self.wrap(connect(&self.io, &url).await?))
        })
    }
}

pub(super) struct NoisyStream {
    io: Io,
    noise: Rc<Noise>,
    stream: Stream,
    writes: Cell<u64>,
}

impl NoisyStream {
    pub(super) fn new(io: &Io, noise: &Rc<Noise>, stream: Stream) -> NoisyStream {
        NoisyStream { io: io.clone(), noise: noise.clone(), stream, writes: Cell::new(0) }
    }

    /// Draws whether something that is sent now is dropped.
    pub(super) fn is_lost(&self) -> bool {
        self.strikes(&self.noise.loss)
    }

    /// Writes as TCP does: perhaps late, but without loss or repetition.
    pub(super) async fn write_once(&self, buffers: Vec<Bytes>) -> io::Result<()> {
        self.delay().await;
        self.stream.write(buffers).await
    }

    async fn delay(&self) {
        if self.strikes(&self.noise.delay) {
            let delay_us = self.io.random_u64() % (self.noise.delay_us_max.get() + 1);
            self.io.sleep(Duration::from_micros(delay_us)).await;
        }
    }

    fn strikes(&self, percent: &Cell<u64>) -> bool {
        percent.get() > 0 && self.io.random_u64() % 100 < percent.get()
    }
}

impl Transport for NoisyStream {
    fn read(&self, into: Vec<u8>) -> LocalFuture<'_, (io::Result<usize>, Vec<u8>)> {
        Box::pin(self.stream.read(into))
    }

    fn write(&self, buffers: Vec<Bytes>) -> LocalFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.delay().await;
            if self.writes.replace(self.writes.get() + 1) >= HANDSHAKE_WRITES {
                if self.is_lost() {
                    return Ok(());
                }
                if self.strikes(&self.noise.duplication) {
                    self.stream.write(buffers.clone()).await?;
                }
            }
            self.stream.write(buffers).await
        })
    }

    fn shutdown(&self) {
        self.stream.shutdown();
    }

    fn segments(&self) -> Option<Segments> {
        self.stream.segments()
    }
}
