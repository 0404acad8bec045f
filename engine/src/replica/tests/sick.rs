//! Members that are alive but sick: hung, slow and full disks, and a leader that hears no quorum.

use std::time::Duration;

use ringbolt_io::sim::MachineId;
use ringbolt_proto::etcdserverpb::DeleteRangeRequest;

use super::cluster::Cluster;
use super::harness::{compact, grant, put, put_revision, put_with_lease, value};
use crate::error::Reason;
use crate::limits::DEFERRED_STEPS_MAX;
use crate::replica::Mode;
use crate::state::Command;
use crate::types::LeaseId;

const SECOND: Duration = Duration::from_secs(1);

/// Makes every operation of the member's disk take `latency`, or the usual time for `None`.
pub(super) fn slow_down(cluster: &mut Cluster, member: usize, latency: Option<Duration>) {
    let micros = u64::try_from(latency.unwrap_or_default().as_micros()).expect("small");
    cluster.world.disk_faults(MachineId(member), |faults| {
        faults.slow_ppm = if latency.is_some() { 1_000_000 } else { 0 };
        faults.slow_us = (micros, micros + micros / 10);
    });
}

/// Leaves the member's disk `bytes` of free space.
pub(super) fn leave_free(cluster: &mut Cluster, member: usize, bytes: u64) {
    let capacity = cluster.world.used_bytes(MachineId(member)) + bytes;
    cluster.world.disk_faults(MachineId(member), |faults| faults.capacity_bytes = Some(capacity));
}

/// Puts new keys through `member` until one is refused, or `count` are written.
pub(super) fn fill(cluster: &mut Cluster, member: usize, count: usize) -> usize {
    let text = "v".repeat(8000);
    let mut is_written = |at: &usize| match cluster.propose(member, put(&format!("k{at}"), &text)) {
        Ok(_) => true,
        refused => {
            assert_eq!(refused, Err(Reason::NoSpace.into()));
            false
        }
    };
    (0..count).take_while(&mut is_written).count()
}

/// Submits 3 MB of puts at once, which must not all fit, and waits for their results.
fn overflow(cluster: &mut Cluster, member: usize) {
    cluster.run(member, |replica| async move {
        let text = "v".repeat(8000);
        let submit = |at| replica.submit(put(&format!("k-{at}"), &text), None).ok();
        let mut written = 0;
        for receipt in (0..400).filter_map(submit).collect::<Vec<_>>() {
            written += usize::from(receipt.await.expect("a result").is_ok());
        }
        assert!((1..400).contains(&written), "{written} puts have fitted");
    });
}

/// Deletes and compacts the keys of `fill` and `overflow`.
pub(super) fn clean(cluster: &mut Cluster, member: usize) {
    let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    cluster.propose(member, Command::DeleteRange(all)).expect("deleted");
    let revision = cluster.replica(member).status().revision;
    cluster.propose(member, compact(revision.0, true)).expect("compacted");
}

/// Requires that a put through `member` soon succeeds, and that every member has room for it.
fn require_room(cluster: &mut Cluster, member: usize) {
    cluster.world.run_for(30 * SECOND);
    let revision = put_revision(&cluster.propose(member, put("a", "1")));
    cluster.world.run_for(5 * SECOND);
    for status in (0..3).map(|member| cluster.replica(member).status()) {
        assert_eq!((status.revision, status.is_disk_full), (revision, false), "{status:?}");
    }
}

/// Renews lease 1 through `member` and writes, twice a second for `seconds`.
fn keep_alive(cluster: &mut Cluster, member: usize, seconds: u32) {
    cluster.run(member, |replica| async move {
        for _ in 0..2 * seconds {
            let start = replica.io.now();
            replica.propose(put("b", "1")).await.expect("written");
            assert_eq!(replica.lease_renew(LeaseId(1)).await, Ok(3));
            assert!(replica.io.now().since(start) < 2 * SECOND);
            replica.io.sleep(SECOND / 2).await;
        }
    });
}

#[test]
fn a_leader_with_a_hung_disk_hands_over_and_no_lease_expires() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [hung, follower, _] = cluster.roles();
    cluster.propose(follower, grant(1, 3)).expect("granted");
    cluster.propose(follower, put_with_lease("lock", 1)).expect("written");
    slow_down(&mut cluster, hung, Some(30 * SECOND));
    keep_alive(&mut cluster, follower, 20);
    let status = cluster.replica(hung).status();
    assert!(!status.is_leader && status.disk_hand_overs == 1, "{status:?}");
    assert!(status.disk_stall > 19 * SECOND);
    slow_down(&mut cluster, hung, None);
    keep_alive(&mut cluster, follower, 20);
    let replica = cluster.replica(hung);
    assert_eq!(replica.status().revision, cluster.replica(follower).status().revision);
    assert_eq!((replica.status().disk_stall, replica.status().leader_changes), (Duration::ZERO, 2));
    assert!(value(&replica, "lock").is_some());
}

