//! The paths that a store of layouts 1 to 5 has until it moves into `member/`.
//!
//! `config::keyspace::current_path` translates old paths in flags and in the records of WAL
//! directories. It cannot be here, because `config` is a lower layer, and needs the translated
//! paths to check that no two keyspaces share a directory.

use std::path::{Path, PathBuf};

use super::{has_moved_in, leftovers, locate};
use crate::config::Config;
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
