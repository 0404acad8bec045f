//! Recovery through the page cache (`recovery/cached.rs`).

use std::time::Duration;

use ringbolt_io::sim::Damage;

use super::{Rig, directory, entries, open_or_create, tiny};
use crate::wal::manifest::{MANIFEST_FILE, Manifest};
use crate::wal::{BLOCK_BYTES, Mode, WalConfig};

const FIRST: &str = "00000001.wal";
const SECOND: &str = "00000002.wal";

/// A WAL that is killed after `count` batches, the last two of which were in flight together.
fn written(count: u64) -> Rig {
    let mut rig = Rig::new(1);
    rig.world.disk_faults(rig.machine, |disk| disk.flush_us = Some(20_000));
    let config = WalConfig { manifest_idle_interval: Duration::from_secs(60), ..tiny(Mode::Safe) };
    let run = rig.run_and_kill(|io| async move {
        let (wal, _) = open_or_create(&io, config).await.expect("it opens");
        io.sleep(Duration::from_secs(1)).await;
        for index in 1..=count {
            let ticket = wal.append(entries(index..=index));
            if index != count - 1 {
                wal.wait_durable(ticket).await.expect("written");
            }
        }
        io.sleep(Duration::from_millis(25)).await;
    });
    run.expect("no crash");
    rig
}

/// A WAL whose last entry has begun the second segment, and that entry's index. No watermark covers
/// the entry before it, which ends the first segment.
fn killed_at_a_new_segment() -> (u64, Rig) {
    let is_begun = |rig: &Rig| rig.read_file(SECOND)[0] != 0;
    let mut rigs = (2..8).map(|count| (count, written(count)));
    let (count, rig) = rigs.find(|(_, rig)| is_begun(rig)).expect("a segment gets full");
    let slots = rig.read_file(MANIFEST_FILE);
    let slots = slots.chunks(BLOCK_BYTES).filter_map(|slot| Manifest::decode(slot).ok()?.ok());
    let manifest = slots.max_by_key(|manifest| manifest.serial).expect("it is intact");
    assert_eq!(manifest.segments.len() - manifest.unused_count as usize, 2);
    // Check that the watermark does not cover the last batch of the first segment. Its sequence
    // number is `count`, because the start batch has number 1.
    assert!(manifest.watermark < count, "{manifest:?}");
    (count, rig)
}

/// Opens the WAL, asserts that it read stale cached pages, and returns the number of recovered
/// entries.
fn recovered_count(rig: &mut Rig) -> u64 {
    let recovered = rig.run_and_kill(|io| async move {
        open_or_create(&io, tiny(Mode::Safe)).await.expect("it opens").1.entries.len()
    });
    assert!(rig.world.fault_counts(rig.machine).stale > 0);
    recovered.expect("no crash") as u64
}

/// WP1: the chain is whole in the cache, but the last batch of the first segment is not on the
/// disk, and is not known to be durable. The log must end before that batch.
#[test]
fn a_cached_batch_above_the_watermark_does_not_count() {
    let (count, mut rig) = killed_at_a_new_segment();
    let (path, offset) = (directory().join(FIRST), (count - 1) * BLOCK_BYTES as u64);
    rig.world.keep_pages(rig.machine, &path);
    assert!(rig.world.damage(rig.machine, &path, offset, Damage::ZeroBlock));
    assert_eq!(recovered_count(&mut rig), count - 2);
}

/// WP1: the first write to the second segment is lost, so the log ends in the first one. The cached
/// pages of the first segment lack its last batch, which was acknowledged. Recovery must still find
/// that batch on the disk.
#[test]
fn a_cached_segment_never_ends_the_log() {
    let (count, mut rig) = killed_at_a_new_segment();
    for offset in [0, BLOCK_BYTES as u64] {
        assert!(rig.world.damage(
            rig.machine,
            &directory().join(SECOND),
            offset,
            Damage::ZeroBlock
        ));
    }
    let mut pages = rig.read_file(FIRST);
    pages[usize::try_from(count - 1).expect("small") * BLOCK_BYTES..].fill(0);
    rig.world.set_pages(rig.machine, &directory().join(FIRST), &pages);
    assert_eq!(recovered_count(&mut rig), count - 1);
}

/// WP3: an open that distrusts the page cache syncs each file before it evicts its pages. That is
/// the open's first sync, and if it fails, the open must fail.
#[test]
fn a_failed_sync_before_an_eviction_fails_the_open() {
    let mut rig = written(2);
    rig.world.disk_faults(rig.machine, |disk| disk.fail_after = Some(0));
    let error = rig.run_and_kill(|io| async move {
        open_or_create(&io, tiny(Mode::NoFsync)).await.err().expect("it fails").to_string()
    });
    assert!(error.expect("no crash").contains(FIRST));
}
