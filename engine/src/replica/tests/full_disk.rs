//! A store that has filled its own disk can be emptied, in whatever order the deletes come.

use std::path::Path;
use std::time::Duration;

use ringbolt_io::sim::{CrashKind, MachineId, World};
use ringbolt_proto::etcdserverpb::DeleteRangeRequest;

use super::cluster::Cluster;
use super::harness::{Harness, checkpoint, compact, config, delete, grant, put, revoke};
use crate::checkpoint::is_checkpoint;
use crate::error::Reason;
use crate::replica::{Mode, Replica};
use crate::state::{Command, State};

const SECOND: Duration = Duration::from_secs(1);
const KIB: u64 = 1024;

/// A key without a value, whose tombstone takes about as much space as the key itself.
fn lock(number: usize) -> String {
    format!("lock/{number:0100}")
}

fn delete_prefix(name: &str) -> Command {
    let (key, range_end) = (format!("{name}/").into(), format!("{name}0").into());
    Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

async fn put_locks(replica: &Replica, count: usize) {
    for first in (0..count).step_by(100) {
        let submit = |number| replica.submit(put(&lock(number), ""), None).expect("admitted");
        for receipt in (first..first + 100).map(submit).collect::<Vec<_>>() {
            receipt.await.expect("a result").expect("written");
        }
    }
}

/// Puts large values until they stay refused.
async fn fill(replica: &Replica) {
    let (text, mut count, mut refusals) = ("v".repeat(10_000), 0, 0);
    while refusals < 3 {
        match replica.propose(put(&format!("job/{count}"), &text)).await {
            Ok(_) => (count, refusals) = (count + 1, 0),
            Err(error) => {
                assert_eq!(error, Reason::NoSpace.into());
                refusals += 1;
                replica.io.sleep(5 * SECOND).await;
            }
        }
    }
    assert!(count > 20, "the disk has taken only {count} values");
}

async fn compact_all(replica: &Replica) {
    replica.propose(compact(replica.status().revision.0, true)).await.expect("compacted");
}

async fn require_writes(replica: &Replica) {
    for _ in 0..10 {
        if replica.propose(put("again", "v")).await.is_ok() {
            return;
        }
        replica.io.sleep(SECOND).await;
    }
    panic!("writes do not resume: {:?}", replica.status());
}

fn on_disk_of(kib: u64) -> Harness {
    let mut harness = Harness::new(kib);
    harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(kib * KIB));
    harness
}

/// Many small calls that add no data all succeed on a full disk. Each takes a block of the WAL, and
/// together they fill all of its segments many times. The disk sizes differ in where the last
/// checkpoint falls.
#[test]
fn small_calls_never_use_up_a_full_disk() {
    for kib in [2200, 3000, 3700, 4600, 6000, 9000] {
        let mut harness = on_disk_of(kib);
        harness.run(move |io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
            put_locks(&replica, 400).await;
            for id in 1..=400 {
                replica.propose(grant(id, 3600)).await.expect("granted");
            }
            fill(&replica).await;
            for (id, number) in (1..).zip(0..400) {
                let alarm = State::no_space_alarm(replica.identity.member_id);
                let Command::Alarm(mut list) = alarm else { panic!("{alarm:?} is no alarm") };
                list.action = 0;
                for command in [delete(&lock(number)), revoke(id), Command::Alarm(list)] {
                    let result = replica.propose(command).await;
                    assert!(result.is_ok(), "{kib} KiB, round {number}: {result:?}");
                }
            }
            replica.propose(delete_prefix("job")).await.expect("deleted");
            compact_all(&replica).await;
            require_writes(&replica).await;
        });
        harness.world.crash(harness.machine, CrashKind::Power);
        harness.run(move |io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
            assert_eq!(replica.status().keys_count, 1, "{kib} KiB");
        });
    }
}

/// Tombstones make the state grow until no checkpoint fits. Small deletes are then refused, but a
/// compaction lets them go on, and deletes that free more than they take pass at any time.
#[test]
fn at_the_limit_the_calls_that_free_space_still_pass() {
    for deletes_jobs in [false, true] {
        on_disk_of(6000).run(move |io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
            put_locks(&replica, 4000).await;
            fill(&replica).await;
            let mut deleted = 0;
            while replica.propose(delete(&lock(deleted))).await.is_ok() {
                deleted += 1;
                assert!(deleted < 4000, "the limit is not reached");
            }
            assert!(deleted > 1200, "only {deleted} deletes have passed");
            let refused = replica.propose(delete(&lock(deleted))).await;
            assert_eq!(refused, Err(Reason::NoSpace.into()));
            if deletes_jobs {
                // The following deletes fill several WAL segments.
                for number in 0..100 {
                    replica.propose(delete(&format!("job/{number}"))).await.expect("it frees much");
                }
            }
            compact_all(&replica).await;
            for number in deleted..deleted + 200 {
                replica.propose(delete(&lock(number))).await.expect("a checkpoint fits again");
            }
            replica.propose(delete_prefix("job")).await.expect("deleted");
            compact_all(&replica).await;
            require_writes(&replica).await;
        });
    }
}

/// A leader with a larger disk lets its followers fill their WALs to the end, while no checkpoint
/// fits on their disks. Then one of the followers has to lead.
#[test]
fn a_follower_with_a_full_wal_can_lead_the_cleanup() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, one, two] = cluster.roles();
    for member in [one, two] {
        let machine = MachineId(member);
        cluster.world.disk_faults(machine, |faults| faults.capacity_bytes = Some(6000 * KIB));
    }
    cluster.run(leader, |replica| async move {
        put_locks(&replica, 8000).await;
        fill(&replica).await;
        replica.propose(delete_prefix("lock")).await.expect("deleted");
    });
    let passed = (0..200).take_while(|_| cluster.propose(leader, delete("gone")).is_ok()).count();
    cluster.kill(leader);
    cluster.world.run_for(10 * SECOND);
    cluster.run(one, |replica| async move {
        replica.propose(delete_prefix("job")).await.expect("deleted");
        compact_all(&replica).await;
        require_writes(&replica).await;
    });
    assert_eq!(passed, 200);
}

