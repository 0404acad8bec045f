//! The feature gates: names, stages and defaults.

use std::collections::BTreeMap;

use super::number::parse_bool;

/// The maturity of a feature gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Disabled by default.
    Alpha,
    /// Normally enabled by default.
    Beta,
}

impl Stage {
    /// Returns the value of the `stage` metric label.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Stage::Alpha => "ALPHA",
            Stage::Beta => "BETA",
        }
    }
}

/// A follower may commit before the leader.
pub const FOLLOWER_COMMIT: &str = "FollowerCommit";
/// The followers replace a leader whose machine has stopped answering, before the election timeout.
pub const LOST_MACHINE_DETECTION: &str = "LostMachineDetection";
/// Our own gates, which are the only ones that have an effect. All are on by default.
const OWN_GATES: [&str; 2] = [FOLLOWER_COMMIT, LOST_MACHINE_DETECTION];
/// etcd's gates that keep a lease's remaining time across elections. Ringbolt lacks that, which
/// clients can notice, unlike the lack of the other gates.
pub(super) const LEASE_GATES: [&str; 2] = ["LeaseCheckpoint", "LeaseCheckpointPersist"];

/// Name, stage and default of our own gates and of every feature gate in etcd 3.7.
pub const GATES: &[(&str, Stage, bool)] = &[
    ("AllAlpha", Stage::Alpha, false),
    ("AllBeta", Stage::Beta, false),
    ("CompactHashCheck", Stage::Alpha, false),
    ("FastLeaseKeepAlive", Stage::Beta, true),
    (FOLLOWER_COMMIT, Stage::Beta, true),
    ("InitialCorruptCheck", Stage::Alpha, false),
    ("LeaseCheckpoint", Stage::Alpha, false),
    ("LeaseCheckpointPersist", Stage::Alpha, false),
    (LOST_MACHINE_DETECTION, Stage::Beta, true),
    ("PriorityRequest", Stage::Alpha, false),
    ("SetMemberLocalAddr", Stage::Alpha, false),
    ("StopGRPCServiceOnDefrag", Stage::Alpha, false),
    ("TxnModeWriteWithSharedBuffer", Stage::Beta, true),
];

/// The gates that were set explicitly with `--feature-gates`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates {
    overrides: BTreeMap<String, bool>,
}

impl Gates {
    /// Parses `A=true,B=false`. An unknown gate may be one of a newer etcd, and is kept.
    ///
    /// # Errors
    /// etcd's message for a missing or invalid value.
    pub fn parse(text: &str) -> Result<Gates, String> {
        let mut overrides = BTreeMap::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let Some((name, value)) = part.split_once('=') else {
                return Err(format!("missing bool value for {part}"));
            };
            let (name, value) = (name.trim(), value.trim());
            let Some(enabled) = parse_bool(value) else {
                let cause = format!("strconv.ParseBool: parsing {value:?}: invalid syntax");
                return Err(format!("invalid value of {name}={value}, err: {cause}"));
            };
            overrides.insert(name.to_owned(), enabled);
        }
        Ok(Gates { overrides })
    }

    /// Merges `more` into these settings. Its values take precedence.
    pub fn add(&mut self, more: Gates) {
        self.overrides.extend(more.overrides);
    }

    /// Returns these settings with one more gate, or `None` if they name it already.
    #[must_use]
    pub fn with(mut self, name: &str, is_enabled: bool) -> Option<Gates> {
        self.overrides.insert(name.to_owned(), is_enabled).is_none().then_some(self)
    }

    /// Returns whether a gate is enabled. `AllAlpha` and `AllBeta` apply to the gates of their
    /// stage that were not set by name.
    #[must_use]
    pub fn is_enabled(&self, name: &str) -> bool {
        let row = GATES.iter().find(|(known, ..)| *known == name);
        let (_, stage, default) = row.expect("callers name gates of the table");
        let all = match stage {
            Stage::Alpha => "AllAlpha",
            Stage::Beta => "AllBeta",
        };
        let named = self.overrides.get(name).or_else(|| self.overrides.get(all));
        named.copied().unwrap_or(*default)
    }

    /// Returns true if every gate is known and has its default value.
    #[must_use]
    pub fn are_default(&self) -> bool {
        !self.has_effect() && !self.has_idle_change() && !self.asks_for_lease_checkpoints()
    }

    /// Returns true if a gate that has an effect differs from its default.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        !OWN_GATES.iter().all(|name| self.is_enabled(name))
    }

    /// Returns true if etcd would keep the remaining time of leases across elections.
    #[must_use]
    pub fn asks_for_lease_checkpoints(&self) -> bool {
        LEASE_GATES.iter().any(|name| self.is_enabled(name))
    }

    /// Returns true if a gate is unknown, or if one without an effect differs from its default.
    #[must_use]
    pub fn has_idle_change(&self) -> bool {
        !self.unknown().is_empty() || !self.idle().is_empty()
    }

    /// Returns the gates that were set and are not in the table.
    #[must_use]
    pub fn unknown(&self) -> Vec<&str> {
        let names = self.overrides.keys().map(String::as_str);
        names.filter(|name| GATES.iter().all(|(known, ..)| known != name)).collect()
    }

    /// Returns the gates that differ from their default, and whose lack no client can notice.
    #[must_use]
    pub fn idle(&self) -> Vec<&str> {
        let changed = GATES.iter().filter(|(name, _, default)| self.is_enabled(name) != *default);
        let is_idle = |name: &&str| !OWN_GATES.contains(name) && !LEASE_GATES.contains(name);
        changed.map(|(name, ..)| *name).filter(is_idle).collect()
    }
}

impl std::fmt::Display for Gates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts: Vec<String> =
            self.overrides.iter().map(|(name, enabled)| format!("{name}={enabled}")).collect();
        f.write_str(&parts.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `AllAlpha` applies only to gates that are not set by name.
    #[test]
    fn gates() {
        let error = Gates::parse("LeaseCheckpoint").expect_err("no value");
        assert_eq!(error, "missing bool value for LeaseCheckpoint");
        let gates = Gates::parse("AllAlpha=true,LeaseCheckpoint=false").expect("good gates");
        assert!(gates.is_enabled("InitialCorruptCheck"));
        assert!(!gates.is_enabled("LeaseCheckpoint"));
        assert!(gates.is_enabled("FastLeaseKeepAlive"));
        assert_eq!(gates.to_string(), "AllAlpha=true,LeaseCheckpoint=false");
    }
}
