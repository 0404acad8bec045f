//! Decides who may talk to this member, before any Raft message is exchanged.
//!
//! Raft acts on every message that it gets, so one message from a member of another cluster or
//! history could depose the leader or overwrite the log. This module has both sides of the
//! handshake that keeps such a process out and tells it why. It also has the query, by which a
//! starting member asks a running one about its cluster.

use std::rc::Rc;

use bytes::Bytes;
use ringbolt_io::{Io, error_text};

use super::claim::Claim;
use super::connection::Connection;
use super::etcd::NoInfo;
use super::format::encode;
use super::frame::{Frame, Hello, Info, Refusal};
use super::link::Lane;
use super::modes;
use super::network::{Event, Local, Network, Verdict};
use super::standing::Standing;
use super::transport::{Greeting, Incoming};
use crate::advice::{PASS_TCP, outdated};
use crate::limits::{MEMBERS_MAX, PEER_CONNECT_TIMEOUT, PEER_HANDSHAKES_MAX};
use crate::types::MemberId;

/// etcd's error for a peer of another cluster.
pub(super) const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// Why a peer gave no answer.
#[derive(Clone, Debug)]
pub(crate) struct Unanswered {
    /// `None` if the peer was not reached.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) text: String,
    /// The peer's description of its history, if the refusal came with one.
    claim: Option<Box<Claim>>,
    pub(crate) obstacle: Option<Obstacle>,
}

/// Why a server that was reached did not get the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Tls,
    /// The server has answered the handshake's greeting in HTTP.
    Http,
}

impl From<String> for Unanswered {
    fn from(text: String) -> Unanswered {
        Unanswered { refusal: None, text, claim: None, obstacle: None }
    }
}

impl Unanswered {
    fn refused(refusal: Refusal, text: String, claim: Option<Claim>) -> Unanswered {
        Unanswered { refusal: Some(refusal), claim: claim.map(Box::new), ..text.into() }
    }

    fn in_http() -> Unanswered {
        let text = format!(
            "an HTTP server answers there. If it is etcd, which cannot join a cluster of only \
             Ringbolt members, start Ringbolt there or correct the peer URL. {PASS_TCP}"
        );
        Unanswered {
            obstacle: Some(Obstacle::Http),
            refusal: Some(Refusal::Mismatch),
            ..text.into()
        }
    }

    /// Whether the peer has another cluster id: within one cluster, `Foreign` comes with a claim.
    fn is_other_cluster(&self) -> bool {
        self.refusal == Some(Refusal::Foreign) && self.claim.is_none()
    }

    pub(crate) fn is_http(&self) -> bool {
        self.obstacle == Some(Obstacle::Http)
    }
}

/// The bytes of a query, with which a program that has no `Network` can test whether a URL passes
/// this protocol through. A response in HTTP shows that it does not.
#[must_use]
pub fn query_bytes() -> Vec<u8> {
    encode_opening("default", &Frame::Query(false)).concat()
}

/// What the dialer sends first on a connection.
pub(super) fn encode_opening(keyspace: &str, request: &Frame) -> Vec<Bytes> {
    [vec![Greeting::encode(keyspace)], encode(request)].concat()
}

/// Tells a peer that this process does not have the keyspace that it asks for.
pub async fn refuse_keyspace(io: &Io, incoming: Incoming) {
    let mut connection = Connection::new(incoming.transport, incoming.received);
    let refuse = async {
        connection.skip_greeting().await?;
        connection.receive().await?;
        let text = "the peer does not have this keyspace; give every member the same --keyspace";
        connection.send(&Frame::Refusal(Refusal::Absent, text.into(), None)).await
    };
    // The dialer reports the problem, whether or not the refusal reaches it.
    let _ = io.timeout(PEER_CONNECT_TIMEOUT, refuse).await;
}

