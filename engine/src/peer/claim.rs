//! Tells whether two members hold the same data, or only have the same ids.
//!
//! Ids are computed from the flags, so a cluster that is founded or restored a second time has the
//! ids of the first, and Raft would overwrite one log with the other. Each member therefore sends a
//! *claim*, which describes its history and its log, in the handshake and in every status.
//! Comparing two claims shows whether the members may connect, and whether one of them has lost
//! entries. `docs/decisions/histories.md` has the reasons.
//!
//! A claim is encoded as:
//!
//! ```text
//! origin, optional history, optional proposed history, mark     (`state/history.rs`)
//! u64 each: revision, last fence, last term, last index, held index, store size, list version,
//!           history id of the default keyspace or 0
//! u8 each:  has applied that list, is recovering, is the leader
//! ```

use bytes::{BufMut, BytesMut};

use crate::codec::Reader;
use crate::limits::ETCD_TERM_MARGIN;
use crate::state::history::Mark;
use crate::state::{History, Origin};
use crate::types::{HistoryId, Revision};

/// What a member tells its peers about its history and its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) origin: Origin,
    /// The history whose id is known to be committed.
    pub(crate) history: Option<History>,
    /// If `history` is `None`, the history whose id is in a log entry that is not applied yet.
    pub(crate) proposed: Option<History>,
    /// In a keyspace other than `default`, the history id of `default` in the same process, if
    /// known.
    pub(crate) parent: Option<HistoryId>,
    pub(crate) applied: Mark,
    pub(crate) revision: Revision,
    pub(crate) fenced: Revision,
    /// The (term, index) of the last entry.
    pub(crate) log_end: (u64, u64),
    /// Up to this index the log is committed and durable, so it never gets shorter.
    pub(crate) held: u64,
    /// The size of a checkpoint of the state.
    pub(crate) store_bytes: u64,
    /// The version of the newest member list that the member knows.
    pub(crate) members_version: u64,
    /// Whether the member's state is fully set up, and has applied the list of `members_version`.
    pub(crate) has_applied_members: bool,
    pub(crate) is_recovering: bool,
    pub(crate) is_leader: bool,
}

impl Claim {
    /// Whether both members may belong to the same history, judging by their history ids or, where
    /// one is missing, by how their stores began.
    pub(crate) fn agrees_with(&self, other: &Claim) -> bool {
        if !other.may_have_parent(self.parent) {
            return false;
        }
        match (self.history, other.history) {
            (Some(own), Some(theirs)) => own.id == theirs.id,
            (Some(history), None) => other.may_enter(history),
            (None, Some(history)) => self.may_enter(history),
            (None, None) => {
                let is_shared = match (self.origin, other.origin) {
                    (Origin::Upgrade, _) | (_, Origin::Upgrade) => true,
                    (Origin::Conversion(_), Origin::Conversion(_)) => true,
                    (own, theirs) => own == theirs,
                };
                is_shared && !other.proposed.is_some_and(|theirs| self.is_rival_of(theirs))
            }
        }
    }

    /// Whether this member's default keyspace may belong to the history `parent`. True if either id
    /// is unknown.
    pub(crate) fn may_have_parent(&self, parent: Option<HistoryId>) -> bool {
        self.parent.zip(parent).is_none_or(|(own, parent)| own == parent)
    }

    /// Whether this member, which has no history id yet, may receive the entries of `history`.
    fn may_enter(&self, history: History) -> bool {
        let has_origin = match (history.origin, self.origin) {
            // If this member has an entry of etcd from a later term, it was converted later than
            // that history.
            (Origin::Upgrade | Origin::Conversion(_), Origin::Conversion(last)) => {
                last <= history.term
            }
            (Origin::Upgrade, _) => true,
            (theirs, own) => theirs == own,
        };
        self.holds(history) || (has_origin && !self.is_rival_of(history))
    }

    /// Whether this member's log proposes a different history id in the same term as `history`. A
    /// term has one leader, so the two are different histories.
    fn is_rival_of(&self, history: History) -> bool {
        self.proposed.is_some_and(|own| own.term == history.term && own.id != history.id)
    }

    /// Whether the member has the id of `history`, committed or in its log.
    pub(crate) fn holds(&self, history: History) -> bool {
        self.history.or(self.proposed).is_some_and(|own| own.id == history.id)
    }

    /// Whether this member may be the leader of `history`. Every leader has the entry with the
    /// history's id. The exception is an id from an upgrade, which a leader that has lost it may
    /// propose again.
    pub(crate) fn may_lead(&self, history: History) -> bool {
        let is_unnamed = self.history.is_none() && self.origin == Origin::Upgrade;
        self.holds(history) || (is_unnamed && history.origin == Origin::Upgrade)
    }

    /// Whether `other`, whose log differs from this member's, has continued the same history after
    /// a loss, with a revision fence above this member's revision. The check of the member list
    /// rules out a peer that was started from an old copy and has fenced by itself.
    pub(crate) fn is_fenced_by(&self, other: &Claim) -> bool {
        self.history.is_some_and(|own| other.history.is_some_and(|theirs| own.id == theirs.id))
            && other.fenced > self.revision
            && other.members_version >= self.members_version
    }

