//! Forged files: their checksums are valid, but this member could never have written them.

use std::path::Path;

use ringbolt_io::sim::Damage;

use super::harness::{Harness, config, put, value};
use crate::limits::REVISIONS_UNKNOWN_MAX;
use crate::replica::{Mode, Replica};
use crate::store::accept_loss;
use crate::types::Revision;
use crate::wal::{self, BLOCK_BYTES};

const MANIFEST: &str = "/data/mark";
const PUTS: i64 = 5;

/// A store that was shut down cleanly after `PUTS` puts.
fn stopped() -> Harness {
    let mut harness = Harness::new(1);
    harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        for _ in 0..PUTS {
            replica.propose(put("a", "1")).await.expect("written");
        }
        replica.close().await;
    });
    harness
}

/// Patches both manifest slots and fixes their checksums. Layout: `wal/manifest.rs`.
fn forge_manifest(harness: &mut Harness, at: usize, bytes: &[u8]) {
    let mut manifest =
        harness.world.read_file(harness.machine, Path::new(MANIFEST)).expect("it is there");
    for slot in manifest.as_chunks_mut::<BLOCK_BYTES>().0 {
        slot[at..at + bytes.len()].copy_from_slice(bytes);
        let checksum = crc32fast::hash(&[&slot[..8], &slot[12..]].concat());
        slot[8..12].copy_from_slice(&checksum.to_le_bytes());
    }
    harness.world.make_file(harness.machine, Path::new(MANIFEST), &manifest);
}

/// Raft reserves id 0 for "none" and asserts on it, so startup must return an error first.
#[test]
fn a_manifest_with_member_id_zero_is_refused() {
    let mut harness = stopped();
    forge_manifest(&mut harness, 48, &[0; 8]);
    let error = harness.run(|io| async move { Replica::open(io, config(Mode::Safe)).await.err() });
    let text = error.expect("it is refused").to_string();
    assert!(text.contains(MANIFEST) && text.contains("the member id 0"), "{text}");
}

/// Without the file `members`, a rebuilt manifest takes the member id from the vote in the WAL. If
/// only the first batch survives there is no vote, and repair must fail rather than write the id 0.
#[test]
fn no_manifest_is_rebuilt_for_member_id_zero() {
    let mut harness = stopped();
    let segment = Path::new("/data/00000001.wal");
    let size = harness.world.read_file(harness.machine, segment).expect("it is there").len();
    for offset in (BLOCK_BYTES..size).step_by(BLOCK_BYTES) {
        harness.world.damage(harness.machine, segment, offset as u64, Damage::ZeroBlock);
    }
    let error = harness.run(|io| async move {
        for file in [MANIFEST, "/data/members"] {
            io.disk().remove(Path::new(file)).await.expect("it is there");
        }
        let config = config(Mode::Safe);
        accept_loss(&io, &config.directory, config.wal.expect("the harness sets it")).await.err()
    });
    assert!(matches!(error, Some(wal::OpenError::Unrecoverable(_))), "{error:?}");
    assert_eq!(harness.world.read_file(harness.machine, Path::new(MANIFEST)), None);
}

/// A revision ceiling below the store's revision cannot be right. The fence must treat it as
/// unknown instead of moving the revision backwards.
#[test]
fn a_ceiling_below_the_store_revision_is_ignored() {
    const SHORTENED: u8 = 2;
    let mut harness = stopped();
    forge_manifest(&mut harness, 13, &[SHORTENED]);
    forge_manifest(&mut harness, 80, &1_u64.to_le_bytes());
    harness.run(|io| async move {
        let replica = Replica::open(io, config(Mode::Safe)).await.expect("it opens");
        assert_eq!(replica.status().revision, Revision(1 + PUTS + REVISIONS_UNKNOWN_MAX));
        assert_eq!(value(&replica, "a").as_deref(), Some("1"));
    });
}
