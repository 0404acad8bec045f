//! What a start reads through the page cache, and that it trusts no cached page by itself (W8).

use std::path::{Path, PathBuf};
use std::time::Duration;

use ringbolt_io::sim::Damage;

use super::harness::Harness;
use super::memory_limit::{RESIDENT_BYTES, fill, limit};
use super::preload::{KEYS, WAL_BYTES, files, filled, restart, small_segments};
use crate::replica::{Mode, Replica, ReplicaConfig, WalDirectory};

const SEGMENT_BYTES: u64 = 128 * 1024;
/// The most that a start with a warm cache reads from the device: the last segment in use, the
/// prepared one, the manifest, and the last entries once more.
const DIRECT_BYTES_MAX: u64 = 3 * SEGMENT_BYTES + 64 * 1024;

/// A configuration with which `fill` leaves a checkpoint, and several segments after it.
fn with_checkpoint() -> ReplicaConfig {
    ReplicaConfig { checkpoint_log_bytes_min: WAL_BYTES * 6 / 10, ..small_segments() }
}

fn limited(config: ReplicaConfig) -> ReplicaConfig {
    ReplicaConfig { memory_limit: Some(limit(1 << 30)), ..config }
}

/// Restarts the store. Returns the bytes that came from the device.
fn device_bytes(harness: &mut Harness, config: ReplicaConfig) -> u64 {
    let before = harness.world.device_read_bytes(harness.machine);
    restart(harness, config);
    harness.world.device_read_bytes(harness.machine) - before
}

fn cached_bytes(harness: &Harness, suffix: &str) -> u64 {
    let paths = files(harness, suffix);
    paths.iter().map(|path| harness.world.cached_bytes(harness.machine, path)).sum()
}

fn open_error(harness: &mut Harness, config: ReplicaConfig) -> String {
    harness.run(|io| async move {
        Replica::open(io, config).await.err().expect("it is refused").to_string()
    })
}

/// Leaves good pages over a bad block of `path`, as a failed writeback does.
fn damage_beneath_pages(harness: &mut Harness, path: &Path) {
    harness.world.keep_pages(harness.machine, path);
    assert!(harness.world.damage(harness.machine, path, 8192, Damage::ZeroBlock));
}

#[test]
fn a_repeated_start_reads_only_the_end_of_the_log_from_the_device() {
    let separate = Some(WalDirectory { path: PathBuf::from("/wal"), shares_file_system: true });
    for wal_directory in [None, separate] {
        let config = ReplicaConfig { wal_directory, ..with_checkpoint() };
        let mut harness = filled(config.clone(), true);
        let cold = device_bytes(&mut harness, config.clone());
        assert!(cold > WAL_BYTES, "{cold}");
        let warm = device_bytes(&mut harness, config);
        assert!(warm <= DIRECT_BYTES_MAX, "{warm}");
    }
}

/// WP2, WP3: the cached pages of each segment in turn date from before most of its batches. The
/// start must read that segment from the disk, and evict the stale pages.
#[test]
fn a_stale_segment_is_read_again_from_the_disk() {
    let mut stale_count = 0;
    for written in (1..KEYS).step_by(7) {
        let mut harness = Harness::new(1);
        harness.run(|io| async move {
            let replica = Replica::open(io, small_segments()).await.expect("it opens");
            fill(&replica, written).await;
            replica.close().await;
        });
        for path in files(&harness, ".wal") {
            harness.world.keep_pages(harness.machine, &path);
        }
        harness.run(|io| async move {
            let replica = Replica::open(io, small_segments()).await.expect("it opens");
            fill(&replica, KEYS).await;
        });
        let stale_reads = |harness: &Harness| harness.world.fault_counts(harness.machine).stale;
        restart(&mut harness, small_segments());
        let before = stale_reads(&harness);
        stale_count += u32::from(before > 0);
        restart(&mut harness, small_segments());
        assert_eq!(stale_reads(&harness), before, "{written}");
    }
    // A segment that was already full has no stale page.
    assert!(stale_count >= 4, "{stale_count}");
}

