//! The side of the keyspace: calls that came from other shards, run by the same handlers.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::task::Waker;

use bytes::Bytes;
use ringbolt_io::local::{Promise, receipt};
use ringbolt_io::{Io, mailbox};
use ringbolt_proto::method::Mode;

use super::outbox::Outbox;
use super::{CallId, CallStart, ConnectionId, RelayRequest, RelayResponse, TimeSlice};
use crate::budget::Usage;
use crate::connection::state::Waiters;
use crate::connection::{Call, ClientInfo, Metadata, Requests, Responder, Service, StreamClosed};
use crate::grpc::{Code, Status};
use crate::http1::Router;
use crate::limits::{
    RELAY_CHUNKS_MAX, RELAY_MAILBOX_MAX, STREAM_QUEUE_BYTES_MAX, STREAM_QUEUE_LOW_MEMORY_BYTES,
};
use crate::metrics::rpc::RpcMetrics;

/// A keyspace that other shards have connections of.
pub struct Home {
    io: Io,
    service: Rc<dyn Service>,
    rpcs: Rc<RpcMetrics>,
    channels: RefCell<Vec<Weak<Channel>>>,
}

/// What joins a keyspace to one other shard.
pub struct Channel {
    io: Io,
    service: Rc<dyn Service>,
    rpcs: Rc<RpcMetrics>,
    /// Known once the other shard has said its first word.
    out: RefCell<Option<Rc<Outbox<RelayResponse>>>>,
    calls: RefCell<Vec<Option<Rc<RemoteCall>>>>,
    /// Calls that have one answer and wait for it.
    responses_pending: Cell<usize>,
    clients: RefCell<BTreeMap<ConnectionId, Rc<ClientInfo>>>,
    next_connection: Cell<ConnectionId>,
    count_requests: RefCell<VecDeque<Promise<()>>>,
    /// Memory is tight on the other shard.
    low_memory: Cell<bool>,
    /// What its share held when it was last counted.
    usage: Cell<Usage>,
    finished: Cell<bool>,
}

impl Home {
    /// A home whose calls are answered by `service`; calls of other shards are added to `rpcs`.
    #[must_use]
    pub fn new(io: &Io, service: Rc<dyn Service>, rpcs: Rc<RpcMetrics>) -> Rc<Home> {
        Rc::new(Home { io: io.clone(), service, rpcs, channels: RefCell::default() })
    }

    /// Opens a lane; the sender is for the [`super::Proxy`] on the other shard. `desk` answers its
    /// requests that are not gRPC.
    pub fn open(&self, router: Option<Rc<Router>>) -> (Rc<Channel>, mailbox::Sender<RelayRequest>) {
        let (sender, inbox) = mailbox::mailbox(&self.io, RELAY_MAILBOX_MAX);
        let channel = Rc::new(Channel {
            io: self.io.clone(),
            service: self.service.clone(),
            rpcs: self.rpcs.clone(),
            out: RefCell::default(),
            calls: RefCell::default(),
            responses_pending: Cell::new(0),
            clients: RefCell::default(),
            next_connection: Cell::new(0),
            count_requests: RefCell::default(),
            low_memory: Cell::new(false),
            usage: Cell::default(),
            finished: Cell::new(false),
        });
        self.channels.borrow_mut().push(Rc::downgrade(&channel));
        self.io.spawn("relay lane", serve(channel.clone(), router, inbox));
        (channel, sender)
    }

    /// Whether a call of another shard that has one answer waits for it.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.channels().iter().any(|channel| channel.responses_pending.get() > 0)
    }

    /// Connections that live on other shards.
    #[must_use]
    pub fn connections_open(&self) -> usize {
        self.channels().iter().map(|channel| channel.connections_open()).sum()
    }

    /// What the shares of other shards held at the last `gather`.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let channels = self.channels();
        std::array::from_fn(|owner| channels.iter().map(|channel| channel.usage.get()[owner]).sum())
    }

    /// The most that one of them held.
    #[must_use]
    pub fn usage_max(&self) -> usize {
        self.channels().iter().map(|channel| channel.usage.get().iter().sum()).max().unwrap_or(0)
    }

    /// Whether a lane still leads somewhere.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.channels().iter().any(|channel| !channel.finished.get())
    }

    /// Waits until everything the other shards have counted is in `rpcs`.
    pub async fn collect_counts(&self) {
        for channel in self.channels() {
            let out = channel.out.borrow().clone();
            let Some(out) = out.filter(|_| !channel.finished.get()) else { continue };
            let (promise, counted) = receipt();
            channel.count_requests.borrow_mut().push_back(promise);
            out.push(RelayResponse::CollectCounts);
            // Receipt: the other shard's counts, or its end.
            let _gone_is_counted_too = counted.await;
        }
    }

    fn channels(&self) -> Vec<Rc<Channel>> {
        self.channels.borrow().iter().filter_map(Weak::upgrade).collect()
    }
}

