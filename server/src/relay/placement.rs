//! Placement of connections on shards, and the serving of connections on shards other than the home
//! shard of their keyspace.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_engine::state::Limits;
use ringbolt_io::{Detached, Io, Stream, mailbox};

use super::{Channel, ConnectionId, Home, Proxy, RelayRequest};
use crate::api::metrics::rpc::RpcMetrics;
use crate::api::web::{HttpServer, Policy};
use crate::budget::{Budget, BudgetShare};
use crate::codec::http2;
use crate::config::Config;
use crate::limits::SPARE_SHARDS_MIN;
use crate::log;
use crate::net::socket::{Session, Socket};
use crate::rpc::connection::{Connection, Connections};
use crate::rpc::{ClientInfo, HttpService, ListenerContext};
use crate::trace::Tracer;

/// A message from the home shard of a keyspace to a shard that serves some of its connections.
pub enum Handoff {
    /// Opens the relay channel. It is sent before the first connection.
    Channel {
        /// The index of the keyspace in the configuration.
        keyspace: usize,
        /// The mailbox for requests to the home shard.
        to_home: mailbox::Sender<RelayRequest>,
    },
    /// Transfers an accepted connection.
    Connection {
        /// The index of the keyspace in the configuration.
        keyspace: usize,
        /// The id under which the channel registered the connection.
        id: ConnectionId,
        /// The socket, detached from the home shard's driver.
        socket: Detached,
        /// The TLS session, unless the connection is plaintext.
        session: Option<Box<Session>>,
        /// The identity of the client.
        client: ClientInfo,
    },
}

/// Which connections a home shard serves itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct HomeRule {
    /// A new connection stays while the home shard has fewer connections than this.
    pub connections_min: usize,
    /// `connections_min` applies only to a client on a Unix socket without TLS, and only while no
    /// other connection of the home shard is in use.
    pub is_for_lone_client: bool,
    /// All connections beyond `connections_min` go to other shards.
    pub is_dedicated: bool,
}

impl HomeRule {
    /// The rule of a process in which `spare_shards` are home to no keyspace.
    #[must_use]
    pub fn new(config: &Config, spare_shards: usize) -> HomeRule {
        let has_spare = spare_shards >= SPARE_SHARDS_MIN;
        HomeRule {
            connections_min: config.home_connections,
            is_for_lone_client: has_spare && !config.is_home_connections_set,
            is_dedicated: config.dedicated_home_shard.unwrap_or(has_spare),
        }
    }
}

/// Gives each connection of one listener to the shard that has the fewest. It lives on the
/// keyspace's home shard.
pub struct Placement {
    /// The index of the keyspace in the configuration.
    pub keyspace: usize,
    /// The keyspace's connection limit. All keyspaces share the process's open-file limit.
    pub open_max: usize,
    /// The keyspace's connections on the home shard.
    pub local: Rc<Connections>,
    /// The relay endpoint, which counts the connections on other shards.
    pub home: Rc<Home>,
    /// Which connections stay on the home shard.
    pub rule: HomeRule,
    /// The shards other than the keyspace's home shard. If empty, all connections stay on the home
    /// shard.
    pub remote_shards: Vec<RemoteShard>,
    /// The index in `remote_shards` that wins a tie. One past the end is the home shard.
    pub next: Cell<usize>,
}

/// The home shard's handles to another shard.
#[derive(Clone)]
pub struct RemoteShard {
    /// The mailbox that transfers connections to the remote shard.
    pub handoffs: mailbox::Sender<Handoff>,
    /// The channel on which the home shard receives the calls of the remote shard's connections.
    pub channel: Rc<Channel>,
}

impl Placement {
    /// The number of the keyspace's open connections, over all shards and listeners.
    #[must_use]
    pub fn open(&self) -> usize {
        self.local.open_count() + self.home.connections_open()
    }

    /// The number of sockets that count against `open_max`: also those in their TLS handshake.
    #[must_use]
    pub fn sockets(&self) -> usize {
        self.open() + self.local.handshakes.get()
    }

    /// Hands a connection to another shard, or returns it if the home shard is to serve it. While
    /// the other shard's mailbox is full, this waits, and further clients stay in the listener's
    /// backlog.
    pub async fn place(
        &self,
        io: &Io,
        stream: Stream,
        session: Option<Box<Session>>,
        client: ClientInfo,
    ) -> Option<(Socket, ClientInfo)> {
        let Some(shard) = self.choose(&client) else {
            return Some((Socket::new(stream, session), client));
        };
        let socket = match stream.detach() {
            Ok(socket) => socket,
            Err(stream) => return Some((Socket::new(stream, session), client)),
        };
        let keyspace = self.keyspace;
        let id = shard.channel.register(client.clone());
        let handoff = Handoff::Connection { keyspace, id, socket, session, client };
        if shard.handoffs.send(io, handoff).await.is_err() {
            // The shard is stopping. The socket is closed, and the client reconnects.
            shard.channel.unregister(id);
        }
        None
    }

    fn choose(&self, client: &ClientInfo) -> Option<&RemoteShard> {
        let is_unix = client.credentials.is_some() && !client.is_tls;
        let may_stay = !self.rule.is_for_lone_client || (is_unix && !self.local.any_in_use());
        let home_min = if may_stay { self.rule.connections_min } else { 0 };
        let home_open = self.local.open_count().checked_sub(home_min)?;
        let count = self.remote_shards.len() + usize::from(!self.rule.is_dedicated);
        let open = |index: &usize| {
            self.remote_shards.get(*index).map_or(home_open, |it| it.channel.connections_open())
        };
        let index = (0..count).map(|step| (self.next.get() + step) % count).min_by_key(open)?;
        self.next.set(index + 1);
        self.remote_shards.get(index)
    }
}

