//! A full disk (ENOSPC): stored data stays readable, checkpoints use their reserve, and writes
//! resume without operator action.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::sim::CrashKind;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use super::harness::{Harness, checkpoint, compact, config, delete, put, value};
use crate::error::{Error, Reason};
use crate::replica::{Mode, Observation, Replica, ReplicaConfig};
use crate::state::{Command, State, StateConfig};
use crate::store::startup::remove_compacted;
use crate::types::{RaftIndex, Term};

fn small() -> ReplicaConfig {
    let mut config = config(Mode::Safe);
    config.checkpoint_log_bytes_min = 256 * 1024;
    config
}

fn compact_rev_put(revision: &'static str) -> PutRequest {
    let (key, value) = ("compact_rev_key".into(), revision.into());
    PutRequest { key, value, ..PutRequest::default() }
}

/// Opens a replica and counts its checkpoints in `written`.
async fn open(io: ringbolt_io::Io, written: &Rc<RefCell<u64>>) -> Rc<Replica> {
    let replica = Replica::open(io, small()).await.expect("it opens");
    let seen = written.clone();
    replica.on_observe(move |observation| {
        if let Observation::Checkpoint { .. } = observation {
            *seen.borrow_mut() += 1;
        }
    });
    replica
}

/// Runs until `filled` is set, limits the free space to `left_bytes`, and runs until `done`.
fn end_on_a_full_disk<T>(
    harness: &mut Harness,
    filled: &RefCell<bool>,
    left_bytes: u64,
    done: &RefCell<Option<T>>,
) {
    assert!(harness.world.run_until(Duration::from_secs(600), |_| *filled.borrow()));
    let capacity = harness.world.used_bytes(harness.machine) + left_bytes;
    harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(capacity));
    assert!(harness.world.run_until(Duration::from_secs(60_000), |_| done.borrow().is_some()));
}

type Values = Rc<RefCell<BTreeMap<String, String>>>;

/// Does `rounds` puts over twenty keys, retrying after `NoSpace`. Returns the number of rejections.
async fn overwrite(replica: &Replica, io: &ringbolt_io::Io, rounds: usize, into: &Values) -> usize {
    let mut refused = 0;
    for round in 0..rounds {
        let (key, text) = (format!("k{}", round % 20), format!("{round}{}", "v".repeat(4000)));
        loop {
            match replica.propose(put(&key, &text)).await {
                Ok(_) => break,
                Err(Error::Refuse(Reason::NoSpace)) => refused += 1,
                Err(other) => panic!("{other:?}"),
            }
            // Compact, as an operator or an apiserver would. That must work on a full disk.
            let revision = replica.status().revision.0;
            let compacted = replica.propose(compact(revision, false)).await;
            let again = matches!(compacted, Err(Error::Refuse(Reason::Compacted)));
            assert!(again || compacted.is_ok(), "{compacted:?}");
            replica.propose(delete("gone")).await.expect("a delete is never refused");
            io.sleep(Duration::from_secs(1)).await;
            assert!(refused < 5000, "service never resumes: {:?}", replica.status());
        }
        into.borrow_mut().insert(key, text);
    }
    refused
}

/// With little or no free space, hundreds of overwrites still succeed, because each checkpoint has
/// its reserve. A power loss afterwards loses none of them.
#[test]
fn checkpoints_go_on_when_the_disk_is_full() {
    for (seed, left_bytes) in [(31, 0), (33, 50_000), (34, 120_000), (35, 200_000), (36, 300_000)] {
        overwrites_go_on_with(seed, left_bytes, false);
    }
}

/// An exhausted file system quota (EDQUOT) is handled like ENOSPC, at startup too.
#[test]
fn a_used_up_quota_is_a_full_disk() {
    for (seed, left_bytes) in [(31, 0), (34, 120_000)] {
        overwrites_go_on_with(seed, left_bytes, true);
    }
}

