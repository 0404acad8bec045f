//! Coordination between the WAL's background tasks and those of `space`.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Waker};

use ringbolt_io::local::Notify;
use ringbolt_io::{Io, TaskHandle};

/// A slot for a background task of which at most one instance runs at a time.
#[derive(Default)]
pub struct SingletonTask(RefCell<Option<TaskHandle>>);

impl SingletonTask {
    /// Spawns `work`, unless the previous task is still running.
    pub fn start(&self, io: &Io, name: &'static str, work: impl Future<Output = ()> + 'static) {
        if self.0.borrow().as_ref().is_none_or(TaskHandle::is_finished) {
            self.0.replace(Some(io.spawn(name, work)));
        }
    }

    /// Cancels the running task, if any. It is never polled again.
    pub fn abort(&self) {
        if let Some(task) = self.0.take() {
            task.abort();
        }
    }
}

/// The wakeup signals that one WAL shares with its disk-space tasks.
#[derive(Default)]
pub struct Wakeups {
    /// Notified when the WAL maintenance task may have work.
    pub maintenance: Notify,
    /// Ends the pause after a failed attempt to create a segment.
    pub retry_supply: Notify,
    /// Ends the pause after a failed attempt to grow the checkpoint reserve.
    pub retry_reserve: Notify,
    owner: RefCell<Option<Rc<Notify>>>,
    waiters: RefCell<Vec<Waker>>,
}

impl Wakeups {
    /// Makes every `notify_waiters` also notify the WAL's owner, the replica.
    pub fn set_owner(&self, notify: Rc<Notify>) {
        *self.owner.borrow_mut() = Some(notify);
    }

    /// Disk space has been freed, so allocations that failed may succeed.
    pub fn notify_space_freed(&self) {
        self.retry_supply.notify();
        self.retry_reserve.notify();
    }

    /// Wakes the polling task once, at the next `notify_waiters`.
    pub fn register_waiter(&self, context: &Context<'_>) {
        self.waiters.borrow_mut().push(context.waker().clone());
    }

    /// Wakes all registered waiters and the owner, so that they check their conditions again.
    pub fn notify_waiters(&self) {
        let waiters = std::mem::take(&mut *self.waiters.borrow_mut());
        for waiter in waiters {
            waiter.wake();
        }
        let owner = self.owner.borrow().clone();
        if let Some(notify) = owner {
            notify.notify();
        }
    }
}
