//! Differential testing: runs the same commands against two servers and compares the results.
//!
//! A case file runs concurrently against a real etcd and another server, each with its own ports
//! and socket. Values that may legitimately differ (ids, sizes, times, Raft positions) are replaced
//! by the rules in [`normalize`] before the outcomes are compared.

pub mod gateway;
pub mod http;
pub mod normalize;
pub mod raw;
pub mod runner;
pub mod script;
pub mod server;

/// The result of one step of a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The command's stdout, or the decoded response of a raw call.
    pub stdout: String,
    /// The command's stderr, or the status of a raw call.
    pub stderr: String,
    /// An exit code, a signal or a timeout.
    pub exit: String,
}
