//! The reads of the KV service: `Range`, `RangeStream` and read-only `Txn`.

use std::rc::Rc;

use ringbolt_engine::auth::Principal;
use ringbolt_engine::mvcc::Deferred;
use ringbolt_engine::replica::Operations;
use ringbolt_engine::state::{State, read, validate};
use ringbolt_engine::{Reason, replica};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, TxnResponse};

use super::gets::Read;
use super::range::{self, RangeResult};
use super::writes::LargeResponse;
use super::{
    Keyspace, access, check_canceled, decode_request, large, role, slow_log, until_client_gone,
    writes,
};
use crate::budget::Charge;
use crate::codec::grpc::Status;
use crate::limits::{
    COMPACTION_CHECK_INTERVAL, LIST_PIN_TIME_MAX, LIST_QUEUE_BYTES, QUICK_READ_TIME,
};
use crate::rpc::error::{self, status_of};
use crate::rpc::timing::Awaited;
use crate::rpc::{Call, DecodedRequest};

/// Waits until the local state may serve a linearizable read (Raft's ReadIndex), and then checks
/// again that the caller may call the method. Without a quorum the wait takes seconds, so it ends
/// as soon as the call is cancelled: a cancelled call is no longer charged to a connection.
pub(super) async fn read_barrier(keyspace: &Keyspace, call: &Call) -> Result<(), Status> {
    let _wait = keyspace.time_wait(&call.responder, Awaited::ReadIndex);
    let barrier = until_client_gone(call, keyspace.replica.read_barrier()).await?;
    barrier.map_err(|error| error::status(&error))?;
    access::check_method_again(keyspace, call)
}

/// Like [`read_barrier`], for a request that etcd answers without a read barrier. It waits only on
/// a leader whose followers may have applied entries before it has.
pub(super) async fn leader_barrier(keyspace: &Keyspace, call: &Call) -> Result<(), Status> {
    let _wait = keyspace.time_wait(&call.responder, Awaited::ReadIndex);
    let barrier = until_client_gone(call, replica::leader_barrier(&keyspace.replica)).await?;
    barrier.map_err(|error| error::status(&error))?;
    access::check_method_again(keyspace, call)
}

/// The rule by which a caller is allowed to read `range`.
pub(super) fn may_read(range: &RangeRequest) -> impl Fn(&State, &Principal) -> Result<(), Reason> {
    |state, caller| state.authorize_read(caller, &range.key, &range.range_end)
}

/// Waits for the read barrier, unless the read is serializable or the barrier is over and `barrier`
/// holds its outcome. Then checks the caller's permission.
async fn begin_read(
    keyspace: &Keyspace,
    call: &Call,
    range: &RangeRequest,
    barrier: Option<Result<(), Status>>,
) -> Result<(), Status> {
    match barrier {
        Some(outcome) => outcome?,
        // The client may have seen this revision on a follower, which can apply an entry before the
        // leader does. A leader therefore catches up first.
        None if range.serializable && range.revision > keyspace.revision().0 => {
            Box::pin(leader_barrier(keyspace, call)).await?;
        }
        None if range.serializable => {}
        None => read_barrier(keyspace, call).await?,
    }
    access::check_call(keyspace, call, may_read(range)).await.map(drop)
}

/// Waits for the memory of a sorted range. The permissions may change meanwhile.
async fn reserve_sorted(
    keyspace: &Keyspace,
    call: &Call,
    range: &RangeRequest,
) -> Result<Charge, Status> {
    let charge = range::reserve_sorted(keyspace, call, range).await?;
    access::check(keyspace, call, may_read(range)).map(|_| charge)
}

