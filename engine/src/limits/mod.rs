//! The limits and tuning constants of all engine modules.

mod checkpoint;
mod cluster;
mod etcd;
mod memory;
mod mvcc;
mod requests;
mod wal;
mod watch;

pub use self::checkpoint::*;
pub use self::cluster::*;
pub use self::etcd::*;
pub use self::memory::*;
pub use self::mvcc::*;
pub use self::requests::*;
pub use self::wal::*;
pub use self::watch::*;

/// The largest valid value of a stored counter (sequence, index, term, revision). Reaching it would
/// take a century at a billion per second, and incrementing it cannot overflow.
pub const COUNTER_MAX: u64 = 1 << 62;
/// Maximum length of a file name. Source: Linux, `NAME_MAX`.
pub const FILE_NAME_BYTES_MAX: usize = 255;
/// Most bytes of a name from one of etcd's files that a message shows.
pub const SHOWN_NAME_BYTES_MAX: usize = 64;
