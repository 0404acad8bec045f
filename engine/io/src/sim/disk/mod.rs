//! The file system of a simulated machine: namespace, inodes, open files, locks and disk faults.
//!
//! Invariants:
//! - F1 An open file and its lock are released only when the file is closed and has no operation in
//!   flight. A killed process therefore holds its lock until its last write has completed.
//! - F2 A change takes effect when its operation completes, never at submission.
//! - F3 Direct I/O covers whole aligned blocks. Anything else is a bug in the caller and panics.

mod content;
mod namespace;
mod pages;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use content::Content;
pub use content::Damage;
pub(super) use content::Loss;
use namespace::{InodeId, Namespace};
use pages::Pages;

use super::limits::BLOCK_BYTES;
use super::rng::Rng;
use crate::disk::{Durability, FileSystemKind, OpenFlags};
use crate::driver::{Advice, FsCall, FsResult, HandleId};

/// The file in which Linux exposes the boot id. A simulated power loss changes its contents.
pub const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// Fault injection settings of one disk. All are off by default. Probabilities are in parts per
/// million (ppm).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFaults {
    /// The disk's capacity. A write that exceeds it fails with `StorageFull` and changes nothing.
    pub capacity_bytes: Option<u64>,
    /// Treats the capacity as a quota: writes fail with `QuotaExceeded` while free space is
    /// reported.
    pub is_quota: bool,
    /// Preallocation fails with `Unsupported`.
    pub no_allocate: bool,
    /// Files can share blocks, as on XFS.
    pub has_reflinks: bool,
    /// Creating a file fails with this error.
    pub create_error: Option<io::ErrorKind>,
    /// Counting a file's links fails with this error.
    pub stat_error: Option<io::ErrorKind>,
    /// Every file is reported to have no link, as by some FUSE file systems.
    pub no_link_counts: bool,
    /// Files whose names end with this suffix do not support direct I/O. `""` matches every file.
    pub refuse_direct: Option<&'static str>,
    /// Probability that a read fails with an I/O error.
    pub read_error_ppm: u32,
    /// Bad blocks, as (file name suffix, byte offset). Reading one fails until it is overwritten.
    pub unreadable: Vec<(String, u64)>,
    /// Probability that a write fails with an I/O error. Any prefix of its blocks may be in the
    /// cache.
    pub write_error_ppm: u32,
    /// Probability that a sync fails with an I/O error. Its data may then never become durable.
    pub sync_error_ppm: u32,
    /// Lets this many more writes and syncs pass, then fails the next one.
    pub fail_after: Option<u64>,
    /// Probability of a misdirected write: it succeeds, but at a random block of the same file.
    pub misdirect_ppm: u32,
    /// Probability that an operation takes `slow_us` instead of its normal latency.
    pub slow_ppm: u32,
    /// Latency range of a slow operation, in microseconds.
    pub slow_us: (u64, u64),
    /// The latency of every durable write and sync, in microseconds, instead of the normal one.
    pub flush_us: Option<u64>,
    /// Makes the disk hang: the selected operations do not complete until this is `None` again.
    pub hang: Option<Hang>,
    /// Range of the delay, in microseconds, with which a killed process's write can still complete.
    pub late_us: (u64, u64),
}

/// The operations that wait on a hung disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hang {
    /// Only the operations that change the disk. The others are answered from the kernel's caches.
    Changes,
    /// All disk operations hang, including reads, as on a network file system.
    Everything,
}

impl Default for DiskFaults {
    fn default() -> DiskFaults {
        DiskFaults {
            capacity_bytes: None,
            is_quota: false,
            no_allocate: false,
            has_reflinks: false,
            create_error: None,
            stat_error: None,
            no_link_counts: false,
            refuse_direct: None,
            read_error_ppm: 0,
            unreadable: Vec::new(),
            write_error_ppm: 0,
            sync_error_ppm: 0,
            fail_after: None,
            misdirect_ppm: 0,
            slow_ppm: 0,
            slow_us: (50_000, 2_000_000),
            flush_us: None,
            hang: None,
            late_us: (0, 50_000),
        }
    }
}

