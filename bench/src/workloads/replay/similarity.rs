//! Finds the byte ranges (*runs*) that a value shares with earlier values, and makes random values
//! that share the same runs.

use std::collections::VecDeque;

use bytes::Bytes;
use hashbrown::HashMap;

use super::format::Copied;
use crate::limits::RECORD_COPIES_MAX;
use crate::values;

/// The most values that one is compared with.
pub const SOURCES_MAX: usize = 4;
/// The size of the [`Window`], and what a value counts beside its bytes. The format fixes both.
const WINDOW_BYTES: usize = 64 << 20;
const WINDOW_ENTRY_BYTES: usize = 64;
/// The shortest run.
const BLOCK_BYTES: usize = 16;
/// A run is compared in pieces of this size.
const CHUNK_BYTES: usize = 64;
/// After this many new bytes the search takes long steps, so that encrypted values cost little.
const THOROUGH_BYTES: usize = 512;

/// The values of the last puts, the newest first.
#[derive(Default)]
pub struct Window {
    values: VecDeque<Bytes>,
    bytes: usize,
}

impl Window {
    /// Adds the value of a put.
    pub fn push(&mut self, value: Bytes) {
        self.bytes += value.len() + WINDOW_ENTRY_BYTES;
        self.values.push_front(value);
        while self.bytes > WINDOW_BYTES
            && let Some(oldest) = self.values.pop_back()
        {
            self.bytes -= oldest.len() + WINDOW_ENTRY_BYTES;
        }
    }

    /// Returns the source of a copy. It is empty if it has left the window.
    pub fn source<'a>(&'a self, source: usize, last_version: &'a [u8]) -> &'a [u8] {
        let Some(index) = source.checked_sub(1) else { return last_version };
        self.values.get(index).map_or(&[], |value| value)
    }

    /// Makes the value of the next put. A copy that does not fit leaves new bytes: after a gap in
    /// the recording, a key's last version is not the one that the recorder saw.
    pub fn generate(&mut self, bytes: usize, copies: &[Copied], last_version: &[u8]) -> Bytes {
        let (mut value, mut at) = (Vec::from(values::random(bytes)), 0usize);
        for &[new, source, offset, length] in copies {
            let start = at.saturating_add(new);
            at = start.saturating_add(length);
            let run = self.source(source, last_version).get(offset..offset.saturating_add(length));
            if let (Some(place), Some(run)) = (value.get_mut(start..at), run) {
                place.copy_from_slice(run);
            }
        }
        let value = Bytes::from(value);
        self.push(value.clone());
        value
    }
}

/// Covers `value` greedily with the longest runs of the numbered `sources`.
pub fn find_copies(value: &[u8], sources: &[(usize, &[u8])]) -> Vec<Copied> {
    let mut blocks: HashMap<&[u8], [Option<usize>; SOURCES_MAX]> =
        HashMap::with_capacity(value.len() / BLOCK_BYTES);
    for (index, (_, source)) in sources.iter().enumerate() {
        for (number, block) in source.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
            blocks.entry(block).or_default()[index].get_or_insert(number * BLOCK_BYTES);
        }
    }
    // Where the last run of each source began, in the value and in that source.
    let mut anchors = [(0, 0); SOURCES_MAX];
    let (mut copies, mut done, mut at) = (Vec::new(), 0, 0);
    // The best run so far: its length, source, start and offset. A source is indexed only at every
    // 16th byte, so the search goes on for one block after the first match.
    let (mut best, mut until) = ((0, 0, 0, 0), usize::MAX);
    while copies.len() < RECORD_COPIES_MAX {
        let Some(block) = value.get(at..at + BLOCK_BYTES).filter(|_| at < until) else {
            let (length @ 1.., index, start, offset) = std::mem::take(&mut best) else { break };
            copies.push([start - done, sources[index].0, offset, length]);
            anchors[index] = (start, offset);
            (done, at, until) = (start + length, start + length, usize::MAX);
            continue;
        };
        let indexed = blocks.get(block).copied().unwrap_or_default();
        for (index, (_, source)) in sources.iter().enumerate() {
            let along = (best.0 == 0).then(|| anchors[index].1 + at - anchors[index].0);
            for offset in along.into_iter().chain(indexed[index]) {
                if source.get(offset..offset + BLOCK_BYTES) != Some(block) {
                    continue;
                }
                let before = common(value[done..at].iter().rev(), source[..offset].iter().rev());
                let length = before + common_prefix(&value[at..], &source[offset..]);
                if length > best.0 {
                    best = (length, index, at - before, offset - before);
                    until = until.min(at + BLOCK_BYTES);
                }
            }
        }
        at += if best.0 == 0 && at - done > THOROUGH_BYTES { BLOCK_BYTES + 1 } else { 1 };
    }
    copies
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let chunks = common(one.as_chunks::<CHUNK_BYTES>().0.iter(), other.as_chunks().0.iter());
    let at = chunks * CHUNK_BYTES;
    at + common(one[at..].iter(), other[at..].iter())
}

fn common<I: Iterator<Item: PartialEq>>(one: I, other: I) -> usize {
    one.zip(other).take_while(|(one, other)| one == other).count()
}
