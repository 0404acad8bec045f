//! The requests that this member sends to etcd members. etcd sends its Raft messages in the
//! response to a long-lived request, so this member has to keep such a stream open to each of them.
//! The other requests post a single message, upload a snapshot, or ask etcd a question.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringbolt_io::error_text;
use serde_json::Value;

use super::ETCD_VERSION;
use super::http::{CHUNKED, Head, Http, Response};
use crate::advice::PASS_TCP;
use crate::limits::{ETCD_BODY_BYTES_MAX, ETCD_REQUESTS_MAX, PEER_REDIAL_MIN, PEER_SILENCE_MAX};
use crate::peer::claim::Claim;
use crate::peer::frame::{Info, Refusal};
use crate::peer::handshake::CLUSTER_MISMATCH;
use crate::peer::network::{Event, Network};
use crate::state::etcd::members::parse_member;
use crate::state::etcd::{Dialect, derived_version};
use crate::state::{Members, Origin};
use crate::types::{ClusterId, MemberId, Term};
use crate::wal::Identity;

/// Marks this member's requests and responses, so that no Ringbolt member takes it for etcd.
pub const RINGBOLT_FIELD: &str = "X-Ringbolt";
pub(super) const CLUSTER_FIELD: &str = "X-Etcd-Cluster-ID";
pub(super) const VERSION_FIELD: &str = "X-Server-Version";

/// A request with its whole body.
#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    /// The method and the path.
    pub(crate) line: String,
    /// Further lines of the head.
    pub(crate) fields: String,
    pub(crate) body: Bytes,
}

impl Request {
    pub(crate) fn new(line: &str, body: impl Into<Bytes>) -> Request {
        Request { line: line.to_owned(), fields: String::new(), body: body.into() }
    }
}

/// Why an HTTP server has not described its cluster.
pub(in crate::peer) enum NoInfo {
    /// A starting member of either kind responds with 503.
    NotReady,
    Unusable(String),
}

impl<T: Into<String>> From<T> for NoInfo {
    fn from(text: T) -> NoInfo {
        NoInfo::Unusable(text.into())
    }
}

impl Network {
    /// Dials a peer that has answered the greeting in HTTP, and reads its stream until that ends.
    /// Returns whether there was a stream.
    pub(in crate::peer) async fn follow_etcd(self: &Rc<Self>, peer: MemberId) -> bool {
        let Some(own) = self.local.borrow().as_ref().map(|own| own.identity) else { return false };
        let line = format!("GET /raft/stream/message/{:x}", own.member_id.0);
        let opened = async {
            let fields = format!("X-Raft-To: {:x}\r\n", peer.0);
            let (mut http, url) = self.dial_etcd(peer).await?;
            http.send(vec![self.request_head(&url, &line, &fields)]).await?;
            let head = http.head(PEER_SILENCE_MAX).await?;
            if head.status == 503 {
                return if is_ringbolt(&head) { Err(PASS_TCP.to_owned()) } else { Ok(None) };
            }
            let dialect = check_peer(&head, own.cluster_id)?;
            match head.status {
                200 => return Ok(self.meet(peer, dialect).map(|link| (link, http))),
                // etcd has not applied the addition of this member yet. It refuses a stream, but
                // accepts posted messages.
                404 => drop(self.meet(peer, dialect)),
                410 => self.push(peer, Event::Refused(Refusal::Removed, None), 0),
                status => return Err(failure(status, &http.body(1024).await.unwrap_or_default())),
            }
            Ok(None)
        };
        match opened.await {
            Ok(Some((link, http))) => {
                self.read_from_etcd(peer, &link, http).await;
                return true;
            }
            Err(error) if self.should_warn(&format!("{peer} {error}")) => {
                tracing::warn!("peer-id" = %peer, error, "cannot link to a peer in HTTP");
            }
            _ => {}
        }
        false
    }

    pub(super) async fn post_message(
        &self,
        peer: MemberId,
        message: Vec<u8>,
    ) -> Result<(), String> {
        let request = Request::new("POST /raft", message);
        let Response { status, body, .. } = self.ask_etcd(peer, request, PEER_SILENCE_MAX).await?;
        if status == 204 { Ok(()) } else { Err(failure(status, &body)) }
    }