/// How a shard serves the connections that other shards hand to it.
pub struct RemoteSettings {
    /// The memory budget of the process.
    pub budget: Arc<Budget>,
    /// Size of the largest request message.
    pub message_bytes_max: usize,
    /// The limits by which requests are validated.
    pub limits: Limits,
    /// Stream and keepalive limits.
    pub http2: http2::Limits,
    /// The client port's settings for HTTP, or `None` if it serves only gRPC.
    pub web: Option<Policy>,
    /// `--metrics=extensive`.
    pub metrics_extensive: bool,
    /// Unary calls that take longer are logged.
    pub slow_call: Duration,
    /// The tracer of each keyspace, or empty if tracing is off.
    pub tracers: Vec<Arc<Tracer>>,
}

/// The connections that this shard serves for a keyspace whose home shard is another one.
struct RemoteKeyspace {
    proxy: Rc<Proxy>,
    connections: Rc<Connections>,
    context: ListenerContext,
}

/// All keyspaces for which this shard serves connections without being their home shard.
#[derive(Default)]
pub struct RemoteKeyspaces {
    keyspaces: RefCell<BTreeMap<usize, Rc<RemoteKeyspace>>>,
}

impl RemoteKeyspaces {
    /// Accepts channels and connections from other shards until the mailbox closes.
    pub async fn receive(
        self: Rc<Self>,
        io: Io,
        settings: RemoteSettings,
        handoffs: mailbox::Receiver<Handoff>,
    ) {
        let mut adopted = 0;
        while let Some(handoff) = handoffs.receive().await {
            match handoff {
                Handoff::Channel { keyspace, to_home } => {
                    let rpcs = RpcMetrics::new(settings.metrics_extensive);
                    let slow = settings.slow_call;
                    let share = settings.budget.share();
                    let proxy =
                        Proxy::open(&io, to_home, rpcs, share.clone(), slow, settings.limits);
                    let tracer = settings.tracers.get(keyspace).cloned();
                    let context = remote_context(&io, &settings, &proxy, share, tracer);
                    let remote = RemoteKeyspace { proxy, connections: Rc::default(), context };
                    self.keyspaces.borrow_mut().insert(keyspace, Rc::new(remote));
                }
                Handoff::Connection { keyspace, id, socket, session, client } => {
                    let remote = self.keyspaces.borrow().get(&keyspace).cloned();
                    let remote = remote.expect("a channel is opened before its connections arrive");
                    let adoptions_max = remote.context.share.fill().adoptions_max();
                    match io.adopt(socket) {
                        Ok(stream) => remote.serve(&io, id, Socket::new(stream, session), client),
                        Err(error) => {
                            remote.proxy.closed(id);
                            let fields = vec![("error", ringbolt_io::error_text(&error).into())];
                            log::warn("could not adopt a connection from another shard", fields);
                        }
                    }
                    // A connection's first read is charged only when its task runs. So let the new
                    // tasks run before adopting more connections than the free budget can bear.
                    adopted += 1;
                    if adopted > adoptions_max {
                        io.yield_foreground().await;
                        io.defer().await;
                        adopted = 0;
                    }
                }
            }
        }
    }

    /// Starts a graceful shutdown of every connection.
    pub fn shut_down(&self) {
        self.keyspaces.borrow().values().for_each(|remote| remote.connections.shut_down());
    }

    /// Whether any connection has an open call other than a bidirectional stream.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.keyspaces.borrow().values().any(|remote| remote.connections.has_pending_responses())
    }

    /// Whether a home shard has yet to begin its response to a unary call.
    #[must_use]
    pub fn awaits_home_responses(&self) -> bool {
        self.keyspaces.borrow().values().any(|remote| remote.proxy.has_pending_responses())
    }

    /// Whether any connection is still draining; see [`Connection::is_draining`].
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.keyspaces.borrow().values().any(|remote| remote.connections.any_closing())
    }

    /// Closes every connection at once, and the channels to the home shards.
    pub fn close(&self) {
        for remote in self.keyspaces.borrow().values() {
            remote.connections.close();
            remote.proxy.close();
        }
    }
}

impl RemoteKeyspace {
    fn serve(self: Rc<Self>, io: &Io, id: ConnectionId, socket: Socket, client: ClientInfo) {
        let service = self.proxy.service(id, self.context.service.tracer());
        let context = ListenerContext { service, ..self.context.clone() };
        let connection = Connection::new(io, socket, client, context);
        let connections = self.connections.clone();
        connections.serve(io, connection, move || self.proxy.closed(id));
    }
}

/// The context for a remote keyspace's connections. `serve` replaces `service` for each connection.
fn remote_context(
    io: &Io,
    settings: &RemoteSettings,
    proxy: &Rc<Proxy>,
    share: Rc<BudgetShare>,
    tracer: Option<Arc<Tracer>>,
) -> ListenerContext {
    let web = |policy| -> Rc<dyn HttpService> {
        HttpServer::for_clients(io, proxy.clone(), policy, None)
    };
    ListenerContext {
        service: proxy.service(0, tracer),
        web: settings.web.clone().map(web),
        http2: settings.http2.clone(),
        share,
        message_bytes_max: settings.message_bytes_max,
    }
}
