//! Peer frames: golden bytes, round trips and damage.

use proptest::prelude::*;

use super::*;
use crate::state::history::Mark;
use crate::state::{History, Member, Origin};
use crate::types::HistoryId;

fn examples() -> Vec<Frame> {
    let identity = Identity { cluster_id: ClusterId(1), member_id: MemberId(2) };
    let members = Members::of([Member::new(MemberId(2), vec!["http://a:1".into()])]);
    let entry = |index, size| Entry {
        index,
        term: 2,
        kind: EntryKind::Command,
        data: vec![7; size].into(),
    };
    let entries = vec![entry(1, 5000), entry(2, 3), entry(3, 5000)];
    let history = Some(History::new(7, Origin::Restore(8), Term(2)));
    let claim = Claim { history, held: 3, is_leader: true, ..Claim::default() };
    vec![
        Frame::Info(Info {
            in_doubt: None,
            is_proxied: false,
            is_outdated: false,
            run: Some(7),
            has_met_etcd: None,
            identity,
            is_intact: true,
            entry_bytes_max: 9,
            members,
            claim,
        }),
        Frame::Refusal(Refusal::Wiped, "text".into(), None),
        Frame::Refusal(Refusal::Foreign, "text".into(), Some(claim)),
        Frame::Status(Status {
            claim,
            disk: DiskHealth {
                stall: std::time::Duration::from_secs(2),
                is_hung: true,
                room: Room::Short,
                snapshot_bytes_max: 9,
                ..DiskHealth::default()
            },
            ..Status::default()
        }),
        Frame::Raft(Message { term: 2, commit: 1, entries, ..Message::default() }),
        Frame::Status(Status { applied: (4, 5), version: "3.7.0".into(), ..Status::default() }),
        Frame::Forward(2, vec![(1, "a".into()), (3, "b".into())]),
        Frame::Status(Status {
            claim,
            write_time: std::time::Duration::from_micros(7),
            ..Status::default()
        }),
        Frame::Attach(9),
        Frame::Suspicion(3),
        Frame::Rejected(4, Reason::LearnerNotReady),
        Frame::LeaseRequest { request: 1, lease: LeaseId(-5), renews: true, term: None },
        Frame::LeaseResponse(1, Some(-1)),
        Frame::SnapshotData(Section::Metadata, "data".into()),
    ]
}

/// Frames decode to themselves, also with large payloads, which split a frame over several buffers.
#[test]
fn frames_survive_a_round_trip() {
    for frame in examples() {
        let bytes = encode(&frame).concat();
        let (header, body) = bytes.split_at(HEADER_BYTES);
        assert_eq!(header[..4], u32::try_from(body.len()).unwrap().to_le_bytes());
        assert_eq!(header[4..], crc32fast::hash(body).to_le_bytes());
        assert!(decode(&body[..body.len() - 1]).is_err(), "a truncated {frame:?}");
        assert_eq!(decode(body), Ok(Some(frame)));
    }
    assert_eq!(decode(&[200, 1, 2]), Ok(None), "a later release's frame is skipped");
}

/// A claim in which no two numbers are equal.
fn distinct_claim() -> Claim {
    Claim {
        origin: Origin::Force(HistoryId(0xc0)),
        history: Some(History::new(0xc1, Origin::Restore(0xc2), Term(0xc3))),
        proposed: Some(History::new(0xc4, Origin::Conversion(Term(0xc5)), Term(0xc6))),
        parent: Some(HistoryId(0xc7)),
        applied: Mark { index: RaftIndex(0xc8), term: Term(0xc9), stamp: 0xca },
        revision: Revision(0xcb),
        fenced: Revision(0xcc),
        log_end: (0xcd, 0xce),
        held: 0xcf,
        store_bytes: 0xd0,
        members_version: 0xd1,
        has_applied_members: true,
        is_recovering: false,
        is_leader: true,
    }
}

