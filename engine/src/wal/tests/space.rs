//! ENOSPC: ordinary writes are refused, the spare segment takes the operations that free space, and
//! writes resume without intervention.

use std::time::Duration;

use super::{Rig, directory, entry, open_or_create, tiny};
use crate::limits::WAL_TAIL_RESERVE_BYTES;
use crate::types::{RaftIndex, Term};
use crate::wal::{Batch, Checkpoint, Mode, Wal, WalConfig};

fn append(wal: &Wal, index: u64) -> crate::wal::Ticket {
    let entries = vec![entry(index, 1, 3_000)];
    wal.append(Batch { entries, ..Batch::default() })
}

/// Fills the disk and checks that writes are refused while one spare segment is left. Space then
/// returns through a checkpoint in one run, and through a larger disk in the other.
#[test]
fn writes_are_refused_before_the_spare_segment_is_used_and_resume() {
    for by_release in [true, false] {
        let mut rig = Rig::new(20);
        // The tiny WAL starts with three 16 KiB segments and its manifest, and leaves 16 KiB.
        rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(76 * 1024));
        let filled = rig.run(|io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            io.sleep(Duration::from_secs(2)).await;
            assert_eq!(wal.gauges().segments_free, 2, "one to use, one in reserve");
            let mut index = 0;
            while wal.admits_write(3_000) {
                index += 1;
                wal.wait_durable(append(&wal, index)).await.expect("sound");
                io.sleep(Duration::from_millis(100)).await;
                assert!(index < 100, "a full disk is noticed");
            }
            assert!(wal.failure().is_none(), "ENOSPC does not stop the WAL");
            assert_eq!(wal.gauges().segments_free, 1, "the spare segment is untouched");
            // Consensus and operations that free space may still append.
            index += 1;
            wal.wait_durable(append(&wal, index)).await.expect("the spare segment takes it");
            assert!(!wal.admits_write(3_000));
            (io, wal, index)
        });
        let (io, wal, index) = filled.expect("no crash was injected");
        if by_release {
            rig.run_more(&io, move |io| async move {
                let (at, term) = (RaftIndex(index), Term(1));
                let file = "checkpoint".to_owned();
                let checkpoint_record = Checkpoint { index: at, term, root: 1, file };
                wal.wait_durable(wal.append_checkpoint(checkpoint_record))
                    .await
                    .expect("the spare segment takes it");
                wal.wait_durable(append(&wal, index + 1))
                    .await
                    .expect("the spare segment takes it");
                wal.release_before(RaftIndex(index + 1));
                io.sleep(Duration::from_secs(3)).await;
                assert!(wal.admits_write(3_000), "{:?}", wal.gauges());
                assert!(wal.gauges().segments_free >= 2, "{:?}", wal.gauges());
            });
        } else {
            rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
            rig.run_more(&io, move |io| async move {
                io.sleep(Duration::from_secs(3)).await;
                assert!(wal.admits_write(3_000), "{:?}", wal.gauges());
                assert!(wal.gauges().segments_free >= 2, "{:?}", wal.gauges());
            });
        }
    }
}

/// An allocation failure is forgotten once the reserve is large enough. When it next has to grow,
/// writes are not refused before a new allocation has been tried.
#[test]
fn a_stale_allocation_failure_does_not_block_writes() {
    let mut rig = Rig::new(23);
    let opened = rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        wal.reserve_checkpoint_space(50_000);
        io.sleep(Duration::from_secs(5)).await;
        assert!(wal.admits_write(1), "{:?}", wal.gauges());
        (io, wal)
    });
    let (io, wal) = opened.expect("no crash was injected");
    let used = rig.world.used_bytes(rig.machine);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(used));
    let refused = rig.run_more(&io, move |io| async move {
        wal.reserve_checkpoint_space(5_000_000);
        io.sleep(Duration::from_secs(5)).await;
        assert!(!wal.admits_write(1), "the next checkpoint has no space");
        wal.reserve_checkpoint_space(50_000);
        io.sleep(Duration::from_secs(5)).await;
        assert!(wal.admits_write(1), "{:?}", wal.gauges());
        (io, wal)
    });
    let (io, wal) = refused.expect("no crash was injected");
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
    rig.run_more(&io, move |_| async move {
        wal.reserve_checkpoint_space(5_000_000);
        assert!(wal.admits_write(1), "no allocation has failed yet");
    });
}

