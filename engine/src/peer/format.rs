//! The encoding of peer frames. A cluster is upgraded one member at a time, so members of different
//! releases must be able to read each other's frames. Integers are little-endian.
//!
//! ```text
//! frame  0  4  n, length of the body
//!        4  4  crc32 of the body
//!        8  n  body: u8 type, then the fields in the order of `put_body`
//! ```
//!
//! A payload is a u32 length and its bytes. The protocol version is in the greeting line. Within a
//! version, a reader ignores frames of an unknown type, and any bytes after the fields that it
//! knows. A later release can therefore add both.
//!
//! The hello for a link ends with the byte 1. Releases before 0.5.0 end it earlier, and are
//! recognized by that.

use bytes::{BufMut, Bytes, BytesMut};
use ringbolt_consensus::{Durable, Entry, EntryKind, Message, MessageKind, Report};
use ringbolt_io::WallTime;

use super::claim::Claim;
use super::frame::{CheckpointPhase, DiskHealth, Frame, Hello, Info, Refusal, Room, Status};
use crate::checkpoint::{Header, Section};
use crate::codec::{Reader, put_text};
use crate::error::Reason;
use crate::limits::{COUNTER_MAX, PEER_SHARED_BYTES_MIN};
use crate::state::Members;
use crate::state::format::{put_list, put_texts, take_list};
use crate::types::{ClusterId, LeaseId, MemberId, RaftIndex, Revision, Term};
use crate::wal::{Identity, Mode};

pub(super) const HEADER_BYTES: usize = 8;

// A position in these tables is the code on the wire. Add only at the end.
const MODES: [Mode; 3] = [Mode::Safe, Mode::NoFsync, Mode::Memory];
const SECTIONS: [Section; 2] = [Section::Mvcc, Section::Metadata];
const ROOMS: [Room; 5] = [Room::Ample, Room::Regained, Room::Short, Room::Awaited, Room::Exhausted];
const PHASES: [CheckpointPhase; 3] =
    [CheckpointPhase::Idle, CheckpointPhase::Waiting, CheckpointPhase::Writing];
const REFUSALS: [Refusal; 9] = [
    Refusal::Later,
    Refusal::Absent,
    Refusal::Mismatch,
    Refusal::Removed,
    Refusal::Wiped,
    Refusal::Foreign,
    Refusal::WentBack,
    Refusal::Empty,
    Refusal::Copy,
];
const REASONS: [Reason; 15] = [
    Reason::ProposalDropped,
    Reason::TooManyRequests,
    Reason::RequestTooLarge,
    Reason::NoSpace,
    Reason::NotCapable,
    Reason::MemberExists,
    Reason::PeerUrlExists,
    Reason::MemberNotFound,
    Reason::MemberNotLearner,
    Reason::LearnerNotReady,
    Reason::TooManyLearners,
    Reason::NotEnoughStartedMembers,
    Reason::Unhealthy,
    Reason::Corrupt,
    Reason::NotAllRingbolt,
];

/// Builds a frame from copied fields and shared payloads.
struct Encoder {
    /// The first buffer, which starts with the header. It is set once a shared payload has been
    /// added after it.
    head: Option<BytesMut>,
    done: Vec<Bytes>,
    out: BytesMut,
}

impl Encoder {
    fn words(&mut self, kind: u8, words: &[u64]) {
        self.out.put_u8(kind);
        words.iter().for_each(|word| self.out.put_u64_le(*word));
    }

    fn count(&mut self, count: usize) {
        self.out.put_u32_le(u32::try_from(count).expect("a frame is below 4 GiB"));
    }

    fn payload(&mut self, data: &Bytes) {
        self.count(data.len());
        if data.len() < PEER_SHARED_BYTES_MIN {
            return self.out.put_slice(data);
        }
        match self.head {
            None => self.head = Some(self.out.split()),
            Some(_) => self.done.push(self.out.split().freeze()),
        }
        self.done.push(data.clone());
    }
}

