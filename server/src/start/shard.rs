//! One shard: a thread with its I/O driver, the keyspaces whose home it is, and their listeners.
//!
//! ```text
//! bind listeners ─► open replicas ─► accept ─► (`Stop`) ─► drain ─► close replicas
//! ```
//! Listeners are bound first, so that a port in use fails the start before a long recovery.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use ringbolt_engine::replica::{Mode, Replica, ReplicaConfig};
use ringbolt_engine::state::Limits;
use ringbolt_io::local::until_cancelled;
use ringbolt_io::{Executor, Io, TaskHandle, mailbox, make_driver, process};

use super::limits::{
    ADMIN_BUDGET_BYTES, ADMIN_CONNECTIONS_MAX, DRAIN_POLL_INTERVAL, DRAIN_TIME_MAX, HANDOFFS_MAX,
    RESPONSE_TIME_MAX, SHARD_COMMANDS_MAX,
};
use super::listen::{BoundListener, accept, bind, connections_max};
use super::{Report, ShardCommand};
use crate::auto_compaction::{self, Schedule};
use crate::budget::BudgetShare;
use crate::config::keyspace::{DEFAULT_NAME, Fsync, Keyspace};
use crate::config::url::Url;
use crate::config::{Config, validate};
use crate::connection::Connections;
use crate::data_dir::wal_dir;
use crate::fatal::{self, FatalError, Step};
use crate::grpc::{Code, Status};
use crate::keyspace_status::KeyspaceStatus;
use crate::limits::CLOSE_TIME_MAX;
use crate::metrics::rpc::InstrumentedService;
use crate::metrics::{ClientUsage, Metrics, UsageSource};
use crate::relay::{Handoff, Home, Placement, RemoteKeyspaces, RemoteSettings, RemoteShard};
use crate::rpc::{Call, HttpService, ListenerContext, Service, message_bytes_max};
use crate::version::CLUSTER_VERSION;
use crate::web::{HttpServer, Port, Router, Settings as WebSettings};
use crate::{http2, log, services};

/// The arguments of a shard's thread.
pub struct ShardConfig {
    /// The shard's index, from 0.
    pub shard: usize,
    /// The configuration of the whole process.
    pub config: Config,
    /// The keyspaces whose home this shard is, as indexes into `config.keyspaces`.
    pub keyspaces: Vec<usize>,
    /// The command line, for `/debug/vars`.
    pub command_line: Vec<String>,
    /// The seed of the shard's random number generator.
    pub seed: u64,
}

/// The shard-wide values that each keyspace needs in order to open.
struct ShardContext {
    io: Io,
    shard_config: ShardConfig,
    /// The handoff mailboxes of the other shards.
    other_shards: Vec<mailbox::Sender<Handoff>>,
    reports: Sender<Report>,
}

/// The parts of an open keyspace that shutdown has to stop.
struct RunningKeyspace {
    name: String,
    replica: Rc<Replica>,
    connections: Rc<Connections>,
    home: Rc<Home>,
    tasks: Vec<TaskHandle>,
}

/// The listeners of one keyspace, by kind of port.
struct Sockets {
    client: Vec<BoundListener>,
    http: Vec<BoundListener>,
    metrics: Vec<BoundListener>,
    peer: Vec<BoundListener>,
}

