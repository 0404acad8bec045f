//! Serves lease renewals and TTL requests on any member.
//!
//! Only the leader's `lessor` knows the deadlines. So a follower passes each request on to the
//! leader, and retries it if the leader changes. On the leader, this module waits for the
//! `ReadIndex` that the lessor requires before it answers.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};

use crate::error::{Error, Reason};
use crate::limits::LEASE_REQUESTS_MAX;
use crate::paged_set::PagedSet;
use crate::peer::Protocol;
use crate::peer::frame::Frame;
use crate::replica::Replica;
use crate::replica::lessor::{Answer, Question};
use crate::replica::read_index::Wait;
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
            || self.may_have_checkpoint(id)
        {
            return None;
        }
        let mut lessor = self.lessor.borrow_mut();
        let request =
            lessor.accept(Question::new(id, true), self.view.get(), &self.state.borrow())?;
        assert!(!request.must_confirm, "LE2: a sole voter is its own quorum");
        match lessor.answer(request)? {
            Answer::Seconds(ttl_s) => Some(ttl_s),
            Answer::Expired { .. } => None,
        }
    }

    /// The response to `LeaseTimeToLive`. The lease's keys, which may be many, are returned
    /// separately.
    ///
    /// # Errors
    /// As `lease_renew`.
    pub async fn lease_time_to_live(
        &self,
        request: &LeaseTimeToLiveRequest,
    ) -> Result<(LeaseTimeToLiveResponse, PagedSet<Bytes>), Error> {
        self.lifecycle.check()?;
        // The granted TTL and the keys come from this member's state, which catches up meanwhile.
        let barrier = (!self.view.get().is_leader).then(|| self.wait_for_index(Wait::UntilApplied));
        let remaining_s = self.ask_lessor(LeaseId(request.id), false).await?;
        if let Some(barrier) = barrier {
            barrier.await?;
        } else if self.lessor.borrow().term().is_none() {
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
    pub fn lease_list(&self) -> read::LeaseIds {
        read::lease_leases(&self.state.borrow(), self.lessor.borrow().deadlines())
    }

    /// Renews a lease or reads its remaining seconds, on whichever member leads.
    async fn ask_lessor(&self, id: LeaseId, renews: bool) -> Result<i64, Error> {
        self.lifecycle.check()?;
        if self.view.get().sole_voter
            && let Some(seconds) = self.ask_own_lessor(Question::new(id, renews)).await
        {
            return Ok(seconds);
        }
        let attempts = Box::pin(async {
            loop {
                self.lifecycle.check()?;
                let seconds = match self.view.get().is_leader {
                    true => self.ask_own_lessor(Question::new(id, renews)).await,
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

    /// Has this member's own lessor answer a request. `None` if this member is not the leader
    /// throughout.
    pub(super) async fn ask_own_lessor(&self, question: Question) -> Option<i64> {
        let Question { id, renews, .. } = question;
        let Replica { lessor, view, state, .. } = self;
        let request = lessor.borrow_mut().accept(question, view.get(), &state.borrow())?;
        if request.must_confirm {
            self.wait_for_index(Wait::Briefly).await.ok()?;
            if lessor.borrow().must_await_log(request, view.get(), &state.borrow()) {
                self.read_index().await.ok()?;
            }
        }
        if renews && lessor.borrow().still_leads(request) && self.may_have_checkpoint(id) {
            Box::pin(self.clear_checkpoint(id)).await?;
        }
        let answer = lessor.borrow_mut().answer(request)?;
        match answer {
            Answer::Seconds(seconds) => Some(seconds),
            Answer::Expired { revoked } => {
                revoked.await;
                lessor.borrow().still_leads(request).then_some(0)
            }
        }
    }

    /// Sends a lease request to the leader, and repeats it after each election timeout. A late
    /// response to any of the copies counts. `None` if the caller should try again.
    async fn ask_leader(&self, lease: LeaseId, renews: bool) -> Option<i64> {
        let view = self.view.get();
        let confirms = self.config.cluster.has_shortcuts && !view.is_recovering;
        let (leader, term) = (MemberId(view.leader), confirms.then_some(view.term));
        if self.cluster.network.protocol(leader) == Protocol::Etcd {
            return Box::pin(self.ask_etcd_lessor(leader, lease, renews)).await;
        }
        let request = self.next_request();
        let mut response = self.lessor.borrow_mut().expect_response(request)?;
        let frame = || Frame::LeaseRequest { request, lease, renews, term };
        while self.cluster.network.send(leader, &frame()) {
            // A change of the leader or of the link drops the promise, which ends this wait with
            // `None`.
            let answer = self.io.timeout(self.config.election_timeout(), &mut response).await;
            if let Some(seconds) = answer {
                return seconds?;
            }
        }
        self.lessor.borrow_mut().take_asker(request);
        None
    }

    pub(super) fn serve_lease_request(&self, to: MemberId, request: u64, question: Question) {
        let Some(run) = self.cluster.histories.borrow().run_of(to) else { return };
        let permit = self.cluster.lease_tasks.clone();
        if Rc::strong_count(&permit) > LEASE_REQUESTS_MAX || self.io.is_near_task_limit() {
            self.cluster.network.reply(to, run, &Frame::LeaseResponse(request, None));
            return;
        }
        self.spawn("peer-lease", |replica| async move {
            let seconds = replica.ask_own_lessor(question).await;
            replica.cluster.network.reply(to, run, &Frame::LeaseResponse(request, seconds));
            drop(permit);
        });
    }
}

/// Waits until no entry is partly applied, because the keys of a lease would then show only some of
/// its changes.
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
