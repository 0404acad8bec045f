//! The peer port: tells Ringbolt's peer protocol from HTTP by a connection's first line.
//!
//! The line is peeked, not read, so that the socket can still move to the home shard of the
//! keyspace that it names. With TLS, the handshake thread has decrypted it into the session. The
//! port answers from the moment it is bound, because members that start together need each other
//! before any of them has opened.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::rc::Rc;

use bytes::Bytes;
use ringbolt_engine::peer::{Greeting, Response};
use ringbolt_io::{Detached, Io, TaskHandle, WarningLimiter};

use super::limits::{
    FIRST_LINE_BYTES_MAX, FIRST_LINE_TIME_MAX, PEEK_PAUSE_MAX, PEEK_PAUSE_MIN, UNIDENTIFIED_MAX,
    WARNING_INTERVAL,
};
use super::networks::{Message, Networks};
use crate::api::web::{Handler, Router};
use crate::codec::http::Request;
use crate::log;
use crate::net::handshake::Accepted;
use crate::net::socket::Socket;
use crate::relay::Placement;
use crate::rpc::connection::{Connection, LINGER, Protocol, linger, sniff};
use crate::rpc::{ClientInfo, ListenerContext};

const UNAVAILABLE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
/// The content type and major version with which a TLS handshake record begins (RFC 8446 §5.1).
const TLS_HANDSHAKE: [u8; 2] = [22, 3];

/// Who is at the other end of a connection.
#[derive(Debug, PartialEq, Eq)]
enum Caller {
    /// A Ringbolt member, with the name of a keyspace.
    Peer(String),
    Http1,
    Http2,
    /// A request that only a member of an etcd cluster makes.
    Etcd,
    Tls,
    Unknown,
}

/// The state that all listeners of `--listen-peer-urls` share.
pub struct PeerPort {
    io: Io,
    networks: Rc<Networks>,
    http: RefCell<Option<(ListenerContext, Placement)>>,
    /// The tasks of the connections that have not been passed on yet, oldest first.
    unidentified: RefCell<VecDeque<TaskHandle>>,
    warnings: WarningLimiter,
}

impl PeerPort {
    /// A port that passes peers to `networks` and answers HTTP with status 503.
    pub fn new(io: &Io, networks: Rc<Networks>) -> Rc<PeerPort> {
        Rc::new(PeerPort {
            io: io.clone(),
            networks,
            http: RefCell::default(),
            unidentified: RefCell::default(),
            warnings: WarningLimiter::new(),
        })
    }

    /// Serves HTTP from now on, up to the connection limit of `placement`.
    pub fn start_http(&self, context: ListenerContext, placement: Placement, router: Rc<Router>) {
        self.networks
            .set_routes(Some(Rc::new(move |target| Box::pin(get(router.clone(), target)))));
        self.http.replace(Some((context, placement)));
    }

    /// Answers new HTTP connections with status 503 again. Peers are still accepted.
    pub fn stop_http(&self) {
        self.http.take();
        self.networks.set_routes(None);
    }

    /// Whether the first bytes of a connection tell who has connected. That takes at most
    /// `FIRST_LINE_BYTES_MAX` of them.
    pub fn can_route(received: &[u8]) -> bool {
        classify(received).is_some()
    }

    /// Takes a connection. If it has a TLS session, its plaintext must satisfy `can_route`.
    pub fn accept(self: &Rc<Self>, accepted: Accepted) {
        let mut unidentified = self.unidentified.borrow_mut();
        unidentified.retain(|task| !task.is_finished());
        // At the limit, drop the oldest unidentified connection. A peer sends its greeting at once,
        // so idle connections cannot lock it out.
        if unidentified.len() >= UNIDENTIFIED_MAX
            && let Some(oldest) = unidentified.pop_front()
        {
            oldest.abort();
        }
        unidentified.push_back(self.io.spawn("peer-port", self.clone().route(accepted)));
    }

    async fn route(self: Rc<Self>, accepted: Accepted) {
        let caller = match &accepted.session {
            Some(session) => classify(session.plaintext()),
            None => identify(&self.io, &accepted.socket).await,
        };
        let client = &accepted.client;
        match caller {
            None => {}
            Some(Caller::Peer(keyspace)) => {
                let Accepted { socket, session, client } = accepted;
                let from = client.name;
                self.networks
                    .deliver(Message::Connection { keyspace, socket, session, from })
                    .await;
            }
            // etcd sends both ordinary requests and those of its peer protocol over one connection.
            // So while etcd members are admitted, every HTTP/1 connection goes to the code for
            // etcd's protocol.
            Some(Caller::Http1) if !self.networks.admits_etcd() => self.serve_http(accepted).await,
            Some(Caller::Http2) => self.serve_http(accepted).await,
            Some(Caller::Etcd | Caller::Http1) => self.networks.deliver_etcd(accepted),
            Some(Caller::Tls) => {
                let error = "this peer port is plaintext; use its http:// or unix:// URL";
                self.warn("rejected a TLS connection on the peer port", client, error);
            }
            Some(Caller::Unknown) => {
                let error = "the first line is neither a Ringbolt peer's nor HTTP; check which \
                             program at this address connects to --listen-peer-urls";
                self.warn("rejected an unknown protocol on the peer port", client, error);
            }
        }
    }

