//! The calls that a follower passes to its leader beside Raft: leases and promotions. In a mixed
//! cluster either of the two may be etcd.

use std::rc::Rc;

use prost::Message;
use ringbolt_io::offload;
use ringbolt_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, ResponseHeader,
};
use serde_json::json;

use super::comparison;
use crate::error::{Error, Reason};
use crate::limits::{MEMBERS_MAX, PEER_CONNECT_TIMEOUT, PEER_WRITE_BYTES};
use crate::peer::etcd::http::{Head, Http};
use crate::peer::etcd::{HASH_PATH, Host, Request, Response};
use crate::peer::{LocalFuture, Network, Protocol};
use crate::protobuf::{self, Builder};
use crate::replica::Replica;
use crate::replica::cluster::leases::between_entries;
use crate::replica::cluster::members::wait_for_saved_list;
use crate::state::{Member, MemberChange, Members, read};
use crate::types::{LeaseId, MemberId};

const LEASE_NOT_FOUND: &str = "lease not found";
const PROMOTE: &str = "/members/promote/";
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

impl Host for Replica {
    fn answer<'a>(
        self: Rc<Self>,
        request: &'a Head,
        http: &'a mut Http,
    ) -> LocalFuture<'a, Option<Response>> {
        Box::pin(async move {
            if request.path == "/raft/snapshot" {
                return Some(self.cluster.mixed.reception.serve(&self, request, http).await);
            }
            let body = http.body(PEER_WRITE_BYTES).await.ok()?;
            let unavailable = || Response::new(503, "this member cannot serve it now");
            if request.path == HASH_PATH {
                let permit = self.cluster.mixed.proof.requests.clone();
                if Rc::strong_count(&permit) > MEMBERS_MAX {
                    return Some(unavailable());
                }
                return Some(comparison::serve(&self, &body).await.unwrap_or_else(unavailable));
            }
            let served = async {
                match request.path.as_str() {
                    "/leases" => self.serve_renewal(&body).await,
                    "/leases/internal" => self.serve_time_to_live(&body).await,
                    path => self.serve_promotion(path.strip_prefix(PROMOTE)?, request).await,
                }
            };
            let served = self.io.timeout(self.config.request_timeout(), served).await;
            Some(served.flatten().unwrap_or_else(unavailable))
        })
    }
}

impl Replica {
    /// Decodes a request that has only numbers. prost would recurse on groups without a limit.
    fn numbers(body: &[u8]) -> Option<(i64, bool)> {
        let request = protobuf::Message::parse(body).ok()?;
        Some((request.number(1).cast_signed(), request.number(2) != 0))
    }

    async fn serve_renewal(&self, body: &[u8]) -> Option<Response> {
        let (id, _) = Replica::numbers(body)?;
        Some(match self.ask_own_lessor(LeaseId(id), true).await? {
            0 => Response::new(404, LEASE_NOT_FOUND),
            ttl => {
                let header = Some(ResponseHeader::default());
                Response::new(200, LeaseKeepAliveResponse { header, id, ttl }.encode_to_vec())
            }
        })
    }

    async fn serve_time_to_live(&self, body: &[u8]) -> Option<Response> {
        let (id, keys) = Replica::numbers(protobuf::Message::parse(body).ok()?.bytes(1))?;
        let left = self.ask_own_lessor(LeaseId(id), false).await?;
        if left < 0 {
            return Some(Response::new(404, LEASE_NOT_FOUND));
        }
        if keys {
            between_entries(self).await.ok()?;
        }
        let request = LeaseTimeToLiveRequest { id, keys };
        let (mut response, keys) =
            read::lease_with_remaining(&self.state.borrow(), &request, Some(left));
        let body = offload::run_if_many(&self.io, keys.len(), move || {
            response.keys.extend(keys.into_items());
            Builder::default().message(1, response.encode_to_vec()).finish()
        });
        Some(Response::new(200, body.await))
    }

