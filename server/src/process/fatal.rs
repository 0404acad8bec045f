//! The last log line of a failed start: a message that names the failed step, and an `error` field
//! with the cause and the next step.
//!
//! etcd ends most failed starts with the message "discovery failed", whether or not it uses
//! discovery. Here those words are in the field `etcd-msg`, for scripts that search the log.
//!
//! The exit status is 1, as in etcd, unless a supervisor asks for another after proven damage.

use std::io::{self, ErrorKind};
use std::num::NonZeroU8;
use std::path::Path;
use std::process::ExitCode;

pub use ringbolt_connect::file::quoted;
use ringbolt_engine::replica::{OpenError, ReplicaConfig};
use ringbolt_engine::{advice, checkpoint, wal};
use ringbolt_io::error_text;

use crate::config::env::EXIT_STATUS_ON_DAMAGE;
use crate::config::notice::Fields;

/// The step of startup in which the server refuses to start. `docs/reference/refusals.md` shows the
/// comments of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Checking the settings, or finding the initial members of a new cluster.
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
    /// Converting etcd's data directory to Ringbolt's format.
    Convert,
    /// Binding the socket of a listen URL.
    Listen,
    /// Opening and reading a keyspace's write-ahead log.
    OpenWal,
    /// Loading a checkpoint or applying the WAL.
    OpenKeyspace,
    /// Founding or joining a cluster.
    Bootstrap,
}

impl Kind {
    /// The message of the log line.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Kind::Settings => "invalid configuration",
            Kind::Resources => "failed to get system resources",
            Kind::Tls => "failed to set up TLS",
            Kind::ListDataDirectory => "failed to list data directory",
            Kind::DataDirectory => "cannot use data directory",
            Kind::WalDirectory => "cannot use WAL directory",
            Kind::Convert => "cannot convert etcd's data directory",
            Kind::Listen => "failed to listen",
            Kind::OpenWal => "failed to open WAL",
            Kind::OpenKeyspace => "failed to open keyspace",
            Kind::Bootstrap => "failed to bootstrap the member",
        }
    }

    /// A refusal of this kind.
    #[must_use]
    pub fn refuse(self, cause: String, next: impl Into<String>) -> Refusal {
        Refusal { kind: self, cause, next: Some(next.into()), is_damage: false }
    }

    /// A refusal by a check whose `error` already ends with the next step.
    #[must_use]
    pub fn failed(self, error: String) -> Refusal {
        Refusal { kind: self, cause: error, next: None, is_damage: false }
    }
}

/// Why the server does not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The part of the start that refuses.
    pub kind: Kind,
    cause: String,
    next: Option<String>,
    is_damage: bool,
}

impl Refusal {
    /// Declares that the stored files themselves are unusable, so that a supervisor should not
    /// repeat the start. The operator will move the data away next, and a repeated start would then
    /// found an empty store. Do not use this if a late mount, address or peer could be the cause.
    #[must_use]
    pub fn for_damage(self) -> Refusal {
        Refusal { is_damage: true, ..self }
    }
}

impl From<Refusal> for String {
    fn from(refusal: Refusal) -> String {
        advice::join((refusal.cause, refusal.next))
    }
}

/// An error that ends the process.
pub enum FatalError {
    /// The start was refused.
    Refused(Refusal),
    /// A log cannot be written or applied, with the cause.
    Log(String),
    /// A replica cannot continue for another reason, with the cause and the next step.
    Replica(String),
    /// A thread panicked. Other shards may depend on the broken state.
    Panic,
}

impl From<Refusal> for FatalError {
    fn from(refusal: Refusal) -> FatalError {
        FatalError::Refused(refusal)
    }
}

impl FatalError {
    /// The exit status of the process.
    pub fn exit_code(&self) -> ExitCode {
        let is_damage = matches!(self, FatalError::Refused(refusal) if refusal.is_damage);
        let wanted = std::env::var(EXIT_STATUS_ON_DAMAGE).ok().filter(|_| is_damage);
        let status = wanted.and_then(|text| text.parse::<NonZeroU8>().ok());
        status.map_or(ExitCode::FAILURE, |status| status.get().into())
    }

