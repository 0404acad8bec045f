//! A client connection: the tasks that move bytes between a socket, the HTTP/2 codec and
//! [`crate::rpc`].
//!
//! ```text
//! reader: socket ──► Http2::receive ──► events ──► Service::call (inline) ──► Responder
//! writer: socket ◄── Http2::poll_output ◄── notify ◄──────────────────────────────┘
//! timer:  call deadlines, keepalive pings
//! ```
//!
//! The first bytes select the protocol. After an HTTP/2 preface the connection stays here; after an
//! HTTP/1 request line it goes to [`crate::rpc::HttpService::http1`]. A client has
//! `HANDSHAKE_TIME_MAX` to send those bytes and its first SETTINGS frame. After that, as in
//! grpc-go, a partial frame, header block or message has no timeout. Its size is limited
//! (`FRAME_BYTES_MAX`, `HEADER_BLOCK_BYTES_MAX`, `--max-request-bytes`) and is charged to the
//! memory budget.
//!
//! A connection lives on one shard. If that is not the home shard of its keyspace, its service is a
//! proxy of the `relay` module, which forwards the calls.

mod reader;
mod set;
mod temporary;
#[cfg(test)]
mod tests;
mod writer;

use std::rc::Rc;

use bytes::Bytes;
use ringbolt_io::Io;
use ringbolt_io::local::until_cancelled;

pub use self::reader::{LINGER, linger};
pub use self::set::Connections;

use crate::budget::{Charge, Holder, Occupant, Owner, Refusal, SocketMeter};
use crate::codec::http2::frame::{FrameHeader, HEADER_BYTES, PREFACE, kind};
use crate::limits::{
    CLOSE_TIME_MAX, CONNECTION_BYTES, HANDSHAKE_TIME_MAX, RECONNECT_TIME_MAX,
    REQUEST_LINE_BYTES_MAX, SOCKET_DRAIN_INTERVAL, SOCKET_DRAIN_TIME_MAX,
};
use crate::net::socket::Socket;
use crate::rpc::state::ConnectionState;
use crate::rpc::{ClientInfo, HttpClient, ListenerContext};

/// The protocol that the first bytes of a connection select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http2,
    Http1,
    /// The connection is closed without a response.
    Unknown,
}

/// Detects the protocol from the HTTP/2 preface or a complete HTTP/1 request line. Returns `None`
/// if more bytes are needed.
pub(crate) fn sniff(received: &[u8]) -> Option<Protocol> {
    let size = received.len().min(PREFACE.len());
    if received[..size] == PREFACE[..size] {
        return (size == PREFACE.len()).then_some(Protocol::Http2);
    }
    let line = received.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if line.len() == received.len() && line.len() < REQUEST_LINE_BYTES_MAX {
        return None;
    }
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let is_http1 = line
        .split_last()
        .is_some_and(|(minor, rest)| minor.is_ascii_digit() && rest.ends_with(b" HTTP/1."));
    Some(if is_http1 { Protocol::Http1 } else { Protocol::Unknown })
}

/// A handle to a client connection. Clones refer to the same connection.
#[derive(Clone)]
pub struct Connection {
    state: Rc<ConnectionState>,
    stream: Socket,
}

impl Connection {
    /// Wraps an accepted stream. No I/O happens before [`Connection::serve`].
    #[must_use]
    pub fn new(
        io: &Io,
        stream: impl Into<Socket>,
        client: ClientInfo,
        context: ListenerContext,
    ) -> Connection {
        let stream = stream.into().metered(&context.share);
        stream.charge_to(&context.share);
        Connection { state: ConnectionState::new(io.clone(), client, context), stream }
    }

    /// Serves the connection until it ends. Spawn this as the connection's task.
    pub async fn serve(self) {
        self.serve_as(None).await;
    }

    /// Like `serve`. For a temporary connection (see `temporary`), `lack` says which resource is
    /// used up.
    async fn serve_as(self, lack: Option<Refusal>) {
        tracing::trace!(target: "path", "Connection::serve");
        self.state.update_charges();
        let occupant: Rc<dyn Occupant> = Rc::new(self.clone());
        let _occupancy = self.state.context.share.occupy(&self.state.io, Rc::downgrade(&occupant));
        let first = self.state.io.timeout(HANDSHAKE_TIME_MAX, self.detect_protocol()).await;
        // Let requests in progress go first, because thousands of clients may arrive, or leave, at
        // once.
        self.state.io.defer().await;
        match first.flatten() {
            Some((Protocol::Http2, received)) => {
                let received = match lack.filter(|_| temporary::is_reconnect(&self)) {
                    Some(refusal) => Box::pin(self.demand_request(received, refusal)).await,
                    None => Some(received),
                };
                if let Some(received) = received.map(Bytes::from) {
                    self.serve_http2(received).await;
                }
            }
            Some((Protocol::Http1, received)) => {
                if let Some(web) = self.state.context.web.clone() {
                    let serving =
                        web.http1(self.stream.clone(), received, HttpClient::of(&self.state));
                    // On HTTP/1, `drained` is notified only when the connection is closed. A
                    // request that waits for memory would not notice that by itself.
                    until_cancelled(self.state.drained.notified(), serving).await;
                }
            }
            Some((Protocol::Unknown, _)) | None => {}
        }
        self.state.close();
        self.stream.shutdown();
        // The kernel keeps the unsent data of a closed socket, where no eviction could free it. So
        // the socket stays open and counted until that data is sent.
        let (io, due) = (&self.state.io, self.state.io.now() + SOCKET_DRAIN_TIME_MAX);
        while io.now() < due && self.stream.meter().is_some_and(SocketMeter::has_unsent) {
            io.sleep(SOCKET_DRAIN_INTERVAL).await;
        }
    }

