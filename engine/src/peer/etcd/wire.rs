//! Translates Raft's messages to and from etcd's protobuf encoding, so that our Raft node and
//! etcd's can be in one group. These are etcd's field numbers:
//!
//! ```text
//! message  1 type, 2 to, 3 from, 4 term, 5 log term, 6 index, 7 entries, 8 commit, 9 snapshot,
//!          10 reject, 11 reject hint, 12 context
//! entry    1 type, 2 term, 3 index, 4 data
//! ```

use bytes::Bytes;
use ringbolt_consensus::{Entry, EntryKind, Message, MessageKind};
use ringbolt_io::planted::{self, Planted};

use super::FromEtcd;
use crate::protobuf::fields::Field;
use crate::protobuf::{self, Builder};
use crate::state::etcd::{Dialect, unwrap, wrap};
use crate::state::{Form, LogEntry};
use crate::types::MemberId;

const PROPOSAL: u64 = 2;
const SNAPSHOT: u64 = 7;
/// etcd's type number for each kind of message that both sides have.
const TYPES: [(u64, MessageKind); 11] = [
    (3, MessageKind::Append),
    (4, MessageKind::AppendResponse),
    (5, MessageKind::Vote),
    (6, MessageKind::VoteResponse),
    (8, MessageKind::Heartbeat),
    (9, MessageKind::HeartbeatResponse),
    (14, MessageKind::TimeoutNow),
    (15, MessageKind::ReadIndex),
    (16, MessageKind::ReadIndexResponse),
    (17, MessageKind::PreVote),
    (18, MessageKind::PreVoteResponse),
];
/// A heartbeat without a sender and a recipient.
pub(super) const KEEP_ALIVE: &[u8] = b"\x08\x08";

/// Encodes a Raft message for etcd; `None` if etcd has no message of its kind. An append is cut off
/// before the first entry that is in Ringbolt's own format (EP1).
pub(crate) fn encode(message: &Message) -> Option<Vec<u8>> {
    let (number, _) = TYPES.iter().find(|(_, kind)| *kind == message.kind)?;
    let mut out = begin(*number, message.from, message.to).number(4, message.term);
    out = out.number(5, message.log_term).number(6, message.index);
    for entry in &message.entries {
        let is_planted = planted::is(Planted::NativeEntrySentToEtcd);
        let Some(data) = unwrap(&entry.data).or(is_planted.then_some(&entry.data)) else { break };
        let head = entry_of(entry.kind).number(2, entry.term).number(3, entry.index);
        out = out.message(7, head.bytes(4, data));
    }
    if matches!(message.kind, MessageKind::ReadIndex | MessageKind::ReadIndexResponse) {
        return Some(out.message(7, Builder::default().bytes(4, &message.context)).finish());
    }
    let commit = if message.kind.is_from_leader() { message.commit } else { 0 };
    let out = out.number(8, commit).number(10, message.reject.into());
    Some(out.number(11, message.reject_hint).bytes(12, &message.context).finish())
}

/// Encodes a proposal of one stored entry; `None` if that is in Ringbolt's own format (EP1). The
/// message must carry no term.
pub(super) fn encode_proposal(from: MemberId, to: MemberId, stored: &[u8]) -> Option<Vec<u8>> {
    let is_change = stored.starts_with(&wrap(EntryKind::Membership, &[]));
    let kind = if is_change { EntryKind::Membership } else { EntryKind::Command };
    let entry = entry_of(kind).bytes(4, unwrap(stored)?);
    Some(begin(PROPOSAL, from.0, to.0).message(7, entry).finish())
}

/// Encodes the message that precedes the file of a snapshot.
pub(crate) fn encode_snapshot(message: &Message, snapshot: &Builder) -> Vec<u8> {
    begin(SNAPSHOT, message.from, message.to).number(4, message.term).message(9, snapshot).finish()
}

fn begin(number: u64, from: u64, to: u64) -> Builder {
    Builder::default().number(1, number).number(2, to).number(3, from)
}

