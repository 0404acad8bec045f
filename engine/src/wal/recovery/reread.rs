//! Reads the entries of a recovered log again, a few megabytes at a time.
//!
//! The shard reads ahead, while a worker thread verifies the batches and prepares their entries.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::pin::Pin;

use ringbolt_io::{AlignedBuffer, File, Io, Offload};

use crate::corruption::Corruption;
use crate::limits::{WAL_READ_BYTES, WAL_READS_AHEAD, WAL_REREAD_BYTES_MAX};
use crate::types::RaftIndex;
use crate::wal::format::{
    BLOCK_BYTES, DecodeError, HEADER_BYTES, Record, block_padding, decode, peek,
};
use crate::wal::outline::{Extent, LogOutline, Run};
use crate::wal::recovery::scan::{classify_read_error, complete_read};
use crate::wal::types::{Entry, OpenError};

type Read = Pin<Box<dyn Future<Output = (std::io::Result<usize>, AlignedBuffer)>>>;

/// A run of entries, its location in the WAL, and the bytes that were read there.
type Job = (Run, Extent, AlignedBuffer);

/// The job, and its prepared entries or the offset and description of the damage.
type Done<T> = (Job, Result<Vec<T>, (u64, String)>);

/// A cursor over a range of recovered entries, which yields what `prepare` makes of each.
pub struct Rereader<'a, T> {
    log: &'a LogOutline,
    /// The open file of each of the log's segments.
    files: Vec<Option<File>>,
    /// The entries whose read has not started.
    unread: RangeInclusive<RaftIndex>,
    reads: VecDeque<(Run, Extent, File, Read)>,
    worker: Offload<Job, Done<T>>,
    /// The size of the extents in `reads` and with the worker.
    held_bytes: u64,
    spare_buffer: Option<AlignedBuffer>,
}

impl<'a, T: Send + 'static> Rereader<'a, T> {
    /// A cursor over the entries of `log` in `range`. `open_file` finds a segment by its path.
    pub(in crate::wal) fn new(
        io: &Io,
        log: &'a LogOutline,
        open_file: impl Fn(&Path) -> Option<File>,
        range: RangeInclusive<RaftIndex>,
        prepare: fn(Entry) -> T,
    ) -> Self {
        let work = move |job: Job| {
            let entries = entries_of(&job).map(|all| all.into_iter().map(prepare).collect());
            (job, entries)
        };
        Rereader {
            log,
            files: log.segments.iter().map(|path| open_file(path)).collect(),
            unread: range,
            reads: VecDeque::new(),
            worker: Offload::start(io, work),
            held_bytes: 0,
            spare_buffer: None,
        }
    }

    /// The next entries, in index order; `None` after the last.
    ///
    /// # Errors
    /// `Io`; `Corrupt` if the disk now returns different bytes than it did during the scan.
    pub async fn next(&mut self) -> Result<Option<Vec<T>>, OpenError> {
        loop {
            self.start_reads()?;
            if !self.worker.has_capacity() {
                break;
            }
            let Some((run, extent, file, read)) = self.reads.pop_front() else { break };
            match complete_read(&file, read.await, blocks(&extent).start).await {
                Ok(bytes) => self.worker.submit((run, extent, bytes)),
                Err(source) => {
                    let path = &self.log.segments[extent.segment];
                    return Err(classify_read_error(&file, path, blocks(&extent), source).await);
                }
            }
        }
        if self.worker.in_flight() == 0 {
            return Ok(None);
        }
        let ((run, extent, buffer), entries) = self.worker.next_output().await;
        self.held_bytes -= extent.end - extent.start;
        self.spare_buffer = Some(buffer);
        entries.map(Some).map_err(|(offset, found)| {
            let expected = format!("entries {} to {}", run.first.0, run.last.0);
            Corruption::new(&self.log.segments[extent.segment], offset, expected, found).into()
        })
    }

    /// All remaining entries.
    ///
    /// # Errors
    /// As `next`.
    pub async fn collect(mut self) -> Result<Vec<T>, OpenError> {
        let mut all = Vec::new();
        while let Some(entries) = self.next().await? {
            all.extend(entries);
        }
        Ok(all)
    }

    fn start_reads(&mut self) -> Result<(), OpenError> {
        while self.reads.len() < WAL_READS_AHEAD && self.held_bytes < WAL_REREAD_BYTES_MAX {
            let (from, to) = self.unread.clone().into_inner();
            let Some(&(whole, mut extent)) = self.log.run_from(from) else { break };
            let run = Run { first: whole.first.max(from), last: whole.last.min(to), ..whole };
            if run.first > run.last {
                break;
            }
            extent.skipped += Run { last: run.first, ..whole }.count() - 1;
            let file = self.files[extent.segment].clone().ok_or_else(|| OpenError::Io {
                file: self.log.segments[extent.segment].clone(),
                source: std::io::ErrorKind::NotFound.into(),
            })?;
            let Range { start, end } = blocks(&extent);
            let len = to_size(end - start);
            let spare = self.spare_buffer.take().filter(|spare| spare.capacity() >= len);
            let mut buffer =
                spare.unwrap_or_else(|| AlignedBuffer::zeroed(len.max(WAL_READ_BYTES)));
            buffer.set_len(len);
            let read = Box::pin(file.read_at(buffer, start));
            self.reads.push_back((run, extent, file, read));
            self.held_bytes += extent.end - extent.start;
            self.unread = run.last.next()..=to;
        }
        Ok(())
    }
}

/// The whole blocks around an extent, as direct I/O reads them.
fn blocks(extent: &Extent) -> Range<u64> {
    let block = BLOCK_BYTES as u64;
    extent.start / block * block..extent.end.next_multiple_of(block)
}

fn to_size(bytes: u64) -> usize {
    usize::try_from(bytes).expect("the scan has held as much")
}

/// Verifies the batches of an extent and returns the entries of its run.
fn entries_of((run, extent, bytes): &Job) -> Result<Vec<Entry>, (u64, String)> {
    let (mut entries, mut used) = (Vec::new(), 0);
    let bytes = &bytes[to_size(extent.start - blocks(extent).start)..];
    while used + HEADER_BYTES <= to_size(extent.end - extent.start) {
        let rest = &bytes[used..];
        let batch = peek(rest).and_then(|head| match rest.get(..head.size) {
            Some(batch) => decode(batch),
            None => Err(DecodeError(format!("a batch of {} bytes", head.size))),
        });
        let batch = batch.map_err(|found| (extent.start + used as u64, found.0))?;
        entries.extend(batch.records.into_iter().filter_map(|record| match record {
            Record::Entry(entry) => Some(entry),
            _ => None,
        }));
        used += batch.size + block_padding(&rest[batch.size..]);
    }
    entries.drain(..extent.skipped.min(entries.len()));
    entries.truncate(run.count());
    let found = entries.iter().map(|entry| (entry.index, entry.term));
    match found.eq(run.indexes().map(|index| (index, run.term))) {
        true => Ok(entries),
        false => Err((extent.start, "other entries".into())),
    }
}
