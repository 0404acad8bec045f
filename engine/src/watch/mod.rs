//! Watchers as cursors into the revision log.
//!
//! A watcher never owns a queue of events. It is a position ([`Watcher::next`]: the first revision
//! it has not been given) and a place in a group of watchers with the same range and filters. Each
//! event is matched once per group when it is published and kept, encoded, in the group's short
//! ring; a watcher that is behind its ring reads the revision log instead. A slow client is an old
//! cursor, nothing more.
//!
//! Invariants, each asserted in `check` or tested by its number:
//! - V1 Events of one revision that match a watcher leave in one batch, unless it asked for
//!   fragments.
//! - V2 A watcher's batches are strictly increasing in revision, without gap or repeat, and none is
//!   below its start.
//! - V3 A watcher that is not dirty has been given every matching event up to the published
//!   revision: a progress answer taken then is true.
//! - V4 A group's ring holds every matching event from `ring_from` to the published revision.
//! - V5 A watcher whose next revision was compacted away before it got there is told and dropped.
//!
//! ```text
//! created ──► behind (next < ring_from: pulls history) ──► live (pulls the ring) ──► idle
//!    │               │ compacted passes next                      ▲  publish marks dirty │
//!    │               ▼                                            └──────────────────────┘
//!    └─────────► cancelled
//! ```

mod dirty_queue;
mod encode;
mod history;
mod index;
mod interval_tree;
#[cfg(test)]
mod tests;

use ringbolt_io::planted::{self, Planted};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use hashbrown::HashMap;
use slab::Slab;

use crate::limits::{
    WATCH_BATCH_BYTES, WATCH_HISTORY_SCAN_MAX, WATCH_RANGE_SCAN_KEYS_MAX, WATCH_RING_BATCHES_MAX,
    WATCH_RING_BYTES_MAX, WATCH_RING_UNREAD_MAX, WATCH_RINGS_BYTES_MAX,
};
use crate::mvcc::{EventRef, KeyRange, Kind, Mvcc};
use crate::types::{Revision, SeededHasher};

pub use dirty_queue::DirtyQueue;
pub use encode::{WATCH_EVENTS_FIELD, watch_id};
use history::History;
pub use history::{EventsSize, SizeCursor, StreamedEvents};
use index::Index;

/// What a watcher wants to see. Watchers with equal specs share a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// The keys.
    pub range: KeyRange,
    /// Drops PUT events.
    pub no_put: bool,
    /// Drops DELETE events.
    pub no_delete: bool,
    /// Adds the previous key-value to events that are not creations.
    pub prev_kv: bool,
}

/// Names a watcher of a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WatcherKey(usize);

/// Encoded events of one or more whole revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The last revision in it.
    pub last: Revision,
    /// Events as `WatchResponse.events` fields, ready to be appended to a response.
    pub events: Bytes,
    /// Where each event ends in `events`.
    pub ends: Vec<u32>,
}

/// What a watcher got.
#[derive(Debug, PartialEq, Eq)]
pub enum Pull {
    /// Events; `header` is the revision for the response's header. More may follow.
    Events {
        /// What its stream calls the watcher.
        id: i64,
        /// Revision for the header: not below the last event, never above what was published.
        header: Revision,
        /// The events, shared by all watchers of the group.
        batch: Rc<Batch>,
        /// Where it stood, if these are all that there is for it: see [`Hub::pull_same_position`].
        position: Option<WatcherPosition>,
    },
    /// Events of one revision that are more than was asked for, or hard to find: there may be none.
    /// More may follow.
    Streamed {
        /// As of `Events`.
        header: Revision,
        /// The events.
        events: StreamedEvents,
        /// How much they are, if that is known already.
        size: Option<EventsSize>,
    },
    /// Nothing now; the watcher has moved on and is dirty no more, or is asked again when it is.
    Nothing,
    /// Its history was compacted at this revision: it gets nothing more. Its key stays its own
    /// until whoever created it cancels it.
    Compacted(Revision),
}

