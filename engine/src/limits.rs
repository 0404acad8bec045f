//! The limits and tuning constants of all engine modules.

use std::time::Duration;

/// The largest valid value of a stored counter (sequence, index, term, revision). Reaching it would
/// take a century at a billion per second, and incrementing it cannot overflow.
pub const COUNTER_MAX: u64 = 1 << 62;
/// Maximum length of a file name. Source: Linux, `NAME_MAX`.
pub const FILE_NAME_BYTES_MAX: usize = 255;
/// The largest valid segment number.
pub const WAL_SEGMENT_NUMBER_MAX: u32 = 1 << 31;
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
/// How often the leader checks for expired leases. etcd uses the same interval.
pub const LEASE_TICK: Duration = Duration::from_millis(500);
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
/// The same ratio for a job that has a deadline and is ahead of its schedule.
pub const TIME_SLICE_PACED_RATIO: u32 = 32;
/// While clients write, a job with a deadline rests long enough to earn a slice of this length.
pub const TIME_SLICE_PACED: Duration = Duration::from_micros(125);
/// A job without a deadline gets ever more CPU time, and after this long as much as the requests.
pub const TIME_SLICE_AGING: Duration = Duration::from_secs(30);
/// The longest time slice of a background job that is not urgent.
pub const TIME_SLICE_MAX: Duration = Duration::from_micros(500);
/// The longest slice of an urgent job. It must match a whole executor pass on a saturated shard.
pub const TIME_SLICE_URGENT_MAX: Duration = Duration::from_millis(2);
/// History removal is spread over half of the time between two compactions, but at most this.
pub const REMOVAL_TIME_MAX: Duration = Duration::from_secs(30);
/// Records that history removal scans between two reads of the clock.
pub const COMPACTION_STEPS: usize = 15;
/// Maximum records that history removal scans in one time slice.
pub const COMPACTION_STEPS_PER_SLICE_MAX: usize = 4096;
/// How often history removal checks whether the reads that block it have finished.
pub const COMPACTION_BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A checkpoint starts when the WAL has grown by this many bytes, or by the state's size if that is
/// larger.
pub const CHECKPOINT_LOG_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// For a small state, that WAL limit falls to this multiple of the state's size, to save disk.
pub const CHECKPOINT_SMALL_STATE_FACTOR: u64 = 3;
/// The WAL limit of a small state falls no further than this.
pub const CHECKPOINT_SMALL_LOG_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// A checkpoint is not throttled while it has written less than this multiple of the WAL's growth
/// since it began. A slower one would let the WAL and the history grow without bound.
pub const CHECKPOINT_LEAD_FACTOR: u64 = 2;
/// A checkpoint pauses for WAL writes only with this larger lead. Pauses must not bring it so far
/// behind that it then writes at full speed, nor add much to the WAL's size.
pub const CHECKPOINT_YIELD_LEAD_FACTOR: u64 = 8;
/// A checkpoint stops pausing for WAL writes when nothing has been appended for this long.
pub const CHECKPOINT_IDLE_TIME: Duration = Duration::from_secs(2);
/// A checkpoint takes just enough of the shard's time to reach between half this rate and this.
pub const CHECKPOINT_PACED_BYTES_PER_S: u64 = 64 * 1024 * 1024;
/// A checkpoint takes more of the shard's time if it would otherwise last longer than this.
pub const CHECKPOINT_PACED_TIME_MAX: Duration = Duration::from_millis(1 << 15);
/// A due checkpoint waits for history removal, and for each round of the peers' checkpoints, while
/// the WAL grows by at most 1/n of the limit that made it due.
pub const CHECKPOINT_DELAY_DIVISOR: u64 = 8;
/// The most rounds of the peers' checkpoints to wait for. An odd number of voters needs no more.
pub const CHECKPOINT_ROUNDS_MAX: u64 = 2;
/// A due checkpoint waits for the peers' statuses while the WAL grows by at most 1/n of its limit.
pub const CHECKPOINT_NOTICE_DIVISOR: u64 = 4 * CHECKPOINT_DELAY_DIVISOR;
/// If a peer awaits its turn, a checkpoint aims to end before the WAL grows by 1/n of its limit.
pub const CHECKPOINT_ROUND_DIVISOR: u64 = 2 * CHECKPOINT_DELAY_DIVISOR;
/// Maximum bytes appended between two checks of whether a checkpoint is due.
pub const CHECKPOINT_CHECK_BYTES_MAX: u64 = 1024 * 1024;
/// Bytes of a checkpoint that the shard encodes in one step, without yielding.
pub const CHECKPOINT_EXPORT_BYTES: usize = 64 * 1024;
/// Maximum versions scanned in one export step. After a compaction most of them may be skipped, so
/// the byte limit alone would not bound the step.
pub const EXPORT_SCAN_VERSIONS_MAX: usize = 1024;
/// Maximum export steps of a checkpoint in one time slice.
pub const CHECKPOINT_EXPORTS_PER_SLICE_MAX: usize = 16;
/// How far a file's modification time may be behind the write, by the kernel's coarse clock.
pub const FILE_TIME_LAG_MAX: Duration = Duration::from_millis(50);
/// How long the files that a checkpoint supersedes keep their names, for a copy in progress.
pub const SUPERSEDED_TIME_BASE: Duration = Duration::from_secs(30);
/// The time that is added for each MB of checkpoint. A copy takes about that long on a gp3 volume.
pub const SUPERSEDED_TIME_PER_MB: Duration = Duration::from_millis(60);
/// Superseded files are deleted at once unless this much is free, plus room for one checkpoint.
pub const SUPERSEDED_FREE_BYTES_MIN: u64 = 128 * 1024 * 1024;
/// How often the conditions for keeping superseded files are checked.
pub const SUPERSEDED_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a failed checkpoint is retried, and before a rejected write may force another
/// checkpoint.
pub const CHECKPOINT_RETRY: Duration = Duration::from_secs(10);
/// How often a full disk is checked for enough space for a checkpoint.
pub const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a startup on a full disk waits for a killed process's open files to release their
/// space.
pub const STARTUP_SPACE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often startup checks the free space during `STARTUP_SPACE_WAIT_MAX`.
pub const STARTUP_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum groups of entries that are being decoded or applied while startup scans the WAL.
pub const REPLAY_GROUPS_AHEAD: usize = 3;
/// The scanned entries that may wait for a batch that records their commit.
pub const REPLAY_UNCOMMITTED_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// How often a replica checks which of its files belong in the page cache.
pub const PAGE_CACHE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Page cache for a member's files, in percent of its stored size. A start asks for about as much.
pub const PAGE_CACHE_STORED_PERCENT: u64 = 300;
/// A start waits for a checkpoint if the WAL is this many times its limit, as in a crash loop.
pub const CHECKPOINT_OVERDUE_FACTOR: u64 = 3;
/// If WAL replay takes longer than this, startup requests a checkpoint.
pub const REPLAY_TIME_MAX: Duration = Duration::from_secs(5);
/// Replay removes compacted history once it has this size, or 1/`REPLAY_REMOVAL_DIVISOR` of the
/// state's if that is larger.
pub const REPLAY_REMOVAL_BYTES_MIN: u64 = if cfg!(test) { 16 * 1024 } else { 1024 * 1024 };
/// Each removal visits every chunk of the revision log, so it must free a part of the state.
pub const REPLAY_REMOVAL_DIVISOR: u64 = 64;

