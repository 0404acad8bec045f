//! Corruption in every part of a WAL. At or below the watermark, the open fails with the location
//! and changes no file. Above it, the tail is dropped.

use std::time::Duration;

use ringbolt_io::sim::{CrashKind, Damage};

use super::{IDENTITY, Rig, directory, entries, open_or_create, tiny};
use crate::types::{RaftIndex, Revision, Term};
use crate::wal::files::remove_if_exists;
use crate::wal::format::{BLOCK_BYTES, decode, peek};
use crate::wal::manifest::{MANIFEST_FILE, Manifest, SLOT_BYTES};
use crate::wal::{Batch, Checkpoint, Identity, Mode, OpenError, Recovered, RepairHints, Wal};

/// A WAL of several segments after a power loss. If `idle`, the manifest's watermark covers all
/// batches; otherwise no watermark covers the last one.
pub(super) fn rig_with_wal(idle: bool) -> Rig {
    let mut rig = Rig::new(30);
    for (first, last) in [(1, 12), (13, 21)] {
        rig.run(move |io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            for index in first..=last {
                let ticket = wal.append(entries(index..=index));
                wal.wait_durable(ticket).await.expect("sound");
            }
            if idle {
                io.sleep(Duration::from_secs(1)).await;
            }
        });
        rig.world.crash(rig.machine, CrashKind::Power);
    }
    rig
}

fn manifest_of(rig: &Rig) -> Manifest {
    let bytes = rig.read_file(MANIFEST_FILE);
    let manifest_file =
        bytes.chunks(SLOT_BYTES).filter_map(|slot| Manifest::decode(slot).ok()?.ok());
    manifest_file.max_by_key(|manifest| manifest.serial).expect("one slot is valid")
}

/// File name, offset and size of every batch, in order.
pub(super) fn batches(rig: &Rig) -> Vec<(String, u64, usize)> {
    let mut locations = Vec::new();
    for listed in manifest_of(rig).segments {
        let name = format!("{:08}.wal", listed.number);
        let bytes = rig.read_file(&name);
        let mut offset = 0;
        while let Ok(peeked) = peek(&bytes[offset..]) {
            if peeked.header.salt != listed.salt {
                break;
            }
            locations.push((name.clone(), offset as u64, peeked.size));
            offset += peeked.size;
            if offset == bytes.len() {
                break;
            }
        }
    }
    locations
}

/// The index of the first entry in the batch at `offset`.
pub(super) fn first_entry(rig: &Rig, name: &str, offset: u64) -> Option<u64> {
    let bytes = &rig.read_file(name)[usize::try_from(offset).expect("small")..];
    let size = peek(bytes).expect("a batch").size;
    let batch = decode(&bytes[..size]).expect("the batch is intact");
    batch.records.iter().find_map(|record| Some(record.entry()?.index.0))
}

fn open(rig: &mut Rig) -> Result<Recovered, OpenError> {
    let opened = rig.run_and_kill(|io| async move {
        open_or_create(&io, tiny(Mode::Safe)).await.map(|(_, recovered)| recovered)
    });
    opened.expect("no crash was injected")
}

fn expect_corruption(rig: &mut Rig) -> crate::Corruption {
    match open(rig) {
        Err(OpenError::Corrupt(corruption)) => corruption,
        other => panic!("not refused: {other:?}"),
    }
}

/// A flipped bit in any region of a batch (magic, version, checksums, header fields, records,
/// padding) fails the open with the batch's file and offset, and does so again on a retry.
#[test]
fn corruption_below_the_watermark_fails_the_open() {
    let mut rig = rig_with_wal(true);
    let locations = batches(&rig);
    assert!(locations.len() > 20, "{locations:?}");
    let regions = [0, 4, 6, 8, 12, 16, 24, 40, 48, 56, 64, 72, 80, 96, 120, 128, 140, 300, 4095];
    for (count, (name, offset, size)) in locations.iter().enumerate() {
        // Test all regions of some batches, and two regions of the others.
        let all = count % 7 == 0 || count + 1 == locations.len();
        let from = if all { 0 } else { count % (regions.len() - 1) };
        for region in &regions[from..if all { regions.len() } else { from + 2 }] {
            assert!(region < size);
            let at = offset + *region as u64;
            let path = directory().join(name);
            assert!(rig.world.damage(rig.machine, &path, at, Damage::FlipBit(3)));
            let before: Vec<_> = rig.segments().iter().map(|name| rig.read_file(name)).collect();
            let corruption = expect_corruption(&mut rig);
            assert_eq!((&corruption.file, corruption.offset), (&path, *offset), "{corruption}");
            assert_eq!(expect_corruption(&mut rig), corruption);
            let after: Vec<_> = rig.segments().iter().map(|name| rig.read_file(name)).collect();
            assert!(before == after, "nothing was changed");
            // Flipping the bit back restores the WAL.
            assert!(rig.world.damage(rig.machine, &path, at, Damage::FlipBit(3)));
        }
    }
    assert_eq!(open(&mut rig).expect("the WAL is intact again").entries.len(), 21);
}

