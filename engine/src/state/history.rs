//! What tells one history of a cluster from another with the same cluster id.
//!
//! The cluster id follows from the flags, so a cluster that is founded or restored again has the
//! same one. Its [`History`], which has a random id, differs. Members that are started from old
//! copies keep even that. But each leader puts a random number, its *stamp*, into its first entry,
//! so their next leader leaves a different one in [`Stamps`]. See `docs/decisions/histories.md`.
//!
//! ```text
//! origin   u8 kind, u64 value
//! history  u64 id (never 0), origin, u64 term
//! mark     u64 index, u64 term, u64 stamp
//! stamps   u32 count, marks by ascending index
//! ```

use std::collections::VecDeque;
use std::fmt;

use bytes::{BufMut, BytesMut};

use super::{Command, State};
use crate::codec::{Reader, put_count};
use crate::limits::STAMPS_KEPT;
use crate::types::{HistoryId, RaftIndex, Revision, Term};

/// How a history began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// The cluster took writes under a release without history ids.
    #[default]
    Upgrade,
    /// The cluster's members started empty.
    Founding,
    /// The cluster's members started from a restore or an import of the state with this digest.
    Restore(u64),
    /// The cluster was converted from etcd. This member's last entry of etcd had this term.
    Conversion(Term),
    /// `--force-new-cluster` split the history off an earlier one with this id, which is 0 if the
    /// earlier one had no id.
    Force(HistoryId),
}

/// The identity of a history, as its first leader has committed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// Random.
    pub id: HistoryId,
    /// How it began.
    pub origin: Origin,
    /// The term of the leader that chose the id.
    pub term: Term,
}

/// The index and term of an applied entry, with the random stamp of the leader that appended it.
/// Two members with the same mark have the same entries up to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) index: RaftIndex,
    pub(crate) term: Term,
    pub(crate) stamp: u64,
}

/// The first entry of each recent term, since the history has had its id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamps(VecDeque<Mark>);

impl State {
    /// Whether a member may have served clients from this state. None does before the cluster
    /// version is set, and a leader commits the history's id before that. A mixed state does not
    /// count: it gets its id when the cluster finishes.
    #[must_use]
    pub fn is_established(&self) -> bool {
        !self.cluster_version.is_empty() && !self.is_mixed
    }

    /// The mark of the last applied entry.
    pub(crate) fn mark(&self) -> Mark {
        let stamp = self.stamps.0.back().map_or(0, |first| first.stamp);
        Mark { index: self.applied, term: self.applied_term, stamp }
    }

    /// Whether this state is known to have a different entry at the index of `mark`. That cannot be
    /// told for an index that is not applied yet, or that precedes the oldest stamp kept.
    pub(crate) fn contradicts(&self, mark: Mark) -> bool {
        let covering = self.stamps.0.iter().rev().find(|first| first.index <= mark.index);
        let differs = |first: &Mark| (first.term, first.stamp) != (mark.term, mark.stamp);
        mark.index <= self.applied
            && (mark.term > self.applied_term || covering.is_some_and(differs))
    }

    /// Records the entry being applied, which is the first of its term.
    #[cold]
    pub(super) fn begin_term(&mut self, command: &Command) {
        match command {
            _ if self.history.is_none() => {}
            Command::Leader(stamp) => self.stamp(*stamp),
            Command::Fence { revision, .. } => self.stamp(revision.0.cast_unsigned()),
            _ => self.stamp(0),
        }
    }

    /// Sets the history's id, unless it has one. Only `--force-new-cluster` replaces an id. Any
    /// other second id comes from a proposal that was repeated after a timeout, and is ignored.
    pub(super) fn set_history(&mut self, history: History, fenced: Revision) {
        if self.history.is_none() || matches!(history.origin, Origin::Force(_)) {
            (self.history, self.fenced) = (Some(history), fenced);
            self.stamp(history.id.0);
        }
    }

    fn stamp(&mut self, stamp: u64) {
        if self.stamps.0.len() == STAMPS_KEPT {
            self.stamps.0.pop_front();
        }
        self.stamps.0.push_back(Mark { index: self.applied, term: self.applied_term, stamp });
    }
}

impl Origin {
    /// The origin's name in logs and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Origin::Upgrade => "upgrade",
            Origin::Founding => "founding",
            Origin::Restore(_) => "restore",
            Origin::Conversion(_) => "conversion",
            Origin::Force(_) => "force-new-cluster",
        }
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        let (kind, value) = match self {
            Origin::Upgrade => (0, 0),
            Origin::Founding => (1, 0),
            Origin::Restore(digest) => (2, digest),
            Origin::Conversion(term) => (3, term.0),
            Origin::Force(parent) => (4, parent.0),
        };
        out.put_u8(kind);
        out.put_u64_le(value);
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Origin, String> {
        match (from.u8()?, from.u64()?) {
            (0, _) => Ok(Origin::Upgrade),
            (1, _) => Ok(Origin::Founding),
            (2, digest) => Ok(Origin::Restore(digest)),
            (3, term) => Ok(Origin::Conversion(Term(term))),
            (4, parent) => Ok(Origin::Force(HistoryId(parent))),
            (kind, _) => Err(format!("origin {kind} is unknown")),
        }
    }
}

