//! The encoding of a [`Command`] as the payload of a Raft entry.
//!
//! ```text
//!   offset  size  field
//!   0       1     format version, 1
//!   1       1     kind, see `Kind`
//!   2       2     flags, little-endian; none are defined, so 0
//!   4       ...   body, to the end: the protobuf request of etcd's API or, for the internal
//!                 kinds, the fields listed in `Command::encode`
//! ```
//!
//! An empty entry, which a new Raft leader appends, decodes to [`Command::Nothing`]. A command is
//! valid if its version, kind and flags are known and its body parses completely. It has no
//! checksum, because the WAL checksums each batch. In the internal kinds, integers are fixed-width
//! little-endian, and a text is a `u32` length followed by UTF-8 bytes.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use ringbolt_proto::schema::Described;
use ringbolt_proto::wire;

use super::command::Command;
use super::members::{Member, Members};
use crate::codec::Reader;
use crate::limits::TXN_MESSAGE_DEPTH_MAX;
use crate::types::{MemberId, Revision};

/// The format version that this build writes, and the only one that it reads.
pub const COMMAND_FORMAT_VERSION: u8 = 1;
/// The size of the header that precedes a command's body.
pub const COMMAND_HEADER_SIZE: usize = 4;

/// The stored tag of each command. A number must never be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    Nothing = 0,
    Put = 1,
    DeleteRange = 2,
    Txn = 3,
    Compact = 4,
    LeaseGrant = 5,
    LeaseRevoke = 6,
    Alarm = 7,
    Fence = 8,
    MemberAttributes = 9,
    Membership = 10,
    ClusterVersion = 11,
}

impl Command {
    /// Encodes the command for a Raft entry. A client request takes one exactly sized allocation.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Command::Nothing => encode_internal(Kind::Nothing, |_| ()),
            Command::Put(request) => encode_request(Kind::Put, request),
            Command::DeleteRange(request) => encode_request(Kind::DeleteRange, request),
            Command::Txn(request) => encode_request(Kind::Txn, request),
            Command::Compact(request) => encode_request(Kind::Compact, request),
            Command::LeaseGrant(request) => encode_request(Kind::LeaseGrant, request),
            Command::LeaseRevoke(request) => encode_request(Kind::LeaseRevoke, request),
            Command::Alarm(request) => encode_request(Kind::Alarm, request),
            // i64 revision, i64 compacted.
            Command::Fence { revision, compacted } => encode_internal(Kind::Fence, |out| {
                out.put_i64_le(revision.0);
                out.put_i64_le(compacted.0);
            }),
            // u64 member, text name, texts client URLs.
            Command::MemberAttributes { member, name, client_urls } => {
                encode_internal(Kind::MemberAttributes, |out| {
                    out.put_u64_le(member.0);
                    put_text(out, name);
                    put_texts(out, client_urls);
                })
            }
            Command::Membership(members) => {
                encode_internal(Kind::Membership, |out| put_members(out, members))
            }
            Command::ClusterVersion(version) => {
                encode_internal(Kind::ClusterVersion, |out| put_text(out, version))
            }
        }
    }

    /// Decodes a command. Keys and values share `bytes` and are not copied.
    ///
    /// # Errors
    /// A description of the problem. The entry has passed the WAL's checksum, so it comes
    /// from another version or from a bug, and the caller must stop.
    pub fn decode(mut bytes: Bytes) -> Result<Command, String> {
        if bytes.is_empty() {
            return Ok(Command::Nothing);
        }
        if bytes.len() < COMMAND_HEADER_SIZE {
            return Err(format!("command of {} bytes is shorter than its header", bytes.len()));
        }
        let body = bytes.split_off(COMMAND_HEADER_SIZE);
        let (version, kind) = (bytes[0], bytes[1]);
        let flags = u16::from_le_bytes([bytes[2], bytes[3]]);
        if version != COMMAND_FORMAT_VERSION {
            return Err(format!(
                "command format {version}, this build reads {COMMAND_FORMAT_VERSION}"
            ));
        }
        if flags != 0 {
            return Err(format!("command flags {flags:#06x} are unknown"));
        }
        let kind =
            Kind::from_byte(kind).ok_or_else(|| format!("command kind {kind} is unknown"))?;
        decode_body(kind, body).map_err(|error| format!("command {kind:?}: {error}"))
    }
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        const KINDS: [Kind; 12] = [
            Kind::Nothing,
            Kind::Put,
            Kind::DeleteRange,
            Kind::Txn,
            Kind::Compact,
            Kind::LeaseGrant,
            Kind::LeaseRevoke,
            Kind::Alarm,
            Kind::Fence,
            Kind::MemberAttributes,
            Kind::Membership,
            Kind::ClusterVersion,
        ];
        KINDS.get(usize::from(byte)).copied()
    }
}