impl Local {
    fn hello(&self, to: MemberId, is_snapshot: bool, link_id: u64) -> Hello {
        let Local { identity: sender, run, mode, is_blank, .. } = *self;
        let members_version = self.members.version;
        let published = self.members.get(to).filter(|member| member.has_published());
        let to_name = published.map(|member| member.name.clone()).unwrap_or_default();
        let claim = (self.claim)();
        Hello {
            sender,
            to,
            run,
            mode,
            members_version,
            is_blank,
            is_snapshot,
            claim,
            to_name,
            link_id,
            peer_urls: self.members.peer_urls_of(sender.member_id).to_vec(),
            advertised: self.advertised.clone(),
            is_outdated: false,
        }
    }

    fn respond(&self, hello: &Hello) -> Frame {
        match self.check(hello) {
            Ok(()) => {
                Frame::Hello(self.hello(hello.sender.member_id, hello.is_snapshot, hello.link_id))
            }
            Err((refusal, text)) => {
                let is_own_cluster = hello.sender.cluster_id == self.identity.cluster_id;
                Frame::Refusal(refusal, text, is_own_cluster.then(&self.claim))
            }
        }
    }

    /// Checks a peer's hello. The history is checked before the member list, because what that list
    /// says of a peer holds only within one history.
    fn check(&self, hello: &Hello) -> Verdict {
        let judged = (self.judge)(hello);
        let (own, peer) = (self.identity, hello.sender);
        let (id, known) = (peer.member_id, self.members.get(peer.member_id));
        let (refusal, text) = if peer.cluster_id != own.cluster_id {
            let text = format!(
                "{CLUSTER_MISMATCH}: member {id} is of cluster {}, member {} of cluster {}; if \
                 these are two clusters, correct the peer URL. If they are meant to be one, start \
                 the wrong member on an empty data directory, with the --initial-cluster and \
                 --initial-cluster-token of the others",
                peer.cluster_id, own.member_id, own.cluster_id
            );
            (Refusal::Foreign, text)
        } else if matches!(judged, Err((Refusal::Foreign, _))) {
            return judged;
        } else if self.members.is_removed(id) {
            (Refusal::Removed, format!("member {id} was removed from the cluster; stop it"))
        } else if hello.to != own.member_id || id == own.member_id {
            let text = format!(
                "member {} answers at the peer URL of member {}; correct that URL with: etcdctl \
                 member update",
                own.member_id, hello.to
            );
            (Refusal::Mismatch, text)
        } else if let Err(refusal) = modes::check(self.mode, hello) {
            refusal
        } else if known.is_none()
            && (hello.members_version <= self.members.version || self.members.len() == 1)
        {
            (Refusal::Later, format!("member {id} is not known to member {}", own.member_id))
        } else {
            return judged;
        };
        Err((refusal, text))
    }
}

/// Refuses a peer of a release before 0.5.0. It only logs a `Mismatch`, whereas other refusals
/// would make it act on its data.
fn refuse_outdated(local: Option<&Local>, hello: &Hello) -> Verdict {
    // The hello may still show that this process is a member of the peer's cluster, and is about to
    // serve an empty store by itself.
    let _ = local.map(|local| (local.judge)(hello));
    Err((Refusal::Mismatch, outdated(hello.sender.member_id)))
}

impl Network {
    /// Serves a connection from the peer port in a task of its own.
    pub fn accept(self: &Rc<Self>, incoming: Incoming) {
        let (network, permit) = (self.clone(), self.handshakes.clone());
        if Rc::strong_count(&permit) > PEER_HANDSHAKES_MAX {
            return;
        }
        self.spawn("peer-handshake", async move {
            let Incoming { transport, received, from } = incoming;
            if let Err(error) = network.answer(Connection::new(transport, received)).await
                && network.should_warn(&error)
            {
                tracing::warn!("remote-addr" = from, error, "rejected a peer connection");
            }
            drop(permit);
        });
    }

