//! Tests the command encoding: round trip, golden bytes, and rejection of malformed input.

use proptest::prelude::*;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RequestOp, TxnRequest,
};

use super::*;
use crate::limits::TXN_LEVELS_MAX;
use crate::state::Origin;
use crate::types::Term;

fn examples() -> Vec<(Command, &'static str)> {
    let member = Member {
        id: MemberId(0x8e9e_05c5_2164_694d),
        raft_id: 1,
        name: "m".to_owned(),
        peer_urls: vec!["u".to_owned()],
        client_urls: vec![],
        is_learner: true,
    };
    let mut members = Members::of([member]);
    members.mark_removed(MemberId(9));
    vec![
        (Command::Nothing, "01000000"),
        (
            Command::Put(PutRequest { key: "k".into(), value: "v".into(), ..Default::default() }),
            "01010000 0a016b 120176",
        ),
        (
            Command::DeleteRange(DeleteRangeRequest { key: "k".into(), ..Default::default() }),
            "01020000 0a016b",
        ),
        (Command::Txn(TxnRequest::default()), "01030000"),
        (Command::Compact(CompactionRequest { revision: 5, physical: true }), "01040000 0805 1001"),
        (Command::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 7 }), "01050000 083c 1007"),
        (Command::LeaseRevoke(LeaseRevokeRequest { id: 7 }), "01060000 0807"),
        (
            Command::Alarm(AlarmRequest { action: 1, member_id: 2, alarm: 1 }),
            "01070000 0801 1002 1801",
        ),
        (
            Command::Fence { revision: Revision(300), compacted: Revision(-1) },
            "01080000 2c01000000000000 ffffffffffffffff",
        ),
        (
            Command::MemberAttributes {
                member: MemberId(3),
                name: "n".to_owned(),
                client_urls: vec!["c".to_owned()],
            },
            "01090000 0300000000000000 01000000 6e 01000000 01000000 63",
        ),
        (
            Command::Membership(members),
            "010a0000 01000000 4d696421c5059e8e 0100000000000000 01000000 6d 01000000 01000000 75 \
             00000000 01 01000000 0900000000000000",
        ),
        (Command::ClusterVersion("3.7.0".to_owned()), "010b0000 05000000 332e372e30"),
        (
            Command::History {
                history: History::new(7, Origin::Restore(8), Term(2)),
                fenced: Revision(9),
            },
            "01110000 0700000000000000 02 0800000000000000 0200000000000000 0900000000000000",
        ),
        (Command::Leader(5), "01120000 0500000000000000"),
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Golden bytes. A change here is a format change, and needs a new format version.
#[test]
fn commands_match_golden_bytes() {
    for (command, expected) in examples() {
        let bytes = command.encode();
        assert_eq!(hex(&bytes), expected.replace(' ', ""), "{command:?}");
        assert_eq!(Command::decode(bytes).as_ref(), Ok(&command));
    }
}

#[test]
fn a_patched_transaction_has_exactly_these_bytes() {
    let txn = crate::state::tests::script::txn("if mod k = 2\nthen put k crc!0");
    let patched = PatchedTxn { op: 0, txn };
    let bytes = patched.encode(None);
    let golden =
        "01140000 00000000 17000000 0a07 1002 1a016b 3002 120c 120a 0a016b 1205 6372632130";
    assert_eq!(hex(&bytes), golden.replace(' ', ""));
    assert_eq!(PatchedTxn::decode(&bytes), Ok((patched, Principal::Server)));
    assert!((1..bytes.len()).all(|size| PatchedTxn::decode(&bytes.slice(..size)).is_err()));
    assert!(PatchedTxn::decode(&[&bytes[..], &[0]].concat().into()).is_err());
}

/// A truncated command never decodes to the original. A protobuf body may still decode to another
/// valid message; the internal kinds always reject truncation and trailing bytes.
#[test]
fn a_truncated_command_is_rejected() {
    assert_eq!(Command::decode(Bytes::new()), Ok(Command::Nothing));
    for (command, _) in examples() {
        let bytes = command.encode();
        for size in 1..bytes.len() {
            let cut = Command::decode(bytes.slice(..size));
            assert_ne!(cut, Ok(command.clone()), "{size} of {} bytes", bytes.len());
            if size < COMMAND_HEADER_SIZE || bytes[1] >= Kind::Fence as u8 {
                assert!(cut.is_err(), "{command:?} cut to {size}");
            }
        }
        if bytes[1] >= Kind::Fence as u8 || bytes[1] == 0 {
            let mut longer = BytesMut::from(&bytes[..]);
            longer.put_u8(0);
            assert!(Command::decode(longer.freeze()).is_err(), "{command:?} with a byte more");
        }
    }
}

