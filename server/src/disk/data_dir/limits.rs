//! Limits for inspecting and locking the data and WAL directories.

use std::time::Duration;

/// How long startup waits for a locked directory. The previous process may still be exiting.
pub const LOCK_TIME_MAX: Duration = Duration::from_secs(10);
/// Size limit of a record that pairs a keyspace with its WAL directory: a path and two numbers.
pub const RECORD_BYTES_MAX: usize = 32 * 1024;
/// Levels of empty folders below `member/` that are searched for etcd's files.
pub const MEMBER_DEPTH_MAX: usize = 8;
/// How much the reserve file (space held for the next checkpoint) is shrunk when a file operation
/// finds the disk full. It makes room for a few folders and files.
pub const RESERVE_BORROWED_BYTES: u64 = 128 * 1024;
/// How many directory levels a change of owner descends: enough to get from `member/` to the
/// deepest file of a store.
pub const OWNED_DEPTH_MAX: usize = 4;
