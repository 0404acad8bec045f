//! Encodes and decodes the HTTP requests that etcd's members send each other outside Raft, and
//! their responses.
//!
//! These requests renew a lease or read its TTL, promote a learner, and read a peer's clock. This
//! module has no state, and uses only the network.

use prost::Message;
use ringbolt_io::WallTime;
use ringbolt_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, ResponseHeader,
};
use serde_json::{Value, json};

use crate::error::{Error, Reason};
use crate::limits::PEER_CONNECT_TIMEOUT;
use crate::peer::Network;
use crate::peer::etcd::{Request, Response, failure};
use crate::protobuf::{self, Builder};
use crate::state::{Member, Members};
use crate::types::{LeaseId, MemberId};

pub(super) const LEASE_NOT_FOUND: &str = "lease not found";
pub(super) const PROMOTE: &str = "/members/promote/";
/// The refusals of a promotion, with the status and the text by which etcd tells them apart.
const REFUSALS: [(Reason, u16, &str); 3] = [
    (Reason::MemberNotFound, 404, "membership: ID not found"),
    (
        Reason::LearnerNotReady,
        412,
        "etcdserver: can only promote a learner member which is in sync with leader",
    ),
    (Reason::MemberNotLearner, 412, "membership: can only promote a learner member"),
];

/// Renews a lease, or asks for its remaining seconds.
pub(super) fn lease(LeaseId(id): LeaseId, renews: bool) -> Request {
    if renews {
        return Request::new("POST /leases", LeaseKeepAliveRequest { id }.encode_to_vec());
    }
    let inner = LeaseTimeToLiveRequest { id, keys: false }.encode_to_vec();
    Request::new("POST /leases/internal", Builder::default().message(1, inner).finish())
}

/// Decodes either lease request. It does not use prost, which would recurse on protobuf groups
/// without a limit.
pub(super) fn parse_lease(body: &[u8], renews: bool) -> Option<LeaseTimeToLiveRequest> {
    let body = protobuf::Message::parse(body).ok()?;
    let body = if renews { body } else { protobuf::Message::parse(body.bytes(1)).ok()? };
    Some(LeaseTimeToLiveRequest { id: body.number(1).cast_signed(), keys: body.number(2) != 0 })
}

/// The response to a renewal. A `ttl` of 0 means that the lease is gone.
pub(super) fn renewed(id: i64, ttl: i64) -> Response {
    let header = Some(ResponseHeader::default());
    match ttl {
        0 => Response::new(404, LEASE_NOT_FOUND),
        _ => Response::new(200, LeaseKeepAliveResponse { header, id, ttl }.encode_to_vec()),
    }
}

/// The seconds in the response to `lease`; `None` to try again.
pub(super) fn parse_ttl(response: &Response, renews: bool) -> Option<i64> {
    match response.status {
        404 if response.body.starts_with(LEASE_NOT_FOUND.as_bytes()) => {
            Some(if renews { 0 } else { -1 })
        }
        200 => {
            // The TTL is field 3 of both the keep-alive response and the time-to-live response. The
            // latter is wrapped in field 1 of the body.
            let body = protobuf::Message::parse(&response.body).ok()?;
            let body = if renews { body } else { body.message(1).ok()? };
            Some(body.number(3).cast_signed().max(-1))
        }
        _ => None,
    }
}

pub(super) fn promotion(id: MemberId, token: Option<&str>) -> Request {
    let token = token.filter(|token| token.bytes().all(|byte| byte.is_ascii_graphic()));
    let fields = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
    Request { fields, ..Request::new(&format!("POST {PROMOTE}{}", id.0), "") }
}

/// The response to a promotion, as etcd would send it. `None` for an error that etcd does not know.
pub(super) fn promoted(result: &Result<Members, Error>) -> Option<Response> {
    let Ok(members) = result else {
        let found = REFUSALS.into_iter().find(|(reason, ..)| *result == Err((*reason).into()));
        return found.map(|(_, status, text)| Response::new(status, text));
    };
    let row = |it: &Member| {
        json!({"id": it.id.0, "peerURLs": it.peer_urls, "isLearner": it.is_learner,
               "name": it.name, "clientURLs": it.client_urls})
    };
    let rows: serde_json::Value = members.iter().map(row).collect();
    Some(Response::new(200, rows.to_string()))
}

/// Why the leader has not promoted a learner. Logs a cause that no `Reason` has.
pub(super) fn parse_refusal(status: u16, body: &[u8]) -> Reason {
    let text = String::from_utf8_lossy(body);
    let found = REFUSALS.into_iter().find(|(.., known)| text.contains(known));
    if found.is_none() {
        let error = failure(status, body);
        tracing::warn!(error, "the leader did not promote a learner; send the call to it");
    }
    found.map_or(Reason::Mixed, |(reason, ..)| reason)
}

/// Waits until an etcd member has applied what it knows to be committed. It asks for a lease that
/// does not exist, because even an etcd follower catches up before it looks for a lease. Returns
/// whether the member caught up in time, or `None` if it is silent.
pub(super) async fn await_applied(network: &Network, peer: MemberId) -> Option<bool> {
    let response =
        network.ask_etcd(peer, lease(LeaseId(0), false), PEER_CONNECT_TIMEOUT).await.ok()?;
    Some(response.body.starts_with(LEASE_NOT_FOUND.as_bytes()))
}

/// Asks etcd for the time of its wall clock.
pub(super) async fn read_clock(network: &Network, peer: MemberId) -> Option<WallTime> {
    let request = Request::new("GET /raft/probing", Vec::new());
    parse_clock(&network.ask_etcd(peer, request, PEER_CONNECT_TIMEOUT).await.ok()?.body)
}

fn parse_clock(body: &[u8]) -> Option<WallTime> {
    let body: Value = serde_json::from_slice(body).ok()?;
    let time: jiff::Timestamp = body["Now"].as_str()?.parse().ok()?;
    u64::try_from(time.as_nanosecond()).ok().map(WallTime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_of_etcd_is_read_in_any_zone() {
        for time in ["1970-01-02T00:00:00.5Z", "1970-01-02T05:30:00.500000000+05:30"] {
            let body = json!({"OK": true, "Now": time}).to_string();
            assert_eq!(parse_clock(body.as_bytes()), Some(WallTime(86_400_500_000_000)));
        }
        assert_eq!(parse_clock(b"404 page not found"), None);
    }

    #[test]
    fn each_side_reads_what_the_other_writes() {
        for renews in [true, false] {
            assert_eq!(parse_lease(&lease(LeaseId(-7), renews).body, renews).unwrap().id, -7);
        }
        let rows = [
            (renewed(7, 60), true, Some(60)),
            (renewed(7, 0), true, Some(0)),
            (renewed(7, 0), false, Some(-1)),
            (Response::new(404, "page not found"), true, None),
            (Response::new(503, ""), true, None),
        ];
        for (response, renews, ttl) in rows {
            assert_eq!(parse_ttl(&response, renews), ttl, "{response:?}");
        }
        for (reason, ..) in REFUSALS {
            let Response { status, body, .. } = promoted(&Err(reason.into())).unwrap();
            assert_eq!(parse_refusal(status, &body), reason);
        }
        assert!(promoted(&Err(Reason::Timeout.into())).is_none());
        assert_eq!(promotion(MemberId(2), Some("a\r\nb")).fields, "");
    }
}
