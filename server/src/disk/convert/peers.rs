//! Finds out whether the other members of the cluster run etcd or Ringbolt.
//!
//! A conversion must not go ahead beside an etcd that is too old for a mixed cluster. An undo must
//! not go ahead beside a running Ringbolt, whose leader would count on the entries that the undo
//! discards.
//!
//! Each peer URL gets `GET /leases`. etcd has that route for POST only and responds with 405.
//! Ringbolt responds with 404, or with 503 while it starts or converts. An etcd is then asked for
//! its release with `GET /version`.

use std::convert::identity;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ringbolt_client::http_response;
use ringbolt_connect::tls::protocol::provider;
use ringbolt_connect::tls::server_name;
use ringbolt_engine::advice::PASS_TCP;
use ringbolt_engine::peer::query_bytes;
use ringbolt_engine::state::etcd::Dialect;
use ringbolt_engine::state::{Member, Members};
use ringbolt_engine::types::MemberId;
use ringbolt_io::error_text;
use rustls::{ClientConfig, ClientConnection, RootCertStore, Stream};
use serde_json::Value;

use super::limits::{
    PEER_ATTEMPTS_MAX, PEER_DIAL_TIME_MAX, PEER_PAUSE, PEER_RESPONSE_BYTES_MAX,
    PEER_RESPONSE_TIME_MAX, PEERS_AT_ONCE_MAX,
};
use crate::cluster::discovery::connect_socket;
use crate::config::url::Url;
use crate::log;
use crate::net::socket::describe;
use crate::net::tls::Tls;

const SILENT: &str = "it accepts connections but does not respond";

/// What listens at a peer URL.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// etcd, of this release.
    Etcd(String),
    /// An HTTP server that is not etcd.
    NotEtcd,
    /// Ringbolt while it starts, or an HTTP proxy with nothing behind it.
    Unavailable,
    /// Nothing, or a proxy with nothing behind it.
    Stopped(String),
    /// A process that does not respond. etcd behaves so while it loads its data, or is paused.
    Silent,
    /// A process that does not tell what it is.
    Unknown(String),
}

/// A peer URL, and what listens there.
struct Answer {
    member: MemberId,
    /// The member's name, and the URL.
    peer: String,
    verdict: Verdict,
}

/// Checks that no member except `own` runs etcd. If this member `starts_mixed` (able to share a
/// cluster with etcd), peers may run the etcd releases that allow this, and the dialect of one of
/// them is returned.
///
/// # Errors
/// An etcd that is not allowed runs on a peer, or may run there; or an HTTP proxy would keep
/// Ringbolt members from connecting.
pub fn check_etcd(
    members: &Members,
    own: MemberId,
    tls: &Tls,
    starts_mixed: bool,
) -> Result<Option<Dialect>, String> {
    // Ask only once at first, and retry only if that is not enough to go ahead: with one etcd
    // silent, the cluster may have no quorum until this member is back.
    let mut answers = survey(members, own, Some(tls), 1);
    if decide(&answers, starts_mixed).is_err() {
        answers = survey(members, own, Some(tls), PEER_ATTEMPTS_MAX - 1);
    }
    for Answer { peer, verdict, .. } in &answers {
        let fields = |name, text: &str| vec![("peer", peer.as_str().into()), (name, text.into())];
        match verdict {
            Verdict::Etcd(version) => log::info("etcd runs on a peer", fields("version", version)),
            Verdict::NotEtcd | Verdict::Unavailable => {
                log::info("no etcd runs on a peer", fields("state", "not etcd"))
            }
            Verdict::Stopped(cause) => log::info("no etcd runs on a peer", fields("state", cause)),
            Verdict::Silent => log::warn("a peer does not respond", fields("state", SILENT)),
            Verdict::Unknown(_) => {}
        }
    }
    let dialect = decide(&answers, starts_mixed)?;
    // Ringbolt's own peer protocol cannot pass an HTTP proxy. That matters only if there is a
    // second Ringbolt member, and a peer that is down may be one.
    let others =
        answers.iter().filter(|it| !matches!(it.verdict, Verdict::Etcd(_) | Verdict::Silent));
    let others = Vec::from_iter(others.map(|answer| answer.member));
    if !others.is_empty() {
        refuse_proxy(members, &[&others[..], &[own]].concat(), tls)?;
    }
    Ok(dialect)
}

