//! Tests of the stored backups, with objects that are built from a `State` in a directory.

mod choice;
mod clocks;
mod objects;
mod proofs;
mod resets;
mod retention;
mod routes;
mod times;

use std::fs;
use std::path::PathBuf;

use indicatif::ProgressBar;
use ringbolt_engine::mvcc::ExportCursor;
use ringbolt_engine::mvcc::ExportForm;
use ringbolt_engine::state::{Command, Envelope, RollingHash, State, StateConfig};
use ringbolt_engine::{RaftIndex, Term};
use ringbolt_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, PutRequest};
use ringbolt_proto::ringboltpb::{Entry, Position};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::archive::{
    Archive, Evidence, Expired, Identities, Lineage, Location, Recipients, Retention,
    SegmentWriter, has_hash,
};
use super::search::{Goal, Search};
use super::source::Source;

const SECOND_NS: u64 = 1_000_000_000;
const DAY_NS: u64 = 86_400 * SECOND_NS;
/// Monday, 11 January 2027, 00:00 UTC.
const MONDAY_NS: u64 = 1_799_625_600 * SECOND_NS;

/// The log of a cluster, with the position after each entry. Both are indexed by Raft index.
struct ClusterLog {
    entries: Vec<Entry>,
    positions: Vec<Position>,
}

/// A location in a temporary directory.
struct Place {
    root: PathBuf,
    archive: Archive,
    runtime: Runtime,
    recipients: Recipients,
    identities: Identities,
    _directory: TempDir,
}

impl ClusterLog {
    /// Entries `step_ns` apart. Of every ten, the 5th grants a lease, the 10th compacts and the
    /// others put `value`; so entry 4 makes revision 5, and entry 11 revision 10.
    fn new(value: &str, count: u64, start_ns: u64, step_ns: u64) -> ClusterLog {
        let mut history = ClusterLog { entries: vec![Entry::default()], positions: Vec::new() };
        let mut state = State::new(StateConfig::default());
        history.positions.push(position(&state, start_ns));
        for index in 1..=count {
            let command = match index % 10 {
                5 => Command::LeaseGrant(LeaseGrantRequest { id: index.cast_signed(), ttl: 60 }),
                0 => Command::Compact(CompactionRequest {
                    revision: state.mvcc.revision().0 - 2,
                    physical: false,
                }),
                _ => Command::Put(PutRequest {
                    key: format!("key{}", index % 7).into(),
                    value: format!("{value}{index}").into(),
                    ..PutRequest::default()
                }),
            };
            let time_ns = start_ns + index * step_ns;
            let data = command.encode_with(Some(&Envelope { time_ns, ..Envelope::default() }));
            state.apply(RaftIndex(index), Term(2), &command).unwrap();
            history.entries.push(Entry { index, term: 2, data });
            history.positions.push(position(&state, time_ns));
        }
        history
    }

    /// Forty entries, a minute apart.
    fn usual() -> ClusterLog {
        ClusterLog::new("v", 40, MONDAY_NS, 60 * SECOND_NS)
    }

    /// Like `usual`, but without a rolling hash, and `shift_ns` later.
    fn mixed(value: &str, shift_ns: u64) -> ClusterLog {
        let mut history = ClusterLog::new(value, 40, MONDAY_NS + shift_ns, 60 * SECOND_NS);
        for at in &mut history.positions {
            (at.rolling_hash, at.entry_digest) = (RollingHash::UNSEEDED.value(), at.time_ns);
        }
        history
    }

    fn state_at(&self, index: usize) -> State {
        let mut state = State::new(StateConfig::default());
        if !has_hash(&self.positions[0]) {
            state.begin_mixed();
        }
        for entry in &self.entries[1..=index] {
            let command = Command::decode(entry.data.clone()).unwrap();
            state.apply(RaftIndex(entry.index), Term(entry.term), &command).unwrap();
        }
        state
    }

