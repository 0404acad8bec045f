//! Deferred tasks: many short tasks that must not delay the requests in progress, such as the
//! streams of a wide watch fan-out, or connections that arrive by the thousand.
//!
//! They run after the foreground tasks of a turn, in one time slice. A slice includes the tasks
//! that they wake and the sends that those submit, which often cost more than the deferred task
//! itself. Unlike a background task, a deferred task does not wait for a driver poll, so on an idle
//! shard it runs without delay.
//!
//! Tasks that are deferred together are ordered by *group*, such as the streams of one connection.
//! The tasks that a group wakes, such as the connection's writer, are held back until the whole
//! group has run, even if that takes several slices. The connection then writes only once.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::{Core, Io, TaskWaker};
use crate::limits::{
    DEFERRED_GROUP_POLLS_MAX, DEFERRED_POLLS_PER_CLOCK, DEFERRED_POLLS_PER_FLUSH,
    DEFERRED_TIME_MIN, POLLS_PER_TURN_MAX, TURN_TIME_MAX,
};
use crate::time::MonoTime;

/// The group of a task that belongs with no other.
const NO_GROUP: u64 = 0;

/// The deferred tasks of a shard.
#[derive(Default)]
pub(super) struct Deferred {
    /// The tasks that wait for a time slice, each with its group. A task that is woken for another
    /// reason meanwhile runs at once.
    waiting: RefCell<VecDeque<(u64, Waker)>>,
    /// The number of tasks at the end of `waiting` that are not yet ordered by group.
    unordered: Cell<usize>,
    /// The tasks that deferred tasks have woken, held back for `run_woken`. `polls` counts the
    /// deferred tasks that were polled since the last `run_woken`.
    woken: RefCell<VecDeque<Arc<TaskWaker>>>,
    polls: Cell<usize>,
    /// Set while a slice polls a task, until that task calls `defer`. The task has just waited for
    /// this slice, so its first `defer` returns at once.
    is_resumed: Cell<bool>,
    /// The end of the time slice, while one is running.
    slice_end: Cell<Option<MonoTime>>,
    /// Whether a time slice has run since the last driver poll, which clears the flag.
    pub has_run: Cell<bool>,
}

impl Deferred {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.borrow().is_empty()
    }

    fn order_by_group(&self) {
        let (mut waiting, unordered) = (self.waiting.borrow_mut(), self.unordered.take());
        let ordered = waiting.len() - unordered;
        if !waiting.range(ordered..).is_sorted_by_key(|(group, _)| *group) {
            waiting.make_contiguous()[ordered..].sort_by_key(|(group, _)| *group);
        }
    }

    fn pop(&self) -> Option<(u64, Waker)> {
        let mut waiting = self.waiting.borrow_mut();
        let next = waiting.pop_front();
        self.unordered.update(|count| count.min(waiting.len()));
        next
    }

    /// Whether the next waiting task also belongs to `group`, so that the tasks in `woken` are held
    /// back further. They are held back for at most `DEFERRED_GROUP_POLLS_MAX` polls.
    fn continues(&self, group: u64) -> bool {
        let is_next = self.waiting.borrow().front().is_some_and(|(next, _)| *next == group);
        is_next && group != NO_GROUP && self.polls.get() < DEFERRED_GROUP_POLLS_MAX
    }
}

impl Core {
    /// Runs one time slice of deferred tasks. It lasts about as long as the foreground tasks took,
    /// so that neither kind of task starves.
    #[cold]
    pub(super) fn run_deferred(self: &Rc<Self>, foreground: Duration) {
        // Send pending responses now, so that they do not wait for the slice.
        self.driver.flush();
        let end = self.driver.now() + foreground.clamp(DEFERRED_TIME_MIN, TURN_TIME_MAX);
        self.deferred.slice_end.set(Some(end));
        // Foreground tasks that did not fit into this turn must not use up the slice.
        let mut left_over = self.ready.with(|queue| queue.split_off(0));
        self.deferred.order_by_group();
        let mut continues = false;
        for _ in 0..POLLS_PER_TURN_MAX {
            let Some((group, waker)) = self.deferred.pop() else { break };
            self.poll_deferred(waker);
            continues = self.deferred.continues(group);
            // Let a few woken tasks gather, so that their sends share a system call.
            if !continues && self.deferred.polls.get() >= DEFERRED_POLLS_PER_FLUSH {
                self.run_woken();
            }
            let is_due = self.deferred.polls.get().is_multiple_of(DEFERRED_POLLS_PER_CLOCK);
            if (is_due || !continues) && self.lap() >= end {
                break;
            }
        }
        if !continues {
            self.run_woken();
            left_over.append(&mut self.deferred.woken.borrow_mut());
        }
        self.deferred.slice_end.set(None);
        self.deferred.has_run.set(true);
        self.ready.with(|queue| queue.append(&mut left_over));
    }

