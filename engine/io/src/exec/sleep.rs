//! The future of one timer of the executor.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use super::Core;
use crate::time::MonoTime;

/// A future that completes at a given monotonic time. Dropping it cancels the timer.
pub struct Sleep {
    pub(super) core: Rc<Core>,
    pub(super) when: MonoTime,
    pub(super) registered: Option<(MonoTime, u64)>,
}

impl Sleep {
    /// Whether the timer is registered and has not fired yet, so that it will still wake the task
    /// that last polled it. This is cheaper than a poll (no clock read, no search), so a task that
    /// is woken often can use it to skip most polls.
    #[must_use]
    pub fn is_armed(&self) -> bool {
        // Timers fire in order, and none is registered for a time that has passed. So this timer is
        // pending exactly if it is not before the earliest pending one.
        let first = self.core.timers.borrow().first_key_value().map(|(first, _)| *first);
        first.is_some() && first <= self.registered
    }
}

impl Future for Sleep {
    type Output = ();
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.core.driver.now() >= self.when {
            return Poll::Ready(());
        }
        let core = self.core.clone();
        let mut timers = core.timers.borrow_mut();
        let when = self.when;
        let id = *self.registered.get_or_insert_with(|| {
            core.timer_sequence.set(core.timer_sequence.get() + 1);
            (when, core.timer_sequence.get())
        });
        timers.insert(id, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(id) = self.registered {
            self.core.timers.borrow_mut().remove(&id);
        }
    }
}
