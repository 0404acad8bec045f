//! Serves and makes the calls that the members of a mixed cluster send each other outside Raft.
//!
//! A follower passes lease requests and promotions on to the leader, and either of the two may run
//! etcd. Requests for a hash and snapshots from etcd arrive here too.

use std::rc::Rc;

use prost::Message;
use ringbolt_io::offload;

use crate::error::{Error, Reason};
use crate::limits::{MEMBERS_MAX, PEER_WRITE_BYTES};
use crate::peer::etcd::http::{Head, Http};
use crate::peer::etcd::{HASH_PATH, Host, Response};
use crate::peer::{LocalFuture, Protocol};
use crate::protobuf::Builder;
use crate::replica::cluster::leases::between_entries;
use crate::replica::cluster::mixed::requests::{self, LEASE_NOT_FOUND, PROMOTE};
use crate::replica::lessor::Question;
use crate::replica::proposals::Source;
use crate::replica::{Replica, sleep_while, wait_for_result};
use crate::state::{Command, MemberChange, Members, read};
use crate::types::{LeaseId, MemberId};

impl Host for Replica {
    fn answer<'a>(
        self: Rc<Self>,
        request: &'a Head,
        http: &'a mut Http,
    ) -> LocalFuture<'a, Option<Response>> {
        Box::pin(async move {
            if request.path == "/raft/snapshot" {
                return Some(self.serve_etcd_snapshot(request, http).await);
            }
            let body = http.body(PEER_WRITE_BYTES).await.ok()?;
            let unavailable = || Response::new(503, "this member cannot serve it now");
            if request.path == HASH_PATH {
                let permit = self.cluster.mixed.hash_requests.clone();
                if Rc::strong_count(&permit) > MEMBERS_MAX {
                    return Some(unavailable());
                }
                return Some(self.prover().comparer.serve(&body).await.unwrap_or_else(unavailable));
            }
            let served = async {
                match request.path.as_str() {
                    "/leases" => self.serve_etcd_lease(&body, true).await,
                    "/leases/internal" => self.serve_etcd_lease(&body, false).await,
                    path => self.serve_promotion(path.strip_prefix(PROMOTE)?, request).await,
                }
            };
            let served = self.io.timeout(self.config.request_timeout(), served).await;
            Some(served.flatten().unwrap_or_else(unavailable))
        })
    }
}

impl Replica {
    async fn serve_etcd_lease(&self, body: &[u8], renews: bool) -> Option<Response> {
        let request = requests::parse_lease(body, renews)?;
        let left = self.ask_own_lessor(Question::new(LeaseId(request.id), renews)).await?;
        if renews {
            return Some(requests::renewed(request.id, left));
        }
        if left < 0 {
            return Some(Response::new(404, LEASE_NOT_FOUND));
        }
        if request.keys {
            between_entries(self).await.ok()?;
        }
        let (mut response, keys) =
            read::lease_with_remaining(&self.state.borrow(), &request, Some(left));
        let body = offload::run_if_many(&self.io, keys.len(), move || {
            response.keys.extend(keys.into_items());
            Builder::default().message(1, response.encode_to_vec()).finish()
        });
        Some(Response::new(200, body.await))
    }

    /// On the leader, serves a promotion that an etcd follower has passed on with its client's
    /// token. A token without the root role is refused with the same status as in etcd.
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
        requests::promoted(&self.change_members(change).await)
    }

    /// Renews a lease at an etcd leader, or asks for its remaining seconds. `None` to try again.
    pub(in crate::replica::cluster) async fn ask_etcd_lessor(
        &self,
        leader: MemberId,
        id: LeaseId,
        renews: bool,
    ) -> Option<i64> {
        let request = requests::lease(id, renews);
        let asked = self.cluster.network.ask_etcd(leader, request, self.config.request_timeout());
        let leads = || self.view.get().leader == leader.0;
        let replaced = sleep_while(&self.io, self.config.heartbeat_interval, leads);
        let response = ringbolt_io::local::until_cancelled(replaced, asked).await?.ok()?;
        requests::parse_ttl(&response, renews)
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
        let request = requests::promotion(id, token);
        let asked = self.cluster.network.ask_etcd(leader, request, self.config.request_timeout());
        let Response { status, body, .. } = asked.await.map_err(|_| Reason::Timeout)?;
        if status == 200 {
            self.read_barrier().await?;
            self.wait_for_saved_list().await?;
            return Ok(self.members().clone());
        }
        Err(requests::parse_refusal(status, &body).into())
    }

    /// Whether etcd's members may hold a checkpoint of this lease's remaining time, so that a
    /// renewal must wait for `clear_checkpoint`.
    #[inline]
    pub(in crate::replica) fn may_have_checkpoint(&self, id: LeaseId) -> bool {
        let checkpoints = &self.cluster.mixed.lease_checkpoints;
        self.is_mixed() && checkpoints.must_clear(&self.state.borrow().leases, id, self.term())
    }

    /// Commits the entry that clears the lease's checkpoint on etcd's members. `None` if it was not
    /// committed.
    pub(in crate::replica) async fn clear_checkpoint(&self, id: LeaseId) -> Option<()> {
        let term = self.term();
        let submitted = self.submit_internal(Command::LeaseRenewed(id), Source::Leader);
        wait_for_result(submitted).await.ok()?;
        self.cluster.mixed.lease_checkpoints.note_cleared(&self.state.borrow().leases, id, term);
        Some(())
    }
}
