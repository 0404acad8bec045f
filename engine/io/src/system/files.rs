//! Blocking file operations, shared by the real drivers and the bulk plane.

use std::fs;
use std::io::{self, IoSliceMut};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;

use crate::disk::FileSystemKind;
use crate::driver::{Advice, FsCall, FsResult, HandleId};
use crate::limits::{DIRECT_ALIGN_BYTES, FREE_BYTES_UNKNOWN};
use crate::system::open_file::{OpenFile, SharedFile};
use crate::system::{file_systems, reflinks};

/// Mode of new directories: owner only.
const DIRECTORY_MODE: u32 = 0o700;

/// The value returned by an `FsCall`. Unlike `FsResult`, it holds an opened file, not a handle.
pub(crate) enum FsOutcome {
    Unit,
    Bool(bool),
    File { file: SharedFile, size: u64 },
    Names(Vec<String>),
    Size(Option<u64>),
    Bytes(u64),
    FileSystem(FileSystemKind),
}

impl FsOutcome {
    /// Converts to the driver's result. `register` creates the handle of an opened file.
    pub(crate) fn into_result(self, register: impl FnOnce(SharedFile) -> HandleId) -> FsResult {
        match self {
            FsOutcome::Unit => FsResult::Unit,
            FsOutcome::Bool(is) => FsResult::Bool(is),
            FsOutcome::File { file, size } => {
                FsResult::File { direct: file.is_direct(), file: register(file), size }
            }
            FsOutcome::Names(names) => FsResult::Names(names),
            FsOutcome::Size(size) => FsResult::Size(size),
            FsOutcome::Bytes(bytes) => FsResult::Bytes(bytes),
            FsOutcome::FileSystem(kind) => FsResult::FileSystem(kind),
        }
    }
}

/// Executes a file system call on the calling thread. `file` is the open file that the call
/// refers to, if it does; without that file it fails with EBADF.
pub(crate) fn execute(call: &FsCall, file: Option<&SharedFile>) -> io::Result<FsOutcome> {
    match call {
        FsCall::Open { path, how } => {
            let (file, size) = OpenFile::open(path, *how)?;
            Ok(FsOutcome::File { file: Arc::new(file), size })
        }
        FsCall::CreateDirAll(path) => {
            use std::os::unix::fs::DirBuilderExt;
            fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)?;
            Ok(FsOutcome::Unit)
        }
        FsCall::ReadDir(path) => read_dir(path).map(FsOutcome::Names),
        FsCall::Rename { from, to } => rename(from, to).map(|()| FsOutcome::Unit),
        FsCall::Remove(path) => fs::remove_file(path).map(|()| FsOutcome::Unit),
        FsCall::RemoveDir(path) => fs::remove_dir(path).map(|()| FsOutcome::Unit),
        FsCall::SyncDir(path) => sync_dir(path).map(|()| FsOutcome::Unit),
        FsCall::Size(path) => size(path).map(FsOutcome::Size),
        FsCall::AllocatedBytes(path) => {
            Ok(FsOutcome::Bytes(allocated_bytes(&rustix::fs::stat(path)?)))
        }
        FsCall::IsOnlyName(path) => {
            use std::os::unix::fs::MetadataExt;
            let found = fs::symlink_metadata(path)?;
            Ok(FsOutcome::Bool(found.is_file() && found.nlink() == 1))
        }
        FsCall::SharesBlocks(path) => reflinks::shares_blocks(path).map(FsOutcome::Bool),
        FsCall::FileId(path) => file_id(path).map(FsOutcome::Bytes),
        FsCall::Modified(path) => modified(path).map(FsOutcome::Bytes),
        FsCall::FreeBytes(path) => free_bytes(path).map(FsOutcome::Bytes),
        FsCall::FileSystem(path) => file_systems::kind_of(path).map(FsOutcome::FileSystem),
        FsCall::Lock(_) => {
            let file = require_file(file)?;
            match rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive) {
                // NFS grants only a shared lock on a file that is not open for writing.
                Err(Errno::BADF) => rustix::fs::flock(file, FlockOperation::NonBlockingLockShared)?,
                locked => locked?,
            }
            Ok(FsOutcome::Unit)
        }
        FsCall::Links { path, .. } => links(require_file(file)?, path).map(FsOutcome::Bytes),
        FsCall::IsAt { path, .. } => is_at(require_file(file)?, path).map(FsOutcome::Bool),
        FsCall::Advise { advice, .. } => {
            let advice = match advice {
                Advice::Evict => rustix::fs::Advice::DontNeed,
            };
            rustix::fs::fadvise(require_file(file)?, 0, None, advice)?;
            Ok(FsOutcome::Unit)
        }
        FsCall::Truncate { size, .. } => {
            rustix::fs::ftruncate(require_file(file)?, *size)?;
            Ok(FsOutcome::Unit)
        }
        FsCall::Allocate { size, .. } => {
            allocate(require_file(file)?, *size).map(|()| FsOutcome::Unit)
        }
    }
}

fn require_file(file: Option<&SharedFile>) -> io::Result<&SharedFile> {
    file.ok_or_else(|| Errno::BADF.into())
}

/// Renames a file or folder. mergerfs does not implement the sync of a directory, and FUSE then
/// reports success. So on FUSE the file itself is synced too: if the underlying file system is ext4
/// or xfs, that makes the file's new name durable.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if !file_systems::is_fuse(from) {
        return fs::rename(from, to);
    }
    let file = from.symlink_metadata()?.is_file().then(|| fs::File::open(from)).transpose()?;
    fs::rename(from, to)?;
    if file.is_none() {
        sync_folder_changes(to.parent().unwrap_or(to));
    }
    file.map_or(Ok(()), |file| file.sync_all())
}

