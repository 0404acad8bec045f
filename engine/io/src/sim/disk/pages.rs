//! What the page cache holds of a simulated file that is written with direct I/O.

use std::collections::BTreeSet;

use super::content::{Content, span};
use crate::sim::limits::BLOCK_BYTES;

#[derive(Default)]
pub(super) struct Pages {
    /// The blocks that buffered reads have cached, and that no write has invalidated since.
    blocks: BTreeSet<usize>,
    /// What buffered reads see instead of the file's contents: see `World::keep_pages`.
    pub(super) stale: Option<Content>,
}

impl Pages {
    pub(super) fn bytes(&self) -> u64 {
        (self.blocks.len() * BLOCK_BYTES) as u64
    }

    /// Caches a range. Returns the bytes that had to come from the device.
    pub(super) fn fill(&mut self, offset: u64, len: usize) -> u64 {
        let before = self.bytes();
        self.blocks.extend(span(offset, len));
        self.bytes() - before
    }

    pub(super) fn invalidate(&mut self, offset: u64, len: usize) {
        for block in span(offset, len) {
            self.blocks.remove(&block);
        }
    }
}