impl History {
    /// A history whose id is made of the number `random`.
    pub(crate) fn new(random: u64, origin: Origin, term: Term) -> History {
        History { id: HistoryId(random.max(1)), origin, term }
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_u64_le(self.id.0);
        self.origin.encode(out);
        out.put_u64_le(self.term.0);
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<History, String> {
        let id = Some(HistoryId(from.u64()?)).filter(|id| id.0 != 0).ok_or("a history id of 0")?;
        Ok(History { id, origin: Origin::decode(from)?, term: Term(from.u64()?) })
    }

    /// Writes a u8 that says whether a history follows, and the history.
    pub(crate) fn encode_optional(history: Option<History>, out: &mut BytesMut) {
        out.put_u8(history.is_some().into());
        history.inspect(|history| history.encode(out));
    }

    pub(crate) fn decode_optional(from: &mut Reader<'_>) -> Result<Option<History>, String> {
        from.bool()?.then(|| History::decode(from)).transpose()
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.id, self.origin.name())
    }
}

impl Mark {
    pub(crate) fn encode(self, out: &mut BytesMut) {
        [self.index.0, self.term.0, self.stamp].into_iter().for_each(|word| out.put_u64_le(word));
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Mark, String> {
        Ok(Mark { index: RaftIndex(from.u64()?), term: Term(from.u64()?), stamp: from.u64()? })
    }
}

impl Stamps {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_count(out, self.0.len());
        self.0.iter().for_each(|mark| mark.encode(out));
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Stamps, String> {
        match from.count(24)? {
            count if count > STAMPS_KEPT => Err(format!("{count} stamps are too many")),
            count => (0..count).map(|_| Mark::decode(from)).collect::<Result<_, _>>().map(Stamps),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Mvcc;
    use crate::state::StateConfig;

    fn named(id: u64, origin: Origin) -> Command {
        Command::History { history: History::new(id, origin, Term(2)), fenced: Revision(0) }
    }

    fn state_of(entries: &[(u64, Command)]) -> State {
        let mut state = State::new(StateConfig::default());
        for (index, (term, command)) in (1..).zip(entries) {
            state.apply(RaftIndex(index), Term(*term), command).unwrap();
        }
        state
    }

    /// Old copies of the members elect a leader in a term that the original cluster has used too,
    /// at the same index. Their entries must count as a contradiction, but those of a member that
    /// is merely behind must not.
    #[test]
    fn a_fork_is_told_from_a_member_that_is_behind() {
        let start = [(2, Command::Nothing), (2, named(7, Origin::Founding))];
        let with = |more: &[(u64, Command)]| state_of(&[&start[..], more].concat());
        let original = with(&[(3, Command::Leader(1)), (3, Command::Nothing)]);
        for behind in [state_of(&[]), with(&[]), with(&[(3, Command::Leader(1))])] {
            assert!(!original.contradicts(behind.mark()));
            assert!(!behind.contradicts(original.mark()));
        }
        for entry in [(3, Command::Leader(2)), (2, Command::Nothing), (4, Command::Leader(1))] {
            assert!(original.contradicts(with(&[entry]).mark()));
        }
    }

    #[test]
    fn only_a_forced_history_replaces_the_first() {
        let mut entries = vec![(2, named(7, Origin::Founding)), (2, named(8, Origin::Founding))];
        assert_eq!(state_of(&entries).history.map(|it| it.id), Some(HistoryId(7)));
        entries.push((3, named(9, Origin::Force(HistoryId(7)))));
        assert_eq!(state_of(&entries).history.map(|it| it.id), Some(HistoryId(9)));
    }

    /// The history and the stamps survive a checkpoint. There are more terms than `STAMPS_KEPT`, so
    /// only the newest stamps are kept.
    #[test]
    fn a_checkpoint_keeps_the_history_and_its_stamps() {
        let terms = (3..400).map(|term| (term, Command::Leader(term * 31)));
        let entries = Vec::from_iter([(2, named(7, Origin::Restore(5)))].into_iter().chain(terms));
        let state = state_of(&entries);
        let bytes = state.export_metadata();
        let loaded = State::import_metadata(StateConfig::default(), Mvcc::new(), &bytes).unwrap();
        assert_eq!((loaded.history, &loaded.stamps), (state.history, &state.stamps));
        assert_eq!(loaded.stamps.0.len(), STAMPS_KEPT);
    }
}
