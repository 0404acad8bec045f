//! Passes committed entries from the scan to the caller, so that a start reads them only once.
//!
//! - WF1 An entry is passed on only after a batch of the same checksum chain has recorded it as
//!   committed, and only in index order without gaps.
//! - WF2 The feed decides nothing about the log. What the caller has made of the entries counts
//!   only if the WAL has opened, which makes them durable, and if `is_confirmed`.
//! - WF3 The feed may stop at any entry, and does stop when too many entries wait to be seen
//!   committed. The caller gets the rest from `reread`.
//!
//! `wal/tests/feed.rs` tests all three.

use std::cell::RefCell;
use std::collections::VecDeque;

use ringbolt_io::local::Notify;

use crate::limits::{WAL_OUTLINE_BYTES, WAL_READ_BYTES};
use crate::types::{RaftIndex, Term};
use crate::wal::format::{Decoded, ENTRY_OVERHEAD_BYTES, Record, batch_size, packed_size};
use crate::wal::manifest::Manifest;
use crate::wal::recovery::replay::Content;
use crate::wal::recovery::scan::{Scan, Walk};
use crate::wal::types::{Entry, Mode};

/// A queue of the committed entries of a WAL that is being opened. The scan waits until the
/// consumer has taken them.
#[derive(Default)]
pub struct Feed {
    queue: RefCell<Queue>,
    filled: Notify,
    drained: Notify,
}

#[derive(Default)]
struct Queue {
    /// Consecutive entries that have not been taken.
    entries: VecDeque<Entry>,
    bytes: u64,
    bytes_max: u64,
    /// The entries up to this index are committed and may be taken, or the consumer has applied
    /// them already.
    commit: RaftIndex,
    /// The term of the entry at `commit`, and the batch that recorded it as committed. `None` until
    /// a batch commits an entry.
    proof: Option<(Term, Link)>,
    /// The last batch of the chain.
    end: Option<Link>,
    /// An estimate of the highest sequence number in the WAL.
    sequence_max: u64,
    is_stopped: bool,
    /// An entry has replaced one that was committed.
    is_contradicted: bool,
    is_confirmed: bool,
}

/// A batch's sequence number and chain value, which identify it and all batches before it.
type Link = (u64, u64);

impl Feed {
    /// A feed of the entries above `applied`. It holds at most `bytes_max` of entries that are not
    /// yet known to be committed.
    #[must_use]
    pub fn new(applied: RaftIndex, bytes_max: u64) -> Feed {
        let queue = Queue { commit: applied, bytes_max, ..Queue::default() };
        Feed { queue: RefCell::new(queue), ..Feed::default() }
    }

    /// The next committed entries in index order, about `WAL_READ_BYTES` of them; `None` after
    /// `stop`.
    pub async fn next(&self) -> Option<Vec<Entry>> {
        while !self.is_stopped() {
            let entries = self.queue.borrow_mut().take();
            if !entries.is_empty() {
                self.drained.notify();
                return Some(entries);
            }
            self.filled.notified().await;
        }
        None
    }

    /// By how much the memory of the scan and of this feed may still grow.
    #[must_use]
    pub fn growth_bytes(&self) -> u64 {
        let queue = self.queue.borrow();
        let batches = queue.sequence_max.saturating_sub(queue.end.unwrap_or_default().0);
        batches.saturating_mul(WAL_OUTLINE_BYTES).saturating_add(queue.bytes_max)
    }

    /// Drops the entries that were not taken. The scan goes on without keeping any.
    pub fn stop(&self) {
        self.queue.borrow_mut().stop();
        self.filled.notify();
        self.drained.notify();
    }

