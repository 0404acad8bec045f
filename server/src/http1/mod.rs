//! HTTP endpoints that are not gRPC, over HTTP/1.1 and HTTP/2.
//!
//! One connection is one task: read, parse, answer, write, again. Requests that were sent ahead
//! wait in the receive buffer, which holds one head and one read at most, so a client that
//! pipelines is slowed down by its own socket. What is held for a request and its answer is charged
//! to the memory budget.

pub mod limits;
pub mod parse;
pub mod response;
pub mod status;
pub mod target;

mod health;
mod routes;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_io::{Io, Stream};

use crate::budget::{BudgetShare, Charge, Owner, Pressure};
use crate::connection::relay::Proxy;
use crate::connection::{HttpCall, HttpService, LINGER, LocalFuture, linger};
use crate::limits::CLOSE_TIME_MAX;
use limits::{IDLE_TIME_MAX, REQUEST_TIME_MAX, WRITE_TIME_MAX};
use parse::{Parser, Progress, Request};
use response::Response;
use status::StatusSource;

/// Which set of paths a listener has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// `--listen-client-urls` and `--listen-client-http-urls`.
    Client,
    /// `--listen-metrics-urls`.
    Metrics,
    /// `--listen-peer-urls`.
    Peer,
}

/// Settings of the endpoints, from flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `--cors`; empty and `*` allow all.
    pub cors: Vec<String>,
    /// `--host-whitelist`; empty and `*` allow all.
    pub host_whitelist: Vec<String>,
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
    /// Time a linearizable read may take: 5 s and two election timeouts.
    pub read_time_max: Duration,
    /// The command line, for `/debug/vars`.
    pub command_line: Vec<String>,
}

/// Answers the requests of one kind of port of one keyspace. It lives on the keyspace's shard.
pub struct Router {
    io: Io,
    port: Port,
    source: Rc<dyn StatusSource>,
    settings: Rc<Settings>,
}

impl Router {
    /// A desk over the facts of a keyspace.
    #[must_use]
    pub fn new(
        io: &Io,
        port: Port,
        source: Rc<dyn StatusSource>,
        settings: Rc<Settings>,
    ) -> Rc<Router> {
        Rc::new(Router { io: io.clone(), port, source, settings })
    }

    /// Answers one request.
    pub async fn handle(&self, request: &Request) -> Response {
        routes::handle(self, request).await
    }
}

/// The connections of one kind of port of one keyspace, on one shard.
pub struct HttpServer {
    io: Io,
    backend: At,
}

/// Where the desk of a front is.
enum At {
    /// On this shard.
    Here(Rc<Router>),
    /// On another one.
    Away(Rc<Proxy>),
}

impl HttpServer {
    /// Connections whose requests are answered on this shard.
    #[must_use]
    pub fn new(io: &Io, router: Rc<Router>) -> Rc<HttpServer> {
        Rc::new(HttpServer { io: io.clone(), backend: At::Here(router) })
    }

    /// Connections whose requests are answered on another shard.
    #[must_use]
    pub fn away(io: &Io, edge: Rc<Proxy>) -> Rc<HttpServer> {
        Rc::new(HttpServer { io: io.clone(), backend: At::Away(edge) })
    }

    async fn handle(&self, request: &Request) -> Response {
        match &self.backend {
            At::Here(router) => router.handle(request).await,
            // Receipt: the answer of the other shard; none when it is full or gone.
            At::Away(edge) => match edge.forward_http(request.clone()).await {
                Some(response) => response,
                None => Response::plain(503, "Service Unavailable\n"),
            },
        }
    }

