//! The constants that keep a member within its memory limit.

use std::time::Duration;

/// The memory of a process without data and clients, with its buffers for the WAL and checkpoints.
pub const MEMORY_PROCESS_BYTES: u64 = 32 * 1024 * 1024;
/// The allocator's size classes add at most this fraction to a value.
pub const MEMORY_WASTE_DIVISOR: u64 = 4;
/// The memory that deleting a key takes until it is compacted.
pub const MEMORY_KEY_DELETE_BYTES: u64 = 128;
/// The part of `MEMORY_KEY_DELETE_BYTES` that always needs new pages: the tombstone's record.
pub const MEMORY_TOMBSTONE_BYTES: u64 = 64;
/// This fraction of the limit is left for the kernel's memory and the writes in flight.
pub const MEMORY_MARGIN_DIVISOR: u64 = 16;
/// The least memory that is left for the kernel and the writes in flight.
pub const MEMORY_MARGIN_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// Each buffer, such as a peer's queue or the watchers' rings, may take 1/n of the free memory.
pub const MEMORY_BUFFER_DIVISOR: u64 = 16;
/// The least size allowed for a buffer, such as a peer's queue, however little memory is free.
pub const MEMORY_BUFFER_BYTES_MIN: u64 = 1024 * 1024;
/// The entries in flight to a follower, or unapplied there, may take this many times the size
/// allowed for one buffer (see [`MEMORY_BUFFER_DIVISOR`]).
pub const MEMORY_BUFFERS_PER_FOLLOWER: u64 = 4;
/// An entry of many tiny puts takes this many times its size once it is applied.
pub const MEMORY_ENTRY_GROWTH_FACTOR: u64 = 10;
/// How often one of several keyspaces checks whether it has shrunk enough for a checkpoint.
pub const MEMORY_PEAK_INTERVAL: Duration = Duration::from_millis(500);
/// A process clears the alarm for its memory when this fraction of the limit is free again.
pub const MEMORY_ALARM_CALM_DIVISOR: u64 = 16;
/// How long enough memory (see [`MEMORY_ALARM_CALM_DIVISOR`]) must stay free before a process
/// clears the alarm for its memory.
pub const MEMORY_ALARM_CALM_TIME: Duration = Duration::from_secs(5);
/// Bytes admitted and applied between two measurements of the resident memory.
pub const MEMORY_SAMPLE_BYTES: u64 = 2 * 1024 * 1024;
/// A busy process keeps freed memory for reuse only while it takes less than 1/n of its limit.
pub const MEMORY_KEPT_DIVISOR: u64 = 4;
/// How long freed memory may take to leave the process.
pub const MEMORY_RETURN_TIME: Duration = Duration::from_secs(2);
