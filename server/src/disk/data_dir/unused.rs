//! Warns about data on disk that the settings do not serve, and about WAL directory settings that
//! have no effect. Neither stops a start, so without a warning the operator might not notice that a
//! keyspace is missing from the flags, or that the WAL is not on the intended disk.

use std::path::PathBuf;

use super::pairing::{DATA_RECORD, Listing, WAL_RECORD};
use super::verdict::WalFacts;
use super::{migration, wal_dir};
use crate::config::keyspace::Fsync;
use crate::config::notice::Notice;
use crate::config::{Config, resolve_path};
use crate::process::fatal::quoted;

/// Returns a warning for each unserved keyspace, unused WAL directory and ineffective setting.
#[must_use]
pub fn notices(config: &Config) -> Vec<Notice> {
    let (config, mut notices) = (&migration::paths::config_before(config), Vec::new());
    let directories = wal_dir::keyspace_directories(config);
    let mut known: Vec<PathBuf> = directories.iter().map(|path| resolve_path(path)).collect();
    for found in Listing::below(&migration::locate(&config.data_dir).keyspaces) {
        if found.is_keyspace() && !known.contains(&resolve_path(&found.path)) {
            let wal = found.record(WAL_RECORD).ok().flatten().map(|record| record.path);
            known.extend(wal.clone());
            notices.push(unserved_keyspace(config, &found, wal));
        }
    }
    for found in config.wal_dir.iter().flat_map(|root| Listing::below(root)) {
        if found.has(DATA_RECORD) && found.has_wal() && !known.contains(&resolve_path(&found.path))
        {
            let next = "name its keyspace with --keyspace, or delete it if no server uses it";
            let path = found.path.display().to_string();
            let fields = vec![("directory", path.into()), ("next-step", next.into())];
            notices.push(Notice::warn("found a WAL directory that no keyspace uses", fields));
        }
    }
    let default = config.default_keyspace();
    let is_inside = config.wal_dir.is_some() && wal_dir::root(config).is_none();
    if is_inside && default.fsync != Fsync::Memory && wal_dir::path(config, default).is_none() {
        let fields = vec![("wal-in", default.directory.display().to_string().into())];
        notices.push(Notice::warn("wal-dir inside member/ has no effect on this store", fields));
    }
    let is_all_memory = config.keyspaces.iter().all(|keyspace| keyspace.fsync == Fsync::Memory);
    for keyspace in config.keyspaces.iter().filter(|keyspace| keyspace.fsync == Fsync::Memory) {
        if keyspace.wal_dir.is_some() || (is_all_memory && config.wal_dir.is_some()) {
            let fields = vec![("keyspace", keyspace.name.as_str().into())];
            notices.push(Notice::warn("wal-dir has no effect with fsync=memory", fields));
        }
    }
    notices
}

fn unserved_keyspace(config: &Config, found: &Listing, wal: Option<PathBuf>) -> Notice {
    let name = found.path.file_name().unwrap_or_default().to_string_lossy();
    let directory = quoted(&found.path);
    // If this directory is a copy, the recorded WAL is the original's: do not advise deleting it.
    let wal = wal.filter(|wal| WalFacts::read(wal, &found.path).is_ok_and(|it| it.was_used_here()));
    let (part, also) = wal.map_or_else(Default::default, |wal| {
        (format!(",wal-dir={}", quoted(&wal)), format!(" {}", quoted(&wal)))
    });
    let serve = match config.keyspaces.iter().any(|keyspace| keyspace.name == name) {
        true => format!("by removing data-dir= from --keyspace {name}"),
        false => format!("with --keyspace={name},listen-client-urls=<URL>{part}"),
    };
    let fields = vec![
        ("keyspace", name.as_ref().into()),
        ("directory", found.path.display().to_string().into()),
        (
            "next-step",
            format!("serve it {serve}, or delete it with: rm -r {directory}{also}").into(),
        ),
    ];
    Notice::warn("found keyspace data that no --keyspace names; it is not served", fields)
}
