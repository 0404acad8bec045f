//! Keeps a release from opening a store that it does not understand. The *marker*, a file named
//! `ringbolt`, identifies a store as ours and gives the version of its layout:
//!
//! ```text
//! ringbolt data 8\n
//! ```
//!
//! `migration` lists the layouts.
//!
//! A process that uses or changes the store holds a lock on the marker. So it is overwritten in
//! place or renamed, and never replaced.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use ringbolt_engine::store::ACCEPT_LOSS_FILE;
use ringbolt_io::process;

use super::pairing::{PENDING, UNFINISHED};
use super::{DirectoryState, KEYSPACES, migration};
use crate::config::keyspace::DEFAULT_NAME;
use crate::limits::MARKER_BYTES_MAX;
use crate::process::fatal::{io_error_text, quoted};

/// The name of the marker file, which identifies a store and gives the version of its layout.
pub const MARKER: &str = "ringbolt";
/// The contents of the marker file while a restore or an import writes the store.
pub(super) const UNFINISHED_TEXT: &str = "ringbolt unfinished\n";
const PREFIX: &str = "ringbolt data ";
/// The oldest layout.
const LAYOUT_FIRST: u32 = 1;
/// The layout that this release writes.
pub(super) const LAYOUT: u32 = 8;

/// The text that this release writes.
pub(super) fn current_text() -> String {
    format!("{PREFIX}{LAYOUT}\n")
}

/// Whether the marker in `folder` says that its store is incomplete.
#[must_use]
pub fn is_unfinished(folder: &Path) -> bool {
    process::read_text(&folder.join(MARKER), MARKER_BYTES_MAX)
        .is_ok_and(|text| text == UNFINISHED_TEXT)
}

/// Whether the marker at `path` is damaged or of a later release, which no second attempt changes.
pub(super) fn is_unusable(path: &Path) -> bool {
    match process::read_text(path, MARKER_BYTES_MAX) {
        Ok(text) => {
            text != UNFINISHED_TEXT && !matches!(layout(&text), Some(LAYOUT_FIRST..=LAYOUT))
        }
        Err(error) => error.kind() == ErrorKind::InvalidData,
    }
}

fn layout(text: &str) -> Option<u32> {
    text.strip_prefix(PREFIX)?.trim().parse().ok()
}

/// The state of the store whose marker belongs in `folder`: `data_dir` or its `member/`. The
/// advice for a damaged marker is to write the layout `expected`.
pub(super) fn read(
    data_dir: &Path,
    folder: &Path,
    expected: u32,
) -> Result<DirectoryState, String> {
    let (shown, path) = (data_dir.display(), folder.join(MARKER));
    let name = path.strip_prefix(data_dir).unwrap_or(&path).display();
    let has_keyspaces = folder.join(KEYSPACES).exists();
    let text = match process::read_text(&path, MARKER_BYTES_MAX) {
        Ok(text) => text,
        // A missing marker is tolerated, because the files of the keyspaces have checksums and
        // versions of their own.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(default_store(folder)),
        // Invalid UTF-8 is reported below as a damaged marker.
        Err(error) if error.kind() == ErrorKind::InvalidData => "binary data".to_owned(),
        Err(error) => return Err(io_error_text(&path, &error)),
    };
    // The marker has no checksum, so one flipped bit can look like another layout. The text avoids
    // characters that the JSON log escapes.
    let repair = format!(
        "If no later release ever ran here, only the file {name} is damaged; write it anew with: \
         echo {PREFIX}{expected} > {}",
        quoted(&path)
    );
    match layout(&text) {
        None if text == UNFINISHED_TEXT => Err(format!(
            "data directory {shown}: a restore or an import into it did not finish; run that \
             command again"
        )),
        Some(old) if !has_keyspaces && migration::checks::requires_keyspaces(old) => Err(format!(
            "data directory {shown}: the file {name} says layout {old}, but {KEYSPACES}/ is \
             missing. Restore it from a copy, or start with another --data-dir; if a later release \
             wrote this directory, start that release"
        )),
        // A marker alone does not count as a store, so the bootstrap flags are validated on every
        // start until one exists.
        Some(LAYOUT_FIRST..=LAYOUT) => Ok(default_store(folder)),
        // The first start failed before it wrote the marker's text, for example with ENOSPC.
        None if text.is_empty() && !has_keyspaces => Ok(DirectoryState::Empty),
        Some(later) if later > LAYOUT => Err(format!(
            "data directory {shown}: the file {name} says layout {later}, which a later release \
             wrote; this one knows up to {LAYOUT}. Start that release, or another --data-dir. \
             {repair}"
        )),
        _ => Err(format!(
            "data directory {shown}: the file {name} is damaged (expected \"{PREFIX}{expected}\", \
             found {text:?}). {repair}"
        )),
    }
}

/// Whether the default keyspace in `folder` has a store.
pub(super) fn default_store(folder: &Path) -> DirectoryState {
    let is_preliminary =
        |name: &String| [PENDING, UNFINISHED, ACCEPT_LOSS_FILE].contains(&name.as_str());
    match process::list(&folder.join(KEYSPACES).join(DEFAULT_NAME)) {
        Ok(names) if names.iter().flatten().all(is_preliminary) => DirectoryState::Empty,
        // If the directory cannot be listed, the engine reports that when it opens the store.
        _ => DirectoryState::Member,
    }
}

/// Opens the marker at `path`, or creates it empty.
pub(super) fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Opens or creates the marker in `folder` of `data_dir`, and locks it until it is closed.
pub(super) fn open_locked(data_dir: &Path, folder: &Path) -> Result<File, String> {
    let path = folder.join(MARKER);
    let file = open(&path).map_err(|error| io_error_text(&path, &error))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(format!("{} is in use by another process; stop that first", data_dir.display()))
        }
        Err(TryLockError::Error(error)) => Err(io_error_text(&path, &error)),
        Ok(()) => Ok(file),
    }
}

/// Durably makes `text` the text of the marker at `path`. If the old text is longer, the new one is
/// padded with spaces until the file is truncated, so that a crash leaves a marker that reads as
/// either the old or the new text.
pub(super) fn write(path: &Path, text: &str) -> io::Result<()> {
    let file = open(path)?;
    // An intact marker is not rewritten, but a killed process may have written it without a sync.
    if !process::read_text(path, MARKER_BYTES_MAX).is_ok_and(|old| old == text) {
        let width = usize::try_from(file.metadata()?.len()).unwrap_or(0).min(MARKER_BYTES_MAX);
        file.write_all_at(format!("{text:<width$}").as_bytes(), 0)?;
        file.sync_all()?;
        file.set_len(text.len() as u64)?;
    }
    file.sync_all()
}
