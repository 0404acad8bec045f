//! Exposes a disk as a FUSE file system with a single file.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, MountOption, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyWrite, Request, WriteFlags,
};

use super::medium::{DiskError, Medium};
use crate::rig::rng::Rng;

/// The name of the file.
pub const FILE: &str = "disk";
const FILE_NODE: INodeNo = INodeNo(2);
/// How long the kernel may cache the file's attributes, which never change.
const TTL: Duration = Duration::from_secs(3600);

/// The contents of the file. A device may reply later, from another thread.
pub trait Device: Clone + Send + Sync + 'static {
    /// Number of threads that receive FUSE requests.
    const THREADS: usize;
    /// The size in bytes.
    fn size(&self) -> u64;
    /// Reads `size` bytes.
    fn read(&self, offset: u64, size: usize, reply: ReplyData);
    /// Writes `data`, possibly to a volatile cache.
    fn write(&self, offset: u64, data: &[u8], reply: ReplyWrite);
    /// Makes the completed writes durable.
    fn flush(&self, reply: ReplyEmpty);
}

/// Mounts `disk` as the only file in `directory`, until the session is dropped.
///
/// # Errors
/// FUSE is unavailable.
pub fn mount<D: Device>(disk: D, directory: &Path) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName("ringbolt-powercut".to_owned())];
    config.n_threads = Some(D::THREADS);
    fuser::spawn_mount(Files { disk }, directory, &config)
}

/// Upper bounds of the random delays of disk operations.
#[derive(Clone, Copy, Debug, Default)]
pub struct Latency {
    /// The longest time a write takes, in microseconds.
    pub write_us_max: u64,
    /// The longest time a flush takes, in microseconds.
    pub flush_us_max: u64,
}

struct Shared {
    medium: Mutex<Medium>,
    latency: Mutex<(Latency, Rng)>,
}

/// A handle to the medium, shared by the FUSE threads and the test driver. Clones refer to the same
/// disk.
#[derive(Clone)]
pub struct Disk {
    shared: Arc<Shared>,
}

impl Disk {
    /// Wraps a medium, initially without delays.
    #[must_use]
    pub fn new(medium: Medium) -> Disk {
        let latency = Mutex::new((Latency::default(), Rng::new(0)));
        Disk { shared: Arc::new(Shared { medium: Mutex::new(medium), latency }) }
    }

    /// Locks the medium. Disk I/O blocks while the guard is held.
    pub fn medium(&self) -> MutexGuard<'_, Medium> {
        self.shared.medium.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the delays and the seed from which they are drawn.
    pub fn set_latency(&self, latency: Latency, seed: u64) {
        let mut guard = self.shared.latency.lock().unwrap_or_else(PoisonError::into_inner);
        *guard = (latency, Rng::new(seed));
    }

    fn wait(&self, longest: impl Fn(Latency) -> u64) {
        let mut guard = self.shared.latency.lock().unwrap_or_else(PoisonError::into_inner);
        let longest = longest(guard.0);
        let time = if longest == 0 { 0 } else { guard.1.below(longest) };
        drop(guard);
        if time > 0 {
            sleep(Duration::from_micros(time));
        }
    }
}

impl Device for Disk {
    const THREADS: usize = 4;

    fn size(&self) -> u64 {
        self.medium().size()
    }

    fn read(&self, offset: u64, size: usize, reply: ReplyData) {
        let read = self.medium().read(offset, size);
        match read {
            Ok(data) => reply.data(&data),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn write(&self, offset: u64, data: &[u8], reply: ReplyWrite) {
        self.wait(|latency| latency.write_us_max);
        let written = self.medium().write(offset, data);
        match written {
            Ok(size) => reply.written(u32::try_from(size).unwrap_or(u32::MAX)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn flush(&self, reply: ReplyEmpty) {
        let flush = self.medium().flush_begins();
        self.wait(|latency| latency.flush_us_max);
        let ended = self.medium().flush_ends(&flush);
        match ended {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(errno(error)),
        }
    }
}

struct Files<D> {
    disk: D,
}

impl<D: Device> Files<D> {
    fn attributes(&self, node: INodeNo) -> FileAttr {
        let (kind, size) = match node {
            FILE_NODE => (FileType::RegularFile, self.disk.size()),
            _ => (FileType::Directory, 0),
        };
        FileAttr {
            ino: node,
            size,
            blocks: size / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind,
            perm: 0o700,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            flags: 0,
            blksize: 4096,
        }
    }
}

fn errno(error: DiskError) -> Errno {
    match error {
        DiskError::Io => Errno::EIO,
        DiskError::NoSpace => Errno::ENOSPC,
    }
}

// The trait dictates these parameter lists.
impl<D: Device> Filesystem for Files<D> {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name == FILE {
            reply.entry(&TTL, &self.attributes(FILE_NODE), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &self.attributes(node));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // Bypass the page cache, which would hide writes from the medium.
        let flags = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES;
        reply.opened(FileHandle(0), flags);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.disk.read(offset, usize::try_from(size).unwrap_or(usize::MAX), reply);
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.disk.write(offset, data, reply);
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.disk.flush(reply);
    }
}
