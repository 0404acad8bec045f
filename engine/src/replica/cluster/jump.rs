//! Decides when the leader of a restored store moves its term and its revision ahead.
//!
//! The first leader starts a new election, in a term that follows from its clock. The leader of
//! that term or a later one then commits the fence, before the store is set up for clients. Only
//! the leader skips terms, because a member that started late with a later term of its own would
//! depose it.

use std::cell::Cell;

use ringbolt_consensus::Node;
use ringbolt_io::WallTime;

use crate::state::{Command, State};
use crate::store::Jump;
use crate::types::Term;

/// What a restore has asked the first leader to raise, until this member is ready.
#[derive(Default)]
pub(in crate::replica) struct PendingJump(pub(in crate::replica) Cell<Option<Jump>>);

impl PendingJump {
    /// Lets the leader `node` campaign in a later term, if that is due. Returns whether it is.
    pub(in crate::replica) fn skip_terms(
        &self,
        node: &mut Node,
        state: &State,
        now: WallTime,
    ) -> bool {
        let (term, revision) = (Term(node.term()), state.mvcc.revision());
        let next = self.due(state).and_then(|jump| jump.next_term(term, revision, now));
        next.inspect(|next| node.skip_to_term(next.0)).is_some()
    }

    /// The fence that the leader of `term` has to commit.
    pub(super) fn fence(&self, state: &State, term: Term) -> Option<Command> {
        let revision = self.due(state)?.fence(term, state.mvcc.revision())?;
        tracing::info!(%revision, "this store was restored: revisions jump");
        Some(Command::Fence { revision, compacted: revision })
    }

    /// A jump is due only as long as no member can have served a client.
    fn due(&self, state: &State) -> Option<Jump> {
        self.0.get().filter(|_| !state.is_established())
    }
}
