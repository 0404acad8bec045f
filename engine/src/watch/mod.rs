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
//! - WH1: a watcher gets the matching events of one revision in one batch, unless it requested
//!   fragments.
//! - WH2: a watcher's batches have strictly increasing revisions, without gaps or duplicates, and
//!   none is below its start revision.
//! - WH3: a watcher that is not dirty has received every matching event up to the published
//!   revision, unless its group has yet to be woken. A progress notification for it is correct.
//! - WH4: a group's ring holds every matching event from `ring_from` to the published revision.
//! - WH5: a watcher that needs a compacted revision gets [`Pull::Compacted`] and no more events.
//! - WH6: a watcher that keeps up gets one batch for each revision. As in etcd, only one that is
//!   catching up gets several revisions in one.
//!
//! ```text
//! created ──► behind (next < ring_from: pulls history) ──► live (pulls the ring) ──► idle
//!    │               │ next < compacted revision                  ▲  publish marks dirty │
//!    │               ▼                                            └──────────────────────┘
//!    └─────────► cancelled
//! ```

mod batch;
mod dirty_queue;
mod encode;
mod gaps;
mod group;
mod history;
mod index;
mod interval_tree;
mod publish;
#[cfg(test)]
mod tests;

use ringbolt_io::planted::{self, Planted};
use std::hash::BuildHasher;
use std::rc::Rc;

use hashbrown::HashTable;
use slab::Slab;

use crate::limits::{
    WATCH_GROUP_BYTES, WATCH_HISTORY_PULL_WORK, WATCH_HISTORY_YIELD_WORK, WATCH_RING_BATCHES_MAX,
    WATCH_RING_BYTES_MAX, WATCH_RING_UNREAD_MAX, WATCH_RINGS_BYTES_MAX,
};
use crate::mvcc::{End, EventRef, KeyRange, Kind, Mvcc};
use crate::types::{Revision, SeededHasher};

pub use batch::Batch;
pub use dirty_queue::DirtyQueue;
pub use encode::{WATCH_EVENTS_FIELD, watch_id, watch_id_bytes};
use gaps::Gaps;
use group::Group;
use history::PastEvents;
pub use history::{EventsSize, SizeCursor, StreamedEvents};
use index::Index;
use publish::Round;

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
pub struct WatcherKey(u32);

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
        /// The watcher's position before and after this pull, if the batch is from the ring: see
        /// [`Hub::pull_same_position`].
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

/// A watcher's group, and its position before and after a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatcherPosition {
    group: u32,
    next: Revision,
    is_catching_up: bool,
    reached: Revision,
    published: Revision,
}

struct Watcher {
    /// The watch id within its stream. Stored here because a pull reads this struct anyway.
    id: i64,
    /// True if the watcher received events since the last round of periodic progress.
    had_events: bool,
    /// Whether the watcher may get several revisions in one batch (WH6). True from a start in the
    /// past, or a read of history, until the watcher is idle.
    is_catching_up: bool,
    group: u32,
    next: Revision,
    /// The requested start revision, or else the store's revision at the watcher's creation.
    start: Revision,
    dirty: bool,
    /// While it is dirty, the watcher's ticket in its stream's dirty queue. Otherwise its index in
    /// its group's `idle`.
    place: u64,
    queue: Rc<DirtyQueue>,
}

/// All watchers of one keyspace on one shard.
pub struct Hub {
    groups: Slab<Group>,
    /// The keys of `groups`, hashed by their specs.
    by_spec: HashTable<usize>,
    hasher: SeededHasher,
    /// The memory of all groups, without their rings.
    groups_bytes: usize,
    index: Index,
    watchers: Slab<Watcher>,
    groups_created: u64,
    published: Revision,
    /// The store's revision at the last step of publishing.
    applied: Revision,
    round: Round,
    /// A revision that stays readable despite compaction; see [`Hub::set_pinned`].
    pinned: Option<Revision>,
    gaps: Gaps,
    /// The changes and keys that pulls have scanned.
    #[cfg(test)]
    scanned: usize,
    /// The accounted size of all rings.
    rings_bytes: usize,
    /// The memory budget for `rings_bytes`, the total size of all groups' rings of recent events.
    rings_bytes_max: usize,
    /// The highest value that `rings_bytes` has had.
    #[cfg(test)]
    rings_bytes_peak: usize,
    events_sent: u64,
    /// The cost of reading history since [`Hub::take_read_history`] last returned true, in changes.
    history_work: usize,
}

