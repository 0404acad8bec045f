//! Limits and timeouts of `ringbolt dev`.

use std::time::Duration;

/// How long the store or the user's command may take to exit when asked to, before it is killed.
pub const END_TIME_MAX: Duration = Duration::from_secs(10);
/// Capacity of the supervisor's queue of signals and reports.
pub const EVENTS_MAX: usize = 64;
/// The store's files, which take about 16 KiB, go into `/dev/shm` only if this much is free there.
pub const SHARED_MEMORY_FREE_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// How often `--end-with-parent` looks whether the parent has ended.
pub const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The control sockets of a store: one for its socket, and one for its port.
pub const CONTROL_SOCKETS_MAX: usize = 2;
/// How long a caller may take to send its request, while others wait.
pub const CONTROL_REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// The longest response on a control socket.
pub const CONTROL_RESPONSE_BYTES_MAX: u64 = 4096;
/// The pause after a failed `accept`.
pub const CONTROL_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long `dev reset` waits for the store, which may have to write millions of keys.
pub const RESET_TIME_MAX: Duration = Duration::from_secs(300);
/// How often one reset compares and writes, if clients keep writing meanwhile.
pub const RESET_ROUNDS_MAX: usize = 3;
/// The writes of a reset that are submitted and not yet applied.
pub const RESET_WRITES_IN_FLIGHT_MAX: usize = 256;
