//! The KV, Lease and Watch calls of the Lock and Election services. They go through the dispatcher
//! with the client's identity, so each is validated and authorized like a call of that client.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::Reason;
use ringbolt_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use ringbolt_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse, request_op::Request, response_op::Response,
    watch_request::RequestUnion,
};
use ringbolt_proto::method::Name;
use ringbolt_proto::mvccpb::KeyValue;

use crate::api::services::{Dispatcher, Keyspace};
use crate::budget::Charge;
use crate::codec::grpc::{Code, Status};
use crate::limits::{
    CALL_BYTES, RESPONSE_ALLOWANCE_BYTES, SESSION_TTL_S, WAITER_CALLS, WAITER_NAME_COPIES,
    WAITER_RETRY_INTERVAL,
};
use crate::rpc::error::{TOO_MANY_REQUESTS, is_fallen_out, status_of};
use crate::rpc::timing::{Awaited, Marks, Wait};
use crate::rpc::{Call, CallReceiver, Caller, GATEWAY_FIELD, Metadata};

/// The metadata that identifies a client. `hasleader` applies only to the client's own call.
const IDENTITY_FIELDS: [&str; 3] = ["token", "authorization", GATEWAY_FIELD];

/// The store, as the client of one call may use it.
pub(in crate::api::services) struct Store {
    /// The keyspace of the call.
    pub keyspace: Rc<Keyspace>,
    /// How long the unary calls have waited, for the stages of the client's call.
    pub marks: Cell<Marks>,
    caller: Caller,
}

/// A watch stream with one watcher.
pub(in crate::api::services) struct Watcher(CallReceiver);

impl Store {
    /// The store for the client of `call`. Its calls have no deadline: a key must still be deleted
    /// after the client's has passed. As in etcd, they do not count in the gRPC metrics.
    pub fn new(keyspace: Rc<Keyspace>, call: &Call) -> Store {
        let field = |name| Some((name, call.metadata.field(name)?.clone()));
        let caller = Caller {
            io: keyspace.io.clone(),
            service: Dispatcher::new(keyspace.clone()),
            client: call.client.clone(),
            metadata: Metadata::forwarded(IDENTITY_FIELDS.into_iter().filter_map(field).collect()),
            deadline: None,
            share: keyspace.share.clone(),
            // No limit is needed: an inner request is at most a few times as large as the client's
            // own, and its handler checks its size.
            message_bytes_max: usize::MAX,
        };
        Store { keyspace, marks: Cell::default(), caller }
    }

    /// Charges the copies that a call makes of the `name` of its queue. The call may wait for as
    /// long as its client likes, so it must not take the overdraft (the one reservation that may
    /// exceed the budget). It fails instead if there is no room.
    pub fn charge_name(&self, name: &[u8]) -> Result<Charge, Status> {
        let bytes = WAITER_NAME_COPIES * name.len();
        let share = &self.keyspace.share;
        // A connection on another shard may have admitted the call without counting the inner calls
        // that it makes here, so the budget is checked again.
        let has_room = share.fill().has_capacity(bytes) && !share.are_calls_excessive();
        let cost = bytes + WAITER_CALLS * CALL_BYTES;
        let is_small = cost <= RESPONSE_ALLOWANCE_BYTES;
        match has_room || (is_small && share.take_allowance(self.keyspace.io.now(), cost)) {
            true => Ok(self.keyspace.charge(bytes)),
            false => Err(status_of(Reason::TooManyRequests)),
        }
    }

    /// Returns `lease`, or a new lease if it is 0. Nothing keeps that one alive, as in etcd.
    pub async fn lease_or_grant(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = LeaseGrantRequest { ttl: SESSION_TTL_S, id: 0 };
        let granted: LeaseGrantResponse = self.unary(Name::LeaseGrant, &request).await?;
        Ok(granted.id)
    }

    /// `KV/Range`
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        self.unary(Name::Range, request).await
    }

    /// `KV/DeleteRange` of one key.
    pub async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Status> {
        let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        self.unary(Name::DeleteRange, &request).await
    }

    /// `KV/Txn`
    pub async fn txn(
        &self,
        compare: Vec<Compare>,
        success: impl IntoIterator<Item = Request>,
        failure: impl IntoIterator<Item = Request>,
    ) -> Result<TxnResponse, Status> {
        let op = |request| RequestOp { request: Some(request) };
        let request = TxnRequest {
            compare,
            success: success.into_iter().map(op).collect(),
            failure: failure.into_iter().map(op).collect(),
        };
        self.unary(Name::Txn, &request).await
    }

    /// Opens a stream with one watcher. Dropping the result cancels both.
    pub fn watch(&self, create: WatchCreateRequest) -> Watcher {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        Watcher(self.caller.open(Name::Watch, Some(request.encode_to_vec().into())).1)
    }

    /// Waits before a call is repeated; see [`is_interruption`].
    pub async fn pause(&self) {
        self.keyspace.io.sleep(WAITER_RETRY_INTERVAL).await;
    }

    async fn unary<R: Message + Default>(
        &self,
        method: Name,
        request: &impl Message,
    ) -> Result<R, Status> {
        let awaited = if method == Name::Range { Awaited::ReadIndex } else { Awaited::Replication };
        let _wait = Wait::begin(&self.marks, &self.keyspace.io, awaited);
        decode(self.caller.unary(method, request.encode_to_vec().into()).await?)
    }
}

impl Watcher {
    /// Waits for the next response that has events. Returns `None` if events were lost to a
    /// compaction or the stream has ended; the caller must then read the current state again.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        while let Some(message) = self.0.next().await {
            let response: WatchResponse = decode(message?)?;
            if response.compact_revision != 0 {
                break;
            }
            if response.canceled {
                return Err(Status::new(Code::Unknown, response.cancel_reason));
            }
            if !response.events.is_empty() {
                return Ok(Some(response));
            }
        }
        Ok(None)
    }
}

fn decode<R: Message + Default>(message: Bytes) -> Result<R, Status> {
    R::decode(message).map_err(|error| Status::new(Code::Internal, error.to_string()))
}

/// Whether a read or a watch failed for a passing reason, such as an election or an overload, which
/// should not cost a waiter its place.
pub(in crate::api::services) fn is_interruption(status: &Status) -> bool {
    // A rejected watcher reports only a text and no status code, so overload is recognized by its
    // text.
    let is_overload = status.message == TOO_MANY_REQUESTS;
    let is_unavailable = matches!(status.code, Code::Unavailable | Code::DeadlineExceeded);
    (is_unavailable || is_overload) && !is_out_of_service(status)
}

/// The condition that `key` was created at `revision`. With 0, that it does not exist.
pub(in crate::api::services) fn is_created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

/// The first key that a read of a transaction found.
pub(super) fn first_key(op: &ResponseOp) -> Option<&KeyValue> {
    match &op.response {
        Some(Response::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    }
}

/// Whether a call ended because of its client, a timeout or the state of this member.
pub(in crate::api::services) fn is_cut_short(status: &Status) -> bool {
    matches!(status.code, Code::Canceled | Code::DeadlineExceeded) || is_out_of_service(status)
}

/// Whether this member stops or has fallen out, so that the client must call another.
fn is_out_of_service(status: &Status) -> bool {
    *status == status_of(Reason::Stopped) || is_fallen_out(status)
}