impl Hub {
    /// Creates a hub for a store at `revision`. `seed` seeds the hash maps, and must be unknown to
    /// clients so that they cannot force collisions.
    #[must_use]
    pub fn new(revision: Revision, seed: u64) -> Hub {
        Hub {
            groups: Slab::new(),
            by_spec: HashTable::new(),
            hasher: SeededHasher(seed),
            groups_bytes: 0,
            index: Index::new(SeededHasher(seed)),
            watchers: Slab::new(),
            groups_created: 0,
            published: revision,
            applied: revision,
            round: Round::default(),
            pinned: None,
            gaps: Gaps::default(),
            #[cfg(test)]
            scanned: 0,
            rings_bytes: 0,
            rings_bytes_max: WATCH_RINGS_BYTES_MAX,
            #[cfg(test)]
            rings_bytes_peak: 0,
            events_sent: 0,
            history_work: 0,
        }
    }

    /// The store's revision, which publishing may not have reached. It goes in the header of a
    /// create response: a watcher without a start revision gets all events above it.
    #[must_use]
    pub fn applied(&self) -> Revision {
        self.applied
    }

    /// Whether `revision` is published, and all watchers with published events have been woken.
    #[must_use]
    pub fn has_published(&self, revision: Revision) -> bool {
        self.published >= revision && !self.round.is_waking()
    }

    /// The revision up to which watchers can pull events.
    #[must_use]
    pub fn published(&self) -> Revision {
        self.published
    }

    /// The number of watchers, over all streams.
    #[must_use]
    pub fn watchers_count(&self) -> usize {
        self.watchers.len()
    }

    /// The memory of the distinct ranges that are watched, in bytes. Watchers share it.
    #[must_use]
    pub fn groups_bytes(&self) -> usize {
        self.groups_bytes
    }

    /// The watch id of a watcher that has not been canceled.
    #[must_use]
    pub fn id(&self, key: WatcherKey) -> i64 {
        self.watchers[key.index()].id
    }

    /// The range and filters of a watcher that has not been canceled.
    #[must_use]
    pub fn spec(&self, key: WatcherKey) -> &Spec {
        &self.groups[self.watchers[key.index()].group()].spec
    }

    /// Passes each group with a number in `numbers` to `visit`, with the number of its watchers.
    /// Returns whether there may be groups with higher numbers.
    pub fn visit_groups(
        &self,
        numbers: std::ops::Range<usize>,
        mut visit: impl FnMut(&Spec, usize),
    ) -> bool {
        for group in numbers.clone().filter_map(|number| self.groups.get(number)) {
            visit(&group.spec, group.idle.len() + group.dirty);
        }
        numbers.end < self.groups.capacity()
    }

    /// The number of dirty watchers. O(groups).
    #[must_use]
    pub fn dirty_count(&self) -> usize {
        self.groups.iter().map(|(_, group)| group.dirty).sum()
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
        let next = start.unwrap_or_else(|| self.applied.next());
        let again = i64::from(planted::is(Planted::EventTwiceAtResume) && next.0 > 1);
        let next = Revision(next.0 - again);
        let group = self.group_of(spec);
        let key = WatcherKey(to_u32(self.watchers.insert(Watcher {
            id,
            had_events: false,
            is_catching_up: next <= self.published,
            group: to_u32(group),
            next,
            start: start.unwrap_or(self.applied),
            dirty: true,
            place: 0,
            queue: queue.clone(),
        })));
        self.groups[group].dirty += 1;
        self.requeue_or_idle(key);
        key
    }

    /// Finds or adds the group of `spec`.
    fn group_of(&mut self, spec: Spec) -> usize {
        let Hub { groups, by_spec, hasher, .. } = self;
        let hash = hasher.hash_one(&spec);
        if let Some(group) = by_spec.find(hash, |group| groups[*group].spec == spec) {
            return *group;
        }
        self.groups_bytes += spec.group_bytes();
        self.index.insert(&spec.range, groups.vacant_key());
        self.groups_created += 1;
        let group = groups.insert(Group::new(spec, self.groups_created, self.published.next()));
        if let Some((revision, _)) = self.round.paused_at {
            // Publishing is paused within a revision, and the new group has missed the events
            // matched so far. Its watchers read them from history.
            groups[group].ring_from = revision.next();
            groups[group].touch(group, self.published.next(), &mut self.round.touched);
        }
        by_spec.insert_unique(hash, group, |group| hasher.hash_one(&groups[*group].spec));
        group
    }