    /// Serves a connection until it ends. `received` holds what was already read; what its client
    /// makes it hold beside the connection itself is charged to `share`.
    pub async fn serve(&self, stream: &Stream, mut received: Vec<u8>, share: &Rc<BudgetShare>) {
        let mut charge = Charge::new(share, Owner::Connections, 0);
        let mut continued = false;
        // When the first byte of a head was there.
        let mut began = None;
        let mut parser = Parser::default();
        loop {
            match parser.parse(&mut received) {
                Progress::Complete(request) => {
                    (continued, began, parser) = (false, None, Parser::default());
                    charge.set(received.capacity() + request.memory_bytes());
                    if !self.respond(stream, &request, share).await {
                        return;
                    }
                }
                Progress::Invalid(refusal) => {
                    let has_more = matches!(refusal.status, 413 | 431);
                    let refusal = vec![response::encode_error(refusal)];
                    // Bytes: the last words; the connection ends either way.
                    let _ = self.io.timeout(WRITE_TIME_MAX, stream.write(refusal)).await;
                    if has_more {
                        // Closed while the client still sends, it would not hear why.
                        linger(&self.io, stream, LINGER).await;
                    }
                    return;
                }
                Progress::Incomplete(expects_continue) => {
                    if expects_continue && !std::mem::replace(&mut continued, true) {
                        let go_on = vec![Bytes::from_static(b"HTTP/1.1 100 Continue\r\n\r\n")];
                        let sent = self.io.timeout(WRITE_TIME_MAX, stream.write(go_on)).await;
                        if !matches!(sent, Some(Ok(()))) {
                            return;
                        }
                    }
                    charge.set(received.capacity() + parser.memory_bytes());
                    if charge.bytes() > 0 && share.pressure() >= Pressure::RejectConnections {
                        // As new connections: there is no room for what does not come whole.
                        return;
                    }
                    let now = self.io.now();
                    let limit = if parser.has_head() {
                        REQUEST_TIME_MAX
                    } else if received.is_empty() {
                        IDLE_TIME_MAX
                    } else {
                        // The whole head, however many pieces it comes in.
                        let until = *began.get_or_insert(now) + REQUEST_TIME_MAX;
                        until.since(now)
                    };
                    // Bytes: more of the request.
                    let read = self.io.timeout(limit, stream.read(received)).await;
                    match read {
                        Some((Ok(size), buffer)) if size > 0 => received = buffer,
                        _ => return,
                    }
                }
            }
        }
    }

    /// Answers one request; false when the connection ends with it.
    async fn respond(&self, stream: &Stream, request: &Request, share: &Rc<BudgetShare>) -> bool {
        let response = match (request.method.as_str(), request.path.as_str()) {
            // About the server, not about one of its paths.
            ("OPTIONS", "*") => Response::empty(200),
            _ => self.handle(request).await,
        };
        let mut parts = response.encode(self.io.wall(), request);
        let _charge = Charge::new(share, Owner::Output, parts.iter().map(Bytes::len).sum());
        // Where there is no memory it is not left for long to a client that does not read.
        let is_over = share.pressure() >= Pressure::RejectConnections;
        let limit = if is_over { CLOSE_TIME_MAX } else { WRITE_TIME_MAX };
        while !parts.is_empty() {
            let rest = parts.split_off(parts.len().min(ringbolt_io::limits::SEND_SLICES_MAX));
            // Bytes: a client that does not take its answer is left.
            let sent = self.io.timeout(limit, stream.write(parts)).await;
            if !matches!(sent, Some(Ok(()))) {
                return false;
            }
            parts = rest;
        }
        response.keeps_alive(request)
    }

    /// The answer to a request of HTTP/2.
    async fn respond_http2(&self, call: HttpCall) {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let head = &call.head;
        let (method, target) = (text(&head.method), text(&head.path));
        let path = target::path(&method, &target);
        let request = Request {
            method,
            target,
            path: path.clone().unwrap_or_default(),
            host: text(&head.authority),
            fields: head.fields.iter().map(|(name, value)| (text(name), text(value))).collect(),
            keep_alive: true,
            is_http10: false,
        };
        let response = match path {
            Some(_) => self.handle(&request).await,
            None => Response::plain(400, "400 Bad Request"),
        };
        let Response { status, fields, body, .. } = response;
        let names: Vec<String> = fields.iter().map(|(name, _)| name.to_ascii_lowercase()).collect();
        let date = response::date(self.io.wall());
        let size = body.len().to_string();
        let mut pairs: Vec<(&str, &str)> =
            names.iter().zip(&fields).map(|(name, (_, value))| (&**name, &**value)).collect();
        pairs.push(("date", &date));
        pairs.push(("content-length", &size));
        let body = if request.method == "HEAD" { Bytes::new() } else { body };
        call.responder.respond(status, &pairs, body);
    }
}

impl HttpService for HttpServer {
    fn http1(
        self: Rc<Self>,
        stream: Stream,
        received: Vec<u8>,
        share: Rc<BudgetShare>,
    ) -> LocalFuture {
        Box::pin(async move { self.serve(&stream, received, &share).await })
    }

    fn call(self: Rc<Self>, call: HttpCall) {
        let io = self.io.clone();
        io.spawn("http2 request", async move { self.respond_http2(call).await });
    }
}
