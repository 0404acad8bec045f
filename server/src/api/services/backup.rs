//! The Backup service, which `ringbolt-admin backup run` reads: the whole state, and the log.
//!
//! Both calls first catch up with a quorum, and then check the caller against the state that they
//! send. A member without a quorum still sends what it has applied, and says so. It never reports a
//! gap or a fork, because its own history may be the outdated one.

use std::rc::Rc;

use prost::Message;
use ringbolt_engine::mvcc::ExportForm;
use ringbolt_engine::replica::{LogError, Mode};
use ringbolt_engine::{MemberId, RaftIndex, Reason};
use ringbolt_io::local::until_cancelled;
use ringbolt_proto::etcdserverpb::AlarmType;
use ringbolt_proto::ringboltpb::{FullRequest, FullResponse, LogRequest, LogResponse, Source};

use super::large::buffer::BufferSource;
use super::{Keyspace, access, decode_request};
use crate::budget::{Charge, Need};
use crate::codec::grpc::{Code, Status};
use crate::config::number::GoDuration;
use crate::limits::{
    BACKUP_BARRIER_TIME_MAX, BACKUP_CHUNK_BYTES, BACKUP_LOG_BUFFERS_BYTES, BACKUP_RESERVE_TIME_MAX,
};
use crate::rpc::error::{export_status, status_of};
use crate::rpc::{Call, Responder, SendError, chunked};

/// `Backup/Full`
pub(super) async fn full(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = match decode_request(&mut call) {
        Ok(request) => send_state(&keyspace, request, &mut call).await,
        Err(status) => Err(status),
    };
    call.responder.finish(result.err().unwrap_or(Status::OK));
}

/// `Backup/Log`
pub(super) async fn log(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = match decode_request(&mut call) {
        Ok(request) => send_log(&keyspace, request, &mut call).await,
        Err(status) => Err(status),
    };
    call.responder.finish(result.err().unwrap_or(Status::OK));
}

async fn send_state(
    keyspace: &Keyspace,
    request: FullRequest,
    call: &mut Call,
) -> Result<(), Status> {
    if !request.takes_patches {
        let text = "ringbolt: this backup runner is too old; upgrade ringbolt-admin and restart it";
        return Err(Status::new(Code::FailedPrecondition, text));
    }
    let (replica, form) = (&keyspace.replica, ExportForm::Patched);
    let source = describe(keyspace, catch_up(keyspace).await);
    let source = Source { size: replica.state().export_bytes(form), ..source };
    if !source.is_current {
        access::check_stale_export(keyspace)?;
    }
    // No await lies between the permission check, the start of the export and the reading of its
    // position, so all three see the same applied index.
    access::check_method_again(keyspace, call)?;
    let responder = &mut call.responder;
    let mut export = replica.begin_export(form, &call.client.name).map_err(export_status)?;
    let (position, metadata) = (replica.take_position(), replica.state().metadata());
    if request.reader != 0 {
        replica.retain_log(request.reader, RaftIndex(position.index));
    }
    let (revision, position) = (position.revision, Some(replica.with_digest(position).await));
    let metadata = metadata.encode(&keyspace.io).await;
    let charge = keyspace.charge(metadata.len() + 2 * BACKUP_CHUNK_BYTES);
    let other_keyspaces = keyspace.settings.other_keyspaces.clone();
    let first =
        FullResponse { position, source: Some(source), other_keyspaces, ..Default::default() };
    send(responder, &first)?;
    loop {
        let ready = export.wait_for(responder.ready()).await;
        ready.map_err(export_status)?.map_err(|_| Status::canceled())?;
        let chunk = export.next_chunk(BACKUP_CHUNK_BYTES).await.map_err(export_status)?;
        let Some(keys) = chunk else { break };
        let keys = FullResponse { keys: keys.into(), ..Default::default() };
        export
            .wait_for(send_any(keyspace, responder, keys, None))
            .await
            .map_err(export_status)??;
    }
    drop(charge);
    let metadata = FullResponse { metadata: metadata.into(), ..Default::default() };
    export
        .wait_for(send_any(keyspace, responder, metadata, None))
        .await
        .map_err(export_status)??;
    let fields = vec![
        ("keyspace", replica.config().cluster.keyspace.as_str().into()),
        ("revision", revision.into()),
        ("took", GoDuration::from_std(export.finish()).to_string().into()),
    ];
    crate::log::info("sent a full backup", fields);
    Ok(())
}

