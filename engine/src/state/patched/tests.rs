//! Tests of patches in the log, and of responses that lack patched values.

use prost::Message;
use ringbolt_io::MonoTime;
use ringbolt_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringbolt_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, RequestOp};

use super::*;
use crate::limits::RANGE_CHUNK_BYTES;
use crate::mvcc::samples::{noise, variant};
use crate::state::LogEntry;
use crate::state::read::{self, Budget, TxnCursor};
use crate::state::tests::script;
use crate::state::{Reply, StateConfig};
use crate::types::{RaftIndex, Term};

fn apply(state: &mut State, command: &Command) -> Reply {
    state.apply(state.applied().next(), Term(1), command).expect("it is allowed")
}

fn put(key: &str, value: Vec<u8>) -> Command {
    Command::Put(PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        ..Default::default()
    })
}

/// A state whose key `a` has `value` at revision 2.
fn state_with(value: Vec<u8>) -> State {
    let mut state = State::new(StateConfig::default());
    apply(&mut state, &Command::FormatLevel(PATCH_FORMAT_LEVEL));
    apply(&mut state, &put("a", value));
    state
}

/// A transaction of a script, in which the last success operation puts `value`.
fn update(text: &str, value: &[u8]) -> TxnRequest {
    let txn = script::txn(text);
    with_value(&txn, txn.success.len() - 1, Bytes::copy_from_slice(value))
}

fn changed(mut value: Vec<u8>) -> Vec<u8> {
    value[100..103].copy_from_slice(b"new");
    value
}

fn patch_of(state: &State, txn: &TxnRequest) -> Option<PatchedTxn> {
    Patcher::default().patch(state, txn).map(|(patched, _)| patched)
}

#[test]
fn only_a_put_under_an_equal_compare_of_its_version_is_patched() {
    let (mut state, value) = (state_with(noise(1, 1000)), changed(noise(1, 1000)));
    let patch = |state: &State, text| patch_of(state, &update(text, &value));
    let usual = "if mod a = 2\nthen put a -\nelse get a";
    assert_eq!(patch(&state, usual).map(|it| it.op), Some(0));
    let second = "if version b = 0\nif mod a = 2\nthen get a\nthen put a -";
    assert_eq!(patch(&state, second).map(|it| it.op), Some(1));
    for text in [
        "then put a -",
        "if mod a = 1\nthen put a -",
        "if mod a = 3\nthen put a -",
        "if mod a > 1\nthen put a -",
        "if mod a != 2\nthen put a -",
        "if create a = 2\nthen put a -",
        "if mod a..b = 2\nthen put a -",
        "if mod a = 2\nthen put b -",
        "if mod b = 0\nthen put b -",
    ] {
        assert_eq!(patch(&state, text), None, "{text}");
    }
    assert_eq!(patch_of(&state, &update(usual, &noise(2, 1000))), None);
    state.config.shares_values = false;
    assert_eq!(patch(&state, usual), None);
    (state.config.shares_values, state.format_level) = (true, PATCH_FORMAT_LEVEL - 1);
    assert_eq!(patch(&state, usual), None);
}

/// The proposer applies the whole command and the others the patch, whether the compare still holds
/// or not, and whatever an earlier operation of the transaction does to the key.
#[test]
fn a_patch_has_the_effect_of_its_command() {
    let value = changed(noise(1, 1000));
    let delete = Command::DeleteRange(DeleteRangeRequest { key: "a".into(), ..Default::default() });
    for text in
        ["if mod a = 2\nthen put a -\nelse get a", "if mod a = 2\nthen del \\0 \\0\nthen put a -"]
    {
        for before in [Command::Nothing, put("a", noise(2, 1000)), delete.clone()] {
            let [mut proposer, mut other] = [(); 2].map(|()| state_with(noise(1, 1000)));
            let txn = update(text, &value);
            let patched = patch_of(&proposer, &txn).expect("a patch");
            let entry = patched.encode(None);
            assert!(entry.len() < 80, "{} bytes", entry.len());
            for state in [&mut proposer, &mut other] {
                apply(state, &before);
            }
            let decoded = LogEntry::decode(entry).expect(text);
            let resolved = other.resolve(decoded).expect("it fits").command;
            assert_eq!(apply(&mut other, &resolved), apply(&mut proposer, &Command::Txn(txn)));
            assert_eq!(other.rolling_hash(), proposer.rolling_hash());
            assert_eq!(other.mvcc.hash_now(), proposer.mvcc.hash_now());
        }
    }
}

