//! The handshake of an accepted connection, as a task of a handshake thread.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringbolt_io::local::until_cancelled;
use ringbolt_io::{Detached, Io, MonoTime, Stream, error_text, mailbox};

use super::address::Lookups;
use super::counts::Kind;
use super::hello::{Hello, new_session};
use super::limits::{
    ALERT_LINGER, CLIENT_HELLO_TIME_MAX, CLIENT_REPLY_TIME_MAX, HANDSHAKE_TIME_MAX,
    INPUT_BYTES_MAX, INPUT_CROWDED_BYTES_MAX, PEEK_PAUSE_MAX, PEEK_PAUSE_MIN, PEER_HELLO_TIME_MAX,
    PEER_REPLY_TIME_MAX,
};
use crate::net::socket::ClientInfo;
use crate::net::socket::{Session, describe};
use crate::net::tls::{self, Side, Sni, Tls};

/// The content type of the record that opens a TLS connection (RFC 8446 §5.1).
const HANDSHAKE_RECORD: u8 = 22;
const PLAINTEXT: &str = "tls: first record does not look like a TLS handshake; this port serves \
                         only TLS, so connect with an https:// or unixs:// URL";
const CLOSED: &str = "tls: the connection was closed during the handshake; the other side may not \
                      trust our certificate";
const TOO_SLOW: &str = "tls: the handshake was not completed in time";
const TOO_LARGE: &str = "tls: the handshake is too large; send a shorter certificate chain";

/// A connection that waits for its handshake.
pub(super) struct Job {
    pub(super) socket: Detached,
    pub(super) client: ClientInfo,
    pub(super) port: Arc<Port>,
}

/// What the jobs of one listener share.
pub(super) struct Port {
    pub(super) rules: Rules,
    pub(super) is_crowded: AtomicBool,
    /// Receives one outcome for each job, and has the capacity for all jobs in progress.
    pub(super) outcomes: mailbox::Sender<Outcome>,
}

/// How a listener treats its connections.
pub(super) struct Rules {
    pub(super) side: Side,
    /// The certificate must name the address that it comes from.
    pub(super) checks_address: bool,
    /// Whether plaintext connections are accepted too, because the same address is also listed with
    /// a plaintext URL.
    pub(super) admits_plaintext: bool,
    /// Whether the decrypted bytes suffice to route the connection.
    pub(super) can_route: fn(&[u8]) -> bool,
}

/// How a job has ended.
pub(super) enum Outcome {
    Established(Detached, Option<Box<Session>>, ClientInfo),
    Rejected {
        client: ClientInfo,
        server_name: String,
        cause: String,
    },
    /// The client had nothing to say, as with a probe.
    Silent,
}

/// The state of one handshake thread.
pub(super) struct Worker {
    io: Io,
    tls: Arc<Tls>,
    lookups: Rc<Lookups>,
}

/// The exchange with one client, and its time limits.
struct Exchange<'a> {
    io: &'a Io,
    port: &'a Port,
    deadline: MonoTime,
    /// When the server began to wait for the client's next flight, and how long it waits for it if
    /// the listener is crowded with handshakes.
    turn: (MonoTime, Duration),
}

impl Worker {
    pub(super) fn new(io: &Io, tls: Arc<Tls>) -> Worker {
        Worker { io: io.clone(), tls, lookups: Rc::default() }
    }

    pub(super) async fn run(self: Rc<Self>, Job { socket, client, port }: Job) {
        let outcome = self.serve(socket, client, &port).await;
        let _listener_may_be_closed = port.outcomes.try_send(outcome);
    }

    async fn serve(&self, socket: Detached, mut client: ClientInfo, port: &Port) -> Outcome {
        let (kind, patience) = match port.rules.side {
            Side::Client => (Kind::Client, CLIENT_HELLO_TIME_MAX),
            Side::Peer => (Kind::AcceptedPeer, PEER_HELLO_TIME_MAX),
        };
        let (io, now) = (&self.io, self.io.now());
        let deadline = now + HANDSHAKE_TIME_MAX;
        let mut exchange = Exchange { io, port, deadline, turn: (now, patience) };
        if port.rules.admits_plaintext {
            match exchange.peek(&socket).await {
                None => return Outcome::Silent,
                Some(HANDSHAKE_RECORD) => {}
                Some(_) => return Outcome::Established(socket, None, client),
            }
        }
        let rejected = |client, server_name: Option<&str>, cause| {
            kind.count(false);
            let server_name = server_name.unwrap_or_default().to_owned();
            Outcome::Rejected { client, server_name, cause }
        };
        let stream = match io.adopt(socket) {
            Ok(stream) => stream,
            Err(error) => return rejected(client, None, error_text(&error)),
        };
        let Ok(hello) = exchange.read(&stream).await else { return Outcome::Silent };
        let mut session = match self.new_session(port.rules.side, &hello) {
            Ok(session) => session,
            Err(cause) => return rejected(client, None, cause),
        };
        let steps = async {
            exchange.handshake(&self.tls, &stream, &mut session, hello).await?;
            if port.rules.checks_address {
                // A connection that was reset before its accept has no address.
                let address: SocketAddr = client.name.parse().map_err(|_| CLOSED)?;
                self.lookups.check(io, &self.tls, session.chain(), address.ip()).await?;
            }
            Ok(())
        };
        let outcome = until_cancelled(io.sleep_until(deadline), steps).await;
        if let Err(cause) = outcome.unwrap_or_else(|| Err(TOO_SLOW.to_owned())) {
            let outcome = rejected(client, session.server_name(), cause);
            send_alert(io, &stream, session).await;
            return outcome;
        }
        kind.count(true);
        if exchange.read_route(&stream, &mut session).await.is_none() {
            return Outcome::Silent;
        }
        client.is_tls = true;
        client.common_name = tls::common_name(session.chain());
        // `detach` fails only while a send is pending, and every send has been awaited.
        let Ok(socket) = stream.detach() else { return Outcome::Silent };
        Outcome::Established(socket, Some(session), client)
    }