    /// The message and the fields of the log line.
    #[must_use]
    pub fn line(self, data_dir: &Path) -> (&'static str, Fields) {
        let error = |text: String| ("error", text.into());
        match self {
            FatalError::Refused(refusal) if refusal.kind == Kind::ListDataDirectory => {
                let dir = ("dir", data_dir.display().to_string().into());
                (refusal.kind.message(), vec![dir, error(refusal.into())])
            }
            FatalError::Refused(refusal) => {
                let etcd = ("etcd-msg", "discovery failed".into());
                (refusal.kind.message(), vec![error(refusal.into()), etcd])
            }
            FatalError::Log(cause) => {
                let next =
                    "writes that were not flushed may be lost; check the disk, then start again";
                ("log failed", vec![error(format!("{cause}; {next}"))])
            }
            FatalError::Replica(text) => ("server failed", vec![error(text)]),
            FatalError::Panic => {
                ("server failed", vec![error("a thread panicked; see standard error".into())])
            }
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
             log (dmesg) has errors, repair the disk first. Find the mount with: findmnt -T \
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

/// The refusal of `--auth-token`, whose `cause` begins with etcd's text.
#[must_use]
pub fn auth_token(cause: String) -> Refusal {
    Kind::Settings.refuse(cause, "correct or remove --auth-token")
}

/// The refusal of a keyspace that failed to open. The engine knows neither flags nor all paths, so
/// its next step may be replaced here.
#[must_use]
pub fn keyspace(name: &str, config: &ReplicaConfig, error: &OpenError) -> Refusal {
    let wal = config.wal_directory.as_ref().map(|wal| wal.path.as_path());
    let recover = recover_command(&config.directory, wal);
    let (cause, next) = error.explain();
    let next = match error {
        OpenError::Wal(wal::OpenError::Io { file, source })
        | OpenError::Checkpoint(checkpoint::LoadError::Io { file, source }) => {
            Some(next_step(source, file))
        }
        OpenError::Wal(wal::OpenError::Busy(_)) => {
            let copy = "A copy of a store needs a copy of this directory";
            Some(format!("if that is this member, stop that process. {copy}"))
        }
        OpenError::Wal(wal::OpenError::Corrupt(_)) if config.mode == wal::Mode::Memory => {
            let directory = quoted(&config.directory);
            Some(format!("--fsync=memory needs no stored data, so move {directory} away"))
        }
        OpenError::Wal(wal::OpenError::Missing(_)) => {
            Some(format!("mount or restore it, or give up what is missing with `{recover}`"))
        }
        OpenError::StaleWal { .. } => {
            next.map(|it| format!("{it}, or give up what follows the checkpoint with `{recover}`"))
        }
        // `recover` takes the keyspace's directory, which need not be that of the damaged file.
        OpenError::Wal(wal::OpenError::Corrupt(_)) => {
            let restore = match wal {
                Some(_) => "restore this directory and the keyspace's from the same copy",
                None => "restore this directory from a copy",
            };
            Some(format!(
                "nothing was changed; {restore}, or give up what follows with `{recover}`"
            ))
        }
        OpenError::Entry { .. } => {
            Some("start the release that wrote it, or restore the data from a copy".into())
        }
        OpenError::Failed(_) => {
            Some("check the disk and the kernel log (dmesg), then start again".into())
        }
        _ => next,
    };
    let kind = match error {
        OpenError::Wal(_) | OpenError::StaleWal { .. } => Kind::OpenWal,
        OpenError::Bootstrap(_) => Kind::Bootstrap,
        _ => Kind::OpenKeyspace,
    };
    let cause = format!("keyspace {name}: {cause}");
    Refusal { kind, cause, next, is_damage: is_damage(error) }
}

/// Whether `error` comes from what the files contain, and so would recur at every start.
fn is_damage(error: &OpenError) -> bool {
    use wal::OpenError as Wal;
    match error {
        OpenError::Wal(error) => matches!(
            error,
            Wal::Corrupt(_) | Wal::Unrecoverable(_) | Wal::Version { .. } | Wal::TooManySegments(_)
        ),
        OpenError::Checkpoint(error) => !matches!(error, checkpoint::LoadError::Io { .. }),
        OpenError::Entry { .. } | OpenError::StaleWal { .. } => true,
        _ => false,
    }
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
