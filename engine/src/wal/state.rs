//! The state of an open log: what was appended, what is in flight, what is durable.
//!
//! Plain data and plain functions: nothing here waits. `writer` submits what `form` gives and tells
//! `complete` what came back; `keeper` looks after segments and marks.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{AlignedBuffer, File, MonoTime};

use crate::limits::{
    WAL_BUFFER_KEPT_BYTES_MAX, WAL_BUFFERS_KEPT, WAL_SEGMENT_BYTES_MAX,
    WAL_SEGMENT_BYTES_SMALL_STATE, WAL_SEGMENTS_MAX,
};
use crate::space::Reservation;
use crate::types::RaftIndex;
use crate::wal::format::{
    BATCH_RECORDS_MAX, BLOCK_BYTES, HEADER_BYTES, Header, Record, SegmentStart, batch_size, encode,
};
use crate::wal::manifest::{Manifest, SegmentEntry};
use crate::wal::revisions::RevisionCeiling;
use crate::wal::segment::{FreeSegment, Segment};
use crate::wal::types::{
    Batch, Checkpoint, Entry, Failure, Gauges, HardState, Identity, Mode, Ticket, WalConfig,
};

/// Bytes between two samples of where in the log an index stands.
const SAMPLE_BYTES: u64 = 64 * 1024;

/// A write that was submitted.
type WriteFuture = Pin<Box<dyn Future<Output = (io::Result<()>, AlignedBuffer)>>>;

/// What waits for a batch, in order.
enum Pending {
    HardState(HardState),
    Record(Record),
    End { ticket: Ticket, must_sync: bool },
}

/// One write in flight: one batch, or a segment's start and the batch behind it.
pub(super) struct InFlight {
    pub sequence: u64,
    pub offset: u64,
    pub path: PathBuf,
    pub started_at: MonoTime,
    pub future: Option<WriteFuture>,
}

/// A write to submit.
pub(super) struct EncodedBatch {
    pub file: File,
    pub path: PathBuf,
    pub buffer: AlignedBuffer,
    pub offset: u64,
    pub sequence: u64,
}

/// What never changes while the log is open.
#[derive(Clone)]
pub(super) struct Constants {
    pub log_id: u64,
    pub epoch: u64,
    pub identity: Identity,
    pub incarnation: u64,
    pub boot_id: [u8; 16],
    pub direct: bool,
    pub segment_bytes_min: u64,
}

pub(super) struct WalState {
    pub config: WalConfig,
    pub constants: Constants,
    // Segments.
    pub sealed: VecDeque<Segment>,
    pub active: Option<Segment>,
    pub next: Option<Segment>,
    pub free: VecDeque<FreeSegment>,
    pub next_number: u32,
    /// The last attempt to create a segment failed. Shared with `Disposal`.
    pub zeroing_failed: Rc<Cell<bool>>,
    /// No segment was ready for this life, which made one in the space of the next checkpoint, or
    /// none is ready for the next one.
    pub started_low_on_space: bool,
    pub reservation: Rc<Reservation>,
    /// Where the next batch begins in the active segment, bytes.
    pub offset: u64,
    /// Bytes of every segment sealed since open: with `offset` the position in the log.
    pub sealed_bytes: u64,
    samples: VecDeque<(u64, u64)>,
    checkpoint_position: u64,
    // Batches.
    pub last_sequence: u64,
    pub chain: u64,
    /// Every batch up to it has been written.
    pub completed: u64,
    /// Every batch up to it is durable: the watermark.
    pub durable: u64,
    /// The watermark of the last mark.
    pub manifest_watermark: u64,
    pub in_flight: VecDeque<InFlight>,
    /// How long the last writes took, until somebody asks; the first ones of many.
    pub write_times: Vec<Duration>,
    buffers: Vec<AlignedBuffer>,
    pending: VecDeque<Pending>,
    pub pending_bytes: usize,
    /// Sequences that are acknowledged only once flushed.
    must_sync: VecDeque<u64>,
    /// Which append ends with which batch.
    append_ends: VecDeque<(u64, Ticket)>,
    pub last_ticket: Ticket,
    pub acknowledged: Ticket,
    // Content.
    appended: HardState,
    hard_state: HardState,
    pub last_index: u64,
    checkpoint: Option<Checkpoint>,
    checkpoints_written: VecDeque<(u64, u64)>,
    /// Index of the newest checkpoint whose record is durable.
    pub checkpoint_durable: u64,
    pub released: u64,
    /// Somebody may still want entries below a checkpoint.
    pub has_followers: bool,
    // Marks.
    pub revision_ceiling: RevisionCeiling,
    pub shortened: bool,
    pub failure: Option<Failure>,
    pub stopping: bool,
}

