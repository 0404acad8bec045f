//! Delivers peer connections and the cluster's membership to each keyspace's `Network`, on
//! whichever shard is its home.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ringbolt_engine::peer::{Dialer, Incoming, Network, Reference, refuse_keyspace};
use ringbolt_engine::replica::Replica;
use ringbolt_io::local::Notify;
use ringbolt_io::{Detached, Io, error_text, mailbox};

use super::dialer::SocketDialer;
use crate::config::keyspace::DEFAULT_NAME;
use crate::handshake::Handshakes;
use crate::log;
use crate::socket::{Session, Socket};

/// A message from the default keyspace's home shard to the home shard of another keyspace.
pub enum Message {
    /// A peer has connected.
    Connection {
        /// The keyspace that its greeting names.
        keyspace: String,
        /// The socket. Nothing has been read from it, except by `session`.
        socket: Detached,
        /// The TLS session, unless the connection is plaintext.
        session: Option<Box<Session>>,
        /// The remote address, for logs.
        from: String,
    },
    /// The default keyspace's membership is known, or has changed.
    Reference {
        /// The keyspace that has to follow it.
        keyspace: String,
        /// The membership.
        reference: Reference,
    },
}

/// One shard's routes to the networks of all keyspaces.
pub struct Networks {
    io: Io,
    local: BTreeMap<String, Rc<Network>>,
    remote: BTreeMap<String, mailbox::Sender<Message>>,
}

impl Networks {
    /// Creates a network for each keyspace in `local`. `remote` has the mailbox of the home shard
    /// of every other keyspace.
    pub fn new(
        io: &Io,
        handshakes: Arc<Handshakes>,
        local: Vec<String>,
        remote: BTreeMap<String, mailbox::Sender<Message>>,
    ) -> Rc<Networks> {
        let dialer: Rc<dyn Dialer> = Rc::new(SocketDialer::new(io, handshakes));
        let local = local.into_iter().map(|name| (name, Network::new(io.clone(), dialer.clone())));
        Rc::new(Networks { io: io.clone(), local: local.collect(), remote })
    }

    /// The network of a keyspace whose home is this shard.
    pub fn get(&self, keyspace: &str) -> Rc<Network> {
        self.local.get(keyspace).expect("the keyspace lives on this shard").clone()
    }

    /// Handles the messages of other shards until the mailbox closes.
    pub async fn receive(self: Rc<Self>, messages: mailbox::Receiver<Message>) {
        while let Some(message) = messages.receive().await {
            self.deliver(message).await;
        }
    }

    /// Passes the membership of the `default` replica to all other keyspaces, now and after each
    /// change. Changes that follow each other quickly may be merged.
    pub fn share_membership(self: Rc<Self>, default: &Replica) {
        let latest = Rc::new((Cell::new(Some(default.reference())), Notify::default()));
        let changed = latest.clone();
        default.on_members(move |reference| {
            changed.0.set(Some(reference.clone()));
            changed.1.notify();
        });
        self.io.clone().spawn("membership", async move {
            loop {
                let Some(reference) = latest.0.take() else {
                    latest.1.notified().await;
                    continue;
                };
                let names = self.local.keys().chain(self.remote.keys());
                for keyspace in names.filter(|name| *name != DEFAULT_NAME).cloned() {
                    let reference = reference.clone();
                    self.deliver(Message::Reference { keyspace, reference }).await;
                }
            }
        });
    }

    /// Delivers a message here or to another shard, and waits if that shard's mailbox is full. A
    /// peer that asks for an unknown keyspace is told so.
    pub(super) async fn deliver(&self, message: Message) {
        let (Message::Connection { keyspace, .. } | Message::Reference { keyspace, .. }) = &message;
        if let Some(home) = self.remote.get(keyspace) {
            let _shard_may_be_gone = home.send(&self.io, message).await;
            return;
        }
        match message {
            Message::Reference { keyspace, reference } => {
                self.get(&keyspace).set_reference(reference);
            }
            Message::Connection { keyspace, socket, session, from } => {
                let transport = match self.io.adopt(socket) {
                    Ok(stream) => Rc::new(Socket::new(stream, session)),
                    Err(error) => {
                        let fields = vec![("error", error_text(&error).into())];
                        return log::warn("could not adopt a peer connection", fields);
                    }
                };
                let incoming = Incoming { transport, received: Vec::new(), from };
                match self.local.get(&keyspace) {
                    Some(network) => network.accept(incoming),
                    None => refuse_keyspace(&self.io, incoming).await,
                }
            }
        }
    }
}
