//! The io_uring driver. Each shard has one ring and enters the kernel once per turn. Durable writes
//! and large sends are submitted immediately.
//!
//! ```text
//! submit ─┬─ disk op ─────────► request on the ring; a durable buffered write: helper thread
//!         ├─ send ────────────► queued on its stream; one batch per stream and turn
//!         ├─ receive ─────────► served from the socket's inbox, which a request fills
//!         ├─ accept ──────────► a non-blocking call, repeated when a poll reports an arrival
//!         └─ fs call ─────────► helper thread ──► completions ──► wakeup (eventfd, ring poll)
//! park: queue send batches ──► enter ──► reap CQEs ──► serve the affected sockets ──► completions
//! ```
//! The driver requires all of these Linux 6.1 features: single issuer, deferred task work,
//! multishot receive and provided buffer rings.

mod buffers;
mod inbox;
mod request;
mod ring;
mod sockets;

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::disk::Durability;
use crate::driver::{BulkPlane, Done, Driver, HandleId, Op, RemoteWaker, Token};
use crate::limits::DIRECT_ALIGN_BYTES;
use crate::net::{Address, ListenOptions};
use crate::system::clock::{self, NO_WAIT, SeededRng};
use crate::system::cpu_yield::CpuYield;
use crate::system::handles::{self, Handles};
use crate::system::helpers::Helpers;
use crate::system::open_file::{SharedFile, short_write};
use crate::system::sockets::{Blocking, bad_handle, listen};
use crate::system::wake::Wakeup;
use crate::time::{MonoTime, WallTime};

use buffers::BufferRing;
use request::{ReadRequest, Request, SendBatch, WriteRequest};
pub(crate) use ring::SetupError;
use ring::{Completion, Ring};
use sockets::{ConnectState, ListenerState, StreamState};

/// The io_uring implementation of [`Driver`]. It is used only on its shard's thread.
pub struct Uring {
    waker: RemoteWaker,
    random: SeededRng,
    cpu_yield: CpuYield,
    state: RefCell<State>,
}

struct State {
    /// Must precede `buffers`: dropping the ring drains the requests that may still use them.
    ring: Ring,
    buffers: BufferRing,
    handles: Handles<Entry>,
    /// The socket that each cancellable op is waiting on.
    waiting: HashMap<Token, HandleId>,
    /// Streams that have queued sends and no send in flight.
    senders: Vec<HandleId>,
    /// Sockets that got a completion in the current `process_completions`.
    touched: Vec<HandleId>,
    /// Empty send batches, kept to reuse their allocations.
    spare_batches: Vec<SendBatch>,
    reaped: Vec<Completion>,
    ready: Vec<(Token, Done)>,
    helpers: Helpers,
}

type Entry = handles::Entry<StreamState, ListenerState, ConnectState>;

impl Uring {
    /// Creates a driver that only the calling thread may use.
    pub(crate) fn new(seed: u64) -> Result<Uring, SetupError> {
        let setup_error = |step| move |error| SetupError { step, error };
        let mut ring = Ring::new()?;
        let buffers = BufferRing::register(ring.uring())
            .map_err(setup_error("io_uring_register of a buffer ring"))?;
        let wakeup = Wakeup::new().map_err(setup_error("eventfd"))?;
        ring.queue(Request::Wake { wakeup: wakeup.clone() });
        let helpers = Helpers::new(wakeup);
        let waker = helpers.remote_waker();
        let state = State {
            ring,
            buffers,
            handles: Handles::new(),
            waiting: HashMap::new(),
            senders: Vec::new(),
            touched: Vec::new(),
            spare_batches: Vec::new(),
            reaped: Vec::new(),
            ready: Vec::new(),
            helpers,
        };
        Ok(Uring {
            waker,
            random: SeededRng::new(seed),
            cpu_yield: CpuYield::new(),
            state: RefCell::new(state),
        })
    }
}

impl Driver for Uring {
    fn name(&self) -> &'static str {
        "uring"
    }

    fn submit(&self, token: Token, op: Op) {
        self.state.borrow_mut().submit(token, op);
    }

    fn cancel(&self, token: Token) {
        self.state.borrow_mut().cancel(token);
    }

    fn park(&self, until: Option<MonoTime>, done: &mut Vec<(Token, Done)>) {
        let state = &mut *self.state.borrow_mut();
        state.submit_send_batches();
        state.collect(done);
        let mut wait = until.map(|until| clock::timespec_until(clock::now(), until));
        if !done.is_empty() {
            wait = Some(NO_WAIT);
        }
        state.ring.enter(state.helpers.begin_park(wait));
        state.helpers.end_park();
        state.process_completions();
        state.collect(done);
    }

    fn close(&self, handle: HandleId) {
        self.state.borrow_mut().close(handle);
    }

    fn shutdown(&self, stream: HandleId) {
        self.state.borrow_mut().shutdown(stream);
    }

    fn unread_bytes(&self, stream: HandleId) -> usize {
        match self.state.borrow().handles.get(stream) {
            Some(Entry::Stream(stream)) => stream.inbox.len(),
            _ => 0,
        }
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
        let listener = Entry::Listener(ListenerState::new(bound)?);
        Ok((self.state.borrow_mut().handles.insert(listener), address))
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

    fn flush(&self) {
        let state = &mut *self.state.borrow_mut();
        state.submit_send_batches();
        state.ring.submit();
    }

    fn yield_cpu(&self) {
        self.cpu_yield.yield_if_due();
    }

    fn bulk_plane(&self) -> BulkPlane {
        BulkPlane::Glommio
    }
}