const _: () = assert!(READS_WAITING_MAX <= ringbolt_consensus::READS_WAITING_MAX);
const _: () = assert!(LEASE_REVOKES_IN_FLIGHT_MAX < PROPOSALS_RESERVED);

/// The smallest page of a bbolt file that is read. etcd uses the machine's page size.
pub const BBOLT_PAGE_BYTES_MIN: u64 = 128;
/// The largest page of a bbolt file that is read. bbolt looks no further for its second meta page.
pub const BBOLT_PAGE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum size of a bbolt page with its overflow pages. A leaf may hold four values of any size.
pub const BBOLT_NODE_BYTES_MAX: u64 = 4 * WAL_RECORD_BYTES_MAX as u64;
/// Maximum depth of a bbolt tree. A branch has two children or more, so no real tree comes close.
pub const BBOLT_DEPTH_MAX: usize = 64;
/// Most bytes of a name from one of etcd's files that a message shows.
pub const SHOWN_NAME_BYTES_MAX: usize = 64;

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
/// count and those changes. An older one is counted key by key. Lower in tests, which make fewer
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

// The memory limit

/// The memory of a process without data and clients, with its buffers for the WAL and checkpoints.
pub const MEMORY_PROCESS_BYTES: u64 = 32 * 1024 * 1024;
/// The allocator's size classes add at most this fraction to a value.
pub const MEMORY_WASTE_DIVISOR: u64 = 4;
/// The memory that deleting a key takes until it is compacted.
pub const MEMORY_KEY_DELETE_BYTES: u64 = 128;
/// The part of `MEMORY_KEY_DELETE_BYTES` that always needs new pages: the tombstone's record.
pub const MEMORY_TOMBSTONE_BYTES: u64 = 64;
/// This fraction of the limit is left for the kernel's memory and the writes in flight.
pub const MEMORY_MARGIN_DIVISOR: u64 = 16;
/// The least memory that is left for the kernel and the writes in flight.
pub const MEMORY_MARGIN_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// Each buffer, such as a peer's queue or the watchers' rings, may take 1/n of the free memory.
pub const MEMORY_BUFFER_DIVISOR: u64 = 16;
/// The size allowed for such a buffer never falls below this.
pub const MEMORY_BUFFER_BYTES_MIN: u64 = 1024 * 1024;
/// The entries in flight to a follower, or unapplied there, may fill this many such buffers.
pub const MEMORY_BUFFERS_PER_FOLLOWER: u64 = 4;
/// An entry of many tiny puts takes this many times its size once it is applied.
pub const MEMORY_ENTRY_GROWTH_FACTOR: u64 = 10;
/// How often one of several keyspaces checks whether it has shrunk enough for a checkpoint.
pub const MEMORY_PEAK_INTERVAL: Duration = Duration::from_millis(500);
/// A process clears the alarm for its memory when this fraction of the limit is free again.
pub const MEMORY_ALARM_CALM_DIVISOR: u64 = 16;
/// That memory must have stayed free for this long before the alarm is cleared.
pub const MEMORY_ALARM_CALM_TIME: Duration = Duration::from_secs(5);
/// Bytes admitted and applied between two measurements of the resident memory.
pub const MEMORY_SAMPLE_BYTES: u64 = 2 * 1024 * 1024;

