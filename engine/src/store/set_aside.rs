//! Keeps the old files of a member that replaces its data with that of its peers.
//!
//! The files are damaged or outdated, but they may still be the only copy of some writes. So they
//! are not deleted, but moved to a folder `set-aside-N` in their directory.
//!
//! The last step puts a copy of the file `members` into the folder in the keyspace's directory,
//! which shows that the move is complete. If an operator moves the files back, they are the same
//! store as before.
//!
//! Invariants:
//! - AS1 No segment and no checkpoint is replaced or deleted when it is set aside.
//! - AS2 A folder is deleted only if it has the file `held-by-peers`, and only once the new data is
//!   durable and lacks nothing that the folder's copy of `members` records. Otherwise it stays.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ringbolt_io::{Io, OpenFlags};

use super::config::{OpenError, ReplicaConfig};
use super::member_file::{MEMBER_FILE, MemberFile, Phase, Replacement};
use super::storage::wal_config;
use crate::{checkpoint, space, wal};

const PREFIX: &str = "set-aside-";
const HELD_BY_PEERS: &str = "held-by-peers";

/// Whether `name` is that of a folder with files that were set aside.
#[must_use]
pub fn is_set_aside(name: &str) -> bool {
    number_of(name).is_some()
}

fn number_of(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

fn is_data(name: &str) -> bool {
    wal::is_segment(name) || checkpoint::is_checkpoint(name)
}

/// The separate WAL directory, if there is one, and then the keyspace's directory.
fn directories(config: &ReplicaConfig) -> impl Iterator<Item = &Path> {
    config.wal_directory.iter().map(|wal| &*wal.path).chain([&*config.directory])
}

async fn list(io: &Io, directory: &Path) -> io::Result<Vec<String>> {
    match io.disk().read_dir(directory).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed,
    }
}

/// All folders, with their numbers.
async fn folders(io: &Io, config: &ReplicaConfig) -> io::Result<Vec<(u32, PathBuf)>> {
    let mut found = Vec::new();
    for directory in directories(config) {
        let names = list(io, directory).await?.into_iter();
        found.extend(names.filter_map(|name| Some((number_of(&name)?, directory.join(name)))));
    }
    Ok(found)
}

/// The size of the files in `directory` that are `wanted`.
async fn bytes_in(io: &Io, directory: &Path, wanted: fn(&str) -> bool) -> io::Result<u64> {
    let mut bytes = 0;
    for name in list(io, directory).await?.iter().filter(|name| wanted(name)) {
        bytes += io.disk().size(&directory.join(name)).await?.unwrap_or(0);
    }
    Ok(bytes)
}

/// The size of the segments and checkpoints in all folders.
pub(crate) async fn bytes(io: &Io, config: &ReplicaConfig) -> io::Result<u64> {
    let mut bytes = 0;
    for (_, folder) in folders(io, config).await? {
        bytes += bytes_in(io, &folder, is_data).await?;
    }
    Ok(bytes)
}

/// Moves the manifest, the segments and the checkpoints of the member `file` to a folder. It can be
/// interrupted and repeated. Returns the name of the folder, if there was data to move.
///
/// # Errors
/// The disk has no room for the `replacement` beside them, or a file cannot be moved.
pub(super) async fn move_files(
    io: &Io,
    config: &ReplicaConfig,
    file: &MemberFile,
    replacement: Replacement,
) -> Result<Option<String>, OpenError> {
    let failed = |source| io_error(config, source);
    let (name, is_begun) = choose_folder(io, config).await.map_err(failed)?;
    if !is_begun && !has_data(io, config).await.map_err(failed)? {
        return remove_manifest(io, config.wal_path()).await.map(|()| None).map_err(failed);
    }
    require_room(io, config, replacement).await?;
    let folder = config.directory.join(&name);
    let moved = async {
        // Create the folder in the keyspace's directory first, because it tells the next attempt
        // which folder was begun.
        create_folder(io, &config.directory, &name).await?;
        for directory in directories(config) {
            move_into(io, directory, &name).await?;
        }
        if replacement.is_held_by_peers {
            io.disk().open(&folder.join(HELD_BY_PEERS), OpenFlags::CREATE).await?;
        }
        MemberFile { phase: Phase::Member, ..file.clone() }.save(io, &folder).await
    };
    moved.await.map_err(failed)?;
    let fate = match replacement.is_held_by_peers {
        true => "they are deleted once this member has caught up",
        false => "they may hold writes that no peer has, and stay until you delete the folder",
    };
    tracing::warn!(folder = %folder.display(), "this member's files are set aside; {fate}");
    Ok(Some(name))
}

/// Checks that the disk has room for `replacement` beside the files to set aside.
///
/// # Errors
/// It has none. The text says how much is needed.
pub(super) async fn require_room(
    io: &Io,
    config: &ReplicaConfig,
    replacement: Replacement,
) -> Result<(), OpenError> {
    match shortage(io, config, replacement).await.map_err(|source| io_error(config, source))? {
        Some(text) => Err(OpenError::Config(text)),
        None => Ok(()),
    }
}

fn io_error(config: &ReplicaConfig, source: io::Error) -> OpenError {
    OpenError::Wal(wal::OpenError::Io { file: config.directory.clone(), source })
}