impl State {
    fn submit(&mut self, token: Token, op: Op) {
        match op {
            Op::Write { file, buffer, offset, durability } => match self.handles.file(file) {
                Some(file) => {
                    let Some(flags) = file.write_flags(durability) else {
                        return self.helpers.write(token, file, buffer, offset, durability);
                    };
                    let writing = WriteRequest { token, file, buffer, offset, flags, written: 0 };
                    self.ring.queue(Request::Write(writing));
                    if durability == Durability::Disk {
                        // Submit now, so that the device works in parallel with the rest of the
                        // turn.
                        self.ring.submit();
                    }
                }
                None => self.complete(token, Done::Written(Err(bad_handle()), buffer)),
            },
            Op::Read { file, buffer, offset } => match self.handles.file(file) {
                Some(file) => {
                    let reading = ReadRequest { token, file, buffer, offset, filled: 0 };
                    self.ring.queue(Request::Read(reading));
                }
                None => self.complete(token, Done::Read(Err(bad_handle()), buffer)),
            },
            Op::Sync { file } => match self.handles.file(file) {
                Some(file) => {
                    self.ring.queue(Request::Sync { token, file });
                }
                None => self.complete(token, Done::Synced(Err(bad_handle()))),
            },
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
            Some(Entry::Connecting(_)) => unreachable!("a connecting socket's handle is private"),
            None => {}
        }
    }

    /// Reaps all available CQEs, then serves the ops that wait on the affected sockets.
    fn process_completions(&mut self) {
        loop {
            let mut reaped = std::mem::take(&mut self.reaped);
            self.ring.reap(&mut reaped);
            if reaped.is_empty() {
                self.reaped = reaped;
                break;
            }
            for completion in reaped.drain(..) {
                if completion.more() {
                    self.on_multishot_completion(&completion);
                } else {
                    self.on_final_completion(&completion);
                }
            }
            self.reaped = reaped;
        }
        self.buffers.publish();
        for handle in std::mem::take(&mut self.touched) {
            self.serve(handle);
        }
    }

    /// Handles a completion of a multishot request that remains active.
    fn on_multishot_completion(&mut self, completion: &Completion) {
        match self.ring.request(completion) {
            Request::Receive { handle, .. } => {
                let handle = *handle;
                self.received(handle, completion);
            }
            Request::Wake { .. } => {}
            _ => unreachable!("only multishot requests have more completions"),
        }
    }

    /// Handles the last completion of a request and releases the request.
    fn on_final_completion(&mut self, completion: &Completion) {
        match self.ring.finish(completion) {
            Request::Write(writing) => self.written(writing, completion.result()),
            Request::Read(reading) => self.read(reading, completion.result()),
            Request::Sync { token, file } => match completion.result() {
                Err(error) if is_interrupted(&error) => {
                    self.ring.queue(Request::Sync { token, file });
                }
                result => {
                    self.release(file);
                    self.complete(token, Done::Synced(result.map(drop)));
                }
            },
            Request::Connect { handle, .. } => self.connected(handle, completion.result()),
            Request::Arrival { handle, .. } => self.arrived(handle, completion.result()),
            Request::Receive { handle, .. } => self.received(handle, completion),
            Request::Send { handle, batch, .. } => self.sent(handle, batch, completion.result()),
            Request::Wake { wakeup } => {
                self.ring.queue(Request::Wake { wakeup });
            }
        }
    }

    /// Handles the result of a write. A short write is always an error (DR4). The remainder is
    /// tried once, only to obtain the errno: a full disk first shows as a short write.
    fn written(&mut self, mut writing: WriteRequest, result: io::Result<usize>) {
        let wanted = writing.buffer.len();
        let first = writing.written == 0;
        let result = match result {
            Ok(count) if first && count == wanted => Ok(()),
            Ok(count) if first && count > 0 => {
                writing.written = count;
                self.ring.queue(Request::Write(writing));
                return;
            }
            Ok(_) => Err(short_write(writing.written, wanted)),
            Err(error) if is_interrupted(&error) => {
                self.ring.queue(Request::Write(writing));
                return;
            }
            Err(error) => Err(error),
        };
        self.release(writing.file);
        self.complete(writing.token, Done::Written(result, writing.buffer));
    }

    /// Handles the result of a read, which continues until the buffer is full or the file ends. An
    /// unaligned count means end of file.
    fn read(&mut self, mut reading: ReadRequest, result: io::Result<usize>) {
        let again = match result {
            Ok(count) => {
                reading.filled += count;
                let full = reading.filled == reading.buffer.len();
                count > 0 && count.is_multiple_of(DIRECT_ALIGN_BYTES) && !full
            }
            Err(ref error) => is_interrupted(error),
        };
        if again {
            self.ring.queue(Request::Read(reading));
            return;
        }
        let result = result.map(|_| reading.filled);
        self.release(reading.file);
        self.complete(reading.token, Done::Read(result, reading.buffer));
    }

    /// Drops a finished request's reference to its file. The last one closes the file (D6).
    fn release(&mut self, file: SharedFile) {
        if let Some(last) = Arc::into_inner(file) {
            self.helpers.close_file(Arc::new(last));
        }
    }
}

/// Whether the request was interrupted before it did anything and can be resubmitted.
fn is_interrupted(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN))
}
