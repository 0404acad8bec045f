//! The parameters of a run with an operator, the settings that its seed draws, and its counters.

use std::time::Duration;

use ringbolt_io::sim::Rng;

use crate::sim::cluster::coverage::Group;
use crate::sim::cluster::options::Fault;
use crate::sim::pace::Pace;
use crate::sim::store::Mode;

/// The keyspaces of every member. The code identifies a keyspace by its index here.
pub(super) const KEYSPACES: [&str; 2] = ["default", "events"];
/// The index of the keyspace `default`, whose member list the other keyspace follows.
pub(super) const DEFAULT: usize = 0;
/// The most members of a cluster.
pub(super) const MEMBERS_MAX: usize = 4;
/// Each member name has two machines, so that a member can be copied or moved to another address.
pub(super) const MACHINES: usize = 2 * MEMBERS_MAX;

/// A kind of accident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`ACCIDENTS` describes each variant")]
pub enum Accident {
    WipeOne,
    WipeTwo,
    WipeAll,
    OldCopy,
    OldCopies,
    Restore,
    WrongFlags,
    Force,
    Resize,
    Damage,
    WalLost,
    CopyBeside,
    Move,
    Firewall,
    FlagLeft,
}

/// Every accident, with its name in reports and on the command line.
pub const ACCIDENTS: [(Accident, &str); 15] = [
    // Members start on empty directories. Their volumes are unmounted or destroyed.
    (Accident::WipeOne, "wipe-one"),
    (Accident::WipeTwo, "wipe-two"),
    (Accident::WipeAll, "wipe-all"),
    // One member, or several, start on earlier copies of their directories.
    (Accident::OldCopy, "old-copy"),
    (Accident::OldCopies, "old-copies"),
    // A backup is restored on some machines, while the old members run on the others.
    (Accident::Restore, "restore"),
    // Members with data start with other bootstrap flags, or without the second keyspace.
    (Accident::WrongFlags, "wrong-flags"),
    // A member starts with `--force-new-cluster`.
    (Accident::Force, "force"),
    // Members are added and removed, and a join may go wrong.
    (Accident::Resize, "resize"),
    // A file of a stopped member is corrupted.
    (Accident::Damage, "damage"),
    // The separate WAL directory of a stopped member is emptied.
    (Accident::WalLost, "wal-lost"),
    // Copies of volumes start at other addresses, while their originals stay members.
    (Accident::CopyBeside, "copy-beside"),
    // Members get other addresses, before or after `member update`.
    (Accident::Move, "move"),
    // A member can only dial, or only be dialed.
    (Accident::Firewall, "firewall"),
    // `--force-new-cluster` is refused, and stays among the member's flags.
    (Accident::FlagLeft, "flag-left"),
];

/// The ordinary faults that overlap with the accidents.
pub(super) const FAULTS: [Fault; 10] = [
    Fault::Loss,
    Fault::Delay,
    Fault::Duplication,
    Fault::Partition,
    Fault::OneWay,
    Fault::Pause,
    Fault::Kill,
    Fault::Power,
    Fault::CrashAll,
    Fault::Stop,
];

const VARIANTS: [&str; 31] = [
    "volumes-destroyed",
    "keyspace-wiped",
    "blank-with-wrong-flags",
    "keyspace-omitted",
    "forced-founding",
    "restored-beside-old",
    "forced-beside-running",
    "added",
    "promoted",
    "removed",
    "joiner-emptied",
    "sponsor-restarted",
    "sponsor-damaged",
    "joiner-without-keyspace",
    "second-accidents",
    "removed-left-running",
    "forced-start-killed",
    "forced-again",
    "copy-while-original-down",
    "clone-reaches-itself",
    "copy-displaced",
    "copy-forced",
    "copy-adopted",
    "moved-one",
    "moved-all",
    "moved-before-update",
    "two-moved-before-update",
    "old-address-silent",
    "no-dial-out",
    "no-dial-in",
    "no-dial-to-self",
];
const SITUATIONS: [&str; 10] = [
    "starts-after-exit",
    "starts-with-spent-flag",
    "starts-with-wal-directory",
    "rival-histories",
    "forks",
    "exits-with-reason",
    "waits-with-reason",
    "audits",
    "lost-by-operator",
    "reads",
];
const REPAIRS: [&str; 5] =
    ["undone", "losses-accepted", "members-replaced", "cluster-forced", "cluster-rebuilt"];

