//! An open file of the real drivers and the bulk plane, and how its writes become durable.
//!
//! `OpenFile::open` makes that choice for every file (`docs/decisions/wal.md`):
//!
//! | file | a durable write is |
//! |---|---|
//! | direct: only on request, and only on ext4 and xfs | one write with O_DIRECT and RWF_DSYNC |
//! | buffered: all others | a plain write and then `fdatasync`, as in etcd |

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::fs::{AtFlags, Mode, OFlags, Stat, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags, retry_on_intr};

use crate::disk::{Durability, OpenFlags};
use crate::limits::DIRECT_ALIGN_BYTES;
use crate::system::file_systems;

/// Mode of new files: owner only, like etcd's data files.
const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);

/// Operations in flight hold a reference, so a file is closed only after the last one.
pub(crate) type SharedFile = Arc<OpenFile>;

/// A file descriptor, and the way in which it is written.
pub(crate) struct OpenFile {
    fd: OwnedFd,
    is_direct: bool,
    /// The number of calls of `fdatasync` that have begun.
    syncs_begun: AtomicU64,
    /// The result of the last sync. It is locked while a sync runs.
    last_sync: Mutex<Result<(), Errno>>,
}

impl OpenFile {
    /// Opens a file. Also returns its size in bytes.
    pub(crate) fn open(path: &Path, how: OpenFlags) -> io::Result<(OpenFile, u64)> {
        let mut flags = OFlags::CLOEXEC | if how.write { OFlags::RDWR } else { OFlags::RDONLY };
        flags.set(OFlags::CREATE, how.create);
        flags.set(OFlags::EXCL, how.create && how.exclusive);
        // O_DIRECT is set only after the open, so that an unknown file system never sees it.
        // mergerfs accepts the flag here, and then fails every write with EINVAL.
        let fd = rustix::fs::open(path, flags, FILE_MODE)?;
        let status = rustix::fs::fstat(&fd)?;
        let size = u64::try_from(status.st_size).map_err(|_| Errno::OVERFLOW)?;
        let is_direct = how.direct && try_direct(&fd, &status);
        let (syncs_begun, last_sync) = (AtomicU64::new(0), Mutex::new(Ok(())));
        Ok((OpenFile { fd, is_direct, syncs_begun, last_sync }, size))
    }

    /// Whether reads and writes bypass the page cache.
    pub(crate) fn is_direct(&self) -> bool {
        self.is_direct
    }

    /// The `pwritev2(2)` flags that give a write `durability`. `None` if no flag can be trusted
    /// with that, so that the caller must use `write`.
    pub(crate) fn write_flags(&self, durability: Durability) -> Option<ReadWriteFlags> {
        match durability {
            Durability::Disk => self.is_direct.then_some(ReadWriteFlags::DSYNC),
            Durability::System => Some(ReadWriteFlags::empty()),
        }
    }

    /// Writes all of `bytes` at `offset`, blocking. A short write is always an error (DR4). The
    /// remainder is tried once, only to obtain the errno: a full disk first shows as a short write.
    pub(crate) fn write(
        &self,
        bytes: &[u8],
        offset: u64,
        durability: Durability,
    ) -> io::Result<()> {
        let count = self.write_once(bytes, offset, durability)?;
        if count == bytes.len() {
            return Ok(());
        }
        let rest = offset.saturating_add(u64::try_from(count).unwrap_or(u64::MAX));
        self.write_once(&bytes[count..], rest, durability)?;
        Err(short_write(count, bytes.len()))
    }

    fn write_once(&self, bytes: &[u8], offset: u64, durability: Durability) -> io::Result<usize> {
        if let Some(flags) = self.write_flags(durability) {
            let slices = [IoSlice::new(bytes)];
            match retry_on_intr(|| rustix::io::pwritev2(self, &slices, offset, flags)) {
                // The flag is not supported here, or the whole call is not, as under qemu-user.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
                other => return Ok(other?),
            }
        }
        let count = retry_on_intr(|| rustix::io::pwrite(self, bytes, offset))?;
        if durability == Durability::Disk {
            self.sync()?;
        }
        Ok(count)
    }

    /// Makes every completed write durable, blocking. Callers that wait share the next sync.
    ///
    /// Linux reports a failed writeback to only one `fdatasync`, which need not be that of the
    /// failed write. So syncs never overlap, and after one has failed, all later ones fail too.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let begun_before = self.syncs_begun.load(Ordering::SeqCst);
        let mut last_sync = self.last_sync.lock().unwrap_or_else(PoisonError::into_inner);
        // A sync that began while this thread waited for the lock has covered its writes.
        if last_sync.is_ok() && self.syncs_begun.load(Ordering::SeqCst) == begun_before {
            self.syncs_begun.fetch_add(1, Ordering::SeqCst);
            *last_sync = retry_on_intr(|| rustix::fs::fdatasync(self));
        }
        Ok((*last_sync)?)
    }
}

impl AsFd for OpenFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl AsRawFd for OpenFile {
    fn as_raw_fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }
}

/// The `WriteZero` error that reports a short write (DR4).
pub(crate) fn short_write(count: usize, wanted: usize) -> io::Error {
    let text = format!("short write: {count} of {wanted} bytes");
    io::Error::new(io::ErrorKind::WriteZero, text)
}

/// Switches a file to direct I/O, if that is safe and possible. Returns whether it did.
fn try_direct(fd: &OwnedFd, status: &Stat) -> bool {
    file_systems::honours_dsync(fd, status)
        && is_aligned_enough(fd)
        && rustix::fs::fcntl_setfl(fd, OFlags::DIRECT).is_ok()
}

/// Whether `DIRECT_ALIGN_BYTES` satisfies the file's direct I/O alignment (statx(2) STATX_DIOALIGN,
/// which is 0 without direct I/O). It is assumed to, if the kernel does not report the alignment.
fn is_aligned_enough(fd: &OwnedFd) -> bool {
    let Ok(status) = rustix::fs::statx(fd, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else {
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
