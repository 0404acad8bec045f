//! Keeps a wrong path from founding an empty store beside the one that was meant.
//!
//! If `--data-dir` is one level too high or too low, the server would find no store, and serve an
//! empty one as if all data had been deleted. So a start first looks for a store nearby.
//!
//! - NB1 Only a directory without a store is refused, and only for files that can be seen.
//! - NB2 Siblings do not count, and neither does a renamed `member/` or a folder that was set
//!   aside.
//! - NB3 A member that joins a cluster founds no store, and a keyspace in memory mode always starts
//!   empty. So both are refused only inside the files of another store.
//!
//! `server/tests/nearby.rs` tests the rules, and takes the steps in the refusals.

use std::path::{Path, PathBuf};

use ringbolt_engine::store::ACCEPT_LOSS_FILE;

use super::pairing::Listing;
use super::{DirectoryState, KEYSPACES, MEMBER, etcd, is_beside_store, kept};
use super::{migration, started, teardown, unpaired};
use crate::config::keyspace::{self, DEFAULT_NAME, Fsync, Keyspace};
use crate::config::{Config, Personality, resolve_path};
use crate::process::fatal::{Kind, Refusal, quoted};

/// Checks the surroundings of a data directory in the state `found`, and those of each keyspace.
///
/// # Errors
/// A start would found an empty store. The text names the other one, and how to get either.
pub fn check(config: &Config, found: DirectoryState) -> Result<(), Refusal> {
    check_all(&migration::paths::config_before(config), found == DirectoryState::Empty)
        .map_err(|error| Kind::DataDirectory.failed(error))
}

fn check_all(config: &Config, is_empty: bool) -> Result<(), String> {
    if is_empty {
        check_not_inside(&config.data_dir)?;
        if config.cluster.is_joining() {
            return Ok(());
        }
        if config.default_keyspace().fsync != Fsync::Memory {
            check_data_dir(config)?;
        }
    }
    let mut stored = config.keyspaces.iter().filter(|keyspace| keyspace.fsync != Fsync::Memory);
    stored.try_for_each(|keyspace| check_keyspace(config, keyspace))
}

/// Refuses a `data_dir` that is the folder `member/` of etcd or Ringbolt, or a part of one.
pub(super) fn check_not_inside(data_dir: &Path) -> Result<(), String> {
    // `member` may be a link to a folder of another name.
    let path = std::path::absolute(data_dir).ok().filter(|path| path.ends_with(MEMBER));
    let path = path.unwrap_or_else(|| resolve_path(data_dir));
    let is_part = |folder: &Path| {
        let parts = [KEYSPACES, etcd::SNAP, etcd::WAL];
        folder == path || parts.iter().any(|name| path.starts_with(folder.join(name)))
    };
    let Some(folder) = path.ancestors().find(|it| is_part(it) && is_member_folder(it)) else {
        return Ok(());
    };
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    let is_kept = kept::is_etcd_name(&name);
    let parent = folder.ancestors().skip(1).find(|parent| !is_kept || !parent.ends_with(MEMBER));
    let next = match parent.filter(|_| name == MEMBER || is_kept) {
        Some(parent) => format!("start with --data-dir={}", quoted(parent)),
        None => {
            let mut names = Listing::of(folder)?.names;
            names.retain(|name| name != MEMBER && !is_beside_store(name));
            let names = Vec::from_iter(names.iter().map(|name| quoted(&folder.join(name))));
            let (flag, member) = (quoted(folder), quoted(&folder.join(MEMBER)));
            format!(
                "start with --data-dir={flag} once the files are in their place. Move them with: \
                 mkdir -p {member} && mv {} {member}",
                names.join(" ")
            )
        }
    };
    Err(format!(
        "{} holds files of a store's folder {MEMBER}/, and is not a data directory; {next}",
        data_dir.display()
    ))
}

