//! Watchers, implemented as cursors into the revision log.
//!
//! A watcher has no event queue of its own, only a position: [`Watcher::next`], the first revision
//! that it has not received. Watchers with the same range and filters form a *group*. Publishing
//! matches each event once per group and appends it, encoded, to the group's *ring*, a short buffer
//! of recent events. The group's watchers are marked *dirty*, and their streams then pull the
//! events. A watcher that has fallen behind the ring reads the revision log (*history*) instead, so
//! a slow client builds up no backlog in memory and never applies backpressure to writes.
//!
//! Invariants, each asserted in [`Hub::check`] or tested under its number:
//! - V1: a watcher gets the matching events of one revision in one batch, unless it requested
//!   fragments.
//! - V2: a watcher's batches have strictly increasing revisions, without gaps or duplicates, and
//!   none is below its start revision.
//! - V3: a watcher that is not dirty has received every matching event up to the published
//!   revision, so a progress notification for it is correct.
//! - V4: a group's ring holds every matching event from `ring_from` to the published revision.
//! - V5: a watcher that needs a compacted revision gets [`Pull::Compacted`] and no more events.
//!
//! ```text
//! created ──► behind (next < ring_from: pulls history) ──► live (pulls the ring) ──► idle
//!    │               │ next < compacted revision                  ▲  publish marks dirty │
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

/// The key range and the filters of a watcher. Watchers with equal specs share a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// The watched keys.
    pub range: KeyRange,
    /// Drops PUT events.
    pub no_put: bool,
    /// Drops DELETE events.
    pub no_delete: bool,
    /// Adds the previous key-value to events that are not creations.
    pub prev_kv: bool,
}

/// A handle to a watcher in a [`Hub`]. It is unrelated to the client's watch id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WatcherKey(usize);

/// Encoded events of one or more whole revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The revision of the last event.
    pub last: Revision,
    /// Events as `WatchResponse.events` fields, ready to be appended to a response.
    pub events: Bytes,
    /// The end offset of each event in `events`.
    pub ends: Vec<u32>,
}

/// The result of [`Hub::pull`].
#[derive(Debug, PartialEq, Eq)]
pub enum Pull {
    /// A batch of encoded events. More may follow.
    Events {
        /// The watch id within the watcher's stream.
        id: i64,
        /// The header revision: at least that of the last event, at most the published one.
        header: Revision,
        /// The events, shared by all watchers of the group.
        batch: Rc<Batch>,
        /// The watcher's old position, if the batch caught it up: see [`Hub::pull_same_position`].
        position: Option<WatcherPosition>,
    },
    /// One revision that is too large to buffer or to scan at once, so the caller streams it from
    /// the store. It may have no matching event. More revisions may follow.
    Streamed {
        /// The header revision, as in `Events`.
        header: Revision,
        /// The reader of the revision's events.
        events: StreamedEvents,
        /// The number and size of all the events, if already known.
        size: Option<EventsSize>,
    },
    /// No events in this pull. If the watcher is still behind, it has been queued again.
    Nothing,
    /// The watcher needs history below this compacted revision, and gets no more events. Its key
    /// stays reserved until the caller cancels it.
    Compacted(Revision),
}

/// A watcher's group and position before a pull that caught it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherPosition {
    group: usize,
    next: Revision,
    published: Revision,
}

struct Watcher {
    /// The watch id within its stream. Stored here because a pull reads this struct anyway.
    id: i64,
    /// True if the watcher received events since the last round of periodic progress.
    had_events: bool,
    group: usize,
    /// The watcher's index in its group's `watchers`.
    index_in_group: usize,
    next: Revision,
    /// The requested start revision; 0 if the client watches from the current revision.
    start: Revision,
    dirty: bool,
    /// The cost of the last [`Group::first_to_read`] that history reads have not yet amortized. The
    /// search is not repeated until this reaches zero.
    scan_debt: usize,
    /// The watcher's ticket in its stream's dirty queue, valid while it is dirty.
    ticket: u64,
    queue: Rc<DirtyQueue>,
}