    /// Asserts that `state` is of this history, in all its versions and leases. Returns its index.
    fn index_of(&self, state: &State) -> usize {
        let index = usize::try_from(state.applied().0).unwrap();
        let expected = self.state_at(index);
        state.check();
        assert_eq!(state.export_metadata(), expected.export_metadata());
        assert_eq!(state.mvcc.hash_now(), expected.mvcc.hash_now());
        index
    }
}

impl Place {
    fn new(name: &str) -> Place {
        let _directory = TempDir::new().unwrap();
        let root = _directory.path().join(name);
        let url = format!("file://{}", root.display());
        let archive = Archive::open(&Location { url, ..Location::default() }).unwrap();
        let runtime = crate::runtime().unwrap();
        runtime.block_on(archive.prepare()).unwrap();
        let (recipients, identities) = (Recipients::default(), Identities::default());
        Place { root, archive, runtime, recipients, identities, _directory }
    }

    fn full(&self, history: &ClusterLog, index: usize) -> PathBuf {
        self.full_with(history, index, Lineage::default())
    }

    fn full_with(&self, history: &ClusterLog, index: usize, lineage: Lineage) -> PathBuf {
        let state = history.state_at(index);
        let write = async {
            let at = &history.positions[index];
            let mut writer = self.archive.begin_full(at, lineage, &self.recipients).await?;
            let mut cursor = ExportCursor::new(&state.mvcc, ExportForm::Patched);
            while let Some(chunk) = state.mvcc.export(&mut cursor, 200) {
                writer.chunk(&chunk).await?;
            }
            writer.metadata(&state.export_metadata()).await?;
            writer.finish().await
        };
        self.root.join(self.runtime.block_on(write).unwrap().object.name)
    }

    /// Stores a segment between each two of `bounds`.
    fn log(&self, history: &ClusterLog, bounds: &[usize]) -> Vec<PathBuf> {
        let store = |[after, end]: &[usize; 2]| {
            let start = &history.positions[*after];
            let mut writer = SegmentWriter::new(start, &self.recipients).unwrap();
            let entries = &history.entries[after + 1..=*end];
            writer.append(entries, Some(&history.positions[*end])).unwrap();
            let stored = self.runtime.block_on(self.archive.put_segment(&writer.seal().unwrap()));
            self.root.join(stored.unwrap().name)
        };
        bounds.array_windows().map(store).collect()
    }

    /// Prunes without a private key.
    fn prune(&self, retention: &Retention) -> Expired {
        let evidence = Evidence::default();
        let expired = self.runtime.block_on(Expired::find(&self.archive, retention, &evidence));
        let expired = expired.unwrap();
        self.runtime.block_on(expired.delete(&self.archive, &ProgressBar::hidden())).unwrap();
        expired
    }

    fn source(&self) -> Source {
        Source::open(self.archive.clone()).unwrap()
    }

    /// The state of `goal`, and the problems on the way to it.
    fn reach(&self, goal: Goal) -> Result<(State, Vec<String>), String> {
        let source = self.source();
        let chains = source.catalog.chains().next().unwrap();
        let mut search = Search::new(&source, &self.identities, chains);
        Ok((search.reach(goal)?.state, search.problems))
    }

    /// The index in `history` at which a restore of `goal` ends, without meeting a problem.
    fn restore(&self, history: &ClusterLog, goal: Goal) -> usize {
        let (state, problems) = self.reach(goal).unwrap();
        assert_eq!(problems, [""; 0]);
        history.index_of(&state)
    }

    fn refusal(&self, goal: Goal) -> String {
        self.reach(goal).map(|(state, _)| state.applied()).unwrap_err()
    }
}

fn position(state: &State, time_ns: u64) -> Position {
    Position {
        cluster_id: 0xc1,
        index: state.applied().0,
        term: state.applied_term().0,
        revision: state.mvcc.revision().0,
        rolling_hash: state.rolling_hash().value(),
        time_ns,
        entry_digest: state.applied().0 + 1000,
        keys: Some(state.mvcc.keys_count()),
        ..Position::default()
    }
}

#[track_caller]
fn assert_says(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "{part:?} is not in: {message}");
    }
}

fn file_name(path: &std::path::Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}
