//! One shard: a thread with its I/O driver, the keyspaces whose home it is, and their listeners.
//!
//! ```text
//! bind listeners ─► accept peers ─► open keyspaces ─► (`Stop`) ─► hand over ─► drain ─► close
//! ```
//! Listeners are bound first, so that a port in use fails the start before a long recovery.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use ringbolt_engine::replica::{Bootstrap, MemoryLimit};
use ringbolt_io::{Executor, Io, TaskHandle, mailbox, make_driver, threads};

use super::bind::Binder;
use super::keyspace::{self, RunningKeyspace};
use super::limits::{HANDOFFS_MAX, PEER_MESSAGES_MAX, SHARD_COMMANDS_MAX, STOP_TIME_MAX};
use super::listen::accept_peers;
use super::ports::remote_settings;
use super::sockets::bind_all;
use super::{Mailboxes, Report, ShardCommand, ShardHandle, ThrowAway, stop};
use crate::api::auth::AuthSettings;
use crate::api::metrics::executors;
use crate::budget::Budget;
use crate::cluster::peers::{Networks, PeerPort};
use crate::config::Config;
use crate::limits::SPARE_SHARDS_MIN;
use crate::log;
use crate::net::handshake::Handshakes;
use crate::net::tls::Tls;
use crate::process::fatal::Kind;
use crate::process::pinning;
use crate::relay::{Handoff, HomeRule, RemoteKeyspaces};
use crate::trace::Tracer;

/// The arguments of a shard's thread.
#[derive(Clone)]
pub struct ShardConfig {
    /// The shard's index, from 0.
    pub shard: usize,
    /// The configuration of the whole process.
    pub config: Config,
    /// The keyspaces whose home this shard is, as indexes into `config.keyspaces`.
    pub keyspaces: Vec<usize>,
    /// How the default keyspace finds its cluster if it has no data.
    pub bootstrap: Bootstrap,
    /// Opens the listeners.
    pub binder: Binder,
    /// The command line without its secrets, for `/debug/vars`.
    pub command_line: Vec<String>,
    /// The certificates and rules of the TLS listeners and dialers.
    pub tls: Arc<Tls>,
    /// How clients authenticate.
    pub auth: AuthSettings,
    /// The threads that run the handshakes of the TLS listeners.
    pub handshakes: Arc<Handshakes>,
    /// The memory limit that all keyspaces share.
    pub memory_limit: Option<Arc<MemoryLimit>>,
    /// `--limit`, for all keyspaces.
    pub prefix_limits: crate::api::services::LimitSource,
    /// The memory budget of the process.
    pub budget: Arc<Budget>,
    /// The tracer of each keyspace, or empty if tracing is off.
    pub tracers: Vec<Arc<Tracer>>,
    /// The seed of the shard's random number generator.
    pub seed: u64,
    /// The CPU of each shard, or empty if shards are not pinned.
    pub cpus: Vec<usize>,
    /// Set only by `ringbolt dev`.
    pub throw_away: Option<ThrowAway>,
}

/// What the keyspaces of a shard share.
pub struct Shard {
    /// The shard's executor and driver.
    pub io: Io,
    /// The arguments of its thread.
    pub settings: ShardConfig,
    /// The mailboxes that hand client connections to the other shards.
    pub handoffs: Vec<mailbox::Sender<Handoff>>,
    /// Which client connections stay here.
    pub home_rule: HomeRule,
    /// The routes to the peer network of each keyspace.
    pub networks: Rc<Networks>,
    /// The peer port. It has listeners only on the default keyspace's home shard.
    pub peer_port: Rc<PeerPort>,
    /// The keyspaces whose replicas have started.
    pub running: RefCell<Vec<Rc<RunningKeyspace>>>,
    reports: Sender<Report>,
}

impl Shard {
    fn new(io: &Io, settings: ShardConfig, others: &[Mailboxes], reports: Sender<Report>) -> Shard {
        let name = |index: &usize| settings.config.keyspaces[*index].name.clone();
        let mut remote = BTreeMap::new();
        for other in others {
            remote.extend(other.keyspaces.iter().map(|index| (name(index), other.peers.clone())));
        }
        let local = settings.keyspaces.iter().map(name).collect();
        let networks = Networks::new(io, settings.handshakes.clone(), local, remote);
        let spare = others.iter().filter(|other| other.keyspaces.is_empty()).count();
        let serving =
            others.iter().filter(|it| spare < SPARE_SHARDS_MIN || it.keyspaces.is_empty());
        Shard {
            io: io.clone(),
            home_rule: HomeRule::new(&settings.config, spare),
            settings,
            handoffs: serving.map(|other| other.handoffs.clone()).collect(),
            peer_port: PeerPort::new(io, networks.clone()),
            networks,
            running: RefCell::default(),
            reports,
        }
    }

