//! Limits and tuning constants of the measures.

use std::time::Duration;

/// Maximum number of pipelined calls in a bulk load.
pub const CALLS_IN_FLIGHT: usize = 500;
/// Maximum total size of the pipelined calls in a bulk load. More would inflate the measured
/// server's memory.
pub const CALL_BYTES_IN_FLIGHT: usize = 512 * 1024;
/// Size of the no-op transactions that grow the WAL to force a checkpoint.
pub const CHECKPOINT_TXN_BYTES: usize = 16 * 1024;
/// Number of no-op transactions between two checks for a new checkpoint.
pub const CHECKPOINT_TXNS: u64 = 256;
/// Forcing a checkpoint fails after this many no-op transactions (4 GiB).
pub const CHECKPOINT_TXNS_MAX: u64 = 256 * 1024;
/// Timeout for all leases to expire. Exceeding it aborts the run.
pub const EXPIRY_S_MAX: u64 = 120;
/// Open files to allow for in addition to the idle connections, in the server and in this process.
pub const OTHER_OPEN_FILES_MAX: u64 = 768;
/// Polling interval while a checkpoint is being written.
pub const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time that a server gets to finish background work before it is measured.
pub const SETTLE_S: u64 = 10;
/// Interval between two checks for Ctrl-C, which kills the servers.
pub const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between two samples of a server's memory, and of its leased keys.
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

// Failover

/// During a failover, another put is sent after this time without an acknowledgement.
pub const FAILOVER_RETRY: Duration = Duration::from_millis(5);
/// Duration of the writes before the leader is signalled. The followers connect to each other
/// meanwhile.
pub const FAILOVER_WARM_UP: Duration = Duration::from_millis(150);
/// How long a failover trial keeps writing after the first acknowledgement in the new term.
pub const FAILOVER_TAIL: Duration = Duration::from_millis(50);
/// Timeout for a failover.
pub const FAILOVER_S_MAX: u64 = 15;

// Soak test

/// Number of connections that generate the load.
pub const SOAK_CONNECTIONS: usize = 8;
/// Calls in flight per connection in the closed loop that measures capacity.
pub const SOAK_CLOSED_IN_FLIGHT: usize = 16;
/// Maximum calls in flight per connection in the open loop.
pub const SOAK_OPEN_IN_FLIGHT: usize = 128;
/// Calls that are overdue by more than this are skipped.
pub const SOAK_CATCH_UP: Duration = Duration::from_millis(250);
/// Minimum sleep while waiting for the next call to become due.
pub const SOAK_SLEEP_MIN: Duration = Duration::from_micros(100);
/// Memory is checked only if the first third of the run had at least this many compactions.
pub const SOAK_COMPACTIONS_MIN: u64 = 3;
/// After the first third, the run is split into this many parts to compare their memory. Over one
/// hour, each part is five minutes.
pub const SOAK_MEMORY_PARTS: usize = 12;
/// Minimum number of sampling windows in each of the parts of a soak run whose median memory is
/// compared. See [`SOAK_MEMORY_PARTS`].
pub const SOAK_MEMORY_PART_MIN: usize = 3;
/// Maximum difference in the server's median resident memory between any two parts of a soak run.
/// See [`SOAK_MEMORY_PARTS`].
pub const SOAK_GROWTH_PERCENT_MAX: u64 = 5;
/// Minimum share of due calls that must complete over the whole run. The load is below capacity, so
/// calls are lost only in stalls longer than [`SOAK_CATCH_UP`].
pub const SOAK_COMPLETED_PERCENT_MIN: u64 = 99;
/// Minimum share of due calls that must complete in each window of a soak run. It allows a stall of
/// one second in a 10 s window.
pub const SOAK_WINDOW_COMPLETED_PERCENT_MIN: u64 = 90;
/// Minimum window length. In a shorter window, the backlog at its end could exceed 10 % of its
/// calls.
pub const SOAK_WINDOW_S_MIN: u64 = 3;
/// Pause between two runs of the probe that tracks the machine's speed during a soak test.
pub const SPEED_PAUSE: Duration = Duration::from_millis(50);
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
pub const SOAK_WARM_UP: Duration = Duration::from_secs(2);
