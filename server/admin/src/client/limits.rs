//! The limits of the client.

use std::time::Duration;

use ringbolt_engine::limits::PEER_FRAME_BYTES_MAX;

/// Maximum size of a response: the largest entry or value that a member can be configured to take.
pub const RESPONSE_BYTES_MAX: usize = PEER_FRAME_BYTES_MAX;
/// Bytes that a member may send on one stream before they are read.
pub const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Bytes that a member may send on a whole connection before they are read. It exceeds a stream's
/// window, so that a waiting full backup does not block the stream of the log.
pub const CONNECTION_WINDOW_BYTES: u32 = 4 * STREAM_WINDOW_BYTES;
/// The default of `--dial-timeout`, as in etcdctl.
pub const DIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// The default of `--keepalive-timeout`, as in etcdctl.
pub const KEEPALIVE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(6);
/// The shortest interval of pings, as in gRPC for Go. Servers disconnect a client that pings often.
pub const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
/// A call's time limit restarts if at least this many bytes have arrived within it. Pings and
/// probes are too small to keep a stalled call alive.
pub const PROGRESS_BYTES_MIN: usize = 16 * 1024;
/// How long a full backup may pause. A busy member sends it at low priority.
pub const FULL_SILENCE_MAX: Duration = Duration::from_secs(60);
/// The default time limit of `finish`. It is long, because every member first hashes its store.
pub const FINISH_TIMEOUT_DEFAULT: Duration = Duration::from_secs(600);
