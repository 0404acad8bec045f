//! A client's connection: the tasks that join a socket, HTTP/2 and the services.
//!
//! ```text
//! reader:     socket ──► Http2::receive ──► events ──► Service::call (inline) ──► Responder
//! writer:     socket ◄── Http2::poll_output ◄── bell ◄───────────────────────────────┘
//! timekeeper: deadlines of calls, pings to a silent client
//! ```
//!
//! The first bytes decide: an HTTP/2 preface stays here, anything else is HTTP/1 and goes to
//! [`Web::http1`] with what was read. A client has `HANDSHAKE_TIME_MAX` for them and for its
//! first SETTINGS. After that no time limits a half frame, header block or message, as in grpc-go:
//! what they hold does (`FRAME_BYTES_MAX`, `HEADER_BLOCK_BYTES_MAX` and
//! `ASSEMBLY_BYTES_PER_CONNECTION_MAX`), and all of it is charged to the memory budget.
//!
//! Everything of a connection lives on one shard; where that is not the home of its keyspace, calls
//! go there through a [`relay`].

mod bundle;
mod call;
mod reader;
mod reassembly;
pub mod relay;
mod state;
#[cfg(test)]
mod tests;
mod web;
mod writer;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_io::{ClientAddress, Io, Stream};
use ringbolt_proto::method::Method;

pub use self::bundle::Bundle;
pub use self::call::{Call, Metadata, Requests, Responder, SendError};
pub use self::reader::{LINGER, linger};
pub use self::state::{admission_error, overload_status};
pub use self::web::{HttpCall, HttpResponder};
pub use crate::http2::StreamClosed;

use self::state::ConnectionState;
use crate::budget::{BudgetShare, Charge, Owner, Pressure};
use crate::grpc::Code;
use crate::http2::frame::PREFACE;
use crate::limits::{
    CLOSE_TIME_MAX, HANDSHAKE_TIME_MAX, MESSAGE_SLACK_BYTES, REQUEST_LINE_BYTES_MAX,
};

/// What answers gRPC calls. One value serves every connection of a keyspace on a shard.
pub trait Service: 'static {
    /// Takes a call. It runs inside the reader's turn: it answers at once or spawns, and never
    /// blocks. Calls of one connection come in the order their requests became complete.
    ///
    /// A call with one request (`Mode::Unary`, `Mode::ServerStream`) comes when that request is
    /// whole: `requests.try_next()` gives it.
    fn call(self: Rc<Self>, call: Call);

    /// Is told that a call which it had marked with [`Responder::mark`] is off the connection,
    /// answered or not. It must not touch the connection.
    fn call_closed(&self, _tag: u32, _code: Code) {}

    /// Is told what becomes of calls. It must not touch the connection.
    fn observe(&self, _event: &CallEvent<'_>) {}
}

/// Something that happened to a gRPC call, for counters.
#[derive(Clone, Copy, Debug)]
pub enum CallEvent<'a> {
    /// Its headers came.
    Started {
        /// Which RPC.
        method: &'static Method,
        /// The `client-api-version` its client names.
        client_version: Option<&'a [u8]>,
    },
    /// A message was handed to the service.
    Received {
        /// Which RPC.
        method: &'static Method,
        /// Size of the message.
        bytes: usize,
    },
    /// Messages were given to the client's stream.
    Sent {
        /// Which RPC.
        method: &'static Method,
        /// How many.
        messages: usize,
        /// Their sizes together.
        bytes: usize,
    },
    /// It is over.
    Ended {
        /// Which RPC.
        method: &'static Method,
        /// How.
        code: Code,
        /// Since its headers came.
        took: Duration,
    },
}

/// A future of one shard.
pub type LocalFuture = Pin<Box<dyn Future<Output = ()>>>;

/// What answers everything that is not gRPC.
pub trait HttpService: 'static {
    /// Takes over a connection that does not speak HTTP/2. `received` holds what was read; it may
    /// be empty only when the client closed at once. What is held beside the connection itself is
    /// charged to `share`.
    fn http1(
        self: Rc<Self>,
        stream: Stream,
        received: Vec<u8>,
        share: Rc<BudgetShare>,
    ) -> LocalFuture;

    /// Takes a request that came over HTTP/2, its body complete. Runs inside the reader's turn.
    fn call(self: Rc<Self>, call: HttpCall);
}

/// Who is at the other end, for access checks and logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientInfo {
    /// Text for logs.
    pub name: String,
    /// Process, user and group of a Unix peer.
    pub credentials: Option<(i32, u32, u32)>,
    /// Common name of a client certificate that was verified.
    pub common_name: Option<String>,
}

impl From<ClientAddress> for ClientInfo {
    fn from(client: ClientAddress) -> ClientInfo {
        ClientInfo { name: client.name, credentials: client.credentials, common_name: None }
    }
}

