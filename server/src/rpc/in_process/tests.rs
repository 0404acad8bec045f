//! Each test runs twice: against a mock service, and against the relay's proxy in front of it.

use std::time::Duration;

use ringbolt_io::ClientAddress;
use ringbolt_io::sim::{SimConfig, World};

use super::*;
use crate::api::metrics::rpc::RpcMetrics;
use crate::relay::{Home, Proxy};

const SHARE_BYTES: usize = 16 << 20;
const MESSAGE_BYTES_MAX: usize = 100_000;
const CHUNK_BYTES: usize = 10_000;
/// Long enough for all tasks to block.
const SETTLE: Duration = Duration::from_millis(100);

/// Put echoes its request, Range responds with as many chunks as its request has bytes, RangeStream
/// sends without end, Watch echoes a stream, and every other method waits until it is closed.
struct MockService {
    io: Io,
    rpcs: Rc<RpcMetrics>,
    bytes_sent: Cell<usize>,
    close_codes: RefCell<Vec<Code>>,
}

impl Service for MockService {
    fn call(self: Rc<Self>, mut call: Call) {
        if call.method.name == Name::Put {
            assert_eq!((call.metadata.token(), call.client.name.as_str()), (Some("t"), "client"));
            let request = call.requests.try_next().expect("a request");
            return call.responder.unary(request);
        }
        self.io.clone().spawn("handler", async move {
            if self.serve(&mut call).await.is_ok() {
                return call.responder.finish(Status::OK);
            }
            self.close_codes.borrow_mut().extend(call.responder.close_code());
        });
    }

    fn observe(&self, event: &CallEvent<'_>) {
        self.rpcs.observe(event);
    }
}

impl MockService {
    async fn serve(&self, call: &mut Call) -> Result<(), StreamClosed> {
        let chunk = Bytes::from(vec![7; CHUNK_BYTES]);
        match call.method.name {
            Name::Range => {
                let count = call.requests.try_next().expect("a request").expect("no error").len();
                let mut size = Some(count * CHUNK_BYTES);
                for _ in 0..count {
                    call.responder.ready().await?;
                    call.responder.send_chunk(size.take(), chunk.clone())?;
                }
            }
            Name::RangeStream => loop {
                call.responder.send(chunk.clone()).await?;
                self.bytes_sent.set(self.bytes_sent.get() + CHUNK_BYTES);
            },
            Name::Watch => {
                call.responder.send_chunk(None, Bytes::new())?;
                while let Some(message) = call.requests.next().await {
                    call.responder.send(message.map_err(|_| StreamClosed)?).await?;
                }
            }
            _ => {
                call.responder.closed().await;
                return Err(StreamClosed);
            }
        }
        Ok(())
    }
}

/// Runs `test` with both services. Afterwards no call may be open and nothing may be charged.
fn run(test: impl AsyncFnOnce(Caller, Rc<MockService>) + Clone + 'static) {
    for is_relayed in [false, true] {
        let mut world = World::new(1, SimConfig::default());
        let (machine, done) = (world.add_machine(), Rc::new(Cell::new(false)));
        let (test, finished) = (test.clone(), done.clone());
        world.start(machine, move |io| {
            let inner = io.clone();
            io.spawn("test", async move {
                run_once(inner, is_relayed, test).await;
                finished.set(true);
            });
        });
        assert!(world.run_until(Duration::from_secs(60), |_| done.get()), "the test hangs");
    }
}

async fn run_once(io: Io, is_relayed: bool, test: impl AsyncFnOnce(Caller, Rc<MockService>)) {
    let (rpcs, share) = (Rc::new(RpcMetrics::new(false)), BudgetShare::new(SHARE_BYTES));
    let mock = Rc::new(MockService {
        io: io.clone(),
        rpcs: rpcs.clone(),
        bytes_sent: Cell::new(0),
        close_codes: RefCell::default(),
    });
    let client = ClientInfo::from(ClientAddress {
        name: "client".into(),
        credentials: None,
        groups: Vec::new(),
    });
    let home = Home::new(&io, mock.clone(), rpcs.clone(), share.clone());
    let (channel, to_home) = home.open(None);
    let proxy = Proxy::open(
        &io,
        to_home,
        RpcMetrics::new(false),
        share.clone(),
        Duration::MAX,
        Default::default(),
    );
    let connection = channel.register(client.clone());
    let service: Rc<dyn Service> =
        if is_relayed { proxy.service(connection, None) } else { mock.clone() };
    let caller = Caller {
        io: io.clone(),
        service,
        client: Rc::new(client),
        metadata: Metadata::forwarded(vec![("token", "t".into())]),
        deadline: None,
        share: share.clone(),
        message_bytes_max: MESSAGE_BYTES_MAX,
    };
    test(caller.clone(), mock).await;

    // The home shard cancels a call that starts after its connection has closed.
    proxy.closed(connection);
    assert_eq!(caller.unary(Name::Put, Bytes::new()).await.is_err(), is_relayed);

    io.sleep(SETTLE).await;
    home.collect_counts().await;
    assert!(!home.has_pending_responses() && !proxy.has_pending_responses());
    assert!(METHODS.iter().all(|method| rpcs.open(method.service, method.method) == 0));
    assert_eq!(rpcs.succeeded("etcdserverpb.KV", "Put"), rpcs.sent("etcdserverpb.KV", "Put"));
    assert_eq!(share.usage(), [0; 4]);
}

