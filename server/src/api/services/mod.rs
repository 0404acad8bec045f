//! The etcd gRPC services. A handler decodes and validates a request, calls the replica and encodes
//! the response. Each service has one file; all writes go through `writes`.
//!
//! Most handlers are `async fn`s. A handler is polled once inline and becomes a task only if it has
//! to wait, so a read from memory costs no spawn.

mod access;
mod activity;
mod auth;
mod backlog;
mod backup;
mod cluster;
mod downgrade;
mod election;
mod encoded_txn;
mod gets;
mod health;
mod kv;
mod large;
mod large_writes;
mod lease;
mod lock;
mod maintenance;
mod predecode;
mod prefix_limits;
mod range;
mod response_queue;
mod role;
mod slow_log;
mod snapshot;
mod waiters;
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
use ringbolt_engine::limits::PUBLISH_STEP_WORK;
use ringbolt_engine::mvcc::class_bytes;
use ringbolt_engine::replica::{Replica, TimedResult};
use ringbolt_engine::state::{Command, Limits};
use ringbolt_engine::watch::Hub;
use ringbolt_engine::{LeaseId, Reason, Revision};
use ringbolt_io::Io;
use ringbolt_io::local::{CompletionQueue, until_cancelled};
use ringbolt_proto::etcdserverpb::ResponseHeader;
use ringbolt_proto::method::Name;
use ringbolt_proto::schema::Described;
use ringbolt_proto::wire::Sanitized;

use self::access::Authenticator;
use self::backlog::Backlog;
pub use self::predecode::predecode;
pub use self::prefix_limits::LimitSource;
use self::role::MonitoredStreams;
use self::writes::PendingWrite;
use crate::api::auth::AuthSettings;
use crate::api::metrics::KeyCounts;
use crate::budget::{ADVICE, BudgetShare, Charge, Need, Owner, Refusal};
use crate::codec::grpc::{Code, Status, decode, sanitize};
use crate::limits::{TASK_BYTES, WATCH_RESPONSE_BYTES, WATCH_RESPONSE_LOW_MEMORY_BYTES};
use crate::rpc::timing::{Awaited, Wait};
use crate::rpc::{Call, Responder, Service, overload_status};

/// The state that the services of one keyspace share. It lives on the home shard.
pub struct Keyspace {
    /// The executor of the home shard.
    pub io: Io,
    /// Serves reads and takes proposals.
    pub replica: Rc<Replica>,
    /// The watchers of all connections.
    pub hub: Rc<RefCell<Hub>>,
    /// Limits and intervals from the configuration.
    pub settings: Settings,
    /// Counters of key operations, for `/metrics`.
    pub counts: Rc<KeyCounts>,
    /// The keyspace's share of the memory budget on this shard.
    pub share: Rc<BudgetShare>,
    /// Each running `HashKV` holds a clone, so the reference count limits their number.
    hashes_running: Rc<()>,
    /// The sequence number in the last lease id that this member generated.
    lease_ticket: Cell<u64>,
    /// The calls that wait for the result of a proposal.
    completions: Rc<CompletionQueue<PendingWrite, TimedResult>>,
    /// The writes that wait for their turn to be proposed.
    backlog: Rc<Backlog>,
    /// The responses to writes that wait for memory.
    responses: response_queue::ResponseQueue,
    /// The streams that end when the leader is lost or this member falls out.
    streams: MonitoredStreams,
    /// The clients that have a watch stream.
    watch_clients: watch::WatchClients,
    /// The encoded response header, cached for the many watch streams that send the same revision.
    watch_header: RefCell<watch::PrefixCache>,
    /// The calls that wait for a lock or on an election.
    waiters: waiters::Registry,
    gets: gets::OpenBatch,
    authenticator: Authenticator,
    /// Counts calls by prefix and client while an `Activity/Top` call is open.
    activity: Rc<activity::Activity>,
    prefix_limits: prefix_limits::PrefixLimits,
}

/// The configuration that the services use.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `--max-txn-ops` and `--max-request-bytes`.
    pub limits: Limits,
    /// `--watch-progress-notify-interval`. A flag value of 0 has been replaced by the default.
    pub progress_interval: Duration,
    /// The effective quota in bytes, as `Maintenance/Status` reports it.
    pub quota_bytes: i64,
    /// The smallest lease TTL in seconds: 1.5 election timeouts, rounded up.
    pub lease_ttl_min_s: i64,
    /// `--warning-apply-duration`: a read that takes longer is logged.
    pub slow_read: Duration,
    /// How clients authenticate.
    pub auth: AuthSettings,
    /// The names of the other keyspaces of this process, which a backup of this one leaves out.
    pub other_keyspaces: Vec<String>,
}

