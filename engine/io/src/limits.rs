//! The limits and tuning constants of this crate.

use std::time::Duration;

/// Delay between DNS lookups of a host name that does not resolve yet. Source: etcd.
pub const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Alignment of direct I/O: applies to the address, offset and size of every WAL read and write.
pub const DIRECT_ALIGN_BYTES: usize = 4096;
/// Maximum number of live tasks per shard.
pub const TASKS_MAX: usize = 1 << 20;
/// Maximum task polls between two driver polls, so that I/O completions are never starved.
pub const POLLS_PER_TURN_MAX: usize = 1024;
/// Time budget of the tasks in one executor turn. It is checked between task polls.
pub const TURN_TIME_MAX: Duration = Duration::from_millis(2);
/// Minimum time budget of the background tasks in one executor turn.
pub const BACKGROUND_TIME_MIN: Duration = Duration::from_micros(200);
/// Minimum time budget of the deferred tasks in one executor turn.
pub const DEFERRED_TIME_MIN: Duration = Duration::from_micros(50);
/// The tasks that deferred tasks have woken are held back until their group (such as the streams of
/// one connection) has run, but for at most this many polls.
pub const DEFERRED_GROUP_POLLS_MAX: usize = 128;
/// When a group of deferred tasks ends, the tasks that were held back run if there have been at
/// least this many polls, so that their sends share a system call.
pub const DEFERRED_POLLS_PER_FLUSH: usize = 8;
/// Within a group of deferred tasks, the clock is read only once in this many polls, because
/// reading it costs a tenth of a short poll.
pub const DEFERRED_POLLS_PER_CLOCK: usize = 4;
/// Maximum bytes returned by one read of a stream.
pub const READ_BYTES_MAX: usize = 64 * 1024;
/// Maximum slices in one vectored send (IOV_MAX is 1024 on Linux).
pub const SEND_SLICES_MAX: usize = 1024;
/// A send of at least this size is submitted immediately, not at the end of the turn.
pub const SEND_IMMEDIATE_BYTES: usize = 16 * 1024;

const _: () = assert!(DIRECT_ALIGN_BYTES.is_power_of_two());
const _: () = assert!(SEND_SLICES_MAX <= 1024);
/// Size of the chunks that a shard exchanges with a bulk job, and of one bulk read. It is below the
/// usual `max_sectors_kb` of block devices.
pub const BULK_CHUNK_BYTES: usize = 512 * 1024;
/// Size of one throttled bulk write. It is small because a durable WAL write can queue behind it.
pub const BULK_WRITE_BYTES: usize = 128 * 1024;
/// Bytes truncated from a file per step. Discarding many freed blocks at once stalls WAL writes.
pub const BULK_TRUNCATE_BYTES: u64 = 4 * 1024 * 1024;
/// Bytes that a bulk job writes between two syncs. On a device without FUA, every durable WAL write
/// also has to flush the unsynced bulk data.
pub const BULK_SYNC_BYTES: u64 = 2 * 1024 * 1024;

const _: () = assert!(BULK_CHUNK_BYTES.is_multiple_of(BULK_WRITE_BYTES));
const _: () = assert!(BULK_WRITE_BYTES.is_multiple_of(DIRECT_ALIGN_BYTES));

/// Disk threads of a shard: one for each batch that the WAL can have in flight.
pub const DISK_THREADS_MAX: usize = 4;
/// Maximum events returned by one `epoll_wait`.
pub const EPOLL_EVENTS_MAX: usize = 256;
/// Length of a listener's accept queue. The kernel caps it at `net.core.somaxconn`.
pub const LISTEN_BACKLOG: i32 = 4096;
/// The kernel's file descriptor table is grown to this many entries at startup. Each takes 8 bytes.
pub const FILE_TABLE_ENTRIES: u64 = 1 << 15;
/// Idle time before the first TCP keepalive probe, and the interval between probes.
pub const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// Delay before retrying a connect to a Unix socket with a full backlog. No event signals that the
/// backlog has drained.
pub const CONNECT_RETRY: Duration = Duration::from_millis(1);

/// A `sched_yield` that takes at least this long gave the core to a CPU-bound thread.
pub const SLOW_YIELD_TIME: Duration = Duration::from_millis(1);
/// After a slow yield, the shard does not yield again for this multiple of the yield's duration.
pub const YIELD_BACKOFF_FACTOR: u32 = 20;
/// Upper bound of the backoff after a slow yield.
pub const YIELD_BACKOFF_MAX: Duration = Duration::from_millis(100);

