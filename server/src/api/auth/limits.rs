//! The limits of authentication.

/// The longest password. bcrypt ignores what follows, so etcd rejects a longer one.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// Calls of one keyspace that may wait for a password worker. More get `TooManyRequests`.
pub const PASSWORDS_WAITING_MAX: usize = 4096;
/// Once clients start to give up, the newest waiting call gets the next password worker. A call
/// keeps its place at the front only if it has waited this many times as long as any client that
/// gave up.
pub const PATIENT_WAIT_FACTOR: u32 = 2;
/// Maximum total size of the accepted and rejected JWTs that a keyspace remembers: about 8 000
/// with RSA keys.
pub const JWT_CACHE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of a file with a JWT key.
pub const KEY_FILE_BYTES_MAX: usize = 1024 * 1024;
