//! Linearizable reads that wait for `ReadIndex` (Raft thesis 6.4).
//!
//! ```text
//! register ──► awaiting_index ──set_read_indexes──► awaiting_apply ──take_applied──► done
//! ```
//!
//! A turn passes the new read id to the Raft node, which returns a read index for it. A read may
//! proceed once the state has applied that index. The reads between two turns share one id, so
//! their number is not limited.

use std::collections::BTreeMap;

use ringbolt_io::MonoTime;
use ringbolt_io::local::{Promise, Receipt, receipt};

use crate::error::{Error, Reason};
use crate::limits::READS_WAITING_MAX;

type ReadResult = Result<(), Error>;

/// The reads that wait in `read_barrier`, identified by ascending ids.
#[derive(Default)]
pub(super) struct PendingReads {
    last_id: u64,
    /// Ids that have not been passed to the Raft node yet.
    unsent: Vec<u64>,
    /// Reads without a read index, by id and thus oldest first.
    awaiting_index: BTreeMap<u64, WaitingRead>,
    /// Reads with a read index, by (index, id).
    awaiting_apply: BTreeMap<(u64, u64), WaitingRead>,
    /// Reads with ids up to this one no longer need a read index.
    expired_up_to: u64,
    /// The number of reads that have timed out.
    pub(super) timed_out: u64,
}

struct WaitingRead {
    promises: Vec<Promise<ReadResult>>,
    since: MonoTime,
}

impl WaitingRead {
    fn fail(self, error: &Error) {
        self.promises.into_iter().for_each(|promise| promise.fulfil(Err(error.clone())));
    }
}

impl PendingReads {
    /// Adds a read. Fails with `TooManyRequests` if too many ids are waiting.
    pub(super) fn register(&mut self, now: MonoTime) -> Result<Receipt<ReadResult>, Error> {
        let (promise, receipt) = receipt();
        if let Some(batch) = self.unsent.last().and_then(|id| self.awaiting_index.get_mut(id)) {
            if batch.promises.len() == batch.promises.capacity() {
                batch.promises.retain(Promise::is_awaited);
            }
            batch.promises.push(promise);
            return Ok(receipt);
        }
        if self.awaiting_index.len() + self.awaiting_apply.len() >= READS_WAITING_MAX {
            return Err(Reason::TooManyRequests.into());
        }
        self.last_id += 1;
        self.unsent.push(self.last_id);
        self.awaiting_index
            .insert(self.last_id, WaitingRead { promises: vec![promise], since: now });
        Ok(receipt)
    }

    /// Returns the ids to pass to the Raft node, and the highest id that has expired.
    pub(super) fn take_unsent(&mut self) -> (Vec<u64>, u64) {
        (std::mem::take(&mut self.unsent), self.expired_up_to)
    }

    /// Records the (id, read index) pairs that the Raft node returned.
    pub(super) fn set_read_indexes(&mut self, indexes: &[(u64, u64)]) {
        for (id, index) in indexes {
            if let Some(read) = self.awaiting_index.remove(id) {
                self.awaiting_apply.insert((*index, *id), read);
            }
        }
    }

    /// Removes and returns the reads whose read index is at most `applied`, in order.
    pub(super) fn take_applied(&mut self, applied: u64) -> Vec<Promise<ReadResult>> {
        if self.awaiting_apply.is_empty() {
            return Vec::new();
        }
        let later = self.awaiting_apply.split_off(&(applied + 1, 0));
        std::mem::replace(&mut self.awaiting_apply, later)
            .into_values()
            .flat_map(|read| read.promises)
            .collect()
    }

    /// Times out the reads that have been waiting since `cutoff` or earlier.
    pub(super) fn expire(&mut self, cutoff: MonoTime) {
        for (_, read) in self.awaiting_apply.extract_if(.., |_, read| read.since <= cutoff) {
            read.fail(&Reason::Timeout.into());
        }
        while let Some(first) = self.awaiting_index.first_entry() {
            if first.get().since > cutoff {
                return;
            }
            let (id, read) = first.remove_entry();
            self.expired_up_to = id;
            self.timed_out += read.promises.len() as u64;
            read.fail(&Reason::Timeout.into());
        }
    }

    /// Fails every read with `error`.
    pub(super) fn fail_all(&mut self, error: &Error) {
        self.unsent.clear();
        self.expired_up_to = self.last_id;
        let unindexed = std::mem::take(&mut self.awaiting_index).into_values();
        let indexed = std::mem::take(&mut self.awaiting_apply).into_values();
        unindexed.chain(indexed).for_each(|read| read.fail(error));
    }
}
