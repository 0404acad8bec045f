//! W2 after a sparse copy or a reflink: a full disk refuses writes, and neither stops the WAL nor
//! its start.

use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::sim::CrashKind;

use super::{Rig, directory, entry, open_or_create, tiny};
use crate::limits::REFLINK_POLL_INTERVAL;
use crate::space::is_reserve;
use crate::types::{RaftIndex, Term};
use crate::wal::{BLOCK_BYTES, Batch, Checkpoint, Mode, Wal};

const ENTRY_BYTES: usize = 3_000;
/// Long enough for every retry of an allocation.
const SETTLE: Duration = Duration::from_secs(3);

/// A WAL after `count` appends and a clean shutdown or a kill, whose files were then made sparse.
fn sparse_copy(count: u64, is_clean: bool) -> Rig {
    let mut rig = Rig::new(40 + count);
    rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
        wal.reserve_checkpoint_space(20_000);
        for index in 1..=count {
            append(&wal, index).await;
        }
        io.sleep(SETTLE).await;
        if is_clean {
            wal.close().await.expect("a clean shutdown");
        }
    });
    let before = rig.world.used_bytes(rig.machine);
    for name in rig.world.list(rig.machine, &directory()) {
        rig.world.make_sparse(rig.machine, &directory().join(name));
    }
    assert!(rig.world.used_bytes(rig.machine) < before, "the copy has holes");
    rig
}

/// Lets another program fill the disk, except for `bytes`.
fn leave_free(rig: &mut Rig, bytes: u64) {
    let used = rig.world.used_bytes(rig.machine);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(used + bytes));
}

