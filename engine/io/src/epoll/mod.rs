//! The epoll driver: non-blocking sockets under edge-triggered epoll, disk and control calls on
//! helper threads. For where io_uring is refused.
//!
//! ```text
//! submit ─┬─ socket op ──► tried at once ──► ready, or waits in its stream for an event
//!         └─ disk, call ─► helper thread ──► answers ──► wake line (eventfd)
//! park: take ready and answers ──► epoll_wait (0 when there are any) ──► drive what has events
//! ```

mod sockets;

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::event::{Timespec, epoll};
use rustix::io::Errno;

use crate::driver::{BulkPlane, Done, Driver, FsCall, HandleId, Op, RemoteWaker, Token};
use crate::limits::{CONNECT_RETRY, DISK_THREADS_MAX, EPOLL_EVENTS_MAX};
use crate::net::{Address, ListenOptions};
use crate::system::clock::{self, SeededRng};
use crate::system::cpu_yield::CpuYield;
use crate::system::files::{self, SharedFile};
use crate::system::handles::Handles;
use crate::system::pool::{Completions, JobOutput, Pool};
use crate::system::sockets::{Blocking, bad_handle, listen};
use crate::system::wake::Wakeup;
use crate::time::{MonoTime, WallTime};

use sockets::{ConnectState, ListenerState, StreamState};

/// Marks the event of the wake line; no handle has it, their indexes are smaller.
const WAKE_DATA: u64 = u64::MAX;

/// The driver. Lives on its shard's thread.
pub struct Epoll {
    wakeup: Arc<Wakeup>,
    waker: RemoteWaker,
    completions: Arc<Completions>,
    random: SeededRng,
    cpu_yield: CpuYield,
    state: RefCell<State>,
}

struct State {
    epoll: OwnedFd,
    handles: Handles<Entry>,
    /// Where the ops wait that `cancel` may name.
    waiting: HashMap<Token, HandleId>,
    /// Connections to full Unix sockets, to be tried again.
    retries: Vec<HandleId>,
    ready: Vec<(Token, Done)>,
    await_wake: Option<Token>,
    events: Vec<epoll::Event>,
    scratch: Vec<u8>,
    /// False once the system has refused a timeout finer than milliseconds.
    fine_timeouts: bool,
    disk: Pool,
    control: Pool,
}

enum Entry {
    File(SharedFile),
    Stream(StreamState),
    Listener(ListenerState),
    Connecting(ConnectState),
}

impl Epoll {
    /// A driver on the calling thread.
    ///
    /// # Errors
    /// The system's: out of file descriptors or memory.
    pub fn new(seed: u64) -> io::Result<Epoll> {
        let wakeup = Wakeup::new()?;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let data = epoll::EventData::new_u64(WAKE_DATA);
        epoll::add(&epoll, wakeup.event(), data, epoll::EventFlags::IN | epoll::EventFlags::ET)?;
        let completions = Completions::new(wakeup.clone());
        let ring = wakeup.clone();
        let state = State {
            epoll,
            handles: Handles::new(),
            waiting: HashMap::new(),
            retries: Vec::new(),
            ready: Vec::new(),
            await_wake: None,
            events: Vec::with_capacity(EPOLL_EVENTS_MAX),
            scratch: vec![0; crate::limits::READ_BYTES_MAX],
            fine_timeouts: true,
            disk: Pool::new("ringbolt-disk", DISK_THREADS_MAX, completions.clone()),
            control: Pool::new("ringbolt-file", 1, completions.clone()),
        };
        Ok(Epoll {
            wakeup,
            waker: Arc::new(move || ring.notify()),
            completions,
            random: SeededRng::new(seed),
            cpu_yield: CpuYield::new(),
            state: RefCell::new(state),
        })
    }

    /// Moves every answer there is into `done`.
    fn collect(&self, state: &mut State, done: &mut Vec<(Token, Done)>) {
        done.append(&mut state.ready);
        for (token, output) in self.completions.take() {
            done.push((token, state.finish(output)));
        }
        if state.await_wake.is_some() && self.wakeup.take() {
            let token = state.await_wake.take().expect("looked at in the line above");
            done.push((token, Done::Woken));
        }
    }
}

impl Driver for Epoll {
    fn name(&self) -> &'static str {
        "epoll"
    }

    fn submit(&self, token: Token, op: Op) {
        self.state.borrow_mut().submit(token, op);
    }

    fn cancel(&self, token: Token) {
        self.state.borrow_mut().cancel(token);
    }

    fn park(&self, until: Option<MonoTime>, done: &mut Vec<(Token, Done)>) {
        let state = &mut *self.state.borrow_mut();
        self.collect(state, done);
        let mut wait = state.wait_timeout(until);
        if !done.is_empty() {
            wait = Some(NO_WAIT);
        }
        if wait != Some(NO_WAIT) {
            self.wakeup.begin_park();
            if self.wakeup.is_notified() || !self.completions.is_empty() {
                wait = Some(NO_WAIT);
            }
        }
        state.wait(wait);
        self.wakeup.end_park();
        state.drive_events();
        state.retry_connects();
        self.collect(state, done);
    }

    fn close(&self, handle: HandleId) {
        self.state.borrow_mut().close(handle);
    }

    fn shutdown(&self, stream: HandleId) {
        self.state.borrow_mut().shutdown(stream);
    }

    fn detach(&self, stream: HandleId) -> Option<OwnedFd> {
        self.state.borrow_mut().detach(stream)
    }

    fn adopt(&self, socket: OwnedFd) -> io::Result<HandleId> {
        self.state.borrow_mut().adopt(socket.into())
    }

    fn listen(&self, address: &Address, how: &ListenOptions) -> io::Result<(HandleId, Address)> {
        let bound = listen(address, how, Blocking::No)?;
        let address = bound.address.clone();
        let handle = self.state.borrow_mut().add_listener(bound)?;
        Ok((handle, address))
    }

    fn now(&self) -> MonoTime {
        clock::now()
    }

    fn wall(&self) -> WallTime {
        clock::wall()
    }

    fn random_u64(&self) -> u64 {
        self.random.next()
    }

    fn waker(&self) -> RemoteWaker {
        self.waker.clone()
    }

    fn yield_cpu(&self) {
        self.cpu_yield.yield_if_due();
    }

    fn bulk_plane(&self) -> BulkPlane {
        BulkPlane::Thread
    }
}

