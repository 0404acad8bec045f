//! Crash recovery: acknowledged writes survive as the mode promises, and a possible loss is fenced.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::sim::{CrashKind, DiskFaults};
use ringbolt_proto::etcdserverpb::LeaseTimeToLiveRequest;

use super::harness::{
    Harness, compact, config, delete, grant, put, put_revision, put_with_lease, revoke, value,
};
use crate::error::{Error, Reason};
use crate::limits::{REVISIONS_UNKNOWN_MAX, WAL_SEGMENTS_MAX};
use crate::replica::{Mode, OpenError, Replica, ReplicaConfig};
use crate::state::read::lease_time_to_live;
use crate::store::accept_loss;
use crate::types::{LeaseId, Revision};

/// Puts some keys one at a time and some in batches. Records acknowledged puts in `acked`.
async fn write_some(replica: &Replica, acked: &Rc<RefCell<Vec<(String, Revision)>>>) {
    for round in 0..4 {
        let key = format!("one-{round}");
        let result = replica.propose(put(&key, "x")).await;
        acked.borrow_mut().push((key, put_revision(&result)));
        let keys = [0, 1, 2].map(|part| format!("many-{round}-{part}"));
        let receipts =
            keys.clone().map(|key| replica.submit(put(&key, "y"), None).expect("admitted"));
        for (key, receipt) in keys.into_iter().zip(receipts) {
            let result = receipt.await.expect("a result");
            acked.borrow_mut().push((key, put_revision(&result)));
        }
    }
}

/// Reopens the store, checks that every put in `acked` is present, and returns the current and the
/// compacted revision.
fn reopen(
    harness: &mut Harness,
    mode: Mode,
    acked: Vec<(String, Revision)>,
) -> (Revision, Revision) {
    harness.run(move |io| async move {
        let replica = Replica::open(io, config(mode)).await.expect("it opens again");
        replica.state().check();
        for (key, revision) in &acked {
            let found = replica.state().mvcc.get(key.as_bytes(), replica.status().revision);
            assert_eq!(found.map(|kv| kv.mod_revision), Some(revision.0), "{key} was acknowledged");
        }
        let status = replica.status();
        replica.propose(put("after", "z")).await.expect("writes still succeed");
        replica.close().await;
        (status.revision, status.compacted)
    })
}

/// Every write survives a kill, a power loss and a clean shutdown. No revision is reused and no
/// fence is applied.
#[test]
fn acknowledged_writes_survive() {
    for (seed, kind) in [(1, CrashKind::Process), (2, CrashKind::Power)] {
        let mut harness = Harness::new(seed);
        let acked = Rc::new(RefCell::new(Vec::new()));
        let seen = acked.clone();
        let done = harness.start(move |io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
            write_some(&replica, &seen).await;
        });
        assert!(harness.world.run_until(Duration::from_secs(60), |_| done.borrow().is_some()));
        harness.world.crash(harness.machine, kind);
        let acked = acked.borrow().clone();
        let (revision, compacted) = reopen(&mut harness, Mode::Safe, acked.clone());
        assert_eq!((revision, compacted), (Revision(17), Revision::NEVER));
        // `reopen` ended with a clean shutdown.
        let (revision, compacted) = reopen(&mut harness, Mode::Safe, acked);
        assert_eq!((revision, compacted), (Revision(18), Revision::NEVER));
    }
}

