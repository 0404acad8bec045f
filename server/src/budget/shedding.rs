//! When waiting has not lowered the pressure, the clients that hold the most lose their calls.
//!
//! A *holder* is such a client. Each [`BudgetShare`] sheds only its own holders. The shares publish
//! the size of their largest holder, so that none sheds a holder while another shard has one of
//! more than twice the size. Requests whose senders have stalled are shed at any pressure, if other
//! calls wait for memory.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::{Mutex, PoisonError};

use ringbolt_io::Io;
use ringbolt_io::local::Notify;
use slab::Slab;

use super::BudgetShare;
use super::policy::Overload;
use crate::limits::{SHED_IDLE_INTERVAL, SHED_INTERVAL};

/// A client that can be made to give up memory.
pub trait Holder {
    /// The charged bytes that the client can keep occupied for as long as it likes.
    fn held_bytes(&self) -> usize;

    /// Ends the client's largest calls until about `bytes` are freed.
    fn shed(&self, bytes: usize);

    /// Ends the client's large requests that it has stopped sending.
    fn shed_stalled(&self) {}
}

/// The holders of one share. A task checks the pressure while there are any.
#[derive(Default)]
pub(super) struct Holders {
    all: RefCell<Slab<Weak<dyn Holder>>>,
    is_checked: Cell<bool>,
    changed: Notify,
}

impl Holders {
    pub(super) fn wake(&self) {
        self.changed.notify();
    }
}

/// The size of the largest holder of each share that is under pressure.
#[derive(Debug, Default)]
pub(super) struct LargestHolders(Mutex<BTreeMap<usize, usize>>);

impl LargestHolders {
    /// Records the largest holder of a share, and returns the largest of the process.
    fn update(&self, share: usize, bytes: usize) -> usize {
        let mut largest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        largest.insert(share, bytes);
        largest.values().copied().max().unwrap_or(0)
    }
}

/// Keeps a [`Holder`] known to its share until it is dropped.
pub struct Registration {
    share: Rc<BudgetShare>,
    key: usize,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut all = self.share.holders.all.borrow_mut();
        all.remove(self.key);
        if all.is_empty() {
            self.share.holders.wake();
        }
    }
}

impl BudgetShare {
    /// Makes `holder` a candidate for shedding.
    #[must_use]
    pub fn register(self: &Rc<Self>, io: &Io, holder: Weak<dyn Holder>) -> Registration {
        let key = self.holders.all.borrow_mut().insert(holder);
        if !self.holders.is_checked.replace(true) {
            io.spawn("budget-shedding", self.clone().check_pressure(io.clone()));
        }
        Registration { share: self.clone(), key }
    }

    async fn check_pressure(self: Rc<Self>, io: Io) {
        let mut overload = None;
        while !self.holders.all.borrow().is_empty() {
            if self.is_starved(io.now()) {
                self.live_holders().iter().for_each(|holder| holder.shed_stalled());
            }
            let before = overload;
            overload = Overload::after(before, self.fill());
            if let Some(overload) = overload {
                self.shed_above(overload.spared_bytes());
                io.sleep(SHED_INTERVAL).await;
            } else {
                if before.is_some() {
                    self.budget.largest_holders.update(self.id, 0);
                }
                io.timeout(SHED_IDLE_INTERVAL, self.holders.changed.notified()).await;
            }
        }
        self.budget.largest_holders.update(self.id, 0);
        self.holders.is_checked.set(false);
    }

    fn live_holders(&self) -> Vec<Rc<dyn Holder>> {
        self.holders.all.borrow().iter().filter_map(|(_, holder)| holder.upgrade()).collect()
    }

    /// Sheds from the holders of more than `spared_bytes`, largest first, until enough is free.
    fn shed_above(&self, spared_bytes: usize) {
        let sized = self.live_holders().into_iter().map(|holder| (holder.held_bytes(), holder));
        let mut holders: Vec<_> = sized.collect();
        let own_largest = holders.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0);
        let largest = self.budget.largest_holders.update(self.id, own_largest);
        holders.retain(|(bytes, _)| *bytes > spared_bytes && *bytes >= largest / 2);
        holders.sort_by_key(|(bytes, _)| Reverse(*bytes));
        for (bytes, holder) in holders {
            let excess = self.fill().bytes_to_shed();
            if excess == 0 {
                return;
            }
            holder.shed(bytes.min(excess));
        }
    }
}
