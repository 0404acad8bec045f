//! The tasks beside the turn: each is named, owned by the replica and ended by `close`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ringbolt_io::MonoTime;
use ringbolt_io::local::{Notify, Promise, receipt};

use super::Replica;
use super::time_slice::TimeSlice;
use crate::error::Reason;
use crate::limits::{
    COMPACTION_BLOCKED_POLL_INTERVAL, COMPACTION_STEPS, COMPACTION_STEPS_PER_SLICE_MAX, IDLE_TICKS,
    LEASE_REVOKES_INTERVAL, LEASE_TICK, REVISIONS_RESERVED_BLOCK,
};
use crate::state::RemovalStatus;
use crate::types::Revision;

impl Replica {
    /// Starts every task.
    pub(super) fn spawn_tasks(self: &Rc<Self>) {
        let io = &self.io;
        let tasks = [
            io.spawn("replica", self.clone().run()),
            io.spawn("replica-ticks", self.clone().keep_ticking()),
            io.spawn("replica-leases", self.clone().end_leases()),
            io.spawn("replica-lease-clock", self.clone().keep_lease_time()),
            io.spawn("replica-revisions", self.clone().reserve_revisions()),
            io.spawn("replica-compaction", self.clone().remove_history()),
            io.spawn("replica-checkpoints", self.clone().write_checkpoints()),
        ];
        self.handles.borrow_mut().extend(tasks);
    }

    /// The replica's own task: a turn whenever the bell was rung. Whoever rings wakes it behind
    /// everything that is ready already, so a turn serves all of it.
    async fn run(self: Rc<Self>) {
        loop {
            self.notify.notified().await;
            if self.lifecycle.has_failed() {
                return;
            }
            if self.turn() {
                // Its bell rings already: without this the rest would follow at once.
                self.io.yield_foreground().await;
            }
        }
    }

    /// Ticks of consensus, and the end of what waits too long. A sole voter that leads needs no
    /// ticks: nobody else could lead.
    async fn keep_ticking(self: Rc<Self>) {
        loop {
            let view = self.view.get();
            let alone = view.sole_voter && view.is_leader;
            let interval = self.config.heartbeat_interval;
            let wait = if alone { interval * IDLE_TICKS } else { interval };
            self.io.sleep(wait).await;
            if !alone {
                self.core.borrow_mut().ticks += 1;
                self.notify.notify();
            }
            self.expire();
        }
    }

    /// Ends what waits for longer than a request may.
    fn expire(&self) {
        let now = self.io.now();
        let age = now.since(MonoTime::default());
        let timeout = self.config.request_timeout();
        if age > timeout {
            let since = MonoTime::default() + (age - timeout);
            // Go's client takes a deadline for a moment's trouble, and sends the call again.
            let is_full = self.core.borrow().wal.as_ref().is_some_and(|log| !log.admits_write(0));
            let why = if is_full { Reason::NoSpace } else { Reason::DeadlineExceeded };
            self.proposals.borrow_mut().expire(now, since, why);
            self.reads.borrow_mut().expire(since);
        }
    }

    /// Looks at the clock of leases, whatever their end waits for.
    async fn keep_lease_time(self: Rc<Self>) {
        loop {
            self.lease_now();
            self.io.sleep(LEASE_TICK).await;
        }
    }

    /// Proposes the end of leases whose time has passed.
    async fn end_leases(self: Rc<Self>) {
        let answered = Rc::new(Notify::default());
        loop {
            self.io.sleep(LEASE_TICK).await;
            // All that ended together go together, a few at a time: others have their turn between.
            while self.leases_due() {
                let mut next = self.io.now() + LEASE_REVOKES_INTERVAL;
                while self.propose_revocations(&answered) {
                    answered.notified().await;
                    self.io.sleep_until(next).await;
                    next = self.io.now() + LEASE_REVOKES_INTERVAL;
                }
            }
        }
    }

    /// Fills the window of revocations; true while some lease still waits for its place in it.
    fn propose_revocations(self: &Rc<Self>, answered: &Rc<Notify>) -> bool {
        let again = self.proposals.borrow().regranted_leases();
        while let Some((id, command)) = self.next_revocation(&again) {
            match self.submit_own(command) {
                Ok(receipt) => {
                    let (replica, answered) = (self.clone(), answered.clone());
                    self.io.spawn("replica-revoke", async move {
                        // Whatever the answer: a lease that is still there comes due again.
                        let _ = receipt.await;
                        replica.revoked(id);
                        answered.notify();
                    });
                }
                Err(_) => self.revoked(id),
            }
        }
        self.revocations_wait()
    }

    /// R5: keeps a block of revisions reserved ahead of what is given out.
    async fn reserve_revisions(self: Rc<Self>) {
        loop {
            self.ceiling_low.notified().await;
            let Some(log) = self.core.borrow().wal.clone() else { return };
            let revision = self.state.borrow().mvcc.revision();
            // A failure shows in the next turn too, which stops the member.
            let _ = log.reserve_revisions(ahead_of(revision)).await;
            self.notify.notify();
        }
    }

