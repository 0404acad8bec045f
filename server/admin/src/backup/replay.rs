//! Builds a state from a route: loads a full backup, and applies the log segments after it.
//!
//! The objects are untrusted. Whatever `State::apply_as` asserts is checked here first, and the
//! state must equal every position that it passes.

use std::io::IsTerminal;
use std::ops::ControlFlow;

use ringbolt_connect::quantity::size_text;
use ringbolt_engine::limits::COUNTER_MAX;
use ringbolt_engine::mvcc::{EventRef, Importer, Mvcc};
use ringbolt_engine::state::{Command, Envelope, LogEntry, State, StateConfig, etcd};
use ringbolt_engine::{RaftIndex, Revision, Term};
use ringbolt_proto::ringboltpb::{Entry, Position};
use ringbolt_server::cli::progress;

use super::archive::{Identities, Logged, Object, ReadError, Reader};
use super::source::Source;

/// Where in the last segment of a route the replay ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// At its end.
    End,
    /// After the entry that reaches or passes this revision.
    Revision(i64),
    /// Before the first entry from after this time. Unit: nanoseconds since the Unix epoch.
    Time(u64),
    /// After the entry of this index.
    Index(u64),
}

/// The object of a route that could not be replayed.
#[derive(Debug)]
pub struct Failure {
    /// The position in the route of the object that could not be replayed.
    pub step: usize,
    /// What is wrong with the object.
    pub error: ReadError,
    /// The object is intact, but does not lead from the state before it to its own positions.
    pub is_mismatch: bool,
}

/// An entry that has just been applied.
#[derive(Clone, Copy)]
pub struct Applied<'a> {
    /// The state after it.
    pub state: &'a State,
    /// The revision before it.
    pub revision_before: Revision,
    /// Who has proposed it, and when.
    pub envelope: Option<&'a Envelope>,
    /// The entry's command.
    pub command: &'a Command,
}

/// Sees each entry of a replay, and may end it. The history in the full backup comes first, as one
/// entry without an envelope.
pub type Observer<'a> = &'a mut dyn FnMut(Applied<'_>) -> ControlFlow<()>;

/// Replays `route`, which is a full backup and then segments that each continue the one before.
/// `prints` tells whether `observer` writes to standard output.
///
/// # Errors
/// The first object that cannot be read or does not fit.
pub fn replay(
    source: &Source,
    identities: &Identities,
    route: &[&Object],
    stop: Stop,
    observer: Observer<'_>,
    prints: bool,
) -> Result<State, Failure> {
    let bar = progress::bytes("reading backups", Some(route.iter().map(|at| at.bytes).sum()));
    // An observer's lines and the bar would overwrite each other.
    let hides_bar = prints && std::io::stdout().is_terminal();
    let mut reader = Reader::new(&source.archive, source.runtime.handle(), route, identities, &bar);
    let memory_bytes = ringbolt_io::process::memory_bytes().unwrap_or(u64::MAX);
    let unreadable = |step| move |error| Failure { step, error, is_mismatch: false };
    let mut state = load(&mut reader, route[0], memory_bytes).map_err(unreadable(0))?;
    let (revision_before, command) = (state.mvcc.compacted(), &Command::Nothing);
    if observer(Applied { state: &state, revision_before, envelope: None, command }).is_break() {
        return Ok(state);
    }
    if hides_bar {
        bar.finish_and_clear();
        bar.set_draw_target(indicatif::ProgressDrawTarget::hidden());
    }
    for (step, segment) in route.iter().enumerate().skip(1) {
        let records = reader.segment(segment).map_err(unreadable(step))?;
        let stop = if step + 1 == route.len() { stop } else { Stop::End };
        let flow = apply_segment(&mut state, records, stop, observer).map_err(|cause| {
            let error = ReadError::Object(format!("cannot be applied: {cause}"));
            Failure { step, error, is_mismatch: true }
        })?;
        check_memory(state.stored_bytes(), memory_bytes).map_err(unreadable(step))?;
        if flow.is_break() {
            break;
        }
    }
    Ok(state)
}

/// The events of the revisions above `after`.
pub fn events_after(mvcc: &Mvcc, after: Revision) -> impl Iterator<Item = EventRef<'_>> {
    (mvcc.revision() > after).then(|| mvcc.events(after.next())).into_iter().flatten()
}

fn load(reader: &mut Reader<'_>, full: &Object, memory_bytes: u64) -> Result<State, ReadError> {
    let mut importer = Importer::new();
    let metadata = reader.full(full, &mut |chunk| {
        check_memory(importer.stored_bytes() + chunk.len() as u64, memory_bytes)?;
        importer.feed(chunk).map_err(ReadError::damaged)
    })?;
    let mvcc = importer.finish().map_err(ReadError::damaged)?;
    // Whether one of etcd's entries may add a learner depends on `--max-learners`, which is in no
    // backup. No limit is safe here, because a restore replaces the members anyway.
    let config = StateConfig { max_learners: usize::MAX, ..StateConfig::default() };
    let state = State::import_metadata(config, mvcc, &metadata);
    let state = state.map_err(|cause| ReadError::Object(format!("cannot be loaded: {cause}")))?;
    compare(&state, &full.end).map_err(ReadError::damaged)?;
    Ok(state)
}

