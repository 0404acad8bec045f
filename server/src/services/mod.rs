//! The RPCs: decode, check, ask the replica, encode. One file for each service of the contract.
//!
//! A handler is an `async fn`. It is polled once where it is called; only one that has to wait
//! becomes a task, so that a read that needs no disk costs no spawn. Writes do without: `writes`.

mod auth;
mod cluster;
mod encoder;
mod health;
mod kv;
mod lease;
mod maintenance;
mod range;
mod slow_log;
mod streamed_events;
mod watch;
mod writes;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::lease::choose_id;
use ringbolt_engine::replica::{ProposalResult, Replica};
use ringbolt_engine::state::Limits;
use ringbolt_engine::watch::Hub;
use ringbolt_engine::{LeaseId, Reason, Revision};
use ringbolt_io::Io;
use ringbolt_io::local::{CompletionQueue, until_cancelled};
use ringbolt_proto::etcdserverpb::ResponseHeader;
use ringbolt_proto::method::Name;
use ringbolt_proto::schema::Described;

use self::writes::PendingWrite;
use crate::budget::{BudgetShare, Charge, Owner, Pressure};
use crate::grpc::{Code, Status, unmarshal};
use crate::limits::TASK_BYTES;
use crate::metrics::KeyCounts;
use crate::rpc::{Call, Service, admission_error, overload_status};

/// What the services of one keyspace need to know.
pub struct Keyspace {
    /// The shard the keyspace lives on.
    pub io: Io,
    /// Its replica.
    pub replica: Rc<Replica>,
    /// Its watchers.
    pub hub: Rc<RefCell<Hub>>,
    /// Settings of the services.
    pub settings: Settings,
    /// Operations done for clients.
    pub counts: Rc<KeyCounts>,
    /// What clients make this shard hold for the keyspace.
    pub share: Rc<BudgetShare>,
    /// Held by each hash of the history that is being taken.
    hashes_running: Rc<()>,
    /// The ticket of the last lease id that was chosen here.
    lease_ticket: Cell<u64>,
    /// Calls whose writes are on their way.
    completions: Rc<CompletionQueue<PendingWrite, ProposalResult>>,
}

/// Settings of the services, from flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Limits on requests.
    pub limits: Limits,
    /// `--watch-progress-notify-interval`; 0 has become the default.
    pub progress_interval: Duration,
    /// Effective quota in bytes as `Status` shows it.
    pub quota_bytes: i64,
    /// The smallest lease TTL in seconds: 1.5 election timeouts, rounded up.
    pub lease_ttl_min_s: i64,
    /// `--warning-apply-duration`: a read that takes longer is told of.
    pub slow_read: Duration,
}

impl Keyspace {
    /// Joins a replica and its watchers: from now on what the replica publishes is shown.
    #[must_use]
    pub fn new(
        io: Io,
        replica: Rc<Replica>,
        settings: Settings,
        counts: Rc<KeyCounts>,
        share: Rc<BudgetShare>,
    ) -> Rc<Keyspace> {
        let hub = Hub::new(replica.state().mvcc.revision(), io.random_u64());
        let hub = Rc::new(RefCell::new(hub));
        let (subscriber, source) = (hub.clone(), Rc::downgrade(&replica));
        replica.on_publish(move |_, _| {
            if let Some(replica) = source.upgrade() {
                subscriber.borrow_mut().publish(&replica.state().mvcc);
            }
        });
        let keyspace = Rc::new(Keyspace {
            io,
            replica,
            hub,
            settings,
            counts,
            share,
            hashes_running: Rc::default(),
            lease_ticket: Cell::new(0),
            completions: Rc::default(),
        });
        keyspace.io.spawn("answers", respond_to_writes(&keyspace));
        keyspace
    }

    /// Whether clients hold so much that less should be handed out at once.
    fn is_under_pressure(&self) -> bool {
        self.share.pressure() >= Pressure::ShrinkBuffers
    }

    /// The current revision of the store.
    fn revision(&self) -> Revision {
        self.replica.state().mvcc.revision()
    }

    /// A full header at `revision`.
    fn header_at(&self, revision: i64) -> ResponseHeader {
        let identity = self.replica.identity();
        ResponseHeader {
            cluster_id: identity.cluster_id.0,
            member_id: identity.member_id.0,
            revision,
            raft_term: self.replica.term(),
        }
    }

    /// A full header at the current revision.
    fn header(&self) -> ResponseHeader {
        self.header_at(self.revision().0)
    }

    /// An id for a lease whose client chose none.
    fn next_lease_id(&self) -> LeaseId {
        let member = self.replica.identity().member_id;
        loop {
            let (id, ticket) = choose_id(member, self.io.wall(), self.lease_ticket.get());
            self.lease_ticket.set(ticket);
            // A clock that was set back gives the numbers of an earlier life again.
            if self.replica.state().leases.get(id).is_none() {
                return id;
            }
        }
    }

    /// Completes the header a reply came with: a revision it left open is the current one.
    fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(if revision == 0 { self.header() } else { self.header_at(revision) });
    }
}