/// A zeroed batch below the watermark is corruption, not the end of the WAL.
#[test]
fn zeroed_blocks_below_the_watermark_fail_the_open() {
    let locations = batches(&rig_with_wal(true));
    for (name, offset, _) in locations.iter().step_by(4) {
        let mut rig = rig_with_wal(true);
        let path = directory().join(name);
        assert!(rig.world.damage(rig.machine, &path, *offset, Damage::ZeroBlock));
        let corruption = expect_corruption(&mut rig);
        assert_eq!((corruption.file, corruption.offset), (path, *offset));
    }
}

/// Only the last batch can be a torn tail: every other is covered by a later batch's watermark.
#[test]
fn corruption_above_the_watermark_is_a_torn_tail() {
    let mut rig = rig_with_wal(false);
    let mut locations = batches(&rig);
    let (name, offset, _) = locations.pop().expect("the WAL has batches");
    assert!(offset > BLOCK_BYTES as u64, "a start would share the write of the last batch");
    for (name, offset, _) in locations {
        let path = directory().join(name);
        assert!(rig.world.damage(rig.machine, &path, offset + 40, Damage::FlipBit(0)));
        assert_eq!(expect_corruption(&mut rig).offset, offset);
        assert!(rig.world.damage(rig.machine, &path, offset + 40, Damage::FlipBit(0)));
    }
    let path = directory().join(name);
    assert!(rig.world.damage(rig.machine, &path, offset + 40, Damage::FlipBit(0)));
    let recovered = open(&mut rig).expect("a torn tail");
    assert_eq!(recovered.entries, entries(1..=20).entries);
    let cut = recovered.torn_tail.expect("the torn tail is reported");
    assert_eq!((cut.file, cut.offset), (path, offset));
    assert_eq!(open(&mut rig).expect("sound").entries.len(), 20, "the torn tail stays dropped");
}

/// If the last batch has an intact header, corruption below its watermark still fails the open.
#[test]
fn the_watermark_of_a_torn_batch_still_counts() {
    let mut rig = rig_with_wal(false);
    let mut locations = batches(&rig);
    let (name, last, _) = locations.pop().expect("the WAL has batches");
    let (_, before, _) = locations.pop().expect("the WAL has several batches");
    let path = directory().join(name);
    assert!(rig.world.damage(rig.machine, &path, before + 140, Damage::FlipBit(0)));
    assert!(rig.world.damage(rig.machine, &path, last + 140, Damage::FlipBit(0)));
    assert_eq!(expect_corruption(&mut rig).offset, before);
}

/// A missing or truncated segment is corruption, and so is a missing manifest.
#[test]
fn missing_files_fail_the_open() {
    let names = ["00000001.wal", "00000002.wal", MANIFEST_FILE];
    for name in names {
        let mut rig = rig_with_wal(true);
        let path = directory().join(name);
        let gone = path.clone();
        rig.run_and_kill(
            |io| async move { io.disk().remove(&gone).await.expect("the file exists") },
        );
        let corruption = expect_corruption(&mut rig);
        assert_eq!(corruption.file, path, "{corruption}");
        let short = path.clone();
        let mut rig = rig_with_wal(true);
        rig.run_and_kill(|io| async move {
            let file = io.disk().open(&short, ringbolt_io::OpenFlags::WAL).await.expect("there");
            file.truncate(4096).await.expect("the test owns the file");
            file.sync().await.expect("sound");
        });
        match name {
            MANIFEST_FILE => assert_eq!(open(&mut rig).expect("one slot").entries.len(), 21),
            _ => assert_eq!(expect_corruption(&mut rig).file, path),
        }
    }
}

