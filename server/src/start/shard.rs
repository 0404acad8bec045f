//! One shard: a thread with its driver, the keyspaces homed on it, and their listeners.
//!
//! ```text
//! bind listeners ─► open replicas ─► accept ─► (order: stop) ─► drain ─► close replicas
//! ```
//! Listeners are bound before data is opened: a port in use must not cost a recovery.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use ringbolt_engine::replica::{Mode, Replica, ReplicaConfig};
use ringbolt_engine::state::Limits;
use ringbolt_io::local::unless;
use ringbolt_io::{Executor, Io, TaskHandle, mailbox, make_driver, process};

use super::compaction::{self, Schedule};
use super::facts::Facts;
use super::failure::{self, Refusal, Step};
use super::limits::{
    ANSWER_TIME_MAX, ARRIVALS_MAX, ASIDE_BYTES, ASIDE_CONNECTIONS_MAX, DRAIN_STEP, DRAIN_TIME_MAX,
    ORDERS_WAITING_MAX,
};
use super::listen::{Bound, Connections, accept, bind, connections_max};
use super::spread::{Arrival, Guests, Place, Placement};
use super::{Order, Report, wal_dir};
use crate::budget::Share;
use crate::config::keyspace::{DEFAULT_NAME, Fsync, Keyspace};
use crate::config::url::Url;
use crate::config::{Config, check};
use crate::connection::relay::Home;
use crate::connection::{Call, Parts, Service, Web, message_bytes_max};
use crate::grpc::{Code, Status};
use crate::http1::{Desk, Front, Port, Settings as WebSettings};
use crate::limits::LEAVE_TIME_MAX;
use crate::metrics::rpc::Counted;
use crate::metrics::{Metrics, Population};
use crate::version::CLUSTER_VERSION;
use crate::{http2, log, services};

/// What a shard is told when it is made.
pub struct Plan {
    /// Its number.
    pub shard: usize,
    /// All settings.
    pub config: Config,
    /// Which of the keyspaces are homed here.
    pub keyspaces: Vec<usize>,
    /// The command line, for `/debug/vars`.
    pub command_line: Vec<String>,
    /// Seed of its random numbers.
    pub seed: u64,
}

/// Everything of one keyspace that stops with it.
struct Running {
    name: String,
    replica: Rc<Replica>,
    connections: Rc<Connections>,
    home: Rc<Home>,
    tasks: Vec<TaskHandle>,
}

/// Sockets of one keyspace, by what is served on them.
struct Sockets {
    client: Vec<Bound>,
    http: Vec<Bound>,
    metrics: Vec<Bound>,
    peer: Vec<Bound>,
}

/// The body of the shard's thread.
pub fn run(plan: Plan, reports: Sender<Report>) {
    let engine = match plan.config.io_engine {
        crate::config::IoEngine::Auto => ringbolt_io::Engine::Auto,
        crate::config::IoEngine::Uring => ringbolt_io::Engine::Uring,
        crate::config::IoEngine::Epoll => ringbolt_io::Engine::Epoll,
    };
    let (driver, why) = match make_driver(engine, plan.seed) {
        Ok(made) => made,
        Err(error) => {
            let next = match engine {
                ringbolt_io::Engine::Uring => "allow io_uring, or start with --io-engine=auto",
                _ => "check the limits on memory and open files with: ulimit -a",
            };
            let refusal = Step::Resources.failed(format!("{error}; {next}"));
            let _nobody_listens_at_the_end = reports.send(Report::Failed(refusal));
            return;
        }
    };
    if plan.shard == 0 {
        let fields = vec![
            ("io-engine", driver.name().into()),
            ("reason", why.into()),
            ("spin", format!("{}us", plan.config.spin.as_micros()).into()),
        ];
        log::info("chose io engine", fields);
    }
    let executor = Executor::new(driver);
    executor.set_spin(plan.config.spin);
    let io = executor.io();
    executor.run(serve(io, plan, reports));
}