    /// Polls a deferred task, unless it is already queued to run. The tasks that it wakes are held
    /// back for `run_woken`.
    fn poll_deferred(self: &Rc<Self>, waker: Waker) {
        waker.wake();
        if let Some(task) = self.ready.with(VecDeque::pop_back) {
            self.deferred.is_resumed.set(true);
            self.poll_next(&task);
            self.deferred.is_resumed.set(false);
        }
        self.deferred.polls.update(|polls| polls + 1);
        self.ready.with(|queue| self.deferred.woken.borrow_mut().append(queue));
    }

    /// Polls the tasks that have been woken so far, and submits their I/O.
    fn run_woken(self: &Rc<Self>) {
        self.deferred.polls.set(0);
        let count = self.deferred.woken.borrow().len();
        for _ in 0..count {
            let Some(next) = self.deferred.woken.borrow_mut().pop_front() else { break };
            self.poll_next(&next);
        }
        self.driver.flush();
        self.ready.with(|queue| self.deferred.woken.borrow_mut().append(queue));
    }
}

impl Io {
    /// Lets the requests in progress go first. Returns at once within a time slice of the deferred
    /// tasks. Otherwise the task resumes in such a slice, after those that were deferred before it.
    pub async fn defer(&self) {
        let mut is_queued = false;
        std::future::poll_fn(|context| {
            let slice_end = self.core.deferred.slice_end.get();
            if slice_end.is_some_and(|end| {
                is_queued || self.core.deferred.is_resumed.take() || self.now() < end
            }) {
                return Poll::Ready(());
            }
            // Register the waker on every poll, because the server first polls a call's future with
            // a no-op waker.
            self.wake_deferred(NO_GROUP, context.waker().clone());
            is_queued = true;
            Poll::Pending
        })
        .await;
    }

    /// Wakes a task of this shard in a time slice of the deferred tasks.
    #[inline]
    pub(crate) fn wake_deferred(&self, group: u64, waker: Waker) {
        self.core.deferred.waiting.borrow_mut().push_back((group, waker));
        self.core.deferred.unordered.update(|count| count + 1);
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
                notifies[0].notify_deferred(&inner, NO_GROUP);
                notifies[1].notify();
                inner.defer().await;
                log.borrow_mut().push("deferred");
            });
        });
        assert_eq!(log, ["foreground", "notified", "deferred"]);
    }

    /// The streams of two connections are woken alternately. They still run connection by
    /// connection, and each connection's writer runs only once, after all of its streams.
    #[test]
    fn a_group_shares_one_write() {
        let log = order(|io, log| {
            let waiter = |name, next: Option<Rc<Notify>>| {
                let notify = Rc::new(Notify::default());
                let (waits, log) = (notify.clone(), log.clone());
                io.spawn(name, async move {
                    loop {
                        waits.notified().await;
                        log.borrow_mut().push(name);
                        next.iter().for_each(|next| next.notify());
                    }
                });
                notify
            };
            let groups = [(1, "a", waiter("write a", None)), (2, "b", waiter("write b", None))];
            let streams = groups.iter().cycle().take(40);
            let streams =
                Vec::from_iter(streams.map(|it| (it.0, waiter(it.1, Some(it.2.clone())))));
            let inner = io.clone();
            io.spawn("publish", async move {
                streams.iter().for_each(|(group, stream)| stream.notify_deferred(&inner, *group));
            });
        });
        assert_eq!(log, [&["a"; 20][..], &["write a"], &["b"; 20], &["write b"]].concat());
    }

    /// A timer that was polled once stays armed until it fires, even though its task is deferred
    /// meanwhile and other timers are pending.
    #[test]
    fn a_timer_stays_armed_without_further_polls() {
        let log = order(|io, log| {
            let (inner, log) = (io.clone(), log.clone());
            io.spawn("later", io.sleep(Duration::from_secs(9)));
            io.spawn("stream", async move {
                let mut timer = inner.sleep(Duration::from_millis(250));
                assert!(!timer.is_armed());
                assert_eq!(inner.timeout(Duration::ZERO, &mut timer).await, None);
                while timer.is_armed() {
                    log.borrow_mut().push("armed");
                    inner.defer().await;
                    inner.sleep(Duration::from_millis(100)).await;
                }
            });
        });
        assert_eq!(log, ["armed"; 3]);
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