/// Where a watcher stood before it was given the newest events of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherPosition {
    group: usize,
    next: Revision,
    published: Revision,
}

struct Watcher {
    /// What its stream calls it. Kept here, because a pull looks at this memory anyhow.
    id: i64,
    /// It was given events since somebody asked.
    had_events: bool,
    group: usize,
    /// Its place among the watchers of the group.
    group_index: usize,
    next: Revision,
    /// What the client asked for; 0 when it asked for the present.
    start: Revision,
    dirty: bool,
    /// Looks that were spent on finding where history has something for it, and are not made up for
    /// yet by reading on.
    scan_debt: usize,
    /// Its ticket for the line of its stream, if it is dirty.
    ticket: u64,
    queue: Rc<DirtyQueue>,
}

struct Group {
    spec: Spec,
    watchers: Vec<WatcherKey>,
    ring: VecDeque<Rc<Batch>>,
    ring_from: Revision,
    ring_bytes: usize,
    /// How many of its watchers are dirty.
    dirty: usize,
    /// The revision that is being published.
    open_batch: Option<OpenBatch>,
    /// It has events of the revisions that are being published.
    touched: bool,
}

/// A batch to which events of its revision are still added.
struct OpenBatch {
    revision: Revision,
    /// The only event, shared with other groups.
    first: Bytes,
    /// All events, once there are several.
    joined: Vec<u8>,
    ends: Vec<u32>,
}

/// All watchers of one keyspace on one shard.
pub struct Hub {
    groups: Slab<Group>,
    by_spec: HashMap<Spec, usize, SeededHasher>,
    index: Index,
    watchers: Slab<Watcher>,
    published: Revision,
    /// Bytes in all rings.
    rings_bytes: usize,
    /// The most that it has been.
    #[cfg(test)]
    rings_bytes_peak: usize,
    events_sent: u64,
    /// A pull looked through history since somebody asked.
    read_history: bool,
}

impl Hub {
    /// A hub over a store that stands at `revision`. `seed` is a number that clients do not know.
    #[must_use]
    pub fn new(revision: Revision, seed: u64) -> Hub {
        Hub {
            groups: Slab::new(),
            by_spec: HashMap::with_hasher(SeededHasher(seed)),
            index: Index::new(SeededHasher(seed)),
            watchers: Slab::new(),
            published: revision,
            rings_bytes: 0,
            #[cfg(test)]
            rings_bytes_peak: 0,
            events_sent: 0,
            read_history: false,
        }
    }

    /// The revision up to which events have been shown. The answer to a creation has it: a watcher
    /// that begins with the present gets everything above it.
    #[must_use]
    pub fn published(&self) -> Revision {
        self.published
    }

    /// How many watchers there are.
    #[must_use]
    pub fn watchers_count(&self) -> usize {
        self.watchers.len()
    }

    /// How many watchers have something to pull.
    #[must_use]
    pub fn dirty_count(&self) -> usize {
        self.watchers.iter().filter(|(_, watcher)| watcher.dirty).count()
    }

    /// How many events have been handed to watchers.
    #[must_use]
    pub fn events_sent(&self) -> u64 {
        self.events_sent
    }

    /// Adds a watcher that wants events from `start` on; `None` means from the next revision.
    /// It is dirty at once when there may be history for it. Its stream calls it `id`.
    pub fn create(
        &mut self,
        queue: &Rc<DirtyQueue>,
        id: i64,
        spec: Spec,
        start: Option<Revision>,
    ) -> WatcherKey {
        let next = start.unwrap_or_else(|| self.published.next());
        let again = i64::from(planted::is(Planted::EventTwiceAtResume) && next.0 > 1);
        let next = Revision(next.0 - again);
        let group = match self.by_spec.get(&spec) {
            Some(group) => *group,
            None => self.add_group(spec),
        };
        let key = WatcherKey(self.watchers.insert(Watcher {
            id,
            had_events: false,
            group,
            group_index: self.groups[group].watchers.len(),
            next,
            start: start.unwrap_or(Revision(0)),
            dirty: false,
            scan_debt: 0,
            ticket: 0,
            queue: queue.clone(),
        }));
        self.groups[group].watchers.push(key);
        if next <= self.published {
            self.mark_dirty(key);
        }
        key
    }

