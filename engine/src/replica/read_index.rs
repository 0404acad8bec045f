//! Decides when a linearizable read may proceed.
//!
//! Such a read must see every write that was acknowledged before it began, but this member's state
//! may be behind. So the read gets a read index from Raft (`ReadIndex`, Raft thesis 6.4), and waits
//! until the state has applied that index. A sole voter usually needs no read index.
//!
//! ```text
//! register ──► awaiting_index ──set_read_indexes──► awaiting_apply ──take_applied──► done
//! ```
//!
//! Each turn passes the new read ids to the Raft node, which later returns a read index for each
//! id. The reads that arrive between two turns share an id, and only the number of ids is limited.
//! This module changes only its own queues.
//!
//! Invariants:
//! - RI1 A read gets only an index that was requested after the read began.
//! - RI2 Ids expire in ascending order, so a single number tells the Raft node which ids have
//!   expired.

use std::collections::BTreeMap;

use ringbolt_io::MonoTime;
use ringbolt_io::local::{Promise, Receipt, receipt};
use ringbolt_io::planted::{self, Planted};

use super::add_waiter;
use super::turn::View;
use crate::error::{Error, Reason};
use crate::limits::READS_WAITING_MAX;

type ReadResult = Result<(), Error>;

/// How long a read that has its index waits for the state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    UntilApplied,
    /// The read waits until its index is applied, or until the replica is in the middle of a long
    /// entry that it applies in several slices.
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
    timed_out: u64,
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
        let unsent = self.unsent.first().map(|first| self.awaiting_index.range_mut(first..));
        if let Some((_, batch)) = unsent.into_iter().flatten().find(|(_, it)| it.wait == wait) {
            return Ok(add_waiter(&mut batch.promises));
        }
        if self.awaiting_index.len() + self.awaiting_apply.len() >= READS_WAITING_MAX {
            return Err(Reason::TooManyRequests.into());
        }
        let (promise, receipt) = receipt();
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
            assert!(!self.unsent.contains(id), "RI1: reads can still join {id}");
            if let Some(read) = self.awaiting_index.remove(id) {
                self.awaiting_apply.insert((read.wait, *index, *id), read);
            }
            while planted::is(Planted::ReadSharesEarlierIndex)
                && let Some((id, read)) = self.awaiting_index.pop_first()
            {
                self.awaiting_apply.insert((read.wait, *index, id), read);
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
            assert!(id > self.expired_up_to, "RI2: {id} after {}", self.expired_up_to);
            self.expired_up_to = id;
            self.timed_out += read.promises.len() as u64;
            read.fail(&Reason::Timeout.into());
        }
    }

    /// The number of reads that have timed out without an index.
    pub(super) fn timed_out(&self) -> u64 {
        self.timed_out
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

/// Whether a read needs no index: this member is the sole voter, leads, and has applied every
/// committed entry that anyone else may have seen.
#[inline]
pub(super) fn is_local(view: View) -> bool {
    let alone = view.sole_voter || planted::is(Planted::ReadWithoutReadIndex);
    let alone = alone && view.is_leader && view.commit_in_term;
    alone && view.applied >= view.commit.min(view.last_shared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_sole_voter_reads_without_an_index() {
        let leader = View { is_leader: true, commit_in_term: true, commit: 9, ..View::default() };
        let sole = View { sole_voter: true, applied: 7, last_shared: 7, ..leader };
        for (case, view, expected) in [
            ("no peer has seen the unapplied entries", sole, true),
            ("a learner may have", View { last_shared: 8, ..sole }, false),
            ("other voters", View { sole_voter: false, ..sole }, false),
            ("not elected", View { is_leader: false, ..sole }, false),
            ("just elected", View { commit_in_term: false, ..sole }, false),
        ] {
            assert_eq!(is_local(view), expected, "{case}");
        }
    }

    /// Two reads get the index 7. A third begins after their request, and must not share it (RI1).
    #[test]
    fn a_read_waits_for_its_own_index() {
        for (wait, applied, is_applying, ready) in [
            (Wait::UntilApplied, 7, false, 2),
            (Wait::UntilApplied, 6, true, 0),
            (Wait::Briefly, 7, false, 2),
            (Wait::Briefly, 6, false, 0),
            (Wait::Briefly, 6, true, 2),
        ] {
            let mut reads = PendingReads::default();
            let _early = [0, 1].map(|at| reads.register(MonoTime(at), wait));
            assert_eq!(reads.take_unsent(), (vec![1], 0));
            let _late = reads.register(MonoTime(2), wait);
            reads.set_read_indexes(&[(1, 7)]);
            assert_eq!(reads.take_applied(applied, is_applying).len(), ready);
            reads.expire(MonoTime(2));
            assert_eq!((reads.timed_out(), reads.take_unsent().1), (1, 2));
        }
    }
}