/// One corrupt manifest slot loses no data; two fail the open.
#[test]
fn one_manifest_slot_is_enough() {
    for slot in 0..2u64 {
        let mut rig = Rig::new(31);
        rig.run_and_kill(|io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            for index in 1..=15 {
                let ticket = wal.append(entries(index..=index));
                wal.wait_durable(ticket).await.expect("sound");
            }
            wal.reserve_revisions(Revision(5)).await.expect("sound");
        });
        let path = directory().join(MANIFEST_FILE);
        let offset = slot * SLOT_BYTES as u64 + 30;
        assert!(rig.world.damage(rig.machine, &path, offset, Damage::FlipBit(1)));
        let recovered = open(&mut rig).expect("the other slot is valid");
        assert_eq!(recovered.entries.len(), 15);
        assert_eq!(recovered.revision_ceiling, Revision(1 << 20));
        for slot in 0..2u64 {
            let offset = slot * SLOT_BYTES as u64 + 30;
            assert!(rig.world.damage(rig.machine, &path, offset, Damage::FlipBit(1)));
        }
        assert_eq!(expect_corruption(&mut rig).file, path);
    }
}

/// An idle WAL writes its watermark to both slots, so corruption of the last batch is detected even
/// if either slot is lost.
#[test]
fn either_slot_holds_the_watermark_of_an_idle_wal() {
    let mut rig = rig_with_wal(true);
    let (name, last, _) = batches(&rig).pop().expect("the WAL has batches");
    let (batch, manifest) = (directory().join(name), directory().join(MANIFEST_FILE));
    assert!(rig.world.damage(rig.machine, &batch, last + 40, Damage::FlipBit(3)));
    for slot in [0, SLOT_BYTES as u64] {
        assert!(rig.world.damage(rig.machine, &manifest, slot + 20, Damage::FlipBit(1)));
        assert_eq!(expect_corruption(&mut rig).offset, last);
        assert!(rig.world.damage(rig.machine, &manifest, slot + 20, Damage::FlipBit(1)));
    }
}

/// An unreadable block, even past the end of the WAL, is reported as corruption with its offset.
/// `accept_loss` repairs it, also when manifest slots are unreadable too.
#[test]
fn an_unreadable_block_can_be_repaired() {
    let mut rig = rig_with_wal(true);
    let (name, last, size) = batches(&rig).pop().expect("the WAL has batches");
    let past_end = last + size as u64;
    rig.world.disk_faults(rig.machine, |faults| {
        faults.unreadable =
            vec![(name.clone(), past_end), (MANIFEST_FILE.to_owned(), SLOT_BYTES as u64)];
    });
    let refused = expect_corruption(&mut rig);
    assert_eq!((refused.file, refused.offset), (directory().join(&name), past_end));
    // First with one manifest slot unreadable, then with both.
    for slots in [1..2, 0..2] {
        rig.world.disk_faults(rig.machine, |faults| {
            let slots = slots.map(|slot| (MANIFEST_FILE.to_owned(), slot * SLOT_BYTES as u64));
            faults.unreadable = slots.chain([(name.clone(), past_end)]).collect();
        });
        rig.run_and_kill(|io| async move {
            let opened =
                Wal::accept_loss(&io, &directory(), tiny(Mode::Safe), &NO_CHECKPOINT).await;
            let (_, recovered) = opened.expect("the repair succeeds");
            assert_eq!(recovered.entries.len(), 21);
        });
        assert_eq!(open(&mut rig).expect("sound").entries.len(), 21);
    }
}

/// `accept_loss` drops the entries from the corrupt one on, reports the loss until the fence, and
/// leaves a usable WAL. A corrupt start batch has no entries and so loses none.
#[test]
fn accept_loss_keeps_the_entries_before_the_corruption() {
    let locations = batches(&rig_with_wal(true));
    for (name, offset, _) in locations {
        let mut rig = rig_with_wal(true);
        let path = directory().join(&name);
        let kept = first_entry(&rig, &name, offset).map_or(21, |lost| lost - 1);
        assert!(rig.world.damage(rig.machine, &path, offset + 8, Damage::FlipBit(1)));
        expect_corruption(&mut rig);
        rig.run_and_kill(move |io| async move {
            let (_, recovered) =
                Wal::accept_loss(&io, &directory(), tiny(Mode::Safe), &NO_CHECKPOINT)
                    .await
                    .expect("accepted");
            assert!(recovered.shortened && recovered.may_have_lost());
            assert_eq!(recovered.entries, entries(1..=kept).entries);
        });
        rig.run_and_kill(move |io| async move {
            let (wal, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            assert!(recovered.shortened, "until the fence");
            assert_eq!(recovered.entries, entries(1..=kept).entries);
            let next = kept + 1;
            wal.wait_durable(wal.append(entries(next..=next + 30))).await.expect("sound");
            wal.record_fence().await.expect("sound");
        });
        let recovered = open(&mut rig).expect("sound");
        assert!(!recovered.shortened);
        assert_eq!(recovered.entries, entries(1..=kept + 31).entries);
    }
}

/// Entry data that is a copy of a real batch is not mistaken for one.
#[test]
fn an_entry_that_looks_like_a_batch_is_data() {
    let mut rig = Rig::new(32);
    rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        wal.wait_durable(wal.append(entries(1..=1))).await.expect("sound");
    });
    let copied = rig.read_file("00000001.wal")[BLOCK_BYTES..2 * BLOCK_BYTES].to_vec();
    rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        let mut entry = entries(2..=2).entries.remove(0);
        entry.data = copied[..4_000].to_vec().into();
        let ticket = wal.append(Batch { entries: vec![entry], ..Batch::default() });
        wal.wait_durable(ticket).await.expect("sound");
    });
    assert_eq!(open(&mut rig).expect("sound").entries.len(), 2);
}

