//! Blocking file operations, shared by the real drivers and the bulk plane.

use std::fs;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{AtFlags, FlockOperation, Mode, OFlags, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags};

use crate::disk::{Durability, FileSystemKind, OpenFlags};
use crate::driver::{FsCall, FsResult, HandleId};
use crate::limits::{DIRECT_ALIGN_BYTES, FREE_BYTES_UNKNOWN};

/// Mode of new files: owner only, like etcd's data files.
const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);
/// Mode of new directories: owner only.
const DIRECTORY_MODE: u32 = 0o700;

/// An open file. Operations in flight hold a reference, so it is closed only after the last one.
pub(crate) type SharedFile = Arc<OwnedFd>;

/// The value returned by an `FsCall`. Unlike `FsResult`, it holds an opened file, not a handle.
pub(crate) enum FsOutcome {
    Unit,
    Bool(bool),
    File { file: SharedFile, size: u64, direct: bool },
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
            FsOutcome::File { file, size, direct } => {
                FsResult::File { file: register(file), size, direct }
            }
            FsOutcome::Names(names) => FsResult::Names(names),
            FsOutcome::Size(size) => FsResult::Size(size),
            FsOutcome::Bytes(bytes) => FsResult::Bytes(bytes),
            FsOutcome::FileSystem(kind) => FsResult::FileSystem(kind),
        }
    }
}

