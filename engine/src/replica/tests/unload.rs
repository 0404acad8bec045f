//! A snapshot for a member that has no room for it beside its old state.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::RangeRequest;

use super::cluster::Cluster;
use super::harness::{compact, delete, put, put_revision};
use super::memory_limit::{LIMIT_BYTES, RESIDENT_BYTES, limit};
use crate::error::Reason;
use crate::mvcc::ExportForm;
use crate::replica::{MemoryLimit, Mode};
use crate::state::{Budget, RangeCursor};
use crate::store::memory_limit::Shortage;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster with its leader, a member that will get a snapshot, and the third member. 20
/// `keys` would fill a member's memory.
fn with_one_behind(mode: Mode, keys: usize) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::stopped(mode);
    for member in 0..3 {
        let config = &mut cluster.configs[member];
        config.memory_limit = Some(limit(LIMIT_BYTES));
        config.wal.as_mut().expect("small segments").catch_up_entries = 0;
        cluster.start(member);
    }
    cluster.wait_until_ready();
    let roles @ [leader, behind, _] = cluster.roles();
    for number in 0..150 {
        if number == 35 {
            cluster.world.run_for(SECOND);
            cluster.isolate(behind, true);
            cluster.world.run_for(10 * SECOND);
        }
        let put = put(&(number % keys).to_string(), &format!("{number:10000}"));
        let revision = put_revision(&cluster.propose(leader, put));
        cluster.propose(leader, compact(revision.0, true)).expect("compacted");
    }
    cluster.isolate(behind, false);
    (cluster, roles)
}

fn unloads(cluster: &mut Cluster, member: usize) -> bool {
    let replica = cluster.replica(member);
    cluster.world.run_until(20 * SECOND, |_| !replica.state().is_loaded())
}

fn assert_caught_up(cluster: &mut Cluster, behind: usize, other: usize) {
    cluster.world.run_for(40 * SECOND);
    cluster.propose(behind, put("last", "")).expect("written");
    cluster.world.run_for(SECOND);
    let [one, other] = [behind, other].map(|it| cluster.replica(it).state().mvcc.hash_now());
    assert_eq!((one, cluster.replica(behind).status().snapshots_installed), (other, 1));
}

#[test]
fn a_member_with_room_keeps_its_keys() {
    let (mut cluster, [leader, behind, _]) = with_one_behind(Mode::Safe, 5);
    assert!(!unloads(&mut cluster, behind));
    assert_caught_up(&mut cluster, behind, leader);
}

#[test]
fn no_read_sees_an_unloaded_state_as_empty() {
    let (mut cluster, [leader, behind, _]) = with_one_behind(Mode::Safe, 14);
    let (replica, range) =
        (cluster.replica(behind), RangeRequest { key: "1".into(), ..RangeRequest::default() });
    let open = || RangeCursor::unary(&replica.state(), &range, MonoTime(u64::MAX));
    let mut earlier = open().expect("it is loaded");
    assert!(unloads(&mut cluster, behind));
    assert!(replica.status().stored_bytes < 10_000);
    assert_eq!(earlier.step(&replica.state(), Budget::STEP), Err(Reason::Timeout));
    assert_eq!(open().err(), Some(Reason::Timeout));
    assert_eq!(replica.state().mvcc.hash_kv(0), Err(Reason::Timeout));
    assert!(replica.begin_export(ExportForm::Whole, "test").is_err());
    assert_caught_up(&mut cluster, behind, leader);
}

#[test]
fn a_defragmentation_waits_for_the_keys() {
    let (mut cluster, [_, behind, _]) = with_one_behind(Mode::Safe, 14);
    assert!(unloads(&mut cluster, behind));
    let (replica, found) = (cluster.replica(behind), Rc::new(Cell::new(None)));
    let result = found.clone();
    replica.io.clone().spawn("test", async move {
        replica.defragment().await.expect("it has room");
        result.set(Some(replica.state().mvcc.keys_count()));
    });
    cluster.world.run_for(10 * SECOND);
    assert_eq!(found.get(), Some(14));
}

