//! Writes the log of a member that goes back to etcd: one segment, and the `.snap` file that it
//! continues.
//!
//! ```text
//! checksum ─► metadata ─► snapshot ─► the entries above the snapshot ─► hard state
//! ```

use ringbolt_consensus::EntryKind;

use super::{format, snap};
use crate::etcd_files::v2_store;
use crate::protobuf::Builder;
use crate::state::State;
use crate::state::etcd::unwrap;
use crate::types::RaftIndex;
use crate::wal::{Entry, HardState, Identity};

/// The name of the segment. etcd needs its second number to be at most the snapshot's index.
pub const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// What etcd needs beside the database of a state.
#[derive(Debug)]
pub struct NewLog {
    /// The contents of [`FIRST_SEGMENT`]. Zeros may follow them.
    pub segment: Vec<u8>,
    /// The name of the `.snap` file, which etcd 3.6 needs in `member/snap`.
    pub snap_name: String,
    /// The contents of the `.snap` file.
    pub snap: Vec<u8>,
    /// The hard state in the segment.
    pub hard_state: HardState,
}

impl NewLog {
    /// Encodes the log of a member that has applied `state`, and has stored `tail` above it.
    ///
    /// # Errors
    /// The index of the first entry that is not in etcd's format.
    pub fn encode(
        identity: Identity,
        state: &State,
        tail: &[Entry],
        stored: HardState,
    ) -> Result<NewLog, RaftIndex> {
        let (index, term) = (state.applied(), state.applied_term());
        let (mut segment, mut chain) = (Vec::new(), 0);
        let mut append = |kind, data: Builder| {
            let data = data.finish();
            segment.extend(format::encode(kind, &data, chain));
            chain = crc32c::crc32c_append(chain, &data);
        };
        let first = |number| Builder::default().number(1, number);
        append(format::CHECKSUM, Builder::default());
        append(format::METADATA, first(identity.member_id.0).number(2, identity.cluster_id.0));
        let configuration = v2_store::conf_state(state);
        append(format::SNAPSHOT, first(index.0).number(2, term.0).message(3, configuration));
        for (entry, expected) in tail.iter().zip(index.0 + 1..) {
            assert_eq!(entry.index.0, expected, "the tail continues the state");
            let head = first((entry.kind == EntryKind::Membership.to_byte()).into());
            let data = unwrap(&entry.data).ok_or(entry.index)?;
            append(format::ENTRY, head.number(2, entry.term.0).number(3, expected).bytes(4, data));
        }
        // A crash can leave the entries of a term without its hard state.
        let last_term = tail.last().map_or(term, |entry| entry.term).max(stored.term);
        let vote = if last_term == stored.term { stored.vote } else { 0 };
        append(format::HARD_STATE, first(last_term.0).number(2, vote).number(3, index.0));
        let snapshot = v2_store::snapshot(state).finish();
        Ok(NewLog {
            segment,
            snap_name: snap::name(term, index),
            snap: first(crc32c::crc32c(&snapshot).into()).bytes(2, snapshot).finish(),
            hard_state: HardState { term: last_term, vote, commit: index },
        })
    }
}