/// What connections of one listener share.
#[derive(Clone)]
pub struct ListenerContext {
    /// Answers gRPC calls.
    pub service: Rc<dyn Service>,
    /// Answers the rest. Without it only gRPC is served: HTTP/1 is closed, other HTTP/2 gets 415.
    pub web: Option<Rc<dyn HttpService>>,
    /// Limits of HTTP/2.
    pub http2: crate::http2::Limits,
    /// What clients make this shard hold for the keyspace.
    pub share: Rc<BudgetShare>,
    /// Largest request message; see [`message_bytes_max`].
    pub message_bytes_max: usize,
}

/// The largest message for a `--max-request-bytes`. Source: etcd 0.9 of the contract.
#[must_use]
pub fn message_bytes_max(max_request_bytes: usize) -> usize {
    max_request_bytes.saturating_add(MESSAGE_SLACK_BYTES)
}

/// What the first bytes of a connection speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http2,
    Http1,
    /// Neither: it is closed without an answer.
    Unknown,
}

/// Decides by the HTTP/2 preface or a whole HTTP/1 request line; `None` when more must come.
fn sniff(received: &[u8]) -> Option<Protocol> {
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

/// A handle to one connection. Clones name the same one.
#[derive(Clone)]
pub struct Connection {
    state: Rc<ConnectionState>,
    stream: Stream,
}

impl Connection {
    /// A connection over an accepted stream; `serve` does the work.
    #[must_use]
    pub fn new(io: &Io, stream: Stream, client: ClientInfo, parts: ListenerContext) -> Connection {
        Connection { state: ConnectionState::new(io.clone(), client, parts), stream }
    }

    /// Serves until the connection ends. Spawn it as the connection's task.
    pub async fn serve(self) {
        tracing::trace!(target: "path", "Connection::serve");
        if self.state.context.share.pressure() >= Pressure::RejectConnections {
            return self.stream.shutdown();
        }
        self.state.update_charges();
        let first = self.state.io.timeout(HANDSHAKE_TIME_MAX, self.detect_protocol()).await;
        match first.flatten() {
            Some((Protocol::Http2, received)) => self.serve_http2(Bytes::from(received)).await,
            Some((Protocol::Http1, received)) => {
                if let Some(web) = self.state.context.web.clone() {
                    let share = self.state.context.share.clone();
                    web.http1(self.stream.clone(), received, share).await;
                }
            }
            Some((Protocol::Unknown, _)) | None => {}
        }
        self.state.close();
        self.stream.shutdown();
    }

    /// Reads until it is known what the client speaks; `None` when it went away first.
    async fn detect_protocol(&self) -> Option<(Protocol, Vec<u8>)> {
        let share = &self.state.context.share;
        let mut charge = Charge::new(share, Owner::Connections, 0);
        let mut received = Vec::new();
        loop {
            // Bytes: the first ones decide which protocol this is.
            let (outcome, buffer) = self.stream.read(received).await;
            received = buffer;
            if !matches!(outcome, Ok(size) if size > 0) {
                return None;
            }
            if let Some(protocol) = sniff(&received) {
                return Some((protocol, received));
            }
            charge.set(received.capacity());
            if share.pressure() >= Pressure::RejectConnections {
                return None;
            }
        }
    }

    /// Asks the client to go: no more streams, then the end when the open ones are done.
    pub fn shut_down(&self) {
        self.state.http.borrow_mut().shut_down();
        self.state.output.notify();
    }

    /// Ends the connection now; its calls are gone.
    pub fn close(&self) {
        self.stream.shutdown();
        self.state.close();
    }

    /// Whether a call that has one answer waits for it.
    #[must_use]
    pub fn has_pending_responses(&self) -> bool {
        self.state.has_pending_responses()
    }

    /// Calls that are not answered yet.
    #[must_use]
    pub fn calls_open(&self) -> usize {
        self.state.calls_open()
    }

    /// Whether a client that was asked to go is about to: it still takes answers, or has taken them
    /// and not closed yet. One that only keeps calls open is not.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        let http = self.state.http.borrow();
        let has_responses = self.calls_open() == 0
            || http.buffered_bytes() > 0
            || self.state.writing_bytes.get() > 0;
        !self.state.closed.get() && http.is_handshake_done() && has_responses
    }

    /// HTTP/2 from the preface on.
    async fn serve_http2(&self, received: Bytes) {
        let io = &self.state.io;
        let mut writer = io.spawn("writer", writer::write(self.state.clone(), self.stream.clone()));
        let timer_task = writer::run_timer(self.state.clone(), self.stream.clone());
        let timer = io.spawn("timekeeper", timer_task);
        reader::read(&self.state, &self.stream, received).await;
        self.state.close();
        timer.abort();
        // The last frames, a GOAWAY for example, leave before the socket closes, unless the client
        // does not read them.
        if io.timeout(CLOSE_TIME_MAX, &mut writer).await.is_none() {
            self.stream.shutdown();
            writer.await;
        }
    }
}
