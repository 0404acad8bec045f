//! `accept_loss` loses only the corrupt entries and the entries that depend on them.

use std::time::Duration;

use ringbolt_io::sim::{CrashKind, Damage};
use ringbolt_io::{AlignedBuffer, Durability, OpenFlags};

use super::corruption::{NO_CHECKPOINT, batches, first_entry, rig_with_wal};
use super::{Rig, directory, entries, open_or_create, tiny};
use crate::types::{RaftIndex, Term};
use crate::wal::format::BLOCK_BYTES;
use crate::wal::manifest::{MANIFEST_FILE, SLOT_BYTES};
use crate::wal::{Checkpoint, Mode, OpenError, Recovered, RepairHints, Wal};

/// The index of the checkpoint.
const COVERED: u64 = 30;
const LAST: u64 = 50;

fn checkpoint() -> Checkpoint {
    Checkpoint { index: RaftIndex(COVERED), term: Term(1), root: 1, file: "c".to_owned() }
}

/// A WAL of many segments with a checkpoint in the middle. The oldest segments were released.
fn rig_with_checkpoint() -> Rig {
    rig_with_appends_of(1)
}

/// As `rig_with_checkpoint`, with `count` entries in each append.
fn rig_with_appends_of(count: u64) -> Rig {
    let mut rig = Rig::new(40);
    rig.world.make_dir(rig.machine, &directory());
    rig.world.make_file(rig.machine, &directory().join("c"), b"a checkpoint");
    rig.run_and_kill(move |io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        for first in (1..=LAST).filter(|index| (index - 1) % count == 0) {
            let indexes = first..=LAST.min(first + count - 1);
            wal.wait_durable(wal.append(entries(indexes.clone()))).await.expect("sound");
            if indexes.contains(&(COVERED + 3)) {
                wal.wait_durable(wal.append_checkpoint(checkpoint())).await.expect("sound");
                wal.release_before(RaftIndex(COVERED + 1));
            }
        }
        io.sleep(Duration::from_secs(1)).await;
        let oldest = wal.gauges().oldest_index.0;
        assert!(count > 1 || (2..COVERED - 3).contains(&oldest), "{oldest}");
    });
    rig
}

/// Runs `accept_loss`. Returns `None` if an injected crash interrupted it.
fn accept(rig: &mut Rig) -> Option<Recovered> {
    rig.run_and_kill(|io| async move {
        let known = RepairHints { checkpoint: Some(checkpoint()), ..NO_CHECKPOINT };
        let opened = Wal::accept_loss(&io, &directory(), tiny(Mode::Safe), &known).await;
        opened.expect("accepted").1
    })
}

/// Asserts that the checkpoint and exactly the entries after it up to `last` were recovered.
fn assert_holds(recovered: &Recovered, last: u64) {
    assert_eq!(recovered.checkpoint, Some(checkpoint()));
    let above = recovered.entries.iter().filter(|entry| entry.index.0 > COVERED);
    assert!(above.eq(&entries(COVERED + 1..=last).entries), "{last}: {:?}", recovered.entries);
}

fn open(rig: &mut Rig) -> Recovered {
    let opened = rig.run_and_kill(|io| async move {
        open_or_create(&io, tiny(Mode::Safe)).await.expect("sound").1
    });
    opened.expect("no crash was injected")
}

/// The first entry lost is the first corrupt one above the checkpoint.
#[test]
fn corruption_below_the_checkpoint_loses_no_entry() {
    for (name, offset, _) in batches(&rig_with_checkpoint()) {
        let mut rig = rig_with_checkpoint();
        let damaged = first_entry(&rig, &name, offset).filter(|index| *index > COVERED);
        let last = damaged.map_or(LAST, |index| index - 1);
        let path = directory().join(name);
        assert!(rig.world.damage(rig.machine, &path, offset + 40, Damage::FlipBit(1)));
        assert_holds(&accept(&mut rig).expect("no crash was injected"), last);
        assert_holds(&open(&mut rig), last);
    }
}

/// The checkpoint is in the middle of an append, so the reader must skip some entries of a batch.
#[test]
fn a_read_only_repair_finds_what_a_repair_keeps() {
    for (name, offset, _) in batches(&rig_with_appends_of(4)) {
        let mut rig = rig_with_appends_of(4);
        let path = directory().join(name);
        assert!(rig.world.damage(rig.machine, &path, offset + 40, Damage::FlipBit(1)));
        let read = rig.run_and_kill(|io| async move {
            let known = RepairHints { checkpoint: Some(checkpoint()), ..NO_CHECKPOINT };
            let opened =
                Wal::open_read_only(&io, &directory(), &tiny(Mode::Safe), Some(&known)).await;
            let (wal, recovered) = opened.expect("it is read");
            let range = RaftIndex(COVERED + 1)..=RaftIndex(LAST);
            wal.reread(&recovered, range, std::convert::identity).collect().await.expect("sound")
        });
        let mut kept = accept(&mut rig).expect("no crash was injected").entries;
        kept.retain(|entry| entry.index.0 > COVERED);
        assert_eq!(read, Some(kept));
    }
}

