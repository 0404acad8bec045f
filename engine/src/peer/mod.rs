//! The peer protocol: how the members of one keyspace connect, and what they send to each other.
//!
//! ```text
//! dialer:   greeting line, Hello ─►            ─► frames …
//! acceptor:                        Hello | Info | Refusal
//! ```
//!
//! Two members keep one *link*, which both use. That handshake opens its control connection. If
//! both hellos have a link id, the dialer adds the data connection, with `Attach` in place of
//! `Hello`. A query at startup and a snapshot each get a connection of their own. The server
//! provides the sockets through [`Transport`] and [`Dialer`], so the simulation runs this code too.
//! `etcd` has the protocol for the members of a mixed cluster that run etcd.

mod claim;
mod connection;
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
pub(crate) use etcd::Protocol;
pub use etcd::{ETCD_VERSION, RINGBOLT_FIELD, Response, Routes};
pub(crate) use handshake::{Obstacle, Unanswered};
pub use handshake::{query_bytes, refuse_keyspace};
pub(crate) use loss::{LinkEnd, await_loss};
pub(crate) use network::{Event, Local, Verdict};
pub use network::{Network, PeerStatus};
pub use siblings::Note;
pub(crate) use standing::Standing;
pub use transport::{Dialer, GREETING_BYTES_MAX, Greeting, Incoming, LocalFuture, Transport};
