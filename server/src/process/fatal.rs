//! The last log line of a failed start: a message that names the failed step, and an `error` field
//! with the cause and the next step.
//!
//! etcd ends most failed starts with the message "discovery failed", whether or not it uses
//! discovery. Here those words are in the field `etcd-msg`, for scripts that search the log.

use std::io::{self, ErrorKind};
use std::path::Path;

pub use ringbolt_connect::file::quoted;
use ringbolt_engine::replica::{OpenError, ReplicaConfig};
use ringbolt_engine::{checkpoint, wal};
use ringbolt_io::error_text;

use crate::config::notice::Fields;

/// The step that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Checking the settings that are only checked at start.
    Settings,
    /// Getting threads, signal handlers or an I/O engine from the system.
    Resources,
    /// Loading certificates, keys and CRLs.
    Tls,
    /// Listing the data directory.
    ListDataDirectory,
    /// Identifying, creating or locking the data directory.
    DataDirectory,
    /// Matching a keyspace's directory with its WAL directory.
    WalDirectory,
    /// Converting etcd's data directory.
    Convert,
    /// Binding a listener.
    Listen,
    /// Opening a WAL.
    OpenWal,
    /// Loading a checkpoint or applying the WAL.
    OpenKeyspace,
    /// Founding or joining a cluster.
    Bootstrap,
    /// Writing a WAL, at any time.
    WriteWal,
    /// A shard panicked or a replica cannot continue, at any time.
    Serve,
}

impl Step {
    /// The message of the log line.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Step::Settings => "invalid configuration",
            Step::Resources => "failed to get system resources",
            Step::Tls => "failed to set up TLS",
            Step::ListDataDirectory => "failed to list data directory",
            Step::DataDirectory => "cannot use data directory",
            Step::WalDirectory => "cannot use WAL directory",
            Step::Convert => "cannot convert etcd's data directory",
            Step::Listen => "failed to listen",
            Step::OpenWal => "failed to open WAL",
            Step::OpenKeyspace => "failed to open keyspace",
            Step::Bootstrap => "failed to bootstrap the member",
            Step::WriteWal => "log failed",
            Step::Serve => "server failed",
        }
    }

    /// A failure of this step. `error` gives the cause and the operator's next step.
    #[must_use]
    pub fn failed(self, error: String) -> FatalError {
        FatalError { step: self, error }
    }
}

/// An error that prevents the server from starting or continuing.
#[derive(Debug, PartialEq, Eq)]
pub struct FatalError {
    /// The step that failed.
    pub step: Step,
    /// The cause and the next step.
    pub error: String,
}

impl FatalError {
    /// The fields of the log line.
    #[must_use]
    pub fn fields(self, data_dir: &Path) -> Fields {
        let error = ("error", self.error.into());
        match self.step {
            Step::ListDataDirectory => vec![("dir", data_dir.display().to_string().into()), error],
            Step::WriteWal | Step::Serve => vec![error],
            _ => vec![error, ("etcd-msg", "discovery failed".into())],
        }
    }
}

/// Advice for the operator after an I/O error on `path`.
#[must_use]
pub fn next_step(error: &io::Error, path: &Path) -> String {
    let nearest = path.ancestors().find(|path| path.is_dir());
    let directory = quoted(nearest.unwrap_or(Path::new(".")));
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            format!("check the free space with: df -h {directory}, free some and start again")
        }
        ErrorKind::PermissionDenied => format!("check the permissions with: ls -la {directory}"),
        ErrorKind::ReadOnlyFilesystem => format!(
            "mount it for writing, or add it to a systemd unit's ReadWritePaths=. If the kernel \
             log (dmesg) has errors, mend the disk first. Find the mount with: findmnt -T \
             {directory}"
        ),
        ErrorKind::NotADirectory | ErrorKind::AlreadyExists | ErrorKind::IsADirectory => {
            format!(
                "see what is in the way with: ls -la {directory}; move it, or choose another path"
            )
        }
        _ => format!("check {directory} and the kernel log (dmesg), then start again"),
    }
}

/// Formats an I/O error on `path`, followed by advice for the operator.
#[must_use]
pub fn io_error_text(path: &Path, error: &io::Error) -> String {
    format!("{}: {}; {}", path.display(), error_text(error), next_step(error, path))
}

