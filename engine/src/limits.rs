//! Every limit of the engine. Each module adds its own here.

use std::time::Duration;

/// The greatest number a file may have counted to: sequences, indexes, terms, revisions. Whoever
/// counted a billion a second would need a century; one more than it is a number, too.
pub const COUNTER_MAX: u64 = 1 << 62;
/// Bytes of the name of a file. Source: Linux, `NAME_MAX`.
pub const FILE_NAME_BYTES_MAX: usize = 255;
/// The greatest number of a segment.
pub const WAL_SEGMENT_NUMBER_MAX: u32 = 1 << 31;
/// Proposals that wait for a turn at most; more are refused with `TooManyRequests`.
pub const PROPOSALS_WAITING_MAX: usize = 16 * 1024;
/// Keys and versions that the ranges of one transaction may look at while it is applied: about a
/// second.
pub const TXN_SCAN_KEYS_MAX: u64 = 5_000_000;
/// What all transactions that are not answered yet may look at together.
pub const PROPOSALS_SCAN_KEYS_MAX: u64 = 4 * TXN_SCAN_KEYS_MAX;
/// Looks of a transaction that are not counted: most have two or three.
pub const TXN_SCAN_KEYS_FREE: u64 = 256;
/// Bytes of log that are replayed in the time of one look, about: a log of few but laborious
/// transactions gets its checkpoint as early as a long one.
pub const TXN_SCAN_KEY_WAL_BYTES: u64 = 32;
/// Bytes of a value that take as long to compare as one more look.
pub const TXN_SCAN_KEY_VALUE_BYTES: usize = 2048;
/// Bytes of the commands of all proposals that are not answered yet; a single one may be larger.
pub const PROPOSALS_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Proposals beyond that which the replica itself may make: lease ends and alarms never starve.
pub const PROPOSALS_RESERVED: usize = 1024;
/// Reads that wait for a read point at most; more are refused with `TooManyRequests`.
pub const READS_WAITING_MAX: usize = 32 * 1024;
/// Entries one turn takes from the queue at most.
pub const TURN_ENTRIES_MAX: usize = 4096;
/// Bytes of commands one turn takes from the queue, before the one that completes it.
pub const TURN_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Steps of consensus in one turn.
pub const TURN_STEPS_MAX: usize = 16;
/// Time one turn applies for, before it lets others run.
pub const TURN_TIME_MAX: Duration = Duration::from_micros(500);
/// Entries applied between two looks at the clock.
pub const TURN_CLOCK_ENTRIES: usize = 16;
/// How long a proposal or read waits inside, beside two election timeouts. Source: semantics 0.8.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeat intervals between two looks at what waits too long, where no ticks are needed.
pub const IDLE_TICKS: u32 = 5;
/// How often leases that end are looked for. Source: semantics 8.5.
pub const LEASE_TICK: Duration = Duration::from_millis(500);
/// Between two looks at the clock of leases so much time may pass; with more the shard stood still.
pub const LEASE_CLOCK_GAP_MAX: Duration = Duration::from_millis(750);
const _: () = assert!(LEASE_CLOCK_GAP_MAX.as_millis() > LEASE_TICK.as_millis());
/// Revocations of ended leases in flight at most: one write of the log takes them together, and
/// applying them takes a small part of a turn.
pub const LEASE_REVOKES_IN_FLIGHT_MAX: usize = 128;
/// Keys that hang on those leases together; a single lease may have more.
pub const LEASE_REVOKES_KEYS_MAX: usize = 1000;
/// Time from one such portion to the next at least. Clients have the shard and the disk in between,
/// and 100 000 leases that end together are gone in about two seconds.
pub const LEASE_REVOKES_INTERVAL: Duration = Duration::from_micros(2500);
/// Time a long job (removal, checkpoint) takes between two visits to the driver, however little
/// the others did, at most by about one piece of it.
pub const TIME_SLICE_MIN: Duration = Duration::from_micros(20);
/// The others take so many times what a long job takes, where they want as much.
pub const TIME_SLICE_FOREGROUND_RATIO: u32 = 8;
/// How long a job waits that can, before it takes as much as the others.
pub const TIME_SLICE_AGING: Duration = Duration::from_secs(30);
/// Time a long job takes at most at once.
pub const TIME_SLICE_MAX: Duration = Duration::from_millis(4);
/// Records one part of a slice looks at.
pub const COMPACTION_STEPS: usize = 15;
/// Records one slice looks at in all.
pub const COMPACTION_STEPS_PER_SLICE_MAX: usize = 4096;
/// How often removal looks whether the reads it waits for have ended.
pub const COMPACTION_BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Bytes of log after which a checkpoint starts, unless the state is larger.
pub const CHECKPOINT_LOG_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// Bytes appended between two looks at how much log there is, at most.
pub const CHECKPOINT_CHECK_BYTES_MAX: u64 = 1024 * 1024;
/// Bytes of one piece of a checkpoint: what the shard encodes without letting others run.
pub const CHECKPOINT_EXPORT_BYTES: usize = 64 * 1024;
/// Versions looked at for one piece: after a compaction most of them may be needless.
pub const EXPORT_SCAN_VERSIONS_MAX: usize = 1024;
/// Pieces of a checkpoint between two visits to the driver at most.
pub const CHECKPOINT_EXPORTS_PER_SLICE_MAX: usize = 16;
/// Wait before a checkpoint that could not be written is tried again.
pub const CHECKPOINT_RETRY: Duration = Duration::from_secs(10);
/// Wait before a full disk is asked again whether it has space for a checkpoint.
pub const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a start on a full disk waits for the space of files that a killed process had open.
pub const STARTUP_SPACE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often it looks.
pub const STARTUP_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// What a start may take to apply the log before it asks for a checkpoint.
pub const REPLAY_TIME_MAX: Duration = Duration::from_secs(5);
/// Bytes of entries that a start decodes together.
pub const REPLAY_GROUP_BYTES: usize = 256 * 1024;

