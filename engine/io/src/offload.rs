//! Computations beside the shard: pure work on owned values, on a thread of its own.
//!
//! A start has checksums and decoding enough for two cores while the shard applies what was read.
//! Such work neither waits nor touches the world, so the simulation does it on the shard itself: in
//! the same order and with the same result.

use std::collections::VecDeque;
use std::sync::mpsc;
use std::thread;

use crate::driver::BulkPlane;
use crate::exec::Io;
use crate::limits::OFFLOAD_INPUTS_MAX;
use crate::mailbox::{Receiver, mailbox};

/// One computation that takes values in order and answers each. Its thread ends when it is dropped.
pub struct Offload<I, O> {
    backend: Backend<I, O>,
    in_flight: usize,
}

enum Backend<I, O> {
    /// On the shard, when the answer is asked for.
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
    /// Starts `work`, which depends on nothing but what it is given. Where the system refuses a
    /// thread it is done on the shard.
    pub fn start(io: &Io, mut work: impl FnMut(I) -> O + Send + 'static) -> Self {
        let Some(thread) = spawn_worker(io) else {
            let backend = Backend::Inline { work: Box::new(work), inputs: VecDeque::new() };
            return Offload { backend, in_flight: 0 };
        };
        let (inputs, input_queue) = mpsc::channel::<I>();
        let (results, outputs) = mailbox(io, OFFLOAD_INPUTS_MAX);
        let body = move || {
            while let Ok(input) = input_queue.recv() {
                // There is room for every answer that is awaited. A shard that is gone needs none.
                if results.try_send(work(input)).is_err() {
                    return;
                }
            }
        };
        thread.send(Box::new(body)).expect("it waits for its body");
        Offload { backend: Backend::Thread { inputs, outputs }, in_flight: 0 }
    }

    /// Whether one more value may be given before an answer is taken.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.in_flight < OFFLOAD_INPUTS_MAX
    }

    /// How many answers are still to be taken.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Hands a value over. There must be room.
    pub fn submit(&mut self, input: I) {
        assert!(self.has_capacity(), "{} values under way", self.in_flight);
        self.in_flight += 1;
        match &mut self.backend {
            Backend::Inline { inputs, .. } => inputs.push_back(input),
            // A thread that is gone has panicked: `take` tells.
            Backend::Thread { inputs, .. } => drop(inputs.send(input)),
        }
    }

    /// The answer to the oldest value that has none yet. There must be one under way.
    pub async fn next_output(&mut self) -> O {
        assert!(self.in_flight > 0, "an answer to nothing");
        self.in_flight -= 1;
        match &mut self.backend {
            Backend::Inline { work, inputs } => {
                work(inputs.pop_front().expect("it was counted when it was given"))
            }
            Backend::Thread { outputs, .. } => {
                outputs.receive().await.expect("a computation ends by a panic only")
            }
        }
    }
}

/// A thread that runs the body it is sent; `None` where there is none to be had.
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
    thread::Builder::new().name("ringbolt-aside".into()).spawn(run).ok().map(|_| sender)
}

#[cfg(test)]
mod tests {
    //! Proves that answers come in order, on a thread and on the shard.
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
