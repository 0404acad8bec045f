//! Opens one keyspace on its home shard.
//!
//! ```text
//! start the replica ─► serve metrics and peer HTTP ─► wait for a leader ─► serve clients
//! ```
//! The wait has no limit, and liveness probes must succeed during it. While the replica starts,
//! `early_probes` answers them. If the wait is long, `rescue` serves snapshots.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::replica::{OpenError, Replica, ReplicaConfig};
use ringbolt_io::local::until_cancelled;
use ringbolt_io::{TaskHandle, process};

use super::bind::BoundListener;
use super::early_probes::EarlyProbes;
use super::limits::{ADMIN_CONNECTIONS_MAX, QUORUM_WAIT, START_JOB_TIME_MAX};
use super::listen::{accept, connections_max};
use super::ports::{PortContexts, connect_shard, port_contexts, usage_source};
use super::replica::replica_config;
use super::shard::Shard;
use super::sockets::{Endpoints, Sockets};
use super::summary::Serving;
use super::{Report, events, fullness_log, rescue, signals, startup_log};
use crate::api::metrics::Metrics;
use crate::disk::data_dir::{reset, started, wal_dir};
use crate::log;
use crate::process::fatal::{self, FatalError};
use crate::relay::{Home, Placement, RemoteShard};
use crate::rpc::ListenerContext;
use crate::rpc::connection::Connections;
use crate::start::auto_compaction::{self, Schedule};

/// The index of the default keyspace in the configuration.
const DEFAULT_INDEX: usize = 0;

/// A keyspace whose replica has started, with the parts that shutdown has to stop.
pub struct RunningKeyspace {
    index: usize,
    /// The keyspace's name.
    pub name: String,
    /// The keyspace's replica, which may still be waiting for a leader.
    pub replica: Rc<Replica>,
    /// The keyspace's connections on this shard.
    pub connections: Rc<Connections>,
    /// The relay endpoint of the keyspace's connections on other shards.
    pub home: Rc<Home>,
    /// The keyspace's listeners and background tasks.
    pub tasks: RefCell<Vec<TaskHandle>>,
}

/// Opens a keyspace and reports the outcome to the coordinator.
pub async fn open(shard: Rc<Shard>, index: usize, sockets: Sockets) {
    let waiting = shard.io.spawn("start-status", report_waiting(shard.clone(), index));
    let telling = log::tells_people()
        .then(|| shard.io.spawn("start-events", events::report_start(shard.clone(), index)));
    let report = match start_and_serve(&shard, index, sockets).await {
        Ok(serving) => Report::Ready(Box::new(serving)),
        Err(report) => report,
    };
    waiting.abort();
    telling.iter().for_each(TaskHandle::abort);
    if let Report::Failed(fatal) = &report {
        // Log now: the fatal line follows only when the other keyspaces have closed.
        log::error_before_fatal("cannot open a keyspace", fatal.clone().into());
    }
    shard.report(report);
}

/// Tells systemd when a keyspace has waited too long for its peers, so that it does not block the
/// boot. It may wait even before it has a replica, for example to repair its data.
async fn report_waiting(shard: Rc<Shard>, index: usize) {
    let mut wait = Wait::default();
    loop {
        shard.io.sleep(QUORUM_WAIT).await;
        let is_loading = shard.settings.memory_limit.as_ref().is_some_and(|it| it.is_loading());
        let lacks_leader =
            shard.running.borrow().iter().any(|it| it.index == index && !it.replica.has_leader());
        if let Some(status) = wait.advance(is_loading, lacks_leader) {
            signals::notify_waiting(status);
        }
    }
}

/// How long a keyspace has waited since any keyspace was last seen loading its data. Loading ends
/// by itself, however long it takes, so that time does not count and systemd keeps waiting.
#[derive(Default)]
struct Wait {
    time: Duration,
    lacks_leader: bool,
}

impl Wait {
    /// Adds `QUORUM_WAIT`. Returns a status if systemd should wait no longer.
    fn advance(&mut self, is_loading: bool, lacks_leader: bool) -> Option<&'static str> {
        let before = std::mem::take(self);
        if !is_loading {
            *self = Wait { time: before.time + QUORUM_WAIT, lacks_leader };
        }
        if before.lacks_leader && self.lacks_leader {
            return Some("waiting for a quorum; see the log");
        }
        (self.time >= START_JOB_TIME_MAX).then_some("still starting; see the log")
    }
}

