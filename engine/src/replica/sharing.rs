//! The defragmentation of shared values, as callers see it. `rebaser` does the work.

use super::{DefragmentStopped, Replica};

impl Replica {
    /// Waits until the compacted history has been removed, also from the bases, and the values have
    /// moved to better bases. A checkpoint follows, for which this does not wait.
    ///
    /// # Errors
    /// Memory is short. Some bases with compacted history are left.
    pub async fn defragment(&self) -> Result<(), DefragmentStopped> {
        self.rebaser.request().await.expect("the replica keeps the promise")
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
