//! The interface between connections and services.

mod bundle;
mod call;
pub mod chunked;
mod http;
pub(crate) mod outbox;
mod reassembly;
pub mod remote;
pub(crate) mod state;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::{ClientAddress, Stream};
use ringbolt_proto::method::Method;

pub use self::bundle::Bundle;
pub use self::call::{Call, Metadata, Requests, Responder, SendError};
pub use self::http::{HttpCall, HttpResponder};
pub use self::state::{admission_error, overload_status};
pub use crate::http2::StreamClosed;

use crate::budget::BudgetShare;
use crate::grpc::Code;
use crate::limits::MESSAGE_SLACK_BYTES;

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
