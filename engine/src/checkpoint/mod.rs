//! Checkpoint files: the state at one raft index.
//!
//! Rules, and where each is kept:
//! - S1 A file has its name only when all of it is durable: it is written as `.partial`, synced,
//!   renamed, and the directory is synced. `Writer::finish`, over `BulkWriter`.
//! - S2 A name is never used twice, so a checkpoint the log names is never overwritten, and a write
//!   of a process that died never lands in a file of this one. `Writer::create`.
//! - S3 The log names a file with its root hash only after S1, and other checkpoint files go only
//!   when that record is durable: the caller's order, `create` → `finish` → `Writer::append_checkpoint`
//!   of the log → `clean`.
//! - S4 Nothing is handed on unverified: a piece when its chunks' checksums hold, the whole when
//!   the root hash is the one the log names. Whoever consumes pieces throws them away when `load`
//!   fails. `load`.
//!
//! Memory: one chunk while writing, a few reads and their pieces while loading.

mod files;
mod format;
mod load;
mod unpack;
mod write;

pub use files::{is_checkpoint, list, remove_stale};
pub use format::{Header, Section};
pub use load::{LoadError, inspect, load, load_prepared};
pub use write::{Writer, Written};

#[cfg(test)]
mod tests;