fn overwrites_go_on_with(seed: u64, left_bytes: u64, is_quota: bool) {
    let mut harness = Harness::new(seed);
    harness.world.disk_faults(harness.machine, |faults| faults.is_quota = is_quota);
    let (written, values): (Rc<RefCell<u64>>, Values) = Default::default();
    let (counted, into) = (written.clone(), values.clone());
    let filled: Rc<RefCell<bool>> = Rc::default();
    let now_full = filled.clone();
    let done = harness.start(move |io| async move {
        let replica = open(io.clone(), &counted).await;
        overwrite(&replica, &io, 100, &into).await;
        io.sleep(Duration::from_secs(40)).await; // the previous checkpoint becomes the reserve
        let reserve = replica.status().wal.reserve_bytes;
        assert!(reserve >= replica.state().checkpoint_bytes(), "{reserve} bytes are reserved");
        *now_full.borrow_mut() = true;
        io.sleep(Duration::from_secs(1)).await;
        let before = *counted.borrow();
        let refused = overwrite(&replica, &io, 400, &into).await;
        assert!(replica.status().failure.is_none());
        (refused, *counted.borrow() - before)
    });
    end_on_a_full_disk(&mut harness, &filled, left_bytes, &done);
    let (refused, checkpoints) = done.borrow().expect("ended");
    assert!(refused > 0, "a state that outgrows the disk has writes rejected");
    assert!(checkpoints >= 3, "{checkpoints} checkpoints on a full disk");
    harness.world.crash(harness.machine, CrashKind::Power);
    // The store must reopen on the same full disk.
    harness.run(move |io| async move {
        let replica = open(io, &Rc::default()).await;
        for (key, text) in values.borrow().iter() {
            assert_eq!(value(&replica, key).as_ref(), Some(text), "{key}");
        }
    });
}

/// A disk that holds the state is enough, even if the usual WAL would not fit beside it: writes
/// wait for early checkpoints, and none is refused.
#[test]
fn a_small_disk_refuses_nothing_while_the_state_fits() {
    for (seed, mode) in [(1, Mode::Safe), (2, Mode::Safe), (3, Mode::NoFsync)] {
        let mut harness = Harness::new(seed);
        harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(3 << 20));
        harness.run(move |io| async move {
            let replica = Replica::open(io, config(mode)).await.expect("it opens");
            let text = "v".repeat(4000);
            for round in 1..=250 {
                let keys = (0..8).map(|key| put(&format!("k{key}"), &text));
                let puts = keys.map(|put| replica.submit(put, None).expect("admitted"));
                for receipt in puts.collect::<Vec<_>>() {
                    receipt.await.expect("a result").expect("written");
                }
                if round % 20 == 0 {
                    let revision = replica.status().revision.0;
                    replica.propose(compact(revision, true)).await.expect("compacted");
                }
            }
            assert!(replica.status().wal.written_bytes > 8_000_000);
        });
    }
}

/// With the default sizes, the directory of a small store stays small.
#[test]
fn a_small_store_keeps_a_small_directory() {
    let mut harness = Harness::new(4);
    let done = harness.start(|io| async move {
        let config = ReplicaConfig::new("one", "/data".into(), Mode::Safe);
        let replica = Replica::open(io, config).await.expect("it opens");
        for _ in 0..6000 {
            replica.propose(put("k", "v")).await.expect("written");
        }
    });
    let (machine, mut peak) = (harness.machine, 0);
    while done.borrow().is_none() {
        harness.world.run_for(Duration::from_millis(100));
        peak = peak.max(harness.world.used_bytes(machine));
    }
    assert!(peak < 22 << 20, "{peak} bytes for 24 MB of WAL");
}

