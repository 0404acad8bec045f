//! Tells a member from a copy of its data directory: the member is the process that answers at its
//! recorded peer URL.
//!
//! ```text
//! Unknown ──► Unconfirmed ── its probe or a peer arrives ──► Member
//!                  │                                         ▲  │ its URL has changed, and
//!                  │ another run answers   the same arrival  │  ▼ another run answers there
//!                  └───────────────────────────────────────► Copy
//! ```
//!
//! Only `default` probes, and the other keyspaces take its result.
//!
//! Invariants:
//! - S1 A copy has no link, and dials no peer.
//! - S2 A run gets its first link to a peer only if that peer has dialed it, or if it is known to
//!   answer at the URL that the newer of their member lists records.
//! - S3 An open link is never replaced by one to another run.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;

use ringbolt_io::MonoTime;
use ringbolt_io::local::Notify;
use ringbolt_io::planted::{self, Planted};

use super::frame::{Frame, Hello, Refusal};
use super::loss::LinkEnd;
use super::network::{Local, Network, Verdict};
use crate::limits::{PEER_CONNECT_TIMEOUT, SECOND_RUNS_MAX};
use crate::wal::Identity;

/// Whether this process is the member whose data it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It has not probed yet.
    #[default]
    Unknown,
    /// No run of the member is known to answer at its URL.
    Unconfirmed,
    Member,
    /// Another run has answered there, and this one has not since.
    Copy,
}

/// The standing of one keyspace's process, and its evidence.
#[derive(Default)]
pub(crate) struct Presence {
    standing: Cell<Standing>,
    /// The version of the member list by which this process was last reached, and its URLs then.
    reached: RefCell<(u64, Vec<String>)>,
    /// The random number in this process's probes.
    token: OnceCell<u64>,
    has_probe_arrived: Cell<bool>,
    /// Wakes the task that probes, when the standing or the member list has changed.
    pub(crate) changed: Notify,
}

/// The runs of a peer that have greeted this member while another run had the link.
#[derive(Default)]
pub(super) struct SecondRuns(VecDeque<SecondRun>);

struct SecondRun {
    run: u64,
    since: MonoTime,
    /// Whether the link went on answering, so that this run is not the linked one's successor.
    is_concurrent: bool,
}

impl SecondRuns {
    /// Notes a hello of `run`, beside a link that has last received bytes at `last_received`.
    fn note(&mut self, run: u64, now: MonoTime, last_received: MonoTime) {
        if let Some(known) = self.0.iter_mut().find(|known| known.run == run) {
            known.is_concurrent |= last_received > known.since + PEER_CONNECT_TIMEOUT;
        } else {
            self.0.truncate(SECOND_RUNS_MAX - 1);
            self.0.push_front(SecondRun { run, since: now, is_concurrent: false });
        }
    }

    fn is_concurrent(&self, run: u64) -> bool {
        self.0.iter().any(|known| known.run == run && known.is_concurrent)
    }
}

impl Local {
    /// The peer URLs that the member list records for this member.
    pub(crate) fn peer_urls(&self) -> Vec<String> {
        self.members.peer_urls_of(self.identity.member_id).to_vec()
    }
}

impl Network {
    pub(crate) fn standing(&self) -> Standing {
        match planted::is(Planted::SecondRunAdmitted) {
            true => Standing::Member,
            false => self.presence.standing.get(),
        }
    }

    /// Takes a finding. `Unconfirmed` is no evidence, so it replaces none.
    pub(crate) fn learn_standing(&self, found: Standing) {
        let known = self.presence.standing.get();
        if found == known || (found == Standing::Unconfirmed && known != Standing::Unknown) {
            return;
        }
        self.presence.standing.set(found);
        self.presence.changed.notify();
        if self.standing() == Standing::Copy {
            for peer in self.connected() {
                let error = "another process answers at this member's peer URL";
                self.disconnect(peer, LinkEnd::Rejected, error);
            }
            self.etcd_peers().into_iter().for_each(|peer| self.forget_etcd(peer));
        }
    }

    /// This process answers at the URL that the member list of this `version` has for it.
    pub(crate) fn confirm(&self, version: u64, known_urls: Vec<String>) {
        self.presence.reached.replace((version, known_urls));
        self.learn_standing(Standing::Member);
    }