struct Group {
    spec: Spec,
    watchers: Vec<WatcherKey>,
    ring: VecDeque<Rc<Batch>>,
    ring_from: Revision,
    ring_bytes: usize,
    /// The number of dirty watchers in the group.
    dirty: usize,
    /// The batch of the revision that is being published.
    open_batch: Option<OpenBatch>,
    /// True during a publish, once an event has matched the group.
    touched: bool,
}

/// A batch that is still collecting the events of its revision.
struct OpenBatch {
    revision: Revision,
    /// The first event. While it is the only one, its bytes are shared with other groups.
    first: Bytes,
    /// All events concatenated, once there is more than one.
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
    /// The accounted size of all rings.
    rings_bytes: usize,
    /// The highest value that `rings_bytes` has had.
    #[cfg(test)]
    rings_bytes_peak: usize,
    events_sent: u64,
    /// True if a pull has read history since the last [`Hub::take_read_history`].
    read_history: bool,
}

impl Hub {
    /// Creates a hub for a store at `revision`. `seed` seeds the hash maps, and must be unknown to
    /// clients so that they cannot force collisions.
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

    /// The revision up to which events have been published. It goes in the header of a create
    /// response: a watcher without a start revision gets all events above it.
    #[must_use]
    pub fn published(&self) -> Revision {
        self.published
    }

    /// The number of watchers, over all streams.
    #[must_use]
    pub fn watchers_count(&self) -> usize {
        self.watchers.len()
    }

    /// The number of dirty watchers. O(watchers).
    #[must_use]
    pub fn dirty_count(&self) -> usize {
        self.watchers.iter().filter(|(_, watcher)| watcher.dirty).count()
    }

    /// The total number of events delivered to watchers.
    #[must_use]
    pub fn events_sent(&self) -> u64 {
        self.events_sent
    }

    /// Adds a watcher for events from `start` on; `None` means from the next revision. `id` is its
    /// watch id within the stream. If `start` is already published, the watcher starts out dirty.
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
            index_in_group: self.groups[group].watchers.len(),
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

