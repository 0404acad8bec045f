//! The KV service: what reads, and compactions. `writes` has the rest.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::Reason;
use ringbolt_engine::state::{Command, Reply, read, validate};
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, RangeRequest, RangeStreamResponse, TxnRequest,
    TxnResponse,
};

use super::encoder::{Held, range_cost};
use super::range::{self, RangeResult};
use super::writes::LargeResponse;
use super::{Keyspace, decode_request, respond, run, slow_log, until_client_gone, writes};
use crate::error;
use crate::grpc::Status;
use crate::limits::{COMPACTION_CHECK_INTERVAL, LIST_PIN_TIME_MAX, QUICK_READ_TIME};
use crate::rpc::Call;

/// Asks the replica. A write whose deadline passes before it is proposed is dropped; once proposed
/// it happens, whatever the client does.
pub(super) async fn propose(
    keyspace: &Keyspace,
    call: &Call,
    command: Command,
) -> Result<Reply, Status> {
    let proposed = keyspace.replica.propose_before(command, call.deadline);
    until_client_gone(call, proposed).await?.map_err(|error| error::status(&error))
}

/// Waits until a linearizable read may be answered.
pub(super) async fn read_barrier(keyspace: &Keyspace) -> Result<(), Status> {
    keyspace.replica.read_barrier().await.map_err(|error| error::status(&error))
}

fn refused(reason: Reason) -> Status {
    error::status_of(reason)
}

/// `KV/Txn` without a write.
pub(super) async fn read_txn(
    keyspace: Rc<Keyspace>,
    call: Call,
    txn: TxnRequest,
    large: LargeResponse,
) {
    if !validate::is_serializable(&txn)
        && let Err(status) = read_barrier(&keyspace).await
    {
        return call.responder.finish(status);
    }
    let started = keyspace.io.now();
    let response = read_in_steps(&keyspace, &txn, &|| call.responder.is_closed()).await;
    slow_log::warn_if_slow(&keyspace, started, &response, |response| {
        (
            "read-only txn ",
            slow_log::txn(&txn),
            response.map(slow_log::txn_response).unwrap_or_default(),
        )
    });
    match response {
        Ok(response) => writes::respond_txn(&keyspace, call, response, Some(large)),
        Err(status) => call.responder.finish(status),
    }
}

/// Reads in steps; between two of them writes and other reads have their turn.
async fn read_in_steps(
    keyspace: &Keyspace,
    txn: &TxnRequest,
    is_gone: &dyn Fn() -> bool,
) -> Result<TxnResponse, Status> {
    let until = keyspace.io.now() + LIST_PIN_TIME_MAX;
    let mut cursor = read::TxnCursor::open(&keyspace.replica.state(), txn, until);
    loop {
        let step = cursor.step(&keyspace.replica.state(), read::Budget::STEP);
        if let Some(response) = step.map_err(refused)? {
            return Ok(response);
        }
        keyspace.io.yield_background().await;
        range::check_gone(is_gone)?;
    }
}

/// `KV/Compact`
pub(super) async fn compact(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let compaction: CompactionRequest = decode_request(&mut call)?;
        match propose(&keyspace, &call, Command::Compact(compaction)).await? {
            Reply::Compact(mut response) => {
                keyspace.fill_header(&mut response.header);
                Ok::<CompactionResponse, Status>(response)
            }
            other => unreachable!("a compaction is answered as one, not {other:?}"),
        }
    };
    let result = result.await;
    respond(call, result);
}