    /// Sends a report to the coordinator.
    pub(super) fn report(&self, report: Report) {
        let _coordinator_may_be_gone = self.reports.send(report);
    }
}

/// The body of the shard's thread.
pub fn run(shard_config: ShardConfig, reports: Sender<Report>) {
    // First, so that the driver's memory is allocated on the CPU's NUMA node.
    if let Some(Err(error)) = shard_config.cpus.get(shard_config.shard).copied().map(threads::pin) {
        let fatal = Kind::Resources.failed(pinning::refused(&error));
        let _coordinator_may_be_gone = reports.send(Report::Failed(fatal));
        return;
    }
    let engine = shard_config.config.io_engine;
    let (driver, reason) = match make_driver(engine, shard_config.seed) {
        Ok(chosen) => chosen,
        Err(error) => {
            let next = match engine {
                ringbolt_io::Engine::Uring => "allow io_uring, or start with --io-engine=auto",
                _ => "check the limits on memory and open files with: ulimit -a",
            };
            let fatal = Kind::Resources.refuse(error.to_string(), next);
            let _coordinator_may_be_gone = reports.send(Report::Failed(fatal));
            return;
        }
    };
    if shard_config.shard == 0 {
        let fields = vec![
            ("io-engine", driver.name().into()),
            ("reason", reason.into()),
            ("spin", format!("{}us", shard_config.config.spin.as_micros()).into()),
        ];
        log::info("chose io engine", fields);
    }
    let executor = Executor::new(driver);
    executor.set_spin(shard_config.config.spin);
    executors::observe(shard_config.shard, &executor);
    let io = executor.io();
    executor.run(serve(io, shard_config, reports));
}

/// The shard's root task: binds, opens, serves until `Stop`, and closes.
async fn serve(io: Io, shard_config: ShardConfig, reports: Sender<Report>) {
    let send_report = |report: Report| {
        let _coordinator_may_be_gone = reports.send(report);
    };
    let mut bound = Vec::new();
    for &index in &shard_config.keyspaces {
        match bind_all(&io, &shard_config.binder, &shard_config.config, index).await {
            Ok(sockets) => bound.push((index, sockets)),
            Err(error) => return send_report(Report::Failed(Kind::Listen.failed(error))),
        }
    }
    let (commands, inbox) = mailbox::mailbox(&io, SHARD_COMMANDS_MAX);
    let (handoffs, handoff_inbox) = mailbox::mailbox(&io, HANDOFFS_MAX);
    let (peers, peer_inbox) = mailbox::mailbox(&io, PEER_MESSAGES_MAX);
    let mailboxes = Mailboxes { keyspaces: shard_config.keyspaces.clone(), handoffs, peers };
    send_report(Report::Bound(ShardHandle { shard: shard_config.shard, commands, mailboxes }));
    // The coordinator sends `Open` when all shards are bound, or `Stop` if one has failed.
    let Some(ShardCommand::Open(others)) = inbox.receive().await else { return };
    let remote_connections = Rc::new(RemoteKeyspaces::default());
    let settings = remote_settings(&shard_config);
    let receiving = remote_connections.clone().receive(io.clone(), settings, handoff_inbox);
    let receiving = io.spawn("handoffs", receiving);
    let shard = Rc::new(Shard::new(&io, shard_config, &others, reports));
    let mut peer_tasks = vec![io.spawn("peer-routes", shard.networks.clone().receive(peer_inbox))];
    let mut opening = Vec::new();
    for (index, mut sockets) in bound {
        for listener in std::mem::take(&mut sockets.peer) {
            let (port, handshakes) = (shard.peer_port.clone(), shard.settings.handshakes.clone());
            let accepting = accept_peers(io.clone(), listener, port, handshakes);
            peer_tasks.push(io.spawn("peer-listener", accepting));
        }
        let name = shard.settings.config.keyspaces[index].name.clone();
        peer_tasks.push(io.spawn("keyspace-notes", shard.networks.clone().carry_notes(name)));
        // Keyspaces open concurrently, so that a long recovery of one does not delay the others.
        opening.push(io.spawn("open", keyspace::open(shard.clone(), index, sockets)));
    }
    // `Stop` may arrive while a keyspace is still recovering or waiting for its peers.
    let _stop_or_coordinator_gone = inbox.receive().await;
    opening.iter().for_each(TaskHandle::abort);
    let running = shard.running.take();
    stop::hand_over(&io, &running).await;
    shard.report(Report::HandedOver);
    // Keep serving until all shards have handed over their leadership, because connections here may
    // belong to another shard's keyspace.
    let _close_or_late = io.timeout(STOP_TIME_MAX / 3, inbox.receive()).await;
    receiving.abort();
    shard.peer_port.stop_http();
    stop::close(&io, &running, &remote_connections).await;
    peer_tasks.iter().for_each(TaskHandle::abort);
}
