//! The loads of each method: those that `shapes` generates, and those that need a certain store.

use prost::Message;
use ringbolt_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::watch_request::RequestUnion;
use ringbolt_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserGetRequest, Compare, DeleteRangeRequest, LeaseKeepAliveRequest,
    LeaseTimeToLiveRequest, MemberListRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use ringbolt_proto::method::{Method, Mode, Name};
use ringbolt_proto::ringboltpb::{FullRequest, FullResponse, LogRequest};
use ringbolt_proto::v3electionpb::LeaderRequest;
use ringbolt_proto::v3lockpb::LockRequest;

use super::shapes::{self, SWOLLEN_BYTES, field};
use super::stores::{
    LARGE_BYTES, LEASE, MEDIUM_BYTES, QUEUE, alarms, key, leased_keys, leases, name, peer_urls,
    random, similar, users,
};
use crate::memory::load::op;
use crate::support::{Call, Server};

const FULL_BACKUP: FullRequest = FullRequest { reader: 0, takes_patches: true };

/// Calls that are all sent at once.
#[derive(Clone)]
pub struct Load {
    pub method: &'static Method,
    what: &'static str,
    /// Replaces `requests` with one that depends on the new server.
    pub first_request: Option<fn(&Server) -> Vec<u8>>,
    pub prepare: fn(&Server),
    /// The calls take these in turn.
    pub requests: Vec<Vec<u8>>,
    pub connections: usize,
    /// The calls of each connection.
    pub calls: usize,
    /// How often a bidirectional stream sends its request.
    pub messages: usize,
    /// The least size of the response to the first request.
    response_bytes: usize,
    /// Runs while the clients have stopped reading.
    pub trigger: Option<fn(&Server)>,
}

impl Load {
    pub fn name(&self) -> String {
        format!("{:?}, {}", self.method.name, self.what)
    }

    /// Checks that the first request gets a response of the expected size, because a load whose
    /// requests fail by mistake would prove nothing.
    pub fn assert_response(&self, server: &Server) {
        if self.response_bytes == 0 {
            return;
        }
        let mut call = Call::start(server.connect(), self.method.name, None, &self.requests[0]);
        let mut bytes = 0;
        while bytes < self.response_bytes {
            bytes +=
                call.next_response().unwrap_or_else(|it| panic!("{}: {it}", self.name())).len();
        }
    }

    /// This load with one request that has a response of at least `bytes`.
    fn returning(&self, bytes: usize, request: &impl Message) -> Load {
        // Enough calls for 200 MB, which is far more than the server may take.
        let calls = (200_000_000 / self.connections / bytes).min(1000);
        Load {
            requests: vec![request.encode_to_vec()],
            response_bytes: bytes,
            calls,
            ..self.clone()
        }
    }

    fn on(self, what: &'static str, prepare: fn(&Server)) -> Load {
        Load { what, prepare, ..self }
    }

    fn sending(&self, what: &'static str, calls: usize, requests: Vec<Vec<u8>>) -> Load {
        Load { what, calls, requests, ..self.clone() }
    }

    /// Loads for a `request` that returns the first key: with its value stored whole or as a patch,
    /// and sent in one chunk or many.
    fn of_one_value(&self, request: &impl Message) -> Vec<Load> {
        let [medium, large] = [MEDIUM_BYTES, LARGE_BYTES].map(|it| self.returning(it, request));
        vec![
            medium.clone().on("a medium value", random::<1, MEDIUM_BYTES>),
            medium.on("a medium patch", |server| {
                (0..3).for_each(|_| similar::<1, MEDIUM_BYTES>(server))
            }),
            Load { calls: 1000, ..large }.on("a large value", random::<1, LARGE_BYTES>),
        ]
    }

    /// Loads for a `request` that returns all keys.
    fn of_all_values(&self, request: &impl Message) -> Vec<Load> {
        let short = self.returning(MEDIUM_BYTES, request);
        let long = Load { calls: 500, ..self.returning(LARGE_BYTES, request) };
        vec![
            short.on("a short list", random::<50, 1000>),
            long.clone().on("a list of small values", random::<1000, 1000>),
            long.on("a list of patches", similar::<200, 20_000>),
        ]
    }
}

/// All loads of `method`.
pub fn of(method: &'static Method) -> Vec<Load> {
    let empty = Load {
        method,
        what: "many empty requests",
        first_request: None,
        prepare: |_| (),
        requests: vec![Vec::new()],
        connections: 4,
        calls: 250,
        messages: 1,
        response_bytes: 0,
        trigger: None,
    };
    let (largest, longest) = (shapes::largest(method), shapes::longest(method));
    let messages = if method.mode == Mode::Bidi { 2 } else { 1 };
    let mut loads = vec![
        Load { messages, ..empty.sending("the largest fields", 16, largest) },
        empty.sending("the longest lists", 1, longest),
    ];
    loads.retain(|load| !load.requests.is_empty());
    loads.extend(special(&empty));
    loads.push(empty);
    loads
}