fn entry_of(kind: EntryKind) -> Builder {
    Builder::default().number(1, (kind == EntryKind::Membership).into())
}

/// Puts the length before a message, as a stream and a snapshot have it.
pub(crate) fn framed(message: Vec<u8>) -> [Bytes; 2] {
    [Bytes::copy_from_slice(&(message.len() as u64).to_be_bytes()), message.into()]
}

/// Decodes a message that `peer` has sent. `None` for one that needs nothing done.
pub(crate) fn decode(
    bytes: &[u8],
    peer: MemberId,
    dialect: Dialect,
) -> Result<Option<FromEtcd>, String> {
    let message = protobuf::Message::parse(bytes)?;
    let entries = || {
        message.all(7).map(|field| match field {
            Field::Bytes(entry) => protobuf::Message::parse(entry),
            Field::Number(_) => Err("a number in place of an entry".to_owned()),
        })
    };
    if message.number(1) == PROPOSAL {
        let stored = entries().map(|entry| Ok(decode_entry(entry?, dialect, true)?.data));
        return stored.collect::<Result<_, _>>().map(|it| Some(FromEtcd::Proposals(it)));
    }
    // Drop a message that `peer` has only passed on for another member. Its sender will repeat it.
    let found = TYPES.iter().find(|(number, _)| *number == message.number(1));
    let Some(&(_, kind)) = found.filter(|_| message.number(3) == peer.0) else { return Ok(None) };
    let mut decoded = Message {
        kind,
        to: message.number(2),
        from: peer.0,
        term: message.number(4),
        log_term: message.number(5),
        index: message.number(6),
        commit: message.number(8),
        reject: message.number(10) != 0,
        reject_hint: message.number(11),
        ..Message::default()
    };
    let mut context = message.bytes(12);
    match kind {
        MessageKind::Append => {
            let all = entries().map(|entry| decode_entry(entry?, dialect, false));
            decoded.entries = all.collect::<Result<_, _>>()?;
        }
        MessageKind::ReadIndex | MessageKind::ReadIndexResponse => {
            context = entries().next().ok_or("a read index without a context")??.bytes(4);
        }
        // Drop the context, because between Ringbolt members it would ask the leader for a revision
        // fence.
        MessageKind::VoteResponse => context = &[],
        _ => {}
    }
    decoded.context = Bytes::copy_from_slice(context);
    Ok(Some(FromEtcd::Raft(decoded)))
}

/// Decodes the message that precedes the file of a snapshot.
pub(crate) fn decode_snapshot(bytes: &[u8]) -> Result<Message, String> {
    let message = protobuf::Message::parse(bytes)?;
    let metadata = message.message(9)?.message(2)?;
    if message.number(1) != SNAPSHOT {
        return Err("its message is not that of a snapshot".into());
    }
    Ok(Message {
        kind: MessageKind::Snapshot,
        to: message.number(2),
        from: message.number(3),
        term: message.number(4),
        index: metadata.number(2),
        log_term: metadata.number(3),
        ..Message::default()
    })
}

/// Decodes an entry from etcd, and fails unless this member can apply it (EP3). A proposal must be
/// applicable whatever the state is.
fn decode_entry(
    entry: protobuf::Message<'_>,
    dialect: Dialect,
    is_proposal: bool,
) -> Result<Entry, String> {
    let kind = match entry.number(1) {
        0 => EntryKind::Command,
        1 => EntryKind::Membership,
        other => return Err(format!("an entry of type {other}")),
    };
    let data = wrap(kind, entry.bytes(4));
    let LogEntry { principal, form } = LogEntry::decode_valid(data.clone())?;
    let Form::Etcd(decoded) = form else { unreachable!("it was wrapped above") };
    if is_proposal && !decoded.is_supported() {
        return Err("a proposal with a name that is not UTF-8".into());
    }
    let data = dialect.mark_decoded(data, &principal, &decoded.command);
    Ok(Entry { index: entry.number(3), term: entry.number(2), kind, data })
}
