//! The WAL's public types: records, configuration, recovery results and errors.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;

use ringbolt_io::error_text;

use crate::advice;
use crate::corruption::Corruption;
use crate::limits::{
    WAL_BATCH_BYTES_MAX, WAL_BATCHES_IN_FLIGHT_MAX, WAL_CATCH_UP_BYTES_MAX, WAL_CATCH_UP_ENTRIES,
    WAL_MANIFEST_IDLE_MS, WAL_SEGMENT_BYTES_FIRST, WAL_SEGMENT_BYTES_MAX, WAL_SEGMENTS_MAX,
    WAL_ZERO_RETRY_MS,
};
use crate::types::{ClusterId, MemberId, RaftIndex, Revision, Term};
use crate::wal::outline::{LogOutline, Run};

/// The durability a record has when it is acknowledged. Set per keyspace by `--fsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The record is on stable storage.
    Safe,
    /// The record survives a process crash. An fsync follows within `flush_interval`.
    NoFsync,
    /// None: records are not written, and only the manifest exists.
    Memory,
}

/// One entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Appending an entry replaces all entries at its index and above.
    pub index: RaftIndex,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The type of `data`. The WAL stores it without interpreting it.
    pub kind: u8,
    /// The payload, opaque to the WAL.
    pub data: Bytes,
}

impl Entry {
    /// A `Run` that consists of only this entry.
    pub(super) fn run(&self) -> Run {
        Run { first: self.index, last: self.index, term: self.term, kind: self.kind }
    }
}

/// The Raft state that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term this member has seen.
    pub term: Term,
    /// The Raft id voted for in `term`; 0 if none.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: RaftIndex,
}

/// The input of one `Wal::append`. Group commit may merge or split appends on disk.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Consecutive entries. The first index is at most one past the WAL's last index; if it is
    /// lower, the entries replace the existing suffix.
    pub entries: Vec<Entry>,
    /// The new hard state. A change of `commit` alone causes no write.
    pub hard_state: Option<HardState>,
    /// Requires an fsync before acknowledgement even in `NoFsync` mode, as a new term or vote does.
    pub must_sync: bool,
}

/// Identifies an append. Tickets increase and are acknowledged in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A checkpoint record: the WAL's reference to a checkpoint file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry that the checkpoint includes.
    pub index: RaftIndex,
    /// The term of that entry.
    pub term: Term,
    /// The root hash that the file must have.
    pub root: u64,
    /// The file's name in the checkpoint directory.
    pub file: String,
}

/// The member that a WAL belongs to, fixed when the WAL is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The cluster id reported in response headers.
    pub cluster_id: ClusterId,
    /// The etcd member id, which is never 0.
    pub member_id: MemberId,
}

/// The directory of the checkpoints and their reserve, when it is not the WAL's own.
#[derive(Clone, Debug)]
pub struct CheckpointDirectory {
    /// No file is renamed or linked between this directory and the WAL's.
    pub path: PathBuf,
    /// Whether segments and checkpoints compete for the same free space.
    pub shares_file_system: bool,
}

/// The settings of a WAL. They may differ from one open to the next.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// The durability required before a record is acknowledged.
    pub mode: Mode,
    /// Size of the first and smallest segments; a multiple of the block size.
    pub segment_bytes_first: u64,
    /// The size up to which new segments grow. One for a single large entry may exceed it.
    pub segment_bytes_max: u64,
    /// Record bytes per batch. A single larger record gets a batch of its own.
    pub batch_bytes_max: usize,
    /// Size of the largest entry that will be appended.
    pub entry_bytes_max: usize,
    /// The most batches that may be in flight, called K elsewhere. A device that only queues
    /// concurrent writes gets fewer.
    pub batches_in_flight_max: usize,
    /// How long `NoFsync` mode waits before it syncs a written batch.
    pub flush_interval: Duration,
    /// How long the WAL must be idle before its watermark is written to the manifest.
    pub manifest_idle_interval: Duration,
    /// Delay before retrying a failed segment operation or reserve allocation.
    pub retry_interval: Duration,
    /// Entries retained below a checkpoint for slow followers.
    pub catch_up_entries: u64,
    /// Limit on the size of the segments retained for slow followers.
    pub catch_up_bytes_max: u64,
    /// Overrides the kernel's boot id.
    pub boot_id: Option<[u8; 16]>,
    /// Validates each stored entry during recovery, before any file is changed. The error describes
    /// the invalid content. This is a callback because the WAL does not parse entries.
    pub validate_entry: fn(Identity, &Entry) -> Result<(), String>,
    /// Whether recovery fills `Recovered::entries`, which takes as much memory as the WAL has data.
    pub loads_entries: bool,
    /// Whether recovery may read the older segments through the page cache (W8).
    pub reads_cache: bool,
    /// Where checkpoints are; `None` means beside the segments.
    pub checkpoints: Option<CheckpointDirectory>,
}

