//! Reads the older segments of a direct WAL through the page cache, and decides whether what was
//! read counts (W8).
//!
//! ```text
//!  through the cache             directly
//! [sealed] ◄─ [sealed] ◄─ [last in use] ◄─ [prepared]     ◄─ carries the checksums of
//! ```
//!
//! A stale page can hide batches, but it cannot forge one: each batch carries the checksums of the
//! batch before it. So a batch that was read directly confirms all earlier batches of its chain.
//!
//! - WP1 The scan counts only if its chain continues into a segment that was read directly, and the
//!   watermark covers every cached batch. The end of the log, a torn tail and the batches that
//!   `make_durable` rewrites thus depend on direct reads alone.
//! - WP2 No error of this scan is reported. The caller scans again with direct I/O.
//! - WP3 Pages that are in doubt are evicted, so that no later start accepts them.
//!
//! Tests: `wal/tests/cached.rs`, `replica/tests/page_cache.rs`.

use std::path::Path;

use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{File, Io, OpenFlags};

use crate::checkpoint::is_checkpoint;
use crate::wal::files::io_error;
use crate::wal::recovery::scan::{Scan, Walk};
use crate::wal::segment::is_segment;
use crate::wal::types::OpenError;

/// Whether direct reads confirm the segments that were read through the page cache (WP1): the chain
/// continues into a segment that was read directly, and the watermark covers every cached batch.
pub fn is_confirmed(scans: &[Scan], walk: &Walk) -> bool {
    let cached_count = scans.iter().take_while(|scan| scan.is_cached).count();
    let mut cached_headers = scans[..cached_count].iter().flat_map(Scan::headers);
    cached_count == 0
        || planted::is(Planted::CachedSegmentEndsLog)
        || (walk.accepted.get(cached_count).is_some_and(|count| *count > 0)
            && cached_headers.all(|header| header.sequence <= walk.watermark))
}

/// Evicts the segments and checkpoints in `directory` from the page cache (WP3).
///
/// # Errors
/// The first sync that failed. It must be reported: Linux reports a failed writeback only once, and
/// once the pages are evicted, a lost tail would look like the end of the log.
pub async fn distrust(io: &Io, directory: &Path) -> Result<(), OpenError> {
    let mut result = Ok(());
    let names = io.disk().read_dir(directory).await.unwrap_or_default();
    for name in names.iter().filter(|name| is_segment(name) || is_checkpoint(name)) {
        let path = directory.join(name);
        let opened = io.disk().open(&path, OpenFlags::READ_DIRECT).await;
        if let Some(file) = opened.ok().filter(File::is_direct) {
            // Sync first: a restored file may have dirty pages, which cannot be evicted.
            result = result.and(file.sync().await.map_err(io_error(&path)));
            file.evict().await;
        }
    }
    result
}
