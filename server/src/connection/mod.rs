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

mod reader;
mod set;
#[cfg(test)]
mod tests;
mod writer;

use std::rc::Rc;

use bytes::Bytes;
use ringbolt_io::{Io, Stream};

pub use self::reader::{LINGER, linger};
pub use self::set::Connections;

use crate::budget::{Charge, Owner, Pressure};
use crate::http2::frame::PREFACE;
use crate::limits::{CLOSE_TIME_MAX, HANDSHAKE_TIME_MAX, REQUEST_LINE_BYTES_MAX};
use crate::rpc::state::ConnectionState;
use crate::rpc::{ClientInfo, ListenerContext};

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
