//! Renews the leases of one keep-alive stream concurrently, and returns the results in order.
//!
//! A client keeps all its leases alive on one stream, and a renewal takes at least one round trip
//! between members. Renewing one lease at a time would therefore limit how many leases a client can
//! keep. Concurrent renewals also share their `ReadIndex` requests.

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use ringbolt_io::TaskHandle;
use ringbolt_io::local::{Receipt, receipt};

use crate::error::Error;
use crate::limits::{RENEWALS_MAX, RENEWALS_PER_STREAM_MAX};
use crate::replica::Replica;
use crate::types::LeaseId;

/// A bounded queue of renewals in progress, each with a `T` of the caller. It stays on the
/// replica's shard. Dropping it cancels them, although a lease may be renewed all the same.
pub struct Renewals<T> {
    replica: Rc<Replica>,
    queue: VecDeque<Renewal<T>>,
}

struct Renewal<T> {
    tag: T,
    progress: Progress,
    _permit: Rc<()>,
}

enum Progress {
    Done { ttl_s: i64 },
    Running(TaskHandle, Receipt<Result<i64, Error>>),
}

impl<T> Renewals<T> {
    /// An empty queue.
    #[must_use]
    pub fn new(replica: Rc<Replica>) -> Renewals<T> {
        Renewals { replica, queue: VecDeque::new() }
    }

    /// Whether every result has been taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether another renewal should start. An empty queue always has room, so a caller without
    /// room always has a result to wait for in `poll_next`.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.is_empty()
            || (self.queue.len() < RENEWALS_PER_STREAM_MAX
                && Rc::strong_count(&self.replica.cluster.renewals) <= RENEWALS_MAX)
    }

    /// Starts `Replica::lease_renew`. The caller has seen `has_room` since its last push.
    pub fn push(&mut self, id: LeaseId, tag: T) {
        assert!(self.queue.len() < RENEWALS_PER_STREAM_MAX, "the caller waits for room");
        let progress = if let Some(ttl_s) = self.replica.lease_renew_at_once(id) {
            Progress::Done { ttl_s }
        } else {
            let (replica, (promise, result)) = (self.replica.clone(), receipt());
            let renew = async move { promise.fulfil(replica.lease_renew(id).await) };
            Progress::Running(self.replica.io.spawn("lease-renew", renew), result)
        };
        if self.queue.capacity() == 0 {
            self.queue.reserve_exact(1);
        }
        let permit = self.replica.cluster.renewals.clone();
        self.queue.push_back(Renewal { tag, progress, _permit: permit });
    }

    /// Takes the oldest renewal once it has ended. An empty queue is pending, without a waker.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<(T, Result<i64, Error>)> {
        let result = match self.queue.front_mut().map(|oldest| &mut oldest.progress) {
            None => return Poll::Pending,
            Some(Progress::Done { ttl_s }) => Ok(*ttl_s),
            Some(Progress::Running(_, result)) => {
                ready!(Pin::new(result).poll(context)).unwrap_or(Err(Error::Stop))
            }
        };
        let Renewal { tag, .. } = self.queue.pop_front().expect("it was polled");
        if self.queue.is_empty() {
            // An idle stream does not keep the memory of a burst.
            self.queue.shrink_to(1);
        }
        Poll::Ready((tag, result))
    }
}

impl<T> Drop for Renewals<T> {
    fn drop(&mut self) {
        for renewal in &self.queue {
            if let Progress::Running(task, _) = &renewal.progress {
                task.abort();
            }
        }
    }
}