const _: () = assert!(READS_WAITING_MAX <= ringbolt_consensus::READS_WAITING_MAX);
const _: () = assert!(LEASE_REVOKES_IN_FLIGHT_MAX < PROPOSALS_RESERVED);

/// The longest time to live a lease can be granted. Unit: seconds. etcd's number.
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;
/// Leases that come due taken at once at most; further ones when those are proposed.
pub const LEASES_DUE_PER_TURN_MAX: usize = 500;
/// What etcd's log entry holds besides the request: a header with the request's id, and the tags
/// and lengths of header and request. A proposal is measured with it, so that the same request is
/// too large here and there.
pub const PROPOSAL_OVERHEAD_BYTES: usize = 17;
/// Transactions in each other of which the inner one still has operations. Under etcd's default of
/// 128 operations there are at most that many levels; with a larger `--max-txn-ops` this is the
/// limit, for the stack's sake.
pub const TXN_LEVELS_MAX: usize = 256;
/// Messages in each other that are decoded: each level of a transaction is one in an operation, and
/// one level more shows that there are too many.
pub const TXN_MESSAGE_DEPTH_MAX: usize = 2 * (TXN_LEVELS_MAX + 1);
/// Keys one step of a read hands out at most, and keys and versions it looks at: below 200 µs.
pub const RANGE_STEP_KEYS_MAX: usize = 500;
/// Bytes of one piece of a list's answer.
pub const RANGE_CHUNK_BYTES: usize = 64 * 1024;
/// Room behind a piece for the key-value that exceeds it, so that common ones do not grow it.
pub const RANGE_CHUNK_SLACK_BYTES: usize = 4096;
/// How many changes ago a range may be for its keys to be counted from the newest count and those
/// changes, in one go; an older one is counted key by key, in steps. Tests make fewer changes.
pub const RANGE_COUNT_BACK_MAX: usize = if cfg!(test) { 64 } else { 2048 };
/// Pages of lists that are remembered, so that the next ones need not be counted.
pub const LIST_PAGES_MAX: usize = 64;
/// Bytes of a key at which a remembered page begins or ends; others are counted each time.
pub const LIST_PAGE_KEY_BYTES_MAX: usize = 1024;
/// Keys and versions that are looked at to find where a page begins.
pub const LIST_PAGE_SCAN_KEYS_MAX: usize = 64;
/// Bytes one step of a read hands out before it ends.
pub const RANGE_STEP_BYTES_MAX: usize = 1024 * 1024;
/// Keys in the first message of a `RangeStream`.
pub const RANGE_STREAM_FIRST_KEYS: usize = 10;