/// On FUSE, makes renames and removals of folders durable. A folder may exist on several branches
/// of mergerfs, and no call through the mount syncs them all. That leaves `sync(2)`, which is slow,
/// but only conversions and restores need it.
pub(crate) fn sync_folder_changes(directory: &Path) {
    if file_systems::is_fuse(&directory.join(".")) {
        rustix::fs::sync();
    }
}

fn read_dir(path: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path)? {
        // Skip names that are not UTF-8: this program never creates them.
        if let Ok(name) = entry?.file_name().into_string() {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn sync_dir(path: &Path) -> io::Result<()> {
    // `Path::parent` of a bare file name is the empty path.
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(path, flags, Mode::empty())?;
    Ok(rustix::fs::fsync(&directory)?)
}

/// Returns an id that distinguishes a file from its copies: its creation time, which no copying
/// tool can set. The inode number is only the fallback, because a restored file often gets the
/// inode number of the deleted one.
fn file_id(path: &Path) -> io::Result<u64> {
    let found = fs::metadata(path)?;
    let created = found.created().ok().and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
    let created = created.and_then(|it| u64::try_from(it.as_nanos()).ok()).filter(|it| *it > 0);
    Ok(created.unwrap_or(std::os::unix::fs::MetadataExt::ino(&found)))
}

fn links(file: &SharedFile, path: &Path) -> io::Result<u64> {
    let named = rustix::fs::stat(path);
    if matches!(named, Err(Errno::NOENT)) {
        return Err(Errno::NOENT.into());
    }
    // On FUSE, `fstat` can fail with ENOENT too. That says nothing about the path, so the error is
    // wrapped and does not count as `NotFound`.
    let found = rustix::fs::fstat(file).map_err(io::Error::other)?;
    let is_replaced = named.is_ok_and(|it| (it.st_dev, it.st_ino) != (found.st_dev, found.st_ino));
    if is_replaced && file_systems::keeps_inode_number(file, &found) {
        return Err(Errno::NOENT.into());
    }
    #[allow(clippy::useless_conversion, reason = "the width depends on the architecture")]
    Ok(found.st_nlink.into())
}

/// No other file can get the device and inode numbers of a file that is open. FUSE is the
/// exception, because its server may derive the inode number from the path.
fn is_at(file: &SharedFile, path: &Path) -> io::Result<bool> {
    let (named, open) = (rustix::fs::stat(path)?, rustix::fs::fstat(file)?);
    let is_same = (named.st_dev, named.st_ino) == (open.st_dev, open.st_ino);
    Ok(is_same && open.st_nlink > 0 && !file_systems::is_fuse(path))
}

fn modified(path: &Path) -> io::Result<u64> {
    let since = fs::metadata(path)?.modified()?.duration_since(std::time::UNIX_EPOCH);
    Ok(u64::try_from(since.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX))
}

fn size(path: &Path) -> io::Result<Option<u64>> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata.len())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Extends a file to `size` bytes and preallocates all its blocks. Fails with `Unsupported` if the
/// file system cannot preallocate. The file may have grown even after an error.
pub(crate) fn allocate(file: &OpenFile, size: u64) -> io::Result<()> {
    let flags = rustix::fs::FallocateFlags::empty();
    match rustix::io::retry_on_intr(|| rustix::fs::fallocate(file, flags, 0, size)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Err(io::ErrorKind::Unsupported.into()),
        // On a full disk, XFS returns ENOSPC even if all blocks are already allocated.
        Err(Errno::NOSPC) if has_blocks(file, size) => Ok(()),
        other => Ok(other?),
    }
}

/// Whether both the length and the allocated space of a file are at least `size` bytes.
fn has_blocks(file: &OpenFile, size: u64) -> bool {
    let Ok(status) = rustix::fs::fstat(file) else { return false };
    u64::try_from(status.st_size).unwrap_or(0) >= size && allocated_bytes(&status) >= size
}

fn allocated_bytes(status: &rustix::fs::Stat) -> u64 {
    u64::try_from(status.st_blocks).unwrap_or(0).saturating_mul(512)
}

/// Returns the free space. A file system that reports a total size of 0 (ramfs, tmpfs with
/// `size=0`, FUSE without `statfs`) does not track space, so it is assumed not to be full until a
/// write fails.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let status = rustix::fs::statvfs(path)?;
    if status.f_blocks == 0 || status.f_frsize == 0 {
        return Ok(FREE_BYTES_UNKNOWN);
    }
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}

/// Fills `bytes` from `offset`, blocking. The count is short only at the end of the file.
pub(crate) fn read(file: &OpenFile, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < bytes.len() {
        let from = offset.saturating_add(u64::try_from(filled).unwrap_or(u64::MAX));
        let unfilled = &mut bytes[filled..];
        let count = rustix::io::retry_on_intr(|| {
            rustix::io::preadv(file.as_fd(), &mut [IoSliceMut::new(unfilled)], from)
        })?;
        filled += count;
        // An unaligned count means end of file, and a direct read could not continue from there.
        if count == 0 || !count.is_multiple_of(DIRECT_ALIGN_BYTES) {
            break;
        }
    }
    Ok(filled)
}
