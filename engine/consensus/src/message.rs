//! Messages between nodes, their validation, and their translation to and from raft-rs.

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};

use crate::limits::COUNTER_MAX;
use crate::log::to_raft;
use crate::types::Entry;

/// The type of a message. The discriminant is sent to peers, so it must never be reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum MessageKind {
    /// `entries` follow (`index`, `log_term`).
    #[default]
    Append = 0,
    /// The follower's log matches up to `index`, unless `reject` is set.
    AppendResponse = 1,
    /// A request for a vote from a candidate whose log ends at (`index`, `log_term`).
    Vote = 2,
    /// The response to `Vote`. If it grants the vote and has a `context`, committed entries may be
    /// lost, and the winner must first append a fence, which jumps the revision ahead (CN7).
    VoteResponse = 3,
    /// Like `Vote`, without changing any term.
    PreVote = 4,
    /// The response to `PreVote`.
    PreVoteResponse = 5,
    /// Asserts leadership. The response repeats its `context`.
    Heartbeat = 6,
    /// The response to `Heartbeat`.
    HeartbeatResponse = 7,
    /// Leadership transfer: the recipient campaigns at once.
    TimeoutNow = 8,
    /// A follower's request for a read index.
    ReadIndex = 9,
    /// The read index for the request in `context`. `index` is committed.
    ReadIndexResponse = 10,
    /// Entry (`index`, `log_term`) is committed. Unlike an empty `Append`, it gets no response.
    Commit = 11,
    /// A recovering member may vote again once it holds the log up to `index` (CN7).
    RecoveryTarget = 12,
    /// The recipient has received the snapshot at (`index`, `log_term`). Never sent as a message.
    Snapshot = 13,
}

/// Each kind, by discriminant, with its counterpart if raft-rs handles it.
const KINDS: [(MessageKind, Option<MessageType>); 14] = [
    (MessageKind::Append, Some(MessageType::MsgAppend)),
    (MessageKind::AppendResponse, Some(MessageType::MsgAppendResponse)),
    (MessageKind::Vote, Some(MessageType::MsgRequestVote)),
    (MessageKind::VoteResponse, Some(MessageType::MsgRequestVoteResponse)),
    (MessageKind::PreVote, Some(MessageType::MsgRequestPreVote)),
    (MessageKind::PreVoteResponse, Some(MessageType::MsgRequestPreVoteResponse)),
    (MessageKind::Heartbeat, Some(MessageType::MsgHeartbeat)),
    (MessageKind::HeartbeatResponse, Some(MessageType::MsgHeartbeatResponse)),
    (MessageKind::TimeoutNow, Some(MessageType::MsgTimeoutNow)),
    (MessageKind::ReadIndex, None),
    (MessageKind::ReadIndexResponse, None),
    (MessageKind::Commit, None),
    (MessageKind::RecoveryTarget, None),
    (MessageKind::Snapshot, Some(MessageType::MsgSnapshot)),
];

impl MessageKind {
    /// Decodes the byte that a peer sent; `None` if peers send no such kind.
    #[must_use]
    pub fn from_byte(byte: u8) -> Option<MessageKind> {
        let kind = KINDS.get(usize::from(byte)).map(|(kind, _)| *kind);
        kind.filter(|kind| *kind != MessageKind::Snapshot)
    }

    /// Whether only a leader sends this kind.
    #[must_use]
    pub fn is_from_leader(self) -> bool {
        use MessageKind as K;
        matches!(self, K::Append | K::Heartbeat | K::Snapshot | K::Commit | K::RecoveryTarget)
    }
}

/// A member's statement that it is in `term`, has lost no state, and has its log durable up to
/// `index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Durable {
    /// The member's term, not that of an entry.
    pub term: u64,
    /// A position in its log.
    pub index: u64,
}

