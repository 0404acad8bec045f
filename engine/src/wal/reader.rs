//! Reads old entries back from the segments, for followers that are behind and for backups.
//!
//! The segments also hold entries that were later replaced, and may be recycled during a read. The
//! reader checks each batch's salt and checksums, and the caller checks each entry's term.

use std::collections::VecDeque;

use ringbolt_io::{AlignedBuffer, File};

use crate::limits::WAL_READ_BYTES;
use crate::types::RaftIndex;
use crate::wal::format::{BLOCK_BYTES, HEADER_BYTES, Record, block_padding, decode, peek};
use crate::wal::state::WalState;
use crate::wal::types::Entry;

/// A cursor over the batches of a WAL, in the order in which they were written.
pub struct EntryReader {
    /// The file, salt and size of the current segment and the later ones.
    segments: VecDeque<(File, u64, u64)>,
    offset: u64,
    /// The sequence number of the last batch that was read.
    sequence: Option<u64>,
}

impl EntryReader {
    /// A reader that starts at the last seek point whose index is not above `index`. No later batch
    /// begins that low, so the current version of the entry comes after that point.
    pub(super) fn seek(state: &WalState, index: RaftIndex) -> Option<EntryReader> {
        let segments: Vec<_> = state.sealed.iter().chain(&state.active).collect();
        let (first, offset) = segments.iter().enumerate().rev().find_map(|(at, segment)| {
            let point = segment.seek_points.iter().rev().find(|(first, _)| *first <= index.0);
            point.map(|(_, offset)| (at, *offset))
        })?;
        let segments = segments[first..].iter().map(|one| (one.file.clone(), one.salt, one.size));
        Some(EntryReader { segments: segments.collect(), offset, sequence: None })
    }

    /// The entries of the next few batches; `None` at the end of the WAL.
    pub async fn next(&mut self) -> Option<Vec<Entry>> {
        let mut wanted = WAL_READ_BYTES;
        loop {
            let (file, salt, size) = self.segments.front()?.clone();
            let (before, skipped) = (self.offset, self.offset % BLOCK_BYTES as u64);
            let left = usize::try_from(size - (before - skipped)).unwrap_or(usize::MAX);
            let mut bytes = AlignedBuffer::zeroed(wanted.min(left));
            if left > 0 {
                let (result, buffer) = file.read_at(bytes, before - skipped).await;
                bytes = buffer;
                bytes.set_len(result.ok()? / BLOCK_BYTES * BLOCK_BYTES);
            }
            let (entries, needed) =
                self.decode_batches(&bytes, usize::try_from(skipped).ok()?, salt);
            match needed {
                _ if self.offset > before => return Some(entries),
                Some(needed) if needed > wanted && needed <= left => wanted = needed,
                _ => {
                    self.segments.pop_front();
                    self.offset = 0;
                }
            }
        }
    }

    /// Decodes the whole batches in `bytes` from `at` on, and moves the cursor past them. If
    /// `bytes` ends in the middle of the next batch, also returns the length that a read needs to
    /// include it.
    fn decode_batches(
        &mut self,
        bytes: &[u8],
        mut at: usize,
        salt: u64,
    ) -> (Vec<Entry>, Option<usize>) {
        let mut entries = Vec::new();
        while let Some(rest) = bytes.get(at..) {
            let padding = block_padding(rest);
            let rest = &rest[padding..];
            let Some(Ok(head)) = rest.get(..HEADER_BYTES).map(peek) else { break };
            // The zeros that were read as padding may have been filled with batches since, so skip
            // them only if no sequence number is missing.
            let follows = self.sequence.is_none_or(|last| head.header.sequence == last + 1);
            if head.header.salt != salt || (padding > 0 && !follows) {
                break;
            }
            let Some(batch) = rest.get(..head.size) else {
                return (entries, Some((at + padding + head.size).next_multiple_of(BLOCK_BYTES)));
            };
            let Ok(batch) = decode(batch) else { break };
            entries.extend(batch.records.iter().filter_map(Record::entry).cloned());
            at += padding + head.size;
            self.offset += (padding + head.size) as u64;
            self.sequence = Some(head.header.sequence);
        }
        (entries, None)
    }
}