fn header(out: &mut BytesMut, kind: Kind) {
    out.put_u8(COMMAND_FORMAT_VERSION);
    out.put_u8(kind as u8);
    out.put_u16_le(0);
}

fn encode_request(kind: Kind, request: &impl Message) -> Bytes {
    let mut out = BytesMut::with_capacity(COMMAND_HEADER_SIZE + request.encoded_len());
    header(&mut out, kind);
    request.encode(&mut out).expect("the buffer has capacity for the encoded length");
    out.freeze()
}

fn encode_internal(kind: Kind, body: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    header(&mut out, kind);
    body(&mut out);
    out.freeze()
}

fn decode_body(kind: Kind, body: Bytes) -> Result<Command, String> {
    match kind {
        Kind::Put => parse(body).map(Command::Put),
        Kind::DeleteRange => parse(body).map(Command::DeleteRange),
        Kind::Txn => parse(body).map(Command::Txn),
        Kind::Compact => parse(body).map(Command::Compact),
        Kind::LeaseGrant => parse(body).map(Command::LeaseGrant),
        Kind::LeaseRevoke => parse(body).map(Command::LeaseRevoke),
        Kind::Alarm => parse(body).map(Command::Alarm),
        Kind::Nothing
        | Kind::Fence
        | Kind::MemberAttributes
        | Kind::Membership
        | Kind::ClusterVersion => {
            let mut reader = Reader::new(&body);
            let command = match kind {
                Kind::Fence => Command::Fence {
                    revision: Revision(reader.i64()?),
                    compacted: Revision(reader.i64()?),
                },
                Kind::MemberAttributes => Command::MemberAttributes {
                    member: MemberId(reader.u64()?),
                    name: reader.text()?,
                    client_urls: reader.texts()?,
                },
                Kind::Membership => Command::Membership(take_members(&mut reader)?),
                Kind::ClusterVersion => Command::ClusterVersion(reader.text()?),
                _ => Command::Nothing,
            };
            reader.finish()?;
            Ok(command)
        }
    }
}

fn parse<M: Message + Described + Default>(body: Bytes) -> Result<M, String> {
    // prost recurses into nested messages and groups without a limit, so check the depth first.
    // Each level takes at least one byte, so a short body cannot be too deep.
    if body.len() > TXN_MESSAGE_DEPTH_MAX {
        let validated = wire::sanitize(body.clone(), M::SCHEMA, TXN_MESSAGE_DEPTH_MAX);
        if !validated.is_ok_and(|validated| validated.len() == body.len()) {
            return Err("malformed or too deeply nested fields".into());
        }
    }
    M::decode(body).map_err(|error| error.to_string())
}

/// Writes a text: `u32` length, bytes.
pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u32_le(u32::try_from(text.len()).expect("names and URLs are far below 4 GiB"));
    out.put_slice(text.as_bytes());
}

/// Writes a list of texts: `u32` count, texts.
pub(super) fn put_texts(out: &mut BytesMut, texts: &[String]) {
    out.put_u32_le(u32::try_from(texts.len()).expect("a member has few URLs"));
    for text in texts {
        put_text(out, text);
    }
}

/// Writes a member list:
///
/// ```text
///   u32 count, then for each member in the order of ids:
///       u64 id, u64 raft id, text name, texts peer URLs, texts client URLs, u8 learner (0 or 1)
///   u32 count, then u64 for each id that was removed
/// ```
pub(super) fn put_members(out: &mut BytesMut, members: &Members) {
    out.put_u32_le(u32::try_from(members.len()).expect("a cluster has few members"));
    for member in members.iter() {
        out.put_u64_le(member.id.0);
        out.put_u64_le(member.raft_id);
        put_text(out, &member.name);
        put_texts(out, &member.peer_urls);
        put_texts(out, &member.client_urls);
        out.put_u8(u8::from(member.is_learner));
    }
    out.put_u32_le(u32::try_from(members.removed().len()).expect("few members ever leave"));
    for id in members.removed() {
        out.put_u64_le(id.0);
    }
}

/// Reads the member list that `put_members` writes.
pub(super) fn take_members(reader: &mut Reader<'_>) -> Result<Members, String> {
    let mut members = Members::default();
    for _ in 0..reader.count(29)? {
        let member = take_member(reader)?;
        let id = member.id;
        if !members.insert(member) {
            return Err(format!("member {id} is listed twice"));
        }
    }
    for _ in 0..reader.count(8)? {
        members.mark_removed(MemberId(reader.u64()?));
    }
    Ok(members)
}

fn take_member(reader: &mut Reader<'_>) -> Result<Member, String> {
    Ok(Member {
        id: MemberId(reader.u64()?),
        raft_id: reader.u64()?,
        name: reader.text()?,
        peer_urls: reader.texts()?,
        client_urls: reader.texts()?,
        is_learner: match reader.u8()? {
            0 => false,
            1 => true,
            other => return Err(format!("learner flag {other}")),
        },
    })
}

#[cfg(test)]
mod tests;