/// A follower remembers its own earlier stall for a long time, and that stall was longer than the
/// leader's. The leader must hand over all the same.
#[test]
fn a_sick_leader_hands_over_to_members_that_have_hung_earlier() {
    for is_full in [false, true] {
        let mut cluster = Cluster::new(Mode::Safe);
        let [sick, follower, _] = cluster.roles();
        slow_down(&mut cluster, follower, Some(10 * SECOND));
        cluster.propose(sick, put("a", "1")).expect("written");
        slow_down(&mut cluster, follower, None);
        cluster.world.run_for(15 * SECOND);
        assert!(cluster.replica(follower).disk.borrow().health().stall > 9 * SECOND);
        if is_full {
            leave_free(&mut cluster, sick, 0);
            assert_eq!(fill(&mut cluster, follower, 200), 200);
        } else {
            slow_down(&mut cluster, sick, Some(30 * SECOND));
            cluster.propose(follower, put("a", "2")).expect("written");
            cluster.world.run_for(SECOND * 5 / 2);
        }
        assert!(!cluster.replica(sick).status().is_leader, "full: {is_full}");
    }
}

/// Every heartbeat of the new leader asks for a response, which the hung member holds back until
/// its term is durable. Those responses must not pile up without limit.
#[test]
fn a_hung_member_keeps_a_bounded_number_of_messages() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [hung, follower, _] = cluster.roles();
    slow_down(&mut cluster, hung, Some(600 * SECOND));
    cluster.propose(follower, put("a", "1")).expect("written");
    cluster.world.run_for(2 * SECOND);
    let id = cluster.replica(hung).identity.member_id;
    cluster.run(cluster.roles()[0], |replica| async move {
        for _ in 0..DEFERRED_STEPS_MAX * 5 / 4 {
            // Reads alone send few heartbeats to a member that does not respond.
            replica.core.borrow_mut().node.report_connected(id.0);
            replica.read_barrier().await.expect("it reads");
        }
    });
    assert_eq!(cluster.replica(hung).core.borrow().deferred.len(), DEFERRED_STEPS_MAX);
}

#[test]
fn a_hung_leader_steps_down_if_its_successor_does_not_campaign() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [hung, one, two] = cluster.roles();
    for member in [one, two] {
        cluster.replica(member).core.borrow_mut().node.set_retired(true);
    }
    slow_down(&mut cluster, hung, Some(30 * SECOND));
    cluster.propose(one, put("a", "1")).expect("written");
    cluster.world.run_for(2 * SECOND);
    assert!(!cluster.replica(hung).status().is_leader);
}

/// Without a quorum of the others, no successor could be elected. The leader still serves reads.
#[test]
fn a_hung_leader_stays_if_the_others_are_no_quorum() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [hung, follower, dead] = cluster.roles();
    cluster.kill(dead);
    slow_down(&mut cluster, hung, Some(30 * SECOND));
    assert_eq!(cluster.propose(follower, put("a", "1")), Err(Reason::Timeout.into()));
    assert!(cluster.replica(hung).status().is_leader);
    assert_eq!(cluster.run(follower, |it| async move { it.read_barrier().await }), Ok(()));
}

#[test]
fn equally_slow_disks_keep_their_leader_and_elect_the_next() {
    for millis in [800, 1500, 3000] {
        let mut cluster = Cluster::new(Mode::Safe);
        let [leader, one, two] = cluster.roles();
        let (term, latency) = (cluster.replica(one).term(), Duration::from_millis(millis));
        (0..3).for_each(|member| slow_down(&mut cluster, member, Some(latency)));
        for _ in 0..10 {
            cluster.propose(one, put("a", "1")).expect("written");
        }
        assert_eq!(cluster.replica(one).term(), term, "{millis} ms");
        cluster.kill(leader);
        let survivors = [one, two].map(|member| cluster.replica(member));
        let has_leader = |_: &_| survivors.iter().any(|replica| replica.status().is_leader);
        assert!(cluster.world.run_until(20 * latency, has_leader), "{millis} ms");
    }
}