/// A read-only `KV/Txn`, which `writes` has validated and charged. It bypasses the Raft log.
pub(super) async fn read_txn(
    keyspace: Rc<Keyspace>,
    call: Call,
    txn: TxnRequest,
    large: LargeResponse,
) {
    let arrived = keyspace.io.now();
    let barrier = match validate::is_serializable(&txn) {
        true if accepts_older_state(&keyspace, &txn) => Ok(()),
        true => leader_barrier(&keyspace, &call).await,
        false => read_barrier(&keyspace, &call).await,
    };
    // The permissions may change while the barrier is awaited.
    let rule = |state: &State, caller: &Principal| state.authorize_txn(caller, &txn);
    if let Err(status) = barrier.and_then(|()| access::check(&keyspace, &call, rule)) {
        call.responder.mark_read(&keyspace.io, arrived, keyspace.io.now());
        return call.responder.finish(status);
    }
    let started = keyspace.io.now();
    let response = read_in_steps(&keyspace, &txn, &|| call.responder.is_closed()).await;
    call.responder.mark_read(&keyspace.io, arrived, started);
    slow_log::warn_if_slow(&keyspace, &call, started, &response, |response| {
        (
            "read-only txn ",
            slow_log::txn(&txn),
            response.map(|(response, _)| slow_log::txn_response(response)).unwrap_or_default(),
        )
    });
    match response {
        Ok(response) => {
            keyspace.counts.add(Operations::of_read(&txn, &response.0));
            writes::respond_txn(&keyspace, call, response, Some(large));
        }
        Err(status) => call.responder.finish(status),
    }
}

/// Whether a serializable transaction may be answered from a state that could be stale: it must
/// have no comparison, and name no revision that this member lacks. Comparisons are excluded
/// because they cannot be marked as serializable, and clients use them to check that they still own
/// a lock.
fn accepts_older_state(keyspace: &Keyspace, txn: &TxnRequest) -> bool {
    let is_ahead = |op: &RequestOp| match &op.request {
        Some(Request::RequestRange(range)) => range.revision > keyspace.revision().0,
        _ => false,
    };
    txn.compare.is_empty() && !txn.success.iter().any(is_ahead)
}

/// Reads in steps and yields between them, so that writes and other reads can run.
async fn read_in_steps(
    keyspace: &Keyspace,
    txn: &TxnRequest,
    is_canceled: &dyn Fn() -> bool,
) -> Result<(TxnResponse, Deferred), Status> {
    let until = keyspace.io.now() + LIST_PIN_TIME_MAX;
    let mut cursor = read::TxnCursor::open(&keyspace.replica.state(), txn, until).deferring();
    loop {
        let step = cursor.step(&keyspace.replica.state(), read::Budget::STEP);
        if let Some(response) = step.map_err(status_of)? {
            return Ok((response, cursor.into_deferred()));
        }
        keyspace.io.yield_background().await;
        check_canceled(is_canceled)?;
    }
}

/// `KV/Range`. A get takes the short path of `gets`, unless the slow-read threshold is below
/// `QUICK_READ_TIME`: that path does not time the read itself.
pub(super) fn range(keyspace: &Rc<Keyspace>, mut call: Call) {
    let range: RangeRequest = match call.requests.take_decoded() {
        Some(DecodedRequest::Range(range)) => range,
        _ => match decode_request(&mut call) {
            Ok(range) => range,
            Err(status) => return call.responder.finish(status),
        },
    };
    keyspace.activity.meter_read(&mut call, &range);
    let started = keyspace.io.now();
    let is_get = range.range_end.is_empty()
        && keyspace.settings.slow_read >= QUICK_READ_TIME
        && validate::range(&range, &keyspace.settings.limits).is_ok();
    let is_current = range.serializable || keyspace.replica.can_read_locally();
    let read = Read { call, request: range, started };
    if !is_current && keyspace.replica.is_learner() {
        read.call.responder.finish(role::not_for_learner());
    } else if !is_get {
        read.run(keyspace, None);
    } else if !is_current {
        read.join_batch(keyspace);
    } else if let Some(read) = read.try_respond(keyspace, started) {
        read.run(keyspace, None);
    }
}