/// Attempts to set up an io_uring while the kernel returns ENOMEM. The ring memory of a killed
/// process is released only shortly after its exit.
pub const RING_SETUP_ATTEMPTS: u32 = 20;
/// Delay between two attempts to set up an io_uring.
pub const RING_SETUP_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Size of the io_uring submission queue. When it is full, the driver enters the kernel mid-turn.
pub const RING_SUBMISSIONS: u32 = 1024;
/// Size of the io_uring completion queue. Further completions go to the kernel's overflow list.
pub const RING_COMPLETIONS: u32 = 8192;
/// How long the number of open files is cached when it has to be counted by listing them. Source:
/// etcd `monitorFileDescriptor`.
pub const OPEN_FILES_AGE_MAX: Duration = Duration::from_secs(600);
/// The number of open files is cached only if it is at least this large. Counting fewer files takes
/// less than a millisecond.
pub const OPEN_FILES_CACHED_MIN: u64 = 4096;
/// Send buffer size of a connected Unix socket. With the kernel's default, a large response blocks
/// on its reader a dozen times, and those waits take longer than the reading.
pub const UNIX_SEND_BUFFER_BYTES: usize = 256 * 1024;
/// Number of provided buffers that io_uring receives socket data into. A power of two.
pub const RING_BUFFERS: u16 = 256;
/// Size of each provided buffer. Most requests fit in one, and all of a shard's buffers fit in a
/// typical L2 cache.
pub const RING_BUFFER_BYTES: usize = 8 * 1024;
/// Unread bytes that the io_uring driver buffers per stream before it stops receiving. One turn can
/// exceed this by the total size of the provided buffers.
pub const INBOX_BYTES_MAX: usize = 2 * READ_BYTES_MAX;

const _: () = assert!(RING_BUFFERS.is_power_of_two());
const _: () = assert!(RING_COMPLETIONS as usize > 4 * RING_BUFFERS as usize);

/// The default shard count includes at most this many extra shards, which own no keyspace and only
/// serve connections.
pub const EXTRA_SHARDS_MAX: usize = 6;
/// The default shard count includes at most one extra shard (one that only serves connections) for
/// each this many bytes of the process's memory.
pub const EXTRA_SHARD_MEMORY_BYTES: u64 = 512 * 1024 * 1024;
/// How often freed memory is returned to the OS. Shorter than mimalloc's own delay of one second.
pub const PURGE_INTERVAL: Duration = Duration::from_millis(800);
/// The minimum pause between two purges of freed memory, even if they are explicitly requested.
pub const PURGE_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// A process counts as busy if it uses at least 1/N of a core. It then keeps freed memory for
/// reuse, instead of returning it to the OS.
pub const PURGE_BUSY_DIVISOR: u32 = 4;
/// How long a busy process keeps freed memory at a stretch. Kubernetes compacts, and so frees its
/// history, every five minutes.
pub const PURGE_KEEP_TIME: Duration = Duration::from_secs(600);
/// How long a busy process returns freed memory to the OS after each [`PURGE_KEEP_TIME`] of keeping
/// it. Only during this pause can the store tell whether its memory is fragmented, so that it
/// should relocate its values.
pub const PURGE_KEEP_PAUSE: Duration = Duration::from_secs(5);

/// Maximum chunks of one bulk job in flight between the shard and the worker thread.
pub const BULK_CHUNKS_MAX: usize = 4;
/// Write rate limit of a throttled bulk job. It leaves device bandwidth for durable WAL writes.
pub const BULK_RATE_BYTES_PER_S: u64 = 128 * 1024 * 1024;
/// With `Throttle::Device`, a bulk job pauses after each write for this multiple of the time that
/// the write took. Two of three WAL writes then find the device free.
pub const BULK_REST_FACTOR: u32 = 2;
/// The longest pause of a bulk job after a write (see [`BULK_REST_FACTOR`]), so that one stall of
/// the device does not delay the job threefold.
pub const BULK_REST_MAX: Duration = Duration::from_millis(100);
/// Nice increment of the threads that write checkpoints.
pub const BULK_NICE: i32 = 5;
/// Burst allowance of the bulk rate limit: a job can catch up on this much idle time.
pub const BULK_BURST: Duration = Duration::from_millis(50);
/// Maximum number of empty send batches that the io_uring driver keeps for reuse.
pub const SPARE_SEND_BATCHES_MAX: usize = 64;
/// Maximum inputs of an `Offload` whose outputs have not been taken yet.
pub const OFFLOAD_INPUTS_MAX: usize = 4;
/// Work on fewer items than this takes about a millisecond at most, so it runs on the shard instead
/// of a worker thread.
pub const OFFLOAD_ITEMS_MIN: usize = 32 * 1024;

/// The free space assumed for a file system that reports no size. It exceeds any file size, but is
/// small enough that callers can add file sizes to it without overflow.
pub const FREE_BYTES_UNKNOWN: u64 = 1 << 62;
/// The lowest memlock limit at which glommio 0.9 creates an executor, regardless of capabilities.
pub const BULK_MEMLOCK_BYTES_MIN: u64 = 512 * 1024;

/// The initial size of the string buffer for looking up a user or group. It doubles until the entry
/// fits.
pub const ACCOUNT_BYTES_FIRST: usize = 4096;
/// The maximum size of the string buffer for looking up a user or group. A group's entry lists all
/// its members.
pub const ACCOUNT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// An executor pass (the tasks between two driver polls) that takes longer than this is reported,
/// because it delays a heartbeat of 20 ms by a whole interval.
pub const LONG_PASS_TIME: Duration = Duration::from_millis(25);
/// For this long after an executor pass was reported for exceeding [`LONG_PASS_TIME`], only a still
/// longer pass is reported.
pub const LONG_PASS_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The most topics that one `WarningLimiter` admits within its interval. This is enough for one
/// warning about each member of the largest cluster.
pub const WARNING_TOPICS_MAX: usize = 64;

/// When a path gives ENOENT, a `Guard` waits this long and checks again before it concludes that
/// the directory is gone.
pub const GUARD_RECHECK_PAUSE: Duration = Duration::from_millis(250);
