//! Lets an operator save the store of a member that has started but finds no leader.
//!
//! It may be the only survivor of its cluster, on a host that gives no access to its files. But a
//! client with several endpoints avoids a member only as long as it accepts no connections. So the
//! client port opens late, and closes again while the member catches up with a new leader:
//!
//! ```text
//! closed ──`RESCUE_DELAY` without a leader──► `Snapshot`, `Status` and `Authenticate` only
//!    ▲                                            │
//!    └──────────────────a leader──────────────────┘
//! ```

use std::rc::Rc;
use std::sync::Arc;

use ringbolt_engine::replica::Replica;
use ringbolt_io::{Io, TaskHandle};
use ringbolt_proto::method::Name;

use super::bind::BoundListener;
use super::early_probes::Starting;
use super::keyspace::RunningKeyspace;
use super::limits::{RESCUE_DELAY, RESCUE_HOLD_TIME, RESCUE_POLL_INTERVAL};
use super::listen::accept;
use super::shard::Shard;
use crate::api::web::{HttpServer, Policy};
use crate::codec::grpc::{Code, Status};
use crate::log;
use crate::relay::Placement;
use crate::rpc::connection::Connections;
use crate::rpc::{Call, CallEvent, ListenerContext, Service};
use crate::trace::Tracer;

/// etcd's Go client takes this text as proof that the call had no effect, and so repeats even a
/// write at its next endpoint. Source: `isSafeRetryMutableRPC` in `client/v3/retry.go`.
const TRY_ANOTHER_MEMBER: &str = "there is no connection available";

/// Serves `listeners` whenever the keyspace is stranded, until this future is dropped. `clients` is
/// what they serve once the keyspace is ready.
pub async fn serve(
    shard: &Shard,
    keyspace: &RunningKeyspace,
    listeners: &[Rc<BoundListener>],
    clients: &ListenerContext,
) {
    let (io, replica) = (&shard.io, &keyspace.replica);
    loop {
        await_stranding(io, replica).await;
        let _open = OpenPort::new(shard, keyspace, listeners, clients);
        let advice = "start the other members. If they are lost, save this member's store with: \
                      etcdctl snapshot save FILE";
        let fields = vec![("keyspace", keyspace.name.as_str().into()), ("advice", advice.into())];
        log::warn("no leader since the start; serving only snapshots, status and logins", fields);
        while replica.status().is_stranded {
            io.sleep(RESCUE_POLL_INTERVAL).await;
        }
    }
}

/// Waits until the replica has been stranded for `RESCUE_DELAY`. One whose directory is gone does
/// not wait, because its log is already asking for a snapshot.
async fn await_stranding(io: &Io, replica: &Replica) {
    let mut since = io.now();
    loop {
        io.sleep(RESCUE_POLL_INTERVAL).await;
        let status = replica.status();
        if !status.is_stranded {
            since = io.now();
        } else if io.now().since(since) >= RESCUE_DELAY || status.is_directory_gone {
            return;
        }
    }
}

/// Accepts clients until it is dropped. Their open calls may then finish, and they reconnect.
struct OpenPort {
    tasks: Vec<TaskHandle>,
    connections: Rc<Connections>,
}

impl OpenPort {
    fn new(
        shard: &Shard,
        keyspace: &RunningKeyspace,
        listeners: &[Rc<BoundListener>],
        clients: &ListenerContext,
    ) -> OpenPort {
        let (io, probes) = (&shard.io, Rc::new(Starting));
        let context = ListenerContext {
            service: Rc::new(Gate { io: io.clone(), inner: clients.service.clone() }),
            web: Some(match clients.web {
                Some(_) => {
                    HttpServer::for_clients(io, probes, Policy::of(&shard.settings.config), None)
                }
                // This port has no JSON gateway.
                None => HttpServer::new(io, probes),
            }),
            ..clients.clone()
        };
        let connections = Rc::<Connections>::default();
        let spawn = |bound: &Rc<BoundListener>| {
            let placement =
                Placement { local: connections.clone(), ..keyspace.placement(shard, &[], 0) };
            let handshakes = shard.settings.handshakes.clone();
            let task = accept(io.clone(), bound.clone(), context.clone(), placement, handshakes);
            io.spawn("rescue-listener", task)
        };
        OpenPort { tasks: listeners.iter().map(spawn).collect(), connections }
    }
}

impl Drop for OpenPort {
    fn drop(&mut self) {
        self.tasks.iter().for_each(TaskHandle::abort);
        self.connections.shut_down();
    }
}

/// Passes on the calls that a rescue needs, whose callers `inner` checks as usual.
struct Gate {
    io: Io,
    inner: Rc<dyn Service>,
}

impl Service for Gate {
    fn call(self: Rc<Self>, call: Call) {
        if matches!(call.method.name, Name::Snapshot | Name::Status | Name::Authenticate) {
            return self.inner.clone().call(call);
        }
        let refusal = Status::new(Code::Unavailable, TRY_ANOTHER_MEMBER);
        if self.io.is_near_task_limit() {
            return call.responder.finish(refusal);
        }
        let io = self.io.clone();
        self.io.spawn("rescue-refusal", async move {
            io.timeout(RESCUE_HOLD_TIME, call.responder.closed()).await;
            call.responder.finish(refusal);
        });
    }

    fn observe(&self, event: &CallEvent<'_>) {
        self.inner.observe(event);
    }

    fn tracer(&self) -> Option<Arc<Tracer>> {
        self.inner.tracer()
    }
}
