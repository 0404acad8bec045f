//! The asynchronous file API for tasks: [`Disk`] and [`File`].

use std::io;
use std::path::Path;
use std::rc::Rc;

use crate::buffer::AlignedBuffer;
use crate::driver::{Advice, Done, FsCall, FsResult, HandleId, Op};
use crate::exec::Io;
use crate::time::WallTime;

/// The guarantee that a write gives when it completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// This write is on stable storage; other writes need not be. A direct file gets one write
    /// with RWF_DSYNC (`pwritev2(2)`), and a buffered file gets a write and an `fdatasync`.
    Disk,
    /// The kernel has the data. It survives a process crash, but not a power loss.
    System,
}

/// Options for [`Disk::open`]. A file is always opened for reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFlags {
    /// Creates the file if it does not exist.
    pub create: bool,
    /// With `create`: fails if the file already exists.
    pub exclusive: bool,
    /// Opens the file for writing as well.
    pub write: bool,
    /// Requests O_DIRECT. It is granted only on file systems that are known to honour RWF_DSYNC.
    /// On all others the file is buffered, and `File::is_direct` returns false.
    pub direct: bool,
}

impl OpenFlags {
    /// Opens an existing file read-only.
    pub const READ: OpenFlags =
        OpenFlags { create: false, exclusive: false, write: false, direct: false };
    /// Opens an existing file read-only, with direct I/O if that is granted.
    pub const READ_DIRECT: OpenFlags = OpenFlags { direct: true, ..OpenFlags::READ };
    /// Opens an existing file for reading and writing, with direct I/O if that is granted.
    pub const WAL: OpenFlags =
        OpenFlags { create: false, exclusive: false, write: true, direct: true };
    /// Opens or creates a file for buffered reading and writing.
    pub const CREATE: OpenFlags =
        OpenFlags { create: true, exclusive: false, write: true, direct: false };
}

/// The type of the file system that holds a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemKind {
    /// The name of the file system type, such as `btrfs`, or `another` for a rare type.
    pub name: &'static str,
    /// Whether an overwrite goes to a new place on disk (copy-on-write). If so, every WAL write
    /// also writes metadata, and preallocation does not rule out ENOSPC.
    pub copies_on_write: bool,
    /// Identifies the current mount of the device: within one boot, it changes whenever the device
    /// is mounted again. 0 if it is unknown.
    pub mount: u64,
}

/// A shard's handle for file system operations on paths.
#[derive(Clone)]
pub struct Disk {
    pub(crate) io: Io,
}

impl Disk {
    pub(crate) fn new(io: Io) -> Disk {
        Disk { io }
    }