fn check_data_dir(config: &Config) -> Result<(), String> {
    let data_dir = &config.data_dir;
    // If this folder exists, an empty store is intended: an interrupted first start has made it, or
    // the operator has, as the refusal below advises.
    let request = keyspace::directory(data_dir, DEFAULT_NAME);
    if request.is_dir() {
        return Ok(());
    }
    let defaults = [Personality::Etcd, Personality::Ringbolt]
        .map(|personality| data_dir.with_extension(personality.name()));
    let defaults = defaults.into_iter().filter(|_| config.data_dir_is_default);
    let stores = defaults.chain(neighbors(data_dir)).filter(|path| is_data_dir(path));
    // A nearby store is no mistake if it is configured as a further keyspace, as a restored data
    // directory may be.
    let is_served =
        |store: &PathBuf| is_configured(config, &keyspace::directory(store, DEFAULT_NAME));
    let stores = Vec::from_iter(stores.filter(|store| !is_served(store)).map(|it| quoted(&it)));
    if stores.is_empty() {
        return Ok(());
    }
    Err(format!(
        "data directory {} has no store, but there is one in {}; if that is this member's, start \
         with --data-dir={}. Otherwise ask for an empty store, as the server's user, with: \
         mkdir -p -m 700 {}",
        data_dir.display(),
        stores.join(" and in "),
        stores.join(" or --data-dir="),
        quoted(&request)
    ))
}

fn check_keyspace(config: &Config, keyspace: &Keyspace) -> Result<(), String> {
    let (name, directory) = (&keyspace.name, &keyspace.directory);
    if is_keyspace(directory) || directory.join(ACCEPT_LOSS_FILE).exists() {
        return Ok(());
    }
    // Also look deeper: the path may name a whole data directory, or `cp` may have put `keyspaces/`
    // into itself.
    let is_outside = unpaired::is_outside(config, keyspace);
    let folders = match is_outside {
        true => vec![directory.join(MEMBER).join(KEYSPACES), directory.join(KEYSPACES)],
        false => vec![directory.with_file_name(KEYSPACES)],
    };
    let names = [name.as_str()].into_iter().chain(is_outside.then_some(DEFAULT_NAME));
    let deeper = names.flat_map(|name| folders.iter().map(move |folder| folder.join(name)));
    let mut near = neighbors(directory).chain(deeper);
    let Some(found) = near.find(|path| is_keyspace(path) && !is_configured(config, path)) else {
        return Ok(());
    };
    let (from, to) = (quoted(&found), quoted(directory));
    let next = if is_outside {
        format!(
            "if that is this keyspace's, start with data-dir={from} in its --keyspace. Otherwise \
             go on without it with: {}",
            started::accept_loss_command(directory)
        )
    } else {
        let mut names = Listing::of(&found)?.names;
        names.retain(|name| found.join(name).is_file());
        let files = Vec::from_iter(names.iter().map(|name| quoted(&found.join(name)))).join(" ");
        format!(
            "for an empty keyspace, move those files out of the data directory. Serve them with: \
             mkdir -p {to} && mv {files} {to} && sync"
        )
    };
    Err(format!("keyspace {name}: {to} has no store, but there is one in {from}; {next}"))
}

/// The entries of `directory` that were not set aside (NB2), and its parent.
fn neighbors(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let is_aside = |name: &str| {
        name.starts_with(kept::SET_ASIDE) || kept::is_etcd_name(name) || unpaired::is_unpaired(name)
    };
    let names = Listing::of(directory).map(|listing| listing.names).unwrap_or_default();
    let below = names.into_iter().filter(move |name| !is_aside(name));
    let parent = resolve_path(directory).parent().map(Path::to_owned);
    below.map(|name| directory.join(name)).chain(parent)
}

fn is_configured(config: &Config, directory: &Path) -> bool {
    config.keyspaces.iter().any(|it| resolve_path(&it.directory) == resolve_path(directory))
}

/// Whether a start on `path` would find a store, of etcd or of any layout.
fn is_data_dir(path: &Path) -> bool {
    migration::checks::is_old_data_dir(path)
        || is_member_folder(&path.join(MEMBER))
        || teardown::withheld_folder(path).is_some()
}

pub(super) fn is_member_folder(path: &Path) -> bool {
    path.join(etcd::DB).is_file() || (etcd::is_kept_out(path) && has_keyspace(path))
}

pub(super) fn has_keyspace(folder: &Path) -> bool {
    Listing::below(&folder.join(KEYSPACES)).iter().any(Listing::is_keyspace)
}

fn is_keyspace(path: &Path) -> bool {
    Listing::of(path).is_ok_and(|listing| listing.is_keyspace())
}
