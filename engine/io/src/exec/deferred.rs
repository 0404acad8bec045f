//! Deferred tasks: many short tasks that must not delay the requests in progress, such as the
//! streams of a wide watch fan-out, or connections that arrive by the thousand.
//!
//! They run after the foreground tasks of a turn, in one time slice. A slice includes the tasks
//! that they wake and the sends that those submit, which often cost more than the deferred task
//! itself. Unlike a background task, a deferred task does not wait for a driver poll, so on an idle
//! shard it runs without delay.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::{Core, Io};
use crate::limits::{DEFERRED_TIME_MIN, DEFERRED_WOKEN_MAX, POLLS_PER_TURN_MAX, TURN_TIME_MAX};
use crate::time::MonoTime;

/// The deferred tasks of a shard.
#[derive(Default)]
pub(super) struct Deferred {
    /// In the order of their deferral. A task that is woken for another reason runs at once.
    waiting: RefCell<VecDeque<Waker>>,
    /// The end of the time slice, while one is running.
    slice_end: Cell<Option<MonoTime>>,
    /// Set by each time slice, and taken by the next driver poll.
    pub has_run: Cell<bool>,
}

impl Deferred {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.borrow().is_empty()
    }
}

impl Core {
    /// Runs one time slice, as long as the foreground tasks took, so that neither class starves.
    #[cold]
    pub(super) fn run_deferred(self: &Rc<Self>, foreground: Duration) {
        // Send pending responses now, so that they do not wait for the slice.
        self.driver.flush();
        let end = self.driver.now() + foreground.clamp(DEFERRED_TIME_MIN, TURN_TIME_MAX);
        self.deferred.slice_end.set(Some(end));
        // Foreground tasks that did not fit into this turn must not use up the slice.
        let mut left_over = self.ready.with(|queue| queue.split_off(0));
        for _ in 0..POLLS_PER_TURN_MAX {
            let Some(next) = self.next_of(&self.deferred.waiting) else { break };
            self.poll_next(&next);
            // Let a few woken tasks gather, so that the streams of a connection share one write.
            if self.ready.with(|queue| queue.len()) >= DEFERRED_WOKEN_MAX {
                self.run_woken();
            }
            if self.driver.now() >= end {
                break;
            }
        }
        self.run_woken();
        self.deferred.slice_end.set(None);
        self.deferred.has_run.set(true);
        self.ready.with(|queue| {
            while let Some(task) = left_over.pop_back() {
                queue.push_front(task);
            }
        });
    }

    /// Polls the tasks that are ready at this moment, and submits their I/O.
    fn run_woken(self: &Rc<Self>) {
        for _ in 0..self.ready.with(|queue| queue.len()) {
            let Some(next) = self.ready.with(VecDeque::pop_front) else { break };
            self.poll_next(&next);
        }
        self.driver.flush();
    }
}

impl Io {
    /// Lets the requests in progress go first. Returns at once within a time slice of the deferred
    /// tasks. Otherwise the task resumes in such a slice, after those that were deferred before it.
    pub async fn defer(&self) {
        let mut is_queued = false;
        std::future::poll_fn(|context| {
            let slice_end = self.core.deferred.slice_end.get();
            if slice_end.is_some_and(|end| is_queued || self.now() < end) {
                return Poll::Ready(());
            }
            // Each poll registers, because the server polls a call's future first with a waker
            // that does nothing.
            self.wake_deferred(context.waker().clone());
            is_queued = true;
            Poll::Pending
        })
        .await;
    }

    /// Wakes a task of this shard in a time slice of the deferred tasks.
    pub(crate) fn wake_deferred(&self, waker: Waker) {
        self.core.deferred.waiting.borrow_mut().push_back(waker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::Notify;
    use crate::sim::{SimConfig, World};

    /// Runs the tasks that `spawn` starts, and returns the names that they logged, in order.
    fn order(spawn: impl FnOnce(&Io, &Rc<RefCell<Vec<&'static str>>>)) -> Vec<&'static str> {
        let mut world = World::new(1, SimConfig::default());
        let machine = world.add_machine();
        let log = Rc::default();
        world.start(machine, |io| spawn(io, &log));
        world.run_for(Duration::from_secs(1));
        log.take()
    }

    /// A task that is woken later overtakes the deferred ones, which keep their own order.
    #[test]
    fn foreground_tasks_go_first() {
        let log = order(|io, log| {
            let notifies = ["notified", "foreground"].map(|name| {
                let notify = Rc::new(Notify::default());
                let (waits, log) = (notify.clone(), log.clone());
                io.spawn(name, async move {
                    waits.notified().await;
                    log.borrow_mut().push(name);
                });
                notify
            });
            let (inner, log) = (io.clone(), log.clone());
            io.spawn("deferred", async move {
                notifies[0].notify_deferred(&inner);
                notifies[1].notify();
                inner.defer().await;
                log.borrow_mut().push("deferred");
            });
        });
        assert_eq!(log, ["foreground", "notified", "deferred"]);
    }

    /// Deferred tasks run even if the foreground tasks never let the ready queue become empty.
    #[test]
    fn a_saturated_shard_does_not_starve_deferred_tasks() {
        let log = order(|io, log| {
            for _ in 0..3 * POLLS_PER_TURN_MAX {
                let (inner, log) = (io.clone(), log.clone());
                io.spawn("either", async move {
                    if log.borrow().is_empty() {
                        log.borrow_mut().push("first");
                        inner.defer().await;
                        return log.borrow_mut().push("deferred");
                    }
                    log.borrow_mut().push("foreground");
                });
            }
        });
        assert_eq!(log.len(), 3 * POLLS_PER_TURN_MAX + 1);
        assert!(log[..=POLLS_PER_TURN_MAX].contains(&"deferred"));
    }
}
