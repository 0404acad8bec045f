//! The limits of reading etcd's files, and of running in one cluster with etcd members.

use std::time::Duration;

/// Bytes of a segment of etcd's WAL that are read at a time.
pub const ETCD_LOG_READ_BYTES: usize = 256 * 1024;
/// Maximum size of the entries in etcd's WAL that are not known to be committed. A leader without a
/// quorum stops appending within an election timeout.
pub const ETCD_LOG_UNCOMMITTED_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// The snapshot records of etcd's WAL that are remembered. etcd keeps the files of five.
pub const ETCD_SNAPSHOTS_KEPT: usize = 16;
/// The terms that etcd skips after a conversion is undone, for elections that it has no record of.
pub const ETCD_TERM_MARGIN: u64 = 1000;
/// Maximum size of etcd's `.snap` file. It has 8 KiB, and whatever was stored through the v2 API.
pub const ETCD_SNAP_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The longest name of a user or a role that etcd can store: bbolt's limit on keys.
pub const ETCD_NAME_BYTES_MAX: usize = 32 * 1024;
/// Maximum size of a snapshot from etcd. etcd advises at most 8 GiB.
pub const ETCD_SNAPSHOT_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;
/// After this many unusable snapshots from etcd, a member pauses before it accepts another.
pub const ETCD_SNAPSHOT_ATTEMPTS_MAX: u32 = 3;
/// The pause before each further snapshot from etcd.
pub const ETCD_SNAPSHOT_PAUSE: Duration = Duration::from_secs(300);
/// The pause after a snapshot that did not fit in memory.
pub const ETCD_SNAPSHOT_TOO_LARGE_PAUSE: Duration = Duration::from_secs(3600);
/// The pause after any failed snapshot, while the cluster has no quorum without this member.
pub const ETCD_SNAPSHOT_NEEDED_PAUSE: Duration = Duration::from_secs(10);
/// How long the cluster must have lacked a quorum without this member before the pause ends.
pub const ETCD_SNAPSHOT_NEEDED_WAIT: Duration = Duration::from_millis(2500);
/// Maximum size of any other request or response of etcd, except for Raft's messages.
pub const ETCD_BODY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum HTTP connections from etcd's members. Each renewal in progress takes one.
pub const ETCD_CONNECTIONS_MAX: usize = 4096;
/// Maximum requests in progress to one etcd member, and idle connections to it.
pub const ETCD_REQUESTS_MAX: usize = 64;
/// Maximum messages that wait to be posted to an etcd member that has no stream open.
pub const ETCD_POSTS_MAX: usize = 64;
/// How often an idle stream to etcd gets a keep-alive. etcd gives up after 5 s of silence.
pub const ETCD_KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(1500);
/// The times by which etcd has noticed that the reader of a stream is gone. It buffers its writes,
/// so that takes four keep-alives, or 6.7 s. The second time allows for an etcd that was stalled.
/// The third is for an old address that has gone silent, where Linux retransmits for 16 minutes.
pub const ETCD_STALE_STREAM_TIMES: [Duration; 3] =
    [Duration::from_secs(7), Duration::from_secs(20), Duration::from_mins(20)];
/// How long a connection from etcd may be idle between two requests.
pub const ETCD_IDLE_MAX: Duration = Duration::from_secs(120);
/// How long after a request its connection to etcd may be reused. etcd closes it after 5 idle s.
pub const ETCD_REUSE_TIME_MAX: Duration = Duration::from_secs(3);
/// The size of a store that etcd hashes in a few milliseconds. A larger one counts as large.
pub const ETCD_HASH_FREE_BYTES: u64 = 1024 * 1024;
/// The pause between two hash comparisons with a peer, if they cost that peer next to nothing.
pub const ETCD_HASH_INTERVAL: Duration = Duration::from_secs(10);
/// How long a large store may go without any comparison before a peer is asked for a fresh hash.
pub const ETCD_HASH_LARGE_INTERVAL: Duration = Duration::from_secs(3600);
/// The pause between two fresh hashes of one peer, which grows with the store from this.
pub const ETCD_HASH_RETRY_MIN: Duration = Duration::from_millis(250);
/// The longest pause between two fresh hashes of one peer.
pub const ETCD_HASH_RETRY_MAX: Duration = Duration::from_secs(600);
/// How often a comparison of hashes with a peer is tried in a row.
pub const ETCD_HASH_ATTEMPTS_MAX: usize = 5;
/// How long a member that has caught up waits for its first hash comparison before it serves.
pub const ETCD_HASH_GATE_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a peer may stay at the same lower revision before its data counts as different.
pub const ETCD_BEHIND_TIME_MAX: Duration = Duration::from_secs(15);
/// The work that a member may propose ahead of etcd's apply. An entry is one step, and so is each
/// of its operations. etcd refuses its own clients while it is 5 000 entries behind.
pub const ETCD_APPLY_WINDOW_STEPS: usize = 4096;
/// The bytes of an entry that count as one more step.
pub const ETCD_APPLY_STEP_BYTES: usize = 4096;
/// How long proposals wait for etcd's members to catch up when that limit on work is reached.
pub const ETCD_APPLY_WAIT_MAX: Duration = Duration::from_millis(500);
/// etcd stores a lease's remaining time this often, so a shorter lease has no such checkpoint.
pub const ETCD_LEASE_CHECKPOINT_S: i64 = 300;
/// How long etcd may take to hash its store.
pub const ETCD_HASH_TIME_MAX: Duration = Duration::from_secs(300);
/// The largest head of an HTTP/1 message, and the largest trailers.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 * 1024;
/// The longest chunk-size line, including its extensions. Source: Go's `net/http`.
pub const HTTP_CHUNK_LINE_BYTES_MAX: usize = 4096;
/// An etcd member is asked for its time in this interval.
pub const ETCD_CLOCK_INTERVAL: Duration = Duration::from_secs(10);
