//! Checks the Raft messages of etcd's protocol for what would crash a real etcd or make it apply a
//! write twice. It shares no code with the engine's codec.
//!
//! ```text
//! message  1 type, 2 to, 3 from, 4 term, 7 entries, 10 reject, 12 context
//! entry    1 type, 4 data
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

use crate::sim::oracle::Verdict;

pub(super) const PROPOSAL: u64 = 2;
const APPEND: u64 = 3;
pub(super) const APPEND_RESPONSE: u64 = 4;
pub(super) const VOTE: u64 = 5;
pub(super) const VOTE_RESPONSE: u64 = 6;
const HEARTBEAT_RESPONSE: u64 = 9;
/// The Raft message types that etcd expects from a peer.
const TYPES: [u64; 13] = [2, 3, 4, 5, 6, 7, 8, 9, 14, 15, 16, 17, 18];
/// The highest field number that may be sent to etcd. Higher ones mean different things to etcd and
/// to raft-rs.
const LAST_FIELD: u32 = 12;
/// The fields that an entry may have besides its request: etcd's header, and Ringbolt's envelope
/// (which names the member and the request that it came from).
const HEADER: u32 = 100;
const ENVELOPE: u32 = 2000;

#[derive(Clone, Debug)]
enum Value {
    Number(u64),
    Bytes(Bytes),
}

/// A protobuf message, as its fields in order.
#[derive(Clone, Debug)]
pub(super) struct Fields(Vec<(u32, Value)>);

impl Fields {
    pub(super) fn parse(mut bytes: Bytes) -> Result<Fields, String> {
        let (mut fields, invalid) = (Vec::new(), |error| format!("no protobuf ({error})"));
        while !bytes.is_empty() {
            let (field, kind) = decode_key(&mut bytes).map_err(invalid)?;
            let number = decode_varint(&mut bytes).map_err(invalid)?;
            let size = usize::try_from(number).ok().filter(|size| *size <= bytes.len());
            fields.push(match (kind, size) {
                (WireType::Varint, _) => (field, Value::Number(number)),
                (WireType::LengthDelimited, Some(size)) => {
                    (field, Value::Bytes(bytes.split_to(size)))
                }
                _ => return Err(format!("an invalid field {field}")),
            });
        }
        Ok(Fields(fields))
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        for (field, value) in &self.0 {
            let (kind, number, rest) = match value {
                Value::Number(number) => (WireType::Varint, *number, &[][..]),
                Value::Bytes(bytes) => (WireType::LengthDelimited, bytes.len() as u64, &bytes[..]),
            };
            encode_key(*field, kind, &mut out);
            encode_varint(number, &mut out);
            out.extend_from_slice(rest);
        }
        out.into()
    }

    pub(super) fn number(&self, wanted: u32) -> u64 {
        let found = self.0.iter().rev().find_map(|(field, value)| match value {
            Value::Number(number) if *field == wanted => Some(*number),
            _ => None,
        });
        found.unwrap_or(0)
    }

    fn all(&self, wanted: u32) -> impl Iterator<Item = Bytes> {
        self.0.iter().filter_map(move |(field, value)| match value {
            Value::Bytes(bytes) if *field == wanted => Some(bytes.clone()),
            _ => None,
        })
    }

    fn bytes(&self, wanted: u32) -> Bytes {
        self.all(wanted).last().unwrap_or_default()
    }

    /// Removes Ringbolt's envelope field from a checked proposal, so that it looks like one from
    /// etcd.
    pub(super) fn remove_envelope(&mut self) {
        self.change(7, |entry| {
            entry.change(4, |request| request.0.retain(|(field, _)| *field != ENVELOPE));
        });
    }

    fn change(&mut self, wanted: u32, change: impl Fn(&mut Fields)) {
        for (_, value) in self.0.iter_mut().filter(|(field, _)| *field == wanted) {
            let Value::Bytes(bytes) = value else { continue };
            let mut inner = Fields::parse(bytes.clone()).expect("the referee has parsed it");
            change(&mut inner);
            *bytes = inner.encode();
        }
    }
}

