//! Deterministic simulation of full stores: there is a way out of every full state, without a
//! restart.
//!
//! ```text
//! grow ─► incident ─► fill ─► disarm too early ─► delete, compact, defragment, disarm ─► writes
//!  ▲─────────┘         ▲────────────┘
//! ```
//!
//! Each seed draws one or three members, the resource that runs out (the quota, the memory or the
//! disk), the shapes of the data, and the operator's way out. Background clients, the *probes*,
//! read, write and renew a lease on every member throughout. A *dip* is a temporary lowering of a
//! member's memory limit.
//!
//! | checker | verifies |
//! |---|---|
//! | `probe` | reads and renewals are served, however full the store is |
//! | `way out` | the manual's commands succeed, and writes then resume through every member |
//! | `fit` | a store that fitted still fits after an incident that adds no data |
//! | `alarm` | a dip of the memory limit leaves no alarm; the quota's and an operator's stay |
//! | `loss` | every member has exactly the acknowledged keys, and lists the acknowledged leases |
//! | `size` | the quota counts no more than etcd's file would need for the same versions |
//!
//! Clients call the replica directly, so the server's memory budget is not tested here.

mod cluster;
mod ledger;
pub mod run;
mod shapes;