    fn add_group(&mut self, spec: Spec) -> usize {
        let group = self.groups.insert(Group {
            spec: spec.clone(),
            watchers: Vec::new(),
            ring: VecDeque::new(),
            ring_from: self.published.next(),
            ring_bytes: 0,
            dirty: 0,
            open_batch: None,
            touched: false,
        });
        self.index.insert(&spec.range, group);
        self.by_spec.insert(spec, group);
        group
    }

    /// Removes a watcher. Nothing of it is pulled afterwards.
    pub fn cancel(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.try_remove(key.0) else { return };
        let group = &mut self.groups[watcher.group];
        if watcher.dirty {
            watcher.queue.remove(watcher.ticket);
            group.dirty -= 1;
        }
        group.watchers.swap_remove(watcher.group_index);
        if let Some(moved) = group.watchers.get(watcher.group_index) {
            self.watchers[moved.0].group_index = watcher.group_index;
        }
        if group.watchers.is_empty() {
            let group = self.groups.remove(watcher.group);
            self.rings_bytes -= group.ring_bytes;
            self.index.remove(&group.spec.range, watcher.group);
            self.by_spec.remove(&group.spec);
        } else if group.dirty == 0 {
            self.trim(watcher.group);
        }
    }

    /// The revision that a round of periodic progress may show a watcher: it has been given
    /// everything up to it. `None` when it is behind, or was given events since the last round.
    pub fn periodic_progress(&mut self, key: WatcherKey) -> Option<Revision> {
        let watcher = self.watchers.get_mut(key.0)?;
        let had_events = std::mem::take(&mut watcher.had_events);
        (!had_events && self.is_synced(key)).then_some(self.published)
    }

    /// The revision that the answer to a progress request may show on a stream with these watchers:
    /// each has been given everything up to it. `None` when one is behind, or there is none.
    #[must_use]
    pub fn requested_progress(
        &self,
        keys: impl ExactSizeIterator<Item = WatcherKey>,
    ) -> Option<Revision> {
        let mut keys = keys;
        (keys.len() > 0 && keys.all(|key| self.is_synced(key))).then_some(self.published)
    }

    /// Whether a pull looked through history since [`Hub::take_read_history`]: that takes longer than
    /// an event that is ready, so others should have their turn.
    #[must_use]
    pub fn has_read_history(&self) -> bool {
        self.read_history
    }

    /// As [`Hub::has_read_history`], once: the caller gives others their turn now.
    pub fn take_read_history(&mut self) -> bool {
        std::mem::take(&mut self.read_history)
    }

    /// Whether a watcher has been given everything up to the published revision and is not waiting
    /// for a revision to come (rule V3).
    fn is_synced(&self, key: WatcherKey) -> bool {
        self.watchers
            .get(key.0)
            .is_some_and(|watcher| !watcher.dirty && watcher.start <= self.published)
    }

