//! The single-threaded executor of a shard: tasks, timers and I/O operations on top of a driver.
//!
//! Tasks are polled in the order they were woken, and timers fire in (time, sequence) order, so a
//! run on the simulated driver is deterministic. A task that calls [`Io::yield_background`] is a
//! background task until it resumes: it runs after the foreground tasks, within a time budget. So
//! does a task that calls [`Io::defer`], with a budget of its own.
//!
//! ```text
//! turn:  run ready tasks ──► run deferred tasks ──► run background time slices
//!        ──► park (submit, wait) ──► deliver completions ──► fire timers ──► repeat
//! ```

mod deferred;
mod sleep;
mod times;

use std::cell::{Cell, RefCell, UnsafeCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use slab::Slab;

use self::deferred::Deferred;
pub use self::sleep::Sleep;
use self::times::Stopwatch;
pub use self::times::{LongPass, Times};
use crate::disk::Disk;
use crate::driver::{Done, Driver, FsResult, Op, Token};
use crate::guard::Guards;
use crate::limits::{BACKGROUND_TIME_MIN, POLLS_PER_TURN_MAX, TASKS_MAX, TURN_TIME_MAX};
use crate::local::until_cancelled;
use crate::net::{Address, Detached, ListenOptions, Listener, Stream};
use crate::time::{MonoTime, WallTime};

/// Runs the tasks of one shard. Dropping it drops every task; the driver keeps the operations that
/// are in flight.
pub struct Executor {
    core: Rc<Core>,
}

/// A task's handle to its shard: clock, disk, network and spawning. Cheap to clone; not `Send`.
#[derive(Clone)]
pub struct Io {
    core: Rc<Core>,
}

struct Core {
    driver: Rc<dyn Driver>,
    tasks: RefCell<Slab<Task>>,
    ready: Arc<ReadyQueue>,
    ops: RefCell<Slab<OpState>>,
    timers: RefCell<BTreeMap<(MonoTime, u64), Waker>>,
    timer_sequence: Cell<u64>,
    generation: Cell<u64>,
    mailbox_waiters: RefCell<Vec<Waker>>,
    /// Tasks in `yield_foreground`. They are woken after the next driver poll.
    foreground_yielded: RefCell<Vec<Waker>>,
    /// Tasks in `yield_background`. They move to `background_ready` after the next driver poll.
    background_yielded: RefCell<Vec<Waker>>,
    /// Runnable background tasks. Each turn runs a few of them, after the foreground tasks.
    background_ready: RefCell<VecDeque<Waker>>,
    deferred: Deferred,
    /// Incremented after each driver poll. A yield ends when it changes.
    driver_polls: Cell<u64>,
    /// The completions of one driver poll. The vector is kept to reuse its allocation.
    done: RefCell<Vec<(Token, Done)>>,
    spin: Cell<Duration>,
    stopwatch: Stopwatch,
    on_long_pass: Cell<fn(LongPass)>,
    guards: Guards,
}

struct Task {
    name: &'static str,
    /// `None` while the task is being polled.
    body: Option<Body>,
    generation: u64,
    join: Rc<JoinState>,
}

struct Body {
    future: LocalTask,
    waker: Waker,
}

type LocalTask = Pin<Box<dyn Future<Output = ()>>>;

/// The state shared between a task and its `TaskHandle`.
#[derive(Default)]
struct JoinState {
    finished: Cell<bool>,
    waiter: RefCell<Option<Waker>>,
}

enum OpState {
    Pending(Option<Waker>),
    Ready(Done),
    Abandoned,
}

/// Tasks to poll, in the order they were woken. Only the owner thread may access it.
struct ReadyQueue {
    owner: usize,
    queue: UnsafeCell<VecDeque<Arc<TaskWaker>>>,
}

// SAFETY: every access to `queue` first asserts that it runs on the owner thread.
// JUSTIFICATION: `Waker` must be Send + Sync; a mutex here would cost every wake-up two atomics.
unsafe impl Send for ReadyQueue {}
// SAFETY: every access to `queue` first asserts that it runs on the owner thread.
// JUSTIFICATION: `Waker` must be Send + Sync; a mutex here would cost every wake-up two atomics.
unsafe impl Sync for ReadyQueue {}

impl ReadyQueue {
    fn with<R>(&self, action: impl FnOnce(&mut VecDeque<Arc<TaskWaker>>) -> R) -> R {
        assert_eq!(self.owner, this_thread(), "a task was woken from another thread");
        // SAFETY: only the owner thread gets here, and `action` never calls back into `with`.
        // JUSTIFICATION: see the impls above.
        action(unsafe { &mut *self.queue.get() })
    }
}

/// Returns an id that is unique among live threads: the address of a thread-local variable.
fn this_thread() -> usize {
    thread_local!(static HERE: u8 = const { 0 });
    HERE.with(|here| std::ptr::from_ref(here).addr())
}

struct TaskWaker {
    index: usize,
    generation: u64,
    queued: AtomicBool,
    ready: Arc<ReadyQueue>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.ready.clone().with(|queue| queue.push_back(self));
        }
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.ready.with(|queue| queue.push_back(self.clone()));
        }
    }
}

