//! Deterministic simulation of whole stores: seeded clients, crashes at any moment, and checkers
//! for the store's guarantees.
//!
//! ```text
//! World ── machine ── process ── Harness (keyspace): store, clients, watchers
//!                                  │ requests, responses, publications, recoveries
//!                                  ▼
//!                                Oracle ── Model, LeaseChecker, WatchChecker: the verdict
//! ```
//!
//! A *run* is the simulation of one seed. An *incarnation* is the process from one start to the
//! next stop or crash. The checkers verify:
//! - linearizability, using the order of revisions as the linearization order: [`oracle`],
//! - the durability of each mode across kill -9 and power loss, that revisions never decrease, and
//!   that any possible loss of history is followed by a *fence* (the store jumps its revision far
//!   ahead and compacts everything before it): [`recovery`],
//! - the watch guarantees: [`watches`],
//! - that leases expire neither early nor late, and are never resurrected: [`leases`],
//! - users, roles and the permissions of writes, in every third seed: [`auth`],
//! - that the memory which the store accounts for, under load and idle, does not exceed the data
//!   that must be kept ([`oracle`]); `engine/tests/heap.rs` measures the heap beyond that,
//! - that the watch hub drops a watcher whose client is gone: [`harness`],
//! - the state's rolling hash, across every lossless restart and at every index of a final WAL
//!   replay: `audit`,
//! - that no block of a WAL segment is overwritten: `blocks`,
//! - that requests and watchers make progress once faults end, both within an incarnation and after
//!   a restart: [`run`].
//!
//! There are two drivers. [`run`] injects crashes and faults at random; [`crash_points`] crashes at
//! every single operation of a short incarnation.
//!
//! [`cluster`], [`operator`] and [`full`] are further simulations, which share some of these parts.

mod audit;
pub mod auth;
mod blocks;
pub mod claims;
pub mod cluster;
pub mod control;
pub mod crash_points;
pub mod evaluate;
pub mod faults;
pub mod full;
pub mod harness;
pub mod hashes;
mod incarnation;
pub(crate) mod last_write;
pub mod leases;
pub mod mock;
pub mod model;
pub mod operator;
pub mod oracle;
pub mod pace;
pub mod recovery;
pub mod replica;
mod replicated;
pub mod request;
pub mod run;
pub mod shrink;
pub mod store;
#[cfg(test)]
mod tests;
pub mod watches;
pub mod workload;
