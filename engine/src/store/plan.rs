//! Decides what a start does with a keyspace's files. Nothing here performs I/O.
//!
//! `startup` gathers the [`Facts`], asks [`decide`] for the next step and takes it, until the WAL
//! is open or the start is refused. [`judge_force`] is the only place that decides whether
//! `--force-new-cluster` applies. `next_file` continues after the replay.
//!
//! Invariants:
//! - SP1 A WAL is created only if none exists, and the member has no data that it alone holds.
//! - SP2 Damaged files are given up only by a member that has other voters, and once per start.
//! - SP3 A forced start gives up no files, because the operator has chosen this member's data.

use super::member_file::{MemberFile, Phase, Replacement};
use crate::wal::Identity;

/// What a start knows before it opens the WAL.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    /// The file `members`, unless it is missing or damaged.
    pub(super) file: Option<&'a MemberFile>,
    pub(super) has_wal: bool,
    pub(super) is_memory: bool,
    /// Whether `--force-new-cluster` applies, as far as is known.
    pub(super) is_forced: bool,
}

/// What a start does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Founds or joins a cluster, as the flags and the peers say.
    Bootstrap,
    /// Moves the WAL and the checkpoints to a folder.
    SetAside(Replacement),
    /// Creates a WAL for this member.
    Create(Identity),
    /// Opens the WAL. A missing WAL then counts as damage.
    Open,
    /// Refuses, because another cluster counts this sole voter as its member.
    RefuseBarred,
    /// Refuses, because the WAL is missing and no peer has its entries.
    RefuseLostWal,
}

/// The step that an earlier process has left for this start, whether or not there is a WAL.
pub(super) fn pending(file: &MemberFile, is_forced: bool) -> Option<Step> {
    match file.phase {
        _ if is_forced => None,
        Phase::Barred => Some(Step::RefuseBarred),
        Phase::SettingAside(replacement) => Some(Step::SetAside(replacement)),
        _ => None,
    }
}

/// The next step of a start.
pub(super) fn decide(Facts { file, has_wal, is_memory, is_forced }: Facts<'_>) -> Step {
    let Some(file) = file else { return if has_wal { Step::Open } else { Step::Bootstrap } };
    let step = pending(file, is_forced).unwrap_or(match file.phase {
        _ if has_wal => Step::Open,
        Phase::Founding | Phase::Joining | Phase::Rejoining => Step::Create(file.identity),
        _ if !file.is_alone() => Step::Open,
        // Memory mode has no data to lose.
        _ if is_memory => Step::Create(file.identity),
        _ => Step::RefuseLostWal,
    });
    assert!(!(has_wal && matches!(step, Step::Create(_))), "SP1");
    assert!(!(is_forced && matches!(step, Step::SetAside(_))), "SP3");
    step
}

/// Whether a member with damaged files may replace them with the data of its peers (SP2, SP3).
pub(super) fn may_repair(file: &MemberFile, is_forced: bool, has_repaired: bool) -> bool {
    !file.is_sole_voter() && !is_forced && !has_repaired
}

/// What `--force-new-cluster` means for a keyspace, before its files are considered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForceFlag {
    /// This start does not have the flag.
    Absent,
    /// The keyspace follows `default`, which has decided for the whole process.
    Inherited { is_forced: bool },
    /// The previous start had the flag too, or may have had.
    Leftover,
    /// The previous start did not have the flag.
    Fresh,
}

/// Whether a start forces a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForceVerdict {
    /// The start is an ordinary one.
    Unforced,
    /// The start is an ordinary one, and warns that the flag is a leftover (FN1).
    IgnoreLeftover,
    /// The start is an ordinary one, and warns that it has no data to force a cluster from.
    IgnoreBlank,
    /// The flag is a leftover, but the member must not rejoin while it has the flag (FN4).
    RefuseLeftover,
    /// The start is forced unless the peers object (FN2).
    AskPeers,
    /// The start is forced, and has no peer to ask.
    Force,
}

/// Decides whether `flag` forces the member that `file` describes. A start asks again as it learns
/// more: `is_blank` is known only once the WAL is open, and without the file `members`, the peers
/// are known only after the replay.
pub(super) fn judge_force(
    flag: ForceFlag,
    file: Option<&MemberFile>,
    is_blank: bool,
) -> ForceVerdict {
    use ForceFlag::{Absent, Fresh, Inherited, Leftover};
    let has_peers = file.is_some_and(|file| !file.is_alone());
    let is_new = file.is_some_and(|file| matches!(file.phase, Phase::Founding | Phase::Joining));
    let has_mixed_data = file.is_some_and(|file| file.is_mixed() && file.phase != Phase::Joining);
    match flag {
        Absent | Inherited { is_forced: false } => ForceVerdict::Unforced,
        Inherited { is_forced: true } => ForceVerdict::Force,
        Leftover if has_mixed_data => ForceVerdict::RefuseLeftover,
        Leftover => ForceVerdict::IgnoreLeftover,
        Fresh if !has_peers => ForceVerdict::Force,
        Fresh if is_new || is_blank => ForceVerdict::IgnoreBlank,
        Fresh => ForceVerdict::AskPeers,
    }
}

