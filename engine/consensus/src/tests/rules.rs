//! A minimal test for each invariant listed in `lib.rs`.

use super::world::{Group, Member, data, node};
use crate::{Config, Stored};
use crate::{Entry, EntryKind, HardState, Inputs, Membership, Node, Role};

fn campaign() -> Inputs {
    Inputs { campaign: true, ..Inputs::default() }
}

fn propose(texts: &[&str]) -> Inputs {
    Inputs { proposals: texts.iter().map(|text| data(text)).collect(), ..Inputs::default() }
}

fn read(id: u64) -> Inputs {
    Inputs { reads: vec![id], ..Inputs::default() }
}

/// A sole voter becomes leader in its first step, and commits only durable entries (CN1).
#[test]
fn sole_voter_leads_at_once_and_commits_when_durable() {
    let mut member = Member::new(1, &[1], 7);
    let (effects, _) = member.step(campaign());
    assert_eq!(member.node.status().role, Role::Leader);
    assert_eq!(effects.hard_state, Some(HardState { term: 2, vote: 1, commit: 1 }));
    assert_eq!(effects.append.len(), 1);
    assert!(effects.must_write && effects.committed.is_empty());
    let (first, _) = member.step(propose(&["a", "b"]));
    assert_eq!(first.proposed, Some(3));
    let (second, _) = member.step(propose(&["c"]));
    assert_eq!((second.proposed, second.committed.len()), (Some(5), 0));
    // The first write commits only the term's first entry.
    let (persisted, _) = member.make_durable(1);
    let (effects, _) = member.step(Inputs { persisted, ..Inputs::default() });
    assert_eq!(effects.committed.iter().map(|entry| entry.index).collect::<Vec<_>>(), [2]);
    assert!(!effects.must_write, "a commit needs no write of its own");
    // The other two writes commit the remaining entries.
    let (persisted, _) = member.make_durable(2);
    let (effects, _) = member.step(Inputs { persisted, applied: Some(2), ..Inputs::default() });
    assert_eq!(effects.committed.iter().map(|entry| entry.index).collect::<Vec<_>>(), [3, 4, 5]);
    assert_eq!(effects.committed[0].data, data("a"));
}

/// CL3: raft-rs does not see the payloads that a member proposes while it is alone. A new member
/// must still receive them, including those proposed while its own addition was uncommitted.
#[test]
fn a_new_member_receives_payloads_proposed_before_it_joined() {
    let mut group = Group::new(&[1], 9);
    group.members.insert(2, Member::new(2, &[1], 5));
    assert_eq!(group.elect(), 1);
    let change = data("\x01\x02");
    group.step(1, propose(&["a", "b"]));
    group.step(1, Inputs { change: Some(change), ..propose(&["c"]) });
    group.step(1, propose(&["d"]));
    group.settle();
    group.tick(1, 3);
    group.settle();
    assert_eq!(group.members[&1].node.membership().voters, [1, 2]);
    for member in group.members.values() {
        let commands = member.applied.iter().filter(|entry| entry.kind == EntryKind::Command);
        let payloads: Vec<_> = commands.map(|entry| &entry.data[..]).collect();
        assert_eq!(payloads, [&b""[..], b"a", b"b", b"c", b"d"]);
    }
}

/// CN2: a leader's appends to a learner are deferred until the leader's term is durable.
#[test]
fn leader_messages_wait_for_its_term() {
    let config = Config {
        id: 1,
        election_ticks: 10,
        heartbeat_ticks: 1,
        pre_vote: true,
        has_shortcuts: true,
        seed: 1,
    };
    let membership = Membership { learners: vec![2], ..Membership::of_voters(&[1]) };
    let stored = Stored { base: (1, 1), membership, ..Stored::default() };
    let mut node = Node::new(config, stored).expect("a valid configuration");
    let effects = node.step(campaign());
    assert!(effects.send.is_empty(), "nothing leaves before the term is durable");
    assert_eq!(effects.send_after_durable.after, effects.number);
    assert!(!effects.send_after_durable.messages.is_empty());
    let first = effects.number;
    // A later step waits for the same write, because the term is still not durable.
    let effects = node.step(Inputs { ticks: 3, ..Inputs::default() });
    assert!(effects.send.is_empty());
    assert_eq!(effects.send_after_durable.after, first);
    // Once the term is durable the leader sends while its own entries are in flight.
    node.step(Inputs { persisted: Some(first), ..Inputs::default() });
    let effects = node.step(Inputs { ticks: 1, ..propose(&["a"]) });
    assert!(effects.must_write && !effects.send.is_empty());
}

