//! Limits and tuning constants of the load generator.

use std::time::Duration;

pub use ringbolt_client::limits::RESPONSE_S_MAX;

/// Size of the read buffer that fan-out connections share. Larger than a socket's receive buffer.
pub const FANOUT_READ_BYTES: usize = 256 * 1024;
/// How long the thread that reads the watch streams waits for input before it checks whether the
/// load has ended.
pub const WATCHERS_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for a server to become ready.
pub const READY_S_MAX: u64 = 120;
/// Latencies are recorded from one microsecond to one minute.
pub const LATENCY_US_MAX: u64 = 60_000_000;
/// Keys per transaction in a bulk load.
pub const BULK_KEYS_PER_TXN: usize = 100;

// The client

/// Timeout for a response from `/metrics`.
pub const METRICS_TIME_MAX: Duration = Duration::from_secs(1);
/// The default of `--dial-timeout`.
pub const DIAL_TIME_DEFAULT: Duration = Duration::from_secs(3);
/// Timeout for each call that checks whether two endpoints belong to the same cluster.
pub const CLUSTER_CHECK_TIME_MAX: Duration = Duration::from_secs(2);
/// The TTL of the lease that is granted to check whether two endpoints belong to the same cluster.
/// The lease stays this long if it cannot be revoked.
pub const CLUSTER_CHECK_LEASE_TTL_S: i64 = 30;
/// The shortest time between two renewals of an auth token, since each costs the server a password
/// hash.
pub const TOKEN_RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The default of `--timeout`. It is above the 7 s after which etcd fails a write by itself.
pub const STALL_TIME_DEFAULT: Duration = Duration::from_secs(10);

// Workloads

/// The longest duration that a command-line flag accepts.
pub const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// The largest request that a workload builds.
pub const REQUEST_BYTES_MAX: usize = 1 << 30;
/// Requests in flight in an open loop without `--clients`.
pub const OPEN_LOOP_CLIENTS: u32 = 10_000;
/// No further request is queued while this many bytes wait to be sent, over all connections.
pub const UNSENT_BYTES_MAX: usize = 256 << 20;
/// How long a workload waits for responses before it checks for Ctrl-C again.
pub const POLL_TIME_MAX: Duration = Duration::from_millis(50);
/// The time between two readings of the store's size, which keep a run from exceeding the space
/// quota. The size that etcd reports lags by its batch interval of 100 ms.
pub const GUARD_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time between two readings of a member's memory and disk, which others may fill too.
pub const FULLNESS_AGE_MAX: Duration = Duration::from_secs(15);
/// How long a run that ends early waits for the requests in flight.
pub const DRAIN_TIME_MAX: Duration = Duration::from_secs(2);
/// An open loop gives up if its backlog has grown in this many consecutive seconds in which the
/// server did respond.
pub const BEHIND_CHECKS: u32 = 3;
/// An open loop whose backlog keeps growing gives up only once its next request is overdue by more
/// than this.
pub const BEHIND_TIME_MIN: Duration = Duration::from_secs(2);
/// A workload's latencies are recorded from one microsecond to one hour.
pub const RECORDED_US_MAX: u64 = 3_600_000_000;
/// The number of intervals in the timeline of a run of known duration.
pub const INTERVALS: u16 = 120;
/// The shortest interval of a timeline.
pub const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Keys per request when a run's keys are removed.
pub const REMOVAL_PAGE_KEYS: i64 = 10_000;
/// Calls in flight while leases are granted or revoked, or keys are deleted one by one.
pub const HOUSEKEEPING_CALLS: usize = 32;
/// The most keys that `txn-mixed` stores in advance.
pub const STORED_KEYS_MAX: u64 = 100_000;
/// The most watch create requests in flight.
pub const WATCH_CREATES_MAX: usize = 1000;
/// The most watchers of a workload.
pub const WATCHERS_MAX: u64 = 10_000_000;
/// A watch workload pauses its puts while the events of this many puts have yet to reach all their
/// watchers.
pub const WATCH_PUTS_AHEAD_MAX: usize = 100_000;

// Comparisons

