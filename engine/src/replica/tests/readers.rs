//! Readers give way to writers, but only if that makes room that is needed.

use std::rc::Rc;
use std::time::Duration;

use prost::Message;
use ringbolt_io::sim::{Bandwidth, MachineId};
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::etcdserverpb::WatchResponse;

use super::cluster::Cluster;
use super::harness::{Harness, compact, config, delete, put};
use super::memory_limit::{RESIDENT_BYTES, fill, limit};
use crate::limits::PIN_STALL_TIME;
use crate::mvcc::{ExportForm, Importer, KeyRange};
use crate::replica::{Export, ExportError, Mode, Replica, ReplicaConfig};
use crate::state::Pin;
use crate::watch::{DirtyQueue, Pull, Spec};

/// Room for about 100 keys of `fill`.
const QUOTA_BYTES: i64 = 1_040_000;
const MOMENT: Duration = Duration::from_millis(50);

async fn open(io: Io, keys: usize) -> Rc<Replica> {
    let config = ReplicaConfig { quota_bytes: QUOTA_BYTES, ..config(Mode::Safe) };
    let replica = Replica::open(io, config).await.expect("it opens");
    fill(&replica, keys).await;
    replica
}

async fn compact_all(replica: &Replica) {
    replica.propose(compact(replica.status().revision.0, false)).await.expect("compacted");
}

/// Writes and compacts each key in turn.
async fn rewrite(replica: &Replica, keys: impl Iterator<Item = usize>) {
    for key in keys {
        replica.propose(put(&key.to_string(), &"y".repeat(10_000))).await.expect("it has room");
        compact_all(replica).await;
    }
}

fn export(replica: &Rc<Replica>) -> Export {
    replica.begin_export(ExportForm::Whole, "test").expect("it begins")
}

fn read(replica: &Replica) -> Pin {
    replica.state().pin(replica.status().revision, MonoTime(u64::MAX))
}

/// A pinned read holds on to all later history, but an export only to what it has to send. So under
/// many writes the read is ended, and the export is not.
#[test]
fn an_export_that_fits_outlasts_a_read_and_any_writes() {
    Harness::new(1).run(|io| async move {
        let replica = open(io, 20).await;
        let (mut export, read) = (export(&replica), read(&replica));
        let hash = replica.state().mvcc.hash_now();
        rewrite(&replica, (0..20).cycle().take(40)).await;
        assert!(read.is_live());
        rewrite(&replica, (0..20).cycle().take(300)).await;
        assert!(!read.is_live());
        let mut importer = Importer::new();
        while let Some(chunk) = export.next_chunk(1).await.expect("it is pinned") {
            importer.feed(&chunk).expect("a valid chunk");
        }
        assert_eq!(importer.finish().expect("a complete stream").hash_now(), hash);
    });
}

#[test]
fn a_stalled_export_goes_first_and_one_that_moves_goes_last() {
    Harness::new(2).run(|io| async move {
        let replica = open(io.clone(), 60).await;
        let stalled = export(&replica);
        rewrite(&replica, 0..20).await;
        io.sleep(PIN_STALL_TIME).await;
        let (mut moving, read) = (export(&replica), read(&replica));
        rewrite(&replica, 20..40).await;
        assert_eq!((moving.step(|_| ()).await, read.is_live()), (Ok(()), true));
        rewrite(&replica, (40..60).chain(0..20)).await;
        assert_eq!(moving.step(|_| ()).await, Err(ExportError::TooSlow));
        assert_eq!(stalled.wait_for(io.sleep(2 * PIN_STALL_TIME)).await, Err(ExportError::TooSlow));
    });
}

#[test]
fn a_nearly_full_store_without_writes_is_saved_through_a_compaction() {
    Harness::new(6).run(|io| async move {
        let replica = open(io.clone(), 45).await;
        fill(&replica, 45).await;
        let mut export = export(&replica);
        compact_all(&replica).await;
        for _ in 0..100 {
            assert_eq!(export.step(|_| ()).await, Ok(()));
            io.sleep(MOMENT).await;
        }
        rewrite(&replica, 0..45).await;
        assert_eq!(export.step(|_| ()).await, Err(ExportError::TooSlow));
    });
}

#[test]
fn an_export_leaves_room_for_the_next_write() {
    Harness::new(7).run(|io| async move {
        let replica = open(io.clone(), 51).await;
        fill(&replica, 51).await;
        assert!(replica.state().db_size_bytes() + 16_000 > QUOTA_BYTES.unsigned_abs());
        let _export = export(&replica);
        compact_all(&replica).await;
        io.sleep(MOMENT).await;
        replica.propose(put("large", &"x".repeat(16_000))).await.expect("it has room");
    });
}

