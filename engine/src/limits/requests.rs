//! The limits of proposals, reads and leases, and of the time that a shard gives to each.

use std::time::Duration;

/// Maximum pending proposals of one member. Further ones get `TooManyRequests`.
pub const PROPOSALS_WAITING_MAX: usize = 16 * 1024;
/// Writes that can wait for room in the queue do so while its proposals have this many bytes.
pub const PROPOSALS_ROOM_BYTES: usize = 16 * 1024 * 1024;
/// A proposal up to this size is exempt from `PROPOSALS_BYTES_MAX`.
pub const PROPOSAL_SMALL_BYTES: usize = 4096;
/// Maximum keys and versions that one transaction may scan while it is applied: about one second of
/// work.
pub const TXN_SCAN_KEYS_MAX: u64 = 5_000_000;
/// Maximum keys and versions that all pending transactions may scan together.
pub const PROPOSALS_SCAN_KEYS_MAX: u64 = 4 * TXN_SCAN_KEYS_MAX;
/// A transaction that scans at most this many keys is not charged for it. Most scan two or three.
pub const TXN_SCAN_KEYS_FREE: u64 = 256;
/// The WAL bytes that take about as long to replay as scanning one key. With this, a short WAL of
/// expensive transactions triggers a checkpoint as early as a long WAL does.
pub const TXN_SCAN_KEY_WAL_BYTES: u64 = 32;
/// Comparing this many bytes of a value costs as much as scanning one key.
pub const TXN_SCAN_KEY_VALUE_BYTES: usize = 2048;
/// Maximum encoded size of one member's pending proposals. The last one may exceed it.
pub const PROPOSALS_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Extra queue slots for internal proposals, so that clients cannot starve lease revocations and
/// alarms.
pub const PROPOSALS_RESERVED: usize = 1024;
/// Maximum batches of reads that wait for `ReadIndex`. Further ones get `TooManyRequests`.
pub const READS_WAITING_MAX: usize = 32 * 1024;
/// Maximum proposals in one turn's group commit.
pub const TURN_ENTRIES_MAX: usize = 4096;
/// A turn stops taking proposals once its batch has reached this size.
pub const TURN_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum Raft steps in one turn.
pub const TURN_STEPS_MAX: usize = 16;
/// How long one turn applies entries before it yields to other tasks.
pub const TURN_TIME_MAX: Duration = Duration::from_micros(500);
/// Replay reads the clock once per this many entries.
pub const TURN_CLOCK_ENTRIES: usize = 16;
/// The request timeout is this plus two election timeouts. Source: etcd's `ReqTimeout`.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeat intervals between checks for timed-out requests, when Raft needs no ticks.
pub const IDLE_TICKS: u32 = 5;
/// The longest time between two checks for expired leases. etcd always waits this long.
pub const LEASE_TICK: Duration = Duration::from_millis(500);
/// The shortest time between two checks for expired leases. The leases that expire in this time
/// share their WAL writes.
pub const LEASE_TICK_MIN: Duration = Duration::from_millis(50);
/// The longest normal gap between two reads of the lease clock. Time beyond it counts as a stall of
/// the shard, and not against leases.
pub const LEASE_CLOCK_GAP_MAX: Duration = Duration::from_millis(750);
const _: () = assert!(LEASE_CLOCK_GAP_MAX.as_millis() > LEASE_TICK.as_millis());
/// Maximum revocations of expired leases in flight. They fit in one WAL write, and applying them
/// takes a small part of a turn.
pub const LEASE_REVOKES_IN_FLIGHT_MAX: usize = 128;
/// Maximum keys attached to all leases that are being revoked. A single lease may exceed it.
pub const LEASE_REVOKES_KEYS_MAX: usize = 1000;
/// Minimum interval between two batches of revocations. Client requests run in between, and 100 000
/// leases that expire together are revoked in about two seconds.
pub const LEASE_REVOKES_INTERVAL: Duration = Duration::from_micros(2500);
/// The shortest time slice of a background job (history removal, checkpoint). A slice can overrun
/// by one step.
pub const TIME_SLICE_MIN: Duration = Duration::from_micros(20);
/// Under load, requests get this many times the CPU time of a low-priority background job.
pub const TIME_SLICE_FOREGROUND_RATIO: u32 = 8;
/// Replaces [`TIME_SLICE_FOREGROUND_RATIO`] for a background job that has a deadline and is ahead
/// of its schedule: requests get this many times the job's CPU time.
pub const TIME_SLICE_PACED_RATIO: u32 = 32;
/// While clients write, a job with a deadline rests long enough to earn a slice of this length.
pub const TIME_SLICE_PACED: Duration = Duration::from_micros(125);
/// A job without a deadline gets ever more CPU time, and after this long as much as the requests.
pub const TIME_SLICE_AGING: Duration = Duration::from_secs(30);
/// The longest time slice of a background job that is not urgent.
pub const TIME_SLICE_MAX: Duration = Duration::from_micros(500);
/// The longest slice of an urgent job. It must match a whole executor pass on a saturated shard.
pub const TIME_SLICE_URGENT_MAX: Duration = Duration::from_millis(2);
/// Maximum encoded size of all users and roles. 10 000 users with ten permissions each need 10 MB.
pub const AUTH_STORE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum simple tokens on a member: 800 logins a second for the default lifetime of 300 s.
pub const TOKENS_MAX: usize = 256 * 1024;
/// Expired tokens are not searched for in a table smaller than this.
pub const TOKENS_SWEEP_MIN: usize = 1024;
/// Maximum TTL of a lease in seconds, as in etcd.
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;
/// Maximum expired leases collected at a time. More are collected once those are proposed.
pub const LEASES_DUE_PER_TURN_MAX: usize = 500;
/// The bytes that etcd's log entry adds to a request: a header with the request id, and the
/// protobuf tags and lengths of both. Adding them makes the request size limit match etcd's
/// exactly.
pub const PROPOSAL_OVERHEAD_BYTES: usize = 17;
/// Maximum nesting depth of non-empty transactions, to bound stack use. It matters only with a
/// raised `--max-txn-ops`: etcd's default of 128 operations allows at most 128 levels.
pub const TXN_LEVELS_MAX: usize = 256;
/// Maximum protobuf nesting depth when a command is decoded. Each transaction level takes two
/// messages, and one extra level is decoded to detect that there are too many.
pub const TXN_MESSAGE_DEPTH_MAX: usize = 2 * (TXN_LEVELS_MAX + 1);
/// Maximum keys returned, and keys and versions scanned, in one step of a range read: under 200 µs.
pub const RANGE_STEP_KEYS_MAX: usize = 500;
/// The keys that a delete finds at a time, and the most `prev_kvs` that a reply holds in memory.
pub const DELETE_KVS_MAX: usize = 256;
/// The keys that one slice of an entry deletes, compares or reads: about 0.1 ms.
pub const APPLY_SLICE_KEYS: usize = 500;
/// A put counts as this many of the `APPLY_SLICE_KEYS`.
pub const APPLY_PUT_KEYS: usize = 8;
/// The keys that a revocation takes from its lease at once.
pub const REVOKE_BATCH_KEYS: usize = 128;
/// The keys or versions of a replaced state that are freed in one slice.
pub const FREES_PER_SLICE: usize = 2048;
/// The number of leases whose deadlines a new leader sets in one pass of the replica's loop.
pub const LEASES_PER_SLICE: usize = if cfg!(test) { 4 } else { 1000 };
/// A response refers to a value of at least this size, instead of copying it, until it is sent.
pub const REFERENCED_VALUE_BYTES_MIN: usize = 2048;
/// Target size of one chunk of a range response.
pub const RANGE_CHUNK_BYTES: usize = 64 * 1024;
/// Spare capacity of a chunk's buffer, so that a typical last key-value causes no reallocation.
pub const RANGE_CHUNK_SLACK_BYTES: usize = 4096;
/// A range read at most this many changes in the past is counted in one step, from the current
/// count and those changes. An older one is counted leaf by leaf. Lower in tests, which make fewer
/// changes.
pub const RANGE_COUNT_BACK_MAX: usize = if cfg!(test) { 64 } else { 2048 };
/// Pages of paginated lists whose remaining count is cached, so that the next page need not
/// recount.
pub const LIST_PAGES_MAX: usize = 64;
/// A page is not cached if one of its boundary keys is longer than this.
pub const LIST_PAGE_KEY_BYTES_MAX: usize = 1024;
/// Maximum keys and versions scanned to find the first key of a page.
pub const LIST_PAGE_SCAN_KEYS_MAX: usize = 64;
/// One step of a range read ends once it has returned this many bytes.
pub const RANGE_STEP_BYTES_MAX: usize = 256 * 1024;
/// Keys in the first message of a `RangeStream`.
pub const RANGE_STREAM_FIRST_KEYS: usize = 10;
/// Maximum alarms that clients can raise. A limit is needed because they may name any member id.
pub const ALARMS_MAX: usize = 1024;
/// Maximum lease requests that wait for the leader, on the follower and on the leader.
pub const LEASE_REQUESTS_MAX: usize = 16 * 1024;
/// Maximum unanswered keep-alives of one stream. On a follower each takes up to three round trips,
/// so members that are 10 ms apart renew 68 000 leases a second for one stream.
pub const RENEWALS_PER_STREAM_MAX: usize = 2048;
/// While all streams of a keyspace have this many unanswered keep-alives, each gets only one.
pub const RENEWALS_MAX: usize = LEASE_REQUESTS_MAX / 2;

const _: () = assert!(READS_WAITING_MAX <= ringbolt_consensus::READS_WAITING_MAX);
const _: () = assert!(LEASE_REVOKES_IN_FLIGHT_MAX < PROPOSALS_RESERVED);
