//! The messages between a shard and the worker thread of a bulk job.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use super::Throttle;
use crate::buffer::AlignedBuffer;
use crate::mailbox::Sender;

/// A job with its two channels, as handed to the worker thread.
pub(super) struct Job {
    /// The final name of the new file.
    pub(super) target: PathBuf,
    /// A preallocated file to rename and overwrite, so that the new file reuses its disk space.
    pub(super) reserve: Option<PathBuf>,
    pub(super) requests: Arc<RequestQueue>,
    pub(super) responses: Sender<Response>,
}

/// A message from the shard to the worker thread.
pub(super) enum Request {
    /// Appends the first `filled` bytes. Only the last chunk of a file may be partial.
    Write { buffer: AlignedBuffer, filled: usize, throttle: Throttle },
    /// Truncates the file to its real size, syncs it and closes it.
    Finish,
    /// Closes the file as it is.
    Close,
}

/// A message from the worker thread: `Opened` first, then one per request, in request order.
pub(super) enum Response {
    /// The result of opening the file.
    Opened(io::Result<()>),
    /// Returns the buffer of a `Write`.
    Chunk(io::Result<AlignedBuffer>),
    /// The result of `Finish` or `Close`: the size of the file.
    Finished(io::Result<u64>),
}

/// Requests that the worker thread has not taken yet. The shard bounds the queue by limiting its
/// outstanding requests.
#[derive(Default)]
pub(super) struct RequestQueue {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Request>,
    waker: Option<Waker>,
    closed: bool,
}

impl RequestQueue {
    /// Queues a request and wakes the worker thread. Called on the shard.
    pub(super) fn push(&self, request: Request) {
        let waker = {
            let mut state = self.state();
            state.queue.push_back(request);
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Signals that no more requests will follow. Called on the shard.
    pub(super) fn close(&self) {
        let waker = {
            let mut state = self.state();
            state.closed = true;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits for the next request. Returns `None` once the queue is closed and empty. Called on the
    /// worker thread.
    pub(super) async fn next(&self) -> Option<Request> {
        poll_fn(|context| {
            let mut state = self.state();
            match state.queue.pop_front() {
                Some(request) => Poll::Ready(Some(request)),
                None if state.closed => Poll::Ready(None),
                None => {
                    state.waker = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Ignores lock poisoning: no critical section can panic, so the queue is always consistent.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
