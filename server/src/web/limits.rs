//! Timeouts of HTTP/1 connections.

use std::time::Duration;

/// Time for a head to arrive once its first byte is there, and for each step of a body.
pub const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// Time a connection may wait for its next request.
pub const IDLE_TIME_MAX: Duration = Duration::from_secs(300);
/// Time a client may take to accept an answer.
pub const WRITE_TIME_MAX: Duration = Duration::from_secs(30);
