//! The limits of the client.

use std::time::Duration;

/// How long a Unix socket may take to show whether it has TLS.
pub const PROBE_TIME_MAX: Duration = Duration::from_secs(10);
/// Initial size of a connection's read buffer. It holds several frames.
pub const READ_BYTES: usize = 64 * 1024;
/// Timeout for a single response.
pub const RESPONSE_S_MAX: u64 = 30;
/// A response's buffer is allocated in advance up to this size, whatever its prefix announces.
pub const RESERVED_BYTES_MAX: usize = 64 << 20;
/// The largest header block of a response.
pub const HEADER_BYTES_MAX: usize = 1 << 20;
/// The most header fields of a response in HTTP/1.
pub const HEADER_FIELDS_MAX: usize = 128;
/// The largest response from `/metrics`.
pub const METRICS_BYTES_MAX: u64 = 32 << 20;
