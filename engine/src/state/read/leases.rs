//! Read-only lease requests: `LeaseTimeToLive` and `LeaseLeases`.

use bytes::Bytes;
use ringbolt_io::time::MonoTime;
use ringbolt_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};

use crate::lease::Deadlines;
use crate::paged_set::PagedSet;
use crate::state::State;
use crate::types::LeaseId;

/// Builds the `LeaseTimeToLive` response on the leader: the remaining whole seconds, the granted
/// TTL and, if requested, the keys. An unknown lease is not an error and has TTL -1. A lease that
/// has expired but is not yet revoked has TTL 0.
///
/// Source: etcd `rpc.proto` `LeaseTimeToLiveResponse`.
#[must_use]
pub fn lease_time_to_live(
    state: &State,
    deadlines: &Deadlines,
    request: &LeaseTimeToLiveRequest,
    now: MonoTime,
) -> LeaseTimeToLiveResponse {
    let left = deadlines.remaining(LeaseId(request.id), now);
    let remaining_s = left.map(|left| i64::try_from(left.as_secs()).unwrap_or(i64::MAX));
    let (response, keys) = lease_with_remaining(state, request, remaining_s);
    LeaseTimeToLiveResponse { keys: keys.into_items().collect(), ..response }
}

/// As [`lease_time_to_live`] on any member, given the remaining seconds that the leader reported.
/// The keys, which may be many, are returned separately from the response.
#[must_use]
pub fn lease_with_remaining(
    state: &State,
    request: &LeaseTimeToLiveRequest,
    remaining_s: Option<i64>,
) -> (LeaseTimeToLiveResponse, PagedSet<Bytes>) {
    let (id, mut keys) = (LeaseId(request.id), PagedSet::default());
    let mut response = LeaseTimeToLiveResponse {
        header: header(state),
        id: request.id,
        ttl: -1,
        ..LeaseTimeToLiveResponse::default()
    };
    if let (Some(lease), Some(left)) = (state.leases.get(id), remaining_s) {
        response.ttl = left;
        response.granted_ttl = state.effective_ttl_s(lease);
        if request.keys {
            keys = lease.keys().clone();
        }
    }
    (response, keys)
}

/// The ids for `LeaseLeases`, as they are now. The leader lists them by expiry, others by id.
pub fn lease_leases(state: &State, deadlines: &Deadlines) -> LeaseIds {
    match deadlines.len() == state.leases.len() {
        true => Box::new(deadlines.ids()),
        false => Box::new(state.leases.ttls().clone().into_items().map(|(id, _)| id)),
    }
}

/// A list of leases that any thread can read.
pub type LeaseIds = Box<dyn Iterator<Item = LeaseId> + Send>;

fn header(state: &State) -> Option<ResponseHeader> {
    let revision = state.mvcc.revision().0;
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}
