//! Three members on slow disks, whose checkpoints become due together.

use std::time::Duration;

use ringbolt_io::sim::{Hang, MachineId};

use super::cluster::Cluster;
use super::harness::put;
use crate::peer::frame::CheckpointPhase::{Waiting, Writing};
use crate::replica::{Mode, Replica};

const SECOND: Duration = Duration::from_secs(1);
const LIMIT_BYTES: u64 = 4 * 1024 * 1024;

/// Starts three members whose disk flushes take 100 ms. Returns the cluster, and the members'
/// indexes in the order of their member ids.
fn slow_cluster() -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::stopped(Mode::Safe);
    for member in 0..3 {
        cluster.configs[member].checkpoint_log_bytes_min = LIMIT_BYTES;
        cluster.start(member);
    }
    cluster.wait_until_ready();
    cluster.world.run_for(2 * SECOND);
    let mut order = [0, 1, 2];
    order.sort_by_key(|member| cluster.replica(*member).identity.member_id);
    for member in order {
        cluster.world.disk_faults(MachineId(member), |faults| faults.flush_us = Some(100_000));
    }
    (cluster, order)
}

/// Adds `bytes` to the replay cost of each member, as a patch does.
fn grow(cluster: &Cluster, bytes: u64) {
    for replica in cluster.replicas.borrow().iter().flatten() {
        replica.checkpointer.add_patch_cost(bytes * crate::limits::PATCH_REPLAY_DIVISOR);
        replica.checkpointer.recheck();
    }
}

fn has_checkpoint(replica: &Replica) -> bool {
    replica.checkpointer.last_index().0 > 0
}

#[test]
fn members_write_their_checkpoints_one_at_a_time() {
    let (mut cluster, order) = slow_cluster();
    let replicas = order.map(|member| cluster.replica(member));
    let writer = replicas[0].clone();
    replicas[0].io.spawn("writer", async move {
        while writer.propose(put("k", "v")).await.is_ok() {
            writer.io.sleep(SECOND / 4).await;
        }
    });
    grow(&cluster, LIMIT_BYTES);
    assert!(cluster.world.run_until(10 * SECOND, |world| {
        let files = (0..3).flat_map(|member| world.list(MachineId(member), "/data".as_ref()));
        assert!(files.filter(|name| name.ends_with(".checkpoint.partial")).count() <= 1);
        replicas.iter().all(|replica| has_checkpoint(replica))
    }));
}

#[test]
fn a_member_that_fails_in_its_turn_holds_nobody_back() {
    for fault in ["dead", "cut off", "paused", "hung"] {
        let (mut cluster, [first, second, third]) = slow_cluster();
        grow(&cluster, LIMIT_BYTES);
        let replicas = [first, second, third].map(|member| cluster.replica(member));
        assert!(cluster.world.run_until(SECOND, move |_| {
            replicas.each_ref().map(|it| it.checkpointer.phase()) == [Writing, Waiting, Waiting]
        }));
        match fault {
            "dead" => cluster.kill(first),
            "cut off" => cluster.isolate(first, true),
            "paused" => cluster.world.pause(MachineId(first), 60 * SECOND),
            _ => {
                cluster.world.disk_faults(MachineId(first), |it| it.hang = Some(Hang::Changes));
                // A disk counts as hung only while a write waits for it.
                let _ = cluster.propose(second, put("k", "v"));
            }
        }
        let others = [second, third].map(|member| cluster.replica(member));
        let are_done = |_: &_| others.iter().all(|replica| has_checkpoint(replica));
        assert!(cluster.world.run_until(15 * SECOND, are_done), "{fault}");
    }
}

/// The first member's checkpoint never ends, and its status says that all is well. The others stop
/// waiting for it one after the other, as their WALs grow.
#[test]
fn the_wait_for_a_stuck_checkpoint_ends_with_the_growth_of_the_wal() {
    let (mut cluster, [first, second, third]) = slow_cluster();
    cluster.run(first, |replica| async move {
        std::mem::forget(replica.checkpointer.exclusive(&replica.wal().expect("open")).await);
    });
    for (bytes, expected) in [
        (LIMIT_BYTES, [false, false]),
        (LIMIT_BYTES / 8, [true, false]),
        (LIMIT_BYTES / 8, [true, true]),
    ] {
        grow(&cluster, bytes);
        cluster.world.run_for(2 * SECOND);
        assert_eq!([second, third].map(|it| has_checkpoint(&cluster.replica(it))), expected);
    }
}
