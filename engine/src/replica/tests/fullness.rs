//! The fullness of each resource rises with the data, and reaches 1 where writes are refused.

use std::time::Duration;

use ringbolt_proto::etcdserverpb::DeleteRangeRequest;

use super::harness::{Harness, compact, config, delete, put};
use super::memory_limit::{RESIDENT_BYTES, limit};
use crate::error::Reason;
use crate::replica::{Mode, Replica, ReplicaConfig, Resource, WalDirectory};
use crate::state::Command;

async fn ratio(replica: &Replica, resource: Resource) -> f64 {
    replica.measure_disks().await;
    replica.fullness().find(|it| it.0 == resource).expect("it has a limit").1
}

/// Fills a store until it refuses, and empties it again.
fn expect_fullness(mut harness: Harness, config: ReplicaConfig, resource: Resource) {
    harness.run(move |io| async move {
        let replica = Replica::open(io.clone(), config).await.expect("it opens");
        let (value, mut ratios) = ("x".repeat(10_000), Vec::new());
        let refusal = loop {
            match replica.propose(put(&ratios.len().to_string(), &value)).await {
                Ok(_) => ratios.push(ratio(&replica, resource).await),
                Err(error) => break error,
            }
        };
        assert_eq!(refusal, Reason::NoSpace.into());
        let [half, most] = [5, 9].map(|tenths| ratios[ratios.len() * tenths / 10]);
        assert!((0.45..0.6).contains(&half) && (0.85..0.98).contains(&most), "{half}, {most}");
        let full = ratio(&replica, resource).await;
        assert!((full - 1.0).abs() < 0.01, "{full}");
        for key in 0..ratios.len() {
            replica.propose(delete(&key.to_string())).await.expect("deleted");
        }
        replica.propose(compact(replica.status().revision.0, true)).await.expect("compacted");
        io.sleep(Duration::from_secs(30)).await;
        let empty = ratio(&replica, resource).await;
        assert!(empty < 0.15, "{empty}");
    });
}

#[test]
fn the_quota_is_full_at_the_first_refusal() {
    let config = ReplicaConfig { quota_bytes: 2 << 20, ..config(Mode::Safe) };
    expect_fullness(Harness::new(1), config, Resource::Quota);
}

/// The quota is free again although the compaction keeps all tombstones, which are in the revision
/// that it names.
#[test]
fn a_quota_that_keys_without_values_have_filled_is_empty_after_one_delete() {
    Harness::new(1).run(|io| async move {
        let config = ReplicaConfig { quota_bytes: 100_000, ..config(Mode::Memory) };
        let replica = Replica::open(io, config).await.expect("it opens");
        let (empty, mut count) = (replica.status().db_size_bytes, 0);
        while replica.propose(put(&format!("/seen/{count:014}"), "")).await.is_ok() {
            count += 1;
        }
        assert_eq!(replica.status().db_size_bytes, empty + count * (20 + 40));
        let (key, range_end) = ("/seen/".into(), "/seen0".into());
        let all = DeleteRangeRequest { key, range_end, prev_kv: false };
        replica.propose(Command::DeleteRange(all)).await.expect("deleted");
        replica.propose(compact(replica.status().revision.0, true)).await.expect("compacted");
        assert_eq!(replica.state().mvcc.indexed_keys_count(), count);
        assert_eq!(replica.status().db_size_bytes, empty);
    });
}

#[test]
fn memory_is_full_at_the_first_refusal() {
    let config = ReplicaConfig { memory_limit: Some(limit(4 << 20)), ..config(Mode::Safe) };
    expect_fullness(Harness::new(1), config, Resource::Memory);
}

#[test]
fn the_disk_is_full_at_the_first_refusal() {
    let separate = WalDirectory { path: "/wal".into(), shares_file_system: true };
    for wal_directory in [None, Some(separate)] {
        let mut harness = Harness::new(1);
        harness.world.disk_faults(harness.machine, |it| it.capacity_bytes = Some(8 << 20));
        let config = ReplicaConfig { wal_directory, ..config(Mode::Safe) };
        expect_fullness(harness, config, Resource::Disk);
    }
}

#[test]
fn memory_outside_the_store_counts_and_a_resource_without_a_limit_does_not() {
    Harness::new(1).run(|io| async move {
        let memory_limit = Some(limit(1 << 30));
        let config = ReplicaConfig { memory_limit, quota_bytes: -1, ..config(Mode::Memory) };
        let replica = Replica::open(io, config).await.expect("it opens");
        replica.measure_disks().await;
        RESIDENT_BYTES.set(960 << 20);
        assert_eq!(Vec::from_iter(replica.fullness()), [(Resource::Memory, 1.0)]);
        assert_eq!(replica.propose(put("a", "b")).await.err(), Some(Reason::NoSpace.into()));
        RESIDENT_BYTES.set(0);
    });
}