    /// Whether a quorum has gone back to etcd since this member was converted, and `other` was then
    /// converted again. Going back raises the term by a margin. Only half of it is required,
    /// because this member's own term may have risen too.
    pub(crate) fn is_reconverted_by(&self, other: &Claim) -> bool {
        let is_conversion = |origin| matches!(origin, Origin::Conversion(_));
        let later = self.log_end.0.saturating_add(ETCD_TERM_MARGIN / 2);
        is_conversion(self.origin)
            && other.history.is_some_and(|it| is_conversion(it.origin) && it.term.0 > later)
    }

    /// Whether `other` is of this history, and has committed entries beyond this member's log.
    pub(super) fn lacks_entries_of(&self, other: &Claim) -> bool {
        self.agrees_with(other) && self.log_end.1 < other.held
    }

    /// The number of entries after the applied one. Each may be an acknowledged write that
    /// `revision` lacks.
    pub(crate) fn unapplied(&self) -> u64 {
        self.log_end.1.saturating_sub(self.applied.index.0)
    }

    /// Describes this member's history, for a log message.
    pub(crate) fn describe(&self) -> String {
        let unnamed = || format!("without an id ({})", self.origin.name());
        self.history.map_or_else(unnamed, |history| history.to_string())
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        self.origin.encode(out);
        History::encode_optional(self.history, out);
        History::encode_optional(self.proposed, out);
        self.applied.encode(out);
        out.put_i64_le(self.revision.0);
        out.put_i64_le(self.fenced.0);
        let Claim { log_end: (term, index), held, store_bytes, members_version, .. } = *self;
        let parent = self.parent.unwrap_or_default().0;
        for word in [term, index, held, store_bytes, members_version, parent] {
            out.put_u64_le(word);
        }
        let flags = [self.has_applied_members, self.is_recovering, self.is_leader];
        out.put_slice(&flags.map(u8::from));
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Result<Claim, String> {
        Ok(Claim {
            origin: Origin::decode(from)?,
            history: History::decode_optional(from)?,
            proposed: History::decode_optional(from)?,
            applied: Mark::decode(from)?,
            revision: Revision(from.i64()?),
            fenced: Revision(from.i64()?),
            log_end: (from.u64()?, from.u64()?),
            held: from.u64()?,
            store_bytes: from.u64()?,
            members_version: from.u64()?,
            parent: Some(HistoryId(from.u64()?)).filter(|id| id.0 != 0),
            has_applied_members: from.bool()?,
            is_recovering: from.bool()?,
            is_leader: from.bool()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Term;

    fn named(id: u64, origin: Origin) -> Claim {
        Claim { origin, history: Some(History::new(id, origin, Term(5))), ..Claim::default() }
    }

    fn unnamed(origin: Origin) -> Claim {
        Claim { origin, ..Claim::default() }
    }

    /// A member without a history id is compared by its origin. Both sides must come to the same
    /// verdict.
    #[test]
    fn a_member_without_an_id_needs_the_origin() {
        use Origin::{Conversion, Force, Founding, Restore, Upgrade};
        let proposing = |id| Claim { proposed: named(id, Founding).history, ..unnamed(Founding) };
        let under = |id, claim| Claim { parent: Some(HistoryId(id)), ..claim };
        for (one, other, agrees) in [
            (under(8, named(1, Founding)), under(9, unnamed(Founding)), false),
            (under(8, named(1, Founding)), under(8, unnamed(Founding)), true),
            (named(1, Founding), named(1, Founding), true),
            (named(1, Founding), named(2, Founding), false),
            (named(1, Founding), unnamed(Founding), true),
            (named(1, Founding), proposing(1), true),
            (named(1, Founding), proposing(2), false),
            (named(1, Founding), unnamed(Upgrade), false),
            (named(1, Founding), unnamed(Restore(3)), false),
            (named(1, Restore(3)), unnamed(Restore(3)), true),
            (named(1, Restore(3)), unnamed(Restore(4)), false),
            (named(1, Conversion(Term(4))), unnamed(Conversion(Term(3))), true),
            (named(1, Conversion(Term(4))), unnamed(Conversion(Term(1005))), false),
            (named(1, Upgrade), unnamed(Upgrade), true),
            (named(2, Force(HistoryId(1))), named(1, Founding), false),
            (named(2, Force(HistoryId(0))), unnamed(Upgrade), false),
            (unnamed(Founding), unnamed(Upgrade), true),
            (unnamed(Founding), unnamed(Restore(3)), false),
            (proposing(1), proposing(2), false),
        ] {
            assert_eq!(one.agrees_with(&other), agrees, "{one:?} {other:?}");
            assert_eq!(other.agrees_with(&one), agrees, "{other:?} {one:?}");
        }
    }

    #[test]
    fn only_a_later_fence_of_the_same_history_counts() {
        let own =
            Claim { revision: Revision(50), members_version: 2, ..named(1, Origin::Founding) };
        let fenced = Claim { fenced: Revision(90), ..own };
        assert!(own.is_fenced_by(&fenced));
        assert!(!own.is_fenced_by(&Claim { fenced: Revision(40), ..fenced }));
        assert!(!own.is_fenced_by(&Claim { members_version: 1, ..fenced }));
        assert!(!own.is_fenced_by(&Claim { history: named(2, own.origin).history, ..fenced }));
    }
}