// MVCC, alarms and watches

/// Records hashed in one step of `HashKV`.
pub const HASH_STEP_RECORDS: usize = 500;
/// This many value bytes count as one more record, so a step hashes at most about a megabyte.
pub const HASH_RECORD_BYTES: usize = 2048;
/// A smaller value is never a patch or a base: the search would cost more than it saves.
pub const PATCHED_VALUE_BYTES_MIN: usize = 320;
/// A larger value is never a patch or a base either, because the search would hold up the shard.
/// The patch format has this limit too.
pub const PATCHED_VALUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A value is stored or logged whole if its patch exceeds this part of it.
pub const PATCH_SIZE_DIVISOR: usize = 4;
/// With sharing off, received patches are stored whole until the store has 1/n of its memory. The
/// rest of a full store comes on top, and must still fit in the process.
pub const WHOLE_PATCHES_DIVISOR: u64 = 8;
/// A key may get a base of its own if its patches exceed 1/n of the value.
pub const DRIFT_DIVISOR: usize = 16;
/// Replaying a logged patch takes as long as replaying 1/n of its value would if logged whole.
pub const PATCH_REPLAY_DIVISOR: u64 = 16;
/// A put looks for a base among one key on each side for this many bytes of its value.
pub const NEIGHBOUR_VALUE_BYTES: usize = 1024;
/// A put looks for a base among at most this many keys on each side.
pub const NEIGHBOURS_PER_SIDE_MAX: usize = 8;
/// Of the bases of those neighbours, a put tries at most this many.
pub const NEIGHBOUR_BASES_TRIED_MAX: usize = 2;
/// A rebase (a search for better bases) is due when similar values of 1/n of the stored size have
/// come or gone.
pub const REBASE_DUE_DIVISOR: u64 = 8;
/// A rebase is not due until at least this many bytes have come or gone.
pub const REBASE_DUE_BYTES_MIN: u64 = 64 * 1024;
/// Records that a rebase visits between two looks at the clock.
pub const REBASE_WALK_RECORDS: usize = if cfg!(test) { 4 } else { 64 };
/// The shortest time slice of a rebase. With shorter ones, yielding is much of its cost.
pub const REBASE_SLICE_MIN: Duration = Duration::from_micros(100);
/// Maximum steps of a rebase in one time slice.
pub const REBASE_STEPS_PER_SLICE_MAX: usize = 512;
/// A base is tried on about this many versions on each side.
pub const REBASE_REACH_RECORDS: usize = 256;
/// The trial of a base ends when it has patches of this size.
pub const REBASE_TRIAL_BYTES_MAX: usize = 1024 * 1024;
/// A rebase makes patches of up to this part of a value. Two patches of one base can differ by the
/// size of both, and a restore may not have that base.
pub const REBASE_PATCH_DIVISOR: usize = PATCH_SIZE_DIVISOR / 2;
/// A rewrite of patches fragments the heap, so it must save 1/n of the memory that it frees.
pub const REBASE_GAIN_DIVISOR: usize = 4;
/// At most this many values are blended into a new base.
pub const REBASE_BLEND_VALUES_MAX: usize = 16;
/// The blended values have at most this size together, because blending is a single step.
pub const REBASE_BLEND_BYTES_MAX: usize = 512 * 1024;
/// A value is blended only if its patch takes more than 1/n of its size.
pub const REBASE_BLEND_DIVISOR: usize = 8;
/// A defragmentation may let the store grow until this part of the memory or the disk is used.
pub const DEFRAGMENT_FULLNESS_PERCENT_MAX: u64 = 75;
/// However full the member is, a defragmentation may use 1/n of the room that is left.
pub const DEFRAGMENT_SLACK_DIVISOR: u64 = 8;
/// Defragmenting a store that is already full may grow it by 1/n of its size.
pub const DEFRAGMENT_FULL_SLACK_DIVISOR: u64 = 256;
/// How often a replica looks whether a rebase is due.
pub const REBASE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A background rebase rests this many times as long as it works.
pub const REBASE_REST_RATIO: u32 = 50;
/// Each byte that a rebase saves shortens its rest by this many nanoseconds.
pub const REBASE_SAVED_BYTE_NS: u64 = 250;
/// A rebase does not rest if the memory has no room for another 1/n of the store.
pub const REBASE_HURRY_DIVISOR: u64 = 4;
/// The shortest rest of a rebase. Shorter rests are added up.
pub const REBASE_REST_MIN: Duration = Duration::from_millis(20);
/// A larger value is not relocated, because it has pages of its own. Source: mimalloc.
pub const RELOCATED_BYTES_MAX: usize = 512 * 1024;
/// When a checkpoint is loaded, consecutive versions of a key with equal values share one
/// allocation if the value is at least this large.
pub const SHARED_VALUE_BYTES_MIN: usize = 4096;
/// The number of past compactions whose hash `HashKV` can still return, as in etcd.
pub const COMPACTION_HASHES_KEPT: usize = 10;
/// The most records that share one stored checksum, all of which a compaction hashes again if it
/// removes one. A large value counts as several.
pub const SURVIVOR_RUN_STEPS_MAX: u16 = if cfg!(test) { 3 } else { 32 };
/// The most of those checksums that are combined into one stored checksum of a page.
pub const SURVIVOR_PAGE_RUNS_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// Maximum compactions queued for history removal. A further one is merged into the last.
pub const COMPACTIONS_WAITING_MAX: usize = 16;
/// History removal hurries if a compaction has to wait for it and this much is left to free.
pub const REMOVAL_BACKLOG_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The bytes of history between two revisions at which its size is recorded.
pub const HISTORY_MARK_BYTES: u64 = if cfg!(test) { 256 } else { 16 * 1024 };
/// Maximum WAL write latencies buffered until the replica collects them.
pub const WAL_WRITE_TIMES_MAX: usize = 64;
/// Maximum alarms that clients can raise. A limit is needed because they may name any member id.
pub const ALARMS_MAX: usize = 1024;
/// Maximum batches in a watch group's ring buffer. A watcher that is further behind reads the
/// revision log.
pub const WATCH_RING_BATCHES_MAX: usize = 1024;
/// The keys that are counted between two yields, when a prefix gets a limit on its keys or size.
pub const TALLY_KEYS_PER_STEP: usize = 2000;
/// Unread batches that a ring buffer may keep even above its byte quota, so that a compaction does
/// not cancel a watcher that is only this far behind. Source: the response buffer of an etcd watch
/// stream.
pub const WATCH_RING_UNREAD_MAX: usize = 128;
/// Maximum keys and versions of a watched range that are scanned to find its first change, so that
/// catch-up can skip unrelated history.
pub const WATCH_RANGE_SCAN_KEYS_MAX: usize = 8000;
/// Maximum byte quota of a watch group's ring buffer. A single batch may exceed it.
pub const WATCH_RING_BYTES_MAX: usize = 512 * 1024;
/// Approximate overhead of a batch in a ring buffer, on top of its events.
pub const WATCH_BATCH_BYTES: usize = 128;
/// The memory of a watch group with its index entries, in addition to its keys and its ring.
pub const WATCH_GROUP_BYTES: usize = 416;
/// A value of at least this size is not copied into encoded events, but shared with the store.
pub const WATCH_SHARED_VALUE_BYTES_MIN: usize = 4096;
/// Most watchers that one publish wakes ahead of requests. The streams of the others are deferred.
pub const WATCH_NARROW_WATCHERS_MAX: usize = 64;
/// The memory budget of all ring buffers of a hub. Each group gets an equal share.
pub const WATCH_RINGS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum length of a watched prefix that is indexed by hash. Each distinct length in use costs
/// one lookup per event.
pub const WATCH_PREFIX_BYTES_MAX: usize = 256;
/// New watched ranges are searched linearly until there are this many, plus a fraction of the
/// sorted ones. Then they are merged into the sorted index.
pub const WATCH_RANGES_UNSORTED_MIN: usize = 32;
/// A catch-up response ends at the next revision boundary after this many events.
pub const WATCH_HISTORY_EVENTS_MAX: usize = 1000;
/// A catch-up step ends at the next revision boundary after scanning this many events.
pub const WATCH_HISTORY_SCAN_MAX: usize = 2000;
/// This many changes in a row without an event for a watch group are remembered, and then skipped.
pub const WATCH_GAP_CHANGES_MIN: usize = if cfg!(test) { 2 } else { 32 };
/// Most such gaps that are remembered, at about 40 bytes each. At the limit all are forgotten.
pub const WATCH_GAPS_MAX: usize = 16 * 1024;
/// The batch of a large revision grows in blocks of this size, so that it is never copied whole.
pub const WATCH_BLOCK_BYTES: usize = 60 * 1024;
/// The work of one step of publishing, about 0.5 ms; `watch/publish.rs` has the units.
pub const PUBLISH_STEP_WORK: usize = 10_000;
/// A step of publishing does that work once more for each this many unpublished revisions.
pub const PUBLISH_BACKLOG_PER_STEP: usize = 4096;
/// The most multiples of `PUBLISH_STEP_WORK` in one step.
pub const PUBLISH_STEPS_MAX: usize = 8;
/// If publishing is this far behind, it stops matching events, and watchers read the revision log.
pub const PUBLISH_LAG_MAX: Duration = Duration::from_secs(30);
/// How long revisions that were published late stay pinned, for their watchers to pull them.
pub const PUBLISH_PIN_GRACE: Duration = Duration::from_millis(100);

