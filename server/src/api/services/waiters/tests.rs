//! The queue of waiters on a simulated member. The behaviour of individual calls is tested in
//! tests/suites/compare/locks.txt.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ringbolt_engine::replica::{Mode, Replica, ReplicaConfig};
use ringbolt_engine::state::Limits;
use ringbolt_io::ClientAddress;
use ringbolt_io::sim::{SimConfig, World};
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, RangeResponse,
};
use ringbolt_proto::method::Name;
use ringbolt_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use ringbolt_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};

use super::*;
use crate::api::auth::AuthSettings;
use crate::api::services::{Dispatcher, Settings};
use crate::budget::{BudgetShare, Charge, Owner};
use crate::limits::WATCHER_BYTES;
use crate::rpc::{CallReceiver, Caller, Metadata};

const LEASES: i64 = 50;
/// Long enough for all calls to block.
const SETTLE: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Client(Caller);

impl Client {
    async fn call(&self, method: Name, request: impl Message) -> Bytes {
        self.0.unary(method, request.encode_to_vec().into()).await.expect("a response")
    }

    /// Starts a Lock call.
    fn start(&self, lease: i64) -> CallReceiver {
        let request = LockRequest { name: "n".into(), lease };
        self.0.open(Name::Lock, Some(request.encode_to_vec().into())).1
    }

    /// Starts one Lock call per lease, and lets them block.
    async fn queue<const N: usize>(&self, leases: [i64; N]) -> [CallReceiver; N] {
        let calls = leases.map(|lease| self.start(lease));
        self.0.io.sleep(SETTLE).await;
        calls
    }

    async fn unlock(&self, lease: i64) {
        self.call(Name::Unlock, UnlockRequest { key: queue_key(b"n", lease) }).await;
    }

    /// The leases in the queue, oldest first.
    async fn queued(&self) -> Vec<i64> {
        self.0.io.sleep(SETTLE).await;
        let response = self.call(Name::Range, RangeRequest { limit: 0, ..oldest(b"n") }).await;
        RangeResponse::decode(response).expect("a range").kvs.iter().map(|kv| kv.lease).collect()
    }

    async fn waits(&self, call: &mut CallReceiver) -> bool {
        self.0.io.timeout(SETTLE, call.next()).await.is_none()
    }
}

async fn granted(call: &mut CallReceiver) -> LockResponse {
    let message = call.next().await.expect("a response").expect("the lock");
    LockResponse::decode(message).expect("a lock response")
}

/// Runs `test` on a member with `LEASES` leases. Afterwards nothing may be charged or registered.
fn run(test: impl AsyncFnOnce(Client) + 'static) {
    let mut world = World::new(5, SimConfig::default());
    let (machine, done) = (world.add_machine(), Rc::new(Cell::new(false)));
    world.make_dir(machine, "/data".as_ref());
    let finished = done.clone();
    world.start(machine, move |io| {
        let io = io.clone();
        io.clone().spawn("test", async move {
            let config = ReplicaConfig::new("n1", "/data".into(), Mode::Safe);
            let replica = Replica::open(io.clone(), config).await.expect("an empty directory");
            let settings = Settings {
                limits: Limits { max_txn_ops: 128, max_request_bytes: 1 << 20 },
                progress_interval: Duration::from_secs(600),
                quota_bytes: -1,
                lease_ttl_min_s: 2,
                slow_read: Duration::from_secs(1),
                auth: AuthSettings::for_tests(),
                other_keyspaces: Vec::new(),
            };
            let share = BudgetShare::new(64 << 20);
            let keyspace =
                Keyspace::new(io.clone(), replica, settings, Rc::default(), share.clone());
            let client = Client(Caller {
                io: io.clone(),
                service: Dispatcher::new(keyspace.clone()),
                client: Rc::new(
                    ClientAddress { name: String::new(), credentials: None, groups: Vec::new() }
                        .into(),
                ),
                metadata: Metadata::forwarded(Vec::new()),
                deadline: None,
                share: share.clone(),
                message_bytes_max: 1 << 20,
            });
            for id in 1..=LEASES {
                client.call(Name::LeaseGrant, LeaseGrantRequest { ttl: 6000, id }).await;
            }
            test(client).await;
            io.sleep(SETTLE).await;
            assert_eq!(share.usage(), [0; 4]);
            assert!(keyspace.waiters.is_empty());
            finished.set(true);
        });
    });
    assert!(world.run_until(Duration::from_secs(600), |_| done.get()), "the test hangs");
}