async fn send_log(keyspace: &Keyspace, request: LogRequest, call: &mut Call) -> Result<(), Status> {
    let replica = &keyspace.replica;
    if let Some(after) = request.after.filter(|_| request.reader != 0) {
        replica.retain_log(request.reader, RaftIndex(after.index));
    }
    let is_current = !request.retain_only && catch_up(keyspace).await;
    access::check_method_again(keyspace, call)?;
    let source = describe(keyspace, is_current);
    send(&mut call.responder, &LogResponse { source: Some(source), ..Default::default() })?;
    if request.retain_only {
        return Ok(());
    }
    if !is_current {
        access::check_stale_export(keyspace)?;
    }
    let missing = || Status::new(Code::InvalidArgument, "ringbolt: the position is missing");
    let failed = |error| log_status(error, is_current);
    let cursor = replica.export_log(request.after.ok_or_else(missing)?, request.until).await;
    let mut cursor = cursor.map_err(failed)?;
    // The cursor ends at an entry that is applied by now, so this check sees every auth change in
    // the entries that will be sent.
    access::check_method_again(keyspace, call)?;
    let responder = &mut call.responder;
    loop {
        responder.ready().await.map_err(|_| Status::canceled())?;
        let charge = reserve(keyspace, responder, BACKUP_LOG_BUFFERS_BYTES).await?;
        let next = replica.next_log_entries(&mut cursor).await.map_err(failed)?;
        let Some((entries, position)) = next else { return Ok(()) };
        let message = LogResponse { entries, position, source: None };
        send_any(keyspace, responder, message, Some(charge)).await?;
    }
}

/// Waits until this member has every acknowledged write. False if no quorum confirms that in time.
async fn catch_up(keyspace: &Keyspace) -> bool {
    let replica = &keyspace.replica;
    let barrier = keyspace.io.timeout(BACKUP_BARRIER_TIME_MAX, replica.read_barrier());
    replica.has_leader() && barrier.await.is_some_and(|result| result.is_ok())
}

fn describe(keyspace: &Keyspace, is_current: bool) -> Source {
    let (status, state) = (keyspace.replica.status(), keyspace.replica.state());
    let names = |member| state.alarms.iter().any(|it| it == (AlarmType::Corrupt as i32, member));
    Source {
        cluster_id: status.cluster_id.0,
        term: status.term,
        is_leader: status.is_leader,
        is_current,
        keeps_log: keyspace.replica.config().mode != Mode::Memory,
        has_corrupt_alarm: state.alarms.corrupt(),
        is_corrupt: names(status.member_id) || names(MemberId(0)),
        size: state.checkpoint_bytes(),
        history_id: state.history.map_or(0, |history| history.id.0),
    }
}

fn log_status(error: LogError, is_current: bool) -> Status {
    let (code, text) = match error {
        _ if !is_current => (Code::Unavailable, "this member has no quorum"),
        LogError::Unavailable => (Code::Unavailable, "the WAL is closed or stalled"),
        LogError::Gone => (Code::OutOfRange, "the log no longer reaches back to the backup"),
        LogError::Unproven => (Code::OutOfRange, "the backup's last entry cannot be recognized"),
        LogError::Forked => (Code::Aborted, "the backup's last entry is of another history"),
    };
    Status::new(code, format!("ringbolt: {text}"))
}

async fn reserve(
    keyspace: &Keyspace,
    responder: &Responder,
    bytes: usize,
) -> Result<Charge, Status> {
    let reservation = keyspace.share.reserve(&keyspace.io, Need::Result, bytes);
    let reservation = keyspace.io.timeout(BACKUP_RESERVE_TIME_MAX, reservation);
    let charge = until_cancelled(responder.closed(), reservation).await;
    charge.ok_or_else(Status::canceled)?.ok_or_else(|| status_of(Reason::TooManyRequests))
}

/// Sends a message of any size. A large one is sent in chunks, from memory that is reserved for it
/// (`reserved`, if that is enough). Put into the send queue whole, it could fill the memory budget,
/// and the server would then end the call at every attempt.
async fn send_any(
    keyspace: &Keyspace,
    responder: &mut Responder,
    message: impl Message,
    reserved: Option<Charge>,
) -> Result<(), Status> {
    let (io, size) = (&keyspace.io, message.encoded_len());
    if size <= 2 * BACKUP_CHUNK_BYTES {
        return send(responder, &message);
    }
    let mut charge = match reserved.filter(|charge| charge.bytes() >= size) {
        Some(charge) => charge,
        None => reserve(keyspace, responder, size).await?,
    };
    charge.set(size);
    let mut source = BufferSource::charged(keyspace, message.encode_to_vec().into(), charge);
    drop(message);
    // The client's name is left empty: only a source that pins a revision needs it, and a buffer
    // pins none.
    chunked::send(io, responder, "", &mut source).await.map_err(|error| match error {
        SendError::Status(status) => status,
        SendError::Gone => Status::canceled(),
    })
}

fn send(responder: &mut Responder, message: &impl Message) -> Result<(), Status> {
    responder.send_now(message.encode_to_vec().into()).map_err(|_| Status::canceled())
}
