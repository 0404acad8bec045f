//! The Cluster service: lists and changes the members. The replica checks each change against the
//! cluster; this file checks only the URLs. As in etcd, the response headers have no revision.

use ringbolt_engine::replica::NotFinished;
use ringbolt_engine::state::{MemberChange, Members};
use ringbolt_engine::{MemberId, Reason};
use ringbolt_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use ringbolt_proto::ringboltpb::{FinishRequest, FinishResponse};
use ringbolt_proto::wire::{Sanitized, delimited_fields};

use super::kv::read_barrier;
use super::{Keyspace, Unary, decode_request, take_request, until_client_gone};
use crate::codec::grpc::{Code, Status, decode};
use crate::config::url::Url;
use crate::limits::{PEER_URL_BYTES_MAX, PEER_URLS_MAX};
use crate::rpc::Call;
use crate::rpc::error::{self, status_of};
use crate::rpc::timing::Awaited;

/// The field numbers of `peerURLs` in `MemberAddRequest` and in `MemberUpdateRequest`.
const ADDED_URLS_FIELD: u64 = 1;
const UPDATED_URLS_FIELD: u64 = 2;

/// `Cluster/MemberList`
pub(super) async fn member_list(keyspace: &Keyspace, call: &mut Call) -> Unary<MemberListResponse> {
    let request: MemberListRequest = decode_request(call)?;
    if request.linearizable {
        read_barrier(keyspace, call).await?;
    }
    let members = keyspace.replica.members().to_wire();
    Ok(MemberListResponse { header: Some(keyspace.header_at(0)), members })
}

/// `Cluster/MemberAdd`
pub(super) async fn member_add(keyspace: &Keyspace, call: &mut Call) -> Unary<MemberAddResponse> {
    let request = take_request::<MemberAddRequest>(call)?;
    if has_too_many_urls(&request, ADDED_URLS_FIELD) {
        return Err(invalid_urls());
    }
    let request: MemberAddRequest = decode(request, call.method.mode)?;
    let mut peer_urls = parse_peer_urls(&request.peer_ur_ls).ok_or_else(invalid_urls)?;
    peer_urls.sort_unstable();
    let (id, is_learner) = (MemberId::default(), request.is_learner);
    let addition = MemberChange::Add { id, peer_urls: peer_urls.clone(), is_learner };
    authorize(keyspace, call, &addition).await?;
    let _wait = keyspace.time_wait(&call.responder, Awaited::Replication);
    let added = keyspace.replica.add_member(peer_urls, is_learner);
    let (member, members) =
        until_client_gone(call, added).await?.map_err(|error| error::status(&error))?;
    Ok(MemberAddResponse {
        header: Some(keyspace.header_at(0)),
        member: Some(Member {
            id: member.id.0,
            peer_ur_ls: member.peer_urls,
            is_learner: member.is_learner,
            ..Member::default()
        }),
        members: members.to_wire(),
    })
}

/// `Cluster/MemberRemove`
pub(super) async fn member_remove(
    keyspace: &Keyspace,
    call: &mut Call,
) -> Unary<MemberRemoveResponse> {
    let request: MemberRemoveRequest = decode_request(call)?;
    let removal = MemberChange::Remove(MemberId(request.id));
    let members = change(keyspace, call, removal).await?.to_wire();
    Ok(MemberRemoveResponse { header: Some(keyspace.header_at(0)), members })
}

/// `Cluster/MemberUpdate`. Unlike etcd, it rejects invalid URLs, which no member could connect to.
pub(super) async fn member_update(
    keyspace: &Keyspace,
    call: &mut Call,
) -> Unary<MemberUpdateResponse> {
    let request = take_request::<MemberUpdateRequest>(call)?;
    let request = if has_too_many_urls(&request, UPDATED_URLS_FIELD) {
        // This type has the same id field, and skips the URLs.
        let MemberRemoveRequest { id } = decode(request, call.method.mode)?;
        MemberUpdateRequest { id, peer_ur_ls: Vec::new() }
    } else {
        decode(request, call.method.mode)?
    };
    let id = MemberId(request.id);
    let Some(peer_urls) = parse_peer_urls(&request.peer_ur_ls) else {
        let is_member = keyspace.replica.members().get(id).is_some();
        return Err(if is_member { invalid_urls() } else { status_of(Reason::MemberNotFound) });
    };
    let update = MemberChange::Update { id, peer_urls };
    let members = change(keyspace, call, update).await?.to_wire();
    Ok(MemberUpdateResponse { header: Some(keyspace.header_at(0)), members })
}