    /// Shows every event after the published revision up to the store's own. Each event is matched
    /// and encoded once; watchers are only told to look.
    pub fn publish(&mut self, mvcc: &Mvcc) {
        let from = self.published.next();
        self.published = mvcc.revision();
        if self.watchers.is_empty() || from > self.published {
            return;
        }
        let quota = self.ring_quota();
        let mut touched: Vec<(usize, Revision)> = Vec::new();
        let mut matched: Vec<usize> = Vec::new();
        for event in mvcc.events(from) {
            matched.clear();
            self.index.matching(event.key, &mut matched);
            if matched.is_empty() {
                continue;
            }
            let mut without_previous: Option<Bytes> = None;
            let mut with_previous: Option<Bytes> = None;
            for group_id in &matched {
                let group = &mut self.groups[*group_id];
                if !group.spec.wants(event.kind) {
                    continue;
                }
                if !std::mem::replace(&mut group.touched, true) {
                    touched.push((*group_id, event.main));
                }
                if event.main < group.ring_from {
                    continue;
                }
                let slot =
                    if group.spec.prev_kv { &mut with_previous } else { &mut without_previous };
                let prev_kv = group.spec.prev_kv;
                let encoded = slot.get_or_insert_with(|| {
                    encode::field(&encode::event(&event, prev_kv, mvcc, mvcc.compacted()))
                });
                self.rings_bytes += group.add(event.main, encoded);
                #[cfg(test)]
                {
                    self.rings_bytes_peak = self.rings_bytes_peak.max(self.rings_bytes);
                }
                if self.rings_bytes > 2 * WATCH_RINGS_BYTES_MAX && group.ring_bytes > quota {
                    self.rings_bytes -= group.discard_ring(self.published);
                }
            }
        }
        for &(group, first) in &touched {
            self.groups[group].touched = false;
            self.groups[group].seal();
            self.wake_group(group, first);
        }
        self.evict();
        for (group, _) in touched {
            self.trim(group);
        }
    }

    /// Over the budget, rings above their share pay, whoever waits for them: others would pay for
    /// readers that never come. They pay for some time ahead, since all are looked through.
    fn evict(&mut self) {
        if self.rings_bytes <= WATCH_RINGS_BYTES_MAX {
            return;
        }
        let quota = self.ring_quota();
        for (_, group) in &mut self.groups {
            while group.ring_bytes > quota {
                if self.rings_bytes <= WATCH_RINGS_BYTES_MAX / 8 * 7 {
                    return;
                }
                self.rings_bytes -= group.drop_oldest();
            }
        }
    }

    /// What each ring may hold whoever reads it.
    fn ring_quota(&self) -> usize {
        (WATCH_RINGS_BYTES_MAX / self.groups.len().max(1)).min(WATCH_RING_BYTES_MAX)
    }

    /// Has the watchers of a group look; `first` is the first revision that is there for them.
    fn wake_group(&mut self, group: usize, first: Revision) {
        let Group { watchers, dirty, .. } = &mut self.groups[group];
        for key in watchers.iter() {
            let watcher = &mut self.watchers[key.0];
            if !watcher.dirty {
                // It was given everything before (V3). Its place is from when it last pulled, and a
                // compaction may have passed that since without taking anything from it.
                watcher.next = watcher.next.max(first);
                watcher.mark_dirty(*key);
                *dirty += 1;
            }
        }
    }

    fn mark_dirty(&mut self, key: WatcherKey) {
        let watcher = &mut self.watchers[key.0];
        if !watcher.dirty {
            watcher.mark_dirty(key);
            self.groups[watcher.group].dirty += 1;
        }
    }

    /// Drops what the ring of a group holds above its share of the budget. While all rings are
    /// within the budget, the newest batches stay for the watchers that wait for them, or the one
    /// however large it is: who finds them gone reads history, and that may be compacted.
    fn trim(&mut self, group: usize) {
        let quota = self.ring_quota();
        let group = &mut self.groups[group];
        while group.ring.len() > WATCH_RING_BATCHES_MAX || group.ring_bytes > quota {
            let is_wanted = group.dirty > 0 && self.rings_bytes <= WATCH_RINGS_BYTES_MAX;
            let is_short = group.ring.len() <= WATCH_RING_UNREAD_MAX
                && group.ring_bytes <= WATCH_RINGS_BYTES_MAX / 8;
            if is_wanted && (is_short || group.ring.len() == 1) {
                break;
            }
            self.rings_bytes -= group.drop_oldest();
        }
    }

    /// Gives a watcher that came from `DirtyQueue::next_dirty` its next events, of whole revisions,
    /// `bytes_max` of them at most. A larger revision is `Unheld`, or whole all the same when it is
    /// compacted already. The caller pulls until `Nothing`.
    /// A watcher that still has more afterwards goes to the back of its stream's dirty line.
    pub fn pull(&mut self, key: WatcherKey, mvcc: &Mvcc, bytes_max: usize) -> Pull {
        let Some(watcher) = self.watchers.get_mut(key.0) else { return Pull::Nothing };
        let id = watcher.group;
        self.groups[id].dirty -= usize::from(std::mem::take(&mut watcher.dirty));
        let pulled = self.pull_next(key, mvcc, bytes_max);
        if self.groups[id].dirty == 0 {
            self.trim(id);
        }
        pulled
    }