/// The loads that need a prepared store. The match has no default, so that a new method needs a
/// decision about its responses.
fn special(base: &Load) -> Vec<Load> {
    let all = RangeRequest { key: key(0), range_end: key(usize::MAX), ..RangeRequest::default() };
    let one = RangeRequest { key: key(0), ..RangeRequest::default() };
    let medium = |request: Vec<u8>, prepare| {
        let load = Load { requests: vec![request], ..base.returning(MEDIUM_BYTES, &()) };
        vec![load.on("a short list", prepare)]
    };
    match base.method.name {
        Name::Range => {
            let sorted =
                base.returning(LARGE_BYTES, &RangeRequest { sort_order: 2, ..all.clone() });
            let sorted = sorted.on("a sorted list", similar::<200, 20_000>);
            [base.of_one_value(&one), base.of_all_values(&all), vec![sorted]].concat()
        }
        Name::RangeStream => base.of_all_values(&all),
        Name::Put => {
            let put =
                PutRequest { key: key(0), ignore_value: true, prev_kv: true, ..Default::default() };
            // Keep only the load with a patch: each of these puts stores the value again, which
            // would take memory for a whole value.
            base.of_one_value(&put).drain(1..2).collect()
        }
        Name::DeleteRange => vec![deletes(base)],
        Name::Txn => transactions(base, one, all),
        Name::Watch => watches(base, all),
        Name::LeaseKeepAlive => {
            let renewal = base.returning(1, &LeaseKeepAliveRequest { id: LEASE });
            vec![Load { calls: 50, messages: 200, ..renewal }.on("many renewals", leased_keys::<0>)]
        }
        Name::LeaseTimeToLive => {
            let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
            let long = base.returning(LARGE_BYTES, &request).on("a long list", leased_keys::<1000>);
            [medium(request.encode_to_vec(), leased_keys::<50>), vec![long]].concat()
        }
        Name::LeaseLeases => medium(Vec::new(), leases::<4500>),
        Name::MemberList => {
            medium(MemberListRequest { linearizable: true }.encode_to_vec(), peer_urls)
        }
        Name::UserList | Name::RoleList => {
            let long = base.returning(10 * MEDIUM_BYTES, &()).on("a long list", users::<250>);
            [medium(Vec::new(), users::<25>), vec![long]].concat()
        }
        Name::UserGet => medium(AuthUserGetRequest { name: name(0) }.encode_to_vec(), users::<25>),
        Name::RoleGet => medium(AuthRoleGetRequest { role: name(0) }.encode_to_vec(), users::<25>),
        Name::Snapshot => vec![exports(base, &()).on("a store of patches", similar::<200, 20_000>)],
        // A backup sends patches as they are, so only random values make it large.
        Name::BackupFull => {
            vec![exports(base, &FULL_BACKUP).on("a large store", random::<200, 20_000>)]
        }
        Name::BackupLog => log_readers(base),
        Name::Lock | Name::ElectionCampaign => waiters(base),
        Name::ElectionLeader => base.of_one_value(&LeaderRequest { name: QUEUE.into() }),
        Name::ElectionObserve => observers(base),
        Name::Alarm | Name::Status => {
            vec![Load { calls: 2500, ..base.returning(10_000, &()) }.on("many alarms", alarms)]
        }
        // The responses of these methods do not grow with what clients store.
        Name::Compact | Name::LeaseGrant | Name::LeaseRevoke => vec![],
        Name::MemberAdd | Name::MemberRemove | Name::MemberUpdate | Name::MemberPromote => vec![],
        Name::Defragment | Name::Hash | Name::HashKV | Name::MoveLeader | Name::Downgrade => vec![],
        Name::AuthEnable | Name::AuthDisable | Name::AuthStatus | Name::Authenticate => vec![],
        Name::UserAdd | Name::UserDelete | Name::UserChangePassword => vec![],
        Name::UserGrantRole | Name::UserRevokeRole | Name::RoleAdd | Name::RoleDelete => vec![],
        Name::RoleGrantPermission | Name::RoleRevokePermission => vec![],
        Name::Unlock | Name::ElectionProclaim | Name::ElectionResign => vec![],
        Name::HealthCheck | Name::HealthWatch | Name::HealthList => vec![],
        Name::ActivityTop | Name::MixedFinish => vec![],
    }
}

