//! Creates segment files.
//!
//! A segment's space is always preallocated, so that a WAL write neither extends a file nor meets
//! ENOSPC (W2). Where the file system cannot preallocate, the segment is filled with zeros.

use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::{AlignedBuffer, Durability, File, Io, OpenFlags, is_disk_full};

use crate::limits::{WAL_ZERO_PAUSE, WAL_ZERO_SYNC_BYTES, WAL_ZERO_WRITE_BYTES};
use crate::wal::files::PARTIAL_SUFFIX;
use crate::wal::format::BLOCK_BYTES;

/// A callback that runs before each write of zeros. It gets the offset at which the write will end,
/// and returns whether to pause first.
pub type BeforeZeros<'a> = &'a dyn Fn(u64) -> bool;

/// Creates a segment of `preferred` bytes, halving the size on ENOSPC down to `min_size`. Returns
/// the size, or ENOSPC if even the smallest does not fit. The file and its name are then durable.
pub async fn create_largest_fitting(
    io: &Io,
    path: &Path,
    preferred: u64,
    min_size: u64,
    before: BeforeZeros<'_>,
) -> io::Result<u64> {
    let mut partial = path.as_os_str().to_owned();
    partial.push(PARTIAL_SUFFIX);
    let partial = PathBuf::from(partial);
    let mut size = preferred;
    loop {
        let Err(error) = create(io, &partial, path, size, before).await else { return Ok(size) };
        for leftover in [path, &partial] {
            let _ = io.disk().remove(leftover).await;
        }
        let is_too_large = is_disk_full(&error) || error.kind() == io::ErrorKind::FileTooLarge;
        if !is_too_large || half(size) < min_size {
            return Err(error);
        }
        size = half(size);
    }
}

async fn create(
    io: &Io,
    partial: &Path,
    path: &Path,
    size: u64,
    before: BeforeZeros<'_>,
) -> io::Result<()> {
    let file = io.disk().open(partial, OpenFlags { create: true, ..OpenFlags::WAL }).await?;
    if file.size_at_open() > 0 {
        file.truncate(0).await?;
    }
    match file.allocate(size).await {
        Ok(()) => {}
        // The file system cannot preallocate, so the blocks must be written to be sure that they
        // exist.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            write_zeros(io, &file, size, before).await?;
        }
        Err(error) => return Err(error),
    }
    file.sync().await?;
    io.disk().rename(partial, path).await?;
    io.disk().sync_dir(path.parent().unwrap_or(Path::new("."))).await
}

async fn write_zeros(io: &Io, file: &File, size: u64, before: BeforeZeros<'_>) -> io::Result<()> {
    let (mut offset, mut spare) = (0, None);
    while offset < size {
        let left = usize::try_from(size - offset).unwrap_or(usize::MAX);
        let len = left.min(WAL_ZERO_WRITE_BYTES);
        if before(offset + len as u64) {
            io.sleep(WAL_ZERO_PAUSE).await;
        }
        let mut zeros = spare.take().unwrap_or_else(|| AlignedBuffer::zeroed(len));
        zeros.set_len(len);
        let (written, zeros) = file.write_at(zeros, offset, Durability::System).await;
        written?;
        (offset, spare) = (offset + len as u64, Some(zeros));
        if offset < size && offset.is_multiple_of(WAL_ZERO_SYNC_BYTES) {
            file.sync().await?;
        }
    }
    Ok(())
}

/// Halves `preferred`, down to `min_size`, until a segment of that size leaves `keep_free` bytes of
/// the disk free. Returns the size and whether it does leave them.
pub async fn largest_size_leaving(
    io: &Io,
    directory: &Path,
    preferred: u64,
    min_size: u64,
    keep_free: u64,
) -> io::Result<(u64, bool)> {
    if keep_free == 0 {
        return Ok((preferred, true));
    }
    let free = io.disk().free_bytes(directory).await?;
    let mut size = preferred;
    while free < size + keep_free && half(size) >= min_size {
        size = half(size);
    }
    Ok((size, free >= size + keep_free))
}

/// Half of `size`, rounded down to whole blocks.
fn half(size: u64) -> u64 {
    size / 2 / BLOCK_BYTES as u64 * BLOCK_BYTES as u64
}
