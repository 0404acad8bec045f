//! Limits of discovery.

use std::time::Duration;

/// Time for which this member's own host names may fail to resolve, as in etcd.
pub const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum size of `/etc/resolv.conf`.
pub const RESOLV_CONF_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a DNS message. Source: RFC 1035 4.2.2.
pub const DNS_MESSAGE_BYTES_MAX: usize = 65_535;
/// Maximum time to wait for one name server. Source: resolv.conf(5).
pub const DNS_TIMEOUT_S_MAX: u32 = 30;
/// Maximum number of times that each name server is asked. Source: resolv.conf(5).
pub const DNS_ATTEMPTS_MAX: u32 = 5;
/// Maximum size of a response of the discovery service.
pub const RESPONSE_BYTES_MAX: u32 = 4 * 1024 * 1024;
/// Interval between reads of the registered members.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failed request doubles from `POLL_INTERVAL` up to this.
pub const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(16);
