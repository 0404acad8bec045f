//! Translates between the paths of layouts 1 to 5, where `keyspaces/` is directly in the data
//! directory, and those in `member/`. Flags and the records of WAL directories may hold either.

use std::path::{Path, PathBuf};

use super::{has_moved_in, leftovers, locate};
use crate::config::{Config, resolve_path};
use crate::disk::data_dir::marker::MARKER;
use crate::disk::data_dir::{KEYSPACES, MEMBER};

/// Where the keyspaces of `data_dir` are before the migration.
#[must_use]
pub fn old_keyspaces(data_dir: &Path) -> PathBuf {
    data_dir.join(KEYSPACES)
}

/// Where the marker of `data_dir` is before the migration. `None` if it is that of an unfinished
/// store, which only its removal locks.
#[must_use]
pub fn old_marker(data_dir: &Path) -> Option<PathBuf> {
    (!leftovers::exist(data_dir)).then(|| data_dir.join(MARKER))
}

/// Translates a path into the old `keyspaces/` folder to its new place in `member/`, if the folder
/// has moved. Any other path is returned as it is.
#[must_use]
pub fn current(path: &Path) -> PathBuf {
    let has_moved = |data_dir: &Path| data_dir.join(MEMBER).is_dir();
    match in_member(path) {
        Some((data_dir, moved)) if !data_dir.join(KEYSPACES).exists() && has_moved(data_dir) => {
            moved
        }
        _ => path.to_owned(),
    }
}

/// As `current`, for a path in the settings of the server on `data_dir`. A path into that
/// directory is always translated, because the start is going to move the folder.
#[must_use]
pub fn configured(data_dir: &Path, path: &Path) -> PathBuf {
    let is_own = |found: &Path| resolve_path(&found.join(".")) == resolve_path(data_dir);
    match in_member(path) {
        Some((found, moved)) if is_own(found) => moved,
        _ => current(path),
    }
}

/// `config` with the paths that its keyspaces have until the migration.
#[must_use]
pub fn config_before(config: &Config) -> Config {
    let (mut before, data_dir) = (config.clone(), &config.data_dir);
    let (outer, inner) = (old_keyspaces(data_dir), data_dir.join(MEMBER).join(KEYSPACES));
    if !locate(data_dir).must_move || !outer.exists() || has_moved_in(data_dir) {
        return before;
    }
    let keyspaces = before.keyspaces.iter_mut();
    let paths = keyspaces.flat_map(|it| it.wal_dir.iter_mut().chain([&mut it.directory]));
    for path in paths.chain(&mut before.wal_dir) {
        if let Ok(rest) = path.strip_prefix(&inner) {
            *path = outer.components().chain(rest.components()).collect();
        }
    }
    before
}

/// If `path` leads through a folder `keyspaces`, returns that folder's parent, and the path with
/// `member/` inserted.
fn in_member(path: &Path) -> Option<(&Path, PathBuf)> {
    let folder = path.ancestors().find(|ancestor| ancestor.ends_with(KEYSPACES))?;
    let (data_dir, rest) = (folder.parent()?, path.strip_prefix(folder).ok()?);
    let mut moved = data_dir.join(MEMBER).join(KEYSPACES);
    moved.extend(rest);
    Some((data_dir, moved))
}
