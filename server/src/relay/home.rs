//! The home shard's side of the relay: passes calls from other shards to the keyspace's service.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use ringbolt_io::local::{Promise, receipt};
use ringbolt_io::{Io, mailbox};
use ringbolt_proto::method::Mode;

use super::{CallStart, ConnectionId, RelayRequest, TimeSlice};
use crate::api::metrics::rpc::RpcMetrics;
use crate::api::web::{Handler, Router};
use crate::budget::{BudgetShare, Usage};
use crate::codec::grpc::Status;
use crate::codec::http::Response;
use crate::limits::RELAY_MAILBOX_MAX;
use crate::rpc::outbox::Outbox;
use crate::rpc::remote::{RelayResponse, RemoteCalls, RemoteConnection};
use crate::rpc::state::FanOut;
use crate::rpc::{Call, ClientInfo, Metadata, Requests, Responder, Service};

/// The relay endpoint of a keyspace on its home shard. It has one channel per other shard.
pub struct Home {
    io: Io,
    service: Rc<dyn Service>,
    rpcs: Rc<RpcMetrics>,
    share: Rc<BudgetShare>,
    channels: RefCell<Vec<Rc<Channel>>>,
}

/// The home shard's end of the link to one proxy.
pub struct Channel {
    io: Io,
    service: Rc<dyn Service>,
    rpcs: Rc<RpcMetrics>,
    calls: Rc<RemoteCalls>,
    connections: RefCell<BTreeMap<ConnectionId, Rc<RemoteConnection>>>,
    next_connection: Cell<ConnectionId>,
    /// The metadata for the next calls, from the last `RelayRequest::Metadata`.
    metadata: RefCell<Metadata>,
    count_requests: RefCell<VecDeque<Promise<()>>>,
    /// The other shard's memory usage as of its last `RelayRequest::Counts`.
    usage: Cell<Usage>,
    finished: Cell<bool>,
}

impl Home {
    /// Creates an endpoint that passes calls to `service`. The call metrics of other shards are
    /// merged into `rpcs`.
    #[must_use]
    pub fn new(
        io: &Io,
        service: Rc<dyn Service>,
        rpcs: Rc<RpcMetrics>,
        share: Rc<BudgetShare>,
    ) -> Rc<Home> {
        Rc::new(Home { io: io.clone(), service, rpcs, share, channels: RefCell::default() })
    }

    /// Opens a channel. The returned sender is for the [`super::Proxy`] on the other shard.
    /// `router` handles non-gRPC requests; without it they get 404.
    pub fn open(&self, router: Option<Rc<Router>>) -> (Rc<Channel>, mailbox::Sender<RelayRequest>) {
        let (sender, inbox) = mailbox::mailbox(&self.io, RELAY_MAILBOX_MAX);
        let channel = Rc::new(Channel {
            io: self.io.clone(),
            service: self.service.clone(),
            rpcs: self.rpcs.clone(),
            calls: Rc::new(RemoteCalls::new(self.share.clone())),
            connections: RefCell::default(),
            next_connection: Cell::new(0),
            metadata: RefCell::new(Metadata::forwarded(Vec::new())),
            count_requests: RefCell::default(),
            usage: Cell::default(),
            finished: Cell::new(false),
        });
        self.channels.borrow_mut().push(channel.clone());
        self.io.spawn("relay channel", serve(channel.clone(), router, inbox));
        (channel, sender)
    }

    /// Tells the service that a graceful shutdown has begun; see [`Service::shut_down`].
    pub fn shut_down(&self) {
        self.service.shut_down();
    }

    /// Whether any relayed call other than a bidirectional stream is still open.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.channels().iter().any(|channel| channel.calls.has_pending_responses())
    }

    /// The number of the keyspace's connections that live on other shards.
    #[must_use]
    pub fn connections_open(&self) -> usize {
        self.channels().iter().map(|channel| channel.connections_open()).sum()
    }

    /// The total memory usage on other shards, as of the last `collect_counts`.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let channels = self.channels();
        std::array::from_fn(|owner| channels.iter().map(|channel| channel.usage.get()[owner]).sum())
    }

    /// Whether any proxy has not closed its channel yet.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.channels().iter().any(|channel| !channel.finished.get())
    }

    /// Fetches the call metrics and the memory usage of every other shard.
    pub async fn collect_counts(&self) {
        for channel in self.channels() {
            if !channel.calls.is_connected() {
                continue;
            }
            let (promise, counted) = receipt();
            channel.count_requests.borrow_mut().push_back(promise);
            channel.calls.send(RelayResponse::CollectCounts);
            // The wait also ends, without counts, if the channel closes.
            let _counts_or_closed = counted.await;
        }
    }

    fn channels(&self) -> Vec<Rc<Channel>> {
        self.channels.borrow().clone()
    }
}