impl WalConfig {
    /// The default settings for `mode`.
    #[must_use]
    pub fn new(mode: Mode) -> WalConfig {
        WalConfig {
            mode,
            segment_bytes_first: WAL_SEGMENT_BYTES_FIRST,
            segment_bytes_max: WAL_SEGMENT_BYTES_MAX,
            batch_bytes_max: WAL_BATCH_BYTES_MAX,
            entry_bytes_max: 2 * WAL_BATCH_BYTES_MAX,
            batches_in_flight_max: WAL_BATCHES_IN_FLIGHT_MAX,
            flush_interval: Duration::from_millis(100),
            manifest_idle_interval: Duration::from_millis(WAL_MANIFEST_IDLE_MS),
            retry_interval: Duration::from_millis(WAL_ZERO_RETRY_MS),
            catch_up_entries: WAL_CATCH_UP_ENTRIES,
            catch_up_bytes_max: WAL_CATCH_UP_BYTES_MAX,
            boot_id: None,
            validate_entry: |_, _| Ok(()),
            loads_entries: true,
            reads_cache: false,
            checkpoints: None,
        }
    }

    /// The directory of the checkpoints of a WAL in `directory`.
    #[must_use]
    pub fn checkpoint_directory<'a>(&'a self, directory: &'a Path) -> &'a Path {
        self.checkpoints.as_ref().map_or(directory, |checkpoints| &checkpoints.path)
    }

    /// Whether segments and checkpoints compete for the same free space.
    #[must_use]
    pub fn shares_file_system(&self) -> bool {
        self.checkpoints.as_ref().is_none_or(|checkpoints| checkpoints.shares_file_system)
    }
}

/// Facts from outside the WAL that `Wal::accept_loss` needs for a repair.
pub struct RepairHints<'a> {
    /// Derives the identity from the WAL's last vote (a Raft id, or 0) if the manifest is lost.
    pub identity: &'a dyn Fn(u64) -> Identity,
    /// The newest intact checkpoint on disk, in case the WAL has lost its record.
    pub checkpoint: Option<Checkpoint>,
    /// The highest revision that is known from files other than the WAL's.
    pub revision: Revision,
}

/// What a member may have acknowledged in batches that recovery dropped, because they may have been
/// damaged after a complete write. A greater value includes a lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// Entries up to this term and index.
    UpTo(Term, RaftIndex),
    /// Any entries, and a term and vote, because a batch's header is damaged.
    Everything,
}

/// The incomplete or damaged batches above the watermark, which recovery dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment that holds it.
    pub file: PathBuf,
    /// Byte offset at which the first dropped batch began or should have begun.
    pub offset: u64,
    /// Sequence number of the last batch that was kept.
    pub sequence: u64,
    /// A description of the bytes at `offset`.
    pub found: String,
    /// What may have been acknowledged among them.
    pub doubt: Option<Doubt>,
}

/// The contents and history of a WAL, as recovery found them.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The newest hard state; `commit` is clamped to the last index.
    pub hard_state: HardState,
    /// The retained entries, consecutive and without superseded ones. The first is at most one past
    /// the checkpoint, and may be below it if entries were retained for slow followers.
    pub log: LogOutline,
    /// The entries that `log` outlines, with their data, if `WalConfig::loads_entries` is set.
    pub entries: Vec<Entry>,
    /// The newest checkpoint record.
    pub checkpoint: Option<Checkpoint>,
    /// Whether the previous process ended with a successful `close`.
    pub clean_shutdown: bool,
    /// The current boot id of the machine.
    pub boot_id: [u8; 16],
    /// The mode in which the previous process ran.
    pub previous_mode: Mode,
    /// No revision above this one was ever issued.
    pub revision_ceiling: Revision,
    /// The member that the WAL belongs to.
    pub identity: Identity,
    /// Counts the opens of this WAL; part of the peer handshake.
    pub incarnation: u64,
    /// Acknowledged history may have been lost (through `accept_loss`, a power loss in `NoFsync`
    /// mode or a restart in memory mode), and no revision fence has been recorded since.
    pub shortened: bool,
    /// What this or an earlier recovery may have lost with a dropped tail. It lasts as long as
    /// `shortened`, but an ordinary power cut can cause it, so it must not lead to a refusal.
    pub doubt: Option<Doubt>,
    /// A doubt that the caller has taken out of `doubt`, because it is only to restrict the vote.
    pub vote_floor: Option<(Term, RaftIndex)>,
    /// The tail that this recovery dropped, if any.
    pub torn_tail: Option<TornTail>,
}

impl Recovered {
    /// A corruption report for the entry at `index`, with the file and offset of a batch at or
    /// shortly before that entry.
    #[must_use]
    pub fn corruption(&self, index: RaftIndex, expected: &str, found: &str) -> Corruption {
        let (file, offset) = self.log.location(index).unwrap_or((Path::new(""), 0));
        Corruption::new(file, offset, expected, format!("entry {}: {found}", index.0))
    }

    /// Whether acknowledged state may be missing. If so, this member must not vote on the basis of
    /// its Raft log, and a sole voter must commit a revision fence. The flag survives further
    /// crashes until `Wal::record_fence` is called.
    #[must_use]
    pub fn may_have_lost(&self) -> bool {
        self.shortened || self.doubt.is_some()
    }
}