#[test]
fn a_patch_that_meets_another_value_is_an_error_and_changes_nothing() {
    let txn = update("if mod a = 2\nthen put a -", &changed(noise(1, 1000)));
    let patched = patch_of(&state_with(noise(1, 1000)), &txn).expect("a patch");
    for (other, error) in [(noise(2, 1000), "checksum"), (noise(1, 500), "beyond its base")] {
        let mut state = state_with(other);
        let logged = LogEntry::decode(patched.encode(None)).expect("it is valid");
        let found = state.replay(RaftIndex(3), Term(1), logged);
        assert!(found.is_err_and(|found| found.contains(error)), "{error}");
        assert_eq!((state.applied(), state.mvcc.revision()), (RaftIndex(2), Revision(2)));
    }
    let unguarded = PatchedTxn { op: 0, txn: update("then put a -", b"\0\0\0\0\0") };
    let beyond = PatchedTxn { op: 1, ..patched };
    for invalid in [unguarded, beyond] {
        assert!(LogEntry::decode(invalid.encode(None)).is_err());
    }
}

/// A large response builds only its first few patched values at once. When the deferred ones are
/// added, it equals the response of a store without sharing.
#[test]
fn large_responses_lack_their_patched_values() {
    const SIZE: usize = 5000;
    let [mut shared, mut whole] = [true, false].map(|shares_values| {
        let mut state = State::new(StateConfig { shares_values, ..StateConfig::default() });
        for number in 0..100 {
            apply(
                &mut state,
                &put(
                    &format!("k{number:02}"),
                    [variant(&noise(1, SIZE), number), vec![number.to_le_bytes()[0]]].concat(),
                ),
            );
        }
        state
    });
    assert_eq!((shared.mvcc.bases_count(), whole.mvcc.bases_count()), (1, 0));
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Value.into());
    let sorted = RangeRequest { sort_order, sort_target, ..all.clone() };
    let keys = RangeRequest { keys_only: true, ..sorted.clone() };
    let op = |request| RequestOp { request: Some(request) };
    let success = [all, sorted, keys].map(Request::RequestRange).map(op).to_vec();
    let mut txn = TxnRequest { success, ..TxnRequest::default() };

    let mut cursor = TxnCursor::open(&shared, &txn, MonoTime(u64::MAX)).deferring();
    let step = || cursor.step(&shared, Budget::STEP).transpose();
    let mut response =
        std::iter::repeat_with(step).flatten().next().expect("endless").expect("valid");
    assert!(response.encoded_len() < RANGE_CHUNK_BYTES + 2 * SIZE + 10_000);
    cursor.into_deferred().complete_txn(&mut response, &shared.mvcc);
    assert_eq!(Ok(response), read::txn(&whole, &txn));

    txn.success.extend(script::txn("then put k99 - ignore-value prev\nthen del k k9 prev").success);
    let reply = apply(&mut shared, &Command::Txn(txn.clone()));
    assert!(matches!(reply, Reply::Lacking(_)));
    assert_eq!(reply.complete(&shared.mvcc), apply(&mut whole, &Command::Txn(txn)));
    assert_eq!(shared.rolling_hash(), whole.rolling_hash());
    assert_eq!(shared.size_bytes(), whole.size_bytes());
}