/// Both followers time out within one flush. Without pre-vote, each then votes for itself. The next
/// election must succeed.
#[test]
fn a_split_vote_on_slow_disks_is_not_repeated() {
    for tenths in 0..8 {
        let mut cluster = Cluster::stopped(Mode::Safe);
        for member in 0..3 {
            cluster.configs[member].cluster.pre_vote = false;
            cluster.start(member);
        }
        cluster.wait_until_ready();
        let [leader, one, two] = cluster.roles();
        cluster.world.run_for(SECOND + SECOND * tenths / 10);
        let term = cluster.replica(one).term();
        (0..3).for_each(|member| slow_down(&mut cluster, member, Some(SECOND * 8 / 10)));
        cluster.isolate(leader, true);
        let survivors = [one, two].map(|member| cluster.replica(member));
        let has_leader = |_: &_| survivors.iter().any(|replica| replica.status().is_leader);
        assert!(cluster.world.run_until(10 * SECOND, has_leader), "{tenths}");
        assert!(cluster.replica(one).term() <= term + 2, "{tenths}");
    }
}

/// While the leader is cut off, the keep-alives that the followers receive cannot reach it, so it
/// must revoke no lease.
#[test]
fn no_lease_expires_while_the_leader_hears_no_quorum() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, ..] = cluster.roles();
    let replica = cluster.replica(leader);
    cluster.propose(leader, grant(1, 2)).expect("granted");
    cluster.world.run_for(SECOND * 14 / 10);
    let (last, lease_time) = (replica.status().last, replica.lease_now());
    cluster.isolate(leader, true);
    cluster.world.run_for(2 * SECOND);
    assert!(replica.lease_now().since(lease_time) <= SECOND / 2);
    assert_eq!(replica.status().last, last, "no revocation is in the log");
}

#[test]
fn a_leader_with_a_full_disk_hands_over_and_catches_up_later() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [full, follower, _] = cluster.roles();
    leave_free(&mut cluster, full, 0);
    let start = cluster.world.now();
    assert_eq!(fill(&mut cluster, follower, 200), 200);
    assert!(cluster.world.now() - start < 2 * SECOND);
    let status = cluster.replica(full).status();
    assert!(status.is_disk_full && !status.is_leader && status.disk_hand_overs == 1, "{status:?}");
    leave_free(&mut cluster, full, 1 << 30);
    cluster.world.run_for(60 * SECOND);
    let status = cluster.replica(full).status();
    assert_eq!((status.is_disk_full, status.keys_count), (false, 200));
}

/// A lagging follower is sent more entries at once than its segments hold. If it took them all,
/// they would wait in the WAL for a segment, and no checkpoint could be recorded behind them.
#[test]
fn a_lagging_follower_takes_no_more_entries_than_it_has_room_for() {
    for kib in [400, 800, 1200] {
        let mut cluster = Cluster::stopped(Mode::Safe);
        for member in 0..3 {
            cluster.configs[member].raft_log_bytes_max = 4 << 20;
            cluster.start(member);
        }
        cluster.wait_until_ready();
        let [leader, follower, _] = cluster.roles();
        cluster.world.run_for(SECOND);
        leave_free(&mut cluster, follower, kib * 1024);
        fill(&mut cluster, leader, 1);
        cluster.world.run_for(5 * SECOND);
        cluster.isolate(follower, true);
        assert_eq!(fill(&mut cluster, leader, 250), 250);
        cluster.isolate(follower, false);
        cluster.world.run_for(10 * SECOND);
        let status = cluster.replica(follower).status();
        assert!(status.is_disk_full && status.disk_stall.is_zero(), "{kib} KiB: {status:?}");
    }
}

/// No segment can be made for the entry. If the follower took it, it would wait in the WAL, and
/// no checkpoint could be recorded behind it.
#[test]
fn a_follower_takes_a_large_entry_only_when_its_disk_has_room() {
    let mut cluster = Cluster::stopped(Mode::Safe);
    for member in 0..3 {
        let config = &mut cluster.configs[member];
        (config.max_request_bytes, config.raft_log_bytes_max) = (1 << 20, 4 << 20);
        cluster.start(member);
    }
    cluster.wait_until_ready();
    let [leader, follower, _] = cluster.roles();
    cluster.world.run_for(SECOND);
    leave_free(&mut cluster, follower, 600 * 1024);
    fill(&mut cluster, leader, 1);
    cluster.world.run_for(5 * SECOND);
    cluster.propose(leader, put("large", &"v".repeat(900 * 1024))).expect("two members have room");
    cluster.world.run_for(10 * SECOND);
    let status = cluster.replica(follower).status();
    let held = (status.keys_count, status.wal.waiting_bytes, status.disk_stall);
    assert_eq!(held, (1, 0, Duration::ZERO), "{status:?}");
    leave_free(&mut cluster, follower, 1 << 30);
    cluster.world.run_for(60 * SECOND);
    assert_eq!(cluster.replica(follower).status().keys_count, 2);
}

