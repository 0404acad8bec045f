//! Detects that the keyspace's directory was deleted or moved, and that it is back.
//!
//! Writes to an open file still succeed after the file is deleted, so the member would go on
//! acknowledging writes that a restart loses. But it must not exit either, because its memory may
//! hold the only copy of the store. So the task `watch_directory` takes it out of service instead:
//!
//! ```text
//! the guard proves the directory gone ─► refuse requests ─► hand over leadership
//!   ─► leave the peers ─► serve snapshots ─► the guard proves the same files back ─► rejoin
//! ```
//!
//! Meanwhile the guard holds every call on a path in the directory. The WAL and the checkpointer
//! take that for a disk that hangs, so they simply go on when the directory is back.
//!
//! Invariants, while the directory is known to be gone:
//! - GO1 No WAL write counts as durable, so the member acknowledges no entry and casts no vote.
//! - GO2 No error makes the replica fail, so the process keeps running and the store can be saved.
//! - GO3 No file in the keyspace's directories is created, renamed or deleted: see [`Guard`].

use std::cell::OnceCell;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_io::{Guard, Io, shell_word};

use crate::limits::DIRECTORY_CHECK_INTERVAL;
use crate::store::config::ReplicaConfig;
use crate::types::Revision;
use crate::wal::{Failure, Wal};

/// Watches the data directory and the WAL directory.
#[derive(Default)]
pub(in crate::replica) struct DirectoryWatch {
    guard: OnceCell<Rc<Guard>>,
}

impl DirectoryWatch {
    /// Begins to watch the directories of `wal`. It is never called in memory mode.
    pub(in crate::replica) async fn begin(&self, wal: &Wal) {
        let guard = wal.guard().await;
        self.guard.get_or_init(|| guard);
    }

    /// Whether `failure` may come from a deletion. `await_proof` then decides what follows.
    pub(in crate::replica) fn may_explain(&self, failure: &Failure) -> bool {
        matches!(failure.kind, ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle)
            && self.guard.get().is_some()
    }

    /// Waits until a directory is gone, and returns the missing path that proves it.
    ///
    /// # Errors
    /// `wal` has failed although the directories exist.
    pub(in crate::replica) async fn await_proof(
        &self,
        io: &Io,
        wal: &Wal,
    ) -> Result<PathBuf, Failure> {
        let Some(guard) = self.guard.get() else { return std::future::pending().await };
        guard.hold_calls(true);
        loop {
            let failure = wal.failure();
            if let Some(missing) = guard.check(io).await {
                return Ok(missing);
            }
            failure.map_or(Ok(()), Err)?;
            io.timeout(DIRECTORY_CHECK_INTERVAL, guard.found_gone()).await;
        }
    }

    /// Waits until the paths lead to the same files again, and lets the held calls go on. It takes
    /// two checks in a row, because a script may be moving the files back one by one.
    pub(in crate::replica) async fn await_return(&self, io: &Io) {
        let Some(guard) = self.guard.get() else { return };
        let mut was_back = false;
        loop {
            let is_back = guard.is_back().await;
            if is_back && was_back {
                return guard.readmit();
            }
            was_back = is_back;
            io.sleep(DIRECTORY_CHECK_INTERVAL).await;
        }
    }

    /// Makes calls fail while a directory is gone, because nothing waits for its return any more.
    /// `wal` is given up if one is gone now.
    pub(in crate::replica) fn end(&self, wal: &Wal) {
        let Some(guard) = self.guard.get() else { return };
        guard.hold_calls(false);
        if let Some(missing) = guard.missing() {
            wal.abandon(&missing);
        }
    }
}

/// Logs that `missing` is gone, and how to save the store, which is at `revision`.
pub(in crate::replica) fn log(config: &ReplicaConfig, missing: &Path, revision: Revision) {
    let url = shell_word(config.client_urls.first().map_or("URL", String::as_str));
    let file = shell_word(&format!("rescue-{}.db", config.cluster.keyspace));
    let advice = format!(
        "do not stop this process yet, because its memory may be the only copy of the keyspace. \
         If the directory was only renamed or unmounted, put it back, and the member resumes. \
         Otherwise save a snapshot outside the data directory with: ETCDCTL_ENDPOINTS={url} \
         etcdctl snapshot save {file} (add your usual flags for TLS and --user). Then stop the \
         process. If the path now holds a store that you want, start on it. If not, replace this \
         member or restore the snapshot, as reference/recovery.md shows"
    );
    tracing::error!(
        keyspace = config.cluster.keyspace,
        missing = %missing.display(),
        revision = revision.0,
        advice,
        "the data directory was deleted or moved; this member takes no more writes"
    );
}
