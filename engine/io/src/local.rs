//! Synchronization between the tasks of one shard: notifications, oneshot results and completion
//! queues. None of these types is thread-safe.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use slab::Slab;

use crate::exec::Io;
use crate::limits::POLLS_PER_TURN_MAX;

/// Wakes a single waiting task. A notification is stored until the task consumes it, and repeated
/// notifications are merged.
#[derive(Default)]
pub struct Notify {
    pending: Cell<bool>,
    waiter: RefCell<Option<Waker>>,
}

impl Notify {
    /// Stores a notification and wakes the waiting task, if any.
    pub fn notify(&self) {
        if self.pending.replace(true) {
            return;
        }
        let waiter = self.waiter.borrow_mut().take();
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }

    /// Like `notify`, but the waiting task runs next, ahead of all tasks that are already ready.
    pub fn notify_first(&self, io: &Io) {
        if self.pending.replace(true) {
            return;
        }
        let waiter = self.waiter.borrow_mut().take();
        if let Some(waiter) = waiter {
            io.wake_first(waiter);
        }
    }

    /// Like `notify`, but the waiting task runs after the requests in progress: see [`Io::defer`].
    /// Tasks with the same `group` above 0 run one after another.
    #[inline]
    pub fn notify_deferred(&self, io: &Io, group: u64) {
        if self.pending.replace(true) {
            return;
        }
        let waiter = self.waiter.borrow_mut().take();
        if let Some(waiter) = waiter {
            io.wake_deferred(group, waiter);
        }
    }

    /// Waits for a notification and consumes it. Returns at once if one is stored.
    pub async fn notified(&self) {
        poll_fn(|context| self.poll_notified(context)).await;
    }

    /// The polling form of `notified`, for hand-written futures.
    pub fn poll_notified(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.pending.replace(false) {
            return Poll::Ready(());
        }
        *self.waiter.borrow_mut() = Some(context.waker().clone());
        Poll::Pending
    }
}

/// Runs `future` until `cancel` completes. Returns the future's output, or `None` if it was
/// cancelled. If both are ready, `future` wins.
pub async fn until_cancelled<T>(cancel: impl Future, future: impl Future<Output = T>) -> Option<T> {
    let (mut cancel, mut future) = (pin!(cancel), pin!(future));
    let first = poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => cancel.as_mut().poll(context).map(|_| None),
    });
    first.await
}

struct Slot<T> {
    value: Option<T>,
    waiter: Option<Waker>,
    sender_gone: bool,
}

/// The sending half of a oneshot channel. Dropping it unfulfilled delivers `None`.
pub struct Promise<T> {
    /// `None` once the promise is resolved.
    recipient: Option<Recipient<T>>,
}

enum Recipient<T> {
    /// A task that awaits the `Receipt`.
    Receipt(Rc<RefCell<Slot<T>>>),
    /// A `CompletionQueue`, and the index of this promise's context in it.
    Queue(Rc<dyn Complete<T>>, usize),
}

/// The receiving half of a oneshot channel. Resolves to `None` if the promise was dropped
/// unfulfilled.
pub struct Receipt<T> {
    slot: Rc<RefCell<Slot<T>>>,
}

/// Creates a oneshot channel between two tasks of one shard.
#[must_use]
pub fn receipt<T>() -> (Promise<T>, Receipt<T>) {
    let slot = Slot { value: None, waiter: None, sender_gone: false };
    let slot = Rc::new(RefCell::new(slot));
    (Promise { recipient: Some(Recipient::Receipt(slot.clone())) }, Receipt { slot })
}

impl<T> Promise<T> {
    /// Delivers the value. It is dropped if the receipt no longer exists.
    pub fn fulfil(mut self, value: T) {
        self.resolve(Some(value));
    }

    /// Whether the value still has a recipient, that is, the receipt has not been dropped.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        match &self.recipient {
            Some(Recipient::Receipt(slot)) => Rc::strong_count(slot) > 1,
            Some(Recipient::Queue(..)) => true,
            None => false,
        }
    }

    fn resolve(&mut self, value: Option<T>) {
        match self.recipient.take() {
            Some(Recipient::Receipt(slot)) => {
                let waiter = {
                    let mut slot = slot.borrow_mut();
                    slot.value = value;
                    slot.sender_gone = true;
                    slot.waiter.take()
                };
                if let Some(waiter) = waiter {
                    waiter.wake();
                }
            }
            Some(Recipient::Queue(queue, index)) => queue.complete(index, value),
            None => {}
        }
    }
}

