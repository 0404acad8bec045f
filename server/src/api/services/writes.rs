//! The write path: put, delete, txn, compact, lease grant and revoke, and alarm.
//!
//! Every write passes [`propose`], which checks it and submits it to the replica. The call then
//! waits in the keyspace's completion queue, not in a task of its own. One task per keyspace calls
//! [`complete`] for each result, in the order of the Raft log.
//!
//! ```text
//! decode, validate ─► authorize ─► check ─► submit ~~ append, commit, apply ~~► complete
//!                         └──────────┴────────┴─► rejected: error response
//! ```

use std::rc::Rc;

use prost::Message;
use ringbolt_engine::auth::Principal;
use ringbolt_engine::mvcc::Deferred;
use ringbolt_engine::replica::{ProposalResult, Proposer, TimedResult, WriteTimes};
use ringbolt_engine::state::quota::cost_bytes;
use ringbolt_engine::state::{Command, Pin, Reply, validate};
use ringbolt_engine::{Error, Reason, Revision};
use ringbolt_io::limits::OFFLOAD_ITEMS_MIN;
use ringbolt_io::offload;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use ringbolt_proto::schema::Described;

use super::large::encoder::ChunkEncoder;
use super::large::message::{self, MessageSource};
use super::large::{self, cost};
use super::large_writes::{self, Slot};
use super::prefix_limits::{self, Claim};
use super::{
    Keyspace, access, backlog, decode_request, kv, lease, respond, run, until_client_gone,
};
use crate::budget::Charge;
use crate::codec::grpc::Status;
use crate::limits::{RANGE_CHUNK_BYTES, RELAY_DECODED_BYTES_MAX};
use crate::rpc::error;
use crate::rpc::timing::Marks;
use crate::rpc::{Call, DecodedRequest, DecodedResponse};

/// A call that waits for the result of its proposal.
pub(super) struct PendingWrite {
    call: Call,
    plan: ResponsePlan,
    claim: Claim,
    slot: Option<Slot>,
}

/// How a write will be responded to. It is decided before the command is proposed.
enum ResponsePlan {
    /// The response is small and is sent in one buffer.
    Small,
    /// The response contains key-values and may need chunks.
    MaybeLarge(LargeResponse),
    /// A compaction with `physical` set: the response waits until the history has been removed.
    AfterRemoval,
}

/// The memory reserved for a response that may be large.
pub(super) struct LargeResponse {
    charge: Charge,
    /// The oldest revision that the request names explicitly.
    oldest: Option<Revision>,
    /// Keeps what a delete of a range must return. A compaction can follow it in the same turn.
    held: Option<Pin>,
}

impl LargeResponse {
    #[inline]
    fn new(keyspace: &Keyspace, command: &Command, charge: Charge) -> LargeResponse {
        let (mut oldest, mut is_held) = (None, false);
        match command {
            Command::DeleteRange(delete) => is_held = returns_range(delete),
            Command::Txn(txn) => survey(txn, &mut oldest, &mut is_held),
            _ => {}
        }
        let held = is_held.then(|| large::pin(keyspace, keyspace.revision()));
        LargeResponse { charge, oldest, held }
    }
}

/// How a response of type `M` is passed on.
struct Forms<M> {
    header: fn(&M) -> Option<ResponseHeader>,
    /// In chunks, if it is large.
    split: fn(M, &mut Deferred) -> ChunkEncoder,
    /// As a struct, if it is small.
    wrap: fn(M) -> DecodedResponse,
}

/// Why a command cannot be submitted at once.
enum Hindrance {
    /// The call ends with this status.
    Invalid(Status),
    /// The call waits for this many bytes for its response.
    NoMemory(usize),
}

/// `KV/Put`
pub(super) fn put(keyspace: &Rc<Keyspace>, call: Call) {
    tracing::trace!(target: "path", "writes::put");
    handle(keyspace, call, Command::Put);
}

/// Decodes the request of a write, unless the connection's shard has, and proposes the command that
/// `to_command` makes of it.
pub(super) fn handle<M: Message + Described + Default>(
    keyspace: &Rc<Keyspace>,
    mut call: Call,
    to_command: impl FnOnce(M) -> Command,
) {
    if let Some(DecodedRequest::Write(command)) = call.requests.take_decoded() {
        return propose(keyspace, call, command, Ok(()));
    }
    match decode_request(&mut call).map(to_command) {
        Ok(command) => {
            let validity = validate::request(&command, &keyspace.settings.limits);
            propose(keyspace, call, command, validity);
        }
        Err(status) => call.responder.finish(status),
    }
}