/// The root task: from bind to close.
async fn serve(io: Io, plan: Plan, reports: Sender<Report>) {
    let tell = |report: Report| {
        let _nobody_listens_at_the_end = reports.send(report);
    };
    let mut bound = Vec::new();
    for &index in &plan.keyspaces {
        match bind_all(&io, &plan.config, index).await {
            Ok(sockets) => bound.push((index, sockets)),
            Err(error) => return tell(Report::Failed(Step::Listen.failed(error))),
        }
    }
    let (orders, mail) = mailbox::mailbox(&io, ORDERS_WAITING_MAX);
    let (arrivals, arriving) = mailbox::mailbox(&io, ARRIVALS_MAX);
    tell(Report::Bound(super::Bound { shard: plan.shard, orders, arrivals }));
    // Receipt: every shard has its sockets, or the start is given up.
    let Some(Order::Open(places)) = mail.receive().await else { return };
    let guests = Rc::new(Guests::default());
    let receiving = guests.clone().receive(io.clone(), plan.config.clone(), arriving);
    let receiving = io.spawn("arrivals", receiving);
    let mut opening = Opening::begin(&io, plan, bound, places, &reports);
    let mut order = pin!(mail.receive());
    // Receipt: all are open or cannot be, or the order to stop; one may still read then.
    let opened = unless(order.as_mut(), opening.done()).await;
    match opened {
        // First, so that the other shards are told to stop: to close waits for them.
        Some(Some(error)) => tell(Report::Failed(error)),
        Some(None) => {
            tell(Report::Ready);
            // Receipt: the order to stop, or the coordinator is gone.
            let _stop_either_way = order.await;
        }
        None => {}
    }
    receiving.abort();
    close(&io, opening.leave(), &guests).await;
}

/// Keyspaces that are opened side by side: a long recovery of one does not hold up the others.
struct Opening {
    tasks: Vec<TaskHandle>,
    running: Rc<RefCell<Vec<Running>>>,
    failure: Rc<RefCell<Option<Refusal>>>,
}