/// Crashes at the n-th operation for n = 1, 2, 3 … until the workload completes. Acknowledged
/// writes must survive or, where the mode may lose them, be covered by a fence.
fn crash_everywhere(mode: Mode, kind: CrashKind, seed: u64) {
    for operations in 1.. {
        let mut harness = Harness::new(seed + operations);
        let acked = Rc::new(RefCell::new(Vec::new()));
        let seen = acked.clone();
        let done = harness.start(move |io| async move {
            let replica = Replica::open(io, config(mode)).await.expect("it opens");
            write_some(&replica, &seen).await;
        });
        harness.world.crash_after_ops(harness.machine, operations, kind);
        let machine = harness.machine;
        harness.world.run_until(Duration::from_secs(60), |world| {
            done.borrow().is_some() || !world.is_running(machine)
        });
        let finished = done.borrow().is_some();
        if finished {
            assert!(operations > 20, "the script does more than {operations} operations");
            return;
        }
        let acked = acked.borrow().clone();
        let highest = acked.iter().map(|(_, revision)| *revision).max();
        let lossless = mode == Mode::Safe || kind == CrashKind::Process;
        let must_hold = if lossless { acked } else { Vec::new() };
        let (revision, compacted) = reopen(&mut harness, mode, must_hold);
        assert!(Some(revision) >= highest, "revisions never fall");
        if lossless {
            assert_eq!(compacted, Revision::NEVER, "nothing was lost, nothing is fenced");
        } else if let Some(highest) = highest {
            assert!(
                compacted > highest.next() && compacted == revision,
                "a fence covers the possible loss"
            );
        }
    }
}

#[test]
fn safe_mode_survives_a_kill_at_every_operation() {
    crash_everywhere(Mode::Safe, CrashKind::Process, 1000);
}

#[test]
fn safe_mode_survives_a_loss_of_power_at_every_operation() {
    crash_everywhere(Mode::Safe, CrashKind::Power, 2000);
}

#[test]
fn no_fsync_survives_a_kill_at_every_operation() {
    crash_everywhere(Mode::NoFsync, CrashKind::Process, 3000);
}

#[test]
fn no_fsync_is_fenced_after_a_loss_of_power() {
    crash_everywhere(Mode::NoFsync, CrashKind::Power, 4000);
}

/// Kills the process after `operations` more operations, or when it is done. Returns whether it was
/// done.
fn crash_after(harness: &mut Harness, operations: u64, done: &RefCell<Option<()>>) -> bool {
    let machine = harness.machine;
    harness.world.crash_after_ops(machine, operations, CrashKind::Process);
    harness.world.run_until(Duration::from_secs(60), |world| {
        done.borrow().is_some() || !world.is_running(machine)
    });
    let finished = done.borrow().is_some();
    harness.world.crash(machine, CrashKind::Process);
    finished
}

/// If a second crash interrupts the fence, the next startup still applies one.
#[test]
fn a_fence_survives_a_second_crash() {
    for operations in 1..200 {
        let mut harness = Harness::new(5000 + operations);
        let acked = Rc::new(RefCell::new(Vec::new()));
        let seen = acked.clone();
        let done = harness.start(move |io| async move {
            let replica = Replica::open(io, config(Mode::NoFsync)).await.expect("it opens");
            write_some(&replica, &seen).await;
        });
        assert!(harness.world.run_until(Duration::from_secs(60), |_| done.borrow().is_some()));
        harness.world.crash(harness.machine, CrashKind::Power);
        let again = harness.start(move |io| async move {
            Replica::open(io, config(Mode::NoFsync)).await.map(|_| ()).expect("it opens");
        });
        let finished = crash_after(&mut harness, operations, &again);
        let (revision, compacted) = reopen(&mut harness, Mode::NoFsync, Vec::new());
        assert!(compacted > Revision(17), "fenced after {operations} operations");
        assert_eq!(revision, compacted);
        if finished {
            return;
        }
    }
    panic!("opening never ends");
}

/// In memory mode a restart keeps the ids and is fenced above every revision assigned before. The
/// first startup is not fenced.
#[test]
fn a_memory_store_that_restarts_is_fenced() {
    let mut harness = Harness::new(7);
    let (first, ids) = harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        assert_eq!(replica.status().revision, Revision::FIRST);
        let result = replica.propose(put("a", "1")).await;
        (put_revision(&result), replica.identity())
    });
    harness.run(move |io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        let status = replica.status();
        assert!(status.revision > first && status.compacted == status.revision);
        assert_eq!(replica.identity(), ids);
        assert_eq!(value(&replica, "a"), None);
        let result = replica.propose(put("a", "2")).await;
        assert_eq!(put_revision(&result), status.revision.next());
    });
}

