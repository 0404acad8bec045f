//! The lifecycle of a replica, which determines whether it accepts requests.
//!
//! ```text
//! Opening ──serve──► Running ──close──► Closed
//!    │                  │
//!    └─────fail─────────┴──► Failed (W7: permanent; the process exits)
//! ```
//!
//! In any phase, the replica may find that its directory was deleted or moved. Until it is back,
//! the replica does not enter `Failed` (GO2). It accepts only exports then, as it does in
//! `Opening`, so that the operator can save the store.

use std::cell::{Cell, RefCell};
use std::task::{Poll, Waker};

use crate::error::{Error, Reason};
use crate::types::RaftIndex;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Opening,
    Running,
    Closed,
    Failed,
}

/// The current phase and, after a failure, its cause.
#[derive(Default)]
pub(super) struct Lifecycle {
    phase: Cell<Phase>,
    is_past_recovery: Cell<bool>,
    is_gone: Cell<bool>,
    cause: RefCell<Option<String>>,
    /// The first cause for a failure that arose while the directory was gone.
    deferred_cause: RefCell<Option<String>>,
    has_log_failed: Cell<bool>,
    bad_entry: RefCell<Option<(RaftIndex, String)>>,
    waiters: RefCell<Vec<Waker>>,
}

impl Lifecycle {
    /// Starts accepting requests, unless the replica has already closed or failed.
    pub(super) fn serve(&self) {
        if self.phase.get() == Phase::Opening {
            self.phase.set(Phase::Running);
        }
    }

    /// Notes that `Replica::ready` has no revision fence left to commit, so that the leader may now
    /// propose commands of its own.
    pub(super) fn end_recovery(&self) {
        self.is_past_recovery.set(true);
    }

    /// Whether the leader may propose commands of its own.
    pub(super) fn is_past_recovery(&self) -> bool {
        self.is_past_recovery.get()
    }

    /// Whether the replica has neither closed nor failed.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase.get(), Phase::Opening | Phase::Running)
    }

    pub(super) fn is_opening(&self) -> bool {
        self.phase.get() == Phase::Opening
    }

    /// Whether logins must bypass the log.
    pub(super) fn has_local_logins(&self) -> bool {
        self.is_opening() || self.is_gone()
    }

    /// Stops accepting requests.
    pub(super) fn close(&self) {
        if self.phase.get() != Phase::Failed {
            self.phase.set(Phase::Closed);
        }
    }

    /// Notes that the directory is gone, and wakes the callers of `gone`.
    pub(super) fn note_gone(&self) {
        self.is_gone.set(true);
        self.waiters.take().into_iter().for_each(Waker::wake);
    }

    /// Notes that the directory is back, and wakes the callers of `back`. The store is on disk
    /// again, so a failure that GO2 has deferred takes effect now.
    pub(super) fn note_back(&self) {
        self.is_gone.set(false);
        self.waiters.take().into_iter().for_each(Waker::wake);
        if let Some(cause) = self.deferred_cause.take() {
            self.fail(cause);
        }
    }

    pub(super) fn is_gone(&self) -> bool {
        self.is_gone.get()
    }

    /// Fails permanently and wakes the callers of `failed`. Only the first cause is kept.
    pub(super) fn fail(&self, cause: String) {
        if self.is_gone() {
            tracing::warn!(cause, "this member keeps running, so that it can be saved");
            self.deferred_cause.borrow_mut().get_or_insert(cause);
            return;
        }
        if self.phase.replace(Phase::Failed) == Phase::Failed {
            return;
        }
        tracing::error!(cause, "this member is stopping");
        *self.cause.borrow_mut() = Some(cause);
        self.waiters.take().into_iter().for_each(Waker::wake);
    }

    /// Fails permanently because the entry at `index` cannot be applied.
    pub(super) fn fail_on_entry(&self, index: RaftIndex, found: String) {
        let cause = format!("log entry {}: {found}", index.0);
        *self.bad_entry.borrow_mut() = Some((index, found));
        self.fail_in_log(cause);
    }

    /// As `fail`, for a log that cannot be written or applied. Only such a cause comes without
    /// advice for the operator.
    pub(super) fn fail_in_log(&self, cause: String) {
        self.has_log_failed.set(self.has_log_failed() || !self.has_failed());
        self.fail(cause);
    }

    /// Whether the first cause came from `fail_in_log`.
    pub(super) fn has_log_failed(&self) -> bool {
        self.has_log_failed.get()
    }

    /// The index and the description passed to `fail_on_entry`, if it was called.
    pub(super) fn bad_entry(&self) -> Option<(RaftIndex, String)> {
        self.bad_entry.borrow().clone()
    }

    /// Returns an error unless the replica is running and has its directory.
    pub(super) fn check(&self) -> Result<(), Error> {
        match self.phase.get() {
            _ if self.is_gone() => Err(Reason::DirectoryGone.into()),
            Phase::Running => Ok(()),
            Phase::Opening | Phase::Closed | Phase::Failed => Err(Error::Stop),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.phase.get() == Phase::Failed
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.cause.borrow().clone()
    }

    /// Waits until the replica fails, and returns the cause.
    pub(super) async fn failed(&self) -> String {
        self.wait_for(|| self.failure()).await
    }

    /// Waits until the directory is gone.
    pub(super) async fn gone(&self) {
        self.wait_for(|| self.is_gone().then_some(())).await;
    }

    /// Waits until the directory is no longer gone.
    pub(super) async fn back(&self) {
        self.wait_for(|| (!self.is_gone()).then_some(())).await;
    }

    async fn wait_for<T>(&self, outcome: impl Fn() -> Option<T>) -> T {
        std::future::poll_fn(|context| {
            if let Some(outcome) = outcome() {
                return Poll::Ready(outcome);
            }
            let mut waiters = self.waiters.borrow_mut();
            if !waiters.iter().any(|known| known.will_wake(context.waker())) {
                waiters.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await
    }
}
