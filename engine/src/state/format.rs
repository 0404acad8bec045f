//! The encoding of a [`Command`] as the payload of a Raft entry.
//!
//! ```text
//!   offset  size  field
//!   0       1     format version: 1 without an envelope, 2 with one
//!   1       1     kind, see `Kind`
//!   2       2     flags, little-endian: 1 the envelope has a user
//!   4       32    envelope: u64 origin, run, request id, wall time in nanoseconds
//!   36      ...   with a user: text name, u64 auth revision
//!   ...     ...   body, to the end: the protobuf request of etcd's API or, for the internal
//!                 kinds, the fields listed in `Command::encode_with`
//! ```
//!
//! An envelope without a user is an anonymous client's. The empty name, which no user can have,
//! marks a member's own command, and so does the lack of an envelope.
//!
//! The kinds 21 and 22 have an entry of etcd as their body, and their envelope in it (`etcd/`).
//!
//! An empty entry, which a new Raft leader appends, decodes to [`Command::Nothing`]. A command is
//! valid if its version, kind and flags are known and its body parses completely. It has no
//! checksum, because the WAL checksums each batch. In the internal kinds, integers are fixed-width
//! little-endian, and a text is a `u32` length followed by UTF-8 bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use ringbolt_proto::schema::Described;
use ringbolt_proto::wire;

use super::command::{Command, Envelope};
use super::etcd;
use super::history::History;
use super::keyspaces::KeyspaceChange;
use super::members::{Member, MemberChange, Members};
use super::patched::PatchedTxn;
use crate::auth::{self, Principal};
use crate::codec::{Reader, put_text};
use crate::limits::TXN_MESSAGE_DEPTH_MAX;
use crate::types::{MemberId, Revision};

/// The format version that this build writes. It also reads all earlier ones.
pub const COMMAND_FORMAT_VERSION: u8 = 2;
/// The size of the header that precedes a command's body.
pub const COMMAND_HEADER_SIZE: usize = 4;
/// The size of an envelope without a user.
const ENVELOPE_SIZE: usize = 32;
/// What a user adds to the envelope besides its name.
const USER_SIZE: usize = 12;
/// What a patched transaction has before its request.
pub(crate) const PATCHED_PREFIX_SIZE: usize = 8;
const FLAG_USER: u16 = 1;
/// The headers of a normal entry and of a membership change of etcd's log.
pub(super) const ETCD_ENTRY_HEADER: [u8; COMMAND_HEADER_SIZE] = [1, 21, 0, 0];
pub(super) const ETCD_CHANGE_HEADER: [u8; COMMAND_HEADER_SIZE] = [1, 22, 0, 0];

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
    MemberChange = 12,
    MemberList = 13,
    FormatLevel = 14,
    Downgrade = 15,
    Auth = 16,
    History = 17,
    Leader = 18,
    Keyspace = 19,
    Patched = 20,
    // 21 and 22 are in `ETCD_ENTRY_HEADER` and `ETCD_CHANGE_HEADER`.
    Finish = 23,
}

