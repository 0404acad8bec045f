//! The first pass over the segments: checks every record, and notes where each entry is.

use std::path::PathBuf;

use prost::encoding::uint64;

use super::format::{self, Frame, Record, Segment};
use super::{Files, damaged};
use crate::limits::{COUNTER_MAX, ETCD_SNAPSHOTS_KEPT, ETCD_TERM_MARGIN};
use crate::protobuf::Message;
use crate::state::etcd::request;
use crate::types::{ClusterId, MemberId, RaftIndex, Term};
use crate::wal::{HardState, Identity};

/// An etcd WAL whose checksums are right, without the data of its entries.
pub struct Log<'a> {
    pub(super) files: Files<'a>,
    segments: Vec<PathBuf>,
    pub(super) identity: Identity,
    pub(super) hard_state: HardState,
    /// The newest snapshot records, in the order in which they were written.
    pub(super) snapshots: Vec<Snapshot>,
    /// By ascending index, without those that were overwritten. There may be gaps.
    pub(super) entries: Vec<Located>,
    pub(super) warnings: Vec<String>,
    /// Where the next record belongs.
    end: Position,
}

/// A record for the end of the log. It replaces all that the segment has from `offset` on.
#[derive(Debug)]
pub struct Append {
    /// The last segment.
    pub path: PathBuf,
    /// The end of its last intact record.
    pub offset: u64,
    /// The record's frame.
    pub bytes: Vec<u8>,
}

/// The position of a record. Positions are ordered like the writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    segment: usize,
    offset: u64,
    /// The checksum of the record before it.
    chain: Option<u32>,
}

/// A snapshot record: etcd has taken or received a snapshot at this index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Snapshot {
    pub(super) index: RaftIndex,
    pub(super) term: Term,
    pub(super) position: Position,
}

/// An entry without its data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Located {
    pub(super) index: RaftIndex,
    pub(super) term: Term,
    pub(super) position: Position,
    /// False if the entry cannot change the member list.
    pub(super) may_change_members: bool,
}

