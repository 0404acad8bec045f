//! Limits of the TLS record layer.

use crate::limits::OUTPUT_PENDING_BYTES_MAX;

/// Most plaintext that is encrypted before other tasks run, and that one socket write carries.
pub const ENCRYPT_BYTES_MAX: usize = 320 * 1024;
/// Most plaintext in one record. Source: RFC 8446 §5.1.
pub const RECORD_BYTES_MAX: usize = 16 * 1024;
/// Most bytes that a record adds to its plaintext without padding: AES-GCM in TLS 1.2.
pub const RECORD_OVERHEAD_BYTES_MAX: usize = 29;
/// The size of rustls's receive buffer while it holds no incomplete record.
pub const RECEIVE_BUFFER_BYTES: usize = 4 * 1024;
/// Most incomplete input that rustls buffers: one handshake message.
pub const INCOMPLETE_BYTES_MAX: usize = 64 * 1024;
/// Memory charge of an idle session: its receive buffer, keys and the remote certificates.
pub const SESSION_BYTES: usize = RECEIVE_BUFFER_BYTES + 6 * 1024;
/// Capacity that the queue of unencrypted buffers keeps between writes.
pub const QUEUE_CAPACITY: usize = 16;

// One encryption step must cover a whole batch of the connection's writer, which can exceed its
// limit by one frame.
const _: () = assert!(ENCRYPT_BYTES_MAX >= OUTPUT_PENDING_BYTES_MAX + 2 * RECORD_BYTES_MAX);
const _: () = assert!(ENCRYPT_BYTES_MAX.is_multiple_of(RECORD_BYTES_MAX));
