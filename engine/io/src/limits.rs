//! Every limit of the io seam.

use std::time::Duration;

/// Pause between two questions for a host name that is not known yet. Source: etcd.
pub const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Alignment of direct I/O: memory address, offset and size of every log read and write.
pub const DIRECT_ALIGN_BYTES: usize = 4096;
/// Tasks of one shard that may be alive at once.
pub const TASKS_MAX: usize = 1 << 20;
/// Polls between two visits to the driver, so that completions never starve.
pub const POLLS_PER_TURN_MAX: usize = 1024;
/// The same in time, as far as one poll allows.
pub const TURN_TIME_MAX: Duration = Duration::from_millis(2);
/// How long pieces of long jobs may run in one turn, if nothing else took longer.
pub const BACKGROUND_TIME_MIN: Duration = Duration::from_micros(200);
/// Bytes one read of a stream hands over at most.
pub const READ_BYTES_MAX: usize = 64 * 1024;
/// Slices one gathered send may hold (IOV_MAX is 1024 on Linux).
pub const SEND_SLICES_MAX: usize = 1024;
/// A send of so many bytes does not wait for the end of the turn.
pub const SEND_IMMEDIATE_BYTES: usize = 16 * 1024;

const _: () = assert!(DIRECT_ALIGN_BYTES.is_power_of_two());
const _: () = assert!(SEND_SLICES_MAX <= 1024);
/// Bytes of one bulk read, and of what a bulk write hands over; below the usual `max_sectors_kb` of
/// block devices.
pub const BULK_CHUNK_BYTES: usize = 512 * 1024;
/// Bytes of one bulk write: a durable log write waits for the one before it on the device.
pub const BULK_WRITE_BYTES: usize = 128 * 1024;
/// Bytes that are cut off a file at a time: a device that is told of them holds the log up.
pub const BULK_TRUNCATE_BYTES: u64 = 4 * 1024 * 1024;
/// Bytes of bulk writes between two syncs: without FUA each durable log write flushes them too.
pub const BULK_SYNC_BYTES: u64 = 2 * 1024 * 1024;

const _: () = assert!(BULK_CHUNK_BYTES.is_multiple_of(BULK_WRITE_BYTES));
const _: () = assert!(BULK_WRITE_BYTES.is_multiple_of(DIRECT_ALIGN_BYTES));

/// Disk operations the epoll driver has in the kernel at once: one per batch the log may have in
/// flight.
pub const DISK_THREADS_MAX: usize = 4;
/// Events taken from epoll in one visit.
pub const EPOLL_EVENTS_MAX: usize = 256;
/// Connections that wait to be accepted; the system cuts it to `net.core.somaxconn`.
pub const LISTEN_BACKLOG: i32 = 4096;
/// Idle time before, and between, keep-alive probes of TCP connections.
pub const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// Wait before a Unix socket whose backlog was full is tried again: no event tells of room.
pub const CONNECT_RETRY: Duration = Duration::from_millis(1);

/// A yield that takes as long gave the core to a thread that does not sleep by itself.
pub const SLOW_YIELD_TIME: Duration = Duration::from_millis(1);
/// After such a yield the core is kept for so many times what it took, and no longer than this.
pub const YIELD_BACKOFF_FACTOR: u32 = 20;
/// See `YIELD_BACKOFF_FACTOR`.
pub const YIELD_BACKOFF_MAX: Duration = Duration::from_millis(100);

/// Attempts at a ring while the kernel has no memory for one: that of a process that was killed
/// comes back a moment after its end.
pub const RING_SETUP_ATTEMPTS: u32 = 20;
/// Pause between two of them.
pub const RING_SETUP_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Submissions a ring takes before it has to enter the kernel in the middle of a turn.
pub const RING_SUBMISSIONS: u32 = 1024;
/// Completions a ring holds before the kernel keeps them on a list of its own.
pub const RING_COMPLETIONS: u32 = 8192;
/// How old the number of open files may be where each has to be counted. Source: etcd
/// `monitorFileDescriptor`.
pub const OPEN_FILES_AGE_MAX: Duration = Duration::from_secs(600);
/// Fewer are counted each time: that takes less than a millisecond.
pub const OPEN_FILES_CACHED_MIN: u64 = 4096;
/// Send buffer of an accepted Unix socket. With the system's own size a long answer waits for its
/// reader a dozen times, for longer than that reads.
pub const UNIX_SEND_BUFFER_BYTES: usize = 256 * 1024;
/// Buffers a ring lends to the kernel for reads of streams; a power of two.
pub const RING_BUFFERS: u16 = 256;
/// Bytes of each: most requests fit, and a shard's buffers stay within a usual L2 cache.
pub const RING_BUFFER_BYTES: usize = 8 * 1024;
/// Bytes a stream of a ring may hold unread before its reads stop. One turn may exceed it by what
/// the lent buffers hold.
pub const INBOX_BYTES_MAX: usize = 2 * READ_BYTES_MAX;

const _: () = assert!(RING_BUFFERS.is_power_of_two());
const _: () = assert!(RING_COMPLETIONS as usize > 4 * RING_BUFFERS as usize);

/// How often freed memory goes back to the system: sooner than mimalloc's own second.
pub const PURGE_INTERVAL: Duration = Duration::from_millis(800);

/// Chunks of one bulk job that are on their way between the shard and the plane.
pub const BULK_CHUNKS_MAX: usize = 4;
/// Bytes per second that one bulk job writes at most, so that durable log writes find room.
pub const BULK_RATE_BYTES_PER_S: u64 = 128 * 1024 * 1024;
/// Nice value of the thread of a bulk job that nobody waits for.
pub const BULK_NICE: i32 = 5;
/// Unused rate that a bulk job may catch up with.
pub const BULK_BURST: Duration = Duration::from_millis(50);
/// Empty parcels of a ring kept for the next turn.
pub const SPARE_SEND_BATCHES_MAX: usize = 64;
/// Values that a computation beside the shard has been given and not answered, at most.
pub const OFFLOAD_INPUTS_MAX: usize = 4;

/// Free bytes of a file system that reports no size: more than any file needs, and small enough
/// that callers can add file sizes to it.
pub const FREE_BYTES_UNKNOWN: u64 = 1 << 62;
/// The lowest memlock limit at which glommio 0.9 makes an executor, whatever the capabilities.
pub const BULK_MEMLOCK_BYTES_MIN: u64 = 512 * 1024;
