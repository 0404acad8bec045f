//! Limits of discovery.

use std::time::Duration;

/// Time for which this member's own host names may fail to resolve, as in etcd.
pub const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum size of a response of the discovery service.
pub const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Interval between reads of the registered members.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failed request doubles from `POLL_INTERVAL` up to this.
pub const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(16);
