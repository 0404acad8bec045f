//! A separate WAL directory: each file is in the right directory, crashes lose nothing, and a WAL
//! that is older than the checkpoints is refused.

use std::path::Path;

use ringbolt_io::sim::CrashKind;
use ringbolt_io::{Io, OpenFlags};

use super::harness::{Harness, config, put, value};
use crate::replica::{Mode, OpenError, Replica, ReplicaConfig, WalDirectory};
use crate::store::storage::wal_config;
use crate::types::MemberId;
use crate::wal::{Identity, Wal};

fn separate(shares_file_system: bool) -> ReplicaConfig {
    let wal_directory = Some(WalDirectory { path: "/wal".into(), shares_file_system });
    ReplicaConfig { wal_directory, checkpoint_log_bytes_min: 256 * 1024, ..config(Mode::Safe) }
}

/// The distinct file name extensions in `directory`, without that of unfinished files.
async fn kinds(io: &Io, directory: &str) -> Vec<String> {
    let names = io.disk().read_dir(Path::new(directory)).await.unwrap();
    let names = names.iter().map(|name| name.trim_end_matches(".partial"));
    let mut kinds: Vec<String> =
        names.map(|name| name.rsplit('.').next().unwrap().into()).collect();
    kinds.sort();
    kinds.dedup();
    kinds
}

fn text(run: usize) -> String {
    format!("{run}{}", "v".repeat(4000))
}

#[test]
fn files_stay_in_their_directories_through_power_cuts() {
    for shares in [true, false] {
        let mut harness = Harness::new(7);
        for run in 0..4 {
            harness.run(move |io| async move {
                let replica = Replica::open(io.clone(), separate(shares)).await.unwrap();
                for key in (0..150).map(|key| format!("k{key}")) {
                    assert_eq!(value(&replica, &key), (run > 0).then(|| text(run - 1)));
                    replica.propose(put(&key, &text(run))).await.unwrap();
                }
                // The previous checkpoint becomes the reserve after 30 s.
                io.sleep(std::time::Duration::from_secs(40)).await;
                assert_eq!(kinds(&io, "/data").await, ["checkpoint", "members", "reserve"]);
                let wal = ["headroom", "mark", "wal"];
                assert_eq!(kinds(&io, "/wal").await, wal[usize::from(shares)..]);
            });
            harness.world.crash(harness.machine, CrashKind::Power);
        }
    }
}

#[test]
fn a_wal_that_ends_before_a_checkpoint_is_refused() {
    let mut harness = Harness::new(8);
    let later = Path::new("/data/00000000000000009000-0000000000000001.checkpoint");
    harness.run(move |io| async move {
        Replica::open(io.clone(), separate(true)).await.unwrap().close().await;
        io.disk().open(later, OpenFlags::CREATE).await.unwrap();
    });
    harness.run(move |io| async move {
        let error = Replica::open(io.clone(), separate(true)).await.err().unwrap();
        assert!(matches!(&error, OpenError::StaleWal { checkpoint, .. } if checkpoint == later));
        assert_eq!(io.disk().size(later).await.unwrap(), Some(0), "the checkpoint is kept");
    });
}

/// The disk holds the first segment and the headroom file, but no spare segment and no reserve. The
/// next start must create its segment from the headroom.
#[test]
fn a_start_on_a_full_wal_disk_uses_the_headroom() {
    let mut harness = Harness::new(9);
    harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(320 * 1024));
    let directory = Path::new("/wal");
    harness.run(move |io| async move {
        let identity = Identity { member_id: MemberId(1), ..Identity::default() };
        let config = wal_config(&separate(false));
        let (wal, _) = Wal::create(&io, directory, identity, config).await.unwrap();
        assert_eq!(wal.gauges().segments_free, 0);
        assert!(kinds(&io, "/wal").await.contains(&"headroom".to_owned()));
    });
    harness.run(move |io| async move {
        Wal::open(&io, directory, wal_config(&separate(false))).await.unwrap();
        assert_eq!(kinds(&io, "/wal").await, ["mark", "wal"]);
    });
}
