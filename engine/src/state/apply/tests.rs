//! Tests that apply is deterministic (same state, hash and replies for the same commands), and that
//! keys and leases stay consistent. The scripts in `testdata` cover the semantics of each request.

use proptest::prelude::*;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    Compare, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};

use super::*;
use crate::mvcc::{ExportCursor, ExportForm, KeyRange, Values, count_max};
use crate::state::tests::golden::Store;
use crate::state::tests::script;
use crate::state::{Member, Members, StateConfig};
use crate::types::MemberId;

fn command(text: &str) -> Command {
    match script::request(text) {
        Request::RequestPut(request) => Command::Put(request),
        Request::RequestDeleteRange(request) => Command::DeleteRange(request),
        Request::RequestTxn(request) => Command::Txn(request),
        Request::RequestRange(_) => panic!("a read is no command"),
    }
}

fn grant(id: i64) -> Command {
    Command::LeaseGrant(LeaseGrantRequest { ttl: 60, id })
}

fn any_command() -> impl Strategy<Value = Command> {
    let key = || prop::sample::select(vec!["a", "b", "c", "d", "e"]);
    let put = || {
        (key(), 0_i64..4, 0_u8..8).prop_map(|(key, lease, keeps)| match keeps {
            0 => format!("put {key} - ignore-value lease={lease}"),
            1 => format!("put {key} x ignore-lease"),
            _ => format!("put {key} x lease={lease}"),
        })
    };
    let delete = || (key(), key()).prop_map(|(start, end)| format!("del {start} {end}"));
    let op = || prop_oneof![put(), delete()];
    let txn = (key(), op(), op(), op()).prop_map(|(key, first, second, third)| {
        format!("txn\n  if version {key} > 1\n  then {first}\n  then {second}\n  else {third}")
    });
    let id = || 1_i64..4;
    prop_oneof![
        4 => put().prop_map(|text| command(&text)),
        2 => delete().prop_map(|text| command(&text)),
        3 => txn.prop_map(|text| command(&text)),
        2 => id().prop_map(grant),
        1 => id().prop_map(|id| Command::LeaseRevoke(LeaseRevokeRequest { id })),
        1 => (0_i64..30).prop_map(|revision| {
            Command::Compact(CompactionRequest { revision, physical: false })
        }),
    ]
}

proptest! {
    /// Checks A1 and A2, and LT2 after every command (`Store::apply` checks the whole state).
    #[test]
    fn the_same_log_gives_the_same_state(
        commands in prop::collection::vec(any_command(), 0..60),
    ) {
        let mut first = Store::new();
        let mut second = Store::new();
        for command in &commands {
            let contents = |state: &State| {
                (state.mvcc.revision(), state.export_metadata().split_off(28))
            };
            let before = contents(&first.state);
            let reply = first.apply(command);
            if reply.is_err() {
                let after = contents(&first.state);
                prop_assert_eq!(before, after, "A1: an error changed something");
            }
            prop_assert_eq!(&reply, &second.apply(command));
            prop_assert_eq!(first.state.rolling_hash(), second.state.rolling_hash());
        }
        prop_assert_eq!(first.state.export_metadata(), second.state.export_metadata());
    }
}

/// A rejected command changes only the applied index and the rolling hash.
#[test]
fn a_rejected_command_advances_the_applied_index() {
    let mut store = Store::new();
    let before = store.state.rolling_hash();
    assert_eq!(store.apply(&command("put a 1 lease=5")), Err(Reason::LeaseNotFound));
    assert_eq!(store.state.applied(), RaftIndex(1));
    assert_ne!(store.state.rolling_hash(), before);
    assert_eq!(store.state.mvcc.revision(), Revision(1));
}

