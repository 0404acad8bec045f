//! Fuzzes the reader of etcd's WAL and `.snap` files, and the replay of the entries.
//!
//! The input is the database's consistent index and version, one byte each, and then records: a
//! type, a little-endian `u16` length, and data. The records are given the right checksums, which
//! no fuzzer could find. Three extra types, numbered above etcd's own, begin a segment, add raw
//! bytes, or set the `.snap` file.
//!
//! - FE1 Any directory is converted or refused without a panic.
//! - FE2 The result is a valid state, and entries that a replica accepts and can apply.

#[path = "../../../engine/src/etcd_files/log/tests/writer.rs"]
#[allow(dead_code, reason = "the engine's tests use more of it")]
pub(crate) mod writer;

use std::io;
use std::path::Path;

use bytes::Bytes;
use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::etcd_files::log::{Database, Files, Log, Replayed, Settings};
use ringbolt_engine::replica::Identity;
use ringbolt_engine::state::{Command, ForeignState, Member, Members};
use ringbolt_engine::store::check_entry;
use ringbolt_engine::{MemberId, RaftIndex, Term};

use writer::{Proto, Writer, bytes, change, number, put, snap_file, snapshot};

const ENTRY: u8 = 2;
const HARD_STATE: u8 = 3;
const SNAPSHOT: u8 = 5;
const CUT: u8 = 6;
const RAW: u8 = 7;
const SNAP_FILE: u8 = 8;

const SETTINGS: Settings =
    Settings { min_lease_ttl_s: 2, hash_password: |_, salt| Ok(Bytes::copy_from_slice(&salt)) };

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let [applied, version, records @ ..] = input else { return };
    let (writer, snap) = write(records);
    let names = writer.names();
    let open = |path: &Path| -> io::Result<Box<dyn ReadAt>> {
        let segment = names.iter().position(|name| path.ends_with(name));
        Ok(Box::new(segment.map_or(&snap[..], |number| &writer.segments[number])))
    };
    let (wal_dir, snap_dir) = (Path::new("wal"), Path::new("snap"));
    let files = Files { wal_dir, wal_names: &names, snap_dir, open: &open };
    let Ok(log) = Log::read(files, &mut |_| ()) else { return };
    let (applied, minor_version) = (RaftIndex((*applied).into()), 4 + u32::from(version % 4));
    let members = (minor_version > 5).then(|| Members::of([Member::new(MemberId(1), Vec::new())]));
    let term = (minor_version > 4).then_some(Term((version / 4).into()));
    let (identity, database) = (log.identity(), Database { applied, term, minor_version, members });
    let state = ForeignState { applied, ..ForeignState::default() };
    let plan = log.database_path(applied).and_then(|_| log.plan(&database, 1));
    if let Ok(replayed) = plan.and_then(|plan| plan.replay(state, SETTINGS)) {
        check(identity, replayed);
    }
}

/// Returns the log and the `.snap` file.
fn write(mut records: &[u8]) -> (Writer, Vec<u8>) {
    let (mut writer, mut snap) = (Writer::new(), Vec::new());
    while let [kind, low, high, rest @ ..] = records {
        let size = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
        let data;
        (data, records) = rest.split_at(size);
        match *kind {
            CUT => _ = writer.cut(),
            RAW => writer.segments.last_mut().expect("a log has a segment").extend(data),
            SNAP_FILE => snap = snap_file(data),
            _ => _ = writer.record((*kind).into(), data),
        }
    }
    (writer, snap)
}

fn check(identity: Identity, Replayed { mut state, hard_state, entries, .. }: Replayed) {
    assert_eq!(hard_state.commit, state.applied(), "FE2");
    assert!(state.members.validate().is_ok() && state.members.get(identity.member_id).is_some());
    for entry in entries {
        assert_eq!(check_entry(identity, &entry), Ok(()), "FE2");
        assert_eq!(entry.index, state.applied().next(), "FE2");
        let (command, principal) = Command::decode_with_principal(entry.data).expect("FE2");
        let _ = state.apply_as(&principal, entry.index, entry.term, &command);
    }
    assert!(hard_state.term >= state.applied_term(), "FE2");
    state.check();
}

/// The seed corpus: the same requests after a cluster's founding, and after a snapshot.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let record = |kind: u8, data: Proto| {
        let size = u16::try_from(data.0.len()).expect("a seed is small").to_le_bytes();
        [&[kind][..], &size, &data.0].concat()
    };
    let entry = |kind, index, data| {
        record(ENTRY, number(1, kind).number(2, 2).number(3, index).bytes(4, data))
    };
    let commit = |index| record(HARD_STATE, number(1, 2).number(3, index));
    let founding = [entry(1, 1, change(0, 1, "")), entry(1, 2, change(3, 5, "")), commit(2)];
    let snapshotted =
        [commit(2), record(SNAPSHOT, number(1, 2).number(2, 2)), record(SNAP_FILE, snapshot(2, 2))];
    let promotion = entry(1, 3, change(0, 5, r#","isPromote":true"#));
    let requests = requests().into_iter().zip(4..).flat_map(|(it, index)| entry(0, index, it));
    let rest = [promotion, record(CUT, Proto::default()), requests.collect(), commit(9)].concat();
    let torn = record(RAW, Proto(vec![16, 0, 0, 0, 0, 0, 0, 0, 8, 2]));
    let seed =
        |head: [u8; 2], start: &[Vec<u8>]| [&head[..], &start.concat(), &rest, &torn].concat();
    vec![seed([0, 0], &founding), seed([2, 9], &snapshotted), seed([2, 11], &founding)]
}

/// Requests of every kind, as etcd logs them.
pub(crate) fn requests() -> Vec<Proto> {
    let compare = number(2, 2).bytes(3, "a").number(6, 2);
    let permission = number(1, 2).bytes(2, "a").bytes(3, "b");
    vec![
        put("a"),
        bytes(8, number(1, 60).number(2, 7)),
        bytes(1100, bytes(1, "root").bytes(2, "secret")),
        bytes(1104, bytes(1, "root").bytes(2, "root")),
        bytes(1200, bytes(1, "role")),
        bytes(1203, bytes(1, "role").bytes(2, permission)),
        bytes(1000, ""),
        bytes(6, bytes(1, compare).bytes(2, bytes(2, bytes(1, "b").number(3, 7)))).by("root", 9),
        bytes(1103, bytes(1, "root").bytes(3, "aGFzaA==")).by("root", 9),
        bytes(9, number(1, 7)).by("root", 9),
        bytes(5, bytes(1, "a").bytes(2, "z")).by("root", 9),
        bytes(7, number(1, 3)),
        bytes(10, number(1, 1).number(3, 1)),
        bytes(1301, number(1, 1).bytes(2, bytes(1, "m1").bytes(2, "http://m1"))),
        bytes(2, "PUT").bytes(3, "/0/members/5/attributes").bytes(4, r#"{"name":"m5"}"#),
    ]
}

/// The keys of etcd's JSON.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let words = ["\"isPromote\":true", "\"peerURLs\":[]", "\"Children\":", "null", "POST", "/1/"];
    words.map(Vec::from).to_vec()
}
