//! The limits of a cluster: the Raft log, links between members, failover and snapshots.

use std::time::Duration;

use super::{PROPOSALS_BYTES_MAX, REVISIONS_UNKNOWN_MAX, WAL_RECORD_BYTES_MAX};

/// Maximum members of a cluster, including learners.
pub const MEMBERS_MAX: usize = 64;
/// Applied entries that a leader keeps in memory for slow followers. Older ones come from the WAL.
pub const RAFT_LOG_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// A follower keeps this fraction of `RAFT_LOG_BYTES_MAX`, in case it becomes the leader.
pub const RAFT_LOG_FOLLOWER_DIVISOR: u64 = 16;
/// Memory mode has no WAL to read from, so it keeps this many times as much.
pub const RAFT_LOG_MEMORY_MODE_FACTOR: u64 = 4;
/// A follower whose Raft log is this much above the limit takes no entries until it has applied
/// some.
pub const RAFT_LOG_UNAPPLIED_BYTES_MAX: u64 = 2 * PROPOSALS_BYTES_MAX as u64;
/// Bytes of entries read from the WAL for one append message.
pub const FETCH_BYTES: usize = 1024 * 1024;
/// Bytes queued for one peer. Further appends are dropped, and Raft probes the peer again.
pub const PEER_QUEUE_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Bytes of appends and proposals in one write to a peer. A single frame may exceed it.
pub const PEER_WRITE_BYTES: usize = 256 * 1024;
/// Bytes received from peers and not yet processed. Above it their sockets are not read.
pub const PEER_INBOX_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a frame before the handshake is complete.
pub const PEER_HANDSHAKE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of a frame: one entry or one value of the largest size, and some more.
pub const PEER_FRAME_BYTES_MAX: usize = WAL_RECORD_BYTES_MAX + 16 * 1024 * 1024;
/// A payload of at least this size is sent from its own buffer rather than copied into its frame.
pub const PEER_SHARED_BYTES_MIN: usize = 4096;
/// Maximum handshakes in progress for one keyspace. Further connections are closed.
pub const PEER_HANDSHAKES_MAX: usize = 128;
/// The time allowed for connecting and for the handshake. A long election timeout raises it.
pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection that is silent for this long is replaced, which deposes no leader. A longer
/// election timeout thus outlasts a dead connection. Source: etcd's `--raft-read-timeout`.
pub const PEER_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The longest interval between two status frames, which also keep a connection alive.
pub const PEER_STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between two pings on a data connection, which carries no status frames.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a peer is dialed again. It doubles up to `PEER_REDIAL_MAX`.
pub const PEER_REDIAL_MIN: Duration = Duration::from_millis(20);
/// The longest pause before a peer is dialed again. A peer that starts dials by itself.
pub const PEER_REDIAL_MAX: Duration = Duration::from_millis(640);
/// How many times the host names of a newly connected peer are looked up in DNS. The name of a
/// restarted pod is missing or outdated for a while.
pub const LINK_LOOKUPS: u32 = 11;
/// The first pause between two DNS lookups of a newly connected peer. It doubles each time, so the
/// [`LINK_LOOKUPS`] lookups span more than eight minutes.
pub const LINK_LOOKUP_PAUSE: Duration = Duration::from_millis(500);
/// A peer's wall clock may differ by this much, as in etcd.
pub const CLOCK_DRIFT_MAX: Duration = Duration::from_secs(1);
/// A peer's clock must differ by more than [`CLOCK_DRIFT_MAX`] for this long before it is reported.
pub const CLOCK_DRIFT_PATIENCE: Duration = Duration::from_secs(3);
/// The warning about a peer's clock is repeated in this interval.
pub const CLOCK_WARNING_INTERVAL: Duration = Duration::from_secs(300);
/// The same warning about a peer is logged at most once in this interval.
pub const PEER_WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a member must be connected to count as active. Source: etcd's `HealthInterval`.
pub const PEER_HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// How long a new sole voter that other hosts can reach waits for a cluster that counts it as a
/// member. That covers a lost SYN and the longest pause between two dials.
pub const FOUNDING_WAIT: Duration = Duration::from_secs(2);
/// The wait of a founder that advertises only wildcard addresses, as a test container does. A
/// cluster can still know it after `member update`, so this covers the pause between two dials.
pub const FOUNDING_WAIT_WILDCARD: Duration =
    PEER_REDIAL_MAX.saturating_add(Duration::from_millis(110));