/// Contenders hold the lock one at a time and in order of arrival. Each waiter has one watcher.
#[test]
fn waiters_take_turns() {
    run(async |client| {
        let [_holder, _waiter] = client.queue([1, 2]).await;
        let watcher_bytes = || client.0.share.usage()[Owner::Watchers as usize];
        let per_waiter = watcher_bytes();
        assert!(per_waiter > WATCHER_BYTES);
        let log = Rc::new(RefCell::new(Vec::new()));
        let contend = |lease| {
            let (client, log, mut call) = (client.clone(), log.clone(), client.start(lease));
            client.0.io.clone().spawn("contender", async move {
                assert_eq!(granted(&mut call).await.key, format!("n/{lease:x}"));
                log.borrow_mut().push(lease);
                client.0.io.sleep(SETTLE).await;
                log.borrow_mut().push(lease);
                client.unlock(lease).await;
            })
        };
        let contenders: Vec<_> = (3..=LEASES).rev().map(contend).collect();
        client.0.io.sleep(SETTLE).await;
        assert_eq!((watcher_bytes() / per_waiter, log.borrow().len()), (1 + contenders.len(), 0));
        client.unlock(1).await;
        client.unlock(2).await;
        for contender in contenders {
            contender.await;
        }
        let expected: Vec<i64> = (3..=LEASES).rev().flat_map(|lease| [lease; 2]).collect();
        assert_eq!(*log.borrow(), expected);
    });
}

/// A key is deleted if its call is cancelled, even before the key is written, or if its deadline
/// passes. The successor then waits for the holder.
#[test]
fn a_waiter_that_goes_away_leaves_the_queue() {
    run(async |client| {
        let deadline = Some(client.0.io.now() + 10 * SETTLE);
        let [_holder, cancelled] = client.queue([1, 2]).await;
        let mut hurried = Client(Caller { deadline, ..client.0.clone() }).start(3);
        let mut last = client.start(4);
        drop((cancelled, client.start(5)));
        assert_eq!(client.queued().await, [1, 3, 4]);
        assert_eq!(hurried.next().await, Some(Err(Status::deadline_exceeded())));
        assert_eq!(client.queued().await, [1, 4]);
        assert!(client.waits(&mut last).await);
        client.unlock(1).await;
        granted(&mut last).await;
    });
}

/// A call that gives up does not delete the key from under its retry, or a lock that is held.
#[test]
fn a_retry_keeps_the_key_and_its_place() {
    run(async |client| {
        let [_holder, first_attempt, mut last] = client.queue([1, 2, 3]).await;
        drop((first_attempt, client.start(1)));
        let mut retry = client.start(2);
        assert_eq!(client.queued().await, [1, 2, 3]);
        client.unlock(1).await;
        granted(&mut retry).await;
        assert!(client.waits(&mut last).await);
    });
}

/// A waiter whose key was deleted and queued again must not overtake those that are now before it.
#[test]
fn a_key_that_is_queued_again_loses_its_place() {
    run(async |client| {
        let [_holder, mut overtaken, mut next] = client.queue([1, 2, 3]).await;
        client.unlock(2).await;
        let [_again] = client.queue([2]).await;
        client.unlock(1).await;
        granted(&mut next).await;
        assert!(client.waits(&mut overtaken).await);
        client.unlock(3).await;
        granted(&mut overtaken).await;
    });
}

/// The candidate behind the one whose lease has ended gets its turn at the same moment.
#[test]
fn a_candidate_whose_lease_has_ended_is_not_told_that_it_leads() {
    run(async |client| {
        let [_leader] = client.queue([1]).await;
        let [mut expired, mut next] = [2, 3].map(|lease| {
            let request = CampaignRequest { name: "n".into(), lease, value: Bytes::new() };
            client.0.open(Name::ElectionCampaign, Some(request.encode_to_vec().into())).1
        });
        assert_eq!(client.queued().await, [1, 2, 3]);
        client.call(Name::LeaseRevoke, LeaseRevokeRequest { id: 2 }).await;
        client.unlock(1).await;
        let failure = Status::new(Code::Unknown, "election: session is expired");
        assert_eq!(expired.next().await, Some(Err(failure)));
        assert!(matches!(next.next().await, Some(Ok(_))));
    });
}

/// Neither a compaction nor an exhausted memory budget ends a client's wait for a lock.
#[test]
fn a_wait_survives_compaction_and_overload() {
    run(async |client| {
        let [_holder, mut waiter] = client.queue([1, 2]).await;
        let put = PutRequest { key: "other".into(), ..PutRequest::default() };
        for _ in 0..3 {
            client.call(Name::Put, put.clone()).await;
        }
        client.call(Name::Compact, CompactionRequest { revision: 6, physical: true }).await;
        let overload = Charge::new(&client.0.share, Owner::Calls, client.0.share.bytes());
        client.unlock(1).await;
        granted(&mut waiter).await;
        drop(overload);
    });
}

/// A shutdown ends waiting calls after their keys are deleted. The holder keeps its lock.
#[test]
fn shutdown_ends_the_waits() {
    run(async |client| {
        let request = LeaderRequest { name: "nobody".into() }.encode_to_vec();
        let (_, observer) = client.0.open(Name::ElectionObserve, Some(request.into()));
        let [_holder, waiter] = client.queue([1, 2]).await;
        client.0.service.shut_down();
        for mut call in [observer, waiter, client.start(3)] {
            assert_eq!(call.next().await, Some(Err(status_of(Reason::Stopped))));
        }
        assert_eq!(client.queued().await, [1]);
    });
}
