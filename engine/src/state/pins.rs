//! Pins, which keep compaction from removing versions that an unfinished read still needs.
//!
//! ```text
//! pin(at, until) ─► live ──► dropped: the read has finished
//!                     └────► expired: removal proceeds, and the read fails with `Compacted`
//! ```
//! A compaction starts removing versions only when no live pin is below its revision. New reads
//! cannot start below that revision, so removal waits only for the reads that were already running.
//! A caller that pins an already compacted revision must release the pin at once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ringbolt_io::MonoTime;

use crate::types::Revision;

/// The live pins of one keyspace, on its home shard. Clones share the same table.
#[derive(Clone, Debug, Default)]
pub(super) struct Pins(Rc<RefCell<Table>>);

#[derive(Debug, Default)]
struct Table {
    live: BTreeMap<(Revision, u64), MonoTime>,
    next: u64,
}

/// A guard that keeps one revision readable until it is dropped, is released or expires.
#[derive(Debug)]
pub struct Pin {
    pins: Pins,
    key: (Revision, u64),
}

impl Pins {
    pub(super) fn pin(&self, at: Revision, until: MonoTime) -> Pin {
        let mut table = self.0.borrow_mut();
        let key = (at, table.next);
        table.next += 1;
        table.live.insert(key, until);
        Pin { pins: self.clone(), key }
    }

    pub(super) fn clear(&self) {
        self.0.borrow_mut().live.clear();
    }

    /// Returns the lowest pinned revision, after dropping the expired pins below it.
    pub(super) fn lowest(&self, now: MonoTime) -> Option<Revision> {
        let live = &mut self.0.borrow_mut().live;
        while let Some(lowest) = live.first_entry() {
            // Expired pins above a live one block nothing, so they can stay live until it ends.
            if *lowest.get() > now {
                return Some(lowest.key().0);
            }
            lowest.remove();
        }
        None
    }
}

impl Pin {
    /// The pinned revision.
    #[must_use]
    pub fn at(&self) -> Revision {
        self.key.0
    }

    /// Releases the pin early. The read fails with `Compacted` if a compaction passes its revision.
    pub fn release(&self) {
        self.pins.0.borrow_mut().live.remove(&self.key);
    }

    /// True if the pin still keeps its revision readable, even if that has been compacted.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.pins.0.borrow().live.contains_key(&self.key)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `lowest` ignores pins that were dropped or have expired.
    #[test]
    fn the_lowest_live_pin_counts() {
        let pins = Pins::default();
        assert_eq!(pins.lowest(MonoTime(0)), None);
        let first = pins.pin(Revision(7), MonoTime(100));
        let second = pins.pin(Revision(5), MonoTime(50));
        let third = pins.pin(Revision(5), MonoTime(60));
        assert_eq!(pins.lowest(MonoTime(0)), Some(Revision(5)));
        drop(second);
        assert_eq!(pins.lowest(MonoTime(59)), Some(Revision(5)));
        assert!(third.is_live());
        assert_eq!(pins.lowest(MonoTime(60)), Some(Revision(7)));
        assert!(!third.is_live() && first.is_live());
        drop(third);
        drop(first);
        assert_eq!(pins.lowest(MonoTime(0)), None);
    }
}
