//! Requests end as they do in etcd, whether the conversion applies them or a replica does later.

use super::super::Replayed;
use super::Directory;
use super::writer::{Proto, Writer, bytes, number, put};
use crate::state::Command;
use crate::types::LeaseId;

fn log(requests: &[Proto]) -> Writer {
    let mut writer = Writer::new();
    writer.found(3);
    for (request, index) in requests.iter().zip(4..) {
        writer.entry(2, index, request.clone());
    }
    writer
}

fn committed(requests: &[Proto]) -> Directory {
    Directory::of(log(requests).commit(2, 3 + requests.len() as u64))
}

/// Converts the requests as committed and as uncommitted entries, and checks EL3.
fn outcome(requests: &[Proto]) -> Replayed {
    let mut behind = Directory::of(&log(requests)).convert().unwrap();
    for entry in &behind.entries {
        let (command, principal) = Command::decode_with_principal(entry.data.clone()).unwrap();
        assert_ne!(command, Command::Nothing);
        let _ = behind.state.apply_as(&principal, entry.index, entry.term, &command);
    }
    let ahead = committed(requests).convert().unwrap();
    assert_eq!(ahead.state.export_metadata(), behind.state.export_metadata());
    assert_eq!(ahead.state.mvcc.hash_now(), behind.state.mvcc.hash_now());
    ahead
}

/// Enables auth, at auth revision 7. `ada` may write `a` to `m`, and read nothing.
fn with_auth(requests: &[Proto]) -> Vec<Proto> {
    let user = |name| bytes(1100, bytes(1, name).bytes(4, "aGFzaA=="));
    let grant = |name| bytes(1104, bytes(1, name).bytes(2, name));
    let permission = bytes(1, "ada").bytes(2, number(1, 1).bytes(2, "a").bytes(3, "n"));
    let roles = [bytes(1200, bytes(1, "ada")), bytes(1203, permission)];
    let users = [user("root"), user("ada"), grant("root"), grant("ada"), bytes(1000, "")];
    [&roles[..], &users, requests].concat()
}

fn grant(id: u64, ttl_s: u64) -> Proto {
    bytes(8, number(1, ttl_s).number(2, id))
}

fn leased(key: &str, lease: u64) -> Proto {
    bytes(4, bytes(1, key).number(3, lease))
}

/// A transaction whose success branch has this one operation.
fn txn(operation: Proto) -> Proto {
    bytes(2, operation)
}

#[test]
fn requests_that_failed_in_etcd_fail_again() {
    let alarm = |action| bytes(10, number(1, action).number(2, 1).number(3, 1));
    let (delete, compact) = (bytes(5, bytes(1, "b")), bytes(7, number(1, 99)));
    let requests = [leased("a", 1), put("b"), alarm(1), put("c"), delete, alarm(2), compact];
    let replayed = outcome(&[&requests[..], &[put("d")]].concat());
    assert_eq!((replayed.keys(), replayed.state.mvcc.compacted().0), ("d".to_owned(), -1));
}

#[test]
fn entries_without_effect_do_not_seed_the_hash() {
    let ignored = [3, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1302, 9900];
    let mut requests = ignored.map(|number| bytes(number, "")).to_vec();
    requests.push(Proto::default());
    assert_eq!(outcome(&requests).state.rolling_hash(), outcome(&[]).state.rolling_hash());
}

#[test]
fn a_short_ttl_is_raised() {
    let state = outcome(&[grant(1, 0), grant(2, u64::MAX), grant(3, 60)]).state;
    let ttls: Vec<_> = state.leases.iter().map(|(_, lease)| lease.ttl_s()).collect();
    assert_eq!(ttls, [2, 2, 60]);
}

#[test]
fn permissions_are_those_at_the_entry() {
    let replayed = outcome(&with_auth(&[
        put("a").by("ada", 7),
        put("x").by("ada", 7),
        put("b"),
        bytes(1200, bytes(1, "denied")).by("ada", 7),
        put("c").by("ada", 7),
        bytes(1200, bytes(1, "added")).by("root", 7),
        put("d").by("ada", 7),
        put("e").by("ada", 8),
    ]));
    assert_eq!(replayed.keys(), "ace");
}

/// With auth enabled, etcd applies lease grants, revocations, compactions and alarms without a
/// user, as it does its own automatic compactions. The conversion must do the same.
#[test]
fn some_requests_need_no_user() {
    let revoke = |id| bytes(9, number(1, id));
    let leases = [grant(1, 60), grant(2, 60), leased("a", 2).by("root", 7), revoke(1), revoke(2)];
    let others = [bytes(7, number(1, 2)), bytes(10, number(1, 1).number(3, 1))];
    let state = outcome(&with_auth(&[&leases[..], &others].concat())).state;
    assert_eq!(state.leases.iter().map(|(id, _)| id).collect::<Vec<_>>(), [LeaseId(2)]);
    assert!(state.mvcc.compacted().0 == 2 && state.alarms.no_space());
}