impl Channel {
    /// Notes a connection that goes to the other shard; its number goes with it.
    pub fn register(&self, client: ClientInfo) -> ConnectionId {
        let id = self.next_connection.get();
        self.next_connection.set(id + 1);
        self.clients.borrow_mut().insert(id, Rc::new(client));
        id
    }

    /// Forgets a connection that could not go.
    pub fn unregister(&self, connection: ConnectionId) {
        self.clients.borrow_mut().remove(&connection);
    }

    /// Connections that went to the other shard and have not ended.
    #[must_use]
    pub fn connections_open(&self) -> usize {
        self.clients.borrow().len()
    }

    fn send(&self, response: RelayResponse) {
        if let Some(out) = &*self.out.borrow() {
            out.push(response);
        }
    }

    fn call(&self, call: CallId) -> Option<Rc<RemoteCall>> {
        self.calls.borrow().get(usize::try_from(call).ok()?)?.clone()
    }

    fn on_request(self: &Rc<Self>, asked: RelayRequest, router: Option<&Rc<Router>>) {
        match asked {
            RelayRequest::Connect(sender) => {
                *self.out.borrow_mut() = Some(Outbox::new(&self.io, sender))
            }
            RelayRequest::Call(start) => self.start_call(start),
            RelayRequest::Message(call, message) => {
                if let Some(call) = self.call(call) {
                    call.inbox.borrow_mut().push_back(message);
                    call.wake(|waiters| waiters.next.take());
                }
            }
            RelayRequest::HalfClose(call) => {
                if let Some(call) = self.call(call) {
                    call.ended.set(true);
                    call.wake(|waiters| waiters.next.take());
                }
            }
            RelayRequest::Cancel(call, code) => {
                if let Some(call) = self.call(call) {
                    call.cancel(code);
                }
            }
            RelayRequest::Credit(call, bytes, chunks) => {
                if let Some(call) = self.call(call) {
                    let (in_flight, count) = call.in_flight.get();
                    call.in_flight
                        .set((in_flight.saturating_sub(bytes), count.saturating_sub(chunks)));
                    call.wake(|waiters| waiters.capacity.take());
                }
            }
            RelayRequest::Http(call, request) => {
                let (channel, router) = (self.clone(), router.cloned());
                self.io.spawn("relay request", async move {
                    let response = match router {
                        Some(router) => router.handle(&request).await,
                        None => crate::http1::response::Response::not_found(),
                    };
                    channel.send(RelayResponse::Http(call, Box::new(response)));
                });
            }
            RelayRequest::LowMemory(low_memory) => self.low_memory.set(low_memory),
            RelayRequest::Counts(counts, charge) => {
                self.rpcs.merge(&counts);
                self.usage.set(charge);
                let promise = self.count_requests.borrow_mut().pop_front();
                if let Some(promise) = promise {
                    promise.fulfil(());
                }
            }
            RelayRequest::Closed(connection) => {
                self.clients.borrow_mut().remove(&connection);
            }
        }
    }

    fn start_call(self: &Rc<Self>, start: CallStart) {
        let CallStart { call, connection, method, metadata, deadline, request } = start;
        let client = self.clients.borrow().get(&connection).cloned();
        let remote = Rc::new(RemoteCall {
            id: call,
            channel: self.clone(),
            is_bidi: method.mode == Mode::Bidi,
            inbox: RefCell::new(request.into_iter().collect()),
            ended: Cell::new(method.mode != Mode::Bidi),
            close_code: Cell::new(None),
            finished: Cell::new(false),
            in_flight: Cell::new((0, 0)),
            waiters: RefCell::default(),
        });
        let index = usize::try_from(call).expect("a call's number fits an index");
        {
            let mut calls = self.calls.borrow_mut();
            if calls.len() <= index {
                calls.resize(index + 1, None);
            }
            assert!(calls[index].is_none(), "the number of call {call} is in use");
            calls[index] = Some(remote.clone());
        }
        self.responses_pending.set(self.responses_pending.get() + usize::from(!remote.is_bidi));
        let call = Call {
            method,
            metadata: Metadata::forwarded(metadata),
            deadline,
            client: client.expect("a connection has no calls after its end"),
            requests: Requests::remote(remote.clone()),
            responder: Responder::remote(remote),
        };
        self.service.clone().call(call);
    }
}