fn observers(base: &Load) -> Vec<Load> {
    let mut loads = base.of_one_value(&LeaderRequest { name: QUEUE.into() });
    let live = Load { calls: 250, response_bytes: 1, ..loads[0].clone() };
    let trigger = Some(random::<1, { 2 * MEDIUM_BYTES }> as fn(&Server));
    loads.push(Load { trigger, ..live }.on("a new value", random::<1, 8>));
    loads
}

fn log_readers(base: &Load) -> Vec<Load> {
    let log = Load { calls: 250, ..base.returning(LARGE_BYTES, &()) };
    vec![
        Load { first_request: Some(log_request), ..log }.on("a long log", random::<4, LARGE_BYTES>),
    ]
}

fn waiters(base: &Load) -> Vec<Load> {
    // `LockRequest` and `CampaignRequest` both begin with these fields. Each waiter reads the
    // holder's value.
    let request = LockRequest { name: QUEUE.into(), lease: 0 }.encode_to_vec();
    let waiters = base.sending("", 500, vec![request]);
    vec![waiters.on("many waiters", random::<1, MEDIUM_BYTES>)]
}

fn exports(base: &Load, request: &impl Message) -> Load {
    Load { calls: 250, ..base.returning(LARGE_BYTES, request) }
}

/// Asks for all entries that follow the present one.
fn log_request(server: &Server) -> Vec<u8> {
    let FullResponse { position, .. } = server.call(Name::BackupFull, &FULL_BACKUP);
    LogRequest { after: position, ..LogRequest::default() }.encode_to_vec()
}

fn deletes(base: &Load) -> Load {
    const KEYS: usize = 2000;
    let delete = |n| DeleteRangeRequest { key: key(n), prev_kv: true, ..Default::default() };
    let requests = (0..KEYS).map(|number| delete(number).encode_to_vec()).collect();
    let load = Load { requests, calls: KEYS / 4, ..base.returning(MEDIUM_BYTES, &()) };
    load.on("medium patches", similar::<KEYS, MEDIUM_BYTES>)
}

fn transactions(base: &Load, one: RangeRequest, all: RangeRequest) -> Vec<Load> {
    let compare = Compare {
        key: key(0),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(1)),
        ..Compare::default()
    };
    let put = op(Request::RequestPut(PutRequest { key: key(0), ..PutRequest::default() }));
    // An update as Kubernetes writes it, which loses against another one.
    let conflict = |range| TxnRequest {
        compare: vec![compare.clone()],
        success: vec![put.clone()],
        failure: vec![op(Request::RequestRange(range))],
    };
    let read = TxnRequest { success: Vec::new(), ..conflict(one.clone()) };
    let short = Compare { key: "k".into(), ..Compare::default() };
    let compares = TxnRequest { compare: vec![short; 128], ..conflict(one.clone()) };
    // `count` operations that each have this transaction.
    let nest = |txn: &[u8], count| field(2, &field(4, txn)).repeat(count);
    let widest = nest(&nest(&nest(&[], 8), 30), 30);
    let too_wide = nest(&nest(&nest(&[], 100), 70), 70);
    // The first field has the wrong wire type, so the server strips it, which copies the others.
    let stripped = [&[0x08, 0][..], &field(2, &[]).repeat(SWOLLEN_BYTES / 2)].concat();
    let others = vec![
        base.returning(MEDIUM_BYTES, &read).on("a read", random::<1, MEDIUM_BYTES>),
        base.sending("many compares", 1000, vec![compares.encode_to_vec()]),
        Load { response_bytes: 1, ..base.sending("nested operations", 20, vec![widest]) },
        base.sending("too many nested operations", 1, vec![too_wide]),
        base.sending("a field to strip", 1, vec![stripped]),
    ];
    [base.of_one_value(&conflict(one)), base.of_all_values(&conflict(all)), others].concat()
}

fn watches(base: &Load, RangeRequest { key, range_end, .. }: RangeRequest) -> Vec<Load> {
    let create = |start_revision| {
        let (key, range_end) = (key.clone(), range_end.clone());
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv: true,
            ..Default::default()
        };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let crowd = |load| Load { connections: 100, calls: 20, ..load };
    let mut loads: Vec<Load> = base.of_all_values(&create(2)).into_iter().map(crowd).collect();
    let few = Load { connections: 250, calls: 1, ..base.returning(LARGE_BYTES, &create(2)) };
    loads.push(few.on("one resumed watcher per client", similar::<200, 20_000>));
    let live = crowd(base.returning(1, &create(0)));
    loads.push(Load { what: "new patches", trigger: Some(similar::<20, MEDIUM_BYTES>), ..live });
    let many = base.returning(1, &create(0));
    loads.push(Load { what: "many watchers", calls: 10, messages: 1000, ..many });
    loads
}
