//! The peak use of one member in `safe` mode, calculated from how the server stores things.
//!
//! The store is largest just before a compaction, with two intervals of history, and smallest just
//! after it, with one. The constants mirror the engine's; the suite `tuning` compares the result
//! with a running server.

use ringbolt_client::kubernetes::WATCHES_PER_APISERVER;
use serde::Serialize;

use super::traffic::{Cluster, KEY_BYTES, Resource};
use crate::sizing::MIB;
use crate::text::whole;

/// What `dbSize` counts for a version beside its value (`mvcc/store.rs`).
const DB_VERSION_BYTES: f64 = 40.0;
/// The memory of a version beside its value, of a key beside its bytes, and of a key's attachment
/// to a lease (`mvcc/store.rs`, `state/mod.rs`).
const VERSION_OVERHEAD_BYTES: f64 = 80.0;
const KEY_OVERHEAD_BYTES: f64 = 80.0;
const ATTACHMENT_BYTES: f64 = 128.0;
/// What a base takes beside its value (`mvcc/bases.rs`). A base is a value that is stored in full,
/// so that similar values can be stored as patches against it.
const BASE_OVERHEAD_BYTES: f64 = 144.0;
/// Replaying a patch costs as much as 1/16 of its whole value in the WAL, and that also counts
/// towards the next checkpoint (`limits/mvcc.rs`).
const PATCH_REPLAY_DIVISOR: f64 = 16.0;
/// The header of a version in a checkpoint (`mvcc/format.rs`).
const CHECKPOINT_RECORD_BYTES: f64 = 48.0;
/// A Txn in the WAL beside its value: the key three times, and the headers.
const WAL_ENTRY_BYTES: u64 = 3 * KEY_BYTES + 128;
/// A WAL batch is padded to whole blocks, and this many batches are in flight at most.
const WAL_BLOCK_BYTES: u64 = 4096;
const WAL_BATCHES_IN_FLIGHT: f64 = 4.0;
const WAL_SEGMENT_BYTES_MIN: u64 = 2 * MIB;
const WAL_SEGMENT_BYTES_MAX: u64 = 64 * MIB;
/// Two spare segments, and the rest of the active one.
const WAL_SEGMENTS_EXTRA: f64 = 3.0;
/// The reserve is grown to 9/8 of the next checkpoint, so it has 17/16 on average.
const RESERVE_FACTOR: f64 = 17.0 / 16.0;
/// The program, its rings and the buffers of the WAL and of a checkpoint.
const PROCESS_BYTES: u64 = 24 * MIB;
/// A connection with one watch stream, and the buffer of a list.
const WATCH_BYTES: u64 = 12 * 1024;
const LIST_BYTES: u64 = 4 * MIB;

/// The footprint of one Kubernetes resource, such as pods.
#[derive(Serialize)]
pub struct Share {
    pub resource: &'static str,
    pub keys: u64,
    pub live_bytes: u64,
    /// At the peak.
    pub history_bytes: u64,
    /// The size of the live keys and the history once similar values are stored as patches.
    pub stored_bytes: u64,
    pub writes_per_s: f64,
    /// Keys and values.
    pub write_bytes_per_s: f64,
    /// With the padding of batches.
    pub wal_bytes_per_s: f64,
}

/// The expected peaks and rates of one member, without headroom.
#[derive(Serialize)]
pub struct Footprint {
    pub keys: u64,
    pub db_size_bytes: u64,
    /// The size that remains of `dbSize` once similar values are stored as patches.
    pub stored_bytes: u64,
    pub ram_bytes: u64,
    pub disk_bytes: u64,
    pub writes_per_s: f64,
    pub write_bytes_per_s: f64,
    /// The WAL's durable writes.
    pub device_writes_per_s: f64,
    /// The WAL and checkpoints.
    pub device_bytes_per_s: f64,
    /// Events with `prev_kv`, to all apiservers together.
    pub watch_bytes_per_s: f64,
    pub resources: Vec<Share>,
}