impl<'a> Log<'a> {
    /// Reads all segments. `progress` gets the bytes that are done, counting each finished segment
    /// with its file's size.
    ///
    /// # Errors
    /// A segment is missing, damaged or unreadable. The text has the file and the next step.
    pub fn read(files: Files<'a>, progress: &mut dyn FnMut(u64)) -> Result<Log<'a>, String> {
        let mut log = Log {
            files,
            segments: files.segments()?,
            identity: Identity::default(),
            hard_state: HardState::default(),
            snapshots: Vec::new(),
            entries: Vec::new(),
            warnings: Vec::new(),
            end: Position::default(),
        };
        let mut done = 0;
        for number in 0..log.segments.len() {
            let mut segment = Segment::new(files.open(&log.segments[number])?);
            let mut position = Position { segment: number, offset: 0, chain: log.end.chain };
            let scanned = log.scan(&mut segment, &mut position);
            scanned.map_err(|problem| log.damaged_at(position, &problem))?;
            log.end = position;
            done += segment.size();
            progress(done);
        }
        if log.identity.member_id == MemberId(0) {
            return Err(log.damaged("the log does not name its member"));
        }
        Ok(log)
    }

    /// The ids of the member and its cluster.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// The record to append so that etcd starts with a term above both the term of this log and
    /// `used`, a term that the member has reached outside this log. The record has no vote.
    #[must_use]
    pub fn raise_term(&self, used: Term) -> Append {
        let term = self.hard_state.term.max(used).0.saturating_add(ETCD_TERM_MARGIN);
        let mut data = Vec::new();
        uint64::encode(1, &term.min(COUNTER_MAX), &mut data);
        uint64::encode(3, &self.hard_state.commit.0, &mut data);
        let Position { segment, offset, chain } = self.end;
        let chain = chain.expect("every segment has a record");
        let bytes = format::encode(format::HARD_STATE, &data, chain);
        Append { path: self.segments[segment].clone(), offset, bytes }
    }

    /// Advances `position` to the end of the segment, or to the record that fails.
    fn scan(&mut self, segment: &mut Segment<'_>, position: &mut Position) -> Result<(), String> {
        let is_last = position.segment + 1 == self.segments.len();
        loop {
            match segment.frame(position.offset, position.chain)? {
                Frame::Record(record) => {
                    self.add(&record, *position)?;
                    (position.offset, position.chain) = (record.next, Some(record.checksum));
                }
                // etcd gives a segment its name only after the first records are durable.
                _ if position.offset == 0 => return Err("not the start of a segment".to_owned()),
                Frame::End => return Ok(()),
                Frame::Torn if is_last => {
                    segment.check_torn(position.offset, position.chain)?;
                    let place = self.place(*position);
                    self.warnings.push(format!("{place}: ignored an incomplete last write"));
                    return Ok(());
                }
                Frame::Torn => return Err("an incomplete record".to_owned()),
            }
        }
    }

    fn add(&mut self, record: &Record<'_>, position: Position) -> Result<(), String> {
        let message = Message::parse(record.data)?;
        let counter = |number| match message.number(number) {
            value @ ..=COUNTER_MAX => Ok(value),
            value => Err(format!("{value} is not a valid index or term")),
        };
        match record.kind {
            format::CHECKSUM if record.data.is_empty() => {}
            format::METADATA => {
                let (member_id, cluster_id) = (message.number(1), message.number(2));
                let identity =
                    Identity { cluster_id: ClusterId(cluster_id), member_id: MemberId(member_id) };
                if ![Identity::default(), identity].contains(&self.identity) {
                    return Err("the ids of another member".to_owned());
                }
                self.identity = identity;
            }
            format::ENTRY => {
                let (term, index) = (Term(counter(2)?), RaftIndex(counter(3)?));
                let may_change_members = request::may_change_members(message);
                // A new leader overwrites the entries of its predecessor that were not committed.
                self.entries.truncate(self.entries.partition_point(|entry| entry.index < index));
                self.entries.push(Located { index, term, position, may_change_members });
            }
            format::HARD_STATE => {
                let (term, commit) = (Term(counter(1)?), RaftIndex(counter(3)?));
                // A falling term means damage: the checksum does not cover the record's type, so
                // this may have been an entry.
                if term < self.hard_state.term {
                    return Err(format!("term {} after term {}", term.0, self.hard_state.term.0));
                }
                self.hard_state = HardState { term, vote: message.number(2), commit };
            }
            format::SNAPSHOT => {
                let (index, term) = (RaftIndex(counter(1)?), Term(counter(2)?));
                self.add_snapshot(Snapshot { index, term, position });
            }
            other => return Err(format!("an unexpected record of type {other}")),
        }
        Ok(())
    }

    /// Adds a snapshot record. Only the newest are kept, and the entries older than all of them are
    /// forgotten, because the log of an etcd with `--max-wals=0` has every entry ever written.
    fn add_snapshot(&mut self, snapshot: Snapshot) {
        self.snapshots.push(snapshot);
        if self.snapshots.len() > ETCD_SNAPSHOTS_KEPT {
            self.snapshots.remove(0);
            let oldest = self.snapshots.iter().map(|it| it.index).min().unwrap_or_default();
            self.entries.drain(..self.entries.partition_point(|entry| entry.index < oldest));
        }
    }

    pub(super) fn term_at(&self, index: RaftIndex) -> Option<Term> {
        let at = self.entries.binary_search_by_key(&index, |entry| entry.index).ok()?;
        Some(self.entries[at].term)
    }

    pub(super) fn after(&self, index: RaftIndex) -> &[Located] {
        &self.entries[self.entries.partition_point(|entry| entry.index <= index)..]
    }

    /// The second pass: calls `visit` with each of `entries` and its message.
    pub(super) fn visit<'e>(
        &self,
        entries: impl IntoIterator<Item = &'e Located>,
        mut visit: impl FnMut(&Located, Message<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut open: Option<(usize, Segment<'_>)> = None;
        for entry in entries {
            let Position { segment: number, offset, chain } = entry.position;
            let (_, segment) = match open.take().filter(|(current, _)| *current == number) {
                Some(current) => open.insert(current),
                None => {
                    open.insert((number, Segment::new(self.files.open(&self.segments[number])?)))
                }
            };
            let message = segment.frame(offset, chain).and_then(|frame| match frame {
                Frame::Record(record) => Message::parse(record.data),
                _ => Err("the file has changed while it was read".to_owned()),
            });
            let message = message.map_err(|problem| self.damaged_at(entry.position, &problem))?;
            visit(entry, message).map_err(|problem| {
                format!(
                    "{}: entry {} cannot be converted: {problem}; start etcd again, stop its \
                     clients, write any key, stop it with SIGTERM, and then convert",
                    self.place(entry.position),
                    entry.index.0
                )
            })?;
        }
        Ok(())
    }

    /// The error for a log whose records do not fit together.
    pub(super) fn damaged(&self, problem: &str) -> String {
        damaged(&format!("{}: {problem}", self.files.wal_dir.display()))
    }

    fn damaged_at(&self, position: Position, problem: &str) -> String {
        damaged(&format!("{}: {problem}", self.place(position)))
    }

    fn place(&self, position: Position) -> String {
        format!("{} @ {:#x}", self.segments[position.segment].display(), position.offset)
    }
}
