//! Checks that `--directory` names a keyspace's directory, and explains the mistake if it does not.

use std::path::{Path, PathBuf};

use crate::disk::data_dir::pairing::{DATA_RECORD, Listing};
use crate::disk::data_dir::{KEYSPACES, MEMBER, etcd, migration};
use crate::process::fatal::preview_command;

/// Checks that `directory` is a keyspace's.
///
/// # Errors
/// The directory is not a keyspace's. The message says what it is, and suggests only a dry run on
/// the right directory, because the operator has not accepted a loss there.
pub(super) fn check(directory: &Path) -> Result<(), String> {
    let shown = directory.display();
    if !directory.is_dir() {
        return Err(match directory.try_exists() {
            Ok(true) => format!("{shown} is not a directory; {}", general_hint()),
            Ok(false) => format!("{shown} does not exist; {}", general_hint()),
            Err(error) => crate::process::fatal::io_error_text(directory, &error),
        });
    }
    let found = Listing::of(directory)?;
    if found.is_keyspace() { Ok(()) } else { Err(explain(&found)) }
}

fn general_hint() -> String {
    format!(
        "name the directory of one keyspace: {}",
        preview_command("DATA_DIR/member/keyspaces/default".as_ref())
    )
}

/// The error for a directory that is not a keyspace's: what it is, and which directory to name.
fn explain(found: &Listing) -> String {
    let shown = found.path.display();
    let owner = |wal: &Listing| Some(wal.record(DATA_RECORD).ok()??.path);
    let keyspaces = |parent: &Path| -> Vec<PathBuf> {
        let below = Listing::below(parent).into_iter();
        below.filter(Listing::is_keyspace).map(|keyspace| keyspace.path).collect()
    };
    let below = Listing::below(&found.path);
    let store = migration::locate(&found.path).keyspaces;
    let nested = migration::locate(&found.path.join(MEMBER)).keyspaces;
    let (what, directories) = if found.has(DATA_RECORD) {
        ("is a WAL directory", owner(found).into_iter().collect())
    } else if found.path.ends_with(MEMBER) && found.path.join(KEYSPACES).is_dir() {
        ("holds a whole store", keyspaces(&found.path.join(KEYSPACES)))
    } else if store.is_dir() {
        ("is a data directory", keyspaces(&store))
    } else if below.iter().any(Listing::is_keyspace) {
        ("holds the directories of keyspaces", keyspaces(&found.path))
    } else if below.iter().any(|wal| wal.has(DATA_RECORD)) {
        ("is a WAL directory", below.iter().filter_map(owner).collect())
    } else if nested.is_dir() {
        ("holds a store one level too deep", keyspaces(&nested))
    } else if etcd::is_present(&found.path) || found.has_etcd_wal() {
        return format!("{shown} belongs to etcd; repair it with etcdutl, or start to convert it");
    } else if found.names.is_empty() {
        ("is empty", Vec::new())
    } else {
        ("holds no WAL and no checkpoint", Vec::new())
    };
    if directories.is_empty() {
        return format!("{shown} {what}; nothing was changed; {}", general_hint());
    }
    let commands: Vec<String> = directories.iter().map(|path| preview_command(path)).collect();
    format!(
        "{shown} {what}; nothing was changed; name the directory of the keyspace that does not \
         start:\n  {}",
        commands.join("\n  ")
    )
}