/// The voter with room wins the election, whatever its rank, and even if the leader only freezes.
#[test]
fn a_full_member_lets_the_others_campaign_first() {
    for (first, is_killed) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut cluster = Cluster::new(Mode::Safe);
        let [leader, one, two] = cluster.roles();
        let (full, other) = if first { (one, two) } else { (two, one) };
        leave_free(&mut cluster, full, 0);
        while !cluster.replica(full).status().is_disk_full {
            fill(&mut cluster, leader, 1);
            cluster.world.run_for(SECOND / 5);
        }
        cluster.world.run_for(SECOND / 5);
        match is_killed {
            true => cluster.kill(leader),
            false => cluster.isolate(leader, true),
        }
        cluster.world.run_for(3 * SECOND);
        let status = cluster.replica(other).status();
        assert!(status.is_leader && status.leader_changes == 2, "{status:?}");
    }
}

/// However many disks run full, and in whichever order, deletes and a compaction get through.
#[test]
fn full_disks_of_a_quorum_can_be_cleaned() {
    const AMPLE: u64 = 1 << 20;
    for kib in [[900, 900, 900], [100, 1200, 1500], [1500, 1200, 100], [AMPLE, 900, 900]] {
        let mut cluster = Cluster::new(Mode::Safe);
        for (member, kib) in cluster.roles().into_iter().zip(kib) {
            leave_free(&mut cluster, member, kib * 1024);
        }
        let roomiest = (0..3).max_by_key(|at| kib[*at]).map(|at| cluster.roles()[at]);
        let member = roomiest.expect("three members");
        let written = fill(&mut cluster, member, 1000);
        assert!((10..1000).contains(&written), "{kib:?}: {written}");
        cluster.world.run_for(10 * SECOND);
        assert!(cluster.replica(member).status().leader_changes <= 3, "{kib:?}");
        if kib[0] != AMPLE {
            // A full member campaigns if no other can.
            let [leader, ..] = cluster.roles();
            cluster.isolate(leader, true);
            cluster.world.run_for(5 * SECOND);
            cluster.isolate(leader, false);
            cluster.world.run_for(5 * SECOND);
        }
        clean(&mut cluster, member);
        require_room(&mut cluster, member);
    }
}

/// The followers could neither store nor skip the whole burst, so no delete would commit after it.
#[test]
fn a_quorum_that_is_short_of_space_gets_no_burst() {
    for kib in [500, 900, 1500] {
        let mut cluster = Cluster::new(Mode::Safe);
        let [leader, one, two] = cluster.roles();
        cluster.world.run_for(SECOND);
        for member in [one, two] {
            leave_free(&mut cluster, member, kib * 1024);
        }
        while !cluster.replica(leader).cluster.health.is_quorum_short() {
            assert_eq!(fill(&mut cluster, leader, 1), 1);
            cluster.world.run_for(SECOND / 5);
        }
        overflow(&mut cluster, leader);
        clean(&mut cluster, leader);
        require_room(&mut cluster, leader);
    }
}

/// The failed snapshot is removed together with the follower's reserve, whose blocks are free only
/// after a sync of the directory.
#[test]
fn a_small_snapshot_fits_after_a_large_one_has_failed() {
    for kib in [0, 100, 400] {
        let mut cluster = Cluster::new(Mode::Safe);
        let [leader, follower, _] = cluster.roles();
        cluster.world.run_for(SECOND);
        leave_free(&mut cluster, follower, kib * 1024);
        cluster.isolate(follower, true);
        assert_eq!(fill(&mut cluster, leader, 400), 400);
        cluster.world.run_for(10 * SECOND);
        cluster.isolate(follower, false);
        cluster.world.run_for(10 * SECOND);
        let replica = cluster.replica(follower);
        assert!(replica.peers().iter().any(|peer| peer.snapshot_receive_failures > 0), "{kib} KiB");
        clean(&mut cluster, leader);
        cluster.world.run_for(60 * SECOND);
        let status = replica.status();
        assert_eq!(status.revision, cluster.replica(leader).status().revision, "{kib}: {status:?}");
    }
}
