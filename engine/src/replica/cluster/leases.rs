//! Lease requests on any member. Only the leader has deadlines, so a follower asks it.
//!
//! The leader confirms through `ReadIndex` that it still leads before it responds. Any successor is
//! then elected after the request was sent, and gives the lease a full TTL from that later time.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_io::local::receipt;
use ringbolt_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};

use crate::error::{Error, Reason};
use crate::limits::LEASE_REQUESTS_MAX;
use crate::paged_set::PagedSet;
use crate::peer::Protocol;
use crate::peer::frame::Frame;
use crate::replica::lessor::KeepAlive;
use crate::replica::read_index::Wait;
use crate::replica::{Replica, wait_for_index};
use crate::state::read;
use crate::types::{LeaseId, MemberId};

/// The pause before a lease request is tried again while the leader changes.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

impl Replica {
    /// Renews a lease and returns its TTL in seconds, or 0 if the lease is unknown or has expired.
    /// An expired lease is never renewed: as in etcd's `LeaseKeepAlive`, the call waits until the
    /// lease is revoked.
    ///
    /// # Errors
    /// `Retry(NoLeader)` or `Retry(Timeout)` if no leader responds in time, `Stop`.
    pub async fn lease_renew(&self, id: LeaseId) -> Result<i64, Error> {
        self.ask_lessor(id, true).await
    }

    /// Like `lease_renew`, if that needs no wait: on a sole voter, unless the lease has expired.
    pub(super) fn lease_renew_at_once(&self, id: LeaseId) -> Option<i64> {
        if !self.view.get().sole_voter
            || self.lifecycle.check().is_err()
            || self.cluster.mixed.lease_checkpoints.may_have(self, id)
        {
            return None;
        }
        self.lessor.borrow_mut().adopt(id, &self.state.borrow());
        match self.lessor.borrow_mut().renew(id).ok()? {
            KeepAlive::Done { ttl_s } => Some(ttl_s),
            KeepAlive::Expired { .. } => None,
        }
    }

    /// The response to `LeaseTimeToLive`. Its keys, which may be many, come apart from it.
    ///
    /// # Errors
    /// As `lease_renew`.
    pub async fn lease_time_to_live(
        &self,
        request: &LeaseTimeToLiveRequest,
    ) -> Result<(LeaseTimeToLiveResponse, PagedSet<Bytes>), Error> {
        let remaining_s = self.ask_lessor(LeaseId(request.id), false).await?;
        if self.lessor.borrow().term().is_none() {
            // The granted TTL and the keys come from this member's state.
            self.read_barrier().await?;
        }
        if request.keys {
            between_entries(self).await?;
        }
        self.state.borrow().mvcc.check_revision(0)?;
        let remaining_s = Some(remaining_s).filter(|seconds| *seconds >= 0);
        Ok(read::lease_with_remaining(&self.state.borrow(), request, remaining_s))
    }

    /// The ids for `LeaseLeases`, from this member's state.
    #[must_use]
    pub fn lease_list(&self) -> read::LeaseIds {
        read::lease_leases(&self.state.borrow(), self.lessor.borrow().all_deadlines())
    }

    /// Renews a lease or reads its remaining seconds, on whichever member leads.
    async fn ask_lessor(&self, id: LeaseId, renews: bool) -> Result<i64, Error> {
        self.lifecycle.check()?;
        if self.view.get().sole_voter
            && let Some(seconds) = self.ask_own_lessor(id, renews).await
        {
            return Ok(seconds);
        }
        let attempts = Box::pin(async {
            loop {
                self.lifecycle.check()?;
                let seconds = match self.view.get().is_leader {
                    true => self.ask_own_lessor(id, renews).await,
                    false => self.ask_leader(id, renews).await,
                };
                match seconds {
                    Some(seconds) => return Ok(seconds),
                    None => self.io.sleep(RETRY_PAUSE).await,
                }
            }
        });
        let result = self.io.timeout(self.config.request_timeout(), attempts).await;
        let reason = if self.has_leader() { Reason::Timeout } else { Reason::NoLeader };
        result.unwrap_or(Err(reason.into()))
    }

