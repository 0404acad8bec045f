//! The in-memory state of an open WAL: pending, in-flight and durable batches, and the segments.
//!
//! This module does no I/O. `group_commit` writes the batches that `next_batch` encodes and reports
//! completions; `maintenance` manages the segments and the manifest.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::limits::FREE_BYTES_UNKNOWN;
use ringbolt_io::planted::{self, Planted};
use ringbolt_io::{AlignedBuffer, File, MonoTime, WallTime};

use crate::limits::{
    WAL_BUFFER_IDLE_BYTES_MAX, WAL_BUFFER_KEPT_BYTES_MAX, WAL_BUFFERS_KEPT, WAL_SEGMENTS_MAX,
};
use crate::space::Reservation;
use crate::types::RaftIndex;
use crate::wal::depth::Depth;
use crate::wal::format::{
    BATCH_RECORDS_MAX, BLOCK_BYTES, HEADER_BYTES, Header, Record, SegmentStart, batch_size, encode,
    packed_size,
};
use crate::wal::manifest::{Manifest, SegmentEntry};
use crate::wal::revisions::RevisionCeiling;
use crate::wal::segment::{FreeSegment, Segment, segment_bytes_for};
use crate::wal::types::{
    Batch, Checkpoint, Doubt, Entry, Failure, Gauges, HardState, Identity, Mode, Ticket, WalConfig,
};
use crate::wal::zeroing::Zeroing;

/// WAL bytes between two entries of `WalState::samples`.
const SAMPLE_BYTES: u64 = 64 * 1024;

type WriteFuture = Pin<Box<dyn Future<Output = (io::Result<()>, AlignedBuffer)>>>;

/// An item in the queue for the next batches. `End` marks the end of one append.
enum Pending {
    HardState(HardState),
    Record(Record),
    End { ticket: Ticket, must_sync: bool },
}

/// A submitted write of one batch, preceded by a start batch if it begins a segment.
pub(super) struct InFlight {
    pub sequence: u64,
    pub offset: u64,
    pub path: PathBuf,
    pub started_at: MonoTime,
    pub future: Option<WriteFuture>,
}

/// A write that is ready to submit.
pub(super) struct EncodedBatch {
    pub file: File,
    pub path: PathBuf,
    pub buffer: AlignedBuffer,
    pub offset: u64,
    pub sequence: u64,
}

/// Values that are fixed while the WAL is open.
#[derive(Clone)]
pub(super) struct Constants {
    pub log_id: u64,
    pub epoch: u64,
    pub identity: Identity,
    pub incarnation: u64,
    pub boot_id: [u8; 16],
    pub file_id: u32,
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
    /// The segments with holes that recovery could not allocate, or with blocks that a copy
    /// shares. They are never recycled.
    pub sparse: Vec<u32>,
    /// The last attempt to create a segment failed. Shared with `Disposal`.
    pub supply_failed: Rc<Cell<bool>>,
    /// Recovery found no free segment and had to create one, possibly from the checkpoint reserve,
    /// or the next start would find neither a free segment nor the space for one.
    pub started_low_on_space: bool,
    pub reservation: Rc<Reservation>,
    /// The size of the segment that a waiting entry needs; 0 if an ordinary one will do.
    pub large_segment_bytes: Cell<u64>,
    /// The expected WAL bytes between two checkpoints.
    pub interval_bytes: u64,
    /// The free space of the WAL's file system, as the maintenance task last saw it.
    pub disk_free_bytes: u64,
    /// Byte offset of the next batch in the active segment.
    pub offset: u64,
    /// The start of a partly filled last block, up to `offset`. Writes cover whole blocks, so the
    /// next write repeats these bytes.
    open_block: Vec<u8>,
    /// Total size of the segments sealed so far. Adding `offset` gives the WAL position.
    pub sealed_bytes: u64,
    /// Pairs of Raft index and WAL position, to estimate `checkpoint_position`.
    samples: VecDeque<(u64, u64)>,
    checkpoint_position: u64,
    // Batches.
    pub last_sequence: u64,
    pub chain: u64,
    /// When this process submitted its last batch.
    pub last_write: WallTime,
    /// All batches up to this sequence number have been written.
    pub completed: u64,
    /// The watermark: all batches up to this sequence number are durable.
    pub durable: u64,
    /// The watermark in the last manifest written.
    pub manifest_watermark: u64,
    pub in_flight: VecDeque<InFlight>,
    pub depth: Depth,
    pub zeroing: Zeroing,
    /// Write latencies since the last `take_write_times`. Further ones are dropped when it is full.
    pub write_times: Vec<Duration>,
    buffers: Vec<AlignedBuffer>,
    pending: VecDeque<Pending>,
    pub pending_bytes: usize,
    /// Sequence numbers of the batches that need an fsync before they are acknowledged.
    must_sync: VecDeque<u64>,
    /// For each unacknowledged batch, the last append that ends in it.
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
    /// Followers may still need entries below the checkpoint.
    pub has_followers: bool,
    /// The lowest index that a backup still needs.
    pub backup_from: Option<RaftIndex>,
    /// The segments that only a backup needs take more space than is left free.
    pub backup_crowds_disk: bool,
    // Manifest fields and shutdown.
    pub revision_ceiling: RevisionCeiling,
    pub shortened: bool,
    pub doubt: Option<Doubt>,
    pub failure: Option<Failure>,
    pub stopping: bool,
}

