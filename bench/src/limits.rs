//! Limits and tuning constants of the load generator.

/// Initial size of a connection's read buffer. It doubles when a frame does not fit.
pub const READ_BYTES: usize = 64 * 1024;
/// Size of the read buffer that fan-out connections share. Larger than a socket's receive buffer.
pub const FANOUT_READ_BYTES: usize = 256 * 1024;
/// The longest wait of the watchers' reader before it checks whether the load has ended.
pub const WATCHERS_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);
/// Timeout for a server to become ready.
pub const READY_S_MAX: u64 = 120;
/// Timeout for a single response. Exceeding it aborts the run.
pub const RESPONSE_S_MAX: u64 = 30;
/// Latencies are recorded from one microsecond to one minute.
pub const LATENCY_US_MAX: u64 = 60_000_000;
/// Keys per transaction in a bulk load.
pub const BULK_KEYS_PER_TXN: usize = 100;
/// Maximum number of pipelined calls in a bulk load.
pub const CALLS_IN_FLIGHT: u64 = 500;
/// Maximum total size of those calls. More would inflate the measured server's memory.
pub const CALL_BYTES_IN_FLIGHT: usize = 512 * 1024;
/// Size of the no-op transactions that grow the WAL to force a checkpoint.
pub const CHECKPOINT_TXN_BYTES: usize = 16 * 1024;
/// Number of no-op transactions between two checks for a new checkpoint.
pub const CHECKPOINT_TXNS: u64 = 256;
/// Polling interval while a checkpoint is being written.
pub const CHECKPOINT_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);
/// Forcing a checkpoint fails after this many no-op transactions (4 GiB).
pub const CHECKPOINT_TXNS_MAX: u64 = 256 * 1024;
/// Timeout for all leases to expire. Exceeding it aborts the run.
pub const EXPIRY_S_MAX: u64 = 120;
/// Time that a server gets to finish background work before it is measured.
pub const SETTLE_S: u64 = 10;

// Clusters

/// Timeout for a cluster to agree on a leader, and to accept a new member.
pub const STABLE_S_MAX: u64 = 30;
/// A member counts as caught up if it answers a linearizable read within this time.
pub const MEMBER_CALL_TIME_MAX: std::time::Duration = std::time::Duration::from_millis(250);
/// Polling interval for a member's readiness and memory.
pub const MEMBER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);
/// During a failover, another put is sent after this time without an acknowledgement.
pub const FAILOVER_RETRY: std::time::Duration = std::time::Duration::from_millis(5);
/// Duration of the writes before the leader is signalled. A member that was restarted in the
/// previous trial connects to the other follower meanwhile.
pub const FAILOVER_WARM_UP: std::time::Duration = std::time::Duration::from_millis(150);
/// Duration of the writes after the first acknowledgement in the new term.
pub const FAILOVER_TAIL: std::time::Duration = std::time::Duration::from_millis(50);
/// Timeout for a failover.
pub const FAILOVER_S_MAX: u64 = 15;
/// Number of connections that fill the store before a member joins.
pub const JOIN_FILL_CONNECTIONS: u64 = 4;

// Snapshots

/// The largest store to save, in MB. etcd's file for it still fits in the servers' quota of 8 GiB.
pub const SNAPSHOT_MEGABYTES_MAX: u64 = 6000;

// Soak test

/// Number of connections that generate the load.
pub const SOAK_CONNECTIONS: usize = 8;
/// Calls in flight per connection in the closed loop that measures capacity.
pub const SOAK_CLOSED_IN_FLIGHT: usize = 16;
/// Maximum calls in flight per connection in the open loop. Their requests fit into the socket
/// buffer, so the client cannot deadlock in a write while the server waits for it to read.
pub const SOAK_OPEN_IN_FLIGHT: usize = 128;
/// Calls that are overdue by more than this are skipped.
pub const SOAK_CATCH_UP: std::time::Duration = std::time::Duration::from_millis(250);
/// Minimum sleep while waiting for the next call to become due.
pub const SOAK_SLEEP_MIN: std::time::Duration = std::time::Duration::from_micros(100);
/// Memory is checked only if the first third of the run had at least this many compactions.
pub const SOAK_COMPACTIONS_MIN: u64 = 3;
/// After the first third, the run is split into this many parts to compare their memory. Over one
/// hour, each part is five minutes.
pub const SOAK_MEMORY_PARTS: usize = 12;
/// Minimum number of windows per part.
pub const SOAK_MEMORY_PART_MIN: usize = 3;
/// Maximum difference in median memory between any two parts.
pub const SOAK_GROWTH_PERCENT_MAX: u64 = 5;
/// Minimum share of due calls that must complete over the whole run. The load is below capacity, so
/// calls are lost only in stalls longer than [`SOAK_CATCH_UP`].
pub const SOAK_COMPLETED_PERCENT_MIN: u64 = 99;
/// The same minimum for each window. It allows a stall of one second in a 10 s window.
pub const SOAK_WINDOW_COMPLETED_PERCENT_MIN: u64 = 90;
/// Minimum window length. In a shorter window, the backlog at its end could exceed 10 % of its
/// calls.
pub const SOAK_WINDOW_S_MIN: u64 = 3;
/// Pause between two runs of the speed probe.
pub const SPEED_PAUSE: std::time::Duration = std::time::Duration::from_millis(50);
/// Numbers sorted per run of the speed probe. Takes a few tenths of a millisecond.
pub const SPEED_PROBE_NUMBERS: usize = 8192;
/// Dependent memory reads per run of the speed probe. Takes about as long as the sort.
pub const SPEED_PROBE_READS: usize = 2048;
/// Slots in the probe's pointer chain: 128 MiB, more than a VM's share of the CPU cache. Must be a
/// power of two.
pub const SPEED_PROBE_MEMORY: usize = 1 << 24;
/// The server checkpoints after this much WAL, or after the size of its state if that is larger.
/// See docs/decisions/checkpoints-and-disk-space.md.
pub const SOAK_WAL_BYTES_MIN: u64 = 64 << 20;
/// The server's maximum WAL segment size.
pub const SOAK_SEGMENT_BYTES: u64 = 64 << 20;
/// Maximum number of error messages printed.
pub const SOAK_ERRORS_SHOWN_MAX: usize = 5;
/// Warm-up time before capacity is measured.
pub const SOAK_WARM_UP: std::time::Duration = std::time::Duration::from_secs(2);

// Interference

/// Target for the extra server memory that slow list readers may cause.
pub const SLOW_LISTS_BYTES_MAX: u64 = 64 << 20;
/// Target for the slowdown of foreground puts (p99) that slow list readers may cause.
pub const SLOW_LISTS_RATIO_MAX: f64 = 1.5;
/// Duration of the baseline measurement before the slow readers start.
pub const SLOW_LISTS_BASELINE_S: u64 = 60;
/// Timeout for every slow reader to finish one list: three times what a million keys take at 1
/// MB/s.
pub const SLOW_LISTS_S_MAX: u64 = 1000;
/// Pause between two reads of a slow reader.
pub const SLOW_READ_PAUSE: std::time::Duration = std::time::Duration::from_millis(10);
/// Target for the throughput of each slow reader, which tries to read 1 MB/s.
pub const SLOW_READ_MB_PER_S_MIN: f64 = 0.9;
/// Maximum burst with which a slow reader catches up after its socket was empty.
pub const SLOW_READ_BYTES_MAX: u64 = 256 * 1024;
/// Open files to allow for in addition to the idle connections, in the server and in this process.
pub const OTHER_OPEN_FILES_MAX: u64 = 768;