/// The default comparison begins no round that would end after this time. The rest of its minute is
/// for a round that is slower than the earlier ones.
pub const DEFAULT_COMPARISON_TIME_MAX: Duration = Duration::from_secs(54);
/// A gate passes after this many rounds at the earliest. Fewer say too little about the noise.
pub const GATE_ROUNDS_MIN: usize = 8;
/// A gate confirms a failure for this many rounds. It looks at its result after every round, and
/// most false alarms would come from the first of these looks.
pub const GATE_FAILING_ROUNDS_MIN: usize = 16;
/// The most rounds of a gate, unless `--rounds` says otherwise.
pub const GATE_ROUNDS_DEFAULT: usize = 60;
/// The probes are repeated after a round only if this time has passed since the last ones.
pub const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(20);
/// The time limit of one probe of the raw disk or socket latency. A slow disk reaches it.
pub const PROBE_TIME_MAX: Duration = Duration::from_secs(2);
/// A comparison warns that the machine's speed has changed if the highest median latency of a
/// repeated disk or socket probe is more than this multiple of the lowest.
pub const PROBE_DRIFT_MAX: u64 = 2;
/// The highest and lowest median latency of a disk or socket probe must differ by at least this
/// much to count as drift. Smaller differences arise merely from whether two threads share a core.
pub const PROBE_DRIFT_US_MIN: u64 = 50;
/// The sleep between two disk reads of the thread that detects stalls of the machine.
pub const STALL_PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// A measured window counts as disturbed if the machine stalled for more than this percentage of
/// the window. At twice as much, the stalls would decide the window's p99 latency.
pub const STALLED_PERCENT_MAX: f64 = 0.5;
/// The most attempts at a run that stalls of the machine keep disturbing. If the server itself
/// overloads the disk, every attempt is disturbed.
pub const STALL_ATTEMPTS_MAX: usize = 3;
/// Interval between two samples of a server's resident memory.
pub const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between two samples of a server's disk usage. A sample takes a system call per open
/// file.
pub const DISK_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the ports of a killed server to become free.
pub const PORT_RELEASE_TIME_MAX: Duration = Duration::from_secs(3);
/// The TCP relay that adds network latency stops reading a connection while it has queued this many
/// bytes of it. That allows 4 GB/s at a delay of 1 ms each way.
pub const RELAY_QUEUE_BYTES_MAX: usize = 4 << 20;
/// Maximum size of one socket read of the TCP relay that adds network latency.
pub const RELAY_READ_BYTES_MAX: usize = 256 * 1024;
/// Bytes at the end of a server's log that are read for an error message.
pub const LOG_TAIL_BYTES_MAX: u64 = 16 * 1024;

// The Kubernetes workload

/// The most Kubernetes nodes that the workload simulates. That many take 32 GB in the store.
pub const KUBE_NODES_MAX: u64 = 5_000_000;
/// The most pods, and the most events that are stored in advance.
pub const KUBE_OBJECTS_MAX: u64 = 20_000_000;
/// The most pods that are replaced per second.
pub const KUBE_POD_CHURN_MAX: f64 = 100_000.0;
/// The highest `--get-rate`: the gets per second of pods, and also of a resource that is not being
/// written.
pub const KUBE_GET_RATE_MAX: i64 = 100_000;
/// The most apiservers.
pub const KUBE_APISERVERS_MAX: i64 = 256;
/// The most calls in flight. etcd refuses writes once 5 000 wait to be applied.
pub const KUBE_CALLS_MAX: usize = 4096;
/// A run gives up once its overdue writes and undelivered watch events add up to more than this.
pub const KUBE_BACKLOG_MAX: u64 = 5_000_000;
/// The bounds on the number of writes in flight while the store is filled with Kubernetes objects.
pub const KUBE_FILL_CALLS: std::ops::RangeInclusive<usize> = 4..=512;
/// While the store is filled, a write that completes within this time raises the number of writes
/// in flight by one, and a slower write lowers it, within [`KUBE_FILL_CALLS`].
pub const KUBE_FILL_LATENCY: Duration = Duration::from_millis(50);
/// The most passes that filling the store may take. Each pass writes the objects that are not yet
/// known to be stored as intended.
pub const KUBE_FILL_PASSES_MAX: usize = 4;
/// The pause between storing the objects and measuring.
pub const KUBE_SETTLE_TIME: Duration = Duration::from_secs(1);
/// The pause before a trial of `--sustain`, in which the server finishes the work of the last one.
pub const KUBE_SUSTAIN_SETTLE_TIME: Duration = Duration::from_secs(10);
/// The time between two queries for the size of the store.
pub const KUBE_STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the compaction between two trials, which waits until the old revisions are removed.
pub const KUBE_COMPACTION_TIME_MAX: Duration = Duration::from_secs(60);

// Recordings

