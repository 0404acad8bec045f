//! Deterministic simulation of a cluster: real replicas and the real peer protocol, on the machines
//! and the network of one simulated world.
//!
//! ```text
//! Run ── faults, membership ──► World ── machine ── member: replica, peer port, clients, watchers
//!                                                     │ requests, responses, publications
//!                                                     ▼
//!                                          ObservedChanges ── Oracle and WatchChecker of `sim`
//! ```
//!
//! A run injects faults under load, then heals everything and demands progress and convergence.
//! The checkers verify:
//! - linearizability of the requests to all members, using the order of revisions as the
//!   linearization order,
//! - that all members apply the same events, and have the same rolling hash at the same index,
//! - that history is lost only where the fsync mode allows it, and that every loss is followed by a
//!   *fence* (a jump of the revision that compacts everything before it),
//! - the watch guarantees, for watchers that move between members,
//! - that no lease ends early, and that all leases end once nothing renews them,
//! - in every third seed, that all members have the same users and roles at the same index, and
//!   that each write is allowed or denied by the permissions at its place in the log,
//! - that no member raises the CORRUPT alarm, or stops without a cause,
//! - that a healthy majority serves, that membership changes finish, and that removed members exit,
//! - in `bare_quorum`, that the leader and one weak follower serve current reads promptly,
//! - in `detection`, that a vanished leader is replaced early, and a paused or lossy one is not,
//! - in `episodes`, that writes and lease renewals go on within a time limit while members have bad
//!   disks, links or clocks,
//! - in `fallout`, that a member falls out if it is stuck behind its leader, and only then,
//! - in `last_write`, that bit rot in one member's last write loses nothing, and that a quorum
//!   serves after a power cut of all members, unless a torn write looks like such damage,
//! - in `modes`, what members of different fsync modes may lose together,
//! - in `mixed`, where some members act as etcd, that nothing is sent that would harm etcd, and
//!   that the move from etcd finishes.

mod bare_quorum;
mod clients;
pub mod coverage;
mod detection;
pub(crate) mod disturbances;
mod episodes;
mod fallout;
pub(crate) mod faults;
mod gate;
mod history;
mod last_write;
pub mod log;
pub(crate) mod member;
pub(crate) mod membership;
mod mixed;
mod modes;
pub(crate) mod network;
pub mod options;
mod probes;
pub mod run;
mod sickness;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::options::Options;
    use super::run::simulate;
    use crate::sim::pace::Pace;

    /// Clusters under the faults of a few seeds pass all checkers. The suite `sim` runs many more.
    #[test]
    fn short_runs_pass() {
        for (seed, members, is_mixed) in [(1, 3, false), (2, 3, false), (3, 5, false), (4, 3, true)]
        {
            let (span, pace) = (Duration::from_secs(5), Some(Pace::Dense));
            let options = Options {
                seed,
                members,
                span,
                mode: None,
                faults: None,
                pace,
                is_mixed,
                has_both_modes: false,
                has_detector: true,
            };
            let (report, _) = simulate(&options);
            assert_eq!(report.failure, None, "seed {seed}");
            assert!(report.checks > 0, "seed {seed} checked no response");
        }
    }
}
