//! The driver interface: the operations that a shard submits ([`Op`]) and their completions
//! ([`Done`]).
//!
//! Invariants of every driver:
//! - DR1 The driver owns an `Op` until it delivers the `Done`, even if the task no longer waits for
//!   it. Memory that the kernel uses is therefore never freed early.
//! - DR2 Each submitted token is completed exactly once.
//! - DR3 `park` never blocks while a completion is ready, and always makes progress on submitted
//!   ops.
//! - DR4 A short write is reported as an error of kind `WriteZero`. A short read returns its size.
//! - D5 Ops on one stream complete in order, per direction. Disk ops may complete in any order.
//! - D6 No disk op waits for the disk on the shard's thread.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::buffer::AlignedBuffer;
use crate::disk::{Durability, FileSystemKind, OpenFlags};
use crate::net::{Address, ClientAddress, ListenOptions, Segments};
use crate::time::{MonoTime, WallTime};

/// Identifies a submitted operation within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

/// Identifies an open file, stream or listener within its driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HandleId(pub u64);

/// An I/O operation. It owns its buffers while it is in flight (DR1).
#[derive(Debug)]
pub enum Op {
    /// Writes the whole of `buffer` at `offset`.
    Write {
        /// An open file.
        file: HandleId,
        /// The data to write.
        buffer: AlignedBuffer,
        /// The file offset, in bytes.
        offset: u64,
        /// The guarantee that the completion gives.
        durability: Durability,
    },
    /// Reads up to the length of `buffer` at `offset`.
    Read {
        /// An open file.
        file: HandleId,
        /// The destination. Its length is the number of bytes to read.
        buffer: AlignedBuffer,
        /// The file offset, in bytes.
        offset: u64,
    },
    /// Makes all previously completed writes of the file durable (fdatasync).
    Sync {
        /// An open file.
        file: HandleId,
    },
    /// Runs a file system call other than a read, write or sync.
    Fs(FsCall),
    /// Waits for the next connection on a listener.
    Accept {
        /// An open listener.
        listener: HandleId,
    },
    /// Opens a connection.
    Connect {
        /// The address to connect to.
        address: Address,
    },
    /// Waits for bytes and appends at most `READ_BYTES_MAX` of them to `into`.
    Receive {
        /// An open stream.
        stream: HandleId,
        /// The caller's buffer. It may be unallocated, so that an idle connection holds no memory.
        into: Vec<u8>,
    },
    /// Sends every byte of `buffers`, in order.
    Send {
        /// An open stream.
        stream: HandleId,
        /// At most `SEND_SLICES_MAX` slices.
        buffers: Vec<Bytes>,
    },
    /// Waits for the next call of the driver's [`RemoteWaker`], from any thread.
    AwaitWake,
}

/// A file system call other than a read, write or sync. The real drivers run it on a helper thread.
#[derive(Clone, Debug)]
pub enum FsCall {
    /// Opens a file.
    Open {
        /// Path of the file.
        path: PathBuf,
        /// The access mode and creation flags.
        how: OpenFlags,
    },
    /// Creates a directory and its missing parents.
    CreateDirAll(PathBuf),
    /// Lists the names in a directory, sorted.
    ReadDir(PathBuf),
    /// Renames a file, replacing `to` if it exists.
    Rename {
        /// The current path.
        from: PathBuf,
        /// The new path.
        to: PathBuf,
    },
    /// Removes a file.
    Remove(PathBuf),
    /// Removes an empty directory.
    RemoveDir(PathBuf),
    /// Syncs a directory, which makes its entries durable.
    SyncDir(PathBuf),
    /// Gets the size of a file, or `None` if it does not exist.
    Size(PathBuf),
    /// Gets the disk space that a file occupies, as `FsResult::Bytes`.
    AllocatedBytes(PathBuf),
    /// Checks whether the path is a regular file with no other hard link.
    IsOnlyName(PathBuf),
    /// Checks whether another file uses any block of this one.
    SharesBlocks(PathBuf),
    /// Gets an id that distinguishes the file from its copies, as `FsResult::Bytes`.
    FileId(PathBuf),
    /// Gets the modification time in nanoseconds since 1970, as `FsResult::Bytes`.
    Modified(PathBuf),
    /// Gets the free bytes of the file system that holds the path.
    FreeBytes(PathBuf),
    /// Gets the type of the file system that holds the path.
    FileSystem(PathBuf),
    /// Takes an exclusive advisory lock on an open file; `WouldBlock` if another process holds it.
    Lock(HandleId),
    /// Counts the hard links of an open file, as `FsResult::Bytes`.
    Links {
        /// An open file or directory.
        file: HandleId,
        /// Where the file is expected to be. The call fails with `NotFound` only if nothing is at
        /// this path, or if ext4 or xfs shows that another file is there.
        path: PathBuf,
    },
    /// Checks whether a path is proven to lead to an open file, as `FsResult::Bool`.
    IsAt {
        /// An open file or directory.
        file: HandleId,
        /// Where the file is expected to be.
        path: PathBuf,
    },
    /// Tells the kernel how to cache an open file (`posix_fadvise(2)`).
    Advise {
        /// An open file.
        file: HandleId,
        /// The advice, which covers the whole file.
        advice: Advice,
    },
    /// Shrinks or extends an open file.
    Truncate {
        /// An open file.
        file: HandleId,
        /// The file's new size in bytes.
        size: u64,
    },
    /// Extends an open file and preallocates its disk space.
    Allocate {
        /// An open file.
        file: HandleId,
        /// The file's new size in bytes, not less than its current size.
        size: u64,
    },
}

