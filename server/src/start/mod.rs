//! Startup and shutdown: wires the configuration, shards, listeners and services together.
//!
//! The main thread is the coordinator. It spawns the shards, receives their reports, and waits for
//! a signal. Keyspaces get their home shards round-robin. A connection may live on any shard.
//!
//! ```text
//! check directory ─► spawn shards ─► all bound ─► open ─► all ready ─► notify systemd ─► signal
//!                                                                                          │
//! re-raise the signal ◄─ "closed etcd server" ◄─ all closed ◄─ send `Stop` ◄───────────────┘
//! ```
//! etcd's data directory is converted before the shards are spawned (`conversion`).
//! A member that is removed from its cluster stops in the same way, and exits with status 0.

mod activation;
mod auto_compaction;
mod bind;
mod bootstrap;
mod conversion;
mod early_probes;
mod events;
mod fullness_log;
mod held_ports;
mod keyspace;
mod keyspace_status;
mod limits;
mod listen;
mod ports;
mod replica;
mod rescue;
mod shard;
mod signals;
mod sockets;
mod startup_log;
mod stop;
mod successor;
pub mod summary;
mod throw_away;
mod tracers;

pub use signals::{ignore_like_go, reraise};
pub use throw_away::ThrowAway;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Instant;

use ringbolt_engine::replica::MemoryLimit;
use ringbolt_io::{error_text, mailbox, process, threads};

use crate::api::auth::AuthSettings;
use crate::api::services::LimitSource;
use crate::budget::Budget;
use crate::cluster::peers;
use crate::config::limits::CONFIG_FILE_BYTES_MAX;
use crate::config::notice::{Audience, Notice};
use crate::config::prefix_limit;
use crate::config::{Config, validate};
use crate::disk::convert::Conversion;
use crate::disk::data_dir::claim::{self, DirectoryClaim};
use crate::disk::data_dir::{self, DirectoryState, nearby, wal_dir};
use crate::log;
use crate::net::handshake::Handshakes;
use crate::net::tls::Tls;
use crate::process::fatal::{self, FatalError, Kind, Refusal};
use crate::process::memory_limit;
use crate::process::pinning::{Pinning, refused, shard_count};
use crate::process::reload::{Reloadable, Reloader};
use crate::relay::Handoff;
use limits::{REMOVAL_TIME_MAX, STOP_TIME_MAX};
use summary::Serving;

/// A message from a shard or the signal thread to the coordinator.
enum Report {
    /// A shard has bound all its listeners and waits for a command.
    Bound(ShardHandle),
    /// A keyspace's replica has started, so it should be closed before the process exits.
    Started,
    /// A keyspace is serving clients.
    Ready(Box<Serving>),
    /// A keyspace has learned that this member was removed from the cluster.
    Removed,
    /// A shard failed to start.
    Failed(Refusal),
    /// A replica or a thread cannot continue. The process exits without a clean shutdown: after a
    /// failed write nothing more may be written, not even the manifest (invariant W7).
    Broken(FatalError),
    /// A shard that is stopping has handed over its leadership, or has given that up.
    HandedOver,
    /// A shard's thread has exited, cleanly or not.
    Ended,
    /// SIGTERM, SIGINT, or the SIGHUP of a terminal that has closed.
    Signal(i32),
}

/// The coordinator's handle to a shard.
struct ShardHandle {
    shard: usize,
    commands: mailbox::Sender<ShardCommand>,
    mailboxes: Mailboxes,
}

/// The mailboxes through which other shards reach a shard.
#[derive(Clone)]
struct Mailboxes {
    /// The keyspaces whose home the shard is.
    keyspaces: Vec<usize>,
    /// Receives the client connections that other shards hand off.
    handoffs: mailbox::Sender<Handoff>,
    /// Receives the peer connections for those keyspaces, and messages from other keyspaces.
    peers: mailbox::Sender<peers::Message>,
}

/// A message from the coordinator to a shard.
enum ShardCommand {
    /// Open the keyspaces and serve. Carries the mailboxes of the other shards.
    Open(Vec<Mailboxes>),
    /// Hand over leadership, and go on serving.
    Stop,
    /// All shards have done so: drain the connections and close the keyspaces.
    Close,
}

/// The cause of a graceful stop.
enum Ending {
    Signal(i32),
    Removed,
}

/// Called once, when all keyspaces serve clients. They are in the order of the configuration.
pub type OnReady<'a> = &'a dyn Fn(&Config, &[Serving]);