impl DiskFaults {
    fn full(&self) -> io::Error {
        let kind =
            if self.is_quota { io::ErrorKind::QuotaExceeded } else { io::ErrorKind::StorageFull };
        kind.into()
    }
}

/// File contents that can be installed on many disks, which share them copy-on-write.
#[derive(Clone)]
pub struct FileBytes(Content);

impl From<&[u8]> for FileBytes {
    fn from(bytes: &[u8]) -> FileBytes {
        let mut content = Content::default();
        content.write(0, bytes, 0, Durability::Disk);
        content.sync_up_to(0);
        FileBytes(content)
    }
}

/// How often each kind of fault has occurred on a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// Reads that failed with an injected I/O error.
    pub failed_reads: u64,
    /// Reads that hit a bad block.
    pub unreadable: u64,
    /// Writes that failed with an injected I/O error.
    pub failed_writes: u64,
    /// Syncs that failed with an injected I/O error.
    pub failed_syncs: u64,
    /// Writes and allocations that exceeded the disk's capacity.
    pub full: u64,
    /// Writes that went to a random block.
    pub misdirected: u64,
    /// Operations that were delayed by `slow_us`.
    pub slow: u64,
    /// Operations that took effect after their process was killed.
    pub late: u64,
    /// Blocks or sectors that a power loss reverted to their durable contents.
    pub lost: u64,
    /// Sectors torn by a power loss.
    pub torn: u64,
    /// Buffered reads that returned other bytes than the disk holds.
    pub stale: u64,
}

/// The fault injected into a disk operation, drawn at submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Injection {
    None,
    Fail,
    Misdirect,
}

/// The arguments of an `Op::Write`, with the buffer borrowed.
#[derive(Clone, Copy)]
pub(super) struct FileWrite<'a> {
    pub(super) handle: HandleId,
    pub(super) offset: u64,
    pub(super) bytes: &'a [u8],
    pub(super) durability: Durability,
}

#[derive(Default)]
struct Inode {
    content: Content,
    pages: Pages,
    lock: Option<HandleId>,
    /// The modification time. Only `set_modified` changes it; writes do not.
    modified_nanos: u64,
    /// The path of an open directory, until `delete_tree` removes it.
    directory: Option<PathBuf>,
}

struct OpenFile {
    inode: InodeId,
    /// The path that the file was opened with.
    path: PathBuf,
    how: OpenFlags,
    closed: bool,
    in_flight: u64,
}

pub(super) struct FileSystem {
    namespace: Namespace,
    inodes: BTreeMap<InodeId, Inode>,
    open: BTreeMap<HandleId, OpenFile>,
    next_inode: u64,
    /// The sequence number of the last completed change. A sync covers the changes that completed
    /// before it was submitted.
    sequence: u64,
    pub(super) faults: DiskFaults,
    pub(super) counts: FaultCounts,
    pub(super) read_bytes: u64,
    pub(super) device_read_bytes: u64,
}

impl FileSystem {
    pub(super) fn new(rng: &mut Rng) -> FileSystem {
        let mut files = FileSystem {
            namespace: Namespace::new(),
            inodes: BTreeMap::new(),
            open: BTreeMap::new(),
            next_inode: 1,
            sequence: 0,
            faults: DiskFaults::default(),
            counts: FaultCounts::default(),
            read_bytes: 0,
            device_read_bytes: 0,
        };
        let boot = Path::new(BOOT_ID_PATH);
        files.make_dir(boot.parent().expect("a path with parents"));
        files.make_file(boot, b"");
        files.new_boot(rng);
        files
    }

    /// Writes a new random boot id.
    fn new_boot(&mut self, rng: &mut Rng) {
        let (high, low) = (rng.next_u64(), rng.next_u64());
        let id = format!(
            "{:08x}-{:04x}-4{:03x}-a{:03x}-{:012x}\n",
            high >> 32,
            (high >> 16) & 0xffff,
            high & 0xfff,
            low >> 52,
            low & 0xffff_ffff_ffff
        );
        self.make_file(Path::new(BOOT_ID_PATH), id.as_bytes());
    }