async fn start_and_serve(
    shard: &Rc<Shard>,
    index: usize,
    sockets: Sockets,
) -> Result<Serving, Report> {
    let (io, config) = (&shard.io, &shard.settings.config);
    let keyspace = &config.keyspaces[index];
    let metrics_port: Vec<_> = sockets.metrics.into_iter().map(Rc::new).collect();
    let early_probes =
        EarlyProbes::serve(io, config, &shard.settings.handshakes, index, &metrics_port);
    let replica = start_replica(shard, index, &sockets.endpoints).await?;
    drop(early_probes);
    replica.members().tell_log();
    let metrics = Metrics::new(config, keyspace, io.engine_name(), shard.settings.tls.clone());
    metrics.observe(&replica, config.warning_apply_duration);
    startup_log::started(config, keyspace, &replica, &sockets.endpoints);
    if index == DEFAULT_INDEX {
        // Blocks the shard for a few syncs, once per store.
        started::record(config);
        reset::warn_of_other_members(config, &replica.members());
    }
    let contexts = port_contexts(io, &shard.settings, keyspace, &replica, &metrics);
    let running = Rc::new(RunningKeyspace {
        index,
        name: keyspace.name.clone(),
        replica: replica.clone(),
        connections: Rc::default(),
        home: contexts.home.clone(),
        tasks: RefCell::default(),
    });
    let connections = running.connections.clone();
    metrics.set_usage_source(usage_source(&contexts, connections));
    shard.running.borrow_mut().push(running.clone());
    shard.report(Report::Started);
    running.serve_admin(shard, &contexts, metrics_port);

    let client_port: Vec<_> = sockets.client.into_iter().map(Rc::new).collect();
    let rescue = rescue::serve(shard, &running, &client_port, &contexts.client);
    if let Some(Err(error)) = until_cancelled(rescue, replica.ready()).await {
        // The replica has stopped itself. Closing it would write to a WAL that may have failed.
        shard.running.borrow_mut().retain(|other| other.index != index);
        running.tasks.take().iter().for_each(TaskHandle::abort);
        return Err(failure(&keyspace.name, replica.config(), &error));
    }
    startup_log::published(config, keyspace, &replica);
    contexts.store.report_lost_users().await;
    running.spawn_background_tasks(shard, &contexts);
    let mut remote = Vec::new();
    for handoffs in &shard.handoffs {
        remote.push(connect_shard(io, &contexts, index, handoffs).await);
    }
    startup_log::ready(&client_port, &sockets.http, config);
    running.listen(shard, client_port, &contexts.client, &remote, 0);
    running.listen(shard, sockets.http, &contexts.http, &[], 0);
    Ok(Serving {
        index,
        endpoints: sockets.endpoints,
        keys_count: replica.status().keys_count,
        has_auth: replica.state().auth.is_enabled(),
        cluster: events::Cluster::of(&replica),
    })
}

async fn start_replica(
    shard: &Shard,
    index: usize,
    endpoints: &Endpoints,
) -> Result<Rc<Replica>, Report> {
    let config = &shard.settings.config;
    let keyspace = &config.keyspaces[index];
    let mut settings = replica_config(config, keyspace, &shard.settings.bootstrap);
    settings.memory_limit.clone_from(&shard.settings.memory_limit);
    if let Some(throw_away) = &shard.settings.throw_away {
        throw_away.adapt(&mut settings, endpoints);
    }
    let network = shard.networks.get(&keyspace.name);
    let watch = fullness_log::watch_start(shard.io.clone(), settings.memory_limit.clone());
    let watch = shard.io.spawn("start-memory", watch);
    let started = Replica::start(shard.io.clone(), settings.clone(), network).await;
    watch.abort();
    let replica = started.map_err(|error| failure(&keyspace.name, &settings, &error))?;
    // Blocks the shard for a few syncs, once per start.
    if let Some(wal) = &settings.wal_directory
        && let Err(fatal) = wal_dir::confirm(keyspace, &wal.path)
    {
        replica.close().await;
        return Err(Report::Failed(fatal));
    }
    Ok(replica)
}