impl Executor {
    /// Creates an executor for `driver`, bound to the calling thread.
    #[must_use]
    pub fn new(driver: Rc<dyn Driver>) -> Executor {
        let ready = ReadyQueue {
            owner: this_thread(),
            queue: UnsafeCell::new(VecDeque::with_capacity(256)),
        };
        let core = Core {
            driver,
            tasks: RefCell::default(),
            ready: Arc::new(ready),
            ops: RefCell::default(),
            timers: RefCell::default(),
            timer_sequence: Cell::new(0),
            generation: Cell::new(0),
            mailbox_waiters: RefCell::default(),
            foreground_yielded: RefCell::default(),
            background_yielded: RefCell::default(),
            background_ready: RefCell::default(),
            deferred: Deferred::default(),
            driver_polls: Cell::new(0),
            done: RefCell::default(),
            spin: Cell::new(Duration::ZERO),
            stopwatch: Stopwatch::default(),
            on_long_pass: Cell::new(drop),
            guards: Guards::default(),
        };
        let executor = Executor { core: Rc::new(core) };
        executor.core.await_wake();
        executor
    }

    /// Returns the handle through which tasks use this shard.
    #[must_use]
    pub fn io(&self) -> Io {
        Io { core: self.core.clone() }
    }

    /// Sets how long to busy-poll the driver before blocking. The default is zero, which suits
    /// cores that are shared with other processes.
    pub fn set_spin(&self, spin: Duration) {
        self.core.spin.set(spin);
    }

    /// Sets the callback for overlong passes (a pass runs the tasks between two driver polls), and
    /// returns the timing statistics of all passes.
    pub fn observe(&self, on_long_pass: fn(LongPass)) -> Arc<Times> {
        self.core.on_long_pass.set(on_long_pass);
        self.core.stopwatch.times.clone()
    }

