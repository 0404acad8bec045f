//! Answers the requests that etcd members send to this member's peer port, as another etcd would.
//!
//! All HTTP/1 on the peer port comes here, because etcd sends lease renewals and `/version` over
//! the same connection. The ordinary routes are still answered by the server's router.

use std::rc::Rc;

use bytes::Bytes;

use super::client::{CLUSTER_FIELD, RINGBOLT_FIELD, VERSION_FIELD, check_peer, is_ringbolt};
use super::http::{CHUNKED, Head, Http, Response};
use super::link::{EtcdLink, Stream};
use super::{ETCD_VERSION, FromEtcd, HASH_PATH, wire};
use crate::limits::{
    ETCD_CONNECTIONS_MAX, ETCD_IDLE_MAX, PEER_FRAME_BYTES_MAX, PEER_HANDSHAKES_MAX,
    PEER_SILENCE_MAX, PEER_WRITE_BYTES,
};
use crate::peer::handshake::CLUSTER_MISMATCH;
use crate::peer::network::{Event, Network};
use crate::peer::transport::Incoming;
use crate::state::etcd::Dialect;
use crate::types::MemberId;

const NOT_MIXED: &str = "this cluster has only Ringbolt members, and etcd cannot join it; run \
    Ringbolt there, or take this URL out of etcd's cluster with: etcdctl member remove ID";

/// What follows the head of a request.
enum Outcome {
    Respond(Response),
    /// The connection becomes a stream of this link.
    Stream(Rc<EtcdLink>, Stream),
}

/// Why a request is refused, with the text for the log.
enum Rejection {
    Cluster(String),
    Sender(String),
    Message(String),
}

impl Network {
    /// Serves an HTTP/1 connection from the peer port in a task of its own.
    pub fn accept_etcd(self: &Rc<Self>, incoming: Incoming) {
        let (network, permit) = (self.clone(), self.etcd.connections.clone());
        let count_max = if self.admits_etcd() { ETCD_CONNECTIONS_MAX } else { PEER_HANDSHAKES_MAX };
        if Rc::strong_count(&permit) > count_max || self.io.is_near_task_limit() {
            return;
        }
        self.spawn("etcd-serve", async move {
            let http = Http::new(&network.io, incoming.transport, incoming.received);
            network.serve_etcd(http, &incoming.from).await;
            drop(permit);
        });
    }

    async fn serve_etcd(self: &Rc<Self>, mut http: Http, from: &str) {
        let mut idle_max = PEER_SILENCE_MAX;
        while let Ok(head) = http.head(std::mem::replace(&mut idle_max, ETCD_IDLE_MAX)).await {
            let outcome = self.route(&head, &mut http).await.unwrap_or_else(|rejection| {
                let (status, text, error) = match &rejection {
                    // etcd reports the cause in its own log only for this exact text.
                    Rejection::Cluster(error) => (412, CLUSTER_MISMATCH, error),
                    Rejection::Sender(error) => (412, error.as_str(), error),
                    Rejection::Message(error) => (400, error.as_str(), error),
                };
                if self.should_warn(error) {
                    tracing::warn!("remote-addr" = from, error, "rejected an etcd peer");
                }
                Outcome::Respond(Response::new(status, text.to_owned()))
            });
            let mut fields = format!("{VERSION_FIELD}: {ETCD_VERSION}\r\n");
            // The route `/members` sets these two header fields itself.
            if head.path != "/members" {
                fields += &format!("{RINGBOLT_FIELD}: 1\r\n");
                if let Some(own) = self.local.borrow().as_ref() {
                    fields += &format!("{CLUSTER_FIELD}: {:x}\r\n", own.identity.cluster_id.0);
                }
            }
            let response = match outcome {
                Outcome::Respond(response) => response,
                Outcome::Stream(link, which) => {
                    let head = format!("HTTP/1.1 200 OK\r\n{fields}{CHUNKED}\r\n");
                    if http.send(vec![head.into()]).await.is_ok() {
                        link.attach(which, http.transport, self.io.now());
                    }
                    return;
                }
            };
            // Read the rest of the body. Unread bytes would turn the close into a TCP reset, which
            // can overtake the response.
            self.io.timeout(PEER_SILENCE_MAX, http.skip_body()).await;
            let is_last = !http.is_idle()
                || !self.admits_etcd()
                || head.field("Connection").eq_ignore_ascii_case("close");
            fields += if is_last { "Connection: close\r\n" } else { "" };
            if http.respond(response, &fields).await.is_err() || is_last {
                return;
            }
        }
    }