    /// Removes a watcher from its group and its dirty queue. The last watcher removes the group.
    pub fn cancel(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.try_remove(key.index()) else { return };
        let group = &mut self.groups[watcher.group()];
        if watcher.dirty {
            watcher.queue.remove(watcher.place);
            group.dirty -= 1;
        } else {
            let index = usize::try_from(watcher.place).expect("it was an index");
            group.idle.swap_remove(index);
            if let Some(moved) = group.idle.get(index) {
                self.watchers[moved.index()].place = watcher.place;
            }
        }
        let watchers = group.idle.len() + group.dirty;
        if watchers == 0 {
            return self.remove_group(watcher.group());
        }
        if group.idle.capacity() > 4 * watchers {
            group.idle.shrink_to_fit();
        }
        if group.dirty == 0 {
            self.trim(watcher.group());
        }
    }

    fn remove_group(&mut self, id: usize) {
        let group = self.groups.remove(id);
        self.rings_bytes -= group.ring_bytes;
        self.groups_bytes -= group.spec.group_bytes();
        self.index.remove(&group.spec.range, id);
        let entry = self.by_spec.find_entry(self.hasher.hash_one(&group.spec), |key| *key == id);
        entry.expect("every group is in the table").remove();
    }

    /// Returns the revision for a watcher's periodic progress notification, up to which it has
    /// received all events. `None` if it is not synced, or got events since the last round.
    pub fn periodic_progress(&mut self, key: WatcherKey) -> Option<Revision> {
        let watcher = self.watchers.get_mut(key.index())?;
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

    /// True if pulls have read so much history that the caller should yield to other tasks.
    /// Yielding after each small read would cost more than the read, since it takes a socket write.
    #[must_use]
    pub fn has_read_history(&self) -> bool {
        self.history_work >= WATCH_HISTORY_YIELD_WORK
    }

    /// Returns and clears [`Hub::has_read_history`]. Called when the caller is about to yield.
    pub fn take_read_history(&mut self) -> bool {
        let is_due = self.has_read_history();
        if is_due {
            self.history_work = 0;
        }
        is_due
    }

    /// True if the watcher has received all events up to the published revision (WH3), and its
    /// start revision is not in the future.
    fn is_synced(&self, key: WatcherKey) -> bool {
        self.watchers.get(key.index()).is_some_and(|watcher| {
            !watcher.dirty && watcher.start <= self.published && !self.awaits_wake(watcher.group())
        })
    }

    fn awaits_wake(&self, group: usize) -> bool {
        self.round.is_waking() && self.groups[group].touched.is_some()
    }

    /// Keeps the rings within `bytes` from the next publish on, if that is below their own limit.
    pub fn limit_rings(&mut self, bytes: u64) {
        self.rings_bytes_max = WATCH_RINGS_BYTES_MAX.min(bytes.try_into().unwrap_or(usize::MAX));
    }

    /// Tells the hub that this revision stays readable, whatever is compacted. While publishing has
    /// steps left, a revision at or below the published one must be pinned.
    pub(crate) fn set_pinned(&mut self, revision: Option<Revision>) {
        self.pinned = revision;
    }

    /// The compacted revision that applies to a read of the events from `next` on.
    fn compacted_for(&self, next: Revision, mvcc: &Mvcc) -> Revision {
        // A pin cannot bring back the revisions that an installed snapshot or a fence has skipped.
        let pinned = self.pinned.map(|pinned| pinned.max(mvcc.jumped_to));
        pinned
            .filter(|pinned| *pinned < next)
            .map_or(mvcc.compacted(), |it| it.min(mvcc.compacted()))
    }

    /// When over budget, evicts from the rings above their quota, even unread events, so that
    /// stalled watchers cannot starve other groups. Evicts down to 7/8 of the budget, to amortize
    /// the scan over all groups.
    fn evict(&mut self) {
        if self.rings_bytes <= self.rings_bytes_max {
            return;
        }
        let quota = self.ring_quota();
        for (_, group) in &mut self.groups {
            while group.ring_bytes > quota && !group.ring.is_empty() {
                if self.rings_bytes <= self.rings_bytes_max / 8 * 7 {
                    return;
                }
                self.rings_bytes -= group.drop_oldest();
            }
        }
    }

    /// The bytes of recent events that each group's ring may keep in any case: an equal share of
    /// `rings_bytes_max`, but at most `WATCH_RING_BYTES_MAX`.
    fn ring_quota(&self) -> usize {
        (self.rings_bytes_max / self.groups.len().max(1)).min(WATCH_RING_BYTES_MAX)
    }

    /// Takes a dirty watcher that is in no queue. Queues it if it is behind, else makes it idle.
    fn requeue_or_idle(&mut self, key: WatcherKey) {
        let watcher = &mut self.watchers[key.index()];
        assert!(watcher.dirty, "watcher {key:?} is already idle");
        if watcher.next <= self.published {
            watcher.place = watcher.queue.push(key);
            return;
        }
        let id = watcher.group();
        let group = &mut self.groups[id];
        (watcher.dirty, watcher.place) = (false, group.idle.len() as u64);
        watcher.is_catching_up = false;
        group.idle.push(key);
        group.dirty -= 1;
        if group.dirty == 0 {
            self.trim(id);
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
            let is_wanted = group.dirty > 0 && self.rings_bytes <= self.rings_bytes_max;
            let is_short = group.ring.len() <= WATCH_RING_UNREAD_MAX
                && group.ring_bytes <= self.rings_bytes_max / 8;
            // An empty ring can still count bytes, those of the open batch, which cannot be
            // dropped.
            if group.ring.is_empty() || (is_wanted && (is_short || group.ring.len() == 1)) {
                break;
            }
            self.rings_bytes -= group.drop_oldest();
        }
    }

    /// Returns the next events of a watcher popped by [`DirtyQueue::next_dirty`]: whole revisions,
    /// up to `bytes_max` bytes. A larger revision is returned as [`Pull::Streamed`], or as an
    /// oversized batch if it is already compacted and still in the ring.
    ///
    /// A watcher with more events to read is queued again, at the back of its dirty queue.
    pub fn pull(&mut self, key: WatcherKey, mvcc: &Mvcc, bytes_max: usize) -> Pull {
        assert!(!mvcc.is_unloaded, "a pull from a store without its keys");
        let watcher = self.watchers.get(key.index()).filter(|watcher| watcher.dirty);
        let Some(watcher) = watcher else { return Pull::Nothing };
        let (next, group) = (watcher.next, watcher.group());
        if self.awaits_wake(group) {
            self.complete_ring(group);
        }
        let pulled = if next > self.published {
            Pull::Nothing
        } else if next >= self.groups[group].ring_from {
            self.pull_ring(key, mvcc, bytes_max)
        } else if next >= self.compacted_for(next, mvcc) {
            self.pull_history(key, mvcc, bytes_max)
        } else {
            // Events are lost. Leave the watcher dirty but not queued, so that it never counts as
            // synced and is never woken again.
            return Pull::Compacted(mvcc.compacted());
        };
        self.requeue_or_idle(key);
        pulled
    }

    fn pull_ring(&mut self, key: WatcherKey, mvcc: &Mvcc, bytes_max: usize) -> Pull {
        let watcher = &mut self.watchers[key.index()];
        let group = &self.groups[watcher.group()];
        let (&Watcher { id, next, is_catching_up, .. }, published) = (&*watcher, self.published);
        let joined_bytes_max = if is_catching_up { bytes_max } else { 0 };
        let Some(batch) = group.read_ring(next..published.next(), joined_bytes_max) else {
            watcher.next = published.next();
            return Pull::Nothing;
        };
        assert!(batch.last >= watcher.next, "the ring returned revision {} twice", batch.last);
        let unread = group.first_unread(batch.last.next()).filter(|it| *it <= self.published);
        let (group, reached) = (watcher.group, unread.unwrap_or(published.next()));
        watcher.next = reached;
        if batch.size() > bytes_max && batch.last > self.compacted_for(batch.last, mvcc) {
            let size = EventsSize { events: batch.count(), bytes: batch.size() };
            return self.pull_streamed(key, batch.last, batch.last, Some(size), mvcc);
        }
        let position = Some(WatcherPosition { group, next, is_catching_up, reached, published });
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
        let is_same_position = |watcher: &Watcher| {
            (watcher.group, watcher.next, watcher.is_catching_up)
                == (position.group, position.next, position.is_catching_up)
        };
        let key =
            queue.next_if(|key| self.watchers.get(key.index()).is_some_and(is_same_position))?;
        let watcher = &mut self.watchers[key.index()];
        watcher.next = position.reached;
        let id = watcher.id;
        self.record_sent(key, batch);
        self.requeue_or_idle(key);
        Some((key, id))
    }

    fn pull_history(&mut self, key: WatcherKey, mvcc: &Mvcc, bytes_max: usize) -> Pull {
        let watcher = &self.watchers[key.index()];
        let compacted = self.compacted_for(watcher.next, mvcc);
        let group = &mut self.groups[watcher.group()];
        let until = group.ring_from.min(self.published.next());
        let mut search = self.gaps.search(group, watcher.next);
        let (reached, found) =
            history::read(group, mvcc, compacted, &mut search, watcher.next..until, bytes_max);
        self.history_work += WATCH_HISTORY_PULL_WORK + search.scanned + found.work();
        #[cfg(test)]
        {
            self.scanned += search.scanned;
        }
        assert!(reached > watcher.next, "the history read made no progress at {}", watcher.next);
        let next = if reached < group.ring_from {
            reached
        } else {
            let unread = group.first_unread(reached).filter(|it| *it <= self.published);
            unread.unwrap_or(self.published.next())
        };
        let skipped = i64::from(planted::is(Planted::WatchGapOnCatchUp));
        let watcher = &mut self.watchers[key.index()];
        (watcher.next, watcher.is_catching_up) = (Revision(next.0 + skipped), true);
        let id = watcher.id;
        // All undelivered events are above the header, so a client can safely resume after it.
        let header = Revision((reached.0 - 1).min(self.published.0));
        match found {
            PastEvents::Nothing => Pull::Nothing,
            PastEvents::Encoded(batch) => {
                self.record_sent(key, &batch);
                Pull::Events { id, header, batch: Rc::new(batch), position: None }
            }
            PastEvents::Streamed(revision) => self.pull_streamed(key, revision, header, None, mvcc),
        }
    }

    fn record_sent(&mut self, key: WatcherKey, batch: &Batch) {
        self.watchers[key.index()].had_events = true;
        self.count_sent(batch.count());
    }

    fn pull_streamed(
        &mut self,
        key: WatcherKey,
        revision: Revision,
        header: Revision,
        size: Option<EventsSize>,
        mvcc: &Mvcc,
    ) -> Pull {
        let compacted = self.compacted_for(revision, mvcc);
        let watcher = &mut self.watchers[key.index()];
        watcher.had_events = true;
        let group = &mut self.groups[watcher.group()];
        let span = group.span_of(revision, self.published, mvcc);
        let events = StreamedEvents::new(group.spec.clone(), revision, compacted, span);
        Pull::Streamed { header, events, size }
    }

    /// Adds events sent from a [`StreamedEvents`] to [`Hub::events_sent`].
    pub fn count_sent(&mut self, events: usize) {
        self.events_sent += events as u64;
    }

    /// Checks WH2, WH3, WH4 and the memory budget of the rings, for all groups and watchers.
    pub fn check(&self) {
        let rings_bytes: usize = self.groups.iter().map(|(_, group)| group.ring_bytes).sum();
        assert_eq!(self.rings_bytes, rings_bytes);
        let budgets = if self.round.touched.is_empty() { 1 } else { 3 };
        assert!(rings_bytes <= budgets * WATCH_RINGS_BYTES_MAX, "rings hold {rings_bytes} bytes");
        let mut counts = vec![(0, 0); self.groups.capacity()];
        for (_, watcher) in &self.watchers {
            let (idle, dirty) = &mut counts[watcher.group()];
            *(if watcher.dirty { dirty } else { idle }) += 1;
        }
        for (id, group) in &self.groups {
            assert_eq!((group.idle.len(), group.dirty), counts[id]);
            let mut last = Revision(i64::MIN);
            for batch in &group.ring {
                assert!(batch.last > last, "ring of group {id} is not increasing");
                assert!(batch.last >= group.ring_from, "ring of group {id} starts too late");
                last = batch.last;
            }
            if group.touched.is_none() {
                assert!(last <= self.published, "group {id} is ahead of what was published");
                assert!(group.open_batch.is_none(), "group {id} has an unsealed batch");
            } else {
                assert!(!self.round.touched.is_empty(), "group {id} was not woken");
            }
            for (place, key) in (0..).zip(&group.idle) {
                let watcher = &self.watchers[key.index()];
                assert_eq!((watcher.group(), watcher.place, watcher.dirty), (id, place, false));
                if watcher.start <= self.published && group.touched.is_none() {
                    assert!(watcher.next > last, "idle watcher {key:?} has not seen {last}");
                }
            }
        }
    }
}

impl Spec {
    /// The memory of a group with this spec, without its ring, in bytes.
    #[must_use]
    pub fn group_bytes(&self) -> usize {
        let end_bytes = if let End::Before(end) = &self.range.end { end.len() } else { 0 };
        WATCH_GROUP_BYTES + self.range.start.len() + end_bytes
    }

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

impl WatcherKey {
    fn index(self) -> usize {
        self.0 as usize
    }
}

impl Watcher {
    fn group(&self) -> usize {
        self.group as usize
    }
}

fn to_u32(count: usize) -> u32 {
    u32::try_from(count).expect("memory runs out before 2^32 watchers")
}
