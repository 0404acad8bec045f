//! Keeps the size of the budget current, and evicts clients before the process is killed for lack
//! of memory.
//!
//! Waiting and shedding cannot free idle connections, watchers or the kernel's buffers. These
//! become too much if the stores grow after the clients came, or if many clients stop reading.
//!
//! - EV1 Eviction begins only if clients exceed what the free memory allows by 1/8, and the process
//!   is measured to be short of memory. `--memory-budget` plays no part. Of a socket's kernel
//!   memory, only the buffered data counts as held. If its fixed size counted too, eviction would
//!   only make room for new connections to fill again.
//! - EV2 [`Occupant`]s of about the same size form a class, and the classes that hold the most in
//!   total are evicted first, a few occupants at a time. So one busy client is not evicted because
//!   of many idle ones, nor the other way round.
//! - EV3 Eviction stops if most of the memory is not held by occupants.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use ringbolt_io::local::Notify;
use ringbolt_io::{Io, MonoTime};
use slab::Slab;

use super::{BudgetShare, policy};
use crate::limits::{
    EVICTION_ROUND_DIVISOR, EVICTION_ROUND_INTERVAL, NEWCOMER_BYTES_MAX, NEWCOMER_TIME_MAX,
    NEWCOMERS_HELD_DIVISOR, RESIZE_GROWTH_DIVISOR, RESIZE_INTERVAL, SOCKET_BYTES,
};

/// What eviction can end as a whole: a connection, or all watchers of a connection.
pub trait Occupant {
    /// About how much memory its eviction would free.
    fn occupied_bytes(&self) -> usize;

    /// Ends it, and records the refusal.
    fn evict(&self);
}

/// The occupants of one [`BudgetShare`]. While there are any, a task monitors the process's memory.
#[derive(Default)]
pub(super) struct Occupants {
    all: RefCell<Slab<Entry>>,
    is_followed: Cell<bool>,
    /// An upper estimate of the memory that this share's clients have added since its sockets were
    /// last measured.
    grown_bytes: Cell<usize>,
    grown: Notify,
}

struct Entry {
    occupant: Weak<dyn Occupant>,
    since: MonoTime,
    evicted: Option<MonoTime>,
}

/// The memory of occupants, by the binary logarithm of their size.
type Classes = BTreeMap<u32, usize>;

/// The size classes of each [`BudgetShare`] that has found the process short of memory, so that all
/// shards choose from the same classes.
#[derive(Default)]
pub(super) struct Census(Mutex<BTreeMap<usize, Classes>>);

impl Census {
    /// Records the classes of a share, and returns those of the process.
    fn update(&self, share: usize, own: Classes) -> Classes {
        let mut shares = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        shares.insert(share, own);
        sum_by_class(shares.values().flatten().map(|(class, bytes)| (*class, *bytes)))
    }
}

fn sum_by_class(sizes: impl Iterator<Item = (u32, usize)>) -> Classes {
    let mut classes = Classes::new();
    sizes.for_each(|(class, bytes)| *classes.entry(class).or_default() += bytes);
    classes
}

/// Keeps an [`Occupant`] known to its share until it is dropped.
pub struct Occupancy {
    share: Rc<BudgetShare>,
    key: usize,
}

impl Drop for Occupancy {
    fn drop(&mut self) {
        self.share.occupants.all.borrow_mut().remove(self.key);
    }
}

impl BudgetShare {
    /// Makes `occupant` a candidate for eviction.
    #[must_use]
    pub fn occupy(self: &Rc<Self>, io: &Io, occupant: Weak<dyn Occupant>) -> Occupancy {
        let entry = Entry { occupant, since: io.now(), evicted: None };
        let key = self.occupants.all.borrow_mut().insert(entry);
        if self.budget.memory.is_some() && !self.occupants.is_followed.replace(true) {
            self.budget.resize();
            io.spawn("budget-size", self.clone().follow_memory(io.clone()));
        }
        Occupancy { share: self.clone(), key }
    }

    /// Notes that memory use may have grown by `bytes`. If it may be growing fast, this triggers an
    /// early check of the memory.
    #[inline]
    pub(super) fn on_growth(&self, bytes: usize) {
        self.occupants.grown_bytes.update(|grown| grown.saturating_add(bytes));
        if self.has_grown() {
            self.occupants.grown.notify();
        }
    }