/// Executes a file system call on the calling thread. `file` is the open file that `Lock`,
/// `Truncate` and `Allocate` refer to; without it they fail with EBADF.
pub(crate) fn execute(call: &FsCall, file: Option<&SharedFile>) -> io::Result<FsOutcome> {
    match call {
        FsCall::Open { path, how } => open(path, *how),
        FsCall::CreateDirAll(path) => {
            use std::os::unix::fs::DirBuilderExt;
            fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)?;
            Ok(FsOutcome::Unit)
        }
        FsCall::ReadDir(path) => read_dir(path).map(FsOutcome::Names),
        FsCall::Rename { from, to } => fs::rename(from, to).map(|()| FsOutcome::Unit),
        FsCall::Remove(path) => fs::remove_file(path).map(|()| FsOutcome::Unit),
        FsCall::RemoveDir(path) => fs::remove_dir(path).map(|()| FsOutcome::Unit),
        FsCall::SyncDir(path) => sync_dir(path).map(|()| FsOutcome::Unit),
        FsCall::Size(path) => size(path).map(FsOutcome::Size),
        FsCall::IsOnlyName(path) => {
            use std::os::unix::fs::MetadataExt;
            let found = fs::symlink_metadata(path)?;
            Ok(FsOutcome::Bool(found.is_file() && found.nlink() == 1))
        }
        FsCall::FileId(path) => file_id(path).map(FsOutcome::Bytes),
        FsCall::Modified(path) => modified(path).map(FsOutcome::Bytes),
        FsCall::FreeBytes(path) => free_bytes(path).map(FsOutcome::Bytes),
        FsCall::FileSystem(path) => file_system(path).map(FsOutcome::FileSystem),
        FsCall::Lock(_) => {
            rustix::fs::flock(require_file(file)?, FlockOperation::NonBlockingLockExclusive)?;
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

/// Opens a file. Falls back to buffered I/O if direct I/O is requested but unusable: `open` fails
/// with EINVAL, or statx(2) STATX_DIOALIGN reports no support or an alignment above our block size.
fn open(path: &Path, how: OpenFlags) -> io::Result<FsOutcome> {
    let mut flags = OFlags::CLOEXEC | if how.write { OFlags::RDWR } else { OFlags::RDONLY };
    if how.create {
        flags |= OFlags::CREATE;
    }
    if how.create && how.exclusive {
        flags |= OFlags::EXCL;
    }
    let (file, direct) = open_flags(path, flags, how.direct)?;
    let size = rustix::fs::fstat(&file)?.st_size;
    let size = u64::try_from(size).map_err(|_| io::Error::from(Errno::OVERFLOW))?;
    Ok(FsOutcome::File { file: Arc::new(file), size, direct })
}

fn open_flags(path: &Path, flags: OFlags, direct: bool) -> io::Result<(OwnedFd, bool)> {
    if direct {
        match rustix::fs::open(path, flags | OFlags::DIRECT, FILE_MODE) {
            Ok(file) if direct_works(&file) => return Ok((file, true)),
            Ok(file) => {
                // Clear O_DIRECT on this descriptor: reopening could fail because of O_EXCL.
                let now = rustix::fs::fcntl_getfl(&file)?;
                rustix::fs::fcntl_setfl(&file, now - OFlags::DIRECT)?;
                return Ok((file, false));
            }
            Err(Errno::INVAL) => {}
            Err(error) => return Err(error.into()),
        }
        // The file system may have created the file before rejecting O_DIRECT. O_EXCL was satisfied
        // by that first open.
        return match rustix::fs::open(path, flags, FILE_MODE) {
            Err(Errno::EXIST) if flags.contains(OFlags::EXCL) => {
                Ok((rustix::fs::open(path, flags - OFlags::EXCL, FILE_MODE)?, false))
            }
            other => Ok((other?, false)),
        };
    }
    Ok((rustix::fs::open(path, flags, FILE_MODE)?, false))
}

/// Whether `DIRECT_ALIGN_BYTES` satisfies the file's direct I/O alignment. If the kernel does not
/// report the alignment, the successful open is trusted.
fn direct_works(file: &OwnedFd) -> bool {
    let Ok(status) = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else {
        return true;
    };
    if !StatxFlags::from_bits_retain(status.stx_mask).contains(StatxFlags::DIOALIGN) {
        return true;
    }
    let fits = |align: u32| {
        usize::try_from(align)
            .is_ok_and(|align| align > 0 && DIRECT_ALIGN_BYTES.is_multiple_of(align))
    };
    fits(status.stx_dio_offset_align) && fits(status.stx_dio_mem_align)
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

/// The time of creation, which no copying tool can set. An inode number is the second choice: a
/// restored file often gets that of the deleted one.
fn file_id(path: &Path) -> io::Result<u64> {
    let found = fs::metadata(path)?;
    let created = found.created().ok().and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
    let created = created.and_then(|it| u64::try_from(it.as_nanos()).ok()).filter(|it| *it > 0);
    Ok(created.unwrap_or(std::os::unix::fs::MetadataExt::ino(&found)))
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
pub(crate) fn allocate(file: &OwnedFd, size: u64) -> io::Result<()> {
    let flags = rustix::fs::FallocateFlags::empty();
    match rustix::io::retry_on_intr(|| rustix::fs::fallocate(file, flags, 0, size)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Err(io::ErrorKind::Unsupported.into()),
        // On a full disk, XFS returns ENOSPC even if all blocks are already allocated.
        Err(Errno::NOSPC) if has_blocks(file, size) => Ok(()),
        other => Ok(other?),
    }
}

/// Whether both the length and the allocated space of a file are at least `size` bytes.
fn has_blocks(file: &OwnedFd, size: u64) -> bool {
    let Ok(known) = rustix::fs::fstat(file) else { return false };
    let [length, blocks] =
        [known.st_size, known.st_blocks].map(|count| u64::try_from(count).unwrap_or(0));
    length >= size && blocks.saturating_mul(512) >= size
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

/// The file systems that are reported by name, by their statfs(2) magic number, and whether they
/// copy on write. Source: linux/magic.h and the file systems' own headers.
const KINDS: [(u64, &str, bool); 7] = [
    (0x9123_683e, "btrfs", true),
    (0x2fc1_2fc1, "zfs", true),
    (0xca45_1a4e, "bcachefs", true),
    (0x3434, "nilfs2", true),
    (0xf2f5_2010, "f2fs", true),
    (0x794c_7630, "overlayfs", false),
    (0x0102_1994, "tmpfs", false),
];

fn file_system(path: &Path) -> io::Result<FileSystemKind> {
    // `f_type` is signed on some architectures, and magic numbers have 32 bits.
    let magic = u64::from_le_bytes(rustix::fs::statfs(path)?.f_type.to_le_bytes());
    let known = KINDS.iter().find(|(number, ..)| *number == magic & 0xffff_ffff);
    let (_, name, copies_on_write) = known.copied().unwrap_or((0, "another", false));
    Ok(FileSystemKind { name, copies_on_write, mount: mount_instance(path).unwrap_or(0) })
}

/// The inode number of the file system's directory in sysfs, which the kernel creates anew at each
/// mount of the device. Unlike a mount id, it is the same in all containers and bind mounts.
fn mount_instance(path: &Path) -> Option<u64> {
    use std::os::unix::fs::MetadataExt;
    let device = fs::metadata(path).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let block = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let name = block.file_name()?;
    let directory = |kind| fs::metadata(Path::new("/sys/fs").join(kind).join(name)).ok();
    ["ext4", "xfs", "f2fs"].into_iter().find_map(directory).map(|found| found.ino())
}

/// The `pwritev2(2)` flags that implement `durability`.
pub(crate) fn write_flags(durability: Durability) -> ReadWriteFlags {
    match durability {
        Durability::Disk => ReadWriteFlags::DSYNC,
        Durability::System => ReadWriteFlags::empty(),
    }
}

/// Writes all of `bytes` at `offset`, blocking. A short write is always an error (D4). The
/// remainder is tried once, only to obtain the errno: a full disk first shows as a short write.
pub(crate) fn write(
    file: &OwnedFd,
    bytes: &[u8],
    offset: u64,
    durability: Durability,
) -> io::Result<()> {
    let count = write_once(file, bytes, offset, durability)?;
    if count == bytes.len() {
        return Ok(());
    }
    let rest = offset.saturating_add(u64::try_from(count).unwrap_or(u64::MAX));
    write_once(file, &bytes[count..], rest, durability)?;
    Err(short_write(count, bytes.len()))
}

fn write_once(
    file: &OwnedFd,
    bytes: &[u8],
    offset: u64,
    durability: Durability,
) -> io::Result<usize> {
    let flags = write_flags(durability);
    let result = rustix::io::retry_on_intr(|| {
        rustix::io::pwritev2(file, &[IoSlice::new(bytes)], offset, flags)
    });
    match result {
        // RWF_DSYNC is not supported here, or the whole call is not, as under qemu-user.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            let count = rustix::io::retry_on_intr(|| rustix::io::pwrite(file, bytes, offset))?;
            if durability == Durability::Disk {
                rustix::fs::fdatasync(file)?;
            }
            Ok(count)
        }
        other => Ok(other?),
    }
}

/// The `WriteZero` error that reports a short write (D4).
pub(crate) fn short_write(count: usize, wanted: usize) -> io::Error {
    let text = format!("short write: {count} of {wanted} bytes");
    io::Error::new(io::ErrorKind::WriteZero, text)
}

/// Fills `bytes` from `offset`, blocking. The count is short only at the end of the file.
pub(crate) fn read(file: &OwnedFd, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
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