// WAL

/// Maximum WAL batches in flight. Further entries accumulate until one completes (group commit).
pub const WAL_BATCHES_IN_FLIGHT_MAX: usize = 4;
/// The WAL writes in one window, whose median latency decides how many writes may be in flight.
pub const WAL_DEPTH_WINDOW_WRITES: usize = 16;
/// Concurrent writes count as queued in the device above this percentage of a lone write's time.
pub const WAL_QUEUED_PERCENT: u32 = 250;
/// To count as queued, writes must also take longer than this. Shorter delays may be the shard's.
pub const WAL_QUEUED_LATENCY_MIN: Duration = Duration::from_millis(3);
/// The most windows with one write in flight before the full depth is tried again.
pub const WAL_DEPTH_HOLD_WINDOWS_MAX: u32 = 128;
/// With all writes allowed in flight, a lone write's assumed latency falls by 1/n in each window.
pub const WAL_DEPTH_FADE_DIVISOR: u32 = 256;
/// Maximum bytes of records in one batch. A larger record gets a batch of its own.
pub const WAL_BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum payload of one record, regardless of the configuration.
pub const WAL_RECORD_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The size of the first and smallest segments. It holds a request of etcd's default limit.
pub const WAL_SEGMENT_BYTES_FIRST: u64 = 2 * 1024 * 1024;
/// The size that segments grow to.
pub const WAL_SEGMENT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The WAL between two checkpoints fills at least this many segments, unless they are the smallest.
pub const WAL_SEGMENTS_PER_INTERVAL: u64 = 4;
/// What the segments of a new or a sparse WAL leave free, for the small files of its start.
pub const WAL_NEW_KEEP_FREE_BYTES: u64 = 16 * 1024;
/// A released segment is deleted if it is more than this many times as large as new ones.
pub const WAL_OVERSIZE_FACTOR: u64 = 4;
/// The largest batch that costs a device more as an operation than for its bytes. Zeros are
/// written only ahead of such batches.
pub const WAL_SMALL_BATCH_BYTES: usize = 32 * 1024;
/// Size of one write of zeros ahead of the batches, and the distance at which it begins. With its
/// journal commit, it adds three device writes to 48 batches of one block.
pub const WAL_ZERO_AHEAD_BYTES: u64 = 192 * 1024;
/// Size of one write of zeros to a segment that cannot be preallocated. It is small because a
/// durable WAL write can queue behind it.
pub const WAL_ZERO_WRITE_BYTES: usize = 128 * 1024;
/// The pause between two writes of zeros, which leaves the device to durable WAL writes.
pub const WAL_ZERO_PAUSE: Duration = Duration::from_micros(750);
/// Zeros between two syncs. Without FUA, every durable WAL write also flushes the unsynced ones.
pub const WAL_ZERO_SYNC_BYTES: u64 = 2 * 1024 * 1024;
/// A nearly full disk makes a checkpoint due early, but only once the WAL has grown by 1/n of the
/// checkpoint's size.
pub const WAL_EARLY_CHECKPOINT_DIVISOR: u64 = 8;
/// How long writes wait for a shortage of disk space to end before they are refused.
pub const SPACE_WAIT_MAX: Duration = Duration::from_secs(2);
/// With this multiple of its need free, a keyspace does not measure its files to judge fullness.
pub const DISK_ROOMY_FACTOR: u64 = 20;
/// Maximum segments of one WAL. The segment list must fit in a manifest slot.
pub const WAL_SEGMENTS_MAX: usize = 240;
/// Bytes at the end of the last segment that ordinary proposals may not use. They are kept for
/// Raft's own records and for the checkpoint record, which allows older segments to be released.
pub const WAL_TAIL_RESERVE_BYTES: u64 = 64 * 1024;
/// A full disk still has space for the tombstones of this many keys.
pub const DISK_TOMBSTONES_MAX: u64 = if cfg!(test) { 500 } else { 100_000 };
/// Each of those tombstones counts with at most this much of its key. With more, a disk of the size
/// that the manual gives would be too small for a store of long keys.
pub const DISK_TOMBSTONE_KEY_BYTES_MAX: u64 = 64;
/// A delete must remove this many bytes of keys and values to free more than its WAL write takes.
pub const DELETE_WORTHWHILE_BYTES: usize = 8 * 1024;
/// Preallocated segments: the next one, and a reserve for commands that free space.
pub const WAL_SEGMENTS_SPARE: usize = 2;
/// Maximum files queued for gradual deletion, less one for each sealed segment: both hold a file
/// descriptor. Any further file is deleted at once.
pub const DISPOSAL_FILES_MAX: usize = WAL_SEGMENTS_MAX + 6;
/// Truncation steps in which a segment of the maximum size is deleted: 4 MiB each.
pub const DISPOSAL_STEPS_PER_SEGMENT: u64 = 16;
/// The pause after each truncation step of a gradual deletion.
pub const DISPOSAL_PAUSE: Duration = Duration::from_millis(50);
/// Write buffers that a WAL keeps for reuse.
pub const WAL_BUFFERS_KEPT: usize = 4;
/// Write buffers larger than this are not kept for reuse.
pub const WAL_BUFFER_KEPT_BYTES_MAX: usize = 2 * WAL_BATCH_BYTES_MAX;
/// An idle WAL frees its write buffers that are larger than this.
pub const WAL_BUFFER_IDLE_BYTES_MAX: usize = 64 * 1024;
/// The size of one segment read during recovery.
pub const WAL_READ_BYTES: usize = 512 * 1024;
/// Segment reads in flight during recovery (readahead).
pub const WAL_READS_AHEAD: usize = 4;
/// The memory that the scan holds for each batch, with the allocator's waste.
pub const WAL_OUTLINE_BYTES: u64 = 256;
/// Replay starts no further read while it holds this many bytes of the segments.
pub const WAL_REREAD_BYTES_MAX: u64 = 6 * 1024 * 1024;
/// Slots of the manifest's segment list that only recovery may use.
pub const WAL_LIST_RESERVE: usize = 8;
/// Further slots of the segment list that only Raft's own records and commands that free space may
/// use.
pub const WAL_LIST_SPARE: usize = 8;
/// With more sealed segments than this, a checkpoint is due regardless of the state's size.
pub const WAL_SEGMENTS_DUE: usize = WAL_SEGMENTS_MAX / 2;
/// An upper bound on how often a WAL is opened. A rebuilt manifest advances its incarnation by this
/// much, so that none is reused.
pub const WAL_INCARNATIONS_MAX: u64 = 1 << 32;
/// The delay between attempts to create a segment on a full disk.
pub const WAL_ZERO_RETRY_MS: u64 = 1_000;
/// Minimum interval between two manifest writes of an idle WAL.
pub const WAL_MANIFEST_IDLE_MS: u64 = 1_000;
/// Attempts to read a block before `recover --accept-loss` treats it as lost.
pub const WAL_READ_TRIES: u32 = 4;
/// The pause between two of the `WAL_READ_TRIES`.
pub const WAL_READ_PAUSE: Duration = Duration::from_millis(250);
/// How long opening a WAL waits for the lock of a process that is still exiting.
pub const WAL_LOCK_WAIT_MS: u64 = 10_000;
/// The pause between two attempts to take the WAL's lock.
pub const WAL_LOCK_RETRY_MS: u64 = 50;
/// The durable upper bound on the revisions given out is raised in blocks of this many.
pub const REVISIONS_RESERVED_BLOCK: i64 = 1 << 20;
/// How far the revision jumps after a loss of writes if that upper bound is lost too. It exceeds
/// the number of entries that all segments of a WAL can hold.
pub const REVISIONS_UNKNOWN_MAX: i64 = 1 << 32;
/// Entries kept below a checkpoint so that slow followers can catch up.
pub const WAL_CATCH_UP_ENTRIES: u64 = 5_000;
/// Maximum bytes of segments kept below a checkpoint for slow followers.
pub const WAL_CATCH_UP_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Segments below a checkpoint are kept for backups up to this size, or the state's size if that
/// is larger.
pub const WAL_BACKUP_BYTES_MIN: u64 = 256 * 1024 * 1024;
/// The maximum number of those segments. They must not make a checkpoint due by themselves.
pub const WAL_BACKUP_SEGMENTS_MAX: usize = WAL_SEGMENTS_DUE / 3;
/// How long the log is retained for a backup after its last call.
pub const BACKUP_RETENTION_TIME: Duration = Duration::from_secs(300);
/// Maximum backups for which the log is retained at once.
pub const BACKUP_READERS_MAX: usize = 64;
/// Bytes of entries between two positions at which a backup can end a log segment.
pub const BACKUP_POSITION_INTERVAL_BYTES: u64 = 4 * 1024 * 1024;
/// Positions that a member remembers: those above, and one for each poll of a backup.
pub const BACKUP_POSITIONS_KEPT: usize = 4096;
/// WAL reads whose entries make one message to a backup.
pub const BACKUP_READS_PER_STEP: usize = 4;

