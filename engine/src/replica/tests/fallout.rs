//! A follower that is stuck behind its leader falls out, whatever the cause, and no other does.

use std::time::Duration;

use ringbolt_io::sim::MachineId;

use super::cluster::Cluster;
use super::harness::put;
use super::sick::{clean, fill, leave_free, slow_down};
use crate::error::Reason;
use crate::replica::Mode;

const SECOND: Duration = Duration::from_secs(1);

fn fallen_out(cluster: &Cluster) -> Vec<usize> {
    (0..3).filter(|member| cluster.replica(*member).fallen_out().is_some()).collect()
}

/// Runs the cluster for `span`, in which no member may fall out.
fn require_all_in(cluster: &mut Cluster, span: Duration) {
    let replicas = [0, 1, 2].map(|member| cluster.replica(member));
    let any = |_: &_| replicas.iter().any(|replica| replica.fallen_out().is_some());
    assert!(!cluster.world.run_until(span, any), "{:?} fell out", fallen_out(cluster));
}

#[test]
fn a_follower_with_a_full_or_hung_disk_falls_out_until_it_applies_writes() {
    for is_full in [true, false] {
        let mut cluster = Cluster::new(Mode::Safe);
        let [leader, sick, _] = cluster.roles();
        match is_full {
            true => leave_free(&mut cluster, sick, 0),
            false => slow_down(&mut cluster, sick, Some(40 * SECOND)),
        }
        // The member is up to date, however bad its disk is.
        require_all_in(&mut cluster, 10 * SECOND);
        assert_eq!(fill(&mut cluster, leader, 200), 200);
        require_all_in(&mut cluster, 4 * SECOND);
        cluster.world.run_for(10 * SECOND);
        assert_eq!(fallen_out(&cluster), [sick], "full: {is_full}");
        let asked = cluster.world.now();
        let read = cluster.run(sick, |replica| async move { replica.read_barrier().await });
        assert_eq!(read, Err(Reason::FallenOut.into()));
        assert!(cluster.world.now() - asked < SECOND / 10);

        cluster.world.disk_faults(MachineId(sick), |faults| *faults = Default::default());
        cluster.world.run_for(60 * SECOND);
        assert_eq!(cluster.run(sick, |it| async move { it.read_barrier().await }), Ok(()));
        assert_eq!(cluster.replica(sick).status().keys_count, 200);
    }
}

/// Without a leader, the member cannot know of a better one, so etcd's rule applies.
#[test]
fn a_member_without_a_leader_has_not_fallen_out() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, full, _] = cluster.roles();
    leave_free(&mut cluster, full, 0);
    fill(&mut cluster, leader, 200);
    cluster.world.run_for(15 * SECOND);
    assert_eq!(fallen_out(&cluster), [full]);
    cluster.isolate(full, true);
    cluster.world.run_for(3 * SECOND);
    require_all_in(&mut cluster, 20 * SECOND);
}

#[test]
fn a_follower_that_catches_up_on_a_slow_disk_does_not_fall_out() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, slow, _] = cluster.roles();
    slow_down(&mut cluster, slow, Some(SECOND));
    for _ in 0..100 {
        cluster.propose(leader, put("a", "1")).expect("written");
        require_all_in(&mut cluster, SECOND / 4);
    }
}

#[test]
fn no_member_falls_out_when_all_disks_are_full() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, ..] = cluster.roles();
    (0..3).for_each(|member| leave_free(&mut cluster, member, 900 * 1024));
    assert!(fill(&mut cluster, leader, 1000) < 1000);
    require_all_in(&mut cluster, 60 * SECOND);
    clean(&mut cluster, leader);
    require_all_in(&mut cluster, 30 * SECOND);
}
