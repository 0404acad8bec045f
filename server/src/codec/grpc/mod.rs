//! The gRPC codec: request headers, message framing and statuses. Sources: the "gRPC over HTTP2"
//! specification and the behaviour of etcd's server.

pub mod framing;
pub mod request;
pub mod respond;
pub mod status;

pub use self::framing::{Assembler, Message, decode, sanitize, unmarshal};
pub use self::request::{Encoding, Kind, Request};
pub use self::status::{Code, Status};
