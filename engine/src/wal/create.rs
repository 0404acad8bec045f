//! Creates an empty WAL: first an empty segment, then the manifest.

use std::path::Path;

use ringbolt_io::bulk::BulkWriter;
use ringbolt_io::{AlignedBuffer, Io, OpenFlags};

use crate::corruption::Corruption;
use crate::limits::WAL_READ_BYTES;
use crate::wal::files::{
    CHECKPOINT_SUFFIX, PARTIAL_SUFFIX, exists, io_error, is_unfinished, remove_if_exists,
};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, encode_file};
use crate::wal::segment::{FreeSegment, file_name, number_of};
use crate::wal::segment_file::create_largest_fitting;
use crate::wal::types::{CheckpointDirectory, Identity, Mode, OpenError, WalConfig};

/// The manifest is renamed into place last, so the WAL comes into existence atomically.
pub(super) async fn create(
    io: &Io,
    directory: &Path,
    identity: Identity,
    config: &WalConfig,
) -> Result<(), OpenError> {
    let disk = io.disk();
    if exists(io, directory).await? {
        return Err(OpenError::Exists(directory.to_path_buf()));
    }
    create_directory(io, directory).await?;
    if let Some(CheckpointDirectory { path, .. }) = &config.checkpoints {
        create_directory(io, path).await?;
        let names = disk.read_dir(path).await.map_err(io_error(path))?;
        if let Some(name) = names.iter().find(|name| name.ends_with(CHECKPOINT_SUFFIX)) {
            let found = format!("no file, though {} exists", path.join(name).display());
            return Err(
                Corruption::new(&directory.join(MANIFEST_FILE), 0, "a manifest", found).into()
            );
        }
    }
    let number = clear_unfinished(io, directory).await?;
    let mut segments = Vec::new();
    if config.mode != Mode::Memory {
        let size = config.segment_bytes_first;
        let path = directory.join(file_name(number));
        create_largest_fitting(io, &path, size, size, &|_| false).await.map_err(io_error(&path))?;
        segments.push(FreeSegment { number, size }.manifest_entry());
    }
    let unused_count = u32::from(!segments.is_empty());
    let manifest = Manifest {
        unused_count,
        segments,
        ..Manifest::new(io.random_u64(), identity, config.mode)
    };
    // The temporary name is random, so that a killed process's rename cannot pick up this file.
    let path = directory.join(format!("{MANIFEST_FILE}-{:016x}", io.random_u64()));
    let mut writer = BulkWriter::create(io, &path).await.map_err(io_error(&path))?;
    writer.write(&encode_file(&manifest)).await.map_err(io_error(&path))?;
    writer.finish().await.map_err(io_error(&path))?;
    disk.rename(&path, &directory.join(MANIFEST_FILE)).await.map_err(io_error(&path))?;
    disk.sync_dir(directory).await.map_err(io_error(directory))
}

/// Removes the files of an interrupted `create` and returns an unused segment number.
///
/// A killed process may still have an operation in flight. Its file names are therefore not reused,
/// and its temporary manifests are removed first, so that none can still be renamed into place.
/// Segments with data belong to a WAL that lost its manifest: they are kept, and this fails.
async fn clear_unfinished(io: &Io, directory: &Path) -> Result<u32, OpenError> {
    let mut names = io.disk().read_dir(directory).await.map_err(io_error(directory))?;
    let mut number = 1;
    // Check every file before removing any.
    let is_wal_data =
        |name: &&String| number_of(name).is_some() || name.ends_with(CHECKPOINT_SUFFIX);
    for name in names.iter().filter(is_wal_data) {
        ensure_zeroed(io, directory, name).await?;
    }
    names.sort_by_key(|name| number_of(name).is_some());
    for name in names {
        let path = directory.join(&name);
        if let Some(segment) = number_of(name.strip_suffix(PARTIAL_SUFFIX).unwrap_or(&name)) {
            number = number.max(segment.saturating_add(1));
        }
        if number_of(&name).is_some() || is_unfinished(&name) {
            remove_if_exists(io, &path).await?;
        }
    }
    if exists(io, directory).await? {
        return Err(OpenError::Exists(directory.to_path_buf()));
    }
    Ok(number)
}

async fn create_directory(io: &Io, directory: &Path) -> Result<(), OpenError> {
    let disk = io.disk();
    disk.create_dir_all(directory).await.map_err(io_error(directory))?;
    // Both the directory and its parent may be new, so sync both of their entries.
    for parent in directory.ancestors().skip(1).take(2) {
        if !parent.as_os_str().is_empty() {
            match disk.sync_dir(parent).await {
                // A directory that we may not read cannot be synced.
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {}
                synced => synced.map_err(io_error(parent))?,
            }
        }
    }
    Ok(())
}

async fn ensure_zeroed(io: &Io, directory: &Path, name: &str) -> Result<(), OpenError> {
    let path = directory.join(name);
    let opened = io.disk().open(&path, OpenFlags::READ).await;
    let file = match opened {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(io_error(&path))?,
    };
    // An interrupted `create` leaves only zeros. Read the whole file, because corruption may have
    // zeroed any batch header.
    let mut offset = 0;
    loop {
        let (result, mut buffer) =
            file.read_at(AlignedBuffer::zeroed(WAL_READ_BYTES), offset).await;
        buffer.set_len(result.map_err(io_error(&path))?);
        if buffer.is_empty() {
            return Ok(());
        }
        if buffer.iter().any(|byte| *byte != 0) {
            let found = format!("no file, though {name} holds WAL data");
            let manifest = directory.join(MANIFEST_FILE);
            return Err(Corruption::new(&manifest, 0, "a manifest", found).into());
        }
        offset += buffer.len() as u64;
    }
}
