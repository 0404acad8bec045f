//! The load on one member: clients with the workload of `sim`, lease keepers, and watchers that
//! resume on whichever member is free.

use std::rc::Rc;
use std::time::Duration;

use ringbolt_engine::auth::{AuthChange, Principal};
use ringbolt_io::Io;
use ringbolt_io::local::until_cancelled;
use ringbolt_io::sim::Rng;
use ringbolt_proto::authpb::permission::Type;
use ringbolt_proto::etcdserverpb::LeaseGrantRequest;

use super::history::CallId;
use super::member::{Member, Process, Shared};
use super::options::up_to;
use crate::sim::replica::ReplicaStore;
use crate::sim::request::{Failure, Outcome, Request, Response};
use crate::sim::store::{Message, Store};
use crate::sim::workload::Generator;

const CLIENTS_PER_MEMBER: usize = 2;
pub(super) const WATCHERS_PER_MEMBER: usize = 2;
/// The ids of the leases that `keep_leases` renews. No client revokes them, so any early end is the
/// cluster's fault.
const KEPT_LEASES: std::ops::Range<i64> = 100..103;
/// The lease ids of the availability probes (see `probes`). No client revokes these either.
pub(super) const PROBE_LEASES: std::ops::Range<i64> = 1_000..2_000;

struct Client {
    shared: Rc<Shared>,
    member: Rc<Member>,
    io: Io,
    store: Rc<ReplicaStore>,
    generator: Generator,
}

/// Starts all load on a member that has begun to serve.
pub(super) fn spawn(shared: &Rc<Shared>, member: &Rc<Member>, io: &Io, store: &Rc<ReplicaStore>) {
    let client = || {
        let mut rng = shared.rng.borrow_mut().fork();
        let name = format!("{:x}", rng.next_u64() >> 24);
        let generator = Generator::new(rng, name, shared.settings.mix);
        let (shared, member) = (shared.clone(), member.clone());
        Client { shared, member, io: io.clone(), store: store.clone(), generator }
    };
    for _ in 0..CLIENTS_PER_MEMBER {
        io.spawn("client", client().send_requests());
    }
    for _ in 0..WATCHERS_PER_MEMBER {
        io.spawn("watcher", client().watch());
    }
    io.spawn("lease keeper", client().keep_leases());
}

/// Sends one request through a member, if it serves, and passes its outcome to `done`.
pub(super) fn submit(
    shared: &Rc<Shared>,
    member: &Rc<Member>,
    request: Request,
    done: impl FnOnce(Outcome) + 'static,
) {
    let Some(Process { io, store: Some(store), .. }) = member.serving() else { return };
    let (shared, member) = (shared.clone(), member.clone());
    let generator = Generator::new(Rng::new(0), String::new(), shared.settings.mix);
    let timeout = shared.settings.elections(10);
    let client = Client { shared, member, io: io.clone(), store, generator };
    io.spawn("probe", async move { done(client.send(Principal::Server, request, timeout).await) });
}

/// A request in flight. A crash drops it, which makes its outcome unknown.
struct InFlight<'a>(&'a Shared, Option<CallId>);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let (Some(call), Ok(mut history)) = (self.1, self.0.history.try_borrow_mut()) {
            // An unknown outcome is never a violation, and its time is not used.
            let _ = history.returned(call, &Err(Failure::Unknown), Default::default());
        }
    }
}

/// A watcher that is connected to this member. Dropping it lets another member take it over.
struct Connected(Rc<Shared>, usize);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.idle_watches.borrow_mut().push_back(self.1);
    }
}

impl Client {
    /// Waits for a random time of up to `most`. Returns whether the client may then send a request.
    /// It may not while clients are paused or stopped, or if its member is a learner.
    async fn think(&mut self, most: Duration) -> bool {
        let may_send = || {
            let is_voter = self.member.serving().is_some_and(|it| !it.replica.is_learner());
            is_voter && !self.shared.is_quiet.get() && !self.shared.are_clients_paused.get()
        };
        if self.generator.rng().below(3) > 0 || !may_send() {
            self.io.sleep(up_to(self.generator.rng(), most)).await;
        }
        may_send()
    }

    async fn send_requests(mut self) {
        while !self.shared.is_quiet.get() {
            if !self.think(self.shared.settings.think_max).await {
                continue;
            }
            let (principal, request) = self.draw_request();
            let timeout = match self.generator.rng().below(40) {
                0 => up_to(self.generator.rng(), Duration::from_millis(2)),
                1..20 => self.shared.settings.elections(1),
                _ => self.shared.settings.elections(10),
            };
            let writes = request.always_writes();
            if self.send(principal, request, timeout).await.is_ok() && writes {
                self.member.written.set(self.member.written.get() + 1);
            }
        }
    }

