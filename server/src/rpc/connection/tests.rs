//! Connection tests over a simulated network, with a mock service and a client that writes raw
//! frames.

mod admission;
mod calls;
mod client;
mod gateway;
mod golden;
mod member;
mod nesting;
mod relayed;
mod termination;
mod timeouts;
mod watch;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_engine::mvcc::Payload;
use ringbolt_io::Io;
use ringbolt_io::net::ListenOptions;
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_proto::method::Name;

use self::client::Client;
use super::Connection;
use crate::api::metrics::rpc::RpcMetrics;
use crate::budget::BudgetShare;
use crate::codec::grpc::{Code, Status};
use crate::codec::http2::Limits;
use crate::limits::RESPONSE_BYTES_MAX;
use crate::net::socket::Socket;
use crate::relay::{Home, Proxy};
use crate::rpc::chunked::{self, ChunkSource};
use crate::rpc::{Call, ClientInfo, HttpCall, HttpService, ListenerContext, LocalFuture, Service};

const PORT: u16 = 2379;
/// In simulated time; longer than any wait of a test.
const TEST_TIMEOUT: Duration = Duration::from_secs(4 * 3600);
/// Small, so that tests reach the message size limit quickly.
const MESSAGE_BYTES_MAX: usize = 100_000;
/// The sizes of the `RangeStream` response and of its chunks.
const HUGE: usize = 3_000_000;
const CHUNK: usize = 10_000;

/// What the mock service observed, for the tests' assertions.
#[derive(Default)]
struct Observed {
    close_codes: RefCell<Vec<Code>>,
    pulled: Cell<usize>,
    http1: RefCell<Vec<u8>>,
    metadata: RefCell<Vec<String>>,
}

/// A service with one behaviour per method. Put echoes at once and DeleteRange after a delay. Range
/// fails, Txn never responds, and Compact drops the call. RangeStream sends a huge response, Watch
/// echoes a stream, and Snapshot sends a message above gRPC's size limit.
struct MockService {
    io: Io,
    seen: Rc<Observed>,
}

impl Service for MockService {
    fn call(self: Rc<Self>, mut call: Call) {
        self.seen.metadata.borrow_mut().extend(call.metadata.token().map(str::to_owned));
        match call.method.name {
            Name::Put => {
                let message = call.requests.try_next().expect("a unary request is whole");
                call.responder.unary(message);
            }
            Name::Range => {
                let status = Status::new(Code::NotFound, "50% of it");
                call.responder.unary(Err(status));
            }
            Name::Compact => drop(call),
            name => {
                self.io.clone().spawn("call", async move {
                    match name {
                        Name::DeleteRange => self.late(call).await,
                        Name::Txn => self.never(call).await,
                        Name::RangeStream => self.huge(call).await,
                        Name::Snapshot => oversized(call).await,
                        _ => echo(call).await,
                    }
                });
            }
        }
    }
}

impl MockService {
    async fn late(&self, mut call: Call) {
        let message = call.requests.try_next().expect("a unary request is whole");
        self.io.sleep(Duration::from_millis(50)).await;
        call.responder.unary(message);
    }

    async fn never(&self, call: Call) {
        call.responder.closed().await;
        let code = call.responder.close_code().expect("the call is closed");
        self.seen.close_codes.borrow_mut().push(code);
    }

    async fn huge(&self, call: Call) {
        match chunked::send(&self.io, &call.responder, "", &mut HugeSource(&self.seen)).await {
            Ok(()) => call.responder.finish(Status::OK),
            Err(_) => self.seen.close_codes.borrow_mut().push(Code::Canceled),
        }
    }
}

/// Produces `HUGE` bytes and records how many were pulled.
struct HugeSource<'a>(&'a Observed);

impl ChunkSource for HugeSource<'_> {
    fn size(&self) -> usize {
        HUGE
    }

    async fn next_chunk(&mut self) -> Result<Option<Payload>, Status> {
        self.0.pulled.set(self.0.pulled.get() + CHUNK);
        Ok(Some(vec![9; CHUNK].into()))
    }
}

async fn echo(mut call: Call) {
    while let Some(message) = call.requests.next().await {
        let outcome = match message {
            Ok(message) => call.responder.send(message).await,
            Err(status) => return call.responder.finish(status),
        };
        if outcome.is_err() {
            return;
        }
    }
    call.responder.finish(Status::OK);
}

async fn oversized(mut call: Call) {
    call.responder.send(Bytes::from_static(b"first")).await.expect("a client");
    // Zeroed pages that are never touched use no memory.
    let body = Bytes::from(vec![0; RESPONSE_BYTES_MAX]);
    let outcome = call.responder.send_joined(b"head", body.len(), [body.clone()]);
    assert!(outcome.is_err() && call.responder.send(body).await.is_err());
}

impl HttpService for MockService {
    fn http1(
        self: Rc<Self>,
        stream: Socket,
        received: Vec<u8>,
        _: crate::rpc::HttpClient,
    ) -> LocalFuture {
        Box::pin(async move {
            *self.seen.http1.borrow_mut() = received;
            let _ = stream.write(vec![Bytes::from_static(b"HTTP/1.1 200 OK\r\n\r\n")]).await;
        })
    }

