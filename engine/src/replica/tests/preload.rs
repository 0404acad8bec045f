//! What a start reads, and that it does not mistake cached bytes for durable ones.

use std::path::{Path, PathBuf};

use super::harness::{Harness, config, put, value};
use super::memory_limit::{RESIDENT_BYTES, fill, limit};
use crate::replica::{Mode, Replica, ReplicaConfig};

pub(super) const KEYS: usize = 60;
/// A put of `fill` takes three blocks.
pub(super) const WAL_BYTES: u64 = KEYS as u64 * 3 * 4096;

pub(super) fn small_segments() -> ReplicaConfig {
    let mut config = config(Mode::Safe);
    config.wal.as_mut().expect("the harness sets it").segment_bytes_max = 128 * 1024;
    config
}

pub(super) fn filled(config: ReplicaConfig, is_clean: bool) -> Harness {
    let mut harness = Harness::new(1);
    harness.run(|io| async move {
        let replica = Replica::open(io, config).await.expect("it opens");
        assert_eq!(fill(&replica, KEYS).await, KEYS);
        if is_clean {
            replica.close().await;
        }
    });
    harness
}

/// Starts the store, which must have all keys. Returns the bytes that it read.
pub(super) fn restart(harness: &mut Harness, config: ReplicaConfig) -> u64 {
    let before = harness.world.read_bytes(harness.machine);
    harness.run(|io| async move {
        let replica = Replica::open(io, config).await.expect("it opens");
        replica.state().check();
        assert_eq!(replica.state().mvcc.keys_count(), KEYS as u64);
    });
    harness.world.read_bytes(harness.machine) - before
}

pub(super) fn files(harness: &Harness, suffix: &str) -> Vec<PathBuf> {
    let names = harness.world.list(harness.machine, Path::new("/data")).into_iter();
    names.filter(|name| name.ends_with(suffix)).map(|name| Path::new("/data").join(name)).collect()
}

#[test]
fn a_start_reads_its_files_once() {
    for (is_clean, checkpoints) in [(true, 0), (false, 0), (true, 1), (false, 1)] {
        let mut config = small_segments();
        if checkpoints > 0 {
            config.checkpoint_log_bytes_min = WAL_BYTES * 6 / 10;
        }
        let mut harness = filled(config, is_clean);
        assert_eq!(files(&harness, ".checkpoint").len(), checkpoints);
        let all = [files(&harness, ".checkpoint"), files(&harness, ".wal")].concat();
        let all = all.iter().filter_map(|path| harness.world.read_file(harness.machine, path));
        let held: u64 = all.map(|bytes| bytes.len() as u64).sum();
        let read = restart(&mut harness, small_segments());
        // The last entry has no recorded commit, so the batches around it are read again.
        assert!(read <= held + WAL_BYTES / 4, "{read} of {held} bytes; {is_clean}, {checkpoints}");
    }
}

#[test]
fn a_start_that_is_short_of_memory_applies_after_the_scan() {
    for (resident_mib, passes) in [(100, 1), (950, 2)] {
        let mut harness = filled(small_segments(), true);
        RESIDENT_BYTES.set(resident_mib << 20);
        let limited = ReplicaConfig { memory_limit: Some(limit(1 << 30)), ..small_segments() };
        assert_eq!(restart(&mut harness, limited) / WAL_BYTES, passes);
    }
}

/// W8: a backup has read the segments, and its pages outlive the direct writes that follow. The
/// next start may be one that reads and writes through the cache.
#[test]
fn stale_pages_hide_no_acknowledged_write() {
    for mode in [Mode::Safe, Mode::NoFsync] {
        let mut harness = filled(small_segments(), true);
        for path in files(&harness, ".wal") {
            harness.world.keep_pages(harness.machine, &path);
        }
        harness.run(|io| async move {
            let replica = Replica::open(io, small_segments()).await.expect("it opens");
            replica.propose(put("0", "later")).await.expect("written");
        });
        harness.run(|io| async move {
            let config = ReplicaConfig { mode, ..small_segments() };
            let replica = Replica::open(io, config).await.expect("it opens");
            assert_eq!(value(&replica, "0").as_deref(), Some("later"), "{mode:?}");
        });
    }
}