/// A copy of an earlier batch, written over a later one, must not supersede the entries in between.
#[test]
fn a_misdirected_write_supersedes_no_entry() {
    let locations = batches(&rig_with_checkpoint());
    for three in locations.windows(3).filter(|three| three[0].0 == three[2].0 && three[0].1 > 0) {
        let mut rig = rig_with_checkpoint();
        let (name, from, size) = three[0].clone();
        let (_, to, lost_size) = three[2];
        assert_eq!((size, lost_size), (BLOCK_BYTES, BLOCK_BYTES), "one block each");
        let lost = first_entry(&rig, &name, to).filter(|index| *index > COVERED);
        let last = lost.map_or(LAST, |index| index - 1);
        let from = usize::try_from(from).expect("small");
        let bytes = rig.read_file(&name)[from..from + size].to_vec();
        rig.run_and_kill(move |io| async move {
            let path = directory().join(name);
            let file = io.disk().open(&path, OpenFlags::WAL).await.expect("the file exists");
            let mut buffer = AlignedBuffer::zeroed(BLOCK_BYTES);
            buffer.copy_from_slice(&bytes);
            file.write_at(buffer, to, Durability::Disk).await.0.expect("sound");
        });
        assert_holds(&accept(&mut rig).expect("no crash was injected"), last);
    }
}

/// After a crash at any point of a salvage, the next attempt recovers the same entries.
#[test]
fn a_salvage_survives_a_crash_at_every_operation() {
    for kind in [CrashKind::Process, CrashKind::Power] {
        for count in 1.. {
            let mut rig = rig_with_checkpoint();
            let (name, offset, _) = batches(&rig).swap_remove(1);
            assert!(first_entry(&rig, &name, offset).is_some_and(|index| index < COVERED));
            let path = directory().join(name);
            assert!(rig.world.damage(rig.machine, &path, offset + 40, Damage::FlipBit(1)));
            rig.world.crash_after_ops(rig.machine, count, kind);
            let finished = accept(&mut rig).is_some();
            assert_holds(&accept(&mut rig).expect("no crash was injected"), LAST);
            assert_holds(&open(&mut rig), LAST);
            if finished {
                assert!(count > 60, "only {count} operations");
                break;
            }
        }
    }
}

/// The last batch, above the watermark, is in an unreadable block. If a repair zeroes the block and
/// crashes, the next open must still report the loss. Otherwise it would see only a torn tail and
/// issue that batch's revision again.
#[test]
fn the_loss_is_recorded_before_unreadable_blocks_are_zeroed() {
    for count in 1.. {
        let mut rig = rig_with_wal(false);
        let (name, offset, _) = batches(&rig).pop().expect("the WAL has batches");
        rig.world.disk_faults(rig.machine, |faults| faults.unreadable = vec![(name, offset)]);
        rig.world.crash_after_ops(rig.machine, count, CrashKind::Process);
        let accepted = rig.run_and_kill(|io| async move {
            Wal::accept_loss(&io, &directory(), tiny(Mode::Safe), &NO_CHECKPOINT).await.map(drop)
        });
        let opened = rig.run_and_kill(|io| async move {
            open_or_create(&io, tiny(Mode::Safe)).await.map(|(_, recovered)| recovered.shortened)
        });
        match opened.expect("no crash was injected") {
            Ok(shortened) => assert!(shortened, "after {count} operations"),
            Err(error) => assert!(matches!(error, OpenError::Corrupt(_)), "{error}"),
        }
        if accepted.is_some() {
            assert!(count > 20, "only {count} operations");
            break;
        }
    }
}

/// If the manifest and one segment's start batch are both lost, the earlier segments must not be
/// taken for free ones.
#[test]
fn a_rebuilt_manifest_lists_segments_before_a_lost_start_record() {
    let locations = batches(&rig_with_checkpoint());
    for (name, ..) in locations.into_iter().filter(|(_, offset, _)| *offset == 0) {
        let mut rig = rig_with_checkpoint();
        let manifest = directory().join(MANIFEST_FILE);
        for slot in [0, SLOT_BYTES as u64] {
            assert!(rig.world.damage(rig.machine, &manifest, slot + 20, Damage::FlipBit(1)));
        }
        assert!(rig.world.damage(rig.machine, &directory().join(name), 0, Damage::ZeroBlock));
        assert_holds(&accept(&mut rig).expect("no crash was injected"), LAST);
        assert_holds(&open(&mut rig), LAST);
    }
}
