//! The watchers of one stream: their ids, their entries in the hub and their memory charge.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use ringbolt_engine::Revision;
use ringbolt_engine::mvcc::KeyRange;
use ringbolt_engine::watch::{DirtyQueue, Hub, Spec, WatcherKey};
use ringbolt_io::Io;

use super::cache::CacheWatcher;
use super::clients::Holding;
use crate::api::services::Keyspace;
use crate::budget::{BudgetShare, Charge, Owner};
use crate::limits::{ENDED_WATCHERS_MAX, WATCHER_BYTES, WATCHERS_PER_STEP};

/// What a stream keeps of a watcher. The rest is in the hub.
struct Watcher {
    key: WatcherKey,
    options: Options,
}

/// The options of a watcher that affect only its responses.
#[derive(Clone, Copy)]
pub(super) struct Options {
    pub progress_notify: bool,
    pub fragment: bool,
}

/// The watchers of a stream. Dropping this removes them from the hub, however the task ends.
pub(super) struct Watchers {
    hub: Rc<RefCell<Hub>>,
    share: Rc<BudgetShare>,
    dirty: Rc<DirtyQueue>,
    by_id: BTreeMap<i64, Watcher>,
    /// The ids of watchers that a compaction canceled. They stay in use until the client cancels.
    compacted_ids: BTreeSet<i64>,
    next_id: i64,
    /// The newest watcher that may belong to kube-apiserver's watch cache. An apiserver has one
    /// such watcher per connection.
    cache: Option<Rc<CacheWatcher>>,
    charge: Charge,
    pub(super) holding: Holding,
}