/// The frames of a handshake, and the status.
fn frames_with_claim() -> [Frame; 4] {
    let identity = Identity { cluster_id: ClusterId(1), member_id: MemberId(2) };
    let members = Members::of([Member::new(MemberId(2), vec!["http://a:1".into()])]);
    let claim = distinct_claim();
    let stall = std::time::Duration::from_millis(11);
    let disk = DiskHealth {
        stall,
        is_hung: true,
        room: Room::Short,
        snapshot_bytes_max: 12,
        ..DiskHealth::default()
    };
    let report =
        Report { run: 1, term: 2, log_end: (3, 4), is_recovering: true, lacks_members: true };
    [
        Frame::Hello(Hello {
            sender: identity,
            to: MemberId(3),
            run: 4,
            mode: Mode::Memory,
            members_version: 5,
            is_blank: true,
            is_snapshot: false,
            claim,
            to_name: "c".into(),
            link_id: 6,
            peer_urls: vec!["u".into()],
            advertised: vec!["v".into()],
            is_outdated: false,
        }),
        Frame::Info(Info {
            in_doubt: None,
            is_proxied: false,
            is_outdated: false,
            run: Some(7),
            has_met_etcd: None,
            identity,
            is_intact: true,
            entry_bytes_max: 3,
            members,
            claim,
        }),
        Frame::Refusal(Refusal::Wiped, "text".into(), Some(claim)),
        Frame::Status(Status {
            write_time: std::time::Duration::ZERO,
            is_short_of_memory: false,
            is_list_unsaved: false,
            has_met_etcd: None,
            report,
            members_version: 5,
            ceiling: Revision(6),
            applied: (7, 8),
            entry_bytes_max: 9,
            sent_ns: 10,
            format_level: 3,
            version: "3.7.0".into(),
            claim,
            disk,
        }),
    ]
}

/// Sample frames of the types that carry no `Claim`.
fn frames_without_claim() -> Vec<Frame> {
    let entry = |index, kind| Entry { index, term: 7, kind, data: "data".into() };
    let header = Header {
        cluster_id: ClusterId(2),
        index: RaftIndex(3),
        term: Term(4),
        revision: Revision(6),
        compacted: Revision(5),
    };
    vec![
        Frame::Refusal(Refusal::Wiped, "text".into(), None),
        Frame::Query(false),
        Frame::Query(true),
        Frame::Raft(Message {
            term: 9,
            index: 2,
            log_term: 3,
            commit: 4,
            commit_term: 5,
            reject: true,
            reject_hint: 6,
            context: "context".into(),
            entries: vec![entry(3, EntryKind::Command), entry(4, EntryKind::Membership)],
            ..Message::default()
        }),
        Frame::Echo(1, WallTime(6)),
        Frame::Members(Members::of([Member::new(MemberId(2), vec!["unix://b".into()])])),
        Frame::Forward(2, vec![(1, "a".into()), (3, "b".into())]),
        Frame::Rejected(4, Reason::LearnerNotReady),
        Frame::LeaseRequest { request: 2, lease: LeaseId(-5), renews: true, term: None },
        Frame::LeaseResponse(2, Some(-1)),
        Frame::SnapshotStart(7, header, Some(9)),
        Frame::SnapshotData(Section::Metadata, "data".into()),
        Frame::SnapshotDone,
        Frame::Attach(9),
        Frame::Ping,
        Frame::Suspicion(3),
    ]
}

/// The encoded frames match `frames.txt`. Members of different releases exchange these bytes, so a
/// line of that file may only get longer.
#[test]
fn frames_match_golden_bytes() {
    let [Frame::Hello(hello), Frame::Info(info), ..] = frames_with_claim() else { panic!() };
    let (peer_urls, advertised) = (Vec::new(), Vec::new());
    let shorter = [
        Frame::Hello(Hello { is_snapshot: true, link_id: 0, peer_urls, advertised, ..hello }),
        Frame::Info(Info { run: None, is_outdated: true, ..info }),
    ];
    let frames = frames_with_claim().into_iter().chain(shorter).chain(frames_without_claim());
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (mut text, mut types) = (String::new(), std::collections::BTreeSet::new());
    for frame in frames {
        let bytes = encode(&frame).concat();
        let (header, body) = bytes.split_at(HEADER_BYTES);
        text += &format!("{} {} {}\n", hex(header), hex(&body[..1]), hex(&body[1..]));
        types.insert(body[0]);
        assert_eq!(decode(body), Ok(Some(frame)));
    }
    let lines = text.lines().map(str::trim_end);
    assert!(lines.eq(include_str!("frames.txt").lines()), "\n{text}");
    assert!(types.iter().copied().eq(1..=19), "{types:?}");
    assert_eq!(decode(&[20]), Ok(None), "each type needs an example");
}

