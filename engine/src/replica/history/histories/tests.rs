//! The rules for a peer's hello, as tables. This member has the id 1 and the name `m1`.

use super::*;
use crate::types::{ClusterId, HistoryId, Revision, Term};
use crate::wal::{Identity, Mode};

const CLUSTER: ClusterId = ClusterId(77);

/// The file of a member whose cluster has these voters, which have all served.
fn file_of(voters: &[u64]) -> MemberFile {
    let served =
        |id: &u64| Member { client_urls: vec!["url".into()], ..Member::new(MemberId(*id), vec![]) };
    let identity = Identity { cluster_id: CLUSTER, member_id: MemberId(1) };
    MemberFile { identity, members: Members::of(voters.iter().map(served)), ..Default::default() }
}

/// A member of the history `id` that holds its log up to `last`.
fn claim(id: u64, last: u64) -> Claim {
    let (origin, log_end) = (Origin::Founding, (5, last));
    let history = Some(History::new(id, origin, Term(2)));
    Claim { origin, history, log_end, held: last, has_applied_members: true, ..Claim::default() }
}

fn facts(file: &MemberFile) -> Facts<'_> {
    Facts {
        name: "m1",
        file,
        claim: claim(8, 100),
        term: 5,
        is_recovering: false,
        matched: None,
        is_contradicted: false,
    }
}

fn hello(from: u64, claim: Claim) -> Hello {
    Hello {
        sender: Identity { cluster_id: CLUSTER, member_id: MemberId(from) },
        to: MemberId(1),
        run: 20,
        mode: Mode::Safe,
        members_version: 0,
        is_blank: false,
        is_snapshot: false,
        claim,
        to_name: "m1".into(),
        link_id: 6,
        peer_urls: vec!["url".into()],
        advertised: Vec::new(),
        is_outdated: false,
    }
}

/// Each row is a hello and its judgement. Member 2 has held 50 entries in its earlier process 10,
/// and member 4 was removed.
#[test]
fn a_peer_is_judged_by_its_history_and_its_log() {
    use Judgement::{Agrees, Foreign, Outdated, Removed, WentBack, Wiped};
    let mut file = file_of(&[1, 2, 3]);
    file.members.mark_removed(MemberId(4));
    let own = facts(&file);
    let forced = Claim { origin: Origin::Force(HistoryId(8)), ..claim(9, 100) };
    let founder = Claim { origin: Origin::Founding, ..Claim::default() };
    let rows = [
        (own, hello(2, claim(8, 50)), Agrees),
        (own, hello(2, claim(9, 50)), Foreign),
        (Facts { is_contradicted: true, ..own }, hello(2, claim(8, 50)), Foreign),
        (own, hello(2, founder), Wiped),
        (own, hello(2, claim(8, 49)), WentBack),
        (own, Hello { run: 10, ..hello(2, claim(8, 49)) }, Agrees),
        (own, hello(2, Claim { is_recovering: true, ..claim(8, 49) }), Agrees),
        (Facts { is_recovering: true, ..own }, hello(2, claim(8, 49)), Agrees),
        (Facts { matched: Some((5, 60)), ..own }, hello(2, claim(8, 59)), WentBack),
        (Facts { matched: Some((5, 60)), term: 4, ..own }, hello(2, claim(8, 59)), Agrees),
        (Facts { matched: Some((6, 60)), term: 6, ..own }, hello(2, claim(8, 70)), WentBack),
        (Facts { matched: Some((5, 60)), term: 6, ..own }, hello(2, claim(8, 70)), Agrees),
        (own, hello(4, claim(8, 50)), Removed { is_foreign: false }),
        (Facts { claim: forced, ..own }, hello(4, claim(8, 50)), Removed { is_foreign: true }),
        (own, hello(4, claim(9, 50)), Foreign),
        (own, Hello { is_outdated: true, ..hello(2, claim(9, 50)) }, Outdated),
        (own, Hello { is_outdated: true, ..hello(2, claim(8, 49)) }, Outdated),
    ];
    for (row, (own, hello, expected)) in rows.into_iter().enumerate() {
        let mut histories = Histories::default();
        histories.admit(MemberId(2), 10, claim(8, 50));
        assert_eq!(histories.judge(&own, &hello), expected, "row {row}");
    }
}

/// Voters 1 to 5 had committed 100 entries, and member 6 has replaced 5 since. Members 2 and 3 have
/// sent hellos with fewer entries, as a minority may. A third short voter proves a loss, unless it
/// was added later or one of the two has caught up.
#[test]
fn only_a_quorum_of_the_old_voters_that_is_still_short_has_gone_back() {
    let file = file_of(&[1, 2, 3, 4, 6]);
    for (third, has_caught_up, expected) in [
        (4, false, Judgement::WentBack),
        (6, false, Judgement::Agrees),
        (4, true, Judgement::Agrees),
    ] {
        let voters_at_start = (1..=5).map(MemberId).collect();
        let mut histories =
            Histories { committed_at_start: 100, voters_at_start, ..Histories::default() };
        for peer in [2, 3] {
            assert_eq!(
                histories.judge(&facts(&file), &hello(peer, claim(8, 9))),
                Judgement::Agrees
            );
        }
        histories.admit(MemberId(2), 20, claim(8, if has_caught_up { 100 } else { 99 }));
        assert_eq!(histories.judge(&facts(&file), &hello(third, claim(8, 0))), expected, "{third}");
    }
}

#[test]
fn only_a_verified_successor_makes_a_member_give_way() {
    let own = Claim { revision: Revision(50), ..claim(8, 100) };
    let fenced = |id| Claim { fenced: Revision(90), ..claim(id, 20) };
    assert!(cause_to_give_way(&own, &fenced(8)).is_some());
    assert_eq!(cause_to_give_way(&own, &fenced(9)), None);
    assert_eq!(cause_to_give_way(&own, &Claim { is_leader: true, ..claim(8, 200) }), None);
}

/// The cluster id and the member id are both derived from the cluster token, so a leader whose
/// hello matches neither is of another cluster.
#[test]
fn a_sole_founder_is_stopped_only_by_a_cluster_with_its_token() {
    let (file, counted) = (file_of(&[1]), Judgement::CountedElsewhere { is_foreign: true });
    for (cluster_id, to, to_name, expected) in [
        (CLUSTER, 1, "", counted),
        (CLUSTER, 7, "m1", counted),
        (CLUSTER, 7, "m7", Judgement::Foreign),
        (ClusterId(78), 1, "m1", counted),
        (ClusterId(78), 1, "m7", Judgement::Foreign),
        (ClusterId(78), 7, "m1", Judgement::Foreign),
    ] {
        let mut hello = hello(2, Claim { is_leader: true, ..claim(9, 50) });
        (hello.sender.cluster_id, hello.to, hello.to_name) =
            (cluster_id, MemberId(to), to_name.into());
        assert_eq!(Histories::default().judge(&facts(&file), &hello), expected, "{hello:?}");
    }
}
