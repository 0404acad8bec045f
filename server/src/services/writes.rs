//! The writes of the KV service.
//!
//! Each leaves its call with the keyspace and goes; one task answers them all, in the order of the
//! log:
//!
//! ```text
//! request ── checks ──► proposed, the call laid down ~~~ log, apply ~~~► answered
//!               └── refused: answered at once
//! ```

use std::rc::Rc;

use prost::Message;
use ringbolt_engine::replica::ProposalResult;
use ringbolt_engine::state::{Command, Reply, validate};
use ringbolt_engine::{Error, Reason, Revision};
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, ResponseHeader, TxnRequest, TxnResponse,
};

use super::encoder::{self, ChunkEncoder, Held};
use super::{Keyspace, decode_request, kv, respond, run};
use crate::error;
use crate::grpc::Status;
use crate::limits::RANGE_CHUNK_BYTES;
use crate::rpc::Call;

/// A call whose command is on its way.
pub(super) struct PendingWrite {
    call: Call,
    /// Where its answer may be a large one.
    large: Option<LargeResponse>,
}

/// What is known of a large answer before there is one.
pub(super) struct LargeResponse {
    charge: Held,
    /// The oldest revision that it has versions of, if that was asked for by its number.
    oldest: Option<Revision>,
}

/// `KV/Put`
pub(super) fn put(keyspace: &Keyspace, mut call: Call) {
    tracing::trace!(target: "path", "writes::put");
    let put = decode_request(&mut call).and_then(|put: PutRequest| {
        match validate::put(&put, &keyspace.settings.limits) {
            Ok(()) => {
                let charge = put.prev_kv.then(|| Held::charge(&keyspace.share, encoder::KV_BYTES));
                Ok((Command::Put(put), charge.map(|charge| LargeResponse { charge, oldest: None })))
            }
            Err(reason) => Err(refused(keyspace, &Command::Put(put), reason)),
        }
    });
    propose(keyspace, call, put);
}

/// `KV/DeleteRange`
pub(super) fn delete_range(keyspace: &Keyspace, mut call: Call) {
    let delete = decode_request(&mut call).and_then(|delete: DeleteRangeRequest| {
        validate::delete_range(&delete, &keyspace.settings.limits).map_err(error::status_of)?;
        let cost = encoder::delete_cost(&keyspace.replica.state(), &delete);
        let charge = Held::afford(keyspace, cost)?;
        Ok((Command::DeleteRange(delete), Some(LargeResponse { charge, oldest: None })))
    });
    propose(keyspace, call, delete);
}

/// `KV/Txn`
pub(super) fn txn(keyspace: &Rc<Keyspace>, mut call: Call) {
    let txn = decode_request(&mut call).and_then(|txn: TxnRequest| {
        if let Err(reason) = validate::txn(&txn, &keyspace.settings.limits) {
            return Err(refused(keyspace, &Command::Txn(txn), reason));
        }
        let cost = encoder::txn_cost(&keyspace.replica.state(), &txn);
        let charge = Held::afford(keyspace, cost)?;
        let large = LargeResponse { charge, oldest: encoder::oldest_revision(&txn) };
        Ok((txn, large))
    });
    match txn {
        Ok((txn, large)) if validate::is_read_only(&txn) => {
            run(keyspace, "txn", kv::read_txn(keyspace.clone(), call, txn, large));
        }
        txn => {
            let command = txn.map(|(txn, large)| (Command::Txn(txn), Some(large)));
            propose(keyspace, call, command);
        }
    }
}

/// What the client of a write hears that breaks a limit.
fn refused(keyspace: &Keyspace, command: &Command, reason: Reason) -> Status {
    error::status_of(keyspace.replica.rejection_reason(command, reason))
}

/// Proposes a command. One whose deadline passes before that is dropped; once proposed it happens,
/// whatever the client does.
fn propose(
    keyspace: &Keyspace,
    call: Call,
    command: Result<(Command, Option<LargeResponse>), Status>,
) {
    let (command, large) = match command {
        Ok(command) => command,
        Err(status) => return call.responder.finish(status),
    };
    let deadline = call.deadline;
    let mut pending = Some(PendingWrite { call, large });
    let refused = keyspace.replica.submit_for(command, deadline, || {
        keyspace.completions.promise(pending.take().expect("asked for once"))
    });
    if let (Err(reason), Some(PendingWrite { call, .. })) = (refused, pending) {
        call.responder.finish(error::status(&reason));
    }
}

/// The log has the command, or will not have it.
pub(super) fn complete(
    keyspace: &Rc<Keyspace>,
    pending: PendingWrite,
    outcome: Option<ProposalResult>,
) {
    let PendingWrite { call, large } = pending;
    match outcome.unwrap_or(Err(Error::Stop)) {
        Ok(Reply::Put(mut response)) => {
            keyspace.counts.puts.increment();
            keyspace.fill_header(&mut response.header);
            respond_with(
                keyspace,
                call,
                (response.header, response),
                ChunkEncoder::from_put,
                large,
            );
        }
        Ok(Reply::DeleteRange(mut response)) => {
            keyspace.counts.deletes.increment();
            keyspace.fill_header(&mut response.header);
            respond_with(
                keyspace,
                call,
                (response.header, response),
                ChunkEncoder::from_delete,
                large,
            );
        }
        Ok(Reply::Txn(response)) => respond_txn(keyspace, call, response, large),
        Ok(other) => unreachable!("a write is answered as it was asked, not {other:?}"),
        Err(reason) => call.responder.finish(error::status(&reason)),
    }
}

/// Answers a transaction.
pub(super) fn respond_txn(
    keyspace: &Rc<Keyspace>,
    call: Call,
    mut response: TxnResponse,
    large: Option<LargeResponse>,
) {
    keyspace.counts.count_txn(&response);
    keyspace.fill_header(&mut response.header);
    respond_with(keyspace, call, (response.header, response), ChunkEncoder::from_txn, large);
}

/// Answers at once, or in pieces where it is much. The answer has versions of the revision before
/// the header's, or of older ones.
fn respond_with<M: Message>(
    keyspace: &Rc<Keyspace>,
    call: Call,
    (header, response): (Option<ResponseHeader>, M),
    split: fn(M) -> ChunkEncoder,
    large: Option<LargeResponse>,
) {
    match large {
        Some(LargeResponse { charge, oldest }) if response.encoded_len() > RANGE_CHUNK_BYTES => {
            let before = Revision(header.map_or(0, |header| header.revision - 1));
            let pin = encoder::pin(keyspace, oldest.map_or(before, |oldest| oldest.min(before)));
            let (inner, encoder) = (keyspace.clone(), split(response));
            let sent = async move { encoder::send(&inner, call, encoder, charge, pin).await };
            run(keyspace, "answer", sent);
        }
        _ => respond(call, Ok(response)),
    }
}