/// The cached pages of the checkpoint are those of an intact older one, as in a file that was
/// reused. The start must still load the current one.
#[test]
fn a_stale_checkpoint_is_read_again_from_the_disk() {
    let mut harness = filled(with_checkpoint(), true);
    let machine = harness.machine;
    let older = harness.world.read_file(machine, &files(&harness, ".checkpoint")[0]);
    harness.run(|io| async move {
        let replica = Replica::open(io, small_segments()).await.expect("it opens");
        replica.checkpointer.renew();
        assert!(replica.checkpointer.renewed().await);
        replica.close().await;
    });
    let path = files(&harness, ".checkpoint").pop().expect("it was written");
    harness.world.set_pages(machine, &path, &older.expect("it was there"));
    restart(&mut harness, small_segments());
    assert!(harness.world.fault_counts(machine).stale > 0);
}

/// WP3: a copy was written through the cache, so its pages say nothing about its blocks. The second
/// start must refuse too, although the first may have recorded the new id of the manifest's file.
#[test]
fn good_pages_hide_no_damage_in_a_copy() {
    for (suffix, config) in [(".wal", small_segments()), (".checkpoint", with_checkpoint())] {
        let mut harness = filled(config, true);
        let path = files(&harness, suffix).remove(0);
        damage_beneath_pages(&mut harness, &path);
        // The simulated id of a file follows its path.
        harness.world.move_tree(harness.machine, Path::new("/data"), Path::new("/copy"));
        let copy = ReplicaConfig { directory: "/copy".into(), ..small_segments() };
        for _ in 0..2 {
            let error = open_error(&mut harness, copy.clone());
            assert!(error.contains(&format!("{suffix} @ ")), "{error}");
        }
    }
}

#[test]
fn good_pages_hide_no_damage_after_a_run_without_fsync() {
    let mut harness = filled(ReplicaConfig { mode: Mode::NoFsync, ..small_segments() }, true);
    let path = files(&harness, ".wal").remove(0);
    damage_beneath_pages(&mut harness, &path);
    let error = open_error(&mut harness, small_segments());
    assert!(error.contains(".wal @ "), "{error}");
}

/// Confirmed pages hold what was written, so the member has lost nothing. The damage is found by
/// the first start that needs the block.
#[test]
fn damage_beneath_confirmed_pages_is_found_once_they_are_gone() {
    let mut harness = filled(small_segments(), true);
    let path = files(&harness, ".wal").remove(0);
    damage_beneath_pages(&mut harness, &path);
    restart(&mut harness, small_segments());
    harness.world.drop_pages(harness.machine);
    let error = open_error(&mut harness, small_segments());
    assert!(error.contains(".wal @ "), "{error}");
}

#[test]
fn a_start_without_room_caches_nothing() {
    for (resident_mib, is_cached) in [(100, true), (1024, false)] {
        let mut harness = filled(with_checkpoint(), true);
        RESIDENT_BYTES.set(resident_mib << 20);
        restart(&mut harness, limited(small_segments()));
        for suffix in [".wal", ".checkpoint"] {
            assert_eq!(cached_bytes(&harness, suffix) > 0, is_cached, "{suffix}");
        }
    }
}

#[test]
fn all_pages_are_evicted_when_the_room_ends() {
    for (resident_mib, stays_cached) in [(100, true), (1024, false)] {
        let mut harness = filled(with_checkpoint(), true);
        RESIDENT_BYTES.set(100 << 20);
        harness.run(|io| async move {
            let _replica = Replica::open(io.clone(), limited(small_segments())).await;
            RESIDENT_BYTES.set(resident_mib << 20);
            io.sleep(Duration::from_secs(3)).await;
        });
        for suffix in [".wal", ".checkpoint"] {
            assert_eq!(cached_bytes(&harness, suffix) > 0, stays_cached, "{suffix}");
        }
    }
}

#[test]
fn a_superseded_checkpoint_is_evicted() {
    let mut harness = filled(with_checkpoint(), true);
    harness.run(|io| async move {
        let replica = Replica::open(io.clone(), small_segments()).await.expect("it opens");
        replica.checkpointer.renew();
        assert!(replica.checkpointer.renewed().await);
        io.sleep(Duration::from_secs(3)).await;
    });
    assert_eq!(files(&harness, ".reserve").len(), 1);
    assert_eq!(cached_bytes(&harness, ".reserve") + cached_bytes(&harness, ".checkpoint"), 0);
}
