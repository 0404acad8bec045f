//! A follower that is behind the log in memory: it gets old entries, or else a snapshot.

use super::world::{Group, data, node};
use crate::{HardState, Inputs, Message, MessageKind, Need};

/// Returns a group whose leader has compacted three entries that one follower lacks, and the ids of
/// those two.
fn with_follower_behind() -> (Group, u64, u64) {
    let mut group = Group::new(&[1, 2, 3], 8);
    let leader = group.elect();
    let behind = if leader == 1 { 2 } else { 1 };
    group.cut = vec![behind];
    let proposals = ["a", "b", "c"].map(data).to_vec();
    group.step(leader, Inputs { proposals, ..Inputs::default() });
    group.settle();
    group.members.get_mut(&leader).expect("the leader").node.compact(u64::MAX, 0);
    group.cut.clear();
    group.tick(leader, 1);
    group.settle();
    (group, leader, behind)
}

#[test]
fn a_follower_behind_gets_entries_from_the_wal() {
    let (mut group, leader, behind) = with_follower_behind();
    assert_eq!(group.members[&leader].node.needs(behind), Some(Need::Entries(3)));
    let fetched = group.members[&leader].disk.entries[1..].to_vec();
    group.step(leader, Inputs { fetched, ..Inputs::default() });
    group.settle();
    assert_eq!(group.members[&behind].applied, group.members[&leader].applied);
    assert_eq!(group.members[&leader].node.needs(behind), None);
}

/// The follower acknowledges the snapshot once it is durable, which resumes replication.
#[test]
fn a_follower_far_behind_installs_a_snapshot() {
    let (mut group, leader, behind) = with_follower_behind();
    let source = &mut group.members.get_mut(&leader).expect("the leader").node;
    source.forget(5);
    assert_eq!(source.needs(behind), Some(Need::Snapshot));
    let (kind, term) = (MessageKind::Snapshot, source.term());
    let offer = Message { kind, from: leader, to: behind, term, ..Message::default() };
    let messages = vec![Message { index: 5, log_term: term, ..offer }];
    let follower = &mut group.members.get_mut(&behind).expect("the follower").node;
    let effects = follower.step(Inputs { messages, ..Inputs::default() });
    assert_eq!(effects.restore, Some((5, term)));
    assert!(effects.must_write && effects.send.is_empty(), "the response waits for the disk");
    // The snapshot is applied before it is durable.
    follower.step(Inputs { applied: Some(5), ticks: 30, ..Inputs::default() });
    follower.step(Inputs { persisted: Some(effects.number), ..Inputs::default() });
    let messages = effects.send_after_durable.messages;
    group.step(leader, Inputs { messages, ..Inputs::default() });
    assert_eq!(group.members[&leader].node.matched(behind), Some(5));
    assert_eq!(group.members[&leader].node.needs(behind), None);
}

/// A member that starts from a checkpoint returns no committed entry at or below its index.
#[test]
fn a_start_from_a_checkpoint_applies_only_what_follows() {
    let disk = super::world::Disk {
        hard_state: HardState { term: 5, vote: 1, commit: 1 },
        ..super::world::Disk::default()
    };
    let mut node = node(1, &[1], 3, &disk);
    let effects = node.step(Inputs { campaign: true, ..Inputs::default() });
    let persisted = Some(effects.number);
    let effects = node.step(Inputs { persisted, ..Inputs::default() });
    assert_eq!(effects.committed.iter().map(|entry| entry.index).collect::<Vec<_>>(), [2]);
    assert_eq!(effects.committed[0].term, 6);
}
