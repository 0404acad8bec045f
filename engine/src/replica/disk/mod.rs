//! What a member does when its disk, or a peer's, hangs, is full or is gone.
//!
//! | part | decides |
//! |---|---|
//! | `monitor` | whether this member's disk hangs or is full |
//! | `space` | whether a write fits on the disk |
//! | `loan` | which deletes may use the WAL while no checkpoint fits |
//! | `gone` | whether the directory was deleted or moved |
//! | `health` | when a leader with a hung or full disk hands over, and to whom |
//! | `latency` | which followers may not commit ahead of the leader |
//!
//! `wiring` gathers the facts and acts on the decisions.

pub(super) mod gone;
pub(super) mod health;
pub(super) mod latency;
pub(super) mod loan;
pub(super) mod monitor;
pub(super) mod space;
pub(super) mod wiring;