/// Writes are rejected before the state outgrows its checkpoint reserve. Deletes and compactions
/// are still accepted, and writes resume once they have freed space.
#[test]
fn a_state_beyond_the_reserve_is_refused_until_it_shrinks() {
    let mut harness = Harness::new(32);
    let world_full: Rc<RefCell<bool>> = Rc::default();
    let now_full = world_full.clone();
    let done = harness.start(move |io| async move {
        let written = Rc::default();
        let replica = open(io.clone(), &written).await;
        io.sleep(Duration::from_secs(5)).await;
        *now_full.borrow_mut() = true;
        io.sleep(Duration::from_secs(1)).await;
        let mut count = 0;
        while let Ok(result) = replica.propose(put(&format!("n{count}"), &"v".repeat(8000))).await {
            drop(result);
            count += 1;
            assert!(count < 2000, "a full disk is noticed");
        }
        let refused = replica.propose(put("more", "v")).await;
        assert_eq!(refused.err(), Some(Error::Refuse(Reason::NoSpace)));
        assert!(*written.borrow() > 0, "the whole state fitted in a checkpoint");
        assert!(replica.status().wal.bytes_since_checkpoint < 128 * 1024);
        for index in 0..count {
            replica.propose(delete(&format!("n{index}"))).await.expect("deletes are accepted");
        }
        // Kubernetes compacts only after it has written `compact_rev_key`.
        let op = RequestOp { request: Some(Request::RequestPut(compact_rev_put("1"))) };
        let txn = TxnRequest { success: vec![op], ..TxnRequest::default() };
        replica.propose(Command::Txn(txn)).await.expect("the put of compact_rev_key is accepted");
        let revision = replica.status().revision.0;
        replica.propose(compact(revision, true)).await.expect("compactions are accepted");
        for waited in 0.. {
            if replica.propose(put("more", "v")).await.is_ok() {
                break;
            }
            io.sleep(Duration::from_secs(1)).await;
            assert!(waited < 600, "service never resumes: {:?}", replica.status());
        }
    });
    end_on_a_full_disk(&mut harness, &world_full, 0, &done);
}

/// Deletes are free for the quota but use WAL blocks. On a full disk they must leave the last
/// blocks for the checkpoint record, without which no segment could ever be released.
#[test]
fn deletes_on_a_full_disk_leave_space_for_the_checkpoint_record() {
    let mut harness = Harness::new(37);
    let (filled, values): (Rc<RefCell<bool>>, Values) = Default::default();
    let now_full = filled.clone();
    let done = harness.start(move |io| async move {
        let replica = open(io.clone(), &Rc::default()).await;
        overwrite(&replica, &io, 100, &values).await;
        io.sleep(Duration::from_secs(30)).await;
        *now_full.borrow_mut() = true;
        io.sleep(Duration::from_secs(1)).await;
        for round in 0..20 {
            while replica.propose(put("more", &"v".repeat(4000))).await.is_ok() {}
            for _ in 0..5 {
                let deletes =
                    (0..400).map(|_| replica.submit(delete("gone"), None).expect("admitted"));
                for result in deletes.collect::<Vec<_>>() {
                    // Some deletes time out while there is no space for a checkpoint.
                    let _ = result.await.expect("a result");
                }
            }
            for _ in 0..200 {
                let _ = replica.propose(delete("gone")).await;
            }
            // Each delete is small, but the per-entry WAL overhead adds up.
            let deletes =
                (0..4000).map(|_| replica.submit(delete("gone"), None).expect("admitted"));
            for result in deletes.collect::<Vec<_>>() {
                let _ = result.await.expect("a result");
            }
            let revision = replica.status().revision.0;
            let compacted = replica.propose(compact(revision, true)).await;
            let again = matches!(compacted, Err(Error::Refuse(Reason::Compacted)));
            assert!(again || compacted.is_ok(), "{round}: {compacted:?}, {:?}", replica.status());
            let mut waited = 0;
            while replica.propose(put("more", "v")).await.is_err() {
                io.sleep(Duration::from_secs(1)).await;
                waited += 1;
                assert!(waited < 60, "{round}: service never resumes: {:?}", replica.status());
            }
        }
    });
    end_on_a_full_disk(&mut harness, &filled, 0, &done);
}

