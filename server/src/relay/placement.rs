//! Which shard a connection lives on, and the shards that have connections of a keyspace whose
//! home they are not.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::mailbox::{self, SendError};
use ringbolt_io::{Detached, Io, Stream};

use super::{Channel, ConnectionId, Home, Proxy, RelayRequest};
use crate::budget::BudgetShare;
use crate::connection::{Connection, Connections};
use crate::metrics::rpc::RpcMetrics;
use crate::rpc::{ClientInfo, HttpService, ListenerContext};
use crate::web::HttpServer;
use crate::{http2, log};

/// What comes to a shard from the home of a keyspace.
pub enum Handoff {
    /// The way to the home. It comes before the first connection.
    Channel {
        /// Which keyspace.
        keyspace: usize,
        /// The home's mailbox.
        to_home: mailbox::Sender<RelayRequest>,
    },
    /// A connection that is to live here.
    Connection {
        /// Of which keyspace.
        keyspace: usize,
        /// Its number on the lane.
        id: ConnectionId,
        /// The socket.
        socket: Detached,
        /// Who is at the other end.
        client: ClientInfo,
    },
}

/// Places the connections of one listener of a keyspace. Lives at the home.
pub struct Placement {
    /// Which keyspace.
    pub keyspace: usize,
    /// Connections of it that may be open: all keyspaces share the files of the process.
    pub open_max: usize,
    /// The connections at home.
    pub local: Rc<Connections>,
    /// Knows those on other shards.
    pub home: Rc<Home>,
    /// Below this many connections all stay at home.
    pub home_min: usize,
    /// The other shards.
    pub remote_shards: Vec<RemoteShard>,
    /// Whose turn it is; the home's comes after all others.
    pub next: Cell<usize>,
}

/// Another shard, as the home sees it.
#[derive(Clone)]
pub struct RemoteShard {
    /// Where connections go.
    pub handoffs: mailbox::Sender<Handoff>,
    /// Where their calls come from.
    pub channel: Rc<Channel>,
}

impl Placement {
    /// Connections of the keyspace on all shards, whichever listener took them.
    #[must_use]
    pub fn open(&self) -> usize {
        self.local.open_count() + self.home.connections_open()
    }

    /// Sends a connection to the shard it is to live on, or gives it back: it stays at home.
    #[must_use]
    pub fn place(&self, stream: Stream, client: ClientInfo) -> Option<(Stream, ClientInfo)> {
        if self.remote_shards.is_empty() || self.open() < self.home_min {
            return Some((stream, client));
        }
        let turn = self.next.get();
        self.next.set((turn + 1) % (self.remote_shards.len() + 1));
        let Some(shard) = self.remote_shards.get(turn) else {
            return Some((stream, client));
        };
        let socket = match stream.detach() {
            Ok(socket) => socket,
            Err(stream) => return Some((stream, client)),
        };
        let keyspace = self.keyspace;
        let id = shard.channel.register(client.clone());
        let handoff = Handoff::Connection { keyspace, id, socket, client };
        if let Err(SendError::Full(_) | SendError::Closed(_)) = shard.handoffs.try_send(handoff) {
            // The shard is far behind, or stopping: its socket closes, and the client tries again.
            shard.channel.unregister(id);
        }
        None
    }
}

/// How a shard serves the connections that other shards hand to it.
pub struct RemoteSettings {
    /// Size of each keyspace's share of the memory budget on this shard.
    pub share_bytes: usize,
    /// Size of the largest request message.
    pub message_bytes_max: usize,
    /// Stream and keepalive limits.
    pub http2: http2::Limits,
    /// Whether the client port also serves the HTTP endpoints.
    pub serves_http: bool,
    /// `--metrics=extensive`.
    pub metrics_extensive: bool,
    /// Unary calls that take longer are logged.
    pub slow_call: Duration,
}

/// A keyspace whose home is elsewhere.
struct RemoteKeyspace {
    proxy: Rc<Proxy>,
    connections: Rc<Connections>,
    context: ListenerContext,
}

/// The keyspaces this shard has connections of without being their home.
#[derive(Default)]
pub struct RemoteKeyspaces {
    keyspaces: RefCell<BTreeMap<usize, Rc<RemoteKeyspace>>>,
}

impl RemoteKeyspaces {
    /// Takes what arrives, for ever.
    pub async fn receive(
        self: Rc<Self>,
        io: Io,
        settings: RemoteSettings,
        handoffs: mailbox::Receiver<Handoff>,
    ) {
        // Receipt: a lane or a connection from another shard.
        while let Some(handoff) = handoffs.receive().await {
            match handoff {
                Handoff::Channel { keyspace, to_home } => {
                    let rpcs = RpcMetrics::new(settings.metrics_extensive);
                    let slow = settings.slow_call;
                    let share = BudgetShare::new(settings.share_bytes);
                    let proxy = Proxy::open(&io, to_home, rpcs, share.clone(), slow);
                    let context = remote_context(&io, &settings, &proxy, share);
                    let remote = RemoteKeyspace { proxy, connections: Rc::default(), context };
                    self.keyspaces.borrow_mut().insert(keyspace, Rc::new(remote));
                }
                Handoff::Connection { keyspace, id, socket, client } => {
                    let remote = self.keyspaces.borrow().get(&keyspace).cloned();
                    let remote = remote.expect("a lane comes before its connections");
                    match io.adopt(socket) {
                        Ok(stream) => remote.serve(&io, id, stream, client),
                        Err(error) => {
                            remote.proxy.closed(id);
                            let fields = vec![("error", ringbolt_io::error_text(&error).into())];
                            log::warn("could not take a connection over", fields);
                        }
                    }
                }
            }
        }
    }

    /// Asks every client to go.
    pub fn shut_down(&self) {
        self.keyspaces.borrow().values().for_each(|remote| remote.connections.shut_down());
    }

    /// Whether a client waits for answers, or for the rest of one.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.keyspaces.borrow().values().any(|remote| remote.connections.has_pending_responses())
    }

    /// Whether a home still has to begin an answer.
    #[must_use]
    pub fn awaits_home_responses(&self) -> bool {
        self.keyspaces.borrow().values().any(|remote| remote.proxy.has_pending_responses())
    }

    /// Whether some client that was asked to go is about to.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.keyspaces.borrow().values().any(|remote| remote.connections.any_closing())
    }

    /// Ends every connection now and lets the homes go.
    pub fn close(&self) {
        for remote in self.keyspaces.borrow().values() {
            remote.connections.close();
            remote.proxy.close();
        }
    }
}

impl RemoteKeyspace {
    fn serve(self: Rc<Self>, io: &Io, id: ConnectionId, stream: Stream, client: ClientInfo) {
        let context = ListenerContext { service: self.proxy.service(id), ..self.context.clone() };
        let connection = Connection::new(io, stream, client, context);
        let connections = self.connections.clone();
        connections.serve(io, connection, move || self.proxy.closed(id));
    }
}

/// What is served on connections of a keyspace whose home is elsewhere.
fn remote_context(
    io: &Io,
    settings: &RemoteSettings,
    proxy: &Rc<Proxy>,
    share: Rc<BudgetShare>,
) -> ListenerContext {
    let web: Rc<dyn HttpService> = HttpServer::new(io, proxy.clone());
    ListenerContext {
        service: proxy.service(0),
        web: settings.serves_http.then_some(web),
        http2: settings.http2.clone(),
        share,
        message_bytes_max: settings.message_bytes_max,
    }
}
