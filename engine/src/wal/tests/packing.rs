//! `NoFsync` mode packs batches into blocks (W4).

use std::time::Duration;

use ringbolt_io::OpenFlags;
use ringbolt_io::sim::CrashKind;

use super::corruption::NO_CHECKPOINT;
use super::{Rig, directory, entries, open_or_create, tiny};
use crate::types::RaftIndex;
use crate::wal::manifest::MANIFEST_FILE;
use crate::wal::{BLOCK_BYTES, Mode, Wal, WalConfig, preview};

/// A `NoFsync` configuration whose flush interval is so long that it flushes only when a test waits
/// for it.
fn lazy() -> WalConfig {
    WalConfig { flush_interval: Duration::from_secs(10), ..tiny(Mode::NoFsync) }
}

async fn append_singly(wal: &Wal, indexes: std::ops::RangeInclusive<u64>) {
    for index in indexes {
        wal.wait_durable(wal.append(entries(index..=index))).await.expect("sound");
    }
}

/// A packed batch with an entry of 100 bytes takes 256 bytes. After a flush, the next batch starts
/// a new block.
#[test]
fn small_batches_share_a_block_until_a_flush() {
    Rig::new(1).run(|io| async move {
        let (wal, _) = open_or_create(&io, lazy()).await.expect("sound");
        append_singly(&wal, 1..=10).await;
        assert_eq!(wal.position(), (BLOCK_BYTES + 10 * 256) as u64);
        io.sleep(Duration::from_secs(11)).await;
        append_singly(&wal, 11..=11).await;
        assert_eq!(wal.position(), (2 * BLOCK_BYTES + 256) as u64);
    });
}

/// A kill loses no packed batch, and both modes can append after them, in place or in a new
/// segment.
#[test]
fn packed_batches_are_recovered_in_either_mode() {
    let mut rig = Rig::new(2);
    for run in 0..8 {
        let config = if run % 4 == 3 { tiny(Mode::Safe) } else { lazy() };
        rig.run_and_kill(move |io| async move {
            let (wal, recovered) = open_or_create(&io, config).await.expect("sound");
            let last = run * 75;
            assert_eq!(recovered.entries, entries(1..=last).entries, "run {run}");
            assert!(!recovered.may_have_lost() && recovered.torn_tail.is_none());
            append_singly(&wal, last + 1..=last + 75).await;
            if run % 3 == 0 {
                wal.close().await.expect("sound");
            }
        });
    }
}

/// A power loss while a block is being filled keeps everything that was flushed before.
#[test]
fn a_power_loss_spares_the_flushed_batches() {
    for seed in 0..40 {
        let mut rig = Rig::new(seed);
        rig.run(|io| async move {
            let (wal, _) = open_or_create(&io, lazy()).await.expect("sound");
            append_singly(&wal, 1..=21).await;
            io.sleep(Duration::from_secs(11)).await;
            append_singly(&wal, 22..=45).await;
        });
        rig.world.crash(rig.machine, CrashKind::Power);
        rig.run(|io| async move {
            let (_, recovered) = open_or_create(&io, lazy()).await.expect("a torn tail at most");
            let last = recovered.entries.len() as u64;
            assert!(last >= 21, "seed {seed}: {last} entries");
            assert_eq!(recovered.entries, entries(1..=last).entries);
        });
    }
}

/// The segment is truncated shortly after entry `last`, in the middle of a block. A repair must
/// keep all entries up to `last`. Entry 33 is in the segment's last block.
#[test]
fn a_repair_keeps_the_intact_batches_of_a_truncated_block() {
    for (last, is_manifest_lost) in [(3, false), (3, true), (33, false), (33, true)] {
        let mut rig = Rig::new(4);
        rig.run_and_kill(|io| async move {
            let (wal, _) = open_or_create(&io, lazy()).await.expect("sound");
            append_singly(&wal, 1..=33).await;
        });
        let segment = directory().join(&rig.segments()[0]);
        rig.run_and_kill(|io| async move {
            let file = io.disk().open(&segment, OpenFlags::WAL).await.expect("it is there");
            file.truncate(BLOCK_BYTES as u64 + last * 256 + 150).await.expect("sound");
            if is_manifest_lost {
                io.disk().remove(&directory().join(MANIFEST_FILE)).await.expect("sound");
            }
            let previewed = preview(&io, &directory(), &lazy(), &NO_CHECKPOINT).await;
            let previewed = previewed.expect("a preview");
            assert_eq!(previewed.kept, entries(1..=last).entries);
            assert!(previewed.is_end_missing);
            Wal::accept_loss(&io, &directory(), lazy(), &NO_CHECKPOINT).await.expect("accepted");
        });
        rig.run(|io| async move {
            let (_, recovered) = open_or_create(&io, lazy()).await.expect("repaired");
            assert_eq!(recovered.entries, entries(1..=last).entries);
        });
    }
}

/// A reader that has seen the zeros after the last batch misses nothing that is written there.
#[test]
fn a_reader_follows_a_block_that_is_being_filled() {
    Rig::new(3).run(|io| async move {
        let (wal, _) = open_or_create(&io, lazy()).await.expect("sound");
        append_singly(&wal, 1..=3).await;
        let mut reader = wal.reader(RaftIndex(1)).expect("it is there");
        assert_eq!(reader.next().await, Some(entries(1..=3).entries));
        append_singly(&wal, 4..=6).await;
        io.sleep(Duration::from_secs(11)).await;
        append_singly(&wal, 7..=20).await;
        assert_eq!(reader.next().await, Some(entries(4..=20).entries));
        assert_eq!(reader.next().await, None);
    });
}
