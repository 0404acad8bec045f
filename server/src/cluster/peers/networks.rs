//! Delivers peer connections, and the messages (*notes*) between the keyspaces of this process, to
//! each keyspace's `Network`, on whichever shard is its home.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ringbolt_engine::peer::{Dialer, Incoming, Network, Note, Routes, refuse_keyspace};
use ringbolt_io::{Detached, Io, error_text, mailbox};

use super::dialer::SocketDialer;
use crate::config::keyspace::DEFAULT_NAME;
use crate::log;
use crate::net::handshake::{Accepted, Handshakes};
use crate::net::socket::{Session, Socket};

/// A message for the home shard of a keyspace.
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
    /// Another keyspace of this process has sent a note.
    Note {
        /// The recipient.
        keyspace: String,
        /// The note.
        note: Note,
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
        let local: BTreeMap<_, _> = local.collect();
        if let Some(default) = local.get(DEFAULT_NAME) {
            let names = local.keys().chain(remote.keys());
            default.set_keyspaces(names.filter(|name| *name != DEFAULT_NAME).cloned());
        }
        Rc::new(Networks { io: io.clone(), local, remote })
    }

    /// The network of a keyspace whose home is this shard.
    pub fn get(&self, keyspace: &str) -> Rc<Network> {
        self.local.get(keyspace).expect("the keyspace lives on this shard").clone()
    }

    /// Whether connections from etcd members are accepted: the default keyspace must live on this
    /// shard, as the peer port does, and must admit etcd members.
    pub(super) fn admits_etcd(&self) -> bool {
        self.local.get(DEFAULT_NAME).is_some_and(|network| network.admits_etcd())
    }

    /// Sets the handler for the peer port's ordinary HTTP routes, for requests that arrive on a
    /// connection from an etcd member.
    pub(super) fn set_routes(&self, routes: Option<Routes>) {
        if let Some(network) = self.local.get(DEFAULT_NAME) {
            network.set_routes(routes);
        }
    }

    /// Passes an HTTP/1 connection of etcd's peer protocol to the default keyspace.
    pub(super) fn deliver_etcd(&self, Accepted { socket, session, client }: Accepted) {
        if let (Some(network), Ok(stream)) = (self.local.get(DEFAULT_NAME), self.io.adopt(socket)) {
            let transport = Rc::new(Socket::new(stream, session));
            network.accept_etcd(Incoming { transport, received: Vec::new(), from: client.name });
        }
    }

    /// Handles the messages of other shards until the mailbox closes.
    pub async fn receive(self: Rc<Self>, messages: mailbox::Receiver<Message>) {
        while let Some(message) = messages.receive().await {
            self.deliver(message).await;
        }
    }

    /// Delivers the notes that the keyspace `from` of this shard sends. Those of `default` go to
    /// all other keyspaces, and those of any other keyspace go to `default`.
    pub async fn carry_notes(self: Rc<Self>, from: String) {
        let names = self.local.keys().chain(self.remote.keys());
        let is_recipient = |name: &&String| (*name == DEFAULT_NAME) != (from == DEFAULT_NAME);
        let recipients: Vec<_> = names.filter(is_recipient).cloned().collect();
        let network = self.get(&from);
        loop {
            let note = network.next_note().await;
            for keyspace in recipients.iter().cloned() {
                self.deliver(Message::Note { keyspace, note: note.clone() }).await;
            }
        }
    }

    /// Delivers a message here or to another shard, and waits if that shard's mailbox is full. A
    /// peer that asks for an unknown keyspace is told so.
    pub(super) async fn deliver(&self, message: Message) {
        let (Message::Connection { keyspace, .. } | Message::Note { keyspace, .. }) = &message;
        if let Some(home) = self.remote.get(keyspace) {
            let _shard_may_be_gone = home.send(&self.io, message).await;
            return;
        }
        match message {
            Message::Note { keyspace, note } => self.get(&keyspace).deliver(note),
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