/// What [`FsCall::Advise`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    /// Drops the file's clean pages from the page cache.
    Evict,
}

impl FsCall {
    /// The open file that the call uses.
    pub(crate) fn file(&self) -> Option<HandleId> {
        match self {
            FsCall::Lock(file)
            | FsCall::Links { file, .. }
            | FsCall::IsAt { file, .. }
            | FsCall::Advise { file, .. }
            | FsCall::Truncate { file, .. }
            | FsCall::Allocate { file, .. } => Some(*file),
            _ => None,
        }
    }

    /// The path that the call acts on, unless it acts on an open file.
    pub(crate) fn path(&self) -> Option<&Path> {
        match self {
            FsCall::Open { path, .. }
            | FsCall::CreateDirAll(path)
            | FsCall::ReadDir(path)
            | FsCall::Rename { to: path, .. }
            | FsCall::Remove(path)
            | FsCall::RemoveDir(path)
            | FsCall::SyncDir(path)
            | FsCall::Size(path)
            | FsCall::AllocatedBytes(path)
            | FsCall::IsOnlyName(path)
            | FsCall::FileId(path)
            | FsCall::Modified(path)
            | FsCall::FreeBytes(path)
            | FsCall::FileSystem(path) => Some(path),
            _ => None,
        }
    }

    /// Whether the call creates, replaces or removes its path, or opens it for writing.
    pub(crate) fn is_change(&self) -> bool {
        match self {
            FsCall::Open { how, .. } => how.create || how.write,
            FsCall::CreateDirAll(_)
            | FsCall::Rename { .. }
            | FsCall::Remove(_)
            | FsCall::RemoveDir(_) => true,
            _ => false,
        }
    }
}

/// The value returned by a successful [`FsCall`].
#[derive(Debug)]
pub enum FsResult {
    /// The result of `IsOnlyName` and `SharesBlocks` and `IsAt`.
    Bool(bool),
    /// The result of a call that returns no value.
    Unit,
    /// The result of `Open`.
    File {
        /// The handle of the opened file.
        file: HandleId,
        /// The file's size in bytes when it was opened.
        size: u64,
        /// True when reads and writes bypass the page cache.
        direct: bool,
    },
    /// The result of `ReadDir`.
    Names(Vec<String>),
    /// The result of `Size`: `None` if the file does not exist.
    Size(Option<u64>),
    /// The result of `FreeBytes`, and of the other calls that return one number.
    Bytes(u64),
    /// The result of `FileSystem`.
    FileSystem(FileSystemKind),
}