// mvcc
/// Records one piece of a `HashKV` takes in.
pub const HASH_STEP_RECORDS: usize = 500;
/// Bytes of a value that count as one record more: no piece takes in much more than a megabyte.
pub const HASH_RECORD_BYTES: usize = 2048;
/// Bytes of a value from which on two equal versions of a key that are loaded share it.
pub const SHARED_VALUE_BYTES_MIN: usize = 4096;
/// Hashes of past compactions that `HashKV` can still answer. Source: contract 12.6.
pub const COMPACTION_HASHES_KEPT: usize = 10;
/// Compactions whose removal waits for its turn; further ones are joined.
pub const COMPACTIONS_WAITING_MAX: usize = 16;
/// Times of writes that wait to be asked for.
pub const WAL_WRITE_TIMES_MAX: usize = 64;
/// Alarms that clients raise, in whoever's name.
pub const ALARMS_MAX: usize = 1024;
/// Batches a watch group's ring keeps at most; a watcher further behind reads the revision log.
pub const WATCH_RING_BATCHES_MAX: usize = 1024;
/// Batches that a ring keeps beyond its share of bytes for watchers that have not read them yet: a
/// compaction takes nothing from who is no further behind. Source: the responses that a stream of
/// etcd's holds.
pub const WATCH_RING_UNREAD_MAX: usize = 128;
/// Keys and versions of a watched range that are looked at, to pass over history without them.
pub const WATCH_RANGE_SCAN_KEYS_MAX: usize = 8000;
/// Bytes a watch group's ring keeps at most (one batch may be larger).
pub const WATCH_RING_BYTES_MAX: usize = 512 * 1024;
/// Bytes of a batch in a ring beside its events, about.
pub const WATCH_BATCH_BYTES: usize = 96;
/// Bytes all rings of a hub keep together: each group has an equal share.
pub const WATCH_RINGS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Bytes of a watched prefix that is found by its hash; each length in use costs every event one.
pub const WATCH_PREFIX_BYTES_MAX: usize = 256;
/// Ranges of watchers that are looked through, beside a part of all, before they are sorted in.
pub const WATCH_RANGES_UNSORTED_MIN: usize = 32;
/// Events of one catch-up response, before the revision that completes it.
pub const WATCH_HISTORY_EVENTS_MAX: usize = 1000;
/// Events one catch-up step looks at, before the revision that completes it.
pub const WATCH_HISTORY_SCAN_MAX: usize = 2000;
// wal