/// What has been sent in etcd's protocol during a run.
#[derive(Default)]
pub(super) struct Referee {
    pub(super) has_seen_raft: bool,
    /// The candidate that got the vote, by voter and term.
    votes: BTreeMap<(u64, u64), u64>,
    /// The request ids that each member has proposed.
    proposed: BTreeSet<(u64, u64)>,
    /// The machines that were answered with 403 or 410 since the operator last looked.
    pub(super) told_removed: BTreeSet<usize>,
    /// If set, the next vote that a member sends is dropped, and that member is then crashed.
    pub(super) awaits_voter: bool,
    /// The machine that sent the dropped vote.
    pub(super) voter: Option<usize>,
}

impl Referee {
    /// Checks a message that a member sends.
    pub(super) fn check(&mut self, message: &Fields) -> Verdict {
        let (kind, to, from, term) =
            (message.number(1), message.number(2), message.number(3), message.number(4));
        if !TYPES.contains(&kind) || message.0.iter().any(|(field, _)| *field > LAST_FIELD) {
            return Err(format!("a message that etcd does not know: {message:?}"));
        }
        self.has_seen_raft |= from != 0;
        let mut entries = message.all(7).map(|entry| check_entry(&Fields::parse(entry)?));
        match kind {
            APPEND => entries.try_for_each(|id| id.map(drop)),
            PROPOSAL if term != 0 => Err(format!("a proposal with the term {term}")),
            PROPOSAL => entries.try_for_each(|id| self.check_proposal(from, id?)),
            VOTE => self.check_vote(from, term, from),
            VOTE_RESPONSE if message.number(10) == 0 => self.check_vote(from, term, to),
            HEARTBEAT_RESPONSE if (1..8).contains(&message.bytes(12).len()) => {
                Err("a heartbeat's context of fewer than 8 bytes".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn check_proposal(&mut self, from: u64, id: u64) -> Verdict {
        // Only a member's own requests must not repeat. It may get another member's proposal back,
        // and pass it on again.
        let is_own = id >> 48 == from & 0xffff;
        if is_own && !self.proposed.insert((from, id)) {
            return Err(format!("member {from:x} proposes the request {id:x} again"));
        }
        Ok(())
    }

    fn check_vote(&mut self, voter: u64, term: u64, candidate: u64) -> Verdict {
        let first = *self.votes.entry((voter, term)).or_insert(candidate);
        if first != candidate {
            return Err(format!("{voter:x} votes for {first:x} and {candidate:x} in term {term}"));
        }
        Ok(())
    }
}

/// Checks that etcd can apply an entry. Returns its request id, or 0 if it is empty.
fn check_entry(entry: &Fields) -> Result<u64, String> {
    let data = entry.bytes(4);
    let foreign = |why: &str| format!("an entry that etcd panics on, with {why}: {data:?}");
    let request = Fields::parse(data.clone()).map_err(|why| foreign(&why))?;
    match entry.number(1) {
        0 if data.is_empty() => Ok(0),
        0 => {
            let bodies = request.0.iter().filter(|(field, _)| ![HEADER, ENVELOPE].contains(field));
            let header = request.all(HEADER).next().ok_or_else(|| foreign("no header"))?;
            if bodies.count() != 1 {
                return Err(foreign("not exactly one request"));
            }
            Ok(Fields::parse(header)?.number(1))
        }
        1 => {
            let member = serde_json::from_slice::<serde_json::Value>(&request.bytes(4));
            let is_removal = request.number(2) == 1;
            if !is_removal && !member.is_ok_and(|member| member["id"] == request.number(3)) {
                return Err(foreign("another member in its JSON"));
            }
            Ok(request.number(1))
        }
        _ => Err(foreign("an unknown type")),
    }
}