    async fn answer(self: &Rc<Self>, mut connection: Connection) -> Result<(), String> {
        let (since, time_max) = (self.io.now(), self.timeouts.get().connect());
        let request = self.io.timeout(time_max, async {
            connection.skip_greeting().await?;
            connection.receive().await.map_err(|error| {
                format!("no valid handshake ({error}); let only members reach the peer port")
            })
        });
        let Some(request) = request.await.transpose()? else { return Ok(()) };
        let verdict = match &request {
            Frame::Hello(hello) if hello.is_outdated => {
                refuse_outdated(self.local.borrow().as_ref(), hello)
            }
            Frame::Hello(_) if self.peers.borrow().len() > 4 * MEMBERS_MAX => {
                return Err("too many unknown peers".into());
            }
            Frame::Hello(hello) if !self.is_paused.get() => self.check_dialer(hello).await,
            _ => Ok(()),
        };
        let response = match verdict {
            // Probing the dialer's URL took so long that the dialer has given up. It is now
            // recorded as checked, so its next hello is answered without a probe.
            Ok(()) if self.io.now().since(since) >= time_max => return Ok(()),
            Ok(()) => self.response_to(&request)?,
            Err((refusal, text)) => Frame::Refusal(refusal, text, None),
        };
        if self.io.timeout(time_max, connection.send(&response)).await.transpose()?.is_none() {
            return Ok(());
        }
        match (request, response) {
            (Frame::Hello(hello), Frame::Hello(_)) => {
                connection.establish();
                let peer = hello.sender.member_id;
                if hello.is_snapshot {
                    *self.offer.borrow_mut() = Some((peer, connection));
                    self.on_offer.notify();
                } else {
                    self.add_link(connection, &hello, peer < hello.to);
                }
                Ok(())
            }
            (_, Frame::Attach(link_id)) => {
                connection.establish();
                if let Some((peer, link)) = self.awaiting(link_id) {
                    self.attach(peer, link, Lane::Data, connection);
                }
                Ok(())
            }
            (_, Frame::Refusal(Refusal::Later | Refusal::Absent | Refusal::Empty, ..)) => Ok(()),
            (_, Frame::Refusal(_, text, _)) => Err(text),
            _ => Ok(()),
        }
    }

    fn response_to(&self, request: &Frame) -> Result<Frame, String> {
        if self.is_paused.get() {
            return Ok(Frame::Refusal(Refusal::Later, "the peer is out of service".into(), None));
        }
        let local = self.local.borrow();
        let Some(local) = local.as_ref() else {
            let refusal = self.absence.get();
            return Ok(Frame::Refusal(refusal, "the peer is still starting".into(), None));
        };
        match request {
            Frame::Query(wants_run) => Ok(Frame::Info(Info {
                run: wants_run.then_some(local.run),
                identity: local.identity,
                is_intact: local.is_intact,
                entry_bytes_max: local.entry_bytes_max,
                members: local.members.clone(),
                claim: (local.claim)(),
                has_met_etcd: local.has_met_etcd,
                in_doubt: local.in_doubt,
                is_proxied: false,
                is_outdated: false,
            })),
            Frame::Hello(hello) => Ok(local.respond(hello)),
            Frame::Attach(link_id) => Ok(match self.awaiting(*link_id) {
                Some(_) => Frame::Attach(*link_id),
                None => Frame::Refusal(Refusal::Later, "the peer has closed the link".into(), None),
            }),
            _ => Err("the connection does not start with a handshake".into()),
        }
    }

    /// Opens a connection with `request`, and returns it with the response.
    pub(super) async fn open(
        &self,
        url: &str,
        request: &Frame,
    ) -> Result<(Connection, Frame), Unanswered> {
        let exchange = async {
            let transport = self.dialer.dial(url).await.map_err(|error| Unanswered {
                obstacle: (error.kind() == std::io::ErrorKind::InvalidData)
                    .then_some(Obstacle::Tls),
                ..error_text(&error).into()
            })?;
            let buffers = encode_opening(&self.keyspace.borrow(), request);
            // In TLS 1.3 a server rejects a certificate after the dialer's handshake has ended, so
            // a later error may still be a TLS failure.
            let is_tls = url.starts_with("https:") || url.starts_with("unixs:");
            let broken = |text: String| Unanswered {
                obstacle: is_tls.then_some(Obstacle::Tls),
                ..text.into()
            };
            transport.write(buffers).await.map_err(|error| broken(error_text(&error)))?;
            let mut connection = Connection::new(transport, Vec::new());
            match connection.receive().await {
                Ok(Frame::Refusal(kind, text, claim)) => {
                    Err(Unanswered::refused(kind, text, claim))
                }
                Ok(response) => Ok((connection, response)),
                Err(_) if connection.has_http() => Err(Unanswered::in_http()),
                Err(text) => Err(broken(text)),
            }
        };
        self.dialer.look_up(url).await;
        let response = self.io.timeout(self.timeouts.get().connect(), exchange).await;
        response.unwrap_or_else(|| Err(String::from("no answer in time").into()))
    }

