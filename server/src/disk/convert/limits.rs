//! Limits and timeouts of a conversion.

use std::time::Duration;

/// How long a conversion waits for etcd's locks. etcd may still be exiting.
pub const LOCK_TIME_MAX: Duration = Duration::from_secs(2);
/// Pause between two attempts to take etcd's locks.
pub const LOCK_PAUSE: Duration = Duration::from_millis(50);
/// How long a connection to a peer may take. A peer that takes longer counts as stopped.
pub const PEER_DIAL_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a peer that has accepted the connection may take for each part of its response.
pub const PEER_RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
/// Maximum attempts to query a peer that stays silent or whose response cannot be judged.
pub const PEER_ATTEMPTS_MAX: usize = 3;
/// Pause before querying a peer again that stayed silent or whose response could not be judged.
pub const PEER_PAUSE: Duration = Duration::from_millis(200);
/// Peer URLs that are asked at the same time, each by its own thread.
pub const PEERS_AT_ONCE_MAX: usize = 64;
/// The disk space of a new WAL's segments, with what the first start adds and sets aside.
pub const WAL_DISK_BYTES: u64 = 32 * 1024 * 1024;
/// The size that etcd allocates for a segment of its WAL.
pub const ETCD_SEGMENT_BYTES: u64 = 64_000_000;
/// The size of one write to etcd's database.
pub const DATABASE_WRITE_BYTES: usize = 1024 * 1024;
/// How much of a peer's response is read.
pub const PEER_RESPONSE_BYTES_MAX: u64 = 8 * 1024;