    /// Opens a file. New files are accessible only to their owner.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn open(&self, path: &Path, how: OpenFlags) -> io::Result<File> {
        match self.call(FsCall::Open { path: path.to_path_buf(), how }).await? {
            FsResult::File { file, size, direct } => {
                Ok(File { inner: Rc::new(Inner { io: self.io.clone(), file, direct }), size })
            }
            other => unreachable!("open completed with {other:?}"),
        }
    }

    /// Creates a directory and its missing parents.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.call(FsCall::CreateDirAll(path.to_path_buf())).await.map(|_| ())
    }

    /// Lists a directory, sorted by name.
    ///
    /// # Errors
    /// Any OS error; `NotFound` if the directory does not exist.
    pub async fn read_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        match self.call(FsCall::ReadDir(path.to_path_buf())).await? {
            FsResult::Names(names) => Ok(names),
            other => unreachable!("read_dir completed with {other:?}"),
        }
    }

    /// Renames `from` to `to`, replacing it. Durable only after `sync_dir` of both directories.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let call = FsCall::Rename { from: from.to_path_buf(), to: to.to_path_buf() };
        self.call(call).await.map(|_| ())
    }

    /// Removes a file. Durable only after `sync_dir`.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn remove(&self, path: &Path) -> io::Result<()> {
        self.call(FsCall::Remove(path.to_path_buf())).await.map(|_| ())
    }

    /// Removes an empty directory. Durable only after `sync_dir` of its parent.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.call(FsCall::RemoveDir(path.to_path_buf())).await.map(|_| ())
    }

    /// Syncs a directory, which makes creations, renames and removals in it durable.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.call(FsCall::SyncDir(path.to_path_buf())).await.map(|_| ())
    }

    /// Returns the size of a file in bytes, or `None` if it does not exist.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn size(&self, path: &Path) -> io::Result<Option<u64>> {
        match self.call(FsCall::Size(path.to_path_buf())).await? {
            FsResult::Size(size) => Ok(size),
            other => unreachable!("size completed with {other:?}"),
        }
    }

    /// Whether removing `path` deletes the file's data: it is a regular file, not a symbolic link,
    /// and has no other hard link.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn is_only_name(&self, path: &Path) -> io::Result<bool> {
        match self.call(FsCall::IsOnlyName(path.to_path_buf())).await? {
            FsResult::Bool(is) => Ok(is),
            other => unreachable!("is_only_name completed with {other:?}"),
        }
    }

    /// Whether the file shares blocks with a copy (a reflink). Overwriting those needs free space.
    ///
    /// # Errors
    /// `Unsupported` on a file system other than XFS, or any other OS error.
    pub async fn shares_blocks(&self, path: &Path) -> io::Result<bool> {
        match self.call(FsCall::SharesBlocks(path.to_path_buf())).await? {
            FsResult::Bool(shares) => Ok(shares),
            other => unreachable!("shares_blocks completed with {other:?}"),
        }
    }

    /// Makes a call whose result is one number.
    async fn number(&self, call: FsCall) -> io::Result<u64> {
        match self.call(call).await? {
            FsResult::Bytes(number) => Ok(number),
            other => unreachable!("a call for a number completed with {other:?}"),
        }
    }

    /// Returns an id that distinguishes a file from its copies: a copy gets another id. The id
    /// survives a reboot and a remount.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn file_id(&self, path: &Path) -> io::Result<u64> {
        self.number(FsCall::FileId(path.to_path_buf())).await
    }

    /// Returns the disk space that a file occupies. It is less than the size of a sparse file.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn allocated_bytes(&self, path: &Path) -> io::Result<u64> {
        self.number(FsCall::AllocatedBytes(path.to_path_buf())).await
    }

    /// Returns the time of the file's last modification.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn modified(&self, path: &Path) -> io::Result<WallTime> {
        self.number(FsCall::Modified(path.to_path_buf())).await.map(WallTime)
    }

    /// Returns the free bytes of the file system that holds `path`, or `FREE_BYTES_UNKNOWN` if the
    /// file system reports no size.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.number(FsCall::FreeBytes(path.to_path_buf())).await
    }

    /// Returns the type of the file system that holds `path`.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn file_system(&self, path: &Path) -> io::Result<FileSystemKind> {
        match self.call(FsCall::FileSystem(path.to_path_buf())).await? {
            FsResult::FileSystem(kind) => Ok(kind),
            other => unreachable!("file_system completed with {other:?}"),
        }
    }

    /// Like [`File::evict`], for a file that is not open. Does nothing if it cannot be opened.
    pub async fn evict(&self, path: &Path) {
        if let Ok(file) = self.open(path, OpenFlags::READ_DIRECT).await {
            file.evict().await;
        }
    }

    pub(crate) async fn call_unguarded(&self, call: FsCall) -> io::Result<FsResult> {
        match self.io.op(Op::Fs(call)).await {
            Done::Fs(result) => result,
            other => unreachable!("call completed with {other:?}"),
        }
    }
}

struct Inner {
    io: Io,
    file: HandleId,
    direct: bool,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.io.driver().close(self.file);
    }
}

/// An open file. Closed when the last clone is dropped.
#[derive(Clone)]
pub struct File {
    inner: Rc<Inner>,
    size: u64,
}

impl File {
    /// The size of the file when it was opened, in bytes.
    #[must_use]
    pub fn size_at_open(&self) -> u64 {
        self.size
    }

