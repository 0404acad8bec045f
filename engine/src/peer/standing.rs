//! Tells a member from a process that runs on a copy of its data directory.
//!
//! Both have the same ids and history, and if both were admitted, one member could vote twice. Only
//! the address tells them apart. So when a peer greets this member from a process (a *run*) that it
//! has not seen before, this member dials the URL that is recorded for that peer:
//!
//! | what answers at the URL | the process that has greeted |
//! |---|---|
//! | that same process | is admitted, and displaces any other process of that member |
//! | another process of that member | is refused, and marks its directory as a copy |
//! | a process that is still starting | tries again |
//! | anything else, or nothing | is admitted unless another process has the link; the dials go on |
//!
//! Each keyspace checks its own links. Only `default` keeps the marker file, and it tells the other
//! keyspaces.
//!
//! Invariants:
//! - ST1 A marked copy has no link. The marker is removed when a peer dials the recorded URL and
//!   reaches the copy. The copy then recovers, because it may lack what the other process has
//!   acknowledged. A member of a mixed cluster cannot recover, so only the operator removes its
//!   marker.
//! - ST2 A process that does not answer at its URL keeps its link only until a process that can
//!   take its place is found there.
//! - ST3 An open link is never replaced by a link to another process. It is closed first, so that
//!   the next process is checked against all that the previous one has acknowledged.

use ringbolt_io::planted::{self, Planted};

use super::frame::{Frame, Hello, Info, Refusal};
use super::loss::LinkEnd;
use super::network::{Event, Network, Verdict};
use crate::advice::not_at_url;
use crate::state::History;
use crate::types::MemberId;
use crate::wal::Identity;

/// Whether this process is the member whose data it has, or runs on a copy of that member's
/// directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// `default` has not checked its marker file yet.
    #[default]
    Unknown,
    Member,
    /// Another process has answered at the member's URL, and this one has not since.
    Copy,
    /// This process counted as a copy until a peer dialed the member's URL and reached this
    /// process. It is the member now.
    Adopted,
}

/// The process of a peer that has been checked, and may link without another probe of its URL.
#[derive(Clone, Copy)]
pub(super) struct Admitted {
    run: u64,
    is_at_url: bool,
}

impl Admitted {
    /// A process that has answered at the peer's recorded URL.
    pub(super) fn at_url(run: u64) -> Admitted {
        Admitted { run, is_at_url: true }
    }
}

impl Info {
    /// Whether a process that runs as `member` has sent this. The ids are derived from the flags,
    /// so a process on an empty directory has them too; it is told apart by lacking the `history`.
    pub(crate) fn is_from(&self, member: Identity, history: Option<History>) -> bool {
        self.identity == member && history.is_none_or(|it| self.claim.holds(it))
    }
}

impl Network {
    pub(crate) fn is_copy(&self) -> bool {
        self.standing.get() == Standing::Copy && !planted::is(Planted::SecondRunAdmitted)
    }

    pub(super) fn is_at_url(&self, id: MemberId) -> bool {
        self.peers.borrow().get(&id).and_then(|peer| peer.admitted).is_some_and(|it| it.is_at_url)
    }

    pub(crate) fn set_standing(&self, standing: Standing) {
        if self.standing.replace(standing) != standing {
            self.on_standing.notify();
            if standing == Standing::Adopted {
                self.push(MemberId::default(), Event::Refused(Refusal::WentBack, None), 0);
            }
        }
        if self.is_copy() {
            for peer in self.connected() {
                let error = "another process answers at this member's peer URL";
                self.disconnect(peer, LinkEnd::Rejected, error);
            }
            self.etcd_peers().into_iter().for_each(|peer| self.forget_etcd(peer));
        }
    }

    /// Checks that a peer that has dialed is the real member and not a copy (ST1 to ST3), before
    /// what it says about its history can have any effect.
    pub(super) async fn check_dialer(&self, hello: &Hello) -> Verdict {
        let id = hello.sender.member_id;
        if let Some(urls) = self.urls_to_check(hello)? {
            let mut found = self.find_run(id, &urls).await?;
            let claim = hello.claim;
            // A process that is stuck in recovery must not lock out another process with the same
            // member id, because the quorum may need that one.
            let is_stuck = |it: &mut Info| {
                it.claim.is_recovering
                    && it.claim.lacks_entries_of(&claim)
                    && !(claim.is_recovering || hello.is_copy())
                    && misses_voter(self, id)
            };
            if let Some(stuck) = found.take_if(is_stuck)
                && self.link(id).is_some_and(|link| Some(link.run) == stuck.run)
            {
                self.disconnect(id, LinkEnd::Rejected, "another run of it has its entries");
            }
            if let Some(other) = found.as_ref().filter(|it| it.run != Some(hello.run)) {
                if !other.claim.is_recovering && other.claim.lacks_entries_of(&claim) {
                    self.push(id, Event::Outrun(claim.held), 0);
                }
                let text = format!(
                    "two processes have run as member {id} at once, and only the one at {} gets a \
                     link; stop the one that runs on a copy of the data directory",
                    urls.join(",")
                );
                return Err((Refusal::Copy, text));
            }
            let is_free = self.check_run(hello);
            if let Some(found) = &found {
                if !hello.is_copy() {
                    self.peer_mut(id).found_at = (hello.members_version, urls);
                }
                if !self.prefer(id, found) && !claim.is_recovering && !hello.is_copy() {
                    let text = format!("another run of member {id} has acknowledged more entries");
                    return Err((Refusal::WentBack, text));
                }
            }
            is_free?;
            if !hello.is_copy() {
                self.peer_mut(id).admitted =
                    Some(Admitted { run: hello.run, is_at_url: found.is_some() });
            }
        }
        match hello.is_copy() {
            true => Err((Refusal::Later, "a copy links only when it is dialed".into())),
            false => self.check_run(hello),
        }
    }