    /// Whether all entries that were taken are committed entries of the recovered log (WF2).
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        let queue = self.queue.borrow();
        queue.proof.is_none() || (queue.is_confirmed && !queue.is_contradicted)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.queue.borrow().is_stopped
    }

    /// Estimates the highest sequence number in the WAL, for `growth_bytes`. After a crash, the
    /// active and the prepared segment may be full of batches that the manifest does not know.
    pub(super) fn begin(&self, manifest: &Manifest) {
        let size = if manifest.mode == Mode::Safe { batch_size } else { packed_size };
        let per_block = (batch_size(0) / size(ENTRY_OVERHEAD_BYTES)) as u64;
        let last = manifest.segments.iter().filter(|entry| entry.salt != 0).rev().take(2);
        let blocks: u64 = last.map(|entry| u64::from(entry.blocks)).sum();
        let unrecorded = if manifest.clean_shutdown { 0 } else { blocks * per_block };
        self.queue.borrow_mut().sequence_max = manifest.end_sequence.saturating_add(unrecorded);
    }

    /// Adds the next intact batches, and waits until the entries that they commit are taken.
    pub(super) async fn push(&self, batches: Vec<Decoded>) {
        for batch in batches {
            self.queue.borrow_mut().push(batch);
        }
        self.filled.notify();
        while self.queue.borrow().has_committed() {
            self.drained.notified().await;
        }
        if self.queue.borrow().is_overfull() {
            self.stop();
        }
    }

    /// Checks the entries that were passed on against the result of the whole scan, and records the
    /// answer for `is_confirmed`.
    pub(in crate::wal) fn confirm(&self, scans: &[Scan], walk: &Walk, content: &Content) {
        let mut queue = self.queue.borrow_mut();
        let (commit, Some((term, link))) = (queue.commit, queue.proof) else { return };
        let accepted = scans.iter().zip(&walk.accepted);
        let accepted = accepted.flat_map(|(scan, count)| &scan.contents.batches[..*count]);
        let run = content.log.run_from(commit);
        queue.is_confirmed = accepted.rev().any(|(_, it)| (it.header.sequence, it.chain) == link)
            && run.is_some_and(|(run, _)| run.first <= commit && run.term == term)
            && commit <= content.hard_state.commit;
    }
}

impl Queue {
    fn push(&mut self, Decoded { header, chain, records, .. }: Decoded) {
        // Skip a batch that does not continue the chain. Intact batches can follow a torn one, and
        // the next segment then continues from before the torn one.
        let follows = |(last, chain)| (header.sequence, header.chain) == (last + 1, chain);
        if self.is_stopped || !self.end.is_none_or(follows) {
            return;
        }
        let link = (header.sequence, chain);
        self.end = Some(link);
        for record in records {
            let Record::Entry(entry) = record else { continue };
            self.is_contradicted = self.proof.is_some() && entry.index <= self.commit;
            let last = self.entries.back().map_or(self.commit, |last| last.index);
            if self.is_contradicted || entry.index > last.next() {
                return self.stop();
            }
            while let Some(replaced) = self.entries.pop_back_if(|it| it.index >= entry.index) {
                self.bytes -= held_bytes(&replaced);
            }
            if entry.index > self.commit {
                self.bytes += held_bytes(&entry);
                self.entries.push_back(entry);
            }
        }
        let count = self.entries.partition_point(|it| it.index <= header.hard_state.commit);
        if let Some(last) = self.entries.range(..count).next_back()
            && last.index > self.commit
        {
            (self.commit, self.proof) = (last.index, Some((last.term, link)));
        }
    }

    fn take(&mut self) -> Vec<Entry> {
        let (mut taken, before) = (Vec::new(), self.bytes);
        while before - self.bytes < WAL_READ_BYTES as u64
            && let Some(entry) = self.entries.pop_front_if(|it| it.index <= self.commit)
        {
            self.bytes -= held_bytes(&entry);
            taken.push(entry);
        }
        taken
    }

    fn has_committed(&self) -> bool {
        self.entries.front().is_some_and(|entry| entry.index <= self.commit)
    }

    fn is_overfull(&self) -> bool {
        self.bytes > self.bytes_max
    }

    fn stop(&mut self) {
        (self.entries, self.bytes, self.is_stopped) = (VecDeque::new(), 0, true);
    }
}

fn held_bytes(entry: &Entry) -> u64 {
    (size_of::<Entry>() + ENTRY_OVERHEAD_BYTES + entry.data.len()) as u64
}
