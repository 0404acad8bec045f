//! The parameters of a run, and the settings that its seed draws.

use std::fmt;
use std::time::Duration;

use ringbolt_io::sim::Rng;

use super::mixed::EXCLUDED_FAULTS;
use crate::sim::auth;
use crate::sim::pace::Pace;
use crate::sim::store::{Mode, Setup};
use crate::sim::workload::Mix;

/// A sparse run (few requests, long timeouts) lasts this many times `Options::span`.
const SPARSE_SPANS: u32 = 120;
/// The election timeout of a sparse run. It is long because simulating heartbeats takes most of the
/// CPU time.
const SPARSE_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A kind of fault or of operator action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`FAULTS` describes each variant")]
pub enum Fault {
    Loss,
    Delay,
    Duplication,
    Partition,
    OneWay,
    Reset,
    Pause,
    Kill,
    Power,
    CrashAll,
    Amnesia,
    Stop,
    Disk,
    Damage,
    Transfer,
    Membership,
    SlowDisk,
    HungDisk,
    FullDisk,
    SlowLink,
    NarrowLink,
    Drift,
    RandomResets,
    AllSlow,
    AllFull,
    LargeEntry,
    Zones,
    BareQuorum,
    LastWrite,
    Blackout,
    DropOut,
    LossyLink,
    LostMachine,
}

/// Every fault, with its name in reports and on the command line.
pub const FAULTS: [(Fault, &str); 33] = [
    // Whole writes of the peer protocol are dropped, delayed or repeated.
    (Fault::Loss, "loss"),
    (Fault::Delay, "delay"),
    (Fault::Duplication, "duplication"),
    // Links are cut in both directions or in one, or connections are reset.
    (Fault::Partition, "partition"),
    (Fault::OneWay, "one-way"),
    (Fault::Reset, "reset"),
    // One process is suspended, killed or loses power; or all crash together.
    (Fault::Pause, "pause"),
    (Fault::Kill, "kill"),
    (Fault::Power, "power"),
    (Fault::CrashAll, "crash-all"),
    // A follower loses power, and can then reach only members that missed the latest writes.
    (Fault::Amnesia, "amnesia"),
    // A graceful stop.
    (Fault::Stop, "stop"),
    // A disk is slow or full, or fails a write or a sync.
    (Fault::Disk, "disk"),
    // A file of a stopped member is corrupted.
    (Fault::Damage, "damage"),
    // The operator moves the leadership, or replaces a member.
    (Fault::Transfer, "transfer"),
    (Fault::Membership, "membership"),
    // A member is sick: alive, but with a bad disk, bad links or a bad clock.
    (Fault::SlowDisk, "slow-disk"),
    (Fault::HungDisk, "hung-disk"),
    (Fault::FullDisk, "full-disk"),
    (Fault::SlowLink, "slow-link"),
    (Fault::NarrowLink, "narrow-link"),
    (Fault::Drift, "drift"),
    // Any send may reset its connection.
    (Fault::RandomResets, "random-resets"),
    // Availability tests (see `episodes`) in which all disks are equally slow or full, or a large
    // entry crosses low-bandwidth links.
    (Fault::AllSlow, "all-slow"),
    (Fault::AllFull, "all-full"),
    (Fault::LargeEntry, "large-entry"),
    // Each direction of each link gets a latency of its own, which outlasts all other faults.
    (Fault::Zones, "zones"),
    // An availability test in which one follower is lost while the other is lagging, slow or
    // distant.
    (Fault::BareQuorum, "bare-quorum"),
    // As `amnesia`, but the follower is killed, and a bit of its last write flips.
    (Fault::LastWrite, "last-write"),
    // All members lose power while they write, and at first only a quorum comes back.
    (Fault::Blackout, "blackout"),
    // A machine's whole network is gone for less than an election timeout.
    (Fault::DropOut, "drop-out"),
    // A machine's links lose a few percent of their packets, which TCP then retransmits.
    (Fault::LossyLink, "lossy-link"),
    // A test of the failure detector (see `detection`).
    (Fault::LostMachine, "lost-machine"),
];

impl Fault {
    /// The fault's name in [`FAULTS`].
    #[must_use]
    pub fn name(self) -> &'static str {
        FAULTS[self as usize].1
    }
}

/// The faults that a run may inject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults(pub Vec<Fault>);

impl Faults {
    /// Parses comma-separated names, or `none`.
    ///
    /// # Errors
    /// A name is unknown.
    pub fn parse(text: &str) -> Result<Faults, String> {
        let one = |name: &str| {
            let found = FAULTS.iter().find(|(_, known)| *known == name).map(|(fault, _)| *fault);
            found.ok_or_else(|| format!("{name} is not one of {}", FAULTS.map(|f| f.1).join(", ")))
        };
        let names = text.split(',').filter(|name| *name != "none");
        names.map(one).collect::<Result<_, _>>().map(Faults)
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.0.iter().map(|fault| fault.name()).collect();
        f.write_str(&if names.is_empty() { "none".to_owned() } else { names.join(",") })
    }
}

/// The parameters of a run. Unset ones are drawn from the seed.
#[derive(Clone, Debug)]
pub struct Options {
    /// Seed of all random choices.
    pub seed: u64,
    /// The number of initial voters.
    pub members: usize,
    /// For how much virtual time faults are injected, in a dense run.
    pub span: Duration,
    /// The durability mode of all members.
    pub mode: Option<Mode>,
    /// The faults to inject.
    pub faults: Option<Faults>,
    /// A sparse run lasts 120 spans, with few requests and a heartbeat interval of one second.
    pub pace: Option<Pace>,
    /// The cluster begins with its log in etcd's format, and some members act as etcd. Such a run
    /// ignores `mode`.
    pub is_mixed: bool,
    /// Each process draws its own mode, safe or no-fsync, in place of `mode`.
    pub has_both_modes: bool,
    /// Whether members may have the feature gate `LostMachineDetection` on.
    pub has_detector: bool,
}

