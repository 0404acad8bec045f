//! The adapter between Raft and the WAL, which know nothing of each other. It converts entries and
//! hard state in both directions. The WAL treats an entry as opaque bytes, so the check that a
//! stored entry is a valid command is here too.

use ringbolt_consensus as consensus;

use super::config::{OpenError, ReplicaConfig};
use crate::limits::REVISIONS_RESERVED_BLOCK;
use crate::state::LogEntry;
use crate::types::{RaftIndex, Revision, Term};
use crate::wal::{
    Batch, CheckpointDirectory, Doubt, Entry, HardState, Identity, Recovered, WalConfig,
};

/// The bytes that an entry may have in addition to its request.
pub(crate) const ENTRY_SLACK_BYTES: usize = 64 * 1024;

/// Derives the WAL's configuration from the replica's.
pub(crate) fn wal_config(config: &ReplicaConfig) -> WalConfig {
    let mut wal = config.wal.clone().unwrap_or_else(|| WalConfig::new(config.mode));
    wal.mode = config.mode;
    wal.flush_interval = config.flush_interval;
    wal.validate_entry = check_entry;
    wal.checkpoints = config.wal_directory.as_ref().map(|separate| CheckpointDirectory {
        path: config.directory.clone(),
        shares_file_system: separate.shares_file_system,
    });
    wal.entry_bytes_max = wal.entry_bytes_max.max(config.max_request_bytes + ENTRY_SLACK_BYTES);
    wal
}

/// Converts the output of one Raft step to a WAL batch. The WAL syncs a change of term or vote by
/// itself. A membership change is synced too, so that no mode can forget who the voters are.
pub(crate) fn batch(entries: &[consensus::Entry], state: consensus::HardState) -> Batch {
    let must_sync = entries.iter().any(|entry| entry.kind == consensus::EntryKind::Membership);
    let entries = entries.iter().map(|entry| Entry {
        index: RaftIndex(entry.index),
        term: Term(entry.term),
        kind: entry.kind.to_byte(),
        data: entry.data.clone(),
    });
    let hard_state =
        HardState { term: Term(state.term), vote: state.vote, commit: RaftIndex(state.commit) };
    Batch { entries: entries.collect(), hard_state: Some(hard_state), must_sync }
}

/// Checks that a stored entry is a command that a member could have proposed. Tools that open a
/// replica's WAL directly must also set this as the WAL's `validate_entry`.
///
/// # Errors
/// A description of the invalid entry.
pub fn check_entry(_: Identity, entry: &Entry) -> Result<(), String> {
    let kind = consensus::EntryKind::from_byte(entry.kind);
    let kind = kind.ok_or_else(|| format!("entry kind {} is unknown", entry.kind))?;
    let command = LogEntry::decode_valid(entry.data.clone())?.into_outline();
    if (kind == consensus::EntryKind::Membership) != command.is_change() {
        return Err("a command of the wrong entry kind".into());
    }
    Ok(())
}

/// The terms of the recovered entries, so that followers can be served from the WAL.
pub(crate) fn history(recovered: &Recovered) -> Option<consensus::WalTerms> {
    let first = recovered.log.runs().next()?;
    let checkpoint = recovered.checkpoint.as_ref().map_or((0, 0), |it| (it.index.0, it.term.0));
    let follows_checkpoint = first.first.0 == checkpoint.0 + 1;
    let oldest = if follows_checkpoint { checkpoint } else { (first.first.0, first.term.0) };
    let mut terms: Vec<(u64, u64)> = Vec::new();
    for run in recovered.log.runs() {
        if run.term.0 != terms.last().map_or(oldest.1, |(_, term)| *term) {
            terms.push((run.first.0, run.term.0));
        }
    }
    Some(consensus::WalTerms { oldest, terms })
}

/// Builds the initial state of the Raft node from the recovered entries after `base`.
///
/// # Errors
/// An entry is missing, or is of a kind unknown to this release.
pub(crate) fn stored(
    recovered: &Recovered,
    base: (u64, u64),
    membership: consensus::Membership,
    first_term: u64,
) -> Result<consensus::Stored, OpenError> {
    let mut entries = Vec::with_capacity(recovered.entries.len());
    for entry in &recovered.entries {
        let index = entry.index.0;
        if index <= base.0 {
            continue;
        }
        let Some(kind) = consensus::EntryKind::from_byte(entry.kind) else {
            let found = format!("entry kind {} is unknown", entry.kind);
            return Err(OpenError::Entry { index, found });
        };
        let expected = base.0 + 1 + entries.len() as u64;
        if index != expected {
            return Err(OpenError::Entry { index, found: format!("entry {expected} is missing") });
        }
        let (term, data) = (entry.term.0, entry.data.clone());
        entries.push(consensus::Entry { index, term, kind, data });
    }
    let hard_state = consensus::HardState {
        term: recovered.hard_state.term.0.max(first_term),
        vote: recovered.hard_state.vote,
        commit: recovered.hard_state.commit.0,
    };
    let lost_up_to = match recovered.doubt {
        Some(Doubt::UpTo(term, index)) if !recovered.shortened => Some((term.0, index.0)),
        _ => recovered.vote_floor.map(|(term, index)| (term.0, index.0)),
    };
    Ok(consensus::Stored {
        base,
        hard_state,
        entries,
        membership,
        lost_up_to,
        ..consensus::Stored::default()
    })
}

/// The revision ceiling to reserve when the store is at `revision`.
pub(crate) fn ceiling_for(revision: Revision) -> Revision {
    Revision(revision.0.saturating_add(REVISIONS_RESERVED_BLOCK))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ringbolt_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};

    use super::*;
    use crate::state::Command;
    use crate::state::{Member, MemberChange, Members};
    use crate::types::{ClusterId, MemberId};

    /// Entries that no member can have written must be rejected, not applied. A membership
    /// without a voter, for example, would stop Raft.
    #[test]
    fn foreign_entries_are_rejected() {
        let identity = Identity { cluster_id: ClusterId(1), member_id: MemberId(7) };
        let check = |kind: u8, data: Bytes| {
            check_entry(identity, &Entry { index: RaftIndex(1), term: Term(1), kind, data })
        };
        let command = |command: Command| check(0, command.encode());
        let member = |id| Member { id: MemberId(id), raft_id: id, ..Member::default() };
        let put = |key: &'static str| PutRequest { key: key.into(), ..PutRequest::default() };
        let fence = |revision, compacted| Command::Fence {
            revision: Revision(revision),
            compacted: Revision(compacted),
        };
        let grant = |ttl| Command::LeaseGrant(LeaseGrantRequest { id: 5, ttl });
        for ours in [
            Command::Nothing,
            Command::first_member(member(7)),
            Command::Put(put("k")),
            fence(9, 9),
            grant(60),
        ] {
            assert_eq!(command(ours), Ok(()));
        }
        for foreign in [
            Command::Membership(Members::default()),
            Command::first_member(member(0)),
            Command::MemberChange(MemberChange::Remove(MemberId(8))),
            Command::Membership(Members::of([Member { is_learner: true, ..member(7) }])),
            Command::Put(put("")),
            fence(i64::MAX, 1),
            fence(-1, -1),
            fence(5, 6),
            grant(-60),
        ] {
            assert!(command(foreign.clone()).is_err(), "{foreign:?}");
        }
        assert!(check(2, Bytes::new()).is_err() && check(9, Bytes::new()).is_err());
    }
}
