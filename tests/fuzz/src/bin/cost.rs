//! `cost`: simulated clients repeat one kind of request against a member, so that
//! `tests/suites/cost.sh` can count the instructions per request.
//!
//! ```text
//!   cost put|get|list CONNECTIONS STREAMS ROUNDS    list: all 10 000 keys
//!   cost event CONNECTIONS WATCHERS ROUNDS          each round is one put of the watched key
//! ```

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use ringbolt_engine::replica::{Mode, ReplicaConfig};
use ringbolt_fuzz::requests::client::Client;
use ringbolt_fuzz::requests::{Slot, member};
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_io::{Address, Io};
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest};

const KEYS: u32 = 10_000;
/// A large prime stride, so that consecutive requests hit distant parts of the index.
const KEY_STEP: u32 = 7919;
const VALUE_BYTES: usize = 256;
const PREFIX: &str = "/registry/pods/default";
const FILLED_AT_ONCE: u32 = 100;
const PORT: u16 = 2379;
const TIME_MAX: Duration = Duration::from_secs(86_400);

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [operation, numbers @ ..] = &arguments[..] else {
        panic!("usage: cost put|get|list|event CONNECTIONS STREAMS ROUNDS")
    };
    let numbers: Vec<u32> = numbers.iter().map(|number| number.parse().expect("a count")).collect();
    let [connections, streams, rounds] = numbers[..] else {
        panic!("connections, streams, rounds")
    };
    let mut world = World::new(7, SimConfig { trace_contents: false, ..SimConfig::default() });
    let (server, machine) = (world.add_machine(), world.add_machine());
    let directory = PathBuf::from("/data");
    world.make_dir(server, &directory);
    let (address, slot) = (world.address(server, PORT), Slot::default());
    let config = ReplicaConfig::new("one", directory, Mode::Safe);
    let member = |io: &Io| member(io.clone(), address.clone(), config, slot.clone());
    world.start(server, |io| drop(io.spawn("member", member(io))));
    assert!(world.run_until(TIME_MAX, |_| slot.borrow().is_some()), "the member does not open");
    let left = Rc::new(Cell::new(connections));
    let operation = (operation != "event").then(|| Operation::of(operation));
    world.start(machine, |io| {
        let (inner, left) = (io.clone(), left.clone());
        io.spawn("clients", async move {
            run_client(
                inner.clone(),
                address.clone(),
                Operation::Put,
                FILLED_AT_ONCE,
                KEYS / FILLED_AT_ONCE,
            )
            .await;
            let Some(operation) = operation else {
                run_watchers(&inner, &address, connections, streams, rounds).await;
                return left.set(0);
            };
            for _ in 0..connections {
                let pending =
                    run_client(inner.clone(), address.clone(), operation, streams, rounds);
                let left = left.clone();
                inner.spawn("client", async move {
                    pending.await;
                    left.set(left.get() - 1);
                });
            }
        });
    });
    assert!(world.run_until(TIME_MAX, |_| left.get() == 0), "a client hangs");
}

#[derive(Clone, Copy)]
enum Operation {
    Put,
    Get,
    List,
}

impl Operation {
    fn of(name: &str) -> Operation {
        match name {
            "put" => Operation::Put,
            "get" => Operation::Get,
            "list" => Operation::List,
            other => panic!("{other}? put, get, list or event"),
        }
    }

    /// The method path and the encoded request for key `number`.
    fn request(self, number: u32) -> (&'static str, Vec<u8>) {
        let key = key(number).into();
        let range = match self {
            Operation::Put => {
                let value = vec![7; VALUE_BYTES].into();
                let put = PutRequest { key, value, ..PutRequest::default() };
                return ("/etcdserverpb.KV/Put", put.encode_to_vec());
            }
            Operation::Get => RangeRequest { key, ..RangeRequest::default() },
            Operation::List => {
                let (key, range_end) = (format!("{PREFIX}/").into(), format!("{PREFIX}0").into());
                RangeRequest { key, range_end, ..RangeRequest::default() }
            }
        };
        ("/etcdserverpb.KV/Range", range.encode_to_vec())
    }
}

fn key(number: u32) -> String {
    format!("{PREFIX}/a-key-of-48-bytes-{number:07}")
}

/// Each connection has `watchers` streams that watch one key. A round puts that key, and
/// awaits all events.
async fn run_watchers(io: &Io, address: &Address, connections: u32, watchers: u32, rounds: u32) {
    let create = WatchCreateRequest { key: key(0).into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut clients = Vec::new();
    for _ in 0..connections {
        let mut client = Client::connect(io, address).await;
        for _ in 0..watchers {
            let stream = client.call("/etcdserverpb.Watch/Watch");
            client.message(stream, &create.encode_to_vec(), false);
        }
        receive_on_all(&mut client).await;
        clients.push(client);
    }
    let mut writer = Client::connect(io, address).await;
    let (path, put) = Operation::Put.request(0);
    for _ in 0..rounds {
        let call = writer.call(path);
        writer.message(call, &put, true);
        writer.until(|writer| writer.responses[&call].is_finished).await;
        for client in &mut clients {
            receive_on_all(client).await;
        }
    }
}

/// Awaits and drops one message on each stream.
async fn receive_on_all(client: &mut Client) {
    client.until(|client| client.responses.values().all(|it| !it.data.is_empty())).await;
    for response in client.responses.values_mut() {
        response.message().expect("a small message arrives whole");
    }
}

/// Runs `rounds` rounds. Each sends `streams` concurrent requests and awaits all responses.
async fn run_client(io: Io, address: Address, operation: Operation, streams: u32, rounds: u32) {
    let mut client = Client::connect(&io, &address).await;
    let mut number = 0;
    for _ in 0..rounds {
        let mut next = || {
            number = (number + KEY_STEP) % KEYS;
            let (path, request) = operation.request(number);
            let stream = client.call(path);
            client.message(stream, &request, true);
            stream
        };
        let pending: Vec<u32> = (0..streams).map(|_| next()).collect();
        client
            .until(|client| pending.iter().all(|stream| client.responses[stream].is_finished))
            .await;
        for stream in pending {
            let response = client.responses.remove(&stream).expect("the call was started");
            assert_eq!(response.status(), Some(&b"0"[..]), "{response:?}");
        }
    }
}