/// The state of a WAL for metrics and status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Appends that are not acknowledged yet.
    pub durable_lag: u64,
    /// Writes that were submitted and are not yet retired.
    pub batches_in_flight: usize,
    /// Bytes of records queued for the next group commit.
    pub waiting_bytes: usize,
    /// Sealed and active segments.
    pub segments: usize,
    /// New or recycled segments that are ready for use.
    pub segments_free: usize,
    /// The oldest index kept; 0 when there is none.
    pub oldest_index: RaftIndex,
    /// WAL bytes written after the newest checkpoint's index.
    pub bytes_since_checkpoint: u64,
    /// Total size of the sealed and active segments.
    pub bytes: u64,
    /// The WAL position in bytes, including padding and recovered segments. Never decreases.
    pub written_bytes: u64,
    /// Disk space reserved for the next checkpoint.
    pub reserve_bytes: u64,
}

/// The I/O error that stopped a WAL (W7). No further append is written or acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The segment or manifest that failed.
    pub file: PathBuf,
    /// Byte offset of a failed batch write; `None` for other operations.
    pub offset: Option<u64>,
    /// The kind of the I/O error.
    pub kind: io::ErrorKind,
    /// The message of the I/O error.
    pub text: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.offset {
            Some(offset) => {
                write!(f, "{} @ {offset:#x}: write failed: {}", self.file.display(), self.text)
            }
            None => write!(f, "{}: sync failed: {}", self.file.display(), self.text),
        }
    }
}

impl std::error::Error for Failure {}

/// Why a WAL could not be created or opened.
#[derive(Debug)]
pub enum OpenError {
    /// The directory has no WAL; use `create`.
    Missing(PathBuf),
    /// `create` found an existing WAL.
    Exists(PathBuf),
    /// Another process holds the lock for longer than a killed process would.
    Busy(PathBuf),
    /// Acknowledged data is corrupt. No file was changed.
    Corrupt(Corruption),
    /// Even after accepting the loss, the remaining data cannot form a valid state.
    Unrecoverable(Corruption),
    /// `accept_loss` found neither a segment nor a checkpoint to recover.
    Empty(PathBuf),
    /// A later release wrote the WAL.
    Version {
        /// The segment or manifest.
        file: PathBuf,
        /// The unsupported format version.
        version: u16,
    },
    /// Memory mode was requested, which would abandon the existing segments.
    Mode(PathBuf),
    /// The manifest's segment list is full, so recovery cannot start a segment.
    TooManySegments(PathBuf),
    /// A file operation failed.
    Io {
        /// The file or directory.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl OpenError {
    /// What is wrong, and what the operator of a member without peers should do next, if the WAL's
    /// error is enough to tell.
    pub(crate) fn explain(&self) -> (String, Option<String>) {
        let at = |path: &Path, found: &str| format!("{}: {found}", path.display());
        let (cause, next) = match self {
            OpenError::Missing(path) => return (at(path, "no WAL found"), None),
            OpenError::Exists(path) => return (at(path, "already holds a WAL"), None),
            OpenError::Busy(path) => {
                return (at(path, "another process has locked this WAL"), None);
            }
            OpenError::Io { file, source } => return (at(file, &error_text(source)), None),
            OpenError::Corrupt(corruption) => (
                format!("wal {corruption}"),
                &*format!(
                    "nothing was changed; restore this directory from a copy, or give up what \
                     follows with `ringbolt recover --accept-loss --directory={}`",
                    ringbolt_io::shell_word(
                        &corruption.file.parent().unwrap_or(Path::new(".")).to_string_lossy()
                    )
                ),
            ),
            OpenError::Unrecoverable(corruption) => (
                format!("wal {corruption}"),
                "accepting the loss does not help: the remaining entries do not follow an intact \
                 checkpoint; restore this directory from a copy",
            ),
            OpenError::Empty(path) => (
                at(path, "there is nothing to recover, neither a segment nor a checkpoint")
                    + " (a keyspace with --fsync=memory has none)",
                "remove this directory, and the next start recreates it",
            ),
            OpenError::Version { file, version } => return advice::later_format(file, *version),
            OpenError::Mode(path) => (
                at(path, "holds a WAL, which --fsync=memory would abandon"),
                "start with another --fsync, or move it away first",
            ),
            OpenError::TooManySegments(path) => (
                at(path, &format!("the WAL has reached its limit of {WAL_SEGMENTS_MAX} segments"))
                    + ", because too many runs ended before writing a checkpoint",
                "no data is lost. Replace a member of a cluster. For a single member, restore the \
                 file of `ringbolt snapshot save FILE --accept-loss --data-dir DATA_DIR --keyspace \
                 NAME` into a new data directory",
            ),
        };
        (cause, Some(next.to_owned()))
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&advice::join(self.explain()))
    }
}

impl std::error::Error for OpenError {}

impl From<Corruption> for OpenError {
    fn from(corruption: Corruption) -> OpenError {
        OpenError::Corrupt(corruption)
    }
}