    /// Sends a request of etcd's protocol, once. Its response may take `time_max` to begin.
    pub(crate) async fn ask_etcd(
        &self,
        peer: MemberId,
        request: Request,
        time_max: Duration,
    ) -> Result<Response, String> {
        // A Ringbolt peer has no etcd link. It is asked rarely, so no connection is kept for it.
        let link = self.etcd_link(peer).unwrap_or_default();
        while Rc::strong_count(&link.requests) > ETCD_REQUESTS_MAX {
            self.io.sleep(PEER_REDIAL_MIN / 4).await;
        }
        let (_permit, now) = (link.requests.clone(), self.io.now());
        let (mut http, url) = match link.take_idle(now) {
            Some(idle) => idle,
            None => self.dial_etcd(peer).await?,
        };
        let exchanged = self.exchange(&mut http, &url, request, time_max).await;
        // After a failure, drop the other idle connections too, because etcd closes them all
        // together.
        let (head, body) = exchanged.inspect_err(|_| drop(link.idle.take()))?;
        if !head.field("Connection").eq_ignore_ascii_case("close") {
            link.keep_idle(http, url, now);
        }
        Ok(Response::new(head.status, body))
    }

    /// Opens a connection, and sends the head of a `POST` whose body comes in chunks.
    pub(crate) async fn begin_upload(&self, peer: MemberId, path: &str) -> Result<Http, String> {
        let (http, url) = self.dial_etcd(peer).await?;
        http.send(vec![self.request_head(&url, &format!("POST {path}"), CHUNKED)]).await?;
        Ok(http)
    }

    async fn exchange(
        &self,
        http: &mut Http,
        url: &str,
        Request { line, fields, body }: Request,
        time_max: Duration,
    ) -> Result<(Head, Vec<u8>), String> {
        let fields = format!("{fields}Content-Length: {}\r\n", body.len());
        http.send(vec![self.request_head(url, &line, &fields), body]).await?;
        Ok((http.head(time_max).await?, http.body(ETCD_BODY_BYTES_MAX).await?))
    }

    fn request_head(&self, url: &str, line: &str, fields: &str) -> Bytes {
        let host = url.strip_prefix("http").and_then(|rest| Some(rest.split_once("://")?.1));
        let is_plain = |text: &&str| text.bytes().all(|byte| byte.is_ascii_graphic());
        let sender = self.local.borrow().as_ref().map(|own| {
            let Identity { cluster_id, member_id } = own.identity;
            let urls = own.members.get(member_id).into_iter().flat_map(|it| &it.peer_urls);
            format!(
                "{CLUSTER_FIELD}: {:x}\r\nX-Server-From: {:x}\r\nX-PeerURLs: {}\r\n",
                cluster_id.0,
                member_id.0,
                urls.map(String::as_str).filter(is_plain).collect::<Vec<_>>().join(",")
            )
        });
        format!(
            "{line} HTTP/1.1\r\nHost: {}\r\n{}{VERSION_FIELD}: {ETCD_VERSION}\r\n\
             X-Min-Cluster-Version: 3.0.0\r\n{RINGBOLT_FIELD}: 1\r\n{fields}\r\n",
            host.filter(is_plain).unwrap_or("localhost"),
            sender.unwrap_or_default()
        )
        .into()
    }

    async fn dial_etcd(&self, peer: MemberId) -> Result<(Http, String), String> {
        let member = self.local.borrow().as_ref().and_then(|own| own.members.get(peer).cloned());
        let mut failure = String::from("not a member");
        for url in member.map(|member| member.peer_urls).unwrap_or_default() {
            match self.dial_http(&url).await {
                Ok(http) => return Ok((http, url)),
                Err(error) => failure = format!("{url}: {error}"),
            }
        }
        Err(failure)
    }

    async fn dial_http(&self, url: &str) -> Result<Http, String> {
        self.dialer.look_up(url).await;
        let dialed = self.io.timeout(self.timeouts.get().connect(), self.dialer.dial(url)).await;
        let transport = dialed.ok_or("no answer in time")?.map_err(|error| error_text(&error))?;
        Ok(Http::new(&self.io, transport, Vec::new()))
    }

