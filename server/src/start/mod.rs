//! From settings to a running server, and back.
//!
//! The main thread is the coordinator: it makes the shards, hears what becomes of them, and waits
//! for a signal. Keyspaces are spread over shards by their number; connections of a keyspace may
//! live on any shard.
//!
//! ```text
//! check directory ─► make shards ─► all bound ─► open ─► all ready ─► notify init ─► signal
//!                                                                                      │
//! die by the same signal ◄─ "closed etcd server" ◄─ all closed ◄─ order: stop ◄────────┘
//! ```

mod limits;
mod listen;
mod shard;
mod signals;
mod startup_log;

pub use signals::ignore_like_go;

use std::process::ExitCode;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use ringbolt_io::{error_text, mailbox, process};

use crate::config::keyspace::Fsync;
use crate::config::notice::Notice;
use crate::config::{Config, validate};
use crate::data_dir::{self, DirectoryState, unused, wal_dir};
use crate::fatal::{self, FatalError, Step};
use crate::limits::{MESSAGE_SLACK_BYTES, SHARE_REQUESTS_MIN};
use crate::relay::Handoff;
use crate::{budget, log};
use limits::{RESOLVE_TIME_MAX, STOP_TIME_MAX};

/// What a shard or the signal thread tells the coordinator.
enum Report {
    /// All listeners of a shard are bound; it waits for orders.
    Bound(ShardHandle),
    /// All keyspaces of a shard serve.
    Ready,
    /// The start failed.
    Failed(FatalError),
    /// A log failed (W7): the cause.
    WalFailed(String),
    /// A shard broke an invariant: its thread is gone, and the process goes with it.
    Panicked,
    /// A shard's thread has ended, whatever it had closed.
    Ended,
    /// SIGTERM or SIGINT.
    Signal(i32),
}

/// A shard that waits for orders.
struct ShardHandle {
    /// Its number.
    shard: usize,
    /// Where orders go.
    commands: mailbox::Sender<ShardCommand>,
    /// Where connections from other shards go.
    arrivals: mailbox::Sender<Handoff>,
}

/// What the coordinator tells a shard.
enum ShardCommand {
    /// Open the keyspaces and serve. These are the other shards' places for connections.
    Open(Vec<mailbox::Sender<Handoff>>),
    /// Stop serving and close.
    Stop,
}

/// Runs the server until it is told to stop.
#[must_use]
pub fn run(config: Config, notices: &[Notice], command_line: Vec<String>) -> ExitCode {
    for notice in notices {
        log::write(notice);
    }
    match serve(&config, command_line) {
        Ok(signal) => {
            log::flush();
            signals::reraise(signal);
            ExitCode::SUCCESS
        }
        Err(error) => {
            log::fatal(error.step.message(), error.fields(&config.data_dir));
            ExitCode::FAILURE
        }
    }
}

/// The signal that ended it.
fn serve(config: &Config, command_line: Vec<String>) -> Result<i32, FatalError> {
    let exhausted = |error: String| {
        let next = "check the limits on threads, memory and open files with: ulimit -a";
        Step::Resources.failed(format!("{error}; {next}"))
    };
    let unusable = |error| Step::DataDirectory.failed(error);
    let (sender, reports) = channel();
    signals::spawn_listener(sender.clone())
        .map_err(|error| exhausted(format!("signals: {}", error_text(&error))))?;
    let found = prepare(config)?;
    process::raise_open_files_limit();
    startup_log::starting(config, found == DirectoryState::Member);
    validate::start(config).map_err(fatal::setting)?;
    if found == DirectoryState::Empty {
        let on_failure = |host: &str| {
            log::warn("failed to resolve URL Host", vec![("host", host.into())]);
        };
        let resolve = process::retrying_resolver(RESOLVE_TIME_MAX, on_failure);
        validate::bootstrap(config, &resolve)
            .map_err(fatal::setting)
            .inspect_err(bootstrap_failed)?;
    }
    wal_dir::check(config)?;
    data_dir::claim(&config.data_dir, found).map_err(unusable).inspect_err(bootstrap_failed)?;
    data_dir::lock(&config.data_dir).map_err(unusable)?;
    wal_dir::claim(config)?;
    unused::notices(config).iter().for_each(log::write);
    signals::hand_over_to_coordinator();
    let shards = spawn_shards(config, &command_line, &sender).map_err(exhausted)?;
    // Without it the shards give memory back themselves.
    let _no_thread = process::purge_in_background();
    let outcome = coordinate(config, shards, &reports);
    log::info("closed etcd server", startup_log::closing(config));
    outcome
}

fn bootstrap_failed(error: &FatalError) {
    log::error("bootstrap failed", vec![("error", error.error.as_str().into())]);
}

/// Looks at the data directory and says what was found.
fn prepare(config: &Config) -> Result<DirectoryState, FatalError> {
    let directory = config.data_dir.display().to_string();
    let fields = || vec![("data-dir", directory.as_str().into())];
    if config.data_dir_is_default {
        log::warn("'data-dir' was empty; using default", fields());
    }
    let mut notices = Vec::new();
    let wals = config.keyspaces.iter().filter_map(|keyspace| wal_dir::path(config, keyspace));
    let wals: Vec<_> = wals.chain(config.wal_dir.clone()).collect();
    let found = data_dir::identify(&config.data_dir, &wals, &mut notices)?;
    for notice in &notices {
        log::write(notice);
    }
    let mut fields = fields();
    fields.push(("dir-type", found.as_str().into()));
    match found {
        DirectoryState::Empty => log::info("Initialize and start etcd server", fields),
        DirectoryState::Member => log::info("server has already been initialized", fields),
    }
    for keyspace in config.keyspaces.iter().filter(|keyspace| keyspace.fsync != Fsync::Safe) {
        let lost = match keyspace.fsync {
            Fsync::Memory => "everything, when the process ends",
            _ => "the last flush interval, when the power fails",
        };
        let fields = vec![
            ("keyspace", keyspace.name.as_str().into()),
            ("fsync", keyspace.fsync.as_str().into()),
            ("can-be-lost", lost.into()),
        ];
        log::warn("acknowledged writes can be lost", fields);
    }
    Ok(found)
}