const _: () = assert!(WAL_SEGMENT_BYTES_FIRST <= WAL_SEGMENT_BYTES_MAX);
const _: () = assert!(WAL_BATCH_BYTES_MAX as u64 + 2 * 4096 <= WAL_SEGMENT_BYTES_FIRST);
const _: () = assert!(WAL_SEGMENTS_SPARE >= 2);
const _: () =
    assert!((WAL_SEGMENTS_MAX as u64 * WAL_SEGMENT_BYTES_MAX / 24) < REVISIONS_UNKNOWN_MAX as u64);

// Checkpoint files

/// Maximum data bytes in one chunk of a checkpoint file.
pub const CHECKPOINT_CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// The size of one read of a checkpoint file.
pub const CHECKPOINT_READ_BYTES: usize = 512 * 1024;
/// Reads of a checkpoint file in flight. With only one, the device idles for the latency of each.
pub const CHECKPOINT_READS_AHEAD: usize = 3;
/// Reads of a checkpoint file that a worker thread verifies ahead of the shard, which imports them.
pub const CHECKPOINT_CHUNKS_AHEAD: usize = 4;
/// Maximum size of one checkpoint payload, which the loader reassembles from chunks in memory.
pub const CHECKPOINT_PIECE_BYTES_MAX: usize = 1024 * 1024 * 1024;

