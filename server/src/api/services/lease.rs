//! The Lease service. `LeaseGrant` and `LeaseRevoke` are proposed by `writes`.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use prost::Message;
use ringbolt_engine::auth::{KeyAccess, Principal};
use ringbolt_engine::lease::Lease;
use ringbolt_engine::lease::effective_ttl_s;
use ringbolt_engine::limits::LEASE_TTL_S_MAX;
use ringbolt_engine::replica::{Renewals, between_entries};
use ringbolt_engine::state::State;
use ringbolt_engine::{Error, LeaseId, Reason};
use ringbolt_io::offload;
use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use ringbolt_proto::method::Mode;

use super::large::cost::KV_BYTES;
use super::{Keyspace, access, decode_request, large, role, until_client_gone};
use crate::budget::Charge;
use crate::codec::grpc::{Status, unmarshal};
use crate::limits::LEASE_ENTRIES_INLINE_MAX;
use crate::rpc::Call;
use crate::rpc::error;

/// Checks the TTL of a grant, raises it to the minimum, and generates an id if there is none.
pub(super) fn prepare_grant(
    keyspace: &Keyspace,
    grant: &mut LeaseGrantRequest,
) -> Result<(), Reason> {
    if grant.ttl > LEASE_TTL_S_MAX {
        return Err(Reason::LeaseTtlTooLarge);
    }
    grant.ttl = effective_ttl_s(grant.ttl, keyspace.settings.lease_ttl_min_s);
    if grant.id == 0 {
        grant.id = keyspace.next_lease_id().0;
    }
    Ok(())
}

/// What a keep-alive stream has waited for.
enum Wake {
    /// The oldest renewal has ended. Its response lacks only the TTL.
    Renewed(LeaseKeepAliveResponse, Result<i64, Error>),
    Request(Option<Result<Bytes, Status>>),
    Closed,
}

/// `Lease/LeaseKeepAlive`: one response for each request, in order, until the client half-closes.
/// A request does not wait for the renewals before it.
pub(super) async fn keep_alive(keyspace: Rc<Keyspace>, mut call: Call) {
    let _registration = role::end_without_leader(&keyspace, &call);
    let mut renewals = Renewals::new(keyspace.replica.clone());
    // The status that follows the outstanding responses.
    let mut end = None;
    loop {
        if let Some(status) = end.take_if(|_| renewals.is_empty()) {
            return call.responder.finish(status);
        }
        let wake = poll_fn(|context| {
            if let Poll::Ready((response, ttl)) = renewals.poll_next(context) {
                return Poll::Ready(Wake::Renewed(response, ttl));
            }
            if end.is_none()
                && renewals.has_room()
                && let Poll::Ready(message) = call.requests.poll_next(context)
            {
                return Poll::Ready(Wake::Request(message));
            }
            call.responder.poll_closed(context).map(|()| Wake::Closed)
        });
        match wake.await {
            Wake::Renewed(response, Ok(ttl)) => {
                let response = LeaseKeepAliveResponse { ttl, ..response }.encode_to_vec();
                if call.responder.send(Bytes::from(response)).await.is_err() {
                    return;
                }
            }
            Wake::Renewed(_, Err(error)) => return call.responder.finish(error::status(&error)),
            Wake::Request(Some(message)) => match admit_renewal(&keyspace, &call, message).await {
                Ok(response) => renewals.push(LeaseId(response.id), response),
                Err(status) => end = Some(status),
            },
            Wake::Request(None) => end = Some(Status::OK),
            Wake::Closed => return,
        }
    }
}

/// Decodes and authorizes a keep-alive, and returns its response without the TTL. As in etcd, the
/// header is taken before the renewal.
async fn admit_renewal(
    keyspace: &Keyspace,
    call: &Call,
    message: Result<Bytes, Status>,
) -> Result<LeaseKeepAliveResponse, Status> {
    let LeaseKeepAliveRequest { id } = unmarshal(message?, Mode::Bidi)?;
    authorize(keyspace, call, KeyAccess::Write, &[LeaseId(id)]).await?;
    if keyspace.activity.is_on() {
        let caller = access::check(keyspace, call, |_, _| Ok(())).unwrap_or_default();
        keyspace.activity.count_request(&call.client, caller.name().map(|name| &**name));
    }
    Ok(LeaseKeepAliveResponse { header: Some(keyspace.header()), id, ttl: 0 })
}

