//! The shortcuts that save a round trip (CN10), and reads while a follower has committed more than
//! the leader (CN11). Member 1 leads.

use super::world::{Group, data};
use crate::{Inputs, Loss, Membership, Message, MessageKind, Node};

fn node(group: &mut Group, id: u64) -> &mut Node {
    &mut group.members.get_mut(&id).expect("a member").node
}

/// Delivers what is on its way to `to`.
fn deliver_to(group: &mut Group, to: u64) {
    let (due, rest) = group.net.drain(..).partition(|(_, message)| message.to == to);
    group.net = rest;
    let messages = due.into_iter().map(|(_, message)| message).collect();
    group.step(to, Inputs { messages, ..Inputs::default() });
}

/// Delivers messages until there are none, and completes no write.
fn deliver_all(group: &mut Group) {
    while group.deliver_one() {}
}

fn propose(group: &mut Group) -> u64 {
    let effects = group.step(1, Inputs { proposals: vec![data("a")], ..Inputs::default() });
    effects.proposed.expect("member 1 leads")
}

fn read(group: &mut Group, id: u64) {
    group.step(id, Inputs { reads: vec![1], ..Inputs::default() });
}

fn read_index(group: &Group, id: u64) -> Option<u64> {
    group.members[&id].reads.first().map(|(_, index)| *index)
}

/// Whether member 2 applies a new entry before the leader has any acknowledgement of it.
fn commits_early(group: &mut Group) -> bool {
    let index = propose(group);
    group.durable(1, usize::MAX);
    deliver_to(group, 2);
    group.durable(2, usize::MAX);
    group.members[&2].applied_index() == Some(index)
}

fn restart_without_shortcuts(group: &mut Group, id: u64) {
    let member = group.members.get_mut(&id).expect("a member");
    member.disk.declines_shortcuts = true;
    member.crash(id);
}

#[test]
fn a_follower_without_shortcuts_ignores_a_leader_that_does_not_know_yet() {
    let mut group = Group::led_by_first(&[1, 2, 3]);
    restart_without_shortcuts(&mut group, 2);
    assert!(!commits_early(&mut group));
    group.settle();
    group.tick(1, 1);
    group.settle();
    assert_eq!(group.members[&2].applied_index(), Some(3));
}

#[test]
fn only_an_intact_voter_that_makes_a_quorum_with_the_leader_has_shortcuts() {
    let demote = |group: &mut Group| {
        node(group, 1).set_membership(Membership { voters: vec![1, 3], learners: vec![2] });
    };
    let change = |group: &mut Group| {
        group.step(1, Inputs { change: Some(vec![1, 2].into()), ..Inputs::default() });
    };
    let lose = |group: &mut Group| {
        let member = group.members.get_mut(&2).expect("a member");
        (member.disk.loss, member.disk.hard_state.commit) = (Loss::Entries, 2);
        member.crash(2);
        group.tick(1, 1);
        deliver_to(group, 2);
        group.net.clear();
    };
    fn turn_off(group: &mut Group, id: u64) {
        restart_without_shortcuts(group, id);
        group.tick(1, 1);
        group.settle();
    }
    for (case, voters, prepare, expected) in [
        ("two voters", 2, (|_| ()) as fn(&mut Group), true),
        ("three voters", 3, |_| (), true),
        ("four voters", 4, |_| (), false),
        ("not allowed", 3, |group| node(group, 1).allow_shortcuts(false), false),
        ("a learner", 3, demote, false),
        ("a pending change", 3, change, false),
        ("turned off on this follower", 3, |group| turn_off(group, 2), false),
        ("turned off on the other follower", 3, |group| turn_off(group, 3), false),
        ("a loss that the leader does not know of", 3, lose, false),
    ] {
        let mut group = Group::led_by_first(&[1, 2, 3, 4][..voters]);
        prepare(&mut group);
        read(&mut group, 2);
        deliver_to(&mut group, 1);
        deliver_to(&mut group, 2);
        assert_eq!(read_index(&group, 2).is_some(), expected, "{case}");
        assert_eq!(commits_early(&mut group), expected, "{case}");
        group.settle();
        assert_eq!(read_index(&group, 2), Some(2), "{case}");
    }
}

#[test]
fn a_follower_commits_only_what_the_leader_has_durably() {
    let mut group = Group::led_by_first(&[1, 2, 3]);
    propose(&mut group);
    deliver_to(&mut group, 2);
    group.durable(2, 1);
    assert_eq!(node(&mut group, 2).status().commit, 2);
    group.durable(1, 1);
    deliver_to(&mut group, 2);
    assert_eq!([1, 2].map(|id| node(&mut group, id).status().commit), [2, 3]);
}

#[test]
fn an_announcement_ends_with_its_term() {
    let mut group = Group::led_by_first(&[1, 2, 3]);
    propose(&mut group);
    group.durable(1, 1);
    deliver_to(&mut group, 2);
    let (kind, term) = (MessageKind::Heartbeat, 9);
    group.net.push_back((3, Message { kind, term, from: 3, to: 2, ..Message::default() }));
    deliver_to(&mut group, 2);
    group.durable(2, usize::MAX);
    assert_eq!(node(&mut group, 2).status().commit, 2);
}

