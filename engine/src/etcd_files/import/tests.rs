//! Imports of a sample database with what etcd seldom writes. The suite `snapshot` has real files.

use prost::Message;
use ringbolt_proto::authpb::{Permission, Role};

use super::*;
use crate::auth::{AuthChange, KeyAccess, Principal};
use crate::etcd_files::bbolt::sample::{self, position};
use crate::state::{State, StateConfig};

/// A bucket, a key and a value, which is written over the sample's.
type Edit<'a> = (&'static str, &'a [u8], &'a [u8]);

fn file_with(edits: &[Edit<'_>]) -> Vec<u8> {
    let mut buckets = sample::etcd_buckets();
    for (bucket, key, value) in edits {
        buckets.entry(bucket).or_default().insert(key.to_vec(), value.to_vec());
    }
    sample::database(256, &buckets)
}

fn import_with(edits: &[Edit<'_>]) -> Result<Imported, String> {
    import(&&file_with(edits)[..], &mut |_| {})
}

#[test]
fn everything_is_imported() {
    let Imported { state, warnings, storage_version, .. } = import_with(&[]).unwrap();
    assert_eq!((storage_version.as_deref(), warnings.len()), (Some("3.7.0"), 0));
    assert_eq!((state.applied, state.term), (RaftIndex(20), Term(4)));
    let mvcc = &state.mvcc;
    assert_eq!((mvcc.revision().0, mvcc.compacted().0, mvcc.keys_count()), (6, 3, 1));
    assert_eq!(state.leases, [(LeaseId(7), 60)]);
    assert_eq!(state.alarms.iter().collect::<Vec<_>>(), [(1, MemberId(9))]);
    assert_eq!(state.members.get(MemberId(u64::MAX)).unwrap().peer_urls, ["http://p:1"]);
    assert!(state.members.is_removed(MemberId(0xab)));
    assert_eq!((state.auth.is_enabled(), state.auth.revision()), (true, 8));
    assert_eq!(state.auth.user("root").unwrap().password_hash().unwrap(), "hash");
    assert_eq!(state.auth.user("cert").unwrap().password_hash(), None);
    assert_eq!(consistent_index(&&file_with(&[])[..]), Ok(RaftIndex(20)));
}

/// The store's revision can be above that of its last change: etcd 3.4 compacts away even the
/// newest tombstone, and etcdutl's `--bump-revision` adds a record without a value.
#[test]
fn the_revision_can_lie_above_the_last_change() {
    let compaction: Edit<'_> = ("meta", b"scheduledCompactRev", &position(100, ""));
    for edits in [&[compaction][..], &[compaction, ("key", &position(100, ""), b"")]] {
        let mvcc = import_with(edits).unwrap().state.mvcc;
        assert_eq!((mvcc.revision().0, mvcc.compacted().0, mvcc.keys_count()), (100, 100, 1));
    }
    let mvcc = import_with(&[("key", &position(100, "t"), b"")]).unwrap().state.mvcc;
    assert_eq!((mvcc.revision().0, mvcc.compacted().0), (100, 3));
}

#[test]
fn what_cannot_be_represented_is_refused() {
    let nested_groups = [0x3b; 100_000];
    let rows: [(Edit<'_>, &str); 8] = [
        (("meta", b"storageVersion", b"3.10.0"), "reads up to 3.7"),
        (("meta", b"storageVersion", b"\x1b[2J"), "not a version"),
        (("meta", b"consistent_index", &[0xff; 8]), "out of range"),
        (("key", &position(7, ""), b""), "revision 7"),
        (("key", &position(7, "x"), b""), "not a revision"),
        (("key", &position(7, ""), &nested_groups), "invalid protobuf"),
        (("key", &position(7, ""), b"\x0a\x01c\x10\x07\x18\x08\x20\x01"), "mod_revision 8"),
        (("members", b"1", b"{\"id\":\"1\"}"), "id has the wrong type"),
    ];
    for (edit, expected) in rows {
        let error = import_with(&[edit]).expect_err(expected);
        assert!(error.contains(expected), "{error}, not {expected}");
    }
    let mut foreign = sample::etcd_buckets();
    foreign.remove("meta");
    let error = consistent_index(&&sample::database(256, &foreign)[..]).unwrap_err();
    assert!(error.contains("not etcd's"), "{error}");
}

#[test]
fn what_is_left_out_or_changed_has_a_warning() {
    let rows: [(Edit<'_>, &str); 6] = [
        (("key", &position(2, ""), b""), "--bump-revision"),
        (("extra", b"k", b"v"), "bucket \"extra\""),
        (("authUsers", b"\xff", b""), "user \"\\xff\" is left out"),
        (("authUsers", b"u", b"\x1a\x04gone\x1a\x01\xff"), "role \"gone\", which does not exist"),
        (("auth", b"authRevision", &[0; 8]), "raised to 2"),
        (("cluster", b"downgrade", b"{\"enabled\":true}"), "downgrade"),
    ];
    for (edit, expected) in rows {
        let Imported { state, warnings, .. } = import_with(&[edit]).unwrap();
        assert!(matches!(&warnings[..], [one] if one.contains(expected)), "{warnings:?}");
        let state = state.into_state().unwrap().0;
        let metadata = state.export_metadata();
        let again = State::import_metadata(StateConfig::default(), Mvcc::new(), &metadata);
        assert_eq!(again.unwrap().auth, state.auth);
    }
}

#[test]
fn a_member_of_a_mixed_cluster_has_no_warning_of_a_bump() {
    let mut imported = import_with(&[("key", &position(2, ""), b"")]).unwrap();
    imported.take_versions();
    assert_eq!(imported.warnings, [""; 0]);
}

/// etcd can store a range twice if the role has another range with the same key. After the import,
/// one revocation must remove both.
#[test]
fn a_range_that_is_stored_twice_is_revoked_at_once() {
    let permission = |perm_type, key: &'static str| Permission {
        perm_type,
        key: key.into(),
        ..Permission::default()
    };
    let key_permission = vec![permission(0, "k"), permission(0, "a"), permission(1, "k")];
    let role = Role { name: "reader".into(), key_permission }.encode_to_vec();
    let imported = import_with(&[("authRoles", b"reader", &role)]).unwrap();
    assert!(imported.warnings[0].contains("merged"));
    let mut auth = imported.state.auth;
    assert_eq!(auth.role("reader").unwrap(), [permission(0, "a"), permission(2, "k")]);
    let (role, key, range_end) = ("reader".into(), "k".into(), "".into());
    auth.apply(&AuthChange::RoleRevokePermission { role, key, range_end }).unwrap();
    let rights = auth.rights(&Principal::user("cert".into(), auth.revision())).unwrap();
    assert!(rights.check(KeyAccess::Write, b"k", b"").is_err());
}