/// Batches of one log in flight at most; more entries gather until one completes.
pub const WAL_BATCHES_IN_FLIGHT_MAX: usize = 4;
/// Bytes of records a batch gathers at most. One larger record makes a batch of its own.
pub const WAL_BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of one record's data at most, whatever the configuration says.
pub const WAL_RECORD_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Size of the first segments of a log.
pub const WAL_SEGMENT_BYTES_FIRST: u64 = 4 * 1024 * 1024;
/// Size segments grow to.
pub const WAL_SEGMENT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Size of a segment at most while the state is smaller than twice as much: whole segments would
/// else be most of what the disk holds.
pub const WAL_SEGMENT_BYTES_SMALL_STATE: u64 = 32 * 1024 * 1024;
/// Segments one log may have: as many as a mark slot names.
pub const WAL_SEGMENTS_MAX: usize = 240;
/// Bytes at the end of the last segment that proposals leave: for consensus, and for the record
/// that names a checkpoint, which gives all the rest back.
pub const WAL_TAIL_RESERVE_BYTES: u64 = 64 * 1024;
/// Unused segments kept zeroed: the next one and the reserve for what gives space back.
pub const WAL_SEGMENTS_SPARE: usize = 2;
/// Files of a log that wait to be cut down; one more is removed in one go.
pub const DISPOSAL_FILES_MAX: usize = 8;
/// Pieces in which a segment of the largest size goes back to the disk: 4 MiB each.
pub const DISPOSAL_STEPS_PER_SEGMENT: u64 = 16;
/// Pause after each such piece.
pub const DISPOSAL_PAUSE: Duration = Duration::from_millis(50);
/// Buffers a log keeps for reuse.
pub const WAL_BUFFERS_KEPT: usize = 4;
/// Bytes of the largest buffer that is kept.
pub const WAL_BUFFER_KEPT_BYTES_MAX: usize = 64 * 1024;
/// Bytes one read of a segment asks for when it is recovered.
pub const WAL_READ_BYTES: usize = 512 * 1024;
/// Such reads that are on their way at a time.
pub const WAL_READS_AHEAD: usize = 4;
/// Segments of the mark's list that only recovery may use.
pub const WAL_LIST_RESERVE: usize = 8;
/// Segments before those that only consensus and what gives space back may use.
pub const WAL_LIST_SPARE: usize = 8;
/// Segments from which a checkpoint is due, however large the state is.
pub const WAL_SEGMENTS_DUE: usize = WAL_SEGMENTS_MAX / 2;
/// Opens that an incarnation can have counted, at most.
pub const WAL_INCARNATIONS_MAX: u64 = 1 << 32;
/// Wait between two attempts to zero a segment when the disk is full.
pub const WAL_ZERO_RETRY_MS: u64 = 1_000;
/// Shortest time between two marks of an idle log.
pub const WAL_MANIFEST_IDLE_MS: u64 = 1_000;
/// How often a block is read before it is given up, where a loss is accepted.
pub const WAL_READ_TRIES: u32 = 4;
/// Pause between two such tries.
pub const WAL_READ_PAUSE: Duration = Duration::from_millis(250);
/// How long an open waits for the lock of a process that has just died.
pub const WAL_LOCK_WAIT_MS: u64 = 10_000;
/// Pause between two attempts to take the lock.
pub const WAL_LOCK_RETRY_MS: u64 = 50;
/// Revisions reserved ahead at a time.
pub const REVISIONS_RESERVED_BLOCK: i64 = 1 << 20;
/// Revisions that lie at most between what a damaged log still tells and what was given out: as
/// many entries as all its segments could hold, and more.
pub const REVISIONS_UNKNOWN_MAX: i64 = 1 << 32;
/// Entries kept for slow followers below a checkpoint.
pub const WAL_CATCH_UP_ENTRIES: u64 = 5_000;
/// Bytes of segments kept for slow followers below a checkpoint at most.
pub const WAL_CATCH_UP_BYTES_MAX: u64 = 64 * 1024 * 1024;

const _: () = assert!(WAL_SEGMENT_BYTES_FIRST <= WAL_SEGMENT_BYTES_MAX);
const _: () = assert!(WAL_BATCH_BYTES_MAX as u64 + 2 * 4096 <= WAL_SEGMENT_BYTES_FIRST);
const _: () = assert!(WAL_SEGMENTS_SPARE >= 2);
const _: () =
    assert!((WAL_SEGMENTS_MAX as u64 * WAL_SEGMENT_BYTES_MAX / 24) < REVISIONS_UNKNOWN_MAX as u64);

// snapshot

/// Bytes of data one chunk of a checkpoint holds at most.
pub const CHECKPOINT_CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Pieces of a file that are verified ahead of the shard, which takes them in.
pub const CHECKPOINT_CHUNKS_AHEAD: usize = 4;
/// Bytes of one piece of a checkpoint at most: what the loader puts together before it hands it on.
pub const CHECKPOINT_PIECE_BYTES_MAX: usize = 1024 * 1024 * 1024;