const NO_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

impl State {
    fn submit(&mut self, token: Token, op: Op) {
        match op {
            Op::Write { file, buffer, offset, durability } => {
                let Some(file) = self.file(file) else {
                    return self.complete(token, Done::Written(Err(bad_handle()), buffer));
                };
                self.disk.run(Box::new(move || {
                    let result = files::write(&file, &buffer, offset, durability);
                    Some((token, JobOutput::Done(Done::Written(result, buffer))))
                }));
            }
            Op::Read { file, mut buffer, offset } => {
                let Some(file) = self.file(file) else {
                    return self.complete(token, Done::Read(Err(bad_handle()), buffer));
                };
                self.disk.run(Box::new(move || {
                    let result = files::read(&file, &mut buffer, offset);
                    Some((token, JobOutput::Done(Done::Read(result, buffer))))
                }));
            }
            Op::Sync { file } => {
                let Some(file) = self.file(file) else {
                    return self.complete(token, Done::Synced(Err(bad_handle())));
                };
                self.disk.run(Box::new(move || {
                    let result = rustix::fs::fdatasync(&file).map_err(io::Error::from);
                    Some((token, JobOutput::Done(Done::Synced(result))))
                }));
            }
            Op::Fs(call) => self.call(token, call),
            Op::Accept { listener } => self.accept(token, listener),
            Op::Connect { address } => self.connect(token, &address),
            Op::Receive { stream, into } => self.receive(token, stream, into),
            Op::Send { stream, buffers } => self.send(token, stream, buffers),
            Op::AwaitWake => {
                assert!(self.await_wake.is_none(), "one AwaitWake is pending at a time");
                self.await_wake = Some(token);
            }
        }
    }

    fn call(&mut self, token: Token, call: FsCall) {
        let file = match &call {
            FsCall::Lock(file) | FsCall::Truncate { file, .. } | FsCall::Allocate { file, .. } => {
                self.file(*file)
            }
            _ => None,
        };
        self.control.run(Box::new(move || {
            Some((token, JobOutput::Fs(files::execute(&call, file.as_ref()))))
        }));
    }

    fn file(&self, handle: HandleId) -> Option<SharedFile> {
        match self.handles.get(handle)? {
            Entry::File(file) => Some(file.clone()),
            _ => None,
        }
    }

    /// Makes an answer of what a helper thread gave.
    fn finish(&mut self, output: JobOutput) -> Done {
        let outcome = match output {
            JobOutput::Done(done) => return done,
            JobOutput::Fs(outcome) => outcome,
        };
        let keep = |file| self.handles.insert(Entry::File(file));
        Done::Fs(outcome.map(|outcome| outcome.into_result(keep)))
    }

    fn complete(&mut self, token: Token, done: Done) {
        self.ready.push((token, done));
    }

    fn close(&mut self, handle: HandleId) {
        match self.handles.remove(handle) {
            // Closing the last name of a removed file frees its blocks, which may take long.
            Some(Entry::File(file)) => self.control.run(Box::new(move || {
                drop(file);
                None
            })),
            Some(Entry::Stream(stream)) => self.close_stream(stream),
            Some(Entry::Listener(listener)) => self.close_listener(listener),
            Some(Entry::Connecting(connecting)) => self.abort_connect(connecting),
            None => {}
        }
    }

    fn wait_timeout(&self, until: Option<MonoTime>) -> Option<Timespec> {
        let now = clock::now();
        let retry = (!self.retries.is_empty()).then(|| now + CONNECT_RETRY);
        let until = match (until, retry) {
            (Some(until), Some(retry)) => until.min(retry),
            (until, retry) => until.or(retry)?,
        };
        Some(clock::timespec_until(now, until))
    }

    /// Fills `events`. Signals and refusals leave it empty.
    fn wait(&mut self, wait: Option<Timespec>) {
        self.events.clear();
        let wait = match wait {
            Some(wait) if !self.fine_timeouts => Some(whole_milliseconds(wait)),
            other => other,
        };
        let events = rustix::buffer::spare_capacity(&mut self.events);
        match epoll::wait(&self.epoll, events, wait.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(Errno::NOSYS | Errno::PERM) if self.fine_timeouts => self.fine_timeouts = false,
            Err(error) => panic!("epoll_wait on a descriptor of ours: {error}"),
        }
    }
}

/// Rounded up, so that a timer never fires early and never spins.
fn whole_milliseconds(wait: Timespec) -> Timespec {
    let milliseconds = (wait.tv_nsec + 999_999) / 1_000_000;
    Timespec {
        tv_sec: wait.tv_sec.saturating_add(milliseconds / 1000),
        tv_nsec: milliseconds % 1000 * 1_000_000,
    }
}
