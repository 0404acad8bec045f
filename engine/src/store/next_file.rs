//! Computes the file `members` with which a replica starts. Nothing here performs I/O.
//!
//! After the replay, [`recall`] adds what the log knows about the store. A forced start needs that
//! to ask its peers. [`settle`] then begins the forced history, if there is one, and decides the
//! phase.
//!
//! Invariants:
//! - NF1 A replica starts in the phase `Member` or `TermLost`, and a sole voter always in `Member`.
//! - NF2 A forced member is alone, has a history of its own, and is not in a mixed cluster.

use super::config::OpenError;
use super::member_file::{MEMBER_FILE, MemberFile, Phase};
use crate::state::{History, MemberChange, Origin};
use crate::types::{RaftIndex, Revision, Term};

/// How far a sole voter advances its term after losing it: more terms than it can start between two
/// writes of the file `members`.
const TERM_JUMP: u64 = 1024;

/// What the WAL and the replayed state tell about the member.
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Replayed {
    /// Whether the file `members` was intact, and belongs to this WAL.
    pub(super) has_file: bool,
    /// Whether the log has no entry from a leader, and no sign that it ever had one.
    pub(super) is_blank: bool,
    /// Whether the previous process ran in memory mode, and so has taken its term with it, or its
    /// last write has a damaged header.
    pub(super) has_lost_term: bool,
    /// Whether the state is that of a mixed cluster.
    pub(super) is_mixed: bool,
    pub(super) applied: RaftIndex,
    pub(super) revision: Revision,
    pub(super) history: Option<History>,
}

/// The cluster that `--force-new-cluster` begins. Its first leader commits the history.
pub(super) struct NewCluster {
    pub(super) history: History,
    /// The peer URLs that replace this member's stored ones (FN3).
    pub(super) peer_urls: Option<Vec<String>>,
}

/// Updates the mixed mode, the history id and the origin in `file` from the log.
///
/// # Errors
/// The file and the log belong to different stores.
pub(super) fn recall(
    mut file: MemberFile,
    log: &Replayed,
    max_learners: usize,
) -> Result<MemberFile, OpenError> {
    // Without the file, assume that etcd has been a member.
    if !log.has_file && log.is_mixed {
        (file.mixed.is_on, file.mixed.has_met_etcd) = (true, true);
        file.origin = Origin::Conversion(Term(0));
    }
    file.mixed.is_on &= log.is_mixed || log.applied == RaftIndex(0);
    if file.mixed.is_on {
        file.mixed.set_max_learners(max_learners);
    }
    match (file.history, log.history) {
        (None, Some(_)) => file.history = log.history,
        // After `--force-new-cluster` the ids may differ, because the log still has those of the
        // earlier histories.
        (Some(own), Some(applied)) if own != applied && !matches!(own.origin, Origin::Force(_)) => {
            return Err(OpenError::Config(format!(
                "the file {MEMBER_FILE} is of history {own}, and the WAL of {applied}; the \
                 directory mixes the files of two stores; restore all of them from one copy"
            )));
        }
        _ => {}
    }
    // A sole founder has no file yet, and one of an earlier release has recorded no origin.
    let is_founder = file.is_alone() || log.applied == RaftIndex(1);
    if is_founder && !file.mixed.is_on && log.is_blank && log.revision == Revision::FIRST {
        file.origin = Origin::Founding;
    }
    Ok(file)
}

/// Makes the member the only one of the `forced` cluster, if there is one, and decides the phase in
/// which the replica starts.
///
/// # Errors
/// The member list does not include this member.
pub(super) fn settle(
    mut file: MemberFile,
    log: &Replayed,
    forced: Option<&NewCluster>,
) -> Result<MemberFile, OpenError> {
    if let Some(cluster) = forced {
        file = leave_peers(file, log, cluster)?;
    }
    let own = file.identity.member_id;
    if !file.members.is_empty() && file.members.get(own).is_none() && !file.members.is_removed(own)
    {
        return Err(OpenError::Config(format!(
            "the stored member list does not include this member, {own}; the directory mixes the \
             files of two members; restore all of them from one copy"
        )));
    }
    let is_term_lost =
        log.has_lost_term || matches!(file.phase, Phase::Rejoining | Phase::TermLost);
    let is_sole_voter = file.is_sole_voter();
    // A sole voter recovers by committing a revision fence itself. No peer can tell it its lost
    // term, so skip far ahead: a learner must never see the same term twice.
    if is_term_lost && is_sole_voter && file.members.version > 0 {
        file.term += TERM_JUMP;
    }
    file.phase = if is_term_lost && !is_sole_voter { Phase::TermLost } else { Phase::Member };
    Ok(file)
}

fn leave_peers(
    mut file: MemberFile,
    log: &Replayed,
    cluster: &NewCluster,
) -> Result<MemberFile, OpenError> {
    let id = file.identity.member_id;
    file.members = file.members.keeping_only(id).ok_or(OpenError::Removed)?;
    if let Some(peer_urls) = cluster.peer_urls.clone() {
        let update = MemberChange::Update { id, peer_urls };
        file.members.change(&update).expect("the only member can have any URL");
    }
    // Raise the version by the applied index, because the entry that ends the mixed mode makes its
    // own index the version of the applied list.
    file.members.version += if log.is_mixed { log.applied.0 } else { 0 };
    (file.origin, file.history) = (cluster.history.origin, Some(cluster.history));
    assert!(file.is_alone(), "NF2");
    assert!(!file.is_mixed(), "NF2");
    Ok(file)
}