    async fn serve_http(&self, Accepted { socket, session, client }: Accepted) {
        let Ok(stream) = self.io.adopt(socket) else { return };
        let stream = Socket::new(stream, session);
        if let Some((context, placement)) = &*self.http.borrow()
            && placement.sockets() < placement.open_max
        {
            let connection = Connection::new(&self.io, stream, client, context.clone());
            return placement.local.clone().serve(&self.io, connection, || ());
        }
        if stream.write(vec![Bytes::from_static(UNAVAILABLE)]).await.is_ok() {
            linger(&self.io, &stream, LINGER).await;
        }
    }

    /// Logs a warning, unless it was logged within `WARNING_INTERVAL`.
    fn warn(&self, message: &'static str, client: &ClientInfo, error: &str) {
        if self.warnings.admits(message, self.io.now(), WARNING_INTERVAL) {
            let from = ("remote-addr", client.name.as_str().into());
            log::warn(message, vec![from, ("error", error.into())]);
        }
    }
}

/// Answers a request that has come over a connection of etcd's protocol.
async fn get(router: Rc<Router>, target: String) -> Response {
    let path = target.split('?').next().unwrap_or_default().to_owned();
    let request = Request { method: "GET".into(), target, path, ..Request::default() };
    let response = router.handle(&request).await;
    Response { status: response.status, fields: response.fields, body: response.body }
}

/// Waits for the first line. Returns `None` if the connection sends nothing, as a TCP probe does.
///
/// This polls: a readiness event could not tell the rest of a line from the part already peeked.
async fn identify(io: &Io, socket: &Detached) -> Option<Caller> {
    let deadline = io.now() + FIRST_LINE_TIME_MAX;
    let mut buffer = vec![0; FIRST_LINE_BYTES_MAX];
    let mut pause = PEEK_PAUSE_MIN;
    loop {
        let size = match socket.peek(&mut buffer) {
            Ok(size) if size > 0 => size,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Ok(_) | Err(_) => return None,
        };
        if let Some(caller) = classify(&buffer[..size]) {
            return Some(caller);
        }
        if io.now() >= deadline {
            return (size > 0).then_some(Caller::Unknown);
        }
        io.sleep(pause).await;
        pause = (pause * 2).min(PEEK_PAUSE_MAX);
    }
}

/// Identifies the caller by its first bytes. Returns `None` if more bytes are needed.
fn classify(received: &[u8]) -> Option<Caller> {
    match Greeting::parse(received) {
        Greeting::Keyspace(name) => return Some(Caller::Peer(name)),
        Greeting::Incomplete => return None,
        Greeting::Foreign => {}
    }
    if received.starts_with(&TLS_HANDSHAKE) {
        return Some(Caller::Tls);
    }
    let target = received.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    let is_binary = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    match sniff(received) {
        Some(Protocol::Http1) if target.starts_with(b"/raft") => Some(Caller::Etcd),
        Some(Protocol::Http1) if received.starts_with(b"POST /leases") => Some(Caller::Etcd),
        Some(Protocol::Http1) => Some(Caller::Http1),
        Some(Protocol::Http2) => Some(Caller::Http2),
        Some(Protocol::Unknown) => Some(Caller::Unknown),
        None => received.iter().any(is_binary).then_some(Caller::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each kind of caller is recognized by its first line, and not by a part of that line.
    #[test]
    fn callers_are_told_apart_by_their_first_line() {
        let rows: [(&[u8], Caller); 8] = [
            (b"RINGBOLT-PEER/1 events\r\n", Caller::Peer("events".to_owned())),
            (b"GET /version HTTP/1.1\r\n", Caller::Http1),
            (b"POST /leases HTTP/1.1\r\n", Caller::Etcd),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", Caller::Http2),
            (b"GET /raft/stream/message/8e9e05c52164694d HTTP/1.1\r\n", Caller::Etcd),
            (b"POST /raft HTTP/1.1\r\n", Caller::Etcd),
            (b"SSH-2.0-OpenSSH_9.2\r\n", Caller::Unknown),
            (b"R\0", Caller::Unknown),
        ];
        for (line, caller) in rows {
            for size in 0..line.len() {
                assert_eq!(classify(&line[..size]), None, "{size} bytes of {caller:?}");
            }
            assert_eq!(classify(line), Some(caller));
        }
        assert_eq!(classify(&[22, 3, 1, 2, 0]), Some(Caller::Tls));
    }
}