/// Encodes a frame as buffers to write in order.
pub(crate) fn encode(frame: &Frame) -> Vec<Bytes> {
    let mut encoder = Encoder { head: None, done: Vec::new(), out: BytesMut::with_capacity(512) };
    encoder.out.put_bytes(0, HEADER_BYTES);
    put_body(&mut encoder, frame);
    let Encoder { head, mut done, mut out } = encoder;
    let mut head = head.unwrap_or_else(|| std::mem::take(&mut out));
    done.extend((!out.is_empty()).then(|| out.freeze()));
    let (mut size, mut checksum) = (0, crc32fast::Hasher::new());
    for part in [&head[HEADER_BYTES..]].into_iter().chain(done.iter().map(|part| &part[..])) {
        size += part.len();
        checksum.update(part);
    }
    head[..4].copy_from_slice(&u32::try_from(size).expect("a frame is below 4 GiB").to_le_bytes());
    head[4..HEADER_BYTES].copy_from_slice(&checksum.finalize().to_le_bytes());
    done.insert(0, head.freeze());
    done
}

fn put_body(to: &mut Encoder, frame: &Frame) {
    match frame {
        Frame::Hello(hello) => {
            let Identity { cluster_id, member_id } = hello.sender;
            to.words(1, &[cluster_id.0, member_id.0, hello.to.0, hello.run, hello.members_version]);
            let mode = code(&MODES, &hello.mode);
            to.out.put_slice(&[mode, hello.is_blank.into(), hello.is_snapshot.into()]);
            hello.claim.encode(&mut to.out);
            put_text(&mut to.out, &hello.to_name);
            if !hello.is_snapshot {
                to.out.put_u64_le(hello.link_id);
                put_texts(&mut to.out, &hello.peer_urls);
                put_texts(&mut to.out, &hello.advertised);
                to.out.extend((!hello.is_outdated).then_some(1u8));
            }
        }
        Frame::Query(wants_run) => to.words(2, wants_run.then_some(0).as_slice()),
        Frame::Attach(link_id) => to.words(16, &[*link_id]),
        Frame::Ping => to.words(17, &[]),
        Frame::Suspicion(term) => to.words(19, &[*term]),
        Frame::Info(info) => put_info(to, info),
        Frame::Refusal(refusal, text, claim) => {
            to.out.put_slice(&[4, *refusal as u8]);
            put_text(&mut to.out, text);
            claim.inspect(|claim| claim.encode(&mut to.out));
        }
        Frame::Raft(message) => put_message(to, message),
        Frame::Status(status) => put_status(to, status),
        Frame::Echo(sent_ns, clock) => to.words(7, &[*sent_ns, clock.0]),
        Frame::Members(members) => {
            to.words(8, &[]);
            put_list(&mut to.out, members);
        }
        Frame::Forward(term, commands) => {
            to.words(9, &[*term]);
            to.count(commands.len());
            for (sequence, command) in commands {
                to.out.put_u64_le(*sequence);
                to.payload(command);
            }
        }
        Frame::Rejected(request, reason) => {
            to.words(10, &[*request]);
            to.out.put_u8(code(&REASONS, reason));
        }
        Frame::LeaseRequest { request, lease, renews, term } => {
            to.words(11, &[*request, lease.0.cast_unsigned(), u64::from(*renews)]);
            term.inspect(|term| to.out.put_u64_le(*term));
        }
        Frame::LeaseResponse(request, ttl_s) => {
            to.words(12, &[*request, ttl_s.is_some().into(), ttl_s.unwrap_or(0).cast_unsigned()]);
        }
        Frame::SnapshotStart(term, header, bytes_max) => {
            to.words(13, &[*term, header.cluster_id.0, header.index.0, header.term.0]);
            to.out.put_i64_le(header.revision.0);
            to.out.put_i64_le(header.compacted.0);
            bytes_max.inspect(|bytes| to.out.put_u64_le(*bytes));
        }
        Frame::SnapshotData(section, data) => {
            to.out.put_slice(&[14, code(&SECTIONS, section)]);
            to.payload(data);
        }
        Frame::SnapshotDone => to.words(15, &[]),
    }
}

