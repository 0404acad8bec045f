//! Checks the documented path of a Put: its main functions, in the order in which they are entered.
//!
//! A complete member on a simulated disk and network gets one Put. Each function on the path emits
//! a trace event with target `path`. Only the order of first appearances is compared, so additional
//! turns of the replica, for a heartbeat or a completed write, do not matter.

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
use crate::api::auth::AuthSettings;
use crate::api::metrics::KeyCounts;
use crate::api::services::{Dispatcher, Keyspace, Settings};
use crate::budget::BudgetShare;
use crate::rpc::connection::Connection;
use crate::rpc::{ClientInfo, ListenerContext};

const GOLDEN: &str = include_str!("testdata/path_of_a_put.txt");

/// The size of the member's memory budget.
pub(super) const SHARE_BYTES: usize = 64 << 20;

/// A tracing subscriber that records the first appearance of each `path` event.
#[derive(Clone, Default)]
struct Path(Arc<Mutex<Vec<String>>>);

impl Path {
    fn steps(&self) -> Vec<String> {
        self.0.lock().expect("no holder panics").clone()
    }

    /// Clears the recorded steps and returns their number.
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

/// The default replica configuration of these tests.
pub(super) fn config() -> ReplicaConfig {
    ReplicaConfig::new("n1", "/data".into(), Mode::Safe)
}

/// The default service settings of these tests.
pub(super) fn settings() -> Settings {
    Settings {
        limits: Limits { max_txn_ops: 128, max_request_bytes: MESSAGE_BYTES_MAX },
        progress_interval: Duration::from_secs(600),
        quota_bytes: -1,
        lease_ttl_min_s: 2,
        slow_read: Duration::from_millis(100),
        auth: AuthSettings::for_tests(),
        other_keyspaces: Vec::new(),
    }
}

/// Runs a complete member that accepts connections on `address`.
pub(super) async fn member(
    io: ringbolt_io::Io,
    address: ringbolt_io::Address,
    setup: (ReplicaConfig, Settings),
) {
    accept(&io, &address, member_context(&io, setup).await).await;
}

/// Opens a complete member without HTTP endpoints.
pub(super) async fn member_context(
    io: &ringbolt_io::Io,
    (config, settings): (ReplicaConfig, Settings),
) -> ListenerContext {
    let replica = Replica::open(io.clone(), config).await.expect("an empty directory");
    let (counts, share) = (Rc::new(KeyCounts::default()), BudgetShare::new(SHARE_BYTES));
    ListenerContext {
        service: Dispatcher::new(Keyspace::new(
            io.clone(),
            replica,
            settings,
            counts,
            share.clone(),
        )),
        web: None,
        http2: crate::codec::http2::Limits::default(),
        message_bytes_max: MESSAGE_BYTES_MAX,
        share,
    }
}

/// Serves every connection to `address`.
pub(super) async fn accept(
    io: &ringbolt_io::Io,
    address: &ringbolt_io::Address,
    context: ListenerContext,
) {
    let listener = io.listen(address, &ListenOptions::default()).expect("a free port");
    while let Ok((stream, client)) = listener.accept().await {
        let connection = Connection::new(io, stream, ClientInfo::from(client), context.clone());
        io.spawn("connection", connection.serve());
    }
}

/// Sends one Put from a new client and checks that it gets `revision`.
fn put(world: &mut World, address: ringbolt_io::Address, revision: i64) {
    with_client(world, address, async move |mut client| {
        let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
        let response = unary(&mut client, 1, "KV/Put", &put).await;
        assert_eq!(response.status().0, "0", "{response:?}");
        let decoded = PutResponse::decode(response.messages()[0]).expect("a response");
        assert_eq!(decoded.header.expect("a header").revision, revision);
    });
}

/// A Put enters the nine functions in the order that docs/ARCHITECTURE.md lists.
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
    // Let the member start and become leader, so that the trace contains only the Put.
    world.run_for(Duration::from_secs(5));
    let golden: Vec<&str> = GOLDEN.lines().collect();
    let path = Path::default();
    let recording = tracing::subscriber::set_default(path.clone());
    // If a concurrent test registers a callsite while this subscriber is being installed, the
    // callsite can miss the subscriber. Repeat the Put until every callsite reports.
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
