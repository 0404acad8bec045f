//! The epoll driver, used when io_uring is unavailable. Sockets are non-blocking and
//! edge-triggered. Disk I/O and file system calls run on helper threads.
//!
//! ```text
//! submit ─┬─ socket op ─────► tried at once ──► completes, or waits on its socket for an event
//!         └─ disk, fs call ─► helper thread ──► completions ──► wakeup (eventfd)
//! park: collect completions ──► epoll_wait (timeout 0 if there are any) ──► retry ops with events
//! ```

mod sockets;

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;

use rustix::event::{Timespec, epoll};
use rustix::io::Errno;

use crate::driver::{BulkPlane, Done, Driver, HandleId, Op, RemoteWaker, Token};
use crate::limits::{CONNECT_RETRY, EPOLL_EVENTS_MAX};
use crate::net::{Address, ListenOptions};
use crate::system::clock::{self, NO_WAIT, SeededRng};
use crate::system::cpu_yield::CpuYield;
use crate::system::files;
use crate::system::handles::{self, Handles};
use crate::system::helpers::Helpers;
use crate::system::sockets::{Blocking, bad_handle, listen};
use crate::system::wake::Wakeup;
use crate::time::{MonoTime, WallTime};

use sockets::{ConnectState, ListenerState, StreamState};

/// The epoll user data of the wakeup eventfd. No handle has this value: slab indexes are smaller.
const WAKE_DATA: u64 = u64::MAX;

/// The epoll implementation of [`Driver`]. It is used only on its shard's thread.
pub struct Epoll {
    waker: RemoteWaker,
    random: SeededRng,
    cpu_yield: CpuYield,
    state: RefCell<State>,
}

struct State {
    epoll: OwnedFd,
    handles: Handles<Entry>,
    /// The socket that each cancellable op is waiting on.
    waiting: HashMap<Token, HandleId>,
    /// Connects to retry, because the backlog of their Unix listener was full.
    retries: Vec<HandleId>,
    ready: Vec<(Token, Done)>,
    events: Vec<epoll::Event>,
    scratch: Vec<u8>,
    /// False once the kernel has rejected a timeout with sub-millisecond precision.
    fine_timeouts: bool,
    helpers: Helpers,
}

type Entry = handles::Entry<StreamState, ListenerState, ConnectState>;

impl Epoll {
    /// Creates a driver for the calling thread. `seed` seeds its random number generator.
    ///
    /// # Errors
    /// The process is out of file descriptors or memory.
    pub fn new(seed: u64) -> io::Result<Epoll> {
        let wakeup = Wakeup::new()?;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let data = epoll::EventData::new_u64(WAKE_DATA);
        epoll::add(&epoll, wakeup.event(), data, epoll::EventFlags::IN | epoll::EventFlags::ET)?;
        let helpers = Helpers::new(wakeup);
        let waker = helpers.remote_waker();
        let state = State {
            epoll,
            handles: Handles::new(),
            waiting: HashMap::new(),
            retries: Vec::new(),
            ready: Vec::new(),
            events: Vec::with_capacity(EPOLL_EVENTS_MAX),
            scratch: vec![0; crate::limits::READ_BYTES_MAX],
            fine_timeouts: true,
            helpers,
        };
        Ok(Epoll {
            waker,
            random: SeededRng::new(seed),
            cpu_yield: CpuYield::new(),
            state: RefCell::new(state),
        })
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
        state.collect(done);
        let mut wait = state.wait_timeout(until);
        if !done.is_empty() {
            wait = Some(NO_WAIT);
        }
        state.wait(state.helpers.begin_park(wait));
        state.helpers.end_park();
        state.drive_events();
        state.retry_connects();
        state.collect(done);
    }

    fn close(&self, handle: HandleId) {
        self.state.borrow_mut().close(handle);
    }

    fn shutdown(&self, stream: HandleId) {
        self.state.borrow_mut().shutdown(stream);
    }

    fn with_socket(&self, stream: HandleId, visit: &mut dyn FnMut(&socket2::Socket)) {
        if let Some(Entry::Stream(stream)) = self.state.borrow().handles.get(stream) {
            visit(&stream.socket);
        }
    }

    fn detach(&self, stream: HandleId) -> Option<OwnedFd> {
        self.state.borrow_mut().detach(stream)
    }

    fn adopt(&self, socket: OwnedFd) -> io::Result<HandleId> {
        self.state.borrow_mut().adopt(socket.into())
    }

    fn listen(
        &self,
        address: &Address,
        options: &ListenOptions,
    ) -> io::Result<(HandleId, Address)> {
        let bound = listen(address, options, Blocking::No)?;
        let address = bound.address.clone();
        let handle = self.state.borrow_mut().add_listener(bound)?;
        Ok((handle, address))
    }

    fn now(&self) -> MonoTime {
        clock::now()
    }

    fn wall(&self) -> WallTime {
        crate::process::wall_now()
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

impl State {
    fn submit(&mut self, token: Token, op: Op) {
        match op {
            Op::Write { file, buffer, offset, durability } => {
                let Some(file) = self.handles.file(file) else {
                    return self.complete(token, Done::Written(Err(bad_handle()), buffer));
                };
                self.helpers.write(token, file, buffer, offset, durability);
            }
            Op::Read { file, mut buffer, offset } => {
                let Some(file) = self.handles.file(file) else {
                    return self.complete(token, Done::Read(Err(bad_handle()), buffer));
                };
                self.helpers.disk_op(token, move || {
                    Done::Read(files::read(&file, &mut buffer, offset), buffer)
                });
            }
            Op::Sync { file } => {
                let Some(file) = self.handles.file(file) else {
                    return self.complete(token, Done::Synced(Err(bad_handle())));
                };
                self.helpers.disk_op(token, move || Done::Synced(file.sync()));
            }
            Op::Fs(call) => self.helpers.fs_call(token, call, &self.handles),
            Op::Accept { listener } => self.accept(token, listener),
            Op::Connect { address } => self.connect(token, &address),
            Op::Receive { stream, into } => self.receive(token, stream, into),
            Op::Send { stream, buffers } => self.send(token, stream, buffers),
            Op::AwaitWake => self.helpers.await_wake(token),
        }
    }

    /// Moves all available completions into `done`.
    fn collect(&mut self, done: &mut Vec<(Token, Done)>) {
        done.append(&mut self.ready);
        self.helpers.collect(&mut self.handles, done);
    }

    fn complete(&mut self, token: Token, done: Done) {
        self.ready.push((token, done));
    }

    fn close(&mut self, handle: HandleId) {
        match self.handles.remove(handle) {
            Some(Entry::File(file)) => self.helpers.close_file(file),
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

    /// Waits for events and fills `events`. A signal or a rejected timeout leaves it empty.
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
            Err(error) => panic!("epoll_wait failed unexpectedly: {error}"),
        }
    }
}

/// Rounds up, so that the wait neither ends before a timer is due nor becomes a busy loop.
fn whole_milliseconds(wait: Timespec) -> Timespec {
    let milliseconds = (wait.tv_nsec + 999_999) / 1_000_000;
    Timespec {
        tv_sec: wait.tv_sec.saturating_add(milliseconds / 1000),
        tv_nsec: milliseconds % 1000 * 1_000_000,
    }
}
