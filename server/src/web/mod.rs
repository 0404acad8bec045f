//! The HTTP endpoints other than gRPC (health, metrics, version, debug), over HTTP/1 and HTTP/2.
//!
//! [`HttpServer`] reads requests and writes responses on the shard of the connection. [`Router`]
//! computes the responses on the keyspace's home shard, from a [`StatusSource`].

pub mod limits;
pub mod status;

mod health;
mod routes;
mod server;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;

pub use self::server::{Handler, HttpServer};

use self::status::StatusSource;
use crate::http::{Request, Response};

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
}

impl Handler for Router {
    async fn handle(&self, request: &Request) -> Response {
        routes::handle(self, request).await
    }
}
