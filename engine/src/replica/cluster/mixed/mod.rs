//! Runs a replica in a mixed cluster, so that an operator can replace etcd one member at a time.
//!
//! The log of such a cluster is in etcd's format (`state::etcd`), so any member may run etcd
//! (`peer::etcd`). See `docs/decisions/mixed.md`.
//!
//! Each part owns its state. Only `wiring` sees the replica, and it passes each part what that part
//! needs.
//!
//! | part | job |
//! |---|---|
//! | `roster` | lists what is known about the other members |
//! | `pace` | keeps this member from proposing faster than etcd applies |
//! | `alarm` | decides whether a shortage of memory raises NOSPACE |
//! | `requests` | encodes etcd's requests for leases, promotions and the time |
//! | `lease_checkpoints` | decides which renewals clear etcd's lease checkpoints |
//! | `reception` | receives etcd's database as a snapshot, and backs off if that fails |
//! | `comparison` | compares this member's hash with that of one peer |
//! | `tally` | chooses the peer to compare with, and finds the majority |
//! | `proof` | runs the comparisons, and decides whether this member may serve |

mod alarm;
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
    /// Counts the hashes that are being computed for peers: each holds a clone.
    hash_requests: Rc<()>,
    proof: proof::Proof,
    reception: reception::Reception,
    lease_checkpoints: lease_checkpoints::LeaseCheckpoints,
    pub(in crate::replica) window: pace::Window,
}

impl Mixed {
    /// Whether this member needs a snapshot from etcd, and has stopped asking for it.
    pub(super) fn refuses_snapshots(&self) -> bool {
        self.reception.holds_off()
    }
}

/// How far a mixed cluster has moved, as one member sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MixedStatus {
    /// The members that ran etcd when they were last heard.
    pub etcd_members: usize,
    /// The last revision at which this process has found its hash equal to that of an etcd member;
    /// 0 for none.
    pub equal_revision: Revision,
    /// The members whose keys differed from this one's when they were last compared.
    pub differing_members: usize,
}

/// Why a move from etcd is not known to be finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotFinished {
    /// Nothing was proposed. The text has the cause and the next step.
    Refused(String),
    /// The proposal has ended with this error.
    Failed(Error),
}