/// The settings whose errors may have only etcd's text.
#[derive(Clone, Copy, Debug)]
pub enum Setting {
    /// `--auth-token`
    AuthToken,
    /// `--initial-cluster`, or the discovery that stands in for it.
    InitialCluster,
}

impl Setting {
    /// The error for this setting, with advice unless it has some.
    #[must_use]
    pub fn refused(self, error: String) -> FatalError {
        let next = match self {
            _ if has_advice(&error) => return Step::Settings.failed(error),
            Setting::AuthToken => "correct or remove --auth-token",
            Setting::InitialCluster => {
                "list the URLs of --initial-advertise-peer-urls once each in --initial-cluster"
            }
        };
        Step::Settings.failed(format!("{error}; {next}"))
    }
}

/// Our own texts give their advice after a semicolon.
fn has_advice(text: &str) -> bool {
    text.contains("; ")
}

/// The error for a replica that has stopped. Only the causes that are the disk's lack advice.
#[must_use]
pub fn replica(cause: String) -> FatalError {
    let next = "writes that were not flushed may be lost; check the disk, then start again";
    match has_advice(&cause) {
        true => Step::Serve.failed(cause),
        false => Step::WriteWal.failed(format!("{cause}; {next}")),
    }
}

/// The error for a keyspace that failed to open, with advice that depends on the cause.
#[must_use]
pub fn keyspace(name: &str, config: &ReplicaConfig, error: &OpenError) -> FatalError {
    let wal = config.wal_directory.as_ref().map(|wal| wal.path.as_path());
    let recover = recover_command(&config.directory, wal);
    let text = match error {
        OpenError::Wal(wal::OpenError::Io { file, source })
        | OpenError::Checkpoint(checkpoint::LoadError::Io { file, source }) => {
            io_error_text(file, source)
        }
        OpenError::Wal(wal::OpenError::Busy(_)) => {
            format!(
                "{error}; if that is this member, stop that process. A copy of a store needs a \
                 copy of this directory"
            )
        }
        OpenError::Wal(wal::OpenError::Corrupt(corruption)) if config.mode == wal::Mode::Memory => {
            let directory = quoted(&config.directory);
            format!(
                "wal {corruption}; --fsync=memory needs no stored data, so move {directory} away"
            )
        }
        OpenError::Wal(wal::OpenError::Missing(_)) => {
            format!("{error}; mount or restore it, or give up what is missing with `{recover}`")
        }
        OpenError::StaleWal { .. } => {
            format!("{error}, or give up what follows the checkpoint with `{recover}`")
        }
        // `recover` takes the keyspace's directory, which need not be that of the damaged file.
        OpenError::Wal(wal::OpenError::Corrupt(corruption)) => {
            let restore = match config.wal_directory {
                Some(_) => "this directory and the keyspace's from the same copy",
                None => "this directory from a copy",
            };
            format!(
                "wal {corruption}; nothing was changed; restore {restore}, or give up what follows \
                 with `{recover}`"
            )
        }
        OpenError::Entry { .. } => {
            format!("{error}; start the release that wrote it, or restore the data from a copy")
        }
        OpenError::Failed(cause) if !has_advice(cause) => {
            format!("{error}; check the disk and the kernel log (dmesg), then start again")
        }
        _ => error.to_string(),
    };
    let step = match error {
        OpenError::Wal(_) | OpenError::StaleWal { .. } => Step::OpenWal,
        OpenError::Bootstrap(_) => Step::Bootstrap,
        _ => Step::OpenKeyspace,
    };
    step.failed(format!("keyspace {name}: {text}"))
}

/// The command that tells what a repair of the keyspace in `directory` would lose.
#[must_use]
pub fn preview_command(directory: &Path) -> String {
    format!("ringbolt recover --dry-run --directory={}", quoted(directory))
}

/// The command that repairs the keyspace in `directory`, whose separate WAL is in `wal`.
#[must_use]
pub fn recover_command(directory: &Path, wal: Option<&Path>) -> String {
    let wal = wal.map(|wal| format!(" --wal-directory={}", quoted(wal))).unwrap_or_default();
    format!("ringbolt recover --accept-loss --directory={}{wal}", quoted(directory))
}
