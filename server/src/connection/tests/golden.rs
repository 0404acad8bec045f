//! The path of a Put: the functions a reader opens, in the order in which one Put enters them.
//!
//! A whole member on a simulated disk and network gets one Put; each function of the path leaves a
//! trace event of target `path`. What is compared is the order of their first appearances, so that
//! further turns of the replica, for a heartbeat or a completed write, do not matter.

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;
use ringbolt_engine::replica::{Mode, Replica, ReplicaConfig};
use ringbolt_engine::state::Limits;
use ringbolt_io::net::ListenOptions;
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_proto::etcdserverpb::{PutRequest, PutResponse};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::member::{unary, with_client};
use super::{MESSAGE_BYTES_MAX, PORT};
use crate::budget::BudgetShare;
use crate::connection::Connection;
use crate::metrics::KeyCounts;
use crate::rpc::{ClientInfo, ListenerContext};
use crate::services::{Dispatcher, Keyspace, Settings};

const GOLDEN: &str = include_str!("testdata/path_of_a_put.txt");

/// What clients of the member may make it hold.
pub(super) const SHARE_BYTES: usize = 64 << 20;

/// Collects the events of the path.
#[derive(Clone, Default)]
struct Path(Arc<Mutex<Vec<String>>>);

impl Path {
    fn steps(&self) -> Vec<String> {
        self.0.lock().expect("no holder panics").clone()
    }

    /// Begins anew; tells how many steps there were.
    fn reset(&self) -> usize {
        std::mem::take(&mut *self.0.lock().expect("no holder panics")).len()
    }
}

impl Subscriber for Path {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "path"
    }

    fn event(&self, event: &Event<'_>) {
        struct Name(String);
        impl Visit for Name {
            fn record_debug(&mut self, _: &Field, value: &dyn std::fmt::Debug) {
                self.0 = format!("{value:?}");
            }
        }
        let mut name = Name(String::new());
        event.record(&mut name);
        let mut steps = self.0.lock().expect("no holder panics");
        if !steps.contains(&name.0) {
            steps.push(name.0);
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// What a member is that has nothing special.
pub(super) fn config() -> ReplicaConfig {
    ReplicaConfig::new("n1", "/data".into(), Mode::Safe)
}

/// What a member does without flags.
pub(super) fn settings() -> Settings {
    Settings {
        limits: Limits { max_txn_ops: 128, max_request_bytes: MESSAGE_BYTES_MAX },
        progress_interval: Duration::from_secs(600),
        quota_bytes: -1,
        lease_ttl_min_s: 2,
        slow_read: Duration::from_millis(100),
    }
}

/// A member that serves connections.
pub(super) async fn member(
    io: ringbolt_io::Io,
    address: ringbolt_io::Address,
    (config, settings): (ReplicaConfig, Settings),
) {
    let replica = Replica::open(io.clone(), config).await.expect("an empty directory");
    let (counts, share) = (Rc::new(KeyCounts::default()), BudgetShare::new(SHARE_BYTES));
    let context = ListenerContext {
        service: Dispatcher::new(Keyspace::new(
            io.clone(),
            replica,
            settings,
            counts,
            share.clone(),
        )),
        web: None,
        http2: crate::http2::Limits::default(),
        message_bytes_max: MESSAGE_BYTES_MAX,
        share,
    };
    let listener = io.listen(&address, &ListenOptions::default()).expect("a free port");
    while let Ok((stream, client)) = listener.accept().await {
        let connection = Connection::new(&io, stream, ClientInfo::from(client), context.clone());
        io.spawn("connection", connection.serve());
    }
}

/// A client of its own makes one Put, which gets this revision.
fn put(world: &mut World, address: ringbolt_io::Address, revision: i64) {
    with_client(world, address, async move |mut client| {
        let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
        let answer = unary(&mut client, 1, "KV/Put", &put).await;
        assert_eq!(answer.status().0, "0", "{answer:?}");
        let response = PutResponse::decode(answer.messages()[0]).expect("a response");
        assert_eq!(response.header.expect("a header").revision, revision);
    });
}

/// A Put enters the nine functions in the order the documents tell.
#[test]
fn path_of_a_put() {
    let mut world = World::new(9, SimConfig::default());
    let server = world.add_machine();
    world.make_dir(server, "/data".as_ref());
    let address = world.address(server, PORT);
    let here = address.clone();
    world.start(server, |io| {
        io.spawn("member", member(io.clone(), here, (config(), settings())));
    });
    // The member is open and leads: what follows is the Put's alone.
    world.run_for(Duration::from_secs(5));
    let golden: Vec<&str> = GOLDEN.lines().collect();
    let path = Path::default();
    let recording = tracing::subscriber::set_default(path.clone());
    // Other tests run beside this one, and a callsite that one of them is just about to register
    // misses a recorder that comes at this moment. So first it is found everywhere.
    let mut revisions = 2..1000;
    for revision in revisions.by_ref() {
        put(&mut world, address.clone(), revision);
        if path.reset() == golden.len() {
            break;
        }
        std::thread::yield_now();
        tracing::callsite::rebuild_interest_cache();
    }
    put(&mut world, address, revisions.start);
    drop(recording);
    assert_eq!(path.steps(), golden);
}