impl Keyspace {
    /// Connects a replica to a new watch hub, and starts the task that responds to writes.
    #[must_use]
    pub fn new(
        io: Io,
        replica: Rc<Replica>,
        settings: Settings,
        counts: Rc<KeyCounts>,
        share: Rc<BudgetShare>,
    ) -> Rc<Keyspace> {
        let hub = replica.new_hub(PUBLISH_STEP_WORK);
        let name = &replica.config().cluster.keyspace;
        let keyspace = Rc::new(Keyspace {
            authenticator: Authenticator::new(&io, &settings.auth, name),
            activity: activity::Activity::new(&io),
            prefix_limits: prefix_limits::PrefixLimits::default(),
            io,
            replica,
            hub,
            settings,
            counts,
            share,
            hashes_running: Rc::default(),
            lease_ticket: Cell::new(0),
            completions: Rc::default(),
            backlog: Rc::default(),
            responses: response_queue::ResponseQueue::default(),
            gets: gets::OpenBatch::default(),
            streams: MonitoredStreams::default(),
            watch_clients: watch::WatchClients::default(),
            watch_header: RefCell::default(),
            waiters: waiters::Registry::default(),
        });
        let weak = Rc::downgrade(&keyspace);
        keyspace.replica.set_admin_check(move |token| {
            weak.upgrade().is_some_and(|it| access::is_admin(&it, token))
        });
        keyspace.io.spawn("write-responses", respond_to_writes(&keyspace));
        keyspace
    }

    /// Whether so much of the memory budget is used that buffers should shrink.
    fn is_under_pressure(&self) -> bool {
        self.share.fill().must_shrink_buffers()
    }

    /// The target size of a watch response or of one of its chunks.
    fn watch_response_bytes(&self) -> usize {
        if self.is_under_pressure() {
            WATCH_RESPONSE_LOW_MEMORY_BYTES
        } else {
            WATCH_RESPONSE_BYTES
        }
    }

    /// Charges the memory of a response, however full the budget is.
    fn charge(&self, bytes: usize) -> Charge {
        Charge::new(&self.share, Owner::Calls, bytes)
    }

    /// Waits until the memory of a result can be charged. Fails if it never can.
    async fn reserve(&self, bytes: usize) -> Result<Charge, Status> {
        let limit = self.share.result_bytes_max();
        if bytes > limit {
            let text = format!(
                "ringbolt: the result needs {bytes} bytes of memory, above the limit of {limit}; \
                 ask for fewer keys, {ADVICE}"
            );
            Refusal::Result.record_with(None, || vec![("needed-bytes", bytes.into())]);
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        match self.share.try_reserve_result(bytes) {
            Some(charge) => Ok(charge),
            // Boxed, so that the future of a read stays small.
            None => Ok(Box::pin(self.share.reserve(&self.io, Need::Result, bytes)).await),
        }
    }

    /// Times a wait of a call for the cluster, until the result is dropped.
    fn time_wait<'a>(&'a self, responder: &'a Responder, awaited: Awaited) -> Option<Wait<'a>> {
        // A sole voter has its read index at once, so skip the timing: its reads should not pay for
        // reading the clock.
        let is_instant = matches!(awaited, Awaited::ReadIndex) && self.replica.can_read_locally();
        (!is_instant).then(|| Wait::begin(responder.marks(), &self.io, awaited))
    }

    /// The wall time in seconds since the Unix epoch.
    fn unix_time_s(&self) -> u64 {
        Duration::from_nanos(self.io.wall().0).as_secs()
    }

    /// The current revision of the store.
    fn revision(&self) -> Revision {
        self.replica.state().mvcc.revision()
    }

    /// A response header with this member's ids and term, at `revision`.
    fn header_at(&self, revision: i64) -> ResponseHeader {
        let identity = self.replica.identity();
        ResponseHeader {
            cluster_id: identity.cluster_id.0,
            member_id: identity.member_id.0,
            revision,
            raft_term: self.replica.term(),
        }
    }

    /// A response header at the current revision.
    fn header(&self) -> ResponseHeader {
        self.header_at(self.revision().0)
    }

    /// Generates an unused id for a `LeaseGrant` with id 0.
    fn next_lease_id(&self) -> LeaseId {
        let member = self.replica.identity().member_id;
        loop {
            let (id, ticket) = choose_id(member, self.io.wall(), self.lease_ticket.get());
            self.lease_ticket.set(ticket);
            // If the clock was set back, this member may have used the same id before its restart.
            if self.replica.state().leases.get(id).is_none() {
                return id;
            }
        }
    }

    /// Adds the ids and the term to a header from the engine. Revision 0 becomes the current one.
    fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(if revision == 0 { self.header() } else { self.header_at(revision) });
    }
}

