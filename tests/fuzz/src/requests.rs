//! Fuzzes a whole simulated member through one client that sends arbitrary requests.
//!
//! ```text
//! input: | salt (1) | step | step | …      see `Ending::of` and `Session::step`
//!
//! client ─► network ─► connection ─► http2 ─► grpc ─► handlers ─► replica ─► WAL ─► state
//! ```
//!
//! - FR1 Every call gets a response, and a connection with valid frames stays open.
//! - FR2 The revision in response headers never decreases.
//! - FR3 A watcher receives each event once, in revision order.
//! - FR4 Internal invariants hold: subtree counts, leases and their keys, watchers.
//! - FR5 A killed member reopens with every acknowledged write. A kill and restart take as long as
//!   the requests themselves, so most inputs use memory mode and no kill. A hash of the whole input
//!   decides which do, because otherwise the fuzzer would favour inputs that kill.

pub mod client;
pub mod samples;
mod session;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use crate::corrupt::fixture::{self, config, observe};
use ringbolt_engine::replica::{Mode, Replica, ReplicaConfig};
use ringbolt_engine::state::Limits;
use ringbolt_engine::watch::Hub;
use ringbolt_io::net::ListenOptions;
use ringbolt_io::sim::{CrashKind, MachineId, SimConfig, World};
use ringbolt_io::{Address, Io};
use ringbolt_server::api::auth::AuthSettings;
use ringbolt_server::api::metrics::Metrics;
use ringbolt_server::api::metrics::rpc::InstrumentedService;
use ringbolt_server::api::services::{Dispatcher, Keyspace, Settings};
use ringbolt_server::budget::BudgetShare;
use ringbolt_server::config::{Input, Outcome, load};
use ringbolt_server::net::tls::Tls;
use ringbolt_server::process::reload::Reloader;
use ringbolt_server::rpc::connection::Connection;
use ringbolt_server::rpc::{ClientInfo, ListenerContext};

pub use self::samples::{seeds, words};

use self::session::Session;
use crate::script::Script;

const PORT: u16 = 2379;
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Virtual time after which a session counts as hung.
const SESSION_MAX: Duration = Duration::from_secs(3600);

/// Handles to a running member's internals, for checking invariants.
#[derive(Clone)]
pub struct Member {
    replica: Rc<Replica>,
    hub: Rc<RefCell<Hub>>,
}

/// Receives the [`Member`] once it serves.
pub type Slot = Rc<RefCell<Option<Member>>>;

/// The member's durability mode, and whether it is killed after the session.
struct Ending {
    mode: Mode,
    is_killed: bool,
}

impl Ending {
    fn of(input: &[u8]) -> Ending {
        let (mode, is_killed) = match crc32fast::hash(input) % 16 {
            0 => (Mode::Safe, true),
            1 => (Mode::NoFsync, true),
            2 => (Mode::Safe, false),
            _ => (Mode::Memory, false),
        };
        Ending { mode, is_killed }
    }
}

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let Ending { mode, is_killed } = Ending::of(input);
    let mut script = Script::new(input);
    let _salt = script.byte();
    let sim = SimConfig { trace_contents: false, ..SimConfig::default() };
    let mut world = World::new(7, sim);
    let (server, client) = (world.add_machine(), world.add_machine());
    world.make_dir(server, fixture::DIRECTORY.as_ref());
    let address = world.address(server, PORT);
    let slot = Slot::default();
    let (filled, here) = (slot.clone(), address.clone());
    world.start(server, |io| {
        io.spawn("member", member(io.clone(), here, config(mode), filled));
    });
    let opened = world.run_until(SESSION_MAX, |_| slot.borrow().is_some());
    assert!(opened, "FR1: the member does not open");
    let steps = script.rest().to_vec();
    let outcome = Rc::new(RefCell::new(None));
    let result = outcome.clone();
    world.start(client, |io| {
        let inner = io.clone();
        io.spawn("client", async move {
            let session = Session::connect(inner, &address).await;
            *result.borrow_mut() = Some(session.play(&steps).await);
        });
    });
    let done = world.run_until(SESSION_MAX, |_| outcome.borrow().is_some());
    assert!(done, "FR1: the client waits for ever");
    let leases_granted = outcome.borrow_mut().take().expect("it is done");
    let member = slot.borrow_mut().take().expect("it has opened");
    member.replica.state().check();
    member.hub.borrow().check();
    if is_killed {
        let before = observe(&member.replica);
        drop(member);
        let after = reopened(&mut world, server, mode);
        assert!(after.revision >= before.revision, "FR5: {before:?}, now {after:?}");
        // A lease may have expired just before the kill without being observed, so the states must
        // be equal only if no lease was granted.
        assert!(leases_granted || before == after, "FR5: {before:?}, now {after:?}");
    }
}

fn reopened(world: &mut World, server: MachineId, mode: Mode) -> fixture::Observed {
    world.crash(server, CrashKind::Process);
    fixture::run(world, server, move |io| async move {
        let replica = Replica::open(io, config(mode)).await.expect("FR5: it opens again");
        replica.state().check();
        observe(&replica)
    })
}

/// Opens a member, stores its handles in `slot` and serves connections on `address`.
pub async fn member(io: Io, address: Address, config: ReplicaConfig, slot: Slot) {
    let replica = Replica::open(io.clone(), config).await.expect("an empty directory");
    let max_request_bytes = replica.config().max_request_bytes;
    let settings = Settings {
        other_keyspaces: Vec::new(),
        limits: Limits { max_txn_ops: 128, max_request_bytes },
        progress_interval: Duration::from_secs(3),
        quota_bytes: -1,
        lease_ttl_min_s: 2,
        slow_read: Duration::from_millis(100),
        auth: AuthSettings::for_tests(),
    };
    let metrics = metrics(&io);
    metrics.observe(&replica, Duration::MAX);
    let (counts, share) = (metrics.keys.clone(), BudgetShare::new(64 << 20));
    let keyspace = Keyspace::new(io.clone(), replica.clone(), settings, counts, share.clone());
    let hub = keyspace.hub.clone();
    let context = ListenerContext {
        service: InstrumentedService::new(Dispatcher::new(keyspace), metrics, Duration::MAX, None),
        web: None,
        http2: ringbolt_server::codec::http2::Limits::default(),
        message_bytes_max: MESSAGE_BYTES_MAX,
        share,
    };
    let listener = io.listen(&address, &ListenOptions::default()).expect("a free port");
    *slot.borrow_mut() = Some(Member { replica, hub });
    while let Ok((stream, client)) = listener.accept().await {
        let connection = Connection::new(&io, stream, ClientInfo::from(client), context.clone());
        io.spawn("connection", connection.serve());
    }
}

/// The metrics of a server with default flags, which time the stages of each request.
fn metrics(io: &Io) -> Rc<Metrics> {
    let input = Input {
        arguments: &["ringbolt".to_owned()],
        environment: &[],
        read_file: &|_| Err(String::new()),
        default_host: &|| None,
        translate_path: |_, path| path.into(),
    };
    let Outcome::Run(config, _) = load(&input) else { panic!("the defaults are valid") };
    let tls = Tls::load(&config, &Reloader::new()).expect("no file is configured");
    Metrics::new(&config, config.default_keyspace(), io.engine_name(), tls)
}
