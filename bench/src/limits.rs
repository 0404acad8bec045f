//! Every limit of the load generator.

/// Bytes a connection reads at once at first; it doubles when a frame needs more.
pub const READ_BYTES: usize = 64 * 1024;
/// Bytes that one read of a connection with many watchers takes at most: more than a socket holds.
pub const FANOUT_READ_BYTES: usize = 256 * 1024;
/// How long a server may take to become ready, in seconds.
pub const READY_S_MAX: u64 = 120;
/// How long one answer may take before the run is given up, in seconds.
pub const RESPONSE_S_MAX: u64 = 30;
/// Latencies are recorded from one microsecond to one minute.
pub const LATENCY_US_MAX: u64 = 60_000_000;
/// Keys that a bulk load puts into one transaction.
pub const BULK_KEYS_PER_TXN: usize = 100;
/// Calls that a bulk of single calls keeps in flight on its one connection.
pub const CALLS_IN_FLIGHT: u64 = 500;
/// Bytes that they have together at most: more would be memory of the server that is measured.
pub const CALL_BYTES_IN_FLIGHT: usize = 512 * 1024;
/// Bytes of a transaction that fills the log and not the store.
pub const CHECKPOINT_TXN_BYTES: usize = 16 * 1024;
/// So many of them are sent between two looks whether a checkpoint is there.
pub const CHECKPOINT_TXNS: u64 = 256;
/// Time between two looks whether one that is being written is there.
pub const CHECKPOINT_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);
/// With none after so many, 4 GiB, there will be none.
pub const CHECKPOINT_TXNS_MAX: u64 = 256 * 1024;
/// How long leases may take to expire before the run is given up, in seconds.
pub const EXPIRY_S_MAX: u64 = 120;
/// How long a fresh server may be busy with itself before it counts as idle, in seconds.
pub const SETTLE_S: u64 = 10;

// soak

/// Connections of the load.
pub const SOAK_CONNECTIONS: usize = 8;
/// Calls in flight on each while the capacity is looked for: a closed loop.
pub const SOAK_CLOSED_IN_FLIGHT: usize = 16;
/// Calls in flight on each at most while a rate is driven. Their requests fit into the socket's
/// buffer, so that a write never waits for a server that waits for a reader.
pub const SOAK_OPEN_IN_FLIGHT: usize = 128;
/// Calls that are due for longer are skipped.
pub const SOAK_CATCH_UP: std::time::Duration = std::time::Duration::from_millis(250);
/// Shortest sleep between two looks at what is due.
pub const SOAK_SLEEP_MIN: std::time::Duration = std::time::Duration::from_micros(100);
/// Compactions in the first third of a run before its memory is judged.
pub const SOAK_COMPACTIONS_MIN: u64 = 3;
/// Parts after the first third whose memory is compared: of an hour, five minutes each.
pub const SOAK_MEMORY_PARTS: usize = 12;
/// Windows of one part at least.
pub const SOAK_MEMORY_PART_MIN: usize = 3;
/// How much more memory one of them may show than another, in per cent.
pub const SOAK_GROWTH_PERCENT_MAX: u64 = 5;
/// Of the calls that were due, the part that must be answered, in per cent: the load is below what
/// the server can do, so only stalls that last longer than [`SOAK_CATCH_UP`] may cost calls.
pub const SOAK_COMPLETED_PERCENT_MIN: u64 = 99;
/// The same of each window: in one of ten seconds a stall may last a second, not more.
pub const SOAK_WINDOW_COMPLETED_PERCENT_MIN: u64 = 90;
/// Seconds of the shortest window. In a shorter one the calls that are still caught up with at its
/// end could be more than a tenth.
pub const SOAK_WINDOW_S_MIN: u64 = 3;
/// Pause between two looks at how fast the machine is.
pub const SPEED_PAUSE: std::time::Duration = std::time::Duration::from_millis(50);
/// Numbers that are sorted for one: some tenths of a millisecond.
pub const SPEED_PROBE_NUMBERS: usize = 8192;
/// Places in memory that are read for one, one after the other: as long again.
pub const SPEED_PROBE_READS: usize = 2048;
/// Places there are: 128 MiB, more than the cache that a guest has a part of. A power of two.
pub const SPEED_PROBE_MEMORY: usize = 1 << 24;
/// Bytes of log after which a checkpoint is due, unless the state is larger. Source: "Space on
/// disk" of docs/OPERATING.md.
pub const SOAK_WAL_BYTES_MIN: u64 = 64 << 20;
/// Bytes of the largest segment of a log. Source: the same.
pub const SOAK_SEGMENT_BYTES: u64 = 64 << 20;
/// Complaints of failed calls that are shown.
pub const SOAK_ERRORS_SHOWN_MAX: usize = 5;
/// How long the clients run before the capacity is looked for.
pub const SOAK_WARM_UP: std::time::Duration = std::time::Duration::from_secs(2);

// strains

/// Memory that clients may cost the server that read their lists slowly.
pub const SLOW_LISTS_BYTES_MAX: u64 = 64 << 20;
/// How much slower the puts of others may get beside them.
pub const SLOW_LISTS_RATIO_MAX: f64 = 1.5;
/// How long the witness is looked at before them, in seconds.
pub const SLOW_LISTS_BASELINE_S: u64 = 60;
/// How long they may take to read a whole list each, in seconds: three times what a list of a
/// million keys has for readers of a megabyte a second.
pub const SLOW_LISTS_S_MAX: u64 = 1000;
/// Pause between two reads of a slow reader.
pub const SLOW_READ_PAUSE: std::time::Duration = std::time::Duration::from_millis(10);
/// What each slow reader is given at least of the megabyte it reads each second.
pub const SLOW_READ_MB_PER_S_MIN: f64 = 0.9;
/// What a slow reader that had nothing to read for a while may make up for at once.
pub const SLOW_READ_BYTES_MAX: u64 = 256 * 1024;
/// Files that the server and its clients open beside the crowd's connections, at most.
pub const OTHER_OPEN_FILES_MAX: u64 = 768;
