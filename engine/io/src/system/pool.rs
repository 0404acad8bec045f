//! A shard's helper threads. They run blocking calls, queue the results and wake the shard.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use crate::driver::{Done, Token};
use crate::system::files::FsOutcome;
use crate::system::wake::Wakeup;

/// The result of a job.
pub(crate) enum JobOutput {
    /// A finished completion.
    Done(Done),
    /// The result of an `FsCall`. The shard must still register an opened file as a handle.
    Fs(io::Result<FsOutcome>),
}

/// A job for a helper thread. It owns all the memory and descriptors that it uses (DR1).
pub(crate) type Job = Box<dyn FnOnce() -> Option<(Token, JobOutput)> + Send>;

/// Results from helper threads that the shard has not collected yet.
pub(crate) struct Completions {
    list: Mutex<Vec<(Token, JobOutput)>>,
    wakeup: Arc<Wakeup>,
}

impl Completions {
    pub(crate) fn new(wakeup: Arc<Wakeup>) -> Arc<Completions> {
        Arc::new(Completions { list: Mutex::default(), wakeup })
    }

    /// Takes all queued results. Called on the shard.
    pub(crate) fn take(&self) -> Vec<(Token, JobOutput)> {
        std::mem::take(&mut *lock(&self.list))
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.list).is_empty()
    }

    fn push(&self, token: Token, output: JobOutput) {
        lock(&self.list).push((token, output));
        self.wakeup.interrupt();
    }
}

/// Up to `threads_max` threads that share one job queue and are spawned on demand. Jobs start in
/// submission order, and with one thread also finish in that order. Dropping the pool waits for all
/// jobs.
pub(crate) struct Pool {
    name: &'static str,
    threads_max: usize,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    state: Mutex<State>,
    work: Condvar,
    completions: Arc<Completions>,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    idle: usize,
    closing: bool,
}

impl Pool {
    pub(crate) fn new(
        name: &'static str,
        threads_max: usize,
        completions: Arc<Completions>,
    ) -> Pool {
        assert!(threads_max > 0, "a pool needs at least one thread");
        let shared = Shared { state: Mutex::default(), work: Condvar::new(), completions };
        Pool { name, threads_max, shared: Arc::new(shared), threads: Vec::new() }
    }

    /// Queues a job. If the pool has no thread and cannot spawn one, the job runs on the calling
    /// thread: blocking the shard is better than never completing.
    pub(crate) fn run(&mut self, job: Job) {
        let short = {
            let mut state = lock(&self.shared.state);
            state.jobs.push_back(job);
            state.jobs.len() > state.idle
        };
        if short && self.threads.len() < self.threads_max {
            let shared = self.shared.clone();
            let started = crate::threads::spawn(self.name, move || serve(&shared));
            match started {
                Ok(thread) => self.threads.push(thread),
                Err(error) if self.threads.is_empty() => {
                    let error = crate::error_text(&error);
                    tracing::warn!(%error, name = self.name, "failed to start a helper thread");
                    drain(&self.shared);
                    return;
                }
                Err(_) => {}
            }
        }
        self.shared.work.notify_one();
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        lock(&self.shared.state).closing = true;
        self.shared.work.notify_all();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn serve(shared: &Shared) {
    loop {
        let job = {
            let mut state = lock(&shared.state);
            loop {
                if let Some(job) = state.jobs.pop_front() {
                    break job;
                }
                if state.closing {
                    return;
                }
                state.idle += 1;
                state = shared.work.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle -= 1;
            }
        };
        if let Some((token, output)) = job() {
            shared.completions.push(token, output);
        }
    }
}

fn drain(shared: &Shared) {
    loop {
        let Some(job) = lock(&shared.state).jobs.pop_front() else { return };
        if let Some((token, output)) = job() {
            shared.completions.push(token, output);
        }
    }
}

/// Ignores lock poisoning: no critical section can panic, so the data is always consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A single thread runs jobs in order, and dropping the pool waits for all of them.
    #[test]
    fn one_thread_keeps_order_and_drop_finishes() {
        let completions = Completions::new(Wakeup::new().unwrap());
        let mut pool = Pool::new("test", 1, completions.clone());
        for number in 0..100 {
            pool.run(Box::new(move || Some((Token(number), JobOutput::Done(Done::Woken)))));
        }
        drop(pool);
        let order: Vec<u64> = completions.take().iter().map(|(token, _)| token.0).collect();
        assert_eq!(order, (0..100).collect::<Vec<_>>());
        assert!(completions.is_empty());
    }

    /// Four jobs that share a barrier can finish only if they run concurrently.
    #[test]
    fn jobs_overlap_up_to_the_thread_count() {
        let completions = Completions::new(Wakeup::new().unwrap());
        let mut pool = Pool::new("test", 4, completions);
        let barrier = Arc::new(std::sync::Barrier::new(4));
        for _ in 0..4 {
            let barrier = barrier.clone();
            pool.run(Box::new(move || {
                barrier.wait();
                None
            }));
        }
    }
}