impl Command {
    /// Encodes the command without an envelope, for an entry that no caller waits for.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_with(None)
    }

    /// Encodes the command for a Raft entry. A client request takes one exactly sized allocation.
    #[must_use]
    pub fn encode_with(&self, envelope: Option<&Envelope>) -> Bytes {
        let internal = |kind, body: &dyn Fn(&mut BytesMut)| {
            let mut out = BytesMut::new();
            header(&mut out, kind, envelope);
            body(&mut out);
            out.freeze()
        };
        match self {
            Command::Nothing | Command::Refused(_) | Command::LeaseRenewed(_) => {
                internal(Kind::Nothing, &|_| ())
            }
            Command::Finish => internal(Kind::Finish, &|_| ()),
            Command::Put(request) => encode_request(Kind::Put, envelope, request),
            Command::DeleteRange(request) => encode_request(Kind::DeleteRange, envelope, request),
            Command::Txn(request) => encode_request(Kind::Txn, envelope, request),
            Command::Compact(request) => encode_request(Kind::Compact, envelope, request),
            Command::LeaseGrant(request) => encode_request(Kind::LeaseGrant, envelope, request),
            Command::LeaseRevoke(request) => encode_request(Kind::LeaseRevoke, envelope, request),
            Command::Alarm(request) => encode_request(Kind::Alarm, envelope, request),
            Command::Fence { revision, compacted } => internal(Kind::Fence, &|out| {
                out.put_i64_le(revision.0);
                out.put_i64_le(compacted.0);
            }),
            Command::MemberAttributes { member, name, client_urls } => {
                internal(Kind::MemberAttributes, &|out| {
                    out.put_u64_le(member.0);
                    put_text(out, name);
                    put_texts(out, client_urls);
                })
            }
            Command::Membership(list) => internal(Kind::Membership, &|out| put_members(out, list)),
            Command::ClusterVersion(version) => {
                internal(Kind::ClusterVersion, &|out| put_text(out, version))
            }
            Command::MemberChange(change) => {
                internal(Kind::MemberChange, &|out| put_change(out, change))
            }
            Command::MemberList(list) => internal(Kind::MemberList, &|out| put_list(out, list)),
            Command::FormatLevel(level) => {
                internal(Kind::FormatLevel, &|out| out.put_u32_le(*level))
            }
            Command::Downgrade(target) => {
                internal(Kind::Downgrade, &|out| put_text(out, target.as_deref().unwrap_or("")))
            }
            Command::Auth(change) => internal(Kind::Auth, &|out| auth::put_change(out, change)),
            Command::History { history, fenced } => internal(Kind::History, &|out| {
                history.encode(out);
                out.put_i64_le(fenced.0);
            }),
            Command::Keyspace(change) => internal(Kind::Keyspace, &|out| change.encode(out)),
            Command::Leader(stamp) => internal(Kind::Leader, &|out| out.put_u64_le(*stamp)),
        }
    }

    /// The revision that an encoded command jumps to, if it is a fence.
    #[must_use]
    pub fn fence_revision(encoded: &Bytes) -> Option<Revision> {
        encoded.get(1).filter(|kind| **kind == Kind::Fence as u8)?;
        match Command::decode(encoded.clone()) {
            Ok(Command::Fence { revision, .. }) => Some(revision),
            _ => None,
        }
    }

    /// The history that an encoded command names, if it is [`Command::History`].
    #[must_use]
    pub fn history_of(encoded: &Bytes) -> Option<History> {
        encoded.get(1).filter(|kind| **kind == Kind::History as u8)?;
        match Command::decode(encoded.clone()) {
            Ok(Command::History { history, .. }) => Some(history),
            _ => None,
        }
    }

    /// Decodes a whole, native command; `LogEntry` takes any entry. Keys and values share `bytes`
    /// and are not copied.
    ///
    /// # Errors
    /// A description of the problem. The entry has passed the WAL's checksum, so it comes
    /// from another version or from a bug, and the caller must stop.
    pub fn decode(bytes: Bytes) -> Result<Command, String> {
        Command::decode_with_principal(bytes).map(|(command, _)| command)
    }

    /// Like [`Command::decode`], but also returns on whose behalf the command runs.
    ///
    /// # Errors
    /// As [`Command::decode`].
    pub fn decode_with_principal(bytes: Bytes) -> Result<(Command, Principal), String> {
        if bytes.is_empty() {
            return Ok((Command::Nothing, Principal::Server));
        }
        let (envelope, body_at) = decode_envelope(&bytes)?;
        let (kind, mut body) = (bytes[1], bytes);
        body.advance(body_at);
        let kind =
            Kind::from_byte(kind).ok_or_else(|| format!("command kind {kind} is unknown"))?;
        let command =
            decode_body(kind, body).map_err(|error| format!("command {kind:?}: {error}"))?;
        Ok((command, envelope.map_or(Principal::Server, |envelope| envelope.principal)))
    }
}

