//! The JSON gateway: etcd's gRPC methods as `POST /v3/…` with JSON bodies.
//!
//! A request becomes an in-process call on the shard of its connection, so it passes the same
//! admission control, permission checks and metrics as a gRPC call. `web` provides the transports,
//! as [`Input`] and [`Output`].
//!
//! - GW1 A client that disconnects cancels its call.
//! - GW2 A request is read only as fast as the handler takes it, and a response is converted only
//!   as fast as the client reads it. What is buffered meanwhile is charged to the memory budget.
//! - GW3 A response that fails in the middle of a message is never finished, so the client cannot
//!   mistake it for a complete one.
//! - GW4 Memory pressure never changes how a response is framed. A message that must be sent as one
//!   piece (one HTTP/1 chunk) waits until there is memory for all of it, instead of being split.
//! - GW5 A graceful shutdown waits for every response. It ends a bidirectional stream between two
//!   messages, with an error message, so that the client can tell it from a broken network.
//!
//! Differences from etcd beyond those in docs/reference/json-gateway.md:
//! - HTTP/2 without TLS is served, and responses flow while an HTTP/1 request is still open.
//! - A unary route on a WebSocket responds and closes, where etcd never responds.
//! - Both `Content-Length` and `Transfer-Encoding`, or a folded header field, get status 400,
//!   because a proxy may see another request in them. HTTP/1.0 with `Transfer-Encoding` is closed
//!   after the response.
//! - `TE: trailers` and `X-HTTP-Method-Override` are ignored.
//! - A JSON syntax error has another text. In a stream it ends the requests silently, as in etcd.

pub mod json;
pub mod limits;
pub mod routes;

mod headers;
mod reply;
mod requests;

use bytes::Bytes;
use ringbolt_io::Io;
use ringbolt_io::local::until_cancelled;
use ringbolt_proto::method::Mode;

use self::reply::Reply;
use self::requests::Requests;
use self::routes::Route;
use crate::codec::grpc::{Code, Status};
use crate::codec::http::{Fields, Request, Response, target};
use crate::rpc::{HttpClient, StreamClosed};

/// The receiving side of an HTTP exchange. Its futures may be dropped without losing data.
pub trait Input {
    /// Waits for the next part of the request body. Returns `None` at its end, and an error if the
    /// body is malformed or the client has gone.
    fn read(&mut self) -> impl Future<Output = Result<Option<Bytes>, Status>>;

    /// Announces that memory is reserved for the next `bytes` of the body.
    fn expect(&mut self, _bytes: usize) {}

    /// Discards the rest of the body, and completes when the client has gone.
    fn closed(&mut self) -> impl Future<Output = ()>;
}

/// The sending side of an HTTP exchange: either `respond`, or `start`, any number of `send`, and
/// `finish`. The transport aborts a response that is left unfinished.
pub trait Output {
    /// Sends a complete response.
    fn respond(&mut self, response: Response) -> impl Future<Output = ()>;

    /// Queues the status and header fields of a response whose body follows.
    fn start(&mut self, head: Response);

    /// Whether the transport frames each message of a stream as one unit (a *piece*), and so needs
    /// the message's size in advance.
    fn has_pieces(&self) -> bool {
        false
    }

    /// Sends a part of the body, with backpressure. `total` is present if the part begins a piece
    /// of that many bytes, which the transport frames as a unit if it has frames.
    fn send(
        &mut self,
        total: Option<usize>,
        part: Bytes,
    ) -> impl Future<Output = Result<(), StreamClosed>>;

    /// Ends the body.
    fn finish(&mut self) -> impl Future<Output = ()>;
}

/// Serves one request below `/v3/` or `/v3beta/`. `fields` are added to the response.
pub async fn serve(
    io: &Io,
    client: &HttpClient,
    request: &Request,
    fields: Fields,
    input: &mut impl Input,
    output: &mut impl Output,
) {
    let route = match find_route(request) {
        Ok(route) => route,
        Err(status) => return output.respond(reply::error_response(&status, fields)).await,
    };
    let _delays_shutdown = match route.method().mode {
        Mode::Unary => client.drain.hold(),
        Mode::ServerStream | Mode::Bidi => client.drain.hold_stream(),
    };
    let mut requests = Requests::new(io, client, route, input);
    let mut reply = Reply::new(io, client, route, fields, output);
    let outcome = call(io, client, request, route, &mut requests, &mut reply).await;
    drop(requests);
    reply.end(outcome).await;
}

fn find_route(request: &Request) -> Result<&'static Route, Status> {
    match target::below_gateway(request.path.as_bytes()).and_then(Route::find) {
        None => Err(Status::new(Code::NotFound, "Not Found")),
        Some(route) if request.method == "POST" => Ok(route),
        Some(_) => Err(Status::new(Code::Unimplemented, "Method Not Allowed")),
    }
}

/// Runs the call to its end. Returning drops the receiver, which cancels a call that is still open.
async fn call(
    io: &Io,
    client: &HttpClient,
    request: &Request,
    route: &Route,
    requests: &mut Requests<'_, impl Input>,
    reply: &mut Reply<'_, impl Output>,
) -> Result<(), Status> {
    let (method, caller) = (route.method(), headers::caller(io, client, request)?);
    let (sender, mut receiver) = if method.mode == Mode::Bidi {
        caller.open(method.name, None)
    } else {
        let length = request.field("content-length").and_then(|length| length.parse().ok());
        let (message, charge) = requests.single(length).await?;
        caller.open_reserved(method.name, Some(message), charge)
    };
    let mut cause = Status::canceled();
    let upload = async {
        let stream = (method.mode == Mode::Bidi).then_some(sender);
        if let Err(status) = requests.forward_until_closed(stream).await {
            cause = status;
        }
    };
    let outcome = until_cancelled(upload, reply.forward(&mut receiver)).await;
    outcome.unwrap_or(Err(cause))
}
