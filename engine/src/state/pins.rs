//! Pins, which keep compaction from removing versions that an unfinished read still needs.
//!
//! ```text
//! pin(at, until) ─► live ──► dropped: the read has finished
//!                     └────► expired: removal proceeds, and the read fails with `Compacted`
//! ```
//! A compaction starts removing versions only when no live pin is below its revision. New reads
//! cannot start below that revision, so removal waits only for the reads that were already running.
//! A caller that pins an already compacted revision must release the pin at once.
//!
//! A pin expires at its time limit, or earlier if writers need the memory or the quota that its
//! versions take.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ringbolt_io::MonoTime;

use crate::limits::PIN_STALL_TIME;
use crate::mvcc::{Mvcc, Pinned};
use crate::types::Revision;

/// The live pins of one keyspace, on its home shard. Clones share the same table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins(Rc<RefCell<Table>>);

#[derive(Debug, Default)]
struct Table {
    live: BTreeMap<(Revision, u64), Reader>,
    next: u64,
    is_cleared: bool,
}

#[derive(Debug, Default)]
struct Reader {
    until: MonoTime,
    /// For an export, the newest revision that it reads.
    exported: Option<Revision>,
    /// The client or peer, and when it last took data. `None` while only this member is at work.
    client: Option<(String, MonoTime)>,
}

/// The order in which pins are expired when writers need their space, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// The pin's client has taken no data for `PIN_STALL_TIME`.
    Stalled,
    /// A response, or the publishing of events.
    Read,
    /// A snapshot or backup, with the time of its last progress.
    Export(MonoTime),
}

/// A guard that keeps one revision readable until it is dropped, is released or expires.
#[derive(Debug)]
pub struct Pin {
    pins: Pins,
    key: (Revision, u64),
}

impl Pins {
    pub(super) fn pin(&self, at: Revision, until: MonoTime) -> Pin {
        self.insert(at, Reader { until, ..Reader::default() })
    }

    /// Pins the versions that an export of `mvcc` needs if it begins now. The pin has no time limit
    /// at first.
    pub(crate) fn pin_export(&self, mvcc: &Mvcc, client: &str, now: MonoTime) -> Pin {
        let (exported, client) = (Some(mvcc.revision()), Some((client.into(), now)));
        self.insert(mvcc.compacted(), Reader { until: MonoTime(u64::MAX), exported, client })
    }

    fn insert(&self, at: Revision, reader: Reader) -> Pin {
        let mut table = self.0.borrow_mut();
        let key = (at, table.next);
        table.next += 1;
        table.live.insert(key, reader);
        Pin { pins: self.clone(), key }
    }

    pub(super) fn clear(&self) {
        let mut table = self.0.borrow_mut();
        table.live.clear();
        table.is_cleared = true;
    }

    /// Returns what removal must keep, after dropping the expired pins that are in its way.
    pub(super) fn pinned(&self, now: MonoTime) -> Pinned {
        let (live, mut pinned) = (&mut self.0.borrow_mut().live, Pinned::default());
        let mut expired = Vec::new();
        // Removal stops at the lowest pin of a read, so the loop can end there. The pins above it
        // need nothing that is older.
        for (key, reader) in live.iter() {
            if reader.until <= now && (pinned.lowest.is_none() || reader.exported.is_none()) {
                expired.push(*key);
                continue;
            }
            pinned.lowest.get_or_insert(key.0);
            pinned.exported = pinned.exported.max(reader.exported);
            if reader.exported.is_none() {
                pinned.lowest_read = Some(key.0);
                break;
            }
        }
        for key in expired {
            live.remove(&key);
        }
        pinned
    }

    /// Expires the pins that should give way first: of those below `compacted` with a priority of
    /// at most `most`, the ones with the lowest priority and, among these, the oldest revision.
    /// Returns their clients.
    pub(crate) fn expire(&self, compacted: Revision, most: Priority, now: MonoTime) -> Vec<String> {
        let live = &mut self.0.borrow_mut().live;
        let ranks = live.range(..(compacted, 0)).map(|(key, it)| (it.priority(now), key.0));
        let first = ranks.min().filter(|(priority, _)| *priority <= most);
        let Some((priority, at)) = first else { return Vec::new() };
        let expired =
            live.extract_if((at, 0)..(at.next(), 0), |_, it| it.priority(now) == priority);
        expired.map(|(_, it)| it.client.map_or("this member".into(), |it| it.0)).collect()
    }
}

impl Reader {
    fn priority(&self, now: MonoTime) -> Priority {
        match self.client {
            Some((_, last)) if now.since(last) >= PIN_STALL_TIME => Priority::Stalled,
            Some((_, last)) if self.exported.is_some() => Priority::Export(last),
            _ => Priority::Read,
        }
    }
}

impl Pin {
    /// The pinned revision.
    #[must_use]
    pub fn at(&self) -> Revision {
        self.key.0
    }

    /// Records that `client` has just taken data, so that the pin does not count as stalled. The
    /// client's name is set only by the first call.
    pub fn note_progress(&self, client: &str, now: MonoTime) {
        self.update(|it| it.client.get_or_insert_with(|| (client.into(), now)).1 = now);
    }

    /// Notes that the client of an export takes data, and sets a new time limit.
    pub(crate) fn renew(&self, now: MonoTime, until: MonoTime) {
        self.note_progress("", now);
        self.update(|reader| reader.until = until);
    }

    fn update(&self, change: impl FnOnce(&mut Reader)) {
        if let Some(reader) = self.pins.0.borrow_mut().live.get_mut(&self.key) {
            change(reader);
        }
    }

    /// True if the pinned state has been unloaded or replaced.
    pub(crate) fn is_replaced(&self) -> bool {
        self.pins.0.borrow().is_cleared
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
        assert_eq!(pins.pinned(MonoTime(0)).lowest, None);
        let first = pins.pin(Revision(7), MonoTime(100));
        let second = pins.pin(Revision(5), MonoTime(50));
        let third = pins.pin(Revision(5), MonoTime(60));
        assert_eq!(pins.pinned(MonoTime(0)).lowest, Some(Revision(5)));
        drop(second);
        assert_eq!(pins.pinned(MonoTime(59)).lowest, Some(Revision(5)));
        assert!(third.is_live());
        assert_eq!(pins.pinned(MonoTime(60)).lowest, Some(Revision(7)));
        assert!(!third.is_live() && first.is_live());
        drop(third);
        drop(first);
        assert_eq!(pins.pinned(MonoTime(0)).lowest, None);
    }
}