#[cfg(test)]
mod tests {
    use super::Phase::{Barred, Founding, Joining, Member, Rejoining, SettingAside, TermLost};
    use super::*;
    use crate::store::member_file::examples::{alone, among_voters, mixed, with_learner};

    #[test]
    fn the_files_decide_the_step() {
        let replacement = Replacement { bytes: 7, ..Replacement::default() };
        let (giving_up, aside) = (SettingAside(replacement), Step::SetAside(replacement));
        let (open, create) = (Step::Open, Step::Create(alone(Member).identity));
        let (barred, lost) = (Step::RefuseBarred, Step::RefuseLostWal);
        // The steps with a WAL, without one, without one in memory mode, and forced with a WAL.
        let rows = [
            (None, [open, Step::Bootstrap, Step::Bootstrap, open]),
            (Some(alone(Member)), [open, lost, create, open]),
            (Some(alone(TermLost)), [open, lost, create, open]),
            (Some(alone(Barred)), [barred, barred, barred, open]),
            (Some(with_learner(Member)), [open; 4]),
            (Some(among_voters(Member)), [open; 4]),
            (Some(among_voters(TermLost)), [open; 4]),
            (Some(among_voters(Founding)), [open, create, create, open]),
            (Some(among_voters(Joining)), [open, create, create, open]),
            (Some(among_voters(Rejoining)), [open, create, create, open]),
            (Some(among_voters(giving_up)), [aside, aside, aside, open]),
        ];
        for (file, expected) in rows {
            let plain =
                Facts { file: file.as_ref(), has_wal: true, is_memory: false, is_forced: false };
            let columns = [
                plain,
                Facts { has_wal: false, ..plain },
                Facts { has_wal: false, is_memory: true, ..plain },
                Facts { is_forced: true, ..plain },
            ];
            assert_eq!(columns.map(decide), expected, "{file:?}");
        }
    }

    #[test]
    fn only_other_voters_repair_a_member_and_only_once() {
        assert!(may_repair(&among_voters(Member), false, false));
        assert!(!may_repair(&among_voters(Member), true, false), "SP3");
        assert!(!may_repair(&among_voters(Member), false, true), "SP2");
        assert!(!may_repair(&with_learner(Member), false, false), "SP2");
        assert!(!may_repair(&alone(Member), false, false), "SP2");
    }

    #[test]
    fn the_flag_forces_only_once_and_only_a_member_with_data() {
        use ForceVerdict::{AskPeers, Force, IgnoreBlank, IgnoreLeftover, RefuseLeftover};
        // The verdicts on a fresh flag, on that flag with a blank log, and on a leftover.
        let rows = [
            (None, [Force, Force, IgnoreLeftover]),
            (Some(alone(Member)), [Force, Force, IgnoreLeftover]),
            (Some(alone(Barred)), [Force, Force, IgnoreLeftover]),
            (Some(with_learner(Member)), [AskPeers, IgnoreBlank, IgnoreLeftover]),
            (Some(among_voters(Member)), [AskPeers, IgnoreBlank, IgnoreLeftover]),
            (Some(among_voters(Rejoining)), [AskPeers, IgnoreBlank, IgnoreLeftover]),
            (Some(among_voters(Founding)), [IgnoreBlank, IgnoreBlank, IgnoreLeftover]),
            (Some(among_voters(Joining)), [IgnoreBlank, IgnoreBlank, IgnoreLeftover]),
            (Some(mixed(among_voters(Joining))), [IgnoreBlank, IgnoreBlank, IgnoreLeftover]),
            (Some(mixed(among_voters(Member))), [AskPeers, IgnoreBlank, RefuseLeftover]),
        ];
        for (file, expected) in rows {
            let judge = |(flag, is_blank)| judge_force(flag, file.as_ref(), is_blank);
            let columns =
                [(ForceFlag::Fresh, false), (ForceFlag::Fresh, true), (ForceFlag::Leftover, false)];
            assert_eq!(columns.map(judge), expected, "{file:?}");
            let inherited = |is_forced| judge((ForceFlag::Inherited { is_forced }, true));
            assert_eq!([inherited(true), inherited(false)], [Force, ForceVerdict::Unforced]);
            assert_eq!(judge((ForceFlag::Absent, false)), ForceVerdict::Unforced);
        }
    }
}