/// The sender and the recipient are those of the link, so they are not sent.
fn put_message(to: &mut Encoder, message: &Message) {
    let Message { term, index, log_term, commit, commit_term, reject_hint, .. } = *message;
    let copied = message.entries.iter().map(|entry| entry.data.len() % PEER_SHARED_BYTES_MIN + 16);
    to.out.reserve(copied.sum::<usize>() + 80);
    to.words(5, &[term, index, log_term, commit, commit_term, reject_hint]);
    to.out.put_slice(&[message.kind as u8, message.reject.into()]);
    to.payload(&message.context);
    to.count(message.entries.len());
    for entry in &message.entries {
        to.words(entry.kind.to_byte(), &[entry.term]);
        to.payload(&entry.data);
    }
    if let Some(Durable { term, index }) = message.durable {
        to.out.put_u64_le(term);
        to.out.put_u64_le(index);
    }
}

fn put_info(to: &mut Encoder, info: &Info) {
    let Info { identity, is_intact, entry_bytes_max, members, claim, has_met_etcd, .. } = info;
    let words = [identity.cluster_id.0, identity.member_id.0, *entry_bytes_max];
    to.words(if info.run.is_some() { 18 } else { 3 }, &[info.run.as_slice(), &words].concat());
    to.out.put_u8(u8::from(*is_intact));
    put_list(&mut to.out, members);
    claim.encode(&mut to.out);
    to.out.extend(has_met_etcd.map(u8::from).or(info.in_doubt.and(Some(2))));
    info.in_doubt.inspect(|index| to.out.put_u64_le(*index));
}

fn put_status(to: &mut Encoder, status: &Status) {
    let Report { run, term, log_end, is_recovering, lacks_members } = status.report;
    to.words(6, &[run, term, log_end.0, log_end.1]);
    let (ceiling, (applied, hash)) = (status.ceiling.0.cast_unsigned(), status.applied);
    let limit = status.entry_bytes_max;
    let words = [status.members_version, ceiling, applied, hash, limit, status.sent_ns];
    to.words(is_recovering.into(), &words);
    to.out.put_u32_le(status.format_level);
    put_text(&mut to.out, &status.version);
    status.claim.encode(&mut to.out);
    to.out.put_u8(lacks_members.into());
    to.out.put_u32_le(u32::try_from(status.disk.stall.as_millis()).unwrap_or(u32::MAX));
    to.out.put_u8(status.disk.is_hung.into());
    to.out.put_u8(status.disk.room as u8);
    to.out.put_u64_le(status.disk.snapshot_bytes_max);
    let is_short = status.has_met_etcd.is_some() && status.is_short_of_memory;
    let additions = [
        status.has_met_etcd.map_or(2, u8::from),
        is_short.into(),
        status.is_list_unsaved.into(),
        code(&PHASES, &status.disk.checkpoint),
    ];
    if !status.write_time.is_zero() {
        to.out.put_slice(&additions);
        return to.out.put_u32_le(status.write_time.as_micros().try_into().unwrap_or(u32::MAX));
    }
    // Leave out the trailing additions whose value equals what a reader assumes in their
    // absence.
    let last = additions.iter().zip([2, 0, 0, 0]).rposition(|(byte, absent)| *byte != absent);
    to.out.put_slice(&additions[..last.map_or(0, |last| last + 1)]);
}

