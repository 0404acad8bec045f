//! Runs password hashing and token signing off the shard, a limited number at a time.
//!
//! Calls are served in the order of arrival until a client gives up waiting. From then on, the
//! oldest calls are likely to give up while their hash is being computed, which wastes the work, so
//! the newest call goes first until the queue is empty. A call that has waited far longer than any
//! client that gave up still goes first, because its client is evidently patient.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::Reason;
use ringbolt_io::local::{Promise, receipt, until_cancelled};
use ringbolt_io::{Io, MonoTime, Offload};

use super::limits::{PASSWORDS_WAITING_MAX, PATIENT_WAIT_FACTOR};
use crate::codec::grpc::Status;
use crate::rpc::error::status_of;

/// The worker threads of one keyspace, and the calls that wait for one, in order of arrival.
pub struct Workers {
    io: Io,
    free: Cell<usize>,
    waiting: RefCell<VecDeque<(MonoTime, Promise<Permit>)>>,
    /// The longest wait after which a client has given up, since the queue was last empty.
    abandoned_after: Cell<Duration>,
}

/// The right to run one thread. Dropping it passes it to the next caller.
struct Permit(Rc<Workers>);

impl Drop for Permit {
    fn drop(&mut self) {
        match self.0.take_next() {
            Some(next) => next.fulfil(Permit(self.0.clone())),
            None => self.0.free.update(|free| free + 1),
        }
    }
}

impl Workers {
    /// Allows `count` threads at a time.
    #[must_use]
    pub fn new(io: &Io, count: usize) -> Rc<Workers> {
        Rc::new(Workers {
            io: io.clone(),
            free: Cell::new(count),
            waiting: RefCell::default(),
            abandoned_after: Cell::default(),
        })
    }

    /// Runs `work` on a thread of its own, once a worker is free. `cancel` ends only the wait for a
    /// worker. Work that has begun occupies its worker until it is done, so that clients cannot
    /// multiply the threads by cancelling.
    ///
    /// # Errors
    /// `TooManyRequests` if the queue is full; `Canceled`.
    pub async fn run<T: Send + 'static>(
        self: &Rc<Self>,
        cancel: impl Future,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let arrived = self.io.now();
        let mut cancel = pin!(async {
            cancel.await;
            self.abandoned_after.update(|longest| longest.max(self.io.now().since(arrived)));
        });
        let permit = until_cancelled(&mut cancel, self.acquire()).await;
        let _permit = permit.ok_or_else(Status::canceled)??;
        let mut thread = Offload::start(&self.io, |work: Box<dyn FnOnce() -> T + Send>| work());
        thread.submit(Box::new(work));
        let mut output = pin!(thread.next_output());
        match until_cancelled(cancel, &mut output).await {
            Some(output) => Ok(output),
            None => Ok(output.await),
        }
    }

    fn take_next(&self) -> Option<Promise<Permit>> {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|(_, promise)| promise.is_awaited());
        let Some((oldest, _)) = waiting.front() else {
            self.abandoned_after.take();
            return None;
        };
        let patient_wait = self.abandoned_after.get() * PATIENT_WAIT_FACTOR;
        let is_patient = self.io.now().since(*oldest) >= patient_wait;
        let next = if is_patient { waiting.pop_front() } else { waiting.pop_back() };
        next.map(|(_, promise)| promise)
    }

    async fn acquire(self: &Rc<Self>) -> Result<Permit, Status> {
        if let Some(free) = self.free.get().checked_sub(1) {
            self.free.set(free);
            return Ok(Permit(self.clone()));
        }
        let (promise, turn) = receipt();
        {
            let mut waiting = self.waiting.borrow_mut();
            if waiting.len() >= PASSWORDS_WAITING_MAX {
                waiting.retain(|(_, promise)| promise.is_awaited());
            }
            if waiting.len() >= PASSWORDS_WAITING_MAX {
                return Err(status_of(Reason::TooManyRequests));
            }
            waiting.push_back((self.io.now(), promise));
        }
        turn.await.ok_or_else(Status::canceled)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::{Arc, Mutex, mpsc};

    use ringbolt_io::sim::{SimConfig, World};
    use ringbolt_io::{Engine, Executor, make_driver};

    use super::*;

    /// A client gives up after 1 s. The call that has waited for 0.9 s would be next to do so, and
    /// goes last. The one that has waited for 6 s goes first.
    #[test]
    fn calls_that_are_about_to_give_up_go_last() {
        let mut world = World::new(1, SimConfig::default());
        let (machine, order) = (world.add_machine(), Rc::new(RefCell::new(Vec::new())));
        world.start(machine, |io| {
            let workers = Workers::new(io, 0);
            for arrival_ms in [0, 5100, 5500, 5900] {
                let (workers, order) = (workers.clone(), order.clone());
                io.spawn("call", async move {
                    workers.io.sleep(Duration::from_millis(arrival_ms)).await;
                    let _permit = workers.acquire().await.unwrap();
                    order.borrow_mut().push(arrival_ms);
                });
            }
            io.spawn("impatient", async move {
                workers.io.sleep(Duration::from_secs(5)).await;
                let deadline = workers.io.sleep(Duration::from_secs(1));
                assert_eq!(workers.run(deadline, || ()).await, Err(Status::canceled()));
                drop(Permit(workers));
            });
        });
        world.run_for(Duration::from_secs(7));
        assert_eq!(*order.borrow(), [0, 5900, 5500, 5100]);
    }

    /// While the only worker thread is blocked, the shard keeps running, and the waiting calls keep
    /// their order. A call that is canceled while it waits never runs, and does not use up the
    /// worker.
    #[test]
    fn calls_take_turns() {
        let executor = Executor::new(make_driver(Engine::Epoll, 1).unwrap().0);
        let io = executor.io();
        executor.run(async move {
            let (workers, order) = (Workers::new(&io, 1), Arc::new(Mutex::new(Vec::new())));
            let (release, released) = mpsc::channel::<()>();
            let released = Arc::new(Mutex::new(released));
            let mut tasks = Vec::new();
            for number in 0..3 {
                let (workers, order, released) = (workers.clone(), order.clone(), released.clone());
                let work = move || {
                    let _closed = released.lock().unwrap().recv();
                    order.lock().unwrap().push(number);
                };
                tasks.push(io.spawn("call", async move {
                    workers.run(pending::<()>(), work).await.unwrap();
                }));
            }
            while workers.waiting.borrow().len() < 2 {
                io.yield_foreground().await;
            }
            let canceled = workers.run(io.yield_foreground(), || panic!("it ran")).await;
            assert_eq!(canceled, Err::<(), _>(Status::canceled()));
            io.sleep(workers.abandoned_after.get() * PATIENT_WAIT_FACTOR).await;
            drop(release);
            for task in tasks {
                task.await;
            }
            assert_eq!((order.lock().unwrap().clone(), workers.free.get()), (vec![0, 1, 2], 1));
        });
    }
}
