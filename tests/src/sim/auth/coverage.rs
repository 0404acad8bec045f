//! Counts the situations with users and roles that runs have reached.

/// A situation that a batch of runs is expected to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Situation {
    /// A change of users or roles was acknowledged.
    Change,
    /// Auth was enabled.
    Enabled,
    /// Auth was disabled.
    Disabled,
    /// A user without the role `root` changed keys while auth was enabled.
    Allowed,
    /// A write was denied.
    Denied,
    /// A write was refused because the store had changed since its caller authenticated.
    StaleCredentials,
    /// A member restarted while there were roles.
    Restart,
    /// A member wrote a checkpoint while there were roles.
    Checkpoint,
    /// A member of a cluster received a snapshot while there were roles.
    Snapshot,
}

/// The name of each [`Situation`] in reports. Only a cluster reaches the last situation.
pub const NAMES: [&str; 9] = [
    "auth-changes",
    "auth-enabled",
    "auth-disabled",
    "auth-allowed",
    "auth-denied",
    "auth-stale",
    "auth-restarts",
    "auth-checkpoints",
    "auth-snapshots",
];

/// How often each situation occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthCoverage([u64; NAMES.len()]);

impl AuthCoverage {
    pub(super) fn count(&mut self, situation: Situation) {
        self.0[situation as usize] += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &AuthCoverage) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, count)| *sum += count);
    }

    /// Every counter with its name.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.into_iter().zip(self.0)
    }

    /// The counters of the situations that a single member, without a cluster, can reach.
    pub fn of_single_member(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.all().take(Situation::Snapshot as usize)
    }
}