    /// Removes compacted history in slices that never hold the shard for long.
    async fn remove_history(self: Rc<Self>) {
        let parts_max = COMPACTION_STEPS_PER_SLICE_MAX / COMPACTION_STEPS;
        let mut portion = None;
        loop {
            self.compaction.bell.notified().await;
            // One that a checkpoint held back goes on as before: it has been patient already.
            let (turns, begun) = portion.get_or_insert_with(|| {
                let now = self.io.now();
                (TimeSlice::new(now, parts_max), now)
            });
            loop {
                if self.compaction.is_awaited() {
                    turns.boost();
                }
                turns.begin(self.io.now());
                match self.remove_slice(turns) {
                    RemovalStatus::Done => break,
                    RemovalStatus::Blocked => self.io.sleep(COMPACTION_BLOCKED_POLL_INTERVAL).await,
                    RemovalStatus::More => self.io.yield_background().await,
                }
            }
            if !self.compaction.paused.get() {
                self.compaction.finish();
                self.checkpoints.look();
                self.tell_removal(*begun);
                portion = None;
            }
        }
    }

    /// Source: etcd's line after each compaction.
    fn tell_removal(&self, begun: MonoTime) {
        let (state, took) = (self.state.borrow(), self.io.now().since(begun));
        tracing::info!(
            "compact-revision" = state.mvcc.compacted().0,
            ?took,
            "current-db-size-bytes" = state.mvcc.size_bytes(),
            "finished scheduled compaction"
        );
    }

    /// One slice.
    fn remove_slice(&self, portion: &mut TimeSlice) -> RemovalStatus {
        let start = self.io.now();
        let mut state = self.state.borrow_mut();
        loop {
            let removal = state.compact_slice(COMPACTION_STEPS, start);
            if portion.is_over(self.io.now()) || removal != RemovalStatus::More {
                return removal;
            }
        }
    }
}

/// What must be reserved when the store is at `revision`.
pub(super) fn ahead_of(revision: Revision) -> Revision {
    Revision(revision.0.saturating_add(REVISIONS_RESERVED_BLOCK))
}

/// Whether history is being removed, and who waits for its end.
#[derive(Default)]
pub(super) struct Compaction {
    bell: Notify,
    /// While it is: the largest size of the state at one of its compactions.
    bytes_before: Cell<Option<u64>>,
    /// A checkpoint streams: removal goes on when it is done.
    paused: Cell<bool>,
    waiters: RefCell<Vec<Promise<()>>>,
}

impl Compaction {
    /// There is history to remove from a state of `bytes`.
    pub(super) fn start(&self, bytes: u64) {
        self.bytes_before.set(self.bytes_before().max(Some(bytes)));
        self.bell.notify();
    }

    /// The size of the state before the removal that goes on; `None` when none does.
    pub(super) fn bytes_before(&self) -> Option<u64> {
        self.bytes_before.get()
    }

    /// Holds removal back, or lets it go on.
    pub(super) fn pause(&self, paused: bool) {
        self.paused.set(paused);
        if !paused && self.bytes_before().is_some() {
            self.bell.notify();
        }
    }

    /// Whether somebody waits for the end still.
    fn is_awaited(&self) -> bool {
        let mut waiters = self.waiters.borrow_mut();
        while waiters.pop_if(|last| !last.is_awaited()).is_some() {}
        !waiters.is_empty()
    }

    fn finish(&self) {
        self.bytes_before.set(None);
        for waiter in std::mem::take(&mut *self.waiters.borrow_mut()) {
            waiter.fulfil(());
        }
    }

    /// Waits until nothing is left to remove.
    pub(super) async fn idle(&self) {
        if self.bytes_before().is_none() {
            return;
        }
        let (promise, done) = receipt();
        {
            let mut waiters = self.waiters.borrow_mut();
            if waiters.len() == waiters.capacity() {
                // Removal may be held back for long, and clients that give up ask again.
                waiters.retain(Promise::is_awaited);
            }
            waiters.push(promise);
        }
        done.await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    /// Clients that gave up their wait for a compaction kept their places until its end, and it
    /// hurried for them at the cost of everybody else.
    #[test]
    fn nobody_hurries_for_those_who_have_gone() {
        let compaction = Compaction::default();
        compaction.start(0);
        let mut context = Context::from_waker(Waker::noop());
        let mut stays = pin!(compaction.idle());
        assert!(stays.as_mut().poll(&mut context).is_pending());
        for _ in 0..1000 {
            assert!(pin!(compaction.idle()).poll(&mut context).is_pending());
            assert!(compaction.waiters.borrow().len() < 10);
        }
        assert!(compaction.is_awaited());
        compaction.finish();
        assert!(stays.poll(&mut context).is_ready());
        compaction.start(0);
        assert!(pin!(compaction.idle()).poll(&mut context).is_pending());
        assert!(!compaction.is_awaited());
    }
}