/// Answers the writes of a keyspace as the log has them.
fn respond_to_writes(keyspace: &Rc<Keyspace>) -> impl Future<Output = ()> + use<> {
    let (io, completions) = (keyspace.io.clone(), keyspace.completions.clone());
    let keyspace = Rc::downgrade(keyspace);
    async move {
        let on_completion = |proposed, reply| {
            if let Some(keyspace) = keyspace.upgrade() {
                writes::complete(&keyspace, proposed, reply);
            }
        };
        completions.serve(&io, on_completion).await;
    }
}

/// Gives each call to its handler.
pub struct Dispatcher {
    keyspace: Rc<Keyspace>,
}

impl Dispatcher {
    /// A dispatcher for one keyspace.
    #[must_use]
    pub fn new(keyspace: Rc<Keyspace>) -> Rc<Dispatcher> {
        Rc::new(Dispatcher { keyspace })
    }
}

impl Service for Dispatcher {
    fn call(self: Rc<Self>, call: Call) {
        tracing::trace!(target: "path", "Dispatcher::call");
        let (home, keyspace) = (&self.keyspace, self.keyspace.clone());
        if home.io.is_near_task_limit() {
            let status = overload_status(Reason::TooManyRequests, call.method);
            return call.responder.finish(status);
        }
        // One of another shard was asked for by what that shard holds, not by what there is here.
        if let Some(status) = admission_error(&keyspace.share, call.method) {
            return call.responder.finish(status);
        }
        match call.method.name {
            Name::Range => kv::range(&keyspace, call),
            Name::RangeStream => run(home, "range-stream", kv::range_stream(keyspace, call)),
            Name::Put => writes::put(&keyspace, call),
            Name::DeleteRange => writes::delete_range(&keyspace, call),
            Name::Txn => writes::txn(&keyspace, call),
            Name::Compact => run(home, "compact", kv::compact(keyspace, call)),
            Name::Watch => run_as(Owner::Watchers, home, "watch", watch::watch(keyspace, call)),
            Name::LeaseGrant => run(home, "lease-grant", lease::grant(keyspace, call)),
            Name::LeaseRevoke => run(home, "lease-revoke", lease::revoke(keyspace, call)),
            Name::LeaseKeepAlive => run(home, "keep-alive", lease::keep_alive(keyspace, call)),
            Name::LeaseTimeToLive => run(home, "time-to-live", lease::time_to_live(keyspace, call)),
            Name::LeaseLeases => run(home, "leases", lease::leases(keyspace, call)),
            Name::MemberList => run(home, "member-list", cluster::member_list(keyspace, call)),
            Name::Alarm => run(home, "alarm", maintenance::alarm(keyspace, call)),
            Name::Status => run(home, "status", maintenance::status(keyspace, call)),
            Name::Defragment => run(home, "defragment", maintenance::defragment(keyspace, call)),
            Name::Hash => run(home, "hash", maintenance::hash(keyspace, call)),
            Name::HashKV => run(home, "hash-kv", maintenance::hash_kv(keyspace, call)),
            Name::Authenticate => run(home, "authenticate", auth::authenticate(keyspace, call)),
            Name::AuthStatus => run(home, "auth-status", auth::status(keyspace, call)),
            Name::HealthCheck => run(home, "health-check", health::check(call)),
            Name::HealthWatch => run(home, "health-watch", health::watch(call)),
            Name::HealthList => run(home, "health-list", health::list(call)),
            _ => reject_unimplemented(call),
        }
    }
}

/// Methods of the contract this server does not serve answer as a server that never had them.
fn reject_unimplemented(call: Call) {
    let (service, method) = (call.method.service, call.method.method);
    let is_known_service = !matches!(service, "v3lockpb.Lock" | "v3electionpb.Election");
    let text = if is_known_service {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    };
    call.responder.unary(Err(Status::new(Code::Unimplemented, text)));
}

/// Polls a handler once; one that has to wait goes on as a task, which is charged its size.
fn run(keyspace: &Keyspace, name: &'static str, handler: impl Future<Output = ()> + 'static) {
    run_as(Owner::Calls, keyspace, name, handler);
}

/// As [`run`], with the owner that is charged.
fn run_as(
    owner: Owner,
    keyspace: &Keyspace,
    name: &'static str,
    handler: impl Future<Output = ()> + 'static,
) {
    let mut handler = Box::pin(handler);
    let mut context = Context::from_waker(Waker::noop());
    if handler.as_mut().poll(&mut context).is_pending() {
        let charge = Charge::new(&keyspace.share, owner, size_of_val(&*handler) + TASK_BYTES);
        keyspace.io.spawn(name, async move {
            handler.await;
            drop(charge);
        });
    }
}

/// The one message of a call, decoded: it is there, whole, before the call is served.
fn decode_request<M: Message + Described + Default>(call: &mut Call) -> Result<M, Status> {
    let bytes = call.requests.try_next().unwrap_or(Err(Status::new(Code::Internal, "EOF")))?;
    unmarshal(bytes, call.method.mode)
}

/// What `future` gives, as long as the client of `call` waits for it. One that gives up asks again,
/// and what it waited for must not go on beside that.
async fn until_client_gone<T>(call: &Call, future: impl Future<Output = T>) -> Result<T, Status> {
    until_cancelled(call.responder.closed(), future).await.ok_or_else(Status::canceled)
}

/// Answers a unary call.
fn respond<M: Message>(call: Call, result: Result<M, Status>) {
    call.responder.unary(result.map(|message| Bytes::from(message.encode_to_vec())));
}