/// Serves a lane until the other shard has gone.
async fn serve(
    channel: Rc<Channel>,
    router: Option<Rc<Router>>,
    inbox: mailbox::Receiver<RelayRequest>,
) {
    let mut batch = Vec::new();
    // Receipt: the other shard has something to ask.
    while inbox.receive_all(&mut batch).await {
        let mut slice = TimeSlice::new(&channel.io);
        for request in batch.drain(..) {
            channel.on_request(request, router.as_ref());
            slice.yield_if_expired().await;
        }
    }
    channel.finished.set(true);
    channel.count_requests.borrow_mut().clear();
    channel.clients.borrow_mut().clear();
    let left: Vec<_> = channel.calls.borrow().iter().flatten().cloned().collect();
    for call in left {
        call.cancel(Code::Canceled);
    }
    let out = channel.out.borrow_mut().take();
    if let Some(out) = out {
        out.close();
    }
}

/// A call of another shard: the far kind of `Requests` and `Responder`.
pub(in crate::connection) struct RemoteCall {
    id: CallId,
    channel: Rc<Channel>,
    /// The client may send more than one message.
    is_bidi: bool,
    inbox: RefCell<VecDeque<Result<Bytes, Status>>>,
    /// The client has sent all.
    ended: Cell<bool>,
    close_code: Cell<Option<Code>>,
    /// The other shard was told the end.
    finished: Cell<bool>,
    /// Bytes and pieces on their way or without room.
    in_flight: Cell<(usize, usize)>,
    pub waiters: RefCell<Waiters>,
}

impl RemoteCall {
    /// The next message of the client if it is here.
    pub fn take_message(&self) -> Option<Result<Bytes, Status>> {
        let message = self.inbox.borrow_mut().pop_front()?;
        if self.is_bidi {
            self.channel.send(RelayResponse::Consumed(self.id));
        }
        Some(message)
    }

    /// The client has sent all.
    pub fn has_ended(&self) -> bool {
        self.ended.get()
    }

    /// Why nobody waits for the answer any more.
    pub fn close_code(&self) -> Option<Code> {
        self.close_code.get()
    }

    /// The other shard was told the end.
    pub fn is_finished(&self) -> bool {
        self.finished.get()
    }

    /// Whether a piece may be sent now.
    pub fn has_capacity(&self) -> bool {
        let (bytes, chunks) = self.in_flight.get();
        let low_memory = self.channel.low_memory.get();
        let limit = if low_memory { STREAM_QUEUE_LOW_MEMORY_BYTES } else { STREAM_QUEUE_BYTES_MAX };
        bytes < limit && chunks < RELAY_CHUNKS_MAX
    }

    /// Sends payload; with `total`, the first piece of a message of that size.
    pub fn send(&self, total: Option<usize>, bytes: Bytes) -> Result<(), StreamClosed> {
        if self.close_code.get().is_some() || self.finished.get() {
            return Err(StreamClosed);
        }
        let (in_flight, chunks) = self.in_flight.get();
        self.in_flight.set((in_flight + bytes.len(), chunks + 1));
        self.channel.send(RelayResponse::Chunk { call: self.id, total, bytes });
        Ok(())
    }

    /// Answers a unary call.
    pub fn respond(&self, response: Result<Bytes, Status>) {
        self.close(|call| RelayResponse::Unary(call, response));
    }

    /// Ends the call.
    pub fn end(&self, status: Status) {
        self.close(|call| RelayResponse::End(call, status));
    }

    fn close(&self, response: impl FnOnce(CallId) -> RelayResponse) {
        if self.finished.replace(true) {
            return;
        }
        let index = usize::try_from(self.id).expect("a call's number fits an index");
        self.channel.calls.borrow_mut()[index] = None;
        let owed = &self.channel.responses_pending;
        owed.set(owed.get() - usize::from(!self.is_bidi));
        self.channel.send(response(self.id));
    }

    fn cancel(&self, code: Code) {
        self.close_code.set(Some(code));
        let waiters = std::mem::take(&mut *self.waiters.borrow_mut());
        for waiter in [waiters.next, waiters.capacity, waiters.closed].into_iter().flatten() {
            waiter.wake();
        }
    }

    fn wake(&self, which: impl FnOnce(&mut Waiters) -> Option<Waker>) {
        let waiter = which(&mut self.waiters.borrow_mut());
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }
}
