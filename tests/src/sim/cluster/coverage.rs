//! Counts the faults that runs injected and the situations that they reached.

use std::collections::BTreeMap;

use super::episodes::{FULL_LEADERS, LARGE_ENTRIES_SKIPPED, MINORITY_EPISODES};
use super::fallout::FALLEN_OUT;
use super::options::FAULTS;
use super::{bare_quorum, detection, gate, last_write, mixed, modes};
use crate::sim::auth::coverage::{self as auth, AuthCoverage};

/// The situations that a batch of runs is expected to reach, besides every fault.
const SITUATIONS: [&str; 13] = [
    "elections",
    "snapshots",
    "checkpoints",
    "checkpoints-with-patches",
    "crashes-between-slices",
    "fences",
    "recoveries",
    "repairs",
    "added",
    "promoted",
    "removed",
    "leaders-removed",
    "majority-checks",
];

/// A title, and the counters that are reported under it.
pub type Group = (&'static str, Vec<&'static str>);

/// The coverage counters that a batch of cluster runs is expected to raise.
#[must_use]
pub fn groups() -> Vec<Group> {
    let episodes =
        MINORITY_EPISODES.iter().map(|(_, name)| *name).chain([FULL_LEADERS, FALLEN_OUT]);
    vec![
        ("faults", FAULTS.map(|(_, name)| name).to_vec()),
        ("reached", [&SITUATIONS[..], &gate::SITUATIONS].concat()),
        ("episodes", episodes.collect()),
        ("bare quorums", bare_quorum::situations()),
        ("failure detector", detection::situations()),
        ("users and roles", auth::NAMES.to_vec()),
    ]
}

/// The situations that are too rare for `--covered`. Runs with chosen faults reach them.
#[must_use]
pub fn rare_group() -> Group {
    ("rare", [&[LARGE_ENTRIES_SKIPPED][..], &last_write::BLACKOUTS].concat())
}

/// The coverage counters that a batch of runs with etcd members is expected to raise.
#[must_use]
pub fn mixed_groups() -> Vec<Group> {
    let faults = FAULTS.iter().filter(|(fault, _)| !mixed::EXCLUDED_FAULTS.contains(fault));
    let needs_loss = |name: &&str| ["fences", "recoveries", "repairs"].contains(name);
    vec![
        ("faults", faults.map(|(_, name)| *name).collect()),
        ("reached", SITUATIONS.into_iter().filter(|name| !needs_loss(name)).collect()),
        ("mixed", mixed::SITUATIONS.to_vec()),
        ("users and roles", auth::NAMES.to_vec()),
    ]
}

/// The coverage counters that a batch of runs with both fsync modes is expected to raise.
#[must_use]
pub fn mode_groups() -> Vec<Group> {
    vec![("modes", [&modes::SITUATIONS[..], &["recoveries", "fences"]].concat())]
}

/// Counters by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    pub(crate) fn count(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    pub(super) fn add_auth(&mut self, auth: &AuthCoverage) {
        for (name, count) in auth.all().filter(|(_, count)| *count > 0) {
            *self.0.entry(name).or_default() += count;
        }
    }

    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Coverage) {
        for (name, count) in &other.0 {
            *self.0.entry(name).or_default() += count;
        }
    }

    /// Whether the counter `name` is above zero.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The counters of `groups` that are still zero.
    #[must_use]
    pub fn missing(&self, groups: &[Group]) -> Vec<&'static str> {
        let all = groups.iter().flat_map(|(_, names)| names.iter().copied());
        all.filter(|name| !self.has(name)).collect()
    }

    /// One line for each of `groups`.
    #[must_use]
    pub fn describe(&self, groups: &[Group]) -> String {
        let one = |name: &&str| format!("{name} {}", self.0.get(name).unwrap_or(&0));
        let line = |(title, names): &Group| {
            format!("{title}: {}\n", names.iter().map(one).collect::<Vec<_>>().join(", "))
        };
        groups.iter().map(line).collect()
    }
}