/// The completion of an [`Op`]: its result, and any buffer that the caller can reuse.
#[derive(Debug)]
pub enum Done {
    /// Completes `Write`.
    Written(io::Result<()>, AlignedBuffer),
    /// Completes `Read`, with the number of bytes read.
    Read(io::Result<usize>, AlignedBuffer),
    /// Completes `Sync`.
    Synced(io::Result<()>),
    /// Completes `Fs`.
    Fs(io::Result<FsResult>),
    /// Completes `Accept`, with the new stream.
    Accepted(io::Result<(HandleId, ClientAddress)>),
    /// Completes `Connect`, with the new stream.
    Connected(io::Result<HandleId>),
    /// Completes `Receive`, with the number of bytes appended. 0 means end of stream.
    Received(io::Result<usize>, Vec<u8>),
    /// Completes `Send`.
    Sent(io::Result<()>),
    /// Completes `AwaitWake`.
    Woken,
}

/// Where the bulk jobs of a shard run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BulkPlane {
    /// On the shard itself, through its ordinary disk operations.
    Inline,
    /// On one thread per job, with blocking I/O.
    Thread,
    /// On one thread per job, with a glommio executor where the file allows it.
    Glommio,
}

/// Wakes a parked driver from any thread and completes its pending `AwaitWake`.
pub type RemoteWaker = Arc<dyn Fn() + Send + Sync>;

/// An I/O backend: io_uring, epoll or the simulation. It is used only on its shard's thread.
pub trait Driver {
    /// Short name for logs: `uring`, `epoll` or `sim`.
    fn name(&self) -> &'static str;
    /// Submits an op. A later `park` returns its completion.
    fn submit(&self, token: Token, op: Op);
    /// Cancels a waiting `Accept`, `Receive` or `Connect`. The op still gets its completion (DR2).
    fn cancel(&self, token: Token);
    /// Flushes queued ops, blocks until a completion is ready, `until` has passed or the waker is
    /// called, and appends the completions to `done`. If `until` is not in the future, only polls.
    fn park(&self, until: Option<MonoTime>, done: &mut Vec<(Token, Done)>);
    /// Closes a file, stream or listener. Its ops in flight still complete, possibly with an error.
    fn close(&self, handle: HandleId);
    /// Shuts down both directions of a stream. A pending receive completes with 0 or an error.
    fn shutdown(&self, stream: HandleId);
    /// The number of bytes that the driver has already received on a stream, but no read has taken.
    fn unread_bytes(&self, _stream: HandleId) -> usize {
        0
    }
    /// Lends the socket of a stream to `visit`, unless the driver does not use real sockets.
    fn with_socket(&self, _stream: HandleId, _visit: &mut dyn FnMut(&socket2::Socket)) {}
    /// The kernel's counts of a stream's TCP segments, if it keeps any.
    fn segments(&self, stream: HandleId) -> Option<Segments> {
        let mut segments = None;
        self.with_socket(stream, &mut |socket| segments = crate::system::sockets::segments(socket));
        segments
    }
    /// Removes an idle stream from this driver and returns its socket. Returns `None` if the
    /// stream cannot be moved.
    fn detach(&self, _stream: HandleId) -> Option<OwnedFd> {
        None
    }
    /// Takes over a socket that another driver detached.
    ///
    /// # Errors
    /// Any OS error; `Unsupported` if the driver does not use real sockets.
    fn adopt(&self, _socket: OwnedFd) -> io::Result<HandleId> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Binds a listener. Returns its handle and the address actually bound.
    ///
    /// # Errors
    /// Any OS error, such as address in use, permission denied or no such directory.
    fn listen(&self, address: &Address, options: &ListenOptions)
    -> io::Result<(HandleId, Address)>;
    /// Reads the monotonic clock.
    fn now(&self) -> MonoTime;
    /// Reads the wall clock.
    fn wall(&self) -> WallTime;
    /// Returns the next number from this shard's seeded generator.
    fn random_u64(&self) -> u64;
    /// Returns a waker that other threads can use to wake this driver.
    fn waker(&self) -> RemoteWaker;
    /// Starts the submitted ops now instead of at the next `park`.
    fn flush(&self) {}
    /// Yields the CPU to another thread, if one is waiting for this core.
    fn yield_cpu(&self) {}
    /// Selects the backend for this shard's bulk jobs.
    fn bulk_plane(&self) -> BulkPlane {
        BulkPlane::Inline
    }
}
