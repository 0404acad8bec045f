//! The write path: put, delete, txn, compact, lease grant and revoke, and alarm.
//!
//! Every [`Write`] passes a series of checks (*gates*) in [`advance`], and is submitted to the
//! replica. The call then waits in the keyspace's completion queue, not in a task of its own. One
//! task per keyspace calls [`complete`] for each result, in the order of the Raft log.
//!
//! docs/ARCHITECTURE.md has the limit of each wait.

use std::rc::Rc;

use prost::Message;
use ringbolt_engine::auth::Principal;
use ringbolt_engine::mvcc::{Deferred, Mvcc};
use ringbolt_engine::replica::{ProposalResult, Proposer, TimedResult, WriteTimes};
use ringbolt_engine::state::{Command, Pin, Reply, validate};
use ringbolt_engine::{Error, Reason, Revision};
use ringbolt_io::limits::OFFLOAD_ITEMS_MIN;
use ringbolt_io::offload;
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, PutResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use ringbolt_proto::method::Name;
use ringbolt_proto::schema::Described;
use ringbolt_proto::wire::Sanitized;

use super::backlog::{self, Slot};
use super::large::encoder::ChunkEncoder;
use super::large::message::{self, MessageSource};
use super::large::{self, cost};
use super::prefix_limits::{self, LimitReservation};
use super::{
    Keyspace, access, encoded_txn, kv, lease, respond, response_queue, run, take_request,
    until_client_gone,
};
use crate::budget::Charge;
use crate::codec::grpc::{Status, decode};
use crate::limits::{RANGE_CHUNK_BYTES, TXN_SMALL_FIELDS_MAX};
use crate::rpc::error;
use crate::rpc::timing::Marks;
use crate::rpc::{Call, DecodedRequest, DecodedResponse};

/// A client's command on its way to the replica.
pub(super) struct Write {
    pub(super) command: Command,
    /// Anonymous until the write is authorized.
    principal: Principal,
    pub(super) pending: PendingWrite,
}

impl Write {
    #[inline]
    fn new(call: Call, command: Command) -> Write {
        let (plan, claim) = (ResponsePlan::Small, LimitReservation::default());
        let pending = PendingWrite { call, plan, claim, slot: None };
        Write { command, principal: Principal::Anonymous, pending }
    }

    #[inline]
    fn authorize(&mut self, keyspace: &Keyspace) -> Result<(), Status> {
        let Write { command, principal, pending: PendingWrite { call, .. } } = self;
        *principal = access::check(keyspace, &*call, |state, it| state.authorize(it, command))?;
        Ok(())
    }

    /// On a member that may lag, fails if the local state has an alarm or a full quota, so that the
    /// caller can catch up first: another member may have cleared the condition already. The
    /// replica would refuse the write at once, and raise the alarm again.
    #[inline]
    fn check_state(&self, keyspace: &Keyspace) -> Result<(), Status> {
        if !access::may_lag(keyspace) {
            return Ok(());
        }
        match keyspace.replica.state().admit(&self.command) {
            Err(reason) if !self.is_read_only() => Err(error::status_of(reason)),
            _ => Ok(()),
        }
    }

    #[inline]
    fn is_read_only(&self) -> bool {
        matches!(&self.command, Command::Txn(txn) if validate::is_read_only(txn))
    }

    /// Ends the call, and releases what the write has reserved on its way through [`advance`].
    pub(super) fn reject(self, status: Status) {
        self.pending.call.responder.finish(status);
    }
}

/// Records that a write is about to wait in [`advance`], so that its time counts as the stage
/// `queue` even if the call ends there.
pub(super) fn mark_queued(call: &Call) {
    call.responder.mark(Marks::Write(WriteTimes::QUEUED));
}

/// The call of a write, and what it holds until its proposal has a result.
pub(super) struct PendingWrite {
    pub(super) call: Call,
    plan: ResponsePlan,
    claim: LimitReservation,
    pub(super) slot: Option<Slot>,
}

/// The checks of [`advance`], in their order. A write names the one at which it starts or resumes.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Gate {
    Validity,
    Permission,
    Memory,
    Limits,
    Room,
    Replica,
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
    /// Protects the keys that a range delete must return from compaction, which may be applied
    /// right after the delete, before the response is built.
    held: Option<Pin>,
}

