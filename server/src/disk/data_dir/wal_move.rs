//! Moves the WAL of a restored or converted store into its separate WAL directory.
//!
//! A conversion, or a restore without `--wal-dir`, writes the WAL inside `member/`. That folder is
//! then complete wherever it is put. If the first start has `--wal-dir`, it moves the WAL out:
//!
//! ```text
//! wal-dir.pending ─► data-dir ─► copy the files ─► rename to wal-dir ─► remove the originals
//! ```
//! Before the rename, the original files are the WAL, and after it the copies are. No server has
//! opened either, so they are equal, and the next start can repeat any step.

use std::fs::{self, File};
use std::path::Path;

use super::files;
use super::pairing::{self, Listing, PENDING, WAL_RECORD};
use crate::process::fatal::io_error_text;

/// Copies the WAL of `data` into `wal`, and finishes the move. The caller holds the lock of `wal`,
/// and has written the first two records.
pub fn run(data: &Listing, wal: &Path) -> Result<(), String> {
    for name in data.wal_files() {
        let (from, to) = (data.path.join(name), wal.join(name));
        let copied = fs::copy(from, &to).and_then(|_| File::open(&to)?.sync_all());
        copied.map_err(|error| io_error_text(&to, &error))?;
    }
    files::sync_directory(wal)?;
    finish(data)
}

/// Commits the move by renaming the pending record, and removes the original WAL files from `data`.
pub fn finish(data: &Listing) -> Result<(), String> {
    pairing::rename(&data.path, PENDING, WAL_RECORD)?;
    data.wal_files().try_for_each(|name| pairing::remove(&data.path, name))
}