#[test]
fn passwords_in_every_form() {
    let add = |name, rest: Proto| bytes(1100, rest.bytes(1, name));
    let replayed = outcome(&[
        add("hashed", bytes(4, "aGFz\naB==")),
        add("invalid", bytes(4, "*")),
        add("none", bytes(3, number(1, 1))),
        add("clear", bytes(2, "secret")),
        add("changed", bytes(2, "old")),
        bytes(1103, bytes(1, "changed").bytes(2, "secret")),
    ]);
    let hash = |name| replayed.state.auth.user(name).map(|user| user.password_hash().cloned());
    assert_eq!(hash("hashed"), Some(Some("hash".into())));
    assert_eq!((hash("invalid"), hash("none")), (None, Some(None)));
    let [clear, changed] = ["clear", "changed"].map(|name| hash(name).flatten().unwrap());
    assert!(clear.starts_with(b"secret") && changed.starts_with(b"secret") && clear != changed);
}

#[test]
fn an_invalid_sort_order_does_not_fail_the_transaction() {
    let both = txn(bytes(1, bytes(1, "a").number(5, 7))).bytes(2, bytes(2, bytes(1, "a")));
    assert_eq!(outcome(&[bytes(6, both)]).keys(), "a");
}

/// etcd 3.4.23 accepts both transactions, and 3.5.37 refuses both. The files do not tell which
/// release ran, so the conversion is refused.
#[test]
fn a_transaction_that_depends_on_the_patch_release_is_refused() {
    let reading = txn(bytes(2, bytes(1, "a").number(4, 1)));
    let nested = txn(bytes(4, txn(bytes(2, bytes(1, "x")))));
    for txn in [reading, nested] {
        let directory = committed(&with_auth(&[bytes(6, txn).by("ada", 7)]));
        directory.refuses("entry 11 cannot be converted: some releases");
        assert_eq!(directory.applied(1, 3, 3).convert().unwrap().keys(), "");
    }
    let forbidden = bytes(6, txn(bytes(2, bytes(1, "x")))).by("ada", 7);
    assert_eq!(outcome(&with_auth(&[forbidden])).keys(), "");
}

/// A transaction that puts `b` and reads `a` at a revision.
fn put_and_read(revision: u64) -> Proto {
    txn(bytes(2, bytes(1, "b"))).bytes(2, bytes(1, bytes(1, "a").number(4, revision)))
}

/// Before 3.7, only the member that proposed the last request fails it, and the others put `b`. The
/// files do not tell which happened here, so the conversion is refused.
#[test]
fn a_transaction_with_a_failing_range_is_refused() {
    let compacted = vec![put("a"), put("a"), bytes(7, number(1, 3)), bytes(6, put_and_read(2))];
    let future = vec![put("a"), bytes(6, put_and_read(3))];
    let nested = vec![put("a"), bytes(6, txn(bytes(4, put_and_read(3))))];
    let unreadable = with_auth(&[put("a").by("ada", 7), bytes(6, put_and_read(0)).by("ada", 7)]);
    for requests in [compacted, future, nested, unreadable] {
        let last = 3 + requests.len() as u64;
        for (commit, minor_version) in (3..=last).flat_map(|at| [(at, 4), (at, 5), (at, 6)]) {
            let mut directory = Directory::of(log(&requests).commit(2, commit));
            directory.database.minor_version = minor_version;
            directory.refuses(&format!("entry {last} cannot be converted: a range"));
        }
        assert_eq!(committed(&requests).applied(1, 3, 3).convert().unwrap().keys(), "a");
    }
}

#[test]
fn a_range_that_cannot_part_the_members_is_converted() {
    let readable = [put("a"), put("a"), bytes(7, number(1, 2)), bytes(6, put_and_read(2))];
    assert_eq!(committed(&readable).convert().unwrap().keys(), "ab");
    assert_eq!(Directory::of(log(&readable).commit(2, 5)).convert().unwrap().entries.len(), 2);
    assert_eq!(outcome(&[bytes(6, put_and_read(0))]).keys(), "b");
    let read = || bytes(1, bytes(1, "a").number(4, 9));
    assert_eq!(outcome(&[bytes(6, txn(bytes(4, txn(read()))))]).keys(), "");
    let in_other_branch = bytes(6, txn(bytes(2, bytes(1, "b"))).bytes(3, read()));
    assert_eq!(committed(&[in_other_branch]).convert().unwrap().keys(), "b");
}

#[test]
fn foreign_requests_are_refused() {
    let deep = (0..2000).fold(Proto::default(), |inner, _| txn(bytes(4, inner)));
    committed(&[bytes(12, "")]).refuses("type 12");
    committed(&[put("")]).refuses("EmptyKey");
    committed(&[bytes(6, deep)]).refuses("TooManyOps");
    committed(&[put("a").bytes(5, "")]).refuses("exactly one request");
    committed(&[bytes(1200, bytes(1, [0xff]))]).refuses("not UTF-8");
}
