//! The storage engine: WAL, checkpoints, MVCC store, leases, watches, and the replica that combines
//! them.
//!
//! This crate depends on `consensus`, `io` and `proto`, never on the server. `mvcc`, `lease` and
//! `auth` are independent of each other, and `state` combines them. `watch` only reads `mvcc`.
//! `wal` treats commands as opaque bytes.

pub mod advice;
pub mod auth;
mod background;
pub mod checkpoint;
mod codec;
pub mod corruption;
pub mod error;
pub mod etcd_files;
pub mod http_body;
pub mod lease;
pub mod limits;
pub mod mvcc;
pub mod paged_set;
pub mod patch;
pub mod peer;
pub mod protobuf;
pub mod replica;
mod space;
pub mod state;
pub mod store;
pub mod types;
pub mod wal;
pub mod watch;

pub use corruption::Corruption;
pub use error::{Error, Reason};
pub use space::is_reserve;
pub use types::{ClusterId, HistoryId, LeaseId, MemberId, RaftIndex, Revision, Term};
