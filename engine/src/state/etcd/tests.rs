//! Commands survive the trip through etcd's format, and apply as they do in etcd.

use ringbolt_proto::authpb::Permission;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    AlarmRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};

use super::*;
use crate::protobuf::Builder;
use crate::state::{LogEntry, StateConfig};
use crate::types::{LeaseId, MemberId, RaftIndex, Term};

fn envelope(principal: Principal) -> Envelope {
    Envelope { origin: MemberId(0xabcd_1234), run: 5, request: 6, time_ns: 7, principal }
}

fn stored(command: &Command) -> Bytes {
    encode(command, &envelope(Principal::Anonymous), &Members::default()).expect("etcd has it")
}

fn mixed(cluster_version: &str) -> State {
    let members = Members::of([Member::new(MemberId(1), vec!["http://a:1".into()])]);
    let mut state = State::new(StateConfig { members, ..StateConfig::default() });
    state.begin_mixed();
    state.cluster_version = cluster_version.into();
    state
}

fn replay(state: &mut State, entry: Bytes) -> Result<(), String> {
    state.replay(state.applied().next(), Term(2), LogEntry::decode(entry)?).map(drop)
}

fn put() -> PutRequest {
    PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() }
}

fn txn(requests: Vec<Request>) -> Command {
    let success = requests.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    Command::Txn(TxnRequest { success, ..TxnRequest::default() })
}

fn add(id: u64, is_learner: bool) -> Command {
    let peer_urls = vec![format!("http://m{id}:1")];
    Command::MemberChange(MemberChange::Add { id: MemberId(id), peer_urls, is_learner })
}

#[test]
fn a_put_has_these_bytes() {
    let entry = stored(&Command::Put(put()));
    let request = b"\x22\x06\x0a\x01k\x12\x01v\xa2\x06\x0a\x08\x86\x80\x80\x80\x80\x80\x80\x9a\x12";
    assert_eq!(entry[..4], [1, 21, 0, 0]);
    assert_eq!(&unwrap(&entry).expect("it is etcd's")[..request.len()], request);
    assert_eq!(Envelope::of(&entry), Some(envelope(Principal::Server)));
}

#[test]
fn every_command_decodes_to_itself() {
    let (user, role, hash) = (|| "u".to_owned(), || "r".to_owned(), || Bytes::from("$2a$hash"));
    let (key, range_end) = (Bytes::from("a"), Bytes::from("b"));
    let permission = Permission { perm_type: 1, key: key.clone(), range_end: range_end.clone() };
    let token = login_token(b"abcdefghijklmnop").expect("it fits");
    let changes = [
        AuthChange::Enable,
        AuthChange::Disable,
        AuthChange::Authenticate { user: user(), revision: 9, token },
        AuthChange::UserAdd { user: user(), password_hash: Some(hash()) },
        AuthChange::UserAdd { user: user(), password_hash: Some(Bytes::new()) },
        AuthChange::UserAdd { user: user(), password_hash: None },
        AuthChange::UserDelete { user: user() },
        AuthChange::UserChangePassword { user: user(), password_hash: hash() },
        AuthChange::UserGrantRole { user: user(), role: role() },
        AuthChange::UserRevokeRole { user: user(), role: role() },
        AuthChange::RoleAdd { role: role() },
        AuthChange::RoleDelete { role: role() },
        AuthChange::RoleGrantPermission { role: role(), permission },
        AuthChange::RoleRevokePermission { role: role(), key, range_end },
    ];
    let (id, urls) = (MemberId(u64::MAX), vec!["http://b:1".to_owned()]);
    let others = [
        Command::Put(put()),
        txn(vec![Request::RequestPut(put())]),
        Command::LeaseGrant(LeaseGrantRequest { id: -1, ttl: 60 }),
        Command::MemberAttributes { member: id, name: "b".into(), client_urls: urls.clone() },
        add(2, true),
        add(2, false),
        Command::MemberChange(MemberChange::Remove(id)),
        Command::MemberChange(MemberChange::Promote(id)),
        Command::MemberChange(MemberChange::Update { id, peer_urls: urls }),
    ];
    for command in changes.into_iter().map(Command::Auth).chain(others) {
        assert_eq!(LogEntry::decode(stored(&command)).map(LogEntry::into_outline), Ok(command));
    }
    let native = encode(&Command::FormatLevel(5), &Envelope::default(), &Members::default());
    assert_eq!(native, Err(Reason::Mixed));
}