// Exports to clients

/// Maximum snapshot files and full backups that one keyspace sends at a time.
pub const EXPORTS_MAX: usize = 32;
/// An export ends if its client takes nothing for this long.
pub const EXPORT_STALL_MAX: Duration = Duration::from_secs(300);
/// History removal waits for an export for `EXPORT_STALL_MAX` plus one second per this many bytes.
pub const EXPORT_BYTES_PER_S_MIN: u64 = 1024 * 1024;
/// A read whose client takes nothing for this long is the first to fail if writers need its space.
pub const PIN_STALL_TIME: Duration = Duration::from_secs(3);
/// Reads are not failed early for writers unless that frees 1/n of the quota or the memory.
pub const PIN_HELD_DIVISOR: u64 = 64;
/// Maximum steps of an export in one time slice.
pub const EXPORT_STEPS_PER_SLICE_MAX: usize = 8;
/// A leaf of a snapshot file is filled up to this size. A larger record gets a leaf of its own.
pub const BBOLT_LEAF_BYTES: usize = 64 * 1024;
/// Maximum children of a branch in a snapshot file: with revisions as keys, they fill one page.
/// Lower in tests, so that small files have deep trees.
pub const BBOLT_BRANCH_CHILDREN: usize = if cfg!(test) { 4 } else { 120 };

