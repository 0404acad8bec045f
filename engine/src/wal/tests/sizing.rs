//! Segment sizes adapt to the load: there is a segment for any entry that the disk can hold.

use std::time::Duration;

use ringbolt_io::sim::CrashKind;

use super::{Rig, directory, entry, open_or_create, tiny};
use crate::types::{RaftIndex, Term};
use crate::wal::segment::number_of;
use crate::wal::{Batch, Checkpoint, Mode, WalConfig};

pub(super) const KIB: usize = 1024;

pub(super) fn batch(index: u64, size: usize) -> Batch {
    Batch { entries: vec![entry(index, 1, size)], ..Batch::default() }
}

/// A high limit on the entry size costs no disk space until a large entry arrives. One may arrive
/// at any moment, from a leader that first asks `has_capacity`, or from a follower that does not.
#[test]
fn a_large_entry_gets_a_segment_of_its_own() {
    let size = |index: u64| if index % 7 < 2 { 100 * KIB + usize::from(index > 20) } else { KIB };
    for (seed, mode) in (0..12).zip([Mode::Safe, Mode::NoFsync].into_iter().cycle()) {
        let config = move || WalConfig { entry_bytes_max: 10_000 * KIB, ..tiny(mode) };
        let mut rig = Rig::new(seed);
        rig.run_and_kill(move |io| async move {
            let (wal, _) = open_or_create(&io, config()).await.expect("sound");
            assert_eq!(wal.gauges().bytes, 16 * KIB as u64);
            for index in 1..=40 {
                while seed % 3 == 0 && !wal.has_capacity(0, size(index), 0) {
                    io.sleep(Duration::from_millis(1)).await;
                }
                let ticket = wal.append(batch(index, size(index)));
                if index % 5 == 0 {
                    wal.wait_durable(ticket).await.expect("sound");
                }
            }
        });
        if mode == Mode::Safe {
            rig.world.crash(rig.machine, CrashKind::Power);
        }
        rig.run(move |io| async move {
            let (_, recovered) = open_or_create(&io, config()).await.expect("sound");
            let expected: Vec<_> = (1..=40).map(|index| entry(index, 1, size(index))).collect();
            assert!(recovered.entries == expected, "seed {seed}");
        });
    }
}

/// An entry that the disk cannot hold is refused at once, and does not affect small ones.
#[test]
fn an_entry_beyond_the_disk_is_refused_at_once() {
    let mut rig = Rig::new(4);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(200 * KIB as u64));
    rig.run(|io| async move {
        let config = WalConfig { entry_bytes_max: 10_000 * KIB, ..tiny(Mode::Safe) };
        let (wal, _) = open_or_create(&io, config).await.expect("sound");
        io.sleep(Duration::from_secs(1)).await;
        let verdicts = [KIB, 100 * KIB, 180 * KIB].map(|bytes| wal.can_hold(bytes));
        assert_eq!(verdicts, [true, true, false]);
    });
}

/// A store grows past a power of two before each checkpoint, and a compaction shrinks it again. Its
/// segments must be reused, because every new one is written twice: first with zeros.
#[test]
fn a_swinging_store_keeps_its_segments() {
    const MIB: u64 = 1024 * 1024;
    Rig::new(5).run(|io| async move {
        let (wal, _) = open_or_create(&io, WalConfig::new(Mode::Safe)).await.expect("sound");
        wal.set_has_followers(false);
        let mut newest_segments = Vec::new();
        for swing in 0..10 {
            let index = RaftIndex(32 * swing + 32);
            wal.set_checkpoint_interval(15 * MIB);
            for index in index.0 - 31..=index.0 {
                wal.wait_durable(wal.append(batch(index, 500 * KIB))).await.expect("sound");
            }
            wal.set_checkpoint_interval(17 * MIB);
            let record = Checkpoint { index, term: Term(1), root: 0, file: "state".into() };
            wal.wait_durable(wal.append_checkpoint(record)).await.expect("sound");
            wal.release_before(index);
            io.sleep(Duration::from_secs(1)).await;
            let names = io.disk().read_dir(&directory()).await.expect("it is there");
            newest_segments.push(names.iter().filter_map(|name| number_of(name)).max());
        }
        assert_eq!(newest_segments[2], newest_segments[9], "{newest_segments:?}");
    });
}