/// Checks that none of the members `ids`, on which no etcd runs, is reachable only through an HTTP
/// proxy.
fn refuse_proxy(members: &Members, ids: &[MemberId], tls: &Tls) -> Result<(), String> {
    let is_proxied = |url: &String| {
        Url::parse(url).is_ok_and(|url| exchange(&url, Some(tls), &query_bytes()).is_ok())
    };
    let all_urls = Vec::from_iter(ids.iter().map(|id| members.peer_urls_of(*id)));
    let proxied = at_once(&all_urls, |urls| urls.first().filter(|_| urls.iter().all(is_proxied)));
    // An HTTP answer from etcd is no proxy: the directory may be a copy, whose original etcd still
    // runs at this member's URL.
    let is_etcd = |url: &str| matches!(judge(url, Some(tls), 1), Verdict::Etcd(_));
    match proxied.into_iter().flatten().find(|url| !is_etcd(url)) {
        Some(url) => {
            Err(format!("a proxy answers at {url}: {PASS_TCP}. Until then, start etcd here"))
        }
        None => Ok(()),
    }
}

fn decide(answers: &[Answer], starts_mixed: bool) -> Result<Option<Dialect>, String> {
    let running = answers.iter().filter_map(|answer| match &answer.verdict {
        Verdict::Etcd(version) => Some((answer.peer.as_str(), version)),
        _ => None,
    });
    let running: Vec<_> = running.collect();
    if !starts_mixed && !running.is_empty() {
        return Err(format!(
            "etcd still runs on {}, and only a cluster of etcd 3.6 or 3.7 can have Ringbolt \
             members; stop etcd on every member, then start Ringbolt on each. Or start etcd here \
             again, and upgrade the cluster first",
            Vec::from_iter(running.iter().map(|(peer, _)| *peer)).join(", ")
        ));
    }
    let mut dialect = None;
    for (peer, version) in &running {
        let refused = |cause| format!("cannot convert beside {peer}: {cause}");
        dialect = Some(Dialect::of_release(version).map_err(refused)?);
    }
    // If another etcd answers, one silent member is tolerated, so that a paused etcd does not block
    // the move. Its release is checked when it connects.
    let silent = answers.iter().find(|answer| answer.verdict == Verdict::Silent);
    let excused = silent.filter(|_| !running.is_empty()).map(|answer| answer.member);
    let unknown = answers.iter().filter_map(|Answer { member, peer, verdict }| match verdict {
        Verdict::Silent if Some(*member) != excused => Some(format!("{peer}: {SILENT}")),
        Verdict::Unknown(cause) => Some(format!("{peer}: {cause}")),
        _ => None,
    });
    let unknown: Vec<_> = unknown.collect();
    if !unknown.is_empty() {
        return Err(format!(
            "cannot tell whether etcd still runs on {}; start again, since an etcd that is \
             starting does not respond yet. If this lasts, stop the process that listens there, or \
             correct the peer TLS flags",
            unknown.join("; nor on ")
        ));
    }
    Ok(dialect)
}

/// Checks that no member except `own` runs Ringbolt, whose leader would count on the entries that
/// an undo discards. An undo has no TLS settings, so it cannot tell what listens at a TLS URL.
///
/// # Errors
/// Ringbolt runs on one of them, or may and `allows_unknown` is not set.
pub fn refuse_running_ringbolt(
    members: &Members,
    own: MemberId,
    allows_unknown: bool,
) -> Result<(), String> {
    let is_running = |Answer { peer, verdict, .. }| match verdict {
        Verdict::NotEtcd | Verdict::Unavailable => Some(peer),
        Verdict::Silent | Verdict::Unknown(_) if !allows_unknown => Some(peer),
        _ => None,
    };
    let answers = survey(members, own, None, PEER_ATTEMPTS_MAX);
    let running: Vec<_> = answers.into_iter().filter_map(is_running).collect();
    if running.is_empty() {
        return Ok(());
    }
    Err(format!(
        "a server still runs on {}; stop all members, undo each, and only then start etcd",
        running.join(", ")
    ))
}

