//! What deposes a leader before the election timeout, and what must not.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::sim::{LinkShape, MachineId};

use super::cluster::Cluster;
use super::harness::{grant, put};
use crate::replica::{Bootstrap, Mode, Replica};
use crate::types::LeaseId;

const SECOND: Duration = Duration::from_secs(1);

/// Starts the members with an election timeout of 15 s.
fn start_patiently(mut cluster: Cluster) -> Cluster {
    for member in 0..3 {
        let config = &mut cluster.configs[member];
        (config.heartbeat_interval, config.election_ticks) = (SECOND / 2, 30);
        cluster.start(member);
    }
    cluster.wait_until_ready();
    cluster.world.run_for(3 * SECOND);
    cluster
}

fn reset_links(cluster: &mut Cluster, member: usize) {
    for other in (0..3).filter(|other| *other != member) {
        cluster.world.break_connections(MachineId(member), MachineId(other));
    }
}

fn drop_out(cluster: &mut Cluster, member: usize, span: Duration) {
    cluster.isolate(member, true);
    cluster.world.run_for(span);
    cluster.isolate(member, false);
}

/// A cluster with the default timeouts, whose members have measured their round trips.
fn start_with(shape: LinkShape) -> Cluster {
    let mut cluster = Cluster::stopped(Mode::Safe);
    for from in 0..3 {
        for to in 0..3 {
            cluster.world.shape_link(MachineId(from), MachineId(to), |it| *it = shape);
        }
        cluster.start(from);
    }
    cluster.wait_until_ready();
    cluster.world.run_for(3 * SECOND);
    cluster
}

/// Cuts the leader off, and returns the time until a write through a follower succeeds.
fn time_to_replace_leader(cluster: &mut Cluster) -> Duration {
    let [leader, follower, _] = cluster.roles();
    cluster.isolate(leader, true);
    let start = cluster.world.now();
    cluster.propose(follower, put("a", "1")).expect("a quorum runs");
    cluster.world.now() - start
}

/// Applies `fault` to the leader, and expects that a write then commits in the same term.
fn expect_no_election(fault: impl FnOnce(&mut Cluster, usize)) {
    expect_no_election_in(Cluster::stopped(Mode::Memory), fault);
}

fn expect_no_election_in(stopped: Cluster, fault: impl FnOnce(&mut Cluster, usize)) {
    let mut cluster = start_patiently(stopped);
    let [leader, follower, _] = cluster.roles();
    let term = cluster.replica(leader).status().term;
    fault(&mut cluster, leader);
    cluster.world.run_for(40 * SECOND);
    cluster.propose(follower, put("a", "1")).expect("a quorum runs");
    assert_eq!(cluster.replica(follower).status().term, term);
}

#[test]
fn a_pause_below_the_election_timeout_keeps_the_leader() {
    expect_no_election(|cluster, leader| cluster.world.pause(MachineId(leader), 12 * SECOND));
}

#[test]
fn without_the_detector_a_partition_below_the_election_timeout_keeps_the_leader() {
    let mut cluster = Cluster::stopped(Mode::Memory);
    cluster.configs.iter_mut().for_each(|it| it.cluster.detects_lost_machines = false);
    expect_no_election_in(cluster, |cluster, leader| {
        drop_out(cluster, leader, 12 * SECOND);
    });
}

/// The detector's patience grows with the election timeout.
#[test]
fn a_partition_below_a_fifth_of_the_election_timeout_keeps_the_leader() {
    expect_no_election(|cluster, leader| drop_out(cluster, leader, 3 * SECOND));
}

/// The leader pauses and its connections are reset, as in the live migration of a virtual machine.
#[test]
fn a_reset_during_a_pause_keeps_the_leader() {
    expect_no_election(|cluster, leader| {
        cluster.world.pause(MachineId(leader), 7 * SECOND);
        reset_links(cluster, leader);
    });
}

/// Each reset loses the read's request with the link. The read must be retried at once.
#[test]
fn resets_keep_the_leader_and_hardly_delay_a_read() {
    expect_no_election(|cluster, leader| {
        for _ in 0..20 {
            reset_links(cluster, leader);
            let start = cluster.world.now();
            let read = cluster.run((leader + 1) % 3, |it| async move { it.read_barrier().await });
            assert_eq!(read, Ok(()));
            assert!(cluster.world.now() - start < SECOND / 10);
            cluster.world.run_for(SECOND);
        }
    });
}

/// One URL of every member has a port on which nothing listens.
#[test]
fn one_refusing_peer_url_keeps_the_leader() {
    let mut cluster = Cluster::stopped(Mode::Memory);
    let urls = [0, 1, 2].map(|member| cluster.world.address(MachineId(member), 1).to_string());
    for (config, url) in cluster.configs.iter_mut().zip(&urls) {
        config.peer_urls.insert(0, url.clone());
        let Bootstrap::New(initial) = &mut config.cluster.bootstrap else { panic!("a founder") };
        initial.iter_mut().zip(&urls).for_each(|(it, url)| it.peer_urls.insert(0, url.clone()));
    }
    expect_no_election_in(cluster, |cluster, leader| {
        cluster.world.pause(MachineId(leader), SECOND);
        reset_links(cluster, leader);
    });
}