/// Returns a fixed identity for a WAL repair. These tests never cast a Raft vote, so the identity
/// cannot be derived from the WAL's last vote.
fn fixed_identity(_voted_for: u64) -> Identity {
    IDENTITY
}

pub(super) const NO_CHECKPOINT: RepairHints<'static> =
    RepairHints { identity: &fixed_identity, checkpoint: None, revision: Revision(0) };

/// Without a valid manifest the open fails. `accept_loss` rebuilds it and loses no entry.
#[test]
fn accept_loss_rebuilds_a_lost_manifest() {
    for gone in [true, false] {
        let mut rig = rig_with_wal(true);
        let path = directory().join(MANIFEST_FILE);
        let place = path.clone();
        rig.run_and_kill(move |io| async move {
            if gone {
                io.disk().remove(&place).await.expect("the file exists");
                io.disk().sync_dir(&directory()).await.expect("sound");
            }
        });
        for slot in [0, SLOT_BYTES as u64].into_iter().filter(|_| !gone) {
            assert!(rig.world.damage(rig.machine, &path, slot + 20, Damage::FlipBit(1)));
        }
        let corruption = expect_corruption(&mut rig);
        assert_eq!((&corruption.file, corruption.offset), (&path, 0), "{corruption}");
        rig.run_and_kill(|io| async move {
            let opened =
                Wal::accept_loss(&io, &directory(), tiny(Mode::Safe), &NO_CHECKPOINT).await;
            let (wal, recovered) = opened.expect("the manifest is rebuilt");
            assert_eq!(recovered.entries, entries(1..=21).entries);
            assert!(recovered.shortened && recovered.revision_ceiling == Revision(0));
            wal.close().await.expect("sound");
        });
        let recovered = open(&mut rig).expect("the WAL is intact again");
        assert_eq!(recovered.entries.len(), 21);
        assert!(recovered.shortened, "until the fence");
    }
}

/// The rebuild does not mistake earlier generations of recycled segments for current data.
#[test]
fn a_lost_manifest_is_rebuilt_over_recycled_segments() {
    let mut rig = Rig::new(37);
    let (first, last) = rig
        .run_and_kill(|io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            for index in 1..=60 {
                wal.wait_durable(wal.append(entries(index..=index))).await.expect("sound");
                if index % 10 == 0 {
                    let (at, file) = (RaftIndex(index), "c".to_owned());
                    let checkpoint_record = Checkpoint { index: at, term: Term(1), root: 1, file };
                    let ticket = wal.append_checkpoint(checkpoint_record);
                    wal.wait_durable(ticket).await.expect("sound");
                    wal.release_before(RaftIndex(index + 1));
                    io.sleep(Duration::from_millis(200)).await;
                }
            }
            (wal.gauges().oldest_index, 60)
        })
        .expect("no crash was injected");
    assert!(first > RaftIndex(10), "segments were released");
    let path = directory().join(MANIFEST_FILE);
    for slot in [0, SLOT_BYTES as u64] {
        assert!(rig.world.damage(rig.machine, &path, slot + 20, Damage::FlipBit(1)));
    }
    expect_corruption(&mut rig);
    rig.run_and_kill(move |io| async move {
        let opened = Wal::accept_loss(&io, &directory(), tiny(Mode::Safe), &NO_CHECKPOINT).await;
        let (_, recovered) = opened.expect("the manifest is rebuilt");
        assert_eq!(
            recovered.checkpoint.map(|checkpoint_record| checkpoint_record.index),
            Some(RaftIndex(60))
        );
        assert_eq!(recovered.entries.last().map(|entry| entry.index), Some(RaftIndex(last)));
    });
}

