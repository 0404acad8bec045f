//! The limits of watches, and of publishing revisions to them.

use std::time::Duration;

/// Maximum batches in a watch group's ring buffer. A watcher that is further behind reads the
/// revision log.
pub const WATCH_RING_BATCHES_MAX: usize = 1024;
/// Unread batches that a ring buffer may keep even above its byte quota, so that a compaction does
/// not cancel a watcher that is only this far behind. Source: the response buffer of an etcd watch
/// stream.
pub const WATCH_RING_UNREAD_MAX: usize = 128;
/// Maximum keys and versions of a watched range that are scanned to find its events, so that
/// catch-up can skip unrelated history.
pub const WATCH_RANGE_SCAN_KEYS_MAX: usize = 8000;
/// This many may be scanned however short the history is. Lower in tests, which have few keys.
pub const WATCH_RANGE_SCAN_KEYS_MIN: usize = if cfg!(test) { 4 } else { 64 };
/// Maximum byte quota of a watch group's ring buffer. A single batch may exceed it, and so may up
/// to [`WATCH_RING_UNREAD_MAX`] unread batches.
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
/// A stream yields to other tasks once reads of history have cost as much as scanning this many
/// changes.
pub const WATCH_HISTORY_YIELD_WORK: usize = WATCH_HISTORY_SCAN_MAX / 2;
/// Beginning a read of history costs as much as scanning this many changes.
pub const WATCH_HISTORY_PULL_WORK: usize = 32;
/// Encoding this many bytes of past events costs as much as scanning one change.
pub const WATCH_HISTORY_WORK_BYTES: usize = 256;
/// A run of at least this many changes without an event for a watch group is remembered as a *gap*,
/// and then skipped.
pub const WATCH_GAP_CHANGES_MIN: usize = if cfg!(test) { 2 } else { 32 };
/// Maximum number of remembered gaps (revision ranges without an event for a watch group), at about
/// 40 bytes each. At the limit, all gaps are forgotten.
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