    /// The URLs at which to probe for the sender of `hello`, or `None` if it needs no probe. The
    /// hello also shows that this process answers at its own URL, which may end its being a copy.
    fn urls_to_check(&self, hello: &Hello) -> Result<Option<Vec<String>>, (Refusal, String)> {
        let (local, id) = (self.local.borrow(), hello.sender.member_id);
        let dialed = Identity { member_id: hello.to, ..hello.sender };
        let Some(local) = local.as_ref().filter(|it| it.identity == dialed) else {
            return Ok(None);
        };
        let members = &local.members;
        if self.is_copy() {
            if !self.is_default()
                || self.admits_etcd()
                || hello.members_version < members.version
                || !(local.claim)().agrees_with(&hello.claim)
            {
                let text = format!("a copy of member {} answers there; see its log", hello.to);
                return Err((Refusal::Mismatch, text));
            }
            self.set_standing(Standing::Adopted);
        }
        let admitted = self.peers.borrow().get(&id).and_then(|peer| peer.admitted);
        let is_known = admitted.is_some_and(|it| it.run == hello.run) && !hello.is_copy();
        // A known process needs no second probe. A removed member gets no link anyway, nor does any
        // peer of a member that is alone, and what their hellos show is true even if they come from
        // a copy.
        if is_known || members.is_removed(id) || members.len() <= 1 {
            return Ok(None);
        }
        if hello.is_snapshot {
            return Err((Refusal::Later, "the sender of a snapshot has no link".into()));
        }
        let is_newer = hello.members_version > members.version && !hello.is_copy();
        let urls = if is_newer { hello.peer_urls.clone() } else { self.urls_of(id) };
        Ok(Some(urls).filter(|urls| !urls.is_empty()))
    }

    /// Finds the process that answers as member `id` at `urls`. An answer in HTTP proves nothing:
    /// etcd does not tell its id, and the sender of the hello may itself be behind a proxy.
    async fn find_run(
        &self,
        id: MemberId,
        urls: &[String],
    ) -> Result<Option<Info>, (Refusal, String)> {
        for url in urls.iter().filter(|_| !planted::is(Planted::SecondRunAdmitted)) {
            match (self.open(url, &Frame::Query(true)).await, &*self.local.borrow()) {
                (Ok((_, Frame::Info(info))), Some(own)) => {
                    let member = Identity { member_id: id, ..own.identity };
                    if info.is_from(member, (own.claim)().history) {
                        return Ok(Some(info));
                    }
                }
                (Err(error), _) if error.refusal == Some(Refusal::Later) => {
                    let text = format!(
                        "another process is starting at the peer URL of {id}; if the member has \
                         moved, run: etcdctl member update {id} --peer-urls=URL"
                    );
                    return Err((Refusal::Mismatch, text));
                }
                _ => {}
            }
        }
        Ok(None)
    }

    /// Closes the link of the peer `id` unless it leads to the process that was `found` at the
    /// peer's URL (ST2). Returns false if that must wait: a found process that is behind can
    /// recover only when all voters are up, and until then the quorum may need the linked one.
    fn prefer(&self, id: MemberId, found: &Info) -> bool {
        let (Some(link), Some(own)) = (self.link(id), &*self.local.borrow()) else { return true };
        if Some(link.run) == found.run {
            self.peer_mut(id).admitted = Some(Admitted::at_url(link.run));
            return true;
        }
        if !self.is_at_url(id)
            && misses_voter(self, id)
            && (found.claim.is_recovering || found.claim.lacks_entries_of(&(own.claim)()))
        {
            return false;
        }
        self.peer_mut(id).admitted = None;
        self.disconnect(id, LinkEnd::Rejected, "another process answers at its peer URL");
        true
    }

    /// Dials the URL of a linked peer again, unless the peer has been found there.
    pub(super) async fn check_linked(&self, id: MemberId) {
        let Some(link) = self.link(id).filter(|_| !self.is_at_url(id)) else { return };
        let urls = self.urls_of(id);
        match self.find_run(id, &urls).await {
            _ if link.is_closed() => {}
            Ok(Some(found)) if self.prefer(id, &found) => {}
            _ if self.is_default() && self.should_warn(&format!("away {id}")) => {
                let (urls, advice) = (urls.join(","), not_at_url(id));
                let text = "a connected peer does not answer at its peer URL";
                tracing::warn!("peer-id" = %id, "peer-urls" = urls, advice, "{text}");
            }
            _ => {}
        }
    }

    /// Refuses a hello while another process of the same member has the link (ST3). The link of a
    /// process that has died closes by itself.
    pub(super) fn check_run(&self, hello: &Hello) -> Verdict {
        match self.link(hello.sender.member_id) {
            Some(link) if link.run != hello.run && !planted::is(Planted::SecondRunAdmitted) => {
                Err((Refusal::Later, "the link of another run is still open".into()))
            }
            _ => Ok(()),
        }
    }
}

/// Whether a voter besides `peer` has no link, so that a recovery of `peer` cannot end.
fn misses_voter(network: &Network, peer: MemberId) -> bool {
    network.local.borrow().as_ref().is_some_and(|own| {
        let mut others = own.members.voters().filter(|it| it.id != own.identity.member_id);
        others.any(|it| it.id != peer && network.active_since(it.id).is_none())
    })
}