/// The longest recording. Its milliseconds fit into 32 bits.
pub const RECORDING_TIME_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// The most keys of a recording, the deleted ones included. A replay needs 24 bytes for each.
pub const RECORDING_KEYS_MAX: u32 = 50_000_000;
/// The most writes of a recording. A replay needs 4 bytes for each.
pub const RECORDING_WRITES_MAX: usize = 200_000_000;
/// The most resource types, such as pods, in a recording. From half of this number on, the recorder
/// merges all further types without a known name into one.
pub const RECORDING_RESOURCES_MAX: usize = 4096;
/// The longest name of a resource.
pub const RECORDING_NAME_BYTES_MAX: usize = 63;
/// The longest line of a recording.
pub const RECORDING_LINE_BYTES_MAX: u64 = 64 << 20;
/// A revision with more changes and copied byte ranges than this is recorded as several writes, so
/// that each fits into a line.
pub const RECORD_WRITE_PARTS_MAX: usize = 400_000;
/// The most byte ranges of one value that are recorded as copies from earlier values. The rest of
/// the value counts as new.
pub const RECORD_COPIES_MAX: usize = 16_384;
/// The recorder's memory limit for the names of the live keys. It is enough for about ten million
/// Kubernetes keys.
pub const RECORD_KEYS_BYTES_MAX: usize = 2 << 30;
/// How many recent values of a resource the recorder searches for one that resembles a new value.
pub const RECORD_CANDIDATES_MAX: usize = 256;
/// The most keys in one page when the recorder lists the existing keys. The sizes of their values
/// are not known in advance.
pub const RECORD_PAGE_KEYS_MAX: usize = 100;
/// The target size of one page when the recorder lists the existing keys.
pub const RECORD_PAGE_BYTES: usize = 1 << 20;
/// The recorder gives up its initial listing of the keys if one read has not succeeded in this
/// time.
pub const RECORD_OUTAGE_MAX: Duration = Duration::from_secs(120);
/// The pause before the recorder tries to connect again.
pub const RECORD_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The time between two checks of the watched member, and between two flushes of the file.
pub const RECORD_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time for which the watch may catch up with the store, at the start and at the end.
pub const RECORD_CATCH_UP_MAX: Duration = Duration::from_secs(30);
/// At the end of a recording, the recorder stops waiting for the last events once its watch has
/// been silent for this long.
pub const RECORD_SILENCE_MAX: Duration = Duration::from_secs(2);
/// The range that a replay's `--speed` accepts.
pub const REPLAY_SPEEDS: std::ops::RangeInclusive<f64> = 0.01..=1_000_000.0;
/// The unfinished writes of a replay take at most this much memory. Later ones stay in the file.
pub const REPLAY_BACKLOG_BYTES_MAX: usize = 256 << 20;
/// The memory limit for the unfinished writes while a replay stores its initial keys.
pub const REPLAY_FILL_BYTES_MAX: usize = 512 << 10;
/// The shortest time between two compactions in a replay, whatever its `--speed`.
pub const REPLAY_COMPACTION_INTERVAL_MIN: Duration = Duration::from_secs(1);

// The workload `tail`

/// The range that `tail --scale` accepts. The pods shrink as the scale grows, and at the highest
/// scale they are as small as the other values (400 bytes).
pub const TAIL_SCALES: std::ops::RangeInclusive<f64> = 0.0001..=25.0;
/// `tail` waits at least this long for a response, even with a shorter `--timeout`, since one of
/// its heavy jobs can be a single long call.
pub const TAIL_CALL_TIME_MAX: Duration = Duration::from_secs(120);
/// The most calls in flight of the lightly loaded client whose latency `tail` measures: eight
/// seconds' worth, and below the number at which etcd refuses writes.
pub const TAIL_QUIET_CALLS_MAX: usize = 4000;
/// The transactions in flight while the store is filled.
pub const TAIL_FILL_CLIENTS: usize = 8;
/// The most attempts at each transaction that fills the store.
pub const TAIL_FILL_PASSES_MAX: usize = 4;
/// The members count as idle if each uses, on average, at most this much CPU time between two
/// scrapes of `/metrics`. The scrape itself takes some CPU time too.
pub const TAIL_IDLE_CPU_MAX: Duration = Duration::from_millis(12);
/// Before each job, `tail` waits for the members to be idle. One check of that takes `--duration`
/// divided by this: 200 ms by default.
pub const TAIL_SETTLE_INTERVAL_DIVISOR: u32 = 15;
/// After this many checks of whether the members are idle, `tail` begins its next job anyway.
pub const TAIL_SETTLE_CHECKS_MAX: u32 = 75;

// Clusters

/// Timeout for a cluster to agree on a leader.
pub const STABLE_S_MAX: u64 = 30;
/// A member counts as caught up if it answers a linearizable read within this time.
pub const MEMBER_CALL_TIME_MAX: Duration = Duration::from_millis(250);
/// Polling interval for a member's readiness and memory.
pub const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(10);