/// The envelope has a fixed layout, and leaves the command as it is.
#[test]
fn an_envelope_matches_golden_bytes() {
    let principal = Principal::user("u".into(), 5);
    let envelope = Envelope { origin: MemberId(1), run: 2, request: 3, time_ns: 4, principal };
    let command = Command::MemberChange(MemberChange::Promote(MemberId(6)));
    let bytes = command.encode_with(Some(&envelope));
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = "020c0100 0100000000000000 0200000000000000 0300000000000000 0400000000000000 \
        01000000 75 0500000000000000 03 0600000000000000 00000000";
    assert_eq!(hex, expected.replace(' ', ""));
    assert_eq!((Envelope::of(&bytes), Command::decode(bytes)), (Some(envelope), Ok(command)));
}

/// A client's command can never be mistaken for a member's own, whose permissions are not checked.
#[test]
fn every_principal_survives_its_encoding() {
    let command = Command::Auth(auth::AuthChange::Disable);
    for principal in [Principal::Anonymous, Principal::Server, Principal::user("u".into(), 0)] {
        let envelope = Envelope { principal: principal.clone(), ..Envelope::default() };
        let decoded = Command::decode_with_principal(command.encode_with(Some(&envelope)));
        assert_eq!(decoded, Ok((command.clone(), principal)));
    }
}

/// The error identifies the unknown version, kind or flags.
#[test]
fn an_unknown_header_is_refused() {
    for (bytes, text) in [
        ([3, 1, 0, 0], "command format 3, this build reads 2"),
        ([1, 99, 0, 0], "command kind 99 is unknown"),
        ([1, 1, 1, 0], "command flags 0x0001 are unknown"),
    ] {
        assert_eq!(Command::decode(Bytes::copy_from_slice(&bytes)), Err(text.to_owned()));
    }
}

/// A count that exceeds the remaining bytes is rejected before anything is allocated for it.
#[test]
fn a_wrong_count_is_refused() {
    let bytes = [1, 10, 0, 0, 0xff, 0xff, 0xff, 0xff];
    let error = Command::decode(Bytes::copy_from_slice(&bytes)).expect_err("no members follow");
    assert_eq!(error, "command Membership: count 4294967295 does not fit 0 bytes");
}

/// Deeply nested groups or transactions must not overflow the stack, even in an entry with a valid
/// checksum. The deepest transaction that can be proposed must still decode.
#[test]
fn depth_does_not_overflow_the_stack() {
    let groups = [&[1, 1, 0, 0][..], &vec![0x7b; 1 << 20]].concat();
    assert!(Command::decode(groups.into()).is_err());
    let nested = |levels| {
        let around = |request| {
            let success = vec![RequestOp { request: Some(request) }];
            TxnRequest { success, ..TxnRequest::default() }
        };
        let innermost = around(Request::RequestPut(PutRequest::default()));
        Command::Txn((1..levels).fold(innermost, |inner, _| around(Request::RequestTxn(inner))))
    };
    let deepest = nested(TXN_LEVELS_MAX);
    assert!(Command::decode(deepest.encode()) == Ok(deepest));
    assert!(Command::decode(nested(TXN_LEVELS_MAX + 1).encode()).is_err());
}

proptest! {
    /// The decoder never panics, and any command that it accepts survives a round trip.
    #[test]
    fn garbage_never_panics(kind in 0_u8..14, body in prop::collection::vec(any::<u8>(), 0..80)) {
        let mut bytes = BytesMut::new();
        bytes.put_slice(&[COMMAND_FORMAT_VERSION, kind, 0, 0]);
        bytes.put_slice(&body);
        if let Ok(command) = Command::decode(bytes.freeze()) {
            prop_assert_eq!(Command::decode(command.encode()), Ok(command));
        }
        let _ = Command::decode(Bytes::from(body));
    }
}

/// A draft that gets its envelope later has the same bytes as a command that is encoded in one
/// step. An envelope with a user is refused.
#[test]
fn a_draft_gives_the_same_entry() {
    let principal = Principal::Anonymous;
    let envelope = Envelope { origin: MemberId(1), run: 2, request: 3, time_ns: 4, principal };
    for (command, _) in examples() {
        let sealed = Draft::new(&command).seal(&envelope);
        assert_eq!(sealed, Some(command.encode_with(Some(&envelope))));
        for principal in [Principal::Server, Principal::user("u".into(), 5)] {
            assert_eq!(Draft::new(&command).seal(&Envelope { principal, ..envelope }), None);
        }
    }
}
