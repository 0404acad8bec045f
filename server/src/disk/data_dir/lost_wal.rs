//! A keyspace whose separate WAL is gone for good, as with the disk that it was on.

use std::path::Path;

use super::pairing::{ADOPT, DATA_RECORD, Listing, WAL_RECORD};
use super::wal_dir;
use crate::process::fatal::{quoted, recover_command};

/// The last sentences of the refusal of an outdated WAL.
pub const RETURNED: &str = "If it is back after a repair without it, its mount may hide the \
    current WAL. Keep its files: they may be the only copy of the writes that the \
    repair gave up";

/// Whether a new WAL for `data` may begin in `wal`: that directory is no other store's, and the
/// recorded one does not have the WAL of `data` either.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn is_lost(data: &Listing, wal: &Path) -> Result<bool, String> {
    let (Some(ours), wal) = (data.record(WAL_RECORD)?, Listing::of(wal)?) else { return Ok(false) };
    let is_free = wal.record(DATA_RECORD)?.is_none_or(|theirs| theirs.id == ours.id);
    // A dead disk may not even be listed.
    let is_elsewhere = Listing::of(&ours.path).is_ok_and(|last| {
        let back = last.record(DATA_RECORD).ok().flatten();
        last.has_wal() && back.is_none_or(|back| back.points_to(&data.path))
    });
    Ok(is_free && !is_elsewhere && !wal.has_wal() && !wal.is_keyspace())
}

/// Keeps a new WAL out of `wal` if the WAL of `data` is in a folder of it, as in a `--wal-dir`.
///
/// # Errors
/// There is such a folder, or the record of `data` cannot be read.
pub fn refuse_parent(data: &Listing, wal: &Path) -> Result<(), String> {
    let Some(ours) = data.record(WAL_RECORD)? else { return Ok(()) };
    let is_ours = |folder: &Listing| {
        folder.has_wal() && matches!(folder.record(DATA_RECORD), Ok(Some(it)) if it.id == ours.id)
    };
    let Some(folder) = Listing::below(wal).into_iter().find(is_ours) else { return Ok(()) };
    Err(format!(
        "the WAL is in {}; nothing was changed. Name that folder with --wal-directory",
        quoted(&folder.path)
    ))
}

/// Whether `wal` holds a WAL of `data`, which has used another one since.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn is_outdated(data: &Listing, wal: &Path) -> Result<bool, String> {
    let (Some(ours), wal) = (data.record(WAL_RECORD)?, Listing::of(wal)?) else { return Ok(false) };
    let theirs = wal.record(DATA_RECORD)?;
    let is_behind = theirs.is_some_and(|it| it.id == ours.id && it.generation < ours.generation);
    Ok(is_behind && wal.has_wal() && !data.has(ADOPT))
}

/// Keeps a command from changing an outdated WAL, or from taking its state for the newest.
///
/// # Errors
/// `wal` is outdated, or cannot be read.
pub fn refuse_outdated(data: &Listing, wal: &Path) -> Result<(), String> {
    if !is_outdated(data, wal)? {
        return Ok(());
    }
    Err(format!(
        "WAL directory {} is an outdated copy; put the current WAL in its place. {RETURNED}. If \
         the current WAL is gone, save what is left with `ringbolt snapshot save FILE --data-dir \
         DATA_DIR --keyspace NAME --wal-dir {} --accept-loss`",
        wal.display(),
        quoted(wal)
    ))
}

/// The last sentence of the refusal of an empty WAL directory; none if the WAL is known to exist.
#[must_use]
pub fn advice(data: &Listing, wal: &Path) -> String {
    match is_lost(data, wal) {
        Ok(true) if data.has_checkpoint() => format!(
            ". If the WAL is lost for good, give up what follows the last checkpoint with `{}`",
            recover_command(&data.path, Some(wal))
        ),
        Ok(true) => format!(
            ". There is no checkpoint, so if the WAL is lost for good, restore a backup, or move \
             {} away to start empty",
            quoted(&data.path)
        ),
        _ => String::new(),
    }
}

/// Creates `wal` and pairs it with `data`. If the lost WAL returns, it is an outdated copy.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn replace(data: &Listing, wal: &Path) -> Result<(), String> {
    let Some(ours) = data.record(WAL_RECORD)? else { return Ok(()) };
    wal_dir::lock(wal)?;
    wal_dir::write_records(&data.path, wal, ours.id, ours.generation.saturating_add(1))
}