#[test]
fn a_killed_leader_is_replaced_within_50_ms() {
    let mut cluster = start_patiently(Cluster::stopped(Mode::Memory));
    let [leader, follower, _] = cluster.roles();
    cluster.kill(leader);
    let start = cluster.world.now();
    cluster.propose(follower, put("a", "1")).expect("a quorum runs");
    assert!(cluster.world.now() - start < SECOND / 20);
}

/// A leader that was away for long would have been deposed anyway, so the detector stays on.
#[test]
fn a_vanished_leader_is_replaced_within_330_ms_each_time() {
    let mut cluster = start_with(LinkShape::default());
    for _ in 0..5 {
        let [leader, ..] = cluster.roles();
        assert!(time_to_replace_leader(&mut cluster) < Duration::from_millis(330));
        cluster.world.run_for(4 * SECOND);
        cluster.isolate(leader, false);
        cluster.world.run_for(3 * SECOND);
    }
}

#[test]
fn a_distant_leader_has_the_whole_election_timeout() {
    let latency = Duration::from_millis(20);
    let mut cluster = start_with(LinkShape { latency, ..LinkShape::default() });
    assert!(time_to_replace_leader(&mut cluster) > SECOND * 8 / 10);
}

/// The other follower tells of no suspicion, like a member of an earlier release. The one that
/// suspects the leader must still know it as its leader (FD1).
#[test]
fn a_suspicion_without_a_quorum_changes_nothing() {
    let mut cluster = start_with(LinkShape::default());
    let [leader, follower, _] = cluster.roles();
    cluster.world.cut_link(MachineId(leader), MachineId(follower));
    let replica = cluster.replica(follower);
    assert!(!cluster.world.run_until(SECOND * 8 / 10, |_| !replica.has_leader()));
}

/// FD3: the former leader has reached no verdict, and yet the next drop-out deposes no leader.
#[test]
fn a_wrong_verdict_turns_the_detector_off_for_five_minutes() {
    let mut cluster = start_with(LinkShape::default());
    for (calm_s, elections) in [(0, 1), (2, 0), (280, 0), (20, 1)] {
        cluster.world.run_for(calm_s * SECOND);
        let [leader, follower, _] = cluster.roles();
        let term = cluster.replica(follower).status().term;
        drop_out(&mut cluster, leader, SECOND / 2);
        cluster.world.run_for(SECOND);
        assert_eq!(cluster.replica(follower).status().term, term + elections, "after {calm_s} s");
    }
    // One member has taken part in both verdicts, and has doubled its backoff.
    let backoffs = [0, 1, 2].map(|member| cluster.replica(member).status().detector_backoff);
    assert!(backoffs.iter().any(|backoff| *backoff > 590 * SECOND), "{backoffs:?}");
}

/// The leader is alive, and believes that it leads while its successor takes writes. It must
/// confirm neither a read nor a renewal until it follows that successor.
#[test]
fn a_leader_that_was_replaced_early_confirms_nothing() {
    let mut cluster = start_with(LinkShape::default());
    let [leader, follower, _] = cluster.roles();
    cluster.propose(leader, grant(1, 2)).expect("a quorum runs");
    time_to_replace_leader(&mut cluster);
    assert!(cluster.replica(leader).status().is_leader);
    let is_confirmed = cluster.run(leader, |it| async move {
        let read = it.io.timeout(SECOND / 5, it.read_barrier()).await;
        read.is_some() || it.io.timeout(SECOND / 5, it.lease_renew(LeaseId(1))).await.is_some()
    });
    assert!(!is_confirmed);
    cluster.isolate(leader, false);
    cluster.world.run_for(2 * SECOND);
    assert_eq!(cluster.run(follower, |it| async move { it.lease_renew(LeaseId(1)).await }), Ok(2));
}

/// Whenever the leader comes back, before, during or after the election, no member may go without a
/// leader for long, or refuse a call for lack of one.
#[test]
fn a_leader_that_returns_during_the_election_does_not_stall_it() {
    for span_ms in (180..320).step_by(4) {
        let latency = Duration::from_millis(2);
        let mut cluster = start_with(LinkShape { latency, ..LinkShape::default() });
        let [leader, ..] = cluster.roles();
        drop_out(&mut cluster, leader, Duration::from_millis(span_ms));
        let replicas = [0, 1, 2].map(|member| cluster.replica(member));
        let refuses = |it: &Rc<Replica>| !it.has_leader() && !it.status().is_failing_over;
        assert!(!cluster.world.run_until(SECOND * 6 / 10, |_| replicas.iter().any(refuses)));
        assert!(replicas.iter().all(|it| it.has_leader()), "after {span_ms} ms");
    }
}

/// The same member winning again counts as a leader change, as in etcd. Otherwise a cluster whose
/// only fit member keeps losing its quorum would look calm.
#[test]
fn a_leader_that_is_elected_again_is_counted_again() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, follower, third] = cluster.roles();
    cluster.kill(third);
    cluster.isolate(follower, true);
    // Only the leader has this entry, so only it can win.
    assert!(cluster.propose(leader, put("a", "1")).is_err());
    let before = cluster.replica(leader).status();
    cluster.isolate(follower, false);
    cluster.world.run_for(Duration::from_secs(20));
    let after = cluster.replica(leader).status();
    assert!(after.is_leader && after.term > before.term, "{after:?}");
    assert_eq!(after.leader_changes, before.leader_changes + 1);
}
