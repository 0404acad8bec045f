//! Keeps members with different histories apart, and brings back a member that has lost entries.
//!
//! The part `histories` decides whether a peer has another history, or has lost entries. `wiring`
//! gathers the facts and acts on the decisions.

pub(super) mod histories;
mod wiring;
