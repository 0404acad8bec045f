//! Large requests and results wait for room in the budget.
//!
//! - BU1 A reservation covers the whole request or result, so one that has begun can always finish.
//! - BU2 Reservations are granted, smallest first, while `Fill::fits_reservation` allows it.
//! - BU3 Beyond that, the process has one *overdraft* for requests and one for results: a
//!   reservation that is granted although the budget has no room. It goes to the oldest waiter of
//!   all shards, whatever its size, so no call waits for ever. There are two because a call holds
//!   its request while it waits for its result.
//! - BU4 The holder of a reservation must keep up a [`Pace`], or it loses the reservation.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringbolt_io::local::{Notify, Promise, receipt};
use ringbolt_io::{Io, MonoTime};

use super::{BudgetShare, Charge, Owner};
use crate::limits::{
    BUDGET_POLL_INTERVAL, OVERDRAFT_DIVISOR, PACE_BYTES_MIN, PACE_INTERVAL, RESPONSE_EXEMPT_BYTES,
    TINY_RESULT_BYTES,
};

/// What a reservation is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// A request message that has yet to arrive.
    Request = 0,
    /// The key-values of a response that has yet to be read from the store.
    Result = 1,
}

/// The overdraft of one [`Need`], and who is waiting for it.
#[derive(Debug, Default)]
pub(super) struct Overdraft(Mutex<OverdraftState>);

#[derive(Debug, Default)]
struct OverdraftState {
    is_taken: bool,
    /// Since when the oldest waiter of each share has waited.
    oldest: BTreeMap<usize, MonoTime>,
}

impl Overdraft {
    fn lock(&self) -> MutexGuard<'_, OverdraftState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The waiters of one share for one [`Need`]. A task serves it while it is not empty.
#[derive(Default)]
pub(super) struct Queue {
    /// By ticket, with the size and the start of the wait.
    by_age: RefCell<BTreeMap<u64, (usize, MonoTime)>>,
    by_size: RefCell<BTreeMap<(usize, u64), Promise<Charge>>>,
    last_ticket: Cell<u64>,
    is_served: Cell<bool>,
    changed: Notify,
}

impl Queue {
    pub(super) fn wake(&self) {
        self.changed.notify();
    }

    fn remove(&self, ticket: u64) -> Option<Promise<Charge>> {
        let (bytes, _) = self.by_age.borrow_mut().remove(&ticket)?;
        self.by_size.borrow_mut().remove(&(bytes, ticket))
    }

    fn oldest(&self) -> Option<(u64, (usize, MonoTime))> {
        self.by_age.borrow().first_key_value().map(|(ticket, waiter)| (*ticket, *waiter))
    }

    fn smallest(&self) -> Option<(usize, u64)> {
        self.by_size.borrow().keys().next().copied()
    }
}

/// A place in a [`Queue`], which is given up on drop.
struct Place<'a>(&'a Queue, u64);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.remove(self.1);
    }
}

/// Counts as a result that waits for memory, until it is dropped.
pub struct WaitingResponses<'a>(&'a BudgetShare);

impl Drop for WaitingResponses<'_> {
    fn drop(&mut self) {
        self.0.budget.response_queues.fetch_sub(1, Ordering::Relaxed);
    }
}

impl BudgetShare {
    /// Charges `bytes` to the calls if there is room for them (BU2). Up to `RESPONSE_EXEMPT_BYTES`
    /// there always is.
    #[inline]
    #[must_use]
    pub fn try_reserve(self: &Rc<Self>, bytes: usize) -> Option<Charge> {
        if bytes <= RESPONSE_EXEMPT_BYTES {
            return Some(Charge::new(self, Owner::Calls, bytes));
        }
        let fits = |uncharged_bytes| self.fill().fits_reservation(bytes, uncharged_bytes);
        // Check again after charging, in case another shard has passed the first check at the same
        // time.
        fits(bytes).then(|| Charge::new(self, Owner::Calls, bytes)).filter(|_| fits(0))
    }

    /// Like [`BudgetShare::try_reserve`], for a result. Results are not charged to a connection, so
    /// no per-connection limit bounds the number of small ones. Once calls fill the budget, small
    /// results therefore have to wait too, except for tiny ones.
    #[inline]
    #[must_use]
    pub fn try_reserve_result(self: &Rc<Self>, bytes: usize) -> Option<Charge> {
        if bytes > TINY_RESULT_BYTES && self.are_calls_excessive() {
            return None;
        }
        self.try_reserve(bytes)
    }

    fn try_reserve_for(self: &Rc<Self>, need: Need, bytes: usize) -> Option<Charge> {
        match need {
            Need::Request => self.try_reserve(bytes),
            Need::Result => self.try_reserve_result(bytes),
        }
    }

