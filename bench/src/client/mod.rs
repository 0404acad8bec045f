//! A minimal gRPC client that costs about a microsecond per call. It sends headers without HPACK
//! state and opens its receive windows fully.

mod body;
mod connection;
mod endpoint;
mod flow_control;
mod frame;
pub mod method;
mod socket;
mod status;
mod target;
mod tls;

pub use connection::{Connection, Response};
pub use endpoint::Endpoint;
#[cfg(test)]
pub use frame::prefixed;
pub use frame::{PREFIX_BYTES, header_block};
pub use socket::http_get;
pub use status::{Code, Status};
pub use target::{Observer, Target, TargetOptions};