    /// Creates a directory and its parents, immediately durable. For test setup.
    pub(super) fn make_dir(&mut self, path: &Path) {
        self.namespace.create_dir_all(path, 0).expect("a directory can be made here");
        self.namespace.make_durable();
    }

    /// Creates or replaces a file, immediately durable. For test setup.
    pub(super) fn make_file(&mut self, path: &Path, bytes: &[u8]) {
        self.install_file(path, &FileBytes::from(bytes));
    }

    pub(super) fn install_file(&mut self, path: &Path, bytes: &FileBytes) {
        let inode = self.namespace.file(path).unwrap_or_else(|_| self.create(path, 0));
        self.namespace.make_durable();
        let inode = self.inodes.get_mut(&inode).expect("a named inode exists");
        (inode.content, inode.pages) = (bytes.0.clone(), Pages::default());
    }

    pub(super) fn set_modified(&mut self, path: &Path, nanos: u64) {
        let inode = self.namespace.file(path).expect("the file exists");
        self.inodes.get_mut(&inode).expect("a named inode exists").modified_nanos = nanos;
    }

    pub(super) fn reflink(&mut self, path: &Path) {
        assert!(self.faults.has_reflinks, "this file system cannot share blocks");
        let inode = self.namespace.file(path).expect("the file exists");
        self.inodes.get_mut(&inode).expect("a named inode exists").content.reflink();
    }