impl WalState {
    /// An empty state, for recovery to fill.
    pub fn new(config: WalConfig, constants: Constants, manifest: &Manifest) -> WalState {
        let reservation = Rc::new(Reservation::new(config.segment_bytes_first));
        // Packed batches rewrite their last block, and two writes of one block must not be
        // reordered. So only one may be in flight.
        let is_packed = config.mode == Mode::NoFsync;
        let depth = Depth::new(if is_packed { 1 } else { config.batches_in_flight_max });
        WalState {
            config,
            constants,
            sealed: VecDeque::new(),
            active: None,
            next: None,
            free: VecDeque::new(),
            next_number: 1,
            sparse: Vec::new(),
            supply_failed: Rc::default(),
            started_low_on_space: false,
            reservation,
            large_segment_bytes: Cell::new(0),
            interval_bytes: 0,
            disk_free_bytes: FREE_BYTES_UNKNOWN,
            offset: 0,
            open_block: Vec::new(),
            sealed_bytes: 0,
            samples: VecDeque::new(),
            checkpoint_position: 0,
            last_sequence: 0,
            chain: 0,
            last_write: WallTime(0),
            completed: 0,
            durable: 0,
            manifest_watermark: 0,
            in_flight: VecDeque::new(),
            depth,
            zeroing: Zeroing::default(),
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
            backup_from: None,
            backup_crowds_disk: false,
            revision_ceiling: RevisionCeiling::new(manifest.revision_ceiling),
            shortened: manifest.shortened,
            doubt: manifest.doubt,
            failure: None,
            stopping: false,
        }
    }

    /// Sets the recovered contents, which are all durable.
    pub fn restore(&mut self, state: HardState, checkpoint: Option<&Checkpoint>, last_index: u64) {
        self.appended = state;
        self.hard_state = state;
        self.checkpoint = checkpoint.cloned();
        self.checkpoint_durable = checkpoint.map_or(0, |checkpoint| checkpoint.index.0);
        self.last_index = last_index;
        self.note_checkpoint_position(self.checkpoint_durable);
    }

    /// Sets the last batch, and marks it and all earlier batches durable.
    pub fn restore_end(&mut self, sequence: u64, chain: u64) {
        self.close_block();
        self.last_sequence = sequence;
        self.chain = chain;
        self.completed = sequence;
        self.durable = sequence;
    }

    // Appending.

    /// Queues an append for the next group commit and returns its ticket.
    pub fn append(&mut self, batch: Batch) -> Ticket {
        let Batch { entries, hard_state, must_sync } = batch;
        let voted = hard_state.is_some_and(|state| {
            state.term != self.appended.term || state.vote != self.appended.vote
        });
        let is_commit_only = entries.is_empty() && !voted && !must_sync;
        // An append can be split over several batches, and a crash can fall between them. So the
        // term goes before its entries, but the commit index goes after them: until they are
        // written, it would cover the stale entries that they replace.
        if let Some(state) = hard_state.filter(|_| voted) {
            self.push_hard_state(HardState { commit: self.appended.commit, ..state });
        }
        for entry in entries {
            self.push_entry(entry);
        }
        if let Some(state) = hard_state {
            self.push_hard_state(state);
        }
        if is_commit_only {
            // A new commit index alone is not worth a write; the next batch carries it.
            return self.last_ticket;
        }
        self.end_append(must_sync || voted)
    }

    /// Queues a checkpoint record. In every mode, it is acknowledged only after an fsync.
    pub fn append_checkpoint(&mut self, checkpoint: Checkpoint) -> Ticket {
        assert!(checkpoint.index.0 >= self.checkpoint_durable, "checkpoint indexes never decrease");
        self.last_index = self.last_index.max(checkpoint.index.0);
        self.push_record(Record::Checkpoint(checkpoint));
        self.end_append(true)
    }

