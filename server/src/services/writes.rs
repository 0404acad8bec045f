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
use ringbolt_engine::replica::Answer;
use ringbolt_engine::state::{Command, Reply, validate};
use ringbolt_engine::{Error, Reason, Revision};
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, ResponseHeader, TxnRequest, TxnResponse,
};

use super::pieces::{self, Held, Pieces};
use super::{Keyspace, answer, kv, request, run};
use crate::connection::Call;
use crate::error;
use crate::grpc::Status;
use crate::limits::RANGE_CHUNK_BYTES;

/// A call whose command is on its way.
pub(super) struct Proposed {
    call: Call,
    /// Where its answer may be a large one.
    large: Option<Large>,
}

/// What is known of a large answer before there is one.
pub(super) struct Large {
    held: Held,
    /// The oldest revision that it has versions of, if that was asked for by its number.
    oldest: Option<Revision>,
}

/// `KV/Put`
pub(super) fn put(keyspace: &Keyspace, mut call: Call) {
    tracing::trace!(target: "path", "writes::put");
    let put = request(&mut call).and_then(|put: PutRequest| {
        match validate::put(&put, &keyspace.settings.limits) {
            Ok(()) => {
                let held = put.prev_kv.then(|| Held::charge(&keyspace.share, pieces::KV_BYTES));
                Ok((Command::Put(put), held.map(|held| Large { held, oldest: None })))
            }
            Err(reason) => Err(refused(keyspace, &Command::Put(put), reason)),
        }
    });
    propose(keyspace, call, put);
}

/// `KV/DeleteRange`
pub(super) fn delete_range(keyspace: &Keyspace, mut call: Call) {
    let delete = request(&mut call).and_then(|delete: DeleteRangeRequest| {
        validate::delete_range(&delete, &keyspace.settings.limits).map_err(error::status_of)?;
        let cost = pieces::delete_cost(&keyspace.replica.state(), &delete);
        let held = Held::afford(keyspace, cost)?;
        Ok((Command::DeleteRange(delete), Some(Large { held, oldest: None })))
    });
    propose(keyspace, call, delete);
}

/// `KV/Txn`
pub(super) fn txn(keyspace: &Rc<Keyspace>, mut call: Call) {
    let txn = request(&mut call).and_then(|txn: TxnRequest| {
        if let Err(reason) = validate::txn(&txn, &keyspace.settings.limits) {
            return Err(refused(keyspace, &Command::Txn(txn), reason));
        }
        let cost = pieces::txn_cost(&keyspace.replica.state(), &txn);
        let held = Held::afford(keyspace, cost)?;
        let large = Large { held, oldest: pieces::oldest(&txn) };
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
    error::status_of(keyspace.replica.refuse_write(command, reason))
}

/// Proposes a command. One whose deadline passes before that is dropped; once proposed it happens,
/// whatever the client does.
fn propose(keyspace: &Keyspace, call: Call, command: Result<(Command, Option<Large>), Status>) {
    let (command, large) = match command {
        Ok(command) => command,
        Err(status) => return call.responder.finish(status),
    };
    let deadline = call.deadline;
    let mut proposed = Some(Proposed { call, large });
    let refused = keyspace.replica.submit_for(command, deadline, || {
        keyspace.answers.promise(proposed.take().expect("asked for once"))
    });
    if let (Err(reason), Some(Proposed { call, .. })) = (refused, proposed) {
        call.responder.finish(error::status(&reason));
    }
}

/// The log has the command, or will not have it.
pub(super) fn answered(keyspace: &Rc<Keyspace>, proposed: Proposed, outcome: Option<Answer>) {
    let Proposed { call, large } = proposed;
    match outcome.unwrap_or(Err(Error::Stop)) {
        Ok(Reply::Put(mut response)) => {
            keyspace.counts.puts.increment();
            keyspace.complete(&mut response.header);
            reply(keyspace, call, (response.header, response), Pieces::of_put, large);
        }
        Ok(Reply::DeleteRange(mut response)) => {
            keyspace.counts.deletes.increment();
            keyspace.complete(&mut response.header);
            reply(keyspace, call, (response.header, response), Pieces::of_delete, large);
        }
        Ok(Reply::Txn(response)) => answer_txn(keyspace, call, response, large),
        Ok(other) => unreachable!("a write is answered as it was asked, not {other:?}"),
        Err(reason) => call.responder.finish(error::status(&reason)),
    }
}

/// Answers a transaction.
pub(super) fn answer_txn(
    keyspace: &Rc<Keyspace>,
    call: Call,
    mut response: TxnResponse,
    large: Option<Large>,
) {
    keyspace.counts.count_txn(&response);
    keyspace.complete(&mut response.header);
    reply(keyspace, call, (response.header, response), Pieces::of_txn, large);
}

/// Answers at once, or in pieces where it is much. The answer has versions of the revision before
/// the header's, or of older ones.
fn reply<M: Message>(
    keyspace: &Rc<Keyspace>,
    call: Call,
    (header, response): (Option<ResponseHeader>, M),
    split: fn(M) -> Pieces,
    large: Option<Large>,
) {
    match large {
        Some(Large { held, oldest }) if response.encoded_len() > RANGE_CHUNK_BYTES => {
            let before = Revision(header.map_or(0, |header| header.revision - 1));
            let pin = pieces::pin(keyspace, oldest.map_or(before, |oldest| oldest.min(before)));
            let (inner, pieces) = (keyspace.clone(), split(response));
            let sent = async move { pieces::send(&inner, call, pieces, held, pin).await };
            run(keyspace, "answer", sent);
        }
        _ => answer(call, Ok(response)),
    }
}
