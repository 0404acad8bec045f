//! The in-memory Raft log, which implements the `Storage` trait of raft-rs.
//!
//! Invariants:
//! - L1 Entries follow the base without a gap: entry `i` has index `base.index + 1 + i`.
//! - L2 Terms never decrease along the log.
//! - L3 Each payload is stored once, as shared bytes. raft-rs gets entries without payloads, except
//!   when it builds a message for a peer.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::{self, ConfState, EntryType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::types::{Entry, EntryKind, HardState, Membership, SnapshotMetadata};

/// The entries after `base`, which is the (index, term) of the last compacted entry.
pub(crate) struct RaftLog {
    base: (u64, u64),
    entries: VecDeque<Entry>,
    initial: RaftState,
    checkpoint: Option<SnapshotMetadata>,
}

impl RaftLog {
    pub(crate) fn new(
        base: (u64, u64),
        entries: Vec<Entry>,
        hard_state: HardState,
        membership: &Membership,
    ) -> RaftLog {
        let hard_state = eraftpb::HardState {
            term: hard_state.term,
            vote: hard_state.vote,
            commit: hard_state.commit,
        };
        let initial = RaftState { hard_state, conf_state: to_conf_state(membership) };
        let mut log = RaftLog { base, entries: VecDeque::new(), initial, checkpoint: None };
        log.append(&entries);
        log
    }

    pub(crate) fn last(&self) -> u64 {
        self.entries.back().map_or(self.base.0, |entry| entry.index)
    }

    /// Appends entries. If the first index already exists, the log is truncated there first.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.base.0, "entry {} below base {}", first.index, self.base.0);
        assert!(first.index <= self.last() + 1, "gap: {} after {}", first.index, self.last());
        let keep = self.position(first.index);
        self.entries.truncate(keep);
        for entry in entries {
            assert_eq!(entry.index, self.last() + 1, "a log has no gap");
            let before = self.entries.back().map_or(self.base.1, |last| last.term);
            assert!(entry.term >= before, "term {} after {before}", entry.term);
            self.entries.push_back(entry.clone());
        }
    }

    pub(crate) fn get(&self, index: u64) -> Option<&Entry> {
        if index <= self.base.0 { None } else { self.entries.get(self.position(index)) }
    }

    /// Drops the entries up to and including `index`.
    pub(crate) fn compact(&mut self, index: u64) {
        while self.base.0 < index {
            let Some(entry) = self.entries.pop_front() else { return };
            self.base = (entry.index, entry.term);
        }
    }

    /// Replaces the whole log with a checkpoint received from the leader.
    pub(crate) fn restore(&mut self, checkpoint: SnapshotMetadata) {
        self.base = (checkpoint.index, checkpoint.term);
        self.entries.clear();
        self.checkpoint = Some(checkpoint);
    }

    /// Sets the checkpoint that serves as the Raft snapshot for lagging followers.
    pub(crate) fn set_checkpoint(&mut self, checkpoint: SnapshotMetadata) {
        self.checkpoint = Some(checkpoint);
    }

    fn position(&self, index: u64) -> usize {
        usize::try_from(index - self.base.0 - 1).expect("an index in memory fits usize")
    }
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.base.0 {
            return Err(StorageError::Compacted.into());
        }
        assert!(high <= self.last() + 1, "entries up to {high} of {}", self.last());
        let with_data = context.can_async();
        let budget = max_size.into().unwrap_or(u64::MAX);
        let mut used = 0u64;
        let mut found = Vec::new();
        for entry in self.entries.range(self.position(low)..self.position(high)) {
            used = used.saturating_add(entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES);
            if !found.is_empty() && used > budget {
                break;
            }
            found.push(to_raft(entry, with_data));
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        if index < self.base.0 {
            return Err(StorageError::Compacted.into());
        }
        self.get(index).map(|entry| entry.term).ok_or(StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let Some(checkpoint) =
            self.checkpoint.as_ref().filter(|checkpoint| checkpoint.index >= request_index)
        else {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        };
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = checkpoint.index;
        metadata.term = checkpoint.term;
        metadata.conf_state = Some(to_conf_state(&checkpoint.membership));
        Ok(snapshot)
    }
}

/// Bytes added to each entry's payload size when a size limit is applied.
const ENTRY_OVERHEAD_BYTES: u64 = 16;

fn to_raft(entry: &Entry, with_data: bool) -> eraftpb::Entry {
    let mut raft = eraftpb::Entry { index: entry.index, term: entry.term, ..Default::default() };
    raft.set_entry_type(match entry.kind {
        EntryKind::Command => EntryType::EntryNormal,
        EntryKind::Membership => EntryType::EntryConfChangeV2,
    });
    if with_data {
        raft.data = entry.data.to_vec();
    }
    raft
}

pub(crate) fn from_raft(raft: eraftpb::Entry) -> Entry {
    let kind = match raft.get_entry_type() {
        EntryType::EntryNormal => EntryKind::Command,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => EntryKind::Membership,
    };
    Entry { index: raft.index, term: raft.term, kind, data: Bytes::from(raft.data) }
}

pub(crate) fn to_conf_state(membership: &Membership) -> ConfState {
    ConfState {
        voters: membership.voters.clone(),
        learners: membership.learners.clone(),
        voters_outgoing: membership.voters_outgoing.clone(),
        learners_next: membership.learners_next.clone(),
        auto_leave: membership.auto_leave,
    }
}

/// Sorts the ids, because raft-rs returns them in hash order (C6).
pub(crate) fn from_conf_state(state: &ConfState) -> Membership {
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    Membership {
        voters: sorted(&state.voters),
        learners: sorted(&state.learners),
        voters_outgoing: sorted(&state.voters_outgoing),
        learners_next: sorted(&state.learners_next),
        auto_leave: state.auto_leave,
    }
}