    fn pull_next(&mut self, key: WatcherKey, mvcc: &Mvcc, bytes_max: usize) -> Pull {
        let watcher = &mut self.watchers[key.0];
        let group = &mut self.groups[watcher.group];
        if watcher.next > self.published {
            return Pull::Nothing;
        }
        if watcher.next < group.ring_from {
            if watcher.next < mvcc.compacted() {
                // It misses events for good, so it is never again in sync nor told to look.
                watcher.dirty = true;
                group.dirty += 1;
                return Pull::Compacted(mvcc.compacted());
            }
            return self.pull_history(key, mvcc, bytes_max);
        }
        watcher.scan_debt = 0;
        let Some(batch) = group.read_ring(watcher.next, bytes_max) else {
            watcher.next = self.published.next();
            return Pull::Nothing;
        };
        assert!(batch.last >= watcher.next, "a ring gave revision {} again", batch.last);
        let unread = group.first_unread(batch.last.next());
        let position =
            WatcherPosition { group: watcher.group, next: watcher.next, published: self.published };
        watcher.next = unread.unwrap_or(self.published.next());
        let id = watcher.id;
        if unread.is_some() {
            self.mark_dirty(key);
        }
        if batch.events.len() > bytes_max && batch.last > mvcc.compacted() {
            let size = EventsSize { events: batch.ends.len(), bytes: batch.events.len() };
            return self.pull_streamed(key, (batch.last, batch.last), Some(size), mvcc);
        }
        let position = unread.is_none().then_some(position);
        self.record_sent(key, &batch);
        Pull::Events { id, header: batch.last, batch, position }
    }

    /// Gives the first watcher in line the events that [`Hub::pull`] has just given another one, if
    /// it stands where that one `stood`; itself, and what its stream calls it. Most watchers of a
    /// range stand together: one search finds the events of all.
    pub fn pull_same_position(
        &mut self,
        queue: &DirtyQueue,
        position: WatcherPosition,
        batch: &Batch,
    ) -> Option<(WatcherKey, i64)> {
        assert_eq!(position.published, self.published, "other events were published since");
        let is_same_position =
            |watcher: &Watcher| (watcher.group, watcher.next) == (position.group, position.next);
        let key = queue.next_if(|key| self.watchers.get(key.0).is_some_and(is_same_position))?;
        let watcher = &mut self.watchers[key.0];
        (watcher.dirty, watcher.scan_debt) = (false, 0);
        watcher.next = self.published.next();
        let id = watcher.id;
        self.record_sent(key, batch);
        let group = &mut self.groups[position.group];
        group.dirty -= 1;
        if group.dirty == 0 {
            self.trim(position.group);
        }
        Some((key, id))
    }

    fn pull_history(&mut self, key: WatcherKey, mvcc: &Mvcc, bytes_max: usize) -> Pull {
        self.read_history = true;
        let watcher = &self.watchers[key.0];
        let group = &self.groups[watcher.group];
        let (from, cost) = match watcher.scan_debt {
            0 => group.first_to_read(watcher.next, mvcc),
            scan_debt => (watcher.next, scan_debt),
        };
        let span = (from, group.ring_from);
        let (reached, found) = history::read(&group.spec, mvcc, span, bytes_max);
        assert!(reached > watcher.next, "history gave no progress at {}", watcher.next);
        let next = if reached < group.ring_from {
            reached
        } else {
            group.first_unread(reached).unwrap_or(self.published.next())
        };
        let skipped = i64::from(planted::is(Planted::WatchGapOnCatchUp));
        let watcher = &mut self.watchers[key.0];
        watcher.scan_debt = cost.saturating_sub(WATCH_HISTORY_SCAN_MAX);
        watcher.next = Revision(next.0 + skipped);
        let id = watcher.id;
        if next <= self.published {
            self.mark_dirty(key);
        }
        // Whoever goes on behind the header misses nothing: what comes later lies above it.
        let header = Revision((reached.0 - 1).min(self.published.0));
        match found {
            History::Nothing => Pull::Nothing,
            History::Encoded(batch) => {
                self.record_sent(key, &batch);
                Pull::Events { id, header, batch: Rc::new(batch), position: None }
            }
            History::Streamed(revision) => self.pull_streamed(key, (revision, header), None, mvcc),
        }
    }

