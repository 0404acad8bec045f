//! The in-memory Raft log, which implements the `Storage` trait of raft-rs.
//!
//! ```text
//!   forgotten │ in the WAL; only terms are kept here │ in memory │
//!       history.oldest                              base        last
//! ```
//!
//! Invariants:
//! - CL1 Entries follow the base without a gap: entry `i` has index `base.index + 1 + i`.
//! - CL2 Terms never decrease along the log.
//! - CL3 Each payload is stored once, as shared bytes. raft-rs only sees entries without payloads.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::{self, ConfState, EntryType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::types::{Entry, EntryKind, HardState, Membership, Stored, WalTerms};

/// Bytes added to each entry's payload size when a size limit is applied.
const ENTRY_OVERHEAD_BYTES: u64 = 96;

/// The entries after `base`, which is the (index, term) of the last compacted entry.
pub(crate) struct RaftLog {
    base: (u64, u64),
    entries: VecDeque<Entry>,
    /// Where the base and each of `entries` end, in accounted bytes from an arbitrary origin.
    offsets: VecDeque<u64>,
    history: WalTerms,
    /// Entries below the base, read from the WAL for the current step.
    pub(crate) fetched: Vec<Entry>,
    initial: RaftState,
}

impl RaftLog {
    pub(crate) fn new(stored: &Stored, hard_state: HardState) -> RaftLog {
        let HardState { term, vote, commit } = hard_state;
        let initial = RaftState {
            hard_state: eraftpb::HardState { term, vote, commit },
            conf_state: to_conf_state(&stored.membership),
        };
        let base = stored.base;
        let history =
            stored.history.clone().unwrap_or(WalTerms { oldest: base, terms: Vec::new() });
        let (entries, offsets, fetched) = (VecDeque::new(), VecDeque::from([0]), Vec::new());
        let mut log = RaftLog { base, entries, offsets, history, fetched, initial };
        log.append(&stored.entries);
        log
    }

    pub(crate) fn last(&self) -> u64 {
        self.entries.back().map_or(self.base.0, |entry| entry.index)
    }

    /// The index of the last entry that is not in memory.
    pub(crate) fn base(&self) -> u64 {
        self.base.0
    }

    /// The index of the last entry that is not in the WAL either.
    pub(crate) fn oldest(&self) -> u64 {
        self.history.oldest.0
    }

    /// The accounted size of the entries in memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.end_offset() - self.offsets[0]
    }

    /// Where the last entry ends. Only the difference between two offsets has a meaning.
    pub(crate) fn end_offset(&self) -> u64 {
        self.offsets[self.entries.len()]
    }

    /// Where the entry at `index` ends, if it is the base or in memory.
    pub(crate) fn offset_after(&self, index: u64) -> Option<u64> {
        self.offsets.get(usize::try_from(index.checked_sub(self.base.0)?).ok()?).copied()
    }

    /// Appends entries. If the first index already exists, the log is truncated there first.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.base.0, "entry {} below base {}", first.index, self.base.0);
        assert!(first.index <= self.last() + 1, "gap: {} after {}", first.index, self.last());
        while self.entries.pop_back_if(|last| last.index >= first.index).is_some() {
            self.offsets.pop_back();
        }
        for entry in entries {
            assert_eq!(entry.index, self.last() + 1, "a log has no gap");
            let before = self.entries.back().map_or(self.base.1, |last| last.term);
            assert!(entry.term >= before, "term {} after {before}", entry.term);
            self.offsets.push_back(self.end_offset() + size(entry));
            self.entries.push_back(entry.clone());
        }
    }

    /// An entry in memory or in `fetched`.
    pub(crate) fn get(&self, index: u64) -> Option<&Entry> {
        if index > self.base.0 {
            return self.entries.get(usize::try_from(index - self.base.0 - 1).ok()?);
        }
        self.fetched.get(usize::try_from(index.checked_sub(self.fetched.first()?.index)?).ok()?)
    }

    /// Drops entries up to `index` from memory, as long as more than `bytes_kept` remain.
    pub(crate) fn compact(&mut self, index: u64, bytes_kept: u64) {
        while self.base.0 < index && self.bytes() > bytes_kept {
            let Some(entry) = self.entries.pop_front() else { return };
            self.offsets.pop_front();
            if entry.term != self.base.1 {
                self.history.terms.push((entry.index, entry.term));
            }
            self.base = (entry.index, entry.term);
        }
    }

    /// Records that the entries up to `index` cannot be read from the WAL.
    pub(crate) fn forget(&mut self, index: u64) {
        let index = index.min(self.base.0);
        if index > self.oldest() {
            self.history.oldest = (index, self.old_term(index));
            self.history.terms.retain(|(first, _)| *first > index);
        }
    }

    /// Replaces the whole log with a snapshot at `base`.
    pub(crate) fn restore(&mut self, base: (u64, u64)) {
        self.base = base;
        self.history = WalTerms { oldest: base, terms: Vec::new() };
        self.entries.clear();
        self.offsets.truncate(1);
    }

    fn old_term(&self, index: u64) -> u64 {
        let runs = self.history.terms.partition_point(|(first, _)| *first <= index);
        self.history.terms[..runs].last().map_or(self.history.oldest.1, |(_, term)| *term)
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
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.oldest() {
            return Err(StorageError::Compacted.into());
        }
        assert!(high <= self.last() + 1, "entries up to {high} of {}", self.last());
        if low < high && self.get(low).is_none() {
            // The entries are only in the WAL. The caller learns from `Node::needs` that it must
            // fetch them.
            return Err(StorageError::LogTemporarilyUnavailable.into());
        }
        let budget = max_size.into().unwrap_or(u64::MAX);
        let mut used = 0u64;
        let mut found = Vec::new();
        for entry in (low..high).map_while(|index| self.get(index)) {
            used = used.saturating_add(size(entry));
            if !found.is_empty() && used > budget {
                break;
            }
            found.push(to_raft(entry));
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        if index < self.oldest() {
            return Err(StorageError::Compacted.into());
        }
        if index < self.base.0 {
            return Ok(self.old_term(index));
        }
        self.get(index).map(|entry| entry.term).ok_or(StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.oldest() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Snapshots do not pass through raft-rs on the leader: the caller sees `Node::needs`, and the
    /// follower's acknowledgement resumes replication.
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

fn size(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES
}

/// The entry for raft-rs, without its payload.
pub(crate) fn to_raft(entry: &Entry) -> eraftpb::Entry {
    let mut raft = eraftpb::Entry { index: entry.index, term: entry.term, ..Default::default() };
    raft.set_entry_type(match entry.kind {
        EntryKind::Command => EntryType::EntryNormal,
        EntryKind::Membership => EntryType::EntryConfChangeV2,
    });
    raft
}

/// The entry that raft-rs has appended, with its payload.
pub(crate) fn from_raft(raft: &eraftpb::Entry, data: Bytes) -> Entry {
    let kind = match raft.get_entry_type() {
        EntryType::EntryNormal => EntryKind::Command,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => EntryKind::Membership,
    };
    Entry { index: raft.index, term: raft.term, kind, data }
}

pub(crate) fn to_conf_state(membership: &Membership) -> ConfState {
    let (voters, learners) = (membership.voters.clone(), membership.learners.clone());
    ConfState { voters, learners, ..ConfState::default() }
}