    fn call(self: Rc<Self>, mut call: HttpCall) {
        let fields = [("content-type", "text/plain")];
        call.responder.respond(200, &fields, call.body.take());
    }
}

/// The setup of a test. Each test runs twice: with the service on the connection's shard, and with
/// the service behind a relay.
struct Fixture {
    seen: Rc<Observed>,
    connections: Rc<RefCell<Vec<Connection>>>,
    share: Rc<BudgetShare>,
    with_web: bool,
    /// What the server believes of its clients. No byte is encrypted.
    is_tls: bool,
}

fn fixture() -> Fixture {
    let share = BudgetShare::new(64 << 20);
    Fixture {
        seen: Rc::default(),
        connections: Rc::default(),
        share,
        with_web: true,
        is_tls: false,
    }
}

impl Fixture {
    /// Runs a server on one machine and `test` on another. Afterwards, the server must have no
    /// connection task or open call left.
    fn run<F: Future<Output = ()> + 'static>(
        self,
        test: impl FnOnce(Client) -> F + Clone + 'static,
    ) {
        self.run_once(test.clone(), false);
        self.seen.close_codes.borrow_mut().clear();
        self.seen.pulled.set(0);
        self.seen.http1.borrow_mut().clear();
        self.seen.metadata.borrow_mut().clear();
        self.connections.borrow_mut().clear();
        self.run_once(test, true);
    }

    fn run_once<F: Future<Output = ()> + 'static>(
        &self,
        test: impl FnOnce(Client) -> F + 'static,
        relayed: bool,
    ) {
        let mut world = World::new(7, SimConfig::default());
        let (server, client) = (world.add_machine(), world.add_machine());
        let address = world.address(server, PORT);
        let (seen, connections) = (self.seen.clone(), self.connections.clone());
        let (share, with_web, is_tls) = (self.share.clone(), self.with_web, self.is_tls);
        let remote = address.clone();
        world.start(server, move |io| {
            let service = Rc::new(MockService { io: io.clone(), seen });
            let web: Rc<dyn HttpService> = service.clone();
            let context = ListenerContext {
                service,
                web: with_web.then_some(web),
                http2: Limits::default(),
                message_bytes_max: MESSAGE_BYTES_MAX,
                share,
            };
            io.spawn("listener", serve(io.clone(), remote, context, connections, relayed, is_tls));
        });
        world.run_for(Duration::from_millis(10));
        let before = world.tasks_alive(server);
        let done = Rc::new(Cell::new(false));
        let finished = done.clone();
        world.start(client, |io| {
            let inner = io.clone();
            io.spawn("test", async move {
                let stream = inner.connect(&address).await.expect("a server");
                test(Client::new(inner, stream)).await;
                finished.set(true);
            });
        });
        let ended = world.run_until(TEST_TIMEOUT, |_| done.get());
        assert!(ended, "the client still waits for something");
        world.run_for(Duration::from_secs(2));
        assert_eq!(world.tasks_alive(server), before, "tasks were left behind");
        assert!(self.connections.borrow().iter().all(|connection| connection.calls_open() == 0));
    }
}

async fn serve(
    io: Io,
    address: ringbolt_io::Address,
    context: ListenerContext,
    connections: Rc<RefCell<Vec<Connection>>>,
    relayed: bool,
    is_tls: bool,
) {
    let listener = io.listen(&address, &ListenOptions::default()).expect("a free port");
    let rpcs = Rc::new(RpcMetrics::new(false));
    let home = Home::new(&io, context.service.clone(), rpcs.clone(), context.share.clone());
    let relay = relayed.then(|| {
        let (channel, to_home) = home.open(None);
        (
            channel,
            Proxy::open(
                &io,
                to_home,
                RpcMetrics::new(false),
                context.share.clone(),
                Duration::from_secs(3600),
                ringbolt_engine::state::Limits::default(),
            ),
        )
    });
    loop {
        let (stream, client) = listener.accept().await.expect("a connection");
        let mut context = context.clone();
        let client = ClientInfo { is_tls, ..ClientInfo::from(client) };
        let number = relay.as_ref().map(|(channel, proxy)| {
            let number = channel.register(client.clone());
            context.service = proxy.service(number, None);
            number
        });
        let connection = Connection::new(&io, stream, client, context);
        connections.borrow_mut().push(connection.clone());
        let (home, rpcs) = (home.clone(), rpcs.clone());
        let proxy = relay.as_ref().map(|(_, proxy)| proxy.clone());
        io.spawn("connection", async move {
            connection.serve().await;
            let Some((number, proxy)) = number.zip(proxy) else { return };
            proxy.closed(number);
            // All calls have ended by now, and the proxy's counts must show that at the home.
            home.collect_counts().await;
            let open = rpcs.open("etcdserverpb.KV", "Put");
            assert_eq!(open, 0, "a put that began was never counted as ended");
        });
    }
}