    fn shares_blocks(&self, path: &Path) -> io::Result<bool> {
        if !self.faults.has_reflinks {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(self.inodes[&self.namespace.file(path)?].content.shares_blocks())
    }

    pub(super) fn make_sparse(&mut self, path: &Path) {
        let inode = self.namespace.file(path).expect("the file exists");
        self.inodes.get_mut(&inode).expect("a named inode exists").content.make_sparse();
    }

    /// Makes the file's page cache stale: buffered reads return `bytes`, or else the file's present
    /// contents, whatever is written later.
    pub(super) fn keep_pages(&mut self, path: &Path, bytes: Option<FileBytes>) {
        let inode = self.namespace.file(path).expect("the file exists");
        let inode = self.inodes.get_mut(&inode).expect("a named inode exists");
        inode.pages.stale = Some(bytes.map_or_else(|| inode.content.clone(), |bytes| bytes.0));
    }

    pub(super) fn drop_pages(&mut self) {
        self.inodes.values_mut().for_each(|inode| inode.pages = Pages::default());
    }

    pub(super) fn cached_bytes(&self, path: &Path) -> u64 {
        self.namespace.file(path).map_or(0, |inode| self.inodes[&inode].pages.bytes())
    }

    fn create(&mut self, path: &Path, sequence: u64) -> InodeId {
        let inode = self.new_inode(Inode::default());
        self.namespace.create(path, inode, sequence).expect("its directory exists");
        inode
    }

    fn new_inode(&mut self, inode: Inode) -> InodeId {
        let id = InodeId(self.next_inode);
        self.next_inode += 1;
        self.inodes.insert(id, inode);
        id
    }

    pub(super) fn delete_tree(&mut self, path: &Path) {
        self.namespace.move_tree(path, None);
        for inode in self.inodes.values_mut() {
            inode.directory.take_if(|directory| directory.starts_with(path));
        }
        self.collect_all();
    }

    pub(super) fn move_tree(&mut self, from: &Path, to: &Path) {
        self.namespace.move_tree(from, Some(to));
    }

    fn links(&self, handle: HandleId, path: &Path) -> io::Result<FsResult> {
        if let Some(kind) = self.faults.stat_error {
            return Err(kind.into());
        }
        if self.namespace.file(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inode = self.open[&handle].inode;
        let is_directory = self.inodes[&inode].directory.is_some();
        let count = self.namespace.names_count(inode) + usize::from(is_directory);
        Ok(FsResult::Bytes(if self.faults.no_link_counts { 0 } else { count as u64 }))
    }

    /// The id is a hash of the path, so that a test can replace a file with damaged bytes without
    /// it being taken for a copy.
    fn file_id(path: &Path) -> u64 {
        let bytes = path.as_os_str().as_encoded_bytes().iter();
        bytes.fold(1, |id, it| id.wrapping_mul(257) ^ u64::from(*it))
    }

    fn is_at(&self, handle: HandleId, path: &Path) -> io::Result<bool> {
        let inode = self.open[&handle].inode;
        match &self.inodes[&inode].directory {
            // Directories have no identity here, so any directory at the path passes.
            Some(_) => self.namespace.list(path).map(|_| true),
            None => Ok(self.namespace.file(path)? == inode),
        }
    }

    /// Returns the file's cached contents, or `None` if it does not exist.
    pub(super) fn read_file(&self, path: &Path) -> Option<Vec<u8>> {
        let inode = self.namespace.file(path).ok()?;
        let content = &self.inodes[&inode].content;
        let mut bytes = vec![0; usize::try_from(content.size()).expect("files are bounded")];
        content.read(0, &mut bytes);
        Some(bytes)
    }

    /// Whether the file exists and its cached contents equal `bytes`.
    pub(super) fn has_content(&self, path: &Path, bytes: &[u8]) -> bool {
        let inode = self.namespace.file(path).ok();
        inode.is_some_and(|inode| self.inodes[&inode].content.has_content(bytes))
    }

    pub(super) fn list(&self, path: &Path) -> Vec<String> {
        self.namespace.list(path).unwrap_or_default()
    }

    pub(super) fn damage(&mut self, path: &Path, offset: u64, damage: Damage) -> bool {
        let Ok(inode) = self.namespace.file(path) else { return false };
        let content = &mut self.inodes.get_mut(&inode).expect("a named inode exists").content;
        if offset >= content.size() {
            return false;
        }
        content.damage(offset, damage);
        true
    }

    /// Records that an operation on an open file is in flight (F1).
    pub(super) fn begin(&mut self, handle: HandleId) {
        let file = self.open.get_mut(&handle).expect("an operation refers to an open file");
        assert!(!file.closed, "an operation on a closed file");
        file.in_flight += 1;
    }

    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Checks F3 at submission, so that the panic's backtrace shows the caller.
    pub(super) fn assert_aligned(
        &self,
        handle: HandleId,
        offset: u64,
        len: usize,
        start: *const u8,
    ) {
        let Some(file) = self.open.get(&handle) else { return };
        if !file.how.direct {
            return;
        }
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64), "direct I/O at offset {offset}");
        assert!(len.is_multiple_of(BLOCK_BYTES), "direct I/O of {len} bytes");
        assert!(start.align_offset(BLOCK_BYTES) == 0, "direct I/O with unaligned memory");
    }

    /// Records that an operation on an open file has completed or was dropped.
    pub(super) fn end(&mut self, handle: HandleId) {
        if let Some(file) = self.open.get_mut(&handle) {
            file.in_flight -= 1;
            self.release_if_unused(handle);
        }
    }

    /// Returns the path that an open file was opened with.
    pub(super) fn path_of(&self, handle: HandleId) -> Option<&Path> {
        self.open.get(&handle).map(|file| file.path.as_path())
    }

    pub(super) fn is_open(&self, handle: HandleId) -> bool {
        self.open.contains_key(&handle)
    }

    pub(super) fn close(&mut self, handle: HandleId) {
        if let Some(file) = self.open.get_mut(&handle) {
            file.closed = true;
            self.release_if_unused(handle);
        }
    }

    /// Closes all files of a killed process. Those with I/O in flight are released later (F1).
    pub(super) fn close_all(&mut self) {
        let handles: Vec<HandleId> = self.open.keys().copied().collect();
        handles.into_iter().for_each(|handle| self.close(handle));
    }

