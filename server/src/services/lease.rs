//! The Lease service.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::lease::effective_ttl_s;
use ringbolt_engine::limits::LEASE_TTL_S_MAX;
use ringbolt_engine::state::{Command, Reply, read};
use ringbolt_engine::{LeaseId, Reason};
use ringbolt_io::local::until_cancelled;
use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use ringbolt_proto::method::Mode;

use super::encoder::Held;
use super::kv::propose;
use super::{Keyspace, decode_request, respond};
use crate::error;
use crate::grpc::{Status, unmarshal};
use crate::limits::{LEASE_ENTRIES_INLINE_MAX, RANGE_CHUNK_BYTES};
use crate::rpc::Call;

/// `Lease/LeaseGrant`
pub(super) async fn grant(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let mut grant: LeaseGrantRequest = decode_request(&mut call)?;
        if grant.ttl > LEASE_TTL_S_MAX {
            // etcd looks at it last, when the grant is applied.
            let grant = Command::LeaseGrant(grant);
            let alarm = keyspace.replica.state().check_alarms(&grant).err();
            let reason = alarm.unwrap_or(Reason::LeaseTtlTooLarge);
            return Err(error::status_of(keyspace.replica.rejection_reason(&grant, reason)));
        }
        grant.ttl = effective_ttl_s(grant.ttl, keyspace.settings.lease_ttl_min_s);
        if grant.id == 0 {
            grant.id = keyspace.next_lease_id().0;
        }
        match propose(&keyspace, &call, Command::LeaseGrant(grant)).await? {
            Reply::LeaseGrant(mut response) => {
                keyspace.fill_header(&mut response.header);
                Ok::<LeaseGrantResponse, Status>(response)
            }
            other => unreachable!("a grant is answered as a grant, not {other:?}"),
        }
    };
    let result = result.await;
    respond(call, result);
}

/// `Lease/LeaseRevoke`
pub(super) async fn revoke(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let revoke: LeaseRevokeRequest = decode_request(&mut call)?;
        match propose(&keyspace, &call, Command::LeaseRevoke(revoke)).await? {
            Reply::LeaseRevoke(mut response) => {
                keyspace.fill_header(&mut response.header);
                Ok::<LeaseRevokeResponse, Status>(response)
            }
            other => unreachable!("a revoke is answered as a revoke, not {other:?}"),
        }
    };
    let result = result.await;
    respond(call, result);
}

/// `Lease/LeaseKeepAlive`: one answer for each request; ends when the client has no more.
pub(super) async fn keep_alive(keyspace: Rc<Keyspace>, mut call: Call) {
    while let Some(message) = call.requests.next().await {
        let request = message.and_then(|bytes| unmarshal(bytes, Mode::Bidi));
        let request: LeaseKeepAliveRequest = match request {
            Ok(request) => request,
            Err(status) => return call.responder.finish(status),
        };
        // The header is taken before the renewal.
        let header = keyspace.header();
        let renewed = keyspace.replica.lease_renew(LeaseId(request.id));
        let ttl = match until_cancelled(call.responder.closed(), renewed).await {
            Some(Ok(ttl)) => ttl,
            Some(Err(error)) => return call.responder.finish(error::status(&error)),
            // A lease that has ended but is not revoked yet may keep its clients waiting for long.
            None => return,
        };
        let response = LeaseKeepAliveResponse { header: Some(header), id: request.id, ttl };
        if call.responder.send(Bytes::from(response.encode_to_vec())).await.is_err() {
            return;
        }
    }
    call.responder.finish(Status::OK);
}

/// Answers with what may be long, and was made after others had their turn: by now the budget may
/// have no room for it.
async fn respond_large<M: Message>(keyspace: &Keyspace, call: Call, result: Result<M, Status>) {
    let mut left = match result {
        Ok(message) => Bytes::from(message.encode_to_vec()),
        Err(status) => return call.responder.finish(status),
    };
    if left.len() <= RANGE_CHUNK_BYTES {
        return call.responder.unary(Ok(left));
    }
    let size = left.len();
    let _held = match Held::afford(keyspace, size) {
        Ok(held) => held,
        Err(status) => return call.responder.finish(status),
    };
    let next = async || {
        // Copied: a part of it would keep all of it for a client that reads no more.
        let piece = Bytes::copy_from_slice(&left.split_to(left.len().min(RANGE_CHUNK_BYTES)));
        Ok((!piece.is_empty()).then_some(piece))
    };
    // A client that goes away needs no answer.
    let _ = call.responder.unary_chunked(size, next, std::future::pending()).await;
}

/// Before an answer with so many entries: one takes long, and a client may ask for many at once.
async fn yield_if_large(keyspace: &Keyspace, entries: usize) {
    if entries > LEASE_ENTRIES_INLINE_MAX {
        keyspace.io.yield_background().await;
    }
}

/// `Lease/LeaseTimeToLive`
pub(super) async fn time_to_live(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let asked: LeaseTimeToLiveRequest = decode_request(&mut call)?;
        if asked.keys {
            let lease = LeaseId(asked.id);
            let keys = keyspace.replica.state().leases.get(lease).map(|lease| lease.keys().len());
            yield_if_large(&keyspace, keys.unwrap_or(0)).await;
        }
        let (state, now) = (keyspace.replica.state(), keyspace.replica.lease_now());
        let deadlines = keyspace.replica.deadlines().map_err(|error| error::status(&error))?;
        let mut response = read::lease_time_to_live(&state, &deadlines, &asked, now);
        keyspace.fill_header(&mut response.header);
        Ok::<LeaseTimeToLiveResponse, Status>(response)
    };
    let result = result.await;
    respond_large(&keyspace, call, result).await;
}

/// `Lease/LeaseLeases`
pub(super) async fn leases(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let _: LeaseLeasesRequest = decode_request(&mut call)?;
        let leases = keyspace.replica.state().leases.len();
        yield_if_large(&keyspace, leases).await;
        let deadlines = keyspace.replica.deadlines().map_err(|error| error::status(&error))?;
        let mut response = read::lease_leases(&keyspace.replica.state(), &deadlines);
        keyspace.fill_header(&mut response.header);
        Ok::<LeaseLeasesResponse, Status>(response)
    };
    let result = result.await;
    respond_large(&keyspace, call, result).await;
}