/// The general path of `KV/Range`.
pub(super) async fn read_range(
    keyspace: Rc<Keyspace>,
    Read { call, request, started }: Read,
    barrier: Option<Result<(), Status>>,
) {
    let (mut indexed, mut turn) = (started, None);
    let result = async {
        validate::range(&request, &keyspace.settings.limits).map_err(status_of)?;
        let begun = begin_read(&keyspace, &call, &request, barrier).await;
        indexed = keyspace.io.now();
        begun?;
        let charge = match range::is_in_key_order(&request) {
            true if range::needs_turn(&keyspace, &request) => {
                turn = Some(Box::pin(range::await_turn(&keyspace, &call, &request)).await?);
                keyspace.charge(0)
            }
            true => keyspace.charge(0),
            false => Box::pin(reserve_sorted(&keyspace, &call, &request)).await?,
        };
        let is_canceled = || call.responder.is_closed();
        let mut result = range::read(&keyspace, &request, charge, &is_canceled).await?;
        keyspace.counts.ranges.increment();
        keyspace.fill_header(&mut result.response.header);
        Ok::<RangeResult, Status>(result)
    };
    let result = result.await;
    call.responder.mark_read(&keyspace.io, started, indexed);
    slow_log::warn_if_slow(&keyspace, &call, started, &result, |result| {
        let summary = result.map(|result| slow_log::range_response(result.count_and_size()));
        ("read-only range ", slow_log::range(&request), summary.unwrap_or_default())
    });
    // The request's keys may keep a large receive buffer alive while the response is sent.
    drop(request);
    match result {
        Ok(result) => range::respond(&keyspace, call, result).await,
        Err(status) => call.responder.finish(status),
    }
}

/// `KV/RangeStream`
pub(super) async fn range_stream(keyspace: Rc<Keyspace>, mut call: Call) {
    let _registration = role::monitor_stream(&keyspace, &call);
    let opened = async {
        let range: RangeRequest = decode_request(&mut call)?;
        keyspace.activity.meter_read(&mut call, &range);
        validate::range_stream(&range, &keyspace.settings.limits).map_err(status_of)?;
        begin_read(&keyspace, &call, &range, None).await?;
        // A sorted range is buffered in full, so it is charged like a unary one.
        let reserved = match range::is_in_key_order(&range) {
            true if range::needs_turn(&keyspace, &range) => {
                Some(range::await_turn(&keyspace, &call, &range).await?)
            }
            true => None,
            false => Some(reserve_sorted(&keyspace, &call, &range).await?),
        };
        let stream = read::RangeStream::open(&keyspace.replica.state(), &range);
        Ok((stream.map_err(status_of)?, reserved))
    };
    let (mut stream, reserved) = match opened.await {
        Ok(opened) => opened,
        Err(status) => return call.responder.finish(status),
    };
    let mut charge = keyspace.charge(0);
    if call.responder.is_relayed() {
        // With a short queue, each message would wait for the relay's credit for the one before.
        call.responder.set_queue_limit(LIST_QUEUE_BYTES);
    }
    loop {
        // Wait for queue capacity first: a chunk read earlier would sit in memory meanwhile.
        let ready = match reserved {
            None => Some(call.responder.ready().await),
            Some(_) => keyspace.io.timeout(COMPACTION_CHECK_INTERVAL, call.responder.ready()).await,
        };
        match ready {
            Some(Ok(())) => {}
            Some(Err(_)) => return,
            // A client that does not read must not keep compacted values in memory.
            None if stream.is_compacted(&keyspace.replica.state()) => {
                return call.responder.finish(status_of(Reason::Compacted));
            }
            None if reserved.as_ref().is_some_and(|charge| large::is_wanted(&keyspace, charge)) => {
                return call.responder.finish(status_of(Reason::TooManyRequests));
            }
            None => continue,
        }
        let step = stream.step(&keyspace.replica.state());
        charge.set(stream.buffered_bytes());
        let (chunk, mut deferred, is_last) = match step {
            Ok(read::StreamStep::Working) => {
                keyspace.io.yield_background().await;
                continue;
            }
            Ok(read::StreamStep::Chunk(chunk, deferred)) => (chunk, deferred, false),
            Ok(read::StreamStep::Last(mut last, deferred)) => {
                keyspace.fill_header(&mut last.header);
                (last, deferred, true)
            }
            Err(reason) => return call.responder.finish(status_of(reason)),
        };
        keyspace.counts.ranges.increment();
        let message = large::encoder::encode_streamed_range(chunk, &mut deferred);
        if call.responder.send_part(Some(message.size()), message).is_err() {
            return;
        }
        if is_last {
            return call.responder.finish(Status::OK);
        }
        keyspace.io.yield_background().await;
    }
}