fn apply_segment(
    state: &mut State,
    records: Vec<Logged>,
    stop: Stop,
    observer: Observer<'_>,
) -> Result<ControlFlow<()>, String> {
    let times_ns = next_times(&records);
    for (record, time_ns) in records.into_iter().zip(times_ns) {
        let has_arrived = match stop {
            Stop::End | Stop::Time(_) => false,
            Stop::Revision(revision) => state.mvcc.revision().0 >= revision,
            Stop::Index(index) => state.applied().0 >= index,
        };
        let is_late = |time_ns| matches!(stop, Stop::Time(last_ns) if time_ns > last_ns);
        match record {
            // The replay may start inside this segment, so skip what the state already has.
            Logged::Entry(entry) if entry.index <= state.applied().0 => {}
            Logged::Position(position) if position.index < state.applied().0 => {}
            Logged::Entry(entry) => {
                let envelope = envelope_of(&entry, time_ns);
                if has_arrived
                    || envelope.as_ref().is_some_and(|envelope| is_late(envelope.time_ns))
                {
                    break;
                }
                let index = entry.index;
                let revision_before = state.mvcc.revision();
                let command =
                    &apply(state, entry).map_err(|cause| format!("entry {index}: {cause}"))?;
                if observer(Applied {
                    state,
                    revision_before,
                    envelope: envelope.as_ref(),
                    command,
                })
                .is_break()
                {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Logged::Position(position) => {
                compare(state, &position)?;
                if is_late(position.time_ns) {
                    break;
                }
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// For each record, the time of the first position from there on.
fn next_times(records: &[Logged]) -> Vec<u64> {
    let mut times_ns = Vec::with_capacity(records.len());
    for (place, record) in records.iter().enumerate() {
        if let Logged::Position(position) = record {
            times_ns.resize(place + 1, position.time_ns);
        }
    }
    times_ns.resize(records.len(), u64::MAX);
    times_ns
}

/// The time and the principal of an entry. An entry in etcd's format has its principal in the
/// request. If it has no time, it gets `time_ns`, the latest possible one, so that a restore to a
/// time never includes a later write.
fn envelope_of(entry: &Entry, time_ns: u64) -> Option<Envelope> {
    let envelope = Envelope::of(&entry.data);
    if etcd::unwrap(&entry.data).is_none() {
        return envelope;
    }
    let principal = LogEntry::decode(entry.data.clone()).ok()?.principal;
    Some(Envelope { principal, ..envelope.unwrap_or(Envelope { time_ns, ..Envelope::default() }) })
}

fn apply(state: &mut State, entry: Entry) -> Result<Command, String> {
    let (index, term) = (RaftIndex(entry.index), Term(entry.term));
    if index != state.applied().next() || term < state.applied_term() || term.0 > COUNTER_MAX {
        let (applied, applied_term) = (state.applied().0, state.applied_term().0);
        return Err(format!("of term {}, after entry {applied} of term {applied_term}", term.0));
    }
    // A command that was refused then is refused again, which the rolling hash confirms.
    let command = state.replay(index, term, LogEntry::decode_valid(entry.data)?)?;
    if matches!(command, Command::Compact(_) | Command::Fence { .. }) {
        while state.mvcc.compact_slice(usize::MAX / 2) {}
    }
    Ok(command)
}

fn compare(state: &State, position: &Position) -> Result<(), String> {
    let (revision, hash) = (state.mvcc.revision().0, state.rolling_hash().value());
    let found = (state.applied().0, state.applied_term().0, revision, hash);
    let expected = (position.index, position.term, position.revision, position.rolling_hash);
    if found == expected {
        return compare_history(state, position);
    }
    let show = |(index, term, revision, hash): (u64, u64, i64, u64)| {
        format!("index {index}, term {term}, revision {revision}, hash {hash:016x}")
    };
    Err(format!("it records {}, but the replay gives {}", show(expected), show(found)))
}

/// Checks the history id, the fence and the number of keys against the replayed state. Only names
/// of format 2 have these, and a pruning relies on them.
fn compare_history(state: &State, position: &Position) -> Result<(), String> {
    let Some(keys) = position.keys else { return Ok(()) };
    let (id, fenced) = state.history.map_or((0, 0), |history| (history.id.0, state.fenced.0));
    let found = (id, fenced, state.mvcc.keys_count());
    let expected = (position.history_id, position.fenced, keys);
    if found == expected {
        return Ok(());
    }
    let show = |(id, fenced, keys): (u64, i64, u64)| {
        format!("history {id:x}, fence {fenced}, {keys} keys")
    };
    Err(format!("its name says {}, but the replay gives {}", show(expected), show(found)))
}

/// Fails if the store needs more than three quarters of this machine's memory. The whole state is
/// built in memory, so this check also bounds what an object can unpack to.
fn check_memory(bytes: u64, memory_bytes: u64) -> Result<(), ReadError> {
    if bytes <= memory_bytes / 4 * 3 {
        return Ok(());
    }
    Err(ReadError::Fatal(format!(
        "the store takes more than three quarters of this machine's {} of memory; use a machine \
         that could run it",
        size_text(memory_bytes)
    )))
}
