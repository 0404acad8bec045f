//! Bounded multi-producer channels between threads: the only way to pass a value between shards.
//!
//! A full mailbox applies backpressure: `try_send` returns the value and `send` waits for capacity.
//! The values of each sender arrive in order.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use crate::driver::RemoteWaker;
use crate::exec::Io;

struct State<T> {
    queue: VecDeque<T>,
    waiting: Vec<RemoteWaker>,
    receiver_gone: bool,
    senders: usize,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    capacity: usize,
    receiver: RemoteWaker,
}

impl<T> Shared<T> {
    /// Ignores lock poisoning: no critical section can panic, so the queue is always consistent.
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The sending half of a mailbox. It can be cloned and used on any thread.
pub struct Sender<T> {
    shared: Arc<Shared<T>>,
}

/// The receiving half of a mailbox. It stays on the shard that created it.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    io: Io,
}

/// Why a send failed. The error returns the value to the caller.
#[derive(Debug, PartialEq, Eq)]
pub enum SendError<T> {
    /// The mailbox is at capacity.
    Full(T),
    /// The receiver has been dropped.
    Closed(T),
}

/// Creates a mailbox for at most `capacity` values, to be received on `io`'s shard.
#[must_use]
pub fn mailbox<T: Send>(io: &Io, capacity: usize) -> (Sender<T>, Receiver<T>) {
    assert!(capacity > 0, "mailbox capacity must be positive");
    let state =
        State { queue: VecDeque::new(), waiting: Vec::new(), receiver_gone: false, senders: 1 };
    let shared =
        Arc::new(Shared { state: Mutex::new(state), capacity, receiver: io.driver().waker() });
    (Sender { shared: shared.clone() }, Receiver { shared, io: io.clone() })
}

impl<T: Send> Sender<T> {
    /// Sends a value without waiting.
    ///
    /// # Errors
    /// `Full` or `Closed`, with the value.
    pub fn try_send(&self, value: T) -> Result<(), SendError<T>> {
        let first = {
            let mut state = self.shared.state();
            if state.receiver_gone {
                return Err(SendError::Closed(value));
            }
            if state.queue.len() >= self.shared.capacity {
                return Err(SendError::Full(value));
            }
            state.queue.push_back(value);
            state.queue.len() == 1
        };
        if first {
            (self.shared.receiver)();
        }
        Ok(())
    }

    /// Sends as many of `values` as fit, in order, with one lock acquisition and at most one
    /// wakeup. The rest stays in `values`.
    ///
    /// # Errors
    /// `Full` if some values did not fit; `Closed` if the receiver has been dropped.
    pub fn try_send_all(&self, values: &mut Vec<T>) -> Result<(), SendError<()>> {
        let (first, all) = {
            let mut state = self.shared.state();
            if state.receiver_gone {
                return Err(SendError::Closed(()));
            }
            let first = state.queue.is_empty() && !values.is_empty();
            let free = self.shared.capacity.saturating_sub(state.queue.len());
            let count = free.min(values.len());
            if first && count == values.len() {
                // Exchange the buffers instead of copying the values.
                *values = std::mem::replace(&mut state.queue, std::mem::take(values).into()).into();
            } else {
                state.queue.extend(values.drain(..count));
            }
            (first && count > 0, values.is_empty())
        };
        if first {
            (self.shared.receiver)();
        }
        if all { Ok(()) } else { Err(SendError::Full(())) }
    }

    /// Sends a value, waiting for capacity if necessary. `io` is the calling task's shard.
    ///
    /// # Errors
    /// Returns the value if the receiver has been dropped.
    pub async fn send(&self, io: &Io, value: T) -> Result<(), T> {
        let mut value = Some(value);
        std::future::poll_fn(|context| {
            let owned = value.take().expect("the value is here until it is sent");
            match self.try_send(owned) {
                Ok(()) => Poll::Ready(Ok(())),
                Err(SendError::Closed(owned)) => Poll::Ready(Err(owned)),
                Err(SendError::Full(owned)) => {
                    value = Some(owned);
                    io.register_mailbox_waiter(context.waker());
                    let mut state = self.shared.state();
                    state.waiting.push(io.driver().waker());
                    let free = state.queue.len() < self.shared.capacity || state.receiver_gone;
                    drop(state);
                    if free {
                        context.waker().wake_by_ref();
                    }
                    Poll::Pending
                }
            }
        })
        .await
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        self.shared.state().senders += 1;
        Sender { shared: self.shared.clone() }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let last = {
            let mut state = self.shared.state();
            state.senders -= 1;
            state.senders == 0
        };
        if last {
            (self.shared.receiver)();
        }
    }
}

impl<T: Send> Receiver<T> {
    /// Waits for the next value. Returns `None` if the mailbox is empty and no sender is left.
    pub async fn receive(&self) -> Option<T> {
        std::future::poll_fn(|context| self.poll_receive(context)).await
    }

    /// Waits for at least one value and appends all queued values to `into`. Returns false if the
    /// mailbox is empty and no sender is left.
    pub async fn receive_all(&self, into: &mut Vec<T>) -> bool {
        std::future::poll_fn(|context| self.poll_receive_all(context, into)).await
    }

    fn poll_receive_all(&self, context: &mut Context<'_>, into: &mut Vec<T>) -> Poll<bool> {
        // Register before checking the queue, so that a concurrent send is not missed.
        self.io.register_mailbox_waiter(context.waker());
        let mut state = self.shared.state();
        if state.queue.is_empty() {
            return if state.senders == 0 { Poll::Ready(false) } else { Poll::Pending };
        }
        if into.is_empty() {
            // Exchange the buffers instead of copying the values.
            *into = std::mem::replace(&mut state.queue, std::mem::take(into).into()).into();
        } else {
            into.extend(state.queue.drain(..));
        }
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        for waker in waiting {
            waker();
        }
        Poll::Ready(true)
    }

    /// The polling form of `receive`, for hand-written futures.
    pub fn poll_receive(&self, context: &mut Context<'_>) -> Poll<Option<T>> {
        // Register before checking the queue, so that a concurrent send is not missed.
        self.io.register_mailbox_waiter(context.waker());
        let mut state = self.shared.state();
        let Some(value) = state.queue.pop_front() else {
            return if state.senders == 0 { Poll::Ready(None) } else { Poll::Pending };
        };
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        for waker in waiting {
            waker();
        }
        Poll::Ready(Some(value))
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let waiting = {
            let mut state = self.shared.state();
            state.receiver_gone = true;
            state.queue.clear();
            std::mem::take(&mut state.waiting)
        };
        for waker in waiting {
            waker();
        }
    }
}
