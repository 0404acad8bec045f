//! Limits of start and stop.

use std::time::Duration;

use ringbolt_engine::limits::WAL_SEGMENTS_MAX;

/// File descriptors that connections leave to the process at least. Source: etcd, "fd limit" of the
/// contract.
pub const FILES_RESERVED: usize = 150;
/// The same for each shard: its rings.
pub const SHARD_FILES: usize = 2;
/// The same for each keyspace: every segment of its log, its listeners and mark, two bulk jobs, and
/// [`ADMIN_CONNECTIONS_MAX`].
pub const KEYSPACE_FILES: usize = WAL_SEGMENTS_MAX + ADMIN_CONNECTIONS_MAX + 24;
/// Connections of the ports for metrics and peers beside all others.
pub const ADMIN_CONNECTIONS_MAX: usize = 32;
/// What requests on each of those ports may hold: clients that fill their own budget shut out no
/// probe.
pub const ADMIN_BUDGET_BYTES: usize = 4 * 1024 * 1024;
/// Time a stop waits for open calls before it closes their connections.
pub const DRAIN_TIME_MAX: Duration = Duration::from_millis(500);
/// Time a stop waits for answers that clients on other shards still wait for: as long as a write
/// may take.
pub const RESPONSE_TIME_MAX: Duration = Duration::from_secs(7);
/// How often a stop looks whether the calls are done.
pub const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time a stop waits for all shards to close their keyspaces.
pub const STOP_TIME_MAX: Duration = Duration::from_secs(30);
/// Orders a shard may be behind.
pub const SHARD_COMMANDS_MAX: usize = 4;
/// Connections that may be on their way to another shard.
pub const ARRIVALS_MAX: usize = 1024;
/// Time a first start waits for host names of the cluster. Source: semantics 10.10.
pub const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);
/// Time a start waits for an address that is in use.
pub const BIND_TIME_MAX: Duration = Duration::from_secs(2);
/// Pause between two tries to bind.
pub const BIND_PAUSE: Duration = Duration::from_millis(10);
/// Pause after an accept that failed, out of file descriptors for example.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const _: () = assert!(DRAIN_POLL_INTERVAL.as_millis() < DRAIN_TIME_MAX.as_millis());