    /// The follower passes its client's token on. etcd refuses one with the same status.
    async fn serve_promotion(&self, id: &str, request: &Head) -> Option<Response> {
        let change = MemberChange::Promote(MemberId(id.parse().ok()?));
        self.view.get().is_leader.then_some(())?;
        self.read_barrier().await.ok()?;
        let token = request.field("Authorization");
        let is_admin = || self.hooks.borrow().is_admin.as_ref().is_some_and(|check| check(token));
        if self.state.borrow().auth.is_enabled() && !is_admin() {
            let text = "a promotion needs a token with the role root; send the call to the leader";
            return Some(Response::new(500, text));
        }
        let error = match self.change_members(change).await {
            Ok(members) => {
                let row = |it: &Member| {
                    json!({"id": it.id.0, "peerURLs": it.peer_urls, "isLearner": it.is_learner,
                           "name": it.name, "clientURLs": it.client_urls})
                };
                let rows: serde_json::Value = members.iter().map(row).collect();
                return Some(Response::new(200, rows.to_string()));
            }
            Err(error) => error,
        };
        let found = REFUSALS.into_iter().find(|(reason, ..)| error == Error::from(*reason));
        found.map(|(_, status, text)| Response::new(status, text))
    }

    /// Renews a lease at an etcd leader, or asks for its remaining seconds. `None` to try again.
    pub(in crate::replica::cluster) async fn ask_etcd_lessor(
        &self,
        leader: MemberId,
        LeaseId(id): LeaseId,
        renews: bool,
    ) -> Option<i64> {
        let request = if renews {
            Request::new("POST /leases", LeaseKeepAliveRequest { id }.encode_to_vec())
        } else {
            time_to_live(id)
        };
        let asked = self.cluster.network.ask_etcd(leader, request, self.config.request_timeout());
        let response = self.while_leading(leader, asked).await?.ok()?;
        match response.status {
            404 if response.body.starts_with(LEASE_NOT_FOUND.as_bytes()) => {
                Some(if renews { 0 } else { -1 })
            }
            200 => {
                // Both responses have the TTL in this field.
                let body = protobuf::Message::parse(&response.body).ok()?;
                let body = if renews { body } else { body.message(1).ok()? };
                Some(body.number(3).cast_signed().max(-1))
            }
            _ => None,
        }
    }

    /// Runs `work` for as long as this member takes `leader` for the leader.
    async fn while_leading<T>(&self, leader: MemberId, work: impl Future<Output = T>) -> Option<T> {
        let replaced = async {
            while self.view.get().leader == leader.0 {
                self.io.sleep(self.config.heartbeat_interval).await;
            }
        };
        ringbolt_io::local::until_cancelled(replaced, work).await
    }

    /// Promotes a learner, and returns the new list. Only the leader knows whether it has caught
    /// up. If that is etcd, it checks the client's `token` again.
    ///
    /// # Errors
    /// As `change_members`.
    pub async fn promote_member(
        &self,
        id: MemberId,
        token: Option<&str>,
    ) -> Result<Members, Error> {
        let (leader, change) = (MemberId(self.view.get().leader), MemberChange::Promote(id));
        if self.cluster.network.protocol(leader) == Protocol::Native {
            return self.change_members(change).await;
        }
        self.check_member_change(&change)?;
        let token = token.filter(|token| token.bytes().all(|byte| byte.is_ascii_graphic()));
        let fields = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        let request = Request { fields, ..Request::new(&format!("POST {PROMOTE}{}", id.0), "") };
        let asked = self.cluster.network.ask_etcd(leader, request, self.config.request_timeout());
        let Response { status, body, .. } = asked.await.map_err(|_| Reason::Timeout)?;
        if status == 200 {
            self.read_barrier().await?;
            wait_for_saved_list(self).await?;
            return Ok(self.members().clone());
        }
        let text = String::from_utf8_lossy(&body);
        let found = REFUSALS.into_iter().find(|(.., known)| text.contains(known));
        if found.is_none() {
            let error = crate::peer::etcd::failure(status, &body);
            tracing::warn!(error, "the leader did not promote a learner; send the call to it");
        }
        Err(found.map_or(Reason::Mixed, |(reason, ..)| reason).into())
    }
}

fn time_to_live(id: i64) -> Request {
    let inner = LeaseTimeToLiveRequest { id, keys: false }.encode_to_vec();
    Request::new("POST /leases/internal", Builder::default().message(1, inner).finish())
}

/// Waits until an etcd member has applied what it knows to be committed, as even a follower does
/// before it looks for a lease. Returns whether it has in time, or `None` if it is silent.
pub(super) async fn await_applied(network: &Network, peer: MemberId) -> Option<bool> {
    let response = network.ask_etcd(peer, time_to_live(0), PEER_CONNECT_TIMEOUT).await.ok()?;
    Some(response.body.starts_with(LEASE_NOT_FOUND.as_bytes()))
}