    /// Removes a watcher from its group and its dirty queue. The last watcher removes the group.
    pub fn cancel(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.try_remove(key.0) else { return };
        let group = &mut self.groups[watcher.group];
        if watcher.dirty {
            watcher.queue.remove(watcher.ticket);
            group.dirty -= 1;
        }
        group.watchers.swap_remove(watcher.index_in_group);
        if let Some(moved) = group.watchers.get(watcher.index_in_group) {
            self.watchers[moved.0].index_in_group = watcher.index_in_group;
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

    /// Returns the revision for a watcher's periodic progress notification, up to which it has
    /// received all events. `None` if it is not synced, or got events since the last round.
    pub fn periodic_progress(&mut self, key: WatcherKey) -> Option<Revision> {
        let watcher = self.watchers.get_mut(key.0)?;
        let had_events = std::mem::take(&mut watcher.had_events);
        (!had_events && self.is_synced(key)).then_some(self.published)
    }

    /// Returns the revision for the response to a progress request on a stream with these watchers.
    /// `None` if any of them is not synced, or if there are none.
    #[must_use]
    pub fn requested_progress(
        &self,
        keys: impl ExactSizeIterator<Item = WatcherKey>,
    ) -> Option<Revision> {
        let mut keys = keys;
        (keys.len() > 0 && keys.all(|key| self.is_synced(key))).then_some(self.published)
    }

    /// True if a pull has read history since the last [`Hub::take_read_history`]. That is much
    /// slower than reading a ring, so the caller should yield to other tasks.
    #[must_use]
    pub fn has_read_history(&self) -> bool {
        self.read_history
    }

    /// Returns and clears [`Hub::has_read_history`]. Called when the caller is about to yield.
    pub fn take_read_history(&mut self) -> bool {
        std::mem::take(&mut self.read_history)
    }

    /// True if the watcher has received all events up to the published revision (V3), and its start
    /// revision is not in the future.
    fn is_synced(&self, key: WatcherKey) -> bool {
        self.watchers
            .get(key.0)
            .is_some_and(|watcher| !watcher.dirty && watcher.start <= self.published)
    }

    /// Publishes all events up to the store's current revision. Each event is matched and encoded
    /// once and appended to the rings. Watchers are only marked dirty; they pull the events later.
    pub fn publish(&mut self, mvcc: &Mvcc) {
        let from = self.published.next();
        self.published = mvcc.revision();
        if self.watchers.is_empty() || from > self.published {
            return;
        }
        if from <= mvcc.jumped_to && !planted::is(Planted::WatchGapAtSnapshot) {
            return self.resume_from_history(from);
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

    /// After a snapshot install the events from `first` on may be compacted, or too many to match
    /// at once. Every watcher reads them from history, which also detects a gap (V5).
    #[cold]
    fn resume_from_history(&mut self, first: Revision) {
        for group in self.groups.iter().map(|(group, _)| group).collect::<Vec<_>>() {
            self.rings_bytes -= self.groups[group].discard_ring(self.published);
            self.wake_group(group, first);
        }
    }

    /// When over budget, evicts from the rings above their quota, even unread events, so that
    /// stalled watchers cannot starve other groups. Evicts down to 7/8 of the budget, to amortize
    /// the scan over all groups.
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

    /// The bytes that each ring may keep in any case: an equal share of the budget, with a cap.
    fn ring_quota(&self) -> usize {
        (WATCH_RINGS_BYTES_MAX / self.groups.len().max(1)).min(WATCH_RING_BYTES_MAX)
    }

    /// Marks a group's watchers dirty. `first` is the revision of the group's first new event.
    fn wake_group(&mut self, group: usize, first: Revision) {
        let Group { watchers, dirty, .. } = &mut self.groups[group];
        for key in watchers.iter() {
            let watcher = &mut self.watchers[key.0];
            if !watcher.dirty {
                // An idle watcher has all events before `first` (V3), but `next` dates from its
                // last pull. Advance it, or a harmless compaction since then could cancel it.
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

    /// Trims a group's ring to its quota and to the limit on batches.
    ///
    /// While watchers are dirty and the rings are within budget, the newest few batches stay, or a
    /// single batch of any size. Without them the watchers would need history, which may be
    /// compacted.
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

    /// Returns the next events of a watcher popped by [`DirtyQueue::next_dirty`]: whole revisions,
    /// up to `bytes_max` bytes. A larger revision is returned as [`Pull::Streamed`], or as an
    /// oversized batch if it is already compacted and so cannot be pinned.
    ///
    /// A watcher with more events to read is queued again, at the back of its dirty queue.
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
                // Events are lost. Leave the watcher dirty but not queued, so that it never counts
                // as synced and is never woken again.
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
        assert!(batch.last >= watcher.next, "the ring returned revision {} twice", batch.last);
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
            return self.pull_streamed(key, batch.last, batch.last, Some(size), mvcc);
        }
        let position = unread.is_none().then_some(position);
        self.record_sent(key, &batch);
        Pull::Events { id, header: batch.last, batch, position }
    }

    /// Fast path for fan-out: pops the next dirty watcher if it is at `position`, and advances it
    /// past `batch`, which [`Hub::pull`] has just returned for another watcher at that position.
    /// Returns its key and watch id.
    ///
    /// Most watchers of a group are at the same position, so one ring lookup serves them all.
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
        let (reached, found) = history::read(&group.spec, mvcc, from..group.ring_from, bytes_max);
        assert!(reached > watcher.next, "the history read made no progress at {}", watcher.next);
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
        // All undelivered events are above the header, so a client can safely resume after it.
        let header = Revision((reached.0 - 1).min(self.published.0));
        match found {
            History::Nothing => Pull::Nothing,
            History::Encoded(batch) => {
                self.record_sent(key, &batch);
                Pull::Events { id, header, batch: Rc::new(batch), position: None }
            }
            History::Streamed(revision) => self.pull_streamed(key, revision, header, None, mvcc),
        }
    }

    fn record_sent(&mut self, key: WatcherKey, batch: &Batch) {
        self.watchers[key.0].had_events = true;
        self.count_sent(batch.ends.len());
    }

    fn pull_streamed(
        &mut self,
        key: WatcherKey,
        revision: Revision,
        header: Revision,
        size: Option<EventsSize>,
        mvcc: &Mvcc,
    ) -> Pull {
        let watcher = &mut self.watchers[key.0];
        watcher.had_events = true;
        let events = StreamedEvents::new(self.groups[watcher.group].spec.clone(), revision, mvcc);
        Pull::Streamed { header, events, size }
    }

    /// Adds events sent from a [`StreamedEvents`] to [`Hub::events_sent`].
    pub fn count_sent(&mut self, events: usize) {
        self.events_sent += events as u64;
    }

    /// Checks V2, V3, V4 and the memory budget of the rings, for all groups and watchers.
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
            assert!(group.open_batch.is_none(), "group {id} has an unsealed batch");
            for (index_in_group, key) in group.watchers.iter().enumerate() {
                let watcher = &self.watchers[key.0];
                assert_eq!((watcher.group, watcher.index_in_group), (id, index_in_group));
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
    /// Marks the watcher dirty and queues it. `key` must be this watcher's key.
    fn mark_dirty(&mut self, key: WatcherKey) {
        self.dirty = true;
        self.ticket = self.queue.push(key);
    }
}

impl Group {
    /// Appends an event to the batch of its revision, and returns the bytes added to the ring. The
    /// cost is linear in the size of the revision.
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

    /// Empties the ring and skips the remaining events up to `published`. Returns the bytes freed.
    ///
    /// This bounds memory during a publish. Each group concatenates its own copy of a revision's
    /// events, so thousands of ranges over the same large values could otherwise take gigabytes.
    fn discard_ring(&mut self, published: Revision) -> usize {
        self.ring.clear();
        self.open_batch = None;
        self.ring_from = published.next();
        std::mem::take(&mut self.ring_bytes)
    }

    /// Returns the revision at which a watcher at `next` should start reading history, and the
    /// number of keys and versions scanned to find it.
    ///
    /// Most ranges are quiet, and a client that reconnects resumes all its watchers at once. Each
    /// would scan the changes to all keys. Looking up the range's first change in the index avoids
    /// that, and is abandoned if it costs more than half of the changes that it could skip.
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

    /// Drops the oldest batch of the ring, and returns the bytes freed.
    fn drop_oldest(&mut self) -> usize {
        let old = self.ring.pop_front().expect("a ring with bytes has a batch");
        let bytes = WATCH_BATCH_BYTES + size_of_val(&old.ends[..]) + old.events.len();
        self.ring_bytes -= bytes;
        self.ring_from = old.last.next();
        bytes
    }

    /// Moves the open batch, whose revision is complete, into the ring.
    fn seal(&mut self) {
        let Some(OpenBatch { revision, first, joined, ends }) = self.open_batch.take() else {
            return;
        };
        let events = if joined.is_empty() { first } else { Bytes::from(joined) };
        self.ring.push_back(Rc::new(Batch { last: revision, events, ends }));
    }

    /// The index in the ring of the first batch at or after revision `next`.
    fn ring_index(&self, next: Revision) -> usize {
        // Most watchers need only the newest batch, or none. That avoids the cache misses of a
        // binary search.
        let newest = self.ring.iter().rev().take(2);
        let wanted = newest.take_while(|batch| batch.last >= next).count();
        if wanted < 2 {
            return self.ring.len() - wanted;
        }
        self.ring.partition_point(|batch| batch.last < next)
    }

    /// The revision of the first batch at or after `next`, which must not be below `ring_from`. A
    /// watcher that resumes there is not affected by a compaction of the revisions in between.
    fn first_unread(&self, next: Revision) -> Option<Revision> {
        self.ring.get(self.ring_index(next)).map(|unread| unread.last)
    }

    /// Concatenates the batches from `next` on, up to `bytes_max` but at least one. Returns `None`
    /// if there are none.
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