impl ResponsePlan {
    #[inline]
    fn large(keyspace: &Keyspace, command: &Command, charge: Charge) -> ResponsePlan {
        let (mut oldest, mut is_held) = (None, false);
        match command {
            Command::DeleteRange(delete) => is_held = returns_range(delete),
            Command::Txn(txn) => survey(txn, &mut oldest, &mut is_held),
            _ => {}
        }
        let held = is_held.then(|| large::pin(keyspace, keyspace.revision()));
        ResponsePlan::MaybeLarge(LargeResponse { charge, oldest, held })
    }
}

/// The conversions that are needed to send a response of type `M`.
struct Forms<M> {
    header: Option<ResponseHeader>,
    /// Splits a large response into chunks.
    split: fn(M, &mut Deferred) -> ChunkEncoder,
    /// Fills in the values that were left out of a small response.
    complete: fn(&mut Deferred, &mut M, &Mvcc),
    /// Wraps a small response, so that it can cross shards as a struct.
    wrap: fn(M) -> DecodedResponse,
}

/// Why a command cannot be submitted at once.
enum Hindrance {
    /// The call ends for this reason.
    Invalid(Reason),
    /// The call has to wait until this many bytes can be reserved for its response.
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
    let (command, from) = match call.requests.take_decoded() {
        Some(DecodedRequest::Write(command)) => (command, Gate::Permission),
        _ => {
            let request = match take_request::<M>(&mut call) {
                Ok(it)
                    if it.fields_count > TXN_SMALL_FIELDS_MAX && call.method.name == Name::Txn =>
                {
                    return decode_with_reservation(keyspace, call, it);
                }
                request => request.and_then(|it| decode(it, call.method.mode)),
            };
            match request {
                Ok(request) => (to_command(request), Gate::Validity),
                Err(status) => return call.responder.finish(status),
            }
        }
    };
    begin(keyspace, call, command, from);
}

#[inline]
fn begin(keyspace: &Rc<Keyspace>, mut call: Call, command: Command, from: Gate) {
    keyspace.activity.meter_command(&mut call, &command);
    advance(keyspace, Write::new(call, command), from);
}

/// Decodes a transaction of very many fields, if it is valid and once there is memory for that.
#[cold]
fn decode_with_reservation(keyspace: &Rc<Keyspace>, call: Call, txn: Sanitized) {
    let bytes = match encoded_txn::decoded_bytes(&txn, &keyspace.settings.limits) {
        Ok(bytes) => bytes,
        Err(reason) => return call.responder.finish(error::status_of(reason)),
    };
    let owned = keyspace.clone();
    mark_queued(&call);
    run(keyspace, "decode", async move {
        let reserved = until_client_gone(&call, owned.reserve(bytes)).await.flatten();
        // This reservation covers only the decoding. `Gate::Memory` makes the one that lasts until
        // the response.
        match reserved.and_then(|_reservation| decode(txn, call.method.mode)) {
            Ok(txn) => begin(&owned, call, Command::Txn(txn), Gate::Validity),
            Err(status) => call.responder.finish(status),
        }
    });
}

/// Takes a write through the checks (gates), beginning at `from`. Each lets it pass, rejects it or
/// makes it wait. A write that has waited resumes at the next gate.
pub(super) fn advance(keyspace: &Rc<Keyspace>, mut write: Write, from: Gate) {
    if from <= Gate::Validity
        && let Err(reason) = validate::request(&write.command, &keyspace.settings.limits)
    {
        return reject_invalid(keyspace, write, reason);
    }
    if from <= Gate::Permission
        && let Err(denial) = write.authorize(keyspace).and_then(|()| write.check_state(keyspace))
    {
        return wait_to_catch_up(keyspace, write, denial);
    }
    if from <= Gate::Memory {
        match plan_response(keyspace, &mut write.command) {
            Ok(plan) => write.pending.plan = plan,
            Err(Hindrance::Invalid(reason)) => return write.reject(error::status_of(reason)),
            Err(Hindrance::NoMemory(cost)) => return wait_for_memory(keyspace, write, cost),
        }
    }
    if from <= Gate::Limits {
        if write.is_read_only() {
            return read(keyspace, write);
        }
        match prefix_limits::admit(keyspace, &write.command) {
            Ok(claim) => write.pending.claim = claim,
            Err(status) => return write.reject(status),
        }
        if !backlog::enter_window(keyspace, &mut write) {
            return backlog::wait_for_window(keyspace, write);
        }
    }
    if from <= Gate::Room && !backlog::has_room(keyspace, &write.command) {
        return backlog::wait_for_room(keyspace, write);
    }
    submit(keyspace, write);
}