    fn record_sent(&mut self, key: WatcherKey, batch: &Batch) {
        self.watchers[key.0].had_events = true;
        self.count_sent(batch.ends.len());
    }

    fn pull_streamed(
        &mut self,
        key: WatcherKey,
        (revision, header): (Revision, Revision),
        size: Option<EventsSize>,
        mvcc: &Mvcc,
    ) -> Pull {
        let watcher = &mut self.watchers[key.0];
        watcher.had_events = true;
        let events = StreamedEvents::new(self.groups[watcher.group].spec.clone(), revision, mvcc);
        Pull::Streamed { header, events, size }
    }

    /// Counts events of an `Unheld` as handed to a watcher.
    pub fn count_sent(&mut self, events: usize) {
        self.events_sent += events as u64;
    }

    /// Checks V2, V3, V4 and the rings' budget over the whole structure.
    pub fn check(&self) {
        let rings_bytes: usize = self.groups.iter().map(|(_, group)| group.ring_bytes).sum();
        assert_eq!(self.rings_bytes, rings_bytes);
        assert!(rings_bytes <= WATCH_RINGS_BYTES_MAX, "rings hold {rings_bytes} bytes");
        for (id, group) in &self.groups {
            let is_dirty = |key: &&WatcherKey| self.watchers[key.0].dirty;
            assert_eq!(group.dirty, group.watchers.iter().filter(is_dirty).count());
            let mut last = Revision(i64::MIN);
            for batch in &group.ring {
                assert!(batch.last > last, "ring of group {id} is not increasing");
                assert!(batch.last >= group.ring_from, "ring of group {id} starts too late");
                last = batch.last;
            }
            assert!(last <= self.published, "group {id} is ahead of what was published");
            assert!(group.open_batch.is_none(), "group {id} holds back a revision");
            for (group_index, key) in group.watchers.iter().enumerate() {
                let watcher = &self.watchers[key.0];
                assert_eq!((watcher.group, watcher.group_index), (id, group_index));
                if !watcher.dirty && watcher.start <= self.published {
                    assert!(watcher.next > last, "idle watcher {key:?} has not seen {last}");
                }
            }
        }
    }
}

impl Spec {
    fn matches(&self, event: &EventRef<'_>) -> bool {
        self.wants(event.kind) && self.range.contains(event.key)
    }

    fn wants(&self, kind: Kind) -> bool {
        match kind {
            Kind::Put => !self.no_put,
            Kind::Delete => !self.no_delete,
        }
    }
}

impl Watcher {
    /// Puts it in line; `key` is its own.
    fn mark_dirty(&mut self, key: WatcherKey) {
        self.dirty = true;
        self.ticket = self.queue.push(key);
    }
}

impl Group {
    /// Appends an event to the batch of its revision; gives the bytes that takes. However many a
    /// revision has, each is copied once.
    fn add(&mut self, revision: Revision, event: &Bytes) -> usize {
        let mut bytes = event.len() + size_of::<u32>();
        if let Some(open_batch) =
            self.open_batch.as_mut().filter(|batch| batch.revision == revision)
        {
            if open_batch.joined.is_empty() {
                open_batch.joined.extend_from_slice(&open_batch.first);
            }
            open_batch.joined.extend_from_slice(event);
            open_batch.ends.push(u32::try_from(open_batch.joined.len()).unwrap_or(u32::MAX));
        } else {
            self.seal();
            let ends = vec![u32::try_from(event.len()).unwrap_or(u32::MAX)];
            let first = event.clone();
            self.open_batch = Some(OpenBatch { revision, first, joined: Vec::new(), ends });
            bytes += WATCH_BATCH_BYTES;
        }
        self.ring_bytes += bytes;
        bytes
    }