/// The [`OnReady`] of an ordinary start.
pub fn log_summary(config: &Config, keyspaces: &[Serving]) {
    log::summarize(|| summary::of(config, keyspaces));
}

/// Runs the server until a signal, its removal from the cluster or a fatal error. After a signal
/// the process ends by that signal.
pub fn run(
    config: Config,
    notices: &[Notice],
    command_line: Vec<String>,
    throw_away: Option<ThrowAway>,
    on_ready: OnReady<'_>,
) -> ExitCode {
    for notice in notices {
        log::write(notice);
    }
    match serve(&config, command_line, throw_away, on_ready) {
        Ok(ending) => {
            log::tell("stopped");
            log::flush();
            if let Ending::Signal(signal) = ending {
                signals::reraise(signal);
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            let code = error.exit_code();
            let (message, mut fields) = error.line(&config.data_dir);
            fields.extend(startup_log::unspent_force(&config));
            log::fatal(message, fields);
            code
        }
    }
}

/// Starts the server and waits until it has stopped.
fn serve(
    config: &Config,
    command_line: Vec<String>,
    throw_away: Option<ThrowAway>,
    on_ready: OnReady<'_>,
) -> Result<Ending, FatalError> {
    let (sender, reports) = channel();
    let reloader = Reloader::new();
    signals::spawn_listener(sender.clone(), reloader.clone())
        .map_err(|error| exhausted(format!("signals: {}", error_text(&error))))?;
    let mut found = prepare(config)?;
    startup_log::starting(config, found != DirectoryState::Empty);
    validate::start(config).map_err(|error| Kind::Settings.failed(error))?;
    let cpus = confine_threads(config)?;
    memory_limit::notice(config).iter().for_each(log::write);
    let auth = AuthSettings::load(config, &reloader).map_err(fatal::auth_token)?;
    let binder = bind::Binder::new(config)?;
    let conversion = (found == DirectoryState::Etcd).then(|| Conversion::begin(config));
    let conversion = conversion.transpose().map_err(|error| Kind::Convert.failed(error))?;
    let tls = Tls::load(config, &reloader).map_err(|error| Kind::Tls.failed(error))?;
    if found == DirectoryState::Empty {
        tls.check_discovery().map_err(|error| Kind::Tls.failed(error))?;
    }
    let panics = sender.clone();
    let on_panic = move || drop(panics.send(Report::Broken(FatalError::Panic)));
    let handshakes = Handshakes::start(config, &tls, on_panic).map_err(exhausted)?;
    if let Some(conversion) = conversion {
        conversion::run(conversion, config, &binder, &tls, &handshakes)?;
        found = DirectoryState::Member;
    }
    successor::wait(config, &binder, &handshakes).inspect_err(bootstrap_failed)?;
    let bootstrap = bootstrap::plan(config, found, &tls).inspect_err(bootstrap_failed)?;
    claim::check(config, found)?;
    let claim = DirectoryClaim::begin(&config.data_dir, found).inspect_err(bootstrap_failed)?;
    let prefix_limits = prefix_limits(config, &reloader);
    reloader.start().map_err(|error| exhausted(format!("reload: {}", error_text(&error))))?;
    let (exporter, tracers) = tracers::start(config)
        .map_err(|error| exhausted(format!("tracing: {}", error_text(&error))))?;
    signals::hand_over_to_coordinator();
    let memory_limit = memory_limit::of_process(config).map(Arc::new);
    let template = shard::ShardConfig {
        shard: 0,
        config: config.clone(),
        keyspaces: Vec::new(),
        bootstrap,
        binder,
        command_line,
        tls,
        auth,
        handshakes,
        memory_limit: memory_limit.clone(),
        prefix_limits,
        budget: memory_budget(config, memory_limit),
        tracers,
        seed: 0,
        cpus,
        throw_away,
    };
    let shards = spawn_shards(&template, &sender).map_err(exhausted)?;
    memory_limit::purge_in_background(template.memory_limit.clone());
    let outcome = coordinate(&template, claim, shards, &reports, on_ready);
    if let (Some(exporter), Ok(_)) = (exporter, &outcome) {
        exporter.stop();
    }
    log::info("closed etcd server", startup_log::closing(config));
    outcome
}

/// The `--limit` settings. If they come from a configuration file that is a regular file, SIGHUP
/// reloads them.
fn prefix_limits(config: &Config, reloader: &Reloader) -> LimitSource {
    let limits = Reloadable::new(config.prefix_limits.clone());
    let Some(file) = config.file.clone().filter(|file| file.is_file()) else { return limits };
    let names = Vec::from_iter(config.keyspaces.iter().map(|keyspace| keyspace.name.clone()));
    let current = limits.clone();
    reloader.on_request("the limits in the configuration", limits.clone(), move || {
        let text = process::read_text(&file, CONFIG_FILE_BYTES_MAX);
        let text = text.map_err(|error| fatal::io_error_text(&file, &error))?;
        let new = prefix_limit::parse_file(&text, &names)?;
        new.iter().filter_map(prefix_limit::PrefixLimit::warning).for_each(|it| log::write(&it));
        for old in current.current().iter() {
            if !new.iter().any(|it| (&it.prefix, &it.keyspace) == (&old.prefix, &old.keyspace)) {
                let fields = vec![("prefix", old.prefix.as_str().into())];
                log::warn("a limit is removed, because the configuration no longer has it", fields);
            }
        }
        Ok(new)
    });
    limits
}

fn exhausted(error: String) -> Refusal {
    let next = "check the limits on threads, memory and open files with: ulimit -a";
    Kind::Resources.refuse(error, next)
}

fn bootstrap_failed(refusal: &Refusal) {
    log::error_before_fatal("bootstrap failed", refusal.clone().into());
}

/// Inspects the data directory without changing it, and logs the findings.
fn prepare(config: &Config) -> Result<DirectoryState, Refusal> {
    let directory = config.data_dir.display().to_string();
    let fields = || vec![("data-dir", directory.as_str().into())];
    if config.data_dir_is_default {
        let warning = Notice::warn("'data-dir' was empty; using default", fields());
        log::write(&warning.to(Audience::Programs));
    }
    let mut notices = Vec::new();
    let found = data_dir::identify(&config.data_dir, &wal_dir::all_paths(config), &mut notices)?;
    nearby::check(config, found)?;
    for notice in &notices {
        log::write(notice);
    }
    let mut fields = fields();
    fields.push(("dir-type", found.as_str().into()));
    match found {
        DirectoryState::Empty => log::info("Initialize and start etcd server", fields),
        DirectoryState::Member | DirectoryState::Etcd => {
            log::info("server has already been initialized", fields)
        }
    }
    Ok(found)
}

/// Applies `--cpus` to all threads but the shards, and returns the CPU of each shard.
fn confine_threads(config: &Config) -> Result<Vec<usize>, Refusal> {
    let Some(pinning) = Pinning::plan(config).map_err(|error| Kind::Settings.failed(error))? else {
        return Ok(Vec::new());
    };
    pinning.notices().iter().for_each(log::write);
    threads::confine(&pinning.others).map_err(|error| Kind::Resources.failed(refused(&error)))?;
    Ok(pinning.shards)
}

/// The memory budget of the process. Each keyspace has a share of it on each shard.
fn memory_budget(config: &Config, limit: Option<Arc<MemoryLimit>>) -> Arc<Budget> {
    let memory = limit.map(memory_limit::measure);
    Budget::new(config.memory_budget_bytes, memory, shard_count(config) * config.keyspaces.len())
}

/// Spawns the shard threads, each with its own index, keyspaces and seed. Returns their number.
fn spawn_shards(template: &shard::ShardConfig, reports: &Sender<Report>) -> Result<usize, String> {
    let count = shard_count(&template.config);
    for shard in 0..count {
        let keyspaces = (0..template.config.keyspaces.len()).filter(|index| index % count == shard);
        let shard_config = shard::ShardConfig {
            shard,
            keyspaces: keyspaces.collect(),
            seed: process::seed(),
            ..template.clone()
        };
        let reports = reports.clone();
        std::thread::Builder::new()
            .name(format!("shard-{shard}"))
            .spawn(move || {
                let _guard = ExitGuard { reports: reports.clone() };
                shard::run(shard_config, reports);
            })
            .map_err(|error| format!("shard {shard}: {}", error_text(&error)))?;
    }
    Ok(count)
}

/// Reports the exit or panic of a shard's thread when it is dropped.
struct ExitGuard {
    reports: Sender<Report>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _coordinator_may_be_gone = self.reports.send(Report::Broken(FatalError::Panic));
        }
        let _coordinator_may_be_gone = self.reports.send(Report::Ended);
    }
}