    fn release_if_unused(&mut self, handle: HandleId) {
        let file = &self.open[&handle];
        if !file.closed || file.in_flight > 0 {
            return;
        }
        let inode = file.inode;
        self.open.remove(&handle);
        let file = self.inodes.get_mut(&inode).expect("an open inode exists");
        if file.lock == Some(handle) {
            file.lock = None;
        }
        self.collect(inode);
    }

    fn collect(&mut self, inode: InodeId) {
        let open = self.open.values().any(|file| file.inode == inode);
        if !open && !self.namespace.referenced_inodes().contains(&inode) {
            self.inodes.remove(&inode);
        }
    }

    pub(in crate::sim) fn used_bytes(&self) -> u64 {
        self.inodes.values().map(|inode| inode.content.allocated_bytes()).sum()
    }

    fn inode(&mut self, handle: HandleId) -> &mut Inode {
        let inode = self.open.get(&handle).expect("F1: open while in flight").inode;
        self.inodes.get_mut(&inode).expect("an open inode exists")
    }

    fn content(&mut self, handle: HandleId) -> &mut Content {
        &mut self.inode(handle).content
    }

    pub(super) fn read(
        &mut self,
        handle: HandleId,
        offset: u64,
        into: &mut [u8],
    ) -> io::Result<usize> {
        if self.unreadable(handle, offset, into.len()).next().is_some() {
            self.counts.unreadable += 1;
            return Err(io::Error::from_raw_os_error(libc::ENODATA));
        }
        let is_direct = self.open[&handle].how.direct;
        let Inode { content, pages, .. } = self.inode(handle);
        let (mut count, mut is_stale) = (content.read(offset, into), false);
        if let Some(stale) = pages.stale.as_ref().filter(|_| !is_direct) {
            let on_disk = into[..count].to_vec();
            count = stale.read(offset, into);
            is_stale = into[..count] != on_disk;
        }
        let device_bytes = if is_direct { count as u64 } else { pages.fill(offset, count) };
        self.device_read_bytes += device_bytes;
        self.counts.stale += u64::from(is_stale);
        self.read_bytes += count as u64;
        Ok(count)
    }

    /// Returns the indexes in `DiskFaults::unreadable` of the bad blocks in this byte range.
    fn unreadable(&self, handle: HandleId, from: u64, len: usize) -> impl Iterator<Item = usize> {
        let path = &self.open[&handle].path;
        let blocks = self.faults.unreadable.iter().enumerate();
        let size = BLOCK_BYTES as u64;
        let range = from / size..(from + len as u64).div_ceil(size);
        blocks
            .filter(move |(_, (end, at))| {
                range.contains(&(at / size)) && path.to_string_lossy().ends_with(end.as_str())
            })
            .map(|(index, _)| index)
    }

    /// Applies a write at its completion time.
    pub(super) fn write(
        &mut self,
        write: FileWrite<'_>,
        injection: Injection,
        rng: &mut Rng,
    ) -> io::Result<()> {
        let FileWrite { handle, offset, bytes, durability } = write;
        assert!(self.open[&handle].how.write, "a write through a file that was opened to read");
        if let Some(capacity) = self.faults.capacity_bytes {
            let (content, len) = (self.content(handle), bytes.len());
            let growth = content.growth_bytes(offset, len) + content.shared_bytes(offset, len);
            if growth > 0 && self.used_bytes() + growth > capacity {
                self.counts.full += 1;
                return Err(self.faults.full());
            }
        }
        let written = self.unreadable(handle, offset, bytes.len()).next();
        written.map(|index| self.faults.unreadable.remove(index));
        self.sequence += 1;
        let sequence = self.sequence;
        let Inode { content, pages, .. } = self.inode(handle);
        pages.invalidate(offset, bytes.len());
        match injection {
            Injection::None => content.write(offset, bytes, sequence, durability),
            Injection::Fail => {
                let blocks = bytes.len() / BLOCK_BYTES;
                let written_bytes = rng.index(blocks + 1) * BLOCK_BYTES;
                content.write(offset, &bytes[..written_bytes], sequence, Durability::System);
                return Err(io::Error::other("simulated write error"));
            }
            Injection::Misdirect => {
                let block = BLOCK_BYTES as u64;
                let block_count =
                    (content.size().saturating_sub(bytes.len() as u64) / block).max(1);
                content.write(rng.below(block_count) * block, bytes, sequence, durability);
            }
        }
        Ok(())
    }