/// Decodes a frame's body, and copies its payloads so that none pins the receive buffer. Returns
/// `None` for an unknown type.
pub(crate) fn decode(body: &[u8]) -> Result<Option<Frame>, String> {
    let from = &mut Reader::new(body);
    Ok(Some(match from.u8()? {
        1 => Frame::Hello(take_hello(from)?),
        // Only a 0 asks for `Info::run`. Release 0.3.0 sends a random number, and would take a
        // member that answers with the type 18 for stopped.
        2 => Frame::Query(take_addition(from, Reader::u64)? == Some(0)),
        16 => Frame::Attach(from.u64()?),
        17 => Frame::Ping,
        19 => Frame::Suspicion(from.u64()?),
        kind @ (3 | 18) => Frame::Info(Info {
            run: (kind == 18).then(|| from.u64()).transpose()?,
            identity: take_identity(from)?,
            entry_bytes_max: from.u64()?,
            is_intact: from.u8()? != 0,
            members: take_valid_list(from)?,
            claim: take_claim(from)?.unwrap_or_default(),
            has_met_etcd: take_has_met_etcd(from)?,
            in_doubt: take_addition(from, Reader::u64)?,
            is_proxied: false,
            is_outdated: kind == 3,
        }),
        4 => Frame::Refusal(take_code(from, &REFUSALS)?, from.text()?, take_claim(from)?),
        5 => Frame::Raft(take_message(from)?),
        6 => Frame::Status(take_status(from)?),
        7 => Frame::Echo(from.u64()?, WallTime(from.u64()?)),
        8 => Frame::Members(take_valid_list(from)?),
        9 => {
            let (term, count) = (from.u64()?, from.count(12)?);
            let commands = (0..count).map(|_| Ok((from.u64()?, take_payload(from)?)));
            Frame::Forward(term, commands.collect::<Result<_, String>>()?)
        }
        10 => Frame::Rejected(from.u64()?, take_code(from, &REASONS)?),
        11 => Frame::LeaseRequest {
            request: from.u64()?,
            lease: LeaseId(from.i64()?),
            renews: from.u64()? != 0,
            term: take_addition(from, Reader::u64)?,
        },
        12 => Frame::LeaseResponse(from.u64()?, (from.u64()? != 0).then_some(from.i64()?)),
        13 => Frame::SnapshotStart(
            from.u64()?,
            Header {
                cluster_id: ClusterId(from.u64()?),
                index: RaftIndex(take_counter(from)?),
                term: Term(take_counter(from)?),
                revision: Revision(from.i64()?),
                compacted: Revision(from.i64()?),
            },
            take_addition(from, Reader::u64)?,
        ),
        14 => Frame::SnapshotData(take_code(from, &SECTIONS)?, take_payload(from)?),
        15 => Frame::SnapshotDone,
        _ => return Ok(None),
    }))
}

fn take_hello(from: &mut Reader<'_>) -> Result<Hello, String> {
    let mut hello = Hello {
        sender: take_identity(from)?,
        to: MemberId(from.u64()?),
        run: from.u64()?,
        members_version: from.u64()?,
        mode: take_code(from, &MODES)?,
        is_blank: from.u8()? != 0,
        is_snapshot: from.u8()? != 0,
        claim: Claim::default(),
        to_name: String::new(),
        link_id: 0,
        peer_urls: Vec::new(),
        advertised: Vec::new(),
        is_outdated: false,
    };
    // Release 0.1.0 sends no claim. If it has data, it may still stop a member that is about to
    // found a second cluster.
    (hello.claim.has_applied_members, hello.claim.is_leader) = (!hello.is_blank, !hello.is_blank);
    hello.claim = take_claim(from)?.unwrap_or(hello.claim);
    hello.to_name = take_addition(from, Reader::text)?.unwrap_or_default();
    if !hello.is_snapshot {
        hello.link_id = take_addition(from, Reader::u64)?.unwrap_or_default();
        hello.peer_urls = take_addition(from, Reader::texts)?.unwrap_or_default();
        hello.advertised = take_addition(from, Reader::texts)?.unwrap_or_default();
        hello.is_outdated = take_addition(from, Reader::u8)? != Some(1);
    }
    Ok(hello)
}

fn take_claim(from: &mut Reader<'_>) -> Result<Option<Claim>, String> {
    take_addition(from, Claim::decode)
}

/// Reads a trailing field that a sender may leave out. `None` if the frame ends before it.
fn take_addition<'a, T>(
    from: &mut Reader<'a>,
    take: impl FnOnce(&mut Reader<'a>) -> Result<T, String>,
) -> Result<Option<T>, String> {
    (!from.remaining().is_empty()).then(|| take(from)).transpose()
}