    fn has_grown(&self) -> bool {
        let allowed = self.budget.allowed_bytes.load(Ordering::Relaxed);
        self.occupants.grown_bytes.get() > allowed / RESIZE_GROWTH_DIVISOR
    }

    async fn follow_memory(self: Rc<Self>, io: Io) {
        let Some(memory) = &self.budget.memory else { return };
        let (mut measured, mut was_short) = (io.now(), false);
        while !self.occupants.all.borrow().is_empty() {
            if self.has_grown() || io.now() >= measured + RESIZE_INTERVAL {
                self.occupants.grown_bytes.set(0);
                self.sockets.measure(&io).await;
                measured = io.now();
            }
            let allowed = self.budget.resize();
            let kernel = self.budget.kernel_bytes.load(Ordering::Relaxed);
            let empty = self.budget.sockets_count.load(Ordering::Relaxed) * SOCKET_BYTES;
            let held = self.budget.charged_bytes() + kernel.saturating_sub(empty);
            let is_short = policy::may_evict(held, allowed) && memory().is_short(kernel);
            let mut interval = policy::resize_interval(held + empty, allowed);
            if is_short {
                // The first round evicts nothing. It only publishes this share's size classes to
                // the other shares.
                self.evict(io.now(), held, if was_short { held - allowed } else { 0 });
                interval = EVICTION_ROUND_INTERVAL;
            } else if was_short {
                self.budget.census.update(self.id, Classes::new());
            }
            was_short = is_short;
            io.timeout(interval, self.occupants.grown.notified()).await;
        }
        self.budget.census.update(self.id, Classes::new());
        self.occupants.is_followed.set(false);
    }

    /// One round of eviction, towards freeing `excess_bytes` of the `held_bytes` that all clients
    /// hold.
    fn evict(&self, now: MonoTime, held_bytes: usize, excess_bytes: usize) {
        let (mut candidates, mut leaving) = (Vec::new(), 0);
        for (key, entry) in self.occupants.all.borrow().iter() {
            let Some(occupant) = entry.occupant.upgrade() else { continue };
            let bytes = occupant.occupied_bytes().max(1);
            // A recent victim counts as memory that is about to be freed, but only for a while,
            // because a client may open new streams before its old ones have gone.
            if entry.evicted.is_some_and(|at| now < at + RESIZE_INTERVAL) {
                leaving += bytes;
            } else if bytes > NEWCOMER_BYTES_MAX || now >= entry.since + NEWCOMER_TIME_MAX {
                candidates.push((bytes, entry.since, key, occupant));
            }
        }
        // Within a class, the newest occupants are evicted first. That would hit a connection that
        // was just opened for one short call, only because many older ones have the same size. So
        // occupants younger than `NEWCOMER_TIME_MAX` are spared, unless they hold much in total.
        let is_new = |since| now < since + NEWCOMER_TIME_MAX;
        let new_bytes: usize = candidates.iter().filter(|it| is_new(it.1)).map(|it| it.0).sum();
        candidates.retain(|it| !is_new(it.1) || new_bytes > held_bytes / NEWCOMERS_HELD_DIVISOR);
        let own = sum_by_class(candidates.iter().map(|(bytes, ..)| (bytes.ilog2(), *bytes)));
        let mut classes = self.budget.census.update(self.id, own);
        if classes.values().sum::<usize>() < held_bytes / 8 {
            return;
        }
        let largest = classes.values().copied().max().unwrap_or(0);
        classes.retain(|_, bytes| *bytes > largest / 2);
        candidates.retain(|(bytes, ..)| classes.contains_key(&bytes.ilog2()));
        candidates.sort_unstable_by_key(|(bytes, since, ..)| Reverse((bytes.ilog2(), *since)));
        let own_bytes = candidates.iter().map(|it| it.0).sum::<usize>().max(1);
        let own_excess = excess_bytes / (classes.values().sum::<usize>() / own_bytes).max(1);
        candidates.truncate(candidates.len().div_ceil(EVICTION_ROUND_DIVISOR));
        for (bytes, _, key, occupant) in candidates {
            if leaving >= own_excess {
                return;
            }
            self.occupants.all.borrow_mut()[key].evicted = Some(now);
            occupant.evict();
            leaving += bytes;
        }
    }
}
