//! Limits of tracing.

use std::time::Duration;

/// Maximum sampled calls that wait to be exported. Each takes less than 3 KiB.
pub const QUEUE_CALLS_MAX: usize = 4096;
/// Maximum calls in one export. Their spans stay below the 4 MiB that a gRPC server accepts.
pub const BATCH_CALLS_MAX: usize = 256;
/// A longer `tracestate` is left out. W3C Trace Context asks for this size.
pub const STATE_BYTES_MAX: usize = 512;
/// A name or an error message is cut off here.
pub const TEXT_BYTES_MAX: usize = 256;
/// What a collector may send on one connection. A response takes about 100 bytes.
pub const RECEIVED_BYTES_MAX: usize = 256 * 1024;
/// The pause before a failed export is repeated.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a clean stop waits for the last export.
pub const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);
/// The least time between two warnings about failed exports.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(600);

const _: () = assert!(BATCH_CALLS_MAX < QUEUE_CALLS_MAX);