    /// `None` if this member is not the leader throughout.
    pub(super) async fn ask_own_lessor(&self, id: LeaseId, renews: bool) -> Option<i64> {
        let term = self.lessor.borrow().term()?;
        let still_leads = || (self.lessor.borrow().term() == Some(term)).then_some(());
        self.lessor.borrow_mut().adopt(id, &self.state.borrow());
        if !self.view.get().sole_voter {
            if renews {
                // The request arrived in time, however long the confirmation takes.
                self.lessor.borrow_mut().renew(id).ok()?;
            }
            wait_for_index(self, Wait::Briefly).await.ok()?;
            // A follower may be ahead, and have acknowledged the lease's grant or revocation.
            let is_current = self.view.get().applied >= self.view.get().commit;
            if !(is_current
                || renews && self.lessor.borrow().outlasts_log(id, &self.state.borrow()))
            {
                self.read_index().await.ok()?;
            }
            still_leads()?;
        }
        if !renews {
            let now = self.lease_now();
            let left = self.lessor.borrow().deadlines()?.remaining(id, now);
            return Some(left.map_or(-1, |left| i64::try_from(left.as_secs()).unwrap_or(i64::MAX)));
        }
        let checkpoints = &self.cluster.mixed.lease_checkpoints;
        if checkpoints.may_have(self, id) {
            Box::pin(checkpoints.clear(self, id)).await?;
            still_leads()?;
        }
        let keep_alive = self.lessor.borrow_mut().renew(id).ok()?;
        match keep_alive {
            KeepAlive::Done { ttl_s } => Some(ttl_s),
            KeepAlive::Expired { revoked } => {
                revoked.await;
                still_leads().map(|()| 0)
            }
        }
    }

    /// Repeats the request after each election timeout. A late response to any copy counts.
    async fn ask_leader(&self, lease: LeaseId, renews: bool) -> Option<i64> {
        let leader = MemberId(self.view.get().leader);
        if self.cluster.network.protocol(leader) == Protocol::Etcd {
            return Box::pin(self.ask_etcd_lessor(leader, lease, renews)).await;
        }
        let (request, (promise, mut response)) = (self.next_request(), receipt());
        {
            let mut waiting = self.cluster.lease_requests.borrow_mut();
            while let Some(oldest) = waiting.first_entry().filter(|it| !it.get().is_awaited()) {
                oldest.remove();
            }
            if waiting.len() >= LEASE_REQUESTS_MAX {
                return None;
            }
            waiting.insert(request, promise);
        }
        while self.cluster.network.send(leader, &Frame::LeaseRequest { request, lease, renews }) {
            // Another leader or link drops the promise.
            let answer = self.io.timeout(self.config.election_timeout(), &mut response).await;
            if let Some(seconds) = answer {
                return seconds?;
            }
        }
        self.cluster.lease_requests.borrow_mut().remove(&request);
        None
    }

    pub(super) fn serve_lease_request(
        &self,
        to: MemberId,
        request: u64,
        id: LeaseId,
        renews: bool,
    ) {
        let Some(run) = self.cluster.histories.borrow().run_of(to) else { return };
        let permit = self.cluster.lease_tasks.clone();
        if Rc::strong_count(&permit) > LEASE_REQUESTS_MAX || self.io.is_near_task_limit() {
            self.cluster.network.reply(to, run, &Frame::LeaseResponse(request, None));
            return;
        }
        self.spawn("peer-lease", |replica| async move {
            let seconds = replica.ask_own_lessor(id, renews).await;
            replica.cluster.network.reply(to, run, &Frame::LeaseResponse(request, seconds));
            drop(permit);
        });
    }
}

/// Waits until no entry has changed only some of its keys, which shows in those of a lease.
///
/// # Errors
/// `Stop`.
pub async fn between_entries(replica: &Replica) -> Result<(), Error> {
    while replica.state.borrow().open_changes() > 0 {
        replica.lifecycle.check()?;
        replica.io.yield_foreground().await;
    }
    Ok(())
}