#[test]
fn a_full_store_ends_only_a_stalled_export_that_holds_much() {
    for (deleted, result) in [(1, Ok(())), (50, Err(ExportError::TooSlow))] {
        Harness::new(3).run(move |io| async move {
            let replica = open(io.clone(), 200).await;
            let mut export = export(&replica);
            for key in 0..deleted {
                replica.propose(delete(&key.to_string())).await.expect("deleted");
            }
            compact_all(&replica).await;
            for _ in 0..100 {
                assert_eq!(export.step(|_| ()).await, Ok(()));
                io.sleep(MOMENT).await;
            }
            io.sleep(PIN_STALL_TIME + MOMENT).await;
            assert_eq!(export.step(|_| ()).await, result);
        });
    }
}

/// A read is ended when memory gets short, even though something else takes the memory and no write
/// wakes this keyspace. NOSPACE would begin at 3 MiB.
#[test]
fn a_read_ends_before_the_process_is_full() {
    Harness::new(4).run(|io| async move {
        let (memory_limit, shares_values) = (Some(limit(4 << 20)), false);
        let config = ReplicaConfig { memory_limit, shares_values, ..config(Mode::Safe) };
        let replica = Replica::open(io.clone(), config).await.expect("it opens");
        let read = read(&replica);
        rewrite(&replica, [0; 150].into_iter()).await;
        for (kib, is_live) in [(2000, true), (2500, false), (0, false)] {
            RESIDENT_BYTES.set(kib << 10);
            io.sleep(MOMENT).await;
            assert_eq!(read.is_live(), is_live);
        }
        assert!(replica.status().stored_bytes < 20_000);
    });
}

/// Publishing to the watchers is always behind here, so it loses its pin when writes need the room.
/// The watcher must be told of the events that it has lost.
#[test]
fn late_publishing_gives_way() {
    Harness::new(5).run(|io| async move {
        let config = ReplicaConfig { quota_bytes: QUOTA_BYTES, ..config(Mode::Memory) };
        let replica = Replica::open(io.clone(), config).await.expect("it opens");
        let (hub, queue) = (replica.new_hub(1), Rc::<DirtyQueue>::default());
        let range = KeyRange::everything();
        let spec = Spec { range, prev_kv: false, no_put: false, no_delete: false };
        hub.borrow_mut().create(&queue, 0, spec, None);
        let submit = |_| replica.submit(put("0", &"x".repeat(10_000)), None).expect("queued");
        for receipt in Vec::from_iter((0..90).map(submit)) {
            receipt.await.expect("a result").expect("written");
        }
        for key in 0..30 {
            rewrite(&replica, key..=key).await;
            io.sleep(MOMENT / 100).await;
        }
        io.sleep(MOMENT).await;
        let mut next = 2;
        loop {
            let key = queue.next_dirty().expect("it is told of its loss");
            match hub.borrow_mut().pull(key, &replica.state().mvcc, 1 << 20) {
                Pull::Events { batch, .. } => {
                    let bytes = Vec::from_iter(batch.parts(0..batch.count())).concat();
                    for event in WatchResponse::decode(&bytes[..]).expect("events").events {
                        assert_eq!(event.kv.expect("a put").mod_revision, next);
                        next += 1;
                    }
                }
                Pull::Compacted(_) => break,
                _ => {}
            }
        }
    });
}

/// Writes go on during a slow snapshot to a peer. With 20 keys the snapshot fits beside the writes.
/// With 60 it is aborted, and sent again after them.
#[test]
fn a_slow_snapshot_to_a_peer_stops_no_writes() {
    for keys in [20, 60] {
        let mut cluster = Cluster::stopped(Mode::Memory);
        for member in 0..3 {
            let config = &mut cluster.configs[member];
            (config.quota_bytes, config.shares_values) = (QUOTA_BYTES, false);
            cluster.start(member);
        }
        cluster.wait_until_ready();
        let [leader, behind, _] = cluster.roles();
        cluster.isolate(behind, true);
        cluster.world.run_for(Duration::from_secs(10));
        cluster.run(leader, |it| async move { rewrite(&it, 0..keys).await });
        let bandwidth = Some(Bandwidth { bytes_per_s: 200_000, send_buffer_bytes: 4096 });
        cluster
            .world
            .shape_link(MachineId(leader), MachineId(behind), |it| it.bandwidth = bandwidth);
        cluster.isolate(behind, false);
        cluster.run(leader, |it| async move {
            while !it.state().mvcc.removal_is_blocked() {
                rewrite(&it, 0..1).await;
                it.io.sleep(MOMENT).await;
            }
            rewrite(&it, (0..keys).cycle().take(150)).await;
        });
        cluster.world.run_for(Duration::from_secs(40));
        let [one, other] = [leader, behind].map(|it| cluster.replica(it).state().mvcc.hash_now());
        assert_eq!(one, other);
    }
}
