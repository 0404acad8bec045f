//! Batches the messages to another shard, so that the shard is woken once for each batch instead of
//! once for each message.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::local::Notify;
use ringbolt_io::{Io, mailbox};

use crate::limits::RELAY_BATCH_KEPT;

/// Buffers messages for one mailbox of another shard. A flush task sends them as one batch after
/// the currently runnable tasks have run (RY5 in `relay/mod.rs`).
pub(crate) struct Outbox<T> {
    batch: RefCell<Vec<T>>,
    notify: Notify,
    closing: Cell<bool>,
    dead: Cell<bool>,
    has_timer: Cell<bool>,
}

impl<T: Send + 'static> Outbox<T> {
    /// Creates an outbox and spawns the task that flushes it to `sender`.
    pub fn new(io: &Io, sender: mailbox::Sender<T>) -> Rc<Outbox<T>> {
        let outbox = Rc::new(Outbox {
            batch: RefCell::default(),
            notify: Notify::default(),
            closing: Cell::new(false),
            dead: Cell::new(false),
            has_timer: Cell::new(false),
        });
        io.spawn("relay outbox", flush(io.clone(), outbox.clone(), sender));
        outbox
    }

    /// Queues a message. The message is dropped if the flush task has ended.
    pub fn push(&self, value: T) {
        if !self.dead.get() {
            self.batch.borrow_mut().push(value);
            self.notify.notify();
        }
    }

    /// Lets `change` add to the last queued message, if that has not been sent yet.
    pub fn change_last<R>(&self, change: impl FnOnce(&mut T) -> Option<R>) -> Option<R> {
        self.batch.borrow_mut().last_mut().and_then(change)
    }

    /// Queues a message that goes with the next batch, or after `delay`. A batch of its own would
    /// wake the other shard once more.
    pub fn push_lazily(self: &Rc<Self>, io: &Io, value: T, delay: Duration) {
        if self.dead.get() {
            return;
        }
        self.batch.borrow_mut().push(value);
        if !self.has_timer.replace(true) {
            let (outbox, timer) = (self.clone(), io.sleep(delay));
            io.spawn("relay outbox timer", async move {
                timer.await;
                outbox.has_timer.set(false);
                if !outbox.batch.borrow().is_empty() {
                    outbox.notify.notify();
                }
            });
        }
    }

    /// Ends the flush task, and so drops the mailbox sender, once all queued messages are sent.
    pub fn close(&self) {
        self.closing.set(true);
        self.notify.notify();
    }
}

async fn flush<T: Send>(io: Io, outbox: Rc<Outbox<T>>, sender: mailbox::Sender<T>) {
    let mut batch = Vec::new();
    loop {
        outbox.notify.notified().await;
        std::mem::swap(&mut *outbox.batch.borrow_mut(), &mut batch);
        let (count, mut receiver_closed) = (batch.len(), false);
        if sender.try_send_all(&mut batch).is_err() {
            // The mailbox is full or closed. The outbox may grow while we wait, but RY2 bounds it.
            for value in batch.drain(..) {
                // Backpressure: wait for capacity in the mailbox.
                receiver_closed |= sender.send(&io, value).await.is_err();
            }
        }
        // All buffers of the channel pass through here, and must not keep the size of a burst.
        batch.shrink_to(RELAY_BATCH_KEPT.max(2 * count));
        let last = outbox.closing.get() && outbox.batch.borrow().is_empty();
        if receiver_closed || last {
            outbox.dead.set(true);
            outbox.batch.borrow_mut().clear();
            return;
        }
    }
}