/// A cluster whose last follower has a disk of `kib`, of which its checkpoint takes two thirds.
/// Half of those keys are jobs. Returns the cluster with the roles of its members.
fn with_small_follower(kib: u64) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(Mode::Safe);
    let roles @ [leader, _, small] = cluster.roles();
    cluster.world.disk_faults(MachineId(small), |faults| faults.capacity_bytes = Some(kib * KIB));
    cluster.isolate(small, true);
    for (number, name) in (0..kib / 15).zip(["kept", "job"].into_iter().cycle()) {
        let value = put(&format!("{name}/{number}"), &"v".repeat(10_000));
        cluster.propose(leader, value).expect("written");
    }
    cluster.run(leader, |it| async move { checkpoint(&it.io, &it).await });
    cluster.world.run_for(30 * SECOND);
    cluster.isolate(small, false);
    cluster.world.run_for(30 * SECOND);
    // The follower cannot store all of these entries.
    for _ in 0..kib / 20 {
        cluster.propose(leader, put("job/last", &"v".repeat(10_000))).expect("written");
    }
    cluster.world.run_for(5 * SECOND);
    let status = cluster.replica(small).status();
    assert!(status.is_disk_full && status.snapshots_installed == 1, "{status:?}");
    (cluster, roles)
}

fn delete_jobs(cluster: &mut Cluster, member: usize) {
    cluster.run(member, |replica| async move {
        replica.propose(delete_prefix("job")).await.expect("deleted");
        compact_all(&replica).await;
        require_writes(&replica).await;
    });
}

fn checkpoints(world: &World, member: usize) -> Vec<String> {
    let names = world.list(MachineId(member), Path::new("/data")).into_iter();
    names.filter(|name| is_checkpoint(name)).collect()
}

/// Requires that `member` applies a new write, and has disk space and a vote.
fn require_caught_up(cluster: &mut Cluster, member: usize) {
    cluster.world.run_for(60 * SECOND);
    let [leader, ..] = cluster.roles();
    cluster.propose(leader, put("last", "v")).expect("written");
    cluster.world.run_for(SECOND);
    let (status, leading) = (cluster.replica(member).status(), cluster.replica(leader).status());
    assert_eq!((status.revision, status.keys_count), (leading.revision, leading.keys_count));
    assert!(!status.is_disk_full && !status.is_recovering, "{status:?}");
}

/// The snapshot of the remaining keys does not fit beside the follower's checkpoint.
#[test]
fn a_follower_on_a_smaller_disk_catches_up_once_the_store_fits_it() {
    for kib in [3000, 4500] {
        let (mut cluster, [leader, _, small]) = with_small_follower(kib);
        delete_jobs(&mut cluster, leader);
        require_caught_up(&mut cluster, small);
        cluster.replicas.borrow_mut()[small] = None;
        cluster.world.crash(MachineId(small), CrashKind::Power);
        cluster.start(small);
        cluster.wait_until_ready();
        require_caught_up(&mut cluster, small);
    }
}

/// The follower has deleted its checkpoint, and crashes before the snapshot is complete. What it
/// has written of the snapshot takes the room that it needs to fetch the store again.
#[test]
fn a_follower_without_its_checkpoint_restarts_as_one_that_has_lost_its_log() {
    let (mut cluster, [leader, _, small]) = with_small_follower(3000);
    cluster.isolate(small, true);
    delete_jobs(&mut cluster, leader);
    cluster.isolate(small, false);
    assert!(cluster.world.run_until(60 * SECOND, |world| checkpoints(world, small).is_empty()));
    let is_writing = |world: &World| {
        world.list(MachineId(small), Path::new("/data")).iter().any(|it| it.ends_with(".partial"))
    };
    assert!(cluster.world.run_until(SECOND, is_writing));
    cluster.kill(small);
    let rest =
        vec![1; usize::try_from(3000 * KIB - cluster.world.used_bytes(MachineId(small))).unwrap()];
    cluster.world.make_file(MachineId(small), Path::new("/data/1.checkpoint.partial"), &rest);
    cluster.start(small);
    let is_set_aside = |world: &World| {
        world.list(MachineId(small), Path::new("/data")).iter().any(|it| it == "set-aside-1")
    };
    let is_repairing = cluster.world.run_until(60 * SECOND, is_set_aside);
    assert!(is_repairing, "{:?}", cluster.failures.borrow());
    cluster.wait_until_ready();
    require_caught_up(&mut cluster, small);
    assert!(!is_set_aside(&cluster.world));
}

/// DR1: with the third member down, the follower's files are one of only two copies.
#[test]
fn a_follower_keeps_its_checkpoint_while_the_others_are_no_quorum() {
    let (mut cluster, [leader, other, small]) = with_small_follower(3000);
    let before = checkpoints(&cluster.world, small);
    cluster.isolate(small, true);
    delete_jobs(&mut cluster, leader);
    cluster.kill(other);
    cluster.world.run_for(30 * SECOND);
    cluster.isolate(small, false);
    cluster.world.run_for(60 * SECOND);
    assert_eq!(checkpoints(&cluster.world, small), before);
    cluster.start(other);
    cluster.wait_until_ready();
    require_caught_up(&mut cluster, small);
}
