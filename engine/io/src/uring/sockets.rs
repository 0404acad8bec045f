//! Socket operations of the io_uring driver.
//!
//! A multishot receive fills a stream's inbox. Ops are served from there, so cancelling an op loses
//! no data. A connection stays in the kernel's backlog until an op accepts it.
//!
//! ```text
//! arm:  Idle ──an op waits: queue──► Armed ──inbox full: cancel──► Stopping
//!        ▲                             └── EOF, error, no buffers ──┐   │
//!        └────────────────────── final completion ◄─────────────────┴───┘
//! ```

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use bytes::Bytes;
use rustix::event::epoll;
use socket2::Socket;

use super::inbox::Inbox;
use super::request::{PendingSend, Request, SendBatch};
use super::ring::Completion;
use super::{Entry, State};
use crate::driver::{Done, HandleId, Token};
use crate::limits::{
    INBOX_BYTES_MAX, RING_BUFFER_BYTES, SEND_IMMEDIATE_BYTES, SEND_SLICES_MAX,
    SPARE_SEND_BATCHES_MAX,
};
use crate::net::Address;
use crate::system::clock::NO_WAIT;
use crate::system::sockets::{
    Blocking, Bound, SocketFile, bad_handle, cancelled, is_transient_accept_error, new_socket,
    prepare_accepted, prepare_connected, socket_address,
};

/// The state of a socket's receive or arrival request. `Armed` holds the request's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arm {
    Idle,
    Armed(usize),
    Stopping,
}

/// A connected socket.
pub(super) struct StreamState {
    pub(super) socket: Rc<Socket>,
    arm: Arm,
    pub(super) inbox: Inbox,
    /// The EOF or error that ended the receiving direction, if it has ended.
    ended: Option<io::Result<()>>,
    touched: bool,
    receives: VecDeque<(Token, Vec<u8>)>,
    sends: VecDeque<PendingSend>,
    /// The index of the send request in flight.
    sending: Option<usize>,
    /// Whether the stream is listed in `State::senders`.
    queued: bool,
}

/// A listening socket.
pub(super) struct ListenerState {
    socket: Socket,
    /// An epoll instance with only `socket` in it, which the ring polls in the socket's place. A
    /// request keeps its file open, and the kernel ends the requests of a killed process only some
    /// time after its exit. The port would accept connections until then, and reset them. epoll
    /// does not keep a file open.
    watcher: Rc<OwnedFd>,
    address: Address,
    file: Option<SocketFile>,
    arm: Arm,
    failed: Option<io::Error>,
    accepts: VecDeque<Token>,
}

/// A socket whose connect is in progress.
pub(super) struct ConnectState {
    socket: Rc<Socket>,
    token: Token,
    request: Option<usize>,
}

impl State {
    /// Serves the ops that wait on a socket after it got a completion.
    pub(super) fn serve(&mut self, handle: HandleId) {
        match self.handles.get_mut(handle) {
            Some(Entry::Stream(stream)) => {
                stream.touched = false;
                self.serve_receives(handle);
            }
            Some(Entry::Listener(_)) => self.serve_accepts(handle),
            _ => {}
        }
    }

    /// Cancels a waiting accept, connect or receive.
    pub(super) fn cancel(&mut self, token: Token) {
        let Some(handle) = self.waiting.remove(&token) else { return };
        match self.handles.get_mut(handle) {
            Some(Entry::Listener(listener)) => {
                listener.accepts.retain(|waiting| *waiting != token);
                self.complete(token, Done::Accepted(Err(cancelled())));
            }
            Some(Entry::Stream(stream)) => {
                let at = stream.receives.iter().position(|(waiting, _)| *waiting == token);
                let at = at.expect("a waiting receive is in its stream's queue");
                let (_, into) = stream.receives.remove(at).expect("found in the line above");
                self.complete(token, Done::Received(Err(cancelled()), into));
            }
            Some(Entry::Connecting(connecting)) => {
                let request = connecting.request.expect("a waiting connect has a request");
                self.ring.cancel(request);
            }
            Some(Entry::File(_)) | None => unreachable!("only sockets are waited on"),
        }
    }

    // ---- listeners ----

