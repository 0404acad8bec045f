//! File operations that the steps on a data directory share. Errors have advice for the operator.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringbolt_engine::is_reserve;
use ringbolt_io::{is_disk_full, process};

use super::limits::RESERVE_BORROWED_BYTES;
use super::pairing::Listing;
use super::{KEYSPACES, MEMBER, migration};
use crate::config::resolve_path;
use crate::process::fatal::io_error_text;

/// Makes the entries of a directory durable. A directory that we may not read cannot be synced, and
/// is skipped.
pub fn sync_directory(path: &Path) -> Result<(), String> {
    match File::open(path).and_then(|directory| directory.sync_all()) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        synced => synced.map_err(|error| io_error_text(path, &error)),
    }
}

/// Syncs `directories`, the folders in them, and those above them on the same file system.
///
/// A process that was killed between a change and its sync leaves a name that is visible but not
/// durable. The next one skips that step, so it calls this before it builds on what it sees.
pub fn sync_inherited<'a>(directories: impl IntoIterator<Item = &'a Path>) {
    let device = |path: &Path| path.metadata().ok().filter(|it| it.is_dir()).map(|it| it.dev());
    let mut all = BTreeSet::new();
    for directory in directories.into_iter().map(resolve_path) {
        let own = directory.ancestors().find_map(device);
        let below = Listing::below(&directory).into_iter().map(|folder| folder.path);
        let around = below.chain(directory.ancestors().map(Path::to_owned));
        all.extend(around.filter(|path| device(path) == own));
    }
    // Errors are ignored: most of these directories were never changed, and may be read-only. A
    // later write reports a failing disk.
    all.iter().for_each(|path| drop(sync_directory(path)));
}

/// Durably gives `from` the name `to`, which must be free or an empty folder.
pub fn rename(from: &Path, to: &Path) -> Result<(), String> {
    assert!(to.is_dir() || to.symlink_metadata().is_err(), "{} is overwritten", to.display());
    process::rename(from, to).map_err(|error| io_error_text(from, &error))?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync_directory)
}

/// Removes a file, if it exists. A folder stays.
pub fn remove_file(path: &Path) -> Result<(), String> {
    match fs::remove_file(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {
            Ok(())
        }
        removed => removed.map_err(|error| io_error_text(path, &error)),
    }
}

/// Removes a folder that has only folders below it, down to `depth` levels. A file is an error.
pub fn remove_empty_folders(path: &Path, depth: usize) -> Result<(), String> {
    for name in Listing::of(path)?.names.iter().filter(|_| depth > 0) {
        remove_empty_folders(&path.join(name), depth - 1)?;
    }
    fs::remove_dir(path).map_err(|error| io_error_text(path, &error))
}

/// A path in `directory` that is free: `prefix`, and a number above those that are there.
pub fn numbered(directory: &Path, prefix: &str) -> PathBuf {
    let names = process::list(directory).ok().flatten().unwrap_or_default();
    let numbers = names.iter().filter_map(|name| name.strip_prefix(prefix)?.parse::<u32>().ok());
    let number = numbers.max().map_or(1, |highest| u64::from(highest) + 1);
    directory.join(format!("{prefix}{number}"))
}

/// Runs `step`, which needs a few disk blocks for `path`. If the disk is full, it shrinks a reserve
/// file of the stopped store in `data_dir` and tries again. A reserve only holds space for the next
/// checkpoint, and grows back when there is room.
pub fn with_room(
    data_dir: &Path,
    path: &Path,
    step: impl Fn() -> io::Result<()>,
) -> Result<(), String> {
    match step() {
        Err(error) if is_disk_full(&error) && shrink_reserve(data_dir) => step(),
        result => result,
    }
    .map_err(|error| io_error_text(path, &error))
}

fn shrink_reserve(data_dir: &Path) -> bool {
    let folders =
        [migration::paths::old_keyspaces(data_dir), data_dir.join(MEMBER).join(KEYSPACES)];
    let keyspaces: Vec<_> = folders.iter().flat_map(|folder| Listing::below(folder)).collect();
    let shrink = |path: PathBuf| -> io::Result<bool> {
        let file = File::options().write(true).open(path)?;
        let metadata = file.metadata()?;
        // After a power loss, a reserve can be a hard link to a checkpoint, which must not be
        // truncated.
        if metadata.nlink() > 1 || metadata.dev() != data_dir.metadata()?.dev() {
            return Ok(false);
        }
        file.set_len(metadata.len().saturating_sub(RESERVE_BORROWED_BYTES))?;
        file.sync_all().map(|()| metadata.blocks() > 0)
    };
    keyspaces.iter().any(|keyspace| {
        let mut reserves = keyspace.names.iter().filter(|name| is_reserve(name));
        reserves.any(|name| shrink(keyspace.path.join(name)).unwrap_or(false))
    })
}
