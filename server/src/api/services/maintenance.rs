//! The Maintenance service. `Alarm` is proposed by `writes`. `Downgrade` and `Snapshot` have their
//! own files.

use std::rc::Rc;

use ringbolt_engine::replica::DefragmentStopped;
use ringbolt_engine::{MemberId, Reason};
use ringbolt_proto::etcdserverpb::{
    AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo, HashKvRequest, HashKvResponse,
    HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest,
    StatusResponse,
};

use super::{Keyspace, Unary, decode_request, until_client_gone};
use crate::codec::grpc::{Code, Status};
use crate::limits::CONCURRENT_HASHES_MAX;
use crate::log;
use crate::rpc::Call;
use crate::rpc::error;
use crate::version::{SERVER_VERSION, storage_version};

const DEFRAGMENT_LACKS_ROOM: &str = "ringbolt: the defragmentation stopped near the memory \
    limit or a full disk, because it made the store grow. Shared values may still hold deleted \
    bytes; to remove them, add memory or disk space, or delete keys and compact, and run it again";
const DEFRAGMENT_LACKS_DISK: &str = "ringbolt: the defragmentation's checkpoint could not be \
    written, so a restart may bring deleted bytes back; see the member's log, and free disk space";

/// Formats an alarm for `StatusResponse.errors`.
fn alarm_text((alarm, member): (i32, MemberId)) -> String {
    let name = AlarmType::try_from(alarm).map(|alarm| alarm.as_str_name().to_owned());
    let name = name.unwrap_or_else(|_| alarm.to_string());
    // Protobuf's text format omits fields that are zero.
    match member {
        MemberId(0) => format!("alarm:{name}"),
        MemberId(id) => format!("memberID:{id} alarm:{name}"),
    }
}

/// `Maintenance/Status`: this member's local view, without a read barrier.
pub(super) async fn status(keyspace: &Keyspace, call: &mut Call) -> Unary<StatusResponse> {
    let _: StatusRequest = decode_request(call)?;
    let status = keyspace.replica.status();
    let state = keyspace.replica.state();
    let mut errors: Vec<String> = state.alarms.iter().map(alarm_text).collect();
    if status.leader.is_none() {
        errors.insert(0, String::from("etcdserver: no leader"));
    }
    if let Some(reason) = keyspace.replica.fallen_out() {
        errors.push(error::status_of(reason).message.into_owned());
    }
    let size = i64::try_from(state.db_size_bytes()).unwrap_or(i64::MAX);
    Ok(StatusResponse {
        header: Some(keyspace.header()),
        version: SERVER_VERSION.to_owned(),
        db_size: size,
        leader: status.leader.map_or(0, |leader| leader.0),
        raft_index: status.commit,
        raft_term: status.term,
        raft_applied_index: status.applied,
        errors,
        db_size_in_use: size,
        is_learner: status.is_learner,
        storage_version: storage_version(&state.cluster_version).to_owned(),
        db_size_quota: keyspace.settings.quota_bytes,
        downgrade_info: Some(DowngradeInfo {
            enabled: state.downgrade_target.is_some(),
            target_version: state.downgrade_target.clone().unwrap_or_default(),
        }),
    })
}

/// `Maintenance/MoveLeader`: responds when the target leads. The response has no header.
pub(super) async fn move_leader(keyspace: &Keyspace, call: &mut Call) -> Unary<MoveLeaderResponse> {
    let request: MoveLeaderRequest = decode_request(call)?;
    let moved = keyspace.replica.move_leader(MemberId(request.target_id));
    until_client_gone(call, moved).await?.map_err(|error| error::status(&error))?;
    Ok(MoveLeaderResponse { header: None })
}

/// `Maintenance/Defragment`: there is no file to defragment. The call waits until compacted history
/// has been freed, including old values that are kept only because newer ones are stored as
/// differences from them. The response has no header.
pub(super) async fn defragment(keyspace: &Keyspace, call: &mut Call) -> Unary<DefragmentResponse> {
    let _: DefragmentRequest = decode_request(call)?;
    log::info("starting defragment", Vec::new());
    let done = until_client_gone(call, keyspace.replica.defragment_durably()).await?;
    ringbolt_io::process::purge_soon();
    done.map_err(|cause| {
        let text = match cause {
            DefragmentStopped::Growth => DEFRAGMENT_LACKS_ROOM,
            DefragmentStopped::Disk => DEFRAGMENT_LACKS_DISK,
        };
        log::warn("failed to defragment", vec![("error", text.into())]);
        Status::new(Code::ResourceExhausted, text)
    })?;
    log::info("finished defragment", Vec::new());
    Ok(DefragmentResponse { header: None })
}

/// `Maintenance/Hash`: the rolling hash of all applied entries, equal on members that have applied
/// the same entries. It differs from etcd's hash, which depends on etcd's file format.
pub(super) async fn hash(keyspace: &Keyspace, call: &mut Call) -> Unary<HashResponse> {
    let _: HashRequest = decode_request(call)?;
    let rolling = keyspace.replica.state().rolling_hash().value();
    let hash = u32::try_from(rolling & u64::from(u32::MAX)).expect("32 bits are left");
    Ok(HashResponse { header: Some(keyspace.header()), hash })
}

/// `Maintenance/HashKV`
pub(super) async fn hash_kv(keyspace: &Keyspace, call: &mut Call) -> Unary<HashKvResponse> {
    let request: HashKvRequest = decode_request(call)?;
    let permit = keyspace.hashes_running.clone();
    if Rc::strong_count(&permit) > CONCURRENT_HASHES_MAX + 1 {
        return Err(error::status_of(Reason::TooManyRequests));
    }
    // The revision may advance while the hash is computed.
    let start_revision = keyspace.header().revision;
    let hashed = until_client_gone(call, keyspace.replica.hash_kv(request.revision)).await?;
    drop(permit);
    let hashed = hashed.map_err(error::status_of)?;
    Ok(HashKvResponse {
        header: Some(keyspace.header_at(start_revision.max(hashed.hash_revision))),
        hash: hashed.hash,
        compact_revision: hashed.compact_revision,
        hash_revision: hashed.hash_revision,
    })
}