    fn new_session(&self, side: Side, hello: &[u8]) -> Result<Box<Session>, String> {
        // As in etcd, a plaintext client gets no response: it could not read an alert.
        if hello.first() != Some(&HANDSHAKE_RECORD) {
            return Err(PLAINTEXT.to_owned());
        }
        new_session(&self.tls, side, Sni::Unchanged).map_err(|error| describe(&error))
    }
}

impl Exchange<'_> {
    /// Exchanges flights, beginning with the client's `input`, until the handshake is complete.
    async fn handshake(
        &mut self,
        tls: &Tls,
        stream: &Stream,
        session: &mut Box<Session>,
        mut input: Vec<u8>,
    ) -> Result<(), String> {
        let (mut input_bytes, mut hello) = (0, Hello::First(Vec::new()));
        let side = self.port.rules.side;
        loop {
            input_bytes += input.len();
            let new_masked = || new_session(tls, side, Sni::Masked);
            let outcome = hello.receive(session, &std::mem::take(&mut input), new_masked);
            outcome.map_err(|error| describe(&error))?;
            let flight = session.take_output();
            if !flight.is_empty() {
                stream.write(flight).await.map_err(|_| CLOSED)?;
                self.await_reply();
            }
            if !session.is_handshaking() {
                return Ok(());
            }
            let limit = if self.is_crowded() { INPUT_CROWDED_BYTES_MAX } else { INPUT_BYTES_MAX };
            if input_bytes > limit {
                return Err(TOO_LARGE.to_owned());
            }
            input = self.read(stream).await?;
        }
    }

    /// Reads until the session has the plaintext that the listener needs for routing.
    async fn read_route(&mut self, stream: &Stream, session: &mut Session) -> Option<()> {
        self.await_reply();
        while !(self.port.rules.can_route)(session.plaintext()) {
            if session.is_closed() || self.io.now() >= self.deadline {
                return None;
            }
            session.receive(&self.read(stream).await.ok()?).ok()?;
        }
        Some(())
    }

    /// Returns the next bytes, which are never empty. Input wins over a timeout, so a client is not
    /// blamed for the time that its handshake has waited for this thread.
    async fn read(&self, stream: &Stream) -> Result<Vec<u8>, &'static str> {
        match until_cancelled(self.give_up(), stream.read(Vec::new())).await {
            Some((Ok(1..), input)) => Ok(input),
            Some(_) => Err(CLOSED),
            None => Err(TOO_SLOW),
        }
    }

    /// Returns the first byte without consuming it. This polls, because a driver can only read.
    async fn peek(&self, socket: &Detached) -> Option<u8> {
        let poll = async {
            let (mut first, mut pause) = ([0], PEEK_PAUSE_MIN);
            loop {
                match socket.peek(&mut first) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    outcome => return matches!(outcome, Ok(1)).then_some(first[0]),
                }
                self.io.sleep(pause).await;
                pause = (pause * 2).min(PEEK_PAUSE_MAX);
            }
        };
        until_cancelled(self.give_up(), poll).await.flatten()
    }

    /// Completes when the client is too slow: it has kept a crowded listener waiting for its next
    /// flight, or the deadline of the whole handshake has passed.
    async fn give_up(&self) {
        let (since, patience) = self.turn;
        // A read completes at the next poll of the driver, even if its input is already there.
        self.io.yield_foreground().await;
        self.io.sleep_until(since + patience).await;
        while !self.is_crowded() && self.io.now() < self.deadline {
            self.io.sleep(patience).await;
        }
    }

    /// Starts the timer for the client's next flight.
    fn await_reply(&mut self) {
        let patience = match self.port.rules.side {
            Side::Client => CLIENT_REPLY_TIME_MAX,
            Side::Peer => PEER_REPLY_TIME_MAX,
        };
        self.turn = (self.io.now(), patience);
    }

    fn is_crowded(&self) -> bool {
        self.port.is_crowded.load(Ordering::Relaxed)
    }
}

/// Sends the session's alert, or close_notify. Then it discards input for a moment, because closing
/// a socket with unread input resets the connection, which can destroy the alert.
async fn send_alert(io: &Io, stream: &Stream, mut session: Box<Session>) {
    session.close();
    stream.write_without_waiting(session.take_output());
    drop(session);
    let drain = async { while let (Ok(1..), _) = stream.read(Vec::new()).await {} };
    let _closed_or_not = io.timeout(ALERT_LINGER, drain).await;
}
