//! Brings the state from its checkpoint up to date at a start, by applying the committed entries of
//! the WAL. The member serves no client until then, so the replay must be fast, and it must fit in
//! the memory that the member had before.
//!
//! Replay bypasses the Raft node, because a committed entry stays committed (Raft thesis 3.6.2).
//! A worker thread decodes the commands a few reads ahead of the shard, which applies them and
//! frees what their compactions have made obsolete. So it takes little more memory than the state.

use ringbolt_consensus::EntryKind;
use ringbolt_io::Io;

use super::config::{OpenError, ReplicaConfig};
use crate::limits::{
    COMPACTION_STEPS_PER_SLICE_MAX, REBASE_STEPS_PER_SLICE_MAX, REPLAY_REMOVAL_BYTES_MIN,
    REPLAY_REMOVAL_DIVISOR, TURN_CLOCK_ENTRIES, TURN_TIME_MAX,
};
use crate::mvcc::rebase::{self, RebaseStatus};
use crate::state::{Budget, Command, Form, LogEntry, RemovalStatus, ReplyUse, State};
use crate::types::{RaftIndex, Term};
use crate::wal::{Entry, Recovered, Wal};

/// An entry's index and term, with its contents or the decoding error.
type Decoded = (RaftIndex, Term, Result<LogEntry, String>);

/// Applies the committed entries that `state` does not contain yet. Yields regularly to the shard's
/// other tasks.
///
/// # Errors
/// `Wal` with the location of an entry that cannot be read or applied; `Entry` if one is missing.
pub(crate) async fn replay(
    io: &Io,
    wal: &Wal,
    state: &mut State,
    recovered: &Recovered,
) -> Result<(), OpenError> {
    let range = state.applied().next()..=recovered.hard_state.commit;
    if range.is_empty() {
        return Ok(());
    }
    let mut reader = wal.reread(recovered, range, decode);
    while let Some(group) = reader.next().await.map_err(OpenError::Wal)? {
        let expected = state.applied().next();
        if let Some((index, ..)) = group.first().filter(|(index, ..)| *index != expected) {
            let found = format!("entry {} is missing", expected.0);
            return Err(OpenError::Entry { index: index.0, found });
        }
        apply_group(io, state, group).await.map_err(|(index, found)| {
            let corruption = recovered.corruption(index, "an entry that can be applied", &found);
            OpenError::Wal(corruption.into())
        })?;
    }
    Ok(())
}

/// Applies the entries of one read. The error tells which one cannot be applied, and why.
pub(super) async fn apply_group(
    io: &Io,
    state: &mut State,
    group: Vec<Decoded>,
) -> Result<(), (RaftIndex, String)> {
    // Yielding also submits the next reads, which the device serves while this group is applied.
    io.yield_foreground().await;
    let mut slice_start = io.now();
    for (count, (index, term, logged)) in group.into_iter().enumerate() {
        if count % TURN_CLOCK_ENTRIES == 0 && io.now().since(slice_start) > TURN_TIME_MAX {
            io.yield_foreground().await;
            slice_start = io.now();
        }
        if index != state.applied().next() || term < state.applied_term() {
            return Err((index, format!("it does not follow entry {}", state.applied().0)));
        }
        let failed = |found| (index, found);
        apply(io, state, (index, term), logged.map_err(failed)?).await.map_err(failed)?;
    }
    Ok(())
}

/// Tells a state that is about to be replayed how much memory it has.
pub(crate) fn prepare(state: &mut State, config: &ReplicaConfig) {
    state.mvcc.share_from(config.whole_bytes_max());
    rebase::set_room(&mut state.mvcc, config.stored_bytes_max());
}

/// Applies one entry, and frees what the background tasks of a running replica would.
pub(crate) async fn apply(
    io: &Io,
    state: &mut State,
    (index, term): (RaftIndex, Term),
    logged: LogEntry,
) -> Result<(), String> {
    state.peak_bytes = state.peak_bytes.max(state.stored_bytes());
    rebase::share_secrets_if_full(&mut state.mvcc);
    if rebase::is_urgent(&state.mvcc) {
        repeat_rebase(io, state).await;
    }
    let whole_bytes = state.mvcc.whole_below_bytes();
    if matches!(logged.form, Form::Patched(_)) {
        state.mvcc.share_from(whole_bytes / crate::limits::WHOLE_PATCHES_DIVISOR);
    }
    let resolved = state.resolve(logged)?;
    let entry = resolved.at(index, term, ReplyUse::Dropped);
    while state.apply_slice(&entry, Budget::APPLY).is_none() {
        io.yield_foreground().await;
    }
    state.mvcc.share_from(whole_bytes);
    if matches!(resolved.command, Command::Compact(_) | Command::Fence { .. }) {
        remove_backlog(io, state).await;
    }
    Ok(())
}

/// Removes the compacted history if there is enough of it.
async fn remove_backlog(io: &Io, state: &mut State) {
    let enough = REPLAY_REMOVAL_BYTES_MIN.max(state.stored_bytes() / REPLAY_REMOVAL_DIVISOR);
    if state.mvcc.removable_bytes() < enough {
        return;
    }
    state.mvcc.hurry_removal();
    while state.compact_slice(COMPACTION_STEPS_PER_SLICE_MAX, io.now()) == RemovalStatus::More {
        io.yield_foreground().await;
    }
}

/// Runs a rebase, which stores values as patches of better bases. The log does not record the
/// earlier rebases, and without them the store may not fit in memory.
async fn repeat_rebase(io: &Io, state: &mut State) {
    rebase::begin(&mut state.mvcc, rebase::Seeds::All);
    while (0..REBASE_STEPS_PER_SLICE_MAX)
        .all(|_| rebase::step(&mut state.mvcc) == RebaseStatus::More)
    {
        io.yield_foreground().await;
    }
}

pub(super) fn decode(entry: Entry) -> Decoded {
    let logged = match EntryKind::from_byte(entry.kind) {
        Some(_) => LogEntry::decode(entry.data),
        None => Err(format!("entry kind {} is unknown", entry.kind)),
    };
    (entry.index, entry.term, logged)
}