/// Authorizes a client's command and submits it. `validity` is the result of `validate::request`.
fn propose(
    keyspace: &Rc<Keyspace>,
    mut call: Call,
    command: Command,
    validity: Result<(), Reason>,
) {
    keyspace.activity.meter_command(&mut call, &command);
    let caller = access::check(keyspace, &call, |state, caller| state.authorize(caller, &command));
    let reason = match (validity, caller) {
        (Ok(()), Ok(principal)) => return submit(keyspace, call, principal, command),
        (Ok(()), Err(denial)) => return deny(keyspace, call, &command, denial),
        // etcd validates a request before it checks the permissions.
        (Err(reason), Err(_)) => reason,
        // It checks the quota first, so `NoSpace` takes precedence for commands that add data.
        (Err(reason), Ok(_)) => keyspace.replica.rejection_reason(&command, reason),
    };
    call.responder.finish(error::status_of(reason));
}

/// Ends a denied call, unless catching up with the leader may still allow it.
#[cold]
fn deny(keyspace: &Rc<Keyspace>, call: Call, command: &Command, denial: Status) {
    if !access::may_lag(keyspace) {
        return call.responder.finish(denial);
    }
    // A stranger's command waits encoded and charged. Decoded, it can be sixty times as large.
    let encoded = command.encode();
    if !keyspace.share.has_capacity(encoded.len()) {
        return call.responder.finish(denial);
    }
    let charge = keyspace.charge(encoded.len());
    let owned = keyspace.clone();
    run(keyspace, "authorize", async move {
        if let Err(status) = until_client_gone(&call, access::catch_up(&owned)).await {
            return call.responder.finish(status);
        }
        drop(charge);
        let Ok(command) = Command::decode(encoded) else { return call.responder.finish(denial) };
        match access::check(&owned, &call, |state, caller| state.authorize(caller, &command)) {
            Ok(principal) => submit(&owned, call, principal, command),
            Err(denial) => call.responder.finish(denial),
        }
    });
}

/// Checks a valid and authorized command and queues it for the Raft log.
///
/// The command is dropped if the call's deadline passes before it reaches Raft. After that it is
/// applied even if the client cancels.
fn submit(keyspace: &Rc<Keyspace>, call: Call, principal: Principal, mut command: Command) {
    match check(keyspace, &mut command) {
        Ok(plan) => submit_checked(keyspace, call, principal, command, plan),
        Err(Hindrance::Invalid(status)) => call.responder.finish(status),
        Err(Hindrance::NoMemory(cost)) => {
            // The command waits encoded, for the reason given in `deny`.
            let (owned, encoded) = (keyspace.clone(), command.encode());
            run(keyspace, "reserve", async move {
                let waiting = owned.charge(encoded.len());
                let charge = match until_client_gone(&call, owned.reserve(cost)).await.flatten() {
                    Ok(charge) => charge,
                    Err(status) => return call.responder.finish(status),
                };
                drop(waiting);
                let Ok(command) = Command::decode(encoded) else {
                    return call.responder.finish(error::status_of(Reason::ProposalDropped));
                };
                let plan = ResponsePlan::MaybeLarge(LargeResponse::new(&owned, &command, charge));
                match access::check(&owned, &call, |state, it| state.authorize(it, &command)) {
                    Ok(principal) => submit_checked(&owned, call, principal, command, plan),
                    Err(denial) => call.responder.finish(denial),
                }
            });
        }
    }
}

#[inline]
fn submit_checked(
    keyspace: &Rc<Keyspace>,
    call: Call,
    principal: Principal,
    command: Command,
    plan: ResponsePlan,
) {
    let (command, plan) = match (command, plan) {
        (Command::Txn(txn), ResponsePlan::MaybeLarge(large)) if validate::is_read_only(&txn) => {
            return run(keyspace, "txn", kv::read_txn(keyspace.clone(), call, txn, large));
        }
        write => write,
    };
    let claim = match prefix_limits::admit(keyspace, &command) {
        Ok(claim) => claim,
        Err(status) => return call.responder.finish(status),
    };
    large_writes::admit(keyspace, call, cost_bytes(&command), |keyspace, call, slot| {
        let must_wait = backlog::must_wait(keyspace, &command);
        let submit = |keyspace: &Rc<Keyspace>, call| {
            submit_now(keyspace, PendingWrite { call, plan, claim, slot }, principal, command);
        };
        match must_wait {
            true => backlog::push(keyspace, call, Box::new(submit)),
            false => submit(keyspace, call),
        }
    });
}

