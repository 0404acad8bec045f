//! Builds the services behind each kind of port of a keyspace.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::Replica;
use ringbolt_io::{Io, mailbox};

use super::limits::ADMIN_BUDGET_BYTES;
use super::replica::{quota, request_limits};
use super::shard::ShardConfig;
use crate::api::metrics::rpc::InstrumentedService;
use crate::api::metrics::{ClientUsage, Metrics, UsageSource};
use crate::api::services;
use crate::api::web::{HttpServer, Policy, Port, Router, Settings as WebSettings};
use crate::budget::BudgetShare;
use crate::codec::grpc::{Code, Status};
use crate::codec::http2;
use crate::config::Config;
use crate::config::keyspace::Keyspace;
use crate::relay::{Handoff, Home, RemoteSettings, RemoteShard};
use crate::rpc::connection::Connections;
use crate::rpc::{Call, HttpService, ListenerContext, Service, message_bytes_max};
use crate::start::keyspace_status::KeyspaceStatus;

/// Sums the connections and memory of a keyspace over all shards.
pub fn usage_source(contexts: &PortContexts, local: Rc<Connections>) -> UsageSource {
    let (home, share) = (contexts.home.clone(), contexts.client.share.clone());
    Box::new(move || {
        let (used, used_remote) = (share.usage(), home.usage());
        let (used_by_all, room) = share.fill().used_and_room();
        ClientUsage {
            connections_home: local.open_count(),
            connections_remote: home.connections_open(),
            budget_bytes: share.bytes(),
            used: std::array::from_fn(|owner| used[owner] + used_remote[owner]),
            fill_ratio: ratio(used_by_all, room)
                .max(ratio(share.bytes().saturating_sub(room), share.bytes())),
        }
    })
}

/// Opens the relay channel over which another shard sends the keyspace's calls to this one.
pub async fn connect_shard(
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
pub struct PortContexts {
    /// What the gRPC services of all ports share.
    pub store: Rc<services::Keyspace>,
    /// Serves the calls of client connections that live on other shards.
    pub home: Rc<Home>,
    /// Serves the plain HTTP requests of client connections that live on other shards.
    router: Option<Rc<Router>>,
    /// For the client listeners.
    pub client: ListenerContext,
    /// For `--listen-client-http-urls`.
    pub http: ListenerContext,
    /// For `--listen-metrics-urls`.
    pub metrics: ListenerContext,
    /// For the HTTP connections of `--listen-peer-urls`.
    pub peer: ListenerContext,
    /// The routes of that port, for the connections of etcd's members.
    pub peer_router: Rc<Router>,
}

/// Creates the services of a keyspace whose replica has started.
pub fn port_contexts(
    io: &Io,
    shard_config: &ShardConfig,
    keyspace: &Keyspace,
    replica: &Rc<Replica>,
    metrics: &Rc<Metrics>,
) -> PortContexts {
    let config = &shard_config.config;
    let settings = service_settings(shard_config, keyspace, replica);
    let counts = metrics.keys.clone();
    let share = shard_config.budget.share();
    let store =
        services::Keyspace::new(io.clone(), replica.clone(), settings, counts, share.clone());
    store.set_limits(shard_config.prefix_limits.clone());
    let limited = Rc::downgrade(&store);
    metrics.set_limits_source(Box::new(move || {
        limited.upgrade().map_or(Vec::new(), |it| it.limit_uses())
    }));
    let hub = store.hub.clone();
    let dispatcher = services::Dispatcher::new(store.clone());
    let slow = config.warning_unary_request_duration;
    let index = config.keyspaces.iter().position(|other| other.name == keyspace.name);
    let tracer = index.and_then(|index| shard_config.tracers.get(index)).cloned();
    let service = InstrumentedService::new(dispatcher, metrics.clone(), slow, tracer);
    let web_settings = Rc::new(WebSettings {
        read_time_max: Duration::from_secs(5) + 2 * config.cluster.election_timeout,
        command_line: shard_config.command_line.clone(),
    });
    let home = Home::new(io, service.clone(), metrics.rpcs.clone(), share.clone());
    let status = KeyspaceStatus::new(replica.clone(), hub, metrics.clone(), home.clone());
    let router = |port: Port| Router::new(io, port, status.clone(), web_settings.clone());
    let web = |service: Option<Rc<dyn Service>>| -> Rc<dyn HttpService> {
        HttpServer::for_clients(io, router(Port::Client), Policy::of(config), service)
    };
    let with_web = config.listen_client_http_urls.is_empty();
    let client = ListenerContext {
        service,
        web: with_web.then(|| web(None)),
        http2: http2_limits(config),
        share,
        message_bytes_max: message_bytes_max(replica.config().max_request_bytes),
    };
    let http_only = |web: Rc<dyn HttpService>| ListenerContext {
        service: Rc::new(NoGrpc),
        web: Some(web),
        ..client.clone()
    };
    // Each port has its own budget, so idle connections to one cannot exhaust the other.
    let admin = |port: Port| ListenerContext {
        share: BudgetShare::new(ADMIN_BUDGET_BYTES),
        ..http_only(HttpServer::new(io, router(port)))
    };
    PortContexts {
        store,
        home,
        router: with_web.then(|| router(Port::Client)),
        http: http_only(web(Some(client.service.clone()))),
        metrics: admin(Port::Metrics),
        peer: admin(Port::Peer),
        peer_router: router(Port::Peer),
        client,
    }
}

fn service_settings(
    shard_config: &ShardConfig,
    keyspace: &Keyspace,
    replica: &Replica,
) -> services::Settings {
    let config = &shard_config.config;
    let names = config.keyspaces.iter().map(|other| other.name.clone());
    services::Settings {
        limits: request_limits(config),
        progress_interval: config.watch_progress_notify_interval,
        quota_bytes: quota(keyspace),
        lease_ttl_min_s: replica.config().lease_ttl_min_s(),
        slow_read: config.warning_apply_duration,
        auth: shard_config.auth.clone(),
        other_keyspaces: names.filter(|name| *name != keyspace.name).collect(),
    }
}

/// The settings for connections whose keyspace has its home on another shard.
pub fn remote_settings(shard_config: &ShardConfig) -> RemoteSettings {
    let config = &shard_config.config;
    let limits = request_limits(config);
    RemoteSettings {
        budget: shard_config.budget.clone(),
        message_bytes_max: message_bytes_max(limits.max_request_bytes),
        limits,
        http2: http2_limits(config),
        web: config.listen_client_http_urls.is_empty().then(|| Policy::of(config)),
        metrics_extensive: config.metrics_extensive,
        slow_call: config.warning_unary_request_duration,
        tracers: shard_config.tracers.clone(),
    }
}

/// The HTTP/2 stream limit and keepalive settings from the `--grpc-*` and stream flags.
#[must_use]
pub fn http2_limits(config: &Config) -> http2::Limits {
    let streams = config.limits.max_concurrent_streams;
    http2::Limits {
        // 0 means no limit, as in grpc-go.
        concurrent_streams_max: if streams == 0 { u32::MAX } else { streams },
        keepalive_interval: never_if_zero(config.keepalive.interval),
        keepalive_timeout: never_if_zero(config.keepalive.timeout),
        ping_interval_min: Some(config.keepalive.min_time),
    }
}

fn never_if_zero(time: Duration) -> Duration {
    if time.is_zero() { http2::NEVER } else { time }
}

/// The service of a port without gRPC: it rejects every call as an unknown service.
pub struct NoGrpc;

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