/// A store with one key whose manifest was deleted and then rebuilt by `accept_loss`.
fn without_manifest(seed: u64) -> Harness {
    let mut harness = Harness::new(seed);
    harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        replica.propose(put("a", "1")).await.expect("written");
        replica.close().await;
    });
    lose_manifest(&mut harness);
    harness
}

fn lose_manifest(harness: &mut Harness) {
    let directory = config(Mode::Safe).directory;
    harness.run(|io| async move {
        io.disk().remove(&directory.join("mark")).await.expect("it is there");
        let config = config(Mode::Safe).wal.expect("the harness sets it");
        let (wal, _) = accept_loss(&io, &directory, config).await.expect("intact segments");
        wal.close().await.expect("a healthy disk");
    });
}

/// An old copy of a directory would reuse revisions that clients have already seen. With its
/// manifest deleted and the loss accepted, it keeps every entry and continues far above them.
#[test]
fn a_copy_without_its_manifest_is_fenced_far_ahead() {
    without_manifest(14).run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        let status = replica.status();
        assert_eq!(status.revision, Revision(2 + REVISIONS_UNKNOWN_MAX));
        assert_eq!(status.compacted, status.revision, "clients at older revisions must list again");
        assert_eq!(value(&replica, "a").as_deref(), Some("1"));
    });
}

/// The manifest is lost repeatedly with no write in between. Each fence must be computed from the
/// previous fence's revision, not from an older one.
#[test]
fn a_second_fence_goes_beyond_the_first() {
    let mut harness = without_manifest(18);
    let mut before = Revision(0);
    for _ in 0..3 {
        let now = harness.run(|io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
            replica.status().revision
        });
        assert!(now.0 >= before.0 + REVISIONS_UNKNOWN_MAX, "{now} after {before}");
        before = now;
        lose_manifest(&mut harness);
    }
}

/// Kills the startup after an accepted loss at each of its operations. It must never leave behind a
/// ceiling that is too low, because the next startup would trust it.
#[test]
fn an_unknown_ceiling_stays_unknown_until_the_fence() {
    for operations in 1..200 {
        let mut harness = without_manifest(6000 + operations);
        let opened = harness.start(|io| async move {
            Replica::open(io, config(Mode::Safe)).await.map(|_| ()).expect("it opens");
        });
        let finished = crash_after(&mut harness, operations, &opened);
        let (revision, compacted) = reopen(&mut harness, Mode::Safe, Vec::new());
        assert!(compacted > Revision(REVISIONS_UNKNOWN_MAX), "{compacted}, {operations}");
        assert_eq!(revision, compacted);
        if finished {
            return;
        }
    }
    panic!("opening never ends");
}

/// Each killed run leaves a segment behind. Runs that are too short for a checkpoint, or that write
/// nothing, must not fill the segment list, or no later startup could complete.
#[test]
fn short_runs_do_not_exhaust_the_segment_list() {
    let mut harness = Harness::new(15);
    for run in 0..3 * WAL_SEGMENTS_MAX {
        harness.run(|io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens again");
            if run < WAL_SEGMENTS_MAX {
                replica.propose(put("a", "1")).await.expect("written");
            }
        });
    }
}

/// Runs that are killed during the startup checkpoint must not use up the rest of the segment list.
#[test]
fn killed_startups_do_not_exhaust_the_segment_list() {
    let mut harness = Harness::new(19);
    for run in 0..WAL_SEGMENTS_MAX as u64 {
        let opened = harness.start(|io| async move {
            let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens again");
            replica.propose(put("a", "1")).await.map(|_| ()).expect("written");
        });
        crash_after(&mut harness, 20 + run * 7 % 120, &opened);
    }
    reopen(&mut harness, Mode::Safe, Vec::new());
}