#[test]
fn a_failing_range_keeps_the_writes_back_only_from_3_7_on() {
    let range = RangeRequest { key: "k".into(), revision: 99, ..RangeRequest::default() };
    let command = txn(vec![Request::RequestRange(range), Request::RequestPut(put())]);
    for (version, keys, admitted) in
        [("3.5.0", 1, false), ("3.6.0", 1, false), ("3.0.0", 0, false), ("3.7.0", 0, true)]
    {
        let mut state = mixed(version);
        assert_eq!(state.admit_for_etcd(Principal::Anonymous, &command).is_ok(), admitted);
        replay(&mut state, stored(&command)).expect("it applies");
        assert_eq!(state.mvcc.keys_count(), keys, "{version}");
    }
}

#[test]
fn what_makes_etcd_panic_is_refused() {
    let delete = |key: &'static str| {
        let (key, range_end) = (key.into(), "\0".into());
        Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
    };
    let reuse = Request::RequestPut(PutRequest { ignore_lease: true, ..put() });
    let admit = |command| mixed("3.7.0").admit_for_etcd(Principal::Anonymous, &command).err();
    assert_eq!(admit(txn(vec![delete("a"), reuse.clone()])), Some(Reason::UnsafeForEtcd));
    assert_eq!(admit(txn(vec![delete("z"), reuse])), None);
    let alarm = AlarmRequest { action: 1, member_id: 1, alarm: 77 };
    assert_eq!(admit(Command::Alarm(alarm)), Some(Reason::UnsafeForEtcd));
}

#[test]
fn the_flags_count_at_apply() {
    let mut state = mixed("3.7.0");
    let grant = Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 0 });
    for command in [grant, add(2, true), add(3, true)] {
        replay(&mut state, stored(&command)).expect("it applies");
    }
    assert_eq!(state.leases.get(LeaseId(7)).map(crate::lease::Lease::ttl_s), Some(2));
    assert_eq!(state.members.conf_state().learners, [2]);
    assert_eq!(state.members.version, 3);
}

#[test]
fn a_name_that_is_not_text_stops_the_member_only_where_it_is_added() {
    let entry = |number| {
        let request = Builder::default().message(number, Builder::default().bytes(1, b"\xff"));
        wrap(EntryKind::Command, request.as_ref())
    };
    replay(&mut mixed("3.7.0"), entry(1201)).expect("no such role exists");
    let problem = replay(&mut mixed("3.7.0"), entry(1200)).expect_err("etcd adds it");
    assert!(problem.ends_with("a name that is not UTF-8"), "{problem}");
}

#[test]
fn only_the_finishing_entry_seeds_the_hash_and_it_survives_a_checkpoint() {
    let mut state = mixed("3.6.0");
    replay(&mut state, wrap(EntryKind::Command, &[])).expect("a leader's first entry");
    let metadata = state.export_metadata();
    let imported =
        State::import_metadata(StateConfig::default(), crate::mvcc::Mvcc::new(), &metadata);
    let mut state = imported.expect("it is valid");
    assert!(state.is_mixed() && !state.is_established());
    assert_eq!(state.rolling_hash(), RollingHash::UNSEEDED);
    replay(&mut state, Command::Finish.encode()).expect("it applies");
    assert!(!state.is_mixed() && state.rolling_hash() != RollingHash::UNSEEDED);
    assert_eq!((state.applied(), state.members.version), (RaftIndex(2), 3));
}

#[test]
fn a_second_permission_of_a_key_is_widened_and_not_replaced() {
    let mut state = mixed("3.7.0");
    let grant = |perm_type, end: &'static str| AuthChange::RoleGrantPermission {
        role: "r".into(),
        permission: Permission { perm_type, key: "a".into(), range_end: end.into() },
    };
    let add = AuthChange::RoleAdd { role: "r".into() };
    for change in [add, grant(1, ""), grant(1, "b"), grant(0, ""), grant(0, "b")] {
        replay(&mut state, stored(&Command::Auth(change))).expect("it applies");
    }
    let types = state.auth.role("r").into_iter().flatten().map(|it| it.perm_type);
    assert_eq!(types.collect::<Vec<_>>(), [0, 2]);
}

