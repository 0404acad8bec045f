//! The interface between connections and services.
//!
//! A connection turns each gRPC request into a [`Call`] and passes it to a [`Service`], which reads
//! messages from [`Requests`] and responds through a [`Responder`]. Both handles work the same
//! whether the connection lives on this shard (`state`) or on another one ([`remote`]), and for a
//! call that a [`Caller`] makes in process.
//!
//! Backpressure: a handler waits in [`Responder::ready`] while its stream's send queue is full, and
//! a client gets no flow-control credit for a stream whose handler has not consumed its messages.
//! `state/mod.rs` lists all the mechanisms. Design: docs/decisions/request-path.md.

mod bundle;
mod call;
pub mod chunked;
pub mod connection;
mod decoded;
pub mod error;
mod http;
mod in_process;
pub(crate) mod outbox;
pub mod remote;
mod sampled;
pub(crate) mod state;
pub mod subject;
pub mod timing;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_io::MonoTime;
use ringbolt_proto::method::Method;

pub use self::bundle::Bundle;
pub use self::call::{AbortHandle, Call, Metadata, Meter, Requests, Responder, SendError};
pub use self::decoded::{DecodedRequest, DecodedResponse};
pub use self::http::{HttpBody, HttpCall, HttpClient, HttpDrain, HttpResponder};
pub use self::in_process::{CallReceiver, CallSender, Caller};
pub use self::state::overload_status;
pub use crate::codec::http2::StreamClosed;
pub use crate::net::socket::ClientInfo;

use self::timing::{Delivery, Timing};
use crate::budget::BudgetShare;
use crate::codec::grpc::Code;
use crate::limits::MESSAGE_SLACK_BYTES;
use crate::net::socket::Socket;
use crate::trace::Tracer;

/// The metadata field that marks a call as the JSON gateway's. As in etcd, the common name of the
/// client's certificate does not authenticate such a call.
pub const GATEWAY_FIELD: &str = "grpcgateway-accept";

/// Why a gateway call is rejected if authentication is enabled and the client's certificate has a
/// common name. Source: etcd's response, which clients may match.
pub const GATEWAY_COMMON_NAME_TEXT: &str = "CommonName of client sending a request against gateway \
                                            will be ignored and not used as expected";

/// Handles gRPC calls. On its home shard, one instance serves all connections of a keyspace.
pub trait Service: 'static {
    /// Handles a call. This runs inline in the task that received the call, so it must respond at
    /// once or spawn a task, and never block. The calls of one connection arrive in the order in
    /// which their requests became complete.
    ///
    /// A call with a single request (`Mode::Unary`, `Mode::ServerStream`) is dispatched only when
    /// that request is complete, so `requests.try_next()` returns it.
    fn call(self: Rc<Self>, call: Call);

    /// Reports that a call tagged with `Responder::set_tag` has closed, with or without a response.
    /// The implementation must not call back into the connection.
    fn call_closed(&self, _tag: u32, _code: Code) {}

    /// Reports that the connection has begun a socket write with events of a wide watch fan-out, so
    /// that the waiting streams may queue more.
    fn fan_out_written(&self) {}

    /// Ends the calls that could wait without limit, because a graceful shutdown has begun.
    fn shut_down(&self) {}

    /// Reports an event of a call, for metrics. The implementation must not call back into the
    /// connection.
    fn observe(&self, _event: &CallEvent<'_>) {}

    /// The tracer that samples the calls to this service, if tracing is on.
    fn tracer(&self) -> Option<Arc<Tracer>> {
        None
    }
}

/// A step in the lifecycle of a gRPC call, as metrics count it.
#[derive(Clone, Copy, Debug)]
pub enum CallEvent<'a> {
    /// The request headers arrived.
    Started {
        /// The method called.
        method: &'static Method,
        /// The value of the `client-api-version` header, if present.
        client_version: Option<&'a [u8]>,
    },
    /// The service consumed a request message.
    Received {
        /// The method called.
        method: &'static Method,
        /// Size of the message after decompression.
        bytes: usize,
    },
    /// Response messages were queued on the client's stream.
    Sent {
        /// The method called.
        method: &'static Method,
        /// Number of messages.
        messages: usize,
        /// Total size of the messages, without their gRPC prefixes.
        bytes: usize,
    },
    /// The call closed.
    Ended {
        /// The method called.
        method: &'static Method,
        /// The final status code.
        code: Code,
        /// Time since the request headers arrived. For a chunked unary response, the time ends at
        /// the first chunk.
        took: Duration,
    },
    /// The response of a unary call that has `Ended` has left the server, or never will.
    Finished {
        /// The times of the call until its response.
        timing: &'a Timing,
        /// Who made the call.
        client: &'a ClientInfo,
        /// When that happened.
        at: MonoTime,
        /// What became of the response.
        delivery: Delivery,
    },
}

/// A boxed future that stays on its shard (not `Send`).
pub type LocalFuture = Pin<Box<dyn Future<Output = ()>>>;

/// Handles all requests that are not gRPC.
pub trait HttpService: 'static {
    /// Takes over an HTTP/1 connection. `received` holds the bytes already read during protocol
    /// detection.
    fn http1(self: Rc<Self>, socket: Socket, received: Vec<u8>, client: HttpClient) -> LocalFuture;

    /// Handles an HTTP/2 request: one to the gateway at once, any other when its body is complete.
    /// This runs inline in the connection's reader task and must not block.
    fn call(self: Rc<Self>, call: HttpCall);
}

/// The services and limits shared by all connections of one listener.
#[derive(Clone)]
pub struct ListenerContext {
    /// Handles gRPC calls.
    pub service: Rc<dyn Service>,
    /// Handles all other requests. If `None`, HTTP/1 connections are closed and non-gRPC HTTP/2
    /// requests get status 415.
    pub web: Option<Rc<dyn HttpService>>,
    /// Stream and keepalive limits.
    pub http2: crate::codec::http2::Limits,
    /// The memory budget to which these connections are charged.
    pub share: Rc<BudgetShare>,
    /// Size of the largest request message; see [`message_bytes_max`].
    pub message_bytes_max: usize,
}

/// The gRPC receive limit for a given `--max-request-bytes`: 512 KiB more, as in etcd.
#[must_use]
pub fn message_bytes_max(max_request_bytes: usize) -> usize {
    max_request_bytes.saturating_add(MESSAGE_SLACK_BYTES)
}