/// On a full disk, a startup without a spare segment creates one from the checkpoint's reserve.
/// Runs that write nothing must still checkpoint before that space is gone.
#[test]
fn kills_on_a_full_disk_leave_space_for_a_checkpoint() {
    let mut harness = Harness::new(20);
    harness.run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        for round in 0..100 {
            let text = "x".repeat(10_000);
            replica.propose(put(&format!("k{round}"), &text)).await.expect("written");
        }
        io.sleep(Duration::from_secs(60)).await;
    });
    let used = harness.world.used_bytes(harness.machine);
    harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(used));
    for _ in 0..60 {
        harness.run(|io| async move {
            let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
            io.sleep(Duration::from_secs(1)).await;
            assert!(value(&replica, "k99").is_some());
        });
    }
}

/// A killed member can leave a partial checkpoint that fills the disk. Startup must delete it to
/// get space for a segment, or it would fail with ENOSPC every time.
#[test]
fn a_partial_checkpoint_is_deleted_to_make_space_for_the_wal() {
    let mut harness = Harness::new(21);
    let partial = Path::new("/data/00000000000000000100-0123456789abcdef.checkpoint.partial");
    let mut capacity = None;
    for run in 0..8 {
        harness.run(move |io| async move {
            let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
            replica.propose(put(&format!("k{run}"), "1")).await.map(|_| ()).expect("written");
        });
        let used = harness.world.used_bytes(harness.machine);
        let capacity = *capacity.get_or_insert(used + 2_000_000);
        harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(capacity));
        let free = usize::try_from(capacity - used).expect("small") / 4096 * 4096;
        harness.world.make_file(harness.machine, partial, &vec![7; free]);
    }
}

/// Disk use must not grow with repeated kills, as on a board that often loses power. The checkpoint
/// reserve must not grow from run to run, and nearly empty segments must count towards the
/// checkpoint threshold.
#[test]
fn a_member_that_is_killed_often_takes_no_more_space() {
    let mut harness = Harness::new(16);
    let mut used = Vec::new();
    for _ in 0..60 {
        harness.run(|io| async move {
            let small = ReplicaConfig { checkpoint_log_bytes_min: 1 << 20, ..config(Mode::Safe) };
            let replica = Replica::open(io.clone(), small).await.expect("it opens again");
            replica.propose(put("a", "1")).await.expect("written");
            io.sleep(Duration::from_secs(1)).await;
        });
        used.push(harness.world.used_bytes(harness.machine));
    }
    let (early, late) = used.split_at(30);
    // The peaks depend on where in a segment's life the kills fall.
    let peak = |runs: &[u64]| runs.iter().copied().max().unwrap_or(0);
    assert!(peak(late) <= peak(early) + 128 * 1024, "{used:?}");
}

/// W7: a failed WAL write stops the member. Every request then gets `Stop`, and the cause names the
/// file.
#[test]
fn a_failed_write_stops_the_member() {
    let mut harness = Harness::new(8);
    let opened = Rc::new(RefCell::new(None));
    let slot = opened.clone();
    let done = harness.start(move |io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        replica.propose(put("a", "1")).await.expect("written");
        *slot.borrow_mut() = Some(());
        io.sleep(Duration::from_secs(1)).await;
        let result = replica.propose(put("b", "2")).await;
        assert_eq!(result, Err(Error::Stop));
        assert_eq!(replica.read_barrier().await, Err(Error::Stop));
        replica.failed().await
    });
    assert!(harness.world.run_until(Duration::from_secs(60), |_| opened.borrow().is_some()));
    harness.world.disk_faults(harness.machine, |faults: &mut DiskFaults| {
        faults.write_error_ppm = 1_000_000;
    });
    assert!(harness.world.run_until(Duration::from_secs(60), |_| done.borrow().is_some()));
    let cause = done.borrow().clone().expect("it failed");
    assert!(cause.contains("/data/"), "{cause}");
}

