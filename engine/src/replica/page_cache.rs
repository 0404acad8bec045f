//! Decides which of a keyspace's files stay in the page cache, where the next start finds them.
//!
//! Direct writes leave nothing in the cache. So a large store reads each finished checkpoint and
//! each sealed segment once, slowly. A start verifies whatever it finds there (W8), so nothing here
//! can affect the data.
//!
//! The kernel would reclaim these pages by itself. But in a control group at its limit, the thread
//! that allocates does that work, and that thread is the shard. So the pages of a superseded
//! checkpoint are evicted, and all pages are evicted when the memory limit has no room for them.
//! The WAL evicts a segment when it reuses it.
//!
//! Files without direct I/O are left alone, because their writes go through the cache.

use std::io;
use std::path::{Path, PathBuf};

use ringbolt_io::limits::{BULK_REST_FACTOR, BULK_REST_MAX};
use ringbolt_io::{AlignedBuffer, Io, OpenFlags, error_text, is_media_error};

use super::checkpointer::Checkpointer;
use crate::checkpoint::is_checkpoint;
use crate::limits::{
    PAGE_CACHE_POLL_INTERVAL, PAGE_CACHE_READ_BYTES, PAGE_CACHE_REST_MIN, PAGE_CACHE_STORE_FACTOR,
    PAGE_CACHE_STORED_PERCENT,
};
use crate::space::is_reserve;
use crate::store::config::ReplicaConfig;
use crate::wal::{Wal, is_segment};

/// The background task of one keyspace, and what it looks at.
pub(super) struct PageCache<'a> {
    pub(super) io: &'a Io,
    pub(super) config: &'a ReplicaConfig,
    pub(super) checkpointer: &'a Checkpointer,
    pub(super) wal: &'a Wal,
    pub(super) stored_bytes: &'a dyn Fn() -> u64,
}

/// How far the files have been read into the cache.
#[derive(Default)]
struct Progress {
    /// The last checkpoint that was read whole.
    checkpoint: Option<PathBuf>,
    /// The last batch of the last segment that was read whole.
    sequence: u64,
    /// A file that was read in part, and the offset at which to go on.
    partial: Option<(PathBuf, u64)>,
}

impl PageCache<'_> {
    /// Runs until the task is aborted.
    pub(super) async fn run(&self) {
        let (mut checkpoint, mut has_room) = (self.checkpointer.last_path(), true);
        let mut progress = Progress::default();
        loop {
            match self.next_file(&progress).filter(|_| has_room && self.has_room()) {
                Some((path, done)) => progress = self.advance(progress, path, done).await,
                None => self.io.sleep(PAGE_CACHE_POLL_INTERVAL).await,
            }
            let newest = self.checkpointer.last_path();
            if newest != checkpoint {
                self.evict_checkpoints(newest.as_deref()).await;
                (checkpoint, has_room) = (newest, true);
            }
            // The room is not looked for again before the next checkpoint, because a store's size
            // swings with its compactions.
            if has_room && !self.has_room() {
                self.evict_checkpoints(None).await;
                if self.wal.is_direct() {
                    self.evict(self.wal.directory(), is_segment).await;
                }
                (has_room, progress) = (false, Progress::default());
            }
        }
    }

    /// Whether the files fit at the size that they reach before the next checkpoint.
    fn has_room(&self) -> bool {
        self.config.has_cache_room((self.stored_bytes)() * PAGE_CACHE_STORED_PERCENT / 100)
    }

    /// The file to read now, and the progress once it is read. A small store starts fast enough
    /// from the device, and a checkpoint that is being written needs the device.
    fn next_file(&self, progress: &Progress) -> Option<(PathBuf, Progress)> {
        let bytes_min =
            self.config.checkpoint_log_bytes_min.saturating_mul(PAGE_CACHE_STORE_FACTOR);
        if (self.stored_bytes)() <= bytes_min || self.checkpointer.is_busy() {
            return None;
        }
        let checkpoint = self.checkpointer.last_path();
        let (path, sequence) = match &checkpoint {
            Some(path) if checkpoint != progress.checkpoint => (path.clone(), progress.sequence),
            _ => self.wal.sealed_after(progress.sequence).filter(|_| self.wal.is_direct())?,
        };
        Some((path, Progress { checkpoint, sequence, partial: None }))
    }

    /// Reads a part of `path`. Returns `done` if that was its last part, or if it cannot be read.
    async fn advance(&self, progress: Progress, path: PathBuf, done: Progress) -> Progress {
        let partial = progress.partial.as_ref().filter(|(partial, _)| *partial == path);
        let is_wanted = || self.next_file(&progress).is_some_and(|(next, _)| next == path);
        match self.read(&path, partial.map_or(0, |(_, offset)| *offset), is_wanted).await {
            Ok(Some(offset)) => Progress { partial: Some((path, offset)), ..progress },
            Ok(None) => done,
            Err(error) => {
                if is_media_error(&error) {
                    let (file, error) = (path.display(), error_text(&error));
                    tracing::warn!(%file, %error, "cannot read a file that a restart would need");
                }
                done
            }
        }
    }

    /// Reads from `offset` on for one poll interval, while the file `is_wanted`. Returns the offset
    /// at which to go on, or `None` at the end of the file.
    async fn read(
        &self,
        path: &Path,
        mut offset: u64,
        is_wanted: impl Fn() -> bool,
    ) -> io::Result<Option<u64>> {
        let io = self.io;
        if !io.disk().open(path, OpenFlags::READ_DIRECT).await?.is_direct() {
            return Ok(None);
        }
        let file = io.disk().open(path, OpenFlags::READ).await?;
        file.disable_readahead().await;
        let mut buffer = AlignedBuffer::zeroed(PAGE_CACHE_READ_BYTES);
        let end = io.now() + PAGE_CACHE_POLL_INTERVAL;
        while io.now() < end && is_wanted() {
            let (started, wal_start) = (io.now(), self.wal.position());
            let count;
            (count, buffer) = file.read_at(buffer, offset).await;
            if count? < PAGE_CACHE_READ_BYTES {
                return Ok(None);
            }
            offset += PAGE_CACHE_READ_BYTES as u64;
            let rest = io.now().since(started) * BULK_REST_FACTOR;
            io.sleep(rest.clamp(PAGE_CACHE_REST_MIN, BULK_REST_MAX)).await;
            // These reads cannot keep up with such writes, and would only take their bandwidth.
            if self.wal.position() - wal_start > PAGE_CACHE_READ_BYTES as u64 {
                io.sleep(BULK_REST_MAX).await;
            }
        }
        Ok(Some(offset))
    }

    /// Evicts all checkpoints except `keep`. A superseded one may already be the reserve.
    async fn evict_checkpoints(&self, keep: Option<&Path>) {
        let is_kept = |name: &str| keep.is_some_and(|path| path.ends_with(name));
        let is_unwanted = |name: &str| is_reserve(name) || (is_checkpoint(name) && !is_kept(name));
        self.evict(&self.config.directory, is_unwanted).await;
    }

    async fn evict(&self, directory: &Path, is_unwanted: impl Fn(&str) -> bool) {
        let names = self.io.disk().read_dir(directory).await.unwrap_or_default();
        for name in names.iter().filter(|name| is_unwanted(name)) {
            self.io.disk().evict(&directory.join(name)).await;
        }
    }
}
