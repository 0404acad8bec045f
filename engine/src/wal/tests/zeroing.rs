//! Zeros go ahead of small durable batches, once for each block, and never overlap a batch (W9).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;

use super::sizing::{KIB, batch};
use super::{Rig, open_or_create, tiny};
use crate::types::{RaftIndex, Term};
use crate::wal::{BLOCK_BYTES, Checkpoint, Mode, Wal, WalConfig};

/// What a journaling file system would see of the writes to segments.
#[derive(Default)]
struct Seen {
    blocks: BTreeSet<(PathBuf, u64)>,
    /// Writes that reached a block for the first time, and so would commit the journal.
    commits: usize,
    zeroed_blocks: usize,
    /// Blocks that got zeros though they had been written.
    needless_blocks: usize,
}

fn watched_rig() -> (Rig, Rc<RefCell<Seen>>) {
    let (mut rig, seen) = (Rig::new(1), Rc::<RefCell<Seen>>::default());
    let shared = seen.clone();
    let see = move |path: &Path, offset: u64, bytes: &[u8]| {
        let path = path.to_string_lossy();
        let Some((name, _)) = path.split_once(".wal") else { return };
        let (mut seen, count) = (shared.borrow_mut(), bytes.len() / BLOCK_BYTES);
        let blocks = (offset..).step_by(BLOCK_BYTES).take(count);
        let fresh = blocks.filter(|block| seen.blocks.insert((name.into(), *block))).count();
        seen.commits += usize::from(fresh > 0);
        if bytes.starts_with(&[0; BLOCK_BYTES]) {
            seen.zeroed_blocks += count;
            seen.needless_blocks += count - fresh;
        }
    };
    rig.world.on_write(rig.machine, Rc::new(see));
    (rig, seen)
}

async fn open(io: &Io, mode: Mode, segment_bytes: usize) -> Wal {
    let (segment_bytes_first, segment_bytes_max) = (segment_bytes as u64, segment_bytes as u64);
    let config = WalConfig { segment_bytes_first, segment_bytes_max, ..WalConfig::new(mode) };
    open_or_create(io, config).await.expect("sound").0
}

async fn append_singly(wal: &Wal, indexes: RangeInclusive<u64>, size: usize) {
    for index in indexes {
        wal.wait_durable(wal.append(batch(index, size))).await.expect("sound");
    }
}

/// A burst of large batches gets no zeros. The small batches after it must get them, or each would
/// commit the file system's journal.
#[test]
fn small_batches_after_a_burst_share_journal_commits() {
    for (size, commits) in [(256, 2), (10_000, 6)] {
        let (mut rig, seen) = watched_rig();
        rig.run(move |io| async move {
            let wal = open(&io, Mode::Safe, 2048 * KIB).await;
            append_singly(&wal, 1..=7, 300 * KIB).await;
            assert_eq!(seen.borrow().zeroed_blocks, 0, "zeros would double the burst's bytes");
            append_singly(&wal, 8..=30, size).await;
            let before = seen.borrow().commits;
            append_singly(&wal, 31..=126, size).await;
            assert_eq!(seen.borrow().commits - before, commits);
        });
    }
}

#[test]
fn no_fsync_writes_no_zeros() {
    let (mut rig, seen) = watched_rig();
    rig.run(|io| async move {
        append_singly(&open(&io, Mode::NoFsync, 64 * KIB).await, 1..=40, 3 * KIB).await;
    });
    assert_eq!((seen.borrow().commits > 20, seen.borrow().zeroed_blocks), (true, 0));
}

/// A recycled segment gets no zeros again, whether this process or an earlier one has filled it.
#[test]
fn recycled_segments_get_no_zeros() {
    let (mut rig, seen) = watched_rig();
    for rounds in [0..8, 8..16] {
        rig.run_and_kill(|io| async move {
            let wal = open(&io, Mode::Safe, 64 * KIB).await;
            wal.set_has_followers(false);
            for round in rounds {
                let index = RaftIndex(10 * round + 10);
                append_singly(&wal, index.0 - 9..=index.0, 256).await;
                let record = Checkpoint { index, term: Term(1), root: 0, file: "state".into() };
                wal.wait_durable(wal.append_checkpoint(record)).await.expect("sound");
                wal.release_before(index);
                io.sleep(Duration::from_millis(10)).await;
            }
            wal.close().await.expect("sound");
        });
    }
    let seen = seen.borrow();
    assert!(seen.blocks.len() <= 80, "{} blocks: none was recycled", seen.blocks.len());
    assert_eq!((seen.zeroed_blocks > 0, seen.needless_blocks), (true, 0));
}

/// A spare segment that was filled with zeros instead of being preallocated gets no more.
#[test]
fn filled_segments_get_no_zeros() {
    let (mut rig, seen) = watched_rig();
    rig.world.disk_faults(rig.machine, |faults| faults.no_allocate = true);
    rig.run(|io| async move {
        let wal = open(&io, Mode::Safe, 64 * KIB).await;
        io.sleep(Duration::from_millis(50)).await;
        append_singly(&wal, 1..=15, 256).await;
        let before = seen.borrow().needless_blocks;
        append_singly(&wal, 16..=45, 256).await;
        assert_eq!(seen.borrow().needless_blocks, before);
    });
}

/// W9: appends arrive while zeros are in flight, on a disk that reorders writes. The zeros must not
/// overwrite any of them.
#[test]
fn zeros_never_overtake_a_batch() {
    for seed in 0..4 {
        let mut rig = Rig::new(seed);
        rig.run_and_kill(|io| async move {
            let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            for index in 1..=200 {
                wal.append(batch(index, 20));
                io.sleep(Duration::from_micros(100)).await;
            }
            wal.close().await.expect("sound");
        });
        rig.run(|io| async move {
            let (_, recovered) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
            assert_eq!(recovered.entries.len(), 200);
        });
    }
}