// Clusters

/// WAL bytes between two positions from which old entries can be read.
pub const WAL_SEEK_INTERVAL_BYTES: u64 = 256 * 1024;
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
/// How long etcd takes to notice that the reader of a stream is gone: two of its keep-alives.
pub const ETCD_STALE_STREAM_TIME: Duration = Duration::from_secs(4);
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
/// How often the names of a newly linked peer are looked up.
pub const LINK_LOOKUPS: u32 = 11;
/// The first pause between two of those lookups. It doubles, so they span more than eight minutes.
pub const LINK_LOOKUP_PAUSE: Duration = Duration::from_millis(500);
/// A peer's wall clock may differ by this much, as in etcd.
pub const CLOCK_DRIFT_MAX: Duration = Duration::from_secs(1);
/// A larger difference must last this long before it is reported.
pub const CLOCK_DRIFT_PATIENCE: Duration = Duration::from_secs(3);
/// The warning about a peer's clock is repeated in this interval.
pub const CLOCK_WARNING_INTERVAL: Duration = Duration::from_secs(300);
/// An etcd member is asked for its time in this interval.
pub const ETCD_CLOCK_INTERVAL: Duration = Duration::from_secs(10);
/// The same warning about a peer is logged at most once in this interval.
pub const PEER_WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a member must be connected to count as active. Source: etcd's `HealthInterval`.
pub const PEER_HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// How long a new sole voter that other hosts can reach waits for a cluster that counts it as a
/// member. That covers a lost SYN and the longest pause between two dials.
pub const FOUNDING_WAIT: Duration = Duration::from_secs(2);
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
/// How long a removed member stays, so that its peers learn of the removal.
pub const REMOVAL_LINGER: Duration = Duration::from_millis(500);
/// Maximum keyspaces that `default` records, including those that no member runs any more.
pub const KEYSPACE_RECORDS_MAX: usize = 128;
/// A keyspace's record is updated whenever its revision has advanced by this much.
pub const KEYSPACE_RECORD_REVISIONS: i64 = 1 << 30;
/// How far above its recorded revision a lost keyspace starts again. It leaves room for jumps of
/// the revision (fences) that were not recorded before the loss.
pub const KEYSPACE_FENCE_REVISIONS: i64 = 4 * REVISIONS_UNKNOWN_MAX;
/// How often a start or a membership change that waits for the other keyspaces checks on them.
pub const KEYSPACE_POLL_INTERVAL: Duration = Duration::from_millis(5);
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
/// A busy process keeps freed memory for reuse only while it takes less than 1/n of its limit.
pub const MEMORY_KEPT_DIVISOR: u64 = 4;
/// How long freed memory may take to leave the process.
pub const MEMORY_RETURN_TIME: Duration = Duration::from_secs(2);
/// In memory mode, the election timeouts to wait for a snapshot after freeing the keys for it.
pub const UNLOADED_TIMEOUTS_MAX: u32 = 60;
/// The pause after a snapshot transfer before another to the same member.
pub const SNAPSHOT_PAUSE: Duration = Duration::from_secs(1);
/// Rolling hashes of recent entries that a member keeps to compare with its peers'.
pub const HASHES_KEPT: usize = 64 * 1024;
/// Maximum lease requests that wait for the leader, on the follower and on the leader.
pub const LEASE_REQUESTS_MAX: usize = 16 * 1024;
/// Maximum unanswered keep-alives of one stream. On a follower each takes up to three round trips,
/// so members that are 10 ms apart renew 68 000 leases a second for one stream.
pub const RENEWALS_PER_STREAM_MAX: usize = 2048;
/// While all streams of a keyspace have this many unanswered keep-alives, each gets only one.
pub const RENEWALS_MAX: usize = LEASE_REQUESTS_MAX / 2;
