//! The NOSPACE alarm of a process with a memory limit.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{AlarmRequest, DeleteRangeRequest};

use super::harness::{Harness, compact, config, delete, put};
use crate::auth::Principal;
use crate::error::Reason;
use crate::replica::{MemoryLimit, Mode, Replica, ReplicaConfig};
use crate::state::{Command, State};

/// Half of it is for the stores, which is enough for 20 keys of `fill`.
pub(super) const LIMIT_BYTES: u64 = 512 * 1024;

thread_local! {
    pub(super) static RESIDENT_BYTES: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn limit(bytes: u64) -> Arc<MemoryLimit> {
    Arc::new(MemoryLimit::new(bytes, 0, || RESIDENT_BYTES.get()))
}

async fn open(io: &Io, directory: &str, limit: &Arc<MemoryLimit>) -> Rc<Replica> {
    let (directory, memory_limit) = (directory.into(), Some(limit.clone()));
    let config = ReplicaConfig { directory, memory_limit, ..config(Mode::Safe) };
    Replica::open(io.clone(), config).await.expect("it opens")
}

/// Puts up to `count` keys of 10 kB. Returns how many there were before the alarm.
pub(super) async fn fill(replica: &Replica, count: usize) -> usize {
    for key in 0..count {
        if let Err(error) = replica.propose(put(&key.to_string(), &"x".repeat(10_000))).await {
            assert_eq!(error, Reason::NoSpace.into());
            replica.propose(Command::Nothing).await.expect("it follows the alarm");
            assert!(replica.state().alarms.no_space());
            return key;
        }
    }
    count
}

async fn disarm(replica: &Replica) {
    let Command::Alarm(raise) = State::no_space_alarm(replica.identity().member_id) else {
        unreachable!("an alarm")
    };
    let request = AlarmRequest { action: AlarmAction::Deactivate.into(), ..raise };
    replica.propose(Command::Alarm(request)).await.expect("disarmed");
}

#[test]
fn a_full_store_restarts_and_takes_writes_after_deletes() {
    let mut harness = Harness::new(1);
    harness.run(|io| async move {
        assert_eq!(fill(&*open(&io, "/data", &limit(LIMIT_BYTES)).await, 99).await, 20);
    });
    harness.run(|io| async move {
        let replica = open(&io, "/data", &limit(LIMIT_BYTES)).await;
        disarm(&replica).await;
        assert_eq!(fill(&replica, 99).await, 0, "disarming frees nothing");
        disarm(&replica).await;
        for key in 0..20 {
            replica.propose(delete(&key.to_string())).await.expect("deleted");
        }
        replica.propose(compact(replica.status().revision.0, false)).await.expect("compacted");
        assert!(!replica.state().alarms.no_space());
        assert_eq!(fill(&replica, 10).await, 10);
    });
}

/// The tombstones of long keys take as much memory as the keys, and outlast their own compaction.
/// The full store must accept one more write, so that a later compaction can free them.
#[test]
fn a_store_full_of_tombstones_takes_the_one_write_that_lets_them_go() {
    Harness::new(1).run(|io| async move {
        let limit = limit(2 * LIMIT_BYTES);
        let replica = open(&io, "/data", &limit).await;
        for key in 0..30 {
            replica.propose(put(&format!("{key:x<10000}"), "")).await.expect("written");
        }
        limit.resize(LIMIT_BYTES, 0);
        let all = DeleteRangeRequest { key: "0".into(), range_end: "a".into(), prev_kv: false };
        replica.propose(Command::DeleteRange(all)).await.expect("deleted");
        for written in [1, 10] {
            replica.propose(compact(replica.status().revision.0, true)).await.expect("compacted");
            disarm(&replica).await;
            assert_eq!(fill(&replica, 10).await, written);
        }
    });
}

/// The limit falls for a moment. Only the alarm that this process has raised for it goes away.
#[test]
fn an_alarm_for_memory_ends_with_the_shortage() {
    for (returns_to, meanwhile, stays) in [
        (LIMIT_BYTES, "", false),
        (LIMIT_BYTES * 53 / 100, "", true),
        (LIMIT_BYTES, "an operator raises it too", true),
        (LIMIT_BYTES, "restart", true),
    ] {
        Harness::new(1).run(move |io| async move {
            let limit = limit(LIMIT_BYTES);
            let mut replica = open(&io, "/data", &limit).await;
            assert_eq!(fill(&replica, 10).await, 10);
            limit.resize(LIMIT_BYTES / 4, 0);
            assert_eq!(fill(&replica, 1).await, 0);
            io.sleep(Duration::from_secs(20)).await;
            assert!(replica.state().alarms.no_space());
            if meanwhile == "restart" {
                replica.close().await;
                drop(replica);
                replica = open(&io, "/data", &limit).await;
            } else if !meanwhile.is_empty() {
                let alarm = State::no_space_alarm(replica.identity().member_id);
                let raised = replica.submit_as(Principal::Anonymous, alarm, None);
                raised.expect("queued").await.expect("answered").expect("raised");
            }
            limit.resize(returns_to, 0);
            io.sleep(Duration::from_secs(20)).await;
            assert_eq!(replica.state().alarms.no_space(), stays, "{returns_to} {meanwhile}");
        });
    }
}

#[test]
fn keyspaces_share_the_limit() {
    Harness::new(1).run(|io| async move {
        let limit = limit(LIMIT_BYTES);
        let (one, other) = (open(&io, "/data/a", &limit).await, open(&io, "/data/b", &limit).await);
        assert_eq!((fill(&one, 12).await, fill(&other, 99).await), (12, 7));
    });
}

#[test]
fn memory_outside_the_store_raises_the_alarm_too() {
    Harness::new(1).run(|io| async move {
        let replica = open(&io, "/data", &limit(1 << 30)).await;
        RESIDENT_BYTES.set(960 << 20);
        assert_eq!(fill(&replica, 5).await, 0);
        RESIDENT_BYTES.set(959 << 20);
        disarm(&replica).await;
        assert_eq!(fill(&replica, 5).await, 5);
        RESIDENT_BYTES.set(960 << 20);
        assert!(fill(&replica, 200).await < 200, "it is measured again");
        RESIDENT_BYTES.set(0);
    });
}

#[test]
fn that_alarm_leaves_room_for_the_tombstones_of_all_keyspaces() {
    Harness::new(1).run(|io| async move {
        let limit = limit(1 << 30);
        let (one, other) = (open(&io, "/data/a", &limit).await, open(&io, "/data/b", &limit).await);
        assert_eq!(fill(&one, 10).await, 10);
        RESIDENT_BYTES.set((960 << 20) - 10 * 64);
        assert_eq!(fill(&other, 1).await, 0);
        one.propose(delete("0")).await.expect("deleted");
        disarm(&other).await;
        assert_eq!(fill(&other, 1).await, 1);
        RESIDENT_BYTES.set(0);
    });
}

/// A keyspace that has shrunk writes a checkpoint. Without it, the next start would load all 19
/// keys beside the other keyspace's.
#[test]
fn a_restart_does_not_need_memory_that_another_keyspace_has_taken() {
    for (deleted, taken, loaded) in [(9, 0, 10), (4, 4, 15), (4, 0, 19)] {
        let shared = || Arc::new(MemoryLimit::new(LIMIT_BYTES, 0, || 0).for_keyspaces(4));
        let mut harness = Harness::new(1);
        harness.run(move |io| async move {
            let limit = shared();
            let (one, other) =
                (open(&io, "/data/a", &limit).await, open(&io, "/data/b", &limit).await);
            assert_eq!(fill(&one, 19).await, 19);
            one.checkpointer.force();
            io.sleep(Duration::from_secs(5)).await;
            for key in 0..deleted {
                one.propose(delete(&key.to_string())).await.expect("deleted");
            }
            one.propose(compact(one.status().revision.0, true)).await.expect("compacted");
            assert_eq!(fill(&other, taken).await, taken);
            one.propose(put("a", "")).await.expect("written");
            io.sleep(Duration::from_secs(5)).await;
        });
        harness.run(move |io| async move {
            assert_eq!(open(&io, "/data/a", &shared()).await.state().peak_bytes / 10_000, loaded);
        });
    }
}