/// A WAL that has released its first entries and lost its only checkpoint record cannot be
/// repaired. The error must not suggest `--accept-loss` again.
#[test]
fn losing_the_only_checkpoint_record_is_unrecoverable() {
    let mut rig = Rig::new(38);
    rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        for index in 1..=40 {
            wal.wait_durable(wal.append(entries(index..=index))).await.expect("sound");
        }
        let (index, term, file) = (RaftIndex(40), Term(1), "c".to_owned());
        let ticket = wal.append_checkpoint(Checkpoint { index, term, root: 1, file });
        wal.wait_durable(ticket).await.expect("sound");
        wal.release_before(RaftIndex(41));
        io.sleep(Duration::from_secs(1)).await;
        assert!(wal.gauges().oldest_index > RaftIndex(1), "segments were released");
    });
    let (name, checkpoint_record, _) = batches(&rig).pop().expect("the WAL has batches");
    let path = directory().join(name);
    assert!(rig.world.damage(rig.machine, &path, checkpoint_record + 140, Damage::FlipBit(3)));
    assert_eq!(expect_corruption(&mut rig).offset, checkpoint_record);
    let accepted = rig.run_and_kill(|io| async move {
        // Remove the released first segment. Until it is reused, a repair could still read the
        // first entries from it.
        remove_if_exists(&io, &directory().join("00000001.wal")).await.expect("a healthy disk");
        Wal::accept_loss(&io, &directory(), tiny(Mode::Safe), &NO_CHECKPOINT).await.err()
    });
    let error = accepted.expect("no crash was injected").expect("refused");
    assert!(matches!(error, OpenError::Unrecoverable(_)), "{error}");
    assert!(!error.to_string().contains("--accept-loss"), "{error}");
}

/// A WAL without a manifest is not taken for an interrupted `create`, even if block 0 is zeroed.
#[test]
fn a_wal_without_manifest_and_start_record_is_not_overwritten() {
    let mut rig = Rig::new(38);
    rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        wal.wait_durable(wal.append(entries(1..=3))).await.expect("sound");
        io.disk().remove(&directory().join(MANIFEST_FILE)).await.expect("the file exists");
        io.disk().sync_dir(&directory()).await.expect("sound");
    });
    let path = directory().join("00000001.wal");
    assert!(rig.world.damage(rig.machine, &path, 0, Damage::ZeroBlock));
    rig.world.make_file(rig.machine, &directory().join("00000009.wal.partial"), b"begun");
    let names = rig.world.list(rig.machine, &directory());
    let before = rig.read_file("00000001.wal");
    assert_eq!(expect_corruption(&mut rig).file, directory().join(MANIFEST_FILE));
    assert!(before == rig.read_file("00000001.wal"), "nothing was changed");
    assert_eq!(rig.world.list(rig.machine, &directory()), names, "nothing was removed");
}

/// Truncating a segment just above the watermark loses an acknowledged batch. `accept_loss` must
/// report that too, so that no revision is issued twice.
#[test]
fn an_accepted_loss_above_the_watermark_is_reported() {
    let mut rig = rig_with_wal(false);
    let (name, offset, _) = batches(&rig).pop().expect("the WAL has batches");
    let path = directory().join(name);
    rig.run_and_kill(move |io| async move {
        let how = ringbolt_io::OpenFlags::WAL;
        let file = io.disk().open(&path, how).await.expect("the file exists");
        file.truncate(offset).await.expect("the test owns the file");
        file.sync().await.expect("sound");
    });
    expect_corruption(&mut rig);
    rig.run_and_kill(|io| async move {
        let opened = Wal::accept_loss(&io, &directory(), tiny(Mode::Safe), &NO_CHECKPOINT).await;
        let (_, recovered) = opened.expect("accepted");
        assert_eq!(recovered.entries.len(), 20);
        assert!(recovered.may_have_lost());
    });
}

/// An old copy is laid over the directory. The segments that the copy lacks hold the later writes,
/// so the open must fail and leave them in place.
#[test]
fn segments_after_an_old_copy_are_not_deleted() {
    let mut rig = rig_with_wal(true);
    let names = rig.segments().into_iter().chain([MANIFEST_FILE.to_owned()]);
    let copy: Vec<_> = names.map(|name| (directory().join(&name), rig.read_file(&name))).collect();
    rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        for index in 22..=60 {
            wal.wait_durable(wal.append(entries(index..=index))).await.expect("sound");
        }
    });
    rig.world.crash(rig.machine, CrashKind::Power);
    for (path, bytes) in copy {
        rig.world.make_file(rig.machine, &path, &bytes);
    }
    let before = rig.segments();
    let error = rig.run(|io| async move { open_or_create(&io, tiny(Mode::Safe)).await.err() });
    assert!(error.flatten().is_some_and(|error| error.to_string().contains("an older copy")));
    assert_eq!(rig.segments(), before);
}
