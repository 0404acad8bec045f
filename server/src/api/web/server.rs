//! The HTTP server of one port: passes each request that is not gRPC to the router or the gateway.

use std::rc::Rc;

use ringbolt_engine::mvcc::class_bytes;
use ringbolt_io::Io;

use super::policy::{Decision, Policy};
use super::{http1, http2};
use crate::api::gateway::{self, Input, Output};
use crate::budget::{Charge, Owner, Refusal};
use crate::codec::http::{Request, Response};
use crate::net::socket::Socket;
use crate::rpc::{HttpCall, HttpClient, HttpService, LocalFuture, Service};

/// Computes HTTP responses: the router on the home shard, the relay's proxy on any other shard.
pub trait Handler: 'static {
    /// Returns the response to `request`. A failure is a response with an error status.
    fn handle(&self, request: &Request) -> impl Future<Output = Response>;
}

/// Serves the HTTP connections of one kind of port of one keyspace, on one shard.
pub struct HttpServer<H> {
    pub(super) io: Io,
    handler: Rc<H>,
    /// The host whitelist and the rules for CORS and the gateway. Only a client port has them.
    policy: Option<Policy>,
    /// Replaces the connection's service for the gateway's calls.
    service: Option<Rc<dyn Service>>,
}

impl<H: Handler> HttpServer<H> {
    /// Creates the server of a metrics or peer port, which passes every request to `handler`.
    #[must_use]
    pub fn new(io: &Io, handler: Rc<H>) -> Rc<HttpServer<H>> {
        Rc::new(HttpServer { io: io.clone(), handler, policy: None, service: None })
    }

    /// Creates the server of a client port. The gateway calls `service`, which a port without gRPC
    /// must provide, or else the service of the connection.
    #[must_use]
    pub fn for_clients(
        io: &Io,
        handler: Rc<H>,
        policy: Policy,
        service: Option<Rc<dyn Service>>,
    ) -> Rc<HttpServer<H>> {
        Rc::new(HttpServer { io: io.clone(), handler, policy: Some(policy), service })
    }

    pub(super) fn decide(&self, request: &Request, client: &HttpClient) -> Decision {
        match &self.policy {
            // This request is about the server as a whole, so it has no route.
            _ if request.method == "OPTIONS" && request.path == "*" => {
                Decision::Respond(Response::empty(200))
            }
            Some(policy) => policy.decide(request, client.info.is_tls),
            None => Decision::Route(Vec::new()),
        }
    }

    /// Responds to one request as `decision` says.
    pub(super) async fn respond(
        &self,
        client: &HttpClient,
        request: &Request,
        decision: Decision,
        input: &mut impl Input,
        output: &mut impl Output,
    ) {
        let response = match decision {
            Decision::Respond(response) => response,
            Decision::Route(fields) => {
                let _pending = client.drain.hold();
                self.handler.handle(request).await.with_fields(fields)
            }
            Decision::Gateway(fields) => {
                // Boxed, so that an idle connection does not hold the memory of this future.
                let call =
                    Box::pin(gateway::serve(&self.io, client, request, fields, input, output));
                let _charge =
                    Charge::new(&client.share, Owner::Calls, class_bytes(size_of_val(&*call)));
                return call.await;
            }
        };
        output.respond(response).await;
    }

    fn with_service(&self, client: HttpClient) -> HttpClient {
        HttpClient { service: self.service.clone().unwrap_or(client.service), ..client }
    }
}

impl<H: Handler> HttpService for HttpServer<H> {
    fn http1(self: Rc<Self>, socket: Socket, received: Vec<u8>, client: HttpClient) -> LocalFuture {
        let client = self.with_service(client);
        Box::pin(async move { http1::serve(&self, &socket, received, &client).await })
    }

    fn call(self: Rc<Self>, mut call: HttpCall) {
        let io = self.io.clone();
        if io.is_near_task_limit() {
            Refusal::Call.record(&call.client.info.name);
            return call.responder.respond(503, &[], bytes::Bytes::new());
        }
        call.client = self.with_service(call.client);
        io.spawn("http2 request", async move { http2::serve(&self, call).await });
    }
}
