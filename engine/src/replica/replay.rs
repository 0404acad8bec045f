//! WAL replay: applies the committed entries at startup.
//!
//! Replay bypasses the Raft node, because a committed entry stays committed (Raft thesis 3.6.2).
//! A worker thread decodes the commands a few groups ahead of the shard, which applies them.

use ringbolt_consensus::EntryKind;
use ringbolt_io::{Io, Offload};

use super::config::OpenError;
use crate::auth::Principal;
use crate::limits::{REPLAY_GROUP_BYTES, TURN_CLOCK_ENTRIES, TURN_TIME_MAX};
use crate::state::{Command, State};
use crate::types::{RaftIndex, Term};
use crate::wal::{Entry, Recovered};

/// An entry's index and term, with its command and principal or the decoding error.
type Decoded = (RaftIndex, Term, Result<(Command, Principal), String>);

/// Applies the committed entries that `state` does not contain yet, and removes all committed
/// entries from `recovered`. Yields regularly to the shard's other tasks.
///
/// # Errors
/// `Wal` with the location of an entry that cannot be applied; `Entry` if an entry is missing.
pub(super) async fn replay(
    io: &Io,
    state: &mut State,
    recovered: &mut Recovered,
) -> Result<(), OpenError> {
    let commit = recovered.hard_state.commit;
    let mut entries = std::mem::take(&mut recovered.entries);
    recovered.entries = entries.split_off(entries.partition_point(|entry| entry.index <= commit));
    let base = state.applied();
    let mut entries = entries.into_iter().skip_while(|entry| entry.index <= base).peekable();
    if entries.peek().is_none() {
        return Ok(());
    }
    let decode = |group: Vec<Entry>| group.into_iter().map(decode).collect::<Vec<Decoded>>();
    let mut decoder = Offload::start(io, decode);
    let mut slice_start = io.now();
    loop {
        while decoder.has_capacity() && entries.peek().is_some() {
            decoder.submit(next_group(&mut entries));
        }
        if decoder.in_flight() == 0 {
            return Ok(());
        }
        for (count, (index, term, command)) in decoder.next_output().await.into_iter().enumerate() {
            if count % TURN_CLOCK_ENTRIES == 0 && io.now().since(slice_start) > TURN_TIME_MAX {
                io.yield_foreground().await;
                slice_start = io.now();
            }
            let expected = state.applied().next();
            if index != expected {
                let found = format!("entry {} is missing", expected.0);
                return Err(OpenError::Entry { index: index.0, found });
            }
            let (command, principal) = command.map_err(|found| {
                let corruption =
                    recovered.corruption(index, "an entry that can be applied", &found);
                OpenError::Wal(corruption.into())
            })?;
            // The result is not needed: no client waits for a replayed entry.
            let _ = state.apply_as(&principal, index, term, &command);
        }
    }
}

/// Takes entries until they total `REPLAY_GROUP_BYTES`; the last one may exceed that.
fn next_group(entries: &mut std::iter::Peekable<impl Iterator<Item = Entry>>) -> Vec<Entry> {
    let mut bytes = 0;
    let mut group = Vec::new();
    while let Some(entry) = entries.next_if(|_| bytes < REPLAY_GROUP_BYTES) {
        bytes += entry.data.len() + size_of::<Entry>();
        group.push(entry);
    }
    group
}

fn decode(entry: Entry) -> Decoded {
    let command = match EntryKind::from_byte(entry.kind) {
        Some(_) => Command::decode_with_principal(entry.data),
        None => Err(format!("entry kind {} is unknown", entry.kind)),
    };
    (entry.index, entry.term, command)
}
