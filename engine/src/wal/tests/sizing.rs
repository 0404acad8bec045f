//! Segments follow the load: there is one for any entry that the disk can hold.

use std::time::Duration;

use ringbolt_io::sim::CrashKind;

use super::{Rig, entry, open_or_create, tiny};
use crate::wal::{Batch, Mode, WalConfig};

pub(super) const KIB: usize = 1024;

pub(super) fn batch(index: u64, size: usize) -> Batch {
    Batch { entries: vec![entry(index, 1, size)], ..Batch::default() }
}

/// A high limit on entries costs no space until such an entry comes, at any moment, from a leader
/// that asks first or from a follower that does not.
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