/// The coordinator's loop.
fn coordinate(
    shard::ShardConfig { config, memory_limit, .. }: &shard::ShardConfig,
    claim: DirectoryClaim,
    shards: usize,
    reports: &Receiver<Report>,
    on_ready: OnReady<'_>,
) -> Result<Ending, FatalError> {
    let mut group = Shards { bound: Vec::new(), alive: shards };
    let (mut ready, mut has_started, mut claim) = (Vec::new(), false, Some(claim));
    loop {
        // The coordinator holds a sender of its own, so an error is a timeout.
        let Ok(report) = reports.recv_timeout(limits::MEMORY_LIMIT_INTERVAL) else {
            memory_limit.iter().for_each(|limit| memory_limit::follow(config, limit));
            continue;
        };
        match report {
            Report::Bound(bound) => {
                group.bound.push(bound);
                // The data directory is changed only once all shards are bound, so that a start
                // that cannot bind leaves the store as it is.
                if let Some(claim) = claim.take_if(|_| group.bound.len() == shards) {
                    claim.finish(config).inspect_err(|_| group.stop(config, reports))?;
                    group.open();
                }
            }
            Report::Started => has_started = true,
            Report::Removed => {
                startup_log::removed(config);
                signals::notify_stopping();
                group.await_removals(config.keyspaces.len() - 1, reports)?;
                group.stop(config, reports);
                return Ok(Ending::Removed);
            }
            Report::Ready(serving) => {
                ready.push(*serving);
                if ready.len() == config.keyspaces.len() {
                    ready.sort_by_key(|serving| serving.index);
                    signals::notify_ready();
                    log::limit_repeats();
                    on_ready(config, &ready);
                }
            }
            Report::HandedOver => {}
            Report::Ended => group.alive -= 1,
            Report::Failed(error) => {
                group.stop(config, reports);
                return Err(error.into());
            }
            Report::Broken(error) => return Err(error),
            Report::Signal(signal) => {
                signals::log_stop(signal);
                signals::notify_stopping();
                if group.bound.len() < shards || (!has_started && config.keyspaces.len() == 1) {
                    // Exit without a graceful stop: no client is served yet, and recovery may take
                    // long and is safe to interrupt.
                    return Ok(Ending::Signal(signal));
                }
                group.stop(config, reports);
                return Ok(Ending::Signal(signal));
            }
        }
    }
}