/// If the last segment and the disk are both full, the open must create a segment from the reserve.
/// Otherwise not even operations that free space could be logged, and startup would hang.
#[test]
fn a_full_wal_on_a_full_disk_has_capacity_after_a_clean_shutdown() {
    let mut rig = Rig::new(24);
    let opened = rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        wal.reserve_checkpoint_space(50_000);
        io.sleep(Duration::from_secs(5)).await;
        (io, wal)
    });
    let (io, wal) = opened.expect("no crash was injected");
    let used = rig.world.used_bytes(rig.machine);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(used));
    rig.run_more(&io, |io| async move {
        let mut index = 0;
        while wal.has_capacity(0, 3_000, 0) {
            index += 1;
            wal.wait_durable(append(&wal, index)).await.expect("sound");
            io.sleep(Duration::from_millis(100)).await;
            assert!(index < 100, "a full disk is noticed");
        }
        wal.close().await.expect("a clean shutdown");
    });
    rig.world.crash(rig.machine, ringbolt_io::sim::CrashKind::Process);
    rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        io.sleep(Duration::from_secs(5)).await;
        assert!(wal.has_capacity(0, 1, WAL_TAIL_RESERVE_BYTES), "{:?}", wal.gauges());
    });
}

/// Without any segment, appends stay pending and are written once there is space.
#[test]
fn appends_wait_when_no_segment_is_left() {
    let mut rig = Rig::new(21);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(60 * 1024));
    let filled = rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        io.sleep(Duration::from_secs(2)).await;
        let mut last = append(&wal, 1);
        for index in 2..=20 {
            last = append(&wal, index);
        }
        io.sleep(Duration::from_secs(5)).await;
        assert!(wal.failure().is_none());
        assert!(wal.durable() < last);
        assert!(!wal.admits_write(1));
        (io, wal, last)
    });
    let (io, wal, last) = filled.expect("no crash was injected");
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
    rig.run_more(&io, move |_| async move {
        wal.wait_durable(last).await.expect("space is available again");
        wal.close().await.expect("sound");
    });
    rig.world.crash(rig.machine, ringbolt_io::sim::CrashKind::Power);
    rig.run(|io| async move {
        let (_, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        assert_eq!(recovered.entries.len(), 20);
    });
}

/// W7: if no segment is left and creating one fails for another reason than ENOSPC, the WAL stops,
/// so that pending appends do not wait forever.
#[test]
fn a_broken_disk_stops_a_wal_without_segments() {
    let mut rig = Rig::new(22);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(60 * 1024));
    let filled = rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        io.sleep(Duration::from_secs(2)).await;
        let tickets: Vec<_> = (1..=20).map(|index| append(&wal, index)).collect();
        let last = tickets[19];
        io.sleep(Duration::from_secs(5)).await;
        assert!(wal.failure().is_none() && wal.durable() < last, "the append waits for space");
        (io, wal, last)
    });
    let (io, wal, last) = filled.expect("no crash was injected");
    rig.world.disk_faults(rig.machine, |faults| {
        faults.capacity_bytes = None;
        faults.sync_error_ppm = 1_000_000;
    });
    rig.run_more(&io, move |io| async move {
        io.sleep(Duration::from_secs(5)).await;
        let failure = wal.failure().expect("the WAL stops without a segment");
        assert!(failure.file.to_string_lossy().ends_with(".wal"), "{failure}");
        assert_eq!(wal.wait_durable(last).await, Err(failure));
    });
}

