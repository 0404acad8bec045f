//! Tests the checkpoint metadata: round trip, golden bytes, and rejection of corrupt input.

use ringbolt_proto::etcdserverpb::{AlarmRequest, PutRequest};

use super::*;
use crate::limits::SHARED_VALUE_BYTES_MIN;
use crate::mvcc::ExportForm;
use crate::mvcc::{ExportCursor, Importer};
use crate::state::tests::golden::Store;
use crate::state::{Command, Member};

fn store() -> Store {
    let mut store = Store::new();
    for request in ["grant 7 100", "grant -3 5", "put a 1 lease=7", "put b 1", "put c 1 lease=-3"] {
        store.play(request);
    }
    let member = Member {
        id: MemberId(5),
        raft_id: 6,
        name: "one".to_owned(),
        peer_urls: vec!["p".to_owned()],
        client_urls: vec!["c".to_owned()],
        is_learner: false,
    };
    let alarm = AlarmRequest { action: 1, member_id: 5, alarm: 1 };
    for command in [
        Command::first_member(member),
        Command::ClusterVersion("3.7.0".to_owned()),
        Command::Alarm(alarm),
    ] {
        store.apply(&command).expect("records are never refused");
    }
    store
}

fn copy_of(mvcc: &Mvcc) -> Mvcc {
    let mut cursor = ExportCursor::new(mvcc, ExportForm::Patched);
    let mut importer = Importer::new();
    while let Some(chunk) = mvcc.export(&mut cursor, 64) {
        importer.feed(&chunk).expect("what was exported is imported");
    }
    importer.finish().expect("the stream is whole")
}

fn import(store: &Store, bytes: &[u8]) -> Result<State, String> {
    State::import_metadata(StateConfig::default(), copy_of(&store.state.mvcc), bytes)
}

/// The imported state equals the original, including attached keys, and applies the next command
/// identically.
#[test]
fn state_round_trips() {
    let mut store = store();
    let bytes = store.state.export_metadata();
    let mut other = import(&store, &bytes).expect("the bytes are whole");
    other.check();
    assert_eq!(other.export_metadata(), bytes);
    assert_eq!(other.leases, store.state.leases);
    assert_eq!(other.alarms, store.state.alarms);
    assert_eq!(other.members, store.state.members);
    assert_eq!(other.applied(), RaftIndex(8));
    let command = Command::DeleteRange(ringbolt_proto::etcdserverpb::DeleteRangeRequest {
        key: "a".into(),
        ..Default::default()
    });
    let reply = other.apply(RaftIndex(9), Term(1), &command);
    assert_eq!(reply, store.apply(&command));
    assert_eq!(other.rolling_hash(), store.state.rolling_hash());
}

/// Compares the encoding with golden bytes, except for the rolling hash.
#[test]
fn metadata_matches_golden_bytes() {
    let bytes = store().state.export_metadata();
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    assert_eq!(hex(&bytes[..20]), "0300000008000000000000000100000000000000");
    let expected = "05000000 332e372e30 \
        02000000 fdffffffffffffff 0500000000000000 0700000000000000 6400000000000000 \
        01000000 01000000 0500000000000000 \
        01000000 0500000000000000 0600000000000000 03000000 6f6e65 01000000 01000000 70 \
        01000000 01000000 63 00 \
        00000000 0000000000000000 01000000 00000000 \
        00 0100000000000000 00000000 00000000";
    assert_eq!(hex(&bytes[28..]), expected.replace(' ', ""));
}

/// Format 1 ends after the member list, and format 2 before the users and roles.
#[test]
fn formats_1_and_2_are_read() {
    let (store, mut auth) = (store(), BytesMut::new());
    let current = store.state.export_metadata();
    store.state.auth.encode(&mut auth);
    for (version, missing) in [(1, auth.len() + 16), (2, auth.len())] {
        let old = [&[version], &current[1..current.len() - missing]].concat();
        assert_eq!(import(&store, &old).map(|state| state.export_metadata()), Ok(current.clone()));
    }
}

/// Metadata that is truncated, has a trailing byte or has an unknown version is rejected.
#[test]
fn truncated_metadata_is_rejected() {
    let store = store();
    let mut bytes = store.state.export_metadata();
    for size in 0..bytes.len() {
        assert!(import(&store, &bytes[..size]).is_err(), "cut to {size}");
    }
    bytes.push(0);
    assert_eq!(import(&store, &bytes).err(), Some("1 bytes left".to_owned()));
    bytes.pop();
    bytes[0] = 9;
    let error = import(&store, &bytes).err();
    assert_eq!(error, Some(format!("state format 9, this build reads {METADATA_FORMAT_VERSION}")));
}

/// A key whose lease is missing shows that keys and metadata come from different checkpoints.
#[test]
fn a_missing_lease_is_refused() {
    let mut store = Store::new();
    let bytes = store.state.export_metadata();
    store.play("grant 7 100");
    let put = PutRequest { key: "a".into(), lease: 7, ..PutRequest::default() };
    store.apply(&Command::Put(put)).expect("the lease exists");
    let error = import(&store, &bytes).err();
    assert_eq!(error, Some("key b\"a\" names lease 7, which is missing".to_owned()));
}

/// Flipping any single bit never makes the import panic.
#[test]
fn corrupt_metadata_never_panics() {
    let store = store();
    let bytes = store.state.export_metadata();
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        let _ = import(&store, &damaged);
    }
}

/// A put with `ignore_value` shares a large value with the previous version, also after a reload.
/// Otherwise small requests could fill memory with copies.
#[test]
fn ignore_value_shares_the_stored_value() {
    let mut store = Store::new();
    let value = "v".repeat(SHARED_VALUE_BYTES_MIN);
    store.play(&format!("put a {value}"));
    store.play("put a - ignore-value");
    for mvcc in [&store.state.mvcc, &copy_of(&store.state.mvcc)] {
        let [first, second] =
            [2, 3].map(|at| mvcc.get(b"a", Revision(at)).expect("the revision exists"));
        assert_eq!((first.version, second.version), (1, 2));
        assert_eq!(first.value.len(), value.len());
        assert_eq!(first.value.as_ptr(), second.value.as_ptr());
    }
}