#[inline]
fn submit_now(
    keyspace: &Rc<Keyspace>,
    mut write: PendingWrite,
    principal: Principal,
    command: Command,
) {
    let (deadline, draft) = (write.call.deadline, write.call.requests.take_draft());
    let mut pending = Some(write);
    let submitted = keyspace.replica.submit_for(principal, command, draft, deadline, || {
        let write = pending.take().expect("the replica takes one promise");
        Proposer::Timed(keyspace.completions.promise(write))
    });
    if let (Err(error), Some(pending)) = (submitted, pending) {
        complete(keyspace, pending, Some((Err(error), None)));
    }
}

/// Fills in a command's defaults, and charges for its response.
fn check(keyspace: &Keyspace, command: &mut Command) -> Result<ResponsePlan, Hindrance> {
    let large = |cost, command: &Command| match keyspace.share.try_reserve(cost) {
        Some(charge) => Ok(ResponsePlan::MaybeLarge(LargeResponse::new(keyspace, command, charge))),
        None => Err(Hindrance::NoMemory(cost)),
    };
    let reason = match command {
        Command::Put(put) if put.prev_kv => return large(cost::KV_BYTES, command),
        Command::DeleteRange(delete) => {
            let cost = cost::delete_cost(&keyspace.replica.state(), delete);
            return large(cost, command);
        }
        Command::Txn(txn) => {
            let cost = cost::txn_cost(&keyspace.replica.state(), txn);
            return large(cost, command);
        }
        Command::LeaseGrant(grant) => match lease::prepare_grant(keyspace, grant) {
            Ok(()) => return Ok(ResponsePlan::Small),
            // etcd checks the TTL last, when it applies the grant, so an alarm takes precedence.
            Err(reason) => keyspace.replica.state().check_alarms(command).err().unwrap_or(reason),
        },
        Command::Compact(request) if request.physical => return Ok(ResponsePlan::AfterRemoval),
        _ => return Ok(ResponsePlan::Small),
    };
    Err(Hindrance::Invalid(error::status_of(keyspace.replica.rejection_reason(command, reason))))
}

/// Finds the oldest revision that a range of the transaction names explicitly, and whether a delete
/// returns a range.
fn survey(txn: &TxnRequest, oldest: &mut Option<Revision>, has_range_delete: &mut bool) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) if range.revision > 0 => {
                *oldest = oldest.iter().copied().chain([Revision(range.revision)]).min();
            }
            Some(Request::RequestDeleteRange(delete)) => *has_range_delete |= returns_range(delete),
            Some(Request::RequestTxn(txn)) => survey(txn, oldest, has_range_delete),
            _ => {}
        }
    }
}

fn returns_range(delete: &DeleteRangeRequest) -> bool {
    delete.prev_kv && !delete.range_end.is_empty()
}

/// Responds to a write. `result` is `None` if the replica stopped before it had a result.
pub(super) fn complete(
    keyspace: &Rc<Keyspace>,
    pending: PendingWrite,
    result: Option<TimedResult>,
) {
    let PendingWrite { call, plan, claim, slot } = pending;
    drop((claim, slot));
    let (result, times) = result.unwrap_or((Err(Error::Stop), None));
    call.responder.mark(times.map_or(Marks::None, Marks::Write));
    let large = match plan {
        ResponsePlan::MaybeLarge(large) => Some(large),
        // An earlier compaction to the same revision may still be removing history.
        ResponsePlan::AfterRemoval
            if matches!(result, Ok(_) | Err(Error::Refuse(Reason::Compacted))) =>
        {
            let removal = respond_after_removal(keyspace.clone(), call, (result, times));
            return run(keyspace, "compact", removal);
        }
        ResponsePlan::Small | ResponsePlan::AfterRemoval => None,
    };
    respond_with_result(keyspace, call, result, large);
}

