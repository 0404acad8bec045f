//! Raft behind one function, `Node::step(inputs) -> Effects`. The crate wraps raft-rs and uses no
//! disk, clock or socket.
//!
//! Invariants, each with a test:
//! - CN1 An entry is returned as committed only when it is durable on this member and on a quorum.
//!   The caller reports durability through `Inputs::persisted`.
//! - CN2 After a change of term or vote, messages are deferred until that change is durable. This
//!   applies to a leader too.
//! - CN3 A member that is not the leader neither ticks nor campaigns until its last entry is
//!   durable.
//! - CN4 Membership changes one member at a time. A stored log with two membership entries proves
//!   that the first is committed, so a restarted member is at most one change behind.
//! - CN5 A read gets its index only from a `ReadIndex` request sent after the read arrived, in a
//!   term whose first entry is committed. A lost request is retried under a new number.
//! - CN6 The same seed and the same inputs give the same effects.
//! - CN7 A member that may have lost acknowledged state does not vote on what it still has
//!   (`recovery`).
//! - CN8 No message from a peer makes raft-rs panic (`message`).
//! - CN9 The election timer starts when the vote is durable, and backs off while elections fail
//!   (`election`).
//! - CN10 The two *shortcuts* each save a round trip, for reads and for commits. They need a leader
//!   and a follower that has lost no state, which together are a quorum, in one term and with no
//!   membership change pending (`node/shortcuts`).
//! - CN11 With the shortcuts, a follower may commit an entry before the leader does. A read index
//!   covers every entry that any follower may have committed.
//!
//! ```text
//! step:  persisted ─► messages ─► ticks ─► campaign ─► proposals ─► reads
//!           ▼
//!        Effects { append, hard_state, send, send_after_durable, committed, read_ready, … }
//!           │ write append + hard_state to the WAL; when durable: Inputs::persisted = number
//!           └ apply committed; then Inputs::applied = the last index applied
//! ```

mod election;
mod limits;
mod log;
mod logger;
mod message;
mod node;
mod read_index;
mod recovery;
mod types;

#[cfg(test)]
mod tests;

pub use limits::READS_WAITING_MAX;
pub use message::{Durable, Message, MessageKind};
pub use node::Node;
pub use types::{
    Config, DeferredMessages, Effects, Entry, EntryKind, HardState, Inputs, Loss, Membership, Need,
    Report, Role, Status, Stored, WalTerms,
};