    /// Charges `bytes` to the calls as the overdraft, which needs no room (BU3). Fails if the
    /// overdraft is taken, or if another caller has been waiting since before `since`.
    #[must_use]
    pub fn try_overdraw(
        self: &Rc<Self>,
        need: Need,
        bytes: usize,
        since: MonoTime,
    ) -> Option<Charge> {
        {
            let mut overdraft = self.budget.overdrafts[need as usize].lock();
            if overdraft.is_taken || overdraft.oldest.values().any(|other| *other < since) {
                return None;
            }
            overdraft.is_taken = true;
        }
        self.overdraft_bytes_max[need as usize].set(self.bytes() / OVERDRAFT_DIVISOR);
        let (share, owner) = (self.clone(), Owner::Calls);
        let mut charge = Charge { share, owner, overdraft: Some(need), bytes: 0 };
        charge.set(bytes);
        Some(charge)
    }

    /// Waits until `bytes` can be charged to the calls. Dropping the future ends the wait.
    pub async fn reserve(self: &Rc<Self>, io: &Io, need: Need, bytes: usize) -> Charge {
        if let Some(charge) = self.try_reserve_for(need, bytes) {
            return charge;
        }
        let (queue, (promise, granted)) = (&self.queues[need as usize], receipt());
        queue.last_ticket.update(|ticket| ticket + 1);
        let place = Place(queue, queue.last_ticket.get());
        queue.by_age.borrow_mut().insert(place.1, (bytes, io.now()));
        queue.by_size.borrow_mut().insert((bytes, place.1), promise);
        if !queue.is_served.replace(true) {
            io.spawn("budget-queue", self.clone().serve(io.clone(), need));
        }
        granted.await.expect("only its waiter takes an unfulfilled promise from the queue")
    }

    /// Whether a request or result of any shard has waited for `PACE_INTERVAL` or longer.
    #[must_use]
    pub fn is_starved(&self, now: MonoTime) -> bool {
        self.budget.overdrafts.iter().any(|overdraft| {
            overdraft.lock().oldest.values().any(|since| *since + PACE_INTERVAL <= now)
        })
    }

    /// Whether a result of any shard waits for memory.
    #[must_use]
    pub fn has_waiting_result(&self) -> bool {
        self.budget.response_queues.load(Ordering::Relaxed) > 0
            || !self.budget.overdrafts[Need::Result as usize].lock().oldest.is_empty()
    }

    /// Records that responses wait for [`BudgetShare::has_output_room`].
    #[must_use]
    pub fn note_waiting_responses(&self) -> WaitingResponses<'_> {
        self.budget.response_queues.fetch_add(1, Ordering::Relaxed);
        WaitingResponses(self)
    }

    pub(super) fn end_overdraft(&self, need: Need) {
        self.budget.overdrafts[need as usize].lock().is_taken = false;
        self.queues[need as usize].wake();
    }

    /// Grants reservations until no call waits. Memory that other shards free is found by polling.
    async fn serve(self: Rc<Self>, io: Io, need: Need) {
        let queue = &self.queues[need as usize];
        let grant = |ticket, charge| queue.remove(ticket).map(|promise| promise.fulfil(charge));
        loop {
            while let Some((bytes, ticket)) = queue.smallest()
                && let Some(charge) = self.try_reserve_for(need, bytes)
            {
                grant(ticket, charge);
            }
            self.publish_oldest(need);
            let Some((ticket, (bytes, since))) = queue.oldest() else {
                return queue.is_served.set(false);
            };
            if let Some(charge) = self.try_overdraw(need, bytes, since) {
                grant(ticket, charge);
            } else {
                io.timeout(BUDGET_POLL_INTERVAL, queue.changed.notified()).await;
            }
        }
    }

    fn publish_oldest(&self, need: Need) {
        let mut overdraft = self.budget.overdrafts[need as usize].lock();
        match self.queues[need as usize].oldest() {
            Some((_, (_, since))) => overdraft.oldest.insert(self.id, since),
            None => overdraft.oldest.remove(&self.id),
        };
    }
}

/// Tells whether a client sends its request, or reads its result, fast enough to keep its
/// reservation (BU4).
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    due: MonoTime,
    position: usize,
}

impl Pace {
    /// Starts at `position`, a count of the bytes that were transferred or are left.
    #[must_use]
    pub fn new(now: MonoTime, position: usize) -> Pace {
        Pace { due: now + PACE_INTERVAL, position }
    }

    /// When the current interval ends.
    #[must_use]
    pub fn due(&self) -> MonoTime {
        self.due
    }

    /// Whether an interval has ended with too little progress. If one has ended, the next begins.
    pub fn is_too_slow(&mut self, now: MonoTime, position: usize) -> bool {
        now >= self.due && {
            let before = std::mem::replace(self, Pace::new(now, position));
            before.position.abs_diff(position) < PACE_BYTES_MIN
        }
    }
}
