//! Physical compaction: removes compacted history from the state in the background.
//!
//! Freeing all old versions at once would block the shard. So a Compact command only advances the
//! compacted revision, and the compactor then frees the versions in time slices. That work is
//! called a *removal*. The compactor assumes that compactions come at regular intervals. While
//! clients are writing, it paces the removal to finish halfway to the next compaction.
//!
//! A removal waits for readers that have pinned the old versions, unless writes need the space
//! (`fullness::Relief`). The compactor changes only the state that it is given.
//!
//! Invariant CO1: a removal does not finish while a checkpoint has paused it.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ringbolt_io::local::{Notify, Promise};
use ringbolt_io::{Io, MonoTime};

use super::time_slice::{Fraction, Pace, TimeSlice};
use super::{Observation, add_waiter};
use crate::limits::{
    COMPACTION_BLOCKED_POLL_INTERVAL, COMPACTION_STEPS, COMPACTION_STEPS_PER_SLICE_MAX,
    REMOVAL_TIME_MAX,
};
use crate::state::{RemovalStatus, State};
use crate::types::Revision;

/// Tracks the removal in progress and the callers that wait for it to finish.
#[derive(Default)]
pub(super) struct Compactor {
    work: Notify,
    /// During a removal, the largest state size passed to `start`.
    bytes_before: Cell<Option<u64>>,
    /// Set while a checkpoint is being exported.
    is_paused: Cell<bool>,
    /// The newest compaction that `used_time` has seen, when, and the time allowed for its removal.
    schedule: Cell<Option<(Revision, MonoTime, Duration)>>,
    waiters: RefCell<Vec<Promise<()>>>,
}

/// Keeps history removal paused until it is dropped.
pub(super) struct Paused<'a> {
    compactor: &'a Compactor,
    state: &'a RefCell<State>,
}

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.compactor.is_paused.set(false);
        self.state.borrow_mut().mvcc.pause_removal(false);
        if self.compactor.bytes_before().is_some() {
            self.compactor.work.notify();
        }
    }
}

impl Compactor {
    /// Schedules a removal. `state_bytes` is the current size of the state.
    pub(super) fn start(&self, state_bytes: u64) {
        self.bytes_before.set(self.bytes_before().max(Some(state_bytes)));
        self.work.notify();
    }

    /// Called after writes. Wakes a removal that is blocked by readers if space is getting short,
    /// because writes can use it up faster than the removal polls.
    #[inline]
    pub(super) fn on_applied(&self, state: &State) {
        if self.is_needed(state) && state.mvcc.removal_is_blocked() {
            self.work.notify();
        }
    }

    /// The size of the state before the removal in progress; `None` if there is none.
    pub(super) fn bytes_before(&self) -> Option<u64> {
        self.bytes_before.get()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.get()
    }

    /// Pauses removal for a checkpoint. Meanwhile it is not reported as finished.
    pub(super) fn pause<'a>(&'a self, state: &'a RefCell<State>) -> Paused<'a> {
        assert!(!self.is_paused.replace(true), "one checkpoint is written at a time");
        state.borrow_mut().mvcc.pause_removal(true);
        Paused { compactor: self, state }
    }

    /// Waits until no compacted history is left to remove.
    pub(super) async fn idle(&self) {
        if self.bytes_before().is_none() {
            return;
        }
        let done = add_waiter(&mut self.waiters.borrow_mut());
        done.await;
    }

