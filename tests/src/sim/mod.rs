//! Simulation of whole stores: seeded clients, crashes at any moment, and judges of what the store
//! promises.
//!
//! ```text
//! World ── machine ── process ── Site (keyspace): store, clients, watchers
//!                                  │ calls, answers, publications, recoveries
//!                                  ▼
//!                                Oracle ── Model, LeaseBook, WatchLog: the verdict
//! ```
//!
//! What is judged:
//! - linearizability by revision witness: [`oracle`],
//! - durability of each mode over kill -9 and loss of power, revisions that never go back, fences
//!   where history may be shorter: [`recovery`],
//! - watchers: [`watches`],
//! - leases: never ended early, never shown later than their end and a bound, never for ever, never
//!   back from the dead: [`leases`],
//! - accounted bytes: under load and idle, no more than what has to be kept ([`oracle`]); what the
//!   heap holds beside them is measured by `engine/tests/heap.rs`,
//! - no watcher of a hub whose client is gone: [`site`],
//! - the rolling hash of the state: over every restart that loses nothing, and at the end at every
//!   index of the log that is replayed: [`audit`],
//! - no block of a log segment is written over: [`blocks`],
//! - progress once faults are over, of requests and of every watcher, in the same life and after a
//!   restart: [`run`].
//!
//! Two ways to run: [`run`] crashes at random moments and faults at random operations; [`points`]
//! enumerates a crash at every single operation of a short life.

mod audit;
mod blocks;
pub mod claims;
pub mod control;
pub mod crash_points;
pub mod evaluate;
pub mod faults;
pub mod harness;
pub mod hashes;
mod incarnation;
pub mod leases;
pub mod mock;
pub mod model;
pub mod oracle;
pub mod pace;
pub mod recovery;
pub mod replica;
pub mod request;
pub mod run;
pub mod shrink;
pub mod store;
#[cfg(test)]
mod tests;
pub mod watches;
pub mod workload;
