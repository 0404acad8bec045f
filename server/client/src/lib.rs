//! A minimal gRPC client that costs about a microsecond per call. It sends headers without HPACK
//! state and opens its receive windows fully. The benchmark, the tuner, the tests, discovery and
//! the export of spans use it.

mod body;
mod connection;
mod endpoint;
mod flow_control;
mod frame;
mod http;
pub mod kubernetes;
pub mod limits;
mod login;
pub mod method;
pub mod sizing;
mod socket;
mod status;

pub use body::message_size;
pub use connection::{Connection, Response};
pub use endpoint::{Endpoint, refuses_http2, tls_error};
pub use frame::{PREFIX_BYTES, header_block, prefixed};
pub use http::{http_get, http_post, http_response};
pub use login::log_in;
pub use ringbolt_proto::code::Code;
pub use status::Status;