/// The task that drains the completion queue and responds to each write, in Raft log order.
fn respond_to_writes(keyspace: &Rc<Keyspace>) -> impl Future<Output = ()> + use<> {
    let (io, completions) = (keyspace.io.clone(), keyspace.completions.clone());
    let keyspace = Rc::downgrade(keyspace);
    async move {
        let on_completion = |pending, result| {
            if let Some(keyspace) = keyspace.upgrade() {
                writes::complete(&keyspace, pending, result);
            }
        };
        completions.serve(&io, on_completion).await;
    }
}

/// Applies admission control and the method table to each call, and routes it to its handler.
pub struct Dispatcher {
    keyspace: Rc<Keyspace>,
}

impl Dispatcher {
    /// Creates the dispatcher that all connections of `keyspace` use.
    #[must_use]
    pub fn new(keyspace: Rc<Keyspace>) -> Rc<Dispatcher> {
        Rc::new(Dispatcher { keyspace })
    }
}

impl Service for Dispatcher {
    fn call(self: Rc<Self>, call: Call) {
        tracing::trace!(target: "path", "Dispatcher::call");
        let home = &self.keyspace;
        if home.io.is_near_task_limit() {
            let status = overload_status(Reason::TooManyRequests, call.method);
            return call.responder.finish(status);
        }
        let replica = &home.replica;
        if (replica.is_learner() || !replica.has_leader() || replica.fallen_out().is_some())
            && let Some(status) = role::rejection(replica, &call)
        {
            return call.responder.finish(status);
        }
        if !home.replica.state().is_loaded() && role::needs_keys(&call) {
            return run(home, "await-keys", role::await_keys(self.clone(), call));
        }
        let is_enabled = home.replica.state().auth.is_enabled();
        if is_enabled {
            auth::loss::note_enabled(home);
        }
        if is_enabled || access::must_catch_up(home, &call) {
            return access::check_method(home, call, route);
        }
        route(home, call);
    }

    fn shut_down(&self) {
        self.keyspace.waiters.stop();
    }
}

/// Passes a call to the handler of its method.
fn route(home: &Rc<Keyspace>, mut call: Call) {
    if home.activity.is_on() {
        home.activity.meter_keyless(&mut call);
    }
    let keyspace = home.clone();
    match call.method.name {
        Name::Range => kv::range(&keyspace, call),
        Name::RangeStream => run(home, "range-stream", kv::range_stream(keyspace, call)),
        Name::Put => writes::put(&keyspace, call),
        Name::DeleteRange => writes::handle(&keyspace, call, Command::DeleteRange),
        Name::Txn => writes::handle(&keyspace, call, Command::Txn),
        Name::Compact => writes::handle(&keyspace, call, Command::Compact),
        Name::Watch => run_as(Owner::Watchers, home, "watch", watch::watch(keyspace, call)),
        Name::LeaseGrant => writes::handle(&keyspace, call, Command::LeaseGrant),
        Name::LeaseRevoke => writes::handle(&keyspace, call, Command::LeaseRevoke),
        Name::LeaseKeepAlive => run(home, "keep-alive", lease::keep_alive(keyspace, call)),
        Name::LeaseTimeToLive => run(home, "time-to-live", lease::time_to_live(keyspace, call)),
        Name::LeaseLeases => run(home, "leases", lease::leases(keyspace, call)),
        Name::MemberList => run_unary(home, "member-list", call, cluster::member_list),
        Name::MemberAdd => run_unary(home, "member-add", call, cluster::member_add),
        Name::MemberRemove => run_unary(home, "remove", call, cluster::member_remove),
        Name::MemberUpdate => run_unary(home, "update", call, cluster::member_update),
        Name::MemberPromote => run_unary(home, "promote", call, cluster::member_promote),
        // As in etcd, the action `GET` goes through Raft too.
        Name::Alarm => writes::handle(&keyspace, call, Command::Alarm),
        Name::Status => run_unary(home, "status", call, maintenance::status),
        Name::Defragment => run_unary(home, "defragment", call, maintenance::defragment),
        Name::Hash => run_unary(home, "hash", call, maintenance::hash),
        Name::HashKV => run_unary(home, "hash-kv", call, maintenance::hash_kv),
        Name::MoveLeader => run_unary(home, "move-leader", call, maintenance::move_leader),
        Name::Downgrade => run_unary(home, "downgrade", call, downgrade::downgrade),
        Name::AuthEnable
        | Name::AuthDisable
        | Name::AuthStatus
        | Name::Authenticate
        | Name::UserAdd
        | Name::UserGet
        | Name::UserList
        | Name::UserDelete
        | Name::UserChangePassword
        | Name::UserGrantRole
        | Name::UserRevokeRole
        | Name::RoleAdd
        | Name::RoleGet
        | Name::RoleList
        | Name::RoleDelete
        | Name::RoleGrantPermission
        | Name::RoleRevokePermission => run(home, "auth", auth::serve(keyspace, call)),
        Name::Lock => waiters::serve(home, call, lock::lock),
        Name::Unlock => waiters::serve(home, call, lock::unlock),
        Name::ElectionCampaign => waiters::serve(home, call, election::campaign),
        Name::ElectionProclaim => waiters::serve(home, call, election::proclaim),
        Name::ElectionLeader => waiters::serve(home, call, election::leader),
        Name::ElectionObserve => run(home, "observe", election::observe(keyspace, call)),
        Name::ElectionResign => waiters::serve(home, call, election::resign),
        Name::HealthCheck => run(home, "health-check", health::check(call)),
        Name::HealthWatch => run(home, "health-watch", health::watch(keyspace, call)),
        Name::HealthList => run(home, "health-list", health::list(call)),
        Name::Snapshot => run(home, "snapshot", snapshot::snapshot(keyspace, call)),
        Name::BackupFull => run(home, "backup-full", backup::full(keyspace, call)),
        Name::BackupLog => run(home, "backup-log", backup::log(keyspace, call)),
        Name::ActivityTop => run(home, "top", activity::top(keyspace, call)),
        Name::MixedFinish => run_unary(home, "finish", call, cluster::finish),
    }
}