/// Calculates the footprint on a disk whose durable writes take `write_latency_us`.
pub fn expect(cluster: &Cluster, write_latency_us: u64) -> Footprint {
    let resources = cluster.resources();
    let sum = |part: &dyn Fn(&Resource) -> f64| resources.iter().map(part).sum::<f64>();
    let (peak_s, mean_s) =
        (2.0 * cluster.compaction_interval_s, 1.5 * cluster.compaction_interval_s);

    // A write has a batch of its own until the disk's latency makes writes share one.
    let writes_per_s = sum(&Resource::writes_per_s);
    let batches_per_s =
        writes_per_s.min(WAL_BATCHES_IN_FLIGHT * 1e6 / write_latency_us.max(1) as f64);
    let padded_share = batches_per_s / writes_per_s;
    let shares = resources.iter().map(|resource| Share {
        resource: resource.name,
        keys: whole(resource.stored),
        live_bytes: whole(logical_bytes(resource, 0.0)),
        history_bytes: whole(logical_bytes(resource, peak_s) - logical_bytes(resource, 0.0)),
        stored_bytes: whole(stored_bytes(resource, peak_s, |bytes| bytes)),
        writes_per_s: resource.writes_per_s(),
        write_bytes_per_s: resource.puts_per_s * resource.mean(|bytes| bytes + KEY_BYTES),
        wal_bytes_per_s: wal_bytes_per_s(resource, padded_share),
    });

    // The directory holds the last checkpoint, the reserve for the next, and the WAL between two,
    // whose segments are kept for reuse. A checkpoint may start at any time between compactions.
    let checkpoint = sum(&|resource| checkpoint_bytes(resource, mean_s));
    let reserve = sum(&|resource| checkpoint_bytes(resource, peak_s)) * RESERVE_FACTOR;
    let due = checkpoint_interval_bytes(whole(sum(&|it| stored_bytes(it, mean_s, |bytes| bytes))));
    let segment = (1_u64 << (due / 4).ilog2()).clamp(WAL_SEGMENT_BYTES_MIN, WAL_SEGMENT_BYTES_MAX);
    let wal_per_s = sum(&|resource| wal_bytes_per_s(resource, padded_share));
    let replayed_per_s = sum(&|it| it.patched_per_s() * it.mean(|bytes| bytes));
    let wal = whole(due as f64 / (1.0 + replayed_per_s / PATCH_REPLAY_DIVISOR / wal_per_s));

    let clients = cluster.apiservers * (WATCHES_PER_APISERVER as u64 * WATCH_BYTES + LIST_BYTES);
    // Each value is sent once as the new version, and once more as `prev_kv`.
    let watched = |it: &Resource| 2.0 * it.puts_per_s * it.mean(|bytes| bytes + KEY_BYTES);
    let watched_per_s = sum(&|resource| if resource.has_ttl { 0.0 } else { watched(resource) });
    let shares: Vec<Share> = shares.collect();
    Footprint {
        keys: shares.iter().map(|share| share.keys).sum(),
        db_size_bytes: shares.iter().map(|share| share.live_bytes + share.history_bytes).sum(),
        stored_bytes: whole(sum(&|it| stored_bytes(it, peak_s, |bytes| bytes))),
        ram_bytes: PROCESS_BYTES + clients + whole(sum(&|it| stored_bytes(it, peak_s, size_class))),
        disk_bytes: wal + whole(checkpoint + reserve + WAL_SEGMENTS_EXTRA * segment as f64),
        writes_per_s,
        write_bytes_per_s: shares.iter().map(|share| share.write_bytes_per_s).sum(),
        device_writes_per_s: batches_per_s,
        device_bytes_per_s: wal_per_s * (1.0 + checkpoint / wal as f64),
        watch_bytes_per_s: watched_per_s * cluster.apiservers as f64,
        resources: shares,
    }
}

/// The part of `dbSize` with `history_s` of history.
fn logical_bytes(resource: &Resource, history_s: f64) -> f64 {
    let versions = resource.stored + resource.puts_per_s * history_s;
    let keys = resource.stored + resource.deletes_per_s * history_s;
    versions * (resource.mean(|bytes| bytes) + DB_VERSION_BYTES) + keys * KEY_BYTES as f64
}

/// The bytes in memory, if a value or a patch of some size takes `allocated`.
fn stored_bytes(resource: &Resource, history_s: f64, allocated: impl Fn(u64) -> u64) -> f64 {
    value_bytes(resource, history_s, allocated) + overhead_bytes(resource, history_s)
}