/// How many voters except `own` have a running server, from those that certainly have to those that
/// may have.
pub fn running_voters(members: &Members, own: MemberId) -> RangeInclusive<usize> {
    let answers = survey(members, own, None, 1);
    let count = |runs: fn(&Verdict) -> bool| {
        let has_answered = |id| answers.iter().any(|it| it.member == id && runs(&it.verdict));
        members.voters().filter(|voter| has_answered(voter.id)).count()
    };
    count(|it| matches!(it, Verdict::Etcd(_) | Verdict::NotEtcd | Verdict::Unknown(_)))
        ..=count(|it| !matches!(it, Verdict::Stopped(_)))
}

/// Asks all members except `own` at all their URLs. An unclear one is asked `attempts` times.
fn survey(members: &Members, own: MemberId, tls: Option<&Tls>, attempts: usize) -> Vec<Answer> {
    let others = members.iter().filter(|member| member.id != own);
    let urls: Vec<(&Member, &String)> =
        others.flat_map(|member| member.peer_urls.iter().map(move |url| (member, url))).collect();
    let one = |(member, url): &(&Member, &String)| {
        let name = if member.name.is_empty() { &member.id.to_string() } else { &member.name };
        Answer {
            member: member.id,
            peer: format!("{name} ({url})"),
            verdict: judge(url, tls, attempts),
        }
    };
    at_once(&urls, one)
}

/// Asks several peers side by side, because each may take until its timeout.
fn at_once<P: Sync, T: Send>(peers: &[P], ask: impl Fn(&P) -> T + Sync) -> Vec<T> {
    let mut results = Vec::new();
    for group in peers.chunks(PEERS_AT_ONCE_MAX) {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(group.iter().map(|peer| scope.spawn(|| ask(peer))));
            results.extend(threads.into_iter().map(|thread| thread.join().expect("no panic")));
        });
    }
    results
}

fn judge(url: &str, tls: Option<&Tls>, attempts: usize) -> Verdict {
    let url = match Url::parse(url) {
        Ok(url) => url,
        Err(cause) => return Verdict::Stopped(cause),
    };
    for _ in 1..attempts {
        match ask(&url, tls) {
            Verdict::Silent | Verdict::Unknown(_) => std::thread::sleep(PEER_PAUSE),
            verdict => return verdict,
        }
    }
    ask(&url, tls)
}

fn ask(url: &Url, tls: Option<&Tls>) -> Verdict {
    match get(url, tls, "/leases") {
        Ok((405, _)) => get(url, tls, "/version").map_or_else(identity, |(_, body)| release(&body)),
        Ok((404, _)) => Verdict::NotEtcd,
        Ok((502 | 503, _)) => Verdict::Unavailable,
        Ok((status, _)) => Verdict::Unknown(format!("it responds with HTTP {status}")),
        Err(verdict) => verdict,
    }
}

/// Judges the body of etcd's response to `GET /version`.
fn release(body: &[u8]) -> Verdict {
    match serde_json::from_slice::<Value>(body).unwrap_or_default()["etcdserver"].as_str() {
        Some(version) => Verdict::Etcd(version.to_owned()),
        None => Verdict::Unknown("its response to /version names no release".into()),
    }
}

fn get(url: &Url, tls: Option<&Tls>, path: &str) -> Result<(u16, Vec<u8>), Verdict> {
    let host = if url.is_unix() { "localhost" } else { &url.host };
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    exchange(url, tls, request.as_bytes())
}

/// Returns the status and the body of the response. This connects by itself, because the verdict
/// depends on how far a failed connection has come.
fn exchange(url: &Url, tls: Option<&Tls>, request: &[u8]) -> Result<(u16, Vec<u8>), Verdict> {
    let connected = connect_socket(url, PEER_DIAL_TIME_MAX, Some(PEER_RESPONSE_TIME_MAX));
    let mut socket = connected.map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => Verdict::Unknown(error_text(&error)),
        _ => Verdict::Stopped(error_text(&error)),
    })?;
    if !url.is_tls() {
        return send(&mut socket, request).map_err(|error| failure(&error, false));
    }
    let config = tls.map_or_else(without_trust, Tls::peer_client_config);
    let session = server_name(url)
        .and_then(|name| ClientConnection::new(config, name).map_err(io::Error::other));
    let mut session = session.map_err(|error| failure(&error, true))?;
    let response = send(&mut Stream::new(&mut session, &mut socket), request);
    response.map_err(|error| failure(&error, session.protocol_version().is_some()))
}

