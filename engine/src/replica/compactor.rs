//! Physical compaction: removes compacted history from the state in the background.
//!
//! Applying a Compact command only advances the compacted revision. The compactor then frees the
//! old versions in time slices, so that it never blocks the shard for long.

use std::cell::{Cell, RefCell};

use ringbolt_io::Io;
use ringbolt_io::local::{Notify, Promise, receipt};

use super::time_slice::TimeSlice;
use crate::limits::{
    COMPACTION_BLOCKED_POLL_INTERVAL, COMPACTION_STEPS, COMPACTION_STEPS_PER_SLICE_MAX,
};
use crate::state::{RemovalStatus, State};

/// Tracks the removal in progress and the callers that wait for it to finish.
#[derive(Default)]
pub(super) struct Compactor {
    work: Notify,
    /// During a removal, the largest state size passed to `start`.
    bytes_before: Cell<Option<u64>>,
    /// The number of checkpoints and snapshots that are being exported.
    pauses: Cell<usize>,
    waiters: RefCell<Vec<Promise<()>>>,
}

/// Keeps history removal paused until it is dropped.
pub(super) struct Paused<'a> {
    compactor: &'a Compactor,
    state: &'a RefCell<State>,
}

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.compactor.pauses.update(|count| count - 1);
        if self.compactor.pauses.get() == 0 {
            self.state.borrow_mut().mvcc.pause_removal(false);
            if self.compactor.bytes_before().is_some() {
                self.compactor.work.notify();
            }
        }
    }
}

impl Compactor {
    /// Schedules a removal. `state_bytes` is the current size of the state.
    pub(super) fn start(&self, state_bytes: u64) {
        self.bytes_before.set(self.bytes_before().max(Some(state_bytes)));
        self.work.notify();
    }

    /// The size of the state before the removal in progress; `None` if there is none.
    pub(super) fn bytes_before(&self) -> Option<u64> {
        self.bytes_before.get()
    }

    /// Pauses removal for an export of the state. Meanwhile it is not reported as finished.
    pub(super) fn pause<'a>(&'a self, state: &'a RefCell<State>) -> Paused<'a> {
        self.pauses.update(|count| count + 1);
        state.borrow_mut().mvcc.pause_removal(true);
        Paused { compactor: self, state }
    }

    /// Waits until no compacted history is left to remove.
    pub(super) async fn idle(&self) {
        if self.bytes_before().is_none() {
            return;
        }
        let (promise, done) = receipt();
        {
            let mut waiters = self.waiters.borrow_mut();
            if waiters.len() == waiters.capacity() {
                // Drop cancelled waiters: a removal can be blocked for long while clients retry.
                waiters.retain(Promise::is_awaited);
            }
            waiters.push(promise);
        }
        done.await;
    }

    /// Waits for a removal to be scheduled and runs it to completion.
    pub(super) async fn run_once(&self, io: &Io, state: &RefCell<State>) {
        self.work.notified().await;
        let started = io.now();
        let mut slice = TimeSlice::new(started, COMPACTION_STEPS_PER_SLICE_MAX / COMPACTION_STEPS);
        loop {
            if self.is_awaited() || state.borrow().mvcc.is_removal_hurried() {
                slice.boost();
            }
            slice.begin(io.now());
            let status = remove_slice(io, &mut state.borrow_mut(), &mut slice);
            match status {
                RemovalStatus::More => io.yield_background().await,
                RemovalStatus::Blocked => io.sleep(COMPACTION_BLOCKED_POLL_INTERVAL).await,
                // Resume after the checkpoint with the same `slice`, which keeps its priority.
                RemovalStatus::Done if self.pauses.get() > 0 => self.work.notified().await,
                RemovalStatus::Done => break,
            }
        }
        self.finish();
        // etcd logs the same line after each compaction.
        let (state, took) = (state.borrow(), io.now().since(started));
        tracing::info!(
            "compact-revision" = state.mvcc.compacted().0,
            ?took,
            "current-db-size-bytes" = state.mvcc.size_bytes(),
            "finished scheduled compaction"
        );
    }

    /// Whether any caller of `idle` is still waiting.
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