impl Channel {
    /// Registers a connection that is being handed to the other shard, and returns its id.
    pub fn register(&self, client: ClientInfo) -> ConnectionId {
        let id = self.next_connection.get();
        self.next_connection.set(id + 1);
        let connection =
            RemoteConnection { id, client: Rc::new(client), fan_out: FanOut::default() };
        self.connections.borrow_mut().insert(id, Rc::new(connection));
        id
    }

    /// Removes a connection whose handoff failed.
    pub fn unregister(&self, connection: ConnectionId) {
        self.connections.borrow_mut().remove(&connection);
    }

    /// The number of connections that were handed to the other shard and are still open.
    #[must_use]
    pub fn connections_open(&self) -> usize {
        self.connections.borrow().len()
    }

    fn on_request(self: &Rc<Self>, request: RelayRequest, router: Option<&Rc<Router>>) {
        match request {
            RelayRequest::Connect(sender) => self.calls.connect(Outbox::new(&self.io, sender)),
            RelayRequest::Metadata(fields) => {
                *self.metadata.borrow_mut() = Metadata::forwarded(fields);
            }
            RelayRequest::Call(start) => self.start_call(start),
            RelayRequest::Next(call, requests) => {
                if let Some(call) = self.calls.get(call) {
                    call.push_requests(requests);
                }
            }
            RelayRequest::HalfClose(call) => {
                if let Some(call) = self.calls.get(call) {
                    call.half_close();
                }
            }
            RelayRequest::Cancel(call, code) => {
                if let Some(call) = self.calls.get(call) {
                    call.cancel(code);
                }
            }
            RelayRequest::Credit(call, bytes, chunks) => {
                if let Some(call) = self.calls.get(call) {
                    call.add_credit(bytes, chunks);
                }
            }
            RelayRequest::FanOutWritten(connection) => {
                if let Some(connection) = self.connections.borrow().get(&connection) {
                    connection.fan_out.on_write(&self.io);
                }
            }
            RelayRequest::Receipt(bytes) => self.calls.on_receipt(bytes),
            RelayRequest::Http(call, request) => {
                let (channel, router) = (self.clone(), router.cloned());
                self.io.spawn("relay request", async move {
                    let response = match router {
                        Some(router) => router.handle(&request).await,
                        None => Response::not_found(),
                    };
                    channel.calls.send(RelayResponse::Http(call, Box::new(response)));
                });
            }
            RelayRequest::Counts(counts, usage) => {
                self.rpcs.merge(&counts);
                self.usage.set(usage);
                let promise = self.count_requests.borrow_mut().pop_front();
                if let Some(promise) = promise {
                    promise.fulfil(());
                }
            }
            RelayRequest::Closed(connection) => self.unregister(connection),
        }
    }

    fn start_call(self: &Rc<Self>, start: CallStart) {
        let CallStart { call, connection, method, deadline, request } = start;
        let connection = self.connections.borrow().get(&connection).cloned();
        let remote = self.calls.open(call, method.mode, request);
        // A task of the gateway can start its call after the connection has closed.
        let Some(connection) = connection else { return remote.end(Status::canceled()) };
        let client = connection.client.clone();
        if method.mode == Mode::Bidi {
            remote.connection.get_or_init(|| connection);
        }
        let call = Call {
            method,
            metadata: self.metadata.borrow().clone(),
            deadline,
            client,
            requests: Requests::remote(remote.clone()),
            responder: Responder::remote(remote),
        };
        self.service.clone().call(call);
    }
}

/// Processes the requests of a channel until the proxy closes it, then cancels the remaining calls.
async fn serve(
    channel: Rc<Channel>,
    router: Option<Rc<Router>>,
    inbox: mailbox::Receiver<RelayRequest>,
) {
    let mut batch = Vec::new();
    while inbox.receive_all(&mut batch).await {
        let mut slice = TimeSlice::new(&channel.io);
        for request in batch.drain(..) {
            channel.on_request(request, router.as_ref());
            slice.yield_if_expired().await;
        }
    }
    channel.finished.set(true);
    channel.count_requests.borrow_mut().clear();
    channel.connections.borrow_mut().clear();
    channel.calls.close();
}