    /// Asks the member at one of `urls` about its cluster.
    pub(crate) async fn query(&self, urls: &[String]) -> Result<Info, Unanswered> {
        let mut failure = Unanswered::from(String::from("no peer URL"));
        for url in urls {
            let error = match self.open(url, &Frame::Query(true)).await {
                Ok((_, Frame::Info(info))) => return Ok(info),
                Ok(_) => continue,
                Err(error) if error.is_http() && self.is_default() => {
                    match self.query_etcd(url).await {
                        Ok(info) => return Ok(info),
                        Err(NoInfo::NotReady) => {
                            Unanswered { refusal: None, text: "it is not ready".into(), ..error }
                        }
                        Err(NoInfo::Unusable(text)) => Unanswered { text, ..error },
                    }
                }
                Err(error) => error,
            };
            failure = Unanswered { text: format!("{url}: {}", error.text), ..error };
        }
        Err(failure)
    }

    /// Dials a member for a link or a snapshot, at each of its URLs in turn. Returns the URL that
    /// has answered too, and logs a failure.
    pub(crate) async fn connect(
        &self,
        peer: MemberId,
        is_snapshot: bool,
    ) -> Result<(Connection, Hello, String), Unanswered> {
        let mut failure = Unanswered::from(String::from("not a member"));
        // Try the URLs that a linked peer advertises first, if it has moved. It may need a snapshot
        // before it can serve `member update`.
        let moved =
            self.link(peer).filter(|_| !self.is_at_url(peer)).map(|it| it.advertised.clone());
        for url in [moved.unwrap_or_default(), self.urls_of(peer)].concat() {
            failure = match self.greet(&url, peer, is_snapshot).await {
                Ok((connection, hello)) => return Ok((connection, hello, url)),
                Err(unanswered) => unanswered,
            };
            if failure.is_http() && self.admits_etcd() {
                break;
            }
            let (refusal, text) = (failure.refusal, &failure.text);
            if refusal != Some(Refusal::Later) && self.should_warn(&format!("{url} {text}")) {
                let keyspace = self.keyspace.borrow().clone();
                tracing::warn!("peer-id" = %peer, url, keyspace, error = text, "cannot reach peer");
                // Start scripts wait for this line of etcd's log, and then replace the member. So
                // it is left out while another peer admits this member.
                if failure.is_other_cluster() && self.connected().is_empty() {
                    tracing::warn!(
                        "remote-peer-id" = %peer,
                        error = CLUSTER_MISMATCH,
                        "request sent was ignored by remote peer due to cluster ID mismatch"
                    );
                }
            }
        }
        Err(failure)
    }

    /// The URLs at which to dial `peer`. A keyspace other than `default` first tries the peer's
    /// URLs in `default`: it needs a quorum to copy a `member update`, and that quorum may have
    /// moved already.
    pub(super) fn urls_of(&self, peer: MemberId) -> Vec<String> {
        let (local, keyspace) = (self.local.borrow(), self.keyspace.borrow());
        let Some(own) = local.as_ref() else { return Vec::new() };
        let peers = self.peers.borrow();
        let newer = peers.get(&peer).filter(|it| it.found_at.0 > own.members.version);
        let recorded = newer.map_or(own.members.peer_urls_of(peer), |it| &it.found_at.1);
        let mut urls = recorded.to_vec();
        if *keyspace != "default"
            && let Some(reference) = &*self.siblings.reference.borrow()
        {
            let id = reference.counterpart(&keyspace, own.identity.cluster_id, peer);
            let others = reference.members.peer_urls_of(id).iter();
            urls.splice(..0, others.filter(|url| !recorded.contains(url)).cloned());
        }
        urls
    }