/// The wire codes of the enum values below are positions in tables, or discriminants, so reordering
/// the values would change the wire format.
#[test]
fn codes_are_stable() {
    assert_eq!(
        format!("{MODES:?} {SECTIONS:?} {ROOMS:?} {REFUSALS:?} {REASONS:?}"),
        "[Safe, NoFsync, Memory] [Mvcc, Metadata] [Ample, Regained, Short, Awaited, Exhausted] \
         [Later, Absent, Mismatch, Removed, Wiped, Foreign, WentBack, Empty, Copy] \
         [ProposalDropped, TooManyRequests, RequestTooLarge, NoSpace, NotCapable, MemberExists, \
         PeerUrlExists, MemberNotFound, MemberNotLearner, LearnerNotReady, TooManyLearners, \
         NotEnoughStartedMembers, Unhealthy, Corrupt, NotAllRingbolt]"
    );
    assert_eq!(ROOMS.map(|room| room as u8), [0, 1, 2, 3, 4]);
    assert_eq!(REFUSALS.map(|refusal| refusal as u8), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
}

/// The hellos of releases 0.1.0 to 0.4.0 end before the claim, the peer URLs, the advertised URLs
/// and the last byte.
#[test]
fn a_shorter_hello_is_of_an_outdated_release() {
    let [hello, ..] = frames_with_claim();
    let body = encode(&hello).concat().split_off(HEADER_BYTES);
    for size in [44, body.len() - 19, body.len() - 10, body.len() - 1] {
        let Ok(Some(Frame::Hello(hello))) = decode(&body[..size]) else { panic!("{size} bytes") };
        assert!(hello.is_outdated, "{size} bytes");
        assert_eq!((hello.sender.member_id, hello.to), (MemberId(2), MemberId(3)));
    }
}

#[test]
fn the_fields_of_the_shortcuts_are_additions() {
    let lease = |term| Frame::LeaseRequest { request: 1, lease: LeaseId(2), renews: true, term };
    let raft = |durable| Frame::Raft(Message { durable, ..Message::default() });
    for (old, new, added) in [
        (lease(None), lease(Some(3)), &[3u64][..]),
        (raft(None), raft(Some(Durable { term: 3, index: 4 })), &[3, 4]),
    ] {
        let [mut expected, body] =
            [&old, &new].map(|it| encode(it).concat().split_off(HEADER_BYTES));
        expected.extend(added.iter().flat_map(|word| word.to_le_bytes()));
        assert_eq!((decode(&body), body), (Ok(Some(new)), expected));
    }
}

/// The checkpoint phase is appended to a status, and left out while it is idle.
#[test]
fn the_checkpoint_phase_is_an_addition_to_a_status() {
    for (has_met_etcd, phase, added) in [
        (None, CheckpointPhase::Waiting, &[2, 0, 0, 1][..]),
        (Some(true), CheckpointPhase::Writing, &[0, 0, 2]),
    ] {
        let [old, new] = [CheckpointPhase::Idle, phase].map(|checkpoint| {
            let disk = DiskHealth { checkpoint, ..DiskHealth::default() };
            Frame::Status(Status { disk, has_met_etcd, ..Status::default() })
        });
        let [before, body] = [&old, &new].map(|it| encode(it).concat().split_off(HEADER_BYTES));
        assert_eq!(body, [&before, added].concat());
        assert_eq!(decode(&body[..body.len() - 1]), Ok(Some(old)));
        assert_eq!(decode(&body), Ok(Some(new)));
    }
}

/// Release 0.3.0 sends a random number in its query, and can read only an `Info` of type 3. So that
/// number must not count as asking for `Info::run`.
#[test]
fn a_probe_does_not_ask_for_the_run() {
    assert_eq!(decode(&[2, 7, 0, 0, 0, 0, 0, 0, 0]), Ok(Some(Frame::Query(false))));
}

proptest! {
    /// A damaged frame either fails to decode, or decodes to a frame that survives another round
    /// trip.
    #[test]
    fn a_damaged_frame_is_an_error_or_a_frame(which in 0..12usize, at in 0..80usize, byte: u8) {
        let mut body = encode(&examples()[which]).concat().split_off(HEADER_BYTES);
        let at = at % body.len();
        body[at] = byte;
        if let Ok(Some(frame)) = decode(&body) {
            let again = encode(&frame).concat();
            prop_assert_eq!(decode(&again[HEADER_BYTES..]), Ok(Some(frame)));
        }
    }
}
