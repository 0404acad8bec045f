//! Limits and timeouts of the peer port and of outgoing peer connections.

use std::time::Duration;

use ringbolt_engine::peer::GREETING_BYTES_MAX;

use crate::limits::REQUEST_LINE_BYTES_MAX;

/// Host names that one shard resolves at the same time, each on a thread of its own.
pub const LOOKUPS_MAX: usize = 16;
/// How long a dial waits for the first lookup of a name. A later result serves the next dial.
pub const FIRST_LOOKUP_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a dial waits for the new lookup of a name whose previous lookup has failed.
pub const LOOKUP_WAIT_MAX: Duration = Duration::from_millis(50);
/// Host names whose latest result one shard keeps. One more clears them all.
pub const NAMES_MAX: usize = 1024;
/// Addresses of one host name that an attempt to connect tries.
pub const ADDRESSES_MAX: usize = 8;
/// How long a pending connect runs alone before the next address is tried too (RFC 8305 §5).
pub const CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// How often a connect that gets no answer is begun anew. It is below the longest pause between two
/// dials, which a new single member waits for.
pub const CONNECT_REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Connections to the peer port whose protocol is not known yet. One more closes the oldest.
pub const UNIDENTIFIED_MAX: usize = 64;
/// How long a connection to the peer port may take to send its first line.
pub const FIRST_LINE_TIME_MAX: Duration = Duration::from_secs(5);
/// The longest first line of a connection to the peer port.
pub const FIRST_LINE_BYTES_MAX: usize = REQUEST_LINE_BYTES_MAX;
/// The first pause between two peeks at the incomplete first line of a connection to the peer port.
/// Each further pause doubles.
pub const PEEK_PAUSE_MIN: Duration = Duration::from_micros(100);
/// The longest pause between two peeks at the incomplete first line of a connection.
pub const PEEK_PAUSE_MAX: Duration = Duration::from_millis(50);
/// Minimum time between two warnings with the same message about foreign traffic on the peer port.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(30);

const _: () = assert!(GREETING_BYTES_MAX <= FIRST_LINE_BYTES_MAX);