/// `Cluster/MemberPromote`
pub(super) async fn member_promote(
    keyspace: &Keyspace,
    call: &mut Call,
) -> Unary<MemberPromoteResponse> {
    let request: MemberPromoteRequest = decode_request(call)?;
    let id = MemberId(request.id);
    authorize(keyspace, call, &MemberChange::Promote(id)).await?;
    let _wait = keyspace.time_wait(&call.responder, Awaited::Replication);
    let promoted = keyspace.replica.promote_member(id, call.metadata.token());
    let promoted = until_client_gone(call, promoted).await?;
    let members = promoted.map_err(|error| error::status(&error))?.to_wire();
    Ok(MemberPromoteResponse { header: Some(keyspace.header_at(0)), members })
}

/// `Mixed/Finish`
pub(super) async fn finish(keyspace: &Keyspace, call: &mut Call) -> Unary<FinishResponse> {
    let FinishRequest {} = decode_request(call)?;
    read_barrier(keyspace, call).await?;
    let _wait = keyspace.time_wait(&call.responder, Awaited::Replication);
    let finished = until_client_gone(call, keyspace.replica.finish_mixed()).await?;
    finished.map(|was_mixed| FinishResponse { was_mixed }).map_err(|cause| match cause {
        NotFinished::Refused(text) => {
            Status::new(Code::FailedPrecondition, format!("ringbolt: {text}"))
        }
        NotFinished::Failed(error) => error::status(&error),
    })
}

/// Checks the caller's permission after a read barrier, because apply does not check who asked for
/// a membership change. A change that would risk the quorum is refused before the barrier, which
/// may itself hang for lack of a quorum.
async fn authorize(keyspace: &Keyspace, call: &Call, change: &MemberChange) -> Result<(), Status> {
    keyspace.replica.check_member_change(change).map_err(|error| error::status(&error))?;
    read_barrier(keyspace, call).await
}

/// Proposes a change and returns the members after it. It may take effect although the client left.
async fn change(keyspace: &Keyspace, call: &Call, change: MemberChange) -> Result<Members, Status> {
    authorize(keyspace, call, &change).await?;
    let _wait = keyspace.time_wait(&call.responder, Awaited::Replication);
    let changed = until_client_gone(call, keyspace.replica.change_members(change)).await?;
    changed.map_err(|error| error::status(&error))
}

/// Counts before decoding, because an empty URL takes twelve times as much memory when decoded.
fn has_too_many_urls(request: &Sanitized, field: u64) -> bool {
    delimited_fields(&request.bytes).filter(|(number, _)| *number == field).count() > PEER_URLS_MAX
}

/// The URLs in canonical form and in the given order. `None` if there is none or one is invalid.
fn parse_peer_urls(texts: &[String]) -> Option<Vec<String>> {
    if !(1..=PEER_URLS_MAX).contains(&texts.len()) {
        return None;
    }
    let parse = |text: &String| {
        let is_plain = text.len() <= PEER_URL_BYTES_MAX && !text.trim().contains(char::is_control);
        let url = Url::parse(text).ok().filter(|url| is_plain && !url.host.contains(' '))?;
        Some(url.to_string())
    };
    texts.iter().map(parse).collect()
}

fn invalid_urls() -> Status {
    Status::new(Code::InvalidArgument, "etcdserver: given member URLs are invalid")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Valid URLs are stored in canonical form, and one invalid URL rejects the whole list.
    #[test]
    fn peer_urls() {
        let texts = ["HTTP://b:1", " https://[::1]:2", "unix://a:1"].map(String::from);
        let parsed = parse_peer_urls(&texts).expect("valid URLs");
        assert_eq!(parsed, ["http://b:1", "https://[::1]:2", "unix://a:1"]);
        assert_eq!(parse_peer_urls(&[]), None);
        assert_eq!(parse_peer_urls(&vec![texts[0].clone(); PEER_URLS_MAX + 1]), None);
        let long = format!("http://{}:1", "a".repeat(PEER_URL_BYTES_MAX));
        for bad in ["", "x", "http://a", "http://a:1/", "http://a b:1", "http://a\nb:1", &long] {
            assert_eq!(parse_peer_urls(&[texts[0].clone(), bad.to_owned()]), None, "{bad}");
        }
    }
}
