//! The relay: forwards calls from a connection on any shard to the home shard of its keyspace.
//!
//! ```text
//! shard of the connection                             home shard of the keyspace
//! Http2 ─► ProxyService::call ─► outbox ══ mailbox ══► Channel ─► Service::call
//! Http2 ◄─ Responder ◄─ Proxy ◄══ mailbox ══ outbox ◄── RemoteCall ◄─ Responder
//! ```
//! - RY1 Only owned values cross shards, in two mailboxes per keyspace and pair of shards. The
//!   calls of one connection reach the home shard in order.
//! - RY2 Pushing to an outbox never waits. Outboxes are still bounded, because a channel limits its
//!   calls and each call limits its data in flight in both directions.
//! - RY3 Backpressure: a streamed response needs credit, in bytes and in chunks. The proxy returns
//!   credit only while the client's stream has capacity, so a slow client stalls only its own
//!   stream.
//! - RY4 The home shard ends each call exactly once, even if the client has disconnected. The
//!   call's id is reused only after that.
//! - RY5 Messages pushed to an outbox before its flush task runs are sent as one batch, with one
//!   lock acquisition and one wake-up.
//! - RY6 The connection's shard decodes KV requests and encodes their log entries and small
//!   responses. It decides nothing: the home shard checks rights, state and limits.
//! - RY7 Large values cross shards as references into the store. The connection's shard charges the
//!   parts of a large response at their full size, and *expands* them (copies the values in) as the
//!   client reads, as background work.
//! - RY8 Credit bounds each stream, but not the sum of thousands. So the home shard charges the
//!   responses in the mailbox at their full size, until the proxy confirms with a *receipt* that it
//!   has taken them.
//!
//! [`Placement`] decides on which shard a connection lives. Design: docs/decisions/shards.md.

mod home;
mod placement;
mod proxy;

use ringbolt_io::{Io, MonoTime, mailbox};
use ringbolt_proto::method::Method;

pub use self::home::{Channel, Home};
pub use self::placement::{
    Handoff, HomeRule, Placement, RemoteKeyspaces, RemoteSettings, RemoteShard,
};
pub use self::proxy::{Proxy, ProxyService};

use crate::api::metrics::rpc::RpcMetrics;
use crate::budget::Usage;
use crate::codec::grpc::Code;
use crate::codec::http::Request;
use crate::limits::{CALLS_PER_CLOCK_CHECK, DISPATCH_TIME_SLICE};
use crate::rpc::GATEWAY_FIELD;
use crate::rpc::remote::{
    CallId, ConnectionId, FirstRequest, ForwardedMetadata, NextRequests, RelayResponse,
};

/// The metadata fields that may hold a token.
const TOKEN_FIELDS: [&str; 2] = ["token", "authorization"];
/// The metadata fields that services read. Only these are forwarded to the home shard.
const FORWARDED_FIELDS: [&str; 4] = [TOKEN_FIELDS[0], TOKEN_FIELDS[1], "hasleader", GATEWAY_FIELD];

/// Limits how long a batch from another shard is processed without yielding. One batch may start
/// hundreds of Range calls, or carry an event for ten thousand watchers.
struct TimeSlice<'a> {
    io: &'a Io,
    started: MonoTime,
    messages: usize,
}

impl TimeSlice<'_> {
    fn new(io: &Io) -> TimeSlice<'_> {
        TimeSlice { io, started: io.now(), messages: 0 }
    }

    /// Call this after each message of the batch.
    async fn yield_if_expired(&mut self) {
        self.messages += 1;
        if self.messages.is_multiple_of(CALLS_PER_CLOCK_CHECK)
            && self.io.now().since(self.started) > DISPATCH_TIME_SLICE
        {
            self.io.yield_foreground().await;
            self.started = self.io.now();
        }
    }
}

/// Everything that the home shard needs to start a relayed call.
pub struct CallStart {
    call: CallId,
    connection: ConnectionId,
    method: &'static Method,
    deadline: Option<MonoTime>,
    request: FirstRequest,
}

/// A message from the shard of the connection to the home shard.
pub enum RelayRequest {
    /// The first message of a channel. It carries the mailbox for responses.
    Connect(mailbox::Sender<RelayResponse>),
    /// The metadata of all calls that follow, which consecutive calls usually share.
    Metadata(ForwardedMetadata),
    /// Starts a gRPC call.
    Call(CallStart),
    /// The next request messages of a bidirectional stream.
    Next(CallId, NextRequests),
    /// The client has sent its last message.
    HalfClose(CallId),
    /// The call closed on the client's side, with this code.
    Cancel(CallId, Code),
    /// Returns credit for this many bytes and chunks of a streamed response (RY3).
    Credit(CallId, usize, usize),
    /// The answer to [`RelayResponse::FanOutFull`]: the connection has begun its socket write, so
    /// its watch streams may queue more.
    FanOutWritten(ConnectionId),
    /// Returns a [`RelayResponse::Receipt`]. The connections are now charged for those responses.
    Receipt(usize),
    /// An HTTP request that is not gRPC.
    Http(CallId, Box<Request>),
    /// The call metrics since the last report, and the current memory usage. Sent in response to
    /// [`RelayResponse::CollectCounts`], and when the proxy closes.
    Counts(Box<RpcMetrics>, Usage),
    /// A connection has closed.
    Closed(ConnectionId),
}