/// Polls a handler once. If it has to wait, it continues as a task and its size is charged.
fn run(keyspace: &Keyspace, name: &'static str, handler: impl Future<Output = ()> + 'static) {
    run_as(Owner::Calls, keyspace, name, handler);
}

/// The response of a unary call, or the status that ends it.
type Unary<M> = Result<M, Status>;

/// Like [`run`], for a handler that returns its response.
fn run_unary<M: Message>(
    keyspace: &Rc<Keyspace>,
    name: &'static str,
    mut call: Call,
    handler: impl AsyncFnOnce(&Keyspace, &mut Call) -> Unary<M> + 'static,
) {
    let owned = keyspace.clone();
    run(keyspace, name, async move {
        let result = handler(&owned, &mut call).await;
        respond(call, result);
    });
}

/// Like [`run`], but charges the task to `owner`.
fn run_as(
    owner: Owner,
    keyspace: &Keyspace,
    name: &'static str,
    handler: impl Future<Output = ()> + 'static,
) {
    let mut handler = Box::pin(handler);
    let mut context = Context::from_waker(Waker::noop());
    if handler.as_mut().poll(&mut context).is_pending() {
        let bytes = class_bytes(size_of_val(&*handler)) + TASK_BYTES;
        let charge = Charge::new(&keyspace.share, owner, bytes);
        keyspace.io.spawn(name, async move {
            handler.await;
            drop(charge);
        });
    }
}

/// Decodes the only request of a call. Such a call is dispatched once its request is complete.
fn decode_request<M: Message + Described + Default>(call: &mut Call) -> Result<M, Status> {
    decode(take_request::<M>(call)?, call.method.mode)
}

/// Like [`decode_request`], for a request with a list, which must be counted before it is decoded.
#[inline]
fn take_request<M: Described>(call: &mut Call) -> Result<Sanitized, Status> {
    let bytes = call.requests.try_next().unwrap_or(Err(Status::new(Code::Internal, "EOF")))?;
    sanitize::<M>(bytes, call.method.mode)
}

/// Awaits `future`, but drops it when the call closes. A client that cancels usually retries, and
/// the abandoned work must not pile up next to the retries.
async fn until_client_gone<T>(call: &Call, future: impl Future<Output = T>) -> Result<T, Status> {
    until_cancelled(call.responder.closed(), future).await.ok_or_else(Status::canceled)
}

/// Stops a long read between two steps, for the same reason as [`until_client_gone`].
fn check_canceled(is_canceled: &dyn Fn() -> bool) -> Result<(), Status> {
    if is_canceled() { Err(Status::canceled()) } else { Ok(()) }
}

/// Sends the response of a unary call in one buffer.
fn respond<M: Message>(call: Call, result: Unary<M>) {
    call.responder.unary(result.map(|message| Bytes::from(message.encode_to_vec())));
}