/// The body of the shard's thread.
pub fn run(shard_config: ShardConfig, reports: Sender<Report>) {
    let engine = match shard_config.config.io_engine {
        crate::config::IoEngine::Auto => ringbolt_io::Engine::Auto,
        crate::config::IoEngine::Uring => ringbolt_io::Engine::Uring,
        crate::config::IoEngine::Epoll => ringbolt_io::Engine::Epoll,
    };
    let (driver, reason) = match make_driver(engine, shard_config.seed) {
        Ok(chosen) => chosen,
        Err(error) => {
            let next = match engine {
                ringbolt_io::Engine::Uring => "allow io_uring, or start with --io-engine=auto",
                _ => "check the limits on memory and open files with: ulimit -a",
            };
            let fatal = Step::Resources.failed(format!("{error}; {next}"));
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
        match bind_all(&io, &shard_config.config, index).await {
            Ok(sockets) => bound.push((index, sockets)),
            Err(error) => return send_report(Report::Failed(Step::Listen.failed(error))),
        }
    }
    let (commands, inbox) = mailbox::mailbox(&io, SHARD_COMMANDS_MAX);
    let (handoffs, handoff_inbox) = mailbox::mailbox(&io, HANDOFFS_MAX);
    let handle = super::ShardHandle { shard: shard_config.shard, commands, handoffs };
    send_report(Report::Bound(handle));
    // The coordinator sends `Open` when all shards are bound, or `Stop` if one has failed.
    let Some(ShardCommand::Open(other_shards)) = inbox.receive().await else { return };
    let remote_connections = Rc::new(RemoteKeyspaces::default());
    let settings = remote_settings(&shard_config.config);
    let receiving = remote_connections.clone().receive(io.clone(), settings, handoff_inbox);
    let receiving = io.spawn("handoffs", receiving);
    let shard =
        ShardContext { io: io.clone(), shard_config, other_shards, reports: reports.clone() };
    let mut opening = Opening::begin(&Rc::new(shard), bound);
    let mut command = pin!(inbox.receive());
    // `Stop` may arrive while a keyspace is still recovering.
    let opened = until_cancelled(command.as_mut(), opening.wait()).await;
    match opened {
        // Report before closing: `close` waits for the other shards, which must be told to stop.
        Some(Some(error)) => send_report(Report::Failed(error)),
        Some(None) => {
            send_report(Report::Ready);
            // Serve until `Stop` arrives or the coordinator exits.
            let _stop_either_way = command.await;
        }
        None => {}
    }
    receiving.abort();
    close(&io, opening.abort_pending(), &remote_connections).await;
}

/// Opens keyspaces concurrently, so that a long recovery of one does not delay the others.
struct Opening {
    tasks: Vec<TaskHandle>,
    running: Rc<RefCell<Vec<RunningKeyspace>>>,
    failure: Rc<RefCell<Option<FatalError>>>,
}

impl Opening {
    fn begin(shard: &Rc<ShardContext>, bound: Vec<(usize, Sockets)>) -> Opening {
        let running: Rc<RefCell<Vec<RunningKeyspace>>> = Rc::default();
        let failure: Rc<RefCell<Option<FatalError>>> = Rc::default();
        let mut tasks = Vec::new();
        for (index, sockets) in bound {
            let (running, failure) = (running.clone(), failure.clone());
            let task_shard = shard.clone();
            tasks.push(shard.io.spawn("open", async move {
                match open(&task_shard, index, sockets).await {
                    Ok(keyspace) => running.borrow_mut().push(keyspace),
                    Err(error) => {
                        // Log now: the fatal error follows only when the other keyspaces have
                        // opened.
                        log::error(
                            "cannot open a keyspace",
                            vec![("error", error.error.as_str().into())],
                        );
                        failure.borrow_mut().get_or_insert(error);
                    }
                }
            }));
        }
        Opening { tasks, running, failure }
    }

    /// Waits until every keyspace has opened or failed. Returns the first failure.
    async fn wait(&mut self) -> Option<FatalError> {
        for task in &mut self.tasks {
            task.await;
        }
        self.failure.borrow_mut().take()
    }

    /// Aborts the keyspaces that are still opening and returns those that are open.
    fn abort_pending(&self) -> Vec<RunningKeyspace> {
        self.tasks.iter().for_each(TaskHandle::abort);
        self.running.take()
    }
}

async fn bind_all(io: &Io, config: &Config, index: usize) -> Result<Sockets, String> {
    let keyspace = &config.keyspaces[index];
    let is_default = keyspace.name == DEFAULT_NAME;
    // The peer, metrics and client HTTP ports exist once per process, on the default keyspace.
    let shared = |urls: &[Url]| if is_default { urls.to_vec() } else { Vec::new() };
    let client_flag = match is_default {
        true => "--listen-client-urls".to_owned(),
        false => format!("--keyspace {},listen-client-urls=", keyspace.name),
    };
    let peer = shared(&config.listen_peer_urls);
    let peer = bind_each(io, config, &peer, "--listen-peer-urls").await;
    let peer = peer.inspect_err(|error| {
        let fields = vec![("error", error.as_str().into())];
        log::error("creating peer listener failed", fields);
    })?;
    let http = shared(&config.listen_client_http_urls);
    let metrics = shared(&config.listen_metrics_urls);
    let optional = keyspace.optional_url.as_slice();
    let required: Vec<Url> =
        keyspace.listen_client_urls.iter().filter(|url| !optional.contains(url)).cloned().collect();
    let mut client = bind_each(io, config, &required, &client_flag).await?;
    match bind_each(io, config, optional, &client_flag).await {
        Ok(optional) => client.extend(optional),
        Err(error) => log::warn("there is no Unix socket", vec![("error", error.into())]),
    }
    Ok(Sockets {
        peer,
        client,
        http: bind_each(io, config, &http, "--listen-client-http-urls").await?,
        metrics: bind_each(io, config, &metrics, "--listen-metrics-urls").await?,
    })
}

async fn bind_each(
    io: &Io,
    config: &Config,
    urls: &[Url],
    flag: &str,
) -> Result<Vec<BoundListener>, String> {
    let mut bound = Vec::with_capacity(urls.len());
    for url in urls {
        bound.push(bind(io, url, &config.sockets, flag).await?);
    }
    Ok(bound)
}

fn replica_config(config: &Config, keyspace: &Keyspace) -> ReplicaConfig {
    let mode = match keyspace.fsync {
        Fsync::Safe => Mode::Safe,
        Fsync::NoFsync => Mode::NoFsync,
        Fsync::Memory => Mode::Memory,
    };
    let cluster = &config.cluster;
    let to_strings = crate::config::url::to_strings;
    let token = &cluster.initial_cluster_token;
    let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    let ticks = cluster.election_timeout.as_millis() / cluster.heartbeat_interval.as_millis();
    ReplicaConfig {
        peer_urls: to_strings(&cluster.initial_advertise_peer_urls),
        client_urls: to_strings(&keyspace.advertise_client_urls),
        // Each keyspace is a separate Raft cluster and needs its own cluster id.
        cluster_token: match keyspace.name.as_str() {
            DEFAULT_NAME => token.clone(),
            name => format!("{token}/{name}"),
        },
        version: CLUSTER_VERSION.to_owned(),
        heartbeat_interval: cluster.heartbeat_interval,
        election_ticks: usize::try_from(ticks).unwrap_or(usize::MAX),
        flush_interval: config.flush_interval,
        max_request_bytes: size(config.limits.max_request_bytes),
        max_txn_ops: size(config.limits.max_txn_ops),
        quota_bytes: quota(keyspace),
        wal_directory: wal_dir::path(config, keyspace)
            .map(|path| wal_dir::describe(&keyspace.directory, path)),
        ..ReplicaConfig::new(&config.name, keyspace.directory.clone(), mode)
    }
}

/// The quota in the form of `--quota-backend-bytes`: negative if there is none.
fn quota(keyspace: &Keyspace) -> i64 {
    keyspace.quota_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
}

async fn open_replica(
    io: &Io,
    config: &Config,
    keyspace: &Keyspace,
) -> Result<Rc<Replica>, FatalError> {
    let settings = replica_config(config, keyspace);
    let opened = Replica::open(io.clone(), settings.clone()).await;
    let replica = opened.map_err(|error| fatal::keyspace(&keyspace.name, &settings, &error))?;
    // Blocks the shard for a few syncs, once per start.
    if let Some(wal) = &settings.wal_directory
        && let Err(fatal) = wal_dir::confirm(keyspace, &wal.path)
    {
        replica.close().await;
        return Err(fatal);
    }
    Ok(replica)
}

/// Opens a keyspace and spawns its background tasks and listeners.
async fn open(
    shard: &ShardContext,
    index: usize,
    sockets: Sockets,
) -> Result<RunningKeyspace, FatalError> {
    let ShardContext { io, shard_config, other_shards, reports } = shard;
    let config = &shard_config.config;
    let keyspace = &config.keyspaces[index];
    let replica = open_replica(io, config, keyspace).await?;
    let metrics = Metrics::new(config, keyspace, io.engine_name());
    metrics.observe(&replica, config.warning_apply_duration);
    super::startup_log::opened(config, keyspace, &replica);
    let on_failure = report_wal_failure(replica.clone(), reports.clone());
    let mut tasks = vec![io.spawn("wal-failure", on_failure)];
    let retention = validate::compaction_retention(
        &config.compaction.auto_mode,
        &config.compaction.auto_retention,
    )
    .expect("validated before the shards were spawned");
    if let Some(schedule) = Schedule::new(&config.compaction.auto_mode, retention, io.now()) {
        let compaction = auto_compaction::run(io.clone(), replica.clone(), schedule);
        tasks.push(io.spawn("auto-compaction", compaction));
    }
    let connections = Rc::new(Connections::default());
    let contexts = port_contexts(io, shard_config, keyspace, &replica, &metrics);
    let mut remote = Vec::new();
    for handoffs in other_shards {
        remote.push(connect_shard(io, &contexts, index, handoffs).await);
    }
    metrics.set_usage_source(usage_source(config, &contexts, connections.clone(), remote.len()));
    super::startup_log::ready(&sockets.client, config);
    let files = process::open_files_limit();
    let open_max = connections_max(files, config.keyspaces.len(), super::shard_count(config));
    let admin_max = open_max.saturating_add(ADMIN_CONNECTIONS_MAX);
    for (list, context, remote, open_max) in [
        (sockets.client, &contexts.client, &remote[..], open_max),
        (sockets.http, &contexts.http, &[], open_max),
        (sockets.metrics, &contexts.metrics, &[], admin_max),
        (sockets.peer, &contexts.peer, &[], admin_max),
    ] {
        for bound in list {
            let placement = Placement {
                keyspace: index,
                open_max,
                local: connections.clone(),
                home: contexts.home.clone(),
                home_min: config.home_connections,
                remote_shards: remote.to_vec(),
                next: Cell::new(0),
            };
            let task = accept(io.clone(), bound, context.clone(), placement);
            tasks.push(io.spawn("listener", task));
        }
    }
    let name = keyspace.name.clone();
    Ok(RunningKeyspace { name, replica, connections, home: contexts.home, tasks })
}

/// Sums the connections and memory of a keyspace over its home shard and `remote_count` others.
fn usage_source(
    config: &Config,
    contexts: &PortContexts,
    local: Rc<Connections>,
    remote_count: usize,
) -> UsageSource {
    let (home, share) = (contexts.home.clone(), contexts.client.share.clone());
    let (_, remote_bytes) = super::share_bytes(config);
    Box::new(move || {
        let (used, used_remote) = (share.usage(), home.usage());
        ClientUsage {
            connections_home: local.open_count(),
            connections_remote: home.connections_open(),
            budget_bytes: share.bytes() + remote_count * remote_bytes,
            used: std::array::from_fn(|owner| used[owner] + used_remote[owner]),
            fill_ratio_max: ratio(used.iter().sum(), share.bytes())
                .max(ratio(home.usage_max(), remote_bytes)),
        }
    })
}

/// Opens the relay channel over which another shard sends the keyspace's calls to this one.
async fn connect_shard(
    io: &Io,
    contexts: &PortContexts,
    keyspace: usize,
    handoffs: &mailbox::Sender<Handoff>,
) -> RemoteShard {
    let (channel, to_home) = contexts.home.open(contexts.router.clone());
    // Wait for mailbox capacity: the channel must arrive before any connection that uses it. The
    // send fails only if the other shard is stopping.
    let _gone = handoffs.send(io, Handoff::Channel { keyspace, to_home }).await;
    RemoteShard { handoffs: handoffs.clone(), channel }
}

/// The services of each kind of port.
struct PortContexts {
    /// Serves the calls of client connections that live on other shards.
    home: Rc<Home>,
    /// Serves the plain HTTP requests of those connections.
    router: Option<Rc<Router>>,
    client: ListenerContext,
    http: ListenerContext,
    metrics: ListenerContext,
    peer: ListenerContext,
}

fn port_contexts(
    io: &Io,
    shard_config: &ShardConfig,
    keyspace: &Keyspace,
    replica: &Rc<Replica>,
    metrics: &Rc<Metrics>,
) -> PortContexts {
    let config = &shard_config.config;
    let settings = services::Settings {
        limits: Limits {
            max_txn_ops: replica.config().max_txn_ops,
            max_request_bytes: replica.config().max_request_bytes,
        },
        progress_interval: config.watch_progress_notify_interval,
        quota_bytes: quota(keyspace),
        lease_ttl_min_s: replica.config().lease_ttl_min_s(),
        slow_read: config.warning_apply_duration,
    };
    let counts = metrics.keys.clone();
    let share = BudgetShare::new(super::share_bytes(config).0);
    let store =
        services::Keyspace::new(io.clone(), replica.clone(), settings, counts, share.clone());
    let hub = store.hub.clone();
    let dispatcher = services::Dispatcher::new(store);
    let slow = config.warning_unary_request_duration;
    let service = InstrumentedService::new(dispatcher, metrics.clone(), slow);
    let web_settings = Rc::new(WebSettings {
        cors: config.cors.clone(),
        host_whitelist: config.host_whitelist.clone(),
        gateway: config.enable_grpc_gateway,
        read_time_max: Duration::from_secs(5) + 2 * config.cluster.election_timeout,
        command_line: shard_config.command_line.clone(),
    });
    let home = Home::new(io, service.clone(), metrics.rpcs.clone());
    let status = KeyspaceStatus::new(replica.clone(), hub, metrics.clone(), home.clone());
    let router = |port: Port| Router::new(io, port, status.clone(), web_settings.clone());
    let web =
        |port: Port| -> Option<Rc<dyn HttpService>> { Some(HttpServer::new(io, router(port))) };
    let with_web = config.listen_client_http_urls.is_empty();
    let client = ListenerContext {
        service,
        web: if with_web { web(Port::Client) } else { None },
        http2: http2_limits(config),
        share,
        message_bytes_max: message_bytes_max(replica.config().max_request_bytes),
    };
    let http_only =
        |port: Port| ListenerContext { service: Rc::new(NoGrpc), web: web(port), ..client.clone() };
    // Each port has its own budget, so idle connections to one cannot exhaust the other.
    let admin = |port: Port| ListenerContext {
        share: BudgetShare::new(ADMIN_BUDGET_BYTES),
        ..http_only(port)
    };
    PortContexts {
        home,
        router: with_web.then(|| router(Port::Client)),
        http: http_only(Port::Client),
        metrics: admin(Port::Metrics),
        peer: admin(Port::Peer),
        client,
    }
}

/// The settings for connections whose keyspace has its home on another shard.
fn remote_settings(config: &Config) -> RemoteSettings {
    let request_bytes = usize::try_from(config.limits.max_request_bytes).unwrap_or(usize::MAX);
    RemoteSettings {
        share_bytes: super::share_bytes(config).1,
        message_bytes_max: message_bytes_max(request_bytes),
        http2: http2_limits(config),
        serves_http: config.listen_client_http_urls.is_empty(),
        metrics_extensive: config.metrics_extensive,
        slow_call: config.warning_unary_request_duration,
    }
}

/// The HTTP/2 stream limit and keepalive settings from the `--grpc-*` and stream flags.
fn http2_limits(config: &Config) -> http2::Limits {
    let streams = config.limits.max_concurrent_streams;
    http2::Limits {
        // 0 means no limit, as in grpc-go.
        concurrent_streams_max: if streams == 0 { u32::MAX } else { streams },
        keepalive_interval: never_if_zero(config.keepalive.interval),
        keepalive_timeout: never_if_zero(config.keepalive.timeout),
        ping_interval_min: config.keepalive.min_time,
    }
}

fn never_if_zero(time: Duration) -> Duration {
    if time.is_zero() { Duration::from_secs(u64::from(u32::MAX)) } else { time }
}

/// The service of a port without gRPC: it rejects every call as an unknown service.
struct NoGrpc;

impl Service for NoGrpc {
    fn call(self: Rc<Self>, call: Call) {
        let text = format!("unknown service {}", call.method.service);
        call.responder.unary(Err(Status::new(Code::Unimplemented, text)));
    }
}

#[allow(clippy::cast_precision_loss, reason = "a gauge needs no exact ratio")]
fn ratio(used: usize, total: usize) -> f64 {
    used as f64 / total.max(1) as f64
}

/// Waits for a WAL failure and reports it, which ends the process (invariant W7).
async fn report_wal_failure(replica: Rc<Replica>, reports: Sender<Report>) {
    let cause = replica.failed().await;
    let _coordinator_may_be_gone = reports.send(Report::WalFailed(cause));
}

/// Shuts down in reverse order of startup: stops accepting, drains the open calls, sends their
/// responses, then closes the replicas and the connections.
async fn close(io: &Io, running: Vec<RunningKeyspace>, remote_connections: &RemoteKeyspaces) {
    for keyspace in &running {
        for task in &keyspace.tasks {
            task.abort();
        }
        keyspace.connections.shut_down();
    }
    remote_connections.shut_down();
    let has_pending = |keyspace: &RunningKeyspace| {
        keyspace.connections.has_pending_responses() || keyspace.home.has_pending_responses()
    };
    wait_while(io, DRAIN_TIME_MAX, || {
        running.iter().any(has_pending) || remote_connections.has_pending_responses()
    })
    .await;
    // Responses may still be in transit. A client that has read them closes its connection.
    let closing = || running.iter().any(|keyspace| keyspace.connections.any_closing());
    wait_while(io, CLOSE_TIME_MAX, || closing() || remote_connections.is_draining()).await;
    // An accepted write gets its response, even if the disk is slow.
    wait_while(io, RESPONSE_TIME_MAX, || remote_connections.awaits_home_responses()).await;
    remote_connections.close();
    // The other shards are stopping too. They close their channels once their calls have ended.
    let connected = || running.iter().any(|keyspace| keyspace.home.is_connected());
    wait_while(io, DRAIN_TIME_MAX + CLOSE_TIME_MAX + RESPONSE_TIME_MAX, connected).await;
    for keyspace in &running {
        // Makes all accepted writes durable and sets the clean-shutdown flag.
        keyspace.replica.close().await;
        keyspace.connections.close();
        log::info("closed keyspace", vec![("keyspace", keyspace.name.as_str().into())]);
    }
    // Let the last frames be written before the sockets close.
    io.sleep(DRAIN_POLL_INTERVAL).await;
}

/// Polls `busy` until it is false, for at most `time_max`.
async fn wait_while(io: &Io, time_max: Duration, busy: impl Fn() -> bool) {
    let until = io.now() + time_max;
    while busy() && io.now() < until {
        io.sleep(DRAIN_POLL_INTERVAL).await;
    }
}