    fn draw_request(&mut self) -> (Principal, Request) {
        let oracle = &self.shared.history.borrow().oracle;
        loop {
            let (principal, request) = self.generator.call(oracle);
            return match request {
                // Skip `HashKV`: its result is local to a member, and the final check compares the
                // members' hashes.
                Request::HashKv(_) => continue,
                Request::Revoke(revoke) if KEPT_LEASES.contains(&revoke.id) => continue,
                Request::Revoke(revoke) if PROBE_LEASES.contains(&revoke.id) => continue,
                // A compaction beyond the observed revisions could remove events before any member
                // has published them to the checker.
                Request::Compact(compact) if compact.revision > oracle.floor() => continue,
                // While etcd members may exist, a member authorizes these requests on its own,
                // possibly stale, state before it proposes them. So send them as the server.
                Request::Compact(_) if self.is_mixed() => (Principal::Server, request),
                Request::Grant(_) | Request::Revoke(_)
                    if self.is_mixed() && principal == Principal::Anonymous =>
                {
                    (Principal::Server, request)
                }
                // If a range is granted again with another type, etcd may keep the old rights too,
                // which the model does not. So always grant the same type.
                Request::Auth(AuthChange::RoleGrantPermission { role, mut permission })
                    if self.shared.settings.is_mixed =>
                {
                    permission.perm_type = Type::Readwrite.into();
                    (principal, Request::Auth(AuthChange::RoleGrantPermission { role, permission }))
                }
                request => (principal, request),
            };
        }
    }

    fn is_mixed(&self) -> bool {
        self.member.process.borrow().as_ref().is_some_and(|it| it.replica.is_mixed())
    }

    /// Renews leases at intervals close to their TTL, and grants them again when they are gone.
    async fn keep_leases(mut self) {
        let ttl_s = self.shared.settings.mix.lease_ttl_s.0;
        let ttl = i64::try_from(ttl_s).expect("a short TTL");
        let timeout = self.shared.settings.elections(1);
        let interval_max = Duration::from_secs(ttl_s).max(self.shared.settings.think_max);
        for id in KEPT_LEASES.cycle().skip(self.member.index) {
            if self.think(interval_max).await
                && self.send(Principal::Server, Request::Renew(id), timeout).await
                    == Ok(Response::Renew(0))
            {
                let grant = Request::Grant(LeaseGrantRequest { id, ttl });
                let _ = self.send(Principal::Server, grant, timeout).await;
            }
        }
    }

    async fn send(&self, principal: Principal, request: Request, timeout: Duration) -> Outcome {
        let shared = &*self.shared;
        shared.requests.set(shared.requests.get() + 1);
        let call = shared.history.borrow_mut().call(&principal, &request, shared.clock.now());
        let mut in_flight = InFlight(shared, Some(call));
        let was_mixed = self.is_mixed();
        let outcome = self.io.timeout(timeout, self.store.execute(principal, request)).await;
        let outcome = match outcome.unwrap_or(Err(Failure::Unknown)) {
            // An entry in etcd's log format reports the index before its own. If the move from etcd
            // finished during the call, the format is unknown, and so is the index.
            Ok(Response::Auth(index)) if self.is_mixed() => Ok(Response::Auth(index + 1)),
            Ok(Response::Auth(_)) if was_mixed => Err(Failure::Unknown),
            outcome => outcome,
        };
        in_flight.1 = None;
        // A lease grant or revocation may not run the publish hook, so check the member's state
        // now.
        self.member.observe(shared);
        let verdict = shared.history.borrow_mut().returned(call, &outcome, shared.clock.now());
        shared.record(&self.member, verdict);
        outcome
    }

    async fn watch(mut self) {
        loop {
            let idle = self.shared.idle_watches.borrow_mut().pop_front();
            let Some(number) = idle else {
                self.io.sleep(self.shared.settings.elections(1)).await;
                continue;
            };
            let _connected = Connected(self.shared.clone(), number);
            let stay = up_to(self.generator.rng(), self.shared.settings.elections(20));
            until_cancelled(self.io.sleep(stay), self.follow(number)).await;
        }
    }

    /// Resumes watcher `number` on this member and reads until it is cancelled.
    async fn follow(&mut self, number: usize) {
        let watch = {
            let checker = &mut self.shared.watches.borrow_mut()[number];
            let oracle = &self.shared.history.borrow().oracle;
            let start = checker.next.or_else(|| self.generator.watch_start(oracle));
            let (header, watch) = self.store.watch(&checker.spec, start);
            checker.next = Some(start.unwrap_or(header + 1));
            watch
        };
        loop {
            if self.generator.rng().below(30) == 0 && !self.shared.is_quiet.get() {
                self.io.sleep(up_to(self.generator.rng(), self.shared.settings.think_max)).await;
            }
            let message = ReplicaStore::next(&watch).await;
            let checker = &mut self.shared.watches.borrow_mut()[number];
            let verdict = self.shared.history.borrow_mut().received(checker, &message);
            let verdict = verdict.map_err(|found| format!("watches: {found}\n  {checker:?}"));
            self.shared.record(&self.member, verdict);
            if matches!(message, Message::Compacted(_)) {
                return;
            }
        }
    }
}