/// An open whose larger segments do not fit the disk fails without harm: with the previous
/// sizes and space for a segment, all entries are recovered.
#[test]
fn an_open_that_fails_with_enospc_loses_nothing() {
    for seed in 0..8 {
        let mut rig = Rig::new(seed);
        rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(60 * 1024));
        let last = rig.run_and_kill(move |io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            io.sleep(Duration::from_secs(2)).await;
            for index in 1..=seed {
                wal.wait_durable(append(&wal, index)).await.expect("sound");
            }
            seed
        });
        let larger = WalConfig {
            segment_bytes_first: 200 * 1024,
            entry_bytes_max: 200 * 1024,
            ..tiny(Mode::Safe)
        };
        for _ in 0..2 {
            let larger = larger.clone();
            let refused =
                rig.run_and_kill(|io| async move { open_or_create(&io, larger).await.err() });
            let text = refused.expect("no crash was injected").expect("ENOSPC").to_string();
            assert!(text.contains("no storage space"), "{text}");
        }
        rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
        let found = rig.run_and_kill(|io| async move {
            let (_, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("as before");
            recovered.entries.last().map_or(0, |entry| entry.index.0)
        });
        assert_eq!(found, last);
    }
}

/// Ordinary writes are refused before the segment list is full, so that the checkpoint record that
/// releases segments can still be appended.
#[test]
fn the_last_list_slots_are_kept_for_freeing_space() {
    let mut rig = Rig::new(24);
    rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        let mut index = 0;
        while wal.admits_write(3_000) {
            index += 1;
            wal.wait_durable(append(&wal, index)).await.expect("sound");
        }
        assert!(wal.has_many_segments(), "a checkpoint was due long before");
        for _ in 0..30 {
            index += 1;
            wal.wait_durable(append(&wal, index)).await.expect("list entries are kept for this");
        }
        let (at, term) = (RaftIndex(index), Term(1));
        let checkpoint_record =
            Checkpoint { index: at, term, root: 1, file: "checkpoint".to_owned() };
        wal.wait_durable(wal.append_checkpoint(checkpoint_record))
            .await
            .expect("list entries are kept for this");
        wal.release_before(RaftIndex(index + 1));
        io.sleep(Duration::from_secs(3)).await;
        assert!(wal.admits_write(3_000) && !wal.has_many_segments(), "{:?}", wal.gauges());
    });
}

/// After the smallest size is raised, released segments below it must not count as
/// spare. Otherwise no new segment would be created and appends would wait forever.
#[test]
fn undersized_segments_do_not_count_as_spare() {
    let mut rig = Rig::new(25);
    rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        for index in 1..=40 {
            wal.wait_durable(append(&wal, index)).await.expect("sound");
        }
        wal.close().await.expect("sound");
    });
    rig.world.crash(rig.machine, ringbolt_io::sim::CrashKind::Process);
    let opened = rig.run(|io| async move {
        let larger = WalConfig {
            segment_bytes_first: 68 * 1024,
            entry_bytes_max: 60 * 1024,
            ..tiny(Mode::Safe)
        };
        let (wal, _) = open_or_create(&io, larger).await.expect("sound");
        let (index, term) = (RaftIndex(40), Term(1));
        let checkpoint_record = Checkpoint { index, term, root: 1, file: "checkpoint".to_owned() };
        wal.wait_durable(wal.append_checkpoint(checkpoint_record)).await.expect("sound");
        io.sleep(Duration::from_secs(2)).await;
        (io, wal)
    });
    let (io, wal) = opened.expect("no crash was injected");
    let used = rig.world.used_bytes(rig.machine);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(used));
    let filled = rig.run_more(&io, |io| async move {
        let tickets: Vec<_> = (41..=200).map(|index| append(&wal, index)).collect();
        let last = tickets[tickets.len() - 1];
        io.sleep(Duration::from_secs(5)).await;
        assert!(wal.durable() < last, "the append waits for space");
        wal.release_before(RaftIndex(41));
        io.sleep(Duration::from_secs(5)).await;
        (wal, last)
    });
    let (wal, last) = filled.expect("no crash was injected");
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
    rig.run_more(&io, move |_| async move {
        wal.wait_durable(last).await.expect("space is available again");
    });
}

