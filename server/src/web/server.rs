//! The HTTP server loop for requests that are not gRPC, over HTTP/1 and HTTP/2.
//!
//! An HTTP/1 connection is one task that reads, parses and responds in a loop. Pipelined requests
//! wait in the receive buffer, which holds at most one request head and one read, so the socket
//! applies backpressure to a pipelining client. Requests and responses are charged to the memory
//! budget.

use std::rc::Rc;

use bytes::Bytes;
use ringbolt_io::Io;

use super::limits::{IDLE_TIME_MAX, REQUEST_TIME_MAX, WRITE_TIME_MAX};
use crate::budget::{BudgetShare, Charge, Owner, Pressure};
use crate::connection::{LINGER, linger};
use crate::http::{Request, Response, target};
use crate::http1::parse::{Parser, Progress};
use crate::http1::response;
use crate::limits::CLOSE_TIME_MAX;
use crate::rpc::{HttpCall, HttpService, LocalFuture};
use crate::socket::Socket;

/// Computes HTTP responses: the router on the home shard, the relay's proxy on any other shard.
pub trait Handler: 'static {
    /// Returns the response to `request`. A failure is a response with an error status.
    fn handle(&self, request: &Request) -> impl Future<Output = Response>;
}

/// Serves the HTTP connections of one kind of port of one keyspace, on one shard.
pub struct HttpServer<H> {
    io: Io,
    handler: Rc<H>,
}

impl<H: Handler> HttpServer<H> {
    /// Creates a server that passes each request to `handler`.
    #[must_use]
    pub fn new(io: &Io, handler: Rc<H>) -> Rc<HttpServer<H>> {
        Rc::new(HttpServer { io: io.clone(), handler })
    }

    /// Serves an HTTP/1 connection until it ends. `received` holds the bytes already read. Request
    /// and response buffers are charged to `share`.
    pub async fn serve(&self, stream: &Socket, mut received: Vec<u8>, share: &Rc<BudgetShare>) {
        let mut charge = Charge::new(share, Owner::Connections, 0);
        let mut continued = false;
        // When the first byte of the current request head arrived.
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
                Progress::Invalid(error) => {
                    let has_more = matches!(error.status, 413 | 431);
                    let error = vec![response::encode_error(error)];
                    // The connection closes whether or not this write succeeds.
                    let _ = self.io.timeout(WRITE_TIME_MAX, stream.write(error)).await;
                    if has_more {
                        // The client is still sending. Closing now could destroy the error
                        // response.
                        linger(&self.io, stream, LINGER).await;
                    }
                    return;
                }
                Progress::Incomplete(expects_continue) => {
                    if expects_continue && !std::mem::replace(&mut continued, true) {
                        let interim = vec![Bytes::from_static(b"HTTP/1.1 100 Continue\r\n\r\n")];
                        let sent = self.io.timeout(WRITE_TIME_MAX, stream.write(interim)).await;
                        if !matches!(sent, Some(Ok(()))) {
                            return;
                        }
                    }
                    charge.set(received.capacity() + parser.memory_bytes());
                    if charge.bytes() > 0 && share.pressure() >= Pressure::RejectConnections {
                        // At this memory pressure, partial requests are dropped like new
                        // connections.
                        return;
                    }
                    let now = self.io.now();
                    let limit = if parser.has_head() {
                        REQUEST_TIME_MAX
                    } else if received.is_empty() {
                        IDLE_TIME_MAX
                    } else {
                        // One timeout covers the whole head, however many reads it takes.
                        let until = *began.get_or_insert(now) + REQUEST_TIME_MAX;
                        until.since(now)
                    };
                    let read = self.io.timeout(limit, stream.read(received)).await;
                    match read {
                        Some((Ok(size), buffer)) if size > 0 => received = buffer,
                        _ => return,
                    }
                }
            }
        }
    }

    /// Responds to one request. Returns false if the connection must close.
    async fn respond(&self, stream: &Socket, request: &Request, share: &Rc<BudgetShare>) -> bool {
        let response = match (request.method.as_str(), request.path.as_str()) {
            // This request is about the server as a whole, so it has no route.
            ("OPTIONS", "*") => Response::empty(200),
            _ => self.handler.handle(request).await,
        };
        let mut parts = response.encode(self.io.wall(), request);
        let _charge = Charge::new(share, Owner::Output, parts.iter().map(Bytes::len).sum());
        // Under severe memory pressure, a slow client gets less time to read the response.
        let low_memory = share.pressure() >= Pressure::RejectConnections;
        let limit = if low_memory { CLOSE_TIME_MAX } else { WRITE_TIME_MAX };
        while !parts.is_empty() {
            let rest = parts.split_off(parts.len().min(ringbolt_io::limits::SEND_SLICES_MAX));
            let sent = self.io.timeout(limit, stream.write(parts)).await;
            if !matches!(sent, Some(Ok(()))) {
                return false;
            }
            parts = rest;
        }
        response.keeps_alive(request)
    }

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
            Some(_) => self.handler.handle(&request).await,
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

impl<H: Handler> HttpService for HttpServer<H> {
    fn http1(
        self: Rc<Self>,
        stream: Socket,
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