async fn respond_after_removal(keyspace: Rc<Keyspace>, call: Call, (result, times): TimedResult) {
    let removed = until_client_gone(&call, keyspace.replica.history_removed()).await;
    if let Some(times) = times {
        // The removal belongs to the stage `apply`.
        call.responder.mark(Marks::Write(WriteTimes { published: keyspace.io.now(), ..times }));
    }
    match removed {
        Ok(()) => respond_with_result(&keyspace, call, result, None),
        Err(status) => call.responder.finish(status),
    }
}

/// Counts the write, fills in the response header, and sends the response or the error.
fn respond_with_result(
    keyspace: &Rc<Keyspace>,
    call: Call,
    result: ProposalResult,
    large: Option<LargeResponse>,
) {
    let (reply, deferred) = match result {
        Ok(reply) => reply.split(),
        Err(error) => return call.responder.finish(error::status(&error)),
    };
    match reply {
        Reply::Put(mut response) => {
            keyspace.counts.puts.increment();
            keyspace.fill_header(&mut response.header);
            let forms = Forms {
                header: |it: &PutResponse| it.header,
                split: ChunkEncoder::from_put,
                wrap: DecodedResponse::Put,
            };
            respond_maybe_large(keyspace, call, response, deferred, forms, large);
        }
        Reply::DeleteRange(mut response) => {
            keyspace.counts.deletes.increment();
            keyspace.fill_header(&mut response.header);
            let forms = Forms {
                header: |it: &DeleteRangeResponse| it.header,
                split: ChunkEncoder::from_delete,
                wrap: DecodedResponse::DeleteRange,
            };
            respond_maybe_large(keyspace, call, response, deferred, forms, large);
        }
        Reply::Txn(response) => respond_txn(keyspace, call, (response, deferred), large),
        Reply::Compact(mut response) => {
            keyspace.fill_header(&mut response.header);
            respond(call, Ok(response));
        }
        Reply::LeaseGrant(mut response) => {
            keyspace.fill_header(&mut response.header);
            respond(call, Ok(response));
        }
        Reply::LeaseRevoke(mut response) => {
            keyspace.fill_header(&mut response.header);
            respond(call, Ok(response));
        }
        Reply::Alarm(mut response) => {
            keyspace.fill_header(&mut response.header);
            respond(call, Ok(response));
        }
        other => unreachable!("no client command has the reply {other:?}"),
    }
}

/// Counts a transaction, read-only or not, and sends its response.
pub(super) fn respond_txn(
    keyspace: &Rc<Keyspace>,
    call: Call,
    (mut response, deferred): (TxnResponse, Deferred),
    large: Option<LargeResponse>,
) {
    keyspace.counts.count_txn(&response);
    keyspace.fill_header(&mut response.header);
    let forms = Forms {
        header: |it: &TxnResponse| it.header,
        split: ChunkEncoder::from_txn,
        wrap: DecodedResponse::Txn,
    };
    respond_maybe_large(keyspace, call, response, deferred, forms, large);
}

/// Sends a response in one buffer, or in chunks if it is large.
fn respond_maybe_large<M: Message + 'static>(
    keyspace: &Rc<Keyspace>,
    call: Call,
    response: M,
    mut deferred: Deferred,
    Forms { header, split, wrap }: Forms<M>,
    large: Option<LargeResponse>,
) {
    let header = header(&response);
    assert!(large.is_some() || deferred.is_empty(), "a response with key-values has a charge");
    match large {
        Some(LargeResponse { charge, oldest, held })
            if !deferred.is_empty()
                || cost::kvs_of(&charge) >= OFFLOAD_ITEMS_MIN
                || response.encoded_len() > RANGE_CHUNK_BYTES =>
        {
            // A `prev_kv` is a version of the revision before the write.
            let before = Revision(header.map_or(0, |header| header.revision - 1));
            let pin = message::pin(keyspace, oldest.map_or(before, |oldest| oldest.min(before)));
            let (owned, split) = (keyspace.clone(), move || split(response, &mut deferred));
            run(keyspace, "large-response", async move {
                let encoder = offload::run_if_many(&owned.io, cost::kvs_of(&charge), split).await;
                let source = MessageSource::new(&owned, encoder, charge, pin).keeping_deleted(held);
                large::respond(&owned, call, source).await;
            });
        }
        // The charge ends here, so many small operations must not wait in a mailbox as structs.
        Some(large) if large.charge.bytes() > RELAY_DECODED_BYTES_MAX => {
            respond(call, Ok(response))
        }
        _ => call.responder.unary_decoded(response, wrap),
    }
}
