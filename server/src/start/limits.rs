//! Limits and timeouts of startup and shutdown.

use std::time::Duration;

use ringbolt_engine::limits::WAL_SEGMENTS_MAX;

/// File descriptors that connections may never use. etcd reserves the same number.
pub const FILES_RESERVED: usize = 150;
/// File descriptors reserved for each shard's I/O driver.
pub const SHARD_FILES: usize = 2;
/// File descriptors reserved for each keyspace: all WAL segments, the listeners, the manifest, two
/// bulk jobs, and [`ADMIN_CONNECTIONS_MAX`].
pub const KEYSPACE_FILES: usize = WAL_SEGMENTS_MAX + ADMIN_CONNECTIONS_MAX + 24;
/// Connections that the metrics and peer ports may accept beyond the client connection limit.
pub const ADMIN_CONNECTIONS_MAX: usize = 32;
/// How many of the [`ADMIN_CONNECTIONS_MAX`] file descriptors a client port may use for temporary
/// connections (served for a few seconds above the connection limit) and their handshakes.
pub const TEMPORARY_FILES: usize = crate::limits::TEMPORARY_CONNECTIONS_MIN + 8;
/// TLS handshakes are not charged to the memory budget. So their number is limited as if the
/// process could have one connection per this much of its memory.
pub const HANDSHAKE_MEMORY_BYTES: u64 = 256 * 1024;
/// The separate memory budget of each of the metrics and peer ports, so that health probes still
/// work when clients have exhausted theirs.
pub const ADMIN_BUDGET_BYTES: usize = 4 * 1024 * 1024;
/// How long a probe of the metrics port waits for the replica before it is told that the member is
/// starting. Most starts are faster, and their first probes get the real result.
pub const EARLY_PROBES_DELAY: Duration = Duration::from_secs(2);
/// How long a starting member must lack a leader before it serves snapshots. A member of a working
/// cluster finds its leader much sooner, so its clients never meet a port that refuses their calls.
pub const RESCUE_DELAY: Duration = Duration::from_secs(10);
/// How often a starting member checks whether it has a leader.
pub const RESCUE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long such a member holds any other call before it refuses it. etcd's Go client gives up
/// after 100 attempts, which must not be used up while a whole cluster is starting.
pub const RESCUE_HOLD_TIME: Duration = Duration::from_secs(1);
/// How often a start checks whether another process has given up the data directory.
pub const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a starting server logs that it still waits for the lock on the data directory. A
/// process that was started twice by mistake exits before the first of these lines.
pub const LOCK_LOG_INTERVAL: Duration = Duration::from_secs(15);
/// How often the main thread checks whether the conversion of etcd's data directory has ended.
pub const CONVERSION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the conversion of etcd's data directory logs its progress.
pub const CONVERSION_LOG_INTERVAL: Duration = Duration::from_secs(2);
/// How far ahead systemd's start timeout is moved when the conversion of etcd's data directory
/// begins, logs its progress or ends.
pub const START_EXTENSION: Duration = Duration::from_secs(90);
/// How long a starting member must at least lack a leader before systemd is told that it waits for
/// a quorum.
pub const QUORUM_WAIT: Duration = Duration::from_secs(5);
/// How long a start may wait for anything other than a quorum or the loading of its data before
/// systemd is told that the member is still starting. This is systemd's own default timeout.
pub const START_JOB_TIME_MAX: Duration = Duration::from_secs(90);
/// How long a keyspace starts before the human log format says what it waits for.
pub const WAIT_REPORT_DELAY: Duration = Duration::from_secs(1);
/// How often the human log format repeats what a starting keyspace waits for.
pub const WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How often the server looks for changes in the cluster, to report them in the human log format.
pub const EVENTS_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long shutdown waits for open calls before it closes their connections.
pub const DRAIN_TIME_MAX: Duration = Duration::from_millis(500);
/// How long shutdown waits for the responses to relayed calls: the default timeout of a write.
pub const RESPONSE_TIME_MAX: Duration = Duration::from_secs(7);
/// How often shutdown checks whether the calls have finished.
pub const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The first pause between two such checks. It doubles up to [`DRAIN_POLL_INTERVAL`].
pub const DRAIN_POLL_INTERVAL_MIN: Duration = Duration::from_micros(250);
/// How long the coordinator waits for the next shard to exit during shutdown.
pub const STOP_TIME_MAX: Duration = Duration::from_secs(30);
/// Capacity of a shard's mailbox for commands.
pub const SHARD_COMMANDS_MAX: usize = 4;
/// Capacity of a shard's mailbox for connections that other shards hand off.
pub const HANDOFFS_MAX: usize = 1024;
/// Capacity of a shard's mailbox for peer connections and for messages between keyspaces.
pub const PEER_MESSAGES_MAX: usize = 64;
/// How long a removed member waits until its other keyspaces have left their groups too.
pub const REMOVAL_TIME_MAX: Duration = Duration::from_secs(10);
/// How long startup retries an address that is in use.
pub const BIND_TIME_MAX: Duration = Duration::from_secs(2);
/// Pause between two attempts to bind.
pub const BIND_PAUSE: Duration = Duration::from_millis(10);
/// The shortest time between two log lines about callers that one Unix socket rejects.
pub const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The log warns each time the used fraction of a resource rises to one of these ratios.
pub const FULLNESS_WARNING_RATIOS: [f64; 2] = [ringbolt_health::NEARLY_FULL_RATIO, 0.95];
/// How often the used fraction of each resource is compared with [`FULLNESS_WARNING_RATIOS`].
pub const FULLNESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long the used fraction of a resource must stay below all [`FULLNESS_WARNING_RATIOS`] before
/// the log reports that there is room again: two of kube-apiserver's compaction intervals.
pub const FULLNESS_CALM_TIME: Duration = Duration::from_secs(600);
/// How often the memory limit is read.
pub const MEMORY_LIMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How often the memory of a starting process is measured. Loading a store can use up the last 16
/// MiB in about 10 ms.
pub const START_MEMORY_INTERVAL: Duration = Duration::from_millis(4);
/// How often the disk space is measured.
pub const DISK_MEASURE_INTERVAL: Duration = Duration::from_secs(5);
/// Backoff after a failed accept, for example when file descriptors have run out.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const _: () = assert!(DRAIN_POLL_INTERVAL.as_millis() < DRAIN_TIME_MAX.as_millis());
const _: () = assert!(TEMPORARY_FILES < ADMIN_CONNECTIONS_MAX);
