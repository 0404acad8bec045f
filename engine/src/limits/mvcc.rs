//! The limits of the MVCC store: hashes, compactions, and values that are stored as patches.

use std::time::Duration;

/// History removal is spread over half of the time between two compactions, but at most this.
pub const REMOVAL_TIME_MAX: Duration = Duration::from_secs(30);
/// Records that history removal scans between two reads of the clock.
pub const COMPACTION_STEPS: usize = 15;
/// Maximum records that history removal scans in one time slice.
pub const COMPACTION_STEPS_PER_SLICE_MAX: usize = 4096;
/// How often history removal checks whether the reads that block it have finished.
pub const COMPACTION_BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The index over the version chains lists one in this many versions, at about 30 bytes each. Small
/// in tests, whose chains are short.
pub const CHAIN_INDEX_SPACING: usize = if cfg!(test) { 3 } else { 32 };
/// Records hashed in one step of `HashKV`.
pub const HASH_STEP_RECORDS: usize = 500;
/// This many value bytes count as one more record, so a step hashes at most about a megabyte.
pub const HASH_RECORD_BYTES: usize = 2048;
/// `HashKV` collects its input in blocks of this size. Small in tests, whose stores are small.
pub const HASH_BLOCK_BYTES: usize = if cfg!(test) { 300 } else { 24 * 1024 };
/// A longer piece of a value is hashed where it is, without a copy into the block.
pub const HASH_COPIED_BYTES_MAX: usize = if cfg!(test) { 100 } else { 4096 };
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
/// When a put looks among the neighbouring keys for a base to store its value as a patch against,
/// it tries at most this many of their bases.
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
/// A rebase makes patches of up to this many eighths of a value. Two patches of one base can differ
/// by a little more than the size of both, and a restore may not have that base.
pub const REBASE_PATCH_EIGHTHS: usize = 2 * 8 / PATCH_SIZE_DIVISOR + 1;
/// A trial counts as failed if it searches more than this many bytes for each byte that it saves.
pub const REBASE_SEARCHED_PER_SAVED_MAX: u64 = 64;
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
/// A defragmentation relocates the store if 1/n of its size has been freed since it was last moved.
pub const DEFRAGMENT_RELOCATION_DIVISOR: u64 = 64;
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
/// The most checksums of runs of records (see [`SURVIVOR_RUN_STEPS_MAX`]) that are combined into
/// one stored checksum of a page.
pub const SURVIVOR_PAGE_RUNS_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// Maximum compactions queued for history removal. A further one is merged into the last.
pub const COMPACTIONS_WAITING_MAX: usize = 16;
/// History removal hurries if a compaction has to wait for it and this much is left to free.
pub const REMOVAL_BACKLOG_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The bytes of history between two revisions at which its size is recorded.
pub const HISTORY_MARK_BYTES: u64 = if cfg!(test) { 256 } else { 16 * 1024 };
/// The keys that are counted between two yields, when a prefix gets a limit on its keys or size.
pub const TALLY_KEYS_PER_STEP: usize = 2000;
/// As [`REBASE_GAIN_DIVISOR`], for an import.
pub const IMPORT_GAIN_DIVISOR: usize = 12;
/// As [`REBASE_BLEND_DIVISOR`], for an import. It lacks the originals that the source had as bases.
pub const IMPORT_BLEND_DIVISOR: usize = 32;
/// In an import, a trial may make patches of this many times the size of its base. A new base
/// pays for itself only with patches of about four times its size.
pub const IMPORT_TRIAL_BASES_MAX: usize = 8;
/// A rebase in an import is followed by a pause unless it saves 1/n of what has changed.
pub const IMPORT_SAVED_DIVISOR: u64 = 4;
/// That pause lasts until similar values of 1/n of the stored size have come.
pub const IMPORT_PAUSE_DIVISOR: u64 = 3;
/// An import with more bytes of Secrets than this lets them share bases, or it might not fit in the
/// memory that was enough for the store that it came from.
pub const IMPORT_SECRETS_APART_BYTES_MAX: usize = 4 * 1024 * 1024;