/// The duplicate key check misses a delete with a `range_end` of `\0`. A later put that reuses the
/// deleted key's value or lease must fail with `KeyNotFound`. etcd 3.7.3 crashes in this case.
#[test]
fn a_put_cannot_reuse_a_key_the_transaction_deleted() {
    let mut store = Store::new();
    store.apply(&command("put b 1")).expect("a plain put");
    for text in [
        "txn\n  then del a \\0\n  then put b - ignore-value",
        "txn\n  then del b \\0\n  then put b 2 ignore-lease",
        "txn\n  then txn\n    then del a \\0\n  then txn\n    then put b - ignore-value",
    ] {
        assert_eq!(store.apply(&command(text)), Err(Reason::KeyNotFound), "{text}");
    }
    let kept = "txn\n  then del c \\0\n  then put b - ignore-value";
    assert!(store.apply(&command(kept)).is_ok());
}

/// Admission enforces the quota: at and below the limit, for commands without a cost, and with the
/// `NOSPACE` alarm active.
#[test]
fn quota_is_checked_at_admission() {
    let mut store = Store::new();
    let put = command("put a 1");
    store.apply(&put).expect("no alarm is raised");
    let size = i64::try_from(store.state.db_size_bytes()).expect("small");
    store.state.config.quota_bytes = size + 258;
    assert_eq!(store.state.admit(&put), Err(Reason::NoSpace));
    assert!(store.state.exceeds_quota(&put));
    assert_eq!(store.state.admit(&command("del a")), Ok(()));
    assert_eq!(store.state.admit(&grant(1)), Ok(()));
    store.state.config.quota_bytes = size + 259;
    assert_eq!(store.state.admit(&put), Ok(()));
    store.state.config.quota_bytes = -1;
    assert_eq!(store.state.admit(&put), Ok(()));
    store.apply(&State::no_space_alarm(MemberId(1))).expect("alarms are never refused");
    assert_eq!(store.state.admit(&put), Err(Reason::NoSpace));
    assert!(!store.state.exceeds_quota(&put));
}

/// Applies the internal commands: membership, member attributes, cluster version and fence.
#[test]
fn internal_commands() {
    let mut store = Store::new();
    let member = Member { id: MemberId(5), raft_id: 5, ..Member::default() };
    let attributes = Command::MemberAttributes {
        member: MemberId(5),
        name: "one".to_owned(),
        client_urls: vec!["http://localhost:2379".to_owned()],
    };
    for command in [
        Command::Nothing,
        Command::first_member(member),
        attributes,
        Command::ClusterVersion("3.7.0".to_owned()),
        Command::Fence { revision: Revision(100), compacted: Revision(100) },
    ] {
        assert_eq!(store.apply(&command), Ok(Reply::Done));
    }
    let member = store.state.members.get(MemberId(5)).expect("it was recorded");
    assert_eq!(member.name, "one");
    assert_eq!(store.state.cluster_version, "3.7.0");
    assert_eq!(store.state.mvcc.revision(), Revision(100));
    assert_eq!(store.state.mvcc.compacted(), Revision(100));
    assert_eq!(store.play("put a 1"), ["put at 101"]);
}

/// A new store has the configured members until a `Membership` command replaces them.
#[test]
fn a_fresh_store_has_its_configured_members() {
    let member = Member { id: MemberId(5), raft_id: 5, ..Member::default() };
    let members = Members::of([member]);
    let config = StateConfig { members: members.clone(), ..StateConfig::default() };
    assert_eq!(State::new(config).members, members);
}

/// A3: applying the same index twice panics.
#[test]
#[should_panic(expected = "A3")]
fn an_index_is_applied_once() {
    let mut state = State::new(StateConfig::default());
    state.apply(RaftIndex(1), Term(1), &Command::Nothing).expect("nothing cannot fail");
    let _ = state.apply(RaftIndex(1), Term(1), &Command::Nothing);
}

/// A follower and a replay of the WAL reach the same state as the proposer, but build no key-values
/// for a response that no client reads.
#[test]
fn a_dropped_reply_has_no_key_values() {
    let txn = Command::Txn(script::txn("then put a 2 prev\nthen get k l\nthen del k l prev"));
    let [sent, dropped] = [ReplyUse::Sent, ReplyUse::Dropped].map(|reply| {
        let mut state = State::new(StateConfig::default());
        for key in (0..600).map(|n| format!("k{n}")).chain(["a".into()]) {
            let put = command(&format!("put {key} value"));
            state.apply(state.applied().next(), Term(1), &put).expect("written");
        }
        let index = state.applied().next();
        let reply = state.apply_whole(&Applying { reply, ..entry(index, &txn) });
        let text = format!("{:?}", reply.expect("applied").complete(&state.mvcc));
        (text.matches("KeyValue").count(), state.mvcc.keys_count(), state.rolling_hash())
    });
    assert_eq!((sent.0, dropped), (1201, (0, 1, sent.2)));
}