/// Each startup needs a new segment, which on a full disk comes out of the checkpoint reserve.
/// However often the process is killed, the next one must start and accept writes.
#[test]
fn kills_on_a_full_disk_leave_a_wal_that_opens() {
    for seed in 39..45 {
        let mut harness = Harness::new(seed);
        let filled: Rc<RefCell<bool>> = Rc::default();
        let now_full = filled.clone();
        let done = harness.start(move |io| async move {
            let replica = open(io.clone(), &Rc::default()).await;
            overwrite(&replica, &io, 100, &Values::default()).await;
            io.sleep(Duration::from_secs(30)).await;
            *now_full.borrow_mut() = true;
            io.sleep(Duration::from_secs(1)).await;
            while replica.propose(put("more", &"v".repeat(4000))).await.is_ok() {}
        });
        end_on_a_full_disk(&mut harness, &filled, 0, &done);
        for run in 0..60_u64 {
            harness.world.crash(harness.machine, CrashKind::Process);
            // The short timeouts kill some runs during startup.
            let time = Duration::from_millis((run % 9).pow(3));
            harness.run(move |io| async move {
                let opened = Replica::open(io.clone(), small());
                let Some(opened) = io.timeout(time, opened).await else { return };
                let replica = opened.unwrap_or_else(|error| panic!("run {run}: {error}"));
                let _ = replica.propose(delete("gone")).await;
            });
        }
        harness.world.crash(harness.machine, CrashKind::Process);
        harness.run(move |io| async move {
            let replica = open(io.clone(), &Rc::default()).await;
            overwrite(&replica, &io, 100, &Values::default()).await;
        });
    }
}

/// The previous checkpoint is kept for a while, in case a program is copying the directory.
/// Meanwhile it is the only space that is reserved for the next checkpoint, and it is too small for
/// a state that has grown. Another program fills the disk at that moment. The member must go on
/// writing checkpoints, also if it is killed before it notices.
#[test]
fn a_disk_that_fills_while_the_previous_checkpoint_waits_stops_nothing() {
    let (kill, power_cut) = (Some(CrashKind::Process), Some(CrashKind::Power));
    for (crash, is_quota) in [(None, false), (None, true), (kill, false), (power_cut, false)] {
        let mut harness = Harness::new(46);
        harness.world.disk_faults(harness.machine, |faults| faults.is_quota = is_quota);
        let is_waiting: Rc<RefCell<bool>> = Rc::default();
        let now_waiting = is_waiting.clone();
        let done = harness.start(move |io| async move {
            let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
            for keys in [0..100, 100..150] {
                for key in keys {
                    replica.propose(put(&format!("n{key}"), &"v".repeat(8000))).await.expect("ok");
                }
                checkpoint(&io, &replica).await;
            }
            io.sleep(Duration::from_secs(1)).await;
            *now_waiting.borrow_mut() = true;
            io.sleep(Duration::from_secs(1)).await;
            require_service(&io, &replica).await;
        });
        assert!(harness.world.run_until(Duration::from_secs(60), |_| *is_waiting.borrow()));
        let names = harness.world.list(harness.machine, "/data".as_ref());
        let count = |suffix| names.iter().filter(|name| name.ends_with(suffix)).count();
        assert_eq!((count(".checkpoint"), count(".reserve")), (2, 0), "{names:?}");
        let capacity = harness.world.used_bytes(harness.machine);
        harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(capacity));
        let Some(crash) = crash else {
            assert!(harness.world.run_until(Duration::from_secs(600), |_| done.borrow().is_some()));
            continue;
        };
        harness.world.crash(harness.machine, crash);
        harness.run(|io| async move {
            let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
            require_service(&io, &replica).await;
        });
    }
}

/// Requires the 150 keys of the test above, and that writes and checkpoints succeed.
async fn require_service(io: &ringbolt_io::Io, replica: &Replica) {
    assert!((0..150).all(|key| value(replica, &format!("n{key}")).is_some()));
    for _ in 0..3 {
        replica.propose(put("more", "v")).await.expect("written");
        checkpoint(io, replica).await;
    }
}

/// The disk space that a large state needed is freed after the state has shrunk.
#[test]
fn disk_use_shrinks_with_the_state() {
    let used = used_while_the_state_shrinks();
    let (large, small) = (used[0], used[used.len() - 1]);
    assert!(small < large / 4, "{large} bytes on the disk, then {small}");
}

