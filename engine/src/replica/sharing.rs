//! The replica's part in sharing values: patches in its proposals, and defragmentation.

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::TxnRequest;

use super::Replica;
use super::time_slice::TimeSlice;
use crate::limits::{COMPACTION_STEPS_PER_SLICE_MAX, MEMORY_SAMPLE_BYTES, REBASE_STEPS};
use crate::mvcc::KnownPatch;
use crate::state::Envelope;
use crate::state::format::PATCHED_PREFIX_SIZE;
use crate::store::memory_limit::MemoryGuard;

/// Why a defragmentation has stopped.
#[derive(Debug, PartialEq, Eq)]
pub enum DefragmentStopped {
    /// It made the store grow near the memory limit.
    Memory,
    /// Its checkpoint could not be written. That is tried again.
    Disk,
}

/// A transaction with a patch, as the log holds it.
pub(super) struct Encoded {
    pub(super) entry: Bytes,
    /// Its size without the patch.
    pub(super) whole_bytes: usize,
    pub(super) known: Option<Box<KnownPatch>>,
}

impl Replica {
    /// Waits until the compacted history has been removed, and then removes the bases that hold
    /// some of it. A checkpoint follows, for which this does not wait. Dropping the future leaves
    /// the rest to the next call.
    ///
    /// # Errors
    /// Memory is short. Some of those bases are left.
    pub async fn defragment(&self) -> Result<(), DefragmentStopped> {
        self.history_removed().await;
        loop {
            let installed = self.cluster.counters.get().snapshots_installed;
            self.rebase().await?;
            // A snapshot brings the leader's bases.
            if installed == self.cluster.counters.get().snapshots_installed {
                break;
            }
        }
        // The checkpoint may have bases even if the state has none.
        self.checkpointer.renew();
        Ok(())
    }

    /// As [`Replica::defragment`], and waits for the checkpoint if a restart without it could bring
    /// a base back.
    ///
    /// # Errors
    /// Memory is short, or the checkpoint has failed.
    pub async fn defragment_durably(&self) -> Result<(), DefragmentStopped> {
        let has_bases = self.state.borrow().mvcc.bases_count() > 0;
        self.defragment().await?;
        let is_done = !has_bases || self.checkpointer.renewed().await;
        is_done.then_some(()).ok_or(DefragmentStopped::Disk)
    }

    /// An old base stays until its last patch has moved to the new one, so the store can grow.
    async fn rebase(&self) -> Result<(), DefragmentStopped> {
        let mut slice =
            TimeSlice::new(self.io.now(), COMPACTION_STEPS_PER_SLICE_MAX / REBASE_STEPS);
        slice.boost();
        let mut cursor = self.state.borrow_mut().mvcc.begin_rebase();
        let mut sampled_bytes = self.state.borrow().stored_bytes();
        while self.state.borrow_mut().mvcc.rebase_step(&mut cursor, REBASE_STEPS) {
            let stored_bytes = self.state.borrow().stored_bytes();
            if stored_bytes >= sampled_bytes + MEMORY_SAMPLE_BYTES {
                if self.memory.as_ref().is_some_and(MemoryGuard::is_process_full) {
                    return Err(DefragmentStopped::Memory);
                }
                sampled_bytes = stored_bytes;
            }
            if slice.is_over(self.io.now()) {
                self.io.yield_background().await;
                slice.begin(self.io.now());
            }
        }
        Ok(())
    }

    /// Encodes `txn` with a patch, if it can have one.
    pub(super) fn encode_patched(&self, txn: &TxnRequest, envelope: &Envelope) -> Option<Encoded> {
        let (patched, known) = self.patcher.borrow_mut().patch(&self.state.borrow(), txn)?;
        let body_bytes = PATCHED_PREFIX_SIZE + patched.txn.encoded_len();
        let entry = patched.encode(Some(envelope));
        let whole_bytes = entry.len() - body_bytes + txn.encoded_len();
        Some(Encoded { entry, whole_bytes, known: known.map(Box::new) })
    }

    pub(super) fn warn_of_kept_patches(&self) {
        let state = self.state.borrow();
        if !self.config.shares_values && state.mvcc.bases_count() > 0 {
            tracing::warn!(
                keyspace = self.config.cluster.keyspace,
                "db-size-bytes" = state.size_bytes(),
                "stored-bytes" = state.stored_bytes(),
                "some values stay shared, because whole they would take too much memory; new \
                 values are whole. To store all whole, restart with more memory"
            );
        }
    }
}