/// CN3: a follower with a write in flight neither ticks nor campaigns.
#[test]
fn no_campaign_with_a_write_in_flight() {
    let mut group = Group::new(&[1, 2, 3], 4);
    let leader = group.elect();
    let follower = if leader == 1 { 2 } else { 1 };
    group.step(leader, propose(&["a"]));
    while group.deliver_one() {}
    assert!(!group.members[&follower].writes.is_empty(), "the follower is writing");
    group.cut = vec![leader];
    group.step(follower, campaign());
    group.tick(follower, 100);
    assert_eq!(group.members[&follower].node.status().role, Role::Follower);
    // Once the write is durable, ticks count again.
    group.durable(follower, usize::MAX);
    group.tick(follower, 25);
    assert_ne!(group.members[&follower].node.status().role, Role::Follower);
}

/// CN4: the leader takes no second membership change until the first is applied.
#[test]
fn one_membership_change_at_a_time() {
    let mut group = Group::new(&[1, 2, 3], 9);
    let leader = group.elect();
    let change = || Inputs { change: Some(data("\x01\x02\x03")), ..Inputs::default() };
    assert_eq!(group.step(leader, change()).change_proposed, Some(3));
    assert_eq!(group.step(leader, change()).change_proposed, None);
    group.settle();
    assert_eq!(group.step(leader, change()).change_proposed, Some(4));
}

/// CN5: a sole voter needs no `ReadIndex` request, but waits for the first commit of its term.
#[test]
fn sole_voter_reads_wait_for_the_first_commit_only() {
    let mut member = Member::new(1, &[1], 7);
    member.step(campaign());
    member.step(read(11));
    assert!(member.reads.is_empty());
    let (persisted, _) = member.make_durable(1);
    member.step(Inputs { persisted, ..Inputs::default() });
    assert_eq!(member.reads, [(11, 2)]);
    let (effects, _) = member.step(read(12));
    assert_eq!(effects.read_ready, [(12, 2)]);
    assert!(!effects.must_write, "a read costs no write");
}

/// CN5: a new leader drops requests until its first commit, so a follower must not ask earlier.
#[test]
fn a_read_that_waits_for_an_election_needs_no_retry() {
    let mut group = Group::new(&[1, 2, 3], 5);
    group.step(2, read(21));
    group.step(1, campaign());
    group.settle();
    assert_eq!(group.members[&2].reads, [(21, 2)]);
}

/// A candidate that learns of its removal must not win with the votes that it has asked for.
#[test]
fn a_removed_candidate_gives_up() {
    let mut group = Group::new(&[1, 2, 3], 5);
    group.step(1, campaign());
    let node = &mut group.members.get_mut(&1).expect("a member").node;
    node.set_membership(Membership::of_voters(&[2, 3]));
    group.settle();
    assert_eq!(group.leader(), None);
}

/// CN5: a lost `ReadIndex` request is retried, and the read completes exactly once.
#[test]
fn a_lost_read_index_request_is_retried() {
    let mut group = Group::new(&[1, 2, 3], 5);
    let leader = group.elect();
    let follower = if leader == 1 { 2 } else { 1 };
    group.step(follower, read(21));
    assert_eq!(group.net.len(), 1, "the ReadIndex request was sent to the leader");
    group.net.clear();
    for _ in 0..12 {
        group.tick(leader, 1);
        group.settle();
        group.tick(follower, 1);
        group.settle();
    }
    assert_eq!(group.members[&follower].reads.iter().map(|read| read.0).collect::<Vec<_>>(), [21]);
}

