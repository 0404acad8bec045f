//! Reads old entries back from the segments, for followers that are behind and for backups.
//!
//! The segments also hold entries that were later replaced, and may be recycled during a read. The
//! reader checks each batch's salt and checksums, and the caller checks each entry's term.

use std::collections::VecDeque;

use ringbolt_io::{AlignedBuffer, File};

use crate::limits::WAL_READ_BYTES;
use crate::types::RaftIndex;
use crate::wal::format::{BLOCK_BYTES, Record, decode, peek};
use crate::wal::state::WalState;
use crate::wal::types::Entry;

/// A cursor over the batches of a WAL, in the order in which they were written.
pub struct EntryReader {
    /// The file, salt and size of the current segment and the later ones.
    segments: VecDeque<(File, u64, u64)>,
    offset: u64,
}

impl EntryReader {
    /// Starts at the last seek point that is not above `index`. No later batch begins that low, so
    /// the current version of the entry follows it.
    pub(super) fn seek(state: &WalState, index: RaftIndex) -> Option<EntryReader> {
        let segments: Vec<_> = state.sealed.iter().chain(&state.active).collect();
        let (first, offset) = segments.iter().enumerate().rev().find_map(|(at, segment)| {
            let point = segment.seek_points.iter().rev().find(|(first, _)| *first <= index.0);
            point.map(|(_, offset)| (at, *offset))
        })?;
        let segments = segments[first..].iter().map(|one| (one.file.clone(), one.salt, one.size));
        Some(EntryReader { segments: segments.collect(), offset })
    }

    /// The entries of the next few batches; `None` at the end of the WAL.
    pub async fn next(&mut self) -> Option<Vec<Entry>> {
        let mut wanted = WAL_READ_BYTES;
        loop {
            let (file, salt, size) = self.segments.front()?.clone();
            let left = usize::try_from(size - self.offset).unwrap_or(usize::MAX);
            let mut bytes = AlignedBuffer::zeroed(wanted.min(left));
            if left > 0 {
                let (result, buffer) = file.read_at(bytes, self.offset).await;
                bytes = buffer;
                bytes.set_len(result.ok()?);
            }
            let (entries, used, next_size) = decode_batches(&bytes, salt);
            self.offset += used as u64;
            match next_size {
                _ if used > 0 => return Some(entries),
                Some(size) if size > wanted && size <= left => wanted = size,
                _ => {
                    self.segments.pop_front();
                    self.offset = 0;
                }
            }
        }
    }
}

/// Decodes the whole batches at the start of `bytes`. Returns their entries and their size, and the
/// size of the batch after them if that is only cut off.
fn decode_batches(bytes: &[u8], salt: u64) -> (Vec<Entry>, usize, Option<usize>) {
    let (mut entries, mut used) = (Vec::new(), 0);
    while bytes.len() - used >= BLOCK_BYTES {
        let rest = &bytes[used..];
        let Some(head) = peek(rest).ok().filter(|head| head.header.salt == salt) else { break };
        let Some(batch) = rest.get(..head.size) else { return (entries, used, Some(head.size)) };
        let Ok(batch) = decode(batch) else { break };
        entries.extend(batch.records.iter().filter_map(Record::entry).cloned());
        used += head.size;
    }
    (entries, used, None)
}