/// Checks that the caller has `kind` of access to all keys of these leases.
async fn authorize(
    keyspace: &Keyspace,
    call: &Call,
    kind: KeyAccess,
    ids: &[LeaseId],
) -> Result<(), Status> {
    let rule = |state: &State, caller: &Principal| {
        state.authorize_leases(caller, kind, ids.iter().copied())
    };
    // A write in progress may have detached the very key that the caller has no access to.
    let is_unsettled = || ids.iter().any(|id| keyspace.replica.state().leases.is_unsettled(*id));
    loop {
        let caller = access::check_call(keyspace, call, rule).await?;
        if !is_unsettled() || keyspace.replica.state().auth.check_admin(&caller).is_ok() {
            return Ok(());
        }
        let settled = until_client_gone(call, between_entries(&keyspace.replica)).await?;
        settled.map_err(|error| error::status(&error))?;
    }
}

/// Checks in slices that the caller may read the keys of each lease that exists now.
async fn authorize_list(keyspace: &Keyspace, call: &Call) -> Result<(), Status> {
    let mut ids = keyspace.replica.lease_list();
    loop {
        let slice: Vec<LeaseId> = ids.by_ref().take(LEASE_ENTRIES_INLINE_MAX).collect();
        authorize(keyspace, call, KeyAccess::Read, &slice).await?;
        if slice.len() < LEASE_ENTRIES_INLINE_MAX {
            return Ok(());
        }
        keyspace.io.yield_background().await;
    }
}

/// Before a long response is built, waits until the memory budget has room for it, and yields, so
/// that a burst of such requests cannot stall the shard.
async fn reserve_if_large(
    keyspace: &Keyspace,
    call: &Call,
    bytes: usize,
) -> Result<Charge, Status> {
    if bytes <= LEASE_ENTRIES_INLINE_MAX * KV_BYTES {
        return Ok(keyspace.charge(0));
    }
    let room = until_client_gone(call, keyspace.reserve(bytes)).await??;
    keyspace.io.yield_background().await;
    Ok(room)
}

/// `Lease/LeaseTimeToLive`
pub(super) async fn time_to_live(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let request: LeaseTimeToLiveRequest = decode_request(&mut call)?;
        let mut _room = None;
        if request.keys {
            authorize(&keyspace, &call, KeyAccess::Read, &[LeaseId(request.id)]).await?;
            let lease = LeaseId(request.id);
            let cost = |lease: &Lease| lease.keys().len() * KV_BYTES + lease.key_bytes();
            let bytes = keyspace.replica.state().leases.get(lease).map_or(0, cost);
            _room = Some(reserve_if_large(&keyspace, &call, bytes).await?);
        }
        let answer =
            until_client_gone(&call, keyspace.replica.lease_time_to_live(&request)).await?;
        let (mut response, keys) = answer.map_err(|error| error::status(&error))?;
        access::check_method_again(&keyspace, &call)?;
        if request.keys {
            // Keys may have been attached while the leader was asked.
            let lease = [LeaseId(request.id)];
            let rule = |state: &State, caller: &Principal| {
                state.authorize_leases(caller, KeyAccess::Read, lease)
            };
            access::check(&keyspace, &call, rule)?;
        }
        keyspace.fill_header(&mut response.header);
        let encoded = offload::run_if_many(&keyspace.io, keys.len(), move || {
            LeaseTimeToLiveResponse { keys: keys.into_items().collect(), ..response }
                .encode_to_vec()
        });
        Ok::<Bytes, Status>(encoded.await.into())
    };
    let result = result.await;
    large::respond_encoded(&keyspace, call, result).await;
}

/// `Lease/LeaseLeases`
pub(super) async fn leases(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let _: LeaseLeasesRequest = decode_request(&mut call)?;
        let leases = keyspace.replica.state().leases.len();
        let _room = reserve_if_large(&keyspace, &call, leases * KV_BYTES).await?;
        let rule =
            |state: &State, caller: &Principal| state.authorize_leases(caller, KeyAccess::Read, []);
        let caller = access::check_call(&keyspace, &call, rule).await?;
        let (ids, header) = (keyspace.replica.lease_list(), Some(keyspace.header()));
        if keyspace.replica.state().auth.check_admin(&caller).is_err() {
            authorize_list(&keyspace, &call).await?;
        }
        let encoded = offload::run_if_many(&keyspace.io, leases, move || {
            let leases = ids.map(|LeaseId(id)| LeaseStatus { id }).collect();
            LeaseLeasesResponse { header, leases }.encode_to_vec()
        });
        Ok::<Bytes, Status>(encoded.await.into())
    };
    let result = result.await;
    large::respond_encoded(&keyspace, call, result).await;
}
