//! The limits of checkpoints, of their replay at a start, and of exports to clients.

use std::time::Duration;

use super::WAL_RECORD_BYTES_MAX;

/// A checkpoint starts when the WAL has grown by this many bytes, or by the state's size if that is
/// larger.
pub const CHECKPOINT_LOG_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// For a small state, that WAL limit falls to this multiple of the state's size, to save disk.
pub const CHECKPOINT_SMALL_STATE_FACTOR: u64 = 3;
/// The WAL limit of a small state falls no further than this.
pub const CHECKPOINT_SMALL_LOG_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// A checkpoint is not throttled while it has written less than this multiple of the WAL's growth
/// since it began. A slower one would let the WAL and the history grow without bound.
pub const CHECKPOINT_LEAD_FACTOR: u64 = 2;
/// A checkpoint pauses for WAL writes only with this larger lead. Pauses must not bring it so far
/// behind that it then writes at full speed, nor add much to the WAL's size.
pub const CHECKPOINT_YIELD_LEAD_FACTOR: u64 = 8;
/// A checkpoint stops pausing for WAL writes when nothing has been appended for this long.
pub const CHECKPOINT_IDLE_TIME: Duration = Duration::from_secs(2);
/// A checkpoint takes just enough of the shard's time to reach between half this rate and this.
pub const CHECKPOINT_PACED_BYTES_PER_S: u64 = 64 * 1024 * 1024;
/// A checkpoint takes more of the shard's time if it would otherwise last longer than this.
pub const CHECKPOINT_PACED_TIME_MAX: Duration = Duration::from_millis(1 << 15);
/// A due checkpoint waits for history removal, and for each round of the peers' checkpoints, while
/// the WAL grows by at most 1/n of the limit that made it due.
pub const CHECKPOINT_DELAY_DIVISOR: u64 = 8;
/// The most rounds of the peers' checkpoints to wait for. An odd number of voters needs no more.
pub const CHECKPOINT_ROUNDS_MAX: u64 = 2;
/// A due checkpoint waits for the peers' statuses while the WAL grows by at most 1/n of its limit.
pub const CHECKPOINT_NOTICE_DIVISOR: u64 = 4 * CHECKPOINT_DELAY_DIVISOR;
/// If a peer awaits its turn, a checkpoint aims to end before the WAL grows by 1/n of its limit.
pub const CHECKPOINT_ROUND_DIVISOR: u64 = 2 * CHECKPOINT_DELAY_DIVISOR;
/// Maximum bytes appended between two checks of whether a checkpoint is due.
pub const CHECKPOINT_CHECK_BYTES_MAX: u64 = 1024 * 1024;
/// Bytes of a checkpoint that the shard encodes in one step, without yielding.
pub const CHECKPOINT_EXPORT_BYTES: usize = 64 * 1024;
/// Maximum versions scanned in one export step. After a compaction most of them may be skipped, so
/// the byte limit alone would not bound the step.
pub const EXPORT_SCAN_VERSIONS_MAX: usize = 1024;
/// Maximum export steps of a checkpoint in one time slice.
pub const CHECKPOINT_EXPORTS_PER_SLICE_MAX: usize = 16;
/// How far a file's modification time may be behind the write, by the kernel's coarse clock.
pub const FILE_TIME_LAG_MAX: Duration = Duration::from_millis(50);
/// How long the files that a checkpoint supersedes keep their names, for a copy in progress.
pub const SUPERSEDED_TIME_BASE: Duration = Duration::from_secs(30);
/// The time that is added for each MB of checkpoint. A copy takes about that long on a gp3 volume.
pub const SUPERSEDED_TIME_PER_MB: Duration = Duration::from_millis(60);
/// Superseded files are deleted at once unless this much is free, plus room for one checkpoint.
pub const SUPERSEDED_FREE_BYTES_MIN: u64 = 128 * 1024 * 1024;
/// How often the conditions for keeping superseded files are checked.
pub const SUPERSEDED_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a failed checkpoint is retried, and before a rejected write may force another
/// checkpoint.
pub const CHECKPOINT_RETRY: Duration = Duration::from_secs(10);
/// How long a startup on a full disk waits for a killed process's open files to release their
/// space.
pub const STARTUP_SPACE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often startup checks the free space during `STARTUP_SPACE_WAIT_MAX`.
pub const STARTUP_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum groups of entries that are being decoded or applied while startup scans the WAL.
pub const REPLAY_GROUPS_AHEAD: usize = 3;
/// The scanned entries that may wait for a batch that records their commit.
pub const REPLAY_UNCOMMITTED_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// How often a replica checks which of its files belong in the page cache.
pub const PAGE_CACHE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Page cache for a member's files, in percent of its stored size. A start asks for about as much.
pub const PAGE_CACHE_STORED_PERCENT: u64 = 300;
/// A start waits for a checkpoint if the WAL is this many times its limit, as in a crash loop.
pub const CHECKPOINT_OVERDUE_FACTOR: u64 = 3;
/// If WAL replay takes longer than this, startup requests a checkpoint.
pub const REPLAY_TIME_MAX: Duration = Duration::from_secs(5);
/// Replay removes compacted history once it has this size, or 1/`REPLAY_REMOVAL_DIVISOR` of the
/// state's if that is larger.
pub const REPLAY_REMOVAL_BYTES_MIN: u64 = if cfg!(test) { 16 * 1024 } else { 1024 * 1024 };
/// Each removal visits every chunk of the revision log, so it must free a part of the state.
pub const REPLAY_REMOVAL_DIVISOR: u64 = 64;
/// The smallest page of a bbolt file that is read. etcd uses the machine's page size.
pub const BBOLT_PAGE_BYTES_MIN: u64 = 128;
/// The largest page of a bbolt file that is read. bbolt looks no further for its second meta page.
pub const BBOLT_PAGE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum size of a bbolt page with its overflow pages. A leaf may hold four values of any size.
pub const BBOLT_NODE_BYTES_MAX: u64 = 4 * WAL_RECORD_BYTES_MAX as u64;
/// Maximum depth of a bbolt tree. A branch has two children or more, so no real tree comes close.
pub const BBOLT_DEPTH_MAX: usize = 64;
/// Maximum data bytes in one chunk of a checkpoint file.
pub const CHECKPOINT_CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// The size of one read of a checkpoint file.
pub const CHECKPOINT_READ_BYTES: usize = 512 * 1024;
/// Reads of a checkpoint file in flight. With only one, the device idles for the latency of each.
pub const CHECKPOINT_READS_AHEAD: usize = 3;
/// Reads of a checkpoint file that a worker thread verifies ahead of the shard, which imports them.
pub const CHECKPOINT_CHUNKS_AHEAD: usize = 4;
/// Maximum size of one checkpoint payload, which the loader reassembles from chunks in memory.
pub const CHECKPOINT_PIECE_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Maximum snapshot files and full backups that one keyspace sends at a time.
pub const EXPORTS_MAX: usize = 32;
/// An export ends if its client takes nothing for this long.
pub const EXPORT_STALL_MAX: Duration = Duration::from_secs(300);
/// History removal waits for an export for `EXPORT_STALL_MAX` plus one second per this many bytes.
pub const EXPORT_BYTES_PER_S_MIN: u64 = 1024 * 1024;
/// A read whose client takes nothing for this long is the first to fail if writers need its space.
pub const PIN_STALL_TIME: Duration = Duration::from_secs(3);
/// Reads are not failed early for writers unless that frees 1/n of the quota or the memory.
pub const PIN_HELD_DIVISOR: u64 = 64;
/// Maximum steps of an export in one time slice.
pub const EXPORT_STEPS_PER_SLICE_MAX: usize = 8;
/// A leaf of a snapshot file is filled up to this size. A larger record gets a leaf of its own.
pub const BBOLT_LEAF_BYTES: usize = 64 * 1024;
/// Maximum children of a branch in a snapshot file: with revisions as keys, they fill one page.
/// Lower in tests, so that small files have deep trees.
pub const BBOLT_BRANCH_CHILDREN: usize = if cfg!(test) { 4 } else { 120 };
