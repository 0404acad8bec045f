//! The kinds of faults that a run can enable, and how often each occurred.
//!
//! This is swarm testing: each run enables a random subset. Some runs then exercise one fault for a
//! long time, and faults that mask each other often occur separately.

use std::fmt;

use ringbolt_io::sim::{FaultCounts, Rng};

use super::auth::coverage::AuthCoverage;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "`NAMES` names each fault, `incarnation` injects it")]
pub enum Fault {
    Kill,
    Power,
    CrashAtOperation,
    CrashInRecovery,
    LateWrites,
    Slow,
    FailedWrite,
    FailedRead,
    FullDisk,
    Misdirected,
    RottenBit,
    ZeroedBlock,
    ClockJump,
    WallJump,
    Drift,
    Pause,
    CancelledCalls,
    MuteWatchers,
    SlowReaders,
    ReconnectStorm,
    CrashAtWrite,
    FailedFlush,
    LatentSector,
    StalePages,
    LastWrite,
}

use Fault::{
    CancelledCalls, ClockJump, CrashAtOperation, CrashAtWrite, CrashInRecovery, Drift, FailedFlush,
    FailedRead, FailedWrite, FullDisk, Kill, LateWrites, LatentSector, Misdirected, MuteWatchers,
    Pause, Power, ReconnectStorm, RottenBit, Slow, SlowReaders, StalePages, WallJump, ZeroedBlock,
};

/// Every kind, with its name on the command line.
pub const NAMES: [(Fault, &str); 25] = [
    (Kill, "kill"),
    (Power, "power"),
    (CrashAtOperation, "crash-at-operation"),
    (CrashInRecovery, "crash-in-recovery"),
    (LateWrites, "late-writes"),
    (Slow, "slow"),
    (FailedWrite, "failed-write"),
    (FailedRead, "failed-read"),
    (FullDisk, "full-disk"),
    (Misdirected, "misdirected"),
    (RottenBit, "rotten-bit"),
    (ZeroedBlock, "zeroed-block"),
    (ClockJump, "clock-jump"),
    (WallJump, "wall-jump"),
    (Drift, "drift"),
    (Pause, "pause"),
    (CancelledCalls, "cancelled-calls"),
    (MuteWatchers, "mute-watchers"),
    (SlowReaders, "slow-readers"),
    (ReconnectStorm, "reconnect-storm"),
    (CrashAtWrite, "crash-at-write"),
    (FailedFlush, "failed-flush"),
    (LatentSector, "latent-sector"),
    (StalePages, "stale-pages"),
    (Fault::LastWrite, "last-write"),
];

/// A set of enabled kinds of faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultSet(u32);

impl FaultSet {
    /// The empty set.
    pub const NONE: FaultSet = FaultSet(0);

    /// Draws about half of the kinds from the seed, always including `Kill` or `Power`.
    #[must_use]
    pub fn draw(seed: u64) -> FaultSet {
        let mut rng = Rng::new(seed ^ 0x7377_6172_6d00);
        let mut set = FaultSet::NONE;
        for (fault, _) in NAMES.iter().filter(|_| rng.coin()) {
            set.insert(*fault);
        }
        if !set.has(Kill) && !set.has(Power) {
            set.insert(if rng.coin() { Kill } else { Power });
        }
        set
    }

    /// Whether the set contains `fault`.
    #[must_use]
    pub fn has(self, fault: Fault) -> bool {
        self.0 & FaultSet::bit(fault) != 0
    }

    /// Adds `fault` to the set.
    pub fn insert(&mut self, fault: Fault) {
        self.0 |= FaultSet::bit(fault);
    }

    /// A copy of the set without `fault`.
    #[must_use]
    pub fn without(self, fault: Fault) -> FaultSet {
        FaultSet(self.0 & !FaultSet::bit(fault))
    }

    /// The kinds in the set, in the order of [`NAMES`].
    pub fn iter(self) -> impl Iterator<Item = Fault> {
        NAMES.iter().map(|(fault, _)| *fault).filter(move |fault| self.has(*fault))
    }

    /// Parses comma-separated names. `none` and the empty string give the empty set.
    ///
    /// # Errors
    /// A name is unknown.
    pub fn parse(text: &str) -> Result<FaultSet, String> {
        let mut set = FaultSet::NONE;
        for name in text.split(',').filter(|name| !name.is_empty() && *name != "none") {
            let known = NAMES.iter().find(|(_, known)| *known == name);
            set.insert(known.ok_or_else(|| format!("{name} is not a kind of fault"))?.0);
        }
        Ok(set)
    }

    fn bit(fault: Fault) -> u32 {
        1 << (fault as u32)
    }
}