fn zeros(size: usize) -> Bytes {
    vec![0; size].into()
}

/// A response arrives as one message, whether it is empty, sent in one piece or sent in chunks.
#[test]
fn unary_responses_are_whole() {
    run(async |caller, _| {
        for size in [0, MESSAGE_BYTES_MAX] {
            assert_eq!(caller.unary(Name::Put, zeros(size)).await, Ok(zeros(size)));
        }
        let response = caller.unary(Name::Range, zeros(300)).await.expect("a response");
        assert!(response == vec![7; 300 * CHUNK_BYTES]);
    });
}

/// Requests are limited by the message size, and responses by the memory budget. A small call is
/// served even if others have used that up.
#[test]
fn limits_apply() {
    run(async |caller, _| {
        let too_large =
            check_size(MESSAGE_BYTES_MAX + 1, MESSAGE_BYTES_MAX).expect_err("too large");
        let response = caller.unary(Name::Put, zeros(MESSAGE_BYTES_MAX + 1)).await;
        assert_eq!(response, Err(too_large.clone()));
        let (mut sender, mut receiver) = caller.open(Name::Watch, None);
        assert!(sender.send(zeros(MESSAGE_BYTES_MAX + 1)).await.is_err());
        assert_eq!(receiver.next().await, Some(Err(too_large)));

        let response = caller.unary(Name::Range, zeros(SHARE_BYTES / CHUNK_BYTES)).await;
        assert_eq!(response, Err(crate::rpc::error::status_of(Reason::TooManyRequests)));
        let _full = Charge::new(&caller.share, Owner::Calls, SHARE_BYTES);
        assert_eq!(caller.unary(Name::Put, Bytes::new()).await, Ok(Bytes::new()));
    });
}

/// The handler learns of a dropped receiver and of a passed deadline, in every mode.
#[test]
fn cancellation_and_deadline_reach_the_handler() {
    run(async |caller, mock| {
        for method in [Name::Txn, Name::Snapshot, Name::LeaseKeepAlive] {
            let (mut sender, receiver) = caller.open(method, Some(Bytes::new()));
            caller.io.sleep(SETTLE).await;
            drop(receiver);
            assert!(sender.send(Bytes::new()).await.is_err());
            let hurried = Caller { deadline: Some(caller.io.now() + SETTLE), ..caller.clone() };
            for _ in ["while it waits", "before it starts"] {
                let response = hurried.unary(method, Bytes::new()).await;
                assert_eq!(response, Err(Status::deadline_exceeded()));
            }
            caller.io.sleep(SETTLE).await;
            assert_eq!(mock.close_codes.take(), [Code::Canceled, Code::DeadlineExceeded]);
        }
    });
}

/// A handler stops sending while the receiver does not read, and resumes when it does.
#[test]
fn a_slow_receiver_stalls_the_handler() {
    run(async |caller, mock| {
        let (_, mut receiver) = caller.open(Name::RangeStream, Some(Bytes::new()));
        caller.io.sleep(SETTLE).await;
        assert!((1..3 * STREAM_QUEUE_BYTES_MAX).contains(&mock.bytes_sent.get()));
        assert!(caller.share.usage()[Owner::Output as usize] >= mock.bytes_sent.get());
        for _ in 0..1000 {
            assert_eq!(receiver.next().await.expect("more").expect("a message").len(), CHUNK_BYTES);
        }
    });
}

/// A sender waits while the handler does not read. All messages arrive in order, and dropping the
/// sender half-closes the stream.
#[test]
fn a_slow_handler_stalls_the_sender() {
    run(async |caller, _| {
        let (mut sender, mut receiver) = caller.open(Name::Watch, None);
        let message = |number: u8| Bytes::from(vec![number; CHUNK_BYTES]);
        let mut sent = 0;
        while caller.io.timeout(SETTLE, sender.send(message(sent))).await.is_some() {
            sent += 1;
            assert!(sent < 50, "no backpressure");
        }
        caller.io.spawn("sender", async move {
            for number in sent..=u8::MAX {
                sender.send(message(number)).await.expect("an open stream");
            }
        });
        for number in 0..=u8::MAX {
            assert!(receiver.next().await == Some(Ok(message(number))));
        }
        assert_eq!(receiver.next().await, None);
    });
}