/// Whether `file` must be durable before the replica runs. A member that has always been alone must
/// be able to start on a full disk, so it leaves saving the file to the running replica.
pub(super) fn is_urgent(file: &MemberFile, log: &Replayed, is_forced: bool) -> bool {
    let has_had_peers = log.has_file && file.members.version > 0;
    !file.is_alone() || has_had_peers || is_forced
}

#[cfg(test)]
mod tests {
    use super::Phase::{Barred, Founding, Joining, Member, Rejoining, TermLost};
    use super::*;
    use crate::store::member_file::examples::{alone, among_voters, mixed, with_learner};
    use crate::types::{HistoryId, MemberId};

    fn served() -> Replayed {
        let (applied, revision) = (RaftIndex(9), Revision(5));
        Replayed { has_file: true, applied, revision, ..Replayed::default() }
    }

    fn history(id: u64, origin: Origin) -> History {
        History::new(id, origin, Term(2))
    }

    #[test]
    fn the_log_names_the_history_unless_the_file_is_of_another_store() {
        let [ours, other] = [1, 2].map(|id| Some(history(id, Origin::Founding)));
        let forced = Some(history(3, Origin::Force(HistoryId(1))));
        // The history in the file, that in the log, and the result, which is `None` for a refusal.
        let rows = [
            (None, None, Some(None)),
            (None, ours, Some(ours)),
            (ours, None, Some(ours)),
            (ours, ours, Some(ours)),
            (ours, other, None),
            (forced, ours, Some(forced)),
        ];
        for (stored, history, expected) in rows {
            let file = MemberFile { history: stored, ..among_voters(Member) };
            let next = recall(file, &Replayed { history, ..served() }, 1);
            assert_eq!(next.ok().map(|file| file.history), expected, "{stored:?} {history:?}");
        }
    }

    #[test]
    fn the_log_tells_the_origin_and_the_mixed_mode() {
        let empty = Replayed { is_blank: true, revision: Revision::FIRST, ..Replayed::default() };
        let seeded = Replayed { applied: RaftIndex(1), ..empty };
        let in_mixed = Replayed { is_mixed: true, ..served() };
        let (unknown, converted) = (Origin::default(), Origin::Conversion(Term(0)));
        let rows = [
            (alone(Member), empty, (Origin::Founding, false)),
            (alone(Member), served(), (unknown, false)),
            (among_voters(Founding), seeded, (Origin::Founding, false)),
            (among_voters(Joining), empty, (unknown, false)),
            (mixed(among_voters(Joining)), empty, (unknown, true)),
            (mixed(among_voters(Member)), in_mixed, (unknown, true)),
            (mixed(among_voters(Member)), served(), (unknown, false)),
            (among_voters(Member), Replayed { has_file: false, ..in_mixed }, (converted, true)),
        ];
        for (row, (file, log, expected)) in rows.into_iter().enumerate() {
            let next = recall(file, &log, 1).unwrap();
            assert_eq!((next.origin, next.is_mixed()), expected, "row {row}");
        }
    }

    /// NF1.
    #[test]
    fn a_lost_term_holds_back_only_a_member_with_other_voters() {
        // The file, whether memory mode has lost the term, and the next phase and term.
        let rows = [
            (among_voters(Member), false, (Member, 0)),
            (among_voters(Founding), false, (Member, 0)),
            (among_voters(Joining), false, (Member, 0)),
            (among_voters(Rejoining), false, (TermLost, 0)),
            (among_voters(TermLost), false, (TermLost, 0)),
            (among_voters(Member), true, (TermLost, 0)),
            (alone(Member), true, (Member, 0)),
            (with_learner(Member), false, (Member, 0)),
            (with_learner(Member), true, (Member, TERM_JUMP)),
            (with_learner(TermLost), false, (Member, TERM_JUMP)),
        ];
        for (row, (file, has_lost_term, expected)) in rows.into_iter().enumerate() {
            let next = settle(file, &Replayed { has_lost_term, ..served() }, None).unwrap();
            assert_eq!((next.phase, next.term), expected, "row {row}");
        }
    }

    /// NF2.
    #[test]
    fn a_forced_member_is_alone_in_a_new_history() {
        let urls = vec!["http://copy:2380".to_owned()];
        let history = history(3, Origin::Force(HistoryId(1)));
        let cluster = NewCluster { history, peer_urls: Some(urls.clone()) };
        for file in [among_voters(TermLost), mixed(among_voters(Member)), alone(Barred)] {
            let next = settle(file.clone(), &served(), Some(&cluster)).unwrap();
            assert_eq!((next.phase, next.history), (Member, Some(history)));
            assert_eq!(next.members.peer_urls_of(next.identity.member_id), urls);
            assert!(next.members.version > file.members.version);
        }
        let mut stranger = among_voters(Member);
        stranger.identity.member_id = MemberId(9);
        let outcome = |forced| settle(stranger.clone(), &served(), forced);
        assert!(matches!(outcome(Some(&cluster)), Err(OpenError::Removed)));
        assert!(matches!(outcome(None), Err(OpenError::Config(_))));
    }
}