    /// Runs until `root` completes and returns its output. Unfinished tasks are dropped with the
    /// executor.
    pub fn run<T: 'static>(&self, root: impl Future<Output = T> + 'static) -> T {
        let slot = Rc::new(RefCell::new(None));
        let filled = slot.clone();
        self.io().spawn("root", async move {
            let value = root.await;
            *filled.borrow_mut() = Some(value);
        });
        loop {
            let more = self.run_ready();
            if let Some(value) = slot.borrow_mut().take() {
                return value;
            }
            let now = self.core.driver.now();
            let until = if more { Some(now) } else { self.next_timer() };
            self.park(until, now);
        }
    }

    /// Polls ready tasks until none is left or the turn's poll or time budget is spent. Deferred
    /// tasks run next. Background tasks then run one time slice each, for as long in total as the
    /// foreground tasks took (between `BACKGROUND_TIME_MIN` and `TURN_TIME_MAX`). Returns true if
    /// any task is still ready, is deferred or has yielded.
    pub fn run_ready(&self) -> bool {
        let core = &self.core;
        let start = core.driver.now();
        let mut now = start;
        core.stopwatch.begin(start);
        for _ in 0..POLLS_PER_TURN_MAX {
            let Some(next) = core.ready.with(VecDeque::pop_front) else { break };
            core.poll_next(&next);
            now = core.lap();
            if now.since(start) > TURN_TIME_MAX {
                break;
            }
        }
        let (foreground, foreground_end) = (now.since(start), now);
        if !core.deferred.is_empty() {
            core.run_deferred(foreground);
            now = core.lap();
        }
        let deferred_end = now;
        if !core.background_ready.borrow().is_empty() {
            // Send pending responses now, so that they do not wait for the background tasks.
            core.driver.flush();
        }
        let until = now + foreground.clamp(BACKGROUND_TIME_MIN, TURN_TIME_MAX);
        while now < until
            && let Some(next) = core.next_of(&core.background_ready)
        {
            core.poll_next(&next);
            now = core.lap();
        }
        if let Some(pass) = core.stopwatch.end([start, foreground_end, deferred_end, now]) {
            core.on_long_pass.get()(pass);
        }
        core.ready.with(|queue| !queue.is_empty())
            || [&core.foreground_yielded, &core.background_yielded]
                .iter()
                .any(|wakers| !wakers.borrow().is_empty())
            || !core.background_ready.borrow().is_empty()
            || !core.deferred.is_empty()
    }

    /// Polls the driver without blocking, then runs the ready tasks. The simulation uses this
    /// instead of `run`. Returns true if tasks remain to be run.
    pub fn turn(&self) -> bool {
        self.poll_driver(Some(self.core.driver.now()));
        self.run_ready()
    }

    /// Returns the deadline of the earliest timer.
    #[must_use]
    pub fn next_timer(&self) -> Option<MonoTime> {
        self.core.timers.borrow().keys().next().map(|(time, _)| *time)
    }

    /// Counts the live tasks by name. Tests use it to find leaked tasks.
    #[must_use]
    pub fn tasks_alive(&self) -> BTreeMap<&'static str, usize> {
        let mut names = BTreeMap::new();
        for (_, task) in self.core.tasks.borrow().iter() {
            *names.entry(task.name).or_insert(0) += 1;
        }
        names
    }

    fn park(&self, until: Option<MonoTime>, now: MonoTime) {
        let spin = self.core.spin.get();
        if !spin.is_zero() && until != Some(now) {
            let end = now + spin;
            while self.core.driver.now() < end {
                if self.poll_driver(Some(now)) {
                    return;
                }
                // The kernel's worker that completes a disk write may be waiting for this CPU.
                self.core.driver.yield_cpu();
            }
        }
        self.poll_driver(until);
    }

    /// Parks once, delivers the completions and fires timers. Returns true if there were any.
    fn poll_driver(&self, until: Option<MonoTime>) -> bool {
        if self.core.deferred.has_run.take() || !self.core.background_yielded.borrow().is_empty() {
            // Background work must not monopolize the core: requests also depend on other threads,
            // such as the kernel's I/O workers.
            self.core.driver.yield_cpu();
        }
        let mut done = self.core.done.take();
        self.core.driver.park(until, &mut done);
        let mut progress = !done.is_empty();
        for (token, completion) in done.drain(..) {
            self.core.deliver(token, completion);
        }
        self.core.done.replace(done);
        progress |= self.core.fire_timers();
        self.core.driver_polls.set(self.core.driver_polls.get() + 1);
        // Yielded tasks are queued behind the tasks that this poll has woken.
        for waker in self.core.foreground_yielded.borrow_mut().drain(..) {
            waker.wake();
        }
        self.core
            .background_ready
            .borrow_mut()
            .extend(self.core.background_yielded.borrow_mut().drain(..));
        progress
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        // Tasks hold handles to the core, so drop them outside the borrow.
        let tasks = std::mem::take(&mut *self.core.tasks.borrow_mut());
        drop(tasks);
        self.core.timers.borrow_mut().clear();
        self.core.mailbox_waiters.borrow_mut().clear();
        self.core.ready.with(VecDeque::clear);
    }
}

impl Core {
    /// Reads the clock after a task was polled, and attributes the elapsed time to that task.
    #[inline]
    fn lap(&self) -> MonoTime {
        let now = self.driver.now();
        self.stopwatch.lap(now);
        now
    }

    /// Takes the first task of `wakers` that is not already in the ready queue.
    fn next_of(&self, wakers: &RefCell<VecDeque<Waker>>) -> Option<Arc<TaskWaker>> {
        loop {
            let before = self.ready.with(|queue| queue.len());
            let waker = wakers.borrow_mut().pop_front()?;
            waker.wake();
            // The queue does not grow if the task was already queued or has ended.
            if self.ready.with(|queue| queue.len()) > before {
                return self.ready.with(VecDeque::pop_back);
            }
        }
    }

