//! The limits of the WAL, of its disk space, and of the backups that read it.

use std::time::Duration;

/// The largest valid segment number.
pub const WAL_SEGMENT_NUMBER_MAX: u32 = 1 << 31;
/// How often a full disk is checked for enough space for a checkpoint.
pub const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the preallocated files are checked for blocks that they share with a copy.
pub const REFLINK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The free space that it takes to overwrite a few shared blocks. XFS allocates 128 KiB at a time.
pub const REFLINK_WRITE_BYTES: u64 = 1024 * 1024;
/// Maximum WAL write latencies buffered until the replica collects them.
pub const WAL_WRITE_TIMES_MAX: usize = 64;
/// Maximum WAL batches in flight. Further entries accumulate until one completes (group commit).
pub const WAL_BATCHES_IN_FLIGHT_MAX: usize = 4;
/// The WAL writes in one window, whose median latency decides how many writes may be in flight.
pub const WAL_DEPTH_WINDOW_WRITES: usize = 16;
/// Concurrent writes count as queued in the device above this percentage of a lone write's time.
pub const WAL_QUEUED_PERCENT: u32 = 250;
/// To count as queued, writes must also take longer than this. Shorter delays may be the shard's.
pub const WAL_QUEUED_LATENCY_MIN: Duration = Duration::from_millis(3);
/// The most windows with one write in flight before the full depth is tried again.
pub const WAL_DEPTH_HOLD_WINDOWS_MAX: u32 = 128;
/// With all writes allowed in flight, a lone write's assumed latency falls by 1/n in each window.
pub const WAL_DEPTH_FADE_DIVISOR: u32 = 256;
/// Maximum bytes of records in one batch. A larger record gets a batch of its own.
pub const WAL_BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum payload of one record, regardless of the configuration.
pub const WAL_RECORD_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The size of the first and smallest segments. It holds a request of etcd's default limit.
pub const WAL_SEGMENT_BYTES_FIRST: u64 = 2 * 1024 * 1024;
/// The size that segments grow to.
pub const WAL_SEGMENT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The WAL between two checkpoints fills at least this many segments, unless they are the smallest.
pub const WAL_SEGMENTS_PER_INTERVAL: u64 = 4;
/// What the segments of a new or a sparse WAL leave free, for the small files of its start.
pub const WAL_NEW_KEEP_FREE_BYTES: u64 = 16 * 1024;
/// A released segment is deleted if it is more than this many times as large as new ones.
pub const WAL_OVERSIZE_FACTOR: u64 = 4;
/// The largest batch that costs a device more as an operation than for its bytes. Zeros are
/// written only ahead of such batches.
pub const WAL_SMALL_BATCH_BYTES: usize = 32 * 1024;
/// Size of one write of zeros ahead of the batches, and the distance at which it begins. With its
/// journal commit, it adds three device writes to 48 batches of one block.
pub const WAL_ZERO_AHEAD_BYTES: u64 = 192 * 1024;
/// Size of one write of zeros to a segment that cannot be preallocated. It is small because a
/// durable WAL write can queue behind it.
pub const WAL_ZERO_WRITE_BYTES: usize = 128 * 1024;
/// The pause between two writes of zeros, which leaves the device to durable WAL writes.
pub const WAL_ZERO_PAUSE: Duration = Duration::from_micros(750);
/// Zeros between two syncs. Without FUA, every durable WAL write also flushes the unsynced ones.
pub const WAL_ZERO_SYNC_BYTES: u64 = 2 * 1024 * 1024;
/// A nearly full disk makes a checkpoint due early, but only once the WAL has grown by 1/n of the
/// checkpoint's size.
pub const WAL_EARLY_CHECKPOINT_DIVISOR: u64 = 8;
/// How long writes wait for a shortage of disk space to end before they are refused.
pub const SPACE_WAIT_MAX: Duration = Duration::from_secs(2);
/// With this multiple of its need free, a keyspace does not measure its files to judge fullness.
pub const DISK_ROOMY_FACTOR: u64 = 20;
/// Maximum segments of one WAL. The segment list must fit in a manifest slot.
pub const WAL_SEGMENTS_MAX: usize = 240;
/// Bytes at the end of the last segment that ordinary proposals may not use. They are kept for
/// Raft's own records and for the checkpoint record, which allows older segments to be released.
pub const WAL_TAIL_RESERVE_BYTES: u64 = 64 * 1024;
/// A full disk still has space for the tombstones of this many keys.
pub const DISK_TOMBSTONES_MAX: u64 = if cfg!(test) { 500 } else { 100_000 };
/// The space kept for [`DISK_TOMBSTONES_MAX`] tombstones allows for at most this many bytes of key
/// in each. With more, a disk of the size that the manual gives would be too small for a store of
/// long keys.
pub const DISK_TOMBSTONE_KEY_BYTES_MAX: u64 = 64;
/// A delete must remove this many bytes of keys and values to free more than its WAL write takes.
pub const DELETE_WORTHWHILE_BYTES: usize = 8 * 1024;
/// Preallocated segments: the next one, and a reserve for commands that free space.
pub const WAL_SEGMENTS_SPARE: usize = 2;
/// Maximum files queued for gradual deletion, less one for each sealed segment: both hold a file
/// descriptor. Any further file is deleted at once.
pub const DISPOSAL_FILES_MAX: usize = WAL_SEGMENTS_MAX + 6;
/// Truncation steps in which a segment of the maximum size is deleted: 4 MiB each.
pub const DISPOSAL_STEPS_PER_SEGMENT: u64 = 16;
/// The pause after each truncation step of a gradual deletion.
pub const DISPOSAL_PAUSE: Duration = Duration::from_millis(50);
/// Write buffers that a WAL keeps for reuse.
pub const WAL_BUFFERS_KEPT: usize = 4;
/// Write buffers larger than this are not kept for reuse.
pub const WAL_BUFFER_KEPT_BYTES_MAX: usize = 2 * WAL_BATCH_BYTES_MAX;
/// An idle WAL frees its write buffers that are larger than this.
pub const WAL_BUFFER_IDLE_BYTES_MAX: usize = 64 * 1024;
/// The size of one segment read during recovery.
pub const WAL_READ_BYTES: usize = 512 * 1024;
/// Segment reads in flight during recovery (readahead).
pub const WAL_READS_AHEAD: usize = 4;
/// The memory that the scan holds for each batch, with the allocator's waste.
pub const WAL_OUTLINE_BYTES: u64 = 256;
/// Replay starts no further read while it holds this many bytes of the segments.
pub const WAL_REREAD_BYTES_MAX: u64 = 6 * 1024 * 1024;
/// Slots of the manifest's segment list that only recovery may use.
pub const WAL_LIST_RESERVE: usize = 8;
/// Further slots of the segment list that only Raft's own records and commands that free space may
/// use.
pub const WAL_LIST_SPARE: usize = 8;
/// With more sealed segments than this, a checkpoint is due regardless of the state's size.
pub const WAL_SEGMENTS_DUE: usize = WAL_SEGMENTS_MAX / 2;
/// An upper bound on how often a WAL is opened. A rebuilt manifest advances its incarnation by this
/// much, so that none is reused.
pub const WAL_INCARNATIONS_MAX: u64 = 1 << 32;
/// The delay between attempts to create a segment on a full disk.
pub const WAL_ZERO_RETRY_MS: u64 = 1_000;
/// Minimum interval between two manifest writes of an idle WAL.
pub const WAL_MANIFEST_IDLE_MS: u64 = 1_000;
/// Attempts to read a block before `recover --accept-loss` treats it as lost.
pub const WAL_READ_TRIES: u32 = 4;
/// The pause between two of the `WAL_READ_TRIES`.
pub const WAL_READ_PAUSE: Duration = Duration::from_millis(250);
/// How long opening a WAL waits for the lock of a process that is still exiting.
pub const WAL_LOCK_WAIT_MS: u64 = 10_000;
/// The pause between two attempts to take the WAL's lock.
pub const WAL_LOCK_RETRY_MS: u64 = 50;
/// The durable upper bound on the revisions given out is raised in blocks of this many.
pub const REVISIONS_RESERVED_BLOCK: i64 = 1 << 20;
/// How far the revision jumps after a loss of writes if that upper bound is lost too. It exceeds
/// the number of entries that all segments of a WAL can hold.
pub const REVISIONS_UNKNOWN_MAX: i64 = 1 << 32;
/// Entries kept below a checkpoint so that slow followers can catch up.
pub const WAL_CATCH_UP_ENTRIES: u64 = 5_000;
/// Maximum bytes of segments kept below a checkpoint for slow followers.
pub const WAL_CATCH_UP_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Segments below a checkpoint are kept for backups up to this size, or the state's size if that
/// is larger.
pub const WAL_BACKUP_BYTES_MIN: u64 = 256 * 1024 * 1024;
/// The maximum number of segments that are kept below a checkpoint for backups. These segments must
/// not make a checkpoint due by themselves.
pub const WAL_BACKUP_SEGMENTS_MAX: usize = WAL_SEGMENTS_DUE / 3;
/// How long the log is retained for a backup after its last call.
pub const BACKUP_RETENTION_TIME: Duration = Duration::from_secs(300);
/// Maximum backups for which the log is retained at once.
pub const BACKUP_READERS_MAX: usize = 64;
/// Bytes of entries between two positions at which a backup can end a log segment.
pub const BACKUP_POSITION_INTERVAL_BYTES: u64 = 4 * 1024 * 1024;
/// The number of log positions that a member remembers for backups: one for each
/// [`BACKUP_POSITION_INTERVAL_BYTES`] of entries, and one for each poll of a backup.
pub const BACKUP_POSITIONS_KEPT: usize = 4096;
/// WAL reads whose entries make one message to a backup.
pub const BACKUP_READS_PER_STEP: usize = 4;
/// WAL bytes between two positions from which old entries can be read.
pub const WAL_SEEK_INTERVAL_BYTES: u64 = 256 * 1024;

const _: () = assert!(WAL_SEGMENT_BYTES_FIRST <= WAL_SEGMENT_BYTES_MAX);
const _: () = assert!(WAL_BATCH_BYTES_MAX as u64 + 2 * 4096 <= WAL_SEGMENT_BYTES_FIRST);
const _: () = assert!(WAL_SEGMENTS_SPARE >= 2);
const _: () =
    assert!((WAL_SEGMENTS_MAX as u64 * WAL_SEGMENT_BYTES_MAX / 24) < REVISIONS_UNKNOWN_MAX as u64);
