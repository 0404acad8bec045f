//! The gRPC client of a member, with etcdctl's ways to connect and to log in.
//!
//! | file | job |
//! |---|---|
//! | `dial` | sockets and TLS under a channel |
//! | `member` | the calls to one member: tokens and timeouts |
//! | `error` | what a failed call means |

mod dial;
mod error;
mod limits;
mod member;
mod progress;

pub use error::CallError;
pub use limits::RESPONSE_BYTES_MAX;
pub use member::{Member, Responses, settings, warn_of_flags};
