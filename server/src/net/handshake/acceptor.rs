//! A TLS listener's side of its handshakes: their limit, their outcomes and the log of failures.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringbolt_io::local::Notify;
use ringbolt_io::{Detached, Io, Stream, WarningLimiter, mailbox};

use super::Handshakes;
use super::limits::{
    CLIENT_HANDSHAKES_MAX, CONNECTION_LIMIT_DIVISOR, PEER_HANDSHAKES_MAX, WARNING_INTERVAL,
};
use super::worker::{Job, Outcome, Port, Rules};
use crate::config::url::Url;
use crate::log;
use crate::net::socket::ClientInfo;
use crate::net::socket::Session;
use crate::net::tls::Side;

/// An accepted connection that is ready to be served. It can move to any shard.
pub struct Accepted {
    /// The socket. Nothing has been read from it, except by `session`.
    pub socket: Detached,
    /// The established TLS session, unless the connection is plaintext.
    pub session: Option<Box<Session>>,
    /// The identity of the other side.
    pub client: ClientInfo,
}

/// The handshakes of one listener. It lives on the listener's shard.
pub struct Acceptor {
    io: Io,
    threads: Vec<mailbox::Sender<Job>>,
    next_thread: Cell<usize>,
    port: Arc<Port>,
    outcomes: mailbox::Receiver<Outcome>,
    in_progress: Cell<usize>,
    in_progress_max: usize,
    /// Includes the handshakes of other listeners with the same connection limit.
    all_in_progress: Rc<Cell<usize>>,
    finished: Notify,
    warnings: WarningLimiter,
}

impl Acceptor {
    /// The acceptor of a client, HTTP or metrics listener whose keyspace may have `open_max`
    /// connections. It adds its handshakes to `all_in_progress`.
    #[must_use]
    pub fn for_clients(
        io: &Io,
        handshakes: &Handshakes,
        admits_plaintext: bool,
        open_max: usize,
        all_in_progress: Rc<Cell<usize>>,
    ) -> Acceptor {
        let limit = (open_max / CONNECTION_LIMIT_DIVISOR).clamp(1, CLIENT_HANDSHAKES_MAX);
        let side = Side::Client;
        let rules = Rules { side, checks_address: false, admits_plaintext, can_route: |_| true };
        Acceptor { all_in_progress, ..Acceptor::new(io, &handshakes.client_threads, rules, limit) }
    }

    /// The acceptor of a peer listener. A connection is returned once `can_route` is true for its
    /// first decrypted bytes, which must happen within a bounded number of them.
    #[must_use]
    pub fn for_peers(
        io: &Io,
        handshakes: &Handshakes,
        url: &Url,
        can_route: fn(&[u8]) -> bool,
    ) -> Acceptor {
        let checks_address = !url.is_unix();
        let rules = Rules { side: Side::Peer, checks_address, admits_plaintext: false, can_route };
        Acceptor::new(io, &handshakes.peer_threads, rules, PEER_HANDSHAKES_MAX)
    }

    fn new(io: &Io, threads: &[mailbox::Sender<Job>], rules: Rules, limit: usize) -> Acceptor {
        assert!(!threads.is_empty(), "a TLS listener has no handshake thread");
        let (sender, outcomes) = mailbox::mailbox(io, limit);
        Acceptor {
            io: io.clone(),
            threads: threads.to_vec(),
            next_thread: Cell::new(0),
            port: Arc::new(Port { rules, is_crowded: AtomicBool::new(false), outcomes: sender }),
            outcomes,
            in_progress: Cell::new(0),
            in_progress_max: limit,
            all_in_progress: Rc::default(),
            finished: Notify::default(),
            warnings: WarningLimiter::new(),
        }
    }

    /// Starts the handshake of a connection from which nothing has been read. Then it waits until
    /// the listener has capacity for another, which requires that [`Acceptor::next`] is polled.
    pub async fn submit(&self, stream: Stream, client: ClientInfo) {
        // Both real (not simulated) I/O drivers can detach an unused socket.
        let Ok(socket) = stream.detach() else { return };
        let turn = self.next_thread.replace((self.next_thread.get() + 1) % self.threads.len());
        self.set_in_progress(self.in_progress.get() + 1);
        let job = Job { socket, client, port: self.port.clone() };
        // A thread ends early only by a panic, which ends the process.
        let _thread_may_be_gone = self.threads[turn].send(&self.io, job).await;
        while self.in_progress.get() >= self.in_progress_max {
            self.finished.notified().await;
        }
    }

    /// Waits for the next established connection, and logs the failures until then.
    pub async fn next(&self) -> Accepted {
        loop {
            let outcome = self.outcomes.receive().await.expect("`port` holds a sender");
            self.set_in_progress(self.in_progress.get() - 1);
            self.finished.notify();
            match outcome {
                Outcome::Established(socket, session, client) => {
                    return Accepted { socket, session, client };
                }
                Outcome::Rejected { client, server_name, cause } => {
                    self.warn(client, server_name, cause);
                }
                Outcome::Silent => {}
            }
        }
    }

    fn set_in_progress(&self, count: usize) {
        let before = self.in_progress.replace(count);
        self.all_in_progress.set(self.all_in_progress.get() + count - before);
        self.port.is_crowded.store(count > self.in_progress_max / 2, Ordering::Relaxed);
    }

    /// Logs etcd's line, unless the same host has recently failed for the same cause.
    fn warn(&self, client: ClientInfo, server_name: String, cause: String) {
        let host = client.name.parse().map(|address: SocketAddr| address.ip().to_string());
        let topic = format!("{} {cause}", host.unwrap_or_default());
        if !self.warnings.admits(&topic, self.io.now(), WARNING_INTERVAL) {
            return;
        }
        let message = match self.port.rules.side {
            Side::Client => "rejected connection on client endpoint",
            Side::Peer => "rejected connection on peer endpoint",
        };
        let fields = vec![
            ("remote-addr", client.name.into()),
            ("server-name", server_name.into()),
            ("error", cause.into()),
        ];
        log::warn(message, fields);
    }
}