/// A command that is encoded except for its envelope, the header that names its proposer. Any
/// thread can make one, and so spare the replica's thread the allocation and the copy.
#[derive(Debug)]
pub struct Draft(BytesMut);

impl Draft {
    /// Encodes `command` with room for an envelope without a user.
    #[must_use]
    pub fn new(command: &Command) -> Draft {
        let blank = Envelope { principal: Principal::Anonymous, ..Envelope::default() };
        Draft(command.encode_with(Some(&blank)).into())
    }

    /// The encoded size.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// Fills in the envelope. Returns what [`Command::encode_with`] would, or `None` if `envelope`
    /// has a user, for which a draft has no room.
    pub(crate) fn seal(mut self, envelope: &Envelope) -> Option<Bytes> {
        if stored_user(&envelope.principal).is_some() {
            return None;
        }
        self.0[COMMAND_HEADER_SIZE..][..ENVELOPE_SIZE].copy_from_slice(&envelope.fixed_fields());
        Some(self.0.freeze())
    }
}

impl Envelope {
    /// The envelope of an encoded command, if it has a valid one.
    #[must_use]
    pub fn of(command: &[u8]) -> Option<Envelope> {
        match etcd::unwrap(command) {
            Some(data) => etcd::envelope_of(data),
            None => decode_envelope(command).ok()?.0,
        }
    }

    /// Decodes what `fixed_fields` has encoded, as a member's own envelope.
    pub(super) fn from_fixed_fields(bytes: &[u8]) -> Option<Envelope> {
        let mut reader = Reader::new(bytes);
        let mut word = || reader.u64().ok();
        let (origin, run, request, time_ns) = (MemberId(word()?), word()?, word()?, word()?);
        Some(Envelope { origin, run, request, time_ns, principal: Principal::Server })
    }

    /// The encoded size of an envelope with this principal, without the bytes of a user's name.
    #[must_use]
    pub fn fixed_size(principal: &Principal) -> usize {
        ENVELOPE_SIZE + stored_user(principal).map_or(0, |_| USER_SIZE)
    }

    /// The encoding of all fields but the principal.
    #[inline]
    pub(super) fn fixed_fields(&self) -> [u8; ENVELOPE_SIZE] {
        let mut fields = [0; ENVELOPE_SIZE];
        fields[..8].copy_from_slice(&self.origin.0.to_le_bytes());
        fields[8..16].copy_from_slice(&self.run.to_le_bytes());
        fields[16..24].copy_from_slice(&self.request.to_le_bytes());
        fields[24..].copy_from_slice(&self.time_ns.to_le_bytes());
        fields
    }
}

/// The name and auth revision that stand for a principal.
fn stored_user(principal: &Principal) -> Option<(&str, u64)> {
    match principal {
        Principal::Anonymous => None,
        Principal::User { name, revision } => Some((name, *revision)),
        Principal::Server => Some(("", 0)),
    }
}

fn take_user(reader: &mut Reader<'_>) -> Result<Principal, String> {
    Ok(match (reader.str()?, reader.u64()?) {
        ("", _) => Principal::Server,
        (name, revision) => Principal::User { name: name.into(), revision },
    })
}

