//! The HTTP/1.0 and HTTP/1.1 codec: bytes to requests, responses to bytes. It does no I/O; the
//! server loop and the routes are in `web`.

pub mod limits;
pub mod parse;
pub mod response;
pub mod websocket;
