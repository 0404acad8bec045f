//! `Maintenance/Snapshot`: streams this member's state as etcd's database file, then its SHA-256.
//!
//! As in etcd, a member without a quorum can be saved too. A message is encoded and hashed in one
//! step, when the client has room for it.

use std::rc::Rc;

use aws_lc_rs::digest::{Context, SHA256};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use ringbolt_engine::etcd_files::export::DatabaseFile;
use ringbolt_engine::mvcc::ExportForm;
use ringbolt_engine::replica::{Export, Mode, Replica, snapshot_barrier};
use ringbolt_io::shell_word;
use ringbolt_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};

use super::{Keyspace, access, check_canceled, decode_request, until_client_gone};
use crate::codec::grpc::Status;
use crate::config::number::GoDuration;
use crate::config::resolve_path;
use crate::limits::{SNAPSHOT_BUFFERS_BYTES, SNAPSHOT_MESSAGE_BYTES};
use crate::log;
use crate::rpc::error::export_status;
use crate::rpc::{Call, Responder};
use crate::version::storage_version;

/// The field number of `SnapshotResponse.blob`.
const BLOB_FIELD: u32 = 3;
/// Room for the other fields of a message.
const FIELDS_BYTES: usize = 64;

/// One snapshot on its way to a client.
struct Transfer<'a> {
    export: Export,
    file: DatabaseFile,
    version: &'a str,
    responder: &'a mut Responder,
}

/// `Maintenance/Snapshot`. The responses have no header.
pub(super) async fn snapshot(keyspace: Rc<Keyspace>, mut call: Call) {
    let saved = async {
        decode_request::<SnapshotRequest>(&mut call)?;
        let barrier = until_client_gone(&call, snapshot_barrier(&keyspace.replica)).await?;
        let is_current = barrier.map_err(export_status).inspect_err(|status| {
            let (client, error) = (call.client.name.as_str(), &*status.message);
            tracing::warn!(client, error, "refused a snapshot");
        })?;
        if !is_current {
            access::check_stale_export(&keyspace)?;
        }
        access::check_method_again(&keyspace, &call)?;
        save(&keyspace, &mut call, is_current).await
    };
    let status = saved.await.err().unwrap_or(Status::OK);
    call.responder.finish(status);
}

/// Sends the snapshot, with etcd's log lines.
async fn save(keyspace: &Keyspace, call: &mut Call, is_current: bool) -> Result<(), Status> {
    let (replica, responder) = (&keyspace.replica, &mut call.responder);
    let export =
        replica.begin_export(ExportForm::Whole, &call.client.name).map_err(export_status)?;
    if !is_current && replica.members().len() > 1 {
        warn_of_missing_writes(replica);
    }
    let version = storage_version(&replica.state().cluster_version).to_owned();
    let file = DatabaseFile::new(&replica.state(), &version);
    let _charge = keyspace.charge(file.copied_bytes() + SNAPSHOT_BUFFERS_BYTES);
    let revision = export.header().revision.0;
    let mut transfer = Transfer { export, file, version: &version, responder };
    let size = transfer.measure().await?;
    let mut fields = vec![
        ("keyspace", replica.config().cluster.keyspace.as_str().into()),
        ("revision", revision.into()),
        ("total-bytes", size.into()),
        ("storage-version", version.as_str().into()),
    ];
    log::info("sending database snapshot to client", fields.clone());
    if let Err(status) = transfer.send_file(size).await {
        fields.push(("error", (&*status.message).into()));
        log::warn("failed to send database snapshot to client", fields);
        return Err(status);
    }
    fields.push(("took", GoDuration::from_std(transfer.export.finish()).to_string().into()));
    log::info("successfully sent database snapshot to client", fields);
    Ok(())
}

/// Says what a snapshot without a read barrier may lack, and how to get those writes.
fn warn_of_missing_writes(replica: &Replica) {
    let (status, config) = (replica.status(), replica.config());
    let unapplied = status.last.saturating_sub(status.applied);
    let mut advice = "save another one from a member that has a quorum".to_owned();
    // The advice involves stopping the member, so it is left out if the store has no files: a stop
    // would lose the only copy.
    if unapplied > 0 && config.mode != Mode::Memory && !status.is_directory_gone {
        advice += &format!(
            ". If the other members are lost, the unapplied entries in this member's log may have \
             been acknowledged; to include them, stop this member and run: ringbolt snapshot save \
             FILE --data-dir DIR --keyspace {}",
            shell_word(&resolve_path(&config.directory).to_string_lossy())
        );
    }
    let fields = vec![
        ("keyspace", config.cluster.keyspace.as_str().into()),
        ("revision", status.revision.0.into()),
        ("unapplied-entries", unapplied.into()),
        ("advice", advice.into()),
    ];
    let text = "no quorum has confirmed this snapshot, so it may lack the last acknowledged writes";
    log::warn(text, fields);
}

impl Transfer<'_> {
    async fn measure(&mut self) -> Result<u64, Status> {
        loop {
            check_canceled(&|| self.responder.is_closed())?;
            let step = self.export.step(|mvcc| self.file.measure_step(mvcc));
            if let Some(size) = step.await.map_err(export_status)? {
                return Ok(size);
            }
        }
    }

    /// Sends the file's `size` bytes, and their digest as a message of its own.
    async fn send_file(&mut self, size: u64) -> Result<(), Status> {
        let (mut remaining_bytes, mut digest) = (size, Context::new(&SHA256));
        while remaining_bytes > 0 {
            self.wait_for_client().await?;
            let count = usize::try_from(remaining_bytes).unwrap_or(usize::MAX);
            let count = count.min(SNAPSHOT_MESSAGE_BYTES);
            remaining_bytes -= count as u64;
            let message = self.message(count, remaining_bytes, &mut digest).await?;
            self.responder.send_now(message.into()).map_err(|_| Status::canceled())?;
        }
        let blob = digest.finish().as_ref().to_vec().into();
        let last = SnapshotResponse { blob, version: self.version.into(), ..Default::default() };
        self.responder.send_now(last.encode_to_vec().into()).map_err(|_| Status::canceled())
    }

    async fn wait_for_client(&self) -> Result<(), Status> {
        let ready = self.export.wait_for(self.responder.ready()).await;
        ready.map_err(export_status)?.map_err(|_| Status::canceled())
    }

    /// Encodes a `SnapshotResponse` around the next `count` bytes of the file.
    async fn message(
        &mut self,
        count: usize,
        remaining_bytes: u64,
        digest: &mut Context,
    ) -> Result<Vec<u8>, Status> {
        let mut message = Vec::with_capacity(count + FIELDS_BYTES);
        message.extend(SnapshotResponse { remaining_bytes, ..Default::default() }.encode_to_vec());
        encode_key(BLOB_FIELD, WireType::LengthDelimited, &mut message);
        encode_varint(count as u64, &mut message);
        let blob_start = message.len();
        loop {
            let step = self.export.step(|mvcc| {
                let is_ready = self.file.read_step(mvcc, count, &mut message);
                digest.update(&message[blob_start..]);
                is_ready
            });
            if step.await.map_err(export_status)? {
                break;
            }
            check_canceled(&|| self.responder.is_closed())?;
        }
        let version = self.version.into();
        message.extend(SnapshotResponse { version, ..Default::default() }.encode_to_vec());
        Ok(message)
    }
}