    /// Whether this process was reached at `urls`, or by a member list of at least `version`.
    pub(crate) fn is_confirmed(&self, version: u64, urls: &[String]) -> bool {
        let reached = self.presence.reached.borrow();
        self.standing() == Standing::Member && (reached.0 >= version || reached.1 == urls)
    }

    /// Finds out which run of the member `own` answers at `urls`. One call at a time.
    pub(crate) async fn probe(&self, own: Identity, urls: &[String]) -> Standing {
        let token = *self.presence.token.get_or_init(|| self.io.random_u64());
        let mut found = Standing::Unconfirmed;
        for url in urls {
            let answering = match self.open(url, &Frame::Query(Some(token))).await {
                Ok((_, Frame::Info(info))) => Some(info.identity),
                Err(error) if error.is_http() => self.probe_http(url, token).await,
                _ => None,
            };
            if self.presence.has_probe_arrived.take() {
                found = Standing::Member;
            } else if answering == Some(own) {
                return Standing::Copy;
            }
        }
        found
    }

    pub(super) fn receive_probe(&self, token: u64) {
        if self.presence.token.get() == Some(&token) {
            self.presence.has_probe_arrived.set(true);
        }
    }

    /// Checks S1 to S3 for a peer that has dialed, before its claim can have any effect. The hello
    /// also shows where this process answers, so two members that cannot reach their own URLs
    /// confirm each other.
    pub(super) fn check_dialer(&self, local: &Local, hello: &Hello) -> Verdict {
        let (own, id, members) = (local.identity, hello.sender.member_id, &local.members);
        if hello.sender.cluster_id != own.cluster_id || hello.to != own.member_id {
            return Ok(());
        }
        let is_copy = || self.standing() == Standing::Copy;
        if hello.members_version >= members.version
            && (!is_copy() || (local.claim)().agrees_with(&hello.claim.unwrap_or_default()))
        {
            self.confirm(hello.members_version, local.peer_urls());
        }
        if is_copy() {
            let text = format!("a copy of member {} answers there; see its log", own.member_id);
            return Err((Refusal::Mismatch, text));
        }
        // Neither gets a link, and what follows from their hellos holds for a copy too.
        if members.is_removed(id) || members.len() <= 1 {
            return Ok(());
        }
        self.check_run(hello)?;
        let peers = self.peers.borrow();
        let is_at_url = hello.peer_urls.as_ref().is_none_or(|urls| {
            let is_recorded = |url| members.peer_urls_of(id).contains(url);
            urls.iter().any(|url| hello.members_version > members.version || is_recorded(url))
        });
        match peers.get(&id) {
            Some(peer) if peer.run == hello.run => Ok(()),
            Some(peer) if peer.second_runs.is_concurrent(hello.run) => Err(two_runs(hello)),
            _ if is_at_url => Ok(()),
            _ if hello.peer_urls.as_ref().is_some_and(Vec::is_empty) => {
                Err((Refusal::Later, format!("member {id} does not answer at its peer URL")))
            }
            _ => {
                let urls = members.peer_urls_of(id).join(",");
                Err((
                    Refusal::Mismatch,
                    format!("member {id} now has the peer URL {urls}; run it only there"),
                ))
            }
        }
    }

    /// Checks S3. The link of a process that has died closes by itself.
    pub(super) fn check_run(&self, hello: &Hello) -> Verdict {
        let mut peers = self.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&hello.sender.member_id) else { return Ok(()) };
        let other = peer.link.as_ref().filter(|link| link.run != hello.run);
        let Some(link) = other.filter(|_| !planted::is(Planted::SecondRunAdmitted)) else {
            return Ok(());
        };
        peer.second_runs.note(hello.run, self.io.now(), link.last_received());
        Err(match peer.second_runs.is_concurrent(hello.run) {
            true => two_runs(hello),
            false => (Refusal::Later, "the link of the previous run is still open".into()),
        })
    }
}

fn two_runs(hello: &Hello) -> (Refusal, String) {
    let id = hello.sender.member_id;
    let text = format!(
        "two processes have run as member {id} at once, and the second gets no link; stop the one \
         that runs on a copy of the data directory"
    );
    (Refusal::Mismatch, text)
}