    fn poll_next(self: &Rc<Self>, next: &TaskWaker) {
        next.queued.store(false, Ordering::Relaxed);
        self.poll_task(next.index, next.generation);
    }

    fn poll_task(self: &Rc<Self>, index: usize, generation: u64) {
        let mut body = {
            let mut tasks = self.tasks.borrow_mut();
            let Some(task) = tasks.get_mut(index) else { return };
            if task.generation != generation {
                return;
            }
            let Some(body) = task.body.take() else { return };
            self.stopwatch.task.set(task.name);
            body
        };
        let outcome = body.future.as_mut().poll(&mut Context::from_waker(&body.waker));
        let ended = match outcome {
            Poll::Pending => {
                let mut tasks = self.tasks.borrow_mut();
                match tasks.get_mut(index) {
                    Some(task) if task.generation == generation => {
                        task.body = Some(body);
                        return;
                    }
                    // The task aborted itself during the poll. Its future is dropped below.
                    _ => None,
                }
            }
            Poll::Ready(()) => self.remove_task(index, generation),
        };
        drop(body);
        if let Some(end) = ended {
            end.finish();
        }
    }

    fn remove_task(&self, index: usize, generation: u64) -> Option<Rc<JoinState>> {
        let removed = {
            let mut tasks = self.tasks.borrow_mut();
            match tasks.get(index) {
                Some(task) if task.generation == generation => Some(tasks.remove(index)),
                _ => None,
            }
        };
        // Drop the future outside the borrow: its destructor may access the core.
        removed.map(|task| task.join.clone())
    }

    fn deliver(self: &Rc<Self>, token: Token, done: Done) {
        if matches!(done, Done::Woken) {
            self.ops.borrow_mut().remove(key(token));
            self.await_wake();
            for waker in std::mem::take(&mut *self.mailbox_waiters.borrow_mut()) {
                waker.wake();
            }
            return;
        }
        let mut ops = self.ops.borrow_mut();
        let state = ops.get_mut(key(token)).expect("a driver completes only submitted tokens");
        match std::mem::replace(state, OpState::Abandoned) {
            OpState::Pending(waker) => {
                *state = OpState::Ready(done);
                drop(ops);
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
            OpState::Abandoned => {
                ops.remove(key(token));
                drop(ops);
                self.close_unclaimed(&done);
            }
            OpState::Ready(_) => unreachable!("DR2: a token is completed only once"),
        }
    }

    /// Closes a file or socket that was opened for a dropped future. It would otherwise leak.
    fn close_unclaimed(&self, done: &Done) {
        match done {
            Done::Accepted(Ok((handle, _))) | Done::Connected(Ok(handle)) => {
                self.driver.close(*handle);
            }
            Done::Fs(Ok(FsResult::File { file, .. })) => self.driver.close(*file),
            _ => {}
        }
    }

    fn fire_timers(&self) -> bool {
        if self.timers.borrow().is_empty() {
            return false;
        }
        let now = self.driver.now();
        let mut fired = false;
        loop {
            let waker = {
                let mut timers = self.timers.borrow_mut();
                match timers.first_entry() {
                    Some(entry) if entry.key().0 <= now => entry.remove(),
                    _ => return fired,
                }
            };
            fired = true;
            waker.wake();
        }
    }

    fn await_wake(&self) {
        let index = self.ops.borrow_mut().insert(OpState::Pending(None));
        self.driver.submit(token(index), Op::AwaitWake);
    }
}

impl JoinState {
    fn finish(&self) {
        self.finished.set(true);
        if let Some(waiter) = self.waiter.borrow_mut().take() {
            waiter.wake();
        }
    }
}

fn token(index: usize) -> Token {
    Token(u64::try_from(index).expect("an index fits 64 bits"))
}

fn key(token: Token) -> usize {
    usize::try_from(token.0).expect("tokens come from indexes")
}

impl Io {
    /// Spawns a task on this shard. The owner can await or abort the handle; dropping it detaches
    /// the task.
    pub fn spawn(
        &self,
        name: &'static str,
        future: impl Future<Output = ()> + 'static,
    ) -> TaskHandle {
        self.spawn_boxed(name, Box::pin(future))
    }