    /// Drops the ring and what the rest of the revisions up to `published` would add to it; gives
    /// its bytes. The events of one revision are joined for each group anew: thousands of ranges
    /// that have the same large values would hold gigabytes before the revision is whole.
    fn discard_ring(&mut self, published: Revision) -> usize {
        self.ring.clear();
        self.open_batch = None;
        self.ring_from = published.next();
        std::mem::take(&mut self.ring_bytes)
    }

    /// From where on history has something for a watcher that stands at `next`. Most ranges are
    /// quiet, and all their watchers come back at once when a client connects anew: each would read
    /// everybody's changes. The keys of the range know better, if they are not more than what is
    /// saved by that. And how many looks it took.
    fn first_to_read(&self, next: Revision, mvcc: &Mvcc) -> (Revision, usize) {
        let changes = mvcc.changes_since(next);
        if changes <= WATCH_HISTORY_SCAN_MAX {
            return (next, 0);
        }
        let scan_max = (changes / 2).min(WATCH_RANGE_SCAN_KEYS_MAX);
        let mut left = scan_max;
        let first = mvcc.first_change(&self.spec.range, next, &mut left);
        (first.map_or(next, |first| first.min(self.ring_from)), scan_max - left)
    }

    /// Drops the oldest batch of the ring; gives its bytes.
    fn drop_oldest(&mut self) -> usize {
        let old = self.ring.pop_front().expect("bytes are those of batches");
        let bytes = WATCH_BATCH_BYTES + size_of_val(&old.ends[..]) + old.events.len();
        self.ring_bytes -= bytes;
        self.ring_from = old.last.next();
        bytes
    }

    /// The revision that was published last is whole.
    fn seal(&mut self) {
        let Some(OpenBatch { revision, first, joined, ends }) = self.open_batch.take() else {
            return;
        };
        let events = if joined.is_empty() { first } else { Bytes::from(joined) };
        self.ring.push_back(Rc::new(Batch { last: revision, events, ends }));
    }

    /// Where in the ring the batches from `next` on begin.
    fn ring_index(&self, next: Revision) -> usize {
        // Most watchers want the newest batch or none: the old ones lie far apart in memory.
        let newest = self.ring.iter().rev().take(2);
        let wanted = newest.take_while(|batch| batch.last >= next).count();
        if wanted < 2 {
            return self.ring.len() - wanted;
        }
        self.ring.partition_point(|batch| batch.last < next)
    }

    /// Where a watcher goes on that has everything below `next`, which is in the ring: at the first
    /// batch it has not read, if there is one. A compaction of what lies between takes nothing from
    /// it.
    fn first_unread(&self, next: Revision) -> Option<Revision> {
        self.ring.get(self.ring_index(next)).map(|unread| unread.last)
    }

    /// The batches from `next` on, joined up to about `bytes_max`; `None` when there are none.
    fn read_ring(&self, next: Revision, bytes_max: usize) -> Option<Rc<Batch>> {
        let first = self.ring_index(next);
        let mut batches = self.ring.range(first..);
        let oldest = batches.next()?;
        if oldest.events.len() >= bytes_max || first + 1 == self.ring.len() {
            return Some(oldest.clone());
        }
        let mut joined = Batch::clone(oldest);
        let mut bytes = joined.events.to_vec();
        for batch in batches {
            if bytes.len() + batch.events.len() > bytes_max {
                break;
            }
            let base = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
            bytes.extend_from_slice(&batch.events);
            joined.ends.extend(batch.ends.iter().map(|queue| base.saturating_add(*queue)));
            joined.last = batch.last;
        }
        joined.events = Bytes::from(bytes);
        Some(Rc::new(joined))
    }
}
