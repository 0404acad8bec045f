//! Lets followers elect a new leader at once when the leader's process has died, without deposing a
//! leader that is alive. To that end, it decides when a peer without a link counts as *lost*.
//!
//! A closed link proves nothing: proxies and firewalls reset the connections of live processes. A
//! peer is lost at once only if its port refuses new connections too. Otherwise it has an election
//! timeout to link again. A machine that vanishes closes no link, and is left to `detector`.

use std::io::{self, ErrorKind};
use std::rc::{Rc, Weak};

use super::connection::Connection;
use super::frame::Frame;
use super::handshake::encode_opening;
use super::link::Link;
use super::network::{Event, Network};
use crate::limits::{FAILOVER_DIAL_PAUSE, FAILOVER_DIALS, LINK_LOOKUP_PAUSE, LINK_LOOKUPS};
use crate::types::MemberId;

/// Why a link has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkEnd {
    /// The peer has closed the link, as happens when its process ends.
    Closed,
    /// Nothing arrives or gets through. A refused connection then proves nothing, because a proxy
    /// may refuse connections to a peer that is only paused.
    Stalled,
    /// This member must not talk to that peer.
    Rejected,
}

/// Reports `Event::Lost`, at once if the peer is certainly gone and otherwise after an election
/// timeout, unless `peer` gets another link first.
pub(crate) async fn await_loss(network: Rc<Network>, peer: MemberId, end: LinkEnd) {
    let (io, timeout) = (&network.io, network.timeouts.get().election);
    let (until, disconnects) = (io.now() + timeout, network.status(peer).disconnects);
    let is_certain = match end {
        LinkEnd::Closed => {
            io.timeout(timeout, is_port_closed(&network, peer)).await == Some(true)
                && reaches_quorum(&network)
        }
        LinkEnd::Stalled => false,
        LinkEnd::Rejected => true,
    };
    if !is_certain {
        io.sleep_until(until).await;
    }
    let status = network.status(peer);
    if !status.is_connected && status.disconnects == disconnects {
        network.push(peer, Event::Lost, 0);
    }
}

/// Looks up the addresses of a newly linked peer, because the dials after the link's end cannot
/// wait for DNS. It repeats the lookup, since the name of a restarted pod is missing or outdated
/// for a while.
pub(super) async fn learn_addresses(network: Rc<Network>, peer: MemberId, link: Weak<Link>) {
    for round in 0..LINK_LOOKUPS {
        if link.upgrade().is_none_or(|link| link.is_closed()) {
            return;
        }
        for url in network.urls_of(peer) {
            network.dialer.look_up(&url).await;
        }
        network.io.sleep(LINK_LOOKUP_PAUSE * (1 << round)).await;
    }
}

/// Whether this member is still connected to a quorum. If not, the network is a likelier cause than
/// the peer's death, and no election can succeed anyway.
fn reaches_quorum(network: &Network) -> bool {
    network.local.borrow().as_ref().is_some_and(|local| {
        let is_reached = |id| id == local.identity.member_id || network.active_since(id).is_some();
        local.members.voters().filter(|it| is_reached(it.id)).count() >= local.members.quorum()
    })
}

/// Whether all of the peer's URLs refuse connections, several times in a row. That takes long
/// enough for a live peer to dial this member, which it does when only a proxy in front of it is
/// down.
async fn is_port_closed(network: &Network, peer: MemberId) -> bool {
    let urls = network.urls_of(peer);
    for round in 0..FAILOVER_DIALS {
        if round > 0 {
            network.io.sleep(FAILOVER_DIAL_PAUSE).await;
        }
        for url in &urls {
            if !is_refused(network, url).await.unwrap_or_else(|error| is_refusal(&error)) {
                return false;
            }
        }
    }
    true
}

/// Whether no replica serves at `url`. A proxy accepts a connection before it finds its server
/// gone, so this sends a query and waits for the response.
async fn is_refused(network: &Network, url: &str) -> io::Result<bool> {
    let transport = network.dialer.dial(url).await?;
    let query = encode_opening(&network.keyspace.borrow(), &Frame::Query(false));
    transport.write(query).await?;
    let (count, received) = transport.read(Vec::new()).await;
    // A process refuses a query only while its replica does not run.
    Ok(count? == 0
        || matches!(Connection::new(transport, received).receive().await, Ok(Frame::Refusal(..))))
}

/// Whether `error` shows that no process listens. Other errors say nothing about the process: a
/// failed lookup, a missing route, a bad certificate.
fn is_refusal(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    [BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof]
        .contains(&error.kind())
}