/// Samples the disk use at each simulation step while a large state shrinks.
fn used_while_the_state_shrinks() -> Vec<u64> {
    let mut harness = Harness::new(38);
    let large: Rc<RefCell<bool>> = Rc::default();
    let now_large = large.clone();
    let done = harness.start(move |io| async move {
        let replica = open(io.clone(), &Rc::default()).await;
        for key in 0..1500 {
            let text = "v".repeat(8000);
            replica.propose(put(&format!("k{key}"), &text)).await.expect("written");
        }
        io.sleep(Duration::from_secs(30)).await;
        *now_large.borrow_mut() = true;
        io.sleep(Duration::from_secs(1)).await;
        for key in 0..1500 {
            replica.propose(delete(&format!("k{key}"))).await.expect("deleted");
        }
        let revision = replica.status().revision.0;
        replica.propose(compact(revision, true)).await.expect("compacted");
        for _ in 0..20 {
            overwrite(&replica, &io, 50, &Values::default()).await;
            let revision = replica.status().revision.0;
            replica.propose(compact(revision, true)).await.expect("compacted");
        }
        // Gradual deletion is slow here, because its steps scale with the tiny segments.
        io.sleep(Duration::from_secs(120)).await;
    });
    assert!(harness.world.run_until(Duration::from_secs(600), |_| *large.borrow()));
    let mut used = Vec::new();
    let machine = harness.machine;
    assert!(harness.world.run_until(Duration::from_secs(6_000), |world| {
        used.push(world.used_bytes(machine));
        done.borrow().is_some()
    }));
    used
}

/// Segments, checkpoints and reserves are freed in small steps, because freeing a whole file can
/// delay a put by 100 ms.
#[test]
fn space_is_freed_gradually() {
    let used = used_while_the_state_shrinks();
    let freed = used.windows(2).map(|pair| pair[0].saturating_sub(pair[1]));
    // The simulated disk truncates the unused part of a checkpoint's reserve in one step.
    let (steps, whole): (Vec<u64>, Vec<u64>) = freed.partition(|bytes| *bytes <= 32 * 1024);
    assert!(whole.iter().all(|bytes| *bytes < used[0] / 10), "{whole:?} of {}", used[0]);
    let in_steps: u64 = steps.iter().sum();
    assert!(in_steps > used[0] / 4 * 3, "{in_steps} of {} bytes", used[0]);
}

/// On a file system without `fallocate`, reserve files must not accumulate and fill the disk.
#[test]
fn reserve_files_do_not_leak_without_fallocate() {
    let mut harness = Harness::new(37);
    harness.world.disk_faults(harness.machine, |faults| faults.no_allocate = true);
    harness.run(|io| async move {
        let written = Rc::default();
        let replica = open(io.clone(), &written).await;
        for _ in 0..5 {
            overwrite(&replica, &io, 200, &Values::default()).await;
            io.sleep(Duration::from_secs(30)).await;
        }
        assert!(*written.borrow() > 3, "{written:?} checkpoints");
        let names = io.disk().read_dir("/data".as_ref()).await.expect("it is there");
        let kept = names.iter().filter(|name| name.ends_with(".reserve")).count();
        assert!(kept <= 1, "{names:?}");
    });
}

/// Every write occupies a whole WAL block. Tiny writes must be counted at that size, or the WAL
/// would far exceed its threshold before the checkpointer checks it.
#[test]
fn tiny_writes_trigger_a_checkpoint() {
    Harness::new(38).run(|io| async move {
        let written = Rc::default();
        let replica = open(io.clone(), &written).await;
        for _ in 0..300 {
            replica.propose(put("k", "")).await.expect("admitted");
        }
        io.sleep(Duration::from_secs(1)).await;
        assert!(*written.borrow() > 0, "{:?}", replica.status().wal);
    });
}

/// Replayed history counts against the quota until it is removed. Startup must remove it, or the
/// first write to a nearly empty store would raise the NOSPACE alarm.
#[test]
fn compacted_history_does_not_count_against_the_quota_after_startup() {
    Harness::new(55).run(|io| async move {
        let mut state = State::new(StateConfig { quota_bytes: 400_000, ..StateConfig::default() });
        let write = put("k", &"v".repeat(8000));
        for index in 1..=200 {
            let command =
                if index % 2 == 1 { write.clone() } else { compact(index / 2 + 1, false) };
            let at = RaftIndex(u64::try_from(index).expect("small"));
            state.apply(at, Term(1), &command).expect("replayed at startup");
        }
        assert_eq!(state.admit(&write), Err(Reason::NoSpace), "nothing was removed yet");
        remove_compacted(&io, &mut state).await;
        assert_eq!(state.admit(&write), Ok(()));
    });
}
