//! The memory of the built binary follows the size of its store.

#[allow(dead_code, reason = "the other test binaries use the rest")]
mod support;

use ringbolt_proto::etcdserverpb::{StatusRequest, StatusResponse};
use ringbolt_proto::method::Name;
use support::Harness;

/// 40 MB overwrite one key. The history stays small, and so does a start that replays them all,
/// after a kill and after a clean stop.
#[test]
fn neither_the_history_nor_a_start_grows_with_the_wal() {
    let flags =
        ["--unsafe-no-fsync", "--auto-compaction-mode=size", "--auto-compaction-retention=2MiB"];
    let value = "x".repeat(16_000).leak();
    let harness = Harness::new("start-memory");
    let server = harness.start(&flags);
    let empty_bytes = server.peak_bytes();
    (0..2500).for_each(|_| server.put("key", value));
    let status: StatusResponse = server.call(Name::Status, &StatusRequest {});
    assert!(status.db_size < 20_000_000, "{status:?}");
    drop(server);
    for _ in 0..2 {
        let mut server = harness.start(&flags);
        assert!(server.holds("key", value));
        let more = server.peak_bytes().saturating_sub(empty_bytes);
        assert!(more < 32_000_000, "{more} bytes more than for an empty store");
        server.terminate();
    }
}
