//! Timeouts of HTTP/1 connections.

use std::time::Duration;

/// Time allowed for a whole request head, from its first byte, and for each read of a body.
pub const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// Time that a connection may be idle between requests.
pub const IDLE_TIME_MAX: Duration = Duration::from_secs(300);
/// Time allowed for each write of a response.
pub const WRITE_TIME_MAX: Duration = Duration::from_secs(30);
