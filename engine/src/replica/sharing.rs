//! The replica's part in sharing values: patches in its proposals, and defragmentation.

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::etcdserverpb::TxnRequest;

use super::{DefragmentStopped, Replica};
use crate::mvcc::KnownPatch;
use crate::state::Envelope;
use crate::state::format::PATCHED_PREFIX_SIZE;

/// A transaction with a patch, as the log holds it.
pub(super) struct Encoded {
    pub(super) entry: Bytes,
    /// Its size without the patch.
    pub(super) whole_bytes: usize,
    pub(super) known: Option<Box<KnownPatch>>,
}

impl Replica {
    /// Encodes `txn` with a patch, if it can have one.
    pub(super) fn encode_patched(&self, txn: &TxnRequest, envelope: &Envelope) -> Option<Encoded> {
        let (patched, known) = self.patcher.borrow_mut().patch(&self.state.borrow(), txn)?;
        let body_bytes = PATCHED_PREFIX_SIZE + patched.txn.encoded_len();
        let entry = patched.encode(Some(envelope));
        let whole_bytes = entry.len() - body_bytes + txn.encoded_len();
        Some(Encoded { entry, whole_bytes, known: known.map(Box::new) })
    }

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