/// A TLS configuration that trusts no CA. Every handshake fails with it, but the way it fails tells
/// a TLS server from a proxy with nothing behind it.
fn without_trust() -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider().into());
    let builder = builder.with_safe_default_protocol_versions().expect("a version has a suite");
    Arc::new(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

fn send(socket: &mut (impl Read + Write), request: &[u8]) -> io::Result<(u16, Vec<u8>)> {
    socket.write_all(request)?;
    socket.flush()?;
    let (status, mut body) = http_response(BufReader::new(socket.take(PEER_RESPONSE_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    let _may_end_abruptly = body.read_to_end(&mut bytes);
    Ok((status, bytes))
}

/// What an I/O error says about the peer. `has_spoken` is true if the peer has taken part in a TLS
/// handshake.
fn failure(error: &io::Error, has_spoken: bool) -> Verdict {
    if let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        return Verdict::Unknown(describe(error));
    }
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            match has_spoken {
                true => Verdict::Unknown("it closed the TLS connection; see its log".into()),
                false => Verdict::Stopped("connection closed".into()),
            }
        }
        ErrorKind::WouldBlock | ErrorKind::TimedOut => Verdict::Silent,
        _ => Verdict::Unknown(error_text(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A port forwarder closes the connection at once if its server is stopped. An etcd that
    /// rejects this member's address closes it after the handshake.
    #[test]
    fn only_a_connection_that_is_closed_without_a_byte_counts_as_stopped() {
        let closed = ErrorKind::UnexpectedEof.into();
        assert!(matches!(failure(&closed, false), Verdict::Stopped(_)));
        assert!(matches!(failure(&closed, true), Verdict::Unknown(_)));
        assert_eq!(failure(&ErrorKind::WouldBlock.into(), false), Verdict::Silent);
    }

    #[test]
    fn the_release_is_found_behind_a_proxy_that_adds_json_fields_and_chunks() {
        let response = b"HTTP/1.1 200 OK\r\nNEL: {}\r\nTransfer-Encoding: chunked\r\n\r\n\
            6\r\n{\"etcd\r\n10\r\nserver\":\"3.7.3\"}\r\n0\r\n\r\n";
        let (_, body) = send(&mut io::Cursor::new(response.to_vec()), b"").unwrap();
        assert_eq!(release(&body), Verdict::Etcd("3.7.3".into()));
    }

    #[test]
    fn one_silent_peer_is_excused_beside_a_supported_etcd() {
        let etcd = |version| release(format!(r#"{{"etcdserver":"{version}"}}"#).as_bytes());
        let decided = |verdicts: Vec<Verdict>, starts_mixed| {
            let answer =
                |(verdict, id)| Answer { member: MemberId(id), peer: String::new(), verdict };
            decide(&Vec::from_iter(verdicts.into_iter().zip(1..).map(answer)), starts_mixed)
                .ok()
                .map(|dialect| dialect.is_some())
        };
        assert_eq!(decided(vec![Verdict::NotEtcd], true), Some(false));
        assert_eq!(decided(vec![etcd("3.7.3"), Verdict::Silent], true), Some(true));
        assert_eq!(decided(vec![etcd("3.7.3"), Verdict::Silent, Verdict::Silent], true), None);
        assert_eq!(decided(vec![Verdict::NotEtcd, Verdict::Silent], true), None);
        assert_eq!(decided(vec![etcd("3.7.3"), etcd("3.5.0")], true), None);
        assert_eq!(decided(vec![etcd("3.7.3"), release(b"404 page not found")], true), None);
        assert_eq!(decided(vec![etcd("3.7.3")], false), None);
    }
}