/// A peer whose log has another beginning counts as a conflict this long after the last contact.
pub const CONFLICT_TIME: Duration = Duration::from_secs(10);
/// Election timeouts that a member whose committed entries the leader lacks waits before it stops.
/// A fence that would explain the loss may still arrive.
pub const DIVERGENCE_WAIT_ELECTIONS: u32 = 10;
/// The terms for which the state keeps the leader's random stamp. If two copies of a cluster
/// diverged earlier, only Raft's own checks notice.
pub const STAMPS_KEPT: usize = 256;
/// How often a member with peers records its applied entry outside its WAL, if that has moved.
pub const REACHED_INTERVAL: Duration = Duration::from_secs(10);
/// How often files that are set aside are measured again, until an operator has removed them.
pub const SET_ASIDE_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a joining member asks its peers before it gives up.
pub const JOIN_TIME_MAX: Duration = Duration::from_secs(10);
/// The pause between two rounds of questions at startup.
pub const BOOTSTRAP_RETRY: Duration = Duration::from_millis(200);
/// For how many election timeouts a stall or a shortage of space counts against a member as the
/// next leader. Equally poor disks would otherwise pass leadership round.
pub const DISK_MEMORY_TIMEOUTS: u32 = 30;
/// A leader whose disk has stalled for this many election timeouts also hands over to a member
/// whose own disk has stalled recently, but works again.
pub const DISK_RECOVERY_TIMEOUTS: u32 = 2;
/// After a hand-over for lack of space has failed, the leader takes writes for this many election
/// timeouts before it tries again.
pub const HAND_OVER_RETRY_TIMEOUTS: u32 = 4;
/// The longest pause after a follower with a full disk has failed to take a snapshot.
pub const SNAPSHOT_FULL_DISK_PAUSE: Duration = Duration::from_secs(20);
/// The lease clock stops when no quorum has responded for this many heartbeats.
pub const LEASE_QUORUM_TICKS: u64 = 3;
/// A typical round trip or WAL write is the median of this many.
pub const LATENCY_SAMPLES: usize = 5;
/// A smaller difference between round trips or WAL write times counts as none.
pub const LATENCY_NOISE: Duration = Duration::from_micros(200);
/// The steps whose messages may wait for the disk. Later messages are dropped; Raft repeats them.
pub const DEFERRED_STEPS_MAX: usize = 4096;
/// A member that has had no leader for this many election timeouts logs a warning.
pub const LEADERLESS_WARNING_TIMEOUTS: u32 = 5;
/// After the leader's link has closed, this many dials must be refused before it counts as lost.
pub const FAILOVER_DIALS: usize = 3;
/// The pause between two of the `FAILOVER_DIALS`.
pub const FAILOVER_DIAL_PAUSE: Duration = Duration::from_millis(5);
/// When the leader is lost, the followers campaign this far apart, by rank.
pub const FAILOVER_STAGGER: Duration = Duration::from_millis(15);
/// How often the followers of a lost leader campaign again while no election has begun.
pub const FAILOVER_RETRY: Duration = Duration::from_millis(50);
/// How long those followers give an election that has begun to finish.
pub const FAILOVER_ELECTION_TIME: Duration = Duration::from_millis(250);
/// A follower pings a silent leader in intervals of this fraction of the election timeout.
pub const DETECTOR_INTERVAL_DIVISOR: u32 = 50;
/// The shortest interval of those pings. Linux delays an acknowledgement by up to 40 ms, and the
/// [`DETECTOR_ROUNDS`] must leave time for several.
pub const DETECTOR_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// A leader is suspected after this many rounds of pings in which no segment has arrived.
pub const DETECTOR_ROUNDS: u32 = 8;
/// A suspicion also needs this many segments that were sent and not acknowledged. Under load, the
/// first retransmission timeout comes after a few rounds, and the kernel then sends no more pings.
pub const DETECTOR_SEGMENTS_MIN: u64 = 4;
/// A peer repeats its suspicion in every round. The suspicion lapses after this many rounds.
pub const DETECTOR_SUSPICION_ROUNDS: u32 = 3;
/// A leader whose round trip exceeds this fraction of the election timeout is not watched.
pub const DETECTOR_ROUND_TRIP_DIVISOR: u32 = 100;
/// A member whose WAL writes exceed this fraction of the election timeout suspects no leader. Its
/// election would take longer than most drop-outs.
pub const DETECTOR_WRITE_TIME_DIVISOR: u32 = 10;
/// A leader that answers again within this many election timeouts was given up wrongly. That allows
/// for the growing pauses between TCP's retransmissions.
pub const DETECTOR_RETURN_TIMEOUTS: u32 = 3;
/// For how many election timeouts the detector is off after its first wrong verdict.
pub const DETECTOR_BACKOFF_TIMEOUTS: u32 = 300;
/// How many times further wrong verdicts double that backoff.
pub const DETECTOR_BACKOFF_DOUBLINGS_MAX: u32 = 6;
/// How long a removed member stays, so that its peers learn of the removal.
pub const REMOVAL_LINGER: Duration = Duration::from_millis(500);
/// Maximum keyspaces that `default` records, including those that no member runs any more.
pub const KEYSPACE_RECORDS_MAX: usize = 128;
/// A keyspace's record is updated whenever its revision has advanced by this much.
pub const KEYSPACE_RECORD_REVISIONS: i64 = 1 << 30;
/// How far above its recorded revision a lost keyspace starts again. It leaves room for jumps of
/// the revision (fences) that were not recorded before the loss.
pub const KEYSPACE_FENCE_REVISIONS: i64 = 4 * REVISIONS_UNKNOWN_MAX;
/// When the clock's revision, at which a restored store begins, was 0: 2026-01-01, in Unix time.
/// The constants that define it must never make it fall from one release to the next.
pub const CLOCK_EPOCH_S: u64 = 1_767_225_600;
/// How fast the clock's revision grows, which is faster than a store writes for long.
pub const CLOCK_REVISIONS_PER_S: i64 = 200_000;
/// The lowest revision of the clock. It is above that of any store that was only bumped by hand.
pub const CLOCK_REVISION_MIN: i64 = 1_000_000_000_000;
/// The highest revision of the clock, which is reached in 2040. Lua clients print only 14 digits.
pub const CLOCK_REVISION_MAX: i64 = 90 * CLOCK_REVISION_MIN;
/// The least jump of a restored store that is ahead of the clock. It leaves room for the fences
/// that came after the backup.
pub const CLOCK_REVISION_STEP: i64 = 100_000_000_000;
/// The term of a restored store is its revision divided by this. That allows for 200 elections a
/// second, and keeps the term short enough for the names of backups.
pub const CLOCK_REVISIONS_PER_TERM: i64 = 1000;
const _: () = assert!(CLOCK_REVISION_STEP > 20 * REVISIONS_UNKNOWN_MAX);
/// How often a start or a membership change that waits for the other keyspaces checks on them.
pub const KEYSPACE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// For how many heartbeats the commit index must rest before it gets a WAL write of its own.
pub const COMMIT_REST_TICKS: u32 = 5;
/// How often a member checks that its directories still exist.
pub const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a member whose directory is gone repeats that in the log.
pub const DIRECTORY_GONE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How often a task that waits for the file `members` looks whether it is saved.
pub const MEMBER_FILE_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A snapshot transfer may take this long plus one second per `SNAPSHOT_BYTES_PER_S_MIN`, because
/// the leader cannot remove compacted history meanwhile.
pub const SNAPSHOT_TIME_MIN: Duration = Duration::from_secs(60);
/// The slowest snapshot transfer that is allowed to finish.
pub const SNAPSHOT_BYTES_PER_S_MIN: u64 = 1024 * 1024;
/// Bytes of the state in one write of a snapshot transfer.
pub const SNAPSHOT_WRITE_BYTES: usize = 512 * 1024;
/// How long a member takes no snapshot after one that did not fit in its memory.
pub const SNAPSHOT_NO_MEMORY_PAUSE: Duration = Duration::from_secs(30);
/// In memory mode, the election timeouts to wait for a snapshot after freeing the keys for it.
pub const UNLOADED_TIMEOUTS_MAX: u32 = 60;
/// The pause after a snapshot transfer before another to the same member.
pub const SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);
/// Rolling hashes of recent entries that a member keeps to compare with its peers'.
pub const HASHES_KEPT: usize = 64 * 1024;
