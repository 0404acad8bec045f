//! The limits of `revert`.

use std::time::Duration;

/// The keys of a first page. Later pages double, up to the next two limits.
pub const PAGE_KEYS_FIRST: usize = 32;
/// etcd counts the rest of a range for each page, so much smaller pages would make a list slow.
pub const PAGE_KEYS_MAX: usize = 4096;
/// The size that pages aim at.
pub const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// A page above this size is not received, and is asked for again with fewer keys.
pub const PAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The part of a plan that stays in memory. A larger plan goes to a temporary file.
pub const SPOOL_MEMORY_BYTES: usize = 16 * 1024 * 1024;
/// The space that this file leaves free, because a member may use the same disk.
pub const SPOOL_FREE_BYTES_MIN: u64 = 256 * 1024 * 1024;
/// The writes that are sent at once.
pub const WRITES_IN_FLIGHT_MAX: usize = 64;
/// The size of their values. One write is always allowed.
pub const WRITE_BYTES_IN_FLIGHT_MAX: usize = 4 * 1024 * 1024;
/// How long a failing call is retried. That outlasts an election or the restart of a member.
pub const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// The pause before each repetition.
pub const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often a write is sent while controllers keep updating its object.
pub const WRITE_ATTEMPTS_MAX: usize = 10;
/// The pause that lets Kubernetes' controllers see one step of the writes, such as the owners,
/// before the next.
pub const LEVEL_PAUSE: Duration = Duration::from_secs(2);
/// The leases whose state is remembered. Past this, they are looked up again.
pub const LEASES_CACHED_MAX: usize = 65_536;
/// The rows of the plan's table. Further resources share one row.
pub const ROWS_MAX: usize = 10_000;
/// The keys from the start of the store that are compared to tell whose backup the source is.
pub const SAMPLE_KEYS: usize = 200;
/// The missing owners, namespaces and definitions that one plan names.
pub const NEEDS_MAX: usize = 100;
/// The longest pause within a burst of deletions. The apiserver's clock ticks every 10 s.
pub const BURST_PAUSE_MAX: Duration = Duration::from_secs(30);
/// The longest pause within a burst, in revisions, where no time is known.
pub const BURST_PAUSE_REVISIONS_MAX: u64 = 1000;
/// Without `--list`, this many of the newest bursts are shown, and as many of the largest.
pub const BURSTS_SHOWN: usize = 4;
/// How many earlier bursts are checked for being another part of the same accident as a listed
/// burst.
pub const BURSTS_NEAR_MAX: usize = 100;
/// Maximum cluster-scoped objects that the suggested command for one burst names.
pub const COMPANIONS_MAX: usize = 500;
/// The changes that a search holds. Past this, it drops the older half.
pub const CHANGES_MAX: usize = 500_000;
/// The edits that a search holds. Past this, it drops the oldest.
pub const EDITS_MAX: usize = 100_000;
/// The longest pause between two writes of one run of a program. Their times are whole seconds.
pub const EDIT_PAUSE_MAX: Duration = Duration::from_secs(1);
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
/// How long a search may load a member.
pub const WATCH_TIME_MAX: Duration = Duration::from_secs(60);
/// How often a search sends a progress request to learn whether the whole history has been sent.
/// etcd ignores such requests until then.
pub const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// How long no event may follow a progress response before it is believed. etcd before 3.5.8
/// responds too early.
pub const WATCH_SILENCE_MIN: Duration = Duration::from_millis(300);
/// How long without events ends a search that gets no progress response, as behind a gRPC proxy.
pub const WATCH_SILENCE_MAX: Duration = Duration::from_secs(10);
