//! What deposes a leader before the election timeout, and what must not.

use std::time::Duration;

use ringbolt_io::sim::MachineId;

use super::cluster::Cluster;
use super::harness::put;
use crate::replica::{Bootstrap, Mode};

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
fn a_partition_below_the_election_timeout_keeps_the_leader() {
    expect_no_election(|cluster, leader| {
        cluster.isolate(leader, true);
        cluster.world.run_for(12 * SECOND);
        cluster.isolate(leader, false);
    });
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