    pub(super) fn accept(&mut self, token: Token, handle: HandleId) {
        let Some(Entry::Listener(listener)) = self.handles.get_mut(handle) else {
            return self.complete(token, Done::Accepted(Err(bad_handle())));
        };
        listener.accepts.push_back(token);
        self.waiting.insert(token, handle);
        self.serve_accepts(handle);
    }

    pub(super) fn arrived(&mut self, handle: HandleId, result: io::Result<usize>) {
        let Some(Entry::Listener(listener)) = self.handles.get_mut(handle) else { return };
        listener.arm = Arm::Idle;
        listener.failed = result.err().filter(|it| it.raw_os_error() != Some(libc::ECANCELED));
        self.touched.push(handle);
    }

    /// Accepts one connection for each waiting op. Accepting ahead of the ops could use up the
    /// process's file descriptors, and the WAL could then not open its next segment.
    fn serve_accepts(&mut self, handle: HandleId) {
        loop {
            let Some(Entry::Listener(listener)) = self.handles.get_mut(handle) else { return };
            let Some(token) = listener.accepts.front().copied() else { return };
            let accept = || listener.socket.accept4(libc::SOCK_CLOEXEC);
            let result = match listener.failed.take().map_or_else(accept, Err) {
                Ok((socket, _)) => {
                    let client = prepare_accepted(&socket, &listener.address);
                    Ok((socket, client))
                }
                Err(error) if is_transient_accept_error(&error) => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if listener.arm == Arm::Idle {
                        let request =
                            Request::Arrival { handle, watcher: listener.watcher.clone() };
                        listener.arm = Arm::Armed(self.ring.queue(request));
                    }
                    return;
                }
                Err(error) => Err(error),
            };
            listener.accepts.pop_front();
            self.waiting.remove(&token);
            let result = result.map(|(socket, client)| (self.add_stream(Rc::new(socket)), client));
            self.complete(token, Done::Accepted(result));
        }
    }

    pub(super) fn close_listener(&mut self, listener: ListenerState) {
        if let Some(file) = &listener.file {
            file.remove();
        }
        if let Arm::Armed(request) = listener.arm {
            self.ring.cancel(request);
        }
        for token in listener.accepts {
            self.waiting.remove(&token);
            self.complete(token, Done::Accepted(Err(cancelled())));
        }
    }

    // ---- connecting ----

    pub(super) fn connect(&mut self, token: Token, address: &Address) {
        let made = new_socket(address, Blocking::Yes)
            .and_then(|socket| Ok((Rc::new(socket), Box::new(socket_address(address)?))));
        let (socket, target) = match made {
            Ok(made) => made,
            Err(error) => return self.complete(token, Done::Connected(Err(error))),
        };
        let connecting = ConnectState { socket: socket.clone(), token, request: None };
        let handle = self.handles.insert(Entry::Connecting(connecting));
        let request = self.ring.queue(Request::Connect { handle, socket, target });
        if let Some(Entry::Connecting(connecting)) = self.handles.get_mut(handle) {
            connecting.request = Some(request);
        }
        self.waiting.insert(token, handle);
    }

    pub(super) fn connected(&mut self, handle: HandleId, result: io::Result<usize>) {
        let Some(Entry::Connecting(connecting)) = self.handles.remove(handle) else {
            unreachable!("a connecting socket is kept until its request completes")
        };
        let ConnectState { socket, token, .. } = connecting;
        self.waiting.remove(&token);
        let result =
            result.inspect(|_| prepare_connected(&socket)).map(|_| self.add_stream(socket));
        self.complete(token, Done::Connected(result));
    }

    // ---- streams: moving between shards ----

    /// Removes a stream and returns its socket, unless it has requests in flight or buffered data.
    pub(super) fn detach(&mut self, handle: HandleId) -> Option<OwnedFd> {
        let Some(Entry::Stream(stream)) = self.handles.get(handle) else { return None };
        let untouched = stream.arm == Arm::Idle
            && stream.sending.is_none()
            && stream.inbox.is_empty()
            && stream.receives.is_empty()
            && stream.sends.is_empty()
            && Rc::strong_count(&stream.socket) == 1;
        if !untouched {
            return None;
        }
        let Some(Entry::Stream(stream)) = self.handles.remove(handle) else {
            unreachable!("checked above")
        };
        let socket = Rc::try_unwrap(stream.socket).expect("this is the only reference");
        Some(socket.into())
    }

    /// Takes over a socket that another driver detached.
    pub(super) fn adopt(&mut self, socket: Socket) -> io::Result<HandleId> {
        socket.set_nonblocking(false)?;
        Ok(self.add_stream(Rc::new(socket)))
    }

    // ---- streams: receiving ----

    fn add_stream(&mut self, socket: Rc<Socket>) -> HandleId {
        self.handles.insert(Entry::Stream(StreamState {
            socket,
            arm: Arm::Idle,
            inbox: Inbox::default(),
            ended: None,
            touched: false,
            receives: VecDeque::new(),
            sends: VecDeque::new(),
            sending: None,
            queued: false,
        }))
    }

    pub(super) fn receive(&mut self, token: Token, handle: HandleId, into: Vec<u8>) {
        let Some(Entry::Stream(stream)) = self.handles.get_mut(handle) else {
            return self.complete(token, Done::Received(Err(bad_handle()), into));
        };
        stream.receives.push_back((token, into));
        self.waiting.insert(token, handle);
        self.serve_receives(handle);
    }

    pub(super) fn received(&mut self, handle: HandleId, completion: &Completion) {
        let result = completion.result();
        let stream = match self.handles.get_mut(handle) {
            Some(Entry::Stream(stream)) => Some(stream),
            _ => None,
        };
        if let Some(stream) = stream {
            if !completion.more() {
                stream.arm = Arm::Idle;
            }
            match (&result, completion.buffer()) {
                (Ok(count), Some(id)) if *count > 0 => {
                    stream.inbox.push(self.buffers.bytes(id, *count));
                }
                (Ok(_), _) => stream.ended = Some(Ok(())),
                (Err(error), _) => match error.raw_os_error() {
                    // Out of buffers, cancelled or interrupted: a waiting receive re-arms it.
                    Some(libc::ENOBUFS | libc::ECANCELED | libc::EINTR | libc::EAGAIN) => {}
                    _ => stream.ended = result.map(drop).err().map(Err),
                },
            }
            // Bytes in the inbox are not charged to any memory budget, so keep it small while no
            // receive is waiting.
            let is_awaited = !stream.receives.is_empty();
            let limit = if is_awaited { INBOX_BYTES_MAX } else { RING_BUFFER_BYTES };
            if let (Arm::Armed(request), true) = (stream.arm, stream.inbox.len() >= limit) {
                stream.arm = Arm::Stopping;
                self.ring.cancel(request);
            }
            if !std::mem::replace(&mut stream.touched, true) {
                self.touched.push(handle);
            }
        }
        if let Some(id) = completion.buffer() {
            self.buffers.provide(id);
        }
    }

    fn serve_receives(&mut self, handle: HandleId) {
        let Some(Entry::Stream(stream)) = self.handles.get_mut(handle) else { return };
        while !stream.receives.is_empty() {
            let result = if !stream.inbox.is_empty() {
                Ok(())
            } else if let Some(ended) = &mut stream.ended {
                // An error is reported once. Later receives see EOF.
                std::mem::replace(ended, Ok(()))
            } else {
                if stream.arm == Arm::Idle {
                    let socket = stream.socket.clone();
                    stream.arm = Arm::Armed(self.ring.queue(Request::Receive { handle, socket }));
                }
                return;
            };
            let (token, mut into) = stream.receives.pop_front().expect("checked above");
            let result = result.map(|()| stream.inbox.take(&mut into));
            self.waiting.remove(&token);
            self.ready.push((token, Done::Received(result, into)));
        }
    }

    // ---- streams: sending ----

    pub(super) fn send(&mut self, token: Token, handle: HandleId, mut buffers: Vec<Bytes>) {
        let Some(Entry::Stream(stream)) = self.handles.get_mut(handle) else {
            return self.complete(token, Done::Sent(Err(bad_handle())));
        };
        buffers.retain(|bytes| !bytes.is_empty());
        let bytes: usize = buffers.iter().map(Bytes::len).sum();
        stream.sends.push_back(PendingSend { token, buffers: buffers.into() });
        self.queue_sender(handle);
        if bytes >= SEND_IMMEDIATE_BYTES {
            // Send large data now. The client can read while the turn continues, and the freed
            // memory is still in the CPU cache when the next response reuses it.
            self.submit_send_batches();
            self.ring.enter(Some(NO_WAIT));
            self.process_completions();
        }
    }

    fn queue_sender(&mut self, handle: HandleId) {
        let Some(Entry::Stream(stream)) = self.handles.get_mut(handle) else { return };
        if stream.sending.is_none() && !stream.sends.is_empty() && !stream.queued {
            stream.queued = true;
            self.senders.push(handle);
        }
    }

    /// Queues one send request for each stream that has pending sends.
    pub(super) fn submit_send_batches(&mut self) {
        for handle in std::mem::take(&mut self.senders) {
            let Some(Entry::Stream(stream)) = self.handles.get_mut(handle) else { continue };
            stream.queued = false;
            let mut batch = self.spare_batches.pop().unwrap_or_default();
            let mut slices = 0;
            while let Some(send) = stream.sends.front() {
                if slices > 0 && slices + send.buffers.len() > SEND_SLICES_MAX {
                    break;
                }
                slices += send.buffers.len();
                batch.sends.extend(stream.sends.pop_front());
            }
            if slices == 0 {
                self.sent(handle, batch, Ok(0));
                continue;
            }
            let socket = stream.socket.clone();
            let request = self.ring.queue(Request::Send { handle, socket, batch });
            stream.sending = Some(request);
        }
    }

    pub(super) fn sent(
        &mut self,
        handle: HandleId,
        mut batch: SendBatch,
        result: io::Result<usize>,
    ) {
        match result {
            Ok(count) => {
                for token in batch.advance(count) {
                    self.ready.push((token, Done::Sent(Ok(()))));
                }
            }
            Err(error) if super::is_interrupted(&error) => {}
            Err(error) => {
                for send in batch.sends.drain(..) {
                    self.ready.push((send.token, Done::Sent(Err(clone_error(&error)))));
                }
            }
        }
        match self.handles.get_mut(handle) {
            Some(Entry::Stream(stream)) => {
                stream.sending = None;
                while let Some(send) = batch.sends.pop_back() {
                    stream.sends.push_front(send);
                }
                self.queue_sender(handle);
            }
            _ => {
                for send in batch.sends.drain(..) {
                    self.ready.push((send.token, Done::Sent(Err(cancelled()))));
                }
            }
        }
        if self.spare_batches.len() < SPARE_SEND_BATCHES_MAX {
            self.spare_batches.push(batch);
        }
    }

    pub(super) fn shutdown(&mut self, handle: HandleId) {
        if let Some(Entry::Stream(stream)) = self.handles.get(handle) {
            // This fails only if the remote side has already disconnected; the next read reports
            // it.
            let _ = stream.socket.shutdown(std::net::Shutdown::Both);
        }
    }

    pub(super) fn close_stream(&mut self, stream: StreamState) {
        if let Arm::Armed(request) = stream.arm {
            self.ring.cancel(request);
        }
        if let Some(request) = stream.sending {
            self.ring.cancel(request);
        }
        for (token, into) in stream.receives {
            self.waiting.remove(&token);
            self.complete(token, Done::Received(Err(cancelled()), into));
        }
        for send in stream.sends {
            self.complete(send.token, Done::Sent(Err(cancelled())));
        }
    }
}

impl ListenerState {
    pub(super) fn new(bound: Bound) -> io::Result<ListenerState> {
        let Bound { socket, address, file } = bound;
        let watcher = epoll::create(epoll::CreateFlags::CLOEXEC).and_then(|watcher| {
            epoll::add(&watcher, &socket, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
            Ok(watcher)
        });
        let watcher = watcher.inspect_err(|_| file.iter().for_each(SocketFile::remove))?;
        Ok(ListenerState {
            socket,
            watcher: Rc::new(watcher),
            address,
            file,
            arm: Arm::Idle,
            failed: None,
            accepts: VecDeque::new(),
        })
    }
}

/// Copies an error's errno or kind, since `io::Error` is not `Clone`.
fn clone_error(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(number) => io::Error::from_raw_os_error(number),
        None => error.kind().into(),
    }
}