fn take_message(from: &mut Reader<'_>) -> Result<Message, String> {
    let mut message = Message {
        term: from.u64()?,
        index: take_counter(from)?,
        log_term: from.u64()?,
        commit: from.u64()?,
        commit_term: from.u64()?,
        reject_hint: from.u64()?,
        kind: MessageKind::from_byte(from.u8()?).ok_or("an unknown kind of Raft message")?,
        reject: from.u8()? != 0,
        context: take_payload(from)?,
        ..Message::default()
    };
    let count = from.count(13)?;
    message.entries.reserve_exact(count);
    for index in (message.index + 1..).take(count) {
        let kind = EntryKind::from_byte(from.u8()?).ok_or("an unknown kind of entry")?;
        message.entries.push(Entry { index, kind, term: from.u64()?, data: take_payload(from)? });
    }
    message.durable =
        take_addition(from, |from| Ok(Durable { term: from.u64()?, index: from.u64()? }))?;
    Ok(message)
}

fn take_status(from: &mut Reader<'_>) -> Result<Status, String> {
    let mut status = Status {
        report: Report {
            run: from.u64()?,
            term: take_counter(from)?,
            log_end: (from.u64()?, from.u64()?),
            is_recovering: from.u8()? != 0,
            lacks_members: false,
        },
        members_version: from.u64()?,
        ceiling: Revision(take_counter(from)?.cast_signed()),
        applied: (from.u64()?, from.u64()?),
        entry_bytes_max: from.u64()?,
        sent_ns: from.u64()?,
        format_level: from.u32()?,
        version: from.text()?,
        claim: Claim::decode(from)?,
        ..Status::default()
    };
    status.report.lacks_members = from.bool()?;
    status.disk = DiskHealth {
        stall: std::time::Duration::from_millis(from.u32()?.into()),
        is_hung: from.bool()?,
        room: take_code(from, &ROOMS)?,
        snapshot_bytes_max: from.u64()?,
        ..DiskHealth::default()
    };
    status.has_met_etcd = take_has_met_etcd(from)?;
    status.is_short_of_memory = take_addition(from, Reader::u8)? == Some(1);
    status.is_list_unsaved = take_addition(from, Reader::u8)? == Some(1);
    let phase =
        take_addition(from, Reader::u8)?.and_then(|it| PHASES.get(usize::from(it)).copied());
    status.disk.checkpoint = phase.unwrap_or_default();
    let write_us = take_addition(from, Reader::u32)?.unwrap_or(0);
    status.write_time = std::time::Duration::from_micros(write_us.into());
    Ok(status)
}

/// Reads `has_met_etcd`. The byte is 1 or 0 while the cluster is mixed. Otherwise it is absent, or
/// 2 if more fields follow.
fn take_has_met_etcd(from: &mut Reader<'_>) -> Result<Option<bool>, String> {
    let byte = take_addition(from, Reader::u8)?;
    Ok(byte.filter(|byte| *byte <= 1).map(|byte| byte == 1))
}

fn take_counter(from: &mut Reader<'_>) -> Result<u64, String> {
    Some(from.u64()?).filter(|value| *value < COUNTER_MAX).ok_or("a counter out of range".into())
}

fn take_identity(from: &mut Reader<'_>) -> Result<Identity, String> {
    Ok(Identity { cluster_id: ClusterId(from.u64()?), member_id: MemberId(from.u64()?) })
}

fn take_valid_list(from: &mut Reader<'_>) -> Result<Members, String> {
    take_list(from).and_then(|members| members.validate().map(|()| members))
}

fn take_payload(from: &mut Reader<'_>) -> Result<Bytes, String> {
    let size = from.size()?;
    from.take(size).map(Bytes::copy_from_slice)
}

/// The position of `value` in `table`, or 0 if it has none.
fn code<T: PartialEq>(table: &[T], value: &T) -> u8 {
    (0..).zip(table).find(|(_, known)| *known == value).map_or(0, |(code, _)| code)
}

fn take_code<T: Copy>(from: &mut Reader<'_>, table: &[T]) -> Result<T, String> {
    let code = from.u8()?;
    table.get(usize::from(code)).copied().ok_or_else(|| format!("code {code} is unknown"))
}

#[cfg(test)]
mod tests;