    /// Waits for a removal to be scheduled and runs it to completion. While readers or a checkpoint
    /// hold it up, it calls `make_room`, which returns true if the removal should try again at
    /// once.
    pub(super) async fn run_once(
        &self,
        io: &Io,
        state: &RefCell<State>,
        is_disk_short: impl Fn() -> bool,
        make_room: impl Fn() -> bool,
        observe: impl Fn(Observation),
    ) {
        self.work.notified().await;
        let started = io.now();
        let mut slice = TimeSlice::new(started, COMPACTION_STEPS_PER_SLICE_MAX / COMPACTION_STEPS);
        loop {
            let now = io.now();
            let used = self.used_time(now, &state.borrow());
            let status = remove_slice(io, &mut state.borrow_mut(), &mut slice);
            observe(Observation::CompactionSlice(io.now().since(now)));
            match status {
                RemovalStatus::More => {
                    let pace = self.pace(&state.borrow(), used, is_disk_short());
                    let applied = state.borrow().applied();
                    slice.next(io, pace, applied).await;
                }
                RemovalStatus::Done if !self.is_paused.get() => break,
                _ if make_room() => io.yield_foreground().await,
                _ => _ = io.timeout(COMPACTION_BLOCKED_POLL_INTERVAL, self.work.notified()).await,
            }
        }
        self.finish();
        let (state, took) = (state.borrow(), io.now().since(started));
        observe(Observation::Compacted { took, at: io.wall() });
        // etcd logs the same line after each compaction.
        tracing::info!(
            "compact-revision" = state.mvcc.compacted().0,
            ?took,
            "current-db-size-bytes" = state.db_size_bytes(),
            "finished scheduled compaction"
        );
    }

    /// Whether a removal is in progress whose memory or quota is needed soon.
    pub(super) fn is_needed(&self, state: &State) -> bool {
        self.bytes_before().is_some()
            && (state.mvcc.is_removal_hurried() || state.nears_quota() || state.alarms.no_space())
    }

    /// The fraction of the time until the removal's deadline that has passed. Each compaction sets
    /// a new deadline.
    fn used_time(&self, now: MonoTime, state: &State) -> Fraction {
        let compacted = state.mvcc.compacted();
        let (since, allowed) = match self.schedule.get() {
            Some((seen, since, allowed)) if seen == compacted => (since, allowed),
            Some((_, last, _)) => (now, (now.since(last) / 2).min(REMOVAL_TIME_MAX)),
            None => (now, REMOVAL_TIME_MAX),
        };
        self.schedule.set(Some((compacted, since, allowed)));
        Fraction::of_time(now.since(since), allowed)
    }

    fn pace(&self, state: &State, used: Fraction, is_disk_short: bool) -> Pace {
        match state.mvcc.removal_progress() {
            _ if self.is_awaited() || state.mvcc.is_removal_hurried() => Pace::Urgent,
            // The next compaction has arrived before this removal was done.
            None => Pace::Urgent,
            Some(_) if is_disk_short || self.is_needed(state) => Pace::Eager,
            Some((done, all)) => Pace::Deadline { done: Fraction::of(done, all), used },
        }
    }

    /// Whether any caller of `idle` is still waiting.
    pub(super) fn is_awaited(&self) -> bool {
        let mut waiters = self.waiters.borrow_mut();
        while waiters.pop_if(|last| !last.is_awaited()).is_some() {}
        !waiters.is_empty()
    }

    fn finish(&self) {
        assert!(!self.is_paused(), "CO1: history may be left");
        self.bytes_before.set(None);
        self.waiters.take().into_iter().for_each(|waiter| waiter.fulfil(()));
    }
}

fn remove_slice(io: &Io, state: &mut State, slice: &mut TimeSlice) -> RemovalStatus {
    let start = io.now();
    loop {
        let status = state.compact_slice(COMPACTION_STEPS, start);
        if slice.is_over(io.now()) || status != RemovalStatus::More {
            return status;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    /// Cancelled waiters must neither accumulate nor keep the removal's priority boosted, which
    /// would slow down client requests for no reason.
    #[test]
    fn cancelled_waiters_do_not_boost_the_removal() {
        let compactor = Compactor::default();
        compactor.start(0);
        let mut context = Context::from_waker(Waker::noop());
        let mut stays = pin!(compactor.idle());
        assert!(stays.as_mut().poll(&mut context).is_pending());
        for _ in 0..1000 {
            assert!(pin!(compactor.idle()).poll(&mut context).is_pending());
            assert!(compactor.waiters.borrow().len() < 10);
        }
        assert!(compactor.is_awaited());
        compactor.finish();
        assert!(stays.poll(&mut context).is_ready());
        compactor.start(0);
        assert!(pin!(compactor.idle()).poll(&mut context).is_pending());
        assert!(!compactor.is_awaited());
    }
}
