//! The peer protocol: how the members of one keyspace connect, and what they send to each other.
//!
//! Raft only needs messages delivered, but it trusts every sender. A process with the right ids may
//! still hold the data of another cluster, or be a copy of a member. So each connection begins with
//! a handshake that decides whether the two processes may talk at all:
//!
//! ```text
//! dialer:   greeting line, Hello ─►            ─► frames …
//! acceptor:                        Hello | Info | Refusal
//! ```
//!
//! Two members keep one *link*, which carries messages in both directions. The handshake above
//! opens the link's control connection. The dialer then adds the data connection, with `Attach` in
//! place of `Hello`. A query at startup and a snapshot each get a connection of their own.
//!
//! The server provides the sockets through [`Transport`] and [`Dialer`], so the simulation runs
//! this code too. `etcd` has the protocol for the members of a mixed cluster that run etcd.

mod claim;
mod connection;
mod detector;
pub(crate) mod etcd;
pub(crate) mod format;
pub(crate) mod frame;
mod handshake;
mod link;
mod loss;
mod modes;
mod network;
pub(crate) mod siblings;
mod standing;
mod transport;

pub(crate) use claim::Claim;
pub(crate) use connection::Connection;
pub(crate) use detector::{Pace, Watched, watch_leader};
pub(crate) use etcd::Protocol;
pub use etcd::{ETCD_VERSION, RINGBOLT_FIELD, Response, Routes};
pub(crate) use handshake::{Obstacle, Unanswered};
pub use handshake::{query_bytes, refuse_keyspace};
pub(crate) use loss::{LinkEnd, await_loss};
pub(crate) use network::{Event, Local, Verdict, pause};
pub use network::{Network, PeerStatus};
pub use siblings::Note;
pub(crate) use standing::Standing;
pub use transport::{Dialer, GREETING_BYTES_MAX, Greeting, Incoming, LocalFuture, Transport};
