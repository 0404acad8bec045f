//! Lets Ringbolt be a member of one cluster with etcd, so that an operator can replace the members
//! one at a time. etcd cannot speak our peer protocol, so this module speaks etcd's, over HTTP/1.1:
//!
//! ```text
//! this member ── GET /raft/stream/message/OWN ──► etcd      its messages come in the response
//! this member ◄─ GET /raft/stream/message/ETCD ── etcd      ours go out in the response
//! either side ── POST /raft ───────────────────► the other  while that has no stream open
//! ```
//!
//! The protocol is chosen for each link. If a peer answers our greeting in HTTP, this member takes
//! it for etcd, and asks it for a stream.
//!
//! Invariants:
//! - EP1 Only entries in etcd's format are sent to etcd, and a proposal is sent at most once.
//! - EP2 etcd exits when it gets the status 403 or 410, so only a member that is known to be
//!   removed gets them.
//! - EP3 Nothing from etcd reaches Raft unless this member can apply it.

mod client;
pub(crate) mod http;
mod link;
mod server;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use ringbolt_io::MonoTime;

pub(super) use self::client::NoInfo;
pub use self::client::RINGBOLT_FIELD;
pub(crate) use self::client::{Request, failure, is_other_etcd};
pub use self::http::Response;
use self::http::{Head, Http};
use self::link::EtcdLink;
use super::network::{Event, Network};
use super::transport::LocalFuture;
use crate::limits::MEMBERS_MAX;
use crate::state::etcd::Dialect;
use crate::types::MemberId;

/// The etcd release that this engine reports to etcd's members.
pub const ETCD_VERSION: &str = "3.7.3";

/// The HTTP path at which a member serves the hash of its keys.
pub(crate) const HASH_PATH: &str = "/members/hashkv";

/// Answers a `GET` of one of the peer port's routes that every member has.
pub type Routes = Rc<dyn Fn(String) -> LocalFuture<'static, Response>>;

/// The replica, as it answers the requests of etcd that are not Raft's messages.
pub(crate) trait Host {
    /// Reads the request's body from `http`. `None` if it has no such route.
    fn answer<'a>(
        self: Rc<Self>,
        request: &'a Head,
        http: &'a mut Http,
    ) -> LocalFuture<'a, Option<Response>>;
}

/// The protocol that a peer spoke when it was last heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Native,
    Etcd,
}

impl Protocol {
    /// Whether a forwarded proposal may be sent to this peer again. etcd would append it a second
    /// time, and may pass it on to a later leader.
    pub(crate) fn may_resend(self) -> bool {
        self == Protocol::Native
    }

    /// Whether the peer reports on its log and its disk.
    pub(crate) fn sends_status(self) -> bool {
        self == Protocol::Native
    }
}

/// What an etcd member has sent.
pub(crate) enum FromEtcd {
    /// The peer runs etcd. This precedes all that it sends.
    Met,
    Raft(ringbolt_consensus::Message),
    /// Stored entries that are to be appended.
    Proposals(Vec<bytes::Bytes>),
    /// An etcd with this cluster's id was refused, because the cluster is not mixed. `leads` is set
    /// if it has addressed this member as its follower.
    Stranger {
        leads: bool,
    },
}

/// The links of one keyspace to etcd's members.
#[derive(Default)]
pub(crate) struct EtcdPeers {
    /// `None` unless the cluster is mixed.
    host: RefCell<Option<Weak<dyn Host>>>,
    routes: RefCell<Option<Routes>>,
    links: RefCell<BTreeMap<MemberId, Rc<EtcdLink>>>,
    /// Counts the connections from etcd: each holds a clone.
    connections: Rc<()>,
    /// Makes the contexts of etcd's `ReadIndex` requests unique.
    last_read: Cell<u64>,
}

impl EtcdPeers {
    /// The dialect (the release-specific behaviour) of the etcd member that linked last. If the
    /// etcd members have different dialects, they already disagree among themselves, so any will
    /// do.
    pub(crate) fn dialect(&self) -> Option<Dialect> {
        let links = self.links.borrow();
        links.values().max_by_key(|link| link.active_since()).map(|link| link.dialect.get())
    }
}

impl Network {
    /// Whether etcd's members are admitted.
    #[must_use]
    pub fn admits_etcd(&self) -> bool {
        self.etcd.host.borrow().is_some()
    }

    /// Sets what answers the ordinary routes on a connection of etcd's protocol.
    pub fn set_routes(&self, routes: Option<Routes>) {
        self.etcd.routes.replace(routes);
    }

    /// Admits etcd's members from now on.
    pub(crate) fn admit_etcd(&self, host: Weak<dyn Host>) {
        self.etcd.last_read.set(self.io.random_u64() / 2);
        self.etcd.host.replace(Some(host));
    }

    /// Closes the links to etcd's members, and refuses them from now on.
    pub(crate) fn refuse_etcd(&self) {
        self.etcd.host.take();
        self.etcd.links.take().into_values().for_each(|link| link.close());
    }

    /// The peers that ran etcd when they were last heard.
    pub(crate) fn etcd_peers(&self) -> Vec<MemberId> {
        self.etcd.links.borrow().keys().copied().collect()
    }

    pub(crate) fn protocol(&self, peer: MemberId) -> Protocol {
        if self.etcd.links.borrow().contains_key(&peer) { Protocol::Etcd } else { Protocol::Native }
    }

    /// Since when an etcd member has had a stream open.
    pub(super) fn etcd_active_since(&self, peer: MemberId) -> Option<MonoTime> {
        self.etcd.links.borrow().get(&peer)?.active_since()
    }

    /// Drops the link to a peer that runs Ringbolt now, or has left.
    pub(crate) fn forget_etcd(&self, peer: MemberId) {
        let link = self.etcd.links.borrow_mut().remove(&peer);
        link.inspect(|link| link.close());
    }

    fn etcd_link(&self, peer: MemberId) -> Option<Rc<EtcdLink>> {
        self.etcd.links.borrow().get(&peer).cloned()
    }

    /// Returns the link to a peer that has proved to be an etcd of this cluster, and creates it if
    /// needed. `None` if the peer cannot have such a link now.
    fn meet(self: &Rc<Self>, peer: MemberId, dialect: Dialect) -> Option<Rc<EtcdLink>> {
        if let Some(link) = self.etcd_link(peer) {
            link.dialect.set(dialect);
            return Some(link);
        }
        let is_full = self.etcd.links.borrow().len() >= 4 * MEMBERS_MAX;
        let is_cut_off = self.is_copy() || self.is_paused.get();
        if is_full || !self.admits_etcd() || self.has_link(peer) || is_cut_off {
            return None;
        }
        let link = Rc::new(EtcdLink::default());
        link.dialect.set(dialect);
        self.etcd.links.borrow_mut().insert(peer, link.clone());
        self.spawn("etcd-write", self.clone().write_to_etcd(peer, link.clone()));
        self.push(peer, Event::Etcd(FromEtcd::Met), 0);
        Some(link)
    }
}
