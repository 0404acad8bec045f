//! Limits of discovery.

use std::time::Duration;

/// Time for which this member's own host names may fail to resolve, as in etcd.
pub const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);
