//! The calls of a revert. One that fails is repeated on the next member.

use std::cell::Cell;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use ringbolt_connect::flags::ConnectionOptions;
use ringbolt_engine::mvcc::{End, KeyRange};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse,
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use ringbolt_proto::method::Name;
use ringbolt_proto::mvccpb::KeyValue;
use ringbolt_proto::ringboltpb::LogRequest;
use tokio::runtime::{Builder, Runtime};

use super::limits::{PAGE_BYTES_MAX, RETRY_PAUSE, RETRY_TIME_MAX};
use crate::backup::warn;
use crate::client::{CallError, Member, RESPONSE_BYTES_MAX};

/// The members that have answered, all of one cluster.
pub struct Cluster {
    pub id: u64,
    /// The random id of the cluster's history. etcd has none, and Ringbolt tells it only to a user
    /// with the role root.
    pub history_id: Option<u64>,
    /// Whether every member has told that id, so that none is etcd or a gRPC proxy.
    pub is_all_ringbolt: bool,
    /// A key that the user may read. Reading it tells the current revision, or whether a revision
    /// is compacted.
    pub probe_key: Bytes,
    members: Vec<Member>,
    current: Cell<usize>,
    /// It runs only during calls, so a call after a pause may find its connection closed.
    pub runtime: Runtime,
}

/// A failed call. etcd's API tells the causes apart only by their texts.
#[derive(Debug)]
pub struct Failure(pub String);

impl Failure {
    /// The revision that was read is gone.
    pub fn is_compacted(&self) -> bool {
        self.0.contains("has been compacted")
    }

    /// The request or the response exceeds a size limit.
    pub fn is_too_large(&self) -> bool {
        self.0.contains("too large") || self.0.contains("larger than max")
    }

    /// The lease has ended.
    pub fn is_lease_missing(&self) -> bool {
        self.0.contains("lease not found")
    }

    /// The login has failed, or the user lacks a right.
    pub fn is_denied(&self) -> bool {
        let texts = ["permission denied", "user name", "authentication failed", "auth token"];
        texts.iter().any(|text| self.0.contains(text))
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> String {
        let advice = if failure.is_denied() {
            "; a search must read these keys, and a revert must write them too: check --user \
             and its password, or --cert"
        } else if failure.is_compacted() {
            "; that happened while the plan was made, so give a backup or a snapshot with --from"
        } else if failure.0.contains("database space exceeded") {
            "; save a snapshot for --from, make room, and run `etcdctl alarm disarm`"
        } else {
            ""
        };
        failure.0 + advice
    }
}

impl Cluster {
    /// Asks every endpoint for its cluster, so that no later write can go to another one.
    pub fn connect(options: ConnectionOptions, probe_key: Bytes) -> Result<Cluster, String> {
        // With worker threads, each of a revert's many small calls would switch threads twice.
        let runtime = crate::build_runtime(&mut Builder::new_current_thread())?;
        let all = runtime.block_on(async { Member::list(options) })?;
        let request = range_request(&KeyRange::single(probe_key.clone()), 0);
        let probes =
            all.iter().map(|it| it.unary_within(Name::Range, request.clone(), RESPONSE_BYTES_MAX));
        let answers: Vec<Result<RangeResponse, _>> = runtime.block_on(join_all(probes));
        let (mut id, mut members, mut errors) = (None, Vec::new(), Vec::new());
        for (member, answer) in all.into_iter().zip(answers) {
            match answer.map(|response| response.header.unwrap_or_default().cluster_id) {
                Ok(its) if *id.get_or_insert(its) == its => members.push(member),
                Ok(_) => return Err(two_clusters(&members[0], &member)),
                Err(error) => errors.push(error.to_string()),
            }
        }
        let id = id.ok_or_else(|| Failure(errors.join(" | ")))?;
        errors.iter().for_each(|error| warn(&format!("an endpoint is left out: {error}")));
        let told = runtime.block_on(history_ids(&members));
        let (history_id, is_all_ringbolt) = (common_history(&told)?, told.len() == members.len());
        let current = Cell::new(0);
        Ok(Cluster { id, history_id, is_all_ringbolt, probe_key, members, current, runtime })
    }

    /// The member that has answered last.
    pub fn member(&self) -> &Member {
        &self.members[self.current.get()]
    }

    /// The newest revision.
    pub fn revision(&self) -> Result<i64, Failure> {
        let response = self.range(&KeyRange::single(self.probe_key.clone()), 0, 1)?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Reads up to `limit` keys.
    pub fn range(
        &self,
        range: &KeyRange,
        revision: i64,
        limit: usize,
    ) -> Result<RangeResponse, Failure> {
        let request = RangeRequest { limit: limit as i64, ..range_request(range, revision) };
        let bytes_max = if limit > 1 { PAGE_BYTES_MAX } else { RESPONSE_BYTES_MAX };
        self.runtime.block_on(self.call(Name::Range, request, bytes_max))
    }

    /// The newest version of a key.
    pub async fn get(&self, key: Bytes) -> Result<Option<KeyValue>, Failure> {
        let request = range_request(&KeyRange::single(key), 0);
        let response = self.call(Name::Range, request, RESPONSE_BYTES_MAX).await;
        response.map(|mut response: RangeResponse| response.kvs.pop())
    }

    /// Runs a transaction. A retry may send it twice, so it must be guarded by a comparison.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Failure> {
        self.call(Name::Txn, request, RESPONSE_BYTES_MAX).await
    }