/// The coordinator's view of the shards.
struct Shards {
    /// The shards that have bound their listeners.
    bound: Vec<ShardHandle>,
    /// The number of threads that have not exited.
    alive: usize,
}

impl Shards {
    /// Tells every shard to open its keyspaces, and gives it the other shards' mailboxes.
    fn open(&self) {
        for handle in &self.bound {
            let others = self.bound.iter().filter(|other| other.shard != handle.shard);
            let mailboxes = others.map(|other| other.mailboxes.clone()).collect();
            // This fails only if the shard has exited: its mailbox has capacity for all commands.
            let _gone = handle.commands.try_send(ShardCommand::Open(mailboxes));
        }
    }

    /// Waits until `count` more keyspaces have left their groups, a signal arrives, or
    /// `REMOVAL_TIME_MAX` has passed. Those groups may need this member's vote for its own removal.
    fn await_removals(
        &mut self,
        mut count: usize,
        reports: &Receiver<Report>,
    ) -> Result<(), FatalError> {
        let deadline = Instant::now() + REMOVAL_TIME_MAX;
        while count > 0 {
            match reports.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(Report::Removed | Report::Failed(_)) => count -= 1,
                Ok(Report::Ended) => self.alive -= 1,
                Ok(Report::Broken(error)) => return Err(error),
                Ok(Report::Bound(_) | Report::Started | Report::Ready(_) | Report::HandedOver) => {}
                Ok(Report::Signal(_)) | Err(_) => break,
            }
        }
        Ok(())
    }

    /// Stops the shards and waits until they have closed.
    fn stop(&mut self, config: &Config, reports: &Receiver<Report>) {
        log::info("closing etcd server", startup_log::closing(config));
        for handle in &self.bound {
            // This fails only if the shard has exited.
            let _gone = handle.commands.try_send(ShardCommand::Stop);
        }
        let mut handed_over = 0;
        while self.alive > 0 {
            if handed_over >= self.alive {
                for handle in &self.bound {
                    let _gone = handle.commands.try_send(ShardCommand::Close);
                }
                handed_over = 0;
            }
            match reports.recv_timeout(STOP_TIME_MAX) {
                Ok(Report::HandedOver) => handed_over += 1,
                Ok(Report::Ended) => self.alive -= 1,
                Ok(Report::Bound(late)) => {
                    let _gone = late.commands.try_send(ShardCommand::Stop);
                }
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    let fields = vec![("shards", self.alive.into())];
                    return log::error("gave up waiting for shards to close", fields);
                }
            }
        }
    }
}