#[cold]
fn reject_invalid(keyspace: &Keyspace, mut write: Write, reason: Reason) {
    let reason = match write.authorize(keyspace) {
        // etcd validates a request before it checks the permissions.
        Err(_) => reason,
        // etcd checks the quota even earlier, so `NoSpace` takes precedence for commands that add
        // data.
        Ok(()) => keyspace.replica.rejection_reason(&write.command, reason),
    };
    write.reject(error::status_of(reason));
}

/// Handles a write that this member's state denies. If the member may lag, it catches up and checks
/// the write again. Otherwise the call ends with `denial`.
#[cold]
fn wait_to_catch_up(keyspace: &Rc<Keyspace>, write: Write, denial: Status) {
    // The caller may be unauthenticated, so its command waits in encoded form and is charged to the
    // budget. Decoded, it can be sixty times as large.
    let encoded = access::may_lag(keyspace).then(|| write.command.encode());
    let Some(encoded) = encoded.filter(|it| keyspace.share.fill().has_capacity(it.len())) else {
        return write.reject(denial);
    };
    let was_full = keyspace.replica.state().admit(&write.command) == Err(Reason::NoSpace);
    let (owned, call) = (keyspace.clone(), write.pending.call);
    mark_queued(&call);
    run(keyspace, "authorize", async move {
        let waiting = owned.charge(encoded.len());
        let waited = until_client_gone(&call, async {
            let replica = &owned.replica;
            // If a compaction has cleared the NOSPACE alarm, the space is free only once the old
            // history is removed.
            if access::catch_up(&owned, &call.responder).await
                && was_full
                && !replica.state().alarms.no_space()
            {
                let time_max = replica.config().election_timeout();
                owned.io.timeout(time_max, replica.history_removed()).await;
            }
        })
        .await;
        drop(waiting);
        match waited.and_then(|()| Command::decode(encoded).map_err(|_| denial)) {
            Ok(command) => authorize_again(&owned, Write::new(call, command), Gate::Memory),
            Err(status) => call.responder.finish(status),
        }
    });
}

/// Waits until `cost` bytes can be charged for the response. As in `wait_to_catch_up`, the command
/// waits in encoded form, which is smaller.
#[cold]
fn wait_for_memory(keyspace: &Rc<Keyspace>, write: Write, cost: usize) {
    let (owned, call, encoded) = (keyspace.clone(), write.pending.call, write.command.encode());
    mark_queued(&call);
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
        let mut write = Write::new(call, command);
        write.pending.plan = ResponsePlan::large(&owned, &write.command, charge);
        authorize_again(&owned, write, Gate::Limits);
    });
}

/// The permissions may have changed during a wait. A denial is now final.
fn authorize_again(keyspace: &Rc<Keyspace>, mut write: Write, next: Gate) {
    match write.authorize(keyspace) {
        Ok(()) => advance(keyspace, write, next),
        Err(denial) => write.reject(denial),
    }
}

/// A read-only transaction bypasses the Raft log.
fn read(keyspace: &Rc<Keyspace>, Write { command, pending, .. }: Write) {
    let (Command::Txn(txn), ResponsePlan::MaybeLarge(large)) = (command, pending.plan) else {
        unreachable!("every transaction is charged for its response");
    };
    run(keyspace, "txn", kv::read_txn(keyspace.clone(), pending.call, txn, large));
}

/// Queues the command for the Raft log. It is dropped if the call's deadline passes before it
/// reaches Raft. After that it is applied even if the client cancels.
#[inline]
fn submit(keyspace: &Rc<Keyspace>, Write { command, principal, mut pending }: Write) {
    let (deadline, draft) = (pending.call.deadline, pending.call.requests.take_draft());
    let mut pending = Some(pending);
    let submitted = keyspace.replica.submit_for(principal, command, draft, deadline, || {
        let write = pending.take().expect("the replica takes one promise");
        Proposer::Timed(keyspace.completions.promise(write))
    });
    if let (Err(error), Some(pending)) = (submitted, pending) {
        complete(keyspace, pending, Some((Err(error), WriteTimes::QUEUED)));
    }
}