/// A WAL write that outlasts the request timeout is reported as a stall. An idle WAL is not.
#[test]
fn a_hanging_disk_is_noticed() {
    let mut harness = Harness::new(17);
    let replica = Rc::new(RefCell::new(None));
    let opened = replica.clone();
    let done = harness.start(move |io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        *opened.borrow_mut() = Some(replica.clone());
        io.sleep(Duration::from_secs(60)).await;
        assert!(!replica.is_wal_stalled(), "nothing is written");
        let result = replica.propose(put("a", "1")).await;
        assert_eq!(result, Err(Error::Retry(Reason::Timeout)));
        assert_eq!(replica.status().proposals_failed, 1);
        io.sleep(Duration::from_secs(1)).await;
        assert!(replica.is_wal_stalled());
    });
    assert!(harness.world.run_until(Duration::from_secs(30), |_| replica.borrow().is_some()));
    harness.world.run_for(Duration::from_secs(30));
    harness.world.disk_faults(harness.machine, |faults: &mut DiskFaults| {
        (faults.slow_ppm, faults.slow_us) = (1_000_000, (100_000_000, 100_000_001));
    });
    assert!(harness.world.run_until(Duration::from_secs(60), |_| done.borrow().is_some()));
    replica.borrow_mut().take();
}

/// After a restart a lease keeps its keys and gets its full TTL plus one election timeout.
#[test]
fn leases_survive_a_restart_with_their_full_ttl() {
    let mut harness = Harness::new(9);
    harness.run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        replica.propose(grant(5, 10)).await.expect("granted");
        replica.propose(put_with_lease("a", 5)).await.expect("written");
        io.sleep(Duration::from_secs(8)).await;
    });
    harness.run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        let now = replica.lease_now();
        let left = replica.deadlines().expect("it leads").remaining(LeaseId(5), now);
        assert!(left > Some(Duration::from_secs(10)), "{left:?}");
        io.sleep(Duration::from_secs(10)).await;
        assert!(value(&replica, "a").is_some());
        io.sleep(Duration::from_secs(2)).await;
        assert_eq!(value(&replica, "a"), None);
    });
}

/// A lease granted under a lower minimum TTL is extended to the new minimum. Otherwise it could
/// expire before its client renews it.
#[test]
fn a_longer_election_timeout_makes_old_leases_longer() {
    let mut harness = Harness::new(20);
    harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        replica.propose(grant(5, 2)).await.expect("granted");
    });
    harness.run(|io| async move {
        let mut slow_elections = config(Mode::Safe);
        slow_elections.election_ticks = 100;
        let least = slow_elections.lease_ttl_min_s();
        let replica = Replica::open(io.clone(), slow_elections).await.expect("it opens");
        assert_eq!(replica.lease_renew(LeaseId(5)).await, Ok(least));
        let request = LeaseTimeToLiveRequest { id: 5, keys: false };
        let now = replica.lease_now();
        let deadlines = replica.deadlines().expect("it leads");
        let response = lease_time_to_live(&replica.state(), &deadlines, &request, now);
        assert_eq!((response.granted_ttl, response.ttl), (least, least));
    });
}

/// Memory mode refuses a directory whose WAL has data, instead of silently discarding the data.
#[test]
fn memory_mode_refuses_an_existing_wal() {
    let mut harness = Harness::new(10);
    harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        replica.propose(put("a", "1")).await.expect("written");
        replica.close().await;
    });
    harness.run(|io| async move {
        let refused = Replica::open(io, config(Mode::Memory)).await.err();
        assert!(matches!(refused, Some(OpenError::Wal(_))));
    });
}