/// The transfer fails for lack of memory, and the leader dies. The two others need no restart.
#[test]
fn a_member_outlives_a_failed_snapshot_and_its_leader() {
    for mode in [Mode::Safe, Mode::NoFsync, Mode::Memory] {
        let (mut cluster, [leader, behind, third]) = with_one_behind(mode, 14);
        let replica = cluster.replica(behind);
        let before = replica.state().mvcc.hash_now();
        RESIDENT_BYTES.set(LIMIT_BYTES);
        assert!(unloads(&mut cluster, behind));
        cluster.kill(leader);
        replica.checkpointer.force();
        cluster.world.run_for(10 * SECOND);
        RESIDENT_BYTES.set(0);
        let reloaded = replica.state().mvcc.hash_kv(0).ok();
        assert_eq!(reloaded, (mode != Mode::Memory).then_some(before));
        assert_caught_up(&mut cluster, behind, third);
    }
}

/// The member that has freed its keys has the longest log, but cannot lead without them. It must
/// stop, so that the others can go on after a revision fence.
#[test]
fn in_memory_mode_the_last_member_with_a_log_stops() {
    let (mut cluster, [leader, behind, third]) = with_one_behind(Mode::Memory, 14);
    let reached = cluster.replica(leader).status().revision;
    RESIDENT_BYTES.set(LIMIT_BYTES);
    assert!(unloads(&mut cluster, behind));
    for member in [leader, third] {
        cluster.kill(member);
        cluster.start(member);
    }
    cluster.world.run_for(20 * SECOND);
    RESIDENT_BYTES.set(0);
    let cause = cluster.failures.borrow_mut()[behind].take().expect("it has stopped");
    assert!(cause.ends_with("start it again"), "{cause}");
    cluster.kill(behind);
    cluster.start(behind);
    cluster.wait_until_ready();
    assert!(cluster.replica(behind).status().compacted > reached, "a fence tells of the loss");
}

/// The leader's WAL has all that the member has missed, but those entries would get it killed for
/// lack of memory. It must wait for a snapshot that fits instead.
#[test]
fn a_member_that_outgrows_its_memory_skips_to_a_snapshot_that_fits() {
    let mut cluster = Cluster::stopped(Mode::Safe);
    for member in 0..3 {
        cluster.configs[member].wal = None;
        cluster.start(member);
    }
    cluster.wait_until_ready();
    let [leader, behind, _] = cluster.roles();
    cluster.kill(behind);
    for key in 0..60 {
        cluster.propose(leader, put(&key.to_string(), &"x".repeat(10_000))).expect("written");
        if key == 30 {
            cluster.start(behind);
            cluster.world.run_for(5 * SECOND);
            cluster.kill(behind);
        }
    }
    cluster.configs[behind].memory_limit = Some(limit(LIMIT_BYTES));
    RESIDENT_BYTES.set(LIMIT_BYTES / 4 * 3);
    cluster.start(behind);
    cluster.world.run_for(20 * SECOND);
    assert!(!cluster.is_ready(behind));
    for key in 0..60 {
        cluster.propose(leader, delete(&key.to_string())).expect("deleted");
    }
    let revision = put_revision(&cluster.propose(leader, put("no alarm", "")));
    cluster.propose(leader, compact(revision.0, true)).expect("compacted");
    cluster.world.run_for(10 * SECOND);
    RESIDENT_BYTES.set(0);
    assert_caught_up(&mut cluster, behind, leader);
}

#[test]
fn a_large_catch_up_waits_for_a_keyspace_that_is_still_loading() {
    let mut cluster = Cluster::new(Mode::Safe);
    let [leader, behind, _] = cluster.roles();
    cluster.kill(behind);
    for key in 0..400 {
        cluster.propose(leader, put(&key.to_string(), &"x".repeat(10_000))).expect("written");
    }
    let shared = Arc::new(MemoryLimit::new(1 << 28, 0, || 0).for_keyspaces(64));
    cluster.configs[behind].memory_limit = Some(shared.clone());
    let other = shared.begin_loading();
    cluster.start(behind);
    cluster.world.run_for(20 * SECOND);
    assert!(!cluster.is_ready(behind));
    drop(other);
    cluster.world.run_for(20 * SECOND);
    assert_eq!(cluster.replica(behind).state().mvcc.keys_count(), 400);
}

#[test]
fn memory_that_is_on_its_way_back_raises_no_alarm() {
    let (mut cluster, [leader, behind, _]) = with_one_behind(Mode::Safe, 5);
    let replica = cluster.replica(behind);
    assert!(cluster.world.run_until(20 * SECOND, |_| replica.status().snapshots_installed == 1));
    for has_alarm in [false, true] {
        replica.on_memory_shortage(replica.memory.as_ref().expect("a limit"), Shortage::Process);
        cluster.world.run_for(5 * SECOND);
        assert_eq!(cluster.replica(leader).state().alarms.no_space(), has_alarm);
    }
}
