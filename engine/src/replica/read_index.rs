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

/// How long a read that has its index waits for the state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    UntilApplied,
    /// The same, but not behind an entry that takes several slices.
    Briefly,
}

/// The reads that wait in `read_barrier`, identified by ascending ids.
#[derive(Default)]
pub(super) struct PendingReads {
    last_id: u64,
    /// Ids that have not been passed to the Raft node yet.
    unsent: Vec<u64>,
    /// Reads without a read index, by id and thus oldest first.
    awaiting_index: BTreeMap<u64, WaitingRead>,
    /// Reads with a read index, by (wait, index, id).
    awaiting_apply: BTreeMap<(Wait, u64, u64), WaitingRead>,
    /// Reads with ids up to this one no longer need a read index.
    expired_up_to: u64,
    /// The number of reads that have timed out.
    pub(super) timed_out: u64,
}

struct WaitingRead {
    promises: Vec<Promise<ReadResult>>,
    since: MonoTime,
    wait: Wait,
}

impl WaitingRead {
    fn fail(self, error: &Error) {
        self.promises.into_iter().for_each(|promise| promise.fulfil(Err(error.clone())));
    }
}

impl PendingReads {
    /// Adds a read. Fails with `TooManyRequests` if too many ids are waiting.
    pub(super) fn register(
        &mut self,
        now: MonoTime,
        wait: Wait,
    ) -> Result<Receipt<ReadResult>, Error> {
        let (promise, receipt) = receipt();
        let unsent = self.unsent.first().map(|first| self.awaiting_index.range_mut(first..));
        if let Some((_, batch)) = unsent.into_iter().flatten().find(|(_, it)| it.wait == wait) {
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
            .insert(self.last_id, WaitingRead { promises: vec![promise], since: now, wait });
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
                self.awaiting_apply.insert((read.wait, *index, *id), read);
            }
        }
    }

    /// Removes and returns the reads whose read index is at most `applied`, in order, and those
    /// that do not wait while an entry `is_applying`.
    pub(super) fn take_applied(
        &mut self,
        applied: u64,
        is_applying: bool,
    ) -> Vec<Promise<ReadResult>> {
        let mut ready = Vec::new();
        if self.awaiting_apply.is_empty() {
            return ready;
        }
        let passed = if is_applying { u64::MAX } else { applied };
        for (wait, index) in [(Wait::UntilApplied, applied), (Wait::Briefly, passed)] {
            let range = (wait, 0, 0)..=(wait, index, u64::MAX);
            let reads = self.awaiting_apply.extract_if(range, |_, _| true);
            ready.extend(reads.flat_map(|(_, read)| read.promises));
        }
        ready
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
