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

use std::cell::RefCell;
use std::rc::{Rc, Weak};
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
use crate::rpc::error::TRY_ANOTHER_MEMBER;
use crate::rpc::{Call, CallEvent, ClientInfo, ListenerContext, Service};
use crate::trace::Tracer;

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
            service: Rc::new(Gate {
                io: io.clone(),
                inner: clients.service.clone(),
                logged_in: RefCell::default(),
            }),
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
    /// The connections whose last login was passed on.
    logged_in: RefCell<Vec<Weak<ClientInfo>>>,
}

impl Gate {
    /// Passes on only every other login of a connection. A client that takes turns between two
    /// endpoints would otherwise always log in here, and always have that token refused there.
    fn admits_login(&self, call: &Call) -> bool {
        let (mut logged_in, client) = (self.logged_in.borrow_mut(), Rc::downgrade(&call.client));
        let is_repeated = logged_in.iter().any(|it| it.ptr_eq(&client));
        logged_in.retain(|it| it.strong_count() > 0 && !it.ptr_eq(&client));
        logged_in.extend((!is_repeated).then_some(client));
        !is_repeated
    }
}

impl Service for Gate {
    fn call(self: Rc<Self>, call: Call) {
        let is_served = match call.method.name {
            Name::Snapshot | Name::Status => true,
            // A watch's login asks for a leader, and `no leader` would end that watch for good.
            Name::Authenticate => !call.metadata.requires_leader() && self.admits_login(&call),
            _ => false,
        };
        if is_served {
            return self.inner.clone().call(call);
        }
        let refusal = Status::new(Code::Unavailable, TRY_ANOTHER_MEMBER);
        if call.method.name == Name::Authenticate || self.io.is_near_task_limit() {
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