fn open(rig: &mut Rig, count: u64) -> (Io, Wal) {
    let opened = rig.run(|io| async move {
        let (wal, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("it starts");
        assert_eq!(recovered.entries.len() as u64, count);
        io.sleep(SETTLE).await;
        (io, wal)
    });
    opened.expect("no crash was injected")
}

async fn append(wal: &Wal, index: u64) {
    let entries = vec![entry(index, 1, ENTRY_BYTES)];
    let ticket = wal.append(Batch { entries, ..Batch::default() });
    wal.wait_durable(ticket).await.expect("no write meets ENOSPC");
}

/// Fills the disk, and appends after `last` until writes are refused. Returns the last index.
fn write_on_full_disk(rig: &mut Rig, io: &Io, wal: Wal, mut last: u64) -> (Wal, u64) {
    leave_free(rig, 0);
    let written = rig.run_more(io, |io| async move {
        while wal.admits_write(ENTRY_BYTES) {
            last += 1;
            append(&wal, last).await;
            io.sleep(Duration::from_millis(100)).await;
            assert!(last < 200, "a full disk is noticed");
        }
        (wal, last)
    });
    written.expect("no crash was injected")
}

/// Writes a checkpoint record at `last`, so that the segments before it are released.
fn checkpoint(rig: &mut Rig, io: &Io, wal: Wal, last: u64) -> Wal {
    let released = rig.run_more(io, |io| async move {
        let (index, file) = (RaftIndex(last), "checkpoint".to_owned());
        let ticket = wal.append_checkpoint(Checkpoint { index, term: Term(1), root: 1, file });
        wal.wait_durable(ticket).await.expect("no write meets ENOSPC");
        wal.release_before(RaftIndex(last + 1));
        io.sleep(SETTLE).await;
        wal
    });
    released.expect("no crash was injected")
}

/// The disk fills up after the start. Writes go to the active segment, to the spare ones, and
/// after a checkpoint to the sealed ones.
#[test]
fn a_start_allocates_the_holes_of_every_segment() {
    for (count, is_clean) in [(1, true), (1, false), (12, true), (12, false)] {
        let mut rig = sparse_copy(count, is_clean);
        let (io, wal) = open(&mut rig, count);
        let (wal, last) = write_on_full_disk(&mut rig, &io, wal, count);
        assert!(last > count, "the segments had room");
        let wal = checkpoint(&mut rig, &io, wal, last);
        let (_, again) = write_on_full_disk(&mut rig, &io, wal, last);
        assert!(again > last, "the released segments are used again");
    }
}

/// The disk is full at the start, with room for none, some or all of the holes. A start after a
/// kill needs at least one free block, with or without holes. Writes resume when there is space,
/// and avoid the holes.
#[test]
fn a_start_on_a_full_disk_replaces_the_segments_that_keep_holes() {
    for (count, is_clean) in [(1, true), (1, false), (12, true), (12, false)] {
        for blocks in u64::from(!is_clean)..48 {
            let mut rig = sparse_copy(count, is_clean);
            leave_free(&mut rig, blocks * BLOCK_BYTES as u64);
            let (io, wal) = open(&mut rig, count);
            let (wal, last) = write_on_full_disk(&mut rig, &io, wal, count);
            rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
            rig.world.run_for(SETTLE);
            let (wal, resumed) = write_on_full_disk(&mut rig, &io, wal, last);
            assert!(resumed > last, "writes resume after a start with {blocks} free blocks");
            let wal = checkpoint(&mut rig, &io, wal, resumed);
            let (_, last) = write_on_full_disk(&mut rig, &io, wal, resumed);
            rig.world.crash(rig.machine, CrashKind::Power);
            rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
            rig.run(|io| async move {
                let (_, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
                let in_log = recovered.entries.last().map(|entry| entry.index);
                assert_eq!(in_log.unwrap_or(RaftIndex(resumed)), RaftIndex(last));
            });
        }
    }
}

/// A running WAL on a file system with reflinks. It has reused its segments, so that the unused
/// ones have written blocks too. Also returns its last index.
fn with_reused_segments() -> (Rig, Io, Wal, u64) {
    const COUNT: u64 = 24;
    let mut rig = Rig::new(39);
    rig.world.disk_faults(rig.machine, |faults| faults.has_reflinks = true);
    let (io, wal) = open(&mut rig, 0);
    let written = rig.run_more(&io, |_| async move {
        wal.reserve_checkpoint_space(20_000);
        for index in 1..=COUNT {
            append(&wal, index).await;
        }
        wal
    });
    let wal = checkpoint(&mut rig, &io, written.expect("no crash was injected"), COUNT);
    (rig, io, wal, COUNT)
}

/// Lets a copy share the blocks of every file that has been written to. Returns the names of the
/// reserve files.
fn reflink_all(rig: &mut Rig) -> Vec<String> {
    let names = rig.world.list(rig.machine, &directory());
    let written = names.iter().filter(|name| !name.ends_with(".headroom"));
    written.for_each(|name| rig.world.reflink(rig.machine, &directory().join(name)));
    names.into_iter().filter(|name| is_reserve(name)).collect()
}

/// The disk fills up after each of two copies, with and without a restart after the copy.
#[test]
fn files_that_share_blocks_with_a_copy_are_replaced() {
    for restarts in [false, true] {
        let (mut rig, mut io, mut wal, mut last) = with_reused_segments();
        for _ in 0..2 {
            let reserves = reflink_all(&mut rig);
            if restarts {
                rig.run_more(&io, |_| async move { wal.close().await.expect("a clean shutdown") });
                rig.world.crash(rig.machine, CrashKind::Process);
                (io, wal) = reopen(&mut rig);
            }
            rig.world.run_for(2 * REFLINK_POLL_INTERVAL);
            let names = rig.world.list(rig.machine, &directory());
            assert!(reserves.len() == 1 && !names.contains(&reserves[0]), "{names:?}");
            assert!(wal.gauges().reserve_bytes > 20_000);
            let before = last;
            (wal, last) = write_on_full_disk(&mut rig, &io, wal, last);
            assert!(last > before, "the new segments had room");
            wal = checkpoint(&mut rig, &io, wal, last);
            (wal, last) = write_on_full_disk(&mut rig, &io, wal, last);
            rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
            rig.world.run_for(SETTLE);
        }
    }
}

fn reopen(rig: &mut Rig) -> (Io, Wal) {
    let opened = rig.run(|io| async move {
        let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("it starts");
        (io, wal)
    });
    opened.expect("no crash was injected")
}

/// The disk has no room for other files. The WAL starts, and takes writes when there is space.
#[test]
fn a_start_on_a_full_disk_survives_shared_blocks() {
    for blocks in [0, 4, 5, 8, 20] {
        let (mut rig, _, _, count) = with_reused_segments();
        rig.world.crash(rig.machine, CrashKind::Process);
        reflink_all(&mut rig);
        leave_free(&mut rig, blocks * BLOCK_BYTES as u64);
        let (io, wal) = reopen(&mut rig);
        rig.world.run_for(SETTLE);
        let (wal, last) = write_on_full_disk(&mut rig, &io, wal, count);
        rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = None);
        rig.world.run_for(SETTLE);
        let (_, resumed) = write_on_full_disk(&mut rig, &io, wal, last);
        assert!(resumed > last, "writes resume after a start with {blocks} free blocks");
    }
}

/// The manifest is shared too, so even replacing the segments takes a free block.
#[test]
fn a_disk_that_fills_right_after_a_copy_does_not_stop_an_idle_wal() {
    for has_headroom in [true, false] {
        let (mut rig, _, wal, _) = with_reused_segments();
        rig.world.run_for(SETTLE);
        for name in rig.world.list(rig.machine, &directory()) {
            if name.ends_with(".headroom") && !has_headroom {
                rig.world.delete_tree(rig.machine, &directory().join(name));
            }
        }
        reflink_all(&mut rig);
        leave_free(&mut rig, 0);
        rig.world.run_for(3 * REFLINK_POLL_INTERVAL);
        assert!(wal.failure().is_none(), "headroom: {has_headroom}");
    }
}
