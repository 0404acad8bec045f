//! Answers probes on the metrics port until the replica has started.
//!
//! That can take long: the replica loads its data, and a new or damaged member waits for its peers.
//! A restart by a failed liveness probe would only begin the same work again.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use ringbolt_io::{Io, TaskHandle};

use super::bind::BoundListener;
use super::limits::{ADMIN_BUDGET_BYTES, ADMIN_CONNECTIONS_MAX, EARLY_PROBES_DELAY};
use super::listen::accept;
use super::ports::{NoGrpc, http2_limits};
use crate::api::metrics::rpc::RpcMetrics;
use crate::api::web::{Handler, HttpServer, page};
use crate::budget::BudgetShare;
use crate::codec::http::{Request, Response};
use crate::config::Config;
use crate::net::handshake::Handshakes;
use crate::relay::{Home, HomeRule, Placement};
use crate::rpc::connection::Connections;
use crate::rpc::{ListenerContext, message_bytes_max};

/// The status page recognizes a start by the first words of this text.
const STARTING: &str = "this member is loading its data or waiting for its peers; see its log\n";

/// Serves the metrics listeners until it is dropped, which closes their connections.
pub struct EarlyProbes {
    tasks: Vec<TaskHandle>,
    connections: Rc<Connections>,
}

impl EarlyProbes {
    /// Starts to accept after [`EARLY_PROBES_DELAY`]. `keyspace` is the index of the default one.
    #[must_use]
    pub fn serve(
        io: &Io,
        config: &Config,
        handshakes: &Arc<Handshakes>,
        keyspace: usize,
        listeners: &[Rc<BoundListener>],
    ) -> EarlyProbes {
        let connections = Rc::<Connections>::default();
        let spawn = |bound: &Rc<BoundListener>| {
            let context = ListenerContext {
                service: Rc::new(NoGrpc),
                web: Some(HttpServer::new(io, Rc::new(Starting))),
                http2: http2_limits(config),
                share: BudgetShare::new(ADMIN_BUDGET_BYTES),
                message_bytes_max: message_bytes_max(0),
            };
            let placement = Placement {
                keyspace,
                open_max: ADMIN_CONNECTIONS_MAX,
                local: connections.clone(),
                home: Home::new(
                    io,
                    context.service.clone(),
                    Rc::new(RpcMetrics::new(false)),
                    context.share.clone(),
                ),
                rule: HomeRule::default(),
                remote_shards: Vec::new(),
                next: Cell::new(0),
            };
            let handshakes = handshakes.clone();
            let accepting = accept(io.clone(), bound.clone(), context, placement, handshakes);
            let delay = io.sleep(EARLY_PROBES_DELAY);
            io.spawn("early-probes", async move {
                delay.await;
                accepting.await;
            })
        };
        EarlyProbes { tasks: listeners.iter().map(spawn).collect(), connections }
    }
}

impl Drop for EarlyProbes {
    fn drop(&mut self) {
        self.tasks.iter().for_each(TaskHandle::abort);
        self.connections.close();
    }
}

/// The process is alive, and can say nothing else yet.
pub struct Starting;

impl Handler for Starting {
    async fn handle(&self, request: &Request) -> Response {
        match request.path.as_str() {
            "/livez" if request.method == "GET" => Response::plain(200, "ok\n"),
            "/livez" => Response::wrong_method("GET"),
            path if page::is_at(path) => page::respond(request),
            _ => Response::plain(503, STARTING),
        }
    }
}
