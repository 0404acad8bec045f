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
use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use ringbolt_proto::method::Mode;

use super::large::parts;
use super::{Keyspace, access, decode_request, role, until_client_gone};
use crate::budget::Need;
use crate::codec::grpc::{Status, unmarshal};
use crate::limits::LEASE_ENTRIES_INLINE_MAX;
use crate::rpc::Call;
use crate::rpc::error;
use crate::rpc::timing::Awaited;

/// The memory of one lease in the set from which the leases are listed.
const LISTED_LEASE_BYTES: usize = size_of::<(LeaseId, i64)>();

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

/// The event that woke a keep-alive stream.
enum Wake {
    /// The oldest renewal has ended. Its response lacks only the TTL.
    Renewed(LeaseKeepAliveResponse, Result<i64, Error>),
    Request(Option<Result<Bytes, Status>>),
    Closed,
}

/// `Lease/LeaseKeepAlive`: one response for each request, in order, until the client half-closes.
/// A request does not wait for the renewals before it.
pub(super) async fn keep_alive(keyspace: Rc<Keyspace>, mut call: Call) {
    let _registration = role::monitor_stream(&keyspace, &call);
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
    // A write that is only partly applied may have detached the very key that the caller has no
    // access to. In that case, wait for the write to finish, and check again.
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

/// Checks that the caller may read the keys of every lease that exists now, and yields between
/// slices of that work.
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

/// `Lease/LeaseTimeToLive`
pub(super) async fn time_to_live(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let request: LeaseTimeToLiveRequest = decode_request(&mut call)?;
        let mut room = keyspace.charge(0);
        if request.keys {
            authorize(&keyspace, &call, KeyAccess::Read, &[LeaseId(request.id)]).await?;
            let lease = LeaseId(request.id);
            let cost = |lease: &Lease| lease.keys().len() * size_of::<Bytes>() + lease.key_bytes();
            let bytes = keyspace.replica.state().leases.get(lease).map_or(0, cost);
            room = until_client_gone(&call, keyspace.reserve(bytes)).await??;
        }
        let wait = keyspace.time_wait(&call.responder, Awaited::ReadIndex);
        let answer =
            until_client_gone(&call, keyspace.replica.lease_time_to_live(&request)).await?;
        drop(wait);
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
        Ok((response, keys, room))
    };
    let (head, keys, room) = match result.await {
        Ok(answer) => answer,
        Err(status) => return call.responder.finish(status),
    };
    let parts = [keys.clone(), keys].map(|keys| {
        let part = |keys| LeaseTimeToLiveResponse { keys, ..Default::default() };
        parts::split(keys.into_items(), Bytes::len).map(part)
    });
    parts::respond(&keyspace, call, head, parts, room).await;
}

/// `Lease/LeaseLeases`
pub(super) async fn leases(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let _: LeaseLeasesRequest = decode_request(&mut call)?;
        super::kv::leader_barrier(&keyspace, &call).await?;
        // This waits for memory, but never refuses a list as too large, because listing is the only
        // way to find the leases that fill the memory.
        let bytes = keyspace.replica.state().leases.len() * LISTED_LEASE_BYTES;
        let room = keyspace.share.reserve(&keyspace.io, Need::Result, bytes);
        let room = until_client_gone(&call, room).await?;
        let rule =
            |state: &State, caller: &Principal| state.authorize_leases(caller, KeyAccess::Read, []);
        let caller = access::check_call(&keyspace, &call, rule).await?;
        let (ids, header) = ([(); 2].map(|()| keyspace.replica.lease_list()), keyspace.header());
        if keyspace.replica.state().auth.check_admin(&caller).is_err() {
            authorize_list(&keyspace, &call).await?;
        }
        Ok((header, ids, room))
    };
    let (header, ids, room) = match result.await {
        Ok(listed) => listed,
        Err(status) => return call.responder.finish(status),
    };
    let parts = ids.map(|ids| {
        let leases = parts::split(ids.map(|LeaseId(id)| LeaseStatus { id }), size_of_val);
        leases.map(|leases| LeaseLeasesResponse { header: None, leases })
    });
    let head = LeaseLeasesResponse { header: Some(header), leases: Vec::new() };
    parts::respond(&keyspace, call, head, parts, room).await;
}