    async fn get_json(&self, url: &str, path: &str) -> Result<(Head, Value), NoInfo> {
        let (mut http, request) = (self.dial_http(url).await?, format!("GET {path}"));
        let request = Request::new(&request, Bytes::new());
        let (head, body) = self.exchange(&mut http, url, request, PEER_SILENCE_MAX).await?;
        if head.status == 503 {
            return Err(NoInfo::NotReady);
        }
        let json = serde_json::from_slice(&body).ok().filter(|_| head.status == 200);
        let not_etcd = || format!("an HTTP server that is not etcd answers {path} there");
        Ok((head, json.ok_or_else(not_etcd)?))
    }

    /// Asks the etcd at `url` about its cluster, for a member that wants to join it.
    pub(in crate::peer) async fn query_etcd(&self, url: &str) -> Result<Info, NoInfo> {
        let (_, versions) = self.get_json(url, "/version").await?;
        Dialect::of_release(versions["etcdserver"].as_str().unwrap_or_default())?;
        if versions["etcdcluster"].as_str().is_some_and(|it| it.starts_with("3.5")) {
            return Err("its cluster has version 3.5; upgrade every member to etcd 3.6".into());
        }
        let (head, listed) = self.get_json(url, "/members").await?;
        let listed = listed.as_array().into_iter().flatten();
        let members = listed.map(|member| parse_member(member.to_string().as_bytes()));
        let mut members = Members::of(members.collect::<Result<Vec<_>, _>>()?);
        members.version = derived_version(&members);
        members.validate()?;
        let cluster_id = ClusterId(head.id(CLUSTER_FIELD).ok_or("it names no cluster")?);
        let own = members.iter().find(|member| member.peer_urls.iter().any(|it| it == url));
        Ok(Info {
            identity: Identity { cluster_id, member_id: own.map(|it| it.id).unwrap_or_default() },
            run: None,
            is_intact: true,
            entry_bytes_max: 0,
            claim: Claim { origin: Origin::Conversion(Term(0)), ..Claim::default() },
            members,
            has_met_etcd: Some(true),
            in_doubt: None,
            is_proxied: is_ringbolt(&head),
            is_outdated: false,
        })
    }
}

/// Whether an etcd other than `member` answers at one of `urls`. etcd does not tell its id, so this
/// asks for a stream in the name of `member`, without a recipient. etcd refuses that with 412 only
/// if `member` is one of its peers, and so not itself.
pub(crate) async fn is_other_etcd(network: &Network, member: Identity, urls: &[String]) -> bool {
    let request = Request {
        line: format!("GET /raft/stream/message/{:x}", member.member_id.0),
        fields: format!("{CLUSTER_FIELD}: {:x}\r\n", member.cluster_id.0),
        body: Bytes::new(),
    };
    for url in urls {
        let Ok(mut http) = network.dial_http(url).await else { continue };
        let answer = network.exchange(&mut http, url, request, PEER_SILENCE_MAX).await;
        return answer.is_ok_and(|(head, _)| head.status == 412 && !is_ringbolt(&head));
    }
    false
}

pub(super) fn is_ringbolt(head: &Head) -> bool {
    !head.field(RINGBOLT_FIELD).is_empty()
}

/// Checks the fields with which etcd's Raft transport identifies itself.
pub(super) fn check_peer(head: &Head, own: ClusterId) -> Result<Dialect, String> {
    let Some(cluster) = head.id(CLUSTER_FIELD).map(ClusterId) else {
        return Err("it speaks HTTP, but is no member of an etcd cluster; correct the URL".into());
    };
    if cluster != own {
        return Err(format!(
            "{CLUSTER_MISMATCH}: it is of cluster {cluster}, this member of cluster {own}; \
             correct the peer URL with: etcdctl member update"
        ));
    }
    Dialect::of_release(head.field(VERSION_FIELD))
}

/// The text for a response that is not the expected one.
pub(crate) fn failure(status: u16, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(200)]);
    format!("etcd responded with status {status} ({})", text.trim().escape_debug())
}