/// CN5: the first requests of all members have the same number. Each completes without a retry.
#[test]
fn read_index_requests_of_different_members_do_not_collide() {
    let mut group = Group::new(&[1, 2, 3], 5);
    group.elect();
    for id in 1..=3 {
        group.step(id, read(20 + id));
    }
    group.settle();
    for (id, member) in &group.members {
        assert_eq!(member.reads.iter().map(|read| read.0).collect::<Vec<_>>(), [20 + id]);
    }
}

/// CN5: a response that was delayed across a restart must not complete a newer read, which would
/// then miss the writes in between.
#[test]
fn a_read_index_response_from_before_a_restart_is_ignored() {
    let mut group = Group::new(&[1, 2, 3], 5);
    let leader = group.elect();
    let follower = if leader == 1 { 2 } else { 1 };
    group.step(follower, read(21));
    group.deliver_one();
    let (_, delayed) = group.net.pop_front().expect("the response to the follower");
    assert_eq!(delayed.to, follower);
    group.step(leader, propose(&["later"]));
    group.settle();
    group.members.get_mut(&follower).expect("a member").crash(follower);
    group.tick(leader, 1);
    group.settle();
    group.step(follower, read(22));
    group.step(follower, Inputs { messages: vec![delayed], ..Inputs::default() });
    group.settle();
    let commit = group.members[&leader].node.status().commit;
    assert_eq!(group.members[&follower].reads, [(22, commit)]);
}

/// The stored commit index is clamped to the last entry, and the term is raised to that entry's.
#[test]
fn stored_hard_state_is_clamped_to_the_log() {
    let entry = |index, term| Entry { index, term, kind: EntryKind::Command, data: data("x") };
    let disk = super::world::Disk {
        entries: vec![entry(2, 2), entry(3, 4)],
        hard_state: HardState { term: 2, vote: 1, commit: 90 },
        ..super::world::Disk::default()
    };
    let node = node(1, &[1], 1, &disk);
    let status = node.status();
    assert_eq!((status.term, status.commit, status.last), (4, 3, 3));
}

/// A follower neither accepts nor forwards proposals.
#[test]
fn followers_take_no_proposals() {
    let mut group = Group::new(&[1, 2, 3], 6);
    let leader = group.elect();
    let follower = if leader == 1 { 2 } else { 1 };
    let effects = group.step(follower, propose(&["a"]));
    assert_eq!(effects.proposed, None);
    assert!(group.net.is_empty());
}

/// Compacting the Raft log keeps unapplied entries, so the node continues to commit.
#[test]
fn compaction_stops_at_applied() {
    let mut group = Group::new(&[1], 3);
    group.step(1, campaign());
    group.settle();
    for round in 0..10 {
        group.step(1, propose(&["a", "b", "c"]));
        group.settle();
        let node = &mut group.members.get_mut(&1).expect("the member").node;
        node.compact(u64::MAX, 0);
        assert_eq!(node.status().commit, 2 + 3 * (round + 1));
    }
}

/// Heartbeats overtake a large probe, and each response makes raft-rs repeat it. The entries must
/// be sent once, and again only after a response has shown that they were lost.
#[test]
fn a_large_probe_is_not_repeated_while_it_is_on_its_way() {
    let mut group = Group::new(&[1, 2], 3);
    let leader = group.elect();
    let follower = 3 - leader;
    group.members.get_mut(&leader).expect("a member").node.report_unreachable(follower);
    let large = "x".repeat(100_000);
    group.step(leader, propose(&[&large]));
    let mut appends = Vec::new();
    for _ in 0..5 {
        group.tick(leader, 1);
        while let Some((_, message)) = group.net.front() {
            if message.kind == crate::MessageKind::Append {
                appends.extend(group.net.pop_front());
            } else {
                group.deliver_one();
            }
        }
    }
    let sizes: Vec<_> = appends.iter().map(|(_, append)| append.entries.len()).collect();
    assert_eq!(sizes, [1, 0, 0, 0, 0, 0]);
    group.net.extend(appends.pop());
    group.settle();
    group.tick(leader, 1);
    group.settle();
    assert_eq!(group.members[&follower].applied.last().map(|it| &it.data), Some(&data(&large)));
}