fn failure(keyspace: &str, settings: &ReplicaConfig, error: &OpenError) -> Report {
    match error {
        OpenError::Removed => Report::Removed,
        _ => Report::Failed(fatal::keyspace(keyspace, settings, error)),
    }
}

impl RunningKeyspace {
    /// Serves the metrics port and the peer port's HTTP, which exist once per process.
    fn serve_admin(&self, shard: &Shard, contexts: &PortContexts, metrics: Vec<Rc<BoundListener>>) {
        if self.index == DEFAULT_INDEX {
            self.listen(shard, metrics, &contexts.metrics, &[], ADMIN_CONNECTIONS_MAX);
            let placement = self.placement(shard, &[], ADMIN_CONNECTIONS_MAX);
            shard.peer_port.start_http(
                contexts.peer.clone(),
                placement,
                contexts.peer_router.clone(),
            );
        }
    }

    fn spawn_background_tasks(&self, shard: &Rc<Shard>, contexts: &PortContexts) {
        let (io, keyspace) = (&shard.io, &shard.settings.config.keyspaces[self.index]);
        let mut tasks = self.tasks.borrow_mut();
        let (replica, reporter) = (self.replica.clone(), shard.clone());
        tasks.push(io.spawn("replica-failure", async move {
            let cause = replica.failed().await;
            reporter.report(Report::Broken(match replica.status().has_log_failed {
                true => FatalError::Log(cause),
                false => FatalError::Replica(cause),
            }));
        }));
        let (replica, reporter) = (self.replica.clone(), shard.clone());
        tasks.push(io.spawn("removal", async move {
            replica.removed().await;
            reporter.report(Report::Removed);
        }));
        tasks.push(io.spawn("fullness", fullness_log::run(io.clone(), self.replica.clone())));
        tasks.push(io.spawn("limits", contexts.store.clone().review_limits()));
        if let Some(throw_away) = &shard.settings.throw_away {
            tasks.push((throw_away.spawn_task)(io, self.replica.clone()));
        }
        if log::tells_people() {
            tasks
                .push(io.spawn("events", events::report_changes(io.clone(), self.replica.clone())));
        }
        let retention = keyspace.auto_compaction.parse();
        let retention = retention.expect("validated before the shards were spawned");
        if let Some(schedule) = Schedule::new(retention, io.now()) {
            let compaction = auto_compaction::run(io.clone(), self.replica.clone(), schedule);
            tasks.push(io.spawn("auto-compaction", compaction));
        }
    }

    /// Spawns an accept loop for each listener. See `placement` for `remote` and `extra`.
    fn listen(
        &self,
        shard: &Shard,
        listeners: Vec<impl Into<Rc<BoundListener>>>,
        context: &ListenerContext,
        remote: &[RemoteShard],
        extra: usize,
    ) {
        for bound in listeners {
            let placement = self.placement(shard, remote, extra);
            let handshakes = shard.settings.handshakes.clone();
            let task =
                accept(shard.io.clone(), bound.into(), context.clone(), placement, handshakes);
            self.tasks.borrow_mut().push(shard.io.spawn("listener", task));
        }
    }

    /// Places connections on this shard and on `remote`, up to `extra` beyond the clients' limit.
    pub fn placement(&self, shard: &Shard, remote: &[RemoteShard], extra: usize) -> Placement {
        let config = &shard.settings.config;
        let files = process::open_files_limit();
        let open_max = connections_max(files, config.keyspaces.len(), super::shard_count(config));
        Placement {
            keyspace: self.index,
            open_max: open_max.saturating_add(extra),
            local: self.connections.clone(),
            home: self.home.clone(),
            rule: shard.home_rule,
            remote_shards: remote.to_vec(),
            next: Cell::new(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Wait;

    /// An hour of loading does not end systemd's start job, even if another keyspace lacks a leader
    /// meanwhile. The wait for peers counts from the end of the loading.
    #[test]
    fn systemd_waits_for_a_load() {
        for (lacks_leader, steps, status) in
            [(true, 2, "waiting for a quorum"), (false, 18, "still starting")]
        {
            let mut wait = Wait::default();
            assert!((0..720).all(|_| wait.advance(true, lacks_leader).is_none()));
            assert!((1..steps).all(|_| wait.advance(false, lacks_leader).is_none()));
            assert!(wait.advance(false, lacks_leader).unwrap().starts_with(status));
        }
    }
}
