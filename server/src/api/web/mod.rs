//! The HTTP endpoints other than gRPC, over HTTP/1 and HTTP/2: health, metrics, the status page,
//! version and debug.
//!
//! [`HttpServer`] reads requests and writes responses on the shard of the connection, where the
//! JSON gateway runs too. [`Router`] computes the other responses on the keyspace's home shard,
//! from a [`StatusSource`].

pub mod limits;
pub mod page;
pub mod status;

mod health;
mod http1;
mod http2;
mod origin;
mod policy;
mod routes;
mod server;
#[cfg(test)]
mod tests;
mod websocket;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_health::Witness;
use ringbolt_io::Io;

pub use self::policy::Policy;
pub use self::server::{Handler, HttpServer};

use self::status::StatusSource;
use crate::codec::http::{Request, Response};

/// The kind of a listener, which determines the routes that it serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// `--listen-client-urls` and `--listen-client-http-urls`.
    Client,
    /// `--listen-metrics-urls`.
    Metrics,
    /// `--listen-peer-urls`.
    Peer,
}

/// Settings of the HTTP endpoints, derived from flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Timeout of a health check's linearizable read: 5 s plus two election timeouts.
    pub read_time_max: Duration,
    /// The command line, for `/debug/vars`.
    pub command_line: Vec<String>,
}

/// Routes the requests of one kind of port of one keyspace. It lives on the keyspace's home shard.
pub struct Router {
    io: Io,
    port: Port,
    source: Rc<dyn StatusSource>,
    settings: Rc<Settings>,
    /// Judges the metrics for the status page.
    witness: RefCell<Witness>,
}

impl Router {
    /// Creates a router for the routes of `port`, which reads the keyspace's state from `source`.
    #[must_use]
    pub fn new(
        io: &Io,
        port: Port,
        source: Rc<dyn StatusSource>,
        settings: Rc<Settings>,
    ) -> Rc<Router> {
        Rc::new(Router { io: io.clone(), port, source, settings, witness: RefCell::default() })
    }
}

impl Handler for Router {
    async fn handle(&self, request: &Request) -> Response {
        routes::handle(self, request).await
    }
}