impl fmt::Display for FaultSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = NAMES.iter().filter(|(fault, _)| self.has(*fault));
        let names: Vec<&str> = names.map(|(_, name)| *name).collect();
        f.write_str(if names.is_empty() { "none".into() } else { names.join(",") }.as_str())
    }
}

/// How often each kind of fault had an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Counts in the order of [`NAMES`].
    pub faults: [u64; NAMES.len()],
    /// The simulated disk's own counters.
    pub disk: FaultCounts,
    /// Runs that ended because the store detected a misdirected write.
    pub refused: u64,
    /// WALs with an unreadable block that were repaired by accepting the loss.
    pub accepted: u64,
    /// How often the runs reached each situation that involves users and roles.
    pub auth: AuthCoverage,
}

impl Coverage {
    /// Counts one occurrence of `fault`.
    pub fn count(&mut self, fault: Fault) {
        self.faults[fault as usize] += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        for (sum, count) in self.faults.iter_mut().zip(other.faults) {
            *sum += count;
        }
        let (sum, disk) = (&mut self.disk, other.disk);
        sum.failed_reads += disk.failed_reads;
        sum.unreadable += disk.unreadable;
        sum.failed_writes += disk.failed_writes;
        sum.failed_syncs += disk.failed_syncs;
        sum.full += disk.full;
        sum.misdirected += disk.misdirected;
        sum.slow += disk.slow;
        sum.late += disk.late;
        sum.lost += disk.lost;
        sum.torn += disk.torn;
        sum.stale += disk.stale;
        self.refused += other.refused;
        self.accepted += other.accepted;
        self.auth.add(&other.auth);
    }

    /// Every counter with its name.
    fn all(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let disk = &self.disk;
        let kinds = NAMES.iter().zip(self.faults).map(|((_, name), count)| (*name, count));
        let effects = kinds.chain([
            ("blocks lost", disk.lost),
            ("sectors torn", disk.torn),
            ("writes misdirected", disk.misdirected),
            ("writes landed late", disk.late),
            ("writes failed", disk.failed_writes),
            ("flushes failed", disk.failed_syncs),
            ("reads failed", disk.failed_reads),
            ("writes with ENOSPC", disk.full),
            ("operations slow", disk.slow),
        ]);
        effects.chain(self.auth.of_single_member())
    }

    /// The names of the counters that are still zero.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        self.all().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
    }

    /// Counts each disk fault in `drawn` whose disk counter grew between `before` and `after`, the
    /// start and end of an incarnation.
    pub fn count_disk_faults(
        &mut self,
        drawn: FaultSet,
        before: &FaultCounts,
        after: &FaultCounts,
    ) {
        for (fault, grew) in [
            (LateWrites, after.late > before.late),
            (Slow, after.slow > before.slow),
            (FailedWrite, after.failed_writes > before.failed_writes),
            (FailedRead, after.failed_reads > before.failed_reads),
            (FullDisk, after.full > before.full),
            (Misdirected, after.misdirected > before.misdirected),
            (FailedFlush, after.failed_syncs > before.failed_syncs),
            (LatentSector, after.unreadable > before.unreadable),
            (StalePages, after.stale > before.stale),
        ] {
            if grew && drawn.has(fault) {
                self.count(fault);
            }
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ends = [("stores refused", self.refused), ("losses accepted", self.accepted)];
        for (name, count) in self.all().chain(ends) {
            writeln!(f, "  {name:<20} {count:>9}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A printed set parses back to itself, and every drawn set contains `Kill` or `Power`.
    #[test]
    fn names_round_trip() {
        for seed in 0..200 {
            let set = FaultSet::draw(seed);
            assert_eq!(FaultSet::parse(&set.to_string()), Ok(set));
            assert!(set.has(Kill) || set.has(Power));
        }
        for (at, (fault, _)) in NAMES.iter().enumerate() {
            assert_eq!(*fault as usize, at);
        }
        assert!(FaultSet::parse("kil").is_err());
    }

    /// A fault that was drawn but had no effect is reported as missing.
    #[test]
    fn a_fault_without_effect_is_missing() {
        let mut coverage = Coverage::default();
        let mut drawn = FaultSet::NONE;
        drawn.insert(Slow);
        drawn.insert(FullDisk);
        let before = FaultCounts { slow: 3, full: 1, ..FaultCounts::default() };
        let after = FaultCounts { slow: 3, full: 2, failed_reads: 1, ..before };
        coverage.count_disk_faults(drawn, &before, &after);
        let missing = coverage.missing();
        assert!(missing.contains(&"slow") && missing.contains(&"failed-read"), "{missing:?}");
        assert!(!missing.contains(&"full-disk"), "{missing:?}");
    }
}