/// Replay applies compactions too, so the compacted revision survives a restart.
#[test]
fn compaction_survives_a_restart() {
    let mut harness = Harness::new(11);
    harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        for round in 0..20 {
            replica.propose(put("a", &round.to_string())).await.expect("written");
        }
        replica.propose(compact(15, true)).await.expect("compacted");
    });
    let (revision, compacted) = reopen(&mut harness, Mode::Safe, Vec::new());
    assert_eq!((revision, compacted), (Revision(21), Revision(15)));
}

/// On a full disk, writes that add data are rejected before they are proposed, while deletes and
/// compactions succeed. No alarm is raised, and writes resume once there is space.
#[test]
fn a_full_disk_refuses_writes_and_heals() {
    let mut harness = Harness::new(12);
    harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(1 << 20));
    let full = Rc::new(RefCell::new(false));
    let (set_full, is_full) = (full.clone(), full.clone());
    let done = harness.start(move |io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        let mut refused = Ok(());
        for round in 0..1000 {
            let result = replica.propose(put(&format!("k{round}"), &"x".repeat(8000))).await;
            if let Err(error) = result {
                refused = Err(error);
                break;
            }
        }
        assert_eq!(refused, Err(Error::Refuse(Reason::NoSpace)));
        assert!(!replica.state().alarms.no_space());
        for round in 0..10 {
            replica.propose(delete(&format!("k{round}"))).await.expect("a delete passes");
        }
        let revision = replica.status().revision.0;
        replica.propose(compact(revision, true)).await.expect("a compaction passes");
        *set_full.borrow_mut() = true;
        for _ in 0..100 {
            io.sleep(Duration::from_secs(1)).await;
            if replica.propose(put("again", "x")).await.is_ok() {
                return;
            }
        }
        panic!("service never resumes");
    });
    assert!(harness.world.run_until(Duration::from_secs(60), |_| *is_full.borrow()));
    harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = None);
    assert!(harness.world.run_until(Duration::from_secs(120), |_| done.borrow().is_some()));
}

/// An older version refuses to open a store that a newer one has written.
#[test]
fn a_downgrade_is_refused() {
    let mut harness = Harness::new(13);
    harness.run(|io| async move {
        let mut config = config(Mode::Safe);
        config.version = "3.8.0".to_string();
        Replica::open(io, config).await.expect("it opens").close().await;
    });
    harness.run(|io| async move {
        let refused = Replica::open(io, config(Mode::Safe)).await.err();
        assert!(matches!(refused, Some(OpenError::Config(_))), "{refused:?}");
    });
}

/// A client revokes a lease and grants it again just as it expires. The expiry's revocation must
/// not be proposed after the new grant, where it would revoke the new lease.
#[test]
fn a_lease_regranted_as_it_expires_survives() {
    let mut harness = Harness::new(56);
    let granted: Rc<RefCell<bool>> = Rc::default();
    let now_granted = granted.clone();
    let done = harness.start(move |io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        replica.propose(grant(7, 2)).await.expect("granted");
        *now_granted.borrow_mut() = true;
        io.sleep(Duration::from_secs(1)).await;
        let both = [revoke(7), grant(7, 60)].map(|command| replica.submit(command, None));
        for receipt in both {
            receipt.expect("admitted").await.expect("a result").expect("done");
        }
        io.sleep(Duration::from_secs(10)).await;
        replica.state().leases.get(LeaseId(7)).is_some()
    });
    assert!(harness.world.run_until(Duration::from_secs(60), |_| *granted.borrow()));
    harness.world.disk_faults(harness.machine, |faults| {
        (faults.slow_ppm, faults.slow_us) = (1_000_000, (3_000_000, 3_000_001));
    });
    assert!(harness.world.run_until(Duration::from_secs(600), |_| done.borrow().is_some()));
    assert_eq!(*done.borrow(), Some(true), "the new lease lives");
}