impl Accident {
    /// The accident's name in [`ACCIDENTS`].
    #[must_use]
    pub fn name(self) -> &'static str {
        ACCIDENTS[self as usize].1
    }

    /// The accident with this name.
    ///
    /// # Errors
    /// The name is unknown.
    pub fn parse(name: &str) -> Result<Accident, String> {
        let found = ACCIDENTS.iter().find(|(_, known)| *known == name).map(|(it, _)| *it);
        found.ok_or_else(|| format!("not one of {}", ACCIDENTS.map(|it| it.1).join(", ")))
    }
}

/// The other machine with the same member name.
pub(super) fn twin(machine: usize) -> usize {
    (machine + MEMBERS_MAX) % MACHINES
}

/// The `--name` of the processes of a machine.
pub(super) fn name_of(machine: usize) -> String {
    format!("m{}", machine % MEMBERS_MAX)
}

/// The coverage counters that a batch of runs is expected to raise.
#[must_use]
pub fn groups() -> Vec<Group> {
    vec![
        ("accidents", ACCIDENTS.map(|(_, name)| name).to_vec()),
        ("variants", VARIANTS.to_vec()),
        ("faults", FAULTS.map(Fault::name).to_vec()),
        ("reached", SITUATIONS.to_vec()),
        ("repairs", REPAIRS.to_vec()),
    ]
}

/// The parameters of a run. Unset ones are drawn from the seed.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Seed of all random choices.
    pub seed: u64,
    /// The modes of the keyspaces, `default` first. A single one applies to both.
    pub modes: Option<Vec<Mode>>,
    /// The only kind of accident.
    pub accident: Option<Accident>,
    /// A dense run has an election timeout of one second, and a sparse one of ten.
    pub pace: Option<Pace>,
}

/// Everything that is fixed during a run.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) modes: [Mode; 2],
    pub(super) accidents: Vec<Accident>,
    pub(super) faults: Vec<Fault>,
    pub(super) episodes: u64,
    /// The first member starts alone and the others are added, as under kubeadm.
    pub(super) grows_from_one: bool,
    /// The operator does not take `--force-new-cluster` out after its use.
    pub(super) leaves_flags: bool,
    /// Whether each keyspace has a separate WAL directory.
    pub(super) has_wal_directory: [bool; 2],
    /// How long the supervisor waits after an exit.
    pub(super) restart_delay: Duration,
    pub(super) election_timeout: Duration,
    pub(super) flush_interval: Duration,
    pub(super) checkpoint_bytes: u64,
    pub(super) raft_log_bytes_max: u64,
    pub(super) catch_up_entries: u64,
}

impl Settings {
    /// Draws the settings. Options replace a drawn value without changing the other draws.
    pub(super) fn draw(options: &Options, rng: &mut Rng) -> Settings {
        let all = [Mode::Safe, Mode::Safe, Mode::Safe, Mode::NoFsync, Mode::Memory];
        let drawn = [all[rng.index(5)], all[1 + rng.index(4)]];
        let modes = options.modes.as_ref().map_or(drawn, |it| [it[0], it[it.len() - 1]]);
        let pace = if rng.coin() { Pace::Sparse } else { Pace::Dense };
        let percent = [0, 30, 60, 100][rng.index(4)];
        let election_timeout = match options.pace.unwrap_or(pace) {
            Pace::Dense => Duration::from_secs(1),
            Pace::Sparse => Duration::from_secs(10),
        };
        Settings {
            modes,
            accidents: options.accident.map_or(ACCIDENTS.map(|it| it.0).to_vec(), |it| vec![it]),
            faults: FAULTS.into_iter().filter(|_| rng.below(100) < percent).collect(),
            episodes: rng.between((1, 4)),
            grows_from_one: rng.below(4) == 0,
            leaves_flags: rng.coin(),
            has_wal_directory: modes.map(|mode| rng.coin() && mode != Mode::Memory),
            restart_delay: election_timeout / 10 * [1, 10, 30][rng.index(3)],
            election_timeout,
            flush_interval: Duration::from_millis(rng.between((20, 900))),
            checkpoint_bytes: [48, 160, 480][rng.index(3)] * 1024,
            raft_log_bytes_max: [2, 16, 1024][rng.index(3)] * 1024,
            catch_up_entries: [0, 30, 5_000][rng.index(3)],
        }
    }

    /// `count` election timeouts, the unit of all waits in a run.
    pub(super) fn elections(&self, count: u32) -> Duration {
        self.election_timeout * count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `Accident::name` indexes the table.
    #[test]
    fn names_round_trip() {
        assert!(ACCIDENTS.iter().all(|(it, _)| Accident::parse(it.name()) == Ok(*it)));
        assert!(Accident::parse("fire").is_err());
    }
}