    /// Whether reads and writes bypass the page cache. If so, they must cover whole aligned blocks.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.inner.direct
    }

    /// Writes all of `buffer` at byte `offset` and returns the buffer with the result. Dropping the
    /// future discards the result but does not cancel the write.
    pub fn write_at(
        &self,
        buffer: AlignedBuffer,
        offset: u64,
        durability: Durability,
    ) -> impl Future<Output = (io::Result<()>, AlignedBuffer)> + 'static {
        let op = Op::Write { file: self.inner.file, buffer, offset, durability };
        let done = self.inner.io.op(op);
        let keep = self.inner.clone();
        async move {
            let _keep = keep;
            match done.await {
                Done::Written(result, buffer) => (result, buffer),
                other => unreachable!("write completed with {other:?}"),
            }
        }
    }

    /// Reads up to `buffer.len()` bytes at `offset`. The read is submitted at once, not on the
    /// first poll, so a caller can keep several reads in flight (read-ahead).
    pub fn read_at(
        &self,
        buffer: AlignedBuffer,
        offset: u64,
    ) -> impl Future<Output = (io::Result<usize>, AlignedBuffer)> + 'static {
        let done = self.inner.io.op(Op::Read { file: self.inner.file, buffer, offset });
        let keep = self.inner.clone();
        async move {
            let _keep = keep;
            match done.await {
                Done::Read(result, buffer) => (result, buffer),
                other => unreachable!("read completed with {other:?}"),
            }
        }
    }

    /// Makes every completed write of this file durable (fdatasync).
    ///
    /// # Errors
    /// Any OS error. The state of the file is then unknown.
    pub async fn sync(&self) -> io::Result<()> {
        match self.inner.io.op(Op::Sync { file: self.inner.file }).await {
            Done::Synced(result) => result,
            other => unreachable!("sync completed with {other:?}"),
        }
    }

    /// Takes an exclusive advisory lock on the file without waiting (`flock(2)` LOCK_EX). On NFS,
    /// a file that is open only for reading gets a shared lock, which still keeps writers out.
    ///
    /// # Errors
    /// `WouldBlock` if the lock is held through another open file.
    pub async fn lock(&self) -> io::Result<()> {
        self.control(FsCall::Lock(self.inner.file)).await
    }

    /// Drops the clean pages of a direct file from the page cache. A buffered file keeps its pages,
    /// because its reads and writes use them. This is only advice, so a failure is ignored.
    pub async fn evict(&self) {
        if self.is_direct() {
            let call = FsCall::Advise { file: self.inner.file, advice: Advice::Evict };
            let _ = self.control(call).await;
        }
    }

    /// Shrinks or extends the file to `size` bytes.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn truncate(&self, size: u64) -> io::Result<()> {
        self.control(FsCall::Truncate { file: self.inner.file, size }).await
    }

    /// Extends the file to at least `size` bytes and preallocates their disk space
    /// (`fallocate(2)`), also in holes, so that later writes in that range do not hit ENOSPC.
    ///
    /// # Errors
    /// ENOSPC ([`crate::is_disk_full`]), `Unsupported` if the file system cannot preallocate, or
    /// another OS error. The file may have grown even then.
    pub async fn allocate(&self, size: u64) -> io::Result<()> {
        self.control(FsCall::Allocate { file: self.inner.file, size }).await
    }

    /// Returns the number of hard links of this open file, and checks that `path`, where it was
    /// opened, still exists. The call is submitted at once, not on the first poll.
    ///
    /// # Errors
    /// `NotFound` only if nothing is at `path`, or if ext4 or xfs shows that another file is there.
    /// Any other OS error.
    pub(crate) fn links(&self, path: &Path) -> impl Future<Output = io::Result<u64>> + use<> {
        let call = FsCall::Links { file: self.inner.file, path: path.to_path_buf() };
        let done = self.inner.io.op(Op::Fs(call));
        async move {
            match done.await {
                Done::Fs(Ok(FsResult::Bytes(count))) => Ok(count),
                Done::Fs(Err(error)) => Err(error),
                other => unreachable!("links completed with {other:?}"),
            }
        }
    }

    /// Whether `path` is proven to lead to this very file.
    ///
    /// # Errors
    /// Any OS error; `NotFound` if nothing is at `path`.
    pub(crate) async fn is_at(&self, path: &Path) -> io::Result<bool> {
        let call = FsCall::IsAt { file: self.inner.file, path: path.to_path_buf() };
        match self.inner.io.disk().call_unguarded(call).await? {
            FsResult::Bool(is) => Ok(is),
            other => unreachable!("is_at completed with {other:?}"),
        }
    }

    async fn control(&self, call: FsCall) -> io::Result<()> {
        match self.inner.io.op(Op::Fs(call)).await {
            Done::Fs(result) => result.map(|_| ()),
            other => unreachable!("control completed with {other:?}"),
        }
    }
}
