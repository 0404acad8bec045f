//! Limits and timeouts of TLS handshakes.

use std::time::Duration;

/// Most handshakes in progress on one client listener. Further connections wait in its backlog.
pub const CLIENT_HANDSHAKES_MAX: usize = 1024;
/// A client listener's handshakes in progress are also limited to its connection limit divided by
/// this. That matters under a low limit of open files.
pub const CONNECTION_LIMIT_DIVISOR: usize = 4;
/// Most handshakes in progress on one peer listener.
pub const PEER_HANDSHAKES_MAX: usize = 64;
/// Time allowed for a handshake, on the peer port including the address check and the first line.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a client listener waits for the ClientHello while it is *crowded*, that is, has more
/// than half of its allowed handshakes in progress.
pub const CLIENT_HELLO_TIME_MAX: Duration = Duration::from_millis(500);
/// How long a crowded client listener (over half of its allowed handshakes are in progress) waits
/// for the whole reply to each of its handshake flights.
pub const CLIENT_REPLY_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a crowded peer listener (over half of its allowed handshakes are in progress) waits for
/// the ClientHello. It is short, so that the backlog drains before a peer gives up its attempt.
pub const PEER_HELLO_TIME_MAX: Duration = Duration::from_millis(25);
/// How long a crowded peer listener (over half of its allowed handshakes are in progress) waits for
/// the whole reply to each of its handshake flights.
pub const PEER_REPLY_TIME_MAX: Duration = Duration::from_millis(250);
/// Most bytes that a client may send before its handshake is complete.
pub const INPUT_BYTES_MAX: usize = 128 * 1024;
/// Most bytes that are held back until a second ClientHello is complete. Each read scans them.
pub const SECOND_HELLO_BYTES_MAX: usize = 8 * 1024;
/// Replaces [`INPUT_BYTES_MAX`] while over half of a listener's allowed handshakes are in progress.
pub const INPUT_CROWDED_BYTES_MAX: usize = 24 * 1024;
/// The first pause between two looks for the byte that tells TLS from plaintext. Each further pause
/// doubles.
pub const PEEK_PAUSE_MIN: Duration = Duration::from_micros(100);
/// The longest pause between two peeks for the byte that tells TLS from plaintext.
pub const PEEK_PAUSE_MAX: Duration = Duration::from_millis(50);
/// How long a rejected connection stays open, so that the client can read the alert.
pub const ALERT_LINGER: Duration = Duration::from_millis(250);
/// Capacity of a handshake thread's mailbox.
pub const QUEUED_JOBS_MAX: usize = 1024;
/// There is one thread for clients' handshakes per this many cores.
pub const CORES_PER_THREAD: usize = 4;
/// Most threads for clients' handshakes.
pub const CLIENT_THREADS_MAX: usize = 4;
/// Nice increment of the threads for clients' handshakes, so that the shards go first on a busy
/// machine.
pub const CLIENT_THREAD_NICE: i32 = 5;
/// Most name lookups for peers' addresses at a time, each on a thread of its own.
pub const LOOKUPS_MAX: usize = 64;
/// How long a peer that has passed the address check by name lookups is admitted without new
/// lookups, if it has the same certificate and address.
pub const ADMISSION_TIME_MAX: Duration = Duration::from_secs(30);
/// Most pairs of a peer's address and certificate that are remembered as admitted by name lookups.
pub const ADMISSIONS_MAX: usize = 64;
/// Time between two warnings of a listener with the same remote host and cause.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(10);