/// Returns the envelope and the offset of the body.
fn decode_envelope(bytes: &[u8]) -> Result<(Option<Envelope>, usize), String> {
    let Some(&[version, _, low, high]) = bytes.first_chunk() else {
        return Err(format!("command of {} bytes is shorter than its header", bytes.len()));
    };
    if !(1..=COMMAND_FORMAT_VERSION).contains(&version) {
        return Err(format!("command format {version}, this build reads {COMMAND_FORMAT_VERSION}"));
    }
    let flags = u16::from_le_bytes([low, high]);
    if flags > u16::from(version > 1) * FLAG_USER {
        return Err(format!("command flags {flags:#06x} are unknown"));
    }
    if version == 1 {
        return Ok((None, COMMAND_HEADER_SIZE));
    }
    let mut reader = Reader::new(&bytes[COMMAND_HEADER_SIZE..]);
    let envelope = Envelope {
        origin: MemberId(reader.u64()?),
        run: reader.u64()?,
        request: reader.u64()?,
        time_ns: reader.u64()?,
        principal: if flags == FLAG_USER { take_user(&mut reader)? } else { Principal::Anonymous },
    };
    Ok((Some(envelope), bytes.len() - reader.remaining().len()))
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        const KINDS: [Kind; 21] = [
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
            Kind::MemberChange,
            Kind::MemberList,
            Kind::FormatLevel,
            Kind::Downgrade,
            Kind::Auth,
            Kind::History,
            Kind::Leader,
            Kind::Keyspace,
            Kind::Patched,
        ];
        KINDS
            .get(usize::from(byte))
            .copied()
            .or((byte == Kind::Finish as u8).then_some(Kind::Finish))
    }
}

fn header(out: &mut BytesMut, kind: Kind, envelope: Option<&Envelope>) {
    let Some(envelope) = envelope else {
        return out.put_slice(&[1, kind as u8, 0, 0]);
    };
    let user = stored_user(&envelope.principal);
    let mut fixed = [0; COMMAND_HEADER_SIZE + ENVELOPE_SIZE];
    fixed[..3].copy_from_slice(&[COMMAND_FORMAT_VERSION, kind as u8, u8::from(user.is_some())]);
    fixed[COMMAND_HEADER_SIZE..].copy_from_slice(&envelope.fixed_fields());
    out.put_slice(&fixed);
    if let Some((name, auth_revision)) = user {
        put_text(out, name);
        out.put_u64_le(auth_revision);
    }
}

fn encode_request(kind: Kind, envelope: Option<&Envelope>, request: &impl Message) -> Bytes {
    let mut out = begin(kind, envelope, request.encoded_len());
    request.encode(&mut out).expect("the buffer grows as needed");
    out.freeze()
}

impl PatchedTxn {
    /// Whether an encoded entry has this form.
    #[inline]
    pub(crate) fn is_in(encoded: &[u8]) -> bool {
        encoded.get(1) == Some(&(Kind::Patched as u8))
    }