/// A message between two nodes. The fields are those of raft-rs; `kind` says which are used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// How to interpret the other fields.
    pub kind: MessageKind,
    /// The sender's id.
    pub from: u64,
    /// The recipient's id.
    pub to: u64,
    /// The sender's term; for a Pre-Vote, the term that it would start.
    pub term: u64,
    /// A position in the log.
    pub index: u64,
    /// The term of the entry at `index`, or at `reject_hint`.
    pub log_term: u64,
    /// The sender's commit index.
    pub commit: u64,
    /// In an election, the term of the entry at `commit`.
    pub commit_term: u64,
    /// Whether the request was refused.
    pub reject: bool,
    /// After a refused append, the index at which to try again.
    pub reject_hint: u64,
    /// Identifies a `ReadIndex` request or a leadership transfer.
    pub context: Bytes,
    /// The entries of an append. They share their payloads with the log.
    pub entries: Vec<Entry>,
    /// The sender's durable index, for the shortcuts that save a round trip (CN10). etcd neither
    /// sends nor reads it. In an `Append` or a `Commit`, it lets the follower commit up to that
    /// index by itself. In a `ReadIndexResponse` it is a provisional read index, which takes the
    /// place of `index` and may not be committed yet.
    pub durable: Option<Durable>,
}

impl Message {
    /// CN8: the checks that do not depend on the recipient's state.
    pub(crate) fn is_well_formed(&self) -> bool {
        let counters = [self.term, self.index, self.log_term, self.commit, self.reject_hint];
        if counters.iter().any(|counter| *counter > COUNTER_MAX)
            || (self.term == 0) != (self.kind == MessageKind::ReadIndex)
            || self.log_term > self.term
            || (self.kind != MessageKind::Append && !self.entries.is_empty())
            || (self.kind.is_from_leader() && self.index > 0 && !self.names_term())
        {
            return false;
        }
        let mut previous = (self.index, self.log_term.max(1));
        self.entries.iter().all(|entry| {
            let (index, term) = std::mem::replace(&mut previous, (entry.index, entry.term));
            entry.index == index + 1 && (term..=self.term).contains(&entry.term)
        })
    }

    /// Whether `log_term` is set, where the kind needs it. raft-rs gives term 0 to a missing entry,
    /// so term 0 would match any index beyond the log.
    fn names_term(&self) -> bool {
        self.log_term > 0 || self.kind == MessageKind::RecoveryTarget
    }

    /// The message for raft-rs, without payloads (CL3); `None` for a kind of our own.
    pub(crate) fn to_raft(&self) -> Option<eraftpb::Message> {
        let mut raft = eraftpb::Message {
            from: self.from,
            to: self.to,
            term: self.term,
            index: self.index,
            log_term: self.log_term,
            commit: self.commit,
            commit_term: self.commit_term,
            reject: self.reject,
            reject_hint: self.reject_hint,
            entries: self.entries.iter().map(to_raft).collect(),
            context: self.context.to_vec(),
            ..eraftpb::Message::default()
        };
        raft.set_msg_type(KINDS[self.kind as usize].1?);
        Some(raft)
    }

    /// Translates a message of raft-rs, and takes its entries from `find(index)`. Returns `None` if
    /// one of them has been overwritten since the message was made.
    pub(crate) fn from_raft<'a>(
        raft: eraftpb::Message,
        find: impl Fn(u64) -> Option<&'a Entry>,
    ) -> Option<Message> {
        let (kind, _) = *KINDS.iter().find(|(_, known)| *known == Some(raft.get_msg_type()))?;
        let entries = raft
            .entries
            .iter()
            .map(|entry| find(entry.index).filter(|found| found.term == entry.term).cloned());
        Some(Message {
            kind,
            from: raft.from,
            to: raft.to,
            term: raft.term,
            index: raft.index,
            log_term: raft.log_term,
            commit: raft.commit,
            commit_term: raft.commit_term,
            reject: raft.reject,
            reject_hint: raft.reject_hint,
            entries: entries.collect::<Option<_>>()?,
            context: raft.context.into(),
            durable: None,
        })
    }
}