fn entry(index: RaftIndex, command: &Command) -> Applying<'_> {
    let (principal, rules, reply) = (&Principal::Server, Rules::Native, ReplyUse::Sent);
    Applying { index, term: Term(1), command, principal, rules, reply }
}

/// All that a reader, a watcher, a hash and a checkpoint see.
fn visible(state: &State) -> impl PartialEq + std::fmt::Debug + use<> {
    let (mvcc, all) = (&state.mvcc, KeyRange::everything());
    let mut cursor = ExportCursor::new(mvcc, ExportForm::Patched);
    let chunks = Vec::from_iter(std::iter::from_fn(|| mvcc.export(&mut cursor, 4096)));
    let (at, events) = (mvcc.revision(), mvcc.events(Revision(0)).count());
    let read = (mvcc.range(&all, at, 0, Values::Full), mvcc.count(&all, at), mvcc.keys_count());
    (read, events, mvcc.hash_now(), chunks, state.export_metadata())
}

/// Each of these writes goes through at least 30 keys, and so takes at least five slices of six
/// keys. Readers must see nothing of it before the last slice.
#[test]
fn slices_are_bounded_and_show_nothing_until_the_last() {
    let (key, range_end) = ("k".into(), "l".into());
    let compare = vec![Compare { key, range_end, result: 1, ..Compare::default() }];
    let comparing = TxnRequest { compare, ..script::txn("then put a 1") };
    let nested = RequestOp { request: Some(Request::RequestTxn(comparing.clone())) };
    let mut nesting = script::txn("then put b 2\nthen del k l prev");
    nesting.success.insert(1, nested);
    let txns = [comparing, nesting, script::txn("then put k5 new\nthen get k l\nthen del k1")];
    let naming = [
        Command::Txn(script::txn("then del k l\nthen put a 1 lease=7")),
        Command::LeaseRevoke(LeaseRevokeRequest { id: 7 }),
    ];
    let others = txns.map(Command::Txn).into_iter().chain([command("del k l prev")]);
    for large in others.chain(naming.clone()) {
        let [whole, sliced] = [usize::MAX, 6].map(|keys| {
            let mut state = State::new(StateConfig::default());
            state.leases.grant(LeaseId(7), 60).expect("granted");
            for number in 0..45 {
                let (key, lease) = (format!("k{number}").into(), 7 * i64::from(number % 3 > 0));
                let put = Command::Put(PutRequest { key, lease, ..PutRequest::default() });
                state.apply(state.applied().next(), Term(1), &put).expect("written");
            }
            let (before, entry) = (visible(&state), entry(state.applied().next(), &large));
            let mut slices = 1;
            let reply = loop {
                match state.apply_slice(&entry, Budget { keys, ..Budget::UNLIMITED }) {
                    Some(result) => break result.expect("applied").complete(&state.mvcc),
                    None => slices += 1,
                }
                state.check();
                let is_unsettled = naming.contains(&large) && state.leases.attached_count() < 30;
                assert_eq!(state.leases.is_unsettled(LeaseId(7)), is_unsettled);
                let count = |prefix: &[u8]| count_max(&state.mvcc, &KeyRange::prefix(prefix));
                assert_eq!([count(b"k"), count(b"k1"), count(b"z")], [45, 11, 0]);
                assert_eq!(visible(&state), before, "{large:?}");
            };
            assert!(!state.leases.is_unsettled(LeaseId(7)));
            assert_ne!(visible(&state), before);
            (slices, (reply, visible(&state)))
        });
        assert!(whole.0 == 1 && sliced.0 >= 5, "{} slices of {large:?}", sliced.0);
        assert_eq!(whole.1, sliced.1);
    }
}
