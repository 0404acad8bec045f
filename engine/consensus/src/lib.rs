//! Raft behind one function, `Node::step(inputs) -> Effects`. The crate wraps raft-rs and uses no
//! disk, clock or socket.
//!
//! Invariants, each with a test:
//! - C1 An entry is returned as committed only when it is durable on this member and on a quorum.
//!   The caller reports durability through `Inputs::persisted`.
//! - C2 After a change of term or vote, messages are deferred until that change is durable. This
//!   applies to a leader too.
//! - C3 A member that is not the leader neither ticks nor campaigns until its last entry is
//!   durable.
//! - C4 Membership changes one member at a time. A stored log with two membership entries proves
//!   that the first is committed, so a restarted member is at most one change behind.
//! - C5 A read gets its index only from a `ReadIndex` request sent after the read arrived, in a
//!   term whose first entry is committed. A lost request is retried under a new number.
//! - C6 The same seed and the same inputs give the same effects.
//! - C7 A member that may have lost acknowledged state does not vote on what it still has
//!   (`recovery`).
//! - C8 No message from a peer makes raft-rs panic (`message`).
//! - C9 The election timer starts when the vote is durable, and backs off while elections fail
//!   (`election`).
//! - C10 A shortcut needs a leader and an intact follower that are a quorum, in one term and with
//!   no membership change pending (`node/shortcuts`).
//! - C11 A follower may commit before the leader. A read index covers all that one may have.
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
    Config, DeferredMessages, Effects, Entry, EntryKind, HardState, History, Inputs, Loss,
    Membership, Need, Report, Role, Status, Stored,
};
