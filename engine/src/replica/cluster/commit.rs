//! Decides when an idle member of a cluster writes its commit index to the WAL.
//!
//! The commit index is normally stored with the next entry, so on disk it lags behind after the
//! last write. But a member that restarts without a quorum applies only the entries up to the
//! stored index, and its snapshot should have them all. And etcd's `--force-new-cluster` drops the
//! entries above that index, so `convert --to-etcd` must find it up to date.
//!
//! Invariant MC1: each index is stored once, in ascending order, and only if its entry is durable
//! on this member.

use std::cell::Cell;

#[derive(Default)]
pub(in crate::replica) struct CommitRecord {
    at_last_tick: Cell<u64>,
    resting_ticks: Cell<u32>,
    stored: Cell<u64>,
}

impl CommitRecord {
    /// Notes the index that the start has found, which need not be stored again.
    pub(in crate::replica) fn note_loaded(&self, commit: u64) {
        self.stored.set(commit);
    }

    /// Returns for how many ticks the commit index has not moved. While it still moves, the next
    /// entry is likely to store it anyway.
    pub(super) fn tick(&self, commit: u64) -> u32 {
        let rests = self.at_last_tick.replace(commit) == commit;
        self.resting_ticks.update(|ticks| if rests { ticks.saturating_add(1) } else { 0 });
        self.resting_ticks.get()
    }

    pub(super) fn is_due(&self, commit: u64, durable: u64) -> bool {
        (self.stored.get() + 1..=durable).contains(&commit)
    }

    pub(super) fn note_stored(&self, commit: u64) {
        assert!(self.stored.replace(commit) < commit, "MC1: {commit}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_durable_index_is_stored_once_it_rests() {
        let record = CommitRecord::default();
        let ticks = [
            (0, 0, false),
            (5, 4, false),
            (5, 4, false),
            (5, 5, true),
            (5, 9, false),
            (9, 9, false),
            (9, 9, true),
        ];
        for (commit, durable, is_due) in ticks {
            assert_eq!(
                record.tick(commit) > 0 && record.is_due(commit, durable),
                is_due,
                "{commit}"
            );
            if is_due {
                record.note_stored(commit);
            }
        }
    }
}
