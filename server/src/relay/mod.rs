//! Calls of a connection that does not live on the home shard of its keyspace.
//!
//! ```text
//! shard of the connection                          home shard of the keyspace
//! Http2 ─► Edge::call ──► outbox ══ mailbox ══► Lane ─► Service::call (the same handlers)
//! Http2 ◄─ Responder ◄─── Edge    ══ mailbox ══ outbox ◄── Responder (of the far kind)
//! ```
//! - R1 Only owned values cross, in two mailboxes per pair of shards and keyspace; calls of one
//!   connection reach the home in their order.
//! - R2 Nobody waits for room while holding something: a lane bounds its calls, each call bounds
//!   what it may have on its way in either direction, and so the outboxes are bounded.
//! - R3 A streaming answer has credit in bytes and in pieces, given back when the connection's own
//!   stream has room: a client that does not read stops its own stream only.
//! - R4 The home ends a call, exactly once, whatever became of the client; the number of a call is
//!   used again only after that.
//! - R5 What was put into an outbox in one turn leaves in one batch, under one lock and with one
//!   wake-up.

mod home;
mod placement;
mod proxy;

use bytes::Bytes;
use ringbolt_io::{Io, MonoTime, mailbox};
use ringbolt_proto::method::Method;

pub use self::home::{Channel, Home};
pub use self::placement::{Handoff, Placement, RemoteKeyspaces, RemoteSettings, RemoteShard};
pub use self::proxy::{Proxy, ProxyService};

use crate::budget::Usage;
use crate::grpc::{Code, Status};
use crate::http::Request;
use crate::limits::DISPATCH_TIME_SLICE;
use crate::metrics::rpc::RpcMetrics;
use crate::rpc::remote::{CallId, ForwardedMetadata, RelayResponse};

/// Names a connection of a lane, and no later one.
pub type ConnectionId = u64;

/// Metadata that the services read, and that therefore crosses.
const FORWARDED_FIELDS: [&str; 3] = ["token", "authorization", "hasleader"];
/// Lets others have their turn while a large batch from another shard is taken: it may begin
/// hundreds of lists, or bring the event of ten thousand watchers.
struct TimeSlice<'a> {
    io: &'a Io,
    begun: MonoTime,
}

impl TimeSlice<'_> {
    fn new(io: &Io) -> TimeSlice<'_> {
        TimeSlice { io, begun: io.now() }
    }

    /// Behind each value.
    async fn yield_if_expired(&mut self) {
        if self.io.now().since(self.begun) > DISPATCH_TIME_SLICE {
            self.io.yield_foreground().await;
            self.begun = self.io.now();
        }
    }
}

/// A call on its way to the home.
pub struct CallStart {
    call: CallId,
    connection: ConnectionId,
    method: &'static Method,
    metadata: ForwardedMetadata,
    deadline: Option<MonoTime>,
    /// The one request of a call that has one.
    request: Option<Result<Bytes, Status>>,
}

/// What the shard of a connection tells the home.
pub enum RelayRequest {
    /// The first word: where answers go.
    Connect(mailbox::Sender<RelayResponse>),
    /// A call began.
    Call(CallStart),
    /// The next message of a stream came.
    Message(CallId, Result<Bytes, Status>),
    /// The client has sent all.
    HalfClose(CallId),
    /// Nobody waits for the answer any more.
    Cancel(CallId, Code),
    /// So many bytes in so many pieces of a streaming answer have found room.
    Credit(CallId, usize, usize),
    /// A request that is not gRPC.
    Http(CallId, Box<Request>),
    /// The answer to [`Told::Count`]: everything counted since the last time, and what is held.
    Counts(Box<RpcMetrics>, Usage),
    /// Whether memory has become tight where the connections are.
    LowMemory(bool),
    /// A connection has ended.
    Closed(ConnectionId),
}