    /// The body is the u32 index of the put that has the patch, the u32 size of the transaction,
    /// and the transaction.
    pub(crate) fn encode(&self, envelope: Option<&Envelope>) -> Bytes {
        let size = self.txn.encoded_len();
        let mut out = begin(Kind::Patched, envelope, PATCHED_PREFIX_SIZE + size);
        out.put_u32_le(self.op);
        out.put_u32_le(u32::try_from(size).expect("a request is far below 4 GiB"));
        self.txn.encode_raw(&mut out);
        out.freeze()
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<(PatchedTxn, Principal), String> {
        let (envelope, body_at) = decode_envelope(bytes)?;
        let patched = decode_patched(&bytes.slice(body_at..));
        let patched = patched.map_err(|error| format!("command Patched: {error}"))?;
        Ok((patched, envelope.map_or(Principal::Server, |envelope| envelope.principal)))
    }
}

fn decode_patched(body: &Bytes) -> Result<PatchedTxn, String> {
    let mut reader = Reader::new(body);
    let (op, size) = (reader.u32()?, reader.size()?);
    let txn = body.slice_ref(reader.take(size)?);
    reader.finish()?;
    let patched = PatchedTxn { op, txn: parse(txn)? };
    patched.value_bytes()?;
    Ok(patched)
}

/// A buffer with the header and the envelope, and room for the body.
#[inline]
fn begin(kind: Kind, envelope: Option<&Envelope>, body_size: usize) -> BytesMut {
    let user = envelope.and_then(|envelope| stored_user(&envelope.principal));
    let header_size = COMMAND_HEADER_SIZE
        + envelope.map_or(0, |_| ENVELOPE_SIZE)
        + user.map_or(0, |(name, _)| USER_SIZE + name.len());
    let mut out = BytesMut::with_capacity(header_size + body_size);
    header(&mut out, kind, envelope);
    out
}

fn decode_body(kind: Kind, body: Bytes) -> Result<Command, String> {
    match kind {
        Kind::Put => parse(body).map(Command::Put),
        Kind::DeleteRange => parse(body).map(Command::DeleteRange),
        Kind::Txn => parse(body).map(Command::Txn),
        Kind::Patched => Err("it needs the version that it patches".into()),
        Kind::Compact => parse(body).map(Command::Compact),
        Kind::LeaseGrant => parse(body).map(Command::LeaseGrant),
        Kind::LeaseRevoke => parse(body).map(Command::LeaseRevoke),
        Kind::Alarm => parse(body).map(Command::Alarm),
        _ => {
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
                Kind::MemberChange => Command::MemberChange(take_change(&mut reader)?),
                Kind::MemberList => Command::MemberList(take_list(&mut reader)?),
                Kind::FormatLevel => Command::FormatLevel(reader.u32()?),
                Kind::Downgrade => Command::Downgrade(take_optional_text(&mut reader)?),
                Kind::Auth => Command::Auth(auth::take_change(&mut reader)?),
                Kind::History => Command::History {
                    history: History::decode(&mut reader)?,
                    fenced: Revision(reader.i64()?),
                },
                Kind::Keyspace => Command::Keyspace(KeyspaceChange::decode(&mut reader)?),
                Kind::Leader => Command::Leader(reader.u64()?),
                Kind::Finish => Command::Finish,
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

/// Writes a list of texts: `u32` count, texts.
pub(crate) fn put_texts(out: &mut BytesMut, texts: &[String]) {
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

/// Writes a member list with its version: u64 version, then as `put_members`.
pub(crate) fn put_list(out: &mut BytesMut, members: &Members) {
    out.put_u64_le(members.version);
    put_members(out, members);
}

/// Reads the member list that `put_list` writes.
pub(crate) fn take_list(reader: &mut Reader<'_>) -> Result<Members, String> {
    let version = reader.u64()?;
    let mut members = take_members(reader)?;
    members.version = version;
    Ok(members)
}

/// Reads a text, of which the empty one stands for none.
pub(super) fn take_optional_text(reader: &mut Reader<'_>) -> Result<Option<String>, String> {
    reader.text().map(|text| Some(text).filter(|text| !text.is_empty()))
}

/// Writes a membership change: u8 operation, u64 member id, texts peer URLs.
fn put_change(out: &mut BytesMut, change: &MemberChange) {
    let (operation, id, peer_urls) = match change {
        MemberChange::Add { id, peer_urls, is_learner } => {
            (u8::from(*is_learner), id, &peer_urls[..])
        }
        MemberChange::Remove(id) => (2, id, &[][..]),
        MemberChange::Promote(id) => (3, id, &[][..]),
        MemberChange::Update { id, peer_urls } => (4, id, &peer_urls[..]),
    };
    out.put_u8(operation);
    out.put_u64_le(id.0);
    put_texts(out, peer_urls);
}

fn take_change(reader: &mut Reader<'_>) -> Result<MemberChange, String> {
    let (operation, id, peer_urls) = (reader.u8()?, MemberId(reader.u64()?), reader.texts()?);
    match operation {
        0 | 1 => Ok(MemberChange::Add { id, peer_urls, is_learner: operation == 1 }),
        2 => Ok(MemberChange::Remove(id)),
        3 => Ok(MemberChange::Promote(id)),
        4 => Ok(MemberChange::Update { id, peer_urls }),
        other => Err(format!("membership operation {other} is unknown")),
    }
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