/// Fills in a command's defaults, and charges for its response.
fn plan_response(keyspace: &Keyspace, command: &mut Command) -> Result<ResponsePlan, Hindrance> {
    let cost = match command {
        Command::Put(put) if put.prev_kv => cost::KV_BYTES,
        Command::DeleteRange(delete) => cost::delete_cost(&keyspace.replica.state(), delete),
        Command::Txn(txn) => cost::txn_cost(&keyspace.replica.state(), txn),
        Command::LeaseGrant(grant) => {
            let Err(reason) = lease::prepare_grant(keyspace, grant) else {
                return Ok(ResponsePlan::Small);
            };
            // etcd checks the TTL last, when it applies the grant, so an alarm takes precedence.
            let reason = keyspace.replica.state().check_alarms(command).err().unwrap_or(reason);
            return Err(Hindrance::Invalid(keyspace.replica.rejection_reason(command, reason)));
        }
        Command::Compact(request) if request.physical => return Ok(ResponsePlan::AfterRemoval),
        _ => return Ok(ResponsePlan::Small),
    };
    let charge = keyspace.share.try_reserve_result(cost).ok_or(Hindrance::NoMemory(cost))?;
    Ok(ResponsePlan::large(keyspace, command, charge))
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
    let (result, mut times) = result.unwrap_or((Err(Error::Stop), WriteTimes::QUEUED));
    if times.is_unfinished() {
        let status = keyspace.replica.status();
        times = times.estimated(status.oldest_append, status.oldest_unapplied, keyspace.io.now());
    }
    call.responder.mark(Marks::Write(times));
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
    // The time of the removal counts towards the latency stage `apply`.
    call.responder.mark(Marks::Write(WriteTimes { published: keyspace.io.now(), ..times }));
    match removed {
        Ok(()) => respond_with_result(&keyspace, call, result, None),
        Err(status) => call.responder.finish(status),
    }
}

/// Fills in the response header, and sends the response or the error.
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
            keyspace.fill_header(&mut response.header);
            let (header, split) = (response.header, ChunkEncoder::from_put);
            let complete = |deferred: &mut Deferred, put: &mut PutResponse, _: &Mvcc| {
                deferred.complete(&mut put.prev_kv);
            };
            let forms = Forms { header, split, complete, wrap: DecodedResponse::Put };
            respond_maybe_large(keyspace, call, response, deferred, forms, large);
        }
        Reply::DeleteRange(mut response) => {
            keyspace.fill_header(&mut response.header);
            let (header, split) = (response.header, ChunkEncoder::from_delete);
            let complete = Deferred::complete_delete;
            let forms = Forms { header, split, complete, wrap: DecodedResponse::DeleteRange };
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

/// Sends the response of a transaction, read-only or not.
pub(super) fn respond_txn(
    keyspace: &Rc<Keyspace>,
    call: Call,
    (mut response, deferred): (TxnResponse, Deferred),
    large: Option<LargeResponse>,
) {
    keyspace.fill_header(&mut response.header);
    let (header, split) = (response.header, ChunkEncoder::from_txn);
    let forms =
        Forms { header, split, complete: Deferred::complete_txn, wrap: DecodedResponse::Txn };
    respond_maybe_large(keyspace, call, response, deferred, forms, large);
}

/// Sends a response that may have key-values, at once or when there is memory for copying them.
fn respond_maybe_large<M: Message + 'static>(
    keyspace: &Rc<Keyspace>,
    call: Call,
    response: M,
    deferred: Deferred,
    forms: Forms<M>,
    large: Option<LargeResponse>,
) {
    let Some(large) = large else {
        assert!(deferred.is_empty(), "a response with key-values has a charge");
        return call.responder.unary_decoded(response, forms.wrap);
    };
    let is_long = deferred.has_deleted() || cost::kvs_of(&large.charge) >= OFFLOAD_ITEMS_MIN;
    let size = if is_long { usize::MAX } else { response.encoded_len() + deferred.bytes() };
    response_queue::send(keyspace, call, size.min(RANGE_CHUNK_BYTES), move |keyspace, call| {
        if size > RANGE_CHUNK_BYTES {
            return respond_in_chunks(keyspace, call, (response, deferred), &forms, large);
        }
        let (mut response, mut deferred) = (response, deferred);
        if !deferred.is_empty() {
            (forms.complete)(&mut deferred, &mut response, &keyspace.replica.state().mvcc);
        }
        call.responder.charge_in_mailbox(size + large.charge.bytes());
        call.responder.unary_decoded(response, forms.wrap);
    });
}

fn respond_in_chunks<M: Message + 'static>(
    keyspace: &Rc<Keyspace>,
    call: Call,
    (response, mut deferred): (M, Deferred),
    &Forms { header, split, .. }: &Forms<M>,
    LargeResponse { charge, oldest, held }: LargeResponse,
) {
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