    /// The non-generic part of `spawn`, split off so that it is compiled only once.
    fn spawn_boxed(&self, name: &'static str, future: LocalTask) -> TaskHandle {
        let core = &self.core;
        let mut tasks = core.tasks.borrow_mut();
        assert!(tasks.len() < TASKS_MAX, "more than {TASKS_MAX} tasks on one shard");
        let generation = core.generation.get() + 1;
        core.generation.set(generation);
        let entry = tasks.vacant_entry();
        let index = entry.key();
        let waker = Arc::new(TaskWaker {
            index,
            generation,
            queued: AtomicBool::new(false),
            ready: core.ready.clone(),
        });
        let end = Rc::new(JoinState::default());
        entry.insert(Task {
            name,
            body: Some(Body { future, waker: Waker::from(waker.clone()) }),
            generation,
            join: end.clone(),
        });
        drop(tasks);
        waker.wake();
        TaskHandle { core: Rc::downgrade(core), index, generation, join: end }
    }

    /// Whether more than 3/4 of `TASKS_MAX` tasks are alive. Callers must then stop spawning tasks
    /// on behalf of clients.
    #[must_use]
    pub fn is_near_task_limit(&self) -> bool {
        self.core.tasks.borrow().len() > TASKS_MAX / 4 * 3
    }

    /// Reads this shard's monotonic clock.
    #[must_use]
    pub fn now(&self) -> MonoTime {
        self.core.driver.now()
    }

    /// Reads the wall clock, which can jump in either direction.
    #[must_use]
    pub fn wall(&self) -> WallTime {
        self.core.driver.wall()
    }

    /// Returns the next number from the shard's seeded generator. Not for secrets.
    #[must_use]
    pub fn random_u64(&self) -> u64 {
        self.core.driver.random_u64()
    }

    /// The driver's name: `uring`, `epoll` or `sim`.
    #[must_use]
    pub fn engine_name(&self) -> &'static str {
        self.core.driver.name()
    }

    /// Sleeps until the monotonic clock reaches `when`.
    pub fn sleep_until(&self, when: MonoTime) -> Sleep {
        Sleep { core: self.core.clone(), when, registered: None }
    }

    /// Sleeps for `wait`, counted from this call.
    pub fn sleep(&self, wait: Duration) -> Sleep {
        self.sleep_until(self.now() + wait)
    }

    /// Yields between two time slices of a background job. The task resumes after the next driver
    /// poll and after the ready foreground tasks. Each turn runs only a few slices of all
    /// background jobs together, so foreground latency does not grow with the number of jobs.
    pub async fn yield_background(&self) {
        self.wait_for_driver_poll(&self.core.background_yielded).await;
    }

    /// Yields during work that a client is waiting for. The task resumes in the next turn, after a
    /// driver poll. Unlike `yield_background`, this does not yield the CPU to other threads.
    pub async fn yield_foreground(&self) {
        self.wait_for_driver_poll(&self.core.foreground_yielded).await;
    }