/// `KV/Range`. Most reads ask for one key as it is now, which costs less than a task would carry.
/// Whoever wants to be told of reads that take less than `QUICK_READ_TIME` is told of each.
pub(super) fn range(keyspace: &Rc<Keyspace>, mut call: Call) {
    let range: RangeRequest = match decode_request(&mut call) {
        Ok(range) => range,
        Err(status) => return call.responder.finish(status),
    };
    let may_read_now = keyspace.settings.slow_read >= QUICK_READ_TIME
        && validate::range(&range, &keyspace.settings.limits).is_ok()
        && (range.serializable || keyspace.replica.can_read_locally());
    let latest =
        may_read_now.then(|| range::read_latest_key(&keyspace.replica.state(), &range)).flatten();
    match latest {
        Some(mut response) if !range::is_large(&response) => {
            keyspace.counts.ranges.increment();
            keyspace.fill_header(&mut response.header);
            respond(call, Ok(response));
        }
        _ => run(keyspace, "range", read_range(keyspace.clone(), call, range)),
    }
}

async fn read_range(keyspace: Rc<Keyspace>, call: Call, request: RangeRequest) {
    let started = keyspace.io.now();
    let result = async {
        validate::range(&request, &keyspace.settings.limits).map_err(refused)?;
        if !request.serializable {
            read_barrier(&keyspace).await?;
        }
        let mut result = range::read(&keyspace, &request, &|| call.responder.is_closed()).await?;
        keyspace.counts.ranges.increment();
        keyspace.fill_header(&mut result.response.header);
        Ok::<RangeResult, Status>(result)
    };
    let result = result.await;
    slow_log::warn_if_slow(&keyspace, started, &result, |result| {
        let summary = result.map(|result| slow_log::range_response(result.count_and_size()));
        ("read-only range ", slow_log::range(&request), summary.unwrap_or_default())
    });
    // It may hold much that was read with it.
    drop(request);
    match result {
        Ok(result) => range::respond(&keyspace, call, result).await,
        Err(status) => call.responder.finish(status),
    }
}

/// `KV/RangeStream`
pub(super) async fn range_stream(keyspace: Rc<Keyspace>, mut call: Call) {
    let opened = async {
        let range: RangeRequest = decode_request(&mut call)?;
        validate::range_stream(&range, &keyspace.settings.limits).map_err(refused)?;
        if !range.serializable {
            read_barrier(&keyspace).await?;
        }
        let state = keyspace.replica.state();
        let stream = read::RangeStream::open(&state, &range).map_err(refused)?;
        // A sorted range is held whole, so it is charged as a unary one is.
        let sorted = (!range::is_in_key_order(&range))
            .then(|| Held::afford(&keyspace, range_cost(&state, &range)));
        Ok((stream, sorted.transpose()?))
    };
    let (mut stream, sorted) = match opened.await {
        Ok(opened) => opened,
        Err(status) => return call.responder.finish(status),
    };
    let mut charge = Held::charge(&keyspace.share, 0);
    loop {
        // Receipt: room in the stream's queue. What is read before would be held meanwhile.
        let ready = match sorted {
            None => Some(call.responder.ready().await),
            Some(_) => keyspace.io.timeout(COMPACTION_CHECK_INTERVAL, call.responder.ready()).await,
        };
        match ready {
            Some(Ok(())) => {}
            Some(Err(_)) => return,
            // A client that does not read must not keep compacted values in memory.
            None if stream.is_compacted(&keyspace.replica.state()) => {
                return call.responder.finish(refused(Reason::Compacted));
            }
            None => continue,
        }
        let step = stream.step(&keyspace.replica.state());
        charge.set(stream.buffered_bytes());
        let (chunk, is_last) = match step {
            Ok(read::StreamStep::Working) => {
                keyspace.io.yield_background().await;
                continue;
            }
            Ok(read::StreamStep::Chunk(chunk)) => (chunk, false),
            Ok(read::StreamStep::Last(mut last)) => {
                keyspace.fill_header(&mut last.header);
                (last, true)
            }
            Err(reason) => return call.responder.finish(refused(reason)),
        };
        keyspace.counts.ranges.increment();
        let message = RangeStreamResponse { range_response: Some(chunk) };
        if call.responder.send_now(Bytes::from(message.encode_to_vec())).is_err() {
            return;
        }
        if is_last {
            return call.responder.finish(Status::OK);
        }
        keyspace.io.yield_background().await;
    }
}