/// The bytes of the whole values, or of the bases and the patches.
fn value_bytes(resource: &Resource, history_s: f64, allocated: impl Fn(u64) -> u64) -> f64 {
    let versions = resource.stored + resource.puts_per_s * history_s;
    let Some(patches) = resource.patches else { return versions * resource.mean(allocated) };
    let bases = patches.bases_per_key * (resource.stored + resource.deletes_per_s * history_s);
    versions * resource.mean(|bytes| allocated(whole(bytes as f64 * patches.stored)))
        + bases * (resource.mean(&allocated) + BASE_OVERHEAD_BYTES)
}

/// What keys, versions and leases take beside the values.
fn overhead_bytes(resource: &Resource, history_s: f64) -> f64 {
    let key = KEY_BYTES as f64;
    let versions = resource.stored + resource.puts_per_s * history_s;
    let tombstones = resource.deletes_per_s * history_s;
    let attachments = if resource.has_ttl { resource.stored } else { 0.0 };
    (versions + tombstones) * VERSION_OVERHEAD_BYTES
        + (resource.stored + tombstones) * (key + KEY_OVERHEAD_BYTES)
        + attachments * (key + ATTACHMENT_BYTES)
}

fn checkpoint_bytes(resource: &Resource, history_s: f64) -> f64 {
    let record = CHECKPOINT_RECORD_BYTES + KEY_BYTES as f64;
    let versions = resource.stored + resource.puts_per_s * history_s;
    value_bytes(resource, history_s, |bytes| bytes)
        + (versions + resource.deletes_per_s * history_s) * record
}

fn wal_bytes_per_s(resource: &Resource, padded_share: f64) -> f64 {
    let per_s = |block: u64| {
        let batch = |value: u64| (value + WAL_ENTRY_BYTES).next_multiple_of(block);
        let deletes_per_s = resource.writes_per_s() - resource.puts_per_s;
        let logged = resource.patches.map_or(1.0, |patches| patches.logged);
        resource.patched_per_s() * resource.mean(|bytes| batch(whole(bytes as f64 * logged)))
            + (resource.puts_per_s - resource.patched_per_s()) * resource.mean(batch)
            + deletes_per_s * batch(0) as f64
    };
    padded_share * per_s(WAL_BLOCK_BYTES) + (1.0 - padded_share) * per_s(1)
}

/// The work of a replay, in WAL bytes, after which a checkpoint is due (`replica/checkpointer.rs`).
fn checkpoint_interval_bytes(stored_bytes: u64) -> u64 {
    (3 * stored_bytes).clamp(8 * MIB, 64 * MIB).max(stored_bytes)
}

/// The allocator has four size classes per doubling.
fn size_class(bytes: u64) -> u64 {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_cluster_of_leases_and_nodes_adds_up() {
        let cluster = Cluster::new(300, 0, Some(0.0), Duration::from_secs(300));
        let footprint = expect(&cluster, 100);
        // Each node keeps 61 versions of its lease and 3 of itself, under two keys.
        assert_eq!(footprint.db_size_bytes, 300 * (61 * 540 + 3 * 6040 + 2 * 70));
        assert_eq!(footprint.writes_per_s, 31.0);
        assert_eq!(footprint.resources[2].wal_bytes_per_s, 30.0 * 4096.0);
    }

    #[test]
    fn patches_save_memory_and_disk_but_not_db_size() {
        let cluster = Cluster::new(5000, 150_000, None, Duration::from_secs(300));
        let shared = expect(&cluster, 100);
        let unshared = expect(&Cluster { whole_values: true, ..cluster }, 100);
        assert_eq!(shared.db_size_bytes, unshared.db_size_bytes);
        assert!(unshared.stored_bytes > unshared.db_size_bytes);
        assert!(4 * shared.ram_bytes < unshared.ram_bytes);
        assert!(4 * shared.disk_bytes < unshared.disk_bytes);
    }

    #[test]
    fn a_slow_disk_gets_fewer_and_fuller_batches() {
        let cluster = Cluster::new(5000, 150_000, None, Duration::from_secs(300));
        let (fast, slow) = (expect(&cluster, 100), expect(&cluster, 40_000));
        assert_eq!(
            (fast.device_writes_per_s, slow.device_writes_per_s),
            (fast.writes_per_s, 100.0)
        );
        assert!(slow.device_bytes_per_s < 0.6 * fast.device_bytes_per_s);
    }
}
