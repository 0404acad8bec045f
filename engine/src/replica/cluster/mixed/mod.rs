//! A replica in a mixed cluster: one whose log is etcd's (`state::etcd`), so that any member may
//! run etcd (`peer::etcd`). See `docs/decisions/mixed.md`.
//!
//! The parts own their state. Only `wiring` sees the replica, and hands each what it may touch.
//!
//! | part | job |
//! |---|---|
//! | `roster` | the facts about the other members |
//! | `pace` | the window that keeps proposals from outrunning etcd |
//! | `alarm` | when a lack of memory or quota needs no alarm |
//! | `commit` | the commit index on disk, for the way back |
//! | `requests` | leases, promotions and the time in etcd's encoding |
//! | `lease_checkpoints` | the remaining times that etcd stores, and a renewal clears |
//! | `reception` | etcd's database as a snapshot, and when to take none |
//! | `comparison`, `tally`, `proof` | one peer's hash; whom to ask and who is odd; what follows |

mod alarm;
mod commit;
mod comparison;
mod lease_checkpoints;
mod pace;
mod proof;
mod reception;
mod requests;
mod roster;
mod tally;
mod wiring;

use std::rc::Rc;

use crate::error::Error;
use crate::types::Revision;

/// What a replica of a mixed cluster keeps in memory.
#[derive(Default)]
pub(in crate::replica) struct Mixed {
    alarm: alarm::Alarm,
    /// Each hash that is computed for a peer holds a clone.
    hash_requests: Rc<()>,
    proof: proof::Proof,
    commit: commit::CommitRecord,
    reception: reception::Reception,
    lease_checkpoints: lease_checkpoints::LeaseCheckpoints,
    pub(in crate::replica) window: pace::Window,
}

/// How far a mixed cluster has moved, as one member sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MixedStatus {
    /// The members that ran etcd when they were last heard.
    pub etcd_members: usize,
    /// The last revision at which this process has had the hash of an etcd member; 0 for none.
    pub equal_revision: Revision,
    /// The members whose keys differed from this one's when they were last compared.
    pub differing_members: usize,
}

/// Why a move is not known to be finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotFinished {
    /// Nothing was proposed. The text has the cause and the next step.
    Refused(String),
    /// The proposal has ended with this error.
    Failed(Error),
}