impl WalState {
    /// A log that holds nothing yet; recovery fills it.
    pub fn new(config: WalConfig, constants: Constants, manifest: &Manifest) -> WalState {
        let segment_bytes = config.segment_bytes_first.max(constants.segment_bytes_min);
        let reservation = Rc::new(Reservation::new(config.segment_bytes_first, segment_bytes));
        WalState {
            config,
            constants,
            sealed: VecDeque::new(),
            active: None,
            next: None,
            free: VecDeque::new(),
            next_number: 1,
            zeroing_failed: Rc::default(),
            started_low_on_space: false,
            reservation,
            offset: 0,
            sealed_bytes: 0,
            samples: VecDeque::new(),
            checkpoint_position: 0,
            last_sequence: 0,
            chain: 0,
            completed: 0,
            durable: 0,
            manifest_watermark: 0,
            in_flight: VecDeque::new(),
            write_times: Vec::new(),
            buffers: Vec::new(),
            pending: VecDeque::new(),
            pending_bytes: 0,
            must_sync: VecDeque::new(),
            append_ends: VecDeque::new(),
            last_ticket: Ticket(0),
            acknowledged: Ticket(0),
            appended: HardState::default(),
            hard_state: HardState::default(),
            last_index: 0,
            checkpoint: None,
            checkpoints_written: VecDeque::new(),
            checkpoint_durable: 0,
            released: 0,
            has_followers: true,
            revision_ceiling: RevisionCeiling::new(manifest.revision_ceiling),
            shortened: manifest.shortened,
            failure: None,
            stopping: false,
        }
    }

    /// Sets the content that recovery found, durable all of it.
    pub fn restore(&mut self, state: HardState, checkpoint: Option<&Checkpoint>, last_index: u64) {
        self.appended = state;
        self.hard_state = state;
        self.checkpoint = checkpoint.cloned();
        self.checkpoint_durable = checkpoint.map_or(0, |checkpoint| checkpoint.index.0);
        self.last_index = last_index;
        self.note_checkpoint_position(self.checkpoint_durable);
    }

    /// Sets the last batch there is, durable with all before it.
    pub fn restore_end(&mut self, sequence: u64, chain: u64) {
        self.last_sequence = sequence;
        self.chain = chain;
        self.completed = sequence;
        self.durable = sequence;
    }

    // Appending.

    /// Takes an append in; its ticket.
    pub fn append(&mut self, batch: Batch) -> Ticket {
        let Batch { entries, hard_state, must_sync } = batch;
        let voted = hard_state.is_some_and(|state| {
            state.term != self.appended.term || state.vote != self.appended.vote
        });
        if let Some(state) = hard_state {
            assert!(state.term >= self.appended.term, "a term never falls");
            self.appended = state;
            if matches!(self.pending.back(), Some(Pending::HardState(_))) {
                self.pending.pop_back();
            }
            self.pending.push_back(Pending::HardState(state));
        }
        if entries.is_empty() && !voted && !must_sync {
            // A commit alone waits for the next batch that has a reason of its own.
            return self.last_ticket;
        }
        for entry in entries {
            self.push_entry(entry);
        }
        self.end_append(must_sync || voted)
    }