    async fn route(self: &Rc<Self>, head: &Head, http: &mut Http) -> Result<Outcome, Rejection> {
        let respond = |status| Ok(Outcome::Respond(Response::new(status, Bytes::new())));
        let is_raft = head.path.starts_with("/raft") && head.path != "/raft/probing";
        let host = self.etcd.host.borrow().as_ref().and_then(std::rc::Weak::upgrade);
        if self.local.borrow().is_none() || (is_raft && is_ringbolt(head)) {
            return respond(503);
        }
        let is_comparison =
            head.path == HASH_PATH && is_ringbolt(head) && self.check_sender(head).is_ok();
        if head.method == "GET" && !is_raft && !is_comparison {
            let routes = self.etcd.routes.borrow().clone();
            let Some(routes) = routes else { return respond(503) };
            return Ok(Outcome::Respond(routes(head.path.clone()).await));
        }
        let Some(host) = host else {
            report_stranger(self, head, http).await;
            return Err(Rejection::Sender(NOT_MIXED.to_owned()));
        };
        if is_raft {
            let (peer, dialect) = self.check_sender(head)?;
            let stream = head.path.strip_prefix("/raft/stream/").filter(|_| head.method == "GET");
            if self.local.borrow().as_ref().is_some_and(|own| own.members.is_removed(peer)) {
                return respond(if stream.is_some() { 410 } else { 403 });
            }
            if let Some(stream) = stream {
                let is_message = stream.starts_with("message/");
                let which = if is_message { Stream::Outbound } else { Stream::Unused };
                return self
                    .meet(peer, dialect)
                    .map_or(respond(503), |it| Ok(Outcome::Stream(it, which)));
            }
            if self.meet(peer, dialect).is_none() {
                return respond(503);
            }
            if head.path == "/raft" {
                self.wait_for_inbox().await;
                let message = http.body(PEER_FRAME_BYTES_MAX).await;
                let taken = message.and_then(|message| self.take_message(peer, &message));
                let invalid =
                    |error| format!("an invalid message from {peer} ({error}) is dropped");
                return taken.map_err(invalid).map_err(Rejection::Message).and(respond(204));
            }
        }
        // Never 404, which tells etcd that a lease is gone.
        host.answer(head, http).await.map_or(respond(405), |it| Ok(Outcome::Respond(it)))
    }

    /// Checks the header fields of a request of etcd's Raft transport, and returns the sending
    /// member and its dialect. That member need not be known here yet.
    fn check_sender(&self, head: &Head) -> Result<(MemberId, Dialect), Rejection> {
        let own = self.local.borrow().as_ref().map(|own| own.identity).unwrap_or_default();
        let is_foreign = head.id(CLUSTER_FIELD).is_some_and(|id| id != own.cluster_id.0);
        let kind = if is_foreign { Rejection::Cluster } else { Rejection::Sender };
        let dialect = check_peer(head, own.cluster_id).map_err(kind)?;
        let peer = head.id("X-Server-From").filter(|id| ![0, own.member_id.0].contains(id));
        match (peer, head.id("X-Raft-To").filter(|to| *to != own.member_id.0)) {
            (Some(peer), None) => Ok((MemberId(peer), dialect)),
            (Some(_), Some(to)) => Err(Rejection::Sender(format!(
                "member {} answers at the peer URL of member {}; correct that URL with: \
                     etcdctl member update",
                own.member_id,
                MemberId(to)
            ))),
            (None, _) => {
                Err(Rejection::Sender("it names no other member as its sender".to_owned()))
            }
        }
    }
}

/// Tells the replica of an etcd that takes this process for a member of its cluster.
async fn report_stranger(network: &Network, head: &Head, http: &mut Http) -> Option<()> {
    let own = network.local.borrow().as_ref()?.identity;
    let is_same_cluster = head.id(CLUSTER_FIELD) == Some(own.cluster_id.0);
    let peer = MemberId(head.id("X-Server-From").filter(|_| is_same_cluster)?);
    let leads = head.path == "/raft" && {
        let posted =
            wire::decode(&http.body(PEER_WRITE_BYTES).await.ok()?, peer, Dialect::default());
        let Ok(Some(FromEtcd::Raft(message))) = posted else { return None };
        message.kind.is_from_leader() && message.to == own.member_id.0
    };
    network.push(peer, Event::Etcd(FromEtcd::Stranger { leads }), 0);
    Some(())
}