impl Opening {
    fn begin(
        io: &Io,
        plan: Plan,
        bound: Vec<(usize, Sockets)>,
        places: Vec<mailbox::Sender<Arrival>>,
        reports: &Sender<Report>,
    ) -> Opening {
        let (plan, places) = (Rc::new(plan), Rc::new(places));
        let running: Rc<RefCell<Vec<Running>>> = Rc::default();
        let failure: Rc<RefCell<Option<Refusal>>> = Rc::default();
        let mut tasks = Vec::new();
        for (index, sockets) in bound {
            let (running, failure) = (running.clone(), failure.clone());
            let (near, reports) = (io.clone(), reports.clone());
            let (plan, places) = (plan.clone(), places.clone());
            tasks.push(io.spawn("open", async move {
                match open(&near, &plan, index, sockets, (&places, &reports)).await {
                    Ok(one) => running.borrow_mut().push(one),
                    Err(error) => {
                        // The others may take long.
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

    /// Waits until each is open or cannot be; why, if one cannot.
    async fn done(&mut self) -> Option<Refusal> {
        for task in &mut self.tasks {
            task.await;
        }
        self.failure.borrow_mut().take()
    }

    /// Gives up those that are not open yet; the others.
    fn leave(&self) -> Vec<Running> {
        self.tasks.iter().for_each(TaskHandle::abort);
        self.running.take()
    }
}

async fn bind_all(io: &Io, config: &Config, index: usize) -> Result<Sockets, String> {
    let keyspace = &config.keyspaces[index];
    let is_default = keyspace.name == DEFAULT_NAME;
    // Ports that etcd knows once belong to the default keyspace.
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
    let spare = keyspace.spare_url.as_slice();
    let asked: Vec<Url> =
        keyspace.listen_client_urls.iter().filter(|url| !spare.contains(url)).cloned().collect();
    let mut client = bind_each(io, config, &asked, &client_flag).await?;
    match bind_each(io, config, spare, &client_flag).await {
        Ok(spare) => client.extend(spare),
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
) -> Result<Vec<Bound>, String> {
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
    let texts = crate::config::url::texts;
    let token = &cluster.initial_cluster_token;
    let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    let ticks = cluster.election_timeout.as_millis() / cluster.heartbeat_interval.as_millis();
    ReplicaConfig {
        peer_urls: texts(&cluster.initial_advertise_peer_urls),
        client_urls: texts(&keyspace.advertise_client_urls),
        // Each keyspace is a cluster of its own.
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

/// As flags give it: negative for none.
fn quota(keyspace: &Keyspace) -> i64 {
    keyspace.quota_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
}

async fn open_replica(
    io: &Io,
    config: &Config,
    keyspace: &Keyspace,
) -> Result<Rc<Replica>, Refusal> {
    let settings = replica_config(config, keyspace);
    let opened = Replica::open(io.clone(), settings.clone()).await;
    let replica = opened.map_err(|error| failure::keyspace(&keyspace.name, &settings, &error))?;
    // Blocks the shard for a few syncs, once per start.
    if let Some(wal) = &settings.wal_directory
        && let Err(refusal) = wal_dir::confirm(keyspace, &wal.path)
    {
        replica.close().await;
        return Err(refusal);
    }
    Ok(replica)
}

/// Opens a keyspace and serves it.
async fn open(
    io: &Io,
    plan: &Plan,
    index: usize,
    sockets: Sockets,
    (places, reports): (&[mailbox::Sender<Arrival>], &Sender<Report>),
) -> Result<Running, Refusal> {
    let config = &plan.config;
    let keyspace = &config.keyspaces[index];
    let replica = open_replica(io, config, keyspace).await?;
    let metrics = Metrics::new(config, keyspace, io.engine_name());
    metrics.observe(&replica, config.warning_apply_duration);
    super::words::opened(config, keyspace, &replica);
    let mut tasks = vec![io.spawn("failure", tell_failure(replica.clone(), reports.clone()))];
    let retention = check::compaction_retention(
        &config.compaction.auto_mode,
        &config.compaction.auto_retention,
    )
    .expect("checked before the shards were made");
    if let Some(schedule) = Schedule::new(&config.compaction.auto_mode, retention, io.now()) {
        let compaction = compaction::run(io.clone(), replica.clone(), schedule);
        tasks.push(io.spawn("auto-compaction", compaction));
    }
    let connections = Rc::new(Connections::default());
    let parts = parts(io, plan, keyspace, &replica, &metrics);
    let mut away = Vec::new();
    for place in places {
        away.push(join(io, &parts, index, place).await);
    }
    let (here, home) = (connections.clone(), parts.home.clone());
    let (share, away_count) = (parts.client.share.clone(), away.len());
    let (_, away_bytes) = super::share_bytes(config);
    metrics.look_at(Box::new(move || {
        let (held, held_away) = (share.held(), home.held());
        Population {
            connections_home: here.open(),
            connections_away: home.connections_open(),
            budget_bytes: share.bytes() + away_count * away_bytes,
            held: std::array::from_fn(|owner| held[owner] + held_away[owner]),
            fullest: part(held.iter().sum(), share.bytes()).max(part(home.held_most(), away_bytes)),
        }
    }));
    super::words::ready(&sockets.client, config);
    let files = process::open_files_limit();
    let open_max = connections_max(files, config.keyspaces.len(), super::shard_count(config));
    let aside_max = open_max.saturating_add(ASIDE_CONNECTIONS_MAX);
    for (list, served, away, open_max) in [
        (sockets.client, &parts.client, &away[..], open_max),
        (sockets.http, &parts.http, &[], open_max),
        (sockets.metrics, &parts.metrics, &[], aside_max),
        (sockets.peer, &parts.peer, &[], aside_max),
    ] {
        for bound in list {
            let (here, away) = (connections.clone(), away.to_vec());
            let home_min = config.home_connections;
            let next = Cell::new(0);
            let home = parts.home.clone();
            let placement =
                Placement { keyspace: index, open_max, here, home, home_min, away, next };
            let task = accept(io.clone(), bound, served.clone(), placement);
            tasks.push(io.spawn("listener", task));
        }
    }
    let name = keyspace.name.clone();
    Ok(Running { name, replica, connections, home: parts.home, tasks })
}

/// Opens the way to another shard.
async fn join(
    io: &Io,
    parts: &PortParts,
    keyspace: usize,
    arrivals: &mailbox::Sender<Arrival>,
) -> Place {
    let (lane, asked) = parts.home.open(parts.desk.clone());
    // Room: the lane must be there before its connections. A shard that is stopping takes none.
    let _gone = arrivals.send(io, Arrival::Lane { keyspace, asked }).await;
    Place { arrivals: arrivals.clone(), lane }
}

/// What is served on each kind of port.
struct PortParts {
    /// Serves connections of the client port that live on other shards.
    home: Rc<Home>,
    /// And their requests that are not gRPC.
    desk: Option<Rc<Desk>>,
    client: Parts,
    http: Parts,
    metrics: Parts,
    peer: Parts,
}

fn parts(
    io: &Io,
    plan: &Plan,
    keyspace: &Keyspace,
    replica: &Rc<Replica>,
    metrics: &Rc<Metrics>,
) -> PortParts {
    let config = &plan.config;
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
    let share = Share::new(super::share_bytes(config).0);
    let store =
        services::Keyspace::new(io.clone(), replica.clone(), settings, counts, share.clone());
    let hub = store.hub.clone();
    let dispatcher = services::Dispatcher::new(store);
    let slow = config.warning_unary_request_duration;
    let service = Counted::new(dispatcher, metrics.clone(), slow);
    let web_settings = Rc::new(WebSettings {
        cors: config.cors.clone(),
        host_whitelist: config.host_whitelist.clone(),
        gateway: config.enable_grpc_gateway,
        read_time_max: Duration::from_secs(5) + 2 * config.cluster.election_timeout,
        command_line: plan.command_line.clone(),
    });
    let home = Home::new(io, service.clone(), metrics.rpcs.clone());
    let facts = Facts::new(replica.clone(), hub, metrics.clone(), home.clone());
    let desk = |port: Port| Desk::new(io, port, facts.clone(), web_settings.clone());
    let web = |port: Port| -> Option<Rc<dyn Web>> { Some(Front::new(io, desk(port))) };
    let with_web = config.listen_client_http_urls.is_empty();
    let client = Parts {
        service,
        web: if with_web { web(Port::Client) } else { None },
        http2: http2_limits(config),
        share,
        message_bytes_max: message_bytes_max(replica.config().max_request_bytes),
    };
    let plain = |port: Port| Parts { service: Rc::new(NoGrpc), web: web(port), ..client.clone() };
    // Silent connections to one of these ports shut nobody out of the other.
    let aside = |port: Port| Parts { share: Share::new(ASIDE_BYTES), ..plain(port) };
    PortParts {
        home,
        desk: with_web.then(|| desk(Port::Client)),
        http: plain(Port::Client),
        metrics: aside(Port::Metrics),
        peer: aside(Port::Peer),
        client,
    }
}

/// The limits of HTTP/2 from flags.
pub fn http2_limits(config: &Config) -> http2::Limits {
    let streams = config.limits.max_concurrent_streams;
    http2::Limits {
        // None means no limit, as in grpc-go.
        concurrent_streams_max: if streams == 0 { u32::MAX } else { streams },
        keepalive_interval: never_if_zero(config.keepalive.interval),
        keepalive_timeout: never_if_zero(config.keepalive.timeout),
        ping_interval_min: config.keepalive.min_time,
    }
}

fn never_if_zero(time: Duration) -> Duration {
    if time.is_zero() { Duration::from_secs(u64::from(u32::MAX)) } else { time }
}

/// A port without gRPC answers a call as a server that never had the method.
struct NoGrpc;

impl Service for NoGrpc {
    fn call(self: Rc<Self>, call: Call) {
        let text = format!("unknown service {}", call.method.service);
        call.responder.unary(Err(Status::new(Code::Unimplemented, text)));
    }
}

#[allow(clippy::cast_precision_loss, reason = "a ratio for people")]
fn part(held: usize, of: usize) -> f64 {
    held as f64 / of.max(1) as f64
}

/// W7: a log that failed ends the process.
async fn tell_failure(replica: Rc<Replica>, reports: Sender<Report>) {
    // Receipt: never, unless the log fails.
    let cause = replica.failed().await;
    let _nobody_listens_at_the_end = reports.send(Report::LogFailed(cause));
}

/// Backwards: no more clients, the open calls, their answers, the connections, the replicas.
async fn close(io: &Io, running: Vec<Running>, guests: &Guests) {
    for one in &running {
        for task in &one.tasks {
            task.abort();
        }
        one.connections.shut_down();
    }
    guests.shut_down();
    let owes = |one: &Running| one.connections.awaits_answers() || one.home.awaits_answers();
    until_not(io, DRAIN_TIME_MAX, || running.iter().any(owes) || guests.owe_answers()).await;
    // Answers may still be on their way. A client that has read them closes by itself.
    let leaving = || running.iter().any(|one| one.connections.are_leaving());
    until_not(io, LEAVE_TIME_MAX, || leaving() || guests.are_leaving()).await;
    // A write that was taken is answered, however long the disk takes.
    until_not(io, ANSWER_TIME_MAX, || guests.awaits_answers()).await;
    guests.close();
    // The other shards stop too: their lanes end once they have answered their clients.
    let joined = || running.iter().any(|one| one.home.is_joined());
    until_not(io, DRAIN_TIME_MAX + LEAVE_TIME_MAX + ANSWER_TIME_MAX, joined).await;
    for one in &running {
        // Durability: what was taken is logged, and the log says that nothing is missing.
        one.replica.close().await;
        one.connections.close();
        log::info("closed keyspace", vec![("keyspace", one.name.as_str().into())]);
    }
    // The last frames leave before the sockets close.
    io.sleep(DRAIN_STEP).await;
}

/// Waits until something is over, for `time_max` at most.
async fn until_not(io: &Io, time_max: Duration, busy: impl Fn() -> bool) {
    let until = io.now() + time_max;
    while busy() && io.now() < until {
        io.sleep(DRAIN_STEP).await;
    }
}