impl Watchers {
    pub(super) fn new(keyspace: &Keyspace, dirty: Rc<DirtyQueue>, holding: Holding) -> Watchers {
        Watchers {
            hub: keyspace.hub.clone(),
            share: keyspace.share.clone(),
            dirty,
            by_id: BTreeMap::new(),
            compacted_ids: BTreeSet::new(),
            next_id: 0,
            cache: None,
            charge: Charge::new(&keyspace.share, Owner::Watchers, 0),
            holding,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Whether the memory budget has room for another watcher of this client.
    pub(super) fn admits_another(&self) -> bool {
        self.holding.admits_watcher()
    }

    pub(super) fn is_taken(&self, id: i64) -> bool {
        self.by_id.contains_key(&id) || self.compacted_ids.contains(&id)
    }

    /// Ids count up from 0 and skip those in use. An id below the counter is never generated again.
    pub(super) fn next_free_id(&mut self) -> i64 {
        while self.is_taken(self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// The id and the options of a watcher that the hub has just returned.
    pub(super) fn of_key(&self, key: WatcherKey) -> (i64, Options) {
        let id = self.hub.borrow().id(key);
        (id, self.by_id.get(&id).expect("only live watchers are pulled").options)
    }

    /// Calls `check` with the range of each watcher, until it fails.
    pub(super) fn try_for_each_range<E>(
        &self,
        check: impl Fn(&KeyRange) -> Result<(), E>,
    ) -> Result<(), E> {
        let hub = self.hub.borrow();
        self.by_id.values().try_for_each(|watcher| check(&hub.spec(watcher.key).range))
    }

    pub(super) fn create(
        &mut self,
        id: i64,
        spec: Spec,
        start: Option<Revision>,
        options: Options,
    ) {
        let weight_bytes = weight_bytes(&spec);
        let key = self.change_hub(|hub| hub.create(&self.dirty, id, spec, start));
        self.by_id.insert(id, Watcher { key, options });
        self.update_charge();
        self.holding.add(weight_bytes);
        if options.progress_notify {
            let hub = self.hub.borrow();
            let base = start.map_or(hub.applied(), |start| Revision(start.0 - 1));
            if let Some(cache) = CacheWatcher::new(&hub, key, &self.dirty, base) {
                self.holding.set_cache(self.cache.insert(Rc::new(cache)));
            }
        }
    }

    /// Removes a watcher and frees its id. Returns false if the id is not in use.
    pub(super) fn cancel(&mut self, id: i64) -> bool {
        let Some(watcher) = self.by_id.remove(&id) else { return self.compacted_ids.remove(&id) };
        self.remove_from_hub(watcher.key);
        self.update_charge();
        true
    }

    /// Removes the watcher with this id, if there is one, and keeps the id in use.
    pub(super) fn end_by_compaction(&mut self, id: i64) {
        self.cancel(id);
        self.compacted_ids.insert(id);
        if self.compacted_ids.len() > ENDED_WATCHERS_MAX {
            self.compacted_ids.pop_first();
        }
    }

    /// Removes all watchers in steps, so that a million of them do not stall the shard.
    pub(super) async fn clear(&mut self, io: &Io) {
        while self.remove_some(WATCHERS_PER_STEP) {
            io.defer().await;
        }
    }

    /// Removes up to `count` watchers. Returns true if more remain.
    fn remove_some(&mut self, count: usize) -> bool {
        for _ in 0..count {
            let Some((_, watcher)) = self.by_id.pop_first() else { break };
            self.remove_from_hub(watcher.key);
        }
        self.update_charge();
        !self.is_empty()
    }

    /// One step of a round of periodic progress, which continues with the ids above `after`.
    /// Returns the notifications that are due, and the `after` of the next step if there is one.
    pub(super) fn periodic_progress(
        &self,
        after: Option<i64>,
    ) -> (Vec<(i64, Revision)>, Option<i64>) {
        let mut hub = self.hub.borrow_mut();
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = self.by_id.range((from, Bound::Unbounded));
        let (mut due, mut last) = (Vec::new(), None);
        for (id, watcher) in rest.by_ref().take(WATCHERS_PER_STEP) {
            if watcher.options.progress_notify {
                due.extend(hub.periodic_progress(watcher.key).map(|revision| (*id, revision)));
            }
            last = Some(*id);
        }
        (due, rest.next().and(last))
    }

    /// A revision that all watchers have reached, or `None` if one is behind.
    pub(super) fn requested_progress(&self) -> Option<Revision> {
        self.hub.borrow().requested_progress(self.by_id.values().map(|watcher| watcher.key))
    }

    /// Whether a watch cache waits for a progress notification.
    pub(super) fn is_cache_waiting(&self) -> bool {
        self.cache.as_ref().is_some_and(|cache| cache.is_waiting())
    }

    /// The watch id and the revision of that notification, once it may be sent.
    pub(super) fn take_cache_progress(&self) -> Option<(i64, Revision)> {
        let cache = self.cache.as_ref().filter(|cache| cache.is_waiting())?;
        Some((cache.id, cache.take_progress(&self.hub.borrow())?))
    }

    fn remove_from_hub(&mut self, key: WatcherKey) {
        self.cache.take_if(|cache| cache.key == key);
        self.holding.subtract(weight_bytes(self.hub.borrow().spec(key)));
        self.change_hub(|hub| hub.cancel(key));
    }

    /// Runs `change` and charges the ranges that it adds or removes. A range is charged once,
    /// however many streams watch it.
    fn change_hub<T>(&self, change: impl FnOnce(&mut Hub) -> T) -> T {
        let mut hub = self.hub.borrow_mut();
        let before = hub.groups_bytes();
        let result = change(&mut hub);
        self.share.recharge(Owner::Watchers, before, hub.groups_bytes());
        result
    }

    fn update_charge(&mut self) {
        self.charge.set(self.by_id.len() * WATCHER_BYTES);
    }
}

/// The memory of a watcher that has its range to itself.
fn weight_bytes(spec: &Spec) -> usize {
    WATCHER_BYTES + spec.group_bytes()
}

impl Drop for Watchers {
    fn drop(&mut self) {
        self.remove_some(usize::MAX);
    }
}