    fn push_hard_state(&mut self, state: HardState) {
        assert!(state.term >= self.appended.term, "the term never decreases");
        self.appended = state;
        if matches!(self.pending.back(), Some(Pending::HardState(_))) {
            self.pending.pop_back();
        }
        self.pending.push_back(Pending::HardState(state));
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

    /// Whether anything but a commit-index update is queued.
    pub fn has_pending(&self) -> bool {
        self.pending.iter().any(|item| !matches!(item, Pending::HardState(_)))
    }

    /// Drops the queued appends. They were never written, and so never acknowledged.
    pub fn drop_pending(&mut self) {
        self.pending.clear();
        self.pending_bytes = 0;
    }

    // Encoding batches.

    /// Whether another batch may be submitted: the queue depth allows it (W3), and it would not
    /// overlap a write of zeros that is in flight (W9).
    pub fn may_submit(&self) -> bool {
        let end = self.offset + batch_size(self.pending_bytes) as u64;
        self.in_flight.len() < self.depth.limit(self.pending_bytes) && !self.zeroing.blocks(end)
    }

    /// Encodes the next write, if appends are pending and a segment has space for them. The write
    /// lies within the active segment (W2), and its batch starts where the previous one ended (W4).
    pub fn next_batch(&mut self) -> Option<EncodedBatch> {
        if self.failure.is_some() || !self.has_pending() {
            return None;
        }
        let capacity =
            self.active.as_ref().expect("an open WAL has an active segment").size - self.offset;
        let (mut count, mut body) = self.count_fitting(capacity);
        let mut start = None;
        if count == 0 || (self.is_active_sparse() && self.next.is_some()) {
            start = Some(self.rotate_segment()?);
            let active = self.active.as_ref().expect("the segment was just rotated");
            (count, body) = self.count_fitting(active.size - BLOCK_BYTES as u64);
            assert!(count > 0, "the segment was chosen to hold the first record");
        }
        let offset = self.offset - self.open_block.len() as u64;
        let from = if start.is_some() { BLOCK_BYTES } else { self.open_block.len() };
        let is_packed = self.config.mode == Mode::NoFsync;
        let end = from + if is_packed { packed_size(body) } else { batch_size(body) };
        let mut buffer = self.take_buffer(end.next_multiple_of(BLOCK_BYTES));
        match start {
            Some(start) => self.encode_batch(&self.start_records(start), &mut buffer[..from]),
            None => buffer[..from].copy_from_slice(&self.open_block),
        }
        let records = self.take_pending(count);
        self.encode_batch(&records, &mut buffer[from..end]);
        self.note_records(&records, offset + from as u64);
        if is_packed {
            buffer[end..].fill(0);
            self.open_block.clear();
            self.open_block.extend_from_slice(&buffer[end - end % BLOCK_BYTES..end]);
        }
        self.offset = offset + end as u64;
        let active = self.active.as_ref().expect("an open WAL has an active segment");
        assert!(self.offset <= active.size, "W2: a batch must not extend its segment");
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64), "W4: a write is block-aligned");
        self.zeroing.note_batch(active.number, self.offset, body);
        let (file, path) = (active.file.clone(), active.path.clone());
        let position = self.position();
        self.sample(self.last_written_index(), position);
        Some(EncodedBatch { file, path, buffer, offset, sequence: self.last_sequence })
    }

    /// Makes the next batch start a new block, so that the last one is never written again (W4).
    pub fn close_block(&mut self) {
        self.open_block.clear();
        self.offset = self.offset.next_multiple_of(BLOCK_BYTES as u64);
    }

    /// The number of pending items that fit in one batch of at most `capacity` bytes, and the size
    /// of their records.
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
                // A hard state alone does not make a batch; it goes with the next record.
                return if records == 0 { (0, 0) } else { (count, body) };
            }
            (body, records) = (more, records + 1);
        }
        (self.pending.len(), body)
    }

    /// Dequeues `count` items for the next batch and returns their records.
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
        let active = self.active.as_mut().expect("an open WAL has an active segment");
        self.last_sequence += 1;
        let is_start = active.first_sequence == 0;
        if is_start {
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
            previous_write: if is_start { self.last_write } else { WallTime(0) },
            hard_state: self.hard_state,
        };
        assert!(self.durable < self.last_sequence, "W5: the watermark covers only earlier batches");
        self.chain = encode(&header, records, into);
    }

    /// The watermark to store in a batch header or the manifest.
    fn watermark(&self) -> u64 {
        if planted::is(Planted::WatermarkNotAdvanced) { 0 } else { self.durable }
    }

    fn note_records(&mut self, records: &[Record], offset: u64) {
        // A batch that holds several appends may go back to a lower index, so its first entry need
        // not be its lowest.
        let lowest = records.iter().filter_map(Record::entry).map(|entry| entry.index.0).min();
        if let (Some(index), Some(active)) = (lowest, &mut self.active) {
            active.note_batch(index, offset);
        }
        for record in records {
            match record {
                Record::Entry(entry) => {
                    let active = self.active.as_mut().expect("an open WAL has an active segment");
                    active.note_index(entry.index.0);
                }
                Record::Checkpoint(checkpoint) => {
                    self.checkpoints_written.push_back((self.last_sequence, checkpoint.index.0));
                    self.checkpoint = Some(checkpoint.clone());
                }
                Record::Start(_) => unreachable!("a start record has its own batch"),
            }
        }
    }

    /// The records of a segment's start batch. Each repeats the newest checkpoint record, so that
    /// releasing old segments never loses it.
    pub fn start_records(&self, start: SegmentStart) -> Vec<Record> {
        let checkpoint = self.checkpoint.clone().map(Record::Checkpoint);
        [Record::Start(start)].into_iter().chain(checkpoint).collect()
    }

    /// Seals the active segment and activates the prepared one. Returns `None` if none is prepared
    /// that holds the first pending record.
    fn rotate_segment(&mut self) -> Option<SegmentStart> {
        let first = self.pending.iter().find_map(|item| match item {
            Pending::Record(record) => Some(record.size()),
            _ => None,
        });
        let needed = segment_bytes_for(first.unwrap_or(0));
        self.request_segment(needed);
        let next = self.next.take_if(|next| next.size >= needed)?;
        if next.size >= self.large_segment_bytes.get() {
            self.large_segment_bytes.set(0);
        }
        self.close_block();
        let sealed = self.active.replace(next).expect("an open WAL has an active segment");
        let start = SegmentStart {
            previous: u64::from(sealed.number),
            salt: sealed.salt,
            sequence: self.last_sequence,
            chain: self.chain,
        };
        self.sealed_bytes += sealed.size;
        self.offset = 0;
        self.sealed.push_back(sealed);
        let in_use = self.sealed.iter().chain(&self.active).map(|segment| segment.number);
        self.zeroing.note_rotation(in_use.chain(self.free.iter().map(|free| free.number)));
        Some(start)
    }

    fn take_buffer(&mut self, size: usize) -> AlignedBuffer {
        let kept = self.buffers.iter().position(|buffer| buffer.capacity() >= size);
        let mut buffer = match kept {
            Some(index) => self.buffers.swap_remove(index),
            None if size > WAL_BUFFER_KEPT_BYTES_MAX => AlignedBuffer::zeroed(size),
            // Spare capacity lets the buffer serve later batches that are a little larger.
            None => AlignedBuffer::zeroed(size.next_power_of_two()),
        };
        buffer.set_len(size);
        buffer
    }

    /// Keeps the buffer of a completed write for reuse, unless it is huge. When the pool is full,
    /// the largest buffers are kept.
    pub fn recycle_buffer(&mut self, buffer: AlignedBuffer) {
        if buffer.capacity() > WAL_BUFFER_KEPT_BYTES_MAX {
            return;
        }
        if self.buffers.len() < WAL_BUFFERS_KEPT {
            self.buffers.push(buffer);
        } else if let Some(smallest) = self.buffers.iter_mut().min_by_key(|it| it.capacity())
            && smallest.capacity() < buffer.capacity()
        {
            *smallest = buffer;
        }
    }

    /// Frees the large write buffers of a WAL that has become idle.
    pub fn trim_buffers(&mut self) {
        self.buffers.retain(|buffer| buffer.capacity() <= WAL_BUFFER_IDLE_BYTES_MAX);
    }

    // Completion.

    /// Retires completed writes in submission order. Returns whether there was progress.
    pub fn advance_completed(&mut self) -> bool {
        let before = (self.completed, self.acknowledged);
        while self.in_flight.front().is_some_and(|write| write.future.is_none()) {
            let write = self.in_flight.pop_front().expect("checked above");
            assert!(write.sequence > self.completed, "in-flight writes are in sequence order");
            self.completed = write.sequence;
        }
        if self.config.mode == Mode::Safe {
            self.advance_durable(self.completed);
        } else {
            self.acknowledge();
        }
        before != (self.completed, self.acknowledged)
    }

    /// Records that all batches up to `sequence` are durable.
    pub fn advance_durable(&mut self, sequence: u64) {
        assert!(sequence <= self.completed, "W1: a batch is written before it is durable");
        assert!(sequence >= self.durable, "the watermark never decreases");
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

    /// W1: acknowledges appends in order, up to the first batch that is not yet written or still
    /// needs its fsync.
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

    /// Whether a written batch is waiting for an fsync to be acknowledged.
    pub fn flush_is_urgent(&self) -> bool {
        self.must_sync.front().is_some_and(|needed| *needed <= self.completed)
    }

    /// Whether appends are pending with no write in flight and no segment prepared for them.
    pub fn is_stalled(&self) -> bool {
        let is_writing = !self.in_flight.is_empty() || self.zeroing.is_in_flight();
        !is_writing && self.next.is_none() && self.has_pending()
    }

    // Positions and gauges.

    /// The WAL position in bytes.
    pub fn position(&self) -> u64 {
        self.sealed_bytes + self.offset
    }

    fn last_written_index(&self) -> u64 {
        self.active.as_ref().map_or(0, |segment| segment.max_index)
    }

    /// Samples `index` as the highest Raft index before the WAL `position`. `index` is 0 if the
    /// current segment has no entry yet.
    pub fn sample(&mut self, index: u64, position: u64) {
        let last = self.samples.back().map_or(0, |(_, position)| *position);
        if position >= last + SAMPLE_BYTES {
            let sealed = self.sealed.iter().map(|segment| segment.max_index).max();
            self.samples.push_back((index.max(sealed.unwrap_or(0)), position));
        }
    }

    fn note_checkpoint_position(&mut self, index: u64) {
        while self.samples.front().is_some_and(|(sampled, _)| *sampled <= index) {
            let (_, position) = self.samples.pop_front().expect("checked above");
            self.checkpoint_position = position;
        }
        if index >= self.last_index {
            self.checkpoint_position = self.position();
        }
    }

    /// WAL bytes written after the newest checkpoint's index, estimated from the samples.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.position() - self.checkpoint_position
    }

    /// The current values for metrics and status.
    pub fn gauges(&self) -> Gauges {
        let in_use = || self.sealed.iter().chain(&self.active);
        let oldest = in_use().map(|segment| segment.first_index).find(|index| *index > 0);
        Gauges {
            durable_lag: self.last_ticket.0 - self.acknowledged.0,
            batches_in_flight: self.in_flight.len(),
            waiting_bytes: self.pending_bytes,
            segments: in_use().count(),
            segments_free: self.unused_count(),
            oldest_index: RaftIndex(oldest.unwrap_or(0)),
            bytes_since_checkpoint: self.bytes_since_checkpoint(),
            bytes: self.used_bytes(),
            written_bytes: self.position(),
            reserve_bytes: self.reservation.reserved_bytes(),
        }
    }

    // Manifest.

    /// Whether the WAL is idle and its watermark is ahead of the manifest's.
    pub fn has_unpersisted_watermark(&self) -> bool {
        self.in_flight.is_empty() && self.manifest_watermark < self.durable
    }

    /// A manifest of the current state, with the `released` oldest segments no longer in use and
    /// with `prepared` as the next segment.
    pub fn manifest(&self, released: usize, prepared: Option<&Segment>) -> Manifest {
        let spare = self.next.as_ref().or(prepared);
        let in_use = self.sealed.iter().skip(released).chain(&self.active);
        let mut segments: Vec<SegmentEntry> =
            in_use.chain(spare).map(Segment::manifest_entry).collect();
        let sizes = self.reusable_sizes();
        let kept = self.sealed.iter().take(released).filter(|it| sizes.contains(&it.size));
        let kept = kept.map(|segment| SegmentEntry { salt: 0, ..segment.manifest_entry() });
        let free = self.free.iter().map(FreeSegment::manifest_entry).chain(kept);
        let capacity = WAL_SEGMENTS_MAX - segments.len();
        let in_use = segments.len() - usize::from(spare.is_some());
        segments.extend(free.take(capacity));
        let spare = u32::try_from(segments.len() - in_use).expect("at most WAL_SEGMENTS_MAX");
        Manifest {
            serial: 0,
            epoch: self.constants.epoch,
            log_id: self.constants.log_id,
            identity: self.constants.identity,
            incarnation: self.constants.incarnation,
            boot_id: self.constants.boot_id,
            file_id: self.constants.file_id,
            mode: self.config.mode,
            clean_shutdown: false,
            shortened: self.shortened,
            doubt: self.doubt,
            revision_ceiling: self.revision_ceiling.requested(),
            watermark: self.watermark(),
            end_sequence: self.last_sequence,
            end_offset: self.offset,
            unused_count: spare,
            segments,
        }
    }
}