impl<T> Drop for Promise<T> {
    fn drop(&mut self) {
        self.resolve(None);
    }
}

impl<T> Future for Receipt<T> {
    type Output = Option<T>;
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut slot = self.slot.borrow_mut();
        if let Some(value) = slot.value.take() {
            return Poll::Ready(Some(value));
        }
        if slot.sender_gone {
            return Poll::Ready(None);
        }
        slot.waiter = Some(context.waker().clone());
        Poll::Pending
    }
}

/// Collects the results of many promises for one serving task, which is cheaper than one task per
/// promise. Each promise has a context `W`, which is handed back with its result `T`.
pub struct CompletionQueue<W, T> {
    contexts: RefCell<Slab<W>>,
    completions: RefCell<VecDeque<(usize, Option<T>)>>,
    notify: Notify,
}

/// Accepts the result for the context at `index`. It hides the context type from `Promise`.
trait Complete<T> {
    fn complete(&self, index: usize, result: Option<T>);
}

impl<W, T> Complete<T> for CompletionQueue<W, T> {
    fn complete(&self, index: usize, result: Option<T>) {
        self.completions.borrow_mut().push_back((index, result));
        self.notify.notify();
    }
}

impl<W, T> Default for CompletionQueue<W, T> {
    fn default() -> CompletionQueue<W, T> {
        CompletionQueue {
            contexts: RefCell::default(),
            completions: RefCell::default(),
            notify: Notify::default(),
        }
    }
}

impl<W: 'static, T: 'static> CompletionQueue<W, T> {
    /// Stores `context` and returns the promise that completes it.
    #[must_use]
    pub fn promise(self: &Rc<Self>, context: W) -> Promise<T> {
        let index = self.contexts.borrow_mut().insert(context);
        Promise { recipient: Some(Recipient::Queue(self.clone(), index)) }
    }

    /// Calls `serve` with each context and its result, in completion order. The result is `None`
    /// for a dropped promise. This future never completes; dropping it drops all stored contexts.
    pub async fn serve(&self, io: &Io, mut serve: impl FnMut(W, Option<T>)) {
        let _leaves = ClearOnDrop(&self.contexts);
        loop {
            self.notify.notified().await;
            for count in 1.. {
                let Some((index, result)) = self.completions.borrow_mut().pop_front() else {
                    break;
                };
                let context = self.contexts.borrow_mut().remove(index);
                serve(context, result);
                if count % POLLS_PER_TURN_MAX == 0 {
                    io.yield_foreground().await;
                }
            }
        }
    }
}

/// Drops the stored contexts when the serving task ends. A context may own the queue, which would
/// otherwise leak as a reference cycle.
struct ClearOnDrop<'a, W>(&'a RefCell<Slab<W>>);

impl<W> Drop for ClearOnDrop<'_, W> {
    fn drop(&mut self) {
        let contexts = std::mem::take(&mut *self.0.borrow_mut());
        drop(contexts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{SimConfig, World};

    type Completed = (&'static str, Option<u32>);

    /// The queue returns each context with its result in completion order, reports dropped
    /// promises, and drops the remaining contexts when the serving task is aborted.
    #[test]
    fn completion_queue_pairs_each_context_with_its_result() {
        let mut world = World::new(1, SimConfig::default());
        let machine = world.add_machine();
        let seen: Rc<RefCell<Vec<Completed>>> = Rc::default();
        let (into, held) = (seen.clone(), Rc::new(()));
        let kept = held.clone();
        world.start(machine, |io| {
            let queue: Rc<CompletionQueue<(&str, Rc<()>), u32>> = Rc::default();
            let (serving, server_io) = (queue.clone(), io.clone());
            let server = io.spawn("server", async move {
                let serve = |(name, _), result| into.borrow_mut().push((name, result));
                serving.serve(&server_io, serve).await;
            });
            let [first, second, third, last] = ["first", "second", "third", "last"]
                .map(|name| queue.promise((name, kept.clone())));
            drop(kept);
            let waits = io.clone();
            io.spawn("test", async move {
                second.fulfil(2);
                drop(first);
                third.fulfil(3);
                waits.yield_foreground().await;
                waits.yield_foreground().await;
                server.abort();
                last.fulfil(4);
            });
        });
        world.run_for(std::time::Duration::from_secs(1));
        assert_eq!(*seen.borrow(), [("second", Some(2)), ("first", None), ("third", Some(3))]);
        assert_eq!(Rc::strong_count(&held), 1, "the last context was dropped");
    }
}
