//! Byte streams and who may open them: TLS, and the credentials of Unix sockets.

pub(crate) mod handshake;
pub mod socket;
pub mod tls;
pub(crate) mod unix_access;

pub use self::handshake::{Hello, new_session};