async fn has_data(io: &Io, config: &ReplicaConfig) -> io::Result<bool> {
    for directory in directories(config) {
        if list(io, directory).await?.iter().any(|name| is_data(name)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Chooses the folder to move the files into. Returns its name, and whether an interrupted attempt
/// has begun to fill it. A folder is never reused if a file in it would be replaced (AS1).
async fn choose_folder(io: &Io, config: &ReplicaConfig) -> io::Result<(String, bool)> {
    let last = folders(io, config).await?.into_iter().map(|(number, _)| number).max().unwrap_or(0);
    let name = format!("{PREFIX}{last}");
    let mut is_begun = list(io, &config.directory).await?.contains(&name);
    for directory in directories(config) {
        let (present, moved) =
            (list(io, directory).await?, list(io, &directory.join(&name)).await?);
        let ends_it = |it: &String| it == MEMBER_FILE || (is_data(it) && present.contains(it));
        is_begun &= !moved.iter().any(ends_it);
    }
    Ok((if is_begun { name } else { format!("{PREFIX}{}", last.saturating_add(1)) }, is_begun))
}

/// The error message if the disk has no room for `replacement` beside the old files. If those stay
/// for good, there must also be room for the next checkpoint.
async fn shortage(
    io: &Io,
    config: &ReplicaConfig,
    replacement: Replacement,
) -> io::Result<Option<String>> {
    if !has_data(io, config).await? {
        return Ok(None);
    }
    // An unfinished checkpoint holds no data, and may take the room that is needed.
    for name in list(io, &config.directory).await?.iter().filter(|it| checkpoint::is_partial(it)) {
        io.disk().remove(&config.directory.join(name)).await?;
        io.disk().sync_dir(&config.directory).await?;
    }
    let copies = if replacement.is_held_by_peers { 1 } else { 2 };
    let store = replacement.bytes.saturating_mul(copies);
    let store = store.saturating_sub(bytes_in(io, &config.directory, space::is_reserve).await?);
    let log = 2 * wal_config(config).segment_bytes_first;
    let needs = match &config.wal_directory {
        Some(wal) if !wal.shares_file_system => vec![(&config.directory, store), (&wal.path, log)],
        _ => vec![(&config.directory, store.saturating_add(log))],
    };
    for (directory, needed) in needs {
        io.disk().create_dir_all(directory).await?;
        let free = io.disk().free_bytes(directory).await?;
        if free < needed {
            return Ok(Some(format!(
                "this member must fetch the store from its peers, but {} has no room for it beside \
                 the old files ({needed} bytes needed, {free} free); no data was deleted; free \
                 space, or move the *.wal and *.checkpoint files to another disk, and start again",
                directory.display()
            )));
        }
    }
    Ok(None)
}

async fn create_folder(io: &Io, directory: &Path, name: &str) -> io::Result<()> {
    io.disk().create_dir_all(&directory.join(name)).await?;
    io.disk().sync_dir(directory).await
}

async fn move_into(io: &Io, directory: &Path, name: &str) -> io::Result<()> {
    let folder = directory.join(name);
    create_folder(io, directory, name).await?;
    for file in list(io, directory).await? {
        if is_data(&file) || file == wal::MANIFEST_FILE {
            io.disk().rename(&directory.join(&file), &folder.join(&file)).await?;
        }
    }
    io.disk().sync_dir(&folder).await?;
    io.disk().sync_dir(directory).await
}

/// Removes the manifest of a WAL without segments, as in memory mode. It holds no data, so it need
/// not be set aside.
async fn remove_manifest(io: &Io, directory: &Path) -> io::Result<()> {
    match io.disk().remove(&directory.join(wal::MANIFEST_FILE)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => io.disk().sync_dir(directory).await,
    }
}

/// The names of the folders whose files the peers held when they were set aside.
pub(crate) async fn held_by_peers(io: &Io, config: &ReplicaConfig) -> io::Result<Vec<String>> {
    let mut held = Vec::new();
    for name in list(io, &config.directory).await?.into_iter().filter(|name| is_set_aside(name)) {
        if io.disk().size(&config.directory.join(&name).join(HELD_BY_PEERS)).await?.is_some() {
            held.push(name);
        }
    }
    Ok(held)
}

/// Keeps a folder from `held_by_peers` for the operator instead of deleting it, because the peers
/// lack some of its data after all.
pub(crate) async fn keep(io: &Io, config: &ReplicaConfig, name: &str) -> io::Result<()> {
    let folder = config.directory.join(name);
    io.disk().remove(&folder.join(HELD_BY_PEERS)).await?;
    io.disk().sync_dir(&folder).await
}

/// Deletes a folder of `held_by_peers` (AS2). A file that an operator has put there stays.
pub(crate) async fn delete(io: &Io, config: &ReplicaConfig, name: &str) -> io::Result<()> {
    for directory in directories(config) {
        let folder = directory.join(name);
        let mut files = list(io, &folder).await?;
        files.retain(|it| {
            is_data(it) || [wal::MANIFEST_FILE, MEMBER_FILE, HELD_BY_PEERS].contains(&&**it)
        });
        files.sort_by_key(|file| (file == HELD_BY_PEERS, file == MEMBER_FILE));
        for file in files {
            io.disk().remove(&folder.join(file)).await?;
        }
        // A file system may free the blocks only when the removals are durable.
        let _may_not_exist = io.disk().sync_dir(&folder).await;
        if io.disk().remove_dir(&folder).await.is_ok() {
            io.disk().sync_dir(directory).await?;
        }
    }
    Ok(())
}