    /// Whether a key can still be attached to this lease.
    pub fn has_lease(&self, id: i64) -> Result<bool, Failure> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        match self.runtime.block_on(self.call(Name::LeaseTimeToLive, request, RESPONSE_BYTES_MAX)) {
            Ok(LeaseTimeToLiveResponse { ttl, .. }) => Ok(ttl >= 0),
            Err(failure) if failure.is_lease_missing() => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Checks that the user may make `request`, without running it. The request goes into the
    /// failure branch of a transaction without comparisons: the server checks the rights for both
    /// branches, but never takes that one.
    pub fn check_right(&self, request: Request) -> Result<(), Failure> {
        let failure = vec![RequestOp { request: Some(request) }];
        self.runtime.block_on(self.txn(TxnRequest { failure, ..Default::default() })).map(drop)
    }

    /// The ids of the members, if the user may list them. A gRPC proxy lists only itself, as 0.
    pub fn member_ids(&self) -> Option<Vec<u64>> {
        let request = MemberListRequest { linearizable: false };
        let call = self.call(Name::MemberList, request, RESPONSE_BYTES_MAX);
        let MemberListResponse { members, .. } = self.runtime.block_on(call).ok()?;
        let ids = Vec::from_iter(members.iter().map(|member| member.id).filter(|id| *id != 0));
        (!ids.is_empty()).then_some(ids)
    }

    /// Whether the member lacks Ringbolt's own services.
    pub fn is_etcd(&self) -> bool {
        let answer = self.runtime.block_on(self.member().top(Default::default(), RETRY_PAUSE));
        matches!(answer, Err(CallError::Unserved(_)))
    }

    /// What is left of the quota, if the member tells.
    pub fn free_bytes(&self) -> Option<u64> {
        let status = self.runtime.block_on(self.member().status()).ok()?;
        let free = status.db_size_quota.saturating_sub(status.db_size_in_use);
        (status.db_size_quota > 0).then(|| u64::try_from(free).unwrap_or(0))
    }

    async fn call<Q: Message + Clone + 'static, M: Message + Default + 'static>(
        &self,
        method: Name,
        request: Q,
        bytes_max: usize,
    ) -> Result<M, Failure> {
        let start = Instant::now();
        loop {
            let used = self.current.get();
            match self.members[used].unary_within(method, request.clone(), bytes_max).await {
                Err(CallError::Failed(_)) if start.elapsed() < RETRY_TIME_MAX => {}
                result => return result.map_err(|error| Failure(error.to_string())),
            }
            if self.current.get() == used {
                self.current.set((used + 1) % self.members.len());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// The members that tell a history id, each with that id.
async fn history_ids(members: &[Member]) -> Vec<(&Member, u64)> {
    let request = LogRequest { retain_only: true, ..LogRequest::default() };
    let answers = join_all(members.iter().map(|member| member.log(request))).await;
    let told = members.iter().zip(answers).filter_map(|(member, answer)| {
        let id = answer.ok()?.0.source?.history_id;
        (id != 0).then_some((member, id))
    });
    told.collect()
}

/// The id that all have told. Two clusters that were started with the same flags differ only in it.
fn common_history(told: &[(&Member, u64)]) -> Result<Option<u64>, String> {
    let Some(&(first, id)) = told.first() else { return Ok(None) };
    match told.iter().find(|(_, its)| *its != id) {
        Some((other, _)) => Err(two_clusters(first, other)),
        None => Ok(Some(id)),
    }
}

fn two_clusters(one: &Member, other: &Member) -> String {
    format!("{one} and {other} are two clusters; check --endpoints")
}

/// Turns a "permission denied" into `None`, as if the key were missing.
pub fn unless_denied<T>(read: Result<Option<T>, Failure>) -> Result<Option<T>, Failure> {
    read.or_else(|failure| if failure.is_denied() { Ok(None) } else { Err(failure) })
}

/// A linearizable read of all keys in `range`.
pub fn range_request(range: &KeyRange, revision: i64) -> RangeRequest {
    let lowest = Bytes::from_static(&[0]);
    let key = if range.start.is_empty() { lowest.clone() } else { range.start.clone() };
    let range_end = match &range.end {
        End::Single => Bytes::new(),
        End::Before(end) => end.clone(),
        End::Unbounded => lowest,
    };
    RangeRequest { key, range_end, revision, ..RangeRequest::default() }
}
