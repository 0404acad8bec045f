//! The write-ahead log (WAL) of one keyspace: Raft entries, hard state and checkpoint records.
//!
//! A WAL is a series of preallocated segment files (`format`, `segment`) and a `manifest` that
//! lists them. Appends are batched by `group_commit`. The *watermark* is the last batch known to be
//! durable; batch headers and the manifest store it, so that recovery can tell a torn tail from
//! corruption. Entry data is opaque to this module. See `docs/decisions/wal.md`.
//!
//! Invariants, with the code that enforces them and the tests that check them:
//! - W1 A record is acknowledged only when all earlier records are durable (`NoFsync`: when their
//!   writes have completed). Asserted in `WalState::acknowledge` and `WalState::advance_durable`.
//!   Tests: `tests/crash`, `tests/history`.
//! - W2 A segment is preallocated once and then recycled; the commit path never extends a file.
//!   Asserted in `WalState::next_batch`. Every start allocates the holes that a copy has left
//!   (`recovery::holes`), and `maintenance::reflinks` replaces the segments that share blocks with
//!   a copy. Tests: `segments_are_recycled`, `tests/sizing`, `tests/sparse`.
//! - W3 At most K batches are in flight (`WalConfig::batches_in_flight_max`), and no append waits
//!   for a timer: `Shared::submit`. Test:
//!   `group_commit_batches_appends_while_writes_are_in_flight`.
//! - W4 Writes cover whole blocks, and a block with a durable batch is not written again in its
//!   segment's generation. In `Safe` mode every batch has blocks of its own. `NoFsync` mode adds
//!   batches to the last block until a flush begins. Recovery rewrites blocks only with identical
//!   bytes. Asserted in `WalState::next_batch`. Tests: `tests/packing`,
//!   `recovery_starts_a_new_segment_unless_shut_down_cleanly`.
//! - W5 Batch headers and the manifest have the layouts shown in `format` and `manifest`, and a
//!   header's watermark covers only earlier batches. Asserted in `WalState::encode_batch`. Tests:
//!   the golden tests of both modules, `one_manifest_slot_is_enough`.
//! - W6 A bad batch at or below the watermark fails the open; above it, the batch is a torn tail
//!   and is dropped. If it may have been complete, the manifest records a `Doubt` first. Recovery
//!   makes the batches it read durable and continues in a new segment: `recovery::scan::walk`,
//!   `recovery::tail`, `open::open`. Tests: `tests/corruption`, `tests/tail`, `tests/crash`. A copy
//!   of a running WAL is repaired before it is opened: `repair::copy`.
//! - W7 A failed WAL write or sync stops the WAL, as does a disk error that leaves it without a
//!   segment to write to. ENOSPC outside a WAL write does not: `Shared::poll_in_flight`,
//!   `Shared::fail`, `supply::supply_segment`. Tests: `tests/crash`,
//!   `a_failed_write_stops_the_wal`, `a_broken_disk_stops_a_wal_without_segments`.
//! - W8 Cached bytes count only if bytes that were read directly confirm them. A WAL writes all of
//!   its segments with direct I/O or none (`segment::open_file`), and locks and recovers the end of
//!   its log through the open files that it writes to (`segment::lock`). The checksum chain
//!   confirms the older segments (`recovery::cached`), and the log's record confirms the checkpoint
//!   (`store::preload`). Without direct I/O, reads and writes share the cache. Tests: `tests/real`,
//!   `a_second_open_waits_for_the_lock`, `direct_and_buffered_are_never_mixed`,
//!   `stale_pages_hide_no_acknowledged_write`, `replica/tests/page_cache`.
//! - W9 Zeros, which prepare preallocated space for small batches, are written only after the last
//!   batch of the active segment. Until that write completes, no batch overlaps it and the segment
//!   is not sealed. Asserted in `zeroing`. Tests: `tests/zeroing`.

mod create;
mod depth;
mod file_system;
mod files;
mod flush;
mod format;
mod group_commit;
mod maintenance;
mod manifest;
mod open;
mod outline;
mod pressure;
mod preview;
mod read_only;
mod reader;
mod recovery;
mod repair;
mod revisions;
mod segment;
mod segment_file;
mod shared;
mod sizing;
mod state;
mod supply;
#[cfg(test)]
mod tests;
mod types;
mod usage;
mod writer;
mod zero_writer;
mod zeroing;

pub use format::{BLOCK_BYTES, ENTRY_OVERHEAD_BYTES};
pub use manifest::MANIFEST_FILE;
pub use open::WalLock;
pub use outline::{LogOutline, Run};
pub use preview::{Preview, is_complete_copy, is_uneven_copy, preview};
pub use reader::EntryReader;
pub use recovery::cached::distrust as distrust_cache;
pub use recovery::feed::Feed;
pub use recovery::reread::Rereader;
pub use segment::is_segment;
pub use types::{
    Batch, Checkpoint, CheckpointDirectory, Doubt, Entry, Failure, Gauges, HardState, Identity,
    Mode, OpenError, Recovered, RepairHints, Ticket, TornTail, WalConfig,
};
pub use writer::Wal;