    async fn wait_for_driver_poll(&self, wakers: &RefCell<Vec<Waker>>) {
        let driver_polls = self.core.driver_polls.get();
        std::future::poll_fn(|context| {
            // Being polled again must not end the yield: the server polls a call's future inline
            // and again as a task, with no driver poll in between.
            if self.core.driver_polls.get() != driver_polls {
                return Poll::Ready(());
            }
            wakers.borrow_mut().push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Runs `future` for at most `wait`. On timeout, drops the future and returns `None`.
    pub async fn timeout<T>(&self, wait: Duration, future: impl Future<Output = T>) -> Option<T> {
        // Pass it pinned: passed by value, the future would be stored twice in this one's state.
        until_cancelled(self.sleep(wait), std::pin::pin!(future)).await
    }

    /// Returns this shard's handle to the file system.
    #[must_use]
    pub fn disk(&self) -> Disk {
        Disk::new(self.clone())
    }

    /// Binds a socket and starts listening on it.
    ///
    /// # Errors
    /// Any OS error.
    pub fn listen(&self, address: &Address, options: &ListenOptions) -> std::io::Result<Listener> {
        Listener::bind(self.clone(), address, options)
    }

    /// Takes over a socket that another shard detached.
    ///
    /// # Errors
    /// Any OS error. The socket is then closed.
    pub fn adopt(&self, socket: Detached) -> std::io::Result<Stream> {
        let handle = self.core.driver.adopt(socket.0)?;
        Ok(Stream::new(self.clone(), handle))
    }

    /// Opens a stream connection to `address`.
    ///
    /// # Errors
    /// Any OS error.
    pub async fn connect(&self, address: &Address) -> std::io::Result<Stream> {
        match self.op(Op::Connect { address: address.clone() }).await {
            Done::Connected(result) => result.map(|stream| Stream::new(self.clone(), stream)),
            other => unreachable!("connect completed with {other:?}"),
        }
    }

    /// Submits an operation immediately. The returned future resolves to its completion.
    pub fn op(&self, op: Op) -> OpFuture {
        let cancellable = matches!(op, Op::Accept { .. } | Op::Connect { .. } | Op::Receive { .. });
        let index = self.core.ops.borrow_mut().insert(OpState::Pending(None));
        self.core.driver.submit(token(index), op);
        OpFuture { core: self.core.clone(), index: Some(index), cancellable }
    }

    pub(crate) fn guards(&self) -> &Guards {
        &self.core.guards
    }

    pub(crate) fn driver(&self) -> &Rc<dyn Driver> {
        &self.core.driver
    }

    /// Wakes a task of this shard and puts it at the front of the ready queue.
    pub(crate) fn wake_first(&self, waker: Waker) {
        let ready = &self.core.ready;
        let before = ready.with(|queue| queue.len());
        waker.wake();
        ready.with(|queue| {
            // A task that was already queued keeps its position.
            if queue.len() > before
                && let Some(woken) = queue.pop_back()
            {
                queue.push_front(woken);
            }
        });
    }

    /// Registers `waker` to be woken by the next remote wakeup of this shard.
    pub(crate) fn register_mailbox_waiter(&self, waker: &Waker) {
        let mut waiters = self.core.mailbox_waiters.borrow_mut();
        if !waiters.iter().any(|known| known.will_wake(waker)) {
            waiters.push(waker.clone());
        }
    }
}

/// The future of one submitted operation. Dropping it cancels a waiting accept, connect or receive.
/// Any other operation runs to completion and its result is discarded.
pub struct OpFuture {
    core: Rc<Core>,
    index: Option<usize>,
    cancellable: bool,
}

impl Future for OpFuture {
    type Output = Done;
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Done> {
        let index = self.index.expect("an operation is not polled after completion");
        let core = self.core.clone();
        let mut ops = core.ops.borrow_mut();
        let state = ops.get_mut(index).expect("an operation is kept until its result is taken");
        if let OpState::Pending(waker) = state {
            *waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.index = None;
        match ops.remove(index) {
            OpState::Ready(done) => Poll::Ready(done),
            _ => unreachable!("an operation that is waited for is not abandoned"),
        }
    }
}

impl Drop for OpFuture {
    fn drop(&mut self) {
        let Some(index) = self.index else { return };
        let unclaimed = {
            let mut ops = self.core.ops.borrow_mut();
            match ops.get_mut(index) {
                Some(state @ OpState::Pending(_)) => {
                    *state = OpState::Abandoned;
                    None
                }
                Some(_) => Some(ops.remove(index)),
                None => None,
            }
        };
        match unclaimed {
            Some(OpState::Ready(done)) => self.core.close_unclaimed(&done),
            Some(_) => {}
            None if self.cancellable => self.core.driver.cancel(token(index)),
            None => {}
        }
    }
}

/// A handle to a spawned task. Awaiting it waits until the task has completed or was aborted.
pub struct TaskHandle {
    core: Weak<Core>,
    index: usize,
    generation: u64,
    join: Rc<JoinState>,
}

impl TaskHandle {
    /// Cancels the task by dropping its future immediately.
    pub fn abort(&self) {
        let Some(core) = self.core.upgrade() else { return };
        if let Some(end) = core.remove_task(self.index, self.generation) {
            end.finish();
        }
    }

    /// Whether the task has completed or was aborted.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.join.finished.get()
    }
}

impl Future for TaskHandle {
    type Output = ();
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.join.finished.get() {
            return Poll::Ready(());
        }
        *self.join.waiter.borrow_mut() = Some(context.waker().clone());
        Poll::Pending
    }
}
