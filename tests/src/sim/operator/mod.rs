//! Deterministic simulation of a cluster with two keyspaces whose operator has accidents.
//!
//! ```text
//! faults ─► accident ─► faults ─► heal: no member hangs ─► repair ─► all serve the kept writes
//!    ▲                                                                          │
//!    └────────────────────────────── the next episode ◄─────────────────────────┘
//! ```
//!
//! The members, the network and the ordinary faults are those of `cluster`. Its oracle assumes a
//! single history of writes, while a restore or a second founding begins another, so this run has
//! checkers of its own. Each write has a key of its own and is never deleted, so a state is a
//! sequence of writes. The checkers use only these sequences, the bytes in the files and the
//! members' warnings, and never the ids that the engine gives its histories.
//!
//! | checker | in | verifies |
//! |---|---|---|
//! | `exchange` | `lineage` | no member takes entries from another history or fork |
//! | `read` | `lineage` | a linearizable read has every acknowledged write of its history |
//! | `last copy` | `copies` | only the operator, damage or the mode's loss removes a last copy |
//! | `stray` | `addresses` | a copy that has met its original gets no link, and can be forced |
//! | `quorum` | `addresses` | a sound quorum serves beside copies, and at new addresses |
//! | `force` | `forcing` | `--force-new-cluster` acts once, and not after a refusal |
//! | `hang` | `repair` | every member serves, or stops or waits with a stated reason |
//! | `stall` | `repair` | a quorum of intact voters that have links elects a leader |
//! | `repair` | `repair` | the manual's commands bring back the kept history in both keyspaces |

mod accidents;
mod addresses;
mod copies;
mod forcing;
mod lineage;
pub mod options;
mod process;
mod repair;
pub mod run;
#[cfg(test)]
mod tests;
mod volume;