    /// Takes the name of a checkpoint in. It is acknowledged once flushed, in every mode.
    pub fn append_checkpoint(&mut self, checkpoint: Checkpoint) -> Ticket {
        assert!(checkpoint.index.0 >= self.checkpoint_durable, "checkpoints never go back");
        self.last_index = self.last_index.max(checkpoint.index.0);
        self.push_record(Record::Checkpoint(checkpoint));
        self.end_append(true)
    }

    fn push_entry(&mut self, entry: Entry) {
        let (index, size) = (entry.index.0, entry.data.len());
        assert!(index >= 1, "raft indexes count from 1");
        assert!(index <= self.last_index + 1, "entry {index} after {}", self.last_index);
        assert!(size <= self.config.entry_bytes_max, "an entry of {size} bytes");
        self.last_index = index;
        self.push_record(Record::Entry(entry));
    }

    fn push_record(&mut self, record: Record) {
        self.pending_bytes += record.size();
        self.pending.push_back(Pending::Record(record));
    }

    fn end_append(&mut self, must_sync: bool) -> Ticket {
        self.last_ticket = Ticket(self.last_ticket.0 + 1);
        let ticket = self.last_ticket;
        if self.config.mode == Mode::Memory {
            self.pending.clear();
            self.pending_bytes = 0;
            self.acknowledged = ticket;
        } else {
            self.pending.push_back(Pending::End { ticket, must_sync });
        }
        ticket
    }

    /// Whether something waits that deserves a batch.
    pub fn has_pending(&self) -> bool {
        self.pending.iter().any(|item| !matches!(item, Pending::HardState(_)))
    }

    /// Gives up what waits: it was never written, so never acknowledged.
    pub fn drop_pending(&mut self) {
        self.pending.clear();
        self.pending_bytes = 0;
    }

    // Forming batches.

