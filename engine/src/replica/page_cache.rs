//! Decides which of a keyspace's files stay in the page cache, where the next start finds them.
//!
//! The kernel would reclaim these pages by itself. But in a control group at its limit, the thread
//! that allocates does that work, and that thread is the shard. So the pages of a superseded
//! checkpoint are evicted, and all pages are evicted when the memory limit has no room for them.
//! The WAL evicts a segment when it reuses it.
//!
//! Files without direct I/O are left alone, because their writes go through the cache.

use std::path::Path;

use ringbolt_io::Io;

use super::checkpointer::Checkpointer;
use crate::checkpoint::is_checkpoint;
use crate::limits::{PAGE_CACHE_POLL_INTERVAL, PAGE_CACHE_STORED_PERCENT};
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

impl PageCache<'_> {
    /// Runs until the task is aborted.
    pub(super) async fn run(&self) {
        let last_path = || self.checkpointer.last_file().map(|(path, _)| path);
        let (mut checkpoint, mut has_room) = (last_path(), true);
        loop {
            self.io.sleep(PAGE_CACHE_POLL_INTERVAL).await;
            let newest = last_path();
            if newest != checkpoint {
                self.evict_checkpoints(newest.as_deref()).await;
                (checkpoint, has_room) = (newest, true);
            }
            // Once the cache has no room, do not check again before the next checkpoint, because a
            // store's size swings with its compactions.
            if has_room && !self.config.has_cache_room(self.files_bytes_max()) {
                self.evict_checkpoints(None).await;
                if self.wal.is_direct() {
                    self.evict(self.wal.directory(), is_segment).await;
                }
                has_room = false;
            }
        }
    }

    /// An estimate of the total size that the checkpoint and the segments reach before the next
    /// checkpoint.
    fn files_bytes_max(&self) -> u64 {
        (self.stored_bytes)() * PAGE_CACHE_STORED_PERCENT / 100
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