/// Member 2 has applied entry 3 before the leader has committed it, and is then cut off. A read on
/// another member must wait until it can include entry 3.
#[test]
fn a_read_covers_what_only_a_follower_has_committed() {
    for reader in [1, 3] {
        let mut group = Group::led_by_first(&[1, 2, 3]);
        assert!(commits_early(&mut group));
        group.cut = vec![2];
        read(&mut group, reader);
        deliver_all(&mut group);
        assert_eq!((node(&mut group, 1).status().commit, read_index(&group, reader)), (2, None));
        group.durable(3, 1);
        deliver_to(&mut group, reader);
        assert_eq!(read_index(&group, reader), Some(3));
    }
}

#[test]
fn a_read_covers_what_its_member_has_committed_before_a_restart() {
    let mut group = Group::led_by_first(&[1, 2]);
    assert!(commits_early(&mut group));
    group.members.get_mut(&2).expect("a member").crash(2);
    group.tick(1, 1);
    deliver_to(&mut group, 2);
    group.net.clear();
    read(&mut group, 2);
    group.settle();
    group.tick(1, 1);
    group.settle();
    assert_eq!(read_index(&group, 2), Some(3));
}

/// Member 2 has applied entry 3 and restarts without it, unaware of the loss, as after a start from
/// a copy of its files. A read must still include entry 3.
#[test]
fn a_read_covers_what_an_earlier_run_may_have_committed() {
    let mut group = Group::led_by_first(&[1, 2]);
    assert!(commits_early(&mut group));
    group.net.clear();
    let member = group.members.get_mut(&2).expect("a member");
    member.disk.entries.pop();
    member.crash(2);
    node(&mut group, 1).report_connected(2);
    read(&mut group, 1);
    deliver_all(&mut group);
    assert!(!node(&mut group, 1).can_confirm(3));
    group.settle();
    assert_eq!(read_index(&group, 1), Some(3));
}

#[test]
fn no_read_waits_for_an_entry_that_no_follower_has_written() {
    let mut group = Group::led_by_first(&[1, 2, 3]);
    propose(&mut group);
    group.durable(1, 1);
    (1..=3).for_each(|id| read(&mut group, id));
    deliver_all(&mut group);
    assert_eq!([1, 2, 3].map(|id| read_index(&group, id)), [Some(2); 3]);
}

#[test]
fn no_read_waits_for_a_follower_that_has_long_been_silent() {
    let mut group = Group::led_by_first(&[1, 2, 3]);
    group.cut = vec![3];
    group.tick(1, 3);
    group.settle();
    propose(&mut group);
    group.durable(1, 1);
    read(&mut group, 1);
    deliver_all(&mut group);
    assert_eq!(read_index(&group, 1), Some(2));
}

#[test]
fn overlapping_reads_need_no_tick_when_either_follower_falls_silent() {
    for silent in [2, 3] {
        let mut group = Group::led_by_first(&[1, 2, 3]);
        group.cut = vec![silent];
        for id in 1..=3 {
            group.step(1, Inputs { reads: vec![id], ..Inputs::default() });
        }
        assert_eq!(group.net.len(), 4, "one follower gets every round");
        deliver_all(&mut group);
        assert_eq!(group.members[&1].reads, [(1, 2), (2, 2), (3, 2)]);
    }
}

#[test]
fn a_withheld_entry_or_follower_waits_for_the_leader() {
    let mut group = Group::led_by_first(&[1, 2, 3]);
    for (follower, expected) in [(2, false), (3, true)] {
        node(&mut group, 1).withhold_from(vec![follower]);
        assert_eq!(commits_early(&mut group), expected);
        group.settle();
    }
    let index = propose(&mut group);
    node(&mut group, 1).withhold(index);
    assert!(!commits_early(&mut group));
    group.settle();
    assert!(commits_early(&mut group));
}

/// Member 3 responds to every heartbeat, but completes no write. Once it lags by half an election
/// timeout, member 2 may no longer commit early.
#[test]
fn nothing_is_announced_while_the_other_follower_lacks_old_entries() {
    let mut group = Group::led_by_first(&[1, 2, 3]);
    for ticks in 0..8 {
        assert_eq!(commits_early(&mut group), ticks <= 4, "after {ticks} ticks");
        group.tick(1, 1);
        deliver_all(&mut group);
    }
    group.settle();
    assert!(commits_early(&mut group), "it has caught up");
}

#[test]
fn a_burst_is_announced_only_if_the_other_follower_has_just_stored_as_much() {
    let burst = |group: &mut Group, bytes: usize| {
        group.step(1, Inputs { proposals: vec![vec![0; bytes].into()], ..Inputs::default() });
        let is_early = commits_early(group);
        group.settle();
        is_early
    };
    let mut group = Group::led_by_first(&[1, 2, 3]);
    assert!(!burst(&mut group, 200_000));
    assert!(burst(&mut group, 200_000));
    group.tick(1, 5);
    group.settle();
    assert!(!burst(&mut group, 200_000));
}
