//! Offloads CPU-bound work on owned values from a shard to a worker thread.
//!
//! At startup, checksumming and decoding can keep a second core busy while the shard applies the
//! results. Such work reads no file but a `WorkerFile`, so the simulation runs it on the shard
//! itself, in the same order and with the same results.

use std::collections::VecDeque;
use std::sync::mpsc;

use crate::driver::BulkPlane;
use crate::exec::Io;
use crate::limits::{OFFLOAD_INPUTS_MAX, OFFLOAD_ITEMS_MIN};
use crate::mailbox::{Receiver, mailbox};

/// Applies one function to a sequence of inputs on a worker thread and returns the outputs in
/// order. Dropping it ends the thread.
pub struct Offload<I, O> {
    backend: Backend<I, O>,
    in_flight: usize,
}

enum Backend<I, O> {
    /// Runs the function on the shard, when the output is requested.
    Inline {
        work: Box<dyn FnMut(I) -> O>,
        inputs: VecDeque<I>,
    },
    Thread {
        inputs: mpsc::Sender<I>,
        outputs: Receiver<O>,
    },
}

impl<I: Send + 'static, O: Send + 'static> Offload<I, O> {
    /// Starts a worker thread for `work`, which must depend only on its inputs and its own state.
    /// If no thread can be created, the work runs on the shard.
    pub fn start(io: &Io, mut work: impl FnMut(I) -> O + Send + 'static) -> Self {
        let Some(thread) = spawn_worker(io) else {
            let backend = Backend::Inline { work: Box::new(work), inputs: VecDeque::new() };
            return Offload { backend, in_flight: 0 };
        };
        let (inputs, input_queue) = mpsc::channel::<I>();
        let (results, outputs) = mailbox(io, OFFLOAD_INPUTS_MAX);
        let body = move || {
            while let Ok(input) = input_queue.recv() {
                // The mailbox has capacity for all outputs in flight, so this fails only if the
                // shard has dropped the receiver.
                if results.try_send(work(input)).is_err() {
                    return;
                }
            }
        };
        thread.send(Box::new(body)).expect("the thread waits for its closure");
        Offload { backend: Backend::Thread { inputs, outputs }, in_flight: 0 }
    }

    /// Whether another input can be submitted before an output is taken.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.in_flight < OFFLOAD_INPUTS_MAX
    }

    /// The number of submitted inputs whose outputs have not been taken yet.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Submits an input. Panics unless `has_capacity` is true.
    pub fn submit(&mut self, input: I) {
        assert!(self.has_capacity(), "{} inputs are already in flight", self.in_flight);
        self.in_flight += 1;
        match &mut self.backend {
            Backend::Inline { inputs, .. } => inputs.push_back(input),
            // The send fails only if the thread has panicked, which `next_output` reports.
            Backend::Thread { inputs, .. } => drop(inputs.send(input)),
        }
    }

    /// Waits for the output of the oldest input in flight. Panics if there is none.
    pub async fn next_output(&mut self) -> O {
        assert!(self.in_flight > 0, "no input is in flight");
        self.in_flight -= 1;
        match &mut self.backend {
            Backend::Inline { work, inputs } => {
                work(inputs.pop_front().expect("an input is in flight"))
            }
            Backend::Thread { outputs, .. } => {
                outputs.receive().await.expect("the worker thread panicked")
            }
        }
    }
}

/// Runs `work` on a thread of its own, and waits for its result.
pub async fn run<T: Send + 'static>(io: &Io, work: impl FnOnce() -> T + Send + 'static) -> T {
    let mut offload = Offload::start(io, |work: Box<dyn FnOnce() -> T + Send>| work());
    offload.submit(Box::new(work));
    offload.next_output().await
}

/// Like [`run`], for work that takes a few nanoseconds for each of `items`. With few items a thread
/// is not worth it, so the work then runs on the shard.
pub async fn run_if_many<T: Send + 'static>(
    io: &Io,
    items: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if items < OFFLOAD_ITEMS_MIN { work() } else { Box::pin(run(io, work)).await }
}

/// Drops a large value on a thread of its own.
pub fn discard(io: &Io, value: impl Send + 'static) {
    Offload::start(io, drop).submit(value);
}

/// Spawns a thread that runs the closure sent to it. Returns `None` in the simulation or if the
/// spawn fails.
fn spawn_worker(io: &Io) -> Option<mpsc::Sender<Box<dyn FnOnce() + Send>>> {
    if io.driver().bulk_plane() == BulkPlane::Inline {
        return None;
    }
    let (sender, body) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
    let run = move || {
        if let Ok(body) = body.recv() {
            body();
        }
    };
    crate::threads::spawn("ringbolt-worker", run).ok().map(|_| sender)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exec::Executor;
    use crate::select::{Engine, driver};

    #[test]
    fn outputs_keep_the_input_order() {
        let (driver, _) = driver(Engine::Epoll, 1).expect("epoll");
        let executor = Executor::new(driver);
        let io = executor.io();
        executor.run(async move {
            let mut sum = 0u64;
            let add = move |number: u64| {
                sum += number;
                sum
            };
            let mut offload = Offload::start(&io, add);
            let mut results = Vec::new();
            for number in 1..=100 {
                if !offload.has_capacity() {
                    results.push(offload.next_output().await);
                }
                offload.submit(number);
            }
            while offload.in_flight() > 0 {
                results.push(offload.next_output().await);
            }
            assert_eq!(results.len(), 100);
            assert!(results.is_sorted());
            assert_eq!(results.last(), Some(&5050));
        });
    }
}
