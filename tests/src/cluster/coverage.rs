//! Counts the faults that runs injected and the situations that they reached.

use std::collections::BTreeMap;
use std::fmt;

use super::options::FAULTS;
use crate::sim::auth::coverage::{self as auth, AuthCoverage};

/// The situations that a batch of runs is expected to reach, besides every fault.
const SITUATIONS: [&str; 11] = [
    "elections",
    "snapshots",
    "checkpoints",
    "fences",
    "recoveries",
    "repairs",
    "added",
    "promoted",
    "removed",
    "leaders-removed",
    "majority-checks",
];

/// Counters by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    pub(super) fn count(&mut self, name: &'static str) {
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

    /// The faults and situations that never occurred.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        let all = FAULTS.iter().map(|(_, name)| *name).chain(SITUATIONS).chain(auth::NAMES);
        all.filter(|name| !self.0.contains_key(name)).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = |names: &[&str]| {
            let one = |name: &&str| format!("{name} {}", self.0.get(name).unwrap_or(&0));
            names.iter().map(one).collect::<Vec<_>>().join(", ")
        };
        writeln!(f, "faults: {}", line(&FAULTS.map(|(_, name)| name)))?;
        writeln!(f, "reached: {}", line(&SITUATIONS))?;
        writeln!(f, "users and roles: {}", line(&auth::NAMES))
    }
}