#[test]
fn an_invalid_hash_fails_only_for_a_user_with_a_password() {
    for (password_hash, revision) in [(None, 3), (Some(Bytes::from("old")), 2)] {
        let mut state = mixed("3.7.0");
        let add = AuthChange::UserAdd { user: "u".into(), password_hash: password_hash.clone() };
        replay(&mut state, stored(&Command::Auth(add))).expect("it applies");
        let change = Builder::default().bytes(1, "u").bytes(3, "not base64");
        let entry = wrap(EntryKind::Command, Builder::default().message(1103, change).as_ref());
        replay(&mut state, entry).expect("it applies");
        assert_eq!(state.auth.revision(), revision);
        assert_eq!(state.auth.user("u").and_then(|it| it.password_hash()), password_hash.as_ref());
    }
}

#[test]
fn every_release_of_3_6_and_3_7_is_admitted() {
    for version in ["3.6.0", "3.6.5", "3.6.18", "3.7.0", "3.7.10-vendor", "3.7.1+build"] {
        assert!(Dialect::of_release(version).is_ok(), "{version}");
    }
    for version in ["3.5.33", "3.8.0", "4.7.3", "3.7", ""] {
        assert!(Dialect::of_release(version).is_err(), "{version}");
    }
}

/// An entry that is marked with an etcd release is applied as that release would, whatever the
/// cluster version. Each row has the commands before a transaction, its operations, and the
/// releases that apply it.
#[test]
fn a_marked_entry_follows_its_release_whatever_the_cluster_version() {
    const RELEASES: [&str; 7] = ["3.6.8", "3.6.9", "3.6.10", "3.6.11", "3.6.14", "3.7.0", "3.7.1"];
    let nested = |key: &'static str| {
        let request = Some(Request::RequestPut(PutRequest { key: key.into(), ..put() }));
        Request::RequestTxn(TxnRequest {
            success: vec![RequestOp { request }],
            ..Default::default()
        })
    };
    let future = RangeRequest { key: "k".into(), revision: 99, ..RangeRequest::default() };
    let permission = Permission { perm_type: 1, key: "k".into(), range_end: Bytes::new() };
    let mut auth = vec![
        AuthChange::RoleAdd { role: "u".into() },
        AuthChange::RoleGrantPermission { role: "u".into(), permission },
    ];
    for name in ["root", "u"] {
        auth.push(AuthChange::UserAdd { user: name.into(), password_hash: None });
        auth.push(AuthChange::UserGrantRole { user: name.into(), role: name.into() });
    }
    let auth = Vec::from_iter(auth.into_iter().chain([AuthChange::Enable]).map(Command::Auth));
    let full = [State::no_space_alarm(MemberId(1))];
    let rows: [(&[Command], _, &[&str]); 5] = [
        (&[], vec![Request::RequestRange(future), Request::RequestPut(put())], &RELEASES[..5]),
        (&auth, vec![nested("other")], &RELEASES[..1]),
        (&auth, vec![Request::RequestPut(PutRequest { prev_kv: true, ..put() })], &RELEASES[..3]),
        (&full, vec![nested("k")], &["3.6.8", "3.6.9", "3.6.10", "3.6.11", "3.7.0"]),
        (&full, vec![nested("other"), Request::RequestPut(put())], &[]),
    ];
    for (before, requests, expected) in rows {
        let caller = envelope(Principal::user("u".into(), u64::MAX));
        let entry = encode(&txn(requests), &caller, &Members::default()).expect("etcd has it");
        let applies = |release: &&str| {
            let mut state = mixed("3.6.0");
            let marked = Dialect::of_release(release).expect("it is admitted").mark(entry.clone());
            assert_eq!(unwrap(&marked), unwrap(&entry), "X1");
            assert_eq!(Dialect::default().mark(marked.clone()), marked, "the first mark stays");
            for entry in before.iter().map(stored).chain([marked]) {
                replay(&mut state, entry).expect("it applies");
            }
            state.mvcc.keys_count() > 0
        };
        assert_eq!(Vec::from_iter(RELEASES.into_iter().filter(applies)), expected);
    }
}

#[test]
fn a_mark_has_these_bytes() {
    let entry = stored(&txn(vec![Request::RequestTxn(TxnRequest::default())]));
    assert_eq!(Dialect::of(6, 5).mark(entry)[..7], [1, 21, 0, 0, 0x80, 0x7d, 15]);
    let plain = stored(&txn(vec![Request::RequestPut(put())]));
    assert_eq!(Dialect::of(6, 5).mark(plain.clone()), plain);
}
