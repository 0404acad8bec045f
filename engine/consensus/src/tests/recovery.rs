//! The amnesia rule (CN7), and messages that no correct peer sends (CN8).

use proptest::prelude::*;

use super::world::{Disk, Group, data};
use crate::{Durable, Entry, EntryKind, Inputs, Loss, Message, MessageKind, Report};

/// Restarts a member without anything that it had stored.
fn wipe(group: &mut Group, id: u64) {
    let member = group.members.get_mut(&id).expect("a member");
    member.disk = Disk { loss: Loss::Everything, ..Disk::default() };
    member.crash(id);
    member.node.set_fence(data("fence"));
}

fn run(group: &mut Group, ticks: u32) {
    for _ in 0..ticks {
        group.exchange_reports();
        (1..=3).for_each(|id| group.tick(id, 1));
        group.settle();
    }
}

fn payloads(group: &Group, id: u64) -> Vec<&[u8]> {
    let applied = group.members[&id].applied.iter().map(|entry| &entry.data[..]);
    applied.filter(|payload| !payload.is_empty()).collect()
}

/// Returns a group in which "a" is committed on the leader and one follower only, and the ids of
/// the leader, that follower and the other one.
fn committed_on_two() -> (Group, [u64; 3]) {
    let mut group = Group::new(&[1, 2, 3], 3);
    let leader = group.elect();
    let (holder, behind) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    group.cut = vec![behind];
    group.step(leader, Inputs { proposals: vec![data("a")], ..Inputs::default() });
    group.settle();
    (group, [leader, holder, behind])
}

#[test]
fn a_member_that_lost_its_log_elects_nobody_until_it_has_caught_up() {
    let (mut group, [leader, holder, _]) = committed_on_two();
    wipe(&mut group, holder);
    group.cut = vec![leader];
    run(&mut group, 60);
    assert_eq!(group.leader(), None, "either candidate would lose the entry");
    group.cut.clear();
    run(&mut group, 60);
    assert!(!group.members[&holder].node.is_recovering());
    (1..=3).for_each(|id| assert_eq!(payloads(&group, id), [b"a"]));
}

/// Restarts a member without its last entry, whose position it knows.
fn drop_last_entry(group: &mut Group, id: u64) {
    let member = group.members.get_mut(&id).expect("a member");
    let last = member.disk.entries.pop().expect("an entry");
    (member.disk.loss, member.disk.lost_up_to) = (Loss::Entries, Some((last.term, last.index)));
    member.applied.clear();
    member.crash(id);
}

#[test]
fn a_member_that_knows_what_it_lost_votes_only_for_a_log_that_has_it() {
    let (mut group, [leader, holder, behind]) = committed_on_two();
    drop_last_entry(&mut group, holder);
    group.cut = vec![leader];
    run(&mut group, 60);
    assert_eq!(group.leader(), None, "either candidate would lose the entry");
    group.cut = vec![behind];
    run(&mut group, 60);
    assert_eq!(group.leader(), Some(leader), "the third voter is not needed");
    assert_eq!(payloads(&group, holder), [b"a"]);
    assert!(!group.members[&holder].node.is_recovering());
}

/// Beside etcd, the member does not recover, but its vote is as careful. If no voter has the entry,
/// it was never committed, and the election must go on.
#[test]
fn an_intact_member_with_a_doubt_waits_for_the_longest_log() {
    for is_kept in [true, false] {
        let (mut group, [leader, holder, _]) = committed_on_two();
        for id in if is_kept { vec![holder] } else { vec![holder, leader] } {
            drop_last_entry(&mut group, id);
            group.members.get_mut(&id).expect("a member").disk.loss = Loss::None;
            group.members.get_mut(&id).expect("a member").crash(id);
        }
        group.cut = vec![leader];
        run(&mut group, 60);
        assert_eq!(group.leader(), None, "either candidate may lose the entry");
        group.cut.clear();
        run(&mut group, 100);
        assert!(group.leader().is_some());
        assert_eq!(payloads(&group, holder).len(), usize::from(is_kept));
    }
}

/// A second process with the member's id has acknowledged entries while the original was cut off.
/// When the original returns, the leader must forget those acknowledgements.
#[test]
fn a_run_that_returns_after_another_is_caught_up_again() {
    let (mut group, [leader, holder, _]) = committed_on_two();
    group.cut.clear();
    wipe(&mut group, holder);
    let original = group.members[&holder].node.own_report();
    run(&mut group, 60);
    let node = &mut group.members.get_mut(&leader).expect("a member").node;
    node.receive_report(holder, Report { run: !original.run, is_recovering: false, ..original });
    assert!(node.matched(holder) > Some(0));
    node.receive_report(holder, original);
    assert_eq!(node.matched(holder), Some(0));
}

#[test]
fn after_a_quorum_has_lost_its_log_the_longest_one_wins_with_a_fence() {
    let (mut group, [leader, holder, behind]) = committed_on_two();
    wipe(&mut group, leader);
    wipe(&mut group, holder);
    group.members.get_mut(&behind).expect("a member").node.set_fence(data("fence"));
    group.cut.clear();
    run(&mut group, 80);
    assert_eq!(group.leader(), Some(behind));
    for id in 1..=3 {
        assert_eq!(payloads(&group, id), [b"fence"]);
        assert!(!group.members[&id].node.is_recovering());
    }
}

fn arbitrary_message() -> impl Strategy<Value = Message> {
    let small = || prop_oneof![9 => 0..7u64, 1 => any::<u64>()];
    let entries = prop::collection::vec(0..6u64, 0..3);
    let fields = (0..13u8, 0..5u64, [small(), small(), small(), small(), small(), small()]);
    (fields, any::<bool>(), entries).prop_map(|((kind, from, numbers), reject, terms)| {
        let [term, index, log_term, commit, commit_term, reject_hint] = numbers;
        let entries = (index % 1000 + 1..).zip(terms).map(|(index, term)| Entry {
            index,
            term,
            kind: EntryKind::Command,
            data: data("x"),
        });
        Message {
            kind: MessageKind::from_byte(kind).expect("a kind that peers send"),
            entries: entries.collect(),
            context: data(if reject_hint == 1 { "c" } else { "" }),
            durable: (commit_term > 1).then_some(Durable { term, index: reject_hint }),
            from,
            to: 0,
            term,
            index,
            log_term,
            commit,
            commit_term,
            reject,
            reject_hint,
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// CN8, for a leader and for followers.
    #[test]
    fn no_message_causes_a_panic(
        to in 1..=3u64,
        messages in prop::collection::vec((arbitrary_message(), any::<bool>()), 1..30),
    ) {
        let (mut group, _) = committed_on_two();
        let node = &mut group.members.get_mut(&to).expect("a member").node;
        let (commit, mut persisted) = (node.status().commit, None);
        for (message, ticks) in messages {
            let (messages, ticks) = (vec![Message { to, ..message }], u32::from(ticks) * 8);
            let effects = node.step(Inputs { messages, ticks, persisted, ..Inputs::default() });
            persisted = effects.must_write.then_some(effects.number);
        }
        prop_assert!(node.status().commit >= commit);
    }
}