    /// Applies a sync, which covers the changes up to sequence number `covers`.
    pub(super) fn sync(
        &mut self,
        handle: HandleId,
        covers: u64,
        injection: Injection,
        rng: &mut Rng,
    ) -> io::Result<()> {
        if injection == Injection::Fail {
            self.content(handle).fail_sync(covers, rng);
            return Err(io::Error::other("simulated sync error"));
        }
        self.content(handle).sync_up_to(covers);
        Ok(())
    }

    /// Applies a file system call. If it opens a file, that file gets `new_handle`.
    pub(super) fn call(
        &mut self,
        call: &FsCall,
        covers: u64,
        new_handle: HandleId,
    ) -> io::Result<FsResult> {
        self.sequence += 1;
        let sequence = self.sequence;
        match call {
            FsCall::Open { path, how } => self.open(path, *how, new_handle),
            FsCall::CreateDirAll(path) => {
                self.namespace.create_dir_all(path, sequence).map(|()| FsResult::Unit)
            }
            FsCall::ReadDir(path) => self.namespace.list(path).map(FsResult::Names),
            FsCall::Rename { from, to } => {
                self.namespace.rename(from, to, sequence).map(|()| FsResult::Unit)
            }
            FsCall::Remove(path) => {
                let inode = self.namespace.file(path)?;
                self.namespace.remove(path, sequence)?;
                self.collect(inode);
                Ok(FsResult::Unit)
            }
            FsCall::RemoveDir(path) => {
                self.namespace.remove_dir(path, sequence).map(|()| FsResult::Unit)
            }
            FsCall::SyncDir(path) => {
                self.namespace.sync_up_to(path, covers)?;
                self.collect_all();
                Ok(FsResult::Unit)
            }
            FsCall::Size(path) => match self.namespace.file(path) {
                Ok(inode) => Ok(FsResult::Size(Some(self.inodes[&inode].content.size()))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(FsResult::Size(None)),
                Err(error) => Err(error),
            },
            FsCall::AllocatedBytes(path) => {
                let inode = self.namespace.file(path)?;
                Ok(FsResult::Bytes(self.inodes[&inode].content.allocated_bytes()))
            }
            FsCall::IsOnlyName(path) => self.namespace.is_only_name(path).map(FsResult::Bool),
            FsCall::SharesBlocks(path) => self.shares_blocks(path).map(FsResult::Bool),
            FsCall::FileId(path) => Ok(FsResult::Bytes(Self::file_id(path))),
            FsCall::Modified(path) => {
                Ok(FsResult::Bytes(self.inodes[&self.namespace.file(path)?].modified_nanos))
            }
            FsCall::FreeBytes(_) => {
                let capacity = self.faults.capacity_bytes.filter(|_| !self.faults.is_quota);
                let capacity = capacity.unwrap_or(1 << 40);
                Ok(FsResult::Bytes(capacity.saturating_sub(self.used_bytes())))
            }
            FsCall::FileSystem(_) => {
                let kind = FileSystemKind { name: "simulated", copies_on_write: false, mount: 0 };
                Ok(FsResult::FileSystem(kind))
            }
            FsCall::Lock(handle) => self.lock(*handle),
            FsCall::Links { file, path } => self.links(*file, path),
            FsCall::IsAt { file, path } => self.is_at(*file, path).map(FsResult::Bool),
            FsCall::Advise { file, advice } => Ok(self.advise(*file, *advice)),
            FsCall::Truncate { file, size } => {
                assert!(self.open[file].how.write, "a truncate through a file opened to read");
                self.content(*file).truncate(*size, sequence);
                Ok(FsResult::Unit)
            }
            FsCall::Allocate { file, size } => self.allocate(*file, *size, sequence),
        }
    }

    fn open(&mut self, path: &Path, how: OpenFlags, new_handle: HandleId) -> io::Result<FsResult> {
        let inode = match self.namespace.file(path) {
            Ok(_) if how.create && how.exclusive => {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            Ok(inode) => inode,
            Err(error) if error.kind() == io::ErrorKind::IsADirectory && !how.write => {
                self.new_inode(Inode { directory: Some(path.to_path_buf()), ..Inode::default() })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound && how.create => {
                let directory = path.parent().unwrap_or(Path::new("/"));
                self.namespace.list(directory)?;
                self.faults.create_error.map_or(Ok(()), Err)?;
                self.create(path, self.sequence)
            }
            Err(error) => return Err(error),
        };
        let refused = |end: &str| path.to_string_lossy().ends_with(end);
        let direct = how.direct && !self.faults.refuse_direct.is_some_and(refused);
        let how = OpenFlags { direct, ..how };
        self.open.insert(
            new_handle,
            OpenFile { inode, path: path.to_path_buf(), how, closed: false, in_flight: 0 },
        );
        // Files in procfs report a size of 0.
        let size =
            if path == Path::new(BOOT_ID_PATH) { 0 } else { self.inodes[&inode].content.size() };
        Ok(FsResult::File { file: new_handle, size, direct: how.direct })
    }

    /// Simulates `fallocate(2)`: allocates the whole range or nothing. New space reads as zeros.
    fn allocate(&mut self, handle: HandleId, size: u64, sequence: u64) -> io::Result<FsResult> {
        assert!(self.open[&handle].how.write, "an allocation through a file opened to read");
        if self.faults.no_allocate {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let from = self.content(handle).size();
        let more = usize::try_from(size.saturating_sub(from)).expect("files are bounded");
        let whole = usize::try_from(size).expect("files are bounded");
        let growth = self.content(handle).growth_bytes(0, whole);
        let is_beyond = |capacity| growth > 0 && self.used_bytes() + growth > capacity;
        if self.faults.capacity_bytes.is_some_and(is_beyond) {
            self.counts.full += 1;
            return Err(self.faults.full());
        }
        self.content(handle).write(from, &vec![0; more], sequence, Durability::System);
        self.content(handle).fill_holes(whole);
        Ok(FsResult::Unit)
    }

    fn advise(&mut self, handle: HandleId, advice: Advice) -> FsResult {
        if advice == Advice::Evict {
            self.inode(handle).pages = Pages::default();
        }
        FsResult::Unit
    }

    fn lock(&mut self, handle: HandleId) -> io::Result<FsResult> {
        let inode = self.open[&handle].inode;
        let file = self.inodes.get_mut(&inode).expect("an open inode exists");
        match file.lock {
            Some(holder) if holder != handle => Err(io::ErrorKind::WouldBlock.into()),
            _ => {
                file.lock = Some(handle);
                Ok(FsResult::Unit)
            }
        }
    }

    fn collect_all(&mut self) {
        let named = self.namespace.referenced_inodes();
        let open = &self.open;
        self.inodes.retain(|inode, _| {
            named.contains(inode) || open.values().any(|file| file.inode == *inode)
        });
    }

    /// Simulates a power loss: releases all open files and locks, discards non-durable changes
    /// according to `loss`, and changes the boot id.
    pub(super) fn lose_power(&mut self, loss: Loss, sector_bytes: usize, rng: &mut Rng) {
        self.open.clear();
        for inode in self.inodes.values_mut() {
            (inode.lock, inode.pages) = (None, Pages::default());
            inode.content.lose_power(loss, sector_bytes, rng, &mut self.counts);
        }
        self.namespace.lose_power(loss, rng);
        self.collect_all();
        self.new_boot(rng);
    }
}