/// How many threads serve.
fn shard_count(config: &Config) -> usize {
    match (config.shards, process::cores()) {
        // One core is left to the clients and to the kernel, unless a keyspace needs it.
        (0, cores @ ..=2) => cores.min(config.keyspaces.len()).max(1),
        (0, cores) => cores,
        (configured, _) => configured,
    }
}

/// One keyspace's part of the memory budget: on its home, which holds the watchers of all shards
/// and what is read for them, and on each other shard.
fn share_bytes(config: &Config) -> (usize, usize) {
    let memory = process::memory_bytes().unwrap_or(0);
    let all = budget::process_bytes(config.memory_budget_bytes, memory);
    let request = usize::try_from(config.limits.max_request_bytes).unwrap_or(usize::MAX);
    let bytes_min = SHARE_REQUESTS_MIN.saturating_mul(request.saturating_add(MESSAGE_SLACK_BYTES));
    let keyspace = all / config.keyspaces.len();
    let (home, remote) = match shard_count(config) - 1 {
        0 => (keyspace, 0),
        others => (keyspace / 2, keyspace / 2 / others),
    };
    // However many cores there are, the largest request finds room.
    (home.max(bytes_min), remote.max(bytes_min))
}

/// Starts the threads; returns how many.
fn spawn_shards(
    config: &Config,
    command_line: &[String],
    reports: &Sender<Report>,
) -> Result<usize, String> {
    let count = shard_count(config);
    for shard in 0..count {
        let keyspaces = (0..config.keyspaces.len()).filter(|index| index % count == shard);
        let plan = shard::ShardConfig {
            shard,
            config: config.clone(),
            keyspaces: keyspaces.collect(),
            command_line: command_line.to_vec(),
            seed: process::seed(),
        };
        let reports = reports.clone();
        std::thread::Builder::new()
            .name(format!("shard-{shard}"))
            .spawn(move || {
                let _guard = ExitGuard { reports: reports.clone() };
                shard::run(plan, reports);
            })
            .map_err(|error| format!("shard {shard}: {}", error_text(&error)))?;
    }
    Ok(count)
}

/// Lives as long as a shard's thread, and tells when and how that ends.
struct ExitGuard {
    reports: Sender<Report>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _coordinator_may_be_gone = self.reports.send(Report::Panicked);
        }
        let _coordinator_may_be_gone = self.reports.send(Report::Ended);
    }
}

/// Hears reports from the start to the end; gives the signal that ended it.
fn coordinate(
    config: &Config,
    shards: usize,
    reports: &Receiver<Report>,
) -> Result<i32, FatalError> {
    let mut group = Shards { bound: Vec::new(), alive: shards };
    let mut ready = 0;
    loop {
        match reports.recv().expect("the coordinator holds a sender of its own") {
            Report::Bound(bound) => {
                group.bound.push(bound);
                if group.bound.len() == shards {
                    group.open();
                }
            }
            Report::Ready => {
                ready += 1;
                if ready == shards {
                    signals::notify_ready();
                }
            }
            Report::Ended => group.alive -= 1,
            Report::Failed(refusal) => {
                group.stop(config, reports);
                return Err(refusal);
            }
            Report::WalFailed(cause) => {
                // W7: what the file holds is unknown, so nothing more is written, not even a mark.
                let next = "what was not flushed to the disk may be lost; check it, then start \
                            again";
                return Err(Step::WriteWal.failed(format!("{cause}; {next}")));
            }
            Report::Panicked => {
                // The panic itself is on standard error. Other shards may hold what it broke.
                let error = "a shard panicked; see standard error".to_owned();
                return Err(Step::Serve.failed(error));
            }
            Report::Signal(signal) => {
                let fields = vec![("signal", signals::name(signal).into())];
                log::info("received signal; shutting down", fields);
                signals::notify_stopping();
                if group.bound.len() < shards || (ready < shards && config.keyspaces.len() == 1) {
                    // Nobody is served yet. What is being read may take long, and nothing is lost
                    // if it is left at once.
                    return Ok(signal);
                }
                group.stop(config, reports);
                return Ok(signal);
            }
        }
    }
}

/// The shards, as the coordinator sees them.
struct Shards {
    /// Those that are bound.
    bound: Vec<ShardHandle>,
    /// Threads that have not ended.
    alive: usize,
}

impl Shards {
    /// Tells every shard to open its keyspaces, and where the others are.
    fn open(&self) {
        for handle in &self.bound {
            let others = self.bound.iter().filter(|other| other.shard != handle.shard);
            let others_arrivals = others.map(|other| other.arrivals.clone()).collect();
            // A shard that is gone needs no order; its mailbox is never full of two.
            let _gone = handle.commands.try_send(ShardCommand::Open(others_arrivals));
        }
    }

    /// Stops the shards and waits until they have closed.
    fn stop(&mut self, config: &Config, reports: &Receiver<Report>) {
        log::info("closing etcd server", startup_log::closing(config));
        log::info("skipped leadership transfer for single voting member cluster", vec![]);
        for handle in &self.bound {
            // As in `open`.
            let _gone = handle.commands.try_send(ShardCommand::Stop);
        }
        while self.alive > 0 {
            match reports.recv_timeout(STOP_TIME_MAX) {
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
