//! Stores the commit index where no later entry does. etcd's `--force-new-cluster` drops the
//! entries above it, so `convert --to-etcd` must find it current.

use std::cell::Cell;

use crate::replica::Replica;
use crate::store::storage;
use crate::wal::{BLOCK_BYTES, Batch};

#[derive(Default)]
pub(in crate::replica) struct CommitRecord {
    at_last_tick: Cell<u64>,
    stored: Cell<u64>,
}

impl CommitRecord {
    /// Stores an index that has not moved for a tick.
    pub(super) fn tick(&self, replica: &Replica) {
        let commit = replica.view.get().commit;
        if self.at_last_tick.replace(commit) == commit {
            self.store(replica);
        }
    }

    /// Nothing waits for the write. A full disk keeps its last space for compactions.
    pub(in crate::replica) fn store(&self, replica: &Replica) {
        let core = replica.core.borrow();
        let (hard_state, persisted) = (core.node.hard_state(), core.node.status().persisted);
        let is_due = replica.is_mixed()
            && (self.stored.get() + 1..=persisted).contains(&hard_state.commit)
            && !replica.lifecycle.has_failed();
        if let Some(wal) = core.wal.as_ref().filter(|wal| is_due && wal.admits_write(0)) {
            self.stored.set(hard_state.commit);
            wal.append(Batch { must_sync: true, ..storage::batch(&[], hard_state) });
            replica.checkpointer.on_append(replica.store(wal), BLOCK_BYTES as u64);
        }
    }
}