    /// The next write, when something waits and there is room for it. W2: it lies within the size
    /// of the active segment. W4: it begins where the one before ended.
    pub fn next_batch(&mut self) -> Option<EncodedBatch> {
        if self.failure.is_some() || !self.has_pending() {
            return None;
        }
        let capacity = self.active.as_ref().expect("an open log has one").size - self.offset;
        let (mut count, mut body) = self.count_fitting(capacity);
        let mut start = None;
        if count == 0 {
            start = Some(self.rotate_segment()?);
            let active = self.active.as_ref().expect("just switched");
            (count, body) = self.count_fitting(active.size - BLOCK_BYTES as u64);
            assert!(count > 0, "a segment holds the largest entry");
        }
        let lead = if start.is_some() { BLOCK_BYTES } else { 0 };
        let mut buffer = self.take_buffer(lead + batch_size(body));
        if let Some(start) = start {
            self.encode_batch(&self.start_records(start), &mut buffer[..lead]);
        }
        let records = self.take_pending(count);
        self.encode_batch(&records, &mut buffer[lead..]);
        self.note_records(&records);
        let offset = self.offset;
        self.offset += buffer.len() as u64;
        let active = self.active.as_ref().expect("an open log has one");
        assert!(self.offset <= active.size, "W2: a batch behind the end of its segment");
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64), "W4: a batch begins on a block");
        let (file, path) = (active.file.clone(), active.path.clone());
        let position = self.position();
        self.sample(self.last_written_index(), position);
        Some(EncodedBatch { file, path, buffer, offset, sequence: self.last_sequence })
    }

    /// How many waiting items fit in `room` bytes as one batch, and the bytes of their records.
    fn count_fitting(&self, capacity: u64) -> (usize, usize) {
        let capacity = usize::try_from(capacity).unwrap_or(usize::MAX);
        if capacity < BLOCK_BYTES {
            return (0, 0);
        }
        let (mut body, mut records) = (0, 0);
        for (count, item) in self.pending.iter().enumerate() {
            let Pending::Record(record) = item else { continue };
            let more = body + record.size();
            let full = more > self.config.batch_bytes_max || records == BATCH_RECORDS_MAX;
            if HEADER_BYTES + more > capacity || (full && records > 0) {
                // A hard state alone is no reason to split: count it to what follows.
                return if records == 0 { (0, 0) } else { (count, body) };
            }
            (body, records) = (more, records + 1);
        }
        (self.pending.len(), body)
    }

    /// Takes `count` waiting items for the batch that is numbered next.
    fn take_pending(&mut self, count: usize) -> Vec<Record> {
        let sequence = self.last_sequence + 1;
        let mut records = Vec::with_capacity(count);
        for item in self.pending.drain(..count) {
            match item {
                Pending::HardState(state) => self.hard_state = state,
                Pending::Record(record) => {
                    self.pending_bytes -= record.size();
                    records.push(record);
                }
                Pending::End { ticket, must_sync } => {
                    if must_sync && self.must_sync.back() != Some(&sequence) {
                        self.must_sync.push_back(sequence);
                    }
                    match self.append_ends.back_mut() {
                        Some((last, end)) if *last == sequence => *end = ticket,
                        _ => self.append_ends.push_back((sequence, ticket)),
                    }
                }
            }
        }
        records
    }

    /// Encodes the next batch of the active segment.
    pub fn encode_batch(&mut self, records: &[Record], into: &mut [u8]) {
        let active = self.active.as_mut().expect("an open log has an active segment");
        self.last_sequence += 1;
        if active.first_sequence == 0 {
            active.first_sequence = self.last_sequence;
        }
        active.last_sequence = self.last_sequence;
        let header = Header {
            log_id: self.constants.log_id,
            sequence: self.last_sequence,
            epoch: self.constants.epoch,
            salt: active.salt,
            segment_sequence: active.first_sequence,
            chain: self.chain,
            watermark: self.watermark(),
            hard_state: self.hard_state,
        };
        assert!(self.durable < self.last_sequence, "W5: a watermark names earlier batches");
        self.chain = encode(&header, records, into);
    }

    /// What a header or a mark tells of how far the log is durable.
    fn watermark(&self) -> u64 {
        if planted::is(Planted::WatermarkNotAdvanced) { 0 } else { self.durable }
    }

    fn note_records(&mut self, records: &[Record]) {
        for record in records {
            match record {
                Record::Entry(entry) => {
                    let active = self.active.as_mut().expect("an open log has one");
                    active.note_index(entry.index.0);
                }
                Record::Checkpoint(checkpoint) => {
                    self.checkpoints_written.push_back((self.last_sequence, checkpoint.index.0));
                    self.checkpoint = Some(checkpoint.clone());
                }
                Record::Start(_) => unreachable!("starts are written by themselves"),
            }
        }
    }

    /// The records of a segment's start. The newest checkpoint is named in each, so that releasing
    /// old segments never loses it.
    pub fn start_records(&self, start: SegmentStart) -> Vec<Record> {
        let checkpoint = self.checkpoint.clone().map(Record::Checkpoint);
        [Record::Start(start)].into_iter().chain(checkpoint).collect()
    }

    /// Seals the active segment and goes on in the prepared one.
    fn rotate_segment(&mut self) -> Option<SegmentStart> {
        let next = self.next.take()?;
        let sealed = self.active.replace(next).expect("an open log has an active segment");
        let start = SegmentStart {
            previous: u64::from(sealed.number),
            salt: sealed.salt,
            sequence: self.last_sequence,
            chain: self.chain,
        };
        self.sealed_bytes += sealed.size;
        self.offset = 0;
        self.sealed.push_back(sealed);
        Some(start)
    }

    fn take_buffer(&mut self, size: usize) -> AlignedBuffer {
        let kept = self.buffers.iter().position(|buffer| buffer.capacity() >= size);
        let mut buffer = match kept {
            Some(index) => self.buffers.swap_remove(index),
            None => AlignedBuffer::zeroed(size),
        };
        buffer.set_len(size);
        buffer
    }

    /// Takes a buffer back.
    pub fn recycle_buffer(&mut self, buffer: AlignedBuffer) {
        let fits = buffer.capacity() <= WAL_BUFFER_KEPT_BYTES_MAX;
        if fits && self.buffers.len() < WAL_BUFFERS_KEPT {
            self.buffers.push(buffer);
        }
    }

    // Completion.

    /// Advances past every write that has come back; true when something moved.
    pub fn advance_completed(&mut self) -> bool {
        let before = (self.completed, self.acknowledged);
        while self.in_flight.front().is_some_and(|write| write.future.is_none()) {
            let write = self.in_flight.pop_front().expect("looked at");
            assert!(write.sequence > self.completed, "flights are in order");
            self.completed = write.sequence;
        }
        if self.config.mode == Mode::Safe {
            self.advance_durable(self.completed);
        } else {
            self.acknowledge();
        }
        before != (self.completed, self.acknowledged)
    }

    /// Every batch up to `sequence` is durable.
    pub fn advance_durable(&mut self, sequence: u64) {
        assert!(sequence <= self.completed, "W1: durable before it was written");
        assert!(sequence >= self.durable, "the watermark never falls");
        self.durable = sequence;
        while self.must_sync.front().is_some_and(|needed| *needed <= sequence) {
            self.must_sync.pop_front();
        }
        while let Some((at, index)) = self.checkpoints_written.front().copied() {
            if at > sequence {
                break;
            }
            self.checkpoints_written.pop_front();
            self.checkpoint_durable = self.checkpoint_durable.max(index);
            self.note_checkpoint_position(index);
        }
        self.acknowledge();
    }

    /// W1: acknowledges in order, up to the first batch that is not written, or not flushed where
    /// that was asked.
    fn acknowledge(&mut self) {
        let unflushed = self.must_sync.front().map_or(u64::MAX, |needed| needed - 1);
        let limit = self.completed.min(unflushed);
        while let Some((sequence, ticket)) = self.append_ends.front().copied() {
            if sequence > limit {
                break;
            }
            self.append_ends.pop_front();
            assert!(ticket > self.acknowledged, "tickets are acknowledged in order");
            self.acknowledged = ticket;
        }
    }

    /// Whether an append waits for a flush.
    pub fn flush_is_urgent(&self) -> bool {
        self.must_sync.front().is_some_and(|needed| *needed <= self.completed)
    }

    // Space.

    /// Segments that nothing was written to yet.
    pub fn unused_count(&self) -> usize {
        self.free.len() + usize::from(self.next.is_some())
    }

    /// Bytes of the largest segment that nothing was written to yet.
    pub fn largest_unused_bytes(&self) -> u64 {
        let next = self.next.iter().map(|segment| segment.size);
        self.free.iter().map(|free| free.size).chain(next).max().unwrap_or(0)
    }

    /// Whether what waits has nowhere to be written: nothing is in flight that could make room.
    pub fn is_stalled(&self) -> bool {
        self.in_flight.is_empty() && self.next.is_none() && self.has_pending()
    }

    /// The size of the next segment to zero: they grow as the log does.
    pub fn next_segment_bytes(&self) -> u64 {
        let active = self.active.as_ref().map_or(0, |segment| segment.size);
        let grown = if self.sealed_bytes > 0 { active * 2 } else { active };
        let max_size = segment_bytes_for(self.reservation.checkpoint_bytes());
        grown.min(max_size).min(self.config.segment_bytes_max).max(self.new_segment_bytes_min())
    }

    /// The least size of a segment to zero.
    pub fn new_segment_bytes_min(&self) -> u64 {
        self.config.segment_bytes_first.max(self.constants.segment_bytes_min)
    }

    // Positions and gauges.

    fn position(&self) -> u64 {
        self.sealed_bytes + self.offset
    }

    fn last_written_index(&self) -> u64 {
        self.active.as_ref().map_or(0, |segment| segment.max_index)
    }

    /// Remembers where in the log an index stands: the highest one before `position`. A segment may
    /// begin without any (0).
    pub fn sample(&mut self, index: u64, position: u64) {
        let last = self.samples.back().map_or(0, |(_, position)| *position);
        if position >= last + SAMPLE_BYTES {
            let sealed = self.sealed.iter().map(|segment| segment.max_index).max();
            self.samples.push_back((index.max(sealed.unwrap_or(0)), position));
        }
    }

    fn note_checkpoint_position(&mut self, index: u64) {
        while self.samples.front().is_some_and(|(sampled, _)| *sampled <= index) {
            let (_, position) = self.samples.pop_front().expect("looked at");
            self.checkpoint_position = position;
        }
        if index >= self.last_index {
            self.checkpoint_position = self.position();
        }
    }

    /// Log space taken since the newest checkpoint.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.position() - self.checkpoint_position
    }

    /// What an operator sees.
    pub fn gauges(&self) -> Gauges {
        let held = || self.sealed.iter().chain(&self.active);
        let oldest = held().map(|segment| segment.first_index).find(|index| *index > 0);
        Gauges {
            durable_lag: self.last_ticket.0 - self.acknowledged.0,
            batches_in_flight: self.in_flight.len(),
            waiting_bytes: self.pending_bytes,
            segments: held().count(),
            segments_free: self.unused_count(),
            oldest_index: RaftIndex(oldest.unwrap_or(0)),
            bytes_since_checkpoint: self.bytes_since_checkpoint(),
            bytes: held().map(|segment| segment.size).sum(),
            written_bytes: self.position(),
            reserve_bytes: self.reservation.reserved_bytes(),
        }
    }

    // Marks.

    /// Whether a mark would tell more than the last one, and nothing more is on its way.
    pub fn has_unpersisted_watermark(&self) -> bool {
        self.in_flight.is_empty() && self.manifest_watermark < self.durable
    }

    /// A mark of this moment that leaves out the `released` oldest segments and lists `prepared`.
    pub fn manifest(&self, released: usize, prepared: Option<&Segment>) -> Manifest {
        let spare = self.next.as_ref().or(prepared);
        let begun = self.sealed.iter().skip(released).chain(&self.active);
        let mut segments: Vec<SegmentEntry> =
            begun.chain(spare).map(Segment::manifest_entry).collect();
        let wanted = self.next_segment_bytes();
        let kept = self.sealed.iter().take(released).filter(|segment| segment.size >= wanted);
        let kept = kept.map(|segment| SegmentEntry { salt: 0, ..segment.manifest_entry() });
        let free = self.free.iter().map(FreeSegment::manifest_entry).chain(kept);
        let capacity = WAL_SEGMENTS_MAX - segments.len();
        let begun = segments.len() - usize::from(spare.is_some());
        segments.extend(free.take(capacity));
        let spare = u32::try_from(segments.len() - begun).expect("at most WAL_SEGMENTS_MAX");
        Manifest {
            serial: 0,
            epoch: self.constants.epoch,
            log_id: self.constants.log_id,
            identity: self.constants.identity,
            incarnation: self.constants.incarnation,
            boot_id: self.constants.boot_id,
            mode: self.config.mode,
            clean_shutdown: false,
            shortened: self.shortened,
            revision_ceiling: self.revision_ceiling.requested(),
            watermark: self.watermark(),
            end_sequence: self.last_sequence,
            end_offset: self.offset,
            unused_count: spare,
            segments,
        }
    }
}

/// The size of a segment at most for a state of so many bytes: a power of two, so whole blocks.
fn segment_bytes_for(state_bytes: u64) -> u64 {
    let half = (state_bytes / 2).min(WAL_SEGMENT_BYTES_MAX);
    half.max(WAL_SEGMENT_BYTES_SMALL_STATE).next_power_of_two()
}

const _: () = assert!(WAL_SEGMENT_BYTES_SMALL_STATE.is_power_of_two());

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment that were no whole number of blocks would have a batch behind its end.
    #[test]
    fn segment_sizes_are_block_aligned_for_any_state_size() {
        for state_bytes in (0..400_u64).map(|number| number * 1_234_567).chain([u64::MAX]) {
            let size = segment_bytes_for(state_bytes);
            assert!(size.is_multiple_of(BLOCK_BYTES as u64), "{size} for {state_bytes}");
            assert!((WAL_SEGMENT_BYTES_SMALL_STATE..=WAL_SEGMENT_BYTES_MAX).contains(&size));
        }
    }
}
