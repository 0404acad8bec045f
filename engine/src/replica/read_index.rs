//! Linearizable reads on their way to a read point.
//!
//! ```text
//! wait ──► new ──turn: ask──► asked ──read_ready──► pointed(index) ──applied──► answered
//! ```

use std::collections::BTreeMap;

use ringbolt_io::MonoTime;
use ringbolt_io::local::{Promise, Receipt, receipt};

use crate::error::{Error, Reason};
use crate::limits::READS_WAITING_MAX;

type ReadResult = Result<(), Error>;

/// Reads of a replica that wait.
#[derive(Default)]
pub(super) struct PendingReads {
    last_id: u64,
    unsent: Vec<u64>,
    /// Reads without a read point, by name: oldest first.
    awaiting_index: BTreeMap<u64, WaitingRead>,
    /// Reads with a read point, by (index, name).
    awaiting_apply: BTreeMap<(u64, u64), Promise<ReadResult>>,
    /// Names up to here need no read point any more.
    expired_up_to: u64,
}

struct WaitingRead {
    promise: Promise<ReadResult>,
    since: MonoTime,
}

impl PendingReads {
    /// Takes a read in.
    pub(super) fn register(&mut self, now: MonoTime) -> Result<Receipt<ReadResult>, Error> {
        if self.awaiting_index.len() + self.awaiting_apply.len() >= READS_WAITING_MAX {
            return Err(Reason::TooManyRequests.into());
        }
        self.last_id += 1;
        let (promise, receipt) = receipt();
        self.unsent.push(self.last_id);
        self.awaiting_index.insert(self.last_id, WaitingRead { promise, since: now });
        Ok(receipt)
    }

    /// The names that consensus has not been asked about, and the greatest name that expired.
    pub(super) fn take_unsent(&mut self) -> (Vec<u64>, u64) {
        (std::mem::take(&mut self.unsent), self.expired_up_to)
    }

    /// Consensus gave read points.
    pub(super) fn set_read_indexes(&mut self, indexes: &[(u64, u64)]) {
        for (id, index) in indexes {
            if let Some(read) = self.awaiting_index.remove(id) {
                self.awaiting_apply.insert((*index, *id), read.promise);
            }
        }
    }

    /// Reads whose point is applied, in order.
    pub(super) fn take_applied(&mut self, applied: u64) -> Vec<Promise<ReadResult>> {
        if self.awaiting_apply.is_empty() {
            return Vec::new();
        }
        let later = self.awaiting_apply.split_off(&(applied + 1, 0));
        std::mem::replace(&mut self.awaiting_apply, later).into_values().collect()
    }

    /// Tells reads older than `since` that it takes too long.
    pub(super) fn expire(&mut self, since: MonoTime) {
        while let Some(first) = self.awaiting_index.first_entry() {
            if first.get().since > since {
                return;
            }
            let (id, read) = first.remove_entry();
            self.expired_up_to = id;
            read.promise.fulfil(Err(Reason::Timeout.into()));
        }
    }

    /// Answers every read with `error`.
    pub(super) fn fail_all(&mut self, error: &Error) {
        self.unsent.clear();
        let read = std::mem::take(&mut self.awaiting_index).into_values().map(|read| read.promise);
        let pointed = std::mem::take(&mut self.awaiting_apply).into_values();
        for promise in read.chain(pointed).collect::<Vec<_>>() {
            promise.fulfil(Err(error.clone()));
        }
    }
}
