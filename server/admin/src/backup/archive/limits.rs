//! Sizes, counts and time limits of the stored backups.

use std::time::Duration;

use ringbolt_engine::limits::{CHECKPOINT_PIECE_BYTES_MAX, WAL_RECORD_BYTES_MAX};

const MIB: usize = 1024 * 1024;

// Objects

/// Uncompressed size from which a log segment should be sealed.
pub const SEGMENT_BYTES: usize = 16 * MIB;
/// Maximum uncompressed size of a log segment, which is verified in memory before it is applied.
pub const SEGMENT_BYTES_MAX: usize = RECORD_BYTES_MAX + 16 * SEGMENT_BYTES;
/// Maximum size of a record's body: the largest entry or value, and its framing.
pub const RECORD_BYTES_MAX: usize = WAL_RECORD_BYTES_MAX + MIB;
/// Maximum size of the leases, users and members in a full backup.
pub const METADATA_BYTES_MAX: usize = CHECKPOINT_PIECE_BYTES_MAX;
/// Maximum records in a full backup. At 64 KiB a chunk, they would hold 256 GiB.
pub const FULL_RECORDS_MAX: usize = 1 << 22;
/// zstd's default level, which compresses faster than a gigabit link delivers.
pub const ZSTD_LEVEL: i32 = 3;
/// The largest zstd window that is unpacked, as a power of two. The `zstd` tool has the same limit.
pub const ZSTD_WINDOW_LOG_MAX: u32 = 27;

// Encryption

/// Maximum public keys that one object is encrypted to.
pub const RECIPIENTS_MAX: usize = 64;
/// Maximum size of an age header. A post-quantum recipient takes 1.6 KiB of it.
pub const AGE_HEADER_BYTES_MAX: u64 = 128 * 1024;
/// Maximum size of a file of public or private keys.
pub const KEY_FILE_BYTES_MAX: u64 = MIB as u64;

// Transfers

/// Size of one part of an upload. S3 takes 10 000 parts, so an object can have 156 GiB.
pub const PART_BYTES: usize = 16 * MIB;
/// Size of one read of an object.
pub const READ_BYTES: u64 = 4 * MIB as u64;
/// Reads in flight ahead of the replay.
pub const READS_AHEAD: usize = 8;
/// How much a starting runner reads of the newest existing full backup, to check that it can be
/// fetched. It takes two reads, so that a read at an offset is tested too.
pub const SAMPLE_BYTES: u64 = 2 * READ_BYTES;
/// Objects in one deletion, which is S3's limit.
pub const DELETE_OBJECTS_MAX: usize = 1000;
/// Maximum objects in one folder of a location: over a year of one segment every five seconds.
pub const OBJECTS_MAX: usize = 8_000_000;
/// Time limit of an S3 request with its retries, before the allowance for its size.
pub const REQUEST_TIME: Duration = Duration::from_secs(20);
/// The part of `REQUEST_TIME` that the DNS lookup and connecting may take.
pub const CONNECT_TIME: Duration = Duration::from_secs(16);
/// The slowest transfer that does not count as stalled. Unit: bytes per second.
pub const TRANSFER_RATE_MIN: u64 = 64 * 1024;
/// Retries of a failed S3 request, 0.1 s to 1 s apart.
pub const REQUEST_RETRIES: usize = 4;
/// Maximum characters of an S3 server's answer in a message.
pub const ANSWER_CHARS_MAX: usize = 400;
/// Age from which an unlocked temporary file counts as left over by a dead writer. It can be short,
/// because a writer locks its file right after creating it.
pub const LEFTOVER_FILE_AGE: Duration = Duration::from_secs(10);
/// Age from which a multipart upload counts as left over by a dead writer. It is long, because
/// nothing shows whether the writer is still alive.
pub const LEFTOVER_UPLOAD_AGE: Duration = Duration::from_secs(24 * 3600);
/// Maximum size of the marker of a multipart upload.
pub const MARKER_BYTES_MAX: u64 = 8192;

// Restoring

/// How far the clocks of two members may differ before their positions seem out of order.
pub const CLOCK_SKEW_NS: u64 = 1_000_000_000;
/// How far an object may be dated ahead of this machine's clock before its time is doubted.
pub const FUTURE_NS: u64 = 60 * 1_000_000_000;
/// Unusable objects that one restore tries to get around.
pub const DETOURS_MAX: usize = 16;
/// Maximum number of states from before a reset (a new history or lost writes) that a refusal
/// offers.
pub const LAST_STATES_NAMED_MAX: usize = 5;
/// How long a store must have been written to after a reset, before a restore takes its newest
/// state without asking. An accident on a Friday must still be in doubt after a long weekend.
pub const SETTLING_NS: u64 = 7 * 24 * 3600 * 1_000_000_000;
/// The largest `--bump-revision`, which keeps every revision far from an overflow.
pub const FENCE_REVISIONS_MAX: i64 = 1_000_000_000_000_000;