/// On a full disk, large unused segments give up space to the checkpoint reserve. Otherwise the
/// checkpoint and all ordinary writes would wait forever.
#[test]
fn unused_segments_shrink_for_the_checkpoint_reserve() {
    let mut rig = Rig::new(26);
    let config = WalConfig { segment_bytes_max: 512 * 1024, ..tiny(Mode::Safe) };
    let again = config.clone();
    let opened = rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, config).await.expect("sound");
        for index in 1..=600 {
            wal.wait_durable(append(&wal, index)).await.expect("sound");
            io.sleep(Duration::from_millis(1)).await;
        }
        let (index, term) = (RaftIndex(600), Term(1));
        let checkpoint_record = Checkpoint { index, term, root: 1, file: "checkpoint".to_owned() };
        wal.wait_durable(wal.append_checkpoint(checkpoint_record)).await.expect("sound");
        wal.release_before(RaftIndex(601));
        io.sleep(Duration::from_secs(2)).await;
        (io, wal)
    });
    let (io, wal) = opened.expect("no crash was injected");
    let used = rig.world.used_bytes(rig.machine);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(used));
    rig.run_more(&io, |io| async move {
        wal.reserve_checkpoint_space(500 * 1024);
        io.sleep(Duration::from_secs(5)).await;
        assert!(wal.admits_write(3_000), "{:?}", wal.gauges());
        assert!(wal.gauges().segments_free >= 2, "{:?}", wal.gauges());
        for index in 601..=603 {
            wal.wait_durable(append(&wal, index)).await.expect("appends continue");
        }
    });
    rig.world.crash(rig.machine, ringbolt_io::sim::CrashKind::Power);
    rig.run(|io| async move {
        let (_, recovered) = open_or_create(&io, again).await.expect("sound");
        assert_eq!(recovered.entries.last().map(|entry| entry.index.0), Some(603));
    });
}

/// Gradual deletion frees the remaining space at once when the disk becomes full.
#[test]
fn a_full_disk_does_not_wait_for_disposal() {
    const BYTES: u64 = 1 << 20;
    let mut rig = Rig::new(9);
    let opened = rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        let path = directory().join("large");
        let mut writer = ringbolt_io::bulk::BulkWriter::create(&io, &path).await.expect("sound");
        writer.write(&vec![0; BYTES.try_into().expect("small")]).await.expect("the disk has space");
        writer.finish().await.expect("the disk has space");
        wal.dispose(&path).await;
        assert_eq!(io.disk().size(&path).await.expect("sound"), None);
        io.sleep(Duration::from_secs(1)).await;
        wal
    });
    let _wal = opened.expect("no crash was injected");
    let used = rig.world.used_bytes(rig.machine);
    assert!(used > BYTES / 2, "{used} bytes");
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(used));
    rig.world.run_for(3 * crate::limits::DISPOSAL_PAUSE);
    assert!(rig.world.used_bytes(rig.machine) < BYTES / 4);
}

/// On a full disk, the open waits briefly for space: a killed process's last write can keep its
/// deleted, unfinished checkpoint allocated.
#[test]
fn an_open_waits_for_space_held_by_a_killed_process() {
    let mut rig = Rig::new(10);
    let run = |io: ringbolt_io::Io| async move {
        let (wal, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.ok()?;
        wal.wait_durable(append(&wal, recovered.entries.len() as u64 + 1)).await.ok()
    };
    rig.run_and_kill(run).flatten().expect("there is space");
    let held = std::path::Path::new("/data/held");
    rig.world.make_file(rig.machine, held, &vec![1; 1 << 16]);
    let used = rig.world.used_bytes(rig.machine);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(used));
    assert!((0..10).any(|_| rig.run_and_kill(run).flatten().is_none()), "segments are used up");
    let reopened = rig.run(|io| async move {
        let file =
            io.disk().open(held, ringbolt_io::OpenFlags::CREATE).await.expect("the file exists");
        let late = io.clone();
        io.spawn("late", async move {
            late.sleep(Duration::from_secs(1)).await;
            file.truncate(0).await.expect("sound");
        });
        run(io).await
    });
    assert!(reopened.flatten().is_some());
}
