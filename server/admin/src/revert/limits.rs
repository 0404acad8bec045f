//! The limits of `revert`.

use std::time::Duration;

/// The number of keys in the first page of a range read. Later pages double, up to
/// [`PAGE_KEYS_MAX`] keys or about [`PAGE_BYTES`].
pub const PAGE_KEYS_FIRST: usize = 32;
/// Maximum keys in one page of a range read. etcd counts the rest of a range for each page, so much
/// smaller pages would make a list slow.
pub const PAGE_KEYS_MAX: usize = 4096;
/// The target size of the keys and values in one page of a range read.
pub const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// A page above this size is not received, and is asked for again with fewer keys.
pub const PAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The part of a plan that stays in memory. A larger plan goes to a temporary file.
pub const SPOOL_MEMORY_BYTES: usize = 16 * 1024 * 1024;
/// How much of that file a pass over the plan reads at once.
pub const SPOOL_READ_BYTES: u64 = 16 * 1024;
/// The disk space that a plan's temporary file must leave free, because a member may use the same
/// disk.
pub const SPOOL_FREE_BYTES_MIN: u64 = 256 * 1024 * 1024;
/// Maximum writes of a revert that are in flight at once.
pub const WRITES_IN_FLIGHT_MAX: usize = 64;
/// Maximum total size of the values of the writes in flight. One write is always allowed.
pub const WRITE_BYTES_IN_FLIGHT_MAX: usize = 4 * 1024 * 1024;
/// How long a failing call is retried. That outlasts an election or the restart of a member.
pub const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// The pause before each retry of a failed call.
pub const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often a write is sent while controllers keep updating its object.
pub const WRITE_ATTEMPTS_MAX: usize = 10;
/// The pause that lets Kubernetes' controllers see one step of the writes, such as the owners,
/// before the next.
pub const LEVEL_PAUSE: Duration = Duration::from_secs(2);
/// Maximum leases whose state is cached. Past this, leases are looked up again.
pub const LEASES_CACHED_MAX: usize = 65_536;
/// Maximum rows in the plan's table of resources. Further resources share one row.
pub const ROWS_MAX: usize = 10_000;
/// The keys from the start of the store that are compared to tell whose backup the source is.
pub const SAMPLE_KEYS: usize = 200;
/// How many keys from the start of the store are compared, if none of them proves yet that the
/// source is this cluster's.
pub const SAMPLE_KEYS_MAX: usize = 20_000;
/// Maximum missing owners, namespaces and definitions that one plan names.
pub const NEEDS_MAX: usize = 100;
/// The longest pause within a burst of deletions. The apiserver's clock ticks every 10 s.
pub const BURST_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Replaces [`BURST_PAUSE_MAX`] if the time of a deletion is unknown: the longest gap, in
/// revisions, within a burst of deletions.
pub const BURST_PAUSE_REVISIONS_MAX: u64 = 1000;
/// Without `--list`, this many of the newest bursts of deletions are shown, and as many of the
/// largest.
pub const BURSTS_SHOWN: usize = 4;
/// How many earlier bursts are checked for being another part of the same accident as a listed
/// burst.
pub const BURSTS_NEAR_MAX: usize = 100;
/// Maximum cluster-scoped objects that the suggested command for one burst names.
pub const COMPANIONS_MAX: usize = 500;
/// Maximum changes that a search of the history keeps in memory. Past this, it drops the older
/// half.
pub const CHANGES_MAX: usize = 500_000;
/// Maximum edits (puts that created or edited a key) that a search of the history keeps in memory.
/// Past this, it drops the oldest.
pub const EDITS_MAX: usize = 100_000;
/// The longest pause between two edits by the same writer that still count as one run of a program.
/// The times of edits are whole seconds.
pub const EDIT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest gap, in revisions, across which the edit of an unreadable object is taken to belong
/// to its neighbour. It leaves room for the writes with which controllers respond.
pub const EDIT_PAUSE_REVISIONS_MAX: i64 = 50;
/// Without `--list`, this many batches of edits are shown.
pub const BATCHES_SHOWN: usize = 8;
/// Without `--list`, this many batches that only create keys are shown in addition.
pub const CREATIONS_SHOWN: usize = 4;
/// Without `--list`, this many keys of each batch are shown.
pub const BATCH_KEYS_SHOWN: usize = 10;
/// Maximum keys that the suggested command for one batch names. For a larger batch, the command
/// keeps the user's own selection flags.
pub const BATCH_KEYS_NAMED_MAX: usize = 100;
/// How far a search for the edits of plain keys goes back, if the whole history takes too long.
pub const RECENT_REVISIONS: i64 = 10_000;
/// How far a search goes back from the end of the backups, without `--since`.
pub const SEARCH_AGE_DEFAULT: Duration = Duration::from_secs(24 * 3600);
/// How far a search goes back on etcd, which loads these revisions at once and holds up writes.
pub const ETCD_REVISIONS_MAX: i64 = 20_000;
/// Time limit for the watch with which a search reads the history, which puts load on a member.
pub const WATCH_TIME_MAX: Duration = Duration::from_secs(60);
/// How often a search sends a progress request to learn whether the whole history has been sent.
/// etcd ignores such requests until then.
pub const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// How long no event may follow a progress response before it is believed. etcd before 3.5.8
/// responds too early.
pub const WATCH_SILENCE_MIN: Duration = Duration::from_millis(300);
/// How long without events ends a search that gets no progress response, as behind a gRPC proxy.
pub const WATCH_SILENCE_MAX: Duration = Duration::from_secs(10);