    /// Dials the data connection of a link. The handshake of that link has admitted the peer.
    pub(super) async fn connect_data(&self, url: &str, link_id: u64) -> Result<Connection, String> {
        let request = Frame::Attach(link_id);
        let (mut connection, response) = self.open(url, &request).await.map_err(|it| it.text)?;
        if response != request {
            return Err("an unexpected response".into());
        }
        connection.establish();
        Ok(connection)
    }

    async fn greet(
        &self,
        url: &str,
        peer: MemberId,
        is_snapshot: bool,
    ) -> Result<(Connection, Hello), Unanswered> {
        let stopped = || Unanswered::from(String::from("this member has stopped"));
        let link_id = if is_snapshot { 0 } else { self.io.random_u64() };
        let own = self.local.borrow().as_ref().map(|own| own.hello(peer, is_snapshot, link_id));
        let mut own = own.ok_or_else(stopped)?;
        // A copy sends a hello only to make the peer dial the recorded URL, which may lead here by
        // now.
        if self.is_copy() {
            own.peer_urls.clear();
        }
        let opened = self.open(url, &Frame::Hello(own)).await;
        if let Err(Unanswered { refusal: Some(refusal), claim, .. }) = &opened {
            match refusal {
                Refusal::Later | Refusal::Absent | Refusal::Empty | Refusal::Mismatch => {}
                // One peer with an outdated address must not cut this member off from the others,
                // by making it mark itself as a copy.
                Refusal::Copy if !self.connected().is_empty() || !self.is_default() => {}
                // In a mixed cluster, the list's version does not show whether the peer has missed
                // a change of this member's URL.
                Refusal::Copy if self.admits_etcd() => {}
                Refusal::Copy => self.set_standing(Standing::Copy),
                _ => self.push(peer, Event::Refused(*refusal, claim.as_deref().copied()), 0),
            }
        }
        let (mut connection, Frame::Hello(hello)) = opened? else {
            return Err(String::from("an unexpected response").into());
        };
        if hello.is_outdated {
            let text = outdated(hello.sender.member_id);
            return Err(Unanswered::refused(Refusal::Mismatch, text, None));
        }
        self.check_run(&hello).map_err(|(kind, text)| Unanswered::refused(kind, text, None))?;
        let verdict = self.local.borrow().as_ref().ok_or_else(stopped)?.respond(&hello);
        if let Frame::Refusal(refusal, text, claim) = &verdict {
            // Send the refusal although the peer has accepted, because it may not find out
            // otherwise. Of two forked logs, only the one that is further on can see the fork. And
            // a peer that has lost entries may have no dial of its own that gets this far.
            if matches!(refusal, Refusal::Foreign | Refusal::WentBack) {
                self.io.timeout(PEER_CONNECT_TIMEOUT, connection.send(&verdict)).await;
            }
            return Err(Unanswered::refused(*refusal, text.clone(), *claim));
        }
        if hello.sender.member_id != peer {
            return Err(String::from("another member answers").into());
        }
        connection.establish();
        Ok((connection, hello))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Start scripts replace a member that has another cluster id. A member that only has another
    /// history must not be mistaken for one, whatever the text of the refusal says.
    #[test]
    fn another_cluster_is_told_from_another_history() {
        let rows = [
            (Refusal::Foreign, "any text", None, true),
            (Refusal::Foreign, CLUSTER_MISMATCH, Some(Claim::default()), false),
            (Refusal::Mismatch, "members 1 and 2 differ in their fsync mode", None, false),
            (Refusal::Later, CLUSTER_MISMATCH, None, false),
        ];
        for (refusal, text, claim, expected) in rows {
            let failure = Unanswered::refused(refusal, text.into(), claim);
            assert_eq!(failure.is_other_cluster(), expected, "{failure:?}");
        }
    }
}