/// Everything that is fixed during a run.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) members: usize,
    pub(super) is_mixed: bool,
    pub(super) has_detector: bool,
    pub(super) setup: Setup,
    /// Whether a crash is delayed until the member is in the middle of applying an entry. This is
    /// set in half of the runs that apply entries slowly (`slow_slices`).
    pub(super) crashes_between_slices: bool,
    pub(super) faults: Faults,
    /// For how much virtual time faults are injected.
    pub(super) span: Duration,
    /// Maximum time between two faults.
    pub(super) gap_max: Duration,
    /// Maximum time between two requests of a client.
    pub(super) think_max: Duration,
    pub(super) mix: Mix,
    pub(super) raft_log_bytes_max: u64,
    pub(super) catch_up_entries: u64,
    pub(super) pre_vote: bool,
    pub(super) auto_promote_learners: bool,
}

impl Settings {
    /// Draws the settings. Options replace a drawn value without changing the other draws.
    pub(super) fn draw(options: &Options, rng: &mut Rng) -> Settings {
        let mode = [Mode::Safe, Mode::Safe, Mode::NoFsync, Mode::Memory][rng.index(4)];
        let mode = match options {
            // The checkers must assume the weaker of the two modes.
            Options { has_both_modes: true, .. } => Mode::NoFsync,
            Options { is_mixed: true, .. } => Mode::Safe,
            _ => options.mode.unwrap_or(mode),
        };
        let pace = if rng.below(4) == 0 { Pace::Sparse } else { Pace::Dense };
        let percent = [25, 50, 100][rng.index(3)];
        // The faults after `Membership` are drawn from a separate generator, so that adding a new
        // kind does not change the run of a seed whose faults are given.
        let mut aside = rng.clone().fork();
        let is_drawn = |fault: &Fault| {
            let is_aside = *fault as usize > Fault::Membership as usize;
            (if is_aside { &mut aside } else { &mut *rng }).below(100) < percent
        };
        let faults = Faults(FAULTS.iter().map(|(fault, _)| *fault).filter(is_drawn).collect());
        let mut faults = options.faults.clone().unwrap_or(faults);
        faults.0.retain(|fault| !options.is_mixed || !EXCLUDED_FAULTS.contains(fault));
        // A run with etcd members also has to finish the move from etcd, which makes it longer, so
        // its clients send less often.
        let think = [50, 200, 500][rng.index(3)] * (1 + u64::from(options.is_mixed));
        let (election_timeout, span, gaps, think_ms) = match options.pace.unwrap_or(pace) {
            Pace::Dense => (Duration::from_secs(1), options.span, 2, think),
            Pace::Sparse => {
                (SPARSE_ELECTION_TIMEOUT, options.span * SPARSE_SPANS, 12, 20_000 + 100 * think)
            }
        };
        let ttl_s = election_timeout.as_secs();
        // Runs with etcd members never get the longest Raft log, with which snapshots in etcd's
        // format would be rare.
        let sizes = if options.is_mixed { 2 } else { 3 };
        Settings {
            members: options.members,
            is_mixed: options.is_mixed,
            has_detector: options.has_detector,
            setup: Setup {
                directory: "/data/default".into(),
                mode,
                flush_interval: Duration::from_millis(rng.between((20, 900))),
                election_timeout,
                checkpoint_bytes: [48, 160, 480][rng.index(3)] * 1024,
                slow_slices: Setup::slow_slices_of(options.seed),
            },
            crashes_between_slices: Setup::slow_slices_of(options.seed).is_some()
                && options.seed % 8 >= 4,
            faults,
            span,
            gap_max: election_timeout * gaps,
            think_max: Duration::from_millis(think_ms),
            mix: Mix {
                lease_ttl_s: (2 * ttl_s, 6 * ttl_s),
                compactions_percent: [10, 100][rng.index(2)],
                has_auth: auth::is_used_by(options.seed),
                ..Mix::SMALL
            },
            raft_log_bytes_max: [2, 16, 1024][rng.index(sizes)] * 1024,
            catch_up_entries: [0, 30, 5_000][rng.index(sizes)],
            pre_vote: rng.below(8) > 0,
            auto_promote_learners: rng.below(4) == 0,
        }
    }

    /// Whether the members have etcd's default timeouts.
    pub(super) fn is_dense(&self) -> bool {
        self.setup.election_timeout < SPARSE_ELECTION_TIMEOUT
    }

    /// `count` election timeouts, the unit of all waits in a run.
    pub(super) fn elections(&self, count: u32) -> Duration {
        self.setup.election_timeout * count
    }
}

/// A uniform duration up to `most`.
pub(crate) fn up_to(rng: &mut Rng, most: Duration) -> Duration {
    Duration::from_micros(rng.below(u64::try_from(most.as_micros()).unwrap_or(0) + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `Fault::name` indexes the table, and a printed list parses to the same faults.
    #[test]
    fn names_round_trip() {
        assert!(FAULTS.iter().all(|(fault, name)| fault.name() == *name));
        for faults in [Faults(FAULTS.map(|(fault, _)| fault).to_vec()), Faults(Vec::new())] {
            assert_eq!(Faults::parse(&faults.to_string()), Ok(faults));
        }
        assert!(Faults::parse("kill,fire").is_err());
    }
}