    /// Reads until the protocol is known. Returns `None` if the client disconnects first.
    async fn detect_protocol(&self) -> Option<(Protocol, Vec<u8>)> {
        let share = &self.state.context.share;
        let mut charge = Charge::new(share, Owner::Connections, 0);
        let mut received = Vec::new();
        loop {
            let (outcome, buffer) = self.stream.read(received).await;
            received = buffer;
            if !matches!(outcome, Ok(size) if size > 0) {
                return None;
            }
            if let Some(protocol) = sniff(&received) {
                return Some((protocol, received));
            }
            received.shrink_to_fit();
            charge.set(received.capacity());
        }
    }

    /// For a client that reconnects during overload: reads on after the HTTP/2 preface until a
    /// request begins. If none comes in time, it records `refusal` and returns `None`.
    async fn demand_request(&self, mut received: Vec<u8>, refusal: Refusal) -> Option<Vec<u8>> {
        let reading = async move {
            let mut offset = PREFACE.len();
            while offset < REQUEST_LINE_BYTES_MAX {
                match received.get(offset..).and_then(FrameHeader::parse) {
                    Some(header) if header.kind == kind::HEADERS => return Some(received),
                    Some(header) => offset += HEADER_BYTES + header.length,
                    None => match self.stream.read(received).await {
                        (Ok(1..), more) => received = more,
                        _ => break,
                    },
                }
            }
            None
        };
        let received = self.state.io.timeout(RECONNECT_TIME_MAX, reading).await.flatten();
        if received.is_none() && !self.state.closed.get() {
            refusal.record(&self.state.client.name);
        }
        received
    }

    /// Starts a graceful shutdown: sends GOAWAY, and closes once the open streams have finished.
    pub fn shut_down(&self) {
        self.state.drain.stop();
        self.state.http.borrow_mut().shut_down();
        self.state.output.notify();
    }

    /// Closes the connection at once and cancels its calls.
    pub fn close(&self) {
        self.stream.shutdown();
        self.state.close();
    }

    /// Like `close`, and also frees what the kernel has not sent yet.
    fn abort(&self) {
        self.stream.abort();
        self.state.close();
    }

    /// Whether any call other than a bidirectional stream is still open.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.state.has_pending_responses()
    }

    /// The number of open calls, including streams.
    #[must_use]
    pub fn calls_open(&self) -> usize {
        self.state.calls_open()
    }

    /// During a graceful shutdown, whether the connection is worth waiting for: responses are still
    /// being sent, or all calls have ended and the client has yet to close. False for a client that
    /// only keeps streams open.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        let http = self.state.http.borrow();
        let has_responses = self.calls_open() == 0
            || http.buffered_bytes() > 0
            || self.state.writing_bytes.get() > 0;
        !self.state.closed.get() && http.is_handshake_done() && has_responses
    }

    async fn serve_http2(&self, received: Bytes) {
        let io = &self.state.io;
        let holder = Rc::downgrade(&self.state);
        let registration = self.state.context.share.register(io, holder);
        let mut writer = io.spawn("writer", writer::write(self.state.clone(), self.stream.clone()));
        let timer_task = writer::run_timer(self.state.clone(), self.stream.clone());
        let timer = io.spawn("timer", timer_task);
        reader::read(&self.state, &self.stream, received).await;
        drop(registration);
        io.defer().await;
        self.state.close();
        timer.abort();
        // Let the writer send the last frames, such as a GOAWAY, before the socket closes. The
        // timeout covers a client that does not read.
        if io.timeout(CLOSE_TIME_MAX, &mut writer).await.is_none() {
            self.stream.shutdown();
            writer.await;
        }
    }
}

impl Occupant for Connection {
    fn occupied_bytes(&self) -> usize {
        let kernel_bytes = self.stream.meter().map_or(0, SocketMeter::bytes);
        CONNECTION_BYTES + self.state.held_bytes() + kernel_bytes
    }

    fn evict(&self) {
        Refusal::Evicted.record(&self.state.client.name);
        temporary::turn_away(self);
    }
}
